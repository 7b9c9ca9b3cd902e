//! How many nodes keep each node's messages, and who serves those of absent nodes.

use std::collections::BTreeMap;

use bruit_cluster::ask::{At, NodeName};
use bruit_gossip::NodeId;
use bruit_replication::{ReplicaReport, ReplicationReport};
use bruit_wire::human::counted;
use serde::Deserialize;

use super::http::Http;

/// An answer to `GET /mesh/copies`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Copies {
    nodes: Vec<At<ReplicationReport>>,
}

/// Ask all nodes of the mesh.
///
/// # Errors
/// As [`Http::json`].
pub(crate) async fn all(http: &Http) -> anyhow::Result<Copies> {
    Ok(Copies::deserialize(http.json("/mesh/copies").await?)?)
}

impl Copies {
    /// Say for each node who keeps its messages: `2, also on h2`, or `served by h2: 4,113 messages` if it is away.
    pub(crate) fn by_node(&self) -> BTreeMap<NodeId, String> {
        let mut by_node = BTreeMap::new();
        for server in &self.nodes {
            for owner in server.value.owners.iter().filter(|owner| owner.handed_out) {
                let left = counted(owner.messages, "message");
                by_node.insert(owner.node, format!("served by {}: {left}", server.at));
            }
        }
        // Those that answer are not away.
        by_node.extend(self.nodes.iter().map(|node| (node.at.node, describe(&node.value))));
        by_node
    }
}

fn describe(report: &ReplicationReport) -> String {
    let name =
        |replica: &ReplicaReport| NodeName { node: replica.node, host: replica.host.clone() }.to_string();
    let mut text = match report.have < report.wanted {
        true => format!("{} of {}", report.have, report.wanted),
        false => report.have.to_string(),
    };
    if !report.holders.is_empty() {
        let replicas: Vec<String> = report.holders.iter().map(name).collect();
        text.push_str(&format!(", also on {}", replicas.join(" and ")));
    }
    for extra in &report.extra_holders {
        text.push_str(&format!(", some topics on {}", name(extra)));
    }
    if report.at_risk > 0 {
        text.push_str(&format!(", at risk: {}", counted(report.at_risk, "message")));
    }
    if report.history_at_risk > 0 {
        text.push_str(&format!(", history at risk: {}", counted(report.history_at_risk, "message")));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_is_shown_with_its_copies_or_with_who_serves_for_it() {
        let copies = serde_json::json!({ "node": "000000000000000a", "missing": [], "nodes": [
            { "node": "000000000000000a", "host": "h1", "wanted": 2, "have": 2, "at_risk": 0,
              "holders": [{ "node": "000000000000000b", "host": "h2", "complete": true }],
              "owners": [{ "node": "000000000000000c", "host": "h3", "messages": 4113, "handed_out": true },
                         { "node": "000000000000000b", "host": "h2", "messages": 5, "handed_out": false }] },
            { "node": "000000000000000b", "host": "h2", "wanted": 2, "have": 1, "at_risk": 812, "holders": [], "owners": [] },
        ]});
        let copies = Copies::deserialize(copies).unwrap();
        let expected = [
            ("000000000000000a", "2, also on h2"),
            ("000000000000000b", "1 of 2, at risk: 812 messages"),
            ("000000000000000c", "served by h1: 4,113 messages"),
        ];
        assert_eq!(
            copies.by_node(),
            expected.map(|(node, text)| (node.parse().unwrap(), text.to_owned())).into()
        );
    }
}

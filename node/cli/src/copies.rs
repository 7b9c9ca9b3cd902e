//! How many nodes keep each node's messages, and who hands out those of nodes that are away.

use std::collections::BTreeMap;

use bruit_wire::human::counted;
use serde::Deserialize;

use super::{http::Http, queues::NodeName};

/// An answer to `GET /mesh/copies`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Copies {
    nodes: Vec<Kept>,
}

/// The copies of one node's messages, and those that it keeps.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Kept {
    #[serde(flatten)]
    node: NodeName,
    wanted: u64,
    have: u64,
    at_risk: u64,
    history_at_risk: u64,
    extra_holders: Vec<NodeName>,
    holders: Vec<NodeName>,
    owners: Vec<Owner>,
}

/// A node whose messages another one keeps.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Owner {
    node: String,
    messages: u64,
    handed_out: bool,
}

/// Ask all nodes of the mesh.
///
/// # Errors
/// As [`Http::json`].
pub(super) async fn all(http: &Http) -> anyhow::Result<Copies> {
    Ok(Copies::deserialize(http.json("/mesh/copies").await?)?)
}

impl Copies {
    /// Say for each node who keeps its messages: `2, also on h2`, or `served by h2: 4,113 messages` if it is away.
    pub(super) fn by_node(&self) -> BTreeMap<&str, String> {
        let mut by_node = BTreeMap::new();
        for server in &self.nodes {
            for owner in server.owners.iter().filter(|owner| owner.handed_out) {
                let left = counted(owner.messages, "message");
                by_node.insert(owner.node.as_str(), format!("served by {}: {left}", server.node));
            }
        }
        // Those that answer are not away.
        by_node.extend(self.nodes.iter().map(|node| (node.node.node.as_str(), node.to_text())));
        by_node
    }
}

impl Kept {
    fn to_text(&self) -> String {
        let mut text = match self.have < self.wanted {
            true => format!("{} of {}", self.have, self.wanted),
            false => self.have.to_string(),
        };
        if !self.holders.is_empty() {
            let holders: Vec<String> = self.holders.iter().map(NodeName::to_string).collect();
            text.push_str(&format!(", also on {}", holders.join(" and ")));
        }
        for extra in &self.extra_holders {
            text.push_str(&format!(", some topics on {extra}"));
        }
        if self.at_risk > 0 {
            text.push_str(&format!(", at risk: {}", counted(self.at_risk, "message")));
        }
        if self.history_at_risk > 0 {
            text.push_str(&format!(", history at risk: {}", counted(self.history_at_risk, "message")));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_is_shown_with_its_copies_or_with_who_serves_for_it() {
        let copies = serde_json::json!({ "node": "0a", "missing": [], "nodes": [
            { "node": "0a", "host": "h1", "wanted": 2, "have": 2, "at_risk": 0,
              "holders": [{ "node": "0b", "host": "h2", "complete": true }],
              "owners": [{ "node": "0c", "host": "h3", "messages": 4113, "handed_out": true },
                         { "node": "0b", "host": "h2", "messages": 5, "handed_out": false }] },
            { "node": "0b", "host": "h2", "wanted": 2, "have": 1, "at_risk": 812, "holders": [], "owners": [] },
        ]});
        let copies = Copies::deserialize(copies).unwrap();
        let expected = [
            ("0a", "2, also on h2"),
            ("0b", "1 of 2, at risk: 812 messages"),
            ("0c", "served by h1: 4,113 messages"),
        ];
        assert_eq!(copies.by_node(), expected.map(|(node, text)| (node, text.to_owned())).into());
    }
}

//! Which nodes should keep an owner's copies.
//!
//! The answer depends only on the members, so copies return to the same nodes after restarts, whatever the order of starting.
//! Each owner ranks the nodes differently, which spreads the copies evenly.

use bruit_gossip::{NodeId, rank};

use crate::facts::Node;

/// How likely a node is to confirm in time, the least likely first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Outlook {
    /// It keeps this node waiting right now.
    Silent,
    /// Its stream ended a moment ago.
    PassedOver,
    Good,
}

/// A node that could keep the copies.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Candidate<'a> {
    pub(crate) node: &'a Node,
    pub(crate) outlook: Outlook,
    /// Whether it has copies already, or has been a member for a while. Copies do not move to a newcomer for its rank alone:
    /// it may be gone again in a minute.
    pub(crate) is_established: bool,
    /// Whether there are headers, and its release would keep the messages without them.
    pub(crate) drops_headers: bool,
}

/// The best `count` candidates for the copies that `server` has of `owner`, the best one first.
///
/// Among those with the best outlook, another host comes first, then the server's region, since publishers wait for it, then another zone,
/// then a release that keeps headers.
pub(crate) fn plan(
    owner: NodeId,
    server: &Node,
    mut candidates: Vec<Candidate<'_>>,
    count: usize,
) -> Vec<NodeId> {
    let mut group = vec![server];
    while group.len() <= count {
        let best = candidates.iter().enumerate().max_by_key(
            |(_, Candidate { node, outlook, is_established, drops_headers })| {
                let is_elsewhere = group.iter().all(|other| other.peer.gossip.ip() != node.peer.gossip.ip());
                let is_near = place(node).0 == place(server).0;
                let is_apart = group.iter().all(|other| place(other) != place(node));
                (
                    *outlook,
                    is_elsewhere,
                    is_near,
                    is_apart,
                    !drops_headers,
                    *is_established,
                    rank(owner, node.peer.id),
                )
            },
        );
        let Some((position, _)) = best else { break };
        group.push(candidates.swap_remove(position).node);
    }
    group.iter().skip(1).map(|node| node.peer.id).collect()
}

/// A node's region and zone.
fn place(node: &Node) -> (&str, &str) {
    node.about.as_deref().map_or(("", ""), |about| (&about.topology_region, &about.topology_zone))
}

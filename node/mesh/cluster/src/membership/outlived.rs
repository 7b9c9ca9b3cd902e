//! The members that are down and no longer count as missing, because a majority was together after they went. Pure.
//!
//! Otherwise the spot hosts of one day would outnumber the nodes that stay, and those would take themselves for cut off.
//!
//! Gossip cannot show such a majority: a node that is being cut off also sees the others go one by one. So it takes responses, from
//! most of the members that still count. Peers pass the result on, for nodes that are new or have restarted.

use std::collections::BTreeSet;

use bruit_gossip::NodeId;

/// How many are named in one response. Peers take no longer ones.
const NAMED_MAX: usize = 120;

#[derive(Debug, Default)]
pub(crate) struct Outlived(BTreeSet<NodeId>);

impl Outlived {
    pub(crate) fn contains(&self, node: NodeId) -> bool {
        self.0.contains(&node)
    }

    /// Note that of the `live` members, this node among them, so many were `present` after the `missing` ones had gone.
    /// Return whether those are enough.
    pub(crate) fn count(&mut self, present: usize, live: usize, missing: &[NodeId]) -> bool {
        let is_majority = 2 * present > live + missing.len();
        if is_majority {
            self.0.extend(missing);
        }
        is_majority
    }

    /// Add those that peers have `named`, and keep only members that are down. One that returns counts again.
    pub(crate) fn revise(&mut self, named: impl Iterator<Item = NodeId>, is_down: impl Fn(NodeId) -> bool) {
        self.0.extend(named);
        self.0.retain(|node| is_down(*node));
    }

    /// Their ids. If they are too many, `turn` decides which.
    pub(crate) fn encode(&self, turn: u64) -> Vec<u8> {
        let start = turn.checked_rem(self.0.len() as u64).unwrap_or(0) as usize;
        let named = self.0.iter().cycle().skip(start).take(self.0.len().min(NAMED_MAX));
        named.flat_map(|node| node.bits().to_le_bytes()).collect()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Vec<NodeId> {
        bytes.as_chunks().0.iter().map(|id| NodeId::new(u64::from_le_bytes(*id))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_most_of_the_members_outlive_others_and_only_until_those_return() {
        let gone = NodeId::new(7);
        let mut outlived = Outlived::default();
        outlived.count(2, 3, &[gone]);
        assert!(!outlived.contains(gone));
        outlived.count(3, 3, &[gone]);
        assert_eq!(Outlived::decode(&outlived.encode(5)), [gone]);
        outlived.revise([gone].into_iter(), |_| false);
        assert!(!outlived.contains(gone));
    }

    #[test]
    fn many_are_named_in_turns() {
        let outlived = Outlived((1..=200).map(NodeId::new).collect());
        assert_eq!(outlived.encode(0).len(), 8 * NAMED_MAX);
        let named = [0, 100].into_iter().flat_map(|turn| Outlived::decode(&outlived.encode(turn)));
        assert_eq!(BTreeSet::from_iter(named), outlived.0);
    }
}

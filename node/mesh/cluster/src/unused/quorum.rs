//! Whether most of the nodes that keep copies are there. Pure.
//!
//! As for [other policies](crate::membership::outlived), an absent node stops counting once a majority has responded without it. But
//! nodes without copies have no vote here, and one that was stopped is missed too: its consumers may only be waiting for it.

use std::collections::BTreeSet;

use bruit_gossip::NodeId;

/// The members that have a vote.
#[derive(Default)]
pub(crate) struct Voters {
    pub(crate) live: Vec<NodeId>,
    pub(crate) missing: Vec<NodeId>,
}

impl Voters {
    pub(crate) const fn is_majority(&self, present: usize) -> bool {
        2 * present > self.live.len() + self.missing.len()
    }

    /// A roll call takes a datagram to most peers, so it waits until many are missing.
    pub(crate) fn want_roll_call(&self) -> bool {
        (self.live.len().div_ceil(4)..self.live.len()).contains(&self.missing.len())
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) is_live: bool,
    pub(crate) keeps_copies: bool,
}

#[derive(Default)]
pub(crate) struct Quorum {
    outlived: BTreeSet<NodeId>,
}

impl Quorum {
    /// Count the votes among all `nodes`. One that has returned is missed again the next time.
    pub(crate) fn count(&mut self, nodes: &[Node]) -> Voters {
        let absent = nodes.iter().filter(|it| !it.is_live).map(|it| it.id);
        self.outlived = absent.filter(|id| self.outlived.contains(id)).collect();

        let counted = || nodes.iter().filter(|it| !self.outlived.contains(&it.id));
        let all_vote = !counted().any(|it| it.keeps_copies);
        let mut voters = Voters::default();
        for node in counted().filter(|it| it.keeps_copies || all_vote) {
            if node.is_live { &mut voters.live } else { &mut voters.missing }.push(node.id);
        }
        voters
    }

    /// Note that a majority was together after these nodes had gone.
    pub(crate) fn outlive(&mut self, nodes: &[NodeId]) {
        self.outlived.extend(nodes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `K` keeps copies and `S` does not. In lower case they are absent.
    fn has_majority(quorum: &mut Quorum, nodes: &str) -> bool {
        let node = |(id, it): (u64, char)| Node {
            id: NodeId::new(id),
            is_live: it.is_uppercase(),
            keeps_copies: it.eq_ignore_ascii_case(&'k'),
        };
        let voters = quorum.count(&Vec::from_iter((0..).zip(nodes.chars()).map(node)));
        voters.is_majority(voters.live.len())
    }

    #[test]
    fn only_those_that_keep_copies_vote_if_there_are_any() {
        let has = |nodes| has_majority(&mut Quorum::default(), nodes);
        assert_eq!(["K", "KKk", "Kssss", "SSs"].map(has), [true; 4]);
        assert_eq!(["Kk", "KkkSSSS", "kSS", "Sss"].map(has), [false; 4]);
    }

    #[test]
    fn an_outlived_node_is_not_missed_until_it_has_returned() {
        let mut quorum = Quorum::default();
        quorum.outlive(&[NodeId::new(0)]);
        assert_eq!(["kkKK", "KkKK", "kkKK"].map(|it| has_majority(&mut quorum, it)), [true, true, false]);
    }
}

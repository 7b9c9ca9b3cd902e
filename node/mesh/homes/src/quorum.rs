//! Which side of a partition has a topic's home. Pure.
//!
//! A node needs more than half of the votes to begin a term, and a home needs half of them to go on. So a tie goes to the home.
//! A home needs no votes while all nodes that could take over from it are on its side.

use std::collections::BTreeSet;

use bruit_gossip::NodeId;

/// The nodes that have a vote: those that keep copies, unless they have stopped in order, retired or been forgotten.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Voters {
    pub(crate) all: BTreeSet<NodeId>,
    /// Those of them that are suspected to be down, or worse.
    pub(crate) absent: BTreeSet<NodeId>,
}

impl Voters {
    /// Whether a term may begin with the consent of these nodes.
    pub(crate) fn may_begin(&self, agreed: &BTreeSet<NodeId>) -> bool {
        self.all.is_empty() || 2 * self.all.intersection(agreed).count() > self.all.len()
    }

    /// Whether so many agree with a home that no other node can begin a term.
    pub(crate) fn may_go_on(&self, agreed: &BTreeSet<NodeId>) -> bool {
        2 * self.all.intersection(agreed).count() >= self.all.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: u64 = 6;

    fn nodes(bits: u64) -> BTreeSet<NodeId> {
        (0..NODES).filter(|node| bits & (1 << node) != 0).map(NodeId::new).collect()
    }

    /// Each mesh in which some nodes vote, with each way to cut it into up to three sides. The home is on the first.
    fn partitions() -> impl Iterator<Item = (Voters, [BTreeSet<NodeId>; 3])> {
        let everybody: u64 = (1 << NODES) - 1;
        let pairs = (0..=everybody).flat_map(move |one| (0..=everybody).map(move |other| (one, other)));
        let sides = pairs.filter(|(one, other)| one & other == 0);
        sides.flat_map(move |(one, other)| {
            (1..=everybody).map(move |voting| {
                let voters = Voters { all: nodes(voting), ..Voters::default() };
                (voters, [one, other, everybody & !one & !other].map(nodes))
            })
        })
    }

    #[test]
    fn no_two_sides_have_a_home_and_one_of_two_sides_has() {
        for (voters, [own, other, third]) in partitions() {
            let homes = [voters.may_go_on(&own), voters.may_begin(&other), voters.may_begin(&third)];
            let count = homes.into_iter().filter(|has| *has).count();
            assert!(count == 1 || (count == 0 && !third.is_empty()), "{voters:?} {own:?} {other:?}");
        }
    }

    #[test]
    fn a_side_that_has_begun_a_term_may_go_on_with_it() {
        for (voters, [side, ..]) in partitions() {
            assert!(!voters.may_begin(&side) || voters.may_go_on(&side), "{voters:?} {side:?}");
        }
    }

    #[test]
    fn two_of_three_replace_a_home_and_one_of_two_waits_until_the_other_has_no_vote() {
        let may_begin =
            |all, agreed| Voters { all: nodes(all), ..Voters::default() }.may_begin(&nodes(agreed));
        assert!(may_begin(0b111, 0b011) && may_begin(0b01, 0b01) && may_begin(0, 0b1));
        assert!(!may_begin(0b11, 0b01) && !may_begin(0b11, 0b11_1101));
    }
}

//! The members that may have created channels of which this node has not heard. Pure.
//!
//! A member counts while it is away, and for a while after its return, since the two sides of a partition do not find each
//! other all at once. A member that has only restarted counts until it has brought its catalogue. Otherwise each rolling restart
//! would have all replicas fetch and serve finished messages.

use std::{collections::BTreeMap, time::Duration};

use bruit_gossip::{MemberState, NodeId};

use crate::membership::lateness::{CATCHING_UP, PARTED_MS};

/// Members are silent, or have only just come back. They may have made channels for what was published here meanwhile.
#[derive(Debug, Clone, Copy)]
pub struct Partition {
    /// The age of the oldest message that such a channel can be owed.
    pub age_ms: u64,
    /// Whether every node on this side is being drained, or this one is alone there.
    pub is_cut_off: bool,
}

#[derive(Debug, Default)]
pub(crate) struct OutOfReach(BTreeMap<NodeId, Absence>);

#[derive(Debug)]
struct Absence {
    /// When the member was first and last seen to be away.
    first: Duration,
    last: Duration,
    kind: Kind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// It has said that it stops.
    Stopped,
    /// It has since brought its catalogue, which had no command.
    Restarted,
    /// It has been silent, or somebody has missed a command meanwhile and may not have caught up.
    Doubtful,
}

impl OutOfReach {
    /// Note who is `away`. Return those whose channels this node may have yet to hear of.
    pub(crate) fn note(
        &mut self,
        now: Duration,
        away: impl Iterator<Item = (NodeId, MemberState)>,
    ) -> Vec<NodeId> {
        let away = BTreeMap::from_iter(away);
        for (node, state) in &away {
            let absence =
                self.0.entry(*node).or_insert(Absence { first: now, last: now, kind: Kind::Stopped });
            absence.last = now;
            if *state != MemberState::Left {
                absence.kind = Kind::Doubtful;
            }
        }
        self.0.retain(|node, it| {
            away.contains_key(node) || (it.kind != Kind::Restarted && now < it.last + CATCHING_UP)
        });

        let is_recent = |it: &Absence| now < it.first + Duration::from_millis(PARTED_MS) + CATCHING_UP;
        self.0.iter().filter(|(_, it)| is_recent(it)).map(|(node, _)| *node).collect()
    }

    /// Note that this node has all of a member's catalogue.
    pub(crate) fn hear_catalogue(&mut self, node: NodeId) {
        if let Some(absence) = self.0.get_mut(&node).filter(|it| it.kind == Kind::Stopped) {
            absence.kind = Kind::Restarted;
        }
    }

    /// Note that a command has left entries in the catalogue, as one does that some node has missed.
    pub(crate) fn hear_command(&mut self) {
        self.0.values_mut().for_each(|it| it.kind = Kind::Doubtful);
    }
}

#[cfg(test)]
mod tests {
    use MemberState::{Down, Left};

    use super::*;

    const NODE: NodeId = NodeId::new(1);

    /// Whether a member counts after some `seconds`, if it was in a `state` until it was `back`, and then sent something.
    fn counts(state: MemberState, back: u64, hear: fn(&mut OutOfReach), seconds: u64) -> bool {
        let mut out_of_reach = OutOfReach::default();
        let mut nodes = Vec::new();
        for time in 0..=seconds {
            if time == back {
                hear(&mut out_of_reach);
            }
            nodes = out_of_reach
                .note(Duration::from_secs(time), (time <= back).then_some((NODE, state)).into_iter());
        }
        nodes == [NODE]
    }

    #[test]
    fn a_mesh_may_be_split_for_a_quarter_of_an_hour_and_until_its_news_has_come() {
        let catalogue = |it: &mut OutOfReach| it.hear_catalogue(NODE);
        assert_eq!([114, 115].map(|seconds| counts(Down, 100, catalogue, seconds)), [true, false]);
        assert_eq!([914, 915].map(|seconds| counts(Down, u64::MAX, catalogue, seconds)), [true, false]);
    }

    #[test]
    fn a_member_that_has_restarted_counts_until_it_has_brought_a_catalogue_without_commands() {
        assert_eq!(
            [100, 101].map(|seconds| counts(Left, 100, |it| it.hear_catalogue(NODE), seconds)),
            [true, false]
        );
        assert!(counts(Left, 100, |_| {}, 114));
        let with_command = |it: &mut OutOfReach| {
            it.hear_catalogue(NODE);
            it.hear_command();
        };
        assert!(counts(Left, 100, with_command, 114));
    }
}

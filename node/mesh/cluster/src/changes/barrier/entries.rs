//! What the node that was asked writes into the catalogue about a command. Pure.

use std::collections::{BTreeMap, BTreeSet};

use bruit_gossip::{Absence, Entry, Name, NodeId, Verb};
use bruit_journal::ranges::RangeSet;

use crate::changes::{
    barrier_messages::{Log, Prepared},
    follow::strangers::ANY_OTHER,
};

/// Most ranges of one owner, which has one for each start since its oldest message. Older ones are left to FINs.
const RANGES_MAX: usize = 256;
/// Most nodes that are told at once that others have failed to follow. When all are slow, a round with all would add to that.
const TOLD_MAX: usize = 8;
/// Most entries of a deletion by the policy `unused`. There is one for each host that is replaced, so they must not grow with the
/// hosts too. Without positions, a next channel of that name may get some of the deleted messages.
const OF_UNUSED_MAX: usize = 16;

/// Who has taken part in a command.
pub(super) struct Attendance {
    /// This node among them.
    pub(super) prepared: BTreeMap<NodeId, Prepared>,
    /// Members that do not carry it out now, each with its generation if that had ended.
    pub(super) absent: BTreeMap<NodeId, Option<u64>>,
    /// Members that were not known to have the topic when the command came.
    pub(super) without_topic: BTreeSet<NodeId>,
    /// False if there may be other nodes besides.
    pub(super) is_whole_mesh: bool,
    /// Whether this node is meant to have peers. One that has yet to join may be creating the name.
    pub(super) expects_peers: bool,
    /// Whether the command comes from the policy `unused`.
    pub(super) is_by_policy: bool,
}

impl Attendance {
    /// The owners in whose logs nobody carries the command out now, or who may come back without it.
    ///
    /// An owner that is served and is no member may be retired, or just not heard from since this node started. If it returns,
    /// the FINs of its copy tell it of a removal. Nothing but the catalogue tells it of a creation.
    fn missing_owners(&self, verb: Verb) -> BTreeSet<NodeId> {
        let present = self.prepared.iter().filter(|(node, _)| !self.absent.contains_key(node));
        let served = present.flat_map(|(_, it)| &it.logs).filter(|log| log.is_served).map(|log| log.owner);
        let covered =
            BTreeSet::from_iter(served.filter(|_| verb.removes()).chain(self.prepared.keys().copied()));
        let owners = self.prepared.values().flat_map(|it| &it.logs).map(|log| log.owner);
        owners.filter(|owner| !covered.contains(owner)).chain(self.absent.keys().copied()).collect()
    }

    /// The entries of a command. If all nodes were there, the journals have all that anybody needs, except after a deletion:
    /// that takes a channel's FINs along.
    pub(super) fn entries(&self, name: &Name, verb: Verb) -> Vec<Entry> {
        let missing = self.missing_owners(verb);
        let is_complete = self.is_whole_mesh && missing.is_empty();
        // The last node of a mesh may still serve a retired owner, in whose log the next channel can begin late.
        let has_copy = |(node, it): (&NodeId, &Prepared)| it.logs.iter().any(|log| log.owner != *node);
        let has_others = self.prepared.len() > 1 || self.expects_peers || self.prepared.iter().any(has_copy);
        if name.is_ephemeral() || (is_complete && !(verb == Verb::Delete && has_others)) {
            return Vec::new();
        }
        let mut entries = vec![Entry::Given];
        if verb == Verb::Confirm {
            let owners = self.prepared.values().flat_map(|it| &it.logs).map(|log| log.owner);
            let owners = BTreeSet::from_iter(owners.filter(|_| name.channel.is_some()));
            entries.extend(owners.difference(&missing).map(|&owner| Entry::Done { owner, by: owner }));
            return entries;
        }

        let mut logs = BTreeMap::<NodeId, Vec<&Log>>::new();
        for log in self.prepared.values().flat_map(|it| &it.logs) {
            logs.entry(log.owner).or_default().push(log);
        }
        for (&owner, logs) in &logs {
            let mut before = RangeSet::from_iter(logs.iter().flat_map(|log| concerned(log, name, verb)));
            if verb == Verb::Delete && name.channel.is_none() && !is_complete {
                // A replica that is away may have messages that are long finished. This tells it how far the log had got.
                before.extend(logs.iter().map(|log| (log.end.saturating_sub(1), log.end)));
            }
            let newest = Vec::from_iter(before.iter()).into_iter().rev().take(RANGES_MAX);
            entries.extend(newest.map(|(first, end)| Entry::Before { owner, first, end }));
        }

        // A log of which nobody knew needs no entry: its owner asks how old the request is.
        let is_unknown = |owner: &NodeId| self.without_topic.contains(owner) && !logs.contains_key(owner);
        for owner in missing.into_iter().filter(|owner| verb.removes() || !is_unknown(owner)) {
            let dead = logs
                .get(&owner)
                .into_iter()
                .flatten()
                .map(|log| log.dead_letters)
                .filter(|(first, end)| first < end);
            let dead_letters =
                dead.reduce(|all, one| (all.0.min(one.0), all.1.max(one.1))).unwrap_or_default();
            let ended = self.absent.get(&owner).copied().flatten();
            entries.push(Entry::Missed { owner, absence: Absence { ended, dead_letters } });
        }
        if self.is_by_policy && entries.len() > OF_UNUSED_MAX {
            return vec![Entry::Given];
        }
        entries
    }

    /// The nodes that should not have to wait for gossip to learn who is absent: above all, those with the logs of these.
    pub(super) fn first_to_tell(&self, me: NodeId) -> Vec<NodeId> {
        let has_log = |it: &Prepared| it.logs.iter().any(|log| self.absent.contains_key(&log.owner));
        let nodes = BTreeSet::from_iter(self.prepared.keys().chain(self.absent.keys()).copied());
        let mut nodes = Vec::from_iter(nodes.into_iter().filter(|node| *node != me));
        nodes.sort_by_key(|node| {
            (!self.prepared.get(node).is_some_and(has_log), self.absent.contains_key(node))
        });
        nodes.truncate(TOLD_MAX);
        nodes
    }

    /// What a node that has yet to reach its mesh adds to a creation. Its copies may be days old, so their owners should ask when
    /// the request came. But a backlog that no channel has seen is owed however old it is.
    pub(super) fn mark_of_late_host(&self) -> Option<Entry> {
        let has_backlog = self.prepared.values().flat_map(|it| &it.logs).any(|log| log.mark < log.end);
        (!has_backlog).then(|| Entry::Missed { owner: ANY_OTHER, absence: Absence::default() })
    }
}

/// What a [stranger](crate::changes::follow::strangers) adds to a deletion: that it has missed all nodes but the `known` ones.
pub(super) fn of_stranger(known: impl Iterator<Item = NodeId>) -> impl Iterator<Item = Entry> {
    // No message has the number 0, so this names a node without taking anything from it.
    let named = known.map(|owner| Entry::Before { owner, first: 0, end: 1 });
    named.chain([Entry::Missed { owner: ANY_OTHER, absence: Absence::default() }])
}

/// The numbers of a log that a removal takes, or that a new channel does not get.
fn concerned(log: &Log, name: &Name, verb: Verb) -> Vec<(u64, u64)> {
    // What a paused topic holds back is in no channel yet.
    let limit = if name.channel.is_some() { log.mark } else { log.end };
    match verb.removes() {
        true => log.used.iter().map(|&(first, end)| (first, end.min(limit))).collect(),
        false => vec![(0, limit)],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: NodeId = NodeId::new(1);
    const OTHER: NodeId = NodeId::new(2);

    /// This node has a copy of the other one's messages 5 to 8, of which channels see those up to 7.
    fn with_copy(is_served: bool) -> Attendance {
        let log = Log { owner: OTHER, is_served, mark: 8, end: 9, used: vec![(5, 9)], dead_letters: (5, 6) };
        let prepared = [(ME, Prepared { logs: vec![log], ..Prepared::default() })].into();
        let (absent, without_topic) = Default::default();
        Attendance {
            prepared,
            absent,
            without_topic,
            is_whole_mesh: true,
            expects_peers: false,
            is_by_policy: false,
        }
    }

    fn channel() -> Name {
        Name::channel("t".parse().unwrap(), "c".parse().unwrap())
    }

    #[test]
    fn only_a_deletion_leaves_entries_if_everybody_was_there() {
        let mut attendance = with_copy(false);
        attendance.prepared.insert(OTHER, Prepared::default());
        for verb in [Verb::Create, Verb::Confirm, Verb::Empty] {
            assert_eq!(attendance.entries(&channel(), verb), []);
        }
        let before = Entry::Before { owner: OTHER, first: 5, end: 8 };
        assert_eq!(attendance.entries(&channel(), Verb::Delete), [Entry::Given, before]);
    }

    #[test]
    fn an_absent_owner_is_told_what_its_copies_held() {
        let mut attendance = with_copy(true);
        attendance.absent.insert(OTHER, Some(3));
        let missed =
            Entry::Missed { owner: OTHER, absence: Absence { ended: Some(3), dead_letters: (5, 6) } };
        for (verb, first) in [(Verb::Empty, 5), (Verb::Create, 0)] {
            let before = Entry::Before { owner: OTHER, first, end: 8 };
            assert_eq!(attendance.entries(&channel(), verb), [Entry::Given, before, missed]);
        }
    }

    #[test]
    fn a_creation_names_only_the_late_nodes_that_have_a_log_by_gossip_or_by_a_copy() {
        let mut attendance = with_copy(false);
        attendance.absent.extend((2..100).map(|node| (NodeId::new(node), None)));
        attendance.without_topic.extend((2..99).map(NodeId::new));
        let missed = |verb| {
            let entries = attendance.entries(&channel(), verb);
            entries.iter().filter(|it| matches!(it, Entry::Missed { .. })).count()
        };
        assert_eq!([Verb::Create, Verb::Empty].map(missed), [2, 98]);
    }

    #[test]
    fn a_deletion_by_the_policy_names_no_hosts_if_they_are_many() {
        let mut attendance = Attendance { is_by_policy: true, ..with_copy(false) };
        assert_eq!(attendance.entries(&channel(), Verb::Delete).len(), 3);
        attendance.absent.extend((2..100).map(|node| (NodeId::new(node), None)));
        assert_eq!(attendance.entries(&channel(), Verb::Delete), [Entry::Given]);
    }

    #[test]
    fn few_nodes_are_told_of_a_failure_and_its_replica_first() {
        let (mut attendance, replica) = (with_copy(false), NodeId::new(100));
        let copy = attendance.prepared.remove(&ME).unwrap();
        attendance.prepared.extend((1..100).map(|node| (NodeId::new(node), Prepared::default())));
        attendance.prepared.insert(replica, copy);
        attendance.absent.insert(OTHER, None);
        let told = attendance.first_to_tell(ME);
        assert_eq!((told[0], told.len()), (replica, TOLD_MAX));
    }

    #[test]
    fn an_owner_that_is_no_member_has_missed_any_creation_and_a_removal_if_nobody_serves_it() {
        let missing = |verb| [true, false].map(|is_served| with_copy(is_served).missing_owners(verb).len());
        assert_eq!([Verb::Create, Verb::Confirm, Verb::Empty].map(missing), [[1, 1], [1, 1], [0, 1]]);
    }
}

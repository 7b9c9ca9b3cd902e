//! The changes of policies that were made at this node, until every member has been told their [age](crate::changes::barrier::ages). Pure.
//!
//! They are not saved: no monotonic clock outlasts a restart.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use bruit_broker::millis;
use bruit_gossip::{Churn, NodeId, REMEMBERED};
use bruit_wire::MeshMs;
use serde::{Deserialize, Serialize};

use super::policy_changes::PolicyName;

/// For how long a change is left to the barrier of its own command.
const COMMAND: Duration = Duration::from_secs(2);
/// For how long it stays in any case, since a node may just be joining.
const KEPT_MIN: Duration = Duration::from_secs(60);
/// A member that is still alive so long after it was told has saved that. It takes less to notice a crash.
const SAVED_AFTER: Duration = Duration::from_secs(30);
/// Most policies that stay for longer, or that a member is reminded of at once. As many of temporary queues stay besides.
const POLICIES_MAX: usize = 4096;
/// Most changes of one policy.
const CHANGES_MAX: usize = 16;

/// What a member is told of one policy.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Age {
    pub(crate) name: PolicyName,
    /// The stamps of the changes.
    pub(crate) changes: Vec<MeshMs>,
    /// How long ago the first was made. `None` if no user has had an answer yet.
    pub(crate) age_ms: Option<u64>,
}

/// The changes that one barrier brings.
#[derive(Debug, Default)]
pub(crate) struct Subject {
    pub(crate) names: Vec<PolicyName>,
    /// The number of the first change that came too late for it.
    end: u64,
    /// The numbers of those whose user waits for it.
    awaited: BTreeSet<u64>,
}

#[derive(Debug, Default)]
pub(crate) struct Untold {
    /// The changes of each policy, the oldest first.
    policies: BTreeMap<PolicyName, Vec<Change>>,
    next: u64,
    /// The members that have been told of all.
    up_to_date: BTreeSet<NodeId>,
    unsaved: BTreeMap<NodeId, Unsaved>,
}

/// What a member was told, and would not know after a crash. It would then take those changes for an hour old.
#[derive(Debug, Default)]
struct Unsaved {
    /// The generation in which it was told the first of them.
    generation: u64,
    /// When it was told of each change, and that one's number.
    changes: VecDeque<(Duration, u64)>,
}

#[derive(Debug)]
struct Change {
    number: u64,
    set_ms: MeshMs,
    made_at: Duration,
    /// By how much it may be older, if it was made before the start.
    earlier_ms: u64,
    has_had_barrier: bool,
    told: BTreeSet<NodeId>,
}

impl Untold {
    pub(crate) fn is_empty(&self) -> bool {
        self.policies.is_empty()
    }

    pub(crate) fn add(&mut self, name: PolicyName, set_ms: MeshMs, made_at: Duration) {
        let changes = self.policies.entry(name).or_default();
        if changes.len() == CHANGES_MAX {
            // A member that has been away for long needs the first.
            changes.remove(1);
        }
        changes.push(Change {
            number: self.next,
            set_ms,
            made_at,
            earlier_ms: 0,
            has_had_barrier: false,
            told: BTreeSet::new(),
        });
        self.next += 1;
        self.up_to_date.clear();
    }

    /// Add a change that was made at most `earlier_ms` before the start.
    pub(crate) fn add_earlier(&mut self, name: PolicyName, set_ms: MeshMs, earlier_ms: u64) {
        self.add(name.clone(), set_ms, Duration::ZERO);
        if let Some(change) = self.policies.get_mut(&name).and_then(|all| all.last_mut()) {
            (change.earlier_ms, change.has_had_barrier) = (earlier_ms, true);
        }
    }

    /// Begin the barrier of a command that has just set these policies.
    pub(crate) fn begin_barrier(&mut self, names: Vec<PolicyName>) -> Subject {
        let mut awaited = BTreeSet::new();
        for name in &names {
            if let Some(change) =
                self.policies.get_mut(name).into_iter().flatten().rfind(|it| !it.has_had_barrier)
            {
                change.has_had_barrier = true;
                awaited.insert(change.number);
            }
        }
        Subject { names, end: self.next, awaited }
    }

    /// The policies with a change of which a member has not been told, each with the stamp of the first.
    pub(crate) fn unknown_to(&self, member: NodeId) -> impl Iterator<Item = (&PolicyName, MeshMs)> {
        self.policies.iter().filter_map(move |(name, changes)| {
            Some((name, changes.iter().find(|it| !it.told.contains(&member))?.set_ms))
        })
    }

    /// Note that a member is alive in this generation. If it has restarted, it has to be told the latest changes again.
    pub(crate) fn see(&mut self, member: NodeId, generation: u64, now: Duration) {
        let Some(mut unsaved) = self.unsaved.remove(&member) else { return };
        if generation > unsaved.generation {
            let lost = BTreeSet::from_iter(unsaved.changes.into_iter().map(|(_, number)| number));
            for change in self.policies.values_mut().flatten().filter(|it| lost.contains(&it.number)) {
                change.told.remove(&member);
            }
            self.up_to_date.remove(&member);
            return;
        }
        while unsaved.changes.pop_front_if(|(told_at, _)| now >= *told_at + SAVED_AFTER).is_some() {}
        self.unsaved.extend((!unsaved.changes.is_empty()).then_some((member, unsaved)));
    }

    /// The changes whose barrier has not reached a member.
    pub(crate) fn missed_by(&mut self, member: NodeId, now: Duration) -> Option<Subject> {
        if self.up_to_date.contains(&member) {
            return None;
        }
        let untold = Vec::from_iter(self.policies.iter().filter_map(|(name, changes)| {
            Some((name, changes.iter().find(|it| !it.told.contains(&member))?.made_at))
        }));
        if untold.is_empty() {
            self.up_to_date.insert(member);
        }
        let overdue = untold.into_iter().filter(|(_, made_at)| now >= *made_at + COMMAND);
        let names = Vec::from_iter(overdue.take(POLICIES_MAX).map(|(name, _)| name.clone()));
        (!names.is_empty()).then(|| Subject { names, end: self.next, awaited: BTreeSet::new() })
    }

    /// Take what a member is told that has followed a barrier, `in_time` for its command or not.
    pub(crate) fn tell(
        &mut self,
        (member, generation): (NodeId, u64),
        subject: &Subject,
        in_time: bool,
        now: Duration,
    ) -> Vec<Age> {
        let mut ages = Vec::new();
        for name in &subject.names {
            let mut age = Age { name: name.clone(), changes: Vec::new(), age_ms: None };
            for change in
                self.policies.get_mut(name).into_iter().flatten().filter(|it| it.number < subject.end)
            {
                if change.told.insert(member) {
                    let first = || Unsaved { generation, ..Unsaved::default() };
                    self.unsaved.entry(member).or_insert_with(first).changes.push_back((now, change.number));
                    let is_late = !(in_time && subject.awaited.contains(&change.number));
                    age.changes.push(change.set_ms);
                    age.age_ms = age
                        .age_ms
                        .or(is_late.then(|| millis(now.saturating_sub(change.made_at)) + change.earlier_ms));
                }
            }
            ages.extend(Some(age).filter(|it| !it.changes.is_empty()));
        }
        ages
    }

    /// Forget what all `members` have been told. `None` if this node does not know them yet.
    pub(crate) fn forget(&mut self, members: Option<&[NodeId]>, now: Duration) {
        let behind = members.map(|all| Vec::from_iter(all.iter().filter(|it| !self.up_to_date.contains(it))));
        self.unsaved.retain(|member, _| members.is_none_or(|all| all.contains(member)));
        let first_unsaved = self.unsaved.values().flat_map(|it| &it.changes).map(|(_, number)| *number).min();
        let is_awaited = |it: &Change| {
            first_unsaved.is_some_and(|first| first <= it.number)
                || behind.as_ref().is_none_or(|all| all.iter().any(|id| !it.told.contains(id)))
        };
        let (mut for_temporary, mut for_others) = (POLICIES_MAX, POLICIES_MAX);
        self.policies.retain(|(pattern, key), changes| {
            let (room, longest) = match Churn::of_policy(pattern, key) {
                Churn::Temporary => (&mut for_temporary, Churn::REMEMBERED),
                Churn::Declared | Churn::Lasting => (&mut for_others, REMEMBERED),
            };
            changes
                .retain(|it| now < it.made_at + if *room > 0 && is_awaited(it) { longest } else { KEPT_MIN });
            *room = room.saturating_sub(usize::from(!changes.is_empty()));
            !changes.is_empty()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBERS: [NodeId; 2] = [NodeId::new(1), NodeId::new(2)];

    fn change(untold: &mut Untold, now: Duration) -> Subject {
        let name = ("t/c".to_owned(), "only".to_owned());
        untold.add(name.clone(), MeshMs(7), now);
        untold.begin_barrier(vec![name])
    }

    #[test]
    fn temporary_queues_take_no_room_from_a_change_that_a_member_has_missed() {
        let mut untold = Untold::default();
        change(&mut untold, Duration::ZERO);
        for at in 0..2 * POLICIES_MAX {
            untold.add((format!("amq.t.{at}/amqp"), "expire".into()), MeshMs(7), Duration::ZERO);
        }
        let left = [KEPT_MIN, Churn::REMEMBERED].map(|now| {
            untold.forget(Some(&MEMBERS), now);
            untold.policies.len()
        });
        assert_eq!(left, [POLICIES_MAX + 1, 1]);
    }

    #[test]
    fn a_barrier_that_comes_in_time_does_not_hide_an_earlier_one_that_was_missed() {
        let mut untold = Untold::default();
        let first = change(&mut untold, Duration::ZERO);
        untold.tell((MEMBERS[0], 1), &first, true, Duration::ZERO);
        let second = change(&mut untold, COMMAND);
        assert_eq!(
            MEMBERS.map(|it| untold.tell((it, 1), &second, true, COMMAND)[0].age_ms),
            [None, Some(2000)]
        );
    }

    #[test]
    fn a_change_stays_until_all_members_are_known_and_told() {
        let mut untold = Untold::default();
        change(&mut untold, Duration::ZERO);
        assert!(untold.missed_by(MEMBERS[0], COMMAND / 2).is_none());
        for member in MEMBERS {
            untold.forget(Some(&MEMBERS), KEPT_MIN);
            let missed = untold.missed_by(member, KEPT_MIN).unwrap();
            assert_eq!(untold.tell((member, 1), &missed, true, KEPT_MIN)[0].age_ms, Some(60_000));
        }
        MEMBERS.into_iter().for_each(|member| untold.see(member, 1, KEPT_MIN + SAVED_AFTER));
        untold.forget(None, KEPT_MIN);
        assert!(!untold.is_empty());
        untold.forget(Some(&MEMBERS), KEPT_MIN);
        assert!(untold.is_empty());
    }

    #[test]
    fn a_member_that_restarts_soon_after_it_was_told_is_told_again() {
        let (mut untold, [crashes, lasts]) = (Untold::default(), MEMBERS);
        let subject = change(&mut untold, Duration::ZERO);
        for member in MEMBERS {
            untold.tell((member, 1), &subject, true, Duration::ZERO);
            assert!(untold.missed_by(member, COMMAND).is_none());
        }
        untold.see(lasts, 1, SAVED_AFTER);
        let later = 10 * KEPT_MIN;
        untold.forget(Some(&MEMBERS), later);
        assert_eq!(untold.unknown_to(crashes).count(), 0, "it has missed no route, even if it stays away");

        MEMBERS.into_iter().for_each(|member| untold.see(member, 2, later));
        assert!(untold.missed_by(lasts, later).is_none());
        let again = untold.missed_by(crashes, later).unwrap();
        assert_eq!(untold.tell((crashes, 2), &again, true, later)[0].age_ms, Some(600_000));
    }
}

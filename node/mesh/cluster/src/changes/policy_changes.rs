//! The changes of policies that this node may have followed too late. There is one list of routes, and one of policies that drop.
//! Pure.
//!
//! ```text
//!   last contact     the change is made     this node follows     it is told the age
//!   -----+-------------------+---------------------+--------------------+-----> time
//!        |<---- owed until it is told ------------>|
//!                            |<---- owed then ---->|
//! ```
//!
//! Every change counts as late, until the node that has made it tells its [age](crate::changes::barrier::ages). Nothing is owed if the
//! command has waited for this node. The list is saved before the policies themselves are, and an entry stays until it has been
//! made up for.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use bruit_broker::Moment;
use bruit_gossip::{Churn, View};
use bruit_policy::{Policies, Policy};
use bruit_wire::{MeshMs, TopicName, WallMs};
use serde::{Deserialize, Serialize};

use crate::membership::lateness::CLOCKS_APART_MS;

/// How long a change waits to be told its age. The node that knows it may be gone.
pub(crate) const GRACE: Duration = Duration::from_secs(5);
/// How many changes are remembered after they are done with. Those of temporary queues count apart.
const PAST_MAX: usize = 1024;

/// The pattern and key of a policy.
pub(crate) type PolicyName = (String, String);

/// When another node has made its changes to one policy.
#[derive(Debug)]
pub(crate) struct Dates {
    /// The [`PolicyChange::set_ms`] of each.
    pub(crate) changes: Vec<MeshMs>,
    /// The earliest. `None` if this node has followed all of them in time.
    pub(crate) made: Option<Moment>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PolicyChange {
    pub(crate) pattern: String,
    pub(crate) key: String,
    /// The policy's value until then.
    pub(crate) before: Option<String>,
    /// The stamp with which it first changed from that. It identifies the change.
    pub(crate) set_ms: MeshMs,
    /// The binding of AMQP that it has made or removed.
    #[serde(default)]
    pub(crate) binding: Option<OwedBinding>,
    /// `None` if nothing is owed, and the entry only helps to tell the policies of the past.
    #[serde(rename = "owed_from_ms")]
    pub(crate) owed_from: Option<Moment>,
    /// Whether that comes from the node that has made the change.
    #[serde(default)]
    pub(crate) is_dated: bool,
    /// If this node had the value before it heard how old that is: since when at the latest.
    pub(crate) followed_by_ms: Option<WallMs>,
    /// The same if only the stamp of this side's change is left. It becomes wall time after [`GRACE`], in which the clocks are compared.
    #[serde(default)]
    pub(crate) followed_by_stamp: Option<MeshMs>,
    /// No publish with a later timestamp has gone by the value before. `None` until the broker follows.
    pub(crate) followed_at: Option<i64>,
    /// The cluster's uptime then. That begins later than node time, so the two cannot be compared.
    #[serde(skip)]
    pub(crate) heard_at: Duration,
}

/// A binding is owed the publishes that have missed it, even if it has been removed by the time that they are routed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OwedBinding {
    pub(crate) value: String,
    pub(crate) bound_ms: MeshMs,
}

/// A change that this node has followed since its start.
#[derive(Debug)]
pub(crate) struct Past {
    name: PolicyName,
    is_temporary: bool,
    /// See [`OwedBinding`].
    bound_ms: Option<MeshMs>,
    pub(crate) before: Option<String>,
    pub(crate) heard_ms: WallMs,
}

#[derive(Debug, Default)]
pub(crate) struct PolicyChanges {
    /// The oldest first. The first is always one that is owed.
    changes: Vec<PolicyChange>,
    /// How many have been taken from the front.
    done: usize,
    /// The other side of a partition may turn out to have made one of these earlier. The oldest first.
    past: VecDeque<Past>,
    /// Why the first cannot be made up for, if the last try has failed.
    pub(crate) obstacle: Option<String>,
    /// How many messages of each topic were left to look at then.
    pub(crate) left: Vec<(TopicName, u64)>,
}

impl PolicyChanges {
    pub(crate) fn all(&self) -> &[PolicyChange] {
        &self.changes
    }

    /// How many there have been since the start.
    pub(crate) const fn count(&self) -> usize {
        self.done + self.changes.len()
    }

    /// Add changes that were heard together.
    pub(crate) fn add(&mut self, mut changes: Vec<PolicyChange>, heard_ms: WallMs) {
        for change in
            changes.iter().filter(|it| it.followed_by_ms.is_none() && it.followed_by_stamp.is_none())
        {
            let is_temporary = Churn::of_policy(&change.pattern, &change.key) == Churn::Temporary;
            let is_alike = |past: &Past| past.is_temporary == is_temporary;
            if self.past.iter().filter(|past| is_alike(past)).count() == PAST_MAX
                && let Some(oldest) = self.past.iter().position(is_alike)
            {
                self.past.remove(oldest);
            }
            let name = (change.pattern.clone(), change.key.clone());
            let bound_ms = change.binding.as_ref().map(|it| it.bound_ms);
            self.past.push_back(Past {
                name,
                is_temporary,
                bound_ms,
                before: change.before.clone(),
                heard_ms,
            });
        }
        changes.sort_by_key(|change| change.owed_from.is_none());
        self.extend(changes);
    }

    pub(crate) fn extend(&mut self, changes: Vec<PolicyChange>) {
        self.changes.extend(changes);
        self.finish(self.done);
    }

    /// Note that the broker follows the first `count` changes. Return whether that is news.
    pub(crate) fn follow(&mut self, count: usize, timestamp: i64) -> bool {
        let heard = &mut self.changes[..count.saturating_sub(self.done)];
        let first = heard.partition_point(|change| change.followed_at.is_some());
        for change in &mut heard[first..] {
            change.followed_at = Some(no_later_than(timestamp, change.followed_by_ms));
        }
        first < heard.len()
    }

    /// The change by which a policy has got its present value here.
    pub(crate) fn last_of(&self, pattern: &str, key: &str) -> Option<&Past> {
        self.past.iter().rfind(|it| it.name.0 == pattern && it.name.1 == key)
    }

    /// Whether this node has had the binding that was made at this time.
    pub(crate) fn has_followed(&self, pattern: &str, key: &str, bound_ms: MeshMs) -> bool {
        self.past.iter().any(|it| it.bound_ms == Some(bound_ms) && it.name.0 == pattern && it.name.1 == key)
    }

    /// Take the `dates` of the changes that wait for one, and return those changes. A command that only repeats a value says
    /// nothing about the first one.
    pub(crate) fn date(&mut self, dates: &mut BTreeMap<PolicyName, Dates>) -> Vec<(PolicyName, MeshMs)> {
        let mut dated = Vec::new();
        for change in self.changes.iter_mut().rev().filter(|it| !it.is_dated) {
            let name = (change.pattern.clone(), change.key.clone());
            let Some(Dates { changes, made }) = dates.get_mut(&name) else { continue };
            let Some(index) = changes.iter().position(|it| *it == change.set_ms) else { continue };
            // While stamps are ahead of the clocks, many have the same millisecond.
            dated.push((name, changes.swap_remove(index)));

            let followed = change.followed_at.and_then(|at| u64::try_from(at / 1_000_000).ok()).map(WallMs);
            change.owed_from = made.filter(|made| followed.is_none_or(|followed| made.wall <= followed));
            change.is_dated = true;
        }
        self.finish(self.done);
        dated
    }

    /// Note a change that this node has never followed, since another has overruled it. The next one that it has followed
    /// counts from when that was `made`. Return whether there is one.
    pub(crate) fn backdate(&mut self, name: &PolicyName, made: Moment, now: Duration) -> bool {
        let is_waiting = |it: &&mut PolicyChange| {
            (&it.pattern, &it.key) == (&name.0, &name.1) && !it.is_dated && now < it.heard_at + GRACE
        };
        if let Some(waiting) = self.changes.iter_mut().find(is_waiting) {
            let earliest = |it: Moment| Moment { node: it.node.min(made.node), wall: it.wall.min(made.wall) };
            waiting.owed_from = waiting.owed_from.map(earliest);
            // Its own date would be later.
            waiting.is_dated = true;
            return true;
        }

        let is_next = |it: &&Past| it.name == *name && it.heard_ms >= made.wall;
        let Some(next) = self.past.iter().find(is_next) else { return false };
        self.changes.push(PolicyChange {
            pattern: name.0.clone(),
            key: name.1.clone(),
            before: next.before.clone(),
            set_ms: made.wall.as_mesh_assuming_no_skew(),
            binding: None,
            owed_from: Some(made),
            is_dated: true,
            followed_by_ms: Some(next.heard_ms.plus(CLOCKS_APART_MS)),
            followed_by_stamp: None,
            followed_at: None,
            heard_at: now,
        });
        true
    }

    /// The changes that can be made up for now, and the [count](Self::count) up to them.
    pub(crate) fn due(&self, now: Duration) -> (&[PolicyChange], usize) {
        debug_assert!(self.changes.first().is_none_or(|first| first.owed_from.is_some()));
        let is_complete = |it: &PolicyChange| it.is_dated && it.followed_by_stamp.is_none();
        let is_due =
            |it: &&PolicyChange| it.followed_at.is_some() && (is_complete(it) || now >= it.heard_at + GRACE);
        let due = self.changes.iter().take_while(is_due).count();
        (&self.changes[..due], self.done + due)
    }

    /// Forget the first `count` changes, and those behind them that are of no use then.
    pub(crate) fn finish(&mut self, count: usize) {
        let finished = count.saturating_sub(self.done);
        let unowed = self.changes[finished..].iter().take_while(|it| it.owed_from.is_none()).count();
        self.done += self.changes.drain(..finished + unowed).len();
    }

    pub(crate) fn owed_from_ms(&self) -> Option<WallMs> {
        self.changes.iter().filter_map(|change| Some(change.owed_from?.wall)).min()
    }
}

/// The earlier of a timestamp in ns and a bound.
pub(crate) fn no_later_than(timestamp: i64, bound: Option<WallMs>) -> i64 {
    let bound = bound.and_then(|ms| i64::try_from(ms.0).ok()?.checked_mul(1_000_000));
    bound.map_or(timestamp, |it| it.min(timestamp))
}

/// The policies with the wanted keys, as they would be without these changes.
pub(crate) fn policies_before(
    view: &View,
    changes: &[PolicyChange],
    configured: &[Policy],
    is_wanted: fn(&str) -> bool,
) -> Policies {
    let shared = view.policies().filter(|it| is_wanted(&it.key));
    let mut values = BTreeMap::from_iter(shared.map(|it| ((&it.pattern, &it.key), Some(&it.value))));
    values.extend(changes.iter().rev().map(|it| ((&it.pattern, &it.key), it.before.as_ref())));
    for own in configured.iter().filter(|it| is_wanted(&it.key)) {
        values.entry((&own.pattern, &own.key)).or_default().get_or_insert(&own.value);
    }
    Policies::new(values.into_iter().filter_map(|((pattern, key), value)| {
        Some(Policy { pattern: pattern.clone(), key: key.clone(), value: value?.clone() })
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(key: &str, owed_from_ms: Option<u64>) -> PolicyChange {
        PolicyChange {
            pattern: "t".into(),
            key: key.into(),
            before: None,
            set_ms: MeshMs(6),
            binding: None,
            owed_from: owed_from_ms.map(|ms| Moment { node: Default::default(), wall: WallMs(ms) }),
            is_dated: owed_from_ms.is_none(),
            followed_by_ms: None,
            followed_by_stamp: None,
            followed_at: None,
            heard_at: Duration::ZERO,
        }
    }

    fn date(changes: &mut PolicyChanges, set_ms: u64, made_ms: Option<u64>) {
        let made = made_ms.map(|ms| Moment { node: Default::default(), wall: WallMs(ms) });
        let dates = Dates { changes: vec![MeshMs(set_ms)], made };
        changes.date(&mut [(("t".into(), "added".into()), dates)].into());
    }

    #[test]
    fn the_bindings_of_temporary_queues_push_only_each_other_out_of_the_past() {
        let mut changes = PolicyChanges::default();
        let binding =
            |at| PolicyChange { pattern: "amq.x.e".into(), ..change(&format!("route:amq.t.{at}"), None) };
        changes.add(
            [change("route:audit", None)].into_iter().chain((0..=PAST_MAX).map(binding)).collect(),
            WallMs(0),
        );
        let asked = [("t", "route:audit"), ("amq.x.e", "route:amq.t.0"), ("amq.x.e", "route:amq.t.1")];
        assert_eq!(asked.map(|(pattern, key)| changes.last_of(pattern, key).is_some()), [true, false, true]);
    }

    #[test]
    fn a_route_whose_command_has_waited_leaves_nothing() {
        let mut changes = PolicyChanges::default();
        changes.add(vec![change("removed", None), change("added", Some(5))], WallMs(0));
        date(&mut changes, 9, None);
        assert_eq!(changes.all().len(), 2, "that was another command");
        date(&mut changes, 6, None);
        assert_eq!((changes.all(), changes.count()), (&[][..], 2));
    }

    #[test]
    fn a_date_replaces_the_last_contact_whether_it_is_earlier_or_later() {
        for (made_ms, owed_ms) in [(2, Some(WallMs(2))), (8, Some(WallMs(8))), (11, None)] {
            let mut changes = PolicyChanges::default();
            changes.add(vec![change("added", Some(5))], WallMs(0));
            changes.follow(1, 10_000_000);
            date(&mut changes, 6, Some(made_ms));
            assert_eq!((changes.owed_from_ms(), changes.due(Duration::ZERO).1), (owed_ms, 1));
        }
    }

    #[test]
    fn a_change_is_due_once_the_broker_follows_it_and_no_command_has_come() {
        let mut changes = PolicyChanges::default();
        changes.add(vec![change("a", Some(5))], WallMs(0));
        let heard = changes.count();
        changes.add(vec![change("b", Some(7))], WallMs(0));
        assert!(changes.follow(heard, 100) && !changes.follow(heard, 200));
        assert_eq!([GRACE / 2, GRACE].map(|now| changes.due(now).1), [0, 1]);

        changes.finish(1);
        assert_eq!(changes.owed_from_ms(), Some(WallMs(7)));
    }
}

//! The changes of routes that this node may have followed too late. Pure.
//!
//! ```text
//!   the route is added        this node follows it
//!           |                          |
//!   --------+--------------------------+---------> time
//!        owed_from_ms             followed_at
//!           |<-- these publishes have missed it -->|
//! ```
//!
//! Every new route counts as late, unless the command that has added it turns out to have waited for this node. The list is
//! saved before the routes themselves are, and an entry stays until the publishes have been routed again.

use std::time::Duration;

use bruit_gossip::Policy;
use serde::{Deserialize, Serialize};

/// How long after gossip has brought a route the command that adds it may still arrive.
const GRACE: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PolicyChange {
    pub(crate) pattern: String,
    pub(crate) key: String,
    /// The policy's value until then.
    pub(crate) before: Option<String>,
    /// When it first changed from that, by the clock of the node that was asked. 0 if it has no value now.
    pub(crate) set_ms: u64,
    /// By this node's clock. `None` if no publish is owed anything, and the entry only helps to tell the routes of the past.
    pub(crate) owed_from_ms: Option<u64>,
    /// If this node had the route before it heard how old that is: since when at the latest.
    pub(crate) followed_by_ms: Option<u64>,
    /// No publish with a later timestamp has gone by the value before. `None` until the broker follows.
    pub(crate) followed_at: Option<i64>,
    /// Time since the node's start.
    #[serde(skip)]
    pub(crate) heard_at: Duration,
}

#[derive(Debug, Default)]
pub(crate) struct PolicyChanges {
    /// The oldest first. The first is always one that is owed.
    changes: Vec<PolicyChange>,
    /// How many have been taken from the front.
    done: usize,
    /// Why the first cannot be made up for, if the last try has failed.
    pub(crate) obstacle: Option<String>,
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
    pub(crate) fn add(&mut self, mut changes: Vec<PolicyChange>) {
        changes.sort_by_key(|change| change.owed_from_ms.is_none());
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
            let earlier = change.followed_by_ms.and_then(|ms| i64::try_from(ms).ok()?.checked_mul(1_000_000));
            change.followed_at = Some(earlier.map_or(timestamp, |it| it.min(timestamp)));
        }
        first < heard.len()
    }

    /// Note that a route is owed only to publishes from some time on, or to none. Adding it a second time changes nothing.
    pub(crate) fn narrow(&mut self, route: &Policy, from_ms: Option<u64>) {
        let is_it = |it: &&mut PolicyChange| {
            it.set_ms == route.set_ms && it.pattern == route.pattern && it.key == route.key
        };
        if let Some(change) = self.changes.iter_mut().rfind(is_it) {
            change.owed_from_ms = change.owed_from_ms.zip(from_ms).map(|(before, now)| before.max(now));
        }
        self.finish(self.done);
    }

    /// The changes that can be made up for now, and the [count](Self::count) up to them.
    pub(crate) fn due(&self, now: Duration) -> (&[PolicyChange], usize) {
        let due = self.changes.partition_point(|it| it.followed_at.is_some() && now >= it.heard_at + GRACE);
        (&self.changes[..due], self.done + due)
    }

    /// Forget the first `count` changes, and those behind them that are of no use then.
    pub(crate) fn finish(&mut self, count: usize) {
        let finished = count.saturating_sub(self.done);
        let unowed = self.changes[finished..].iter().take_while(|it| it.owed_from_ms.is_none()).count();
        self.done += self.changes.drain(..finished + unowed).len();
    }

    pub(crate) fn owed_from_ms(&self) -> Option<u64> {
        self.changes.iter().filter_map(|change| change.owed_from_ms).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(key: &str, owed_from_ms: Option<u64>) -> PolicyChange {
        let heard_at = Duration::ZERO;
        PolicyChange {
            pattern: "t".into(),
            key: key.into(),
            before: None,
            set_ms: 6,
            owed_from_ms,
            followed_by_ms: None,
            followed_at: None,
            heard_at,
        }
    }

    #[test]
    fn a_route_whose_command_has_waited_leaves_nothing() {
        let mut changes = PolicyChanges::default();
        changes.add(vec![change("removed", None), change("added", Some(5))]);
        let route = |set_ms| Policy {
            pattern: "t".into(),
            key: "added".into(),
            value: "all".into(),
            by: String::new(),
            set_ms,
        };
        changes.narrow(&route(9), None);
        assert_eq!(changes.all().len(), 2, "that was another command");
        changes.narrow(&route(6), None);
        assert_eq!((changes.all(), changes.count()), (&[][..], 2));
    }

    #[test]
    fn a_change_is_due_once_the_broker_follows_it_and_no_command_has_come() {
        let mut changes = PolicyChanges::default();
        changes.add(vec![change("a", Some(5))]);
        let heard = changes.count();
        changes.add(vec![change("b", Some(7))]);
        assert!(changes.follow(heard, 100) && !changes.follow(heard, 200));
        assert_eq!([GRACE / 2, GRACE].map(|now| changes.due(now).1), [0, 1]);

        changes.finish(1);
        assert_eq!(changes.owed_from_ms(), Some(7));
    }
}

//! Tells which publishes of this node have missed routes, and by which routes they have gone instead.

use std::collections::{BTreeMap, BTreeSet};

use bruit_policy::{Policies, Policy, amqp::former::FormerBinding, is_route, is_source};
use bruit_wire::WallMs;

use super::{
    Changes,
    policy_changes::{OwedBinding, PolicyChange, no_later_than, policies_before},
};
use crate::membership::lateness::CLOCKS_APART_MS;

/// Routes that this node has followed too late.
pub struct LateRoutes {
    /// Their sources, each with the time from which its publishes are owed them.
    sources: BTreeMap<String, WallMs>,
    /// The routes that applied up to each timestamp, the earliest first.
    periods: Vec<(i64, Policies)>,
    /// The bindings among them, each with the last timestamp that has missed it.
    bindings: Vec<(FormerBinding, i64)>,
    /// All changes that it has listed, also those that it has followed in time.
    changes: Vec<PolicyChange>,
    /// How many of those it makes up for now.
    due: usize,
    /// For [`finish`].
    count: usize,
}

/// Most periods that are told apart, since each has a table of all routes. The last one takes in the rest, whose publishes may
/// then be routed twice.
const PERIODS_MAX: usize = 8;

/// Most times that are told apart among those from which changes are owed, since each takes a search in each source.
const BEGINNINGS_MAX: usize = 256;

impl LateRoutes {
    /// Times from which some of them are owed, in ms since the epoch and in order. A change whose time is left out counts from the
    /// one before it.
    pub fn beginnings_ms(&self) -> Vec<u64> {
        let all = BTreeSet::from_iter(self.changes.iter().filter_map(|it| Some(it.owed_from?.wall.0)));
        let step = all.len().div_ceil(BEGINNINGS_MAX).max(1);
        all.into_iter().step_by(step).collect()
    }

    /// The source and key of each new route that a publish to `topic` is not to take now, mostly because it was added only afterwards.
    /// The publish has this timestamp, and is known to have come before `before_ms`.
    pub fn withheld(
        &self,
        topic: &str,
        timestamp: i64,
        before_ms: u64,
    ) -> impl Iterator<Item = (&str, &str)> {
        let mut routes = BTreeMap::new();
        for (index, change) in self.changes.iter().enumerate() {
            if change.followed_at.is_some_and(|followed| followed < timestamp) {
                continue;
            }
            let is_later = change.owed_from.is_none_or(|from| from.wall.0 >= before_ms);
            // One that waits to be told its age has only an estimate. The topic is read again in its turn, if it is its source.
            let has_own_turn = index >= self.due && is_source(&change.pattern, topic);
            let is_withheld =
                routes.entry((&*change.pattern, &*change.key)).or_insert(change.before.is_none());
            *is_withheld &= is_later || has_own_turn;
        }
        routes.into_iter().filter(|(_, is_withheld)| *is_withheld).map(|(name, _)| name)
    }

    /// Whether publishes with these timestamps have missed the same changes.
    pub fn are_alike(&self, one: i64, other: i64) -> bool {
        let is_between = |until: i64| one.min(other) <= until && until < one.max(other);
        let ends = self.periods.iter().map(|it| it.0).chain(self.bindings.iter().map(|it| it.1));
        !ends.chain(self.changes.iter().filter_map(|it| it.followed_at)).any(is_between)
    }

    /// From when on the publishes to a topic may have missed one, in ms since the epoch.
    pub fn owed_from_ms(&self, topic: &str) -> Option<u64> {
        self.sources.iter().filter(|(source, _)| is_source(source, topic)).map(|(_, from)| from.0).min()
    }

    /// The routes by which a publish with this timestamp has gone. `None` if it came after all these changes.
    pub fn applied_at(&self, timestamp: i64) -> Option<&Policies> {
        self.periods.iter().find(|(until, _)| timestamp <= *until).map(|(_, routes)| routes)
    }

    /// The bindings that a publish with this timestamp has missed. They may have been removed since.
    pub fn bindings_missed_at(&self, timestamp: i64) -> impl Iterator<Item = &FormerBinding> {
        self.bindings.iter().filter(move |(_, until)| timestamp <= *until).map(|(binding, _)| binding)
    }

    /// Whether a publish with this timestamp has missed all of them.
    pub fn has_missed_all(&self, timestamp: i64) -> bool {
        let first = self.periods.first().map(|(until, _)| until);
        first.into_iter().chain(self.bindings.iter().map(|(_, until)| until)).all(|until| timestamp <= *until)
    }

    /// The timestamp from which on no publish has missed any.
    pub fn followed_at(&self) -> i64 {
        self.periods.last().map_or(0, |(until, _)| *until)
    }
}

/// See [`MeshPolicies::late_routes`](crate::MeshPolicies::late_routes).
pub(crate) fn due(changes: &Changes, configured: &[Policy]) -> Option<LateRoutes> {
    // Under the lock, so that the view has exactly these changes.
    let list = changes.route_changes.lock();
    let (due, count) = Some(list.due(changes.core.now().elapsed)).filter(|(due, _)| !due.is_empty())?;
    let due = due.len();
    let all = list.all().to_vec();
    let view = changes.core.view();
    drop(list);

    let mut sources = BTreeMap::new();
    for (change, from_ms) in all[..due].iter().filter_map(|it| Some((it, it.owed_from?.wall))) {
        let earliest = sources.entry(change.pattern.clone()).or_insert(from_ms);
        *earliest = from_ms.min(*earliest);
    }

    let routes_before = |first: usize| policies_before(&view, &all[first..], configured, is_route);
    let mut periods: Vec<(i64, Policies)> = Vec::new();
    let mut bindings = Vec::new();
    for (index, change) in all[..due].iter().enumerate() {
        let by_stamp = change.followed_by_stamp.map(|it| changes.core.broker.clock().highest_stamp_at(it));
        let followed_at = no_later_than(change.followed_at?, by_stamp.map(|it| it.plus(CLOCKS_APART_MS)));
        if let Some(OwedBinding { value, bound_ms }) =
            change.binding.clone().filter(|_| change.owed_from.is_some())
        {
            let route = Policy { pattern: change.pattern.clone(), key: change.key.clone(), value };
            bindings.push((FormerBinding { route, bound_ms }, followed_at));
        }
        let is_full = periods.len() == PERIODS_MAX;
        match periods.last_mut() {
            Some((until, _)) if is_full || followed_at <= *until => *until = followed_at.max(*until),
            _ => periods.push((followed_at, routes_before(index))),
        }
    }
    Some(LateRoutes { sources, periods, bindings, changes: all, due, count })
}

/// See [`MeshPolicies::finish_late_routes`](crate::MeshPolicies::finish_late_routes).
pub(crate) fn finish(changes: &Changes, routes: &LateRoutes) {
    changes.route_changes.lock().finish(routes.count);
    changes.core.saves.ask();
}

//! When this node was asked for the channels that others have missed, so that it can tell their [age](crate::changes::channel_ages). Pure.

use std::collections::BTreeMap;

use bruit_broker::millis;
use bruit_gossip::{BoundaryId, Churn};
use tokio::time::Instant;

use crate::membership::{address::Requested, lateness::NEW_FOR_MS};

/// How many are remembered, and how many more for temporary queues.
const REQUESTS_MAX: usize = 65_536;
const TEMPORARY_MAX: usize = 4_096;

#[derive(Debug, Default)]
pub(crate) struct Requests {
    times: BTreeMap<BoundaryId, Instant>,
    temporary: BTreeMap<BoundaryId, Instant>,
    /// The first one at this process's earlier addresses, which stands for the later ones there. A host that boots before its
    /// network starts its node again when it gets an address.
    pub(crate) inherited: Option<Requested>,
}

impl Requests {
    pub(crate) fn add(&mut self, creation: BoundaryId, churn: Churn, requested_at: Instant) {
        let (times, most) = match churn {
            Churn::Temporary => (&mut self.temporary, TEMPORARY_MAX),
            Churn::Declared | Churn::Lasting => (&mut self.times, REQUESTS_MAX),
        };
        times.insert(creation, requested_at);
        if times.len() > most {
            times.pop_first();
        }
    }

    /// How old a request is at most. `None` if that is not known.
    pub(crate) fn age_ms(&self, creation: BoundaryId, now: Instant) -> Option<u64> {
        let inherited = self.inherited.filter(|(first, _)| *first <= creation).map(|(_, at)| at);
        self.times
            .get(&creation)
            .or_else(|| self.temporary.get(&creation))
            .copied()
            .or(inherited)
            .map(|at| millis(now - at))
    }

    /// What the node inherits at its next address. An older request would tell the others less than their own estimate.
    pub(crate) fn first_recent(&self, now: Instant) -> Option<Requested> {
        let is_recent = |(_, at): &Requested| millis(now - *at) < NEW_FOR_MS;
        let first = |times: &BTreeMap<_, _>| times.iter().map(|(id, at)| (*id, *at)).find(is_recent);
        self.inherited
            .filter(is_recent)
            .or_else(|| [&self.times, &self.temporary].into_iter().filter_map(first).min())
    }
}

//! When channels were last used at this node, and which of them are about to be deleted. Pure.
//!
//! A consumer is noted as it comes, and a scan finds out later that it has gone. So a use never seems to end too early.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bruit_gossip::{ChannelHash, Name};

use super::idleness::hash_of;

/// For how long after its end a use is still announced, so that gossip brings a short one to every node.
const ANNOUNCED_FOR: Duration = Duration::from_secs(10);

/// All times are by the node's monotonic clock.
#[derive(Default)]
pub(crate) struct Uses {
    latest: BTreeMap<Name, Use>,
    scanned_at: Duration,
    /// The channels for which this node has agreed to a deletion, and awaits the decision.
    closed: BTreeSet<Name>,
}

#[derive(Clone, Copy)]
enum Use {
    /// A consumer is about to subscribe, which the next scan may not show yet.
    Coming,
    Ongoing,
    Ended(Duration),
}

impl Use {
    const fn age(self, now: Duration) -> Duration {
        match self {
            Self::Coming | Self::Ongoing => Duration::ZERO,
            Self::Ended(at) => now.saturating_sub(at),
        }
    }
}

impl Uses {
    /// Note that a consumer comes. Return false if it has to wait for the decision on a deletion.
    pub(crate) fn admit(&mut self, name: &Name) -> bool {
        self.latest.insert(name.clone(), Use::Coming);
        !self.closed.contains(name)
    }

    /// Note which channels are `in_use`, and forget those without the policy.
    pub(crate) fn scan(&mut self, now: Duration, in_use: Vec<Name>, has_policy: impl Fn(&Name) -> bool) {
        self.scanned_at = now;
        // A consumer may be creating its channel.
        self.latest.retain(|name, latest| matches!(latest, Use::Coming) || has_policy(name));
        for latest in self.latest.values_mut() {
            *latest = match *latest {
                Use::Coming => Use::Ongoing,
                Use::Ongoing => Use::Ended(now),
                ended @ Use::Ended(_) => ended,
            };
        }
        self.latest.extend(in_use.into_iter().map(|name| (name, Use::Ongoing)));
    }

    /// How long ago each channel was used.
    pub(crate) fn ages(&self, now: Duration) -> impl Iterator<Item = (&Name, Duration)> {
        self.latest.iter().map(move |(name, latest)| (name, latest.age(now)))
    }

    pub(crate) fn ongoing(&self) -> impl Iterator<Item = &Name> {
        self.latest.iter().filter(|(_, it)| !matches!(it, Use::Ended(_))).map(|(name, _)| name)
    }

    pub(crate) fn to_announce(&self) -> impl Iterator<Item = ChannelHash> {
        self.ages(self.scanned_at).filter(|(_, age)| *age < ANNOUNCED_FOR).map(|(name, _)| hash_of(name))
    }

    /// Admit no consumer to a channel, unless it was used within `limit`. Return whether it is closed now.
    pub(crate) fn close(&mut self, name: &Name, limit: Duration, now: Duration) -> bool {
        self.latest.get(name).is_none_or(|it| it.age(now) >= limit) && self.closed.insert(name.clone())
    }

    pub(crate) fn open(&mut self, name: &Name) {
        self.closed.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(60);

    fn channel() -> Name {
        Name::channel("t".parse().unwrap(), "c".parse().unwrap())
    }

    #[test]
    fn a_consumer_that_no_scan_has_seen_counts_and_is_announced() {
        let mut uses = Uses::default();
        assert!(uses.admit(&channel()));
        let announced = [1, 2, 12].map(|second| {
            uses.scan(Duration::from_secs(second), Vec::new(), |_| true);
            uses.to_announce().count()
        });
        assert_eq!(announced, [1, 1, 0]);
        assert_eq!([61, 62].map(|at| uses.close(&channel(), LIMIT, Duration::from_secs(at))), [false, true]);
    }

    #[test]
    fn a_use_lasts_until_a_scan_finds_it_ended() {
        let mut uses = Uses::default();
        uses.scan(Duration::ZERO, vec![channel()], |_| true);
        assert!(!uses.close(&channel(), LIMIT, 9 * LIMIT));
    }

    #[test]
    fn a_consumer_waits_for_the_decision() {
        let mut uses = Uses::default();
        assert!(uses.close(&channel(), LIMIT, Duration::ZERO));
        assert!(!uses.admit(&channel()));
        uses.open(&channel());
        assert!(uses.admit(&channel()));
    }
}

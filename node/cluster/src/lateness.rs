//! Tells news that comes late from news that comes in time. Pure.
//!
//! The times of names are those of other nodes' clocks. While nodes are in touch, they matter less than the order in which
//! things arrive. After a start or a partition it is the other way round.

use std::time::Duration;

use bruit_gossip::Now;

/// For how long after a node has come its news may be old.
const CATCHING_UP: Duration = Duration::from_secs(15);
/// How long a node may have been out of reach before it was marked down, ms.
const UNNOTICED_MS: u64 = 30_000;
/// A deletion that is younger than this has come in time, unless a member has come since, ms.
const PROMPT_MS: u64 = 1000;

/// Since when this node may have missed news.
#[derive(Debug, Default)]
pub(super) struct Lateness {
    /// When the node started, in milliseconds since 1970, if it has a mesh whose names it has yet to get.
    waiting_since: Option<u64>,
    /// Until when what arrives may be old, and since when it may have been missed.
    catching_up: Option<(Duration, u64)>,
    /// When a member last came.
    met_ms: u64,
}

impl Lateness {
    /// For a node that has just started, and `has_mesh` to join.
    pub(super) fn new(now: Now, has_mesh: bool) -> Self {
        Self { waiting_since: has_mesh.then_some(now.wall_ms), ..Self::default() }
    }

    /// Note that the mesh's names have arrived. The stragglers among them are late too.
    pub(super) fn got_names(&mut self, now: Now) {
        if let Some(since) = self.waiting_since.take() {
            self.catch_up(now, since);
        }
    }

    /// Note that a member has come. One that was `down_since` some time has been out of touch, and a new one was not in
    /// this mesh before.
    pub(super) fn met(&mut self, now: Now, down_since: Option<u64>) {
        self.met_ms = now.wall_ms;
        self.catch_up(now, down_since.map_or(now.wall_ms, |since| since.saturating_sub(UNNOTICED_MS)));
    }

    fn catch_up(&mut self, now: Now, since: u64) {
        self.catching_up =
            Some((now.elapsed + CATCHING_UP, self.missed_since(now).unwrap_or(since).min(since)));
    }

    /// If news that arrives now may be old: since when a channel that it names should have got this node's messages.
    pub(super) fn missed_since(&self, now: Now) -> Option<u64> {
        self.waiting_since
            .or(self.catching_up.filter(|(until, _)| now.elapsed < *until).map(|(_, since)| since))
    }

    /// Whether a deletion that was made at `deleted_ms` arrives late.
    pub(super) fn is_late(&self, now: Now, deleted_ms: u64) -> bool {
        self.missed_since(now).is_some()
            && deleted_ms < now.wall_ms.saturating_sub(PROMPT_MS).max(self.met_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Now {
        Now { elapsed: Duration::from_secs(seconds), wall_ms: 1_000_000 + seconds * 1000 }
    }

    #[test]
    fn a_node_that_waits_for_its_mesh_has_missed_everything_since_its_start() {
        let mut lateness = Lateness::new(at(0), true);
        lateness.met(at(900), None);
        lateness.got_names(at(901));
        assert_eq!(lateness.missed_since(at(902)), Some(at(0).wall_ms));
        assert_eq!(lateness.missed_since(at(960)), None);
    }

    #[test]
    fn another_mesh_has_missed_nothing_but_its_deletions_are_old() {
        let mut lateness = Lateness::new(at(0), false);
        assert!(!lateness.is_late(at(900), at(5).wall_ms), "in touch, an old stamp is a wrong clock");
        lateness.met(at(900), None);
        assert_eq!(lateness.missed_since(at(901)), Some(at(900).wall_ms));
        assert!(lateness.is_late(at(901), at(5).wall_ms) && !lateness.is_late(at(901), at(901).wall_ms));
        assert!(lateness.is_late(at(900), at(900).wall_ms - 1));
    }

    #[test]
    fn a_partition_began_before_it_was_noticed() {
        let mut lateness = Lateness::new(at(0), false);
        lateness.met(at(900), Some(at(100).wall_ms));
        lateness.met(at(901), None);
        assert_eq!(lateness.missed_since(at(902)), Some(at(70).wall_ms));
    }
}

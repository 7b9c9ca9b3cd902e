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
/// For how long a new node keeps its messages for channels that it does not know, ms. After that its seeds are probably
/// wrong, and it has to behave like any node on its own.
const NEW_FOR_MS: u64 = 60 * 60 * 1000;
/// How long a member may have been cut off before it was restarted, ms.
const CUT_OFF_MS: u64 = 60 * 60 * 1000;
/// News that is younger than this has come in time, unless a member has come since, ms.
const PROMPT_MS: u64 = 1000;

/// Since when this node may have missed news.
#[derive(Debug, Default)]
pub(super) struct Lateness {
    /// Since when the node may lack names, in milliseconds since 1970, if it has a mesh whose names it has yet to get.
    waiting_since: Option<u64>,
    /// The same, if it has never had them.
    new_since: Option<u64>,
    /// Until when what arrives may be old, and since when it may have been missed.
    catching_up: Option<(Duration, u64)>,
    /// When a member last came.
    met_ms: u64,
    /// Until when news may be held up by a member that has not answered.
    doubted_until: Duration,
}

impl Lateness {
    /// For a node that has been looking for its mesh `since` some time, and has never had its names.
    pub(super) fn of_new_node(since: u64) -> Self {
        Self { waiting_since: Some(since), new_since: Some(since), ..Self::default() }
    }

    /// For a member of a mesh that has just started again.
    pub(super) fn of_member(now: Now) -> Self {
        Self { waiting_since: Some(now.wall_ms.saturating_sub(CUT_OFF_MS)), ..Self::default() }
    }

    /// Note that the node has the mesh's names. The stragglers among them are late too.
    pub(super) fn got_names(&mut self, now: Now) {
        if let Some(since) = self.waiting_since.take() {
            self.catch_up(now, since);
        }
        if self.missed_since(now).is_none() {
            self.new_since = None;
        }
    }

    /// Note that a member has come. One that was `down_since` some time has been out of touch, and a new one was not in
    /// this mesh before.
    pub(super) fn met(&mut self, now: Now, down_since: Option<u64>) {
        self.met_ms = now.wall_ms;
        if down_since.is_some() {
            self.doubted_until = now.elapsed + CATCHING_UP;
        }
        self.catch_up(now, down_since.map_or(now.wall_ms, |since| since.saturating_sub(UNNOTICED_MS)));
    }

    /// Note that a member does not answer. News from its side may come late even if it is never marked down.
    pub(super) fn suspect(&mut self, now: Now) {
        self.doubted_until = now.elapsed + CATCHING_UP;
        self.catch_up(now, now.wall_ms.saturating_sub(UNNOTICED_MS));
    }

    /// While a member has lately not answered: how old a channel may be that this node has yet to hear of.
    pub(super) fn doubted_ms(&self, now: Now) -> Option<u64> {
        (now.elapsed < self.doubted_until).then_some(UNNOTICED_MS)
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

    /// If a channel that was `made_ms` arrives late: since when it should have got this node's messages.
    pub(super) fn owed_since(&self, now: Now, made_ms: u64) -> Option<u64> {
        // Gossip may have lost the news without any sign of trouble. If a clock is wrong instead, the channel only gets more.
        let is_old = made_ms < now.wall_ms.saturating_sub(PROMPT_MS);
        let missed_since =
            self.missed_since(now).or(is_old.then(|| now.wall_ms.saturating_sub(UNNOTICED_MS)))?;
        Some(made_ms.max(missed_since))
    }

    /// Since when a new node has been accepting messages that the mesh's channels may still have to get.
    pub(super) fn new_since(&self, now: Now) -> Option<u64> {
        let is_behind = self.missed_since(now).is_some();
        self.new_since.filter(|since| is_behind && now.wall_ms < since.saturating_add(NEW_FOR_MS))
    }

    /// Whether a deletion that was made at `deleted_ms` arrives late.
    pub(super) fn is_late(&self, now: Now, deleted_ms: u64) -> bool {
        self.missed_since(now).is_some()
            && deleted_ms < now.wall_ms.saturating_sub(PROMPT_MS).max(self.met_ms)
    }
}

/// Whether a name that was `made_ms`, and that a user asks for again, needs a new stamp. `away` says since when each absent
/// member has been so.
///
/// An absent member may have deleted the name. But if it has never heard of the name, it would take the new stamp for its
/// beginning, and give a channel too few of its messages.
pub(super) fn needs_new_stamp(made_ms: u64, has_names: bool, away: impl Iterator<Item = u64>) -> bool {
    !has_names || away.max().is_some_and(|since| made_ms + UNNOTICED_MS < since)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Now {
        Now { elapsed: Duration::from_secs(seconds), wall_ms: 1_000_000 + seconds * 1000 }
    }

    #[test]
    fn a_node_that_waits_for_its_mesh_has_missed_everything_since_its_start() {
        let mut lateness = Lateness::of_new_node(at(0).wall_ms);
        lateness.met(at(900), None);
        lateness.got_names(at(901));
        assert_eq!(lateness.missed_since(at(902)), Some(at(0).wall_ms));
        assert_eq!(lateness.missed_since(at(960)), None);
    }

    #[test]
    fn a_node_is_new_until_it_has_caught_up_or_an_hour_has_passed() {
        let mut lateness = Lateness::of_new_node(at(0).wall_ms);
        assert_eq!([3599, 3600].map(|time| lateness.new_since(at(time))), [Some(at(0).wall_ms), None]);
        lateness.got_names(at(900));
        assert_eq!(lateness.new_since(at(901)), Some(at(0).wall_ms));
        lateness.got_names(at(960));
        lateness.met(at(961), None);
        assert_eq!(lateness.new_since(at(962)), None);
        assert_eq!(Lateness::of_member(at(0)).new_since(at(1)), None);
    }

    #[test]
    fn a_name_gets_a_new_stamp_only_if_somebody_who_knows_it_is_away() {
        let needs = |has_names, away: &[u64]| {
            needs_new_stamp(at(100).wall_ms, has_names, away.iter().map(|time| at(*time).wall_ms))
        };
        assert!(needs(false, &[]) && needs(true, &[200]));
        assert!(!needs(true, &[]) && !needs(true, &[50]) && !needs(true, &[110]));
    }

    #[test]
    fn another_mesh_has_missed_nothing_but_its_deletions_are_old() {
        let mut lateness = Lateness::default();
        assert!(!lateness.is_late(at(900), at(5).wall_ms), "in touch, an old stamp is a wrong clock");
        lateness.met(at(900), None);
        assert_eq!(lateness.missed_since(at(901)), Some(at(900).wall_ms));
        assert!(lateness.is_late(at(901), at(5).wall_ms) && !lateness.is_late(at(901), at(901).wall_ms));
        assert!(lateness.is_late(at(900), at(900).wall_ms - 1));
    }

    #[test]
    fn a_partition_began_before_it_was_noticed() {
        let mut lateness = Lateness::default();
        lateness.met(at(900), Some(at(100).wall_ms));
        lateness.met(at(901), None);
        assert_eq!(lateness.missed_since(at(902)), Some(at(70).wall_ms));
    }

    #[test]
    fn a_channel_is_owed_the_messages_since_it_was_made_unless_it_comes_at_once() {
        let owed = |made| Lateness::default().owed_since(at(100), at(made).wall_ms);
        assert_eq!([owed(99), owed(96), owed(10)], [None, Some(at(96).wall_ms), Some(at(70).wall_ms)]);
    }

    #[test]
    fn a_deletion_may_be_late_after_a_partition_that_marked_nobody_down() {
        let mut lateness = Lateness::default();
        assert!(!lateness.is_late(at(104), at(100).wall_ms));
        lateness.suspect(at(101));
        assert!(lateness.is_late(at(104), at(100).wall_ms));
        assert!(!lateness.is_late(at(104), at(104).wall_ms));
        assert_eq!([115, 116].map(|time| lateness.doubted_ms(at(time))), [Some(30_000), None]);
    }
}

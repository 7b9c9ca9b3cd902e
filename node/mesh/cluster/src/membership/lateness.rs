//! Whether news may be held up, and whether this node is new to its mesh. Pure.
//!
//! That decides which finished messages are kept for channels that the node has yet to hear of. It also tells whether a
//! command that goes [by its time](crate::changes::by_time) comes late.
//!
//! A member whose peer is cut off for a while:
//!
//! ```text
//!                  the cut    suspect    marked down         met
//!  ---------+--------+-----------+-----------+----------------+----------------+---> time
//!           |<-------- UNNOTICED_MS -------->|                |<- CATCHING_UP ->|
//!           ^                                                  news may be as old
//!           '------------------- missed_since ---------------- as that
//! ```
//!
//! A new node. It skips the third stretch if it meets an established node first, or if all seeds have answered:
//!
//! ```text
//!        first start    got_names     a seed is still missing    the seed comes
//!  ----------+--------------+---------------+-------------------------+---------------+---> time
//!            |    seeks     |  CATCHING_UP  |                         |  CATCHING_UP  |
//!  missed_since ############################                           ###############
//!  is_waiting                #########################################
//!  is_provisional            #########################################################
//!  new_since  ########################################################################   NEW_FOR_MS at most
//! ```
//!
//! **Invariants:** while news may be old, the time since which it may have been missed never moves forward. A node that has
//! stopped being new never becomes so again.

use std::{collections::BTreeSet, time::Duration};

use bruit_gossip::{NodeId, Now, Seniority};
use bruit_wire::{MeshMs, WallMs};

/// For how long after a node has come its news may be old.
pub(crate) const CATCHING_UP: Duration = Duration::from_secs(15);
/// How long a node may have been out of reach before it was marked down, ms.
pub(crate) const UNNOTICED_MS: u64 = 30_000;
/// For how long a new node keeps its messages for channels that it does not know, ms. After that its seeds are probably
/// wrong, and it has to behave like any node on its own.
pub(crate) const NEW_FOR_MS: u64 = 60 * 60 * 1000;
/// How long a member may have been cut off before it was restarted, ms.
pub(crate) const CUT_OFF_MS: u64 = 60 * 60 * 1000;
/// For how long a member that is down may be beyond a partition, and create channels there, ms. After that it is probably dead.
pub(crate) const PARTED_MS: u64 = 15 * 60 * 1000;
/// By how much two clocks can differ without anybody noticing, ms.
pub(crate) const CLOCKS_APART_MS: u64 = 2_000;
/// News that is younger than this has come in time, unless a member has come since, ms.
const PROMPT_MS: u64 = 1000;

// What a node keeps while it doubts a member has to reach back to before that doubt began.
const _: () = assert!(CATCHING_UP.as_secs() * 1000 <= UNNOTICED_MS);
// A node that restarts has to look at least as far back as its replicas keep messages for.
const _: () = assert!(UNNOTICED_MS + PARTED_MS <= CUT_OFF_MS);

/// Since when this node may have missed news.
#[derive(Debug, Default)]
pub(crate) struct Lateness {
    /// Since when the node may lack names, if it has a mesh whose names it has yet to get.
    waiting_since: Option<WallMs>,
    /// Since when the node has been looking for its mesh, if it has never had its names.
    new_since: Option<WallMs>,
    /// When it stops being new at the latest, by the monotonic clock.
    new_until: Duration,
    /// Until when what arrives may be old, and since when it may have been missed.
    catching_up: Option<(Duration, WallMs)>,
    /// When a member last came.
    met_ms: WallMs,
    /// Until when news may be held up by a member that has not answered.
    doubted_until: Duration,
    company: Company,
    /// The nodes that missed a seed when they were last heard of, and whether one of them is gone.
    missing_seeds: BTreeSet<NodeId>,
    has_inherited_wait: bool,
    /// Until when the names of an awaited seed may still be getting around.
    provisional_until: Duration,
    /// Until when channels may come back whose record in the journal is damaged.
    mending_until: Duration,
}

/// Whom a new node has met.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Company {
    /// Nobody, or new nodes that have heard all their seeds.
    #[default]
    New,
    /// New nodes, of which one misses a seed. They may be the newest nodes of a larger mesh.
    Waiting,
    /// An established node. It knew the mesh's names, so this node does.
    Established,
}

impl Lateness {
    /// For a node that has been looking for its mesh `since` some time, and has never had its names.
    pub(crate) fn of_new_node(since: WallMs) -> Self {
        let new_until = Duration::from_millis(NEW_FOR_MS);
        Self { waiting_since: Some(since), new_since: Some(since), new_until, ..Self::default() }
    }

    /// For one that has met other new nodes, and has started again since.
    pub(crate) fn of_waiting_node(since: WallMs) -> Self {
        Self { company: Company::Waiting, ..Self::of_new_node(since) }
    }

    /// Deduct the time for which earlier processes have looked. Setting the wall clock changes nothing after that.
    pub(crate) fn started(self, now: Now) -> Self {
        let spent_ms = self.new_since.map_or(0, |since| now.wall_ms.since(since));
        Self { new_until: self.new_until.saturating_sub(Duration::from_millis(spent_ms)), ..self }
    }

    /// For a member of a mesh that has just started again.
    pub(crate) fn of_member(now: Now) -> Self {
        Self { waiting_since: Some(now.wall_ms.minus(CUT_OFF_MS)), ..Self::default() }
    }

    /// Note that the start has found the journal damaged. A channel whose record is gone comes back from the catalogue like
    /// late news, and has missed every message since it was made.
    pub(crate) fn found_damage(&mut self, now: Now) {
        self.mending_until = now.elapsed + CATCHING_UP;
    }

    /// Whether channels may still come back after [damage](Self::found_damage).
    pub(crate) fn is_mending(&self, now: Now) -> bool {
        now.elapsed < self.mending_until
    }

    /// Note that the node has the mesh's names. The stragglers among them are late too.
    pub(crate) fn got_names(&mut self, now: Now) {
        if let Some(since) = self.waiting_since.take() {
            self.catch_up(now, since);
            debug_assert!(
                self.missed_since(now).is_some_and(|it| it <= since),
                "stragglers are owed as much"
            );
        }
        if self.missed_since(now).is_none() && !self.is_provisional(now) {
            self.new_since = None;
        }
    }

    /// Note what the live `members` say of themselves, this node among them. It has their names.
    pub(crate) fn hear_members(&mut self, now: Now, members: &[(NodeId, Seniority)]) {
        debug_assert!(self.new_since.is_some(), "only a new node asks who vouches for the names");
        if self.company == Company::Waiting {
            self.provisional_until = now.elapsed + CATCHING_UP;
        }

        // A node that goes has not heard its seed either, so the others wait in its place.
        self.missing_seeds.retain(|node| members.iter().all(|(id, _)| id != node));
        self.has_inherited_wait = !self.missing_seeds.is_empty();
        let that_are = |wanted| members.iter().filter(move |(_, it)| *it == wanted).map(|(id, _)| *id);
        self.missing_seeds.extend(that_are(Seniority::MissesSeed));

        self.company = if self.company == Company::Established || that_are(Seniority::Established).count() > 0
        {
            Company::Established
        } else if self.missing_seeds.is_empty() {
            Company::New
        } else {
            Company::Waiting
        };
    }

    /// What this node says of itself.
    pub(crate) fn seniority(&self, now: Now, misses_seed: bool) -> Seniority {
        match self.new_since(now) {
            Some(_) if self.company == Company::Established => Seniority::Established,
            Some(_) if misses_seed || self.has_inherited_wait => Seniority::MissesSeed,
            Some(_) => Seniority::New,
            None => Seniority::Established,
        }
    }

    /// Whether this node is one of several new ones that wait for a seed. Any channel may be older than it seems then.
    pub(crate) fn is_waiting(&self, now: Now) -> bool {
        self.company == Company::Waiting && self.recently_new_since(now).is_some()
    }

    /// Whether it [is waiting](Self::is_waiting), or was a moment ago. It stays new until then.
    pub(crate) fn is_provisional(&self, now: Now) -> bool {
        self.is_waiting(now)
            || (now.elapsed < self.provisional_until && self.recently_new_since(now).is_some())
    }

    fn recently_new_since(&self, now: Now) -> Option<WallMs> {
        self.new_since.filter(|_| now.elapsed < self.new_until)
    }

    /// Note that a member has come. One that was `down_since` some time has been out of touch, and a new one was not in
    /// this mesh before.
    pub(crate) fn met(&mut self, now: Now, down_since: Option<WallMs>) {
        self.met_ms = now.wall_ms;
        if down_since.is_some() {
            self.doubted_until = now.elapsed + CATCHING_UP;
        }
        let since = down_since.map_or(now.wall_ms, |since| since.minus(UNNOTICED_MS));
        self.catch_up(now, self.new_since(now).unwrap_or(since).min(since));
    }

    /// Note that a member does not answer, or that this node has not. News may come late even if nobody is marked down.
    pub(crate) fn suspect(&mut self, now: Now) {
        self.doubted_until = now.elapsed + CATCHING_UP;
        self.catch_up(now, now.wall_ms.minus(UNNOTICED_MS));
    }

    /// While a member has lately not answered: how old a channel may be that this node has yet to hear of.
    pub(crate) fn doubted_ms(&self, now: Now) -> Option<u64> {
        (now.elapsed < self.doubted_until).then_some(UNNOTICED_MS)
    }

    fn catch_up(&mut self, now: Now, since: WallMs) {
        let before = self.missed_since(now);
        self.catching_up = Some((now.elapsed + CATCHING_UP, before.unwrap_or(since).min(since)));
        debug_assert!(
            before.is_none() || self.missed_since(now) <= before,
            "more trouble never means less doubt"
        );
    }

    /// If news that arrives now may be old: since when a channel that it names should have got this node's messages.
    pub(crate) fn missed_since(&self, now: Now) -> Option<WallMs> {
        self.waiting_since
            .or(self.catching_up.filter(|(until, _)| now.elapsed < *until).map(|(_, since)| since))
    }

    /// If a channel that was `made_ms` arrives late: since when it should have got this node's messages.
    pub(crate) fn owed_since(&self, now: Now, made_ms: MeshMs) -> Option<WallMs> {
        let made_ms = made_ms.as_wall_assuming_no_skew();
        if self.is_mending(now) {
            return Some(made_ms);
        }
        // Gossip may have lost the news without any sign of trouble. If a clock is wrong instead, the channel only gets more.
        let is_old = made_ms < now.wall_ms.minus(PROMPT_MS);
        let missed_since = self.missed_since(now).or(is_old.then(|| now.wall_ms.minus(UNNOTICED_MS)))?;
        Some(made_ms.max(missed_since))
    }

    /// Since when a new node has been accepting messages that the mesh's channels may still have to get.
    pub(crate) fn new_since(&self, now: Now) -> Option<WallMs> {
        let is_behind = self.missed_since(now).is_some() || self.is_provisional(now);
        self.recently_new_since(now).filter(|_| is_behind)
    }

    /// Whether a deletion that was made at `deleted_ms` arrives late.
    pub(crate) fn is_late(&self, now: Now, deleted_ms: MeshMs) -> bool {
        self.missed_since(now).is_some()
            && deleted_ms.as_wall_assuming_no_skew() < now.wall_ms.minus(PROMPT_MS).max(self.met_ms)
    }
}

#[cfg(test)]
mod tests {
    use Seniority::{Established, MissesSeed, New};
    use bruit_wire::WallMs;

    use super::*;

    fn at(seconds: u64) -> Now {
        Now { elapsed: Duration::from_secs(seconds), wall_ms: WallMs(1_000_000 + seconds * 1000) }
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
    fn the_hour_goes_on_after_a_restart_and_ignores_a_step_of_the_clock() {
        let lateness = Lateness::of_new_node(at(0).wall_ms.minus(600_000)).started(at(0));
        let is_new = |time| lateness.new_since(Now { wall_ms: at(90_000).wall_ms, ..at(time) }).is_some();
        assert_eq!([2999, 3000].map(is_new), [true, false]);
    }

    /// A new node that has been among the same `members` for some `seconds`.
    fn among(members: &[Seniority], seconds: u64) -> Lateness {
        let mut lateness = Lateness::of_new_node(at(0).wall_ms);
        for time in 1..=seconds {
            hear(&mut lateness, time, members);
        }
        lateness
    }

    fn hear(lateness: &mut Lateness, time: u64, members: &[Seniority]) {
        if lateness.new_since(at(time)).is_some() {
            lateness
                .hear_members(at(time), &Vec::from_iter((1..).map(NodeId::new).zip(members.iter().copied())));
        }
        lateness.got_names(at(time));
    }

    #[test]
    fn new_nodes_that_miss_a_seed_stay_new_for_up_to_an_hour() {
        let is_new = |members, seconds| among(members, seconds).new_since(at(seconds)).is_some();
        assert!(is_new(&[New, MissesSeed], 3599) && !is_new(&[New, MissesSeed], 3600));
        assert!(!is_new(&[New, New], 20) && !is_new(&[MissesSeed, Established], 20));
    }

    #[test]
    fn the_channels_of_an_awaited_seed_are_owed_everything() {
        let mut lateness = among(&[MissesSeed, New], 100);
        assert_eq!(lateness.missed_since(at(100)), None, "among themselves they are in touch");
        lateness.met(at(101), None);
        hear(&mut lateness, 101, &[MissesSeed, New, Established]);
        assert_eq!(lateness.owed_since(at(102), MeshMs::ZERO), Some(at(0).wall_ms));

        hear(&mut lateness, 102, &[MissesSeed, New]);
        assert_eq!((lateness.is_waiting(at(102)), lateness.seniority(at(102), true)), (false, Established));
        assert_eq!([115, 116].map(|time| lateness.is_provisional(at(time))), [true, false]);
    }

    #[test]
    fn the_wait_for_a_seed_outlasts_the_node_that_began_it_and_ends_when_that_one_has_heard_it() {
        let mut lateness = among(&[New, MissesSeed], 100);
        assert_eq!(lateness.seniority(at(100), false), New);
        hear(&mut lateness, 101, &[New]);
        assert_eq!((lateness.is_waiting(at(101)), lateness.seniority(at(101), false)), (true, MissesSeed));

        hear(&mut lateness, 102, &[MissesSeed, New]);
        assert_eq!(lateness.seniority(at(102), false), New);
        hear(&mut lateness, 103, &[New, New]);
        assert!(!lateness.is_waiting(at(103)));
    }

    #[test]
    fn another_mesh_has_missed_nothing_but_its_deletions_are_old() {
        let mut lateness = Lateness::default();
        assert!(
            !lateness.is_late(at(900), at(5).wall_ms.as_mesh_assuming_no_skew()),
            "in touch, an old stamp is a wrong clock"
        );
        lateness.met(at(900), None);
        assert_eq!(lateness.missed_since(at(901)), Some(at(900).wall_ms));
        assert!(
            lateness.is_late(at(901), at(5).wall_ms.as_mesh_assuming_no_skew())
                && !lateness.is_late(at(901), at(901).wall_ms.as_mesh_assuming_no_skew())
        );
        assert!(lateness.is_late(at(900), at(900).wall_ms.minus(1).as_mesh_assuming_no_skew()));
    }

    #[test]
    fn a_partition_began_before_it_was_noticed() {
        let mut lateness = Lateness::default();
        lateness.met(at(900), Some(at(100).wall_ms));
        lateness.met(at(901), None);
        assert_eq!(lateness.missed_since(at(902)), Some(at(70).wall_ms));
    }

    #[test]
    fn after_damage_a_channel_of_any_age_is_owed_all_its_messages() {
        let mut lateness = Lateness::default();
        lateness.found_damage(at(100));
        let owed = |now| lateness.owed_since(at(now), at(10).wall_ms.as_mesh_assuming_no_skew());
        assert_eq!([owed(100), owed(200)], [Some(at(10).wall_ms), Some(at(170).wall_ms)]);
    }

    #[test]
    fn a_channel_is_owed_the_messages_since_it_was_made_unless_it_comes_at_once() {
        let owed =
            |made| Lateness::default().owed_since(at(100), at(made).wall_ms.as_mesh_assuming_no_skew());
        assert_eq!([owed(99), owed(96), owed(10)], [None, Some(at(96).wall_ms), Some(at(70).wall_ms)]);
    }

    #[test]
    fn a_deletion_may_be_late_after_a_partition_that_marked_nobody_down() {
        let mut lateness = Lateness::default();
        assert!(!lateness.is_late(at(104), at(100).wall_ms.as_mesh_assuming_no_skew()));
        lateness.suspect(at(101));
        assert!(lateness.is_late(at(104), at(100).wall_ms.as_mesh_assuming_no_skew()));
        assert!(!lateness.is_late(at(104), at(104).wall_ms.as_mesh_assuming_no_skew()));
        assert_eq!([115, 116].map(|time| lateness.doubted_ms(at(time))), [Some(30_000), None]);
    }
}

//! When a name was made or deleted: hybrid logical clocks (Kulkarni et al., 2014).

use std::time::Duration;

use bruit_wire::MeshMs;
use serde::{Deserialize, Serialize};

use crate::Now;

/// How far ahead of this node's time a stamp may be. Beyond that the peer's clock is wrong. If its stamp
/// were believed, no node with a right clock could change that name again.
const AHEAD_MAX_MS: u64 = 48 * 60 * 60 * 1000;

const COUNTER_BITS: u32 = 16;
/// The lowest ten bits of the stamp of a command that has [boundaries](crate::Boundary). A stamp is passed on as it is,
/// which a further field would not be. Should any other end like this, its command takes less, and never more.
const POSITIONED: u64 = 0x3ff;

/// A moment: milliseconds since 1970 in the upper 48 bits, and below them a counter for events within one
/// millisecond. Of two writes to one name the one with the greater stamp wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Stamp(u64);

impl Stamp {
    /// Before everything: nothing has been written.
    pub(crate) const NEVER: Self = Self(0);
    /// The stamp of a name that was found in a journal and that no node remembers. It loses against any delete.
    pub(crate) const LOWEST: Self = Self(1);

    /// Return the first stamp of a millisecond.
    pub(crate) const fn at(MeshMs(ms): MeshMs) -> Self {
        let ms = if ms >> (64 - COUNTER_BITS) == 0 { ms } else { u64::MAX >> COUNTER_BITS };
        Self(ms << COUNTER_BITS)
    }

    /// Return the greatest stamp that is believed at this time.
    pub(crate) const fn limit(time: MeshMs) -> Self {
        Self::at(time.plus(AHEAD_MAX_MS))
    }

    /// Return its time.
    pub(crate) const fn ms(self) -> MeshMs {
        MeshMs(self.0 >> COUNTER_BITS)
    }

    /// Whether its command takes effect at positions, and not at this time.
    pub(crate) const fn is_positioned(self) -> bool {
        self.0 & POSITIONED == POSITIONED
    }

    /// Return the first stamp from this one on that [is positioned](Self::is_positioned).
    pub(crate) const fn positioned(self) -> Self {
        Self(self.0 | POSITIONED)
    }

    pub(crate) const fn from_bits(bits: u64) -> Self {
        Self(bits)
    }

    pub(crate) const fn bits(self) -> u64 {
        self.0
    }
}

/// Tells the deletions of one name apart: a later one is greater. The least stands for none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("{:x}", _0.bits())]
pub struct Deletion(pub(crate) Stamp);

impl Deletion {
    /// When it was made.
    #[must_use]
    pub const fn ms(self) -> MeshMs {
        self.0.ms()
    }
}

/// What a node has found by comparing its clock with its peers'.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MeshTime {
    /// The mesh's time when the node started. `None` if the clocks have no majority.
    pub start_ms: Option<MeshMs>,
    /// Whether this node's time may be wrong by days: it has yet to compare, or no majority settles such a difference.
    pub is_doubted: bool,
}

impl MeshTime {
    /// Clocks that are this far apart still agree, ms.
    pub const TOLERANCE_MS: u64 = 2_000;
    /// Of two nodes whose times are further apart, the slower refuses the other's changes, ms.
    pub const APART_MAX_MS: u64 = AHEAD_MAX_MS;

    /// Return the mesh's time. That is the wall clock's as long as the two agree.
    pub(crate) fn at(self, now: Now) -> Option<MeshMs> {
        let mesh_ms = self.start_ms?.plus(now.elapsed.as_millis() as u64);
        let by_wall = now.wall_ms.as_mesh_assuming_no_skew();
        Some(if mesh_ms.abs_diff(by_wall) > Self::TOLERANCE_MS { mesh_ms } else { by_wall })
    }
}

/// Issues stamps, each greater than the last one and than every stamp seen, however the wall clock jumps.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Clock {
    latest: Stamp,
    /// The latest of the stamps that [do not advance](Self::next_apart) this clock.
    latest_apart: Stamp,
    /// When a peer last agreed with the time as this node knew it, by the monotonic clock, and that time.
    agreed: Option<(Duration, MeshMs)>,
    mesh: MeshTime,
    /// When the node started, by the fastest time that it has stamped with.
    fastest_start_ms: MeshMs,
}

impl Clock {
    pub(crate) const fn mesh_time(&self) -> MeshTime {
        self.mesh
    }

    pub(crate) fn set_mesh_time(&mut self, now: Now, mesh: MeshTime) {
        self.mesh = mesh;
        if !mesh.is_doubted {
            self.agreed = Some((now.elapsed, mesh.at(now).unwrap_or(now.wall_ms.as_mesh_assuming_no_skew())));
        }
    }

    /// Return a stamp for what happens now.
    pub(crate) fn next(&mut self, now: Now) -> Stamp {
        self.fastest_start_ms = self.fastest_start_ms.max(self.start_ms(now));
        self.latest = Stamp::at(self.time_ms(now)).max(Stamp(self.latest.0.saturating_add(1)));
        if self.latest.is_positioned() {
            self.latest.0 = self.latest.0.saturating_add(1);
        }
        self.latest
    }

    /// The same for a command that takes effect at positions.
    pub(crate) fn next_positioned(&mut self, now: Now) -> Stamp {
        self.latest = self.next(now).positioned();
        self.latest
    }

    /// Return a stamp that wins over the `replaced` one, and that later stamps need not exceed.
    pub(crate) fn next_apart(mut self, now: Now, replaced: Stamp) -> Stamp {
        self.observe(replaced);
        self.next(now)
    }

    pub(crate) fn observe_apart(&mut self, stamp: Stamp) {
        self.latest_apart = self.latest_apart.max(stamp);
    }

    fn start_ms(&self, now: Now) -> MeshMs {
        self.time_ms(now).minus(now.elapsed.as_millis() as u64)
    }

    /// Return the mesh's time, or else the wall clock's. If a wall clock that others agreed with goes back by days, it
    /// is wrong, and so would be every stamp made by it: the agreed time is continued instead. A wall clock that
    /// no peer agreed with may just have been set right, and is followed.
    pub(crate) fn time_ms(&self, now: Now) -> MeshMs {
        if let Some(mesh_ms) = self.mesh.at(now) {
            return mesh_ms;
        }
        let by_wall = now.wall_ms.as_mesh_assuming_no_skew();
        let Some((then, agreed)) = self.agreed else { return by_wall };
        let without_step = agreed.plus(now.elapsed.saturating_sub(then).as_millis() as u64);
        if without_step > by_wall.plus(AHEAD_MAX_MS) { without_step } else { by_wall }
    }

    /// Return the greatest stamp that is believed now.
    pub(crate) fn limit(&self, now: Now) -> Stamp {
        Stamp::limit(self.time_ms(now))
    }

    /// Compare a peer's stamp with this node's time. If they are close, both clocks are right, or wrong together.
    pub(crate) fn compare(&mut self, now: Now, stamp: Stamp) {
        let time = self.time_ms(now);
        if stamp <= Stamp::limit(time) && Stamp::limit(stamp.ms()) >= Stamp::at(time) {
            self.agreed = Some((now.elapsed, time));
        }
    }

    /// Note a peer's stamp, which has been checked against [`limit`](Self::limit).
    pub(crate) fn observe(&mut self, stamp: Stamp) {
        self.latest = self.latest.max(stamp);
    }

    /// If some stamp is beyond what others believe, start again from the present, and return by how many ms the stamps were
    /// ahead. The caller must replace them. A time that is in doubt proves nothing: the stamps may be right, and the clock slow.
    pub(crate) fn reset_if_run_away(&mut self, now: Now) -> Option<u64> {
        if self.mesh.is_doubted || self.latest.max(self.latest_apart) <= self.limit(now) {
            return None;
        }
        let set_back_ms = std::mem::take(&mut self.fastest_start_ms).since(self.start_ms(now));
        // After a restart, only the stamps themselves tell.
        let lead_ms = set_back_ms.max(self.latest.ms().since(self.time_ms(now)));
        self.latest = Stamp::at(self.time_ms(now));
        self.latest_apart = Stamp::NEVER;
        Some(lead_ms)
    }
}

#[cfg(test)]
mod tests {
    use bruit_wire::WallMs;

    use super::*;

    #[test]
    fn stamps_rise_while_the_wall_clock_jumps() {
        let mut clock = Clock::default();
        let mut last = Stamp::NEVER;
        for wall_ms in [1_000, 1_000, 500, 0, 2_000, u64::MAX, 7] {
            let stamp = clock.next(at(0, wall_ms));
            assert!(stamp > last, "{stamp:?} after {last:?}");
            last = stamp;
        }
        assert_eq!(Clock::default().next(at(0, 1_000)), Stamp::at(MeshMs(1_000)));
    }

    #[test]
    fn a_burst_within_a_millisecond_borrows_from_the_next_ones() {
        let mut clock = Clock::default();
        let stamps: Vec<Stamp> = (0..70_000).map(|_| clock.next(at(0, 5))).collect();
        assert!(stamps.is_sorted_by(|a, b| a < b));
        assert_eq!(stamps.last().unwrap().bits() >> COUNTER_BITS, 6);
    }

    #[test]
    fn a_clock_that_was_days_ahead_starts_again() {
        let mut clock = Clock::default();
        clock.observe(Stamp::at(MeshMs(10 * DAY)));
        assert_eq!(clock.reset_if_run_away(at(0, 8 * DAY)), None);
        assert_eq!(clock.reset_if_run_away(at(0, 7 * DAY)), Some(3 * DAY));
        assert!(clock.next(at(0, 7 * DAY)) <= Stamp::limit(MeshMs(7 * DAY)));
    }

    #[test]
    fn a_clock_that_others_agreed_with_is_not_followed_back() {
        let mut clock = Clock::default();
        clock.compare(at(0, 20 * DAY), Stamp::at(MeshMs(16 * DAY)));
        assert_eq!(clock.time_ms(at(1, 5 * DAY)).0, 5 * DAY, "who disagrees says nothing");
        clock.compare(at(1_000, 20 * DAY), Stamp::at(MeshMs(19 * DAY)));
        clock.observe(Stamp::at(MeshMs(21 * DAY)));
        assert_eq!(clock.time_ms(at(5_000, 5 * DAY)).0, 20 * DAY + 4_000);
        assert_eq!(clock.reset_if_run_away(at(5_000, 5 * DAY)), None);
        assert_eq!(clock.limit(at(5_000, 5 * DAY)), Stamp::limit(MeshMs(20 * DAY + 4_000)));
        // Stamps of others confirm the time, but do not advance it.
        clock.compare(at(5_000, 5 * DAY), Stamp::at(MeshMs(21 * DAY)));
        assert_eq!(clock.time_ms(at(5_000, 5 * DAY)).0, 20 * DAY + 4_000);
        assert_eq!(clock.time_ms(at(5_000, 19 * DAY)).0, 19 * DAY, "what is near enough is followed");
        assert_eq!(clock.time_ms(at(5_000, 30 * DAY)).0, 30 * DAY);
        assert!(clock.next(at(6_000, 5 * DAY)) > Stamp::at(MeshMs(21 * DAY)));
    }

    #[test]
    fn a_time_that_is_in_doubt_replaces_no_stamp() {
        let mut clock = Clock::default();
        clock.observe(Stamp::at(MeshMs(10 * DAY)));
        clock.set_mesh_time(at(0, DAY), MeshTime { start_ms: None, is_doubted: true });
        assert_eq!(clock.reset_if_run_away(at(0, DAY)), None);
        assert!(clock.next(at(0, DAY)) > Stamp::at(MeshMs(10 * DAY)));
    }

    const DAY: u64 = 24 * 60 * 60 * 1000;

    fn at(elapsed_ms: u64, wall_ms: u64) -> Now {
        Now { elapsed: Duration::from_millis(elapsed_ms), wall_ms: WallMs(wall_ms) }
    }
}

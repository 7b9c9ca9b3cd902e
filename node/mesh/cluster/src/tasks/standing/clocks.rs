//! Judges this node's clock by those of some peers. Pure.

use std::time::Duration;

use bruit_broker::millis;
use bruit_gossip::{Lag, MeshTime, NodeId, Now};
use bruit_policy::standing::SlowStamps;
use bruit_wire::{MeshMs, WallMs, human::span};

/// Clocks that are this far apart still agree, ms. `bruit doctor` warns beyond the same.
const TOLERANCE: u64 = MeshTime::TOLERANCE_MS;
/// For how long one clock is enough to put a step of the others in doubt.
const STEP_DOUBTED_FOR: Duration = Duration::from_secs(60);
/// How often a node whose clock stays behind says so again, ms. Each time, every node saves its catalogue.
const LAG_RENEWED: u64 = 5 * 60_000;
/// How long the mesh remembers that, ms.
const LAG_REMEMBERED: u64 = 90 * 86_400_000;

/// A peer's time. It is tied to this node's monotonic clock, so it stays good when the wall clock is set.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reading {
    pub(super) node: NodeId,
    pub(super) wall_ms: WallMs,
    /// The peer looked at its clock between these two.
    pub(super) asked: Now,
    pub(super) answered: Now,
}

impl Reading {
    /// By how much this node's clock is ahead of the peer's at least, ms. Negative if it is behind.
    pub(super) fn ahead(&self, now: Now) -> i64 {
        let since = |then: Now| self.wall_ms.plus(millis(now.elapsed.saturating_sub(then.elapsed)));
        let nearest = now.wall_ms.max(since(self.answered)).min(since(self.asked));
        i64::try_from(i128::from(now.wall_ms.0) - i128::from(nearest.0)).unwrap_or(i64::MIN)
    }

    pub(super) fn agrees(&self, now: Now) -> bool {
        self.ahead(now).unsigned_abs() <= TOLERANCE
    }
}

/// By how much this node's clock is ahead of those that disagree with it, unless most clocks agree with it, its own included.
/// Of two nodes that disagree, neither is right.
pub(super) fn disagreement(readings: &[Reading], now: Now) -> Option<i64> {
    let mut against = Vec::from_iter(readings.iter().filter(|it| !it.agrees(now)).map(|it| it.ahead(now)));
    against.sort_unstable();
    let is_outvoted = 2 * against.len() > readings.len();
    against.get(against.len() / 2).copied().filter(|_| is_outvoted)
}

/// By how much this node's clock is ahead of more than half of all clocks, if it disagrees with those. Negative if it is behind
/// that many. One peer is never enough.
pub(super) fn error(readings: &[Reading], now: Now) -> Option<i64> {
    let mut aheads = Vec::from_iter(readings.iter().map(|reading| reading.ahead(now)).chain([0]));
    aheads.sort_unstable();
    // An even number of clocks has two medians. The one that is nearer to this clock counts.
    let (lower, upper) = (*aheads.get(readings.len() / 2)?, *aheads.get(aheads.len() / 2)?);
    Some(0_i64.clamp(lower, upper)).filter(|error| error.unsigned_abs() > TOLERANCE)
}

/// The [`error`] of a clock that is ahead.
pub(super) fn lead(readings: &[Reading], now: Now) -> Option<u64> {
    u64::try_from(error(readings, now)?).ok()
}

/// The time of most clocks. `None` without peers, or without a majority.
pub(super) fn majority_ms(readings: &[Reading], now: Now) -> Option<MeshMs> {
    match error(readings, now) {
        Some(error) => Some(MeshMs(now.wall_ms.0.saturating_add_signed(error.saturating_neg()))),
        None => (!readings.is_empty() && disagreement(readings, now).is_none())
            .then_some(now.wall_ms.as_mesh_assuming_no_skew()),
    }
}

/// The mesh's time, as this node has last found it. It runs on by the monotonic clock, so a step of the wall clock changes
/// nothing until the peers have been asked.
#[derive(Debug, Clone, Copy)]
pub(super) struct Agreement {
    /// When that was, by the monotonic clock.
    found: Duration,
    time_ms: MeshMs,
}

impl Agreement {
    pub(super) fn time_ms(self, now: Now) -> MeshMs {
        self.time_ms.plus(millis(now.elapsed.saturating_sub(self.found)))
    }

    const fn by_own_clock(now: Now) -> Self {
        Self { found: now.elapsed, time_ms: now.wall_ms.as_mesh_assuming_no_skew() }
    }

    /// What a node takes for the time before any peer has told it: the latest that its clock has shown. If that was wrong, the
    /// first comparison [refutes](is_refuted) the lag.
    pub(super) fn latest(earlier: Option<Self>, now: Now) -> Self {
        let own = Self::by_own_clock(now);
        earlier.filter(|it| it.time_ms(now) > own.time_ms).unwrap_or(own)
    }

    /// Follow the majority. But a clock that has jumped is more suspect than one that has not, so the `earlier` time stands
    /// for [a while](STEP_DOUBTED_FOR) if this node's clock or that of any of the `peers` still shows it.
    pub(super) fn revised(
        earlier: Option<Self>,
        majority_ms: Option<MeshMs>,
        peers: &[Reading],
        now: Now,
    ) -> Option<Self> {
        let stands = |earlier: &Self| {
            let earlier_ms = earlier.time_ms(now);
            let is_near = |time_ms: MeshMs| time_ms.abs_diff(earlier_ms) <= TOLERANCE;
            // What a right clock would show.
            let wall_ms = earlier_ms.as_wall_assuming_no_skew();
            let is_shown = is_near(now.wall_ms.as_mesh_assuming_no_skew())
                || peers.iter().any(|it| it.agrees(Now { wall_ms, ..now }));
            is_shown && !majority_ms.is_some_and(is_near) && now.elapsed < earlier.found + STEP_DOUBTED_FOR
        };
        earlier.filter(stands).or(majority_ms.map(|time_ms| Self { found: now.elapsed, time_ms }))
    }
}

/// `5d ahead of`, or `5d behind`.
pub(super) fn described(ahead: i64) -> String {
    format!("{} {}", span(ahead.unsigned_abs()), if ahead > 0 { "ahead of" } else { "behind" })
}

/// The reading of the clock that is furthest behind this node's. The `earlier` one stands until that peer answers again.
pub(super) fn slowest(latest: &[Reading], earlier: Option<Reading>, now: Now) -> Option<Reading> {
    let silent = earlier.filter(|it| latest.iter().all(|other| other.node != it.node));
    latest.iter().copied().chain(silent).max_by_key(|reading| reading.ahead(now))
}

/// The readings that decide the [`error`], the latest first. While any peer disagrees, those that have fallen silent keep their
/// say: two fast clocks do not become right because a third node restarts.
pub(super) fn witnesses(latest: &[Reading], earlier: &[Reading], now: Now) -> Vec<Reading> {
    let is_disputed = latest.iter().any(|reading| !reading.agrees(now));
    let silent = earlier.iter().filter(|it| is_disputed && latest.iter().all(|other| other.node != it.node));
    latest.iter().chain(silent).copied().collect()
}

/// What the mesh should know of this node's clock from now on, given what it knows and the [`disagreement`].
pub(super) fn own_lag(known: Option<Lag>, ahead: Option<i64>, wall_ms: WallMs) -> Option<Lag> {
    let behind_ms = match ahead {
        Some(ahead @ ..0) => ahead.unsigned_abs(),
        Some(_) => return known,
        None => return known.filter(|lag| !is_refuted(*lag, wall_ms)),
    };
    let seen_ms = wall_ms.plus(behind_ms).as_mesh_assuming_no_skew();
    let still_holds = |lag: &Lag| behind_ms <= lag.behind_ms && seen_ms.abs_diff(lag.seen_ms) < LAG_RENEWED;
    // A reading gives the least that the difference can be.
    let behind_ms = behind_ms.saturating_add(TOLERANCE).max(known.map_or(0, |lag| lag.behind_ms));
    known.filter(still_holds).or(Some(Lag { behind_ms, seen_ms }))
}

/// The [`own_lag`] of a clock that shows `shown_ms` at `right_ms`, if it is behind.
pub(super) fn lag_behind(known: Option<Lag>, shown_ms: WallMs, right_ms: MeshMs) -> Option<Lag> {
    let behind =
        right_ms.checked_since(shown_ms.as_mesh_assuming_no_skew()).filter(|behind| *behind > TOLERANCE)?;
    own_lag(known, Some(0_i64.saturating_sub_unsigned(behind)), shown_ms)
}

/// A lag that was seen in the future was the peer's error: that clock was ahead.
fn is_refuted(lag: Lag, wall_ms: WallMs) -> bool {
    lag.seen_ms > wall_ms.as_mesh_assuming_no_skew().plus(2 * TOLERANCE)
}

pub(super) fn is_forgotten(lag: Lag, wall_ms: WallMs) -> bool {
    lag.seen_ms.plus(LAG_REMEMBERED) < wall_ms.as_mesh_assuming_no_skew()
}

/// What a lag means for the node's messages. Its clock may have stayed behind until it would have said so again.
pub(super) fn slow_stamps(lag: Lag, wall_ms: WallMs) -> Option<SlowStamps> {
    let until_ms = lag.seen_ms.plus(2 * LAG_RENEWED).0;
    (!is_refuted(lag, wall_ms)).then_some(SlowStamps { by_ms: lag.behind_ms, until_ms })
}

#[cfg(test)]
mod tests {
    use bruit_wire::WallMs;

    use super::*;

    const HOUR: i64 = 3_600_000;
    const NOW: Now = Now { elapsed: Duration::from_secs(100), wall_ms: WallMs(1_800_000_000_000) };

    /// Peers whose clocks this node's is ahead of by so much.
    fn readings(aheads: &[i64]) -> Vec<Reading> {
        let reading = |ahead: &i64| Reading {
            node: NodeId::new(1),
            wall_ms: WallMs(NOW.wall_ms.0.saturating_add_signed(-ahead)),
            asked: NOW,
            answered: NOW,
        };
        aheads.iter().map(reading).collect()
    }

    #[test]
    fn without_peers_a_step_back_is_a_lag() {
        let hour = HOUR.unsigned_abs();
        let lag_after = |wall_ms| {
            let now = Now { wall_ms, ..NOW };
            let right_ms = Agreement::latest(Some(Agreement::by_own_clock(NOW)), now).time_ms(now);
            lag_behind(None, wall_ms, right_ms).map(|lag| (lag.behind_ms, lag.seen_ms.0))
        };
        assert_eq!([NOW.wall_ms.minus(TOLERANCE), NOW.wall_ms.plus(hour)].map(lag_after), [None; 2]);
        assert_eq!(lag_after(NOW.wall_ms.minus(hour)), Some((hour + TOLERANCE, NOW.wall_ms.0)));
    }

    #[test]
    fn a_clock_needs_a_majority() {
        let judged = |aheads| disagreement(&readings(aheads), NOW);
        assert_eq!([&[][..], &[2_000], &[0, HOUR], &[0, 0, HOUR, HOUR]].map(judged), [None; 4]);
        assert_eq!([&[HOUR][..], &[HOUR, HOUR], &[0, HOUR, HOUR]].map(judged), [Some(HOUR); 3]);
        assert_eq!(judged(&[-2_001]), Some(-2_001));
    }

    #[test]
    fn no_single_peer_makes_a_node_store_earlier_times() {
        let judged = |aheads| lead(&readings(aheads), NOW);
        assert_eq!([&[][..], &[HOUR], &[0, HOUR], &[-HOUR, -HOUR], &[0, HOUR, HOUR]].map(judged), [None; 5]);
        assert_eq!(judged(&[HOUR, 9 * HOUR]), Some(HOUR as u64));
    }

    #[test]
    fn a_majority_corrects_both_ways_and_one_peer_never() {
        for off in [HOUR, -HOUR] {
            let judged = |aheads: &[i64]| majority_ms(&readings(aheads), NOW).map(|time| time.0);
            assert_eq!([judged(&[]), judged(&[off]), judged(&[0, off, off])], [None; 3]);
            assert_eq!([judged(&[0]), judged(&[0, off])], [Some(NOW.wall_ms.0); 2]);
            assert_eq!(judged(&[off, 9 * off]), NOW.wall_ms.0.checked_add_signed(-off));
        }
    }

    #[test]
    fn a_step_of_most_clocks_counts_after_a_minute_and_one_of_all_at_once() {
        let peers = readings(&[-HOUR, -HOUR]);
        let step_after = |seconds: u64, own_step: u64| {
            let steady_ms = NOW.wall_ms.0 + seconds * 1000;
            let now = Now {
                elapsed: NOW.elapsed + Duration::from_secs(seconds),
                wall_ms: WallMs(steady_ms + own_step),
            };
            let revised =
                Agreement::revised(Some(Agreement::by_own_clock(NOW)), majority_ms(&peers, now), &peers, now);
            revised.unwrap().time_ms(now).0 - steady_ms
        };
        let hour = HOUR.unsigned_abs();
        assert_eq!([step_after(59, 0), step_after(60, 0), step_after(1, hour)], [0, hour, hour]);
    }

    #[test]
    fn a_reading_allows_for_a_slow_answer_and_outlasts_a_step_of_the_clock() {
        let reading = readings(&[5_000])[0];
        assert!(Reading { asked: Now { elapsed: Duration::from_secs(97), ..NOW }, ..reading }.agrees(NOW));
        assert!(reading.agrees(Now { elapsed: Duration::from_secs(160), wall_ms: NOW.wall_ms.plus(55_000) }));
        assert!(!Reading { wall_ms: WallMs(u64::MAX), ..reading }.agrees(NOW));
    }

    #[test]
    fn a_lag_stays_if_this_clock_was_set_right_and_goes_if_the_peers_was() {
        let wall = NOW.wall_ms.0;
        let lag = own_lag(None, Some(-HOUR), WallMs(wall));
        assert_eq!(own_lag(lag, Some(-HOUR - 9), WallMs(wall + 60_000)), lag);
        let renewed = own_lag(lag, Some(-HOUR), WallMs(wall + LAG_RENEWED));
        assert_eq!(renewed.unwrap().seen_ms, lag.unwrap().seen_ms.plus(LAG_RENEWED));

        assert_eq!(own_lag(lag, None, WallMs(wall + HOUR as u64)), lag);
        assert_eq!(own_lag(lag, None, WallMs(wall)), None);
        assert_eq!(slow_stamps(lag.unwrap(), WallMs(wall)), None);
        assert_eq!(own_lag(None, Some(HOUR), WallMs(wall)), None);
    }
}

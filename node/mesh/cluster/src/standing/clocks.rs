//! Judges this node's clock by those of some peers. Pure.

use bruit_broker::{SlowStamps, millis};
use bruit_gossip::{Lag, NodeId, Now};

/// Clocks that are this far apart still agree, ms. `bruit doctor` warns beyond the same.
const TOLERANCE: u64 = 2_000;
/// How often a node whose clock stays behind says so again, ms. Each time, every node saves its catalogue.
const LAG_RENEWED: u64 = 5 * 60_000;
/// How long the mesh remembers that, ms.
const LAG_REMEMBERED: u64 = 90 * 86_400_000;

/// A peer's time. It is tied to this node's monotonic clock, so it stays good when the wall clock is set.
#[derive(Debug, Clone, Copy)]
pub(super) struct Reading {
    pub(super) node: NodeId,
    pub(super) wall_ms: u64,
    /// The peer looked at its clock between these two.
    pub(super) asked: Now,
    pub(super) answered: Now,
}

impl Reading {
    /// By how much this node's clock is ahead of the peer's at least, ms. Negative if it is behind.
    pub(super) fn ahead(&self, now: Now) -> i64 {
        let since = |then: Now| self.wall_ms.saturating_add(millis(now.elapsed.saturating_sub(then.elapsed)));
        let nearest = now.wall_ms.max(since(self.answered)).min(since(self.asked));
        i64::try_from(i128::from(now.wall_ms) - i128::from(nearest)).unwrap_or(i64::MIN)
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

/// By how much this node's clock is ahead of more than half of all clocks, if it disagrees with those. One peer is never enough.
pub(super) fn lead(readings: &[Reading], now: Now) -> Option<u64> {
    let mut aheads = Vec::from_iter(readings.iter().map(|reading| reading.ahead(now)).chain([0]));
    aheads.sort_unstable();
    u64::try_from(*aheads.get(readings.len() / 2)?).ok().filter(|lead| *lead > TOLERANCE)
}

/// The reading of the clock that is furthest behind this node's. The `earlier` one stands until that peer answers again.
pub(super) fn slowest(latest: &[Reading], earlier: Option<Reading>, now: Now) -> Option<Reading> {
    let silent = earlier.filter(|it| latest.iter().all(|other| other.node != it.node));
    latest.iter().copied().chain(silent).max_by_key(|reading| reading.ahead(now))
}

/// The readings that decide the [`lead`], the latest first. While any peer disagrees, those that have fallen silent keep their
/// say: two fast clocks do not become right because a third node restarts.
pub(super) fn witnesses(latest: &[Reading], earlier: &[Reading], now: Now) -> Vec<Reading> {
    let is_disputed = latest.iter().any(|reading| !reading.agrees(now));
    let silent = earlier.iter().filter(|it| is_disputed && latest.iter().all(|other| other.node != it.node));
    latest.iter().chain(silent).copied().collect()
}

/// What the mesh should know of this node's clock from now on, given what it knows and the [`disagreement`].
pub(super) fn own_lag(known: Option<Lag>, ahead: Option<i64>, wall_ms: u64) -> Option<Lag> {
    let behind_ms = match ahead {
        Some(ahead @ ..0) => ahead.unsigned_abs(),
        Some(_) => return known,
        None => return known.filter(|lag| !is_refuted(*lag, wall_ms)),
    };
    let seen_ms = wall_ms.saturating_add(behind_ms);
    let still_holds = |lag: &Lag| behind_ms <= lag.behind_ms && seen_ms.abs_diff(lag.seen_ms) < LAG_RENEWED;
    // A reading gives the least that the difference can be.
    let behind_ms = behind_ms.saturating_add(TOLERANCE).max(known.map_or(0, |lag| lag.behind_ms));
    known.filter(still_holds).or(Some(Lag { behind_ms, seen_ms }))
}

/// A lag that was seen in the future was the peer's error: that clock was ahead.
const fn is_refuted(lag: Lag, wall_ms: u64) -> bool {
    lag.seen_ms > wall_ms.saturating_add(2 * TOLERANCE)
}

pub(super) const fn is_forgotten(lag: Lag, wall_ms: u64) -> bool {
    lag.seen_ms.saturating_add(LAG_REMEMBERED) < wall_ms
}

/// What a lag means for the node's messages. Its clock may have stayed behind until it would have said so again.
pub(super) fn slow_stamps(lag: Lag, wall_ms: u64) -> Option<SlowStamps> {
    let until_ms = lag.seen_ms.saturating_add(2 * LAG_RENEWED);
    (!is_refuted(lag, wall_ms)).then_some(SlowStamps { by_ms: lag.behind_ms, until_ms })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const HOUR: i64 = 3_600_000;
    const NOW: Now = Now { elapsed: Duration::from_secs(100), wall_ms: 1_800_000_000_000 };

    /// Peers whose clocks this node's is ahead of by so much.
    fn readings(aheads: &[i64]) -> Vec<Reading> {
        let reading = |ahead: &i64| Reading {
            node: NodeId::new(1),
            wall_ms: NOW.wall_ms.saturating_add_signed(-ahead),
            asked: NOW,
            answered: NOW,
        };
        aheads.iter().map(reading).collect()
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
    fn a_reading_allows_for_a_slow_answer_and_outlasts_a_step_of_the_clock() {
        let reading = readings(&[5_000])[0];
        assert!(Reading { asked: Now { elapsed: Duration::from_secs(97), ..NOW }, ..reading }.agrees(NOW));
        assert!(reading.agrees(Now { elapsed: Duration::from_secs(160), wall_ms: NOW.wall_ms + 55_000 }));
        assert!(!Reading { wall_ms: u64::MAX, ..reading }.agrees(NOW));
    }

    #[test]
    fn a_lag_stays_if_this_clock_was_set_right_and_goes_if_the_peers_was() {
        let wall = NOW.wall_ms;
        let lag = own_lag(None, Some(-HOUR), wall);
        assert_eq!(own_lag(lag, Some(-HOUR - 9), wall + 60_000), lag);
        let renewed = own_lag(lag, Some(-HOUR), wall + LAG_RENEWED);
        assert_eq!(renewed.unwrap().seen_ms, lag.unwrap().seen_ms + LAG_RENEWED);

        assert_eq!(own_lag(lag, None, wall + HOUR as u64), lag);
        assert_eq!(own_lag(lag, None, wall), None);
        assert_eq!(slow_stamps(lag.unwrap(), wall), None);
        assert_eq!(own_lag(None, Some(HOUR), wall), None);
    }
}

//! How long the messages of a channel waited, and when it was behind. Times are in milliseconds. Pure.

use std::ops::Range;

/// A recovery that holds for this long is worth telling, even if the same fault brings the trouble back.
const LASTING_MS: u64 = 30_000;
/// A shorter recovery counts if a fault has ended meanwhile, since that may bring trouble of its own.
const LASTING_TO_AN_END_MS: u64 = 5000;

/// When each message was published and when its wait ended, in order.
pub(crate) struct Waits(Vec<(u64, u64)>);

/// The steps of the page's time axis.
#[derive(Clone, Copy)]
pub(crate) struct Axis {
    pub(crate) step_ms: u64,
    pub(crate) steps: usize,
}

impl Waits {
    pub(crate) fn new(mut waits: Vec<(u64, u64)>) -> Self {
        waits.sort_unstable();
        Self(waits)
    }

    pub(crate) fn longest(&self) -> u64 {
        self.0.iter().map(|(published, delivered)| delivered.saturating_sub(*published)).max().unwrap_or(0)
    }

    /// The periods in which some message had been waiting for longer than `late`. Those with less than that between
    /// them are one.
    pub(crate) fn behind(&self, late: u64) -> Vec<Range<u64>> {
        let mut periods: Vec<Range<u64>> = Vec::new();
        for &(published, delivered) in
            self.0.iter().filter(|(published, delivered)| published + late < *delivered)
        {
            match periods.last_mut().filter(|period| published <= period.end) {
                Some(period) => period.end = period.end.max(delivered),
                None => periods.push(published + late..delivered),
            }
        }
        periods
    }

    /// How many messages wait at the end of each step.
    pub(crate) fn waiting(&self, axis: Axis) -> Vec<u64> {
        let published = axis.tally(self.0.iter().map(|wait| wait.0));
        let delivered = axis.tally(self.0.iter().map(|wait| wait.1));
        let mut waiting = 0_u64;
        let after = |(published, delivered)| {
            waiting = waiting.saturating_add(published).saturating_sub(delivered);
            waiting
        };
        published.into_iter().zip(delivered).map(after).collect()
    }
}

/// For how long a channel was `behind` after the end of the `faults` that may have caused it.
pub(crate) fn recovery(behind: &Range<u64>, faults: &[(u64, u64, String)]) -> u64 {
    let causes = faults.iter().filter(|(begin, ..)| *begin <= behind.start);
    behind.end.saturating_sub(causes.map(|(_, end, _)| *end).max().unwrap_or(0))
}

/// The times at which a channel caught up and stayed so, after one of its `periods` behind was `notable` or longer.
pub(crate) fn catch_ups(periods: &[Range<u64>], notable: u64, faults: &[(u64, u64, String)]) -> Vec<u64> {
    let troubles = periods.chunk_by(|one, next| !is_lasting(one.end..next.start, faults));
    let notable =
        troubles.filter(|trouble| trouble.iter().any(|period| period.start + notable <= period.end));
    notable.filter_map(|trouble| Some(trouble.last()?.end)).collect()
}

/// Whether a `calm` between two troubles is a recovery, and not a gap in one trouble.
pub(crate) fn is_lasting(calm: Range<u64>, faults: &[(u64, u64, String)]) -> bool {
    let length = calm.end.saturating_sub(calm.start);
    let is_new_trouble = |(begin, end, _): &(u64, u64, String)| {
        (calm.start..=calm.end).contains(begin) || (calm.contains(end) && length >= LASTING_TO_AN_END_MS)
    };
    length >= LASTING_MS || faults.iter().any(is_new_trouble)
}

impl Axis {
    /// Count the `times` in each step.
    pub(crate) fn tally(self, times: impl Iterator<Item = u64>) -> Vec<u64> {
        let mut counts = vec![0; self.steps];
        for time in times {
            counts.get_mut((time / self.step_ms) as usize).into_iter().for_each(|count| *count += 1);
        }
        counts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_channel_is_behind_while_any_message_is_late() {
        let waits = Waits::new(vec![(90, 120), (0, 5), (10, 40), (35, 60), (61, 62)]);
        assert_eq!((waits.longest(), waits.behind(10)), (30, vec![20..60, 100..120]));
        assert_eq!(waits.waiting(Axis { step_ms: 20, steps: 5 }), [1, 2, 1, 0, 1]);
    }

    #[test]
    fn a_gap_within_one_fault_is_no_recovery() {
        let faults = [(10_000, 60_000, String::new()), (70_000, 71_000, String::new())];
        let calms = [20_000..25_000, 59_000..61_000, 20_000..55_000, 50_000..61_000, 69_000..70_500];
        assert_eq!(calms.map(|calm| is_lasting(calm, &faults)), [false, false, true, true, true]);
    }

    #[test]
    fn a_later_fault_does_not_shorten_the_recovery_from_an_earlier_one() {
        let faults = [(10, 30, String::new()), (50, 55, String::new())];
        assert_eq!([20..60, 20..25, 52..60].map(|behind| recovery(&behind, &faults)), [30, 0, 5]);
    }
}

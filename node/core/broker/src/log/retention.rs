//! Which messages of a topic its channels still need. Pure.

use bruit_journal::{Run, ranges::RangeSet};

pub(crate) struct Retention {
    /// `Tail::redeliveries` before the channels were asked.
    pub(crate) redeliveries: u64,
    /// The fan-out mark: no channel has seen the messages above it.
    pub(crate) mark: u64,
    /// Each channel's cursor, and its messages in flight, requeued or deferred.
    pub(crate) channels: Vec<(u64, RangeSet)>,
    /// The lowest number that the topic keeps although everybody is done with it.
    pub(crate) kept: Option<u64>,
}

impl Retention {
    /// Whether any message of `run` is needed.
    pub(crate) fn needs(&self, run: &Run) -> bool {
        let (first, end) = (run.span.first, run.span.end());
        let holds = |(_, held): &(u64, RangeSet)| overlap(held, first, end).next().is_some();
        end > self.from() || self.channels.iter().any(holds)
    }

    /// Everybody is done with the messages below this number.
    pub(crate) fn lowest(&self) -> u64 {
        let held = self.channels.iter().filter_map(|(_, held)| held.iter().next()).map(|(first, _)| first);
        self.channels.iter().map(|(next, _)| *next).chain(held).min().unwrap_or(self.mark).min(self.mark)
    }

    /// From which number on no message is finished by everybody.
    fn unfinished_from(&self) -> u64 {
        self.channels.iter().map(|(next, _)| *next).fold(self.mark, u64::min)
    }

    /// From which number on all messages are needed.
    fn from(&self) -> u64 {
        self.kept.into_iter().fold(self.unfinished_from(), u64::min)
    }

    /// Estimate how many bytes of `run` are needed.
    pub(crate) fn live_bytes(&self, run: &Run) -> u64 {
        self.bytes_from(self.from(), run)
    }

    /// The same without history.
    pub(crate) fn unfinished_bytes(&self, run: &Run) -> u64 {
        self.bytes_from(self.unfinished_from(), run)
    }

    fn bytes_from(&self, from: u64, run: &Run) -> u64 {
        let (first, end) = (run.span.first, run.span.end());
        if first >= from {
            return run.own.into();
        }
        let ahead = end.saturating_sub(from);
        let held = self.channels.iter().flat_map(|(_, held)| overlap(held, first, end));
        let held: u64 = held.map(|(first, end)| end - first).sum();
        run.bytes_of((ahead + held).min(run.span.count.into())).into()
    }

    /// The needed messages of `run`.
    pub(crate) fn within(&self, run: &Run) -> RangeSet {
        let (first, end) = (run.span.first, run.span.end());
        let held = self.channels.iter().flat_map(|(_, held)| overlap(held, first, end));
        held.chain([(self.from().max(first), end)]).collect()
    }

    /// The numbers that some channel has not finished, or that none has seen.
    pub(crate) fn backlog(&self) -> RangeSet {
        let from = self.unfinished_from();
        let held = self.channels.iter().flat_map(|(_, held)| overlap(held, 0, from));
        held.chain([(from, u64::MAX)]).collect()
    }
}

/// The parts of `held` that are in `first..end`.
fn overlap(held: &RangeSet, first: u64, end: u64) -> impl Iterator<Item = (u64, u64)> + '_ {
    held.overlapping(first, end).map(|(first, end, ())| (first, end))
}

#[cfg(test)]
mod tests {
    use bruit_journal::Span;

    use super::*;

    fn run(first: u64, count: u32) -> Run {
        Run { span: Span { first, count }, segment: 1, offset: 0, len: count * 10, own: count * 10, due: 0 }
    }

    #[test]
    fn a_run_is_needed_by_a_cursor_a_held_message_or_the_mark() {
        let needs = Retention {
            redeliveries: 0,
            mark: 100,
            channels: vec![(80, RangeSet::from_iter([(5, 6)])), (90, RangeSet::default())],
            kept: None,
        };
        assert!(needs.needs(&run(0, 10)));
        assert!(!needs.needs(&run(10, 70)));
        assert!(needs.needs(&run(70, 11)));
        assert!(needs.needs(&run(100, 5)));
        let kept = Retention { kept: Some(40), ..needs };
        assert!(kept.needs(&run(40, 1)) && !kept.needs(&run(30, 10)));
        let unread = Retention { redeliveries: 0, mark: 3, channels: vec![], kept: None };
        assert!(!unread.needs(&run(0, 3)));
        assert!(unread.needs(&run(2, 2)));
    }

    #[test]
    fn only_survivors_are_copied() {
        let needs = Retention {
            redeliveries: 0,
            mark: 100,
            channels: vec![(20, RangeSet::from_iter([(3, 5), (9, 10)]))],
            kept: None,
        };
        let spans = Vec::from_iter(needs.within(&run(0, 25)).spans());
        assert_eq!(
            spans,
            [Span { first: 3, count: 2 }, Span { first: 9, count: 1 }, Span { first: 20, count: 5 }]
        );
        assert_eq!(needs.live_bytes(&run(0, 25)), 250 * 8 / 25);
    }
}

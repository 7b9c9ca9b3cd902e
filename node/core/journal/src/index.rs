//! The sparse index of one topic: which part of which segment holds which sequence numbers.
//!
//! Pure. Records that lie close together in one segment share an entry, so a backlog of millions of messages costs
//! a few bytes per megabyte. A reader skips the records of other topics in between.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::{ranges::RangeSet, record::Span};

/// Longest stretch of a segment that one entry covers if the records are adjacent, bytes. A reader of a backlog
/// fetches this much at once.
const ADJACENT_MAX: u32 = 1024 * 1024;
/// Longest stretch if records of other topics lie in between, bytes.
const SPARSE_MAX: u32 = 256 * 1024;
/// Longest stretch for messages of the past, which few will ask for, and bytes of messages that share an entry then.
const PAST_MAX: (u32, u64) = (10 * 1024 * 1024, 512 * 1024);
/// Adjacent records of so many bytes are worth an entry of their own, where a shared one would be mostly other topics'.
const APART_MIN: u32 = 8 * 1024;
/// What a read fetches on average beyond its bytes, since it covers whole blocks.
pub const READ_OVERHEAD: u64 = 4096;
/// Messages are *scattered* if reading them takes more than this many times their bytes.
pub const SCATTERED: u64 = 3;
/// The fewest numbers that a start leaves out. A narrower gap comes from damage or a failed write.
pub const LEFT_OUT: u64 = 1 << 24;

/// Consecutive sequence numbers in one stretch of one segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// The sequence numbers.
    pub span: Span,
    /// The segment's number.
    pub segment: u64,
    /// Offset of the first record, bytes.
    pub offset: u32,
    /// Bytes from the start of the first record to the end of the last.
    pub len: u32,
    /// Bytes of these records, without others in between.
    pub own: u32,
    /// Due time of deferred messages, milliseconds since the epoch; 0 otherwise. Deferred messages do not share
    /// entries.
    pub due: u64,
}

impl Run {
    /// The first offset after the run.
    pub const fn end_offset(&self) -> u32 {
        self.offset.saturating_add(self.len)
    }

    /// Whether `next` may share this run's entry, if that covers up to `most` bytes.
    fn takes(&self, next: &Self, most: u32) -> bool {
        self.segment == next.segment
            && self.span.end() == next.span.first
            && self.end_offset() <= next.offset
            && self.due == 0
            && next.due == 0
            && self.span.count.checked_add(next.span.count).is_some()
            && next.end_offset().saturating_sub(self.offset) <= most
            && !self.is_better_apart(next)
    }

    fn is_better_apart(&self, next: &Self) -> bool {
        let gap = u64::from(next.offset - self.end_offset());
        [self, next]
            .iter()
            .any(|run| run.own >= APART_MIN && !run.is_scattered() && gap > SCATTERED * u64::from(run.own))
    }

    /// How many bytes the disk reads for it.
    pub fn read_cost(&self) -> u64 {
        u64::from(self.len) + READ_OVERHEAD
    }

    /// Whether most of those are not its own.
    pub fn is_scattered(&self) -> bool {
        self.read_cost() > SCATTERED * u64::from(self.own)
    }

    /// The same stretch, for only those of its messages with the numbers `first..end`.
    #[must_use]
    pub fn part(&self, first: u64, end: u64) -> Self {
        let first = first.max(self.span.first);
        let count = end.min(self.span.end()).saturating_sub(first);
        Self { span: Span { first, count: count as u32 }, own: self.bytes_of(count), ..*self }
    }

    /// About as many bytes as `count` of its messages take.
    pub fn bytes_of(&self, count: u64) -> u32 {
        let part = u64::from(self.own) * count / u64::from(self.span.count).max(1);
        u32::try_from(part).unwrap_or(self.own)
    }

    fn append(&mut self, next: &Self) {
        self.len = next.end_offset() - self.offset;
        self.own += next.own;
        self.span.count += next.span.count;
    }
}

/// The runs of one topic, ordered by sequence number, without overlaps.
#[derive(Debug, Default, Clone, Serialize, Deserialize)]
pub struct RunList {
    runs: VecDeque<Run>,
}

impl RunList {
    /// Append a run, or extend the last one with it.
    ///
    /// A run that overlaps earlier ones replaces them there: the cleaner moves messages that way.
    pub fn push(&mut self, run: Run) {
        let most = |last: &Run| if last.end_offset() == run.offset { ADJACENT_MAX } else { SPARSE_MAX };
        match self.runs.back_mut() {
            Some(last) if last.takes(&run, most(last)) => last.append(&run),
            Some(last) if last.span.end() > run.span.first => self.replace(run),
            Some(_) => self.runs.push_back(run),
            // Most topics have a single run per segment, and a first push would allocate room for four.
            None => self.runs = [run].into(),
        }
    }

    /// Let more neighbours below the number `end` share an entry, although a reader has to look through longer stretches then.
    /// `mean` is the size of a message.
    pub fn merge_below(&mut self, end: u64, mean: u64) {
        let past = self.position(end);
        if past < 2 {
            return;
        }
        let (stretch, bytes) = PAST_MAX;
        let mut merged: VecDeque<Run> = VecDeque::new();
        for run in self.runs.drain(..past) {
            match merged.back_mut() {
                Some(last)
                    if last.takes(&run, stretch)
                        && (run.span.end() - last.span.first).saturating_mul(mean) <= bytes =>
                {
                    last.append(&run);
                }
                _ => merged.push_back(run),
            }
        }
        merged.into_iter().rev().for_each(|run| self.runs.push_front(run));
        self.runs.shrink_to(self.runs.len() * 2);
    }

    /// Insert `run` where its sequence numbers belong, replacing whatever overlaps it.
    fn replace(&mut self, run: Run) {
        let at = self.position(run.span.first);
        // Removing and inserting would each shift all runs on one side.
        if let Some(same) = self.runs.get_mut(at).filter(|old| old.span == run.span && run.due > 0) {
            *same = run;
            return;
        }

        self.remove(run.span.first, run.span.end());
        let at = self.position(run.span.first);
        match at.checked_sub(1).map(|before| &mut self.runs[before]) {
            Some(before) if before.end_offset() == run.offset && before.takes(&run, ADJACENT_MAX) => {
                before.append(&run)
            }
            _ => self.runs.insert(at, run),
        }
    }

    /// Point to where the cleaner has copied messages, as far as they still lie in the segment `from`.
    pub fn relocate(&mut self, from: u64, run: Run) {
        let old = self.between(run.span.first, run.span.end()).filter(|old| old.segment == from);
        let numbers: RangeSet = old.map(|old| old.span.first..old.span.end()).collect();
        numbers.iter().for_each(|(first, end)| self.replace(run.part(first, end)));
    }

    /// Index of the first run that ends after `sequence`.
    fn position(&self, sequence: u64) -> usize {
        self.runs.partition_point(|run| run.span.end() <= sequence)
    }

    /// The run that holds `sequence`, or else the next one.
    pub fn at_or_after(&self, sequence: u64) -> Option<&Run> {
        self.runs.get(self.position(sequence))
    }

    /// All runs in order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Run> {
        self.runs.iter()
    }

    /// Number of entries.
    pub fn len(&self) -> usize {
        self.runs.len()
    }

    /// Whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Drop the runs for which `needed` is false.
    pub fn retain(&mut self, mut needed: impl FnMut(&Run) -> bool) {
        self.runs.retain(|run| needed(run));
        self.runs.shrink_to(self.runs.len() * 2);
    }

    /// Remove the numbers `first..end`. Runs that reach beyond them are cut.
    pub fn remove(&mut self, first: u64, end: u64) {
        let from = self.position(first);
        let mut rest = Vec::new();
        let mut to = from;
        while let Some(old) = self.runs.get(to).filter(|old| old.span.first < end) {
            // A cut run keeps its whole stretch: a reader picks records by their numbers.
            if old.span.first < first {
                rest.push(old.part(old.span.first, first));
            }
            if end < old.span.end() {
                rest.push(old.part(end, old.span.end()));
            }
            to += 1;
        }
        self.runs.drain(from..to);
        for (i, run) in rest.into_iter().enumerate() {
            self.runs.insert(from + i, run);
        }
    }

    /// Whether the first and the last message of `span` lie in `segment`.
    pub(crate) fn lies_in(&self, segment: u64, span: Span) -> bool {
        [span.first, span.end() - 1].into_iter().all(|sequence| {
            let run = self.at_or_after(sequence);
            run.is_some_and(|run| run.segment == segment && run.span.first <= sequence)
        })
    }

    /// The sequence numbers of all runs.
    pub fn numbers(&self) -> RangeSet {
        self.iter().map(|run| run.span.first..run.span.end()).collect()
    }

    /// How many of the numbers `from..to` starts have left out.
    pub(crate) fn left_out(&self, from: u64, to: u64) -> u64 {
        let gaps = self.missing(from, to).into_iter().map(|(first, end)| end - first);
        gaps.filter(|gap| *gap >= LEFT_OUT).sum()
    }

    /// The ranges of `from..to` that no run holds.
    pub fn missing(&self, from: u64, to: u64) -> Vec<(u64, u64)> {
        let mut at = from;
        let mut missing = Vec::new();
        for run in self.between(from, to) {
            if at < run.span.first {
                missing.push((at, run.span.first));
            }
            at = run.span.end();
        }
        if at < to {
            missing.push((at, to));
        }
        missing
    }

    /// The runs that hold any of the numbers `from..to`.
    pub fn between(&self, from: u64, to: u64) -> impl Iterator<Item = &Run> {
        self.runs.range(self.position(from)..).take_while(move |run| run.span.first < to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(first: u64, count: u32, segment: u64, offset: u32, len: u32) -> Run {
        Run { span: Span { first, count }, segment, offset, len, own: len, due: 0 }
    }

    fn spans(list: &RunList) -> Vec<(u64, u64, u64)> {
        list.iter().map(|run| (run.span.first, run.span.end(), run.segment)).collect()
    }

    #[test]
    fn adjacent_records_share_an_entry_up_to_a_megabyte() {
        let mut list = RunList::default();
        for i in 0..40_u32 {
            list.push(run(u64::from(i) * 10, 10, 1, i * 100_000, 100_000));
        }
        assert_eq!(list.len(), 4);
        assert!(list.iter().all(|run| run.len <= ADJACENT_MAX));
        assert_eq!(list.missing(0, 400), []);
    }

    #[test]
    fn records_of_other_topics_may_lie_in_between() {
        let mut list = RunList::default();
        list.push(run(1, 1, 1, 0, 100));
        list.push(run(2, 1, 1, 100_000, 100));
        list.push(run(3, 1, 1, 300_000, 100));
        assert_eq!(spans(&list), [(1, 3, 1), (3, 4, 1)]);
    }

    #[test]
    fn the_past_takes_fewer_entries() {
        let mut list = RunList::default();
        for number in 0..100_u32 {
            list.push(run(number.into(), 1, (1 + number / 60).into(), number % 60 * 300_000, 100));
        }
        assert_eq!(list.len(), 100);
        list.merge_below(90, 512 * 1024 / 20);
        assert_eq!(spans(&list)[..5], [(0, 20, 1), (20, 40, 1), (40, 60, 1), (60, 80, 2), (80, 90, 2)]);
        assert_eq!((list.len(), list.missing(0, 100)), (15, vec![]));
        list.merge_below(100, 100);
        assert_eq!(
            spans(&list),
            [(0, 20, 1), (20, 40, 1), (40, 60, 1), (60, 95, 2), (95, 100, 2)],
            "10 MiB at most"
        );
    }

    #[test]
    fn a_gap_in_the_numbers_or_another_segment_starts_an_entry() {
        let mut list = RunList::default();
        list.push(run(1, 1, 1, 0, 100));
        list.push(run(3, 1, 1, 100, 100));
        list.push(run(4, 1, 2, 200, 100));
        list.push(Run { due: 7, ..run(5, 1, 2, 300, 100) });
        assert_eq!(list.len(), 4);
        assert_eq!(list.missing(0, 10), [(0, 1), (2, 3), (6, 10)]);
        assert_eq!(list.at_or_after(2).map(|run| run.span.first), Some(3));
        assert_eq!(list.at_or_after(6), None);
    }

    #[test]
    fn a_moved_part_replaces_the_old_place() {
        let mut list = RunList::default();
        list.push(run(0, 100, 1, 0, 1000));
        list.push(run(100, 100, 2, 0, 1000));
        list.push(run(90, 20, 9, 0, 100));
        assert_eq!(spans(&list), [(0, 90, 1), (90, 110, 9), (110, 200, 2)]);
        list.push(run(0, 90, 9, 500, 100));
        assert_eq!(spans(&list), [(0, 90, 9), (90, 110, 9), (110, 200, 2)]);
        assert_eq!(list.missing(0, 200), []);
        list.push(run(200, 1, 3, 0, 10));
        assert_eq!(list.at_or_after(200).map(|run| run.segment), Some(3));
    }

    #[test]
    fn what_has_left_a_segment_meanwhile_is_not_relocated() {
        let mut list = RunList::default();
        list.push(run(0, 30, 1, 0, 3000));
        list.remove(10, 12);
        list.push(run(20, 2, 5, 0, 200));
        list.relocate(1, run(0, 25, 9, 0, 2500));
        assert_eq!(spans(&list), [(0, 10, 9), (12, 20, 9), (20, 22, 5), (22, 25, 9), (25, 30, 1)]);
    }

    #[test]
    fn regrouped_messages_are_not_scattered_again_by_sharing_an_entry() {
        let mut list = RunList::default();
        list.push(run(0, 10, 1, 0, 10_000));
        list.push(run(10, 10, 1, 200_000, 10_000));
        list.merge_below(u64::MAX, 1000);
        assert_eq!(list.len(), 2);
    }

    #[test]
    fn forgetting_keeps_what_is_still_needed() {
        let mut list = RunList::default();
        list.push(run(0, 10, 1, 0, 100));
        list.push(run(10, 10, 2, 0, 100));
        list.remove(5, 13);
        assert_eq!(list.missing(3, 25), [(5, 13), (20, 25)]);
        assert_eq!(spans(&list), [(0, 5, 1), (13, 20, 2)]);
        list.retain(|run| run.segment == 2);
        assert_eq!(spans(&list), [(13, 20, 2)]);
    }
}

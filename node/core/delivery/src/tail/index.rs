//! What a topic has on disk, by its index. Pure. A [`Run`] is one entry of the index: consecutive messages with one due time.

use std::ops::Range;

use bruit_journal::{
    Run, Span, checkpoint::HeldRange, ranges::RangeSet, record::RECORD_OVERHEAD_MAX, store::NEAR,
};
use bruit_wire::nsq;

use super::Tail;

impl Tail {
    pub fn run_count(&self) -> usize {
        self.runs.len()
    }

    pub fn runs(&self) -> impl Iterator<Item = &Run> {
        self.runs.iter()
    }

    /// The lowest number that the topic has a message for, or may get one for.
    pub fn lowest_number(&self) -> u64 {
        let stored = self.runs.iter().next().map(|run| run.span.first);
        let awaited = [&self.lost, &self.requested].into_iter().filter_map(|it| it.iter().next());
        awaited.map(|(first, _)| first).chain(stored).fold(self.mark, u64::min)
    }

    /// The run that holds `sequence`.
    pub(super) fn run_with(&self, sequence: u64) -> Option<&Run> {
        self.runs.at_or_after(sequence).filter(|run| run.span.first <= sequence)
    }

    /// The run that holds `sequence`, or else the next one.
    pub fn run_from(&self, sequence: u64) -> Option<Run> {
        self.runs.at_or_after(sequence).copied()
    }

    /// The same with the runs that follow it closely on disk, within so many `bytes` of its beginning.
    pub fn runs_near(&self, sequence: u64, bytes: u32) -> Vec<Run> {
        let mut near: Vec<Run> = Vec::new();
        for run in self.runs.between(sequence, u64::MAX) {
            if let Some((first, last)) = near.first().zip(near.last()) {
                let follows = (last.offset..=last.end_offset().saturating_add(NEAR)).contains(&run.offset);
                if run.segment != last.segment || !follows || run.end_offset() - first.offset > bytes {
                    break;
                }
            }
            near.push(*run);
        }
        near
    }

    /// Point the index to where the cleaner has moved messages, unless they have left the old segment for another
    /// reason meanwhile.
    pub fn moved(&mut self, from: u64, run: Run) {
        self.runs.relocate(from, run);
    }

    /// Forget the runs for which `needed` is false. Channels are done with the messages below `past`, so those may take
    /// longer to find.
    pub fn retain_runs(&mut self, past: u64, needed: impl FnMut(&Run) -> bool) {
        self.runs.retain(needed);
        self.runs.merge_below(past, self.mean_size());
    }

    /// The messages among `numbers`, deferred or not.
    pub fn existing(&self, numbers: Range<u64>) -> Vec<Range<u64>> {
        let mut ranges: Vec<Range<u64>> = Vec::new();
        for run in self.runs.between(numbers.start, numbers.end) {
            let part = overlap(run.span, &numbers);
            match ranges.last_mut().filter(|last| last.end == part.start) {
                Some(last) => last.end = part.end,
                None => ranges.push(part),
            }
        }
        ranges
    }

    /// Those of `numbers` that have no message, because it was emptied or never written.
    pub fn gaps(&self, numbers: Range<u64>) -> RangeSet {
        self.runs.missing(numbers.start, numbers.end).into_iter().collect()
    }

    /// The messages among `numbers` that a cursor delivers. No range is longer than a run, or than a record if the topic is
    /// in memory.
    pub fn waiting(&self, numbers: Range<u64>) -> Vec<Range<u64>> {
        let runs = self.runs.between(numbers.start, numbers.end).filter(|run| run.due == 0);
        let in_memory = self.shown_records.iter().take_while(|_| self.runs.is_empty());
        let records = in_memory.filter(|record| record.due == 0);
        let spans = runs.map(|run| run.span).chain(records.map(|record| record.span));
        spans.map(|span| overlap(span, &numbers)).filter(|part| !part.is_empty()).collect()
    }

    /// Count the messages among `numbers` that a cursor delivers. This visits each of their runs.
    pub fn count(&self, numbers: Range<u64>) -> u64 {
        let runs = self.runs.between(numbers.start, numbers.end).filter(|run| run.due == 0);
        runs.map(|run| overlap(run.span, &numbers)).map(|part| part.end.saturating_sub(part.start)).sum()
    }

    /// When the message `sequence` was due, in ms since the epoch; 0 if it was not deferred.
    pub fn due(&self, sequence: u64) -> u64 {
        self.run_with(sequence).map_or(0, |run| run.due)
    }

    /// The messages among `numbers` that were deferred until `due` or later.
    pub fn due_from(&self, due: u64, numbers: Range<u64>) -> impl Iterator<Item = Range<u64>> {
        let runs = self.runs.between(numbers.start, numbers.end).filter(move |run| run.due >= due);
        runs.map(move |run| overlap(run.span, &numbers))
    }

    /// The runs of deferred messages among `numbers`, cut to those. A cursor or the mark can be in the middle of one.
    pub fn deferred_in(&self, numbers: Range<u64>) -> impl Iterator<Item = Run> {
        let runs = self.runs.between(numbers.start, numbers.end).filter(|run| run.due > 0);
        runs.map(move |run| run.part(numbers.start, numbers.end)).filter(|run| run.span.count > 0)
    }

    /// Whether this range is a redelivery, as opposed to a deferred publish or messages that came back unseen.
    pub fn is_redelivery(&self, held: &HeldRange) -> bool {
        held.attempts == 0 && held.due > 0 && self.due(held.first) != held.due
    }

    /// About `count` runs from the first to the last one, at equal distances.
    pub fn even_samples(&self, count: usize) -> Vec<Run> {
        let step = self.runs.len().div_ceil(count).max(1);
        self.with_last_run(self.runs.iter().step_by(step).copied().collect())
    }

    /// The run that holds `first`, or the next one, and others up to the last one, each about twice as far away.
    pub fn samples_from(&self, first: u64) -> Vec<Run> {
        let mut samples = Vec::new();
        let mut at = first;
        let mut step = 0;
        while let Some(run) = self.run_from(at) {
            step = (2 * step).max(run.span.count.into());
            at = run.span.first.saturating_add(step).max(run.span.end());
            samples.push(run);
        }
        self.with_last_run(samples)
    }

    /// A search between samples has to reach the end of the topic.
    fn with_last_run(&self, mut samples: Vec<Run>) -> Vec<Run> {
        let last = self.runs.iter().next_back();
        if !samples.is_empty() && samples.last() != last {
            samples.extend(last);
        }
        samples
    }

    /// Bytes that a message takes on average.
    pub fn mean_size(&self) -> u64 {
        // A replica counts no messages that were sent to it after their commit.
        if self.message_count == 0
            && let Some(run) = self.runs.iter().next_back()
        {
            return u64::from(run.bytes_of(1)).max(1);
        }
        self.message_bytes / self.message_count.max(1) + nsq::MESSAGE_OVERHEAD as u64
    }

    /// The number at which the newest messages begin that take about `bytes` on disk.
    pub fn last_bytes(&self, mut bytes: u64, is_replica: bool) -> u64 {
        let mean = self.mean_size();
        for run in self.runs.iter().rev() {
            let here = frame_bytes(run, mean, is_replica);
            if bytes < here {
                return run.span.end() - u64::from(run.span.count) * bytes / here;
            }
            bytes -= here;
        }
        0
    }

    /// The number at which the last `count` messages on disk begin. Numbers have gaps, so the runs have to be counted.
    pub fn last_messages(&self, mut count: u64) -> u64 {
        for run in self.runs.iter().rev() {
            let here = u64::from(run.span.count);
            if count < here {
                return run.span.end() - count;
            }
            count -= here;
        }
        0
    }
}

/// Estimate the bytes of a run's messages, without the headers of their records, which differ between owner and replica.
///
/// The index does not say how many records a run has. So the topic's `mean` size counts, as far as the run's size allows.
fn frame_bytes(run: &Run, mean: u64, is_replica: bool) -> u64 {
    /// What the owner's id adds to a record, with padding. That is at most a quarter of the smallest one.
    const OWNER: u64 = 24;

    let count = u64::from(run.span.count);
    let own = u64::from(run.own);
    match count.saturating_mul(mean) {
        guess if guess <= own => guess.max(own.saturating_sub(count * RECORD_OVERHEAD_MAX)),
        _ if is_replica => own - (count * OWNER).min(own / 4),
        _ => own,
    }
}

/// The part of `span` that is among `numbers`. If there is none, its end may be below its start.
fn overlap(span: Span, numbers: &Range<u64>) -> Range<u64> {
    span.first.max(numbers.start)..span.end().min(numbers.end)
}

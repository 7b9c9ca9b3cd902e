//! A topic's committed messages: where they are, the recent ones in memory, and the fan-out mark. Pure.

mod lost;

use std::collections::VecDeque;

use bruit_journal::{Run, RunList, Span, checkpoint::HeldRange, ranges::RangeSet};
use bruit_wire::nsq;
use bytes::{Buf, Bytes};

pub(crate) use self::lost::unread;

/// Messages that a commit has added.
#[derive(Debug, Clone)]
pub(crate) struct Committed {
    pub(crate) span: Span,
    /// Due time in ms since the epoch; 0 if not deferred.
    pub(crate) due: u64,
    /// The messages as wire frames.
    pub(crate) frames: Bytes,
    /// Their place in the journal; `None` if they are in memory only.
    pub(crate) run: Option<Run>,
}

/// Deferred messages on their way to the channels.
#[derive(Debug, Clone)]
pub(crate) struct DeferredRecord {
    pub(crate) span: Span,
    /// Due time in ms since the epoch.
    pub(crate) due: u64,
    /// The messages as wire frames, unless the journal has them.
    pub(crate) frames: Option<Bytes>,
}

/// What a lookup finds at a sequence number.
#[derive(Debug)]
pub(crate) enum Lookup {
    /// The record with the message is in memory: its sequence numbers and all its frames.
    Cached(Span, Bytes),
    /// The message must be read from the journal.
    Cold(Run),
    /// There is nothing to deliver below this number.
    Skip(u64),
    /// There is no such message, or the cursor has reached the mark.
    End,
}

#[derive(Debug)]
struct Recent {
    span: Span,
    due: u64,
    frames: Bytes,
}

/// The committed messages of a topic.
///
/// Messages are counted as they come and go, never by a walk over all of them.
#[derive(Debug, Default)]
pub(crate) struct Tail {
    runs: RunList,
    /// Records in memory below the mark.
    recent: VecDeque<Recent>,
    /// Records in memory above the mark.
    unseen: VecDeque<Recent>,
    /// Deferred messages above the mark.
    deferred: Vec<DeferredRecord>,
    /// Number of messages in `deferred`.
    deferred_count: u64,
    /// Number of other messages above the mark.
    waiting: u64,
    /// Number of messages that the mark has ever passed, without deferred ones. A channel subtracts those below
    /// its cursor to get its depth.
    seen: u64,
    /// The number after the last committed message.
    end: u64,
    /// The fan-out mark: channels see only messages below it. It stands still while the topic is paused or has no
    /// channel.
    mark: u64,
    /// Unknown numbers: the journal has no message for them, and some channel has not finished them. Other nodes may have
    /// such messages, which were damaged here, or lost with a crash or a restore.
    pub(crate) lost: RangeSet,
    /// Those of them that were found damaged while the node runs. Channels have counted them, and may still hold them.
    pub(crate) damaged: RangeSet,
    /// Messages that every channel has finished, and that are being fetched from another node as history.
    pub(crate) requested: RangeSet,
    /// How often messages were queued for redelivery in a channel. What was not needed before may be needed since.
    pub(crate) redeliveries: u64,
    /// Messages published over the topic's life.
    pub(crate) message_count: u64,
    /// Bytes of their bodies.
    pub(crate) message_bytes: u64,
}

impl Tail {
    /// Restore a topic's tail from the journal.
    pub(crate) fn new(runs: RunList, end: u64, mark: u64) -> Self {
        let mut tail = Self { runs, end, mark, ..Self::default() };
        tail.seen = tail.count(0, mark);
        tail.count_unseen();
        tail
    }

    /// Take from the index what waits above the mark.
    fn count_unseen(&mut self) {
        self.waiting = self.count(self.mark, self.end);
        self.deferred = self
            .deferred_in(self.mark, self.end)
            .map(|run| DeferredRecord { span: run.span, due: run.due, frames: None })
            .collect();
        self.deferred_count = self.deferred.iter().map(|deferred| u64::from(deferred.span.count)).sum();
    }

    pub(crate) const fn end(&self) -> u64 {
        self.end
    }

    pub(crate) const fn mark(&self) -> u64 {
        self.mark
    }

    /// Number of messages that the mark has ever passed, without deferred ones.
    pub(crate) const fn seen(&self) -> u64 {
        self.seen
    }

    /// Number of messages above the mark: those not deferred, and the deferred ones.
    pub(crate) const fn unseen(&self) -> (u64, u64) {
        (self.waiting, self.deferred_count)
    }

    /// Whether this range is a redelivery, as opposed to a deferred publish or messages that came back unseen.
    pub(crate) fn is_redelivery(&self, held: &HeldRange) -> bool {
        held.attempts == 0 && held.due > 0 && self.due(held.first) != held.due
    }

    /// How many of the numbers above the mark stand for no message.
    pub(crate) const fn unused_above_mark(&self) -> u64 {
        (self.end - self.mark).saturating_sub(self.waiting + self.deferred_count)
    }

    /// Move the mark back, in a topic without channels. The messages from there on wait for the first one again.
    pub(crate) fn rewind(&mut self, mark: u64) {
        // Deferred messages are handed over as whole runs.
        let deferred = self.runs.at_or_after(mark).filter(|run| run.due > 0);
        let mark = deferred.map_or(mark, |run| run.span.first.min(mark)).min(self.mark);
        self.seen = self.seen.saturating_sub(self.count(mark, self.mark));
        self.mark = mark;
        self.recent.retain(|recent| recent.span.end() <= mark);
        self.count_unseen();
    }

    /// Move the mark to the end. Return the deferred messages that it passes.
    pub(crate) fn advance(&mut self) -> Vec<DeferredRecord> {
        self.mark = self.end;
        self.seen += std::mem::take(&mut self.waiting);
        self.recent.append(&mut self.unseen);
        self.deferred_count = 0;
        std::mem::take(&mut self.deferred)
    }

    /// Drop the messages above the mark, and move the mark to the end. Return its old and its new position.
    pub(crate) fn drop_backlog(&mut self) -> (u64, u64) {
        let (from, to) = (self.mark, self.end);
        self.mark = to;
        self.runs.remove(from, to);
        self.lost.remove(from, to);
        self.unseen.clear();
        self.deferred.clear();
        (self.deferred_count, self.waiting) = (0, 0);
        (from, to)
    }

    /// Drop what no channel sees yet and is below `end`, but no part of a record. Return where the mark was and is.
    pub(crate) fn drop_backlog_below(&mut self, end: u64) -> (u64, u64) {
        if end >= self.end {
            return self.drop_backlog();
        }
        let from = self.mark;
        let to = self.runs.at_or_after(end).map_or(end, |run| run.span.first.min(end)).max(from);
        if to == from {
            return (from, to);
        }
        self.mark = to;
        self.runs.remove(from, to);
        self.lost.remove(from, to);
        self.unseen.retain(|recent| recent.span.first >= to);
        self.deferred.retain(|deferred| deferred.span.first >= to);
        self.deferred_count = self.deferred.iter().map(|deferred| u64::from(deferred.span.count)).sum();
        self.waiting = self.count(to, self.end);
        (from, to)
    }

    /// For a topic in memory: drop the oldest messages that wait above the mark, until `newest` are left.
    pub(crate) fn keep_newest(&mut self, newest: u64) {
        let mut surplus = self.waiting.saturating_sub(newest);
        self.waiting -= surplus;
        while let Some(oldest) = self.unseen.front_mut().filter(|_| surplus > 0) {
            let count = surplus.min(oldest.span.count.into());
            surplus -= count;
            self.mark = oldest.span.first + count;
            if self.mark == oldest.span.end() {
                self.unseen.pop_front();
                continue;
            }
            oldest.frames.advance(nsq::messages_len(&oldest.frames, count).unwrap_or(oldest.frames.len()));
            oldest.span = Span { first: self.mark, count: oldest.span.count - count as u32 };
        }
    }

    /// For a topic in memory: forget the messages below `cursor`, the lowest of all cursors.
    pub(crate) fn forget_below(&mut self, cursor: u64) {
        while self.recent.front().is_some_and(|recent| recent.span.end() <= cursor) {
            self.recent.pop_front();
        }
    }

    /// Add committed messages.
    pub(crate) fn push(&mut self, committed: Committed) {
        let Committed { span, due, frames, run } = committed;
        self.end = self.end.max(span.end());
        self.message_count += u64::from(span.count);
        self.message_bytes += frames.len().saturating_sub(span.count as usize * nsq::MESSAGE_OVERHEAD) as u64;
        let in_memory = run.is_none();
        if let Some(run) = run {
            self.runs.push(run);
        }
        if due == 0 {
            self.waiting += u64::from(span.count);
        } else {
            // Copy the frames: a slice would keep everything that was published at the same time in memory.
            let frames = in_memory.then(|| Bytes::copy_from_slice(&frames));
            self.deferred.push(DeferredRecord { span, due, frames });
            self.deferred_count += u64::from(span.count);
        }
        if due == 0 || !in_memory {
            self.unseen.push_back(Recent { span, due, frames });
        }
    }

    /// Point the index to where the cleaner has moved messages, unless they have left the old segment for another
    /// reason meanwhile.
    pub(crate) fn moved(&mut self, from: u64, run: Run) {
        if self.runs.lies_in(from, run.span) {
            self.runs.push(run);
        }
    }

    /// What a channel's cursor finds at `sequence`. It skips deferred messages, which are delivered when they are
    /// due.
    pub(crate) fn at_cursor(&self, sequence: u64) -> Lookup {
        self.at(sequence, false)
    }

    /// The same, with `deferred` messages as others.
    pub(crate) fn at(&self, sequence: u64, deferred: bool) -> Lookup {
        if sequence >= self.mark {
            return Lookup::End;
        }
        match self.recent_at(sequence) {
            Some(recent) if recent.due > 0 && !deferred => return Lookup::Skip(recent.span.end()),
            Some(recent) => return Lookup::Cached(recent.span, recent.frames.clone()),
            None => {}
        }
        match self.runs.at_or_after(sequence) {
            Some(run) if run.span.first <= sequence && run.due > 0 && !deferred => {
                Lookup::Skip(run.span.end())
            }
            Some(run) if run.span.first <= sequence => Lookup::Cold(*run),
            Some(run) => Lookup::Skip(run.span.first.min(self.recent_from(sequence))),
            None => Lookup::Skip(self.recent_from(sequence)),
        }
    }

    /// Find the message `sequence`, deferred or not.
    pub(crate) fn message(&self, sequence: u64) -> Lookup {
        if let Some(recent) = self.recent_at(sequence) {
            return Lookup::Cached(recent.span, recent.frames.clone());
        }
        match self.runs.at_or_after(sequence) {
            Some(run) if run.span.first <= sequence => Lookup::Cold(*run),
            _ => Lookup::End,
        }
    }

    /// When the message `sequence` was due, in ms since the epoch; 0 if it was not deferred.
    pub(crate) fn due(&self, sequence: u64) -> u64 {
        let run = self.runs.at_or_after(sequence).filter(|run| run.span.first <= sequence);
        run.map_or(0, |run| run.due)
    }

    /// The messages of `first..end` that were deferred until `due` or later, as ranges.
    pub(crate) fn due_from(&self, due: u64, first: u64, end: u64) -> impl Iterator<Item = (u64, u64)> {
        let runs = self.runs.between(first, end).filter(move |run| run.due >= due);
        runs.map(move |run| (run.span.first.max(first), run.span.end().min(end)))
    }

    /// The records in memory, in order.
    pub(crate) fn in_memory(&self) -> impl Iterator<Item = (Span, &Bytes)> {
        self.recent.iter().chain(&self.unseen).map(|recent| (recent.span, &recent.frames))
    }

    /// About `count` runs from the first to the last one, at equal distances.
    pub(crate) fn places(&self, count: usize) -> Vec<Run> {
        let step = self.runs.len().div_ceil(count).max(1);
        let mut places: Vec<Run> = self.runs.iter().step_by(step).copied().collect();
        places.extend(self.runs.iter().next_back().filter(|last| places.last() != Some(*last)));
        places
    }

    /// The run that holds `first`, or the next one, and others up to the last one, each about twice as far away.
    pub(crate) fn places_from(&self, first: u64) -> Vec<Run> {
        let (mut places, mut at, mut step) = (Vec::new(), first, 0);
        while let Some(run) = self.run_from(at) {
            step = (2 * step).max(run.span.count.into());
            at = run.span.first.saturating_add(step).max(run.span.end());
            places.push(run);
        }
        let last =
            self.runs.iter().next_back().filter(|last| !places.is_empty() && places.last() != Some(*last));
        places.extend(last);
        places
    }

    /// Find the first record at or behind `sequence`, whether channels see it or not.
    pub(crate) fn browse(&self, sequence: u64) -> Lookup {
        let in_memory = |records: &VecDeque<Recent>| {
            let at = records.partition_point(|recent| recent.span.end() <= sequence);
            records.get(at).map(|recent| (recent.span, recent.frames.clone()))
        };
        let memory = in_memory(&self.recent).or_else(|| in_memory(&self.unseen));
        let run = self.runs.at_or_after(sequence);
        match (memory, run) {
            (Some((span, frames)), run)
                if run.is_none_or(|run| span.first <= run.span.first.max(sequence)) =>
            {
                Lookup::Cached(span, frames)
            }
            (_, Some(run)) => Lookup::Cold(*run),
            _ => Lookup::End,
        }
    }

    fn recent_at(&self, sequence: u64) -> Option<&Recent> {
        // Nearly all lookups are for the newest record.
        let newest = self.recent.back().filter(|recent| recent.span.first <= sequence);
        let found = newest.or_else(|| {
            let at = self.recent.partition_point(|recent| recent.span.end() <= sequence);
            self.recent.get(at)
        });
        found.filter(|recent| recent.span.first <= sequence && sequence < recent.span.end())
    }

    /// The first number from `sequence` on that is in memory, or the mark.
    fn recent_from(&self, sequence: u64) -> u64 {
        let at = self.recent.partition_point(|recent| recent.span.end() <= sequence);
        self.recent.get(at).map_or(self.mark, |recent| recent.span.first.max(sequence)).min(self.mark)
    }

    /// Drop the oldest record from memory, and return its size in bytes. Journalled messages can be read back.
    pub(crate) fn evict_oldest(&mut self) -> usize {
        let oldest = self.recent.pop_front().or_else(|| self.unseen.pop_front());
        oldest.map_or(0, |recent| recent.frames.len())
    }

    /// Forget the runs for which `needed` is false. Channels are done with the messages below `past`, so those may take
    /// longer to find.
    pub(crate) fn retain_runs(&mut self, past: u64, needed: impl FnMut(&Run) -> bool) {
        self.runs.retain(needed);
        self.runs.merge_below(past, self.mean());
    }

    /// Bytes that a message takes on average.
    pub(crate) fn mean(&self) -> u64 {
        self.message_bytes / self.message_count.max(1) + nsq::MESSAGE_OVERHEAD as u64
    }

    /// The ranges in `from..to` for which the journal has no messages, because they were emptied or never written.
    pub(crate) fn gaps(&self, from: u64, to: u64) -> Vec<(u64, u64)> {
        self.runs.missing(from, to)
    }

    /// The run that holds `sequence`, or else the next one.
    pub(crate) fn run_from(&self, sequence: u64) -> Option<Run> {
        self.runs.at_or_after(sequence).copied()
    }

    pub(crate) fn runs(&self) -> impl Iterator<Item = &Run> {
        self.runs.iter()
    }

    /// The journal's runs of deferred messages in `from..to`.
    pub(crate) fn deferred_in(&self, from: u64, to: u64) -> impl Iterator<Item = &Run> {
        self.runs.between(from, to).filter(move |run| run.due > 0 && run.span.first >= from)
    }

    /// Count the journal's messages in `from..to`, without deferred ones. Visits every run, so use it only at
    /// start.
    pub(crate) fn count(&self, from: u64, to: u64) -> u64 {
        let runs = self.runs.between(from, to).filter(|run| run.due == 0);
        runs.map(|run| run.span.end().min(to).saturating_sub(run.span.first.max(from))).sum()
    }

    /// The messages of `from..to` that are not deferred, as ranges of which none is longer than a stretch of the
    /// journal, or than a record if the topic is in memory.
    pub(crate) fn waiting(&self, from: u64, to: u64) -> Vec<(u64, u64)> {
        let in_memory = self.recent.iter().filter(|recent| self.runs.is_empty() && recent.due == 0);
        let runs = self.runs.between(from, to).filter(|run| run.due == 0);
        let spans = runs.map(|run| run.span).chain(in_memory.map(|recent| recent.span));
        let cut = spans.map(|span| (span.first.max(from), span.end().min(to)));
        cut.filter(|(first, end)| first < end).collect()
    }

    /// The journal's messages in `from..to`, deferred or not, as ranges.
    pub(crate) fn existing(&self, from: u64, to: u64) -> Vec<(u64, u64)> {
        let mut ranges: Vec<(u64, u64)> = Vec::new();
        for run in self.runs.between(from, to) {
            let (first, end) = (run.span.first.max(from), run.span.end().min(to));
            match ranges.last_mut().filter(|last| last.1 == first) {
                Some(last) => last.1 = end,
                None => ranges.push((first, end)),
            }
        }
        ranges
    }

    /// The lowest number of the newest messages that take about `bytes` on disk.
    pub(crate) fn newest(&self, bytes: u64) -> u64 {
        self.last_messages(bytes / self.mean())
    }

    /// The number at which the last `room` messages on disk begin. Numbers have gaps, so the runs have to be counted.
    pub(crate) fn last_messages(&self, mut room: u64) -> u64 {
        for run in self.runs.iter().rev() {
            let count = u64::from(run.span.count);
            if room < count {
                return run.span.end() - room;
            }
            room -= count;
        }
        0
    }

    /// Where a cursor at `from` stands after the next `count` messages.
    pub(crate) fn skip(&self, from: u64, mut count: u64) -> u64 {
        let mut at = from;
        while count > 0 {
            let end = match self.at_cursor(at) {
                Lookup::Cached(span, _) => span.end(),
                Lookup::Cold(run) => run.span.end(),
                Lookup::Skip(to) => {
                    at = to;
                    continue;
                }
                Lookup::End => break,
            };
            let passed = count.min(end - at);
            at += passed;
            count -= passed;
        }
        at
    }

    /// How many of the `depth` messages that wait from `from` on are on disk only.
    pub(crate) fn on_disk(&self, depth: u64, from: u64) -> u64 {
        if self.runs.is_empty() {
            return 0;
        }
        let records = self.recent.iter().chain(&self.unseen).rev();
        let records = records.take_while(|recent| recent.span.end() > from).filter(|recent| recent.due == 0);
        let in_memory = records.map(|recent| recent.span.end() - recent.span.first.max(from));
        depth.saturating_sub(in_memory.sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn committed(first: u64, count: u32, due: u64) -> Committed {
        let span = Span { first, count };
        let run =
            Run { span, segment: 1, offset: first as u32 * 100, len: 100 * count, own: 100 * count, due };
        Committed { span, due, frames: Bytes::from(vec![b'x'; 10 * count as usize]), run: Some(run) }
    }

    fn tail() -> Tail {
        let mut tail = Tail::new(RunList::default(), 1, 1);
        tail.push(committed(1, 3, 0));
        tail.push(committed(4, 1, 99));
        tail.push(committed(7, 2, 0));
        tail
    }

    #[test]
    fn nothing_is_seen_beyond_the_mark() {
        let mut tail = tail();
        assert!(matches!(tail.at_cursor(1), Lookup::End));
        assert_eq!((tail.seen(), tail.unseen()), (0, (5, 1)));
        let deferred = tail.advance();
        assert_eq!((deferred.len(), deferred[0].span.first, deferred[0].due), (1, 4, 99));
        assert_eq!((tail.seen(), tail.unseen()), (5, (0, 0)));
        assert!(matches!(tail.at_cursor(1), Lookup::Cached(Span { first: 1, count: 3 }, _)));
        assert!(matches!(tail.at_cursor(9), Lookup::End));
    }

    #[test]
    fn the_cursor_steps_over_deferred_messages_and_gaps() {
        let mut tail = tail();
        tail.advance();
        assert!(matches!(tail.at_cursor(4), Lookup::Skip(5)));
        assert!(matches!(tail.at_cursor(5), Lookup::Skip(7)));
        assert!(matches!(tail.message(4), Lookup::Cached(Span { first: 4, count: 1 }, _)));
        assert!(matches!(tail.message(5), Lookup::End));
        assert_eq!((1..=6).map(|count| tail.skip(1, count)).collect::<Vec<_>>(), [2, 3, 4, 8, 9, 9]);
    }

    #[test]
    fn a_restart_counts_the_same() {
        let mut before = tail();
        before.advance();
        before.push(committed(9, 2, 0));
        before.push(committed(11, 4, 99));
        let after = Tail::new(before.runs.clone(), before.end(), before.mark());
        assert_eq!((after.seen(), after.unseen()), (before.seen(), before.unseen()));
        assert_eq!((before.seen(), before.unseen()), (5, (2, 4)));
        assert_eq!(before.count(10, 8), 0, "a cursor of an older version may be behind the mark");
    }

    #[test]
    fn what_was_evicted_is_read_from_the_journal() {
        let mut tail = tail();
        tail.advance();
        assert_eq!(tail.on_disk(5, 1), 0);
        assert_eq!(tail.evict_oldest(), 30);
        assert_eq!(tail.on_disk(5, 1), 3);
        assert!(matches!(tail.at_cursor(2), Lookup::Cold(run) if run.span.first == 1));
        assert!(matches!(tail.at_cursor(7), Lookup::Cached(..)));
        tail.evict_oldest();
        assert!(matches!(tail.at_cursor(4), Lookup::Skip(5)));
    }

    #[test]
    fn what_was_emptied_leaves_a_gap_for_the_checkpoint() {
        let mut tail = tail();
        tail.advance();
        tail.push(committed(9, 3, 0));
        assert_eq!(tail.drop_backlog(), (9, 12));
        assert_eq!(tail.gaps(2, 12), [(5, 7), (9, 12)]);
    }

    #[test]
    fn a_topic_in_memory_keeps_the_newest_that_wait() {
        let mut tail = Tail::new(RunList::default(), 1, 1);
        let frame = |sequence| {
            let mut frame = bytes::BytesMut::new();
            nsq::put_message(&mut frame, 1, 1, bruit_wire::MessageId::new(7, sequence), b"x");
            frame
        };
        for (first, due) in [(1, 0), (4, 99), (7, 0), (10, 0)] {
            let frames = (first..first + 3).flat_map(frame).collect();
            tail.push(Committed { run: None, frames, ..committed(first, 3, due) });
        }
        tail.keep_newest(5);
        assert_eq!((tail.mark(), tail.unseen()), (8, (5, 3)));
        assert_eq!(tail.advance()[0].span.first, 4, "a deferred message does not wait in line");
        let Lookup::Cached(span, frames) = tail.at_cursor(8) else { panic!("it was kept") };
        assert_eq!((span.first, span.count), (8, 2));
        assert!(frames.starts_with(&frame(8)));
        tail.forget_below(10);
        assert!(matches!(tail.at_cursor(8), Lookup::Skip(10)));
    }
}

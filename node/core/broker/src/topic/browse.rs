//! Reading a topic beside its channels: nothing is taken from a consumer, and nothing changes.

use std::{io, sync::Arc};

use bruit_delivery::tail::Lookup;
use bruit_journal::{LEFT_OUT, Run, Span, store::ReadBack};
use bruit_wire::nsq;
use bytes::Bytes;

use crate::{
    channel::Channel,
    regrouping::INTERACTIVE_WAIT,
    topic::parts::{Boundaries, Messages},
};

/// Most bytes of short runs that are read together.
const NEIGHBOURS_MAX: usize = 256 * 1024;

/// Messages of a topic in the order of their numbers.
#[derive(Debug, Default)]
pub struct Browsed {
    /// Each message with its number, as the frame that a consumer would get.
    pub messages: Vec<(u64, Bytes)>,
    /// Where to go on.
    pub next: u64,
}

impl Messages<'_> {
    /// The number of the next message that is committed.
    pub fn end(&self) -> u64 {
        self.topic.with_tail(|tail| tail.end())
    }

    /// The number from which on the topic has its last `count` messages.
    pub fn last(&self, count: u64) -> u64 {
        let is_journalled = self.topic.is_journalled();
        self.topic.with_tail(|tail| {
            if is_journalled { tail.last_messages(count) } else { tail.end().saturating_sub(count) }
        })
    }

    /// How many messages were published with the numbers `from..to`, whether or not they are still there. The gap that
    /// a start leaves counts for none.
    pub fn published_between(&self, from: u64, to: u64) -> u64 {
        let gaps = self.topic.with_tail(|tail| tail.gaps(from..to));
        let gaps = gaps.ranges().map(|gap| gap.end - gap.start);
        to.saturating_sub(from) - gaps.filter(|gap| *gap >= LEFT_OUT).sum::<u64>()
    }

    /// Read messages from number `from` on, up to `count` messages or somewhat more than `bytes`.
    ///
    /// # Errors
    /// The disk cannot be read.
    #[bruit_env::compiled_once]
    pub async fn browse(&self, from: u64, count: usize, bytes: usize) -> io::Result<Browsed> {
        let mut browsed = Browsed { messages: Vec::new(), next: from };
        let mut size = 0;
        while browsed.messages.len() < count && size < bytes {
            let found = self.topic.with_tail(|tail| tail.browse(browsed.next));
            let records = match found {
                Lookup::Cached(span, frames) => vec![(span, frames)],
                Lookup::Cold(run) if self.topic.shared.regrouping.await_for(&run, INTERACTIVE_WAIT).await => {
                    continue;
                }
                Lookup::Cold(run) => match self
                    .read_from(run, browsed.next, count - browsed.messages.len(), bytes - size)
                    .await
                {
                    // The cleaner has moved the messages meanwhile.
                    Err(_)
                        if self
                            .topic
                            .with_tail(|tail| tail.run_from(browsed.next))
                            .is_none_or(|now| now.segment != run.segment) =>
                    {
                        continue;
                    }
                    read => read?,
                },
                Lookup::Skip(_) | Lookup::End => break,
            };
            let end = records.last().map(|(span, _)| span.end());
            for (span, frames) in records {
                for (sequence, frame) in (span.first..span.end()).zip(split(&frames)) {
                    if sequence < browsed.next || browsed.messages.len() >= count {
                        continue;
                    }
                    size += frame.len();
                    browsed.next = sequence + 1;
                    browsed.messages.push((sequence, frame));
                }
            }
            if browsed.messages.len() < count {
                // Also past what is damaged.
                browsed.next = end.unwrap_or(browsed.next + 1).max(browsed.next);
            }
        }
        Ok(browsed)
    }

    /// Read about `count` messages from the number `from` on, or `bytes`, beginning in this run.
    async fn read_from(
        &self,
        run: Run,
        from: u64,
        count: usize,
        bytes: usize,
    ) -> io::Result<Vec<(Span, Bytes)>> {
        let each = u64::from(run.len).div_ceil(run.span.count.max(1).into());
        let wanted = each.saturating_mul(count as u64).min(bytes as u64);
        let Some(part) = u32::try_from(wanted).ok().filter(|it| run.span.count > 1 && *it < run.len) else {
            return self.read_runs(&self.with_neighbours(run, count, bytes)).await;
        };

        // A reader that takes a run in pages reads it whole only for the first.
        let (store, key, first) = (self.topic.store(), self.topic.key(), from.max(run.span.first));
        let records = store.read_part(key, &run, first, part).await;
        match records.filter(|all| all.last().is_some_and(|last| last.span.end() > first)) {
            Some(records) => Ok(with_damaged(records, &[])),
            None => Ok(with_damaged(store.read_and_map(key, &run).await?, &[run])),
        }
    }

    /// The runs to read in one go, for up to `count` messages and `bytes`. Scheduled messages are a run each.
    fn with_neighbours(&self, run: Run, count: usize, bytes: usize) -> Vec<Run> {
        let mut runs = vec![run];
        let near =
            self.topic.with_tail(|tail| tail.runs_near(run.span.first, bytes.min(NEIGHBOURS_MAX) as u32));
        // The cleaner may just have moved it.
        if near.first() == Some(&run) {
            let pairs = near.windows(2).take_while(|pair| {
                pair[0].span.end() == pair[1].span.first && pair[1].span.first - run.span.first < count as u64
            });
            runs.extend(pairs.map(|pair| pair[1]));
        }
        runs
    }

    #[bruit_env::compiled_once]
    pub(crate) async fn read_run(&self, run: &Run) -> io::Result<Vec<(Span, Bytes)>> {
        self.read_runs(std::slice::from_ref(run)).await
    }

    async fn read_runs(&self, runs: &[Run]) -> io::Result<Vec<(Span, Bytes)>> {
        Ok(with_damaged(self.topic.store().read_runs(self.topic.key(), runs).await?, runs))
    }

    /// When the message `sequence`, or one shortly before it, was published, in milliseconds since 1970. `None` if it is
    /// gone, or cannot be read.
    pub async fn published_ms(&self, sequence: u64) -> Option<u64> {
        let nanoseconds = match self.topic.with_tail(|tail| tail.browse(sequence)) {
            Lookup::Cached(_, frames) => nsq::MessageView::parse_frame(&split(&frames).next()?)?.timestamp,
            Lookup::Cold(run) => self.topic.store().published(&run).await.ok()?.1,
            Lookup::Skip(_) | Lookup::End => return None,
        };
        u64::try_from(nanoseconds / 1_000_000).ok()
    }

    /// When the oldest message was published that waits in the channel to be delivered or answered, in milliseconds since
    /// 1970. Deferred messages do not count.
    pub(crate) async fn oldest_ms(&self, channel: &Channel) -> Option<u64> {
        self.published_ms(channel.oldest()?).await
    }

    /// How much longer the message `sequence` is scheduled to wait, in ms.
    pub fn delay_left(&self, sequence: u64) -> u64 {
        self.topic.with_tail(|tail| tail.due(sequence)).saturating_sub(self.topic.shared().clock.wall())
    }

    /// The number from which on no channel sees the messages yet.
    pub fn unseen_from(&self) -> u64 {
        self.topic.with_tail(|tail| tail.mark())
    }
}

impl Boundaries<'_> {
    /// Drop messages that were published up to `time_ms` and that no channel sees yet.
    pub async fn empty_until(&self, time_ms: u64) {
        let end = self.topic.positions().sequence_at(time_ms).await;
        self.topic.empty_below(end);
    }

    /// Drop the messages that a channel had at `time_ms`.
    pub async fn empty_channel_until(&self, channel: &Arc<Channel>, time_ms: u64) {
        let end = self.topic.positions().sequence_at(time_ms).await;
        self.topic.empty_channel_as_of(channel, end, time_ms);
    }
}

/// What was read of some `runs`. Damaged messages at their end come without frames, so that a reader gets past them.
fn with_damaged(records: Vec<ReadBack>, runs: &[Run]) -> Vec<(Span, Bytes)> {
    let mut found = Vec::from_iter(records.into_iter().map(|record| (record.span, record.frames)));
    let reached = found.last().map_or(0, |(span, _)| span.end());
    let damaged = runs.iter().filter(|run| run.span.end() > reached);
    found.extend(damaged.map(|run| (run.part(reached, u64::MAX).span, Bytes::new())));
    found
}

/// The single frames in `frames`.
pub(crate) fn split(frames: &Bytes) -> impl Iterator<Item = Bytes> + use<> {
    let mut rest = frames.clone();
    std::iter::from_fn(move || Some(rest.split_to(nsq::message_frame_len(&rest)?)))
}

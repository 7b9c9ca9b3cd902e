//! Serves a reader that keeps track of what it has read, as ranges of numbers that it has not.
//!
//! One number would not do. A gap in the log may fill later, with messages that a replica gives back or that only an absent owner
//! has. So a reader goes on past a gap, and keeps asking for it until the owner knows that it stays empty.

use std::io;

use bruit_journal::{LEFT_OUT, ranges::RangeSet};
use bruit_wire::nsq::MessageView;
use bytes::Bytes;

use crate::topic::parts::Messages;

/// What a topic has of the numbers that a reader has not read, up to some number.
#[derive(Debug, Default)]
pub struct Stretch {
    /// Each message with its number, in order.
    pub messages: Vec<(u64, Bytes)>,
    /// The number up to which it has looked, and whether there are more messages from there on.
    pub end: u64,
    pub has_more: bool,
    /// The numbers below that which have no message now, and may get one.
    pub open: Vec<(u64, u64)>,
    /// The first number whose message has been here, or at the owner, and is not any more.
    pub gone_at: Option<u64>,
}

impl Messages<'_> {
    /// Where a reader begins that wants what was published from a time on, in ms since 1970.
    pub async fn first_from(&self, time_ms: u64) -> u64 {
        if time_ms == 0 { 0 } else { self.topic.positions().came_before(0, time_ms).await }
    }

    /// How many messages it has on disk, finished or not.
    pub fn stored_count(&self) -> u64 {
        self.topic.with_tail(|tail| tail.end() - tail.gaps(0..tail.end()).count())
    }

    /// The number behind the last message that it is known to have had.
    pub fn messages_end(&self) -> Option<u64> {
        let is_own = self.topic.is_journalled() && !self.topic.key().is_replica();
        self.topic.with_tail(|tail| {
            let stored = tail.runs().last().map(|run| run.span.end());
            // Later ones may be gone. Only the owner can tell their numbers from those that its starts have left out.
            let left_out = tail.lost.iter().last().filter(|(_, end)| *end >= tail.end());
            let used = left_out.map_or(tail.end(), |(first, _)| first);
            stored.max((is_own && tail.message_count > 0 && used > 0).then_some(used))
        })
    }

    /// When a message was published, in ms since 1970, if it can be read.
    pub async fn exact_published_ms(&self, sequence: u64) -> Option<u64> {
        let (_, frame) = self.browse(sequence, 1, 1).await.ok()?.messages.pop()?;
        u64::try_from(MessageView::parse_frame(&frame)?.timestamp / 1_000_000).ok()
    }

    /// Read up to `count` of the `unread` messages, or somewhat more than `bytes`. The last range has no end.
    ///
    /// # Errors
    /// The disk cannot be read.
    pub async fn read_unread(
        &self,
        unread: &[(u64, u64)],
        count: usize,
        bytes: usize,
    ) -> io::Result<Stretch> {
        let next = unread.last().map_or(0, |(first, _)| *first);
        let mut wanted = RangeSet::from_iter(unread.iter().copied());
        // One look for all of these, and before any read: a message that comes back later is then among the open ones.
        let (end, absent, awaited, oldest) = self.topic.with_tail(|tail| {
            wanted.remove(tail.end(), u64::MAX);
            let absent: RangeSet =
                wanted.ranges().flat_map(|range| Vec::from_iter(tail.gaps(range).iter())).collect();
            let awaited: RangeSet = tail.lost.iter().chain(tail.requested.iter()).collect();
            (tail.end(), absent, awaited, tail.run_from(0).map_or(u64::MAX, |run| run.span.first))
        });

        let mut stretch = Stretch { end, ..Stretch::default() };
        let mut open = wanted.difference(&absent);
        self.read_present(&open, (count, bytes), &mut stretch).await?;
        // What is left of them was damaged, or has just been reclaimed. The next look will tell.
        stretch.messages.iter().for_each(|(sequence, _)| open.remove(*sequence, sequence + 1));

        let is_replica = self.topic.key().is_replica();
        let empty = if is_replica { absent.clone() } else { absent.difference(&awaited) };
        open.extend(if is_replica { absent } else { absent.intersection(&awaited) }.iter());
        stretch.open = open.within(0, stretch.end).collect();

        // A start leaves a wide gap. That can hide messages only if history has expired up to it.
        let had_messages = |&(first, end): &(u64, u64)| {
            let is_new = first >= next;
            first > 0
                && (is_new || !is_replica)
                && (end - first < LEFT_OUT || (first == next && first < oldest))
        };
        stretch.gone_at = empty.within(0, stretch.end).find(had_messages).map(|(first, _)| first);
        Ok(stretch)
    }

    async fn read_present(
        &self,
        present: &RangeSet,
        (count, bytes): (usize, usize),
        stretch: &mut Stretch,
    ) -> io::Result<()> {
        let mut size = 0;
        for (mut next, end) in present.iter() {
            while next < end {
                let room = count - stretch.messages.len();
                if room == 0 || size >= bytes {
                    (stretch.end, stretch.has_more) = (next, true);
                    return Ok(());
                }
                // One run at a time, and copies: a small message would keep all in memory that was read with it.
                let browsed = self.browse(next, room.min((end - next) as usize), 1).await?;
                next = if browsed.next > next { browsed.next } else { end };
                for (sequence, frame) in browsed.messages.into_iter().filter(|(sequence, _)| *sequence < end)
                {
                    size += frame.len();
                    stretch.messages.push((sequence, Bytes::copy_from_slice(&frame)));
                }
            }
        }
        Ok(())
    }
}

//! What a topic with a home tells of its terms: see [`Gate`].

use std::io;

use bruit_journal::ranges::RangeSet;
use bruit_policy::Gate;
use bruit_wire::nsq::MessageView;

use super::Topic;

/// How many reads a search for the oldest message takes at most, each of twice as many messages, and their size in bytes.
const SEARCH_STEPS: u32 = 12;
const SEARCH_BYTES: usize = 256 * 1024;

impl Topic {
    /// The numbers that a channel may not have finished.
    pub(crate) fn unfinished_by(&self, channel: &str) -> RangeSet {
        // This keeps the mark still, so the channel has been given all deferred messages below it.
        let core = self.core.lock();
        let Some(channel) = core.channels.get(channel) else { return RangeSet::default() };
        let (cursor, held) = channel.cursor_and_held();

        // A cursor can rest before a deferred message for ever, since it only passes over those. They are finished unless held.
        let mut unfinished = RangeSet::from_iter([(cursor, u64::MAX)]);
        self.with_tail(|tail| {
            tail.deferred_in(cursor..tail.mark())
                .for_each(|run| unfinished.remove(run.span.first, run.span.end()))
        });
        unfinished.iter().chain(held.iter().map(|held| (held.first, held.first + held.count))).collect()
    }

    /// The term of the first of a channel's `unfinished` messages that later ones have to wait for. `None` if there is none.
    ///
    /// Two kinds of message have no place in an order, and could hold the channel up for long: those without its key, and those
    /// that are scheduled for later. In a FIFO queue all messages have the same delay, so there the scheduled ones count.
    ///
    /// # Errors
    /// The disk cannot be read.
    pub async fn oldest_term(&self, channel: &str, unfinished: &RangeSet) -> io::Result<Option<u64>> {
        let (policies, name) = (self.shared.policies(), self.name().as_str());
        let order = policies.order(name, channel);
        let has_place = |message: &MessageView<'_>| {
            order.as_ref().is_none_or(|order| order.key_hash(message.content()).is_some())
        };
        let later = if policies.is_fifo(name) { u64::MAX } else { self.shared.clock.wall() + 1 };
        let first = unfinished.iter().next().map_or(u64::MAX, |(first, _)| first);
        let unfinished =
            unfinished.difference(&self.with_tail(|tail| tail.due_from(later, first..u64::MAX).collect()));

        let mut next = 0;
        // Mostly the first one decides.
        for count in (0..SEARCH_STEPS).map(|step| 1 << step) {
            let Some((first, _)) = unfinished.within(next, u64::MAX).next() else { return Ok(None) };
            let browsed = self.browse(first, count, SEARCH_BYTES).await?;
            if browsed.next == first {
                return Ok(None);
            }
            let frames = browsed.messages.iter().filter(|(sequence, _)| unfinished.contains(*sequence));
            if let Some(oldest) =
                frames.filter_map(|(_, frame)| MessageView::parse_frame(frame)).find(has_place)
            {
                return Ok(Some(Gate::term_of(oldest.headers)));
            }
            next = browsed.next;
        }

        // One with a key may lie behind all these. Terms only rise within a log, so it is no older than the last one that was read.
        let last = self.browse(next - 1, 1, SEARCH_BYTES).await?.messages.pop();
        let last = last.as_ref().and_then(|(_, frame)| MessageView::parse_frame(frame));
        Ok(Some(last.map_or(1, |message| Gate::term_of(message.headers))))
    }
}

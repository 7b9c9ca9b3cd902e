//! What a topic with a home tells of its terms: see [`Gate`].

use std::{collections::BTreeMap, io, ops::Range, sync::Arc};

use bruit_delivery::queue::key_order::BEHIND_MAX;
use bruit_journal::ranges::RangeSet;
use bruit_policy::{Clearance, Gate, Order};
use bruit_wire::nsq::MessageView;

use super::Topic;

/// The size of one read in bytes, and what it counts for at least.
const READ: usize = 1024 * 1024;
const READ_MIN: usize = 64 * 1024;

/// What a search for a channel's older messages is to find out.
#[derive(Debug)]
pub struct Search {
    /// Without one, all messages count.
    pub order: Option<Arc<Order>>,
    /// The keys of the messages before this term are wanted. With 0, only the term of the oldest message is.
    pub keys_before: u64,
}

/// What searches have read of a channel's unfinished messages in one log, so that each is read once.
#[derive(Debug, Default)]
pub struct KeyScan {
    order: Option<Arc<Order>>,
    /// The numbers that were read, including those without a message.
    read: RangeSet,
    messages: BTreeMap<u64, Scanned>,
}

#[derive(Debug, Clone, Copy)]
struct Scanned {
    term: u64,
    key_hash: Option<u64>,
}

impl KeyScan {
    fn retain(&mut self, search: &Search, unfinished: &RangeSet) {
        if self.order != search.order {
            *self = Self { order: search.order.clone(), ..Self::default() };
        }
        for finished in self.read.difference(unfinished).ranges() {
            self.forget(finished);
        }
    }

    fn forget(&mut self, numbers: Range<u64>) {
        self.read.remove(numbers.start, numbers.end);
        while let Some((&sequence, _)) = self.messages.range(numbers.clone()).next() {
            self.messages.remove(&sequence);
        }
    }

    fn add(&mut self, sequence: u64, frame: &[u8]) {
        let Some(message) = MessageView::parse_frame(frame) else { return };
        let key_hash = self.order.as_ref().map_or(Some(0), |order| order.key_hash(message.content()));
        self.messages.insert(sequence, Scanned { term: Gate::term_of(message.headers), key_hash });
    }
}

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
        unfinished.iter().chain(held.iter()).collect()
    }

    /// How far a channel's `unfinished` messages in this log let each key go on.
    ///
    /// It looks through as many messages as may wait behind their keys on one node, and reads about `budget` bytes. The next
    /// search goes on from there. Messages without the key hold nothing up.
    ///
    /// # Errors
    /// The disk cannot be read.
    pub async fn clearance(
        &self,
        unfinished: &RangeSet,
        search: &Search,
        scan: &mut KeyScan,
        budget: &mut usize,
    ) -> io::Result<Clearance> {
        let unfinished = self.without_scheduled(unfinished);
        scan.retain(search, &unfinished);
        let mut unread = unfinished.difference(&scan.read);

        let mut listed = Vec::new();
        let mut latest_term = 1;
        let mut seen = 0;
        let mut next = 0;
        // Often the first message decides.
        let mut count = 1;
        loop {
            let first_unread = unread.iter().next().map_or(u64::MAX, |(first, _)| first);
            for (_, &Scanned { term, key_hash }) in scan.messages.range(next..first_unread) {
                if key_hash.is_some() && term >= search.keys_before {
                    return Ok(Clearance::except(term, listed));
                }
                listed.extend(key_hash.map(|key_hash| (key_hash, term)));
                latest_term = term.max(latest_term);
                seen += 1;
            }
            if first_unread >= self.messages().end() {
                return Ok(Clearance::except(u64::MAX, listed));
            }

            if seen > BEHIND_MAX || (*budget == 0 && count > 1) {
                scan.forget(first_unread..u64::MAX);
                // Any key may lie behind all these. Terms only rise within a log, so it is no older than they are.
                listed.retain(|(_, term)| *term < latest_term);
                return Ok(Clearance::except(latest_term, listed));
            }

            let browsed = self.messages().browse(first_unread, count, READ).await?;
            if browsed.next == first_unread {
                return Ok(Clearance::except(u64::MAX, listed));
            }
            for (sequence, frame) in
                browsed.messages.iter().filter(|(sequence, _)| unread.contains(*sequence))
            {
                scan.add(*sequence, frame);
            }
            scan.read.extend(unread.within(first_unread, browsed.next));
            unread.remove(first_unread, browsed.next);

            let bytes: usize = browsed.messages.iter().map(|(_, frame)| frame.len()).sum();
            *budget = budget.saturating_sub(bytes.max(READ_MIN));
            count = count.saturating_mul(16);
            next = first_unread;
        }
    }

    /// Messages that are scheduled for later have no place in an order yet. In a FIFO queue all have the same delay, so there they do.
    fn without_scheduled(&self, unfinished: &RangeSet) -> RangeSet {
        let is_fifo = self.shared.policies().is_fifo(self.name().as_str());
        let later = if is_fifo { u64::MAX } else { self.shared.clock.wall() + 1 };
        let first = unfinished.iter().next().map_or(u64::MAX, |(first, _)| first);
        unfinished.difference(&self.with_tail(|tail| tail.due_from(later, first..u64::MAX).collect()))
    }
}

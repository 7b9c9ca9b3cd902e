//! How far an `#ephemeral` channel has got, and what it has missed. The journal has neither.

use std::fmt::Display;

use bruit_delivery::{queue::Queue, tail::Tail};
use bruit_journal::ranges::RangeSet;

use super::{Channel, ChannelCore};

/// With more retries and scheduled messages than this, finding out how far a channel has got would hold up its deliveries.
const HELD_MAX: usize = 16_384;

/// The messages of one owner's log that a channel does not want: it has finished them, or they came before it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Consumed(pub RangeSet);

impl Consumed {
    /// The lowest number that the channel wants, if that is known. No message has the number 0, so a range from there says it.
    pub fn first_wanted(&self) -> Option<u64> {
        self.0.iter().next().filter(|(first, _)| *first == 0).map(|(_, end)| end)
    }
}

impl Channel {
    /// How far it has got. Nothing is known while it holds very many messages.
    pub fn consumed(&self) -> Consumed {
        if self.held_entries() > HELD_MAX {
            return Consumed::default();
        }
        let (cursor, held) = self.cursor_and_held();
        let passed = cursor.min(self.tail.lock().mark()).max(1);
        Consumed(held.missing(0, passed).collect())
    }

    /// How many messages of this log its consumers are known to have missed.
    pub fn missed(&self) -> u64 {
        let mut state = self.state.lock();
        // Any reader may find damage, and cursors then pass over it without a word.
        let cursor = state.queue.cursor.next;
        let passed = self.began().min(cursor)..cursor;
        let damaged = self.tail.lock().damaged.within(passed.start, passed.end).map(|it| it.1 - it.0).sum();
        let earlier = std::mem::replace(&mut state.passed_damaged, damaged);
        self.count_gap(&mut state, damaged.saturating_sub(earlier), "they are damaged");
        state.missed
    }

    /// Count messages that a consumer which is about to join will not get.
    pub(crate) fn note_missed(&self, count: u64, cause: &str) {
        self.state.lock().missed += count;
        self.shared.gaps.note(self.topic.name(), &self.name, count, cause);
    }

    /// Count messages that the topic has dropped on their way to this channel.
    pub(crate) fn note_withheld(&self, count: u64) {
        self.count_gap(&mut self.state.lock(), count, "their topic was emptied");
    }

    /// Count messages that leave an ephemeral channel although its consumers have neither answered nor filtered them.
    pub(super) fn count_gap(&self, state: &mut ChannelCore, count: u64, cause: impl Display) {
        if state.queue.storage.journalled {
            return;
        }
        // Also without a consumer: a link makes its channel a moment before it joins.
        state.missed += count;
        if !state.waiters.all().is_empty() {
            self.shared.gaps.note(self.topic.name(), &self.name, count, cause);
        }
    }

    /// Count the messages that `make_room` drops for the sake of a `limit`.
    pub(super) fn overflow(
        &self,
        state: &mut ChannelCore,
        limit: &str,
        make_room: impl FnOnce(&mut Queue, &Tail),
    ) {
        let tail = self.tail.lock();
        let before = state.queue.depth(&tail);
        make_room(&mut state.queue, &tail);
        let count = before.saturating_sub(state.queue.depth(&tail));
        drop(tail);
        self.count_gap(state, count, format_args!("it is behind by more than {limit}"));
    }
}

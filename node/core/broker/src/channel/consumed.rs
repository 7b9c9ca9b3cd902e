//! How far an `#ephemeral` channel has got, and what it has missed. The journal has neither.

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
    #[doc(hidden)]
    pub fn consumed(&self) -> Consumed {
        if self.held_entries() > HELD_MAX {
            return Consumed::default();
        }
        let (cursor, held) = self.cursor_and_held();
        let passed = cursor.min(self.tail.lock().mark()).max(1);
        Consumed(held.missing(0, passed).collect())
    }

    /// How many messages of this log its consumers are known to have missed.
    #[doc(hidden)]
    pub fn missed(&self) -> u64 {
        self.state.lock().missed
    }

    pub(crate) fn note_missed(&self, count: u64, cause: &str) {
        self.state.lock().missed += count;
        self.shared.gaps.note(self.topic.name(), &self.name, count, cause);
    }

    /// Count the messages that `make_room` drops for the sake of a `limit`, if a consumer is there to miss them.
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

        if count > 0 && !state.waiters.all().is_empty() {
            state.missed += count;
            self.shared.gaps.note(
                self.topic.name(),
                &self.name,
                count,
                format_args!("it is behind by more than {limit}"),
            );
        }
    }
}

//! Where single messages are in a channel, for somebody who looks for them.

use std::cell::LazyCell;

use bruit_delivery::{client::ClientStats, dead_letters::Cause, queued_at::QueuedAt};
use bruit_journal::ranges::RangeSet;

use super::{
    Channel,
    unfinished::{MessageState, Whereabouts},
};

/// Where a message is in a channel. Times are milliseconds since 1970.
#[derive(Debug, Clone)]
pub enum Place {
    /// Its topic is paused, and has not passed it on.
    Unreached,
    /// It waits, and so do this many older messages.
    Waiting {
        behind: u64,
    },
    Deferred {
        due_ms: u64,
    },
    /// Without a client, it is a lease that has outlasted its connection.
    InFlight {
        since_ms: Option<u64>,
        client: Option<Box<ClientStats>>,
    },
    /// The channel does not have it. Nothing records why, or since when.
    Done,
}

/// What a channel knows of a message.
#[derive(Debug, Clone)]
pub struct Stay {
    pub place: Place,
    /// Its deliveries so far. They are forgotten once the channel is done with it.
    pub attempts: u16,
    /// Why it is a dead letter and since when, if it is one.
    pub died: Option<(Cause, u64)>,
}

impl Channel {
    /// What the channel knows of each of these messages of its topic.
    pub fn stays(&self, sequences: &[u64]) -> Vec<Stay> {
        // First the mark: what is passed on in between must not look finished.
        let mark = self.tail.lock().mark();
        let holding = self.holding_within(&sequences.iter().map(|it| *it..it.saturating_add(1)).collect());
        // Only a place in the line takes a look at other messages.
        let waiting = LazyCell::new(|| {
            let earlier = RangeSet::from_iter([(0, sequences.iter().copied().max().unwrap_or(0))]);
            self.holding_within(&earlier).ranges(Some(MessageState::Waiting), u64::MAX)
        });
        let now = self.shared.clock.wall();

        let stay = |&sequence: &u64| {
            let (whereabouts, attempts) = holding.find(sequence);
            let place = match whereabouts {
                Whereabouts::Done if self.follows && sequence >= mark => Place::Unreached,
                Whereabouts::Done => Place::Done,
                Whereabouts::InFlight(_) => self.flight_of(sequence),
                Whereabouts::Deferred(due_ms) if due_ms > now => Place::Deferred { due_ms },
                Whereabouts::Deferred(_) | Whereabouts::Waiting => {
                    Place::Waiting { behind: waiting.count_within(0, sequence) }
                }
            };
            let died = holding.since.at(sequence).and_then(|since| QueuedAt::decode(since).death());
            Stay { place, attempts, died }
        };
        sequences.iter().map(stay).collect()
    }

    fn flight_of(&self, sequence: u64) -> Place {
        let state = self.state.lock();
        let slot = state.queue.flight.window.range(sequence, sequence + 1).next().map(|(_, slot)| *slot);
        let client =
            slot.and_then(|slot| state.waiters.all().iter().find(|it| it.id == slot.client).cloned());
        drop(state);

        let clock = &self.shared.clock;
        // A lease that was read from the journal does not say when it began.
        let known = slot.filter(|_| client.is_some());
        let since_ms =
            known.map(|slot| clock.wall().saturating_sub(clock.now().saturating_sub(slot.delivered)));
        Place::InFlight { since_ms, client: client.map(|client| Box::new(client.stats())) }
    }
}

//! Gives other consumers the first chance at a retry. Pure.
//!
//! The consumer that has failed at a message may be the cause, and it may also be the one that the channel prefers. So a retry
//! that is due stays deferred for a moment longer. Meanwhile it is *offered*: any other consumer can take it, whatever its rank.

use std::collections::{BTreeMap, VecDeque};

use super::{
    Deferred, DeferredKey, Output, Queue,
    delivery::{Stop, Taken, Want},
    turns::FRONT,
};
use crate::tail::Tail;

/// How long an offer lasts, in ms. Another node has to hear of it, and grant credit.
const OFFERED_FOR: u64 = 250;
/// Most failures that are remembered. The other retries go to any consumer.
const FAILURES_MAX: usize = 1_024;

#[derive(Debug, Default)]
pub(super) struct Offers {
    /// The client that each deferred retry has failed at. An entry may outlast its message.
    failures: BTreeMap<u64, u64>,
    /// The offers by their end, each with the client that must not take it. Their messages are in [`Queue::deferred`].
    open: VecDeque<(DeferredKey, u64)>,
    /// Whether consumers have yet to be told of some.
    has_news: bool,
}

impl Queue {
    /// Note that a client has given a message back. AMQP promises it to whichever consumer is next.
    pub fn note_failure(&mut self, sequence: u64, client: u64) {
        if self.is_amqp() {
            return;
        }
        let failures = &mut self.offers.get_or_insert_default().failures;
        if failures.len() >= FAILURES_MAX {
            failures.pop_first();
        }
        failures.insert(sequence, client);
    }

    /// Offer a message whose delay is over at `now`, and return whether that was done. Each is offered once.
    pub(super) fn offer(&mut self, now: u64, sequence: u64, deferred: Deferred) -> bool {
        let Some(offers) = &mut self.offers else { return false };
        while offers.open.front().is_some_and(|(key, _)| key.at <= now) {
            offers.open.pop_front();
        }
        let Some(client) = offers.failures.remove(&sequence) else { return false };

        let key = DeferredKey { at: now + OFFERED_FOR, sequence };
        self.deferred.insert(key, deferred);
        offers.open.push_back((key, client));
        offers.has_news = true;
        true
    }

    /// Return whether messages were offered since the last call.
    pub fn take_news_of_offers(&mut self) -> bool {
        self.offers.as_mut().is_some_and(|offers| std::mem::take(&mut offers.has_news))
    }

    /// The offered messages that a client may take.
    pub fn offers_for(&self, client: u64) -> impl Iterator<Item = DeferredKey> + '_ {
        let offers = self.offers.iter().filter(|_| !self.paused && !self.lacks_keys());
        let open = offers.flat_map(|offers| &offers.open);
        open.filter(move |(key, failed_at)| *failed_at != client && self.deferred.get(key).is_some())
            .map(|it| it.0)
    }

    /// Deliver what is offered to a consumer. Then go on as [`Self::take`] does, unless the consumer `yields` to preferred ones.
    pub fn take_with_offers(
        &mut self,
        now: u64,
        tail: &Tail,
        (mut want, yields): (Want<'_>, bool),
        out: &mut Output,
    ) -> Taken {
        if !yields && self.offers_for(want.client).next().is_none() {
            return self.take(now, tail, want, out);
        }
        let offered = self.take_offers(now, tail, &mut want, out);
        if yields {
            return offered;
        }
        let Taken { messages, stop, prefetch } = self.take(now, tail, want, out);
        Taken { messages: offered.messages + messages, stop, prefetch: offered.prefetch.or(prefetch) }
    }

    fn take_offers(&mut self, now: u64, tail: &Tail, want: &mut Want<'_>, out: &mut Output) -> Taken {
        let mut taken = Taken { messages: 0, stop: Stop::Empty, prefetch: None };
        self.begin_turn(false);
        for key in Vec::from_iter(self.offers_for(want.client)) {
            // It stays on offer while it is read back. In line, it would go to the preferred consumer.
            if let Err(Stop::Cold(run, reader)) = self.record_of(key.sequence, tail) {
                taken.prefetch.get_or_insert((run, reader));
                continue;
            }
            let Some(Deferred { attempts, .. }) = self.deferred.remove(&key) else { continue };
            self.requeued.put(FRONT, key.sequence, 1, attempts);

            // Whatever else keeps it from a delivery is found again by the next take.
            taken.messages += self.retry_wanted(now, tail, want, out).unwrap_or(0);
            if want.messages == 0 || want.bytes == 0 {
                taken.stop = Stop::Full;
                break;
            }
        }
        taken
    }
}

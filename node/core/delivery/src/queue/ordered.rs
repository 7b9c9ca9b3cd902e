//! The steps of a take in an ordered channel. Pure.
//!
//! [`key_order`](super::key_order) and [`look_ahead`](super::look_ahead) say which message has its turn. This file moves it to
//! [`requeued`](super::requeued), from where it is delivered.

use super::{
    Output, Queue,
    delivery::{Stop, Want},
    key_order::KeyOrder,
    turns::{FRONT, Place},
};
use crate::tail::Tail;

impl Queue {
    /// Deliver from an ordered channel, or look at some of its messages.
    pub(super) fn step_in_order(
        &mut self,
        now: u64,
        tail: &Tail,
        want: &mut Want<'_>,
        out: &mut Output,
        has_taken: bool,
    ) -> Result<u64, Stop> {
        if self.lacks_keys() {
            return self.find_next_key(tail).map(|()| 0);
        }

        self.sort_fetched();

        // A key is used up before the next one begins.
        let unread = if self.ready_follower(tail) { None } else { self.resume_postponed(tail).err() };
        // A batch that has begun is rather filled with later keys than cut short by the disk.
        let unread = match unread {
            Some(cold) if !has_taken => return Err(cold),
            unread => unread,
        };

        let was_looking = self.key_order().is_some_and(|keys| keys.look_ahead.is_looking());
        match self.step_any(now, tail, want, out) {
            // Whatever has stopped the look, it is no reason to leave what was postponed for it.
            Err(_) if was_looking => {
                self.key_order_mut().into_iter().for_each(|keys| keys.look_ahead.end());
                Ok(0)
            }
            Err(Stop::Empty) => Err(unread.unwrap_or(Stop::Empty)),
            step => step,
        }
    }

    /// Make ready what has its turn now.
    pub(super) fn ready_next_of_keys(&mut self) {
        while let Some(sequence) = self.key_order_mut().and_then(KeyOrder::take_next) {
            self.make_ready(sequence, self.turns.behind(0, 0));
        }
    }

    /// Make ready the message that follows the last one of this take, and return whether it is the next to be delivered.
    fn ready_follower(&mut self, tail: &Tail) -> bool {
        let mut is_next = false;
        while let Some(sequence) = self.key_order_mut().and_then(KeyOrder::take_next) {
            // At the front, one that has to be read first would hold up all others.
            let is_in_memory = self.record_of(sequence, tail).is_ok();
            self.make_ready(sequence, if is_in_memory { FRONT } else { self.turns.behind(0, 0) });
            is_next |= is_in_memory;
        }
        is_next
    }

    /// Have the first postponed message delivered next, if there is one.
    ///
    /// # Errors
    /// It has to be read back first.
    fn resume_postponed(&mut self, tail: &Tail) -> Result<(), Stop> {
        let Some(sequence) = self.key_order().and_then(|keys| keys.look_ahead.next()) else { return Ok(()) };
        self.record_of(sequence, tail)?;
        self.key_order_mut().into_iter().for_each(|keys| keys.resume(sequence));
        self.make_ready(sequence, FRONT);
        Ok(())
    }

    fn make_ready(&mut self, sequence: u64, place: Place) {
        if let Some(attempts) = self.parked.remove(&sequence) {
            self.requeued.put(place, sequence, 1, attempts);
        }
    }
}

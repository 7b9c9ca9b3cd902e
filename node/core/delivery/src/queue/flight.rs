//! Messages in flight, and when they time out. Pure.

use crate::{
    timeouts::Timeouts,
    window::{NotYours, Slot, Window},
};

/// The messages in flight and their deadlines.
#[derive(Debug, Default)]
pub struct Flight {
    pub window: Window,
    timeouts: Timeouts,
}

impl Flight {
    /// Mark `count` messages from `first` on as delivered. They must not be in flight.
    pub fn deliver(&mut self, first: u64, count: u64, slot: Slot) {
        self.window.insert(first, count, slot);
        self.note(slot.deadline(), first, count);
    }

    /// End a delivery `timeout` ms after `now`, but at most `max` ms after it was made.
    ///
    /// # Errors
    /// The message is not in flight, or another client has it.
    pub fn touch(
        &mut self,
        now: u64,
        sequence: u64,
        client: u64,
        timeout: u32,
        max: u32,
    ) -> Result<(), NotYours> {
        let slot = self.window.owned(sequence, client)?;
        let extended = (now + u64::from(timeout)).saturating_sub(slot.delivered);
        let before = slot.deadline();
        slot.timeout = u32::try_from(extended).unwrap_or(u32::MAX).min(max);
        // A later deadline is found when the noted one comes.
        let deadline = slot.deadline();
        if deadline < before {
            self.note(deadline, sequence, 1);
        }
        Ok(())
    }

    /// Take out the deliveries that have timed out at `now`, earliest deadlines first.
    pub fn expire(&mut self, now: u64) -> Vec<(u64, Slot)> {
        let mut expired = Vec::new();
        while let Some(ranges) = self.timeouts.take_due(now) {
            for (first, count) in ranges {
                expired.extend(self.window.extract(first, first + count, |slot| slot.deadline() <= now));
                // Messages still in flight were touched or delivered again, so their deadline is later.
                let later = self.window.range(first, first + count);
                let later: Vec<_> = later.map(|(at, slot)| (at, slot.deadline())).collect();
                later.into_iter().for_each(|(sequence, deadline)| self.timeouts.add(deadline, sequence, 1));
            }
        }
        expired
    }

    /// When to call [`Self::expire`] next, node time in ms.
    pub fn next_deadline(&self) -> Option<u64> {
        self.timeouts.next()
    }

    pub fn clear(&mut self) {
        *self = Self::default();
    }

    /// Note a deadline. When the notes far outnumber the messages in flight, rebuild them, which drops those of
    /// finished messages.
    fn note(&mut self, deadline: u64, first: u64, count: u64) {
        self.timeouts.add(deadline, first, count);
        if self.timeouts.len() as u64 > 4 * self.window.len() + 4096 {
            self.timeouts.clear();
            let live: Vec<_> = self.window.iter().map(|(at, slot)| (slot.deadline(), at)).collect();
            live.into_iter().for_each(|(deadline, at)| self.timeouts.add(deadline, at, 1));
        }
    }
}

//! A channel's messages in flight, by sequence number. Pure.
//!
//! Slots are stored in chunks that exist only while one of their messages is in flight. A single stuck message
//! therefore keeps no memory for the millions that pass it.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    ops::Range,
};

use bruit_journal::ranges::RangeSet;

/// Messages per chunk.
const CHUNK: u64 = 256;

/// One delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Slot {
    /// The client that has the message; 0 means that the slot is free.
    pub client: u64,
    /// This delivery's number, from 1.
    pub attempts: u16,
    /// When the message was delivered, node time in ms.
    pub delivered: u64,
    /// When the delivery times out, ms after `delivered`.
    pub timeout: u32,
}

impl Slot {
    const FREE: Self = Self { client: 0, attempts: 0, delivered: 0, timeout: 0 };

    /// When the delivery times out, node time in ms.
    pub fn deadline(&self) -> u64 {
        self.delivered + u64::from(self.timeout)
    }
}

#[derive(Debug)]
struct Page {
    used: u32,
    slots: [Slot; CHUNK as usize],
}

/// The window of in-flight messages.
#[derive(Debug, Default)]
pub struct Window {
    chunks: BTreeMap<u64, Box<Page>>,
    /// An empty chunk, kept for reuse.
    spare: Option<Box<Page>>,
    used: u64,
}

/// Why an answer to a message is refused (protocol.md, "Errors").
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotYours {
    /// The message was never delivered, is finished, or timed out.
    #[error("ID not in flight")]
    NotInFlight,
    /// Another connection has the message.
    #[error("client does not own message")]
    OtherClient,
}

impl Window {
    /// Number of messages in flight.
    pub const fn len(&self) -> u64 {
        self.used
    }

    pub const fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Mark `count` messages from `first` on as delivered. They must not be in flight.
    pub fn insert(&mut self, first: u64, count: u64, slot: Slot) {
        assert!(slot.client != 0, "client numbers start at 1");
        let (mut at, end) = (first, first + count);
        while at < end {
            let stop = end.min((at / CHUNK + 1) * CHUNK);
            let spare = &mut self.spare;
            let chunk = self.chunks.entry(at / CHUNK).or_insert_with(|| {
                spare
                    .take()
                    .unwrap_or_else(|| Box::new(Page { used: 0, slots: [Slot::FREE; CHUNK as usize] }))
            });
            for free in &mut chunk.slots[index(at)..=index(stop - 1)] {
                assert!(free.client == 0, "a message is in flight once at a time");
                *free = slot;
            }
            chunk.used += (stop - at) as u32;
            at = stop;
        }
        self.used += count;
    }

    /// The delivery of `sequence`, if `client` has it.
    ///
    /// # Errors
    /// The message is not in flight, or another client has it.
    pub fn owned(&mut self, sequence: u64, client: u64) -> Result<&mut Slot, NotYours> {
        let chunk = self.chunks.get_mut(&(sequence / CHUNK)).ok_or(NotYours::NotInFlight)?;
        let slot = &mut chunk.slots[index(sequence)];
        match slot.client {
            0 => Err(NotYours::NotInFlight),
            owner if owner == client => Ok(slot),
            _ => Err(NotYours::OtherClient),
        }
    }

    /// Take `sequence` out of flight, if `client` has it.
    ///
    /// # Errors
    /// The message is not in flight, or another client has it. Nothing has changed.
    pub fn take(&mut self, sequence: u64, client: u64) -> Result<Slot, NotYours> {
        let slot = *self.owned(sequence, client)?;
        self.take_run(sequence, 1, client);
        Ok(slot)
    }

    /// Take messages out of flight, and return them as ranges. `refused` gets those that `client` does not have.
    pub fn take_all(
        &mut self,
        sequences: &[u64],
        client: u64,
        mut refused: impl FnMut(u64, NotYours),
    ) -> Vec<Range<u64>> {
        let mut taken: Vec<Range<u64>> = Vec::new();
        for run in sequences.chunk_by(|last, next| last.wrapping_add(1) == *next && next % CHUNK > 0) {
            if self.take_run(run[0], run.len(), client) {
                taken.push(run[0]..run[0] + run.len() as u64);
                continue;
            }
            for &sequence in run {
                match self.take(sequence, client) {
                    Ok(_) => taken.push(sequence..sequence + 1),
                    Err(why) => refused(sequence, why),
                }
            }
        }
        taken
    }

    /// Take `count` messages of one chunk out of flight if `client` has all of them, and return whether it has.
    fn take_run(&mut self, first: u64, count: usize, client: u64) -> bool {
        let Entry::Occupied(mut entry) = self.chunks.entry(first / CHUNK) else { return false };
        let chunk = entry.get_mut();
        let slots = &mut chunk.slots[index(first)..][..count];
        if slots.iter().any(|slot| slot.client != client) {
            return false;
        }
        slots.fill(Slot::FREE);
        chunk.used -= count as u32;
        self.used -= count as u64;
        if chunk.used == 0 {
            self.spare = Some(entry.remove());
        }
        true
    }

    /// The messages in flight in `first..end`, in order.
    pub fn range(&self, first: u64, end: u64) -> impl Iterator<Item = (u64, &Slot)> {
        let chunks = self.chunks.range(first / CHUNK..=end.saturating_sub(1).max(first) / CHUNK);
        let slots = chunks.flat_map(move |(number, chunk)| {
            let numbers = first.max(number * CHUNK)..end.min((number * CHUNK).saturating_add(CHUNK));
            numbers.map(|sequence| (sequence, &chunk.slots[(sequence % CHUNK) as usize]))
        });
        slots.filter(|(_, slot)| slot.client != 0)
    }

    /// The messages in flight that have these numbers, in order.
    pub fn within(&self, numbers: &RangeSet) -> impl Iterator<Item = (u64, &Slot)> {
        numbers.iter().flat_map(|(first, end)| self.range(first, end))
    }

    /// All messages in flight, in order.
    pub fn iter(&self) -> impl Iterator<Item = (u64, &Slot)> {
        self.range(0, u64::MAX)
    }

    /// Take the messages in `first..end` for which `wanted` holds out of flight, and return them in order.
    pub fn extract(
        &mut self,
        first: u64,
        end: u64,
        mut wanted: impl FnMut(&Slot) -> bool,
    ) -> Vec<(u64, Slot)> {
        let mut taken: Vec<_> =
            self.range(first, end).filter(|(_, slot)| wanted(slot)).map(|(at, slot)| (at, *slot)).collect();
        taken.retain(|(sequence, slot)| self.take(*sequence, slot.client).is_ok());
        taken
    }
}

const fn index(sequence: u64) -> usize {
    (sequence % CHUNK) as usize
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn slot(client: u64) -> Slot {
        Slot { client, attempts: 1, delivered: 10, timeout: 5 }
    }

    #[test]
    fn only_the_owner_may_answer_and_only_once() {
        let mut window = Window::default();
        window.insert(250, 20, slot(3));
        assert_eq!(window.take(260, 4), Err(NotYours::OtherClient));
        assert_eq!(window.take(260, 3), Ok(slot(3)));
        assert_eq!(window.take(260, 3), Err(NotYours::NotInFlight));
        assert_eq!(window.take(270, 3), Err(NotYours::NotInFlight));
        assert_eq!(window.len(), 19);
    }

    #[test]
    fn a_stuck_message_keeps_one_chunk_only() {
        let mut window = Window::default();
        window.insert(0, 1, slot(1));
        for batch in 0..1000 {
            window.insert(1 + batch * 100, 100, slot(2));
            for sequence in 0..100 {
                window.take(1 + batch * 100 + sequence, 2).expect("it was just delivered");
            }
        }
        assert_eq!((window.len(), window.chunks.len()), (1, 1));
    }

    proptest! {
        #[test]
        fn behaves_like_a_map(steps in prop::collection::vec((0_u64..2000, 1_u64..300, 1_u64..4), 1..40)) {
            let (mut window, mut model) = (Window::default(), BTreeMap::new());
            for (first, count, client) in steps {
                if (first..first + count).any(|at| model.contains_key(&at)) {
                    let taken = window.extract(first, first + count, |slot| slot.client == client);
                    let expected: Vec<_> =
                        model.range(first..first + count).filter(|(_, c)| **c == client).map(|(at, _)| *at).collect();
                    expected.iter().for_each(|at| { model.remove(at); });
                    prop_assert_eq!(taken.into_iter().map(|(at, _)| at).collect::<Vec<_>>(), expected);
                } else {
                    window.insert(first, count, slot(client));
                    model.extend((first..first + count).map(|at| (at, client)));
                }
                prop_assert_eq!(window.len(), model.len() as u64);
                let held: Vec<_> = window.iter().map(|(at, slot)| (at, slot.client)).collect();
                prop_assert_eq!(held, model.iter().map(|(at, client)| (*at, *client)).collect::<Vec<_>>());
            }
        }
    }

    #[test]
    fn a_run_of_answers_takes_only_what_the_client_has() {
        let mut window = Window::default();
        window.insert(250, 10, Slot { client: 1, ..Slot::FREE });
        window.insert(260, 1, Slot { client: 2, ..Slot::FREE });
        let answers: Vec<u64> = (250..262).chain([250, u64::MAX, 0]).collect();
        let mut refused = Vec::new();
        let taken = window.take_all(&answers, 1, |sequence, why| refused.push((sequence, why)));
        assert!(taken.into_iter().flatten().eq(250..260));
        assert_eq!(refused[0], (260, NotYours::OtherClient));
        assert_eq!(refused[1..], [261, 250, u64::MAX, 0].map(|sequence| (sequence, NotYours::NotInFlight)));
        assert_eq!((window.len(), window.chunks.len()), (1, 1));
    }
}

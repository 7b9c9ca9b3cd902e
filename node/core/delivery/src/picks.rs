//! Messages that were picked out of what was read, because a channel delivers them soon. Pure.
//!
//! They are packed: as a record each, messages of 200 bytes would take twice their size.

use std::collections::VecDeque;

use bruit_journal::{Span, ranges::RangeMap};
use bruit_wire::nsq;
use bytes::Bytes;

use crate::pieces::WALK_MAX;

/// What a message takes at most beside its frame, and what a [`Pick`] takes beside its messages, bytes.
pub(crate) const PICKED_OVERHEAD: usize = size_of::<Stretch>();
const PICK_OVERHEAD: usize = 192;

/// Messages in the order of their numbers, with gaps between them.
#[derive(Debug, Default)]
pub(crate) struct Pick<Frames = Vec<u8>> {
    stretches: Vec<Stretch>,
    frames: Frames,
}

/// Consecutive messages, and where the first one's frame begins.
#[derive(Debug, Clone, Copy)]
struct Stretch {
    first: u64,
    count: u32,
    offset: u32,
}

/// The picks of one channel. Where two overlap, only the later one is found.
#[derive(Debug, Default)]
pub(crate) struct Picks {
    by_age: VecDeque<Pick<Bytes>>,
    /// How many have left that line.
    dropped: usize,
    /// Each one's place in it, counting those, for the numbers from its first to its last.
    places: RangeMap<usize>,
    bytes: usize,
}

impl Stretch {
    const fn end(self) -> u64 {
        self.first + self.count as u64
    }
}

impl<Frames: AsRef<[u8]>> Pick<Frames> {
    pub(crate) const fn is_empty(&self) -> bool {
        self.stretches.is_empty()
    }

    /// The memory that it takes.
    pub(crate) fn bytes(&self) -> usize {
        PICK_OVERHEAD + size_of_val(self.stretches.as_slice()) + self.frames.as_ref().len()
    }

    /// Its first number, and the one after its last.
    fn bounds(&self) -> (u64, u64) {
        self.stretches.first().zip(self.stretches.last()).map_or((0, 0), |(a, z)| (a.first, z.end()))
    }
}

impl Pick {
    /// Add a message, unless it has later ones.
    pub(crate) fn push(&mut self, sequence: u64, frame: &[u8]) {
        let Ok(offset) = u32::try_from(self.frames.len()) else { return };
        match self.stretches.last_mut() {
            Some(last) if sequence < last.end() => return,
            // As in a record, all have headers or none.
            Some(last)
                if sequence == last.end()
                    && u64::from(last.count) < WALK_MAX
                    && nsq::has_headers(&self.frames[last.offset as usize..]) == nsq::has_headers(frame) =>
            {
                last.count += 1
            }
            _ => self.stretches.push(Stretch { first: sequence, count: 1, offset }),
        }
        self.frames.extend_from_slice(frame);
    }
}

impl Picks {
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether `pick` would hide messages of another.
    pub(crate) fn overlaps(&self, pick: &Pick) -> bool {
        let (first, end) = pick.bounds();
        self.places.overlapping(first, end).next().is_some()
    }

    pub(crate) fn add(&mut self, pick: Pick) {
        let (first, end) = pick.bounds();
        self.places.set(first, end, self.dropped + self.by_age.len());
        self.bytes += pick.bytes();
        let Pick { mut stretches, frames } = pick;
        stretches.shrink_to_fit();
        self.by_age.push_back(Pick { stretches, frames: frames.into_boxed_slice().into() });
    }

    /// Drop the oldest one, and return its bytes.
    pub(crate) fn drop_oldest(&mut self) -> usize {
        let Some(oldest) = self.by_age.pop_front() else { return 0 };
        let (first, end) = oldest.bounds();
        let own = self.places.overlapping(first, end).filter(|(.., place)| *place == self.dropped);
        Vec::from_iter(own).into_iter().for_each(|(first, end, _)| self.places.remove(first, end));
        self.dropped += 1;
        self.bytes -= oldest.bytes();
        oldest.bytes()
    }

    /// A message with its neighbours: their numbers and frames.
    pub(crate) fn get(&self, sequence: u64) -> Option<(Span, Bytes)> {
        let Pick { stretches, frames } = &self.by_age[self.places.at(sequence)? - self.dropped];
        let at = stretches.partition_point(|stretch| stretch.end() <= sequence);
        let Stretch { first, count, offset } = *stretches.get(at).filter(|it| it.first <= sequence)?;
        let end = stretches.get(at + 1).map_or(frames.len(), |next| next.offset as usize);
        Some((Span { first, count }, frames.slice(offset as usize..end)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use bruit_wire::MessageId;
    use bytes::BytesMut;
    use proptest::prelude::*;

    use super::*;

    fn frames(numbers: std::ops::Range<u64>) -> BytesMut {
        let mut frames = BytesMut::new();
        for number in numbers {
            nsq::put_message(&mut frames, 1, 1, MessageId::new(7, number), &vec![b'x'; 1 + number as usize]);
        }
        frames
    }

    proptest! {
        #[test]
        fn a_message_is_found_in_the_latest_pick_around_it(steps in prop::collection::vec(prop::option::weighted(0.7, prop::collection::btree_set(0_u64..60, 1..50)), 0..12)) {
            let (mut picks, mut model) = (Picks::default(), VecDeque::<BTreeSet<u64>>::new());
            for step in steps {
                if let Some(numbers) = step {
                    let mut pick = Pick::default();
                    numbers.iter().chain(&numbers).for_each(|&number| pick.push(number, &frames(number..number + 1)));
                    picks.add(pick);
                    model.push_back(numbers);
                } else {
                    picks.drop_oldest();
                    model.pop_front();
                }
                for number in 0..60 {
                    let around = model.iter().rfind(|it| (it.first()..=it.last()).contains(&Some(&number)));
                    let found = picks.get(number);
                    prop_assert_eq!(found.is_some(), around.is_some_and(|it| it.contains(&number)));
                    prop_assert!(found.is_none_or(|(span, bytes)| (span.first..span.end()).contains(&number) && bytes == frames(span.first..span.end())));
                }
            }
            while picks.drop_oldest() > 0 {}
            prop_assert!(picks.bytes() == 0 && picks.places.is_empty());
        }
    }
}

//! Messages of an in-memory topic that are in flight, requeued or deferred in one channel. Nothing else holds
//! them. Pure.

use std::{collections::BTreeMap, sync::Arc};

use bruit_journal::Span;
use bruit_wire::nsq;
use bytes::Bytes;

use crate::{meter::Meter, tail::Tail};

/// The wire frames of the messages.
#[derive(Debug, Default)]
pub(super) struct InMemory {
    /// First deliveries, by the number of their first message.
    delivered: BTreeMap<u64, Delivery>,
    /// Requeued and deferred messages, one by one. They may stay for long, and a slice of a batch would keep the
    /// whole batch in memory.
    apart: BTreeMap<u64, Bytes>,
    /// Counts the copies that are made for `apart`.
    meter: Arc<Meter>,
}

/// Messages delivered to one consumer together.
#[derive(Debug)]
struct Delivery {
    frames: Bytes,
    /// How many of them are neither finished nor in `apart`.
    left: u64,
    /// The same frames one by one. Empty until the first lookup.
    each: Vec<Bytes>,
}

impl InMemory {
    pub(super) fn new(tail: &Tail) -> Self {
        Self {
            meter: tail.meters.as_ref().map(|meters| Arc::clone(&meters.all)).unwrap_or_default(),
            ..Self::default()
        }
    }

    /// Keep a copy of messages that were never delivered.
    pub(super) fn copy(&mut self, span: Span, frames: &[u8]) {
        self.defer(span, &self.meter.count(Bytes::copy_from_slice(frames)));
    }

    /// Keep `count` messages from `first` on, which are delivered for the first time.
    pub(super) fn deliver(&mut self, first: u64, count: u64, frames: Bytes) {
        self.delivered.insert(first, Delivery { frames, left: count, each: Vec::new() });
    }

    /// Keep deferred messages.
    pub(super) fn defer(&mut self, span: Span, frames: &Bytes) {
        self.apart.extend((span.first..span.end()).zip(split(frames)));
    }

    /// Keep a delivered message for its next delivery.
    pub(super) fn give_back(&mut self, sequence: u64) {
        if self.apart.contains_key(&sequence) {
            return;
        }
        let Some((first, batch)) = self.delivered.range_mut(..=sequence).next_back() else { return };
        if batch.each.is_empty() {
            batch.each = split(&batch.frames).collect();
        }
        if let Some(frame) = batch.each.get((sequence - first) as usize) {
            self.apart.insert(sequence, self.meter.count(Bytes::copy_from_slice(frame)));
        }
        self.leave_batch(sequence);
    }

    /// The frame of a requeued or deferred message.
    pub(super) fn frame(&self, sequence: u64) -> Option<&Bytes> {
        self.apart.get(&sequence)
    }

    /// Drop a finished message.
    pub(super) fn finish(&mut self, sequence: u64) {
        if self.apart.remove(&sequence).is_none() {
            self.leave_batch(sequence);
        }
    }

    fn leave_batch(&mut self, sequence: u64) {
        let Some((&first, batch)) = self.delivered.range_mut(..=sequence).next_back() else { return };
        batch.left -= 1;
        if batch.left == 0 {
            self.delivered.remove(&first);
        }
    }
}

fn split(frames: &Bytes) -> impl Iterator<Item = Bytes> {
    nsq::message_frames(frames).map(|frame| frames.slice_ref(frame))
}

#[cfg(test)]
mod tests {
    use bruit_wire::MessageId;
    use bytes::BytesMut;

    use super::*;

    fn frames(numbers: std::ops::Range<u64>) -> Bytes {
        let mut frames = BytesMut::new();
        numbers.for_each(|number| nsq::put_message(&mut frames, 1, 1, MessageId::new(7, number), b"body"));
        frames.freeze()
    }

    #[test]
    fn a_message_is_kept_until_it_is_finished_and_no_longer() {
        let mut kept = InMemory::default();
        kept.deliver(10, 5, frames(10..15));
        kept.deliver(15, 1, frames(15..16));
        kept.defer(Span { first: 16, count: 2 }, &frames(16..18));
        assert_eq!(kept.frame(12), None, "it is still with its first consumer");
        for _ in 0..2 {
            kept.give_back(12);
            assert_eq!(kept.frame(12), Some(&frames(12..13)));
        }
        assert_eq!(kept.frame(17), Some(&frames(17..18)));
        for number in [10, 11, 13, 14] {
            kept.finish(number);
        }
        assert_eq!(kept.delivered.keys().copied().collect::<Vec<_>>(), [15], "one message keeps no batch");
        [12, 15, 16, 17].into_iter().for_each(|number| kept.finish(number));
        assert!(kept.delivered.is_empty() && kept.apart.is_empty());
    }
}

//! What a channel delivers, in which order, and what it reads from the journal for that. This file has the bench that the
//! examples share.

mod amqp;
mod batches;
mod delays;
mod fairness;
mod fetched;
mod gates;
mod held;
mod hot_keys;
mod model;
mod reads;
mod shared_keys;
mod sorted;

use std::collections::BTreeMap;

use bruit_journal::{
    Run, RunList, Span,
    store::{ReadBack, excerpt},
};
use bruit_policy::{Gate, Policies, Policy};
use bruit_wire::{MessageId, TopicKey, nsq};
use bytes::BytesMut;

use super::{
    Extent, Moment, Output, Queue, Reader,
    delivery::{Stop, Want},
    filter::Rules,
    storage::Storage,
};
use crate::tail::{Committed, Tail};

const CLIENT: u64 = 1;
const BY_KEY: Option<&str> = Some("by upto:|");

/// A channel with its topic and journal. Node time and the wall clock are the same here.
struct Bench {
    queue: Queue,
    tail: Tail,
    /// The value of the policy `order`.
    order: Option<&'static str>,
    /// The term in which messages are published.
    term: u64,
    now: u64,
    disk: BTreeMap<u64, ReadBack>,
    /// Bytes in the journal.
    written: u32,
    /// Bytes that were read back from it.
    read: u64,
}

impl Bench {
    fn new(order: Option<&'static str>) -> Self {
        let tail = Tail::new(RunList::default(), 1, 1);
        let storage = Storage {
            journalled: true,
            follows: true,
            in_memory: false,
            depth_max: u64::MAX,
            deferred_max: 10,
        };
        let queue = Queue::new(&tail, storage);
        let mut bench =
            Self { queue, tail, order, term: 1, now: 5, disk: BTreeMap::new(), written: 0, read: 0 };
        bench.follow();
        bench
    }

    fn follow(&mut self) {
        let policy = |value: &str| Policy { pattern: "t/*".into(), key: "order".into(), value: value.into() };
        let policies = Policies::new(self.order.map(policy).into_iter());
        self.queue.follow(Rules::of(&policies, &TopicKey::parse("t").unwrap(), "c"));
    }

    /// Commit a record with a message of `size` bytes for each key, but do not tell the channel.
    fn commit(&mut self, keys: &[impl ToString], size: usize, due: u64) -> Run {
        let span = Span { first: self.tail.end(), count: keys.len() as u32 };
        let mut stamp = nsq::HeaderBlock::default();
        stamp.add_unchecked(Gate::TERM, self.term.to_string().as_bytes());
        let mut frames = BytesMut::new();
        for (key, sequence) in keys.iter().zip(span.first..) {
            let mut body = (key.to_string() + "|").into_bytes();
            body.resize(size.max(body.len()), b'.');
            let id = MessageId::new(7, sequence);
            let content = nsq::Content { headers: stamp.headers(), body: &body };
            match self.term {
                1 => nsq::put_message(&mut frames, 1, 1, id, &body),
                _ => nsq::put_message_with_headers(&mut frames, 1, 1, id, content),
            }
        }
        self.store(span, frames, due)
    }

    fn store(&mut self, span: Span, frames: BytesMut, due: u64) -> Run {
        let (len, frames) = (frames.len() as u32, frames.freeze());
        let run = Run { span, segment: 1, offset: self.written, len, own: len, due };
        self.written += len;
        self.disk.insert(span.first, ReadBack { span, due, frames: frames.clone() });
        self.tail.push(Committed { span, due, frames, run: Some(run) });
        run
    }

    /// Publish a message of `size` bytes for each key, in records of 100.
    fn publish<K: ToString>(&mut self, keys: impl IntoIterator<Item = K>, size: usize) {
        for keys in Vec::from_iter(keys).chunks(100) {
            self.commit(keys, size, 0);
        }
        self.tail.advance();
    }

    /// Publish messages that are `due` by the wall clock, and `at` in node time.
    fn publish_deferred(&mut self, keys: &[&str], due: u64, at: u64) {
        self.commit(keys, 0, due);
        self.tail.advance().iter().for_each(|record| self.queue.defer(record, at));
    }

    /// Leave all messages on disk only.
    fn evict(&mut self) {
        while self.tail.evict_oldest() > 0 {}
    }

    fn restart(&mut self) {
        let (state, now) = (self.queue.snapshot(&self.tail).state("c"), self.now);
        self.queue =
            Queue::recovered(&state, &self.tail, self.queue.storage, |due, _| (due > now).then_some(due));
        self.follow();
        self.evict();
    }

    fn pass_to(&mut self, now: u64) {
        self.now = now;
        self.queue.expire(Moment { node: now, wall: now }, &self.tail);
    }

    fn read_back(&mut self, run: &Run, reader: Reader) {
        let extent = self.queue.extent(run, reader, &self.tail);
        let own = [self.tail.run_from(run.span.first).unwrap()];
        let runs = if let Extent::Runs(runs, _) = &extent { &runs[..] } else { &own };
        let stored = runs.iter().flat_map(|run| self.disk.range(run.span.first..run.span.end()));
        let records = Vec::from_iter(stored.map(|(_, record)| record.clone()));
        let records = match &extent {
            Extent::Run => excerpt(&records, run.span.first, u32::MAX),
            Extent::Bytes(bytes) => excerpt(&records, run.span.first, *bytes),
            Extent::Parts(_, numbers) => {
                let is_wanted = |it: &ReadBack| numbers.count_within(it.span.first, it.span.end()) > 0;
                records.iter().flat_map(|record| record.pieces(4096)).filter(is_wanted).collect()
            }
            Extent::Runs(..) => records,
        };
        self.read += records.iter().map(|record| record.frames.len() as u64).sum::<u64>();
        self.queue.loaded(&extent, records);
    }

    /// The numbers of the first batch that a consumer gets, if it waits for the disk.
    fn take(&mut self, messages: u64, whole_keys: bool) -> Vec<u64> {
        loop {
            let want = Want {
                client: CLIENT,
                messages,
                bytes: usize::MAX,
                timeout: 60_000,
                sample: None,
                whole_keys,
            };
            let mut out = Output::new();
            let taken = self.queue.take(self.now, &self.tail, want, &mut out);
            match (&taken.stop, &taken.prefetch) {
                (Stop::Cold(run, reader), _) | (_, Some((run, reader))) => self.read_back(run, *reader),
                _ => {}
            }
            if taken.messages > 0 || taken.stop == Stop::Empty {
                let number = |frame| MessageId::from_hex(nsq::MessageView::parse_frame(frame)?.id);
                let frames = out.iter().flat_map(|frames| nsq::message_frames(frames));
                return frames.map(|frame| number(frame).expect("a message").sequence()).collect();
            }
        }
    }

    fn finish(&mut self, numbers: &[u64]) {
        self.queue.finish(numbers, CLIENT, |number, why| panic!("{number}: {why}"));
    }

    /// Take and finish batches until none comes, and return their numbers.
    fn work_off(&mut self, messages: u64, whole_keys: bool) -> Vec<u64> {
        let mut came = Vec::new();
        loop {
            let batch = self.take(messages, whole_keys);
            if batch.is_empty() {
                return came;
            }
            self.finish(&batch);
            came.extend(batch);
        }
    }
}

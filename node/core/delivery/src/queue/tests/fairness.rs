//! How long a message waits for its turn, whatever consumers do with the others: they fail at them forever, hang, or leave.
//!
//! The bound is stated in [`most_others`], and holds for each message that can be delivered now.

use std::collections::{BTreeMap, BTreeSet};

use bruit_journal::{Run, RunList, Span, ranges::RangeSet, store::ReadBack};
use bruit_policy::{Policies, Policy};
use bruit_wire::{MessageId, nsq, relay::GiveBack};
use bytes::{Bytes, BytesMut};
use proptest::prelude::*;

use crate::{
    queue::{
        Output, Queue,
        delivery::{Stop, Want},
        filter::Rules,
        ranges::Pace,
        storage::Storage,
        turns::{FRONT, Turns},
    },
    tail::{Committed, Tail},
};

/// Most messages that a consumer takes at once.
const BATCH: u64 = 4;
const TIMEOUT: u32 = 1000;
const KEYS: u64 = 5;
/// Deliveries in a run: far more than any message may wait for.
const DELIVERIES: u64 = 1500;

/// How many others may be delivered while a message waits, if the channel never held more than `held` messages.
const fn most_others(held: u64) -> u64 {
    11 * (held + 3 * BATCH)
}

/// What a consumer does with the messages that it has taken.
#[derive(Debug, Clone, Copy)]
enum Answer {
    Finish,
    Requeue,
    Hang,
    Leave,
    /// Another node gives them back that had no consumer for them.
    Unseen,
}

#[derive(Debug, Clone)]
struct Channel {
    in_memory: bool,
    is_ordered: bool,
    /// Whether consumers only want a part.
    samples: bool,
    /// Whether what was delivered once comes before all others, as a planted mistake.
    is_greedy: bool,
    messages: u64,
    replayed: u64,
}

struct World {
    channel: Channel,
    queue: Queue,
    tail: Tail,
    now: u64,
    next: u64,
    disk: BTreeMap<u64, (Span, Bytes)>,
    /// For each message that can be delivered now, how many others were since.
    waiting: BTreeMap<u64, u64>,
    /// Messages that were delivered and are not finished. With an order, others of their key wait.
    out: BTreeSet<u64>,
    most_held: u64,
}

impl World {
    fn new(channel: Channel) -> Self {
        let tail = Tail::new(RunList::default(), 1, 1);
        let in_memory = channel.in_memory;
        let storage = Storage {
            journalled: !in_memory,
            follows: true,
            in_memory,
            depth_max: u64::MAX,
            deferred_max: usize::MAX,
        };
        let mut queue = Queue::new(&tail, storage);
        let policy = Policy { pattern: "t/*".into(), key: "order".into(), value: "by upto:|".into() };
        let policies = Policies::new(channel.is_ordered.then_some(policy).into_iter());
        queue.follow(Rules::of(&policies, &bruit_wire::TopicKey::parse("t").unwrap(), "c"));
        let (disk, waiting, out) = (BTreeMap::new(), BTreeMap::new(), BTreeSet::new());
        Self { channel, queue, tail, now: 5, next: 1, disk, waiting, out, most_held: 0 }
    }

    fn publish(&mut self, count: u32) {
        let span = Span { first: self.next, count };
        let mut frames = BytesMut::new();
        for sequence in span.first..span.end() {
            let body = format!("{}|", sequence % KEYS);
            nsq::put_message(&mut frames, 1, 1, MessageId::new(7, sequence), body.as_bytes());
        }
        let frames = frames.freeze();
        let offset = u32::try_from(span.first * 100).expect("few messages");
        let run = Run { span, segment: 1, offset, len: count * 100, own: count * 100, due: 0 };
        let run = (!self.channel.in_memory).then_some(run);
        self.disk.insert(span.first, (span, frames.clone()));
        self.tail.push(Committed { span, due: 0, frames, run });
        self.tail.advance();
        self.next = span.end();
    }

    /// Finish the first messages, and have them delivered once more.
    fn replay(&mut self, count: u64) {
        let range = RangeSet::from_iter([(1, 1 + count)]);
        self.queue.finish_ranges(&range, None, &self.tail);
        let redeliveries = self.queue.redeliverable(&range, &self.tail);
        self.queue
            .redeliver(&redeliveries, Pace { now: self.now, since: self.now, at_once: u64::MAX, step: 0 });
    }

    /// Read back what the queue waits for, while it may go on with something else.
    fn read(&mut self, run: &Run, reader: crate::queue::Reader) {
        let extent = self.queue.extent(run, reader, &self.tail);
        let run = self.tail.run_from(run.span.first).unwrap();
        let records = self.disk.range(run.span.first..run.span.end()).map(|(_, (span, frames))| ReadBack {
            span: *span,
            due: 0,
            frames: frames.clone(),
        });
        self.queue.loaded(&extent, records.collect());
    }

    fn take(&mut self, client: u64, messages: u64) -> Vec<u64> {
        if self.channel.is_greedy {
            let before = std::mem::take(&mut self.queue.requeued);
            before
                .iter()
                .for_each(|held| self.queue.requeued.put(FRONT, held.first, held.count, held.attempts));
            self.queue.turns = Turns::default();
        }
        let (mut out, mut kept) = (Output::new(), 0);
        let mut sample = || {
            kept += 1;
            kept % 3 > 0
        };
        let sample: Option<&mut dyn FnMut() -> bool> =
            if self.channel.samples { Some(&mut sample) } else { None };
        let want = Want { client, messages, bytes: 10_000, timeout: TIMEOUT, sample, whole_keys: false };
        let taken = self.queue.take(self.now, &self.tail, want, &mut out);
        let cold = match taken.stop {
            Stop::Cold(run, reader) => Some((run, reader)),
            _ => taken.prefetch,
        };
        cold.iter().for_each(|(run, reader)| self.read(run, *reader));
        let frames: Vec<u8> = out.into_iter().flatten().collect();
        let (mut at, mut numbers) = (0, Vec::new());
        while let Some(len) = nsq::message_frame_len(&frames[at..]) {
            let message = nsq::MessageView::parse_frame(&frames[at..at + len]).expect("a whole frame");
            numbers.push(MessageId::from_hex(message.id).expect("our id").sequence());
            at += len;
        }
        numbers
    }

    fn answer(&mut self, client: u64, numbers: &[u64], answer: Answer) {
        let (now, tail) = (crate::queue::Moment { node: self.now, wall: self.now }, &self.tail);
        match answer {
            Answer::Hang => {
                self.now += u64::from(TIMEOUT) + 100;
                self.queue.expire(now, tail);
            }
            Answer::Leave => drop(self.queue.release(client, tail)),
            _ => {
                for &number in numbers {
                    match answer {
                        Answer::Finish => {
                            drop(self.queue.finish(&[number], client, |_, why| panic!("{why}")))
                        }
                        Answer::Unseen => self
                            .queue
                            .return_unanswered(now, number, client, GiveBack::Unseen, tail)
                            .expect("it is in flight"),
                        _ => self.queue.requeue(now, number, client, 0, tail).expect("it is in flight"),
                    }
                }
            }
        }
    }

    /// Count the deliveries for which the others have waited. Return one that has waited too long.
    fn judge(&mut self, delivered: &[u64]) -> Result<(), String> {
        self.out.extend(delivered);
        let held = self.queue.held();
        let held: BTreeSet<u64> = held.iter().flat_map(|held| held.first..held.first + held.count).collect();
        self.out.retain(|number| held.contains(number));
        let new = self.queue.cursor.next..self.next;
        self.most_held = self.most_held.max(held.len() as u64 + (new.end - new.start));
        let keys: BTreeMap<u64, u64> = self.out.iter().map(|number| (number % KEYS, *number)).collect();
        let is_blocked = |number: u64| {
            self.channel.is_ordered && keys.get(&(number % KEYS)).is_some_and(|out| *out != number)
        };
        let before = std::mem::take(&mut self.waiting);
        for number in held.into_iter().chain(new).filter(|number| !is_blocked(*number)) {
            let others = match before.get(&number) {
                Some(others) if !delivered.contains(&number) => others + delivered.len() as u64,
                _ => 0,
            };
            if others > most_others(self.most_held) {
                return Err(format!("{number} waited for {others} others; {} at most", self.most_held));
            }
            self.waiting.insert(number, others);
        }
        Ok(())
    }
}

/// Deliver many messages, with these answers again and again.
fn run(channel: Channel, answers: &[(Answer, u64, bool)]) -> Result<(), String> {
    let mut world = World::new(channel.clone());
    (0..channel.messages).for_each(|_| world.publish(1));
    if !channel.in_memory {
        world.replay(channel.replayed.min(channel.messages));
    }
    let mut deliveries = 0;
    for (turn, &(answer, messages, publishes)) in (0..DELIVERIES).zip(answers.iter().cycle()) {
        let client = 1 + turn % 3;
        let numbers = world.take(client, messages);
        world.answer(client, &numbers, answer);
        world.judge(&numbers)?;
        if publishes && matches!(answer, Answer::Finish) {
            world.publish(numbers.len().max(1) as u32);
        }
        if turn % 7 == 0 && !channel.in_memory {
            world.tail.evict_oldest();
        }
        deliveries += numbers.len() as u64;
        if deliveries > DELIVERIES {
            break;
        }
    }
    Ok(())
}

fn channel() -> impl Strategy<Value = Channel> {
    let bools = (any::<bool>(), any::<bool>(), prop::bool::weighted(0.2));
    (bools, 1_u64..20, 0_u64..10).prop_map(|((in_memory, is_ordered, samples), messages, replayed)| Channel {
        in_memory,
        is_ordered,
        samples,
        is_greedy: false,
        messages,
        replayed,
    })
}

fn answer() -> impl Strategy<Value = Answer> {
    use Answer::{Finish, Hang, Leave, Requeue, Unseen};
    prop_oneof![1 => Just(Finish), 4 => Just(Requeue), 2 => Just(Hang), 1 => Just(Leave), 1 => Just(Unseen)]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]
    #[test]
    fn every_message_has_its_turn_whatever_becomes_of_the_others(
        channel in channel(),
        answers in prop::collection::vec((answer(), 1..=BATCH, any::<bool>()), 1..12),
    ) {
        prop_assert_eq!(run(channel, &answers), Ok(()));
    }
}

#[test]
fn it_is_found_out_if_what_failed_always_comes_first() {
    let fair = Channel {
        in_memory: false,
        is_ordered: false,
        samples: false,
        is_greedy: false,
        messages: 10,
        replayed: 3,
    };
    let fails = [(Answer::Requeue, 1, false)];
    assert_eq!(run(fair.clone(), &fails), Ok(()));
    assert!(run(Channel { is_greedy: true, ..fair }, &fails).is_err());
}

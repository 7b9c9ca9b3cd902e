//! Compares the queue with a plain model: a map from sequence numbers to the places of messages.

use std::collections::{BTreeMap, BTreeSet};

use bruit_journal::{
    Held, Run, RunList, Span,
    checkpoint::{ChannelState, HeldRange},
    ranges::RangeSet,
};
use bruit_policy::{Policies, Policy};
use bruit_wire::{MessageId, nsq};
use bytes::BytesMut;
use proptest::prelude::*;

use crate::{
    queue::{
        Moment, Output, Queue,
        delivery::{Stop, Want},
        filter::Rules,
        leases::{GRACE, NOBODY, Recorded},
        ranges::Pace,
        schedule::length_of,
        storage::Storage,
    },
    queued_at::QueuedAt,
    tail::{Committed, Tail},
};

/// Messages that an ephemeral channel keeps for their first delivery.
const NEWEST: u64 = 25;
const TIMEOUT: u32 = 1000;
const CLIENTS: u64 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Status {
    Ready,
    InFlight { client: u64, deadline: u64 },
    Deferred { due: u64 },
}

#[derive(Debug, Clone)]
enum Step {
    Publish {
        count: u32,
        delay: u64,
    },
    Take {
        client: u64,
        messages: u64,
        bytes: usize,
    },
    Finish {
        nth: usize,
        client: u64,
    },
    Requeue {
        nth: usize,
        delay: u64,
    },
    Touch {
        nth: usize,
    },
    Pass {
        ms: u64,
    },
    Release {
        client: u64,
    },
    Detach {
        nth: usize,
        left: u32,
    },
    /// Another node has leased an unfinished message, wherever it is here.
    Learn {
        nth: usize,
    },
    Restart,
    Empty,
    FinishRanges(Vec<(u64, u64)>),
    Redeliver {
        back: u64,
        len: u64,
        per_second: Option<u64>,
    },
}

fn step() -> impl Strategy<Value = Step> {
    let client = 1..=CLIENTS;
    prop_oneof![
        4 => (1_u32..20, prop_oneof![3 => Just(0), 1 => 1_u64..3000]).prop_map(|(count, delay)| Step::Publish { count, delay }),
        6 => (client.clone(), 1_u64..15, prop_oneof![Just(1_usize), Just(200), Just(100_000)])
            .prop_map(|(client, messages, bytes)| Step::Take { client, messages, bytes }),
        6 => (any::<usize>(), client.clone()).prop_map(|(nth, client)| Step::Finish { nth, client }),
        2 => (any::<usize>(), prop_oneof![Just(0), 1_u64..3000]).prop_map(|(nth, delay)| Step::Requeue { nth, delay }),
        1 => any::<usize>().prop_map(|nth| Step::Touch { nth }),
        2 => (1_u64..1500).prop_map(|ms| Step::Pass { ms }),
        1 => client.prop_map(|client| Step::Release { client }),
        2 => (any::<usize>(), 1_u32..9000).prop_map(|(nth, left)| Step::Detach { nth, left }),
        1 => any::<usize>().prop_map(|nth| Step::Learn { nth }),
        2 => Just(Step::Restart),
        1 => Just(Step::Empty),
        2 => prop::collection::vec((0_u64..400, prop_oneof![0_u64..30, Just(u64::MAX / 2)]), 1..4)
            .prop_map(Step::FinishRanges),
        2 => (0_u64..60, 1_u64..40, prop::option::of(1_u64..10))
            .prop_map(|(back, len, per_second)| Step::Redeliver { back, len, per_second }),
    ]
}

/// Number of keys.
const KEYS: u64 = 5;

fn body(sequence: u64) -> String {
    format!("{}|{sequence}", sequence % KEYS)
}

struct World {
    /// Whether messages with the same key come one after the other.
    is_ordered: bool,
    queue: Queue,
    tail: Tail,
    now: u64,
    next: u64,
    places: BTreeMap<u64, Status>,
    /// Messages that wait for their first delivery.
    line: BTreeSet<u64>,
    /// Messages published with a delay. They can be finished ahead of the cursor.
    delayed: BTreeSet<u64>,
    attempts: BTreeMap<u64, u16>,
    /// Messages delivered since the last restart. Later ones of their key wait.
    delivered: BTreeSet<u64>,
}

impl World {
    fn new(in_memory: bool, is_ordered: bool) -> Self {
        let tail = Tail::new(RunList::default(), 1, 1);
        let depth_max = if in_memory { NEWEST } else { u64::MAX };
        let storage =
            Storage { journalled: !in_memory, follows: true, in_memory, depth_max, deferred_max: usize::MAX };
        let mut world = Self {
            is_ordered,
            queue: Queue::new(&tail, storage),
            tail,
            now: 5,
            next: 1,
            places: BTreeMap::new(),
            line: BTreeSet::new(),
            delayed: BTreeSet::new(),
            attempts: BTreeMap::new(),
            delivered: BTreeSet::new(),
        };
        world.follow();
        world
    }

    fn follow(&mut self) {
        let policy = Policy { pattern: "t/*".into(), key: "order".into(), value: "by upto:|".into() };
        let policies = Policies::new(self.is_ordered.then_some(policy).into_iter());
        self.queue.follow(Rules::of(&policies, &bruit_wire::TopicKey::parse("t").unwrap(), "c"));
    }

    fn publish(&mut self, count: u32, delay: u64) {
        let span = Span { first: self.next, count };
        let mut frames = BytesMut::new();
        for sequence in span.first..span.end() {
            nsq::put_message(&mut frames, 1, 1, MessageId::new(7, sequence), body(sequence).as_bytes());
            let place = if delay > 0 { Status::Deferred { due: self.now + delay } } else { Status::Ready };
            self.places.insert(sequence, place);
        }
        self.next = span.end();
        // Node time and wall time are the same here.
        let due = if delay > 0 { self.now + delay } else { 0 };
        let place = u32::try_from(span.first).expect("few messages");
        let run = Run { span, segment: 1, offset: place * 100, len: count * 100, own: count * 100, due };
        let run = self.queue.storage.journalled.then_some(run);
        self.tail.push(Committed { span, due, frames: frames.freeze(), run });
        for record in self.tail.advance() {
            self.queue.defer(&record, record.due);
        }
        let before = self.queue.cursor.next;
        self.queue.keep_newest(&self.tail);
        if self.queue.storage.in_memory {
            self.tail.forget_below(self.queue.cursor.next);
        }
        if delay == 0 {
            self.line.extend(span.first..span.end());
        } else {
            self.delayed.extend(span.first..span.end());
        }
        // What waits behind another of its key has left the line.
        let line: Vec<u64> = self.line.range(before..).copied().collect();
        let surplus =
            line.len().saturating_sub(usize::try_from(self.queue.storage.depth_max).unwrap_or(usize::MAX));
        for oldest in &line[..surplus] {
            self.line.remove(oldest);
            self.places.remove(oldest);
        }
    }

    fn take(&mut self, client: u64, messages: u64, bytes: usize) {
        let mut out = Output::new();
        let want = Want { client, messages, bytes, timeout: TIMEOUT, sample: None, whole_keys: false };
        let taken = self.queue.take(self.now, &self.tail, want, &mut out);
        let mut frames: Vec<u8> = out.into_iter().flatten().collect();
        let mut got = 0;
        while let Some(len) = nsq::message_frame_len(&frames) {
            let rest = frames.split_off(len);
            let message = nsq::MessageView::parse_frame(&frames).expect("a whole frame");
            let sequence = MessageId::from_hex(message.id).expect("our id").sequence();
            assert_eq!(message.body, body(sequence).as_bytes(), "the body is the message's own");
            assert_eq!(
                self.places.get(&sequence),
                Some(&Status::Ready),
                "{sequence} was not to be delivered"
            );
            self.check_turn(sequence);
            let attempts = self.attempts.entry(sequence).or_default();
            *attempts += 1;
            self.line.remove(&sequence);
            self.delivered.insert(sequence);
            assert_eq!(message.attempts, *attempts, "{sequence}");
            self.places
                .insert(sequence, Status::InFlight { client, deadline: self.now + u64::from(TIMEOUT) });
            frames = rest;
            got += 1;
        }
        assert!(frames.is_empty());
        assert_eq!(got, taken.messages);
        assert!(got <= messages, "never more than asked for");
        if taken.stop == Stop::Empty {
            let ready = self.places.iter().filter(|(_, place)| **place == Status::Ready);
            let left: Vec<u64> = ready
                .map(|(sequence, _)| *sequence)
                .filter(|sequence| self.out(*sequence).is_none())
                .collect();
            assert!(left.is_empty(), "{left:?} were left: {:?}", self.places);
        }
    }

    /// Another message with the same key that was delivered and is not finished, if that keeps this one back.
    fn out(&self, sequence: u64) -> Option<u64> {
        let mut others =
            self.places.keys().filter(|other| **other != sequence && **other % KEYS == sequence % KEYS);
        others.find(|other| self.is_ordered && self.delivered.contains(other)).copied()
    }

    /// Messages of one key come one after the other, and for the first time in the order of their numbers.
    fn check_turn(&self, sequence: u64) {
        assert_eq!(self.out(sequence), None, "{sequence} came too early");
        let earlier = self.line.range(..sequence).find(|other| *other % KEYS == sequence % KEYS);
        let is_first = self.is_ordered && self.line.contains(&sequence);
        assert!(!is_first || earlier.is_none(), "{sequence} came before {earlier:?}");
    }

    /// Pick a message in flight. Return its number and its client.
    fn in_flight(&self, nth: usize) -> Option<(u64, u64)> {
        let held = self.places.iter().filter_map(|(sequence, place)| match place {
            Status::InFlight { client, .. } => Some((*sequence, *client)),
            _ => None,
        });
        let held: Vec<_> = held.collect();
        held.get(nth % held.len().max(1)).copied()
    }

    fn apply(&mut self, step: &Step) {
        match *step {
            Step::Publish { count, delay } => self.publish(count, delay),
            Step::Take { client, messages, bytes } => self.take(client, messages, bytes),
            Step::Finish { nth, client } => {
                let Some((sequence, owner)) = self.in_flight(nth) else { return };
                assert_eq!(self.queue.finish(&[sequence], client, |_, _| {}).len() == 1, owner == client);
                if owner == client {
                    self.places.remove(&sequence);
                    assert!(
                        self.queue.finish(&[sequence], client, |_, _| {}).is_empty(),
                        "finished is finished"
                    );
                }
            }
            Step::Requeue { nth, delay } => {
                let Some((sequence, owner)) = self.in_flight(nth) else { return };
                self.queue
                    .requeue(self.moment(), sequence, owner, delay, &self.tail)
                    .expect("it is in flight");
                let later = Status::Deferred { due: self.now + delay + 1 };
                self.places.insert(sequence, if delay > 0 { later } else { Status::Ready });
            }
            Step::Touch { nth } => {
                let Some((sequence, client)) = self.in_flight(nth) else { return };
                self.queue.touch(self.now, sequence, client, TIMEOUT, 10 * TIMEOUT).expect("it is in flight");
                let delivered =
                    self.queue.flight.window.owned(sequence, client).expect("it is in flight").delivered;
                let deadline = (self.now + u64::from(TIMEOUT)).min(delivered + u64::from(10 * TIMEOUT));
                self.places.insert(sequence, Status::InFlight { client, deadline });
            }
            Step::Pass { ms } => self.pass(ms),
            Step::Release { client } => {
                self.queue.release(client, &self.tail);
                for place in self.places.values_mut() {
                    if matches!(place, Status::InFlight { client: owner, .. } if *owner == client) {
                        *place = Status::Ready;
                    }
                }
            }
            Step::Detach { nth, left } => {
                let Some((sequence, client)) = self.in_flight(nth) else { return };
                self.queue.detach(self.moment(), sequence, client, left).expect("it is in flight");
                self.places.insert(
                    sequence,
                    Status::InFlight { client: NOBODY, deadline: self.now + u64::from(left) },
                );
            }
            // Another node keeps the order of keys by itself.
            Step::Learn { .. } if self.queue.storage.in_memory || self.is_ordered => {}
            Step::Learn { nth } => self.learn(nth),
            Step::Restart if self.queue.storage.in_memory => {}
            Step::Restart => self.restart(),
            Step::Empty => {
                self.queue.empty(&self.tail);
                self.places.clear();
                self.line.clear();
            }
            Step::FinishRanges(ref ranges) => self.finish_ranges(ranges),
            // A topic in memory has nothing to redeliver.
            Step::Redeliver { .. } if self.queue.storage.in_memory => {}
            Step::Redeliver { back, len, per_second } => self.redeliver(back, len, per_second),
        }
    }

    const fn moment(&self) -> Moment {
        Moment { node: self.now, wall: self.now }
    }

    fn learn(&mut self, nth: usize) {
        let Some((&sequence, &place)) = self.places.iter().nth(nth % self.places.len().max(1)) else {
            return;
        };
        let (attempts, deadline) = (self.attempts.get(&sequence).unwrap_or(&0) + 1, self.now + 6_000);
        let held =
            Held { sequence, due: QueuedAt::lease(deadline, true, false).encode(), attempts, length: 0 };
        self.queue.learn(self.moment(), &[Recorded { held, at: Some(deadline) }], false, &self.tail);
        if !matches!(place, Status::InFlight { client: 1..=CLIENTS, .. }) {
            self.places.insert(sequence, Status::InFlight { client: NOBODY, deadline });
            self.attempts.insert(sequence, attempts);
            self.line.retain(|sequence| *sequence >= self.queue.cursor.next);
        }
    }

    fn finish_ranges(&mut self, ranges: &[(u64, u64)]) {
        let mut set = RangeSet::default();
        // Half of them are where there are messages.
        ranges.iter().for_each(|&(back, len)| {
            let first = self.next.saturating_sub(back % 60);
            set.insert(first, first + len);
        });
        let held = |world: &Self, client: u64| {
            let has =
                |place: &&Status| matches!(place, Status::InFlight { client: owner, .. } if *owner == client);
            world.places.values().filter(has).count() as u64
        };
        let before: Vec<u64> = (1..=CLIENTS).map(|client| held(self, client)).collect();
        let lost = self.queue.finish_ranges(&set, None, &self.tail);
        self.places.retain(|sequence, _| !set.contains(*sequence));
        for (client, before) in (1..=CLIENTS).zip(before) {
            assert_eq!(before - held(self, client), lost.get(&client).copied().unwrap_or_default());
        }
        self.line.retain(|sequence| *sequence >= self.queue.cursor.next);
    }

    fn redeliver(&mut self, back: u64, len: u64, per_second: Option<u64>) {
        let first = self.next.saturating_sub(back).max(1);
        let mut range = RangeSet::default();
        range.insert(first, first + len);
        let reached = (first..first + len)
            .filter(|sequence| *sequence < self.queue.cursor.next || self.delayed.contains(sequence));
        let redeliveries = reached.filter(|sequence| !self.places.contains_key(sequence)).collect::<Vec<_>>();
        let ranges = self.queue.redeliverable(&range, &self.tail);
        let numbers: Vec<u64> = ranges.iter().cloned().flatten().collect();
        assert_eq!(numbers, redeliveries, "all that the channel is done with, and nothing else");
        let at_once = per_second.unwrap_or(u64::MAX);
        let pace = Pace { now: self.now, since: self.now, at_once, step: 1000 };
        self.queue.redeliver(&ranges, pace);
        for (place, sequence) in (0..).zip(redeliveries) {
            let seconds = per_second.map_or(0, |per_second| place / per_second);
            let later = Status::Deferred { due: self.now + seconds * 1000 };
            self.places.insert(sequence, if seconds > 0 { later } else { Status::Ready });
            self.attempts.remove(&sequence);
            self.delivered.remove(&sequence);
        }
    }

    fn pass(&mut self, ms: u64) {
        self.now += ms;
        self.queue.expire(self.moment(), &self.tail);
        let (queue, now) = (&self.queue, self.now);
        for (sequence, place) in &mut self.places {
            match *place {
                Status::Deferred { due } if due <= now => *place = Status::Ready,
                Status::InFlight { deadline, .. } => {
                    let held = queue.flight.window.range(*sequence, sequence + 1).next().is_some();
                    assert!(held || deadline <= now, "{sequence} timed out early");
                    assert!(!held || deadline + 32 > now, "{sequence} timed out late");
                    if !held {
                        *place = Status::Ready;
                    }
                }
                _ => {}
            }
        }
    }

    /// Restart from a checkpoint, which must contain the whole state.
    fn restart(&mut self) {
        let state = self.queue.snapshot(&self.tail).state("c");
        let finished = state.finished.clone();
        for (first, end) in finished {
            assert!(
                (first..end).all(|sequence| !self.places.contains_key(&sequence)),
                "{first}..{end} is not finished"
            );
        }
        let now = self.now;
        let monotonic = |due| (due > now).then_some(due);
        // As a `Schedule` has it, a retry without a delay comes at once, whatever time it is stored with.
        let at = |due, length| monotonic(due).filter(|_| length != length_of(0));
        self.queue = Queue::recovered(&state, &self.tail, self.queue.storage, at);
        let held = BTreeMap::from_iter(
            state.held.iter().flat_map(HeldRange::each).map(|held| (held.sequence, held)),
        );
        let leases = held.values().filter(|held| QueuedAt::is_lease(held.due, true));
        let leases = Vec::from_iter(leases.map(|held| Recorded { held: *held, at: monotonic(held.due) }));
        self.queue.learn(self.moment(), &leases, true, &self.tail);
        self.follow();

        // Leases and delays go on, and hold up their keys. The journal rounds their ends up.
        self.delivered.clear();
        for (sequence, place) in &mut self.places {
            let Some(Held { due, attempts: 1.., .. }) = held.get(sequence).copied() else { continue };
            *place = match *place {
                Status::InFlight { client: NOBODY, deadline } => {
                    assert!(due >= deadline, "the lease of {sequence} was cut short");
                    Status::InFlight { client: NOBODY, deadline: due.max(now + GRACE) }
                }
                Status::Deferred { .. } => Status::Deferred { due },
                _ => Status::Ready,
            };
            self.delivered.extend((*place != Status::Ready).then_some(*sequence));
        }
    }

    fn check(&self) {
        let count =
            |wanted: fn(&Status) -> bool| self.places.values().filter(|place| wanted(place)).count() as u64;
        assert_eq!(self.queue.flight.window.len(), count(|place| matches!(place, Status::InFlight { .. })));
        assert_eq!(self.queue.deferred_count(), count(|place| matches!(place, Status::Deferred { .. })));
        assert_eq!(self.queue.depth(&self.tail), count(|place| *place == Status::Ready));
        assert_eq!(self.queue.message_count(self.tail.mark()), self.next - 1);
    }
}

proptest! {
    #[test]
    fn every_message_is_in_exactly_one_place(in_memory: bool, is_ordered: bool, steps in prop::collection::vec(step(), 1..120)) {
        let mut world = World::new(in_memory, is_ordered);
        for step in &steps {
            world.apply(step);
            world.check();
        }
    }
}

#[test]
fn a_deferred_message_that_was_finished_ahead_of_the_cursor_can_be_redelivered() {
    let mut world = World::new(false, false);
    world.publish(6, 1);
    world.pass(1);
    world.take(1, 1, 1);
    world.apply(&Step::Finish { nth: 0, client: 1 });
    world.redeliver(6, 1, None);
    assert_eq!(world.queue.depth(&world.tail), 6);
}

#[test]
fn what_a_crash_left_comes_in_order_whether_it_was_delivered_or_not() {
    let mut world = World::new(false, true);
    world.publish(11, 0);
    // A checkpoint knows that 6 was waiting. Of 11, which has the same key, only the journal knows, and not how far it came.
    let held =
        [(6, 0), (11, 1)].map(|(first, attempts)| HeldRange { first, count: 1, due: 0, attempts, length: 0 });
    let state = ChannelState { name: "c".to_owned(), next: 12, held: held.into(), ..ChannelState::default() };
    world.queue = Queue::recovered(&state, &world.tail, world.queue.storage, |_, _| None);
    world.follow();
    let want =
        Want { client: 1, messages: 5, bytes: 10_000, timeout: TIMEOUT, sample: None, whole_keys: false };
    let taken = world.queue.take(world.now, &world.tail, want, &mut Output::new());
    assert_eq!((taken.messages, world.queue.finish(&[6], 1, |_, _| {}).len()), (1, 1));
}

#[test]
fn what_was_lost_and_came_back_is_counted_like_the_rest() {
    let mut world = World::new(false, false);
    world.publish(9, 0);
    // All are done but for four, which the journal has lost.
    let state = ChannelState { name: "c".to_owned(), next: 10, message_count: 5, ..ChannelState::default() };
    world.queue = Queue::recovered(&state, &world.tail, world.queue.storage, |_, _| None);
    let sum = |world: &World| {
        let Queue { done_count, .. } = world.queue;
        let came = world.queue.message_count(world.tail.mark());
        came.wrapping_sub(done_count + world.queue.unfinished(&world.tail))
    };
    let before = sum(&world);
    let run = Run { span: Span { first: 3, count: 4 }, segment: 1, offset: 0, len: 400, own: 400, due: 1 };
    world.queue.restore(&run, &RangeSet::from_iter([(4, 5)]), None);
    assert_eq!((sum(&world), world.queue.unfinished(&world.tail)), (before, 3));
}

#[test]
fn a_paced_redelivery_that_was_leased_early_and_requeued_comes_at_once_after_a_restart() {
    let mut world = World::new(false, false);
    world.publish(3, 0);
    world.apply(&Step::Empty);
    world.redeliver(3, 3, Some(1));
    for step in [Step::Learn { nth: 2 }, Step::Requeue { nth: 0, delay: 0 }, Step::Restart] {
        world.apply(&step);
        world.check();
    }
}

#[test]
fn a_lease_that_was_given_back_between_two_restarts_is_over() {
    let mut world = World::new(false, false);
    // The model queues redeliveries with its time as it is, and this one says "during a failover".
    world.now = QueuedAt::after(1_000, true).encode();
    world.publish(1, 0);
    world.apply(&Step::Empty);
    world.redeliver(1, 1, None);
    world.take(1, 1, 1);
    for step in
        [Step::Detach { nth: 0, left: 1 }, Step::Restart, Step::Requeue { nth: 0, delay: 0 }, Step::Restart]
    {
        world.apply(&step);
        world.check();
    }
}

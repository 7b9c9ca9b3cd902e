//! Queues of AMQP: messages expire singly, and what comes back is first.

use std::{
    ops::{Deref, DerefMut},
    sync::Arc,
};

use bruit_policy::{bounds::Then, standing::Ruling};
use bruit_wire::{amqp::EXPIRATION, relay::GiveBack};
use parking_lot::Mutex;
use proptest::prelude::*;

use super::*;
use crate::{
    dead_letters::{Cause, DeadLetters},
    queue::{
        bounds::Lowest,
        expiry::{Ages, Expiry},
    },
};

/// The time and the ruling of a node, and how often it was asked for the time.
#[derive(Debug, Clone, Default)]
struct Node(Arc<Mutex<(u64, Ruling, u64)>>);

impl Ages for Node {
    fn lowest(&self, age: u64) -> Lowest {
        let (now, _, asked) = &mut *self.0.lock();
        *asked += 1;
        Lowest { stamp: now.saturating_sub(age), due: now.saturating_sub(age) }
    }

    fn ruling(&self, _: Then) -> Ruling {
        self.0.lock().1
    }
}

struct Amqp {
    bench: Bench,
    node: Node,
}

impl Deref for Amqp {
    type Target = Bench;

    fn deref(&self) -> &Bench {
        &self.bench
    }
}

impl DerefMut for Amqp {
    fn deref_mut(&mut self) -> &mut Bench {
        &mut self.bench
    }
}

/// The policies under which a take has other steps.
const POLICIES: [Option<(&str, &str)>; 3] =
    [None, Some(("priority", "by upto:|")), Some(("only", "header:other=yes"))];
const START: u64 = 10_000;

impl Amqp {
    fn new(policy: Option<(&str, &str)>, then: Then) -> Self {
        let (mut bench, node) = (Bench::new(None), Node::default());
        bench.queue.serve_amqp(Expiry::new(Box::new(node.clone()), 0));
        bench.queue.follow_expiry(then);
        let policy =
            policy.map(|(key, value)| Policy { pattern: "t/*".into(), key: key.into(), value: value.into() });
        policy.iter().for_each(|policy| policy.check().unwrap());
        let policies = Policies::new(policy.into_iter());
        bench.queue.follow_sort(policies.sort("t", "c"));
        bench.queue.follow(Rules::of(&policies, &TopicKey::parse("t").unwrap(), "c"));
        let mut amqp = Self { bench, node };
        amqp.set_time(START);
        amqp
    }

    fn set_time(&mut self, now: u64) {
        (self.bench.now, self.node.0.lock().0) = (now, now);
    }

    /// Publish one record with a priority, and a message for each time to live.
    fn send(&mut self, priority: u8, lives: &[Option<&str>]) {
        let span = Span { first: self.tail.end(), count: lives.len() as u32 };
        let (mut frames, body) = (BytesMut::new(), format!("{priority}|"));
        for (life, sequence) in lives.iter().zip(span.first..) {
            let mut block = nsq::HeaderBlock::default();
            block.add_unchecked("other", b"yes");
            life.iter().for_each(|life| block.add_unchecked(EXPIRATION, life.as_bytes()));
            let content = nsq::Content { headers: block.headers(), body: body.as_bytes() };
            let stamp = self.now as i64 * 1_000_000;
            nsq::put_message_with_headers(&mut frames, stamp, 1, MessageId::new(7, sequence), content);
        }
        self.store(span, frames, 0);
        self.tail.advance();
    }

    /// Look at the heads as a channel does, and return whether the policy has to take one.
    fn look(&mut self) -> bool {
        let bench = &mut self.bench;
        loop {
            if let Err(Stop::Cold(run, reader)) = bench.queue.sort(bench.now, &bench.tail) {
                bench.read_back(&run, reader);
                continue;
            }
            let looked = bench.queue.look_at_heads(bench.now, &bench.tail);
            match looked.cold {
                Some((run, reader)) => bench.read_back(&run, reader),
                None if looked.has_expired => {}
                None => return looked.too_old.is_some(),
            }
        }
    }

    fn give_back(&mut self, number: u64, how: Option<GiveBack>) {
        let Bench { queue, tail, .. } = &mut self.bench;
        match how {
            Some(how) => queue.return_unanswered(Moment::default(), number, CLIENT, how, tail).unwrap(),
            None => queue.requeue(Moment::default(), number, CLIENT, 0, tail).unwrap(),
        }
    }

    fn waiting(&self) -> u64 {
        self.queue.waiting(&self.tail)
    }
}

#[test]
fn an_expired_message_is_not_delivered_from_anywhere_in_a_record() {
    for (policy, then) in POLICIES.into_iter().flat_map(|it| [(it, Then::Drop), (it, Then::Dead)]) {
        let mut amqp = Amqp::new(policy, then);
        amqp.send(0, &[Some("100"), Some("101"), Some("100"), Some("100"), None, Some("100")]);
        amqp.set_time(START + 101);
        amqp.evict();
        assert_eq!(amqp.work_off(10, false), [2, 5], "{policy:?}");

        let dead = DeadLetters::from([(Cause::Expired, [(1, 2), (3, 5), (6, 7)].into_iter().collect())]);
        let expected = if then == Then::Dead { (dead, 0) } else { (DeadLetters::new(), 4) };
        assert_eq!((amqp.queue.failed.by_cause(), amqp.queue.expired_count), expected);
        let finished: u64 = amqp.queue.take_pending().finished.iter().map(|it| u64::from(it.count)).sum();
        assert_eq!((finished, amqp.waiting()), (2 + expected.1, 0));
    }
}

#[test]
fn what_expires_in_flight_does_not_come_again() {
    for policy in POLICIES {
        let mut amqp = Amqp::new(policy, Then::Drop);
        amqp.send(0, &[Some("100"), None, Some("100"), None]);
        assert_eq!(amqp.take(4, false), [1, 2, 3, 4]);
        amqp.set_time(START + 101);
        (1..=4).for_each(|number| amqp.give_back(number, None));
        assert_eq!((amqp.work_off(10, false), amqp.queue.expired_count), (vec![2, 4], 2), "{policy:?}");
    }
}

#[test]
fn garbage_is_no_time_to_live_and_zero_is_a_second() {
    let mut amqp = Amqp::new(None, Then::Drop);
    let garbage = ["", "soon", "-1", "+1", "1.5", " 1", "99999999999999999999", "18446744073709551615"];
    amqp.send(0, &garbage.map(Some));
    amqp.send(0, &[Some("0"); 2]);
    amqp.set_time(START + 1000);
    assert_eq!(amqp.take(9, false).len(), 9);
    amqp.set_time(START + 1001);
    assert_eq!((amqp.take(1, false), amqp.queue.expired_count), (vec![], 1));
}

#[test]
fn other_channels_ignore_the_header() {
    let mut amqp = Amqp::new(None, Then::Drop);
    amqp.bench = Bench::new(None);
    amqp.send(0, &[Some("1")]);
    amqp.set_time(START);
    amqp.look();
    assert_eq!((amqp.queue.next_deadline(), amqp.take(1, false)), (None, vec![1]));
}

#[test]
fn messages_without_the_header_cost_no_clock_and_no_timer() {
    let mut amqp = Amqp::new(None, Then::Drop);
    amqp.send(0, &[None; 10]);
    amqp.look();
    assert_eq!(amqp.queue.next_deadline(), None);
    assert_eq!((amqp.work_off(3, false).len(), amqp.node.0.lock().2), (10, 0));
}

#[test]
fn the_head_expires_without_a_consumer_at_its_time_and_not_before() {
    for policy in POLICIES {
        let mut amqp = Amqp::new(policy, Then::Drop);
        amqp.send(0, &[Some("100")]);
        amqp.send(0, &[Some("500"), Some("100"), None, Some("100")]);
        amqp.evict();
        for (now, waiting, next) in
            [(0, 5, Some(101)), (100, 5, Some(101)), (101, 4, Some(501)), (501, 2, None)]
        {
            amqp.set_time(START + now);
            amqp.look();
            assert_eq!((amqp.waiting(), amqp.queue.next_deadline()), (waiting, next.map(|it| START + it)));
        }
    }
}

#[test]
fn under_priority_the_most_urgent_message_is_a_head_too() {
    let mut amqp = Amqp::new(POLICIES[1], Then::Drop);
    amqp.send(1, &[None]);
    amqp.send(9, &[Some("100")]);
    amqp.set_time(START + 101);
    amqp.look();
    assert_eq!((amqp.waiting(), amqp.take(9, false)), (1, vec![1]));
}

#[test]
fn the_lower_of_the_header_and_the_policy_sets_the_next_look() {
    for (life, is_by_policy) in [("100", false), ("900", true)] {
        let mut amqp = Amqp::new(None, Then::Drop);
        amqp.queue.bounds.expire = Some((if is_by_policy { 100 } else { 900 }, Then::Drop));
        amqp.send(0, &[Some(life)]);
        assert_eq!((amqp.look(), amqp.queue.next_deadline()), (false, Some(START + 101)));
        amqp.set_time(START + 101);
        assert_eq!((amqp.look(), amqp.waiting()), (is_by_policy, u64::from(is_by_policy)));
    }
}

#[test]
fn a_node_in_doubt_expires_nothing() {
    let mut amqp = Amqp::new(None, Then::Drop);
    amqp.send(0, &[Some("100"), None]);
    amqp.set_time(START + 101);
    amqp.node.0.lock().1 = Ruling::Wait;
    amqp.look();
    let want = Want { client: CLIENT, messages: 9, bytes: usize::MAX, ..Want::default() };
    let Bench { queue, tail, now, .. } = &mut amqp.bench;
    assert_eq!(queue.take(*now, tail, want, &mut Output::new()).stop, Stop::Overdue);
    assert!(queue.next_deadline().is_some(), "its consumers are woken");

    amqp.node.0.lock().1 = Ruling::Spare;
    assert_eq!(amqp.take(9, false), [1, 2]);
}

#[test]
fn a_long_line_of_expired_messages_leaves_others_their_turn() {
    let mut amqp = Amqp::new(None, Then::Drop);
    (0..10).for_each(|_| amqp.send(0, &[Some("1"); 1000]));
    amqp.send(0, &[None]);
    amqp.set_time(START + 2);
    let Bench { queue, tail, now, .. } = &mut amqp.bench;
    queue.look_at_heads(*now, tail);
    assert_eq!((queue.expired_count, queue.next_deadline()), (5000, Some(*now + 1)));
    assert_eq!(amqp.take(9, false), [10_001]);
}

#[test]
fn a_retry_is_not_kept_for_another_consumer() {
    let mut amqp = Amqp::new(None, Then::Drop);
    amqp.send(0, &[None]);
    amqp.take(1, false);
    let Bench { queue, tail, now, .. } = &mut amqp.bench;
    queue.requeue(Moment { node: *now, wall: *now }, 1, CLIENT, 5, tail).unwrap();
    queue.note_failure(1, CLIENT);
    amqp.pass_to(START + 6);
    assert_eq!(amqp.take(1, false), [1]);
}

proptest! {
    #[test]
    fn what_comes_back_is_first_in_the_order_of_its_numbers(
        policy in prop::sample::select(&POLICIES[..]),
        back in Just(Vec::from_iter(1..=8_u64)).prop_shuffle(),
        ways in prop::collection::vec(prop::option::of(prop::sample::select(&[GiveBack::Unseen, GiveBack::Lost, GiveBack::TimedOut][..])), 8),
        (batch, is_cold) in (1..5_u64, any::<bool>()),
    ) {
        let mut amqp = Amqp::new(policy, Then::Drop);
        amqp.send(3, &[None; 8]);
        prop_assert_eq!(amqp.take(8, false).len(), 8);
        if is_cold {
            amqp.evict();
        }
        amqp.send(3, &[None; 30]);
        for (number, how) in back.into_iter().zip(ways) {
            amqp.look();
            amqp.give_back(number, how);
        }
        prop_assert_eq!(amqp.work_off(batch, false), Vec::from_iter(1..=38));
    }
}

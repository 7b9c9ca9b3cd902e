//! Many messages wait behind one key.

use std::iter::repeat_n;

use bruit_policy::bounds::Then;

use super::{BY_KEY, Bench, CLIENT};
use crate::{
    dead_letters::Cause,
    queue::{Moment, bounds::Lowest, key_order::BEHIND_MAX},
};

/// A channel in which the message 1 is in flight, and so many others of its key wait behind it.
fn hot(waiting: usize) -> Bench {
    let mut bench = Bench::new(BY_KEY);
    bench.publish(repeat_n("hot", 1 + waiting), 0);
    assert_eq!(bench.take(10, false), [1]);
    assert!(bench.take(10, false).is_empty());
    bench
}

#[test]
fn they_hold_up_no_other_key_and_leave_the_room_for_delays() {
    let mut bench = hot(100_000);
    bench.publish(["quiet"], 0);
    assert_eq!(bench.take(10, false), [100_002]);
    assert_eq!(bench.queue.set_aside(), 0);
    assert_eq!(bench.queue.requeue(Moment { node: 5, wall: 5 }, 1, CLIENT, 100, &bench.tail), Ok(()));
}

#[test]
fn deferred_publishes_cannot_pile_up_behind_a_key_without_a_limit() {
    let mut bench = hot(BEHIND_MAX);
    bench.publish_deferred(&["hot"; 3], 100, 100);
    bench.pass_to(100);
    assert!(bench.take(10, false).is_empty());
    assert_eq!(bench.queue.set_aside(), 3);
}

#[test]
fn the_oldest_of_them_leave_if_they_are_too_many_or_too_old() {
    let mut bench = hot(100);
    bench.publish(["quiet"], 0);
    let Bench { queue, tail, .. } = &mut bench;
    assert_eq!(queue.remove_ranges(&queue.too_many(91, tail), Cause::TooMany, Then::Drop, tail), 10);
    assert_eq!(queue.next_in_line(tail), Some(12));

    queue.lowest = Lowest { stamp: 1, due: 1 };
    assert_eq!(queue.remove_ranges(&queue.too_old(&(1..100), tail), Cause::Expired, Then::Drop, tail), 88);
    queue.lowest = Lowest::default();
    bench.finish(&[1]);
    assert_eq!(bench.work_off(10, false), [100, 102, 101]);
}

#[test]
fn a_single_sequence_leaves_its_messages_in_line() {
    let mut bench = Bench::new(Some("all"));
    bench.publish(0..1_000, 0);
    assert_eq!(bench.take(10, false), [1]);
    assert_eq!((bench.queue.parked.len(), bench.queue.depth(&bench.tail)), (0, 999));
    bench.finish(&[1]);
    assert!(bench.queue.take_wakeup());
    assert_eq!(bench.take(3, true), [2, 3, 4]);
}

#[test]
fn a_deferred_message_does_not_overtake_in_a_single_sequence() {
    let mut bench = Bench::new(Some("all"));
    bench.publish(0..3, 0);
    bench.publish_deferred(&["later"], 100, 100);
    assert_eq!(bench.take(10, false), [1]);
    bench.pass_to(100);
    assert!(bench.take(10, false).is_empty());
    bench.finish(&[1]);
    assert_eq!(bench.work_off(10, false), [2, 3, 4]);
}

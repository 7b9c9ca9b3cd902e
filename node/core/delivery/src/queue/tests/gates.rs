//! Messages wait for older ones of their keys at an earlier home.

use bruit_policy::{Clearance, Gate, Order};

use super::{BY_KEY, Bench};
use crate::queue::key_order::BEHIND_MAX;

const CLOSED: Gate = Gate { open: 1, replay: None };

impl Bench {
    /// Publish messages of the second term, for which the gate is closed.
    fn publish_gated<K: ToString>(&mut self, keys: impl IntoIterator<Item = K>) {
        self.term = 2;
        self.queue.follow_gate(Some(CLOSED));
        self.publish(keys, 0);
    }

    /// Say that only these keys have messages of the first term.
    fn clear_all_but(&mut self, keys: &[&str]) {
        let order = Order::parse(self.order.unwrap()).unwrap();
        let listed = keys.iter().map(|key| (order.key_hash(format!("{key}|").as_bytes()).unwrap(), 1));
        self.queue.set_clearance(&order, None, Clearance::except(2, listed).into());
    }
}

#[test]
fn each_key_goes_on_by_itself_and_what_is_held_counts_as_waiting() {
    let mut bench = Bench::new(BY_KEY);
    bench.publish_gated(["a", "b", "a", "c", "b"]);
    assert!(bench.take(10, false).is_empty());
    assert_eq!((bench.queue.depth(&bench.tail), bench.queue.deferred_count()), (5, 0));

    bench.clear_all_but(&["a", "b"]);
    assert_eq!(bench.work_off(10, false), [4]);
    bench.restart();
    bench.queue.follow_gate(Some(CLOSED));
    bench.clear_all_but(&["a"]);
    assert_eq!(bench.work_off(10, false), [2, 5]);
    assert!(bench.queue.is_gated() && !bench.queue.has_more(&bench.tail));

    bench.queue.follow_gate(None);
    assert!(!bench.queue.is_gated() && bench.queue.take_wakeup());
    assert_eq!(bench.work_off(10, false), [1, 3]);
}

#[test]
fn a_batch_of_one_key_ends_with_its_term() {
    let mut bench = Bench::new(BY_KEY);
    bench.publish(["a", "a"], 0);
    bench.publish_gated(["a", "b", "a"]);
    bench.clear_all_but(&["a"]);
    assert_eq!(bench.work_off(10, true), [1, 2, 4]);
    bench.clear_all_but(&[]);
    assert_eq!(bench.take(10, true), [3, 5]);
}

#[test]
fn an_older_message_passes_the_one_that_waits_for_it() {
    for order in [BY_KEY, Some("all")] {
        let mut bench = Bench::new(order);
        bench.publish_deferred(&["a"], 100, 100);
        bench.publish_gated(["a", "a"]);
        assert!(bench.take(10, false).is_empty());
        bench.pass_to(100);
        assert_eq!(bench.work_off(10, false), [1]);
        bench.clear_all_but(&[]);
        assert_eq!(bench.work_off(10, false), [2, 3]);
    }
}

#[test]
fn a_replay_voids_what_was_found_out_before_it() {
    let mut bench = Bench::new(BY_KEY);
    bench.publish_gated(["a"]);
    bench.clear_all_but(&[]);
    bench.queue.follow_gate(Some(Gate { replay: Some(7), ..CLOSED }));
    bench.clear_all_but(&[]);
    assert!(bench.take(10, false).is_empty());
}

#[test]
fn an_older_replay_passes_a_later_one_that_was_queued_first() {
    let mut bench = Bench::new(Some("all"));
    bench.publish(["a"], 0);
    bench.term = 2;
    bench.publish(["a", "a"], 0);
    assert_eq!(bench.work_off(10, false), [1, 2, 3]);

    bench.queue.follow_gate(Some(CLOSED));
    bench.queue.redeliver_at(&[(2, 4, 5, None), (1, 2, 5, None)]);
    assert!(bench.take(10, false).is_empty());
    bench.queue.put_oldest_first();
    assert_eq!(bench.work_off(10, false), [1]);
}

#[test]
fn no_more_are_held_than_may_wait_behind_their_keys() {
    let mut bench = Bench::new(BY_KEY);
    bench.publish_gated(0..BEHIND_MAX + 10);
    assert!(bench.take(10, false).is_empty());
    assert_eq!((bench.queue.held_entries(), bench.queue.set_aside()), (BEHIND_MAX, 0));

    bench.queue.empty(&bench.tail);
    assert_eq!((bench.queue.is_gated(), bench.queue.depth(&bench.tail)), (false, 0));
}

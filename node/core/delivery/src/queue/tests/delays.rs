//! Messages of one key that are published with the same delay come in the order of their numbers.

use bruit_journal::ranges::RangeSet;

use super::{BY_KEY, Bench};
use crate::queue::ranges::Pace;

#[test]
fn batches_and_single_messages_keep_their_order_whenever_the_restart_is() {
    for restart in [50, 103, 200] {
        let mut bench = Bench::new(BY_KEY);
        for due in (100..108).step_by(2) {
            bench.publish_deferred(&["k", "k"], due, due);
            bench.publish_deferred(&["k"], due + 1, due + 1);
        }
        bench.pass_to(restart);
        bench.restart();
        bench.pass_to(200);
        assert_eq!(bench.work_off(1, false), Vec::from_iter(1..=12), "restart at {restart}");
    }
}

#[test]
fn the_rounding_of_two_clocks_swaps_no_messages() {
    let mut bench = Bench::new(BY_KEY);
    bench.publish_deferred(&["k"], 100, 101);
    bench.publish_deferred(&["k"], 100, 100);
    bench.publish_deferred(&["shorter delay"], 50, 50);
    bench.pass_to(100);
    assert_eq!(bench.work_off(1, false), [3]);
    bench.pass_to(101);
    assert_eq!(bench.work_off(1, false), [1, 2]);
}

#[test]
fn a_message_that_came_back_from_another_node_keeps_its_place() {
    let mut bench = Bench::new(BY_KEY);
    let lost = bench.commit(&["k", "k"], 0, 100);
    bench.tail.advance();
    bench.publish_deferred(&["k"], 101, 101);
    bench.queue.restore(&lost, &RangeSet::default(), Some(100));
    bench.pass_to(200);
    assert_eq!(bench.work_off(1, false), [1, 2, 3]);
}

#[test]
fn a_paced_replay_keeps_its_order_over_a_restart_and_takes_no_entry_per_message() {
    let mut bench = Bench::new(BY_KEY);
    bench.commit(&["k"; 201], 0, 0);
    bench.tail.advance();
    let all = bench.work_off(1, false);
    let ranges = bench.queue.redeliverable(&RangeSet::from_iter([(1, 202)]), &bench.tail);
    bench.queue.redeliver(&ranges, Pace { now: 5, since: 5, at_once: 100, step: 1_000 });

    bench.restart();
    assert_eq!((bench.queue.deferred_count(), bench.queue.deferred.len()), (101, 0));
    bench.pass_to(3_000);
    assert_eq!(bench.work_off(1, false), all);
}

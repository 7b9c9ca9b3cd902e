//! A batch of whole keys is filled from one key first.

use std::collections::{BTreeMap, BTreeSet};

use bruit_journal::ranges::RangeSet;
use proptest::prelude::*;

use super::{BY_KEY, Bench, CLIENT};

/// A channel with `count` messages of `size` bytes, whose keys take turns.
fn by_turns(keys: u64, count: u64, size: usize) -> Bench {
    let mut bench = Bench::new(BY_KEY);
    bench.publish((0..count).map(|number| number % keys), size);
    bench
}

#[test]
fn a_key_is_used_up_before_the_next_oldest_begins() {
    let mut bench = by_turns(4, 12, 0);
    assert_eq!(bench.take(3, true), [1, 5, 9]);
    assert_eq!(bench.take(5, true), [2, 6, 10, 3, 7]);
    assert_eq!(bench.take(5, false), [4], "other consumers get what was postponed too");
    assert_eq!((bench.queue.depth(&bench.tail), bench.queue.deferred_count()), (3, 0));
}

#[test]
fn so_it_is_with_batches_that_came_back_and_after_a_restart() {
    let mut bench = by_turns(3, 9, 0);
    let batches = [[1, 4, 7], [2, 5, 8], [3, 6, 9]];
    let expect_batches = |bench: &mut Bench| assert_eq!(batches.map(|_| bench.take(3, true)), batches);
    expect_batches(&mut bench);
    bench.queue.release(CLIENT, &bench.tail);
    expect_batches(&mut bench);
    bench.restart();
    expect_batches(&mut bench);
}

#[test]
fn the_look_ahead_is_bounded_and_does_not_grow_from_take_to_take() {
    let mut bench = by_turns(5_000, 5_000, 0);
    for first in (1..1_000).step_by(10) {
        assert_eq!(bench.take(10, true), Vec::from_iter(first..first + 10));
        assert!(bench.queue.parked.len() <= 1_024);
    }
}

#[test]
fn looking_ahead_cuts_no_batch_short() {
    for (keys, size, is_on_disk) in [(30, 100_000, false), (3_000, 1_000, true), (7, 1_000, true)] {
        let count = if is_on_disk { 3_000 } else { 30 };
        let mut bench = by_turns(keys, count, size);
        if is_on_disk {
            bench.evict();
        }
        for _ in 0..count / 10 {
            let batch = bench.take(10, true);
            assert_eq!(batch.len(), 10, "{keys} keys");
            bench.finish(&batch);
        }
    }
}

#[derive(Debug, Clone)]
enum Step {
    Publish(Vec<u64>),
    Take {
        messages: u64,
        whole_keys: bool,
    },
    /// Finish the oldest message in flight, so many times.
    Finish(usize),
    Skip {
        back: u64,
    },
    Release,
    Evict,
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => prop::collection::vec(0_u64..6, 1..12).prop_map(Step::Publish),
        5 => (1_u64..8, prop::bool::weighted(0.8)).prop_map(|(messages, whole_keys)| Step::Take { messages, whole_keys }),
        3 => (1_usize..8).prop_map(Step::Finish),
        1 => (1_u64..20).prop_map(|back| Step::Skip { back }),
        1 => Just(Step::Release),
        1 => Just(Step::Evict),
        1 => Just(Step::Restart),
    ]
}

/// The channel as its consumers know it.
#[derive(Default)]
struct Model {
    /// The key of each unfinished message.
    keys: BTreeMap<u64, u64>,
    in_flight: BTreeSet<u64>,
}

impl Model {
    /// Whether a message may be added to a `batch`.
    fn is_free(&self, number: u64, batch: &[u64]) -> bool {
        let mut earlier = self.keys.range(..number).filter(|(_, key)| **key == self.keys[&number]);
        !self.in_flight.contains(&number) && earlier.all(|(other, _)| batch.contains(other))
    }

    fn take(&mut self, bench: &mut Bench, messages: u64, whole_keys: bool) {
        let batch = bench.take(messages, whole_keys);
        for (at, &number) in batch.iter().enumerate() {
            let before = if whole_keys { &batch[..at] } else { &[] };
            assert!(self.is_free(number, before), "{number} came too early in {batch:?}");
            self.in_flight.insert(number);
        }
        // Only the disk may cut a batch short.
        if batch.is_empty() || ((batch.len() as u64) < messages && bench.read == 0) {
            let batch = if whole_keys { batch.as_slice() } else { &[] };
            assert_eq!(self.keys.keys().find(|number| self.is_free(**number, batch)), None, "{batch:?}");
        }
    }

    fn apply(&mut self, bench: &mut Bench, step: Step) {
        match step {
            Step::Publish(keys) => {
                self.keys.extend((bench.tail.end()..).zip(keys.iter().copied()));
                bench.publish(keys, 0);
            }
            Step::Take { messages, whole_keys } => self.take(bench, messages, whole_keys),
            Step::Finish(count) => {
                for number in std::iter::from_fn(|| self.in_flight.pop_first()).take(count) {
                    bench.finish(&[number]);
                    self.keys.remove(&number);
                }
            }
            Step::Skip { back } => {
                let number = bench.tail.end().saturating_sub(back);
                bench.queue.finish_ranges(&RangeSet::from_iter([(number, number + 1)]), None, &bench.tail);
                self.keys.remove(&number);
                self.in_flight.remove(&number);
            }
            Step::Release => {
                bench.queue.release(CLIENT, &bench.tail);
                self.in_flight.clear();
            }
            Step::Evict => bench.evict(),
            Step::Restart => {
                bench.restart();
                self.in_flight.clear();
            }
        }
    }
}

proptest! {
    #[test]
    fn batches_keep_the_order_of_each_key_and_leave_nothing_behind(steps in prop::collection::vec(step(), 1..60)) {
        let (mut bench, mut model) = (Bench::new(BY_KEY), Model::default());
        for step in steps {
            model.apply(&mut bench, step);
            let waiting = (model.keys.len() - model.in_flight.len()) as u64;
            assert_eq!((bench.queue.depth(&bench.tail), bench.queue.deferred_count()), (waiting, 0));
        }
    }
}

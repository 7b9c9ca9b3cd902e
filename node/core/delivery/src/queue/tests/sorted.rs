//! Channels with the policy `priority` or `fair`.

use std::collections::BTreeSet;

use bruit_journal::ranges::RangeSet;
use bruit_wire::relay::GiveBack;
use proptest::prelude::*;

use super::*;

impl Bench {
    pub(super) fn sort_by(&mut self, key: Option<&str>) {
        let policy = |key: &str| Policy { pattern: "t/*".into(), key: key.into(), value: "by upto:|".into() };
        self.queue.follow_sort(Policies::new(key.map(policy).into_iter()).sort("t", "c"));
    }

    fn requeue(&mut self, number: u64) {
        let now = Moment { node: self.now, wall: self.now };
        self.queue.requeue(now, number, CLIENT, 0, &self.tail).expect("it is in flight");
    }
}

#[test]
fn a_backlog_on_disk_is_sorted_as_one_range_and_read_about_twice() {
    let mut bench = Bench::new(None);
    bench.publish((0..50_000).map(|number| number % 2).chain([7]), 200);
    bench.evict();
    bench.sort_by(Some("priority"));
    assert_eq!((bench.take(1, false), bench.queue.requeued.len()), (vec![50_001], 1));

    bench.finish(&[50_001]);
    let expected = (1..=25_000).map(|half| 2 * half).chain((0..25_000).map(|half| 2 * half + 1));
    assert!(bench.work_off(100, false).into_iter().eq(expected));
    assert!(bench.read <= 3 * u64::from(bench.written), "once to sort, and once for each priority");
}

#[test]
fn a_message_that_comes_back_unseen_does_not_wait_for_the_backlog() {
    let mut bench = Bench::new(None);
    bench.sort_by(Some("priority"));
    bench.publish([5; 1000], 10);
    assert_eq!(bench.take(1, false), [1]);
    bench.queue.return_unanswered(Moment::default(), 1, CLIENT, GiveBack::Unseen, &bench.tail).unwrap();
    assert_eq!(bench.take(1, false), [1]);
}

#[test]
fn keys_take_turns_and_a_restart_changes_nothing() {
    let mut bench = Bench::new(None);
    bench.sort_by(Some("fair"));
    bench.publish(["a"; 1000].into_iter().chain(["b", "c", "b"]), 10);
    let first = bench.take(2, false);
    assert_eq!(first, [1, 1001]);
    bench.finish(&first);

    bench.restart();
    bench.sort_by(Some("fair"));
    let rest = bench.work_off(1, false);
    assert_eq!((BTreeSet::from_iter(&rest[..3]), rest.len()), ([2, 1002, 1003].iter().collect(), 1001));
}

#[test]
fn a_retry_passes_the_backlog_of_its_priority_and_no_higher_one() {
    let mut bench = Bench::new(None);
    bench.sort_by(Some("priority"));
    bench.publish([1; 100], 10);
    assert_eq!(bench.take(1, false), [1]);
    bench.publish([2; 3], 10);
    bench.requeue(1);
    assert_eq!(bench.take(6, false), [101, 102, 103, 1, 2, 3]);
}

#[test]
fn a_message_that_was_finished_elsewhere_lends_its_priority_to_no_other() {
    let mut bench = Bench::new(None);
    bench.sort_by(Some("priority"));
    bench.publish([1, 5, 8, 9], 10);
    assert_eq!(bench.take(1, false), [4]);
    bench.queue.finish_ranges(&RangeSet::from_iter([(2, 3)]), None, &bench.tail);
    assert_eq!(bench.take(1, false), [3]);
    assert_eq!(bench.queue.priority(), 1.0_f64.to_bits().cast_signed());
}

#[test]
fn a_channel_that_is_too_scattered_delivers_old_messages_until_it_is_less_so() {
    let mut bench = Bench::new(None);
    bench.sort_by(Some("priority"));
    bench.publish((0..250_000).map(|number| number % 2), 2);
    let (mut came, mut most) = (0, 0);
    while came < 250_000 {
        let batch = bench.take(1000, false);
        bench.finish(&batch);
        (came, most) = (came + batch.len(), most.max(bench.queue.requeued.len()));
    }
    assert!((99_000..=100_001).contains(&most), "{most}");
    assert!(!bench.queue.is_beyond_sorting());
}

#[derive(Debug, Clone)]
enum Step {
    Publish(Vec<u8>),
    Take(u64),
    Requeue,
    Finish,
    Skip(u64, u64),
    Restart,
    Sort(Option<&'static str>),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => prop::collection::vec(0_u8..4, 1..20).prop_map(Step::Publish),
        6 => (1_u64..6).prop_map(Step::Take),
        2 => Just(Step::Requeue),
        3 => Just(Step::Finish),
        1 => (0_u64..60, 1_u64..9).prop_map(|(first, len)| Step::Skip(first, first + len)),
        1 => Just(Step::Restart),
        1 => prop::sample::select(vec![None, Some("fair"), Some("priority")]).prop_map(Step::Sort),
    ]
}

proptest! {
    #[test]
    fn every_message_comes_once_and_none_passes_a_higher_priority(steps in prop::collection::vec(step(), 0..80)) {
        let (mut bench, mut sort) = (Bench::new(None), Some("priority"));
        let (mut waiting, mut in_flight) = (BTreeMap::new(), BTreeMap::new());
        bench.sort_by(sort);
        for step in steps {
            match step {
                Step::Publish(priorities) => {
                    waiting.extend((bench.tail.end()..).zip(priorities.clone()));
                    bench.publish(priorities, 4);
                }
                Step::Take(count) => {
                    for number in bench.take(count, false) {
                        let priority = waiting.remove(&number).expect("it waits");
                        prop_assert!(sort != Some("priority") || waiting.values().all(|other| *other <= priority));
                        in_flight.insert(number, priority);
                    }
                }
                Step::Requeue => waiting.extend(in_flight.pop_first().inspect(|(number, _)| bench.requeue(*number))),
                Step::Finish => bench.finish(&Vec::from_iter(in_flight.pop_last().map(|(number, _)| number))),
                Step::Skip(first, end) => {
                    bench.queue.finish_ranges(&RangeSet::from_iter([(first, end)]), None, &bench.tail);
                    [&mut waiting, &mut in_flight].into_iter().for_each(|all| all.retain(|number, _| !(first..end).contains(number)));
                }
                Step::Restart => {
                    waiting.append(&mut in_flight);
                    bench.restart();
                }
                Step::Sort(other) => sort = other,
            }
            bench.sort_by(sort);
            prop_assert_eq!(bench.queue.depth(&bench.tail), waiting.len() as u64);
        }
        let mut rest = bench.work_off(7, false);
        rest.sort_unstable();
        prop_assert_eq!(rest, Vec::from_iter(waiting.into_keys()));
    }
}

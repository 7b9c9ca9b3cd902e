//! A backlog on disk is read about once, in whatever order its messages are wanted.

use bruit_journal::{Span, ranges::RangeSet, store::ReadBack};

use super::{BY_KEY, Bench, CLIENT};
use crate::queue::{
    Output, Reader,
    delivery::{Stop, Want},
    ranges::Pace,
};

const MIB: usize = 1 << 20;

impl Bench {
    /// Check that the journal was read no more than so many `times`, and that nothing of it is left in memory.
    #[track_caller]
    fn expect_readings(&self, times: u64) {
        assert!(self.read <= times * u64::from(self.written), "read {} of {} bytes", self.read, self.written);
        assert!(self.queue.cache.is_empty() && self.tail.read_cache.bytes() == 0);
    }

    fn skip(&mut self, numbers: impl Iterator<Item = u64>) {
        self.queue.finish_ranges(&numbers.map(|number| (number, number + 1)).collect(), None, &self.tail);
    }
}

/// A channel with 4 MiB on disk, of which every other message was skipped.
fn scattered() -> Bench {
    let mut bench = Bench::new(None);
    bench.publish(0..4_000, 1_000);
    bench.evict();
    bench.skip((2..=4_000).step_by(2));
    bench
}

#[test]
fn what_a_skip_left_is_read_once_even_if_more_is_skipped_meanwhile() {
    let mut bench = scattered();
    let first = bench.take(10, false);
    bench.finish(&first);
    bench.skip([21].into_iter());
    assert_eq!(bench.work_off(10, false), Vec::from_iter((23..4_000).step_by(2)));
    bench.expect_readings(1);
}

#[test]
fn the_run_of_the_next_ranges_is_read_ahead() {
    let mut bench = scattered();
    bench.take(1, false);
    for _ in 1..2_000 {
        let want =
            Want { client: CLIENT, messages: 1, bytes: 1, timeout: 60_000, sample: None, whole_keys: false };
        let taken = bench.queue.take(bench.now, &bench.tail, want, &mut Output::new());
        assert_eq!(taken.stop, Stop::Full);
        taken.prefetch.iter().for_each(|(run, _)| bench.read_back(run, Reader::Redeliveries));
    }
}

#[test]
fn nothing_is_kept_once_the_rest_is_skipped() {
    let mut bench = scattered();
    bench.take(1, false);
    assert!(!bench.queue.cache.is_empty());
    bench.skip(1..4_000);
    assert!(bench.queue.cache.is_empty());
}

#[test]
fn a_paced_replay_is_read_once() {
    let mut bench = Bench::new(None);
    bench.publish(0..2_000, 2_000);
    bench.work_off(100, false);
    bench.evict();

    let ranges = bench.queue.redeliverable(&RangeSet::from_iter([(1, 2_001)]), &bench.tail);
    bench.queue.redeliver(&ranges, Pace { now: 5, since: 5, at_once: 100, step: 1_000 });
    for second in 0..20 {
        bench.pass_to(5 + second * 1_000);
        assert_eq!(bench.work_off(100, false).len(), 100);
        assert!(bench.tail.read_cache.bytes() <= 4 * MIB);
    }
    bench.expect_readings(1);
}

/// Work off `each` messages of so many `keys`, which have each their own part of the log.
fn keys_far_apart(keys: u64, each: u64) -> Bench {
    let mut bench = Bench::new(BY_KEY);
    bench.publish((0..keys * each).map(|number| number / each), 4_000);
    let mut batch = bench.take(u64::MAX, false);
    while bench.queue.cursor.next < bench.tail.mark() {
        batch.extend(bench.take(u64::MAX, false));
    }
    bench.evict();

    let mut count = 0;
    while !batch.is_empty() {
        count += batch.len() as u64;
        bench.finish(&batch);
        batch =
            std::iter::repeat_with(|| bench.take(1, false)).map_while(|one| one.first().copied()).collect();
        assert!(bench.tail.read_cache.bytes() <= 4 * MIB);
    }
    assert_eq!(count, keys * each);
    bench
}

#[test]
fn the_backlog_of_one_key_or_of_a_few_is_read_once() {
    keys_far_apart(1, 3_000).expect_readings(1);
    // Two keys share the run in which they meet.
    keys_far_apart(5, 1_000).expect_readings(2);
}

#[test]
fn more_keys_than_runs_fit_do_not_cost_a_run_for_each_message() {
    // A run has 200 of these messages.
    keys_far_apart(20, 400).expect_readings(2);
}

/// A channel with `fair` and 14 MB on disk, and each message's tenant. The n-th of 200 tenants has a share of about 1/n.
fn unequal_tenants() -> (Bench, Vec<usize>) {
    let golden = |number: u32| (f64::from(number) * 0.618_033_988_75).fract();
    let tenants = Vec::from_iter((0..60_000).map(|number| 200_f64.powf(golden(number)) as usize));
    let mut bench = Bench::new(None);
    bench.publish(&tenants, 200);
    bench.evict();
    bench.sort_by(Some("fair"));
    (bench, tenants)
}

#[test]
fn unequal_tenants_keep_their_turns_and_cost_few_readings() {
    let (mut bench, tenants) = unequal_tenants();
    // For each tenant: its deliveries, and its last message.
    let (mut seen, mut round) = ([(0, 0); 200], 0);
    for came in 0..tenants.len() {
        let batch = bench.take(1, false);
        let (turns, last) = &mut seen[tenants[batch[0] as usize - 1]];
        assert!(*last < batch[0] && round <= *turns + 3, "turn {turns} in round {round}");
        (*turns, *last, round) = (*turns + 1, batch[0], round.max(*turns + 1));
        bench.finish(&batch);
        assert!(bench.tail.read_cache.bytes() <= 4 * MIB);
        assert!(came != 5_000 || bench.read < u64::from(bench.written) * 3 / 2, "sorting keeps the first");
    }
    assert!(bench.take(1, false).is_empty());
    bench.expect_readings(6);
}

#[test]
fn a_channel_that_reads_much_does_not_push_out_what_another_has_picked() {
    let reads = |has_neighbour| {
        let (mut bench, _) = unequal_tenants();
        let other = bench.tail.read_cache.clone();
        other.join();
        let records = Vec::from_iter(bench.disk.values().cloned());
        for some in records.chunks(10).cycle().take(150) {
            let batch = bench.take(200, false);
            bench.finish(&batch);
            if has_neighbour {
                let shifted = |it: &ReadBack| ReadBack {
                    span: Span { first: it.span.first + (1 << 30), ..it.span },
                    ..it.clone()
                };
                other.add(&Vec::from_iter(some.iter().map(shifted)));
            }
            assert!(other.bytes() <= 4 * MIB);
        }
        bench.read
    };
    let (alone, beside) = (reads(false), reads(true));
    assert!(beside < alone * 3 / 2, "{beside} bytes, and {alone} alone");
}

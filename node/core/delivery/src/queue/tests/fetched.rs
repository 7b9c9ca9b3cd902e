//! Messages that were fetched back from another node keep their places in an ordered channel.

use bruit_journal::{Run, ranges::RangeSet};

use super::{BY_KEY, Bench};
use crate::queue::fetched::FETCHED;

/// Eight messages of one key, of which 3, 4 and 7 have been fetched. The channel has yet to be shown any.
fn stored(order: Option<&'static str>) -> (Bench, [Run; 2]) {
    let mut bench = Bench::new(order);
    let runs = [(2, 0), (2, FETCHED), (2, 0), (1, FETCHED), (1, 0)];
    let runs = runs.map(|(count, due)| bench.commit(&vec!["k"; count], 0, due));
    (bench, [runs[1], runs[3]])
}

/// The same once the channel has them. The later ones have come back first.
fn restored(order: Option<&'static str>) -> Bench {
    let (mut bench, runs) = stored(order);
    bench.tail.advance();
    runs.iter().rev().for_each(|run| bench.queue.restore(run, &RangeSet::default(), None));
    bench
}

#[test]
fn they_come_between_their_neighbours_also_from_disk_and_after_a_restart() {
    let events: [fn(&mut Bench); 3] = [|_| {}, Bench::evict, Bench::restart];
    for (order, whole_keys) in [(BY_KEY, false), (BY_KEY, true), (Some("all"), false), (Some("all"), true)] {
        for event in events {
            let mut bench = restored(order);
            event(&mut bench);
            assert_eq!(bench.work_off(3, whole_keys), Vec::from_iter(1..=8), "{order:?}, {whole_keys}");
        }
    }
}

#[test]
fn they_wait_for_those_that_the_cursor_has_put_aside() {
    let mut bench = restored(BY_KEY);
    bench.queue.finish_ranges(&RangeSet::from_iter([(6, 7)]), None, &bench.tail);
    assert_eq!(bench.work_off(1, false), [1, 2, 3, 4, 5, 7, 8]);
}

#[test]
fn they_keep_their_places_through_a_pause_of_the_topic() {
    let (mut bench, _) = stored(BY_KEY);
    bench.tail.advance().iter().for_each(|record| bench.queue.defer(record, 0));
    bench.pass_to(10);
    assert_eq!(bench.work_off(1, false), Vec::from_iter(1..=8));
}

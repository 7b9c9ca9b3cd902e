//! A question about a few messages copies no others, however many a channel holds.

use bruit_journal::ranges::RangeSet;

use super::Bench;

#[test]
fn a_page_and_a_lookup_have_only_the_held_messages_that_they_ask_for() {
    let mut bench = Bench::new(None);
    bench.publish_deferred(&["later"; 1000], 5000, 5000);
    bench.publish(["now"; 1000], 10);
    assert_eq!(bench.take(1000, false).len(), 1000);
    let held = |first, end| bench.queue.held_within(&RangeSet::from_iter([(first, end)])).count();
    assert_eq!([held(0, u64::MAX), held(500, 501), held(1500, 1501)], [2000, 1, 1]);

    for from in [1, 400, 1700] {
        let end = bench.queue.page_end(from, 20).unwrap();
        assert_eq!(held(from, end), 20);
    }
    assert_eq!(bench.queue.page_end(1990, 20), None);
}

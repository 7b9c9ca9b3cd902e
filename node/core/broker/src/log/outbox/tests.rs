use super::{
    pace::{PATIENCE_MS, RECEIVING_MS, SILENT_MS, SLOW_MS},
    *,
};
use crate::WhenAlone;

fn outbox(synced: usize, when_alone: WhenAlone) -> Outbox {
    Outbox::new(
        ReplicationConfig { copies: 3, synced, when_alone, ..ReplicationConfig::default() },
        &Limits::default(),
    )
}

fn record() -> Vec<Scattered> {
    vec![Scattered { stamp: 7, pieces: vec!["record".into()] }]
}

/// Post a batch with five messages.
fn publish(outbox: &Outbox, number: u64) {
    outbox.post(number, Posting { own: record(), messages: 5, ..Posting::default() });
}

fn join(outbox: &Outbox, stream: u64) {
    outbox.join(stream, Cargo { own: true, served: Vec::new() });
}

fn taken(outbox: &Outbox, stream: u64) -> Vec<u64> {
    std::iter::from_fn(|| outbox.take(stream).unwrap()).map(|parcel| parcel.number).collect()
}

#[test]
fn publishers_wait_for_as_many_replicas_as_are_to_have_synced() {
    let outbox = outbox(2, WhenAlone::Accept);
    [8, 9].into_iter().for_each(|stream| join(&outbox, stream));
    outbox.count(&[8, 9], true);
    publish(&outbox, 1);
    assert_eq!(outbox.copied(), 0);
    outbox.confirm(9, 1);
    assert_eq!(outbox.copied(), 1, "the quicker of two is enough");
    assert!(!outbox.is_flushed(1));
    assert_eq!(outbox.tick(SLOW_MS - 1), Overdue::default());
    assert_eq!((outbox.tick(SLOW_MS).slow, outbox.tick(SILENT_MS).late), (vec![8], vec![8]));
    outbox.leave(9);
    assert_eq!((outbox.copied(), outbox.shortfall(1)), (1, None), "what is copied stays so");
}

#[test]
fn a_batch_waits_for_the_next_replica_which_gets_it_first() {
    let outbox = outbox(2, WhenAlone::Accept);
    join(&outbox, 8);
    outbox.count(&[8], true);
    publish(&outbox, 1);
    outbox.post(2, Posting { own: record(), ..Posting::default() });
    outbox.leave(8);
    publish(&outbox, 3);
    assert_eq!(outbox.copied(), 0);

    join(&outbox, 9);
    assert_eq!(taken(&outbox, 9), [1, 2, 3]);
    outbox.confirm(9, 1);
    assert_eq!(outbox.copied(), 0, "it does not count yet");
    outbox.count(&[9], true);
    assert_eq!((outbox.copied(), outbox.lone_messages()), (2, 0));
}

#[test]
fn an_ok_on_too_few_disks_is_counted_and_comes_after_a_bounded_wait() {
    let outbox = outbox(2, WhenAlone::Accept);
    outbox.count(&[], true);
    publish(&outbox, 1);
    outbox.tick(PATIENCE_MS - 1);
    publish(&outbox, 2);
    assert_eq!(outbox.copied(), 0);
    outbox.tick(PATIENCE_MS);
    assert_eq!((outbox.copied(), outbox.shortfall(1), outbox.lone_messages()), (1, Some(0), 5));
    outbox.count(&[], false);
    assert_eq!((outbox.copied(), outbox.shortfall(2), outbox.lone_messages()), (2, Some(0), 10));
    assert!(!outbox.is_on());
}

#[test]
fn one_replica_of_two_is_still_waited_for() {
    let outbox = outbox(3, WhenAlone::Accept);
    join(&outbox, 8);
    outbox.count(&[8], false);
    publish(&outbox, 1);
    assert_eq!(outbox.copied(), 0);
    outbox.confirm(8, 1);
    assert_eq!((outbox.copied(), outbox.shortfall(1)), (1, Some(1)));
}

#[test]
fn each_stream_gets_the_records_of_its_owners() {
    let outbox = outbox(2, WhenAlone::Accept);
    join(&outbox, 8);
    outbox.join(9, Cargo { own: false, served: vec![70] });
    publish(&outbox, 1);
    outbox.post(2, Posting { served: [(70, record())].into(), ..Posting::default() });
    outbox.post(3, Posting { served: [(71, record())].into(), ..Posting::default() });
    assert_eq!((taken(&outbox, 8), taken(&outbox, 9)), (vec![1], vec![2]));
}

#[test]
fn a_replica_that_does_not_keep_up_is_given_up() {
    let outbox = outbox(2, WhenAlone::Accept);
    join(&outbox, 8);
    let large = vec![0; Limits::default().max_replica_lag / 2 + 1];
    for number in 1..=2 {
        let own = vec![Scattered { stamp: 7, pieces: vec![large.clone().into()] }];
        outbox.post(number, Posting { own, ..Posting::default() });
    }
    assert_eq!(outbox.take(8).unwrap_err(), Behind);
    assert_eq!(outbox.tick(0).late, [8]);
}

#[test]
fn what_is_refused_is_not_counted_as_acknowledged() {
    let outbox = outbox(2, WhenAlone::Refuse);
    join(&outbox, 8);
    outbox.count(&[8], false);
    publish(&outbox, 1);
    outbox.confirm(8, 1);
    publish(&outbox, 2);
    outbox.leave(8);
    publish(&outbox, 3);
    assert_eq!([1, 2, 3].map(|number| outbox.shortfall(number)), [None, Some(0), Some(0)]);
    assert_eq!(outbox.lone_messages(), 0);
}

#[test]
fn publishers_are_held_back_until_a_replica_confirms_or_patience_ends() {
    let outbox =
        Outbox::new(ReplicationConfig::default(), &Limits { max_unconfirmed: 10, ..Limits::default() });
    join(&outbox, 8);
    outbox.count(&[8], true);
    let is_throttled = || outbox.for_room.is_on();
    publish(&outbox, 1);
    assert!(!is_throttled());
    publish(&outbox, 2);
    assert!(is_throttled());
    outbox.confirm(8, 1);
    assert!(!is_throttled());
    publish(&outbox, 3);
    assert!(is_throttled());
    outbox.tick(PATIENCE_MS);
    assert!(!is_throttled());
}

#[test]
fn a_replica_that_was_given_more_time_is_waited_for_and_not_given_up() {
    let outbox = outbox(2, WhenAlone::Accept);
    outbox.extend_timeouts(4_000);
    join(&outbox, 8);
    outbox.count(&[8], true);
    publish(&outbox, 1);
    assert_eq!((outbox.tick(PATIENCE_MS), outbox.copied()), (Overdue::default(), 0));
    assert_eq!((outbox.tick(4_000).slow, outbox.copied()), (vec![8], 0));
    assert_eq!((outbox.tick(PATIENCE_MS + 4_000).slow, outbox.copied()), (vec![8], 1));
    assert!(outbox.is_late(8));
}

#[test]
fn a_stream_whose_bytes_advance_stays_while_its_publishers_are_answered() {
    for (when_alone, patience) in
        [(WhenAlone::Accept, PATIENCE_MS), (WhenAlone::Refuse, PATIENCE_MS + RECEIVING_MS)]
    {
        let outbox = outbox(2, when_alone);
        join(&outbox, 8);
        outbox.count(&[8], true);
        publish(&outbox, 1);
        for now in (0..=2 * SILENT_MS).step_by(100) {
            let Overdue { slow, late } = outbox.tick(now);
            outbox.note_receiving(8);
            assert_eq!([slow == [8], outbox.is_late(8), outbox.is_flushed(1)], [now >= patience; 3]);
            assert!(late.is_empty());
        }
        outbox.count(&[], false);
        assert_eq!(outbox.tick(3 * SILENT_MS).late, [8]);
    }
}

#[test]
fn a_replica_that_is_receiving_is_not_late_before_its_batch_has_ceased_to_wait() {
    let outbox = outbox(2, WhenAlone::Accept);
    join(&outbox, 8);
    outbox.count(&[8], true);
    outbox.allow_for_distance(500, &[(8, 500)]);
    publish(&outbox, 1);
    outbox.allow_for_distance(200, &[(8, 200)]);
    outbox.tick(500);
    outbox.note_receiving(8);
    assert_eq!((outbox.tick(PATIENCE_MS + 499).slow, outbox.copied()), (vec![], 0));
    assert_eq!((outbox.tick(PATIENCE_MS + 500).slow, outbox.copied()), (vec![8], 1));
}

#[tokio::test(start_paused = true)]
async fn a_batch_ends_a_rest_and_gets_the_whole_patience() {
    let outbox = outbox(2, WhenAlone::Accept);
    let wants_tick =
        async || tokio::time::timeout(std::time::Duration::ZERO, outbox.tick_wanted()).await.is_ok();
    join(&outbox, 8);
    outbox.count(&[8], true);
    assert!(outbox.rest());
    outbox.post(1, Posting::default());
    assert!(!wants_tick().await, "nothing has to be confirmed");

    publish(&outbox, 2);
    assert!(wants_tick().await && !outbox.rest());
    assert_eq!(outbox.tick(1_000), Overdue::default());
    assert_eq!((outbox.tick(999 + PATIENCE_MS).slow, outbox.copied()), (vec![8], 1));
    outbox.tick(1_000 + PATIENCE_MS);
    assert!(outbox.copied() == 2 && !outbox.rest());
    outbox.confirm(8, 2);
    assert!(outbox.rest());
}

/// An outbox under `wait` that needs one replica, and has none.
fn needy(limits: &Limits) -> Outbox {
    let outbox = Outbox::new(ReplicationConfig::default(), limits);
    outbox.need(1);
    outbox
}

#[test]
fn a_batch_waits_for_a_needed_replica_however_long_that_takes_and_holds_up_no_flush() {
    let outbox = needy(&Limits { max_replica_lag: 10, ..Limits::default() });
    (1..=5).for_each(|number| publish(&outbox, number));
    assert!(outbox.is_on() && outbox.for_replica.is_on() && !outbox.is_flushed(5));
    outbox.tick(3_600_000);
    assert!(outbox.copied() == 0 && outbox.is_flushed(5));

    join(&outbox, 8);
    assert_eq!(taken(&outbox, 8), [1, 2, 3, 4, 5], "what has piled up is no lag");
    outbox.count(&[8], true);
    outbox.confirm(8, 5);
    assert_eq!((outbox.copied(), outbox.shortfall(5), outbox.for_replica.is_on()), (5, None, false));
}

#[test]
fn a_wait_ends_on_one_disk_only_once_no_replica_is_needed() {
    let outbox = needy(&Limits::default());
    publish(&outbox, 1);
    outbox.need(0);
    assert_eq!((outbox.copied(), outbox.is_refused(1), outbox.lone_messages()), (1, false, 5));

    outbox.need(1);
    publish(&outbox, 2);
    outbox.close();
    outbox.need(0);
    assert_eq!((outbox.copied(), outbox.is_refused(2), outbox.lone_messages()), (2, true, 5));
    assert!(!outbox.is_refused(1));
}

#[test]
fn requests_wait_before_they_are_stored_if_the_replica_is_silent_but_not_if_it_is_slow() {
    let outbox = needy(&Limits::default());
    join(&outbox, 8);
    outbox.count(&[8], true);
    (1..=2).for_each(|number| publish(&outbox, number));
    assert!(!outbox.for_replica.is_on());
    outbox.tick(2 * PATIENCE_MS);
    assert!(outbox.for_replica.is_on());
    outbox.confirm(8, 1);
    assert_eq!((outbox.copied(), outbox.for_replica.is_on()), (1, false));
}

#[test]
fn a_batch_that_was_not_written_waits_for_no_replica() {
    let outbox = needy(&Limits::default());
    publish(&outbox, 1);
    outbox.fail(1);
    assert_eq!((outbox.copied(), outbox.lone_messages()), (1, 0));
}

#[test]
fn batches_are_refused_before_they_outgrow_their_memory() {
    let outbox = needy(&Limits { max_unconfirmed: 6, ..Limits::default() });
    publish(&outbox, 1);
    outbox.post(2, Posting { own: record(), ..Posting::default() });
    assert_eq!(outbox.copied(), 0);
    outbox.post(3, Posting { own: record(), ..Posting::default() });
    assert!(outbox.copied() == 3 && outbox.is_refused(1));
}

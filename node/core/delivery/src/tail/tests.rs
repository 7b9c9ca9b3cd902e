use super::*;

fn committed(first: u64, count: u32, due: u64) -> Committed {
    let span = Span { first, count };
    let run = Run { span, segment: 1, offset: first as u32 * 100, len: 100 * count, own: 100 * count, due };
    Committed { span, due, frames: Bytes::from(vec![b'x'; 10 * count as usize]), run: Some(run) }
}

fn hidden(waiting: u64, deferred: u64) -> Hidden {
    Hidden { waiting, deferred }
}

fn tail() -> Tail {
    let mut tail = Tail::new(RunList::default(), 1, 1);
    tail.push(committed(1, 3, 0));
    tail.push(committed(4, 1, 99));
    tail.push(committed(7, 2, 0));
    tail
}

#[test]
fn nothing_is_seen_beyond_the_mark() {
    let mut tail = tail();
    assert!(matches!(tail.at_cursor(1), Lookup::End));
    assert_eq!((tail.shown(), tail.hidden()), (0, hidden(5, 1)));
    let deferred = tail.advance();
    assert_eq!((deferred.len(), deferred[0].span.first, deferred[0].due), (1, 4, 99));
    assert_eq!((tail.shown(), tail.hidden()), (5, hidden(0, 0)));
    assert!(matches!(tail.at_cursor(1), Lookup::Cached(Span { first: 1, count: 3 }, _)));
    assert!(matches!(tail.at_cursor(9), Lookup::End));
}

#[test]
fn the_cursor_steps_over_deferred_messages_and_gaps() {
    let mut tail = tail();
    tail.advance();
    assert!(matches!(tail.at_cursor(4), Lookup::Skip(5)));
    assert!(matches!(tail.at_cursor(5), Lookup::Skip(7)));
    assert!(matches!(tail.message(4), Lookup::Cached(Span { first: 4, count: 1 }, _)));
    assert!(matches!(tail.message(5), Lookup::End));
    assert_eq!((1..=6).map(|count| tail.skip(1, count)).collect::<Vec<_>>(), [2, 3, 4, 8, 9, 9]);
}

#[test]
fn a_restart_counts_the_same() {
    let mut before = tail();
    before.advance();
    before.push(committed(9, 2, 0));
    before.push(committed(11, 4, 99));
    let after = Tail::new(before.runs.clone(), before.end(), before.mark());
    assert_eq!((after.shown(), after.hidden()), (before.shown(), before.hidden()));
    assert_eq!((before.shown(), before.hidden()), (5, hidden(2, 4)));
    assert_eq!(before.count(Range { start: 10, end: 8 }), 0, "a stored cursor may be behind the mark");
}

#[test]
fn what_was_evicted_is_read_from_the_journal() {
    let mut tail = tail();
    tail.advance();
    assert_eq!(tail.on_disk(5, 1), 0);
    assert_eq!(tail.evict_oldest(), 30);
    assert_eq!(tail.on_disk(5, 1), 3);
    assert!(matches!(tail.at_cursor(2), Lookup::Cold(run) if run.span.first == 1));
    assert!(matches!(tail.at_cursor(7), Lookup::Cached(..)));
    tail.evict_oldest();
    assert!(matches!(tail.at_cursor(4), Lookup::Skip(5)));
}

#[test]
fn what_was_emptied_leaves_a_gap_for_the_checkpoint() {
    let mut tail = tail();
    tail.advance();
    tail.push(committed(9, 3, 0));
    assert_eq!(tail.drop_hidden_below(u64::MAX), 9..12);
    assert_eq!(tail.gaps(2..12), RangeSet::from_iter([5..7, 9..12]));
}

#[test]
fn a_topic_in_memory_keeps_the_newest_that_wait() {
    let mut tail = Tail::new(RunList::default(), 1, 1);
    let frame = |sequence| {
        let mut frame = bytes::BytesMut::new();
        nsq::put_message(&mut frame, 1, 1, bruit_wire::MessageId::new(7, sequence), b"x");
        frame
    };
    for (first, due) in [(1, 0), (4, 99), (7, 0), (10, 0)] {
        let frames = (first..first + 3).flat_map(frame).collect();
        tail.push(Committed { run: None, frames, ..committed(first, 3, due) });
    }
    tail.keep_newest(5);
    assert_eq!((tail.mark(), tail.hidden()), (8, hidden(5, 3)));
    assert_eq!(tail.advance()[0].span.first, 4, "a deferred message does not wait in line");
    let Lookup::Cached(span, frames) = tail.at_cursor(8) else { panic!("it was kept") };
    assert_eq!((span.first, span.count), (8, 2));
    assert!(frames.starts_with(&frame(8)));
    tail.forget_below(10);
    assert!(matches!(tail.at_cursor(8), Lookup::Skip(10)));
}

#[test]
fn deferred_messages_are_found_from_the_middle_of_their_run() {
    let mut tail = Tail::new(RunList::default(), 1, 1);
    tail.push(committed(1, 5, 99));
    assert_eq!(Vec::from_iter(tail.deferred_in(3..6).map(|run| run.span)), [Span { first: 3, count: 3 }]);
}

#[test]
fn a_run_that_reaches_across_the_mark_ends_there_for_cursors() {
    let paused = |due| {
        let mut runs = RunList::default();
        runs.push(Run { span: Span { first: 1, count: 6 }, segment: 1, offset: 0, len: 600, own: 600, due });
        Tail::new(runs, 7, 3)
    };
    assert!(matches!(paused(0).at_cursor(1), Lookup::Cold(run) if run.span.end() == 3));
    assert_eq!(paused(0).skip(1, 5), 3);
    assert!(matches!(paused(9).at_cursor(1), Lookup::Skip(3)));
    assert_eq!(
        Vec::from_iter(paused(9).deferred_in(1..3).map(|run| run.span)),
        [Span { first: 1, count: 2 }]
    );
    assert_eq!(paused(9).deferred_in(3..3).count(), 0);
}

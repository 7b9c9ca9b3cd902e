use super::{channel::Holding, *};
use crate::{record::Found, record::NewRecord, record::Walk};
use bruit_env::AlignedBuf;

const STAMP: u64 = 7;

fn replayed(records: &[NewRecord<'_>]) -> Recovered {
    let mut bytes = AlignedBuf::default();
    records.iter().for_each(|record| record.encode(STAMP, &mut bytes));
    let mut replay = Replay::new(Checkpoint::default());
    for found in Walk::new(bytes.as_slice(), STAMP, 0) {
        let Found::Record { offset, len, record } = found else { panic!("damaged") };
        replay.record(1, offset as u32, len as u32, &record);
    }
    replay.finish()
}

fn control(channel: &str, op: Op, number: u64) -> NewRecord<'_> {
    NewRecord::Control { topic: "t", channel, op, number }
}

#[test]
fn numbers_of_finished_messages_are_not_used_again_although_their_record_is_lost() {
    let recovered = replayed(&[
        control("", Op::TopicCreated { first: 1, unused: 0 }, 1),
        control("c", Op::ChannelCreated { first: 1, follows: true }, 2),
        NewRecord::Finished { topic: "t", channel: "c", spans: &[Span { first: 1, count: 3 }] },
    ]);
    let topic = &recovered.topics[0].state;
    assert_eq!(topic.next, 4);
    assert!(topic.channels[0].next <= topic.next, "the cursor is beyond what will be published");
}

#[test]
fn new_messages_do_not_begin_below_a_channel_that_was_created_after_a_gap() {
    let recovered = replayed(&[
        control("", Op::TopicCreated { first: 1, unused: 0 }, 1),
        control("c", Op::ChannelCreated { first: 900, follows: true }, 2),
    ]);
    assert_eq!(recovered.topics[0].state.next, 900);
}

#[test]
fn new_messages_do_not_begin_below_a_mark_that_has_stopped_after_a_gap() {
    let recovered = replayed(&[
        control("", Op::TopicCreated { first: 1, unused: 0 }, 1),
        control("c", Op::ChannelDeleted { mark: 900 }, 2),
    ]);
    assert_eq!(recovered.topics[0].state.next, 900);
}

#[test]
fn a_copy_that_comes_after_its_release_is_kept_whatever_its_changes_are_numbered() {
    let left = |topic| {
        let change = |op, number| NewRecord::Control { topic, channel: "", op, number };
        let created = Op::TopicCreated { first: 1, unused: 0 };
        replayed(&[change(created, 5), change(Op::TopicDeleted { end: 0 }, 900), change(created, 6)])
            .topics
            .len()
    };
    assert_eq!(left("00000000000000ab/t"), 1);
    assert_eq!(left("t"), 0, "for a node's own topic, that is an old record");
}

#[test]
fn the_cursor_had_passed_what_was_given_back() {
    let mut runs = RunList::default();
    let run = |first, count, due| Run {
        span: Span { first, count },
        segment: 1,
        offset: 0,
        len: 100,
        own: 100,
        due,
    };
    runs.push(run(1, 5, 0));
    runs.push(run(6, 1, 99));
    let mut channel = ChannelReplay::default();
    channel.hold(3..4, Holding { due: 0, attempts: 2, length: 0 });
    channel.hold(6..7, Holding { due: 99, attempts: 0, length: 0 });
    let state = channel.state("c".to_owned(), &runs, 7);
    assert_eq!(state.next, 4, "what follows it was not delivered");
    let held = |first, count, due, attempts| HeldRange { first, count, due, attempts, length: 0 };
    assert_eq!(state.held, [held(1, 2, 0, 0), held(3, 1, 0, 2), held(6, 1, 99, 0)]);
}

//! Data directories of other versions. Those of every released version can be read. Those of a newer version can
//! be read unless something would be lost.
//!
//! `golden/format-1` was written by the first version in two runs of a node: the first was stopped, the second
//! killed. The zeroes at the end of its segments are cut off.

use std::collections::BTreeMap;

use bruit_env::ALIGNMENT;
use bruit_wire::{
    TopicKey,
    nsq::{MessageView, message_frame_len},
};
use proptest::prelude::*;

use super::{
    super::{
        OpenError, Opened,
        checkpoint::{ChannelState, Checkpoint, HeldRange, SealedSegment, TopicState},
        open,
        record::{Found, HEADER, IndexRun, NewRecord, Op, PAD, Record, Span, Walk, stamp_of_first},
        segment::{Front, SegmentHeader, segment_name},
    },
    MemoryDisk,
};
use crate::JournalConfig;

const OLD_SEGMENT: &str = "00000000000000000001.segment";
const LAST_SEGMENT: &str = "00000000000000000002.segment";
const CHECKPOINT: &str = "00000000000000000002.checkpoint";

type Files = BTreeMap<String, Vec<u8>>;

fn golden() -> Files {
    let cut = [
        (OLD_SEGMENT, include_bytes!("../../golden/format-1/00000000000000000001.segment").as_slice()),
        (LAST_SEGMENT, include_bytes!("../../golden/format-1/00000000000000000002.segment")),
        (CHECKPOINT, include_bytes!("../../golden/format-1/00000000000000000002.checkpoint")),
        (
            "00000000000000000001.checkpoint",
            include_bytes!("../../golden/format-1/00000000000000000001.checkpoint"),
        ),
    ];
    let whole = |(name, bytes): (&str, &[u8])| {
        let mut bytes = bytes.to_vec();
        if let Front::Segment(header) = SegmentHeader::parse(&bytes) {
            bytes.resize(header.blocks as usize * ALIGNMENT, 0);
        }
        (name.to_owned(), bytes)
    };
    cut.into_iter().map(whole).collect()
}

async fn opened(files: &Files) -> Result<Opened, OpenError> {
    open(&JournalConfig::default(), "data".into(), MemoryDisk::of(files).env()).await
}

fn states(opened: &Opened) -> Vec<TopicState> {
    opened.recovered.topics.iter().map(|topic| topic.state.clone()).collect()
}

/// The bodies of a topic's messages, by number.
async fn bodies(opened: &Opened, topic: &str) -> BTreeMap<u64, String> {
    let name = TopicKey::parse(topic).unwrap();
    let topic = opened.recovered.topics.iter().find(|known| known.state.name == topic).unwrap();
    let mut bodies = BTreeMap::new();
    for run in topic.runs.iter() {
        for read in opened.store.read(&name, run).await.unwrap() {
            let mut frames = &read.frames[..];
            for sequence in read.span.first..read.span.end() {
                let (frame, rest) = frames.split_at(message_frame_len(frames).unwrap());
                let body = MessageView::parse_frame(frame).unwrap().body;
                bodies.insert(sequence, String::from_utf8(body.to_vec()).unwrap());
                frames = rest;
            }
        }
    }
    bodies
}

/// The state of the node that wrote the golden files.
fn golden_states() -> Vec<TopicState> {
    let topic = |name: &str, next, control, message_bytes, channels| TopicState {
        name: name.to_owned(),
        next,
        mark: next,
        control,
        message_count: next - 1,
        message_bytes,
        channels,
        ..TopicState::default()
    };
    let channel = |name: &str, next, message_count| ChannelState {
        name: name.to_owned(),
        next,
        message_count,
        ..ChannelState::default()
    };
    let held = |first, due, attempts| HeldRange { first, count: 1, due, attempts, length: 0 };
    // Order 11 was published deferred. A consumer requeued orders 3 and 5 with a delay, order 5 after its second
    // delivery.
    let deferred = held(11, 1_797_501_234_960, 0);
    let put_off = [held(3, 1_797_501_235_025, 1), held(5, 1_797_501_235_069, 2)];
    let audit = ChannelState { paused: true, held: vec![deferred], ..channel("audit", 1, 13) };
    let billing = ChannelState { held: [&put_off[..], &[deferred]].concat(), ..channel("billing", 7, 13) };
    vec![
        topic("emptied", 2, 12, 26, vec![]),
        topic("orders", 14, 16, 105, vec![audit, billing]),
        TopicState {
            mark: 1,
            paused: true,
            ..topic("paused", 2, 13, 7, vec![channel("c", 1, 0), channel("emptied", 1, 0)])
        },
        topic("waiting", 4, 19, 16, vec![channel("emptied", 4, 1), channel("late", 1, 3)]),
    ]
}

#[tokio::test]
async fn a_directory_of_the_first_version_is_still_read() {
    let opened = opened(&golden()).await.unwrap();
    assert_eq!(opened.report.damages, Vec::<String>::new());
    assert_eq!(states(&opened), golden_states());
    assert_eq!((opened.recovered.control, opened.recovered.sequence_floor), (19, 2));
    let orders = bodies(&opened, "orders").await;
    let expected = (1..=13).map(|order| match order {
        11 => (order, "order 11, deferred".to_owned()),
        _ => (order, format!("order {order}")),
    });
    assert_eq!(orders, expected.collect());
    let waiting = bodies(&opened, "waiting").await;
    assert_eq!(waiting.into_values().collect::<Vec<_>>(), ["first", "second", "third"]);
    assert_eq!(bodies(&opened, "paused").await[&1], "not yet");
}

/// `record` with another kind, with its bytes changed by `change`, and with a matching checksum.
fn newer(record: &NewRecord<'_>, kind: u8, stamp: u64, change: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = bruit_env::AlignedBuf::default();
    record.encode(stamp, &mut out);
    let mut bytes = out.as_slice().to_vec();
    let len = u32::from_le_bytes(*bytes.first_chunk().unwrap());
    bytes.truncate(HEADER + len as usize);
    bytes[16] = kind;
    change(&mut bytes);
    let len = u32::try_from(bytes.len() - HEADER).unwrap();
    bytes[..4].copy_from_slice(&len.to_le_bytes());
    let crc = crc32fast::hash(&bytes[8..]);
    bytes[4..8].copy_from_slice(&crc.to_le_bytes());
    bytes.resize(bytes.len().next_multiple_of(PAD), 0);
    bytes
}

/// Open the golden files with one more record at the end of segment 2, and a known record after it.
async fn opened_with(
    record: &NewRecord<'_>,
    kind: u8,
    change: impl FnOnce(&mut Vec<u8>),
) -> Result<Opened, OpenError> {
    let mut files = golden();
    let segment = files.get_mut(LAST_SEGMENT).unwrap();
    let Front::Segment(SegmentHeader { stamp, .. }) = SegmentHeader::parse(segment) else { panic!() };
    let mut walk = Walk::new(segment, stamp, ALIGNMENT);
    walk.by_ref().for_each(drop);
    let end = walk.offset();
    let known = NewRecord::Control {
        topic: "known",
        channel: "",
        op: Op::TopicCreated { first: 5, unused: 0 },
        number: 99,
    };
    let records = [newer(record, kind, stamp, change), newer(&known, 4, stamp, |_| ())].concat();
    segment[end..end + records.len()].copy_from_slice(&records);
    opened(&files).await
}

#[tokio::test]
async fn a_record_of_a_newer_version_is_left_out_if_that_loses_nothing_and_refused_otherwise() {
    let span = Span { first: 1, count: 1 };
    let finished = NewRecord::Finished { topic: "orders", channel: "billing", spans: &[span] };
    let messages = NewRecord::Messages { topic: "orders", span, due: 0, frames: b"" };
    let control = |op| NewRecord::Control { topic: "orders", channel: "new", op, number: 20 };
    // With another change byte below, this is a channel's creation with any `b`.
    let created = |b| control(Op::TopicEmptied { from: 1, to: b });

    // Each is a known record, with the bytes for its kind and its change overwritten. The bit 0x40 of the kind lets a reader skip it.
    let cases = [
        // Kinds that do not exist.
        (finished, 8, 0),
        (messages, 0x81, 0),
        // A change that does not exist, and a known one with an unknown value.
        (created(0), 4, 10),
        (created(2), 4, 5),
        // A change in a kind that has none.
        (messages, 1, 1),
    ];
    for (record, kind, change) in cases {
        let refused = opened_with(&record, kind, |bytes| bytes[17] = change).await.err().unwrap().to_string();
        let named =
            format!("data/{LAST_SEGMENT} has a record of kind {kind} (change {change}) at 4640, which");
        assert!(refused.starts_with(&named) && refused.contains("start the version that"), "{refused}");
        let opened = opened_with(&record, kind | 0x40, |bytes| bytes[17] = change).await.unwrap();
        assert_eq!(opened.report.damages, Vec::<String>::new());
        let mut states = states(&opened);
        assert_eq!(states.remove(1).name, "known", "what follows is read");
        assert_eq!(states, golden_states());
    }
}

#[tokio::test]
async fn a_stored_change_beside_a_replay_says_whether_its_channel_is_paused() {
    // Such a change is numbered by the time.
    let number = 1_797_501_235_000 << 16;
    let op = Op::ChannelPaused { paused: true };
    let change = NewRecord::Control { topic: "orders", channel: "billing", op, number };
    let opened = opened_with(&change, 4, |bytes| bytes[HEADER + "ordersbilling".len()] = 1).await.unwrap();

    assert_eq!(opened.report.damages, Vec::<String>::new());
    let orders = states(&opened).into_iter().find(|topic| topic.name == "orders").unwrap();
    assert_eq!((orders.control, orders.channels[1].paused), (number, true));
    assert_eq!(Op::decode(7, 1, 1, 0), Some(Op::ChannelReplayed { paused: true }));
}

#[tokio::test]
async fn entries_that_have_grown_are_read_as_far_as_they_are_known() {
    let spans = [Span { first: 7, count: 1 }, Span { first: 9, count: 1 }];
    let finished = NewRecord::Finished { topic: "orders", channel: "billing", spans: &spans };
    let opened = opened_with(&finished, 2, |bytes| {
        let second = bytes.len() - 12;
        bytes.splice(second..second, *b"more");
        bytes.extend(b"more");
    });
    let billing = &states(&opened.await.unwrap())[2].channels[1];
    assert_eq!((billing.name.as_str(), billing.next), ("billing", 10));
    assert_eq!(billing.held[2], HeldRange { first: 8, count: 1, due: 0, attempts: 0, length: 0 });
}

#[tokio::test]
async fn an_index_whose_entries_have_grown_serves_as_before() {
    let mut files = golden();
    let mut checkpoint = Checkpoint::decode(&files[CHECKPOINT]).unwrap();
    let SealedSegment { stamp, index, end, .. } = checkpoint.segments[0];
    let (index, end) = (usize::try_from(index).unwrap(), usize::try_from(end).unwrap());
    let mut grown = Vec::new();
    for found in Walk::new(&files[OLD_SEGMENT][..end], stamp, index) {
        let Found::Record { record: Record::Index { topic, runs }, .. } = found else { panic!("{found:?}") };
        let runs: Vec<IndexRun> = runs.iter().collect();
        grown.extend(newer(&NewRecord::Index { topic, runs: &runs }, 5, stamp, |bytes| {
            let entries = bytes.split_off(HEADER + topic.len());
            entries.chunks(28).for_each(|entry| bytes.extend([entry, b"time"].concat()));
        }));
    }
    checkpoint.segments[0].end = (index + grown.len()) as u64;
    files.get_mut(OLD_SEGMENT).unwrap()[index..index + grown.len()].copy_from_slice(&grown);
    files.insert(CHECKPOINT.to_owned(), checkpoint.encode());
    let opened = opened(&files).await.unwrap();
    assert_eq!(opened.report.damages, Vec::<String>::new(), "nothing had to be read whole");
    assert_eq!(states(&opened), golden_states());
    assert_eq!(bodies(&opened, "orders").await.len(), 13);
}

#[tokio::test]
async fn format_2_is_format_1_with_room() {
    let mut files = golden();
    for (name, bytes) in &mut files {
        bytes[8] = 2;
        if name.ends_with(".segment") {
            let crc = crc32fast::hash(&bytes[..32]);
            bytes[32..36].copy_from_slice(&crc.to_le_bytes());
        } else {
            seal(bytes);
        }
    }
    assert_eq!(states(&opened(&files).await.unwrap()), golden_states());
}

/// Correct the length and checksum of a checkpoint.
fn seal(checkpoint: &mut [u8]) {
    let len = checkpoint.len() as u64 - 24;
    checkpoint[16..24].copy_from_slice(&len.to_le_bytes());
    let crc = crc32fast::hash(&[&checkpoint[..12], &checkpoint[16..]].concat());
    checkpoint[12..16].copy_from_slice(&crc.to_le_bytes());
}

/// A plausible number, or any.
fn number() -> impl Strategy<Value = u64> {
    prop_oneof![4 => 0_u64..20, 1 => any::<u64>(), 1 => (0_u64..20).prop_map(|n| u64::MAX - n)]
}

prop_compose! {
    fn channel()(
        name in prop::sample::select(vec!["audit", "billing"]),
        (next, message_count, paused) in (number(), number(), any::<bool>()),
        held in prop::collection::vec((number(), number(), number(), 0_u16..3), 0..4),
        finished in prop::collection::vec((number(), number()), 0..4),
    ) -> ChannelState {
        let held = held.into_iter();
        let held = held.map(|(first, count, due, attempts)| HeldRange { first, count, due, attempts, length: 0 });
        ChannelState { name: name.to_owned(), next, paused, held: held.collect(), finished, message_count }
    }
}

prop_compose! {
    fn checkpoint()(
        (replay_from, control, sequence_floor) in (0_u64..4, number(), number()),
        segment in (1_u64..3, number(), number()),
        (next, mark, paused, message_count, message_bytes) in
            (number(), number(), any::<bool>(), number(), number()),
        channels in prop::collection::vec(channel(), 0..3),
    ) -> Checkpoint {
        let (number, end, index) = segment;
        let stamp = stamp_of_first(&golden()[&segment_name(number)]).unwrap();
        let name = "orders".to_owned();
        let topic = TopicState { name, next, mark, paused, control, message_count, message_bytes, channels };
        let segments = vec![SealedSegment { number, stamp, end, index }];
        Checkpoint { replay_from, control, sequence_floor, segments, topics: vec![topic], ..Checkpoint::default() }
    }
}

fn start_on(files: &Files) -> Opened {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(opened(files)).unwrap()
}

proptest! {
    #[test]
    fn no_change_to_the_bytes_of_a_checkpoint_makes_a_start_panic(
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..4),
        cut in prop::option::of(any::<prop::sample::Index>()),
    ) {
        let mut files = golden();
        let bytes = files.get_mut(CHECKPOINT).unwrap();
        for (at, byte) in changes {
            let at = 24 + at.index(bytes.len() - 24);
            bytes[at] = byte;
        }
        if let Some(cut) = cut {
            bytes.truncate(24 + cut.index(bytes.len() - 24));
        }
        seal(bytes);
        start_on(&files);
    }

    /// Nodes never write such checkpoints. A start survives them anyway, and recovers no more than the files hold.
    #[test]
    fn no_numbers_in_a_checkpoint_make_a_start_panic(checkpoint in checkpoint()) {
        let mut files = golden();
        files.insert("00000000000000000003.checkpoint".to_owned(), checkpoint.encode());
        let held = |topic: &TopicState| topic.channels.iter().map(|channel| channel.held.len()).sum::<usize>();
        prop_assert!(states(&start_on(&files)).iter().map(held).sum::<usize>() < 100);
    }
}

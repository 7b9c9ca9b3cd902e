//! The bytes of records: pinned, whole, damaged, forged.

use bruit_env::{ALIGNMENT, AlignedBuf};
use proptest::prelude::*;

use super::super::{
    Run, RunList,
    record::{
        Decoded, Found, HEADER, Held, IndexRun, NewRecord, Op, PAD, RawRecord, Record, Redelivery, Span,
        Walk, decode, stamp_of_first,
    },
    replay::Replay,
};

const STAMP: u64 = 0x1122_3344_5566_7788;

fn encoded(record: &NewRecord<'_>, stamp: u64) -> Vec<u8> {
    let mut out = AlignedBuf::default();
    record.encode(stamp, &mut out);
    assert_eq!(out.len(), record.encoded_len());
    out.as_slice().to_vec()
}

fn hex(bytes: &[u8]) -> String {
    let words = bytes.chunks(8).map(|word| word.iter().map(|byte| format!("{byte:02x}")).collect::<String>());
    words.collect::<Vec<_>>().join(" ")
}

#[test]
fn the_layout_of_format_1_never_changes() {
    let golden = |record: NewRecord<'_>, bytes: &str| assert_eq!(hex(&encoded(&record, STAMP)), bytes);
    golden(
        NewRecord::Messages { topic: "t", span: Span { first: 3, count: 2 }, due: 9, frames: b"frames" },
        "0f000000f8acef06 8877665544332211 0100010002000000 0300000000000000 7409000000000000 006672616d657300",
    );
    golden(
        NewRecord::Finished { topic: "t", channel: "cc", spans: &[Span { first: 3, count: 2 }] },
        "0f0000008faa35ac 8877665544332211 0200010201000000 0000000000000000 7463630300000000 0000000200000000",
    );
    golden(
        NewRecord::Requeued {
            topic: "t",
            channel: "c",
            held: &[Held { sequence: 5, due: 0x0102, attempts: 7, length: 0 }],
        },
        "140000004fcd23f1 8877665544332211 0300010101000000 0000000000000000 7463050000000000 0000020100000000 0000070000000000",
    );
    golden(
        NewRecord::Redelivered {
            topic: "t",
            channel: "c",
            redeliveries: &[Redelivery { span: Span { first: 5, count: 6 }, due: 0x0102 }],
        },
        "160000007dded8be 8877665544332211 0600010101000000 0000000000000000 7463050000000000 0000060000000201 0000000000000000",
    );
    golden(
        NewRecord::Control { topic: "t", channel: "", op: Op::TopicEmptied { from: 7, to: 8 }, number: 6 },
        "190000005923c718 8877665544332211 0404010001000000 0600000000000000 7407000000000000 0008000000000000 0000000000000000 0000000000000000",
    );
    golden(
        NewRecord::Index {
            topic: "t",
            runs: &[IndexRun { span: Span { first: 1, count: 2 }, offset: 0x1000, len: 0x40, due: 9 }],
        },
        "1d000000b2948ebc 8877665544332211 0500010001000000 0000000000000000 7401000000000000 0002000000001000 0040000000090000 0000000000000000",
    );
}

/// A record of any kind with any content, which [`NewRecord`] borrows.
#[derive(Debug, Clone)]
struct Parts {
    kind: u8,
    topic: String,
    channel: String,
    spans: Vec<Span>,
    held: Vec<Held>,
    redeliveries: Vec<Redelivery>,
    runs: Vec<IndexRun>,
    frames: Vec<u8>,
    op: Op,
    numbers: (u64, u64, u64),
}

impl Parts {
    fn record(&self) -> NewRecord<'_> {
        let (topic, channel) = (self.topic.as_str(), self.channel.as_str());
        let (number, a, b) = self.numbers;
        match self.kind {
            0 => {
                let span = self.spans.first().copied().unwrap_or(Span { first: a, count: 1 });
                NewRecord::Messages { topic, span, due: b, frames: &self.frames }
            }
            1 => NewRecord::Finished { topic, channel, spans: &self.spans },
            2 => NewRecord::Requeued { topic, channel, held: &self.held },
            4 => NewRecord::Redelivered { topic, channel, redeliveries: &self.redeliveries },
            3 => NewRecord::Control { topic, channel, op: self.op, number },
            _ => NewRecord::Index { topic, runs: &self.runs },
        }
    }

    fn is(&self, record: &Record<'_>) -> bool {
        match (self.record(), *record) {
            (NewRecord::Messages { topic, span, due, frames }, read) => {
                read == Record::Messages { topic, span, due, frames }
            }
            (
                NewRecord::Finished { topic, channel, spans },
                Record::Finished { topic: t, channel: c, spans: read },
            ) => (topic, channel) == (t, c) && read.iter().eq(spans.iter().copied()),
            (
                NewRecord::Requeued { topic, channel, held },
                Record::Requeued { topic: t, channel: c, held: read },
            ) => (topic, channel) == (t, c) && read.iter().eq(held.iter().copied()),
            (
                NewRecord::Redelivered { topic, channel, redeliveries },
                Record::Redelivered { topic: t, channel: c, redeliveries: read },
            ) => (topic, channel) == (t, c) && read.iter().eq(redeliveries.iter().copied()),
            (NewRecord::Control { topic, channel, op, number }, read) => {
                read == Record::Control { topic, channel, op, number }
            }
            (NewRecord::Index { topic, runs }, Record::Index { topic: t, runs: read }) => {
                topic == t && read.iter().eq(runs.iter().copied())
            }
            _ => false,
        }
    }
}

fn op() -> impl Strategy<Value = Op> {
    let fields = (1_u8..=9, any::<u64>(), any::<u64>());
    fields.prop_map(|(byte, a, c)| [c, c % 2, 0].into_iter().find_map(|b| Op::decode(byte, a, b, c)).unwrap())
}

prop_compose! {
    fn parts()(
        kind in 0_u8..6,
        (topic, channel) in ("[a-z]{1,64}", "[a-z]{0,64}"),
        spans in prop::collection::vec((any::<u64>(), any::<u32>()), 0..6),
        held in prop::collection::vec((any::<u64>(), any::<u64>(), any::<u16>(), 0_u32..3), 0..6),
        runs in prop::collection::vec((any::<u64>(), any::<u32>(), any::<u32>(), any::<u32>(), any::<u64>()), 0..6),
        frames in prop::collection::vec(any::<u8>(), 0..200),
        op in op(),
        numbers in any::<(u64, u64, u64)>(),
    ) -> Parts {
        let span = |first, count| Span { first, count };
        Parts {
            kind, topic, channel, frames, op, numbers,
            spans: spans.into_iter().map(|(first, count)| span(first, count)).collect(),
            held: held.into_iter().map(|(sequence, due, attempts, length)| Held { sequence, due, attempts, length }).collect(),
            redeliveries: runs.iter().map(|&(first, count, .., due)| Redelivery { span: span(first, count), due }).collect(),
            runs: runs.into_iter().map(|(first, count, offset, len, due)| {
                IndexRun { span: span(first, count), offset, len, due }
            }).collect(),
        }
    }
}

/// Length of a record without its padding.
fn used(bytes: &[u8]) -> usize {
    HEADER + u32::from_le_bytes(*bytes.first_chunk().unwrap()) as usize
}

proptest! {
    #[test]
    fn what_was_written_is_read(parts in parts(), stamp in 1_u64..) {
        let bytes = encoded(&parts.record(), stamp);
        let Decoded { record, len } = decode(&bytes, stamp).unwrap();
        prop_assert!(parts.is(&record), "{record:?}");
        prop_assert_eq!(len, bytes.len());
        prop_assert_eq!(len % PAD, 0);
        prop_assert_eq!(decode(&bytes, stamp ^ 1), None, "another segment's record");
        prop_assert_eq!(decode(&bytes[..used(&bytes) - 1], stamp), None, "a cut record");
    }

    /// Also where the checksum is carried over rather than computed.
    #[test]
    fn a_record_keeps_its_content_under_another_name(
        parts in parts(), long in 0..10_000_usize, name in "[a-z]{1,90}", stamp in 1_u64..,
    ) {
        let mut parts = parts;
        parts.frames.resize(parts.frames.len() + long, 7);
        let original = encoded(&parts.record(), STAMP);
        let mut copy = AlignedBuf::default();
        let incoming = RawRecord::new(&original).unwrap();
        incoming.encode(&name, stamp, &mut copy);
        prop_assert_eq!(copy.len(), incoming.encoded_len(&name));
        parts.topic = name;
        prop_assert_eq!(copy.as_slice(), encoded(&parts.record(), stamp));
    }

    #[test]
    fn no_bytes_make_it_panic(mut bytes in prop::collection::vec(any::<u8>(), 0..300), sealed in any::<bool>()) {
        if sealed && bytes.len() >= HEADER {
            // Pass the first checks, with the right stamp, length and checksum.
            bytes[8..16].copy_from_slice(&STAMP.to_le_bytes());
            let len = u32::try_from(bytes.len() - HEADER).unwrap();
            bytes[..4].copy_from_slice(&len.to_le_bytes());
            bytes[16] %= 7;
            let crc = crc32fast::hash(&bytes[8..]);
            bytes[4..8].copy_from_slice(&crc.to_le_bytes());
        }
        let found = Walk::new(&bytes, STAMP, 0).count();
        prop_assert!(found <= bytes.len());
        stamp_of_first(&bytes);
    }

    /// Nodes never write most of these records.
    #[test]
    fn no_records_make_a_replay_panic(records in prop::collection::vec(parts(), 0..12)) {
        let mut replay = Replay::default();
        for (place, parts) in (1..).zip(records) {
            let parts = Parts { topic: "t".to_owned(), channel: "c".to_owned(), ..parts };
            let bytes = encoded(&parts.record(), STAMP);
            let record = decode(&bytes, STAMP).unwrap().record;
            if let Record::Index { topic, runs } = record {
                replay.index(1, topic, runs.iter());
            }
            replay.record(2, place * 4096, 100, &record);
        }
        replay.finish();
    }

    #[test]
    fn every_flipped_bit_of_a_record_is_noticed(parts in parts()) {
        let bytes = encoded(&parts.record(), STAMP);
        for bit in 0..used(&bytes) * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            prop_assert_eq!(decode(&flipped, STAMP), None, "bit {}", bit);
        }
    }

    #[test]
    fn damage_in_the_middle_costs_the_damaged_record(
        records in prop::collection::vec(parts(), 2..6),
        which in any::<prop::sample::Index>(),
        at in any::<prop::sample::Index>(),
        damage in 1_u8..,
    ) {
        let pieces: Vec<Vec<u8>> = records.iter().map(|parts| encoded(&parts.record(), STAMP)).collect();
        let hit = which.index(pieces.len() - 1);
        let offset: usize = pieces[..hit].iter().map(Vec::len).sum();
        let mut bytes = pieces.concat();
        bytes[offset + at.index(used(&pieces[hit]))] ^= damage;
        let mut expected = records.iter().zip(&pieces).enumerate();
        for found in Walk::new(&bytes, STAMP, 0) {
            let (i, (parts, piece)) = expected.next().unwrap();
            match found {
                Found::Record { record, len, .. } => {
                    prop_assert!(i != hit && parts.is(&record));
                    prop_assert_eq!(len, piece.len());
                }
                Found::Damage { offset: from, len } | Found::Unsynced { offset: from, len } => {
                    prop_assert_eq!((i, from, len), (hit, offset, piece.len()));
                }
            }
        }
        prop_assert!(expected.next().is_none());
    }
}

#[test]
fn a_damaged_end_is_where_the_walk_stops() {
    let first = NewRecord::Messages { topic: "t", span: Span { first: 1, count: 1 }, due: 0, frames: b"one" };
    let mut bytes = encoded(&first, STAMP);
    let end = bytes.len();
    bytes.extend(encoded(&first, STAMP));
    bytes[end + 20] ^= 1;
    bytes.extend([0; 500]);
    let mut walk = Walk::new(&bytes, STAMP, 0);
    assert_eq!(walk.by_ref().count(), 1);
    assert_eq!(walk.offset(), end);
}

#[test]
fn only_what_a_sync_must_have_covered_counts_as_damage() {
    let message =
        NewRecord::Messages { topic: "t", span: Span { first: 1, count: 1 }, due: 0, frames: b"one" };
    let span = [Span { first: 1, count: 1 }];
    let finished = NewRecord::Finished { topic: "t", channel: "c", spans: &span };
    let (message, finished) = (encoded(&message, STAMP), encoded(&finished, STAMP));
    // A record that was never written is all zeroes; one that was written in part has its header.
    let (never, in_part) =
        (vec![0; finished.len()], [&finished[..32], &vec![0; finished.len() - 32]].concat());
    let mut spoilt = message.clone();
    spoilt[40] ^= 1;
    let gap = |parts: &[&[u8]]| {
        let bytes = parts.concat();
        let found: Vec<_> = Walk::new(&bytes, STAMP, 0).collect();
        assert_eq!(found.len(), parts.len());
        matches!(found[1], Found::Damage { .. })
    };
    for lost in [&never, &in_part] {
        assert!(!gap(&[&message, lost, &finished, &finished]));
        assert!(gap(&[&message, lost, &finished, &message]));
    }
    assert!(gap(&[&message, &spoilt, &finished]));
}

#[test]
fn a_record_made_up_in_a_message_is_never_believed() {
    let lie = NewRecord::Control { topic: "t", channel: "", op: Op::TopicDeleted { end: 0 }, number: 99 };
    // A publisher does not know the stamp. It can only guess: none, or another segment's.
    for guess in [0, 1, STAMP ^ 1, u64::MAX] {
        let forged = encoded(&lie, guess);
        for shift in 0..PAD {
            let frames = [vec![b'.'; shift], forged.repeat(3)].concat();
            let span = Span { first: 1, count: 1 };
            let mut bytes =
                encoded(&NewRecord::Messages { topic: "t", span, due: 0, frames: &frames }, STAMP);
            let len = bytes.len();
            let last = NewRecord::Finished { topic: "t", channel: "c", spans: &[span] };
            bytes.extend(encoded(&last, STAMP));
            bytes[HEADER] ^= 1;
            let found: Vec<Found<'_>> = Walk::new(&bytes, STAMP, 0).collect();
            assert_eq!(found[0], Found::Damage { offset: 0, len });
            assert!(matches!(found[1..], [Found::Record { record: Record::Finished { .. }, .. }]));
        }
    }
}

#[test]
fn a_lost_front_block_is_made_up_for_by_the_first_record() {
    let record = NewRecord::Finished { topic: "t", channel: "c", spans: &[Span { first: 1, count: 1 }] };
    let mut segment = vec![0; ALIGNMENT];
    assert_eq!(stamp_of_first(&segment), None);
    segment.extend(encoded(&record, STAMP));
    assert_eq!(stamp_of_first(&segment), Some(STAMP));
    segment[ALIGNMENT + 8] ^= 1;
    assert_eq!(stamp_of_first(&segment), None, "a stamp that no record bears");
    assert_eq!(stamp_of_first(&[0; 2 * ALIGNMENT]), None);
}

/// Memory for where a million messages of 100 bytes lie, which topics take in turns, `batch` at a time.
fn index_memory(topics: usize, batch: u32) -> usize {
    let frames = vec![0; 134 * batch as usize];
    let span = Span { first: 0, count: batch };
    let len = NewRecord::Messages { topic: "t-123", span, due: 0, frames: &frames }.encoded_len() as u32;
    let mut lists = vec![RunList::default(); topics];
    let (mut segment, mut offset) = (1, ALIGNMENT as u32);
    for number in 0..1_000_000 / batch as usize {
        if offset + len > 64 << 20 {
            (segment, offset) = (segment + 1, ALIGNMENT as u32);
        }
        let first = (number / topics) as u64 * u64::from(batch);
        let span = Span { first, count: batch };
        lists[number % topics].push(Run { span, segment, offset, len, own: len, due: 0 });
        offset += len;
    }
    lists.iter_mut().for_each(|list| list.merge_below(u64::MAX, 134));
    lists.iter().map(|list| list.len() * size_of::<Run>()).sum()
}

#[test]
fn what_is_kept_takes_little_memory() {
    assert_eq!(index_memory(1, 200), 6_288);
    assert_eq!(index_memory(1, 1), 8_544);
    assert_eq!(index_memory(1000, 200), 240_000);
    assert_eq!(index_memory(1000, 1), 912_000);
}

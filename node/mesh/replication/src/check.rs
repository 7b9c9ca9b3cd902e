//! Whether records of another node can be kept. Pure.

use std::collections::BTreeSet;

use bruit_broker::Chunk;
use bruit_gossip::NodeId;
use bruit_journal::{
    Op, Span,
    record::{Found, Record, Walk},
};
use bruit_wire::{ChannelName, MessageId, TopicKey, nsq};

/// No message has this number or a higher one: ids have 48 bits for it.
const SEQUENCE_END: u64 = 1 << 48;
/// No node makes this many changes.
const CHANGE_MAX: u64 = 1 << 60;

/// Check records from a node that sends on behalf of `owners`, its own id first, and for others that are left out here.
///
/// # Errors
/// What is wrong with them.
pub(super) fn check(chunk: &Chunk, owners: &[NodeId], left_out: &BTreeSet<u64>) -> Result<(), &'static str> {
    let mut walk = Walk::new(&chunk.records, chunk.stamp, 0);
    for found in walk.by_ref() {
        let Found::Record { record, .. } = found else { return Err("records are damaged") };
        let is_left_out = TopicKey::parse_replica(record.topic())
            .and_then(|key| key.owner())
            .is_some_and(|owner| left_out.contains(&owner));
        if !is_left_out {
            check_record(&record, owners)?;
        }
    }
    if walk.offset() == chunk.records.len() { Ok(()) } else { Err("records are cut off") }
}

fn check_record(record: &Record<'_>, owners: &[NodeId]) -> Result<(), &'static str> {
    let key = TopicKey::parse(record.topic()).ok_or("a topic has no valid name")?;
    let owner =
        key.owner().map(NodeId::new).or(owners.first().copied()).ok_or("the stream names no owner")?;
    if !owners.contains(&owner) {
        return Err("records are of a node that is not spoken for");
    }
    let is_channel = |name: &str| ChannelName::new(name).is_ok();
    match *record {
        Record::Messages { span, frames, .. } if has_messages(owner, span, frames) => Ok(()),
        Record::Messages { .. } => Err("messages are not what their numbers say"),
        Record::Finished { channel, .. }
        | Record::Requeued { channel, .. }
        | Record::Redelivered { channel, .. }
            if is_channel(channel) =>
        {
            Ok(())
        }
        Record::Control { op: Op::SegmentDropped { .. }, .. } => Err("a change is about no topic"),
        Record::Control { number, .. } if number >= CHANGE_MAX => {
            Err("a change has a number from the future")
        }
        Record::Control { op, .. } if op.sequence() >= SEQUENCE_END => {
            Err("a message has a number from the future")
        }
        Record::Control { channel, .. } if channel.is_empty() || is_channel(channel) => Ok(()),
        Record::Finished { .. }
        | Record::Requeued { .. }
        | Record::Redelivered { .. }
        | Record::Control { .. } => Err("a channel has no valid name"),
        Record::Index { .. } | Record::Unknown { .. } => Err("a record is of a kind that is not kept"),
    }
}

/// Whether `frames` are exactly the messages of `span`, with the owner's ids.
fn has_messages(owner: NodeId, span: Span, frames: &[u8]) -> bool {
    let expected = (MessageId::new(owner.tag(), span.first), span.count.into(), frames.len());
    span.end() < SEQUENCE_END && nsq::consecutive_messages(frames) == Some(expected)
}

#[cfg(test)]
mod tests {
    use bruit_env::AlignedBuf;
    use bruit_journal::{NewRecord, record::IndexRun};
    use bytes::BytesMut;

    use super::*;

    const OWNER: NodeId = NodeId::new(0xabcd_0000_0000_0001);
    const AWAY: NodeId = NodeId::new(0x1234_0000_0000_0002);

    fn chunk(records: &[NewRecord<'_>]) -> Chunk {
        let mut bytes = AlignedBuf::default();
        records.iter().for_each(|record| record.encode(7, &mut bytes));
        Chunk { stamp: 7, records: bytes.freeze() }
    }

    fn verdict(record: NewRecord<'_>) -> Result<(), &'static str> {
        check(&chunk(&[record]), &[OWNER, AWAY], &BTreeSet::new())
    }

    /// Messages with these numbers, whose ids bear the tag of `from`.
    fn frames(from: NodeId, numbers: &[u64]) -> BytesMut {
        let mut frames = BytesMut::new();
        for number in numbers {
            nsq::put_message(&mut frames, 1, 1, MessageId::new(from.tag(), *number), b"body");
        }
        frames
    }

    fn change<'a>(topic: &'a str, channel: &'a str, op: Op, number: u64) -> NewRecord<'a> {
        NewRecord::Control { topic, channel, op, number }
    }

    #[test]
    fn messages_are_kept_only_under_their_owners_numbers() {
        let messages = |topic, first, frames: &BytesMut| {
            let span = Span { first, count: 2 };
            verdict(NewRecord::Messages { topic, span, due: 0, frames })
        };
        let copy = format!("{:016x}/t", AWAY.bits());
        assert_eq!(messages("t", 5, &frames(OWNER, &[5, 6])), Ok(()));
        assert_eq!(messages(&copy, 5, &frames(AWAY, &[5, 6])), Ok(()));
        let last = SEQUENCE_END - 1;
        for (first, wrong) in [
            (5, frames(AWAY, &[5, 6])),
            (5, frames(OWNER, &[5, 7])),
            (5, frames(OWNER, &[5])),
            (5, frames(OWNER, &[5, 6, 7])),
            (last, frames(OWNER, &[last, last + 1])),
            (5, BytesMut::from(&frames(OWNER, &[5, 6])[..70])),
        ] {
            assert_eq!(messages("t", first, &wrong), Err("messages are not what their numbers say"));
        }
        let stranger = format!("{:016x}/t", 9);
        assert_eq!(
            messages(&stranger, 5, &frames(NodeId::new(9), &[5, 6])),
            Err("records are of a node that is not spoken for")
        );
        assert_eq!(messages("no topic!", 5, &frames(OWNER, &[5, 6])), Err("a topic has no valid name"));
    }

    #[test]
    fn changes_of_the_journal_itself_or_from_the_future_are_refused() {
        let created = |first| Op::ChannelCreated { first, follows: true };
        assert_eq!(verdict(change("t", "c", created(5), 1)), Ok(()));
        for (record, why) in [
            (change("t", "c", created(5), CHANGE_MAX), "a change has a number from the future"),
            (change("t", "c", created(SEQUENCE_END), 1), "a message has a number from the future"),
            (change("t", "not a channel", created(5), 1), "a channel has no valid name"),
            (change("t", "", Op::SegmentDropped { segment: 5 }, 1), "a change is about no topic"),
            (NewRecord::Finished { topic: "t", channel: "", spans: &[] }, "a channel has no valid name"),
            (
                NewRecord::Index { topic: "t", runs: &[] as &[IndexRun] },
                "a record is of a kind that is not kept",
            ),
        ] {
            assert_eq!(verdict(record), Err(why));
        }
    }

    #[test]
    fn no_damage_passes_and_none_does_harm() {
        let frames = frames(OWNER, &[5, 6]);
        let span = Span { first: 5, count: 2 };
        let whole = chunk(&[
            change("t", "c", Op::ChannelCreated { first: 5, follows: true }, 1),
            NewRecord::Messages { topic: "t", span, due: 0, frames: &frames },
        ]);
        let judge = |records: Vec<u8>| {
            check(&Chunk { stamp: 7, records: records.into() }, &[OWNER], &BTreeSet::new())
        };
        assert_eq!(judge(whole.records.to_vec()), Ok(()));
        for place in 0..whole.records.len() {
            let mut damaged = whole.records.to_vec();
            damaged[place] ^= 0x10;
            // Records are padded, and nothing is in between.
            let is_same = |chunk: &[u8]| {
                let found = Walk::new(chunk, 7, 0).filter(|found| matches!(found, Found::Record { .. }));
                found
                    .map(|found| format!("{found:?}"))
                    .eq(Walk::new(&whole.records, 7, 0).map(|found| format!("{found:?}")))
            };
            assert!(judge(damaged.clone()).is_err() || is_same(&damaged), "byte {place}");
            // A stretch may end between two records.
            let cut = judge(whole.records[..place].to_vec());
            assert!(
                cut.is_err() || place == 0 || judge(whole.records[place..].to_vec()).is_ok(),
                "cut at {place}"
            );
        }
    }
}

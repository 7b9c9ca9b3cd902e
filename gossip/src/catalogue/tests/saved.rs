//! Files of names that other versions wrote.

use bruit_wire::WallMs;

use super::*;

/// What the first version saved after `gone` and `orders/gone` were deleted.
const FIRST: &[u8] = include_bytes!("../../../../node/core/journal/golden/format-1/catalogue");
/// A minute later.
const THEN: Now = Now { elapsed: Duration::ZERO, wall_ms: WallMs(1_797_501_300_000) };

fn names(node: &Node) -> Vec<String> {
    let view = node.view(&[]);
    let names = view.topics().into_iter().flat_map(|topic| {
        let channels = view.channels(topic.as_str());
        let channels: Vec<String> = channels.iter().map(|channel| format!("{topic}/{channel}")).collect();
        std::iter::once(topic.to_string()).chain(channels)
    });
    names.collect()
}

/// A node that holds two deleted names, and starts with `saved`.
fn started(saved: Vec<u8>) -> Node {
    let mut node = Node::new(1);
    let held = ["orders", "orders/gone", "gone", "gone/c"];
    node.held = held.iter().zip(1..).map(|(text, number)| (name(text), number)).collect();
    node.saved = saved;
    node.restart(THEN);
    node
}

const KNOWN: [&str; 10] = [
    "emptied",
    "orders",
    "orders/audit",
    "orders/billing",
    "paused",
    "paused/c",
    "paused/emptied",
    "waiting",
    "waiting/emptied",
    "waiting/late",
];

#[test]
fn a_file_of_the_first_version_is_still_read() {
    let node = started(FIRST.to_vec());
    assert_eq!(names(&node), KNOWN);
    assert!(
        node.holds("orders") && !node.holds("orders/gone") && !node.holds("gone"),
        "deletes are remembered"
    );
}

fn records(file: &[u8]) -> Vec<Vec<u8>> {
    let mut rest = file.strip_prefix(b"bruit-names 1\n").unwrap();
    let mut records = Vec::new();
    while let Some((len, after)) = rest.split_first_chunk() {
        let len = usize::from(u16::from_le_bytes(*len));
        records.push(after[4..4 + len].to_vec());
        rest = &after[4 + len..];
    }
    records
}

#[test]
fn what_a_newer_version_adds_to_a_file_is_skipped() {
    let mut file = b"bruit-names 2, with notes\n".to_vec();
    let mut push = |record: &[u8]| {
        file.extend(u16::try_from(record.len()).unwrap().to_le_bytes());
        file.extend(crc32fast::hash(record).to_le_bytes());
        file.extend(record);
    };
    for record in records(FIRST) {
        push(&[&record[..], b"one more field"].concat());
        push(b"\0a record of another kind");
    }
    let node = started(file);
    assert_eq!(names(&node), KNOWN);
    assert!(!node.holds("orders/gone") && !node.holds("gone"));
}

#[test]
fn a_channel_of_a_topic_that_was_made_again_outlives_a_crash_before_its_name_is_saved() {
    let (mut node, channel) = (Node::new(1), name("t/c.dead"));
    node.make(now(0), &channel);
    node.delete(now(1000), &name("t"));
    node.make(now(2000), &name("t"));
    node.save();
    node.make(now(3000), &channel);
    node.restart(now(0));
    assert!(node.holds("t/c.dead"));

    node.delete(now(5000), &channel);
    node.save();
    node.held.insert(channel, 9);
    node.restart(now(0));
    assert!(!node.holds("t/c.dead"), "its own deletion had not reached the journal");
}

proptest::proptest! {
    #[test]
    fn appended_changes_restore_what_the_whole_file_does(
        steps in proptest::collection::vec((0_u8..6, 0_usize..5, 0_u64..4_000), 1..40),
    ) {
        let (mut node, mut file, mut ms) = (Node::new(1), Vec::new(), 0);
        for (what, which, pause) in steps {
            ms += pause;
            let (now, text) = (now(ms), ["t", "t/a", "t/b", "u", "u/a"][which]);
            match what {
                0 | 1 => node.make(now, &name(text)),
                2 => node.delete(now, &name(text)),
                3 => drop(node.catalogue.order(now, &name(text), crate::Order::Pause)),
                4 => drop(node.catalogue.set_policy(now, (text, "keep"), Some("1d").filter(|_| pause % 2 == 0), "")),
                _ => node.catalogue.tick(now),
            }
            let unsaved = node.catalogue.take_unsaved(false);
            if unsaved.is_whole {
                file.clear();
            }
            file.extend(unsaved.bytes);

            let mut restored = Node::new(1).catalogue;
            restored.restore(&file);
            proptest::prop_assert_eq!(restored.saved(), node.catalogue.saved());
        }
    }
}

#[test]
fn one_more_queue_takes_as_many_bytes_however_many_there_are() {
    let mut node = Node::new(1);
    node.catalogue.take_unsaved(false);
    let sizes = Vec::from_iter((100..400).map(|number| {
        let topic = format!("t{number}");
        node.make(now(0), &name(&format!("{topic}/c")));
        node.catalogue.set_policy(now(0), (&topic, "keep"), Some("1d"), "");
        node.catalogue.take_unsaved(false).bytes.len()
    }));
    assert!(sizes.iter().all(|size| (50..200).contains(size)), "{sizes:?}");
}

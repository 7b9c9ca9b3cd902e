//! Queues that come and go all day.

use bruit_wire::Capabilities;

use super::{super::notes::Note, *};
use crate::{Entry, MeshTime, PolicyEdit, Verb, packet::Items};

const MINUTE: u64 = 60_000;
const LIMIT: usize = 1 << 22;

fn policies_of(topic: &str) -> [(String, String); 3] {
    [
        (format!("{topic}/amqp"), "unused".into()),
        (format!("{topic}/amqp"), "default:expire".into()),
        ("amq.x.events".into(), format!("route:{topic}:1")),
    ]
}

fn edit(node: &mut Node, at: u64, topic: &str, edit: PolicyEdit<'_>) {
    let stamp = node.catalogue.stamp_of_change(now(at));
    for (pattern, key) in policies_of(topic) {
        node.catalogue.edit_policy(stamp, (&pattern, &key), edit, "");
    }
}

fn command(node: &mut Node, at: u64, name: &Name, verb: Verb) {
    let id = node.catalogue.decide(now(at), name, verb);
    node.catalogue.record(name, id, &[Entry::Given, Entry::Before { owner: node.id, first: 1, end: 9 }]);
    node.obey(now(at));
    node.catalogue.take_names_with_new_boundaries();
}

fn declare(node: &mut Node, at: u64, topic: &str) {
    let queue = name(&format!("{topic}/amqp"));
    command(node, at, &queue, Verb::Create);
    node.make(now(at), &queue);
    edit(node, at, topic, PolicyEdit::Set(Some("1m"), None));
}

fn delete(node: &mut Node, at: u64, topic: &str, unset: PolicyEdit<'_>) {
    edit(node, at, topic, unset);
    let queue = name(&format!("{topic}/amqp"));
    command(node, at, &queue, Verb::Delete);
    node.catalogue.note_unused(&queue);
    command(node, at, &name(topic), Verb::Delete);
}

/// Exchange names and notes. Return the number of changes.
fn talk(at: u64, a: &mut Node, b: &mut Node) -> usize {
    let pass = |from: &Node, to: &mut Node| {
        let notes = from.catalogue.answer_notes(&to.catalogue.notes_digest(), LIMIT);
        let mut merged = Merged::default();
        to.catalogue.merge_notes(now(at), Items::new(&notes), &mut merged);
        merged.news
    };
    exchange(now(at), a, b, LIMIT) + pass(a, b) + pass(b, a)
}

fn hashes(node: &Node) -> (u64, u64) {
    (node.catalogue.hash(), node.catalogue.notes_hash())
}

/// Names, notes, and what readers are shown of policies.
fn size(node: &Node) -> [usize; 4] {
    let Catalogue { names, notes, policies, policy_histories, .. } = &node.catalogue;
    [names.len(), notes.all().count(), policies.len(), policy_histories.len()]
}

const UNSETS: [PolicyEdit<'_>; 4] =
    [PolicyEdit::Forget, PolicyEdit::Retract, PolicyEdit::RetractAndForget, PolicyEdit::Set(None, None)];

#[test]
fn the_catalogue_stops_growing_and_keeps_other_deletions() {
    let [mut a, mut b] = [1, 2].map(Node::new);
    for topic in ["orders", "amq.q.jobs"] {
        declare(&mut a, 0, topic);
        delete(&mut a, 0, topic, PolicyEdit::Forget);
    }
    let before = size(&a);

    let mut sizes = Vec::new();
    for minute in 0..180 {
        let at = minute * MINUTE + 1_000;
        for (number, unset) in UNSETS.into_iter().enumerate() {
            let topic = format!("amq.t.{minute:03}.{number}");
            declare(&mut a, at, &topic);
            delete(&mut a, at, &topic, unset);
        }
        talk(at, &mut a, &mut b);
        assert_eq!(hashes(&a), hashes(&b));
        sizes.push((size(&a), size(&b), b.catalogue.saved().len()));
    }
    let saved = [14, 15, 179].map(|minute| sizes[minute].2);
    assert!(saved[0] < saved[1] && saved[1] == saved[2], "{saved:?}");
    // A node's fact names the last few topics that it has lost, however long ago.
    assert!(sizes[30..].iter().all(|size| *size == sizes[30]), "{:?}", sizes[179]);

    for node in [&mut a, &mut b] {
        node.catalogue.tick(now(200 * MINUTE));
        assert_eq!(size(node)[1..], before[1..]);
        assert!(["orders", "amq.q.jobs"].iter().all(|topic| node.view(&[]).was_deleted(topic)));
    }
}

#[test]
fn a_retraction_is_remembered_from_when_it_was_made_and_still_loses_to_a_renewal() {
    for renews in [false, true] {
        let [mut a, mut b] = [1, 2].map(Node::new);
        declare(&mut a, 0, "amq.t.q");
        talk(0, &mut a, &mut b);
        if renews {
            edit(&mut b, 50 * MINUTE, "amq.t.q", PolicyEdit::Renew);
        }
        edit(&mut a, 60 * MINUTE, "amq.t.q", PolicyEdit::Retract);
        talk(74 * MINUTE, &mut a, &mut b);
        talk(77 * MINUTE, &mut a, &mut b);
        let left = if renews { 3 } else { 0 };
        assert_eq!([&a, &b].map(|node| size(node)[1..].to_vec()), [[left, left, 0]; 2].map(Vec::from));
    }
}

#[test]
fn a_retraction_that_expires_loses_to_a_renewal_and_lasts_a_week_however_old_its_policy_is() {
    const DAY: u64 = 24 * 60 * MINUTE;
    for renews in [false, true] {
        let [mut a, mut b] = [1, 2].map(Node::new);
        edit(&mut a, 0, "orders", PolicyEdit::Set(Some("v"), None));
        talk(0, &mut a, &mut b);
        edit(&mut a, 10 * DAY, "orders", PolicyEdit::RetractAndForget);
        if renews {
            edit(&mut b, 11 * DAY, "orders", PolicyEdit::Renew);
        }
        let left = if renews { 3 } else { 0 };
        for (day, notes) in [(16, 3), (18, left)] {
            talk(day * DAY, &mut a, &mut b);
            assert_eq!([&a, &b].map(|node| size(node)[1..].to_vec()), [[notes, left, 0]; 2].map(Vec::from));
        }
    }
}

#[test]
fn a_node_that_forgets_earlier_takes_nothing_back_but_follows_the_deletion() {
    let [mut slow, mut fast] = [1, 2].map(Node::new);
    declare(&mut slow, 0, "amq.t.q");
    talk(0, &mut slow, &mut fast);
    fast.make(now(0), &name("amq.t.q/amqp"));
    delete(&mut slow, MINUTE, "amq.t.q", PolicyEdit::Forget);

    let start_ms = Some(MeshMs(WALL_MS + 5 * MINUTE));
    fast.catalogue.set_mesh_time(now(13 * MINUTE), MeshTime { start_ms, is_doubted: false });
    talk(13 * MINUTE, &mut slow, &mut fast);
    assert_eq!((fast.holds("amq.t.q"), size(&fast)[2]), (false, 0));
    talk(13 * MINUTE + 2_000, &mut slow, &mut fast);
    assert_eq!(talk(14 * MINUTE, &mut slow, &mut fast), 0);
    assert!(size(&fast)[1] == 0 && size(&slow)[1] > 0);

    talk(17 * MINUTE, &mut slow, &mut fast);
    assert_eq!(hashes(&slow), hashes(&fast));
}

#[test]
fn all_nodes_remember_as_the_last_release_does_while_one_runs_it() {
    let status = |node: &mut Node, at, capabilities: [u8; 8]| {
        let value = [&1_u64.to_le_bytes()[..], &[0], &capabilities].concat();
        let key = storage::storage_key(NodeId::new(7));
        node.catalogue.put_note(Note { stamp: Stamp::at(MeshMs(WALL_MS + at)), key: &key, value: &value });
    };
    let [mut a, mut b] = [1, 2].map(Node::new);
    status(&mut a, 0, [0; 8]);
    for (number, unset) in UNSETS.into_iter().enumerate() {
        declare(&mut a, 0, &format!("amq.t.{number}"));
        delete(&mut a, 0, &format!("amq.t.{number}"), unset);
    }
    let before = size(&a);
    for _ in 0..2 {
        talk(60 * MINUTE, &mut a, &mut b);
    }
    assert_eq!((size(&a)[1], hashes(&a)), (before[1], hashes(&b)));

    // The status, and the policies that were retracted or unset for good.
    a.catalogue.tick(now(WEEK_MS + MINUTE));
    assert_eq!((size(&a)[1], a.catalogue.stats().tombstones), (7, UNSETS.len() as u64));
    status(&mut a, WEEK_MS, Capabilities::OWN.to_bytes());
    a.catalogue.tick(now(WEEK_MS + 2 * MINUTE));
    assert_eq!((size(&a)[1], a.catalogue.stats().tombstones), (1, 0));
}

#[test]
fn a_flood_of_deleted_queues_pushes_out_no_other_deletion() {
    let mut node = Node::new(1);
    node.catalogue.names.set_perishable_limit(10);
    node.delete(now(0), &name("orders"));
    for prefix in ["amq.x", "amq.t"] {
        (0..20).for_each(|number| node.delete(now(1), &name(&format!("{prefix}.{number}"))));
    }
    let view = node.view(&[]);
    for (topic, is_remembered) in
        [("orders", true), ("amq.x.0", false), ("amq.x.10", true), ("amq.t.0", false), ("amq.t.10", true)]
    {
        assert_eq!(view.was_deleted(topic), is_remembered, "{topic}");
    }
}

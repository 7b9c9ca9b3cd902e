//! How notes merge, expire and give way.

use std::time::Duration;

use bruit_wire::{MeshMs, WallMs};

use super::*;
use crate::{About, NodeId};

const DAY: u64 = 24 * 60 * 60 * 1000;
const NOW: Now = Now { elapsed: Duration::from_secs(1), wall_ms: WallMs(20_000 * DAY) };

fn note(ms: u64, key: &str, value: &str) -> Vec<u8> {
    let stamp = Stamp::at(MeshMs(ms)).bits().to_le_bytes();
    let rest = [&stamp[..], &[key.len() as u8], key.as_bytes(), value.as_bytes()].concat();
    [&crc32fast::hash(&rest).to_le_bytes()[..], &rest].concat()
}

fn catalogue() -> Catalogue {
    Catalogue::new(NodeId::new(1), 1, About::default())
}

fn exchange(from: &Catalogue, to: &mut Catalogue, room: usize) -> usize {
    let notes = from.answer_notes(&to.notes_digest(), room);
    let mut merged = Merged::default();
    to.merge_notes(NOW, Items::new(&notes), &mut merged);
    assert!(merged.refused.is_empty());
    merged.news
}

#[test]
fn the_later_note_counts_in_whatever_order_they_come() {
    let now = NOW.wall_ms.0;
    let notes = [note(now, "a", "1"), note(now + 1, "a", "2"), note(now + 1, "a", "3"), note(now, "b", "")];
    let (mut one, mut two) = (catalogue(), catalogue());
    for (first, second) in notes.iter().zip(notes.iter().rev()) {
        one.hear_note(NOW, first);
        two.hear_note(NOW, second);
    }
    assert_ne!(one.notes_hash(), 0);
    assert_eq!(one.notes_hash(), two.notes_hash());
    let kept: BTreeSet<_> = one.notes.notes.values().map(|note| note.to_vec()).collect();
    assert_eq!(kept, notes[2..].iter().cloned().collect());
    assert_eq!(one.hear_note(NOW, &notes[1]), Heard::Known);
}

#[test]
fn an_exchange_brings_what_is_missing_even_in_parts() {
    let (mut one, mut two) = (catalogue(), catalogue());
    for number in 0..2_000 {
        let note = note(NOW.wall_ms.0, &format!("key-{number}"), "value");
        if number % 5 != 0 {
            one.hear_note(NOW, &note);
        }
        if number % 3 != 0 {
            two.hear_note(NOW, &note);
        }
    }
    let mut rounds = 0;
    while one.notes_hash() != two.notes_hash() {
        exchange(&one, &mut two, 10_000);
        exchange(&two, &mut one, 10_000);
        rounds += 1;
    }
    assert!((3..10).contains(&rounds), "{rounds}");
    assert_eq!(exchange(&one, &mut two, 10_000), 0);
}

#[test]
fn golden_digest() {
    let mut catalogue = catalogue();
    catalogue.hear_note(NOW, &note(NOW.wall_ms.0, "key", "value"));
    assert_eq!(catalogue.notes_digest(), b"\xf5\x47\xfd\x7a\x63\x5f\xbb\x63\xbd");
}

#[test]
fn what_is_damaged_or_from_the_future_is_refused() {
    let mut catalogue = catalogue();
    let good = note(NOW.wall_ms.0, "key", "value");
    for at in 0..good.len() {
        let mut bad = good.clone();
        bad[at] ^= 0x10;
        assert_eq!(catalogue.hear_note(NOW, &bad), Heard::Refused("malformed note"));
        assert_eq!(catalogue.hear_note(NOW, &good[..at]), Heard::Refused("malformed note"));
    }
    let bad = [note(NOW.wall_ms.0, "", "value"), note(NOW.wall_ms.0, "key", &"v".repeat(NEWS_MAX))];
    for bad in bad.iter().chain([&note(NOW.wall_ms.0 + 3 * DAY, "key", "value")]) {
        assert!(matches!(catalogue.hear_note(NOW, bad), Heard::Refused(_)));
    }
    assert_eq!(catalogue.notes_hash(), 0);
    assert!(matches!(catalogue.hear_note(NOW, &good), Heard::News(_)));
}

#[test]
fn a_deletion_is_forgotten_after_a_week() {
    let mut catalogue = catalogue();
    let gone = note(NOW.wall_ms.0, "key", "");
    catalogue.hear_note(NOW, &note(NOW.wall_ms.0 - 1, "key", "value"));
    catalogue.hear_note(NOW, &gone);
    catalogue.hear_note(NOW, &note(NOW.wall_ms.0 - 30 * DAY, "old", "value"));
    assert_eq!(catalogue.notes.notes.len(), 2);
    let later = Now { elapsed: Duration::from_millis(8 * DAY), wall_ms: NOW.wall_ms.plus(8 * DAY) };
    catalogue.tick(later);
    assert_eq!(catalogue.notes.notes.len(), 1);
    assert_eq!(catalogue.hear_note(later, &gone), Heard::Known);
    assert_eq!(catalogue.notes.notes.len(), 1);
}

#[test]
fn nodes_that_retire_take_no_room_from_orders_and_are_forgotten_after_a_week() {
    let mut catalogue = catalogue();
    let nodes = (2..10_002).map(NodeId::new);
    let notes: Vec<Bytes> = nodes.filter_map(|node| Some(catalogue.write_off(NOW, node, 1)?.1)).collect();
    assert!(catalogue.was_written_off(NodeId::new(2)) && catalogue.notes.are_few());
    assert!(catalogue.remembers_departures());

    let later = Now { elapsed: Duration::from_millis(8 * DAY), wall_ms: NOW.wall_ms.plus(8 * DAY) };
    catalogue.tick(later);
    assert_eq!(catalogue.hear_note(later, &notes[0]), Heard::Known);
    assert_eq!((catalogue.notes.notes.len(), catalogue.remembers_departures()), (0, false));
}

#[test]
fn an_unlisted_node_is_awaited_until_its_time_is_up_whatever_the_wall_clock_does() {
    let gossip = ([10, 0, 0, 2], 4160).into();
    let peer = crate::Peer { id: NodeId::new(2), generation: 1, renewal: 0, gossip, mesh_port: 4161 };
    let mut catalogue = catalogue();
    catalogue.tick(NOW);
    catalogue.unlist(NOW, &peer, &"h".repeat(255), Duration::from_secs(20));
    let awaited = |passed_ms, step_ms| {
        let elapsed = NOW.elapsed + Duration::from_millis(passed_ms);
        let now = Now { elapsed, wall_ms: NOW.wall_ms.plus(passed_ms + step_ms) };
        catalogue.unlisted(now).count()
    };
    assert_eq!([awaited(0, 2 * DAY), awaited(DAY - 21_000, 0), awaited(DAY - 19_000, 0)], [1, 1, 0]);
}

#[test]
fn a_retirement_holds_for_the_earlier_lives_of_a_node_and_not_for_later_ones() {
    let gossip = ([10, 0, 0, 2], 4160).into();
    let life =
        |generation| crate::Peer { id: NodeId::new(2), generation, renewal: 0, gossip, mesh_port: 4161 };
    let mut catalogue = catalogue();
    catalogue.note_retired(NOW, &life(5));
    catalogue.write_off(NOW, NodeId::new(2), 5);
    assert_eq!([3, 5, 6].map(|generation| catalogue.has_retired(&life(generation))), [true, true, false]);

    // Its drain was cancelled, and a user has had it forgotten later.
    catalogue.write_off(NOW, NodeId::new(2), 6);
    assert!(!catalogue.has_retired(&life(3)));
}

/// Notes with room for `room` more.
fn nearly_full(room: usize) -> Notes {
    let filler =
        (room..NOTES_MAX).map(|number| ((0, Bytes::from(number.to_be_bytes().to_vec())), Bytes::new()));
    Notes { notes: filler.collect(), ..Notes::default() }
}

#[test]
fn a_flood_drops_the_same_notes_on_every_node_and_none_that_is_in_force() {
    let written = |ms, key: &[u8], value: &[u8]| Note { stamp: Stamp::at(MeshMs(ms)), key, value }.to_bytes();
    let in_force = [
        written(1, b"\x03orders\xffkeep", b"\x01\x027d"),
        written(2, b"\x02\x01orders\xff", b"\x01"),
        written(3, b"\x77of a later version", b"?"),
    ];
    let unset = written(4, b"\x03orders\xffexpire", b"\0\0");
    let resumed = (0..50).map(|at| written(100 + at, &[2, 1, b'A' + at as u8, 0xff], b"\0"));
    let flood: Vec<_> = in_force.iter().cloned().chain([unset]).chain(resumed).collect();
    let take = |notes: &mut Notes, bytes: &[u8]| notes.take(Note::parse(bytes).unwrap(), bytes);
    let has = |notes: &Notes, bytes: &[u8]| notes.get(Note::parse(bytes).unwrap().key).is_some();
    let (mut one, mut two) = (nearly_full(10), nearly_full(10));
    for (first, second) in flood.iter().zip(flood.iter().rev()) {
        take(&mut one, first);
        take(&mut two, second);
    }
    assert_eq!((one.hash(), one.notes.len()), (two.hash(), NOTES_MAX));
    assert!(flood[..4].iter().all(|bytes| has(&one, bytes)));

    let later = (0..20).filter(|at| take(&mut one, &written(1000, &[0x77, *at], b"?"))).count();
    assert_eq!((later, one.pauses), (7, 1));
    assert!(in_force.iter().all(|bytes| has(&one, bytes)));
}

#[test]
fn what_is_left_of_amqp_gives_way_to_all_other_notes() {
    let written = |ms, key: &[u8], value: &[u8]| Note { stamp: Stamp::at(MeshMs(ms)), key, value }.to_bytes();
    let others = [
        written(1, &[super::super::departures::GONE, 7, 0, 0, 0, 0, 0, 0, 0], b""),
        written(2, b"\x02\x01orders\xff", b"\0"),
        written(3, b"\x03orders\xffexpire", b""),
    ];
    let mut notes = nearly_full(5);
    let mut flood = Vec::new();
    for kind in ["x", "t"] {
        for at in 0..10 {
            let key = [format!("\x03amq.{kind}.{at}").as_bytes(), b"\xffhome"].concat();
            flood.push(written(100 + at, &key, if at % 2 == 0 { b"" } else { b"\0\0" }));
        }
    }
    for bytes in others.iter().chain(&flood) {
        notes.take(Note::parse(bytes).unwrap(), bytes);
    }
    let has = |bytes: &&Vec<u8>| notes.get(Note::parse(bytes).unwrap().key).is_some();
    assert_eq!([&others[..], &flood[..10], &flood[10..]].map(|it| it.iter().filter(has).count()), [3, 2, 0]);
}

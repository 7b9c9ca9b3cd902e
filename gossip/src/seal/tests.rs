//! Sealing and opening.

use std::collections::BTreeSet;

use bruit_wire::WallMs;
use proptest::prelude::*;

use super::*;
use crate::Identity;

const A: NodeId = NodeId::new(0x0123_4567_89ab_cdef);
const B: NodeId = NodeId::new(2);

fn keyring(number: u8) -> Keyring {
    Keyring::new(Secret::new([number; 32]))
}

fn sealer(me: NodeId) -> Sealer {
    Sealer::new("bruit", &keyring(1), me, 300, 0xdead_beef)
}

fn seal(sealer: &mut Sealer, datagram: &[u8]) -> Vec<u8> {
    let mut out = b"left over".to_vec();
    sealer.seal(datagram, &mut out);
    out
}

/// Open a copy of the packet.
fn open(sealer: &mut Sealer, packet: &[u8]) -> Result<(NodeId, Vec<u8>), SealError> {
    let mut packet = packet.to_vec();
    sealer.open(&mut packet).map(|opened| (opened.sender, opened.bytes.to_vec()))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

// These bytes were computed from RFC 5869 and RFC 8439 by a program that shares no code with this one.
#[test]
fn golden_packets() {
    let mut a = sealer(A);
    a.session.next.counter = 0;
    let (first, second) = (seal(&mut a, b"hello"), seal(&mut a, b"hello"));
    assert_eq!(hex(&first), "013ef90123456789abcdefac02deadbeef00b8d4de66099197d89fc03e28f433c6be998ae00078");
    assert_eq!(
        hex(&second),
        "013ef90123456789abcdefac02deadbeef017a9d3a2c5bfb436ef08472fc9dc8341f86cb7a76a4"
    );
    let mut b = sealer(B);
    assert_eq!(open(&mut b, &second), Ok((A, b"hello".to_vec())));
    assert_eq!(open(&mut b, &first), Ok((A, b"hello".to_vec())));
}

#[test]
fn the_largest_datagram_fits_and_one_byte_more_is_not_looked_at() {
    let mut a = Sealer::new("bruit", &keyring(1), A, u64::MAX, u32::MAX);
    a.session.next.counter = COUNTER_LAST;
    let largest = seal(&mut a, &[7; DATAGRAM_MAX]);
    assert_eq!((largest.len(), SEAL_OVERHEAD), (SEALED_MAX, 44));
    assert_eq!(open(&mut sealer(B), &largest), Ok((A, vec![7; DATAGRAM_MAX])));
    let larger = seal(&mut a, &[7; SEALED_MAX]);
    assert_eq!(open(&mut sealer(B), &larger), Err(SealError::Oversized));
    let empty = seal(&mut a, b"");
    assert_eq!(open(&mut sealer(B), &empty), Ok((A, Vec::new())));
}

#[test]
fn no_bit_can_be_changed_and_no_byte_cut_or_added() {
    let mut b = sealer(B);
    let packet = seal(&mut sealer(A), b"hello");
    for place in 0..packet.len() * 8 {
        let mut changed = packet.clone();
        changed[place / 8] ^= 1 << (place % 8);
        let expected: &[SealError] = match place / 8 {
            0 => &[SealError::Version],
            1 | 2 => &[SealError::Key],
            _ => &[SealError::Forged, SealError::Truncated],
        };
        let error = open(&mut b, &changed).unwrap_err();
        assert!(expected.contains(&error), "bit {place}: {error}");
    }
    for cut in 0..packet.len() {
        let error = open(&mut b, &packet[..cut]).unwrap_err();
        assert!(matches!(error, SealError::Truncated | SealError::Forged), "{cut}: {error}");
    }
    assert_eq!(open(&mut b, &[&packet[..], b"!"].concat()), Err(SealError::Forged));
    assert!(open(&mut b, &packet).is_ok(), "none of these attempts used its number up");
}

#[test]
fn nothing_is_taken_twice_and_nothing_of_an_older_life() {
    let (mut a, mut b) = (sealer(A), sealer(B));
    let packets: Vec<_> = (0..5).map(|_| seal(&mut a, b"x")).collect();
    for packet in packets.iter().rev() {
        assert!(open(&mut b, packet).is_ok());
        assert_eq!(open(&mut b, packet), Err(SealError::Replayed));
    }
    let unseen = seal(&mut a, b"x");
    let mut restarted = Sealer::new("bruit", &keyring(1), A, 301, 0xdead_beef);
    assert!(open(&mut b, &seal(&mut restarted, b"y")).is_ok());
    assert_eq!(open(&mut b, &unseen), Err(SealError::Replayed));
}

#[test]
fn a_node_knows_its_own_packets_from_those_of_its_copy() {
    let mut a = sealer(A);
    let mine = seal(&mut a, b"x");
    assert_eq!(open(&mut a, &mine), Err(SealError::Reflected));
    assert_eq!(open(&mut sealer(A), &mine), Err(SealError::Reflected));
    let mut copy = Sealer::new("bruit", &keyring(1), A, 300, 5);
    assert_eq!(open(&mut a, &seal(&mut copy, b"x")), Err(SealError::SameNode));
    let mut restarted = Sealer::new("bruit", &keyring(1), A, 301, 6);
    assert_eq!(open(&mut a, &seal(&mut restarted, b"x")), Err(SealError::SameNode));
    assert_eq!(open(&mut restarted, &mine), Err(SealError::Reflected), "an older life");
    let mut changed = seal(&mut copy, b"x");
    *changed.last_mut().unwrap() ^= 1;
    assert_eq!(open(&mut a, &changed), Err(SealError::Forged), "anybody can write this id");
    // Other nodes take both for the same node, each with its own numbers.
    let mut b = sealer(B);
    assert!(open(&mut b, &mine).is_ok() && open(&mut b, &seal(&mut copy, b"x")).is_ok());
}

#[test]
fn another_cluster_name_or_secret_is_foreign() {
    let packet = seal(&mut sealer(A), b"x");
    let mut named = Sealer::new("other", &keyring(1), B, 1, 1);
    let mut secret = Sealer::new("bruit", &keyring(2), B, 1, 1);
    let mut none = Sealer::new("bruit", &Keyring::open(), B, 1, 1);
    for stranger in [&mut named, &mut secret, &mut none] {
        assert_eq!(open(stranger, &packet), Err(SealError::Key));
        assert_eq!(open(&mut sealer(A), &seal(stranger, b"y")), Err(SealError::Key));
    }
    let mut open_too = Sealer::new("bruit", &Keyring::open(), A, 1, 1);
    assert!(open(&mut none, &seal(&mut open_too, b"x")).is_ok());
}

#[test]
fn a_rotation_never_makes_a_node_deaf() {
    let (old, new) = (keyring(1), Secret::new([2; 32]));
    let (mut a, mut b) = (sealer(A), sealer(B));
    let mut held = old.clone();
    held.install(new.clone()).unwrap();
    let mut used = held.clone();
    used.activate(new.fingerprint()).unwrap();
    let steps = [(&old, &held), (&held, &held), (&used, &held), (&held, &used), (&used, &used)];
    for (at_a, at_b) in steps {
        a.set_keyring(at_a);
        b.set_keyring(at_b);
        let (of_a, of_b) = (seal(&mut a, b"x"), seal(&mut b, b"y"));
        assert!(open(&mut b, &of_a).is_ok() && open(&mut a, &of_b).is_ok());
        assert_eq!(open(&mut b, &of_a), Err(SealError::Replayed));
    }
    let before = seal(&mut a, b"x");
    a.set_keyring(&old);
    let with_the_old_key = seal(&mut a, b"x");
    b.set_keyring(&Keyring::new(new));
    assert_eq!(open(&mut b, &with_the_old_key), Err(SealError::Key));
    assert!(open(&mut b, &before).is_ok());
}

#[test]
fn secrets_whose_ids_collide_both_open() {
    let (mut a, mut b) = (sealer(A), sealer(B));
    let foreign = Key::new(&"bruit".into(), &Secret::new([3; 32]));
    b.keys.insert(0, Key { id: a.used.id, ..foreign });
    let packet = seal(&mut a, b"x");
    assert!(open(&mut b, &packet).is_ok());
    let mut changed = seal(&mut a, b"x");
    *changed.last_mut().unwrap() ^= 1;
    assert_eq!(open(&mut b, &changed), Err(SealError::Forged));
}

#[test]
fn a_session_that_has_run_out_of_numbers_goes_on_in_the_next() {
    let (mut a, mut b) = (sealer(A), sealer(B));
    a.session.next.counter = COUNTER_LAST;
    let (last, first) = (seal(&mut a, b"x"), seal(&mut a, b"x"));
    assert_eq!(a.session.next, Position { generation: 300, salt: 0xdead_bef0, counter: COUNTER_FIRST + 1 });
    for packet in [&last, &first] {
        assert_eq!(open(&mut a, packet), Err(SealError::Reflected));
        assert!(open(&mut b, packet).is_ok());
        assert_eq!(open(&mut b, packet), Err(SealError::Replayed));
    }
}

#[test]
fn a_node_is_heard_beside_its_copy() {
    let (mut a, mut b) = (sealer(A), sealer(B));
    let mut copy = Sealer::new("bruit", &keyring(1), A, 400, 5);
    assert!(open(&mut b, &seal(&mut copy, b"x")).is_ok());
    assert_eq!(open(&mut b, &seal(&mut a, b"x")), Err(SealError::Replayed));
    assert_eq!(open(&mut a, &seal(&mut copy, b"x")), Err(SealError::SameNode));
    for node in [&mut a, &mut copy] {
        assert!(open(&mut b, &seal(node, b"x")).is_ok());
    }
}

#[test]
fn a_node_is_heard_however_often_it_starts() {
    let (mut identity, mut b) = (Identity::first(A.bits()), sealer(B));
    for start in 0..20 {
        identity = identity.restarted(WallMs(1_798_000_000_000 + start));
        let mut a = Sealer::new("bruit", &keyring(1), A, identity.generation, start as u32);
        assert!(open(&mut b, &seal(&mut a, b"x")).is_ok(), "start {start}");
    }
}

#[test]
fn a_second_seal_under_the_last_short_generation_leaves_the_long_one_in_use() {
    let mut b = sealer(B);
    let generations = [3, 1_798_000_000_000, Identity::SHORT_LAST, Identity::SHORT_LAST, 1_798_000_000_005];
    for (salt, generation) in (0..).zip(generations) {
        let mut a = Sealer::new("bruit", &keyring(1), A, generation, salt);
        assert!(open(&mut b, &seal(&mut a, b"x")).is_ok(), "{generation}");
    }
}

#[test]
fn no_number_is_used_twice_under_one_key() {
    let mut used = BTreeSet::new();
    let mut seal_anew = |sealer: &mut Sealer| {
        let place = Header::parse(&seal(sealer, b"x")).unwrap().0.place;
        assert!(used.insert((place.generation, place.salt, place.counter)), "{place:?}");
    };
    // Salts are random, so they may be the same by chance.
    seal_anew(&mut Sealer::new("bruit", &keyring(1), A, 1_797_999_999_999, 7));
    let mut a = Sealer::new("bruit", &keyring(1), A, 1_798_000_000_000, 7);
    for newer in 1..4 {
        let mut copy = Sealer::new("bruit", &keyring(1), A, 1_798_000_000_000 + newer, 9);
        (0..3).for_each(|_| seal_anew(&mut a));
        // The node goes on in the life of its copy.
        assert_eq!(open(&mut a, &seal(&mut copy, b"x")), Err(SealError::SameNode));
    }
}

#[test]
fn numbers_have_one_spelling_and_an_end() {
    for number in [0, 1, 0x7f, 0x80, 0x3fff, 0x4000, COUNTER_LAST, GENERATION_LAST] {
        let mut bytes = Vec::new();
        put_varint(&mut bytes, number);
        assert_eq!(take_number(&bytes, GENERATION_LAST), Ok((number, &[][..])));
    }
    for bad in [&[0x80, 0][..], &[0x80], &[], &[0xff; 6], &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1]] {
        assert_eq!(take_number(bad, COUNTER_LAST), Err(SealError::Truncated), "{bad:?}");
    }
    assert!(take_number(&[0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 1], GENERATION_LAST).is_err());
}

proptest! {
    #[test]
    fn any_bytes_are_dropped(mut bytes in prop::collection::vec(any::<u8>(), 0..1300), like in any::<bool>()) {
        let mut b = sealer(B);
        if like && bytes.len() > 3 {
            bytes[0] = VERSION;
            bytes[1..3].copy_from_slice(&b.used.id);
        }
        prop_assert!(b.open(&mut bytes).is_err());
    }

    #[test]
    fn any_datagram_comes_back(
        datagram in prop::collection::vec(any::<u8>(), 0..=DATAGRAM_MAX), me in any::<u64>(),
        generation in any::<u64>(), salt in any::<u32>(), counter in 0..=COUNTER_LAST,
    ) {
        prop_assume!(me != B.bits());
        let mut a = Sealer::new("bruit", &keyring(1), NodeId::new(me), generation, salt);
        a.session.next.counter = counter;
        let packet = seal(&mut a, &datagram);
        prop_assert!(packet.len() <= datagram.len() + SEAL_OVERHEAD);
        prop_assert_eq!(open(&mut sealer(B), &packet), Ok((NodeId::new(me), datagram)));
    }
}

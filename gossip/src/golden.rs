//! What the last release sends and has stored, recorded from it. Its nodes have to work beside this version.
//!
//! | in `golden/` | what it has |
//! |---|---|
//! | `names-00aabd7.txt` | What [`datagrams`] and [`legs`] return there. This version has to read it, and write the same. |
//! | `notes-00aabd7.txt` | The same for [`notes`]: the news of orders, policies and copies, and an exchange of them. |
//! | `sealed-00aabd7.txt` | Datagrams as they went over the cable: the ports of both nodes, and the packet. A policy is set, a channel is paused, and a node with `--forget-after 15m` stops. |
//! | `stored-00aabd7.txt` | The file `catalogue` of the recorded data directory. |

use std::{net::SocketAddr, time::Duration};

use bruit_wire::{ChannelName, TopicName, WallMs};
use foca::{Header, Member, Message, State};

use crate::{
    About, Catalogue, Input, Keyring, LocalChange, LocalWhat, MemberState, Mesh, Name, NodeId, Now, Order,
    Output, Peer, Profile, Sealer, Secret, Setup, codec,
    packet::{self, Builder, Datagram, Item, Look},
};

const NAMES: &str = include_str!("golden/names-00aabd7.txt");
const NOTES: &str = include_str!("golden/notes-00aabd7.txt");
const SEALED: &str = include_str!("golden/sealed-00aabd7.txt");
const STORED: &str = include_str!("golden/stored-00aabd7.txt");
const NOW: Now = Now { elapsed: Duration::from_secs(1), wall_ms: WallMs(1_800_000_000_000) };

/// Node 1 speaks, node 2 listens, and they talk about the others.
fn peer(number: u8) -> Peer {
    let ip = if number == 3 { "fe80::3".parse().unwrap() } else { [10, 0, 0, number].into() };
    let mesh_port = if number == 4 { 9_000 } else { 4_161 };
    let gossip = SocketAddr::new(ip, 4_160);
    Peer { id: NodeId::new(number.into()), generation: 300, renewal: number.into(), gossip, mesh_port }
}

fn about(number: u8) -> About {
    About {
        broadcast_addresses: vec![format!("host-{number}"), "10.0.0.9".to_owned()],
        hostname: format!("host-{number}"),
        tcp_port: 4_150,
        http_port: 4_151,
        version: "0.7.0".to_owned(),
        topology_zone: "zone".to_owned(),
        topology_region: "region".to_owned(),
        draining: true,
        tcp_at_gossip: true,
        registrants: Vec::new(),
        registered_from: None,
    }
}

fn name(topic: &str, channel: Option<&str>) -> Name {
    let channel = channel.map(|channel| ChannelName::new(channel).unwrap());
    Name { topic: TopicName::new(topic).unwrap(), channel }
}

fn local(topic: &str, channel: Option<&str>, what: LocalWhat) -> LocalChange {
    LocalChange { name: name(topic, channel), number: 1, what }
}

/// Return every kind of news.
fn news() -> Vec<Vec<u8>> {
    let mut catalogue = Catalogue::new(NodeId::new(1), 300, about(1));
    catalogue.local(NOW, &local("orders", None, LocalWhat::Created));
    catalogue.local(NOW, &local("orders", Some("mail"), LocalWhat::Created));
    catalogue.local(NOW, &local("lost", None, LocalWhat::Created));
    catalogue.local(NOW, &local("lost", None, LocalWhat::Gone));
    catalogue.create_by_time(NOW, &name("deleted", Some("mail")));
    catalogue.delete(NOW, &name("deleted", None));
    catalogue.tombstone(NOW, &name("orders", None).topic, NodeId::new(1));
    let registrant = About { registered_from: Some(peer(3).gossip), ..about(9) };
    catalogue.register(NodeId::new(9), registrant);
    let mut news: Vec<_> = std::iter::from_fn(|| catalogue.take_news()).collect();
    // Too many changes to tell one by one: only their number is told.
    for number in 0..100 {
        catalogue.local(NOW, &local(&format!("many-{number}"), None, LocalWhat::Created));
    }
    news.extend(std::iter::from_fn(|| catalogue.take_news()));
    news.into_iter().map(|(_, bytes)| bytes.to_vec()).collect()
}

fn datagrams() -> Vec<Vec<u8>> {
    let (me, other) = (peer(1), peer(3));
    let messages = [
        Message::Announce,
        Message::Feed,
        Message::Gossip,
        Message::Broadcast,
        Message::Ping(7),
        Message::Ack(7),
        Message::PingReq { target: other, probe_number: 7 },
        Message::IndirectPing { origin: other, probe_number: 7 },
        Message::IndirectAck { target: other, probe_number: 7 },
        Message::ForwardedAck { origin: other, probe_number: 7 },
    ];
    let mut datagrams = Vec::new();
    for message in messages {
        let mut packet = Vec::new();
        codec::put_header(&mut packet, &Header { src: me, src_incarnation: 500, dst: peer(2), message });
        if datagrams.len() == 2 {
            packet.extend_from_slice(&3_u16.to_be_bytes());
            codec::put_member(&mut packet, &Member::new(other, 1, State::Alive));
            codec::put_member(&mut packet, &Member::new(peer(4), 500, State::Suspect));
            codec::put_member(&mut packet, &Member::new(peer(5), 0, State::Down));
        }
        let mut builder = Builder::swim(&packet);
        builder.push(&Item::Summary { members: 1, catalogue: u64::MAX }.to_bytes());
        datagrams.push(builder.finish().to_vec());
    }
    for item in news() {
        let mut builder = Builder::news();
        builder.push(&Item::Catalogue(&item).to_bytes());
        datagrams.push(builder.finish().to_vec());
    }
    let mut builder = Builder::news();
    builder.push(&Item::Accuse { accuser: me.id, subject: peer(4), incarnation: 500 }.to_bytes());
    builder.push(&Item::Left(other).to_bytes());
    datagrams.push(builder.finish().to_vec());
    datagrams.push(packet::look(&Look { nonce: 77, subject: peer(2), suspected: None }).to_vec());
    datagrams.push(packet::look(&Look { nonce: 78, subject: peer(2), suspected: Some(0) }).to_vec());
    datagrams.push(packet::looked(79, &me, 500).to_vec());
    datagrams.push(packet::revive(&peer(2)).to_vec());
    datagrams
}

/// Return a mesh that knows what the speaker, node 1, knows; for any other number, one that knows nothing.
fn mesh(number: u8) -> Mesh {
    let (peer, about) = (peer(number), about(number));
    let setup = Setup { peer, about, profile: Profile::Lan, random: [number; 32], saved: None };
    let mut mesh = Mesh::new(setup, NOW);
    if number == 1 {
        for (topic, channel) in [("orders", None), ("orders", Some("mail")), ("lost", None)] {
            mesh.handle(NOW, Input::Local(local(topic, channel, LocalWhat::Created)));
        }
        mesh.handle(NOW, Input::Local(local("lost", None, LocalWhat::Gone)));
        mesh.create_by_time(NOW, &name("deleted", Some("mail")));
        mesh.handle(NOW, Input::Delete(name("deleted", None)));
    }
    mesh
}

/// Return the legs of two exchanges, one begun by node 1 and one by node 2.
fn legs() -> Vec<Vec<u8>> {
    let mut legs = Vec::new();
    for (first, second) in [(1, 2), (2, 1)] {
        let (mut one, mut two) = (mesh(first), mesh(second));
        let open = one.exchange_open(NOW, &peer(second));
        let answer = two.exchange_answer(NOW, peer(first).id, &open).unwrap();
        let close = one.exchange_close(NOW, peer(second).id, &answer).unwrap();
        legs.extend([open, answer, close].map(|leg| leg.to_vec()));
    }
    legs
}

/// Return what a node says in notes: news, then the legs of an exchange.
fn notes() -> Vec<String> {
    let mut one = mesh(1);
    // Somebody has to be there to hear the news.
    let mut hello = Vec::new();
    let message = Message::Announce;
    codec::put_header(&mut hello, &Header { src: peer(2), src_incarnation: 0, dst: peer(1), message });
    let (from, sender, bytes) = (peer(2).gossip, peer(2).id, &Builder::swim(&hello).finish()[..]);
    one.handle(NOW, Input::Datagram { from, sender, bytes });
    while one.poll_output().is_some() {}
    one.handle(NOW, Input::Order(name("orders", None), Order::Pause));
    one.handle(
        NOW,
        Input::Order(
            name("orders", Some("mail")),
            Order::Empty { until_ms: NOW.wall_ms.as_mesh_assuming_no_skew() },
        ),
    );
    let policy = |key: &str, value: &str| Input::Policy {
        pattern: "orders/*".to_owned(),
        key: key.to_owned(),
        value: Some(value.to_owned()),
        by: "mara".to_owned(),
    };
    one.handle(NOW, policy("max-attempts", "5"));
    one.handle(NOW, Input::FailedOver { served: vec![peer(3).id], others: vec![peer(4).id] });
    let sent = std::iter::from_fn(|| one.poll_output()).filter_map(|output| match output {
        Output::Send { datagram, .. } => Some(("datagram", datagram.to_vec())),
        _ => None,
    });
    let mut said: Vec<_> = sent.collect();
    let mut two = mesh(2);
    let open = one.exchange_open(NOW, &peer(2));
    let answer = two.exchange_answer(NOW, peer(1).id, &open).unwrap();
    let close = one.exchange_close(NOW, peer(2).id, &answer).unwrap();
    said.extend([open, answer, close].map(|leg| ("leg", leg.to_vec())));
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    said.iter().map(|(what, bytes)| format!("{what} {}", hex(bytes))).collect()
}

#[test]
fn notes_are_written_and_read_unchanged() {
    assert_eq!(notes(), NOTES.lines().collect::<Vec<_>>());
    for what in ["datagram", "leg"] {
        let mut mesh = mesh(2);
        let (from, sender) = (peer(1).gossip, peer(1).id);
        let said = recorded_in(NOTES, what);
        if what == "leg" {
            mesh.exchange_answer(NOW, sender, &said[0]).unwrap();
            mesh.exchange_end(NOW, sender, &said[2]).unwrap();
        } else {
            said.iter().for_each(|bytes| mesh.handle(NOW, Input::Datagram { from, sender, bytes }));
        }
        assert!(mesh.stats(NOW).refused.is_empty(), "{:?}", mesh.stats(NOW).refused);
        let view = mesh.view(NOW).unwrap();
        let policies: Vec<_> = view.policies().map(|policy| policy.value.clone()).collect();
        assert_eq!(policies, ["5"], "{what}");
    }
}

fn recorded(what: &str) -> Vec<Vec<u8>> {
    recorded_in(NAMES, what)
}

fn recorded_in(file: &str, what: &str) -> Vec<Vec<u8>> {
    let lines = file.lines().filter_map(|line| line.strip_prefix(what)?.strip_prefix(' '));
    lines.map(bytes).collect()
}

fn bytes(hex: &str) -> Vec<u8> {
    let byte = |pair: &[u8]| u8::from_str_radix(str::from_utf8(pair).unwrap(), 16).unwrap();
    hex.as_bytes().chunks(2).map(byte).collect()
}

/// Return a mesh that has been given these sealed datagrams.
fn having_heard(recorded: &str) -> Mesh {
    let keyring = Keyring::new(Secret::new([7; 32]));
    let mut sealer = Sealer::new("bruit", &keyring, peer(2).id, 1, 1);
    let mut mesh = mesh(2);
    for line in recorded.lines() {
        let (port, rest) = line.split_once(' ').unwrap();
        let from = SocketAddr::from(([127, 0, 0, 1], port.parse().unwrap()));
        let mut packet = bytes(rest.split_once(' ').unwrap().1);
        let opened = sealer.open(&mut packet).unwrap();
        mesh.handle(NOW, Input::Datagram { from, sender: opened.sender, bytes: opened.bytes });
    }
    mesh
}

#[test]
fn sealed_datagrams_are_read_with_their_policy() {
    let mut mesh = having_heard(SEALED);
    assert!(mesh.stats(NOW).refused.is_empty(), "{:?}", mesh.stats(NOW).refused);
    assert!(mesh.stats(NOW).fact_owners >= 2);
    assert_eq!(mesh.view(NOW).unwrap().policy("orders/*", "max-attempts").unwrap().value, "5");
}

#[test]
fn the_stored_catalogue_is_restored() {
    let saved = Some(STORED.lines().flat_map(bytes).collect());
    let setup = Setup { peer: peer(2), about: about(2), profile: Profile::Lan, random: [2; 32], saved };
    let view = Mesh::new(setup, NOW).view(NOW).unwrap();

    assert!(view.was_deleted("removed") && view.channel_was_deleted("plain", "removed"));
    assert!(view.was_made(&name("plain", Some("stopped"))));
    assert_eq!(view.policies().len(), 12);
    let dedupe = view.policy("twice", "default:dedupe").unwrap();
    assert_eq!(dedupe.value, "both 1h by json:/key && 1h by json:/id");
}

#[test]
fn sealed_news_is_understood_and_written_unchanged() {
    let mut sealer = Sealer::new("bruit", &Keyring::new(Secret::new([7; 32])), peer(2).id, 1, 1);
    let (mut notes, mut left) = (0, 0);
    for line in SEALED.lines() {
        let mut packet = bytes(line.rsplit_once(' ').unwrap().1);
        let datagram = Datagram::parse(sealer.open(&mut packet).unwrap().bytes).unwrap();
        assert_ne!(datagram, Datagram::Later);
        let (Datagram::Swim { items, .. } | Datagram::News(items)) = datagram else { continue };
        for written in items {
            let item = Item::parse(written).unwrap();
            assert_eq!(item.to_bytes(), written);
            notes += usize::from(matches!(item, Item::Note(_)));
            left += usize::from(matches!(item, Item::Left(_)));
        }
    }
    assert!(notes > 0 && left > 0, "{notes} {left}");
}

#[test]
fn datagrams_and_exchanges_are_written_unchanged() {
    assert_eq!(datagrams(), recorded("datagram"));
    assert_eq!(legs(), recorded("leg"));
}

#[test]
fn datagrams_are_read() {
    let mut mesh = mesh(2);
    for datagram in recorded("datagram") {
        let (from, sender) = (peer(1).gossip, peer(1).id);
        mesh.handle(NOW, Input::Datagram { from, sender, bytes: &datagram });
    }
    assert!(mesh.stats(NOW).refused.is_empty(), "{:?}", mesh.stats(NOW).refused);
    let view = mesh.view(NOW).unwrap();
    let state = |number| view.member(peer(number).id).map(|member| member.state);
    assert_eq!(state(1), Some(MemberState::Alive));
    assert_eq!(state(3), Some(MemberState::Left));
    assert_eq!(state(4), Some(MemberState::Suspect));
    assert_eq!(state(5), Some(MemberState::Down));
    assert_eq!(view.member(peer(1).id).unwrap().about.as_deref().unwrap().hostname, "host-1");
    assert!(view.knows_channel("orders", "mail") && view.holds_channel(peer(1).id, "orders", "mail"));
    assert!(view.was_deleted("deleted") && view.is_tombstoned("orders", peer(1).id));
    // The third owner is a classic nsqd registered at node 1.
    assert_eq!(mesh.stats(NOW).fact_owners, 3);
}

#[test]
fn exchanges_are_read() {
    let legs = recorded("leg");
    for (number, legs) in [1, 2].into_iter().zip(legs.chunks(3)) {
        // Node 2 takes part in both exchanges and begins the second.
        let mut mesh = mesh(2);
        let speaker = peer(1).id;
        if number == 1 {
            mesh.exchange_answer(NOW, speaker, &legs[0]).unwrap();
            mesh.exchange_end(NOW, speaker, &legs[2]).unwrap();
        } else {
            mesh.exchange_open(NOW, &peer(1));
            mesh.exchange_close(NOW, speaker, &legs[1]).unwrap();
        }
        assert!(mesh.stats(NOW).refused.is_empty());
        let view = mesh.view(NOW).unwrap();
        assert!(view.holds_channel(speaker, "orders", "mail") && view.was_deleted("deleted"));
        assert_eq!(view.member(speaker).unwrap().about.as_deref().unwrap().hostname, "host-1");
    }
}

use bruit_gossip::NodeId;
use bruit_replication::{Owner, ReplicaReport};

use super::{nodes::UPGRADE_MS, *};
use crate::watch::report::{Guards, Lapse, Lapses, Unreachable};

const NOW: u64 = 2 * UPGRADE_MS;

/// A node that is well, and has a complete replica on node 1 or 2.
fn node(number: u64) -> NodeRow {
    let (id, host) = (NodeId::new(number).to_string(), format!("h{number}"));
    let mut node = NodeRow { id, host, state: "alive".into(), since_ms: NOW, ..NodeRow::default() };
    (node.takes_messages, node.keeps_copies, node.lapses) = (true, true, Some(Lapses::default()));
    (node.figures.uptime_s, node.copies.wanted) = (3600, 2);
    let replica = NodeId::new(if number == 1 { 2 } else { 1 });
    node.copies.holders.push(ReplicaReport { node: replica, host: String::new(), complete: true });
    node
}

fn absent(state: &str, for_ms: u64) -> NodeRow {
    NodeRow { state: state.into(), why: "is away".into(), since_ms: NOW - for_ms, lapses: None, ..node(3) }
}

fn checked(change: impl FnOnce(&mut Snapshot)) -> Snapshot {
    let mut mesh = Snapshot { now_ms: NOW, nodes: vec![node(1), node(2)], ..Snapshot::default() };
    change(&mut mesh);
    mesh.diagnose(&Alarms::default(), &Default::default());
    mesh
}

fn told(mesh: &Snapshot) -> Vec<String> {
    mesh.findings.iter().map(|finding| format!("{} {}", finding.what, finding.says)).collect()
}

fn broken(mesh: &Snapshot) -> Vec<(&str, State)> {
    mesh.conditions.iter().filter(|it| it.state != State::Holds).map(|it| (&*it.name, it.state)).collect()
}

fn codes(mesh: &Snapshot) -> Vec<&'static str> {
    mesh.hazards().into_iter().map(|(code, _)| code).collect()
}

#[test]
fn a_node_that_is_too_old_gets_the_remedy_for_that() {
    let says = |version: &str| {
        let node = NodeRow { version: version.to_owned(), ..absent("down", 60_000) };
        told(&checked(|mesh| mesh.nodes.push(node))).remove(0)
    };
    assert_eq!(
        says("0.6.0"),
        "h3 is down or turned away: it runs bruit 0.6.0, which is too old for this mesh. Upgrade it to 0.7.0 first, or stop all \
         nodes and upgrade them together."
    );
    assert!(says("0.7.0").starts_with("h3 is down. Start it again"));
}

#[test]
fn every_condition_holds_in_a_mesh_that_is_well() {
    let mesh = checked(|_| {});
    assert_eq!((mesh.conditions.len(), broken(&mesh), codes(&mesh)), (CONDITIONS.len(), vec![], vec![]));
}

#[test]
fn nothing_is_said_to_hold_while_a_node_has_not_answered() {
    let mesh = checked(|mesh| {
        mesh.nodes.push(NodeRow {
            why: "did not respond".into(),
            is_silent: true,
            quic: "10.0.0.3:4161".into(),
            ..node(3)
        })
    });
    assert!(mesh.conditions.iter().all(|condition| condition.state == State::Unknown));
    assert!(mesh.unanswered[0].contains("UDP 10.0.0.3:4161"));
    assert_eq!(codes(&mesh), ["unanswered"]);
}

#[test]
fn a_lapse_is_unsafe_at_once_and_a_finding_when_it_lasts() {
    for (for_ms, state) in [(59_000, State::Pending), (60_000, State::Fails)] {
        let lapse = Some(Lapse { messages: 50, for_ms });
        let mesh = checked(|mesh| {
            mesh.nodes[0].lapses = Some(Lapses { at_risk: lapse, ..Lapses::default() });
            mesh.nodes[1].lapses = Some(Lapses { one_zone: lapse, ..Lapses::default() });
            mesh.stopped.push(NodeRow { is_unserved: true, ..absent("left", for_ms) });
        });
        assert_eq!(broken(&mesh), ["nodes", "served", "copies", "zones"].map(|name| (name, state)));
        assert_eq!(codes(&mesh).len(), 4);
    }
}

#[test]
fn a_node_without_messages_still_needs_its_replica_before_another_stops() {
    let mesh = checked(|mesh| mesh.nodes[0].copies.holders[0].complete = false);
    assert_eq!((broken(&mesh), codes(&mesh)), (vec![], vec!["unprotected"]));
    assert!(codes(&checked(|mesh| mesh.nodes.truncate(1))).is_empty(), "it has nobody to wait for");
}

#[test]
fn a_node_that_is_down_comes_first_with_who_serves_its_messages() {
    let mesh = checked(|mesh| {
        for (node, messages) in mesh.nodes.iter_mut().zip([5, 4_113]) {
            node.copies.owners.push(Owner {
                node: NodeId::new(3),
                host: "h3".into(),
                messages,
                handed_out: true,
            });
        }
        (mesh.nodes[0].figures.free_bytes, mesh.nodes[0].figures.min_free_bytes) =
            (Some(900_000_000), 512_000_000);
        mesh.nodes.push(NodeRow { lost: 1_204, ..absent("down", 60_000) });
    });
    let expected = [
        "h3 is down. h2 serves its 4,113 unfinished messages. Start it again, or, only if it is gone for good, run `bruit members \
         --forget h3`.",
        "h3 last had 1,204 unfinished messages that no node serves.",
        "h1 has 900 MB left on its disk. It refuses publishes below 512 MB.",
    ];
    assert_eq!(told(&mesh), expected);
}

#[test]
fn a_node_is_to_be_forgotten_by_its_id_if_its_host_would_not_do() {
    let mesh = checked(|mesh| {
        for (id, host) in [("a", "twin:4151"), ("b", "twin:4151"), ("c", "x;reboot"), ("d", "-x")] {
            mesh.nodes.push(NodeRow { id: id.to_owned(), host: host.to_owned(), ..absent("down", 60_000) });
        }
    });
    let names = mesh.findings.iter().filter_map(|it| Some(it.says.split_once("--forget ")?.1));
    assert_eq!(Vec::from_iter(names), ["a`.", "b`.", "c`.", "d`."]);
}

#[test]
fn a_node_is_open_only_beside_one_that_guards_the_same_way_in() {
    let told = |one, other| {
        told(&checked(|mesh| {
            (mesh.nodes[0].figures.guards, mesh.nodes[1].figures.guards) = (Some(one), Some(other))
        }))
    };
    let all =
        |is_guarded| Guards { clients: Some(is_guarded), changes: Some(is_guarded), reads: Some(is_guarded) };
    assert!(told(all(false), all(false)).is_empty() && told(all(true), Guards::default()).is_empty());
    let lookup = Guards { clients: None, ..all(false) };
    assert_eq!(
        told(all(true), lookup),
        ["h2 lets anybody change the mesh over HTTP, while h1 asks for a token."]
    );
}

#[test]
fn a_node_is_unprotected_while_it_does_not_know_of_copies_that_have_messages() {
    let with_copies_at = |keeper: usize, messages| {
        let copies = Owner { node: NodeId::new(1), host: "h1".into(), messages, handed_out: false };
        codes(&checked(|mesh| {
            mesh.nodes.push(node(3));
            mesh.nodes[keeper].copies.owners.push(copies);
        }))
    };
    assert_eq!(with_copies_at(2, 5), ["unprotected"]);
    assert!(with_copies_at(1, 5).is_empty() && with_copies_at(2, 0).is_empty());
}

#[test]
fn a_broken_link_is_a_hazard_only_beside_another() {
    for (is_complete, expected) in [(true, &[][..]), (false, &["unprotected", "unreachable"])] {
        let mesh = checked(|mesh| {
            mesh.nodes[0].figures.unreachable = Some(Unreachable::default());
            mesh.nodes[0].copies.holders[0].complete = is_complete;
        });
        assert_eq!((broken(&mesh), &codes(&mesh)[..]), (vec![("nodes", State::Pending)], expected));
    }
}

#[test]
fn a_node_that_is_away_is_ignored_only_once_its_messages_are_served_and_copied() {
    let hazards = |away_ms, handed_out, at_risk| {
        let mesh = checked(|mesh| {
            let copies = Owner { node: NodeId::new(3), host: "h3".into(), messages: 5, handed_out };
            mesh.nodes[0].copies.owners.push(copies);
            mesh.nodes[0].lapses = Some(Lapses { at_risk, ..Lapses::default() });
            mesh.nodes.push(NodeRow { is_unserved: true, ..absent("down", away_ms) });
        });
        Vec::from_iter(mesh.hazards_ignoring(Duration::from_secs(60)).into_iter().map(|(code, _)| code))
    };
    assert!(hazards(60_000, true, None).is_empty());
    assert_eq!(hazards(59_000, true, None), ["down", "unserved"]);
    assert_eq!(hazards(60_000, false, None), ["down", "unserved"]);
    assert_eq!(hazards(60_000, true, Some(Lapse { messages: 5, for_ms: 0 })), ["at_risk"]);
}

#[test]
fn a_member_without_amqp_is_named_at_once() {
    let findings = |lacks_amqp| {
        let node = NodeRow { host: "old".into(), version: "0.7.0".into(), lacks_amqp, ..NodeRow::default() };
        let mut mesh = Snapshot { nodes: vec![node], ..Snapshot::default() };
        mesh.diagnose(&Alarms::default(), &Policies::default());
        Vec::from_iter(
            mesh.findings.into_iter().map(|it| format!("{} {} {}", it.condition, it.kind, it.what)),
        )
    };
    assert_eq!([true, false].map(findings), [vec!["versions no_amqp old"], vec![]]);
}

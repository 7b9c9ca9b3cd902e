//! Nodes that start again, and nodes that take the place of others.

use super::*;

#[test]
fn a_restarted_node_replaces_its_earlier_life_also_at_another_address() {
    let mut net = Net::of(5);
    net.start(4, 2);
    net.join(4, 0);
    net.run(ms(1_000));
    let generations = |net: &mut Net, node| {
        let id = NodeId::new(1_004);
        net.node(node)
            .roster
            .of(id)
            .filter(|it| it.is_active())
            .map(|it| it.peer.generation)
            .collect::<Vec<_>>()
    };
    for node in 0..4 {
        assert_eq!(generations(&mut net, node), [2]);
    }
    let mut moved = setup(4, 3);
    moved.peer.gossip = address(77);
    net.nodes.remove(&address(4));
    let mesh = Mesh::new(moved, net.clock());
    net.nodes.insert(address(77), Node { mesh, paused: Duration::ZERO });
    net.join(77, 0);
    net.run(ms(1_000));
    for node in 0..4 {
        assert_eq!(generations(&mut net, node), [3], "node {node}");
    }
}

#[test]
fn a_node_with_fewer_lives_than_others_remember_outranks_them() {
    let mut net = Net::of(5);
    net.start(4, 9);
    net.join(4, 0);
    net.run(ms(2_000));
    // The node's data directory is restored from a backup.
    net.start(4, 3);
    net.join(4, 0);
    net.input(address(4), created("orders"));
    net.run(ms(3_000));
    for node in 0..5 {
        assert_eq!(net.alive(node).len(), 5, "node {node}");
        let now = net.clock();
        net.node(node).shown = None;
        assert_eq!(net.node(node).view(now).unwrap().producers("orders").len(), 1, "node {node}");
    }
    // Another node gets the address.
    let mut other = setup(4, 1);
    other.peer.id = NodeId::new(1_099);
    let mesh = Mesh::new(other, net.clock());
    net.nodes.insert(address(4), Node { mesh, paused: Duration::ZERO });
    net.join(4, 0);
    net.run(ms(10_000));
    for node in 0..5 {
        assert_eq!(net.alive(node), [0, 1, 2, 3, 99], "node {node}");
    }
}

#[test]
fn a_new_node_at_the_address_of_a_suspect_answers_for_itself_alone() {
    let mut net = Net::of(3);
    net.start(2, 9);
    net.join(2, 0);
    net.run(ms(2_000));
    net.nodes.remove(&address(2));
    while net.in_state(0, MemberState::Suspect).is_empty() {
        net.run(ms(10));
    }
    // The others were told to join this address, and the new node nobody.
    let mut other = setup(2, 1);
    other.peer.id = NodeId::new(1_099);
    let mesh = Mesh::new(other, net.clock());
    net.nodes.insert(address(2), Node { mesh, paused: Duration::ZERO });
    net.run(ms(20_000));
    for node in 0..3 {
        assert_eq!(net.alive(node), [0, 1, 99], "node {node}");
    }
}

#[test]
fn what_a_node_says_after_a_restart_counts_also_if_it_had_to_outrank_another_one() {
    let mut net = Net::of(5);
    let mut other = |generation, topics: &[&str]| {
        let mut other = setup(4, generation);
        other.peer.id = NodeId::new(999);
        let mesh = Mesh::new(other, net.clock());
        net.nodes.insert(address(4), Node { mesh, paused: Duration::ZERO });
        net.join(4, 0);
        topics.iter().for_each(|topic| net.input(address(4), created(topic)));
        net.run(ms(10_000));
        let now = net.clock();
        net.node(0).shown = None;
        net.node(0).view(now).unwrap()
    };
    let first = other(1, &["a", "b", "c"]);
    assert_eq!(first.producers("c").len(), 1);
    let second = other(2, &["d"]);
    assert_eq!((second.producers("c").len(), second.producers("d").len()), (0, 1));
}

#[test]
fn a_second_node_with_this_ones_id_is_noticed() {
    let mut net = Net::of(3);
    let mut copy = setup(1, 1);
    copy.peer.gossip = address(50);
    let mesh = Mesh::new(copy, net.clock());
    net.nodes.insert(address(50), Node { mesh, paused: Duration::ZERO });
    net.join(50, 0);
    net.run(ms(5_000));
    let same = |(_, event): &&(SocketAddr, Event)| matches!(event, Event::SameNode { .. });
    let count = net.events.iter().filter(same).count();
    assert!((1..=2).contains(&count), "once a minute at each of the two, not {count}");
}

#[test]
fn what_a_node_holds_counts_again_once_its_clone_is_gone() {
    let mut net = Net::of(3);
    net.input(address(1), created("orders"));
    let mut clone = setup(1, 2);
    clone.peer.gossip = address(50);
    let mesh = Mesh::new(clone, net.clock());
    net.nodes.insert(address(50), Node { mesh, paused: Duration::ZERO });
    net.join(50, 0);
    net.run(ms(5_000));
    net.nodes.remove(&address(50));
    net.run(ms(60_000));
    let now = net.clock();
    net.node(0).shown = None;
    assert_eq!(net.node(0).view(now).unwrap().producers("orders").len(), 1);
}

#[test]
fn a_node_outranks_a_life_of_which_only_the_facts_are_left() {
    let mut net = Net::of(8);
    net.input(address(1), created("orders"));
    let mut clone = setup(1, 2);
    clone.peer.gossip = address(50);
    let mesh = Mesh::new(clone, net.clock());
    net.nodes.insert(address(50), Node { mesh, paused: Duration::ZERO });
    // As if it had outranked the original once more, and the member's news had not got out.
    net.node(50).catalogue.raise_generation(1 << 30);
    net.join(50, 0);
    net.run(ms(5_000));
    net.nodes.remove(&address(50));
    net.run(ms(60_000));
    for _ in 0..20 {
        net.run(ms(1_000));
        for node in 0..8 {
            let now = net.clock();
            net.node(node).shown = None;
            assert_eq!(net.node(node).view(now).unwrap().producers("orders").len(), 1, "node {node}");
        }
    }
}

#[test]
fn a_restarted_node_learns_who_is_down_and_forgets_it_when_the_others_do() {
    let mut net = Net::of(4);
    net.nodes.remove(&address(3));
    net.run(ms(60_000));
    for node in 0..3 {
        let now = net.clock();
        let entry = net.node(node).roster.at_mut(address(3)).unwrap();
        (entry.since, entry.down_before) = (now, REMEMBERED - ms(30_000));
    }
    net.start(2, 2);
    net.join(2, 0);
    net.run(ms(5_000));
    assert_eq!(net.in_state(2, MemberState::Down), [3]);
    net.run(ms(60_000));
    for node in 0..3 {
        assert_eq!(net.in_state(node, MemberState::Down), [0; 0], "node {node}");
    }
}

#[test]
fn a_node_that_starts_later_learns_who_has_left() {
    let mut net = Net::of(3);
    net.input(address(2), Input::Leave);
    net.run(ms(60_000));
    net.start(3, 1);
    net.join(3, 0);
    net.run(ms(5_000));
    assert_eq!(net.in_state(3, MemberState::Left), [2]);

    net.join(2, 0);
    net.run(ms(3_000));
    assert_eq!(net.alive(3), [0, 1, 2, 3]);
}

#[test]
fn a_node_learns_who_is_away_from_a_peer_that_leaves_at_once() {
    let mut net = Net::of(2);
    net.input(address(1), Input::Leave);
    net.run(ms(60_000));
    net.start(2, 1);
    net.join(2, 0);
    net.run(ms(20));
    assert_eq!(net.in_state(2, MemberState::Left), [0; 0], "no ping has come yet");

    net.input(address(0), Input::Leave);
    net.run(ms(20));
    assert_eq!(net.in_state(2, MemberState::Left), [0, 1]);
}

#[test]
fn a_ping_cannot_declare_a_live_member_down() {
    let mut net = Net::of(3);
    let (now, peer) = (net.clock(), net.node(2).me);
    for peer in [peer, Peer { generation: 9, ..peer }, Peer { id: NodeId::new(7), ..peer }] {
        for age in [ms(60_000), Duration::MAX] {
            net.node(0).hear_absent(now, NodeId::new(1_001), &peer, age, false);
        }
    }
    assert_eq!(net.alive(0), [0, 1, 2]);
}

#[test]
fn a_node_that_has_moved_retires_in_its_present_life() {
    let mut net = Net::of(3);
    let earlier = net.nodes.remove(&address(2)).unwrap().mesh.me;
    let mut moved = setup(2, 2);
    moved.peer.gossip = address(77);
    let mesh = Mesh::new(moved, net.clock());
    net.nodes.insert(address(77), Node { mesh, paused: Duration::ZERO });
    net.join(77, 0);
    net.run(ms(10_000));
    assert!(net.node(77).roster.exactly(&earlier).is_some(), "it has heard of its earlier life");

    net.input(address(77), Input::Retire);
    net.input(address(77), Input::Leave);
    net.run(ms(1_000));
    for node in 0..2 {
        assert_eq!(net.node(node).others().count(), 1, "node {node}");
    }
}

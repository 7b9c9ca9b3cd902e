//! What stays of a host that has gone.

use super::*;
use crate::{Seniority, Storage, digest::OWNERS_MAX};

const DISK: Storage = Storage {
    holds_copies: true,
    has_failed: false,
    is_full: false,
    is_transient: false,
    seniority: Seniority::Established,
};

const fn id(node: u64) -> NodeId {
    NodeId::new(node + 1_000)
}

impl Net {
    /// Nodes that have all asked to be forgotten after a minute.
    fn impatient(count: u64) -> Self {
        let mut net = Self::of(count);
        (0..count).for_each(|node| net.introduce(node, DISK, ms(60_000)));
        net.run(ms(2_000));
        net
    }

    fn introduce(&mut self, node: u64, disk: Storage, forget_after: Duration) {
        let now = self.clock();
        self.node(node).set_forget_after(now, forget_after);
        self.input(address(node), Input::Storage(disk));
    }

    /// Start a new `node` at the address of the node `at`.
    fn replace(&mut self, at: u64, node: u64) {
        let mut setup = setup(node, node);
        setup.peer.gossip = address(at);
        self.nodes.insert(address(at), Node { mesh: Mesh::new(setup, self.clock()), paused: Duration::ZERO });
        self.join(at, 0);
        self.input(address(at), Input::Storage(DISK));
    }

    fn overdue(&mut self, node: u64) -> Vec<u64> {
        let now = self.clock();
        self.node(node).overdue(now).iter().map(|id| id.bits() - 1_000).collect()
    }

    fn facts(&mut self, node: u64) -> u64 {
        self.node(node).catalogue.stats().owners
    }

    /// Have a node hear of hosts that are no members.
    fn hear_of_strangers(&mut self, node: u64, count: usize) {
        let now = self.clock();
        for stranger in (5_000..).take(count).map(NodeId::new) {
            let (_, news) = Catalogue::new(stranger, 1, About::default()).take_news().unwrap();
            self.node(node).catalogue.hear(now, stranger, &news);
        }
    }
}

#[test]
fn a_host_whose_address_is_reused_leaves_nothing_to_inherit() {
    let mut net = Net::impatient(4);
    net.input(address(3), Input::FailedOver { served: vec![id(77)], others: Vec::new() });
    net.run(ms(1_000));
    for node in 10..20 {
        net.replace(3, node);
        net.run(ms(3_000));
    }
    net.start(4, 1);
    net.join(4, 0);
    net.run(ms(3_000));

    for node in 0..5 {
        assert_eq!((net.facts(node), net.node(node).others().count()), (5, 4), "node {node}");
        let catalogue = &net.node(node).catalogue;
        assert!([3, 10, 18].iter().all(|gone| catalogue.storage_of(id(*gone)).is_none()), "node {node}");
        assert!(catalogue.storage_of(id(19)).is_some());
    }
    let hashes = BTreeSet::from_iter((0..5).map(|node| net.node(node).catalogue.notes_hash()));
    assert_eq!(hashes.len(), 1);
}

#[test]
fn a_host_that_has_lost_its_address_is_heard_at_another() {
    let mut net = Net::impatient(3);
    let mut moved = setup(2, 2);
    moved.peer.gossip = address(7);
    net.replace(2, 10);
    net.run(ms(3_000));

    net.nodes.insert(address(7), Node { mesh: Mesh::new(moved, net.clock()), paused: Duration::ZERO });
    net.join(7, 0);
    net.introduce(7, DISK, ms(5_000));
    net.run(ms(3_000));
    assert_eq!((net.facts(1), net.node(1).catalogue.forget_after(id(2))), (4, ms(5_000)));
}

#[test]
fn a_node_that_was_forgotten_in_a_partition_says_again_what_it_serves_and_consumes() {
    let mut net = Net::impatient(3);
    let interest = crate::Interest::new(1, [crate::ChannelHash::of("t", "c")]);
    net.input(address(2), Input::Interest(interest.clone()));
    net.input(address(2), Input::FailedOver { served: vec![id(77)], others: Vec::new() });
    net.run(ms(1_000));
    net.partition(&[0, 1], &[2]);
    net.run(ms(70_000));
    let now = net.clock();
    net.node(0).unlist(now, id(2), "");
    net.run(ms(2_000));
    assert!(net.facts(1) == 2 && net.node(1).catalogue.storage_of(id(2)).is_none());

    net.cut.clear();
    net.run(ms(30_000));
    let now = net.clock();
    let view = net.node(1).view(now).unwrap();
    assert_eq!((view.interest(id(2)), view.failover_nodes(id(77)).count()), (Some(&interest), 1));
    assert!(net.facts(1) == 3 && !net.node(1).was_written_off(id(2)));
}

#[test]
fn a_live_host_displaces_a_stranger_and_strangers_are_not_passed_on() {
    let mut net = Net::impatient(2);
    net.hear_of_strangers(0, OWNERS_MAX + 10);
    net.start(2, 1);
    net.join(2, 0);
    net.run(ms(15_000));
    let now = net.clock();
    assert!(net.node(0).has_names() && net.node(0).full_for(now).is_some());
    assert_eq!([0, 1, 2].map(|node| net.facts(node)), [OWNERS_MAX as u64, 3, 3]);

    net.run(ms(80_000));
    let now = net.clock();
    assert_eq!((net.facts(0), net.node(0).full_for(now)), (3, None));
}

#[test]
fn the_status_of_a_stranger_goes_after_an_hour() {
    let mut net = Net::impatient(2);
    let now = net.clock();
    let (_, note) = Catalogue::new(id(9), 1, About::default()).announce_storage(now, 1, DISK).unwrap();
    net.node(0).catalogue.hear_note(now, &note);
    let known = [3_590, 40].map(|seconds| {
        net.run(ms(seconds * 1_000));
        net.node(1).catalogue.storage_of(id(9)).is_some()
    });
    assert_eq!(known, [true, false]);
}

#[test]
fn only_the_larger_side_of_a_partition_finds_the_other_overdue() {
    let mut net = Net::impatient(5);
    net.partition(&[0, 1, 2], &[3, 4]);
    net.run(ms(59_000));
    assert_eq!(net.overdue(0), [0; 0]);
    net.run(ms(300_000));
    assert_eq!([0, 3].map(|node| net.overdue(node)), [vec![3, 4], vec![]]);

    let mut net = Net::impatient(4);
    net.partition(&[0, 1], &[2, 3]);
    net.run(ms(300_000));
    assert!(net.overdue(0).is_empty() && net.overdue(2).is_empty());
}

#[test]
fn hosts_that_have_stopped_or_keep_no_copies_are_overdue_however_many_they_are() {
    let mut net = Net::impatient(5);
    for node in [1, 2] {
        net.introduce(node, Storage { holds_copies: false, ..DISK }, ms(60_000));
    }
    net.run(ms(1_000));
    [3, 4].into_iter().for_each(|node| net.input(address(node), Input::Leave));
    net.run(ms(1_000));
    net.nodes.retain(|at, _| *at == address(0));
    net.run(ms(100_000));
    assert_eq!(net.overdue(0), [1, 2, 3, 4]);
}

#[test]
fn hosts_that_vanish_one_after_another_are_overdue_even_if_they_outnumber_the_live_ones() {
    let mut net = Net::impatient(3);
    for node in 2..8 {
        net.nodes.remove(&address(node));
        net.start(node + 1, 1);
        net.join(node + 1, 0);
        net.introduce(node + 1, DISK, ms(60_000));
        net.run(ms(100_000));
    }
    assert_eq!(net.overdue(0), [2], "each further one is, once that is forgotten");
}

#[test]
fn a_host_stays_a_member_for_a_day_or_the_longer_time_that_it_has_announced() {
    let mut net = Net::impatient(4);
    net.introduce(3, DISK, 3 * REMEMBERED);
    net.run(ms(1_000));
    net.nodes.retain(|at, _| *at == address(0));
    net.run(ms(60_000));
    let listed = [1, 2].map(|days| {
        net.now += days * REMEMBERED;
        net.run(ms(20_000));
        net.in_state(0, MemberState::Down)
    });
    assert_eq!(listed, [vec![3], vec![]]);
}

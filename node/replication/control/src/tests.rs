//! One node's decisions, with the test in the place of the shell and of all other nodes.

use std::{sync::Arc, time::Duration};

use bruit_gossip::{About, MemberState, NodeId, Peer, Storage, rank};

use crate::*;

const ME: NodeId = NodeId::new(1);
const OWNER: NodeId = NodeId::new(99);
const WORKS: Storage = Storage { holds_copies: true, has_failed: false };

struct Scene {
    control: Control,
    facts: Facts,
}

/// Nodes in an owner's order of preference.
fn ranked<const N: usize>(owner: NodeId) -> [NodeId; N] {
    let mut nodes: [NodeId; N] = std::array::from_fn(|index| NodeId::new(10 + index as u64));
    nodes.sort_by_key(|node| std::cmp::Reverse(rank(owner, *node)));
    nodes
}

/// Nodes that come before this one in serving [`OWNER`], or after it.
fn rivals(are_first: bool) -> impl Iterator<Item = NodeId> {
    (10..).map(NodeId::new).filter(move |node| (rank(OWNER, *node) > rank(OWNER, ME)) == are_first)
}

impl Scene {
    fn new(others: &[NodeId]) -> Self {
        let wishes = Wishes { others: 1, others_synced: 1, refuses_alone: true };
        let (control, facts) = (Control::new(ME, wishes, [].into(), []), Facts::alone(ME));
        let mut scene = Self { control, facts: Facts { has_settled: true, ..facts } };
        [ME].iter().chain(others).for_each(|node| scene.join(*node, ""));
        scene.wait(0);
        scene
    }

    fn join(&mut self, id: NodeId, zone: &str) {
        let generation = self.facts.nodes.get(&id).map_or(1, |node| node.peer.generation + 1);
        let gossip = ([10, 0, 0, id.bits() as u8], 4160).into();
        let about = About { tcp_port: 4150, topology_zone: zone.to_owned(), ..About::default() };
        let peer = Peer { id, generation, renewal: 0, gossip, mesh_port: 4161 };
        let node =
            Node { peer, state: MemberState::Alive, about: Some(Arc::new(about)), storage: Some(WORKS) };
        self.facts.nodes.insert(id, node);
    }

    fn node(&mut self, id: NodeId) -> &mut Node {
        self.facts.nodes.get_mut(&id).unwrap()
    }

    fn wait(&mut self, ms: u64) -> Vec<Action> {
        self.facts.now += Duration::from_millis(ms);
        self.control.step(self.facts.clone())
    }

    fn stream(&self, owner: NodeId, node: NodeId) -> Option<(StreamId, &Stream)> {
        self.control.stream_to(owner, node)
    }

    fn report(&mut self, owner: NodeId, node: NodeId, progress: Progress) {
        let (id, _) = self.stream(owner, node).expect("the stream is open");
        self.control.progressed(self.facts.now, id, progress);
        self.wait(0);
    }

    fn shake_hands(&mut self, owner: NodeId, node: NodeId) {
        for progress in [Progress::Answered { is_full: false }, Progress::Heard, Progress::Described] {
            self.report(owner, node, progress);
        }
    }

    fn compare(&mut self, owner: NodeId, node: NodeId, backlog: u64, history: u64) {
        let (round, _) = self.control.begin_comparison(self.stream(owner, node).unwrap().0);
        self.report(
            owner,
            node,
            Progress::Compared(Comparison { round, backlog, history, is_final: backlog == 0 }),
        );
    }

    fn complete(&mut self, owner: NodeId, node: NodeId) {
        self.shake_hands(owner, node);
        self.compare(owner, node, 0, 0);
    }

    fn end(&mut self, owner: NodeId, node: NodeId, end: End) {
        assert!(self.control.ended(self.facts.now, self.stream(owner, node).unwrap().0, end));
        self.wait(0);
    }

    fn standing(&self, owner: NodeId, node: NodeId) -> Standing {
        self.stream(owner, node).unwrap().1.standing
    }

    fn share(&self, owner: NodeId, node: NodeId) -> Option<Share> {
        self.stream(owner, node).map(|(_, stream)| stream.cargo[&owner])
    }

    fn offer(&mut self, server: NodeId, owner: NodeId) -> Result<InboundId, Refusal> {
        let accepted = self.control.accept(Offer { server, generation: 1, owners: vec![owner] });
        self.wait(0);
        accepted.map(|(id, _)| id)
    }

    /// Have [`OWNER`] copy to this node, which it says has these `peers`, and retire.
    fn retire_owner(&mut self, peers: &[NodeId]) {
        let stream = self.offer(OWNER, OWNER).unwrap();
        self.control.note_peers(stream, peers.iter().copied());
        self.control.inbound_ended(stream);
        self.wait(0);
    }

    /// Carry out the takeover of [`OWNER`] if it is due, and find what is `left`.
    fn takes_over(&mut self, left: Left) -> bool {
        let has_taken_over = self.control.take_over(OWNER);
        self.control.survey(self.facts.now, |_| (left, false));
        self.wait(0);
        has_taken_over
    }
}

#[test]
fn copies_move_to_another_zone_and_the_old_replica_goes_only_after_a_new_comparison() {
    let [near, far] = ranked(ME);
    let mut scene = Scene::new(&[near]);
    scene.complete(ME, near);
    scene.join(far, "b");
    scene.wait(0);
    scene.shake_hands(ME, far);
    scene.compare(ME, far, 7, 0);
    assert_eq!((scene.standing(ME, near), scene.control.counting().len()), (Standing::Stays, 2));

    scene.compare(ME, far, 0, 0);
    assert_eq!((scene.standing(ME, near), scene.control.counting().len()), (Standing::StandsDown, 1));
    assert!(scene.control.wants_comparison(scene.stream(ME, far).unwrap().1));
    scene.compare(ME, far, 1, 0);
    assert_eq!(scene.standing(ME, near), Standing::Stays, "it has what the other one lacks");

    scene.compare(ME, far, 0, 0);
    scene.compare(ME, far, 0, 0);
    assert_eq!(scene.standing(ME, near), Standing::Released);
    scene.end(ME, near, End::Released);
    assert_eq!(scene.control.own_holders(), &[far].into());
}

#[test]
fn copies_move_for_rank_only_to_a_node_that_has_stayed_a_while() {
    let [best, second] = ranked(ME);
    let mut scene = Scene::new(&[second]);
    scene.complete(ME, second);
    scene.join(best, "");
    scene.wait(0);
    scene.wait(59_999);
    assert_eq!(scene.share(ME, best), None);
    scene.wait(1);
    assert_eq!(scene.share(ME, best), Some(Share::Full));
}

#[test]
fn a_replica_that_alone_has_the_history_stays() {
    let [old, new] = ranked(ME);
    let mut scene = Scene::new(&[old]);
    scene.complete(ME, old);
    scene.join(new, "b");
    scene.wait(0);
    scene.shake_hands(ME, new);
    (0..2).for_each(|_| scene.compare(ME, new, 0, 5));
    assert_eq!(scene.standing(ME, old), Standing::StandsDown, "it has yet to say what it has");

    scene.compare(ME, old, 0, 0);
    scene.wait(0);
    scene.compare(ME, old, 0, 0);
    assert_eq!((scene.standing(ME, old), scene.standing(ME, new)), (Standing::Stays, Standing::Released));
}

#[test]
fn a_slow_replica_gets_company_before_it_is_late() {
    let [first, second] = ranked(ME);
    let mut scene = Scene::new(&[first, second]);
    scene.complete(ME, first);
    assert!(scene.control.note_slow(&scene.control.counting()));
    scene.wait(0);
    assert_eq!([first, second].map(|node| scene.share(ME, node)), [Some(Share::Full); 2]);
}

#[test]
fn publishers_wait_a_second_for_the_next_replica_and_are_not_refused_meanwhile() {
    let [first, second] = ranked(ME);
    let mut scene = Scene::new(&[first, second]);
    assert!(scene.control.refuses(), "there has never been one");
    scene.complete(ME, first);
    scene.wait(5000);
    scene.end(ME, first, End::Lost);
    assert_eq!(scene.share(ME, second), Some(Share::Full));
    scene.wait(999);
    assert!(scene.control.expects_replica() && !scene.control.refuses());
    scene.wait(1);
    assert!(!scene.control.expects_replica() && scene.control.refuses());
}

#[test]
fn the_last_candidate_is_tried_again_but_not_waited_for() {
    let [only] = ranked(ME);
    let mut scene = Scene::new(&[only]);
    scene.complete(ME, only);
    scene.end(ME, only, End::Late);
    assert_eq!((scene.share(ME, only), scene.control.at_risk(ME)), (None, None));
    scene.wait(250);
    assert_eq!((scene.share(ME, only), scene.control.expects_replica()), (Some(Share::Full), false));
}

#[test]
fn a_node_that_refuses_or_says_that_it_would_is_not_asked_until_it_restarts() {
    let [sidecar, old] = ranked(ME);
    let mut scene = Scene::new(&[old]);
    scene.join(sidecar, "b");
    scene.node(sidecar).storage = Some(Storage { holds_copies: false, ..WORKS });
    scene.end(ME, old, End::Refused);
    scene.wait(10_000);
    assert!(scene.control.streams().is_empty());
    scene.join(old, "");
    scene.wait(0);
    assert_eq!(scene.share(ME, old), Some(Share::Full));
}

#[test]
fn a_full_replica_learns_what_is_finished_and_counts_for_nothing() {
    let [full] = ranked(ME);
    let mut scene = Scene::new(&[full]);
    scene.report(ME, full, Progress::Answered { is_full: true });
    scene.complete(ME, full);
    assert_eq!((scene.share(ME, full), scene.standing(ME, full)), (Some(Share::Progress), Standing::Stays));
    assert_eq!((scene.control.counting(), scene.control.at_risk(ME)), (vec![], None));
}

#[test]
fn a_policy_gets_extra_replicas_for_which_no_publisher_waits() {
    let [first, second, third] = ranked(ME);
    let mut scene = Scene::new(&[first, second, third]);
    scene.facts.extra_copies = 1;
    scene.wait(0);
    [first, second].into_iter().for_each(|node| scene.complete(ME, node));
    assert_eq!([second, third].map(|node| scene.share(ME, node)), [Some(Share::Extra(1)), None]);
    assert_eq!(scene.control.counting().len(), 1);

    scene.node(first).state = MemberState::Down;
    scene.wait(0);
    assert_eq!([second, third].map(|node| scene.share(ME, node)), [Some(Share::Full), Some(Share::Extra(1))]);
}

#[test]
fn a_takeover_leaves_this_nodes_own_stream_alone_unless_the_replica_is_of_an_earlier_release() {
    for (storage, streams) in [(Some(WORKS), 2), (None, 1)] {
        let [replica] = ranked(ME);
        let mut scene = Scene::new(&[replica]);
        scene.node(replica).storage = storage;
        scene.complete(ME, replica);
        scene.retire_owner(&[]);
        assert!(scene.takes_over(Left::Backlog));
        assert_eq!(
            (scene.control.streams().len(), scene.share(OWNER, replica)),
            (streams, Some(Share::Full))
        );
        assert_eq!(scene.control.counting().len(), streams - 1);
    }
}

#[test]
fn what_is_fetched_from_one_replica_makes_the_others_begin_again() {
    let [keeper, supplier] = ranked(OWNER);
    let mut scene = Scene::new(&[keeper, supplier]);
    scene.retire_owner(&[]);
    scene.takes_over(Left::Backlog);
    scene.complete(OWNER, keeper);
    scene.facts.announced.insert(OWNER, [supplier].into());
    scene.wait(0);
    scene.report(OWNER, supplier, Progress::Fetching(OWNER));
    assert_eq!(scene.control.at_risk(OWNER), None);

    assert!(scene.control.take_unloaded(OWNER));
    scene.complete(OWNER, supplier);
    assert_eq!(
        (scene.standing(OWNER, supplier), scene.stream(OWNER, keeper).unwrap().1.heard),
        (Standing::Stays, None)
    );
}

#[test]
fn an_owner_that_only_restarts_is_not_taken_over_and_one_that_was_killed_is_soon() {
    let mut scene = Scene::new(&[OWNER]);
    scene.retire_owner(&[]);
    scene.wait(60_000);
    scene.node(OWNER).state = MemberState::Down;
    assert_eq!([0, 1499, 1].map(|ms| scene.wait(ms)), [vec![], vec![], vec![Action::Probe(OWNER)]]);
    scene.wait(3000);
    assert!(!scene.takes_over(Left::Backlog));
    scene.control.probed(OWNER);
    scene.wait(0);
    assert!(scene.takes_over(Left::Backlog));
    assert_eq!(scene.control.announcement(), (vec![OWNER], vec![]));
}

#[test]
fn an_owner_whose_disk_has_failed_is_taken_over_at_once() {
    let mut scene = Scene::new(&[OWNER]);
    scene.retire_owner(&[]);
    scene.wait(5000);
    scene.node(OWNER).storage = Some(Storage { has_failed: true, ..WORKS });
    scene.wait(0);
    assert!(scene.takes_over(Left::Backlog));
}

#[test]
fn the_second_in_line_gives_the_first_time_to_take_over() {
    let first = rivals(true).next().unwrap();
    let mut scene = Scene::new(&[first]);
    scene.retire_owner(&[first]);
    scene.wait(1999);
    assert!(!scene.takes_over(Left::Backlog));
    scene.wait(1);
    assert!(scene.takes_over(Left::Backlog));
}

#[test]
fn serving_passes_only_up_the_ranks_or_to_the_owner() {
    let (before, after) = (rivals(true).next().unwrap(), rivals(false).next().unwrap());
    let mut scene = Scene::new(&[before, after]);
    scene.retire_owner(&[]);
    scene.takes_over(Left::Backlog);
    assert_eq!(scene.offer(after, OWNER), Err(Refusal::Outranked));
    assert!(scene.stream(OWNER, after).is_some(), "it is made to step down");

    let followed = scene.offer(before, OWNER).unwrap();
    assert!(!scene.control.is_served(OWNER) && scene.stream(OWNER, after).is_none());
    assert_eq!(scene.offer(after, OWNER), Err(Refusal::Outranked));
    scene.offer(OWNER, OWNER).unwrap();
    assert!(!scene.control.follows(followed));
    assert_eq!(scene.offer(before, OWNER), Err(Refusal::Outranked));
}

#[test]
fn a_retired_owner_with_nothing_left_shrinks_to_a_tombstone_that_a_stale_replica_wakes() {
    let (peer, stale) = (rivals(false).next().unwrap(), NodeId::new(77));
    let mut scene = Scene::new(&[peer]);
    scene.retire_owner(&[peer]);
    assert!(scene.takes_over(Left::Nothing));
    scene.complete(OWNER, peer);
    assert_eq!(scene.standing(OWNER, peer), Standing::Released);
    scene.end(OWNER, peer, End::Released);
    assert!(!scene.control.is_served(OWNER) && scene.control.notable_owners().is_empty());
    scene.wait(60_000);
    assert_eq!(scene.control.announcement(), (vec![], vec![]));

    scene.join(stale, "");
    scene.facts.announced.insert(OWNER, [stale].into());
    scene.wait(0);
    assert!(scene.takes_over(Left::Nothing) && scene.stream(OWNER, stale).is_some());

    scene.facts.announced.clear();
    scene.end(OWNER, stale, End::Released);
    assert_eq!([0, 600_000].map(|ms| scene.wait(ms)), [vec![], vec![Action::Purge(OWNER)]]);
}

#[test]
fn a_server_too_many_finds_room_once_another_has_gone() {
    let mut scene = Scene::new(&[]);
    let mut offer = |server| scene.offer(NodeId::new(server), NodeId::new(server));
    let streams: Vec<InboundId> = (1000..1256).map(|server| offer(server).unwrap()).collect();
    assert!(offer(1007).is_ok(), "it opens its stream again");
    assert_eq!(offer(2000), Err(Refusal::TooMany));
    scene.control.inbound_ended(streams[0]);
    assert!(scene.offer(NodeId::new(2000), NodeId::new(2000)).is_ok());
}

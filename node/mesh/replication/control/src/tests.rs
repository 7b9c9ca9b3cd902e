//! One node's decisions, with the test in the place of the shell and of all other nodes.

mod alone;
mod clients;
mod lanes;
mod owners;
mod placement;
mod safety;
mod search;
mod stand_ins;
mod stops;

use std::{sync::Arc, time::Duration};

use bruit_gossip::{About, MemberState, NodeId, Peer, Storage, rank};

use crate::*;

const ME: NodeId = NodeId::new(1);
const OWNER: NodeId = NodeId::new(99);
const WORKS: Storage = Storage {
    holds_copies: true,
    has_failed: false,
    is_full: false,
    is_transient: false,
    seniority: bruit_gossip::Seniority::Established,
};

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
        Self::wanting(1, others)
    }

    /// A node that wants this many `replicas`.
    fn wanting(replicas: usize, others: &[NodeId]) -> Self {
        let mut scene = Self::starting(replicas, others, &[], &[]);
        scene.facts.has_settled = true;
        scene.wait(0);
        scene
    }

    /// A node before its first step, whose disk remembers `holders` and has copies of `owners`.
    fn starting(replicas: usize, others: &[NodeId], holders: &[NodeId], owners: &[NodeId]) -> Self {
        let wishes = Wishes {
            others: replicas,
            others_synced: replicas.min(1),
            refuses_alone: true,
            waits_alone: false,
        };
        let control = Control::new(ME, wishes, holders.iter().copied().collect(), owners.iter().copied());
        let mut scene = Self { control, facts: Facts::alone(ME) };
        [ME].iter().chain(others).for_each(|node| scene.join(*node, ""));
        scene
    }

    fn drain(&mut self, id: NodeId) {
        Arc::make_mut(self.node(id).about.as_mut().unwrap()).draining = true;
        self.wait(0);
    }

    fn set_state(&mut self, id: NodeId, state: MemberState) {
        self.node(id).state = state;
        self.wait(0);
    }

    /// After how many milliseconds, in steps of 50, `holds` is first true.
    fn time_until(&mut self, holds: impl Fn(&Self) -> bool) -> u64 {
        let mut waited = 0;
        while !holds(self) {
            assert!(waited < 100_000, "it never comes");
            self.wait(50);
            waited += 50;
        }
        waited
    }

    fn is_taking_over(&self) -> bool {
        self.control.taking_over().any(|owner| owner == OWNER)
    }

    /// The nodes that get all of this node's messages, whether or not they have answered.
    fn full(&self) -> usize {
        self.control.streams_of(ME).filter(|(_, stream)| stream.share == Share::Full).count()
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

    fn standing(&self, owner: NodeId, node: NodeId) -> ReleaseState {
        self.stream(owner, node).unwrap().1.standing
    }

    fn share(&self, owner: NodeId, node: NodeId) -> Option<Share> {
        self.stream(owner, node).map(|(_, stream)| stream.share)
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

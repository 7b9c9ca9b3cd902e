//! Decides who keeps and who serves each owner's messages. Pure: no clock, no stream, no disk.
//! The node runs this code, and so does the model in `sim/model`.
//!
//! The shell reports what has happened, calls [`Control::step`] with the [`Facts`], and makes the world match the result.
//! Each step derives everything anew, so a missed report delays a decision and does not spoil it.
//!
//! # Why nothing is lost
//!
//! The node that *serves* an owner's messages is the owner itself, or a replica while the owner is away. It has one [`Lane`]
//! for that owner, with a [`Stream`] to each replica. A replica is never assumed to have a message. The server asks it, again and
//! again, and works with the difference of two sets:
//!
//! ```text
//! needed    |   ######  ###########   |   present here, and unfinished or retained as history
//! synced    |#########  ####          |   what the replica says it has
//! lacking   |               #######   |   sent to it, reported as at risk, awaited by a drain and by a release
//! ```
//!
//! 1. A stream begins with the server fetching what only the replica has. Until then the replica is not *heard*, and is
//!    neither overwritten nor released.
//! 2. A replica is released only when those that stay lack nothing, by a comparison that began after publishers had
//!    stopped relying on it.
//! 3. A comparison does not count once messages have come here by another way than a commit, or publishers were
//!    answered without the replica because it was late.
//!
//! There is no leader. Two nodes that serve the same owner repeat messages and lose none, and the one of lower
//! [`rank`](bruit_gossip::rank) gives way. Serving never passes down the ranks, so it cannot go in circles.

mod alone;
mod congestion;
mod distance;
mod facts;
mod inbound;
mod lanes;
pub mod latency;
mod owners;
mod passed_over;
mod placement;
mod receivers;
mod regions;
mod safety;
mod search;
mod stand_ins;
mod stops;
mod stream;
#[cfg(test)]
mod tests;
mod turns;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bruit_gossip::NodeId;

pub use self::{
    facts::{Facts, Node},
    inbound::{Offer, Refusal},
    owners::Left,
    passed_over::End,
    safety::Safety,
    stops::{Extent, Fate},
    stream::{Progress, ReleaseState, Stream},
};
use self::{
    inbound::Inbound, latency::Latencies, owners::Owner, passed_over::PassedOver, search::Search,
    stand_ins::Places, stops::Stops, turns::Turn,
};

/// Time since the start, without this node's own pauses.
pub type Time = Duration;

/// How long a node that has started, or whose disk works again, holds back deliveries. Its replicas have to say first what
/// consumers have finished meanwhile, and the mesh what users have deleted.
const RETURNING: Duration = Duration::from_secs(2);

/// What the settings ask for.
#[derive(Debug, Clone, Copy, Default)]
pub struct Wishes {
    /// Other nodes that should keep each message.
    pub others: usize,
    /// Those of them whose sync a publisher waits for.
    pub others_synced: usize,
    /// Whether publishes are refused that too few nodes can keep.
    pub refuses_alone: bool,
    /// Whether they wait instead: see [`Control::replicas_needed`].
    pub waits_alone: bool,
}

/// Identifies a stream to a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId(pub u64);

/// Identifies a stream from a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct InboundId(u64);

/// Orders comparisons and the events that make them out of date.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Round(u64);

/// How much of an owner's messages a replica gets, from most to least.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Share {
    /// All that are replicated.
    Full,
    /// Those of topics for which a policy wants at least this many extra copies. Publishers do not wait for it.
    Extra(usize),
    /// No messages, only what becomes of those that it has. It is on its way out, or has no room.
    Progress,
}

/// What a replica lacked when it was last asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Comparison {
    /// When the question was put.
    pub round: Round,
    /// Unfinished messages.
    pub backlog: u64,
    /// Messages that the policy `keep` retains.
    pub history: u64,
    /// Whether it has got all that it will take.
    pub is_final: bool,
}

/// The replication of one owner whose messages this node serves.
#[derive(Debug, Default)]
struct Lane {
    /// Nodes that may have copies. Each of them has to be heard, and then kept or released.
    holders: BTreeSet<NodeId>,
    passed_over: BTreeMap<NodeId, PassedOver>,
    /// The nodes that should keep the copies, as of the last step.
    plan: Vec<NodeId>,
    places: Places,
    search: Search,
    trials: receivers::Trials,
    /// When messages last came from a replica. No commit carries those, so streams that began earlier lack them.
    fetched: Round,
    /// Whether the served topics have yet to be made anew with those messages.
    is_unloaded: bool,
    /// Decisions wait for comparisons that began after this.
    reviewed: Round,
}

/// Something that the shell does once. What has to *be* so, it reads from the [`Control`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Ask an absent owner's host whether the process is dead, and answer with [`Control::probed`].
    Probe(NodeId),
    /// Make the served topics of an owner anew, if [`Control::take_unloaded`] says so.
    Reload(NodeId),
    /// Stop serving an owner.
    StepDown(NodeId),
    /// Delete the tombstone of an owner.
    Purge(NodeId),
    /// Delete those topics of an owner that have no messages.
    Trim(NodeId),
}

/// Both sides of replication, as one state machine. See the [crate].
#[derive(Debug, Default)]
pub struct Control {
    wishes: Wishes,
    /// As of the last step.
    facts: Facts,
    /// The live members, each with its generation and since when it is known in that one.
    arrivals: BTreeMap<NodeId, (u64, Time)>,
    met: alone::Met,
    /// This node's own lane, and those of the owners that it serves.
    lanes: BTreeMap<NodeId, Lane>,
    streams: BTreeMap<StreamId, Stream>,
    turn: Option<Turn>,
    congestion: Option<congestion::Congestion>,
    /// The round trips to those members that are far enough for timeouts to matter.
    distances: BTreeMap<NodeId, Duration>,
    /// The other nodes whose messages are stored here.
    owners: BTreeMap<NodeId, Owner>,
    inbound: BTreeMap<InboundId, Inbound>,
    /// The latest number of a stream or round.
    last_number: u64,
    /// Since when fewer replicas count than publishers are to wait for.
    short_since: Option<Time>,
    is_refusing: bool,
    /// Since when deliveries are held back: see [`RETURNING`].
    returning_since: Option<Time>,
    /// Since when this node is being drained.
    draining_since: Option<Time>,
    stops: Stops,
    /// See [`Control::extend_timeouts`].
    extra_time: Duration,
    /// See [`Control::note_overload`].
    overload: Duration,
    latencies: Latencies,
    /// See [`Control::confine_to_region`].
    is_confined: bool,
}

impl Control {
    /// The state of a node that has just started. Its disk remembers its `holders`, and has copies of these `owners`.
    pub fn new(
        me: NodeId,
        wishes: Wishes,
        holders: BTreeSet<NodeId>,
        owners: impl IntoIterator<Item = NodeId>,
    ) -> Self {
        // A node that had replicas is like one that has just lost them: its publishers wait for the next.
        let is_refusing = holders.is_empty();
        Self {
            wishes,
            facts: Facts::alone(me),
            lanes: [(me, Lane { holders, ..Lane::default() })].into(),
            owners: owners.into_iter().map(|owner| (owner, Owner::default())).collect(),
            short_since: Some(Time::ZERO),
            is_refusing,
            returning_since: Some(Time::ZERO),
            ..Self::default()
        }
    }

    /// Let a handshake take so much longer than usual, because it has much to describe or nodes are overloaded.
    pub const fn extend_timeouts(&mut self, extra: Duration) {
        self.extra_time = extra;
    }

    /// Decide anew.
    pub fn step(&mut self, facts: Facts) -> Vec<Action> {
        let was_draining = self.facts.is_draining();
        if self.facts.has_failed {
            // No replica has been asked meanwhile, so the wait for one begins when the disk works again.
            self.short_since = None;
        }
        let elapsed = facts.now.saturating_sub(self.facts.now);
        self.facts = facts;
        self.note_arrivals();
        self.note_met();
        self.forget_past_stops();
        if was_draining != self.facts.is_draining() {
            self.draining_since = self.facts.is_draining().then_some(self.facts.now);
            self.review_all();
        }

        self.judge_receiver(elapsed);

        let mut actions = self.tend_owners();
        actions.extend(self.tend_lanes());
        self.tend_clients();

        self.check_invariants();
        actions
    }

    fn note_arrivals(&mut self) {
        let Facts { now, nodes, .. } = &self.facts;
        let present = nodes.iter().filter(|(_, node)| node.is_live() && node.about.is_some());
        let arrival = |id: &NodeId, generation| {
            self.arrivals
                .get(id)
                .copied()
                .filter(|(known, _)| *known == generation)
                .unwrap_or((generation, *now))
        };
        self.arrivals = present.map(|(id, node)| (*id, arrival(id, node.peer.generation))).collect();
    }

    /// Decide whether publishes are refused and deliveries held back.
    fn tend_clients(&mut self) {
        let (me, now) = (self.facts.me, self.facts.now);
        let is_short = self.counting().len() < self.wishes.others_synced;
        self.short_since = is_short.then(|| self.short_since.unwrap_or(now));
        // A short wait for the next replica is no reason to refuse. But a node that refuses goes on until one is there.
        self.is_refusing = is_short && (self.is_refusing || self.facts.has_failed || !self.expects_replica());

        if self.facts.has_failed {
            self.returning_since = self.facts.announcers(me).next().map(|_| now);
        } else {
            let is_unheard =
                |node: &NodeId| self.stream_to(me, *node).is_none_or(|(_, it)| it.heard().is_none());
            let holders = &self.lane(me).holders;
            let is_waiting = holders.iter().any(|node| is_unheard(node) || !self.facts.has_settled);
            let patience = RETURNING + self.extra_time + self.clients_allowance();
            self.returning_since = self.returning_since.filter(|since| is_waiting && now < *since + patience);
        }
    }

    /// Whether publishes have to be refused for lack of replicas.
    pub fn refuses(&self) -> bool {
        self.is_refusing && self.wishes.refuses_alone
    }

    /// Whether deliveries have to wait, because other nodes know better what is finished.
    pub fn holds_back(&self) -> bool {
        self.returning_since.is_some() || self.owners.iter().any(|(id, it)| it.may_be_stale(*id, &self.facts))
    }

    /// Whether something is about to become due, so that the next step should come soon.
    pub fn is_busy(&self) -> bool {
        let now = self.facts.now;
        self.holds_back()
            || self.is_stopping()
            || (self.short_since.is_some() && self.expects_replica())
            || self.streams.values().any(|stream| stream.answered().is_none())
            || self.lanes.values().flat_map(|lane| lane.passed_over.values()).any(|one| one.is_due_soon(now))
            || self.owners.values().any(|owner| owner.is_due_soon(now))
            || self.inbound.values().any(|stream| stream.ahead_of_gossip.is_some())
    }

    /// The streams that have to be open.
    pub const fn streams(&self) -> &BTreeMap<StreamId, Stream> {
        &self.streams
    }

    /// The nodes that may have copies of this node's messages. The disk has to remember them.
    pub fn own_holders(&self) -> &BTreeSet<NodeId> {
        &self.lane(self.facts.me).holders
    }

    /// The lane of this node, or of an owner that is known to have one.
    fn lane(&self, owner: NodeId) -> &Lane {
        &self.lanes[&owner]
    }

    /// The streams that carry an owner's messages.
    fn streams_of(&self, owner: NodeId) -> impl Iterator<Item = (StreamId, &Stream)> {
        self.streams.iter().filter(move |(_, stream)| stream.owner == owner).map(|(id, it)| (*id, it))
    }

    fn stream_to(&self, owner: NodeId, node: NodeId) -> Option<(StreamId, &Stream)> {
        self.streams_of(owner).find(|(_, stream)| stream.peer.id == node)
    }

    const fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Development builds, and so the simulation, check these after every step.
    fn check_invariants(&self) {
        if !cfg!(debug_assertions) {
            return;
        }
        let mut pairs = BTreeSet::new();
        for stream in self.streams.values() {
            stream.check_invariants();
            assert!(pairs.insert((stream.owner, stream.peer.id)), "one stream per owner and replica");
            assert!(
                self.lane(stream.owner).holders.contains(&stream.peer.id),
                "every replica is a known holder"
            );
        }
        let mut feeders = BTreeMap::<NodeId, usize>::new();
        for owner in self.inbound.values().flat_map(|stream| &stream.owners) {
            *feeders.entry(*owner).or_default() += 1;
        }
        for (id, owner) in &self.owners {
            let feeders = feeders.get(id).copied().unwrap_or(0);
            assert!(feeders + usize::from(owner.is_served()) <= 1, "copies follow one server at a time");
            assert_eq!(
                owner.is_served(),
                self.lanes.contains_key(id),
                "an owner has a lane where it is served"
            );
        }
    }
}

//! A node that stops may not come back, so it first sees that a node which stays has each unfinished message.
//!
//! For every owner, one node has that duty: its server. A replica is free of it only once the server has confirmed that it
//! knows of the replica's stop. A server that has finished its own stop confirms nothing, so its replica waits until it has
//! gone, takes over, and has the duty itself. Two nodes that stop in the same moment therefore cannot each count on the other.
//!
//! ```text
//! Running --> Stopping ----------------------> Closed ------------------------------> Done
//!                       publishes are refused           no owner's fate is `Pending`
//! ```
//!
//! Gossip tells of stops too. That only spares attempts at nodes that would refuse.
//!
//! A node gives up before its deadline only if it knows that nobody can take the messages. A member that is silent may be back in
//! a moment.

use std::collections::BTreeMap;

use bruit_gossip::{MemberState, NodeId, Peer};

use crate::{Control, InboundId, Node, ReleaseState, Round, Share, Stream, Time, owners::FAILOVER_DELAY};

/// This node's stop, and those of others.
#[derive(Debug, Default)]
pub(crate) struct Stops {
    phase: Phase,
    deadline: Option<Time>,
    /// The members that have said that they stop, each with the generation that has.
    others: BTreeMap<NodeId, u64>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Phase {
    #[default]
    Running,
    Stopping,
    /// No more messages come. Comparisons from this round on cover them all, and show that the replica lives.
    Closed(Round),
    Done,
}

/// What becomes of an owner's unfinished messages if this node goes now, with its disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// Another node has them, and stays or will pass them on.
    Safe,
    /// That may be so soon.
    Pending,
    /// No node can take them.
    Stranded,
}

/// How much of an owner's messages another node has to have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Extent {
    /// The unfinished ones.
    Backlog,
    /// Also as much of the history as it takes.
    History,
}

impl Control {
    /// Note that this node has been told to stop, and will give up at the `deadline`.
    pub const fn begin_stop(&mut self, deadline: Time) {
        (self.stops.phase, self.stops.deadline) = (Phase::Stopping, Some(deadline));
    }

    pub(crate) const fn deadline(&self) -> Option<Time> {
        self.stops.deadline
    }

    /// Note that it takes no more messages.
    pub fn close(&mut self) {
        self.stops.phase = Phase::Closed(Round(self.next_number()));
        self.review_all();
    }

    /// Note that it acts on the [fates](Self::fate) as they are now.
    pub const fn finish_stop(&mut self) {
        self.stops.phase = Phase::Done;
    }

    pub fn is_stopping(&self) -> bool {
        self.stops.phase != Phase::Running
    }

    /// Note that another node stops. That lasts until it starts again.
    pub fn note_stopping(&mut self, peer: Peer) {
        let generation = self.stops.others.entry(peer.id).or_default();
        *generation = peer.generation.max(*generation);
    }

    /// Whether a replica that stops may be told that this node does without it.
    pub fn may_relieve(&self) -> bool {
        self.stops.phase != Phase::Done
    }

    /// Note that a server has said so.
    pub fn relieved(&mut self, id: InboundId) {
        self.inbound.entry(id).and_modify(|stream| stream.is_relieved = true);
    }

    /// Whether an owner's server may still count on this node.
    pub fn awaits_relief(&self, owner: NodeId) -> bool {
        self.feeder(owner).is_some_and(|stream| !stream.is_relieved)
    }

    /// What becomes of the messages that are stored here of an owner. It may be this node.
    pub fn fate(&self, owner: NodeId, extent: Extent) -> Fate {
        if self.lanes.contains_key(&owner) {
            return self.fate_of_served(owner, extent);
        }
        if self.feeder(owner).is_some() {
            return if self.awaits_relief(owner) { Fate::Pending } else { Fate::Safe };
        }

        // An owner that seems to work is about to open a stream, or gossip is about to tell that it has gone.
        let is_news = self.silent_since(owner).is_some_and(|since| self.facts.now < since + FAILOVER_DELAY);
        match (self.stays(owner), self.may_get_heir(owner)) {
            (true, true) if is_news => Fate::Pending,
            (true, _) => Fate::Safe,
            (false, true) => Fate::Pending,
            (false, false) => Fate::Stranded,
        }
    }

    fn fate_of_served(&self, owner: NodeId, extent: Extent) -> Fate {
        let Phase::Closed(closed) = self.stops.phase else { return Fate::Pending };
        let is_up_to_date = |stream: &Stream| stream.comparison.is_some_and(|it| it.round >= closed);
        let is_undecided = |stream: &Stream| !is_up_to_date(stream) || self.lacking(stream).is_none();

        if self.receivers(owner).any(|it| is_up_to_date(it) && self.has_all(it, extent)) {
            Fate::Safe
        } else if self.receivers(owner).any(is_undecided) || self.may_get_heir(owner) {
            Fate::Pending
        } else {
            Fate::Stranded
        }
    }

    /// The streams of a served owner to nodes that stay. A replica that gets no new messages will do, if it lacks none.
    fn receivers(&self, owner: NodeId) -> impl Iterator<Item = &Stream> {
        self.streams_of(owner).map(|(_, stream)| stream).filter(move |stream| {
            !matches!(stream.share, Share::Extra(_))
                && stream.standing != ReleaseState::Released
                && self.stays(stream.peer.id)
        })
    }

    fn has_all(&self, stream: &Stream, extent: Extent) -> bool {
        self.lacking(stream) == Some(0)
            && (extent == Extent::Backlog || stream.comparison.is_some_and(|it| it.is_final))
    }

    /// The nodes that stay, and had a served owner's messages at their last comparison.
    pub fn heirs(&self, owner: NodeId, extent: Extent) -> impl Iterator<Item = NodeId> {
        self.receivers(owner).filter(move |it| self.has_all(it, extent)).map(|stream| stream.peer.id)
    }

    /// The nodes that have copies of an owner, as far as this node knows, each with whether it has all unfinished messages.
    pub fn holders_of(&self, owner: NodeId) -> Vec<(NodeId, bool)> {
        let Some(lane) = self.lanes.get(&owner) else {
            return self
                .owners
                .get(&owner)
                .iter()
                .flat_map(|it| &it.peers)
                .map(|node| (*node, false))
                .collect();
        };
        let has_all = |(_, stream): (_, &Stream)| {
            !matches!(stream.share, Share::Extra(_)) && self.has_all(stream, Extent::Backlog)
        };
        lane.holders.iter().map(|node| (*node, self.stream_to(owner, *node).is_some_and(has_all))).collect()
    }

    /// The nodes that stay, and would take an owner's messages from this one.
    pub(crate) fn possible_heirs(&self, owner: NodeId) -> impl Iterator<Item = NodeId> {
        let lane = if self.lanes.contains_key(&owner) { owner } else { self.facts.me };
        let would_take = move |node: &&Node| {
            let id = node.peer.id;
            id != owner && self.stays(id) && !self.facts.is_full(id) && self.could_keep(lane, node)
        };
        self.facts.keepers().filter(would_take).map(|node| node.peer.id)
    }

    /// Whether this node can send copies to any of them.
    pub fn has_heir(&self, owner: NodeId) -> bool {
        self.sends_copies() && self.possible_heirs(owner).next().is_some()
    }

    /// Whether it can, or may once it has heard more.
    pub fn may_get_heir(&self, owner: NodeId) -> bool {
        self.has_heir(owner) || (self.sends_copies() && self.has_unknown_keeper(owner))
    }

    /// Whether any other node stays, or one that keeps copies may.
    pub fn may_have_company(&self) -> bool {
        let me = self.facts.me;
        self.facts.nodes.keys().any(|id| *id != me && self.stays(*id)) || self.has_unknown_keeper(me)
    }

    const fn sends_copies(&self) -> bool {
        self.wishes.others > 0 && !self.facts.has_failed && !self.facts.has_left
    }

    /// Whether a node that would keep an owner's copies may be running: it is down without a goodbye, or has yet to describe itself.
    fn has_unknown_keeper(&self, owner: NodeId) -> bool {
        let is_unknown = |node: &Node| match node.state {
            MemberState::Alive | MemberState::Suspect => node.about.is_none(),
            MemberState::Down => true,
            MemberState::Left => false,
        };
        let mut others = self.facts.nodes.values().filter(|it| ![self.facts.me, owner].contains(&it.peer.id));
        self.facts.is_new
            || self.facts.misses_member
            || others
                .any(|node| is_unknown(node) && self.may_keep_copies(node) && !self.is_known_to_stop(node))
    }

    /// Whether another node works, and is not known to stop or to be drained.
    pub(crate) fn stays(&self, id: NodeId) -> bool {
        self.facts.working(id).is_some_and(|node| !node.is_draining() && !self.is_known_to_stop(node))
    }

    pub(crate) fn is_known_to_stop(&self, node: &Node) -> bool {
        self.stops.others.get(&node.peer.id).is_some_and(|generation| *generation >= node.peer.generation)
    }

    /// Whether a node's stop rules it out of an owner's plan. A replica that only restarts keeps its copies, unless this node is
    /// going too.
    pub(crate) fn is_ruled_out_by_stop(&self, owner: NodeId, node: &Node) -> bool {
        let is_going = self.is_stopping() || self.facts.is_draining();
        self.is_known_to_stop(node) && (is_going || !self.lane(owner).holders.contains(&node.peer.id))
    }

    pub(crate) fn forget_past_stops(&mut self) {
        let nodes = &self.facts.nodes;
        self.stops
            .others
            .retain(|id, generation| nodes.get(id).is_some_and(|node| node.peer.generation <= *generation));
    }
}

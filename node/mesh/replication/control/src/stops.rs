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

use std::collections::BTreeMap;

use bruit_gossip::{Capability, NodeId, Peer};

use crate::{Control, InboundId, Node, ReleaseState, Round, Share, Stream, owners::FAILOVER_DELAY};

/// This node's stop, and those of others.
#[derive(Debug, Default)]
pub(crate) struct Stops {
    phase: Phase,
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
    /// No node could take them.
    Stranded,
}

#[doc(hidden)]
impl Control {
    /// Note that this node has been told to stop.
    pub const fn begin_stop(&mut self) {
        self.stops.phase = Phase::Stopping;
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

    /// What becomes of an owner that has unfinished messages here. It may be this node.
    pub fn fate(&self, owner: NodeId) -> Fate {
        if self.lanes.contains_key(&owner) {
            return self.fate_of_served(owner);
        }
        if let Some(stream) = self.feeder(owner) {
            let known = self.facts.nodes.get(&stream.server()).and_then(|node| node.capabilities);
            let never_responds = known.is_some_and(|known| !known.has(Capability::Stops));
            let is_relieved = stream.is_relieved || (never_responds && stream.has_merged);
            return if is_relieved { Fate::Safe } else { Fate::Pending };
        }

        // An owner that seems to work is about to open a stream, or gossip is about to tell that it has gone.
        let has_heir = self.has_heir(owner);
        let is_news = self.silent_since(owner).is_some_and(|since| self.facts.now < since + FAILOVER_DELAY);
        match (self.stays(owner), has_heir) {
            (true, true) if is_news => Fate::Pending,
            (true, _) => Fate::Safe,
            (false, true) => Fate::Pending,
            (false, false) => Fate::Stranded,
        }
    }

    fn fate_of_served(&self, owner: NodeId) -> Fate {
        let Phase::Closed(closed) = self.stops.phase else { return Fate::Pending };
        // A replica that gets no new messages will do, if it lacks none.
        let would_do = |stream: &&Stream| {
            !matches!(stream.cargo[&owner], Share::Extra(_))
                && stream.standing != ReleaseState::Released
                && self.stays(stream.peer.id)
        };
        let lacks = |stream: &Stream| {
            self.lacking(owner, stream).filter(|_| stream.comparison.is_some_and(|it| it.round >= closed))
        };
        let lacking = Vec::from_iter(self.streams_of(owner).map(|(_, it)| it).filter(would_do).map(lacks));

        if lacking.contains(&Some(0)) {
            Fate::Safe
        } else if lacking.contains(&None) || self.has_heir(owner) {
            Fate::Pending
        } else {
            Fate::Stranded
        }
    }

    /// Whether a node that stays could take an owner's messages from this one.
    pub(crate) fn has_heir(&self, owner: NodeId) -> bool {
        let lane = if self.lanes.contains_key(&owner) { owner } else { self.facts.me };
        let would_take = |node: &Node| {
            let id = node.peer.id;
            id != owner && self.stays(id) && !self.facts.is_full(id) && self.could_keep(lane, node)
        };
        self.wishes.others > 0
            && !self.facts.has_failed
            && !self.facts.has_left
            && self.facts.keepers().any(would_take)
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

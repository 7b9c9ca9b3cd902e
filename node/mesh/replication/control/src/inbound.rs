//! The streams that servers open to this node: which of them it follows, and when they end.

use std::{collections::BTreeSet, time::Duration};

use bruit_gossip::{MemberState, NodeId, rank};

use crate::{Control, InboundId, Time, owners::Owner};

/// Most servers whose messages a node keeps.
const INBOUND_MAX: usize = 2_048;

/// For how long a new stream proves that its server lives, although it is marked down. That is no longer than gossip takes to
/// notice a frozen node, so one that freezes again is taken over as soon as any other.
const SIGN_OF_LIFE: Duration = Duration::from_secs(3);

/// A stream from a server.
#[derive(Debug)]
pub(crate) struct Inbound {
    offer: Offer,
    /// The owners whose messages this node takes from it.
    pub(crate) owners: Vec<NodeId>,
    /// Whether the server has fetched what only this node had.
    pub(crate) has_merged: bool,
    /// When it was opened, until gossip agrees that the server lives.
    pub(crate) ahead_of_gossip: Option<Time>,
    read_back: ReadBack,
    /// Whether the server has confirmed that it knows of this node's stop.
    pub(crate) is_relieved: bool,
}

/// Whether a server has checked its own disk since this node's drain began.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReadBack {
    Unasked,
    Asked,
    Intact,
}

/// The first frame of a stream from a server.
#[derive(Debug, Clone)]
pub struct Offer {
    pub server: NodeId,
    pub generation: u64,
    /// The server itself, or one absent owner. A server may also name itself and then its absent owners, while it has yet
    /// to learn anything about this node.
    pub owners: Vec<NodeId>,
}

/// Why an offer is not taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("it keeps copies for {INBOUND_MAX} nodes already")]
    TooMany,
    #[error("it follows a server that comes first")]
    Outranked,
}

impl Control {
    pub(crate) fn end_dead_inbound(&mut self) {
        let facts = &self.facts;
        for Inbound { offer, ahead_of_gossip, .. } in self.inbound.values_mut() {
            let is_down = facts.nodes.get(&offer.server).is_some_and(|node| node.state == MemberState::Down);
            ahead_of_gossip.take_if(|opened| !is_down || facts.now >= *opened + SIGN_OF_LIFE);
        }

        let is_alive = |Inbound { offer, owners, ahead_of_gossip, .. }: &Inbound| {
            // Gossip may not have heard yet of the server's new life, or of the end of its stall.
            let is_there = self.facts.nodes.get(&offer.server).is_none_or(|node| {
                let (generation, is_live) =
                    (node.peer.generation, node.is_live() || ahead_of_gossip.is_some());
                generation < offer.generation || (generation == offer.generation && is_live)
            });
            // A server that offers several owners is not told that one was left out, so it has to offer that one again.
            let is_wanted_now =
                |owner: &NodeId| !owners.contains(owner) && self.would_follow(*owner, offer.server);
            is_there && !offer.owners.iter().any(is_wanted_now)
        };
        let dead: Vec<InboundId> =
            self.inbound.iter().filter(|(_, it)| !is_alive(it)).map(|(id, _)| *id).collect();
        self.inbound.retain(|id, _| !dead.contains(id));
    }

    pub(crate) fn feeder(&self, owner: NodeId) -> Option<&Inbound> {
        self.inbound.values().find(|stream| stream.owners.contains(&owner))
    }

    /// The owners that have a [feeder](Self::feeder).
    pub(crate) fn fed(&self) -> BTreeSet<NodeId> {
        self.inbound.values().flat_map(|stream| stream.owners.iter().copied()).collect()
    }

    /// Whether this node would take an owner's messages from `server`. It follows only one, for what another one has would
    /// otherwise seem to be served already.
    fn would_follow(&self, owner: NodeId, server: NodeId) -> bool {
        let comes_before =
            |other: NodeId| other == server || (other != owner && rank(owner, server) > rank(owner, other));
        let rival = self.feeder(owner).map(|stream| stream.offer.server);
        let rival = rival.or(self.is_served(owner).then_some(self.facts.me));
        owner != self.facts.me && (owner == server || rival.is_none_or(comes_before))
    }

    /// Answer a server that opens a stream. Return the owners whose messages this node takes from it. It stops serving those,
    /// and their other streams end.
    ///
    /// # Errors
    /// It takes none.
    pub fn accept(&mut self, offer: Offer) -> Result<(InboundId, Vec<NodeId>), Refusal> {
        let is_one_too_many = || {
            let servers: BTreeSet<NodeId> = self.inbound.values().map(|stream| stream.offer.server).collect();
            servers.len() >= INBOUND_MAX && !servers.contains(&offer.server)
        };
        if self.inbound.len() >= INBOUND_MAX && is_one_too_many() {
            return Err(Refusal::TooMany);
        }

        let (taken, left_out): (Vec<NodeId>, Vec<NodeId>) =
            offer.owners.iter().partition(|owner| self.would_follow(**owner, offer.server));
        for owner in left_out {
            // It has copies, so it gets a stream from here, and steps down.
            self.lanes.entry(owner).and_modify(|lane| {
                lane.holders.insert(offer.server);
                lane.search.keep_holder(offer.server);
            });
        }
        if taken.is_empty() {
            return Err(Refusal::Outranked);
        }

        self.inbound.retain(|_, stream| !taken.iter().any(|owner| stream.owners.contains(owner)));
        for id in &taken {
            self.step_down(*id);
            let was_member = self.owners.get(id).is_some_and(|owner| owner.was_member) || *id == offer.server;
            self.owners.insert(*id, Owner::followed_from((offer.server, offer.generation), was_member));
        }
        let id = InboundId(self.next_number());
        let (ahead_of_gossip, read_back) = (Some(self.facts.now), ReadBack::Unasked);
        let (owners, has_merged, is_relieved) = (taken.clone(), false, false);
        self.inbound
            .insert(id, Inbound { offer, owners, has_merged, ahead_of_gossip, read_back, is_relieved });
        Ok((id, taken))
    }

    /// The streams from servers that are to go on.
    pub fn inbound(&self) -> impl Iterator<Item = InboundId> {
        self.inbound.keys().copied()
    }

    /// Whether a stream from a server is to go on.
    pub fn follows(&self, id: InboundId) -> bool {
        self.inbound.contains_key(&id)
    }

    /// Note that a server has fetched what only this node had.
    pub fn merged(&mut self, id: InboundId) {
        self.inbound.entry(id).and_modify(|stream| stream.has_merged = true);
    }

    /// Note which replicas a server has for the first owner of its stream.
    pub fn note_peers(&mut self, id: InboundId, peers: impl Iterator<Item = NodeId>) {
        let first = self.inbound.get(&id).and_then(|stream| stream.owners.first());
        if let Some(owner) = first.and_then(|first| self.owners.get_mut(first)) {
            owner.peers = peers.filter(|peer| *peer != self.facts.me).collect();
        }
    }

    /// Note that a stream from a server has ended.
    pub fn inbound_ended(&mut self, id: InboundId) {
        self.inbound.remove(&id);
    }

    /// Whether an owner's server has everything that this node had, and no other node could take this one's place. A drain
    /// need not wait for a release then.
    pub fn is_irreplaceable(&self, owner: NodeId) -> bool {
        self.feeder(owner).filter(|stream| stream.has_merged).is_some_and(|stream| {
            let server = stream.offer.server;
            let others = self.keepers_for(server).filter(|node| ![server, owner].contains(&node.peer.id));
            others.count() < self.wishes.others
        })
    }

    /// Whether a drain has to wait until the server of an [irreplaceable](Self::is_irreplaceable) owner has read its backlog
    /// back. This node may have the only intact copy of a message.
    pub fn awaits_read_back(&self, owner: NodeId) -> bool {
        self.facts.is_draining()
            && self.is_irreplaceable(owner)
            && self.feeder(owner).is_some_and(|stream| stream.read_back != ReadBack::Intact)
    }

    /// Forget what servers have been asked, since the next drain has to ask again.
    pub(crate) fn forget_read_backs(&mut self) {
        self.inbound.values_mut().for_each(|stream| stream.read_back = ReadBack::Unasked);
    }

    /// Whether a server has to be asked now to read its backlog back. The caller does that at once.
    pub fn take_read_back_request(&mut self, id: InboundId) -> bool {
        let is_due = self.inbound.get(&id).is_some_and(|stream| {
            stream.read_back == ReadBack::Unasked
                && stream.owners.iter().any(|owner| self.awaits_read_back(*owner))
        });
        if is_due {
            self.inbound.entry(id).and_modify(|stream| stream.read_back = ReadBack::Asked);
        }
        is_due
    }

    /// Note that a server has read its backlog back, and found it intact.
    pub fn found_intact(&mut self, id: InboundId) {
        self.inbound.entry(id).and_modify(|stream| stream.read_back = ReadBack::Intact);
    }
}

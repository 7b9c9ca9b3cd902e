//! What the steering and the sending end of a stream both know of it.

use std::{collections::BTreeMap, sync::atomic::AtomicU64};

use bruit_control::{Share, Stream, StreamId};
use bruit_gossip::{NodeId, Peer, View};
use bruit_wire::replication::Frame;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// What a stream's task shares with the steering.
pub(super) struct Task {
    pub(super) id: StreamId,
    pub(super) route: Route,
    pub(super) orders: Mutex<Orders>,
    /// Asks for a comparison before the next one is due.
    pub(super) compare: Notify,
    /// Bytes left of what the last comparison found lacking.
    pub(super) bytes_left: AtomicU64,
}

/// Where a stream goes, and what it carries.
pub(super) struct Route {
    pub(super) peer: Peer,
    /// This node first, if it is among them.
    pub(super) owners: Vec<NodeId>,
    pub(super) shares: BTreeMap<NodeId, Share>,
}

/// What the replica has to be told between two commits.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(super) struct Orders {
    /// All full replicas of the stream's first owner.
    pub(super) holders: Vec<NodeId>,
    pub(super) is_released: bool,
}

impl Task {
    pub(super) fn new(id: StreamId, route: Route) -> Self {
        let (orders, compare, bytes_left) = Default::default();
        Self { id, route, orders, compare, bytes_left }
    }
}

impl Route {
    pub(super) fn of(stream: &Stream, me: NodeId) -> Self {
        let mut owners: Vec<NodeId> = stream.cargo.keys().copied().collect();
        owners.sort_by_key(|owner| *owner != me);
        Self { peer: stream.peer, owners, shares: stream.cargo.clone() }
    }

    /// Whose copies these are, for the log.
    pub(super) fn whom(&self, me: NodeId) -> String {
        self.owners
            .first()
            .filter(|owner| **owner != me)
            .map_or_else(|| "this node".to_owned(), NodeId::to_string)
    }

    pub(super) fn opening(&self, me: NodeId, generation: u64) -> Frame {
        match self.owners[..] {
            [owner] if owner != me => Frame::OpenFor { generation, owner: owner.bits() },
            _ => {
                let owners = self.owners.iter().map(|owner| owner.bits()).collect();
                Frame::Open { generation, owners, is_current: true }
            }
        }
    }
}

/// This node's generation, as the mesh knows it. It may rise while the node runs.
pub(super) fn generation(view: &View) -> u64 {
    view.member(view.me()).map_or(0, |me| me.peer.generation)
}

//! What the steering and the sending end of a stream both know of it.

use std::sync::atomic::{AtomicBool, AtomicU64};

use bruit_cluster::MeshHandle;
use bruit_control::{Share, Stream, StreamId};
use bruit_gossip::{NodeId, Peer, View};
use bruit_wire::replication::Frame;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::stopwatch::Stopwatch;

/// What a stream's task shares with the steering.
pub(super) struct Task {
    pub(super) id: StreamId,
    pub(super) route: Route,
    pub(super) orders: Mutex<Orders>,
    /// Asks for a comparison before the next one is due.
    pub(super) compare: Notify,
    /// Bytes left of what the last comparison found lacking.
    pub(super) bytes_left: AtomicU64,
    pub(super) read_back: Mutex<ReadBack>,
    /// Has the replica asked to read its copies back.
    pub(super) ask_read_back: Notify,
    pub(super) stopwatch: Mutex<Stopwatch>,
    /// Whether the replica gets no messages and this node's line is full. A packet for each commit would take much of that line.
    pub(super) is_sidelined: AtomicBool,
}

/// How far the replica is with reading its copies back, in this node's current drain.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadBack {
    #[default]
    Unasked,
    Asked,
    Intact,
}

/// Where a stream goes, and what it carries.
pub(super) struct Route {
    pub(super) peer: Peer,
    pub(super) owner: NodeId,
    pub(super) share: Share,
}

/// What the replica has to be told between two commits.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(super) struct Orders {
    /// All full replicas of the stream's owner.
    pub(super) holders: Vec<NodeId>,
    pub(super) is_released: bool,
}

impl Task {
    pub(super) fn new(id: StreamId, route: Route) -> Self {
        let (orders, compare, bytes_left, read_back, ask_read_back, stopwatch, is_sidelined) =
            Default::default();
        Self { id, route, orders, compare, bytes_left, read_back, ask_read_back, stopwatch, is_sidelined }
    }

    /// Whether the replica has found its copies intact. The first call asks it to look.
    pub(super) fn has_read_back(&self) -> bool {
        let mut read_back = self.read_back.lock();
        if *read_back == ReadBack::Unasked {
            *read_back = ReadBack::Asked;
            self.ask_read_back.notify_one();
        }
        *read_back == ReadBack::Intact
    }
}

impl Route {
    pub(super) const fn of(stream: &Stream) -> Self {
        Self { peer: stream.peer, owner: stream.owner, share: stream.share }
    }

    /// Whether the replica gets all messages of this owner.
    pub(super) fn has_all_of(&self, owner: NodeId) -> bool {
        self.owner == owner && self.share == Share::Full
    }

    /// Whose copies these are, for the log.
    pub(super) fn whom(&self, mesh: &MeshHandle) -> String {
        if self.owner == mesh.node_id() { "this node".to_owned() } else { mesh.members().label(self.owner) }
    }

    pub(super) fn opening(&self, me: NodeId, generation: u64) -> Frame {
        if self.owner == me {
            Frame::Open { generation, owners: vec![me.bits()] }
        } else {
            Frame::OpenFor { generation, owner: self.owner.bits() }
        }
    }
}

/// This node's generation, as the mesh knows it. It may rise while the node runs.
pub(super) fn generation(view: &View) -> u64 {
    view.member(view.me()).map_or(0, |me| me.peer.generation)
}

//! A server's stream to one replica.

use std::collections::BTreeMap;

use bruit_gossip::{NodeId, Peer};

use crate::{Comparison, Round, Share, Time};

/// A stream to a replica.
#[derive(Debug)]
pub struct Stream {
    pub peer: Peer,
    /// The owners whose messages it carries. There are several only if the replica runs an earlier release.
    pub cargo: BTreeMap<NodeId, Share>,
    pub(crate) opened: Time,
    /// When the replica first said anything.
    pub(crate) answered: Option<Time>,
    /// Whether it has been keeping publishers waiting for a while.
    pub(crate) is_slow: bool,
    /// Whether it has no room for more messages.
    pub(crate) is_out_of_room: bool,
    /// Whether messages that only it has are on their way here.
    pub(crate) is_supplying: bool,
    /// When this node had learnt everything that the replica knows.
    pub(crate) heard: Option<Round>,
    /// Whether it has been told the state of the topics, so that commits make sense to it.
    pub(crate) is_described: bool,
    /// When the latest comparison began.
    pub(crate) asked: Round,
    pub(crate) comparison: Option<Comparison>,
    pub standing: Standing,
}

/// How far a replica is from being released.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    Stays,
    /// Publishers no longer rely on it, and the others are being asked whether they have everything.
    StandsDown,
    /// It is being told to forget its copies.
    Released,
}

/// What the task of a stream reports.
#[derive(Debug, Clone, Copy)]
pub enum Progress {
    /// The replica has said something. One that `is_full` takes no messages.
    Answered {
        is_full: bool,
    },
    /// Messages of this owner, which only the replica had, are being stored.
    Fetching(NodeId),
    /// This node knows everything that the replica knows.
    Heard,
    /// The replica has the state of the topics.
    Described,
    Compared(Comparison),
}

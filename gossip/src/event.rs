//! The inputs and outputs of a [`Mesh`](crate::Mesh).

use std::{net::SocketAddr, time::Duration};

use bruit_wire::{ChannelName, MeshMs, TopicName, WallMs};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Interest, NodeId, Outdated, Peer, Storage};

/// Both clocks, as the shell has just read them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// Time since the node started, by the monotonic clock. All timeouts use it.
    pub elapsed: Duration,
    /// The wall clock, which may jump. Stamps use it, timeouts do not.
    pub wall_ms: WallMs,
}

/// What a node says about itself, beyond what it holds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct About {
    /// Names or addresses where clients reach the node; the first one is used where nothing better is known. At
    /// most [`ADDRESSES_MAX`], each at most [`TEXT_MAX`] bytes.
    pub broadcast_addresses: Vec<String>,
    /// The host's name.
    pub hostname: String,
    /// The port for clients.
    pub tcp_port: u16,
    /// The port for HTTP; 0 if it is off.
    pub http_port: u16,
    /// bruit's version.
    pub version: String,
    /// The node's zone, or empty.
    pub topology_zone: String,
    /// The node's region, or empty.
    pub topology_region: String,
    /// Whether the node is about to leave and wants no new work.
    pub draining: bool,
    /// Whether the port for clients is also open at the gossip address, so that a refused connection there means
    /// that the process is gone.
    pub tcp_at_gossip: bool,
    /// Classic nsqds registered at this node. This node writes the fact of each. At most [`REGISTRANTS_MAX`].
    pub registrants: Vec<NodeId>,
    /// The address from which a classic nsqd registered; `None` for a node.
    pub registered_from: Option<SocketAddr>,
}

impl About {
    /// Return where clients reach the node: each broadcast address with the port for clients.
    pub fn endpoints(&self) -> impl Iterator<Item = (&str, u16)> {
        let addresses = self.broadcast_addresses.iter().filter(|_| self.tcp_port != 0);
        addresses.map(|address| (address.as_str(), self.tcp_port))
    }

    /// Whether this is a node whose version is [turned away](Outdated).
    pub(crate) fn is_outdated(&self) -> bool {
        self.registered_from.is_none() && crate::too_old(&self.version).is_some()
    }
}

/// Most broadcast addresses of a node.
pub const ADDRESSES_MAX: usize = 8;
/// Most classic nsqds registered at one node. With this many, what a node says about itself still fits into one
/// record of an exchange.
pub const REGISTRANTS_MAX: usize = 256;
/// Longest text about a node, in bytes: that of the longest host name (RFC 1035).
pub const TEXT_MAX: usize = 255;

/// A topic, or one of its channels.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Name {
    /// The topic.
    pub topic: TopicName,
    /// The channel; `None` means the topic itself.
    pub channel: Option<ChannelName>,
}

impl Name {
    /// Return the name of a topic.
    #[must_use]
    pub const fn topic(topic: TopicName) -> Self {
        Self { topic, channel: None }
    }

    /// Return the name of a channel.
    #[must_use]
    pub const fn channel(topic: TopicName, channel: ChannelName) -> Self {
        Self { topic, channel: Some(channel) }
    }

    /// Whether the name goes when it is no longer used. Ephemeral names are only facts of their node, never names
    /// of the mesh. [Private](Self::is_private) ones are not even that.
    #[must_use]
    pub fn is_ephemeral(&self) -> bool {
        self.topic.is_ephemeral()
            || self.channel.as_ref().is_some_and(ChannelName::is_ephemeral)
            || self.is_private()
    }

    /// Whether it is an exclusive queue of an AMQP connection, of which the catalogue knows nothing.
    #[must_use]
    pub fn is_private(&self) -> bool {
        bruit_wire::amqp::is_exclusive(self.topic.as_str())
    }
}

/// A topic or channel that came or went on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalChange {
    /// The topic or channel.
    pub name: Name,
    /// Distinguishes it from earlier ones of the same name on this node.
    pub number: u64,
    /// What happened to it.
    pub what: LocalWhat,
}

/// What happened to a topic or channel on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalWhat {
    /// It was just made.
    Created,
    /// It was found in the journal at the start, so a delete made while the node was away is newer.
    Recovered,
    /// It came with messages that other nodes had, so a delete that is on its way here is newer.
    Restored,
    /// It is gone, for whatever reason. This is not a delete by a user: see [`Input::Delete`].
    Gone,
}

/// An input of the [`Mesh`](crate::Mesh).
#[derive(Debug)]
pub enum Input<'a> {
    /// A datagram with a good seal has arrived.
    Datagram {
        /// The address it came from.
        from: SocketAddr,
        /// The node that sealed it.
        sender: NodeId,
        /// What was sealed.
        bytes: &'a [u8],
    },
    /// A datagram with a good seal was dropped, because its sender has sealed others in a later life.
    Outlived {
        /// The address it came from.
        from: SocketAddr,
        /// The node that sealed it.
        sender: NodeId,
        /// The generation in the seals of that later life.
        sealed: u64,
    },
    /// A member has brought news by a reliable way, ahead of gossip.
    News {
        /// That member.
        sender: NodeId,
        /// One piece of the catalogue's news.
        news: &'a [u8],
    },
    /// The time given by [`Mesh::next_timeout`](crate::Mesh::next_timeout) has come. Harmless when early.
    Timeout,
    /// Say hello to whatever node is at this address.
    Join {
        /// The node's gossip address.
        address: SocketAddr,
    },
    /// Leave the mesh: tell the others, then send nothing until the next [`Input::Join`].
    Leave,
    /// A topic or channel came or went on this node.
    Local(LocalChange),
    /// What the node says about itself has changed.
    About(About),
    /// What the node says about its disk.
    Storage(Storage),
    /// Which channels the node consumes. It counts only after [`Storage`](Self::Storage).
    Interest(Interest),
    /// A classic nsqd has registered here. Every node shows it until [`Deregister`](Self::Deregister), or until
    /// this node is gone.
    Register {
        /// An id drawn for this registration, which no node and no other registration has.
        id: NodeId,
        /// What the nsqd says about itself, and where it registered from.
        about: About,
    },
    /// A registered nsqd now holds a name, or no longer does.
    Registered {
        /// The id of the registration.
        id: NodeId,
        /// The topic or channel.
        name: Name,
        /// Whether the nsqd holds it.
        held: bool,
    },
    /// A registered nsqd is gone.
    Deregister(NodeId),
    /// A user wants a topic or channel to exist, even if no node holds it.
    Create(Name),
    /// A user creates a name with a new stamp even if it exists, so that it outlives a deletion which this node has not heard of.
    CreateAgain(Name),
    /// A user deletes a topic with its channels, or a channel, in the whole mesh.
    Delete(Name),
    /// A user wants something of a topic or channel on every node that has it.
    Order(Name, Order),
    /// A user sets a policy for the whole mesh, or unsets it.
    Policy {
        /// The names that it is about.
        pattern: String,
        /// What it decides.
        key: String,
        /// How; `None` unsets it.
        value: Option<String>,
        /// Who sets it.
        by: String,
    },
    /// Unset a policy of a queue that is gone, and forget that after a week.
    ForgetPolicy {
        /// The names that it is about.
        pattern: String,
        /// What it decides.
        key: String,
    },
    /// A member that this node knew before its start. It is marked down, unless something was heard of it or its address.
    Absent {
        /// The member.
        peer: Peer,
        /// For how long it has been away.
        age: Duration,
        /// Whether it said goodbye.
        has_left: bool,
    },
    /// A node that is down will not come back: every node is to forget it.
    Forget(NodeId),
    /// This node has handed over its messages, and is about to leave: every node is to forget it, and miss nothing.
    Retire,
    /// This node has copies of the messages of other nodes, of which it hears nothing.
    FailedOver {
        /// Those whose messages it serves.
        served: Vec<NodeId>,
        /// Those that are back, or have nothing left.
        others: Vec<NodeId>,
    },
    /// A user hides a producer of a topic from lookups for a while (protocol.md, "Lookups").
    Tombstone {
        /// The topic.
        topic: TopicName,
        /// The producer.
        node: NodeId,
    },
    /// The answer to [`Output::Check`].
    Checked {
        /// The peer that was checked.
        peer: Peer,
        /// Whether the peer's host says that no process listens there.
        gone: bool,
    },
}

/// What the shell must do.
#[derive(Debug)]
pub enum Output {
    /// Seal this datagram and send it. At most [`DATAGRAM_MAX`] bytes.
    Send {
        /// The address to send to.
        to: SocketAddr,
        /// The unsealed bytes.
        datagram: Bytes,
    },
    /// Exchange knowledge with this peer: call [`Mesh::exchange_open`](crate::Mesh::exchange_open) and what
    /// follows it, then [`Mesh::exchange_over`](crate::Mesh::exchange_over) in any case.
    Exchange {
        /// The peer.
        peer: Peer,
    },
    /// Probes of this peer fail. Check whether its host refuses TCP connections to the node's ports, which means
    /// that the process is gone, and answer with [`Input::Checked`]. The answer may be left out.
    Check {
        /// The peer to check.
        peer: Peer,
    },
    /// A command for the broker.
    Broker(Command),
    /// An event for the log.
    Event(Event),
}

/// What the broker must do because the mesh says so. Nothing else goes from the mesh to the broker: gossip never
/// creates a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Make a channel of a topic that this node holds, if it is missing.
    CreateChannel {
        /// The topic.
        topic: TopicName,
        /// The channel, never an ephemeral one.
        channel: ChannelName,
    },
    /// Delete the topic or channel if it still has this number.
    Delete {
        /// The topic or channel.
        name: Name,
        /// Its number, from [`LocalChange::number`].
        number: u64,
    },
    /// Obey an order that was given on another node.
    Obey {
        /// The topic or channel, which this node holds.
        name: Name,
        /// What a user wants of it.
        order: Order,
    },
}

/// What a user wants of a topic or channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum Order {
    /// Deliver nothing.
    #[display("pause it")]
    Pause,
    /// Deliver again.
    #[display("resume it")]
    Resume,
    /// Drop the messages published until then.
    #[display("empty it")]
    Empty {
        /// By the clock of the node that was asked, which stands for the mesh's.
        until_ms: MeshMs,
    },
    /// Give a channel the messages published since then. It was created twice, and its name has only the later time.
    #[display("backdate it")]
    Backdate {
        /// The earlier time.
        since_ms: MeshMs,
    },
}

/// Something worth logging.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A node has joined or come back.
    Up(Peer),
    /// A node does not answer.
    Suspected(Peer),
    /// A node is gone.
    Down(Peer),
    /// Other nodes believed this node dead, and it has told them otherwise.
    Revived(Peer),
    /// Another process has this node's id: a data directory was copied.
    SameNode {
        /// The address of the other process.
        address: SocketAddr,
    },
    /// A node is turned away. This is repeated now and then while any such node keeps calling.
    Outdated(Outdated),
    /// A peer sent something impossible. It was left out, and the rest was used.
    Refused {
        /// The peer.
        sender: NodeId,
        /// What was wrong, in a few words.
        why: &'static str,
    },
}

/// Most bytes of a datagram before it is sealed.
pub const DATAGRAM_MAX: usize = 1_150;
/// Most bytes of one leg of an exchange.
pub const LEG_MAX: usize = 4 * 1024 * 1024;

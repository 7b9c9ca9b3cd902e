//! What nodes send each other on a [link](bruit_cluster::framed), in postcard. Later versions may append fields and variants.
//!
//! The first frame is a [`Request`]. A question gets one frame in answer. Publishing goes like this:
//!
//! ```text
//!  forwarder                                     home
//!      | ------------- Publish ------------------> |
//!      | <------------ Ready, or Closed ---------- |
//!      | ------------- batches ------------------> |
//!      | <------------ Stored or Refused, each --- |
//!      | <------------ Closed -------------------- |   no further batch was looked at
//! ```
//!
//! No batch is sent before `Ready`. So a node that cannot be reached, or has just stopped, leaves no doubt about any.
//! The home repeats `Ready` while a batch arrives slowly.

use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroU64,
    time::Duration,
};

use bruit_gossip::NodeId;
use bruit_policy::Clearance;
use bruit_wire::{ChannelName, TopicName, WallMs, refusal::Refusal};
use serde::{Deserialize, Serialize};

/// How long a publish waits for its topic to have a home, and for that home to answer. A failover takes a few seconds.
pub const HOME_WAIT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) enum Request {
    Publish {
        topic: TopicName,
        wanted: Wanted,
    },
    /// Answered by [`Backlogs`]. This node only answers it: a peer may ask so while it lacks this one's status.
    Backlogs(BacklogsOf),
    /// Answered by [`Keys`].
    Keys(KeysOf),
    /// Answered by [`Clearances`].
    Clearances(ClearancesOf),
    /// Answered by whether the node agrees to them all, by nodes that have implied homes.
    Vote(Vec<Claim>),
}

/// A node wants to be a topic's home, or to appoint one.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Claim {
    pub(crate) topic: TopicName,
    /// The latest term that it knows, with the home. It goes on with a term of its own, and ends that of another node.
    pub(crate) term: Option<(u64, NodeId)>,
}

/// What a forwarder takes the other node for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Wanted {
    /// The home in this term, or a later one.
    Term(u64),
    /// The node that appoints the first home.
    First,
    /// No home: the topic has ceased to have one. Only a node's own forwarder asks for that.
    Plain,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Answer {
    Ready,
    Stored(Stored),
    /// The batch is not acknowledged, for this reason.
    Refused(String, Option<Refusal>),
    /// The home takes nothing more on this link. It says why, unless it is willing to open another one at once.
    Closed(Option<String>),
}

/// Messages that are as durable as their topic promises.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Stored {
    /// Where each one is, if the [mode](crate::Mode) asks for that.
    pub places: Vec<Place>,
    /// How many nodes have them, if that is fewer than wanted.
    pub too_few_copies: Option<usize>,
}

/// Where a message is stored. A repeat is where the first one is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    pub owner: NodeId,
    pub term: u64,
    pub sequence: u64,
    pub is_repeat: bool,
}

/// Asks what a node stores of channels that wait for earlier terms.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct BacklogsOf {
    /// These answer for their own messages, so copies of those do not count.
    pub(crate) asked: BTreeSet<NodeId>,
    pub(crate) channels: Vec<Waiting>,
}

/// A channel that may have messages from before the current `term`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Waiting {
    pub(crate) topic: TopicName,
    pub(crate) channel: ChannelName,
    pub(crate) term: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Backlogs {
    /// One for each channel. `None` if the node has yet to hear of the term, or cannot read the messages.
    pub(crate) channels: Vec<Option<Backlog>>,
    /// The nodes of which it has copies.
    pub(crate) owners: Vec<NodeId>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Backlog {
    /// The term of the oldest unfinished message. `u64::MAX` if there is none.
    pub(crate) oldest: u64,
    /// How many messages wait there. A home leaves its own out.
    pub(crate) depth: u64,
}

/// Asks also which keys the older messages have.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ClearancesOf {
    pub(crate) backlogs: BacklogsOf,
    /// For each channel whose keys are wanted, the value of its policy `order`. The other node may not follow the same one yet.
    pub(crate) orders: Vec<Option<String>>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Clearances {
    pub(crate) backlogs: Backlogs,
    /// By the place of their channel. Where there is none, all keys wait for the oldest message.
    pub(crate) of_keys: BTreeMap<usize, Clearance>,
}

/// Asks for the keys of the messages that a node stores from before a `term`, as far as `dedupe` remembers them.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct KeysOf {
    /// As in [`BacklogsOf`].
    pub(crate) asked: BTreeSet<NodeId>,
    pub(crate) topic: TopicName,
    pub(crate) term: u64,
    /// What the last answer has called `next`.
    pub(crate) from: Option<(NodeId, u64)>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Keys {
    pub(crate) keys: Vec<Key>,
    /// The owner and the number at which to go on, if there may be more.
    pub(crate) next: Option<(NodeId, u64)>,
    /// The node's wall clock, by which it has told the keys' ages.
    pub(crate) clock_ms: WallMs,
    /// The [time](bruit_policy::Dedupe::TIME) of each key's message.
    pub(crate) times: Vec<Option<NonZeroU64>>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Key {
    pub(crate) hash: KeyHash,
    pub(crate) place: Place,
    /// For how much longer it counts.
    pub(crate) left_ms: u64,
}

/// The first half of a key's SHA-256. A collision would lose a message.
pub(crate) type KeyHash = [u8; 16];

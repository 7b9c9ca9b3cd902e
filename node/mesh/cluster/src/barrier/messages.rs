//! What nodes send each other in a barrier, in postcard. Later versions may append fields.

use std::io;

use bruit_gossip::{BoundaryId, Excerpt, LEG_MAX, Name, NodeId, Verb};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::quic::PeerStream;

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// Answered by [`Prepared`]. A [`Decision`] follows.
    Prepare { name: Name, verb: Verb },
    /// A change that needs no positions, such as a policy. Answered by a [`Reply`]. [Ages](super::ages) may follow.
    News(Excerpt),
    /// Write the catalogue to disk now. Answered by a [`Reply`] once it is there.
    Save,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Prepared {
    /// Whether the node has the topic or channel.
    pub(super) is_held: bool,
    /// What it knows of the name. The decision has to come after all of that.
    pub(super) known: Excerpt,
    pub(super) logs: Vec<Log>,
    /// How many members it has reason to expect, itself among them. A node that has just joined may know of fewer.
    pub(super) members: usize,
}

/// The [position](bruit_broker::Position) of a node's own topic, or of a copy.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Log {
    pub(super) owner: NodeId,
    /// Whether the node delivers from it, and so will carry the command out there.
    pub(super) is_served: bool,
    pub(super) mark: u64,
    pub(super) end: u64,
    pub(super) used: Vec<(u64, u64)>,
    pub(super) dead_letters: (u64, u64),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Decision {
    /// The command, if the node's positions have arrived in time. Otherwise it gets only the news.
    pub(super) id: Option<BoundaryId>,
    pub(super) news: Excerpt,
    /// Who has asked, for the log.
    pub(super) asked_by: String,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Followed {
    /// How many messages a removal has dropped.
    pub(super) messages: u64,
}

pub(super) fn encode(message: &impl Serialize) -> Vec<u8> {
    postcard::to_stdvec(message).expect("writing to memory cannot fail")
}

pub(super) async fn receive<T: DeserializeOwned>(stream: &mut PeerStream) -> io::Result<T> {
    postcard::from_bytes(&stream.recv(LEG_MAX).await?).map_err(io::Error::other)
}

/// A participant's last word.
#[derive(Debug)]
pub(super) enum Reply {
    Followed(Followed),
    /// The change is stamped days ahead of its time. This is sent as an empty message, which releases up to 0.4.0 cannot
    /// parse, so that they too report the node as missing.
    Refused,
}

impl Reply {
    pub(super) fn encode(&self) -> Vec<u8> {
        match self {
            Self::Followed(followed) => encode(followed),
            Self::Refused => Vec::new(),
        }
    }

    pub(super) async fn receive(stream: &mut PeerStream) -> io::Result<Self> {
        match &stream.recv(LEG_MAX).await?[..] {
            [] => Ok(Self::Refused),
            bytes => postcard::from_bytes(bytes).map(Self::Followed).map_err(io::Error::other),
        }
    }
}

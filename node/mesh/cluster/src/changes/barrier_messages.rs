//! What nodes send each other in a barrier, in postcard. Later versions may append fields.

use std::io;

use bruit_gossip::{BoundaryId, Excerpt, LEG_MAX, Name, NodeId, Verb};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::cancellations::Cancelled;
use crate::transport::quic::PeerStream;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Answered by [`Prepared`]. A [`Decision`] follows.
    Prepare { name: Name, verb: Verb },
    /// A change that needs no positions, such as a policy. Answered by a [`Reply`]. [Ages](crate::changes::barrier::ages) may follow.
    News(Excerpt),
    /// Write the catalogue to disk now. Answered by a [`Reply`] once it is there.
    Save,
    /// Answered by the [age](crate::changes::channel_ages) in ms of each of these creations, if the node knows it.
    Ages(Vec<BoundaryId>),
    /// Answered by a [`Reply`].
    Cancelled(Cancelled),
    /// Like `Prepare`, for a deletion by the policy `unused`. A node that does not agree ends the stream.
    PrepareUnused(Name),
    /// A question about the [usage](crate::unused::usage) of channels.
    Usage(UsageQuestion),
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) enum UsageQuestion {
    /// How long ago channels were used at the node that is asked.
    OwnUses,
    /// What it has watched of the whole mesh.
    Watched,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Prepared {
    /// Whether the node has the topic or channel.
    pub(crate) is_held: bool,
    /// What it knows of the name. The decision has to come after all of that.
    pub(crate) known: Excerpt,
    pub(crate) logs: Vec<Log>,
    /// How many members it has reason to expect, itself among them. A node that has just joined may know of fewer.
    pub(crate) members: usize,
}

/// The [position](bruit_broker::Position) of a node's own topic, or of a copy.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Log {
    pub(crate) owner: NodeId,
    /// Whether the node delivers from it, and so will carry the command out there.
    pub(crate) is_served: bool,
    pub(crate) mark: u64,
    pub(crate) end: u64,
    pub(crate) used: Vec<(u64, u64)>,
    pub(crate) dead_letters: (u64, u64),
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Decision {
    /// The command, if the node's positions have arrived in time. Otherwise it gets only the news.
    pub(crate) id: Option<BoundaryId>,
    pub(crate) news: Excerpt,
    /// Who has asked, for the log.
    pub(crate) asked_by: String,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Followed {
    /// How many messages a removal has dropped.
    pub(crate) messages: u64,
}

pub(crate) fn encode(message: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(message).expect("writing to memory cannot fail")
}

pub(crate) async fn receive<T: DeserializeOwned>(stream: &mut PeerStream) -> io::Result<T> {
    postcard::from_bytes(&stream.recv(LEG_MAX).await?).map_err(io::Error::other)
}

/// A participant's last word.
#[derive(Debug)]
pub(crate) enum Reply {
    Followed(Followed),
    /// The change is stamped days ahead of its time. This is sent as an empty message.
    Refused,
}

impl Reply {
    pub(crate) fn encode(&self) -> Vec<u8> {
        match self {
            Self::Followed(followed) => encode(followed),
            Self::Refused => Vec::new(),
        }
    }

    pub(crate) async fn receive(stream: &mut PeerStream) -> io::Result<Self> {
        match &stream.recv(LEG_MAX).await?[..] {
            [] => Ok(Self::Refused),
            bytes => postcard::from_bytes(bytes).map(Self::Followed).map_err(io::Error::other),
        }
    }
}

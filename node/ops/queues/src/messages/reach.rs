//! What all operations on messages share: which nodes they cover, and how they fail.

use std::{io, time::Duration};

use bruit_broker::Topic;
use bruit_cluster::ask::{Answers, At, Missing, Request, Who};
use bruit_journal::admission::Refused;
use bruit_parts::NodeParts;

use crate::error::Error;

/// Which nodes an operation covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    Mesh,
    /// A client wants only this node.
    Here,
    /// Another node wants this one's part, and does whatever is to be done once.
    Peer,
}

#[derive(Debug, thiserror::Error)]
pub enum MessagesError {
    /// Says what to write instead.
    #[error("{0}")]
    Invalid(String),
    /// Names the permission.
    #[error("{0}")]
    Forbidden(String),
    #[error("cannot read the {0}: {1}")]
    Unreadable(&'static str, io::Error),
    #[error("another node has just taken over some of these messages: try again")]
    TakenOver,
    #[error(transparent)]
    Queue(#[from] Error),
}

impl From<Refused> for MessagesError {
    fn from(refused: Refused) -> Self {
        Self::Queue(refused.into())
    }
}

impl Reach {
    /// Send a request to other nodes, if they are in reach. `mine` becomes the first of the responses.
    pub(super) async fn ask<R: Request>(
        self,
        node: &NodeParts,
        who: Who<'_>,
        request: &R,
        timeout: Duration,
        mine: Option<R::Response>,
    ) -> Answers<R::Response> {
        let mut answers = match self {
            Self::Mesh => node.mesh.questions().request(who, request, timeout).await,
            Self::Here | Self::Peer => Answers { nodes: Vec::new(), missing: Vec::new() },
        };
        answers.nodes.splice(..0, mine.map(|mine| here(node, mine)));
        answers
    }
}

/// Label a value as this node's.
pub(super) fn here<T>(node: &NodeParts, value: T) -> At<T> {
    At { at: node.mesh.members().name(), value }
}

pub(super) fn unreadable(topic: &Topic, error: io::Error) -> MessagesError {
    tracing::warn!("cannot read the messages of topic {}: {error}", topic.name());
    MessagesError::Unreadable("messages", error)
}

pub(super) fn add_missing(all: &mut Vec<Missing>, mut more: Vec<Missing>) {
    more.retain(|new| all.iter().all(|known| known.at.node != new.at.node));
    all.append(&mut more);
}

//! What the cleaner and the scrubber work on alike.

use std::sync::Arc;

use bruit_journal::Run;
use bruit_wire::TopicKey;

use crate::{registry::Broker, topic::Topic};

/// The messages of one owner's topic in this node's journal.
#[derive(Debug, Clone)]
pub(super) enum Log {
    Own(Arc<Topic>),
    Copy(TopicKey),
}

impl Log {
    pub(super) fn all(broker: &Broker) -> impl Iterator<Item = Self> {
        let own = broker.topics().filter(|topic| topic.is_journalled());
        own.map(Self::Own).chain(broker.replicas().keys().map(Self::Copy))
    }

    pub(super) fn named(broker: &Broker, key: &TopicKey) -> Option<Self> {
        if key.is_replica() {
            Some(Self::Copy(key.clone()))
        } else {
            broker.topic(key.as_str()).map(Self::Own)
        }
    }

    pub(super) fn key(&self) -> &TopicKey {
        match self {
            Self::Own(topic) => topic.key(),
            Self::Copy(key) => key,
        }
    }

    /// Its runs, in one segment or in all.
    pub(super) fn runs(&self, broker: &Broker, segment: Option<u64>) -> Vec<Run> {
        let is_meant = |run: &&Run| segment.is_none_or(|number| run.segment == number);
        match (self, segment) {
            (Self::Own(topic), _) => topic.with_tail(|tail| tail.runs().filter(is_meant).copied().collect()),
            (Self::Copy(key), Some(segment)) => broker.replicas.lock().runs_in(key, segment),
            (Self::Copy(key), None) => broker.replicas().replica_runs(key),
        }
    }
}

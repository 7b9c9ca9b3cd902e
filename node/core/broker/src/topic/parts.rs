//! The parts of a [`Topic`]. Each is a reference to it with the methods of one subject, which lie in that subject's modules.

use std::sync::Arc;

use super::Topic;

/// Reads a topic's messages beside its channels, and changes nothing.
#[derive(Debug, Clone, Copy)]
pub struct Messages<'a> {
    pub(crate) topic: &'a Topic,
}

/// Picks stored messages of a topic, for a channel to skip or to deliver again.
#[derive(Debug, Clone, Copy)]
pub struct History<'a> {
    pub(crate) topic: &'a Topic,
}

/// Finds places in a topic's log, by time or by what channels have.
#[derive(Debug, Clone, Copy)]
pub struct Positions<'a> {
    pub(crate) topic: &'a Topic,
}

/// Begins and ends a topic's channels at positions or times that the cluster has decided.
#[derive(Debug, Clone, Copy)]
pub struct Boundaries<'a> {
    pub(crate) topic: &'a Arc<Topic>,
}

/// Begins a topic's `#ephemeral` channels where their consumers have got to.
#[derive(Debug, Clone, Copy)]
pub struct Broadcasts<'a> {
    pub(crate) topic: &'a Arc<Topic>,
}

/// What replication asks of a topic, and does to it.
#[derive(Debug, Clone, Copy)]
pub struct Replicated<'a> {
    pub(crate) topic: &'a Topic,
}

/// The messages that wait for a topic's first lasting channel.
#[derive(Debug, Clone, Copy)]
pub struct Unclaimed<'a> {
    pub(crate) topic: &'a Topic,
}

impl Topic {
    pub const fn messages(&self) -> Messages<'_> {
        Messages { topic: self }
    }

    pub const fn history(&self) -> History<'_> {
        History { topic: self }
    }

    pub const fn positions(&self) -> Positions<'_> {
        Positions { topic: self }
    }

    pub const fn boundaries(self: &Arc<Self>) -> Boundaries<'_> {
        Boundaries { topic: self }
    }

    pub const fn broadcasts(self: &Arc<Self>) -> Broadcasts<'_> {
        Broadcasts { topic: self }
    }

    pub const fn replication(&self) -> Replicated<'_> {
        Replicated { topic: self }
    }

    pub const fn unclaimed(&self) -> Unclaimed<'_> {
        Unclaimed { topic: self }
    }
}

//! Counts links against their limit. Pure.
//!
//! The link of an ephemeral channel never gives way, since no invitation would bring it back. So each kind has the limit to itself,
//! and no number of broadcasts keeps a durable channel from its messages.

use std::ops::{Index, IndexMut};

use bruit_wire::{ChannelName, TopicName};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Durable,
    Ephemeral,
}

impl Kind {
    pub(super) fn of(topic: &TopicName, channel: &ChannelName) -> Self {
        if topic.is_ephemeral() || channel.is_ephemeral() { Self::Ephemeral } else { Self::Durable }
    }

    /// Ends a sentence about the links that are beyond the limit.
    pub(super) const fn until_room(self) -> &'static str {
        match self {
            Self::Durable => "until some are idle",
            Self::Ephemeral => "until consumers of #ephemeral channels leave",
        }
    }
}

/// A number of links for each kind.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Counts([usize; 2]);

impl Index<Kind> for Counts {
    type Output = usize;

    fn index(&self, kind: Kind) -> &usize {
        &self.0[kind as usize]
    }
}

impl IndexMut<Kind> for Counts {
    fn index_mut(&mut self, kind: Kind) -> &mut usize {
        &mut self.0[kind as usize]
    }
}

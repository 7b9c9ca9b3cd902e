//! What the broker asks the mesh about a topic's channels.

use std::sync::Arc;

use bruit_policy::Policies;
use bruit_wire::{ChannelName, TopicName};

use crate::topic::Topic;

/// Names the channels with which a new topic begins.
pub trait Beginnings: Send + Sync {
    /// The channels that the mesh knows of the topic, without ephemeral ones.
    fn channels(&self, topic: &TopicName) -> Vec<ChannelName>;

    /// Further ones that a node pushes in every topic of such a name.
    fn pushed(&self, _topic: &TopicName) -> Vec<ChannelName> {
        Vec::new()
    }

    /// Those of them that the mesh has paused, and `None` if it has paused the topic.
    fn pauses(&self, _topic: &TopicName) -> Vec<Option<ChannelName>> {
        Vec::new()
    }

    /// Whether the mesh knows ephemeral ones too.
    fn has_ephemeral_channels(&self, _topic: &TopicName) -> bool {
        false
    }

    /// Whether the dead letters of one of the mesh's channels move to the topic.
    fn takes_dead_letters(&self, _topic: &TopicName, _policies: &Policies) -> bool {
        false
    }

    /// Whether others must be asked for more channels. The topic then hides its messages from its channels until
    /// [`Topic::release`].
    fn must_ask(&self, topic: &Arc<Topic>) -> bool;
}

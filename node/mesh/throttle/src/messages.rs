//! What a keeper and a coordinator send each other, each as a frame in postcard. Later versions may append fields.
//!
//! The keeper begins with a [`Hello`]. From then on both send whenever something has changed, and the keeper at least every
//! [`HEARTBEAT`], which the coordinator answers. A node that is not the coordinator closes the link.

use std::time::Duration;

use bruit_gossip::NodeId;
use bruit_wire::{ChannelName, TopicName};
use serde::{Deserialize, Serialize};

/// Longest frame, in bytes.
pub(crate) const FRAME_MAX: usize = 4096;
pub(crate) const HEARTBEAT: Duration = Duration::from_millis(500);
/// A keeper that hears nothing for this long gives its share up. The coordinator waits for longer than that.
pub(crate) const SILENCE: Duration = Duration::from_secs(2);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub(crate) topic: TopicName,
    pub(crate) channel: ChannelName,
    /// Whose messages the keeper's part has. In a failover that is another node.
    pub(crate) owner: NodeId,
    /// The coordinator, if the receiver is only to pass the frames on.
    pub(crate) forward_to: Option<NodeId>,
    /// The limits at the keeper's node, as numbers. They apply if the coordinator has none: they may come from that node's settings.
    pub(crate) throttle: Option<[u64; 3]>,
}

/// Tokens are counted since the link was opened, so that a demand and a grant that cross do no harm.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Demand {
    /// How many grants the keeper has followed.
    pub(crate) seen: u64,
    /// All tokens that it wants to have got, and all that it has given back unused.
    pub(crate) asked: u64,
    pub(crate) returned: u64,
    pub(crate) in_flight: u64,
    /// The permits that it could use, with those that it does.
    pub(crate) permits: u64,
    /// Whether it has used all its permits lately.
    pub(crate) was_full: bool,
    /// The highest priority that waits there. It is the same for all unless the channel has that policy.
    pub(crate) priority: i64,
    /// How many messages have it, if the channel has priorities.
    pub(crate) urgent: Option<u64>,
    /// All tokens that it has used or given back, if the channel has a rate.
    pub(crate) spent: Option<u64>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Grant {
    /// Deliveries that it may make besides those that it has been granted before.
    pub(crate) tokens: u64,
    /// Messages that it may have in flight from now on.
    pub(crate) permits: u64,
    /// Whether these policies keep the whole channel from going faster.
    pub(crate) is_held_by_rate: bool,
    pub(crate) is_held_by_concurrency: bool,
    /// The highest priority that waits for a permit at another keeper. No message of a lower one may be delivered.
    pub(crate) floor: Option<i64>,
}

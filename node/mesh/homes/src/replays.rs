//! Closes a channel's [gate](crate::gates) again for a replay, which brings messages of earlier terms back on several nodes.
//!
//! The gate has to be closed before the first node queues its part, and to stay so until the last one has. For that long, the node
//! that runs the command answers no question about the channel. So nothing has to be undone if it dies.

use std::sync::Arc;

use bruit_delivery::dead_letters::is_dead_letter_channel;
use bruit_gossip::HomeChange;
use bruit_wire::{ChannelName, TopicName};

use crate::node::{Node, Queue};

/// Keeps a gate closed until it is dropped.
pub struct Replay {
    node: Arc<Node>,
    queue: Queue,
}

impl Replay {
    /// `None` if the channel has no order across homes to keep.
    pub(crate) async fn begin(node: &Arc<Node>, topic: &TopicName, channel: &ChannelName) -> Option<Self> {
        let policies = node.broker.policies();
        let has_terms = policies.has_home(topic.as_str()) && policies.term(topic.as_str()) > Some(1);
        let is_ordered = policies.order(topic.as_str(), channel.as_str()).is_some();
        let is_lasting = !channel.is_ephemeral() && !is_dead_letter_channel(channel);
        if !has_terms || !is_ordered || !is_lasting {
            return None;
        }

        let replay = Self { node: Arc::clone(node), queue: (topic.clone(), channel.clone()) };
        node.replays.lock().push(replay.queue.clone());
        replay.close_gate().await;
        Some(replay)
    }

    /// Say that all nodes have queued their parts.
    pub async fn queued(self) {
        // A question may have reached another node before the replay, and reach this one after it. A new id voids its answers.
        self.close_gate().await;
    }

    async fn close_gate(&self) {
        let mut id = [0; 8];
        self.node.env.entropy.fill(&mut id);
        let (topic, channel) = self.queue.clone();
        let news = self
            .node
            .mesh
            .notes()
            .change_homes(&[(topic, HomeChange::ReplayBegun(channel, Some(u64::from_le_bytes(id))))]);
        self.node.mesh.notes().spread_homes(news).await;
    }
}

impl Drop for Replay {
    fn drop(&mut self) {
        let mut running = self.node.replays.lock();
        let place = running.iter().position(|queue| *queue == self.queue);
        running.swap_remove(place.expect("a replay is listed while it runs"));
    }
}

//! The rule for `#ephemeral` topics and channels.
//!
//! A channel is ephemeral if its own name or its topic's name ends in `#ephemeral`.
//!
//! - **What is kept:** the newest `--mem-queue-size` messages that wait for their first delivery. A topic keeps
//!   the same number while no channel sees them. Delivered and deferred messages do not count, and stay until they
//!   are finished. The messages of an ephemeral topic are in memory only.
//! - **How much is kept:** `--mem-queue-bytes` of waiting messages in all ephemeral topics together. The topics that hold most
//!   give way first. While as much again is delivered or deferred, publishes to ephemeral topics are refused.
//! - **What is dropped:** older waiting messages. A channel whose own name is ephemeral is deleted with its last
//!   consumer, and an ephemeral topic with its last channel, however that channel is deleted. A topic that has
//!   no channel and is idle goes when topics or memory run short, unless it is paused. A restart drops all ephemeral topics and channels.
//! - **Which channels are created:** a new topic starts with the channels that the mesh knows, except those whose
//!   own name is ephemeral. Gossip adds no ephemeral channel later. Only consumers do, whether connected here or
//!   to another node. The link from another node creates a channel with an ordinary name only if the mesh knows
//!   the channel. Otherwise a channel that was just deleted would come back.
//! - **What they take:** nothing from a lasting channel. A topic's backlog [goes on waiting](crate::Unclaimed::numbers) for the first.
//! - **Where they begin:** where their consumer has got to, which may be [in the past](crate::Broadcasts::resume_channel).

use std::{cmp::Reverse, sync::Arc};

use bruit_delivery::{client::Client, dead_letters::is_dead_letter_channel};
use bruit_wire::{ChannelName, amqp};

use crate::{channel::Channel, gaps::Gaps, log::commits::Ticket, registry::Broker, topic::Topic};

impl Topic {
    /// Find the channel for a consumer on another node, or create it if the rule allows that. `mesh_knows` says
    /// whether the mesh knows the channel.
    pub fn channel_for_relay(
        self: &Arc<Self>,
        name: &ChannelName,
        mesh_knows: impl FnOnce() -> bool,
    ) -> Option<Arc<Channel>> {
        let found = self.channel(name.as_str());
        // The mesh cannot create channels of a topic whose owner is away. The first one gets all its messages.
        let is_first = || self.key().is_replica() && self.channels().is_empty();
        let is_needed = || (self.name().is_ephemeral() || is_first()) && mesh_knows();
        if found.is_some() || !(name.is_ephemeral() || is_needed()) {
            return found;
        }
        self.channel_or_create(name).ok()
    }
}

impl Broker {
    /// What consumers of ephemeral queues have missed.
    pub fn gaps(&self) -> &Gaps {
        &self.shared().gaps
    }

    /// Drop waiting messages of ephemeral topics if they take too much memory. Return the first topic that lost some.
    pub(crate) fn trim_ephemeral_topics(&self) -> Option<Arc<Topic>> {
        let (in_line, limit) = (&self.shared().ephemeral.in_line, self.shared().limits.mem_queue_bytes);
        if in_line.bytes() <= limit {
            return None;
        }
        // Go well below the limit, so that this walk is not needed at each commit.
        let surplus = || in_line.bytes().saturating_sub(limit - limit / 8);
        let mut topics: Vec<_> = self.ephemeral.walk().filter(|topic| topic.bytes_in_line() > 0).collect();
        topics.iter().for_each(|topic| topic.drop_oldest(0));
        topics.sort_by_cached_key(|topic| Reverse(topic.bytes_in_line()));
        let first = topics.first().filter(|_| surplus() > 0).cloned();
        // Cut the largest topics down to one size.
        let sizes: Vec<usize> = topics.iter().map(|topic| topic.bytes_in_line()).collect();
        let level = level(&sizes, surplus());
        for (topic, size) in topics.iter().zip(sizes).filter(|(_, size)| *size > level) {
            topic.drop_oldest((size - level).min(surplus()));
        }
        first
    }

    /// Remove a consumer whose connection is gone, and delete an ephemeral channel with its last consumer.
    pub fn leave(&self, topic: &Arc<Topic>, channel: &Arc<Channel>, client: &Arc<Client>) {
        if channel.leave(client) && channel.name().is_ephemeral() {
            self.delete_channel(topic, channel.name().as_str(), channel.number());
            // After a restart, the next one would take what this one has had for a backlog. A link says where it was.
            if !channel.is_only_relayed() && topic.awaits_first_channel() && !self.may_get_channel(topic) {
                topic.unclaimed().record_progress();
            }
        }
    }

    /// Whether the mesh has a channel that is owed a topic's backlog, or replicas may yet tell of one.
    pub(crate) fn may_get_channel(&self, topic: &Topic) -> bool {
        let known = self.beginnings.get().map(|mesh| mesh.channels(topic.name())).unwrap_or_default();
        self.leases().holds_back() || known.iter().any(|channel| !is_dead_letter_channel(channel))
    }

    /// Delete a channel with all its messages, close its consumers' connections, and delete an ephemeral topic
    /// with its last channel. A private one goes with its queue. Return `None` if the channel with this number is gone.
    pub fn delete_channel(&self, topic: &Arc<Topic>, name: &str, number: u64) -> Option<Ticket> {
        let ticket = topic.delete_channel(name, number)?;
        for left in self.left_of(topic.key().as_str()) {
            if let Some(channel) = left.channel(name) {
                left.delete_channel(name, channel.number());
            }
        }
        let is_unused = || topic.channels().is_empty() && !topic.broadcasts().awaits_link();
        if (topic.name().is_ephemeral() && is_unused()) || (topic.is_private() && name == amqp::CHANNEL) {
            self.delete_topic(topic.name().as_str(), topic.number());
        }
        Some(ticket)
    }
}

/// The size to which the largest of `sizes`, which descend, have to be cut so that they lose `surplus` together.
fn level(sizes: &[usize], surplus: usize) -> usize {
    let mut sum = 0;
    let fitting = sizes.iter().enumerate().find_map(|(at, size)| {
        sum += size;
        let level = sum.checked_sub(surplus)? / (at + 1);
        (level >= sizes.get(at + 1).copied().unwrap_or(0)).then_some(level)
    });
    fitting.unwrap_or(0)
}

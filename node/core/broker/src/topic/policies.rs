//! Has a topic and its channels follow a change of policies.

use std::sync::{Arc, atomic::Ordering};

use bruit_delivery::dead_letters::source_channel;
use bruit_policy::{Policies, Touched};

use super::Topic;
use crate::channel::Channel;

impl Topic {
    /// Whether a change concerns the topic as a whole, or any channel that it has.
    pub fn is_touched(&self, touched: &Touched) -> bool {
        let name = self.name().as_str();
        touched.has_part_of(name) && (touched.has_topic(name) || !self.touched_channels(touched).is_empty())
    }

    /// The channels that a change concerns, sorted by name. Dead letters count with their channel, whose policies say where they go.
    pub fn touched_channels(&self, touched: &Touched) -> Vec<Arc<Channel>> {
        let channels = self.channels();
        let has = |channel: &str| touched.has_channel(self.name().as_str(), channel);
        let is_touched = |channel: &&Arc<Channel>| {
            has(channel.name().as_str())
                || source_channel(channel.name(), channels.iter().map(|it| it.name())).is_some_and(has)
        };
        channels.iter().filter(is_touched).cloned().collect()
    }

    /// Take and deliver messages as the policies say from now on. They may differ only for what is `touched`.
    pub(crate) fn follow_policies(&self, policies: &Policies, touched: &Touched) {
        self.follow_dedupe(&mut self.stage.lock(), policies);
        self.syncs.store(self.shared.syncs(self.name(), policies), Ordering::Relaxed);
        self.entrance.follow(policies, self.name().as_str());
        let is_replicated = self.shared.replicates(&self.key, policies);
        if self.is_replicated.swap(is_replicated, Ordering::Relaxed) != is_replicated {
            self.shared.request_resync(&self.key);
        }
        self.touched_channels(touched).iter().for_each(|channel| channel.follow_policies(policies));
    }
}

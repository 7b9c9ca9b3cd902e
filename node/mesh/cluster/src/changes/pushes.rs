//! The channels that a topic gets because some node pushes every topic that matches a pattern.

use std::collections::BTreeSet;

use bruit_config::Config;
use bruit_delivery::dead_letters::is_dead_letter_channel;
use bruit_gossip::{PushPattern, View};
use bruit_journal::matches;
use bruit_policy::{ERRORS, EVENTS};
use bruit_wire::{ChannelName, TopicName};

/// The patterns in this node's settings whose channels are owed a topic's first message.
pub(crate) fn patterns(config: &Config) -> BTreeSet<PushPattern> {
    let is_lasting = |channel: &ChannelName| !channel.is_ephemeral() && !is_dead_letter_channel(channel);
    let patterns = config.push.iter().filter(|it| it.topic.contains('*') && is_lasting(&it.channel));
    patterns.map(|it| (it.topic.clone(), it.channel.clone())).collect()
}

/// The channels that any node's patterns push in a topic, also while that node is away.
pub fn pushed_channels(view: &View, topic: &TopicName) -> Vec<ChannelName> {
    if topic.is_ephemeral() || [EVENTS, ERRORS].contains(&topic.as_str()) {
        return Vec::new();
    }
    let matching = view.push_patterns().filter(|(pattern, _)| matches(pattern, topic.as_str()));
    matching.map(|(_, channel)| channel.clone()).collect()
}

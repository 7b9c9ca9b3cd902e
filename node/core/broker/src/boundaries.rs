//! The positions of all logs that this node has of a topic, and the deletion of what has nothing left behind them.

use std::{collections::BTreeMap, sync::Arc};

use bruit_delivery::dead_letters::dead_letter_channel;
use bruit_wire::{ChannelName, TopicKey, TopicName};

use crate::{
    channel::boundaries::Reentries,
    floors::Reach,
    registry::Broker,
    topic::{
        Topic,
        boundaries::{Position, hull, mark_of, used_numbers},
    },
};

impl Broker {
    /// The positions of this node's own topic and of its copies, served or not, for one channel or for all.
    pub fn positions(&self, name: &TopicName, channel: Option<&ChannelName>) -> BTreeMap<TopicKey, Position> {
        let copies = self.replicas().owners().into_iter().filter_map(|owner| TopicKey::replica(owner, name));
        let position = |key: TopicKey| match self.topic_here(key.as_str()) {
            Some(topic) => Some((key, topic.positions().position(channel))),
            None => self.position_of_copy(&key, channel).map(|position| (key, position)),
        };
        copies.chain([name.clone().into()]).filter_map(position).collect()
    }

    fn position_of_copy(&self, key: &TopicKey, channel: Option<&ChannelName>) -> Option<Position> {
        let dead_channel = channel.and_then(|name| dead_letter_channel(key.name(), name));
        let wanted = Vec::from_iter(channel.into_iter().chain(&dead_channel).map(ChannelName::as_str));
        let state = match channel {
            Some(_) => self.replicas.lock().state_for(key, &wanted)?,
            None => self.replicas().state(key)?,
        };
        let used = used_numbers(&self.replicas().present(key)?);
        let mut position = Position { mark: mark_of(&state), end: state.next, used, ..Position::default() };
        for one in &state.channels {
            let Ok(name) = ChannelName::new(&one.name) else { continue };
            if dead_channel.as_ref() == Some(&name) {
                let held = one.held.iter().map(|held| (held.first, held.first.saturating_add(held.count)));
                position.dead_letters = hull(held);
            } else if channel.is_none_or(|wanted| *wanted == name) {
                position.reentries.insert(name, Reentries::among(one.held.iter()));
            }
        }
        Some(position)
    }

    /// Delete a topic, unless it has accepted a message from the number `end` on. Return whether it is gone.
    ///
    /// A deletion that `is_late` leaves what the disk has lost: that may have been published after it.
    pub fn delete_topic_at(&self, topic: &Arc<Topic>, end: u64, is_late: bool) -> bool {
        let reach = if is_late { Reach::Known } else { Reach::EarlierLives };
        self.delete_topic_below(topic.name().as_str(), topic.number(), reach, end).is_some()
    }
}

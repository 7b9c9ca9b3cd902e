//! Serves replicas while their owner is away.
//!
//! A served replica is a [`Topic`] like any other, with its owner in its key. Whatever happens to it is journalled under
//! that key and applied to the replica.

use std::sync::{Arc, atomic::Ordering};

use bruit_delivery::dead_letters::is_dead_letter_channel;
use bruit_journal::{
    admission::Refused,
    beginnings::Beginnings,
    checkpoint::{HeldRange, TopicState},
    ranges::RangeSet,
};
use bruit_wire::{ChannelName, TopicKey, TopicName};

use crate::{parts::Failovers, registry::Broker, topic::Topic};

impl<'a> Failovers<'a> {
    /// Serve an owner's backlog and history. Return how many topics were not being served yet.
    ///
    /// Leave out topics and channels for which `is_gone` holds: they were deleted while the owner was away. A topic that
    /// never had a channel begins with those that `beginnings` names.
    ///
    /// `prepare` gets each topic before any consumer can. The copy is deleted if that returns false.
    pub fn take_over(
        &self,
        owner: u64,
        is_gone: impl Fn(&str, Option<&str>) -> bool,
        beginnings: impl Fn(&str) -> Vec<ChannelName>,
        prepare: impl Fn(&Arc<Topic>) -> bool,
    ) -> usize {
        let mut served = 0;
        for name in self.broker.replicas().keys_of(owner) {
            let bare = name.name().clone();
            if self.broker.served.get(name.as_str()).is_some()
                || is_gone(bare.as_str(), None)
                || self.broker.replicas().messages(&name) == 0
            {
                continue;
            }
            // Before the state, which has to contain all that they have queued.
            let replays = self.broker.replicas.lock().known_replays(&name);
            let Some(recover) = self.broker.replicas.lock().recovery(&name) else { continue };
            let mut recovered = recover();
            recovered.state.channels.retain(|channel| {
                // A deletion leaves the messages that have died since.
                let has_dead_letters = is_dead_letter_channel(&channel.name) && !channel.held.is_empty();
                has_dead_letters || !is_gone(bare.as_str(), Some(&channel.name))
            });
            self.forget_guessed_attempts(&name, &mut recovered.state);
            let topic =
                Topic::recovered(name, self.broker.shared(), recovered, replays, &Beginnings::default());
            if topic.is_reserved() {
                topic.make_history();
            }
            if !prepare(&topic) {
                topic.delete();
                continue;
            }
            if topic.channels().is_empty() {
                topic.begin(&beginnings(bare.as_str()));
            }
            // Clients that look up the topic come here for it then, and whoever pauses, empties or deletes it reaches it.
            match self.broker.topic_or_new(&bare, true) {
                Ok(own) => pause_like(&topic, &own),
                // A node that stops takes over only to pass the messages on.
                Err(Refused::Exiting) => {}
                Err(refused) => {
                    tracing::warn!("what an absent node has left of {bare} is not looked up here: {refused}");
                }
            }
            self.broker.served.insert(topic);
            served += 1;
        }
        served
    }

    /// Recovery takes all messages before a finished one for delivered once. Under `priority` or `fair` that one may have passed
    /// a whole backlog, so only the attempts count that a record names.
    fn forget_guessed_attempts(&self, key: &TopicKey, recovered: &mut TopicState) {
        let policies = self.broker.policies();
        let is_sorted = |channel: &str| policies.sort(key.name().as_str(), channel).is_some();
        let mut recorded = None;
        for channel in recovered.channels.iter_mut().filter(|channel| is_sorted(&channel.name)) {
            let recorded =
                recorded.get_or_insert_with(|| self.broker.replicas().state(key).unwrap_or_default());
            let named = recorded.channels.iter().filter(|it| it.name == channel.name).flat_map(|it| &it.held);
            let named: RangeSet = named.map(|held| held.first..held.first + held.count).collect();
            for held in std::mem::take(&mut channel.held) {
                for (first, end, is_named) in named.each_part(held.first, held.first + held.count) {
                    let attempts = if is_named.is_some() { held.attempts } else { 0 };
                    channel.held.push(HeldRange { first, count: end - first, attempts, ..held });
                }
            }
        }
    }

    /// Give this node's topics the served channels that the mesh has never heard of, since their owner died too soon.
    /// Gossip then announces them, so that they can be paused, emptied and deleted.
    pub fn restore_served_channels(&self, owner: u64, is_unheard_of: impl Fn(&str, &str) -> bool) {
        for topic in self.served_for(owner) {
            let Some(own) = self.broker.topic(topic.name().as_str()) else { continue };
            for channel in topic.channels().iter().map(|channel| channel.name()) {
                if !channel.is_ephemeral() && is_unheard_of(own.name().as_str(), channel.as_str()) {
                    own.restore_channel(channel);
                }
            }
        }
    }

    /// Serve nothing more of an owner's messages, and take back what consumers have not answered.
    pub fn step_down(&self, owner: u64) {
        for topic in self.served_for(owner) {
            self.broker.served.remove(topic.key().as_str(), topic.number());
            topic.replication().stop_serving();
        }
    }

    /// Serve nothing more of an owner's messages, and have the links detach what their consumers have. Return how many
    /// messages are still attached.
    pub fn halt(&self, owner: u64) -> u64 {
        let channels = self.served_for(owner).flat_map(|topic| topic.channels());
        let left = channels.map(|channel| {
            channel.halt(true);
            channel.attached()
        });
        left.sum()
    }

    /// Undo [`halt`](Self::halt).
    pub fn serve_on(&self, owner: u64) {
        self.served_for(owner).flat_map(|topic| topic.channels()).for_each(|channel| channel.halt(false));
    }

    /// The topics of an owner that this node has taken over.
    pub fn served_for(&self, owner: u64) -> impl Iterator<Item = Arc<Topic>> + use<'a> {
        let is_its = move |topic: &Arc<Topic>| topic.key().owner() == Some(owner);
        self.broker.served.walk().filter(is_its)
    }

    /// Add new channels to served topics: the first ones, which get the backlog, and those that the policy `start` gives
    /// history.
    pub fn start_served_channels(&self) {
        let policies = self.broker.policies();
        for topic in self.topics() {
            let lasting = self.lasting_channels(topic.name());
            let is_first =
                topic.unclaimed().has_any() || !topic.channels().iter().any(|channel| channel.follows());
            if !lasting.is_empty() && is_first {
                topic.begin(&lasting);
            }
            for name in
                lasting.iter().filter(|name| policies.start(topic.name().as_str(), name.as_str()).is_some())
            {
                drop(topic.channel_or_create(name));
            }
        }
    }

    /// While all history is kept for channels that the mesh has yet to hear of: give those that have come to the served topics
    /// too, with the messages that they are `owed_since` some time, in milliseconds since 1970.
    pub fn complete_served_channels(&self, owed_since: impl Fn(&TopicName, &ChannelName) -> Option<u64>) {
        if !self.broker.policies().keeps_all() {
            return;
        }
        for topic in self.topics().filter(|topic| !topic.is_reserved()) {
            let lasting = self.lasting_channels(topic.name());
            for name in lasting.iter().filter(|name| topic.channel(name.as_str()).is_none()) {
                if let Some(since_ms) = owed_since(topic.name(), name)
                    && let Ok(channel) = topic.channel_or_create(name)
                {
                    topic.give_past(&channel, since_ms, channel.began());
                }
            }
        }
    }

    /// The channels of this node's own topic that get what is published, without ephemeral ones.
    fn lasting_channels(&self, topic: &TopicName) -> Vec<ChannelName> {
        let own = self.broker.topic(topic.as_str()).map(|own| own.channels()).unwrap_or_default();
        let lasting = own.iter().filter(|channel| channel.follows() && !channel.name().is_ephemeral());
        lasting.map(|channel| channel.name().clone()).collect()
    }

    /// All failed-over topics.
    pub fn topics(&self) -> impl Iterator<Item = Arc<Topic>> + use<'a> {
        self.broker.served.walk()
    }

    /// Hold back all deliveries, or go on with them.
    pub fn hold_back(&self, holds: bool) {
        // Also when it begins: consumers that wait for a failed disk keep their room from other nodes' messages.
        if self.broker.shared().holds_back.swap(holds, Ordering::Relaxed) != holds {
            let topics = self.broker.topics().chain(self.topics());
            topics.flat_map(|topic| topic.channels()).for_each(|channel| channel.wake_all());
        }
    }
}

impl Broker {
    /// The topics whose messages consumers get as those of `name`: this node's own first, then what absent owners have left.
    pub fn topics_named(&self, name: &str) -> Vec<Arc<Topic>> {
        self.topic(name).into_iter().chain(self.left_of(name)).collect()
    }

    /// What absent owners have left of a topic, as far as this node serves it.
    pub(crate) fn left_of<'a>(&'a self, name: &'a str) -> impl Iterator<Item = Arc<Topic>> + 'a {
        let is_its = move |topic: &Arc<Topic>| topic.name().as_str() == name;
        self.served.walk().filter(is_its)
    }

    /// A topic that this node serves: its own, or one that it has taken over, by the name of the replica.
    pub fn topic_here(&self, name: &str) -> Option<Arc<Topic>> {
        self.topic(name).or_else(|| self.served.get(name))
    }
}

/// Pause what is paused in `own`, this node's topic of the same name, and resume everything else: nobody could tell the
/// topic's owner since it is away.
fn pause_like(topic: &Arc<Topic>, own: &Topic) {
    let paused = own.stats().paused;
    if topic.stats().paused != paused {
        topic.set_paused(paused);
    }
    for channel in topic.channels() {
        let paused = own.channel(channel.name().as_str()).is_some_and(|same| same.stats().paused);
        if channel.stats().paused != paused {
            topic.set_channel_paused(&channel, paused);
        }
    }
}

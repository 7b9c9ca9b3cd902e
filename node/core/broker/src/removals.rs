//! Deletions and orders to empty that arrive late and have no boundaries, as in old stored catalogues. They go by their time.

use std::sync::Arc;

use bruit_journal::{beginnings::Beginnings, ranges::RangeSet};
use bruit_wire::{ChannelName, TopicKey};

use crate::{channel::Channel, floors::Reach, parts::ReplicaStore, registry::Broker, topic::Topic};

/// A deletion, or an order to empty, that the copies of an absent owner's topic have missed.
#[derive(Debug, Clone)]
pub struct Missed {
    /// `None` for the topic itself.
    pub channel: Option<ChannelName>,
    /// It takes what was published until then, in milliseconds since 1970.
    pub until_ms: u64,
    /// Whether the name was deleted, and not only emptied.
    pub is_deletion: bool,
}

impl Broker {
    /// Carry out a deletion that was made at `time_ms`. If messages were published since, the topic stays with those, as a new
    /// instance, and with the channels that `lasting` names. Return whether it has.
    pub async fn delete_topic_as_of(
        &self,
        topic: &Arc<Topic>,
        time_ms: u64,
        lasting: impl Fn() -> Vec<ChannelName>,
    ) -> bool {
        let name = topic.name().as_str();
        let (mut ends, mut has_later) = (Vec::new(), false);
        for one in self.left_of(name).chain([Arc::clone(topic)]).collect::<Vec<_>>() {
            let (end, is_followed) = one.published_until(time_ms).await;
            has_later |= is_followed;
            ends.push((one, end));
        }
        if !has_later {
            self.delete_topic_below(name, topic.number(), Reach::Known, u64::MAX);
            return false;
        }
        let lasting = lasting();
        ends.iter().for_each(|(one, end)| one.boundaries().renew(*end, &lasting));
        true
    }
}

impl ReplicaStore<'_> {
    /// Apply removals to copies, as far as nobody serves them yet. `lasting` are the topic's channels that the mesh knows now.
    pub async fn remove(&self, key: &TopicKey, missed: &[Missed], lasting: &[ChannelName]) {
        let Some(recovered) = self.broker.replicas.lock().recovered(key) else { return };
        let replays = self.broker.replicas.lock().known_replays(key);
        let copies = Unserved(Topic::recovered(
            key.clone(),
            self.broker.shared(),
            recovered,
            replays,
            &Beginnings::default(),
        ));
        let served = self.broker.served.get(key.as_str());
        // The deletion of a topic may take its channels along, and leave their later messages to the next one. So they are
        // emptied first.
        let of_channels = missed.iter().filter(|removal| removal.channel.is_some());
        let emptyings = Vec::from_iter(of_channels.map(|it| Missed { is_deletion: false, ..it.clone() }));
        for removal in emptyings.iter().chain(missed).take_while(|_| !copies.0.is_closed()) {
            match &served {
                None => copies.remove(removal, lasting).await,
                Some(served) => copies.remove_beside(served, removal, lasting).await,
            }
        }
        // A channel writes what it has finished with the next commit, and has to exist until then.
        drop(self.broker.settled(self.broker.barrier()).await);
    }
}

/// A topic that is made of copies only to change them.
struct Unserved(Arc<Topic>);

impl Unserved {
    async fn remove(&self, removal: &Missed, lasting: &[ChannelName]) {
        let topic = &self.0;
        let (end, is_followed) = topic.published_until(removal.until_ms).await;
        match &removal.channel {
            None if !removal.is_deletion => drop(topic.empty_below(end)),
            // If the name is in use again, later messages may be on their way from another replica.
            None if is_followed || !lasting.is_empty() => topic.boundaries().renew(end, lasting),
            None => drop(topic.delete()),
            Some(name) => {
                if let Some(channel) = topic.channel(name.as_str()) {
                    self.remove_from_channel(&channel, end, removal, lasting);
                }
            }
        }
    }

    /// Apply a removal to what a `served` topic does not have: the channels and messages that another replica has brought.
    ///
    /// The topic itself has followed the mesh, and may have been told to replay its messages since.
    async fn remove_beside(&self, served: &Topic, removal: &Missed, lasting: &[ChannelName]) {
        let (end, _) = self.0.published_until(removal.until_ms).await;
        let present = self.0.with_tail(|tail| RangeSet::from_iter(tail.existing(0..end)));
        let fetched = served.with_tail(|tail| tail.gaps(0..end)).intersection(&present);

        // Emptying a topic leaves what its channels have.
        let is_meant =
            |name: &ChannelName| removal.channel.as_ref().map_or(removal.is_deletion, |it| it == name);
        for channel in self.0.channels().iter().filter(|channel| is_meant(channel.name())) {
            if served.channel(channel.name().as_str()).is_some() {
                channel.finish_ranges(&fetched.difference(&channel.died_after(removal.until_ms)));
            } else {
                self.remove_from_channel(channel, end, removal, lasting);
            }
        }
    }

    /// `end` is the number behind the messages that were published before the removal.
    fn remove_from_channel(
        &self,
        channel: &Arc<Channel>,
        end: u64,
        removal: &Missed,
        lasting: &[ChannelName],
    ) {
        // In time, a deletion would have been followed by a new channel for the messages that have died since.
        let is_made_again =
            lasting.contains(channel.name()) || !channel.died_after(removal.until_ms).is_empty();
        if removal.is_deletion && !is_made_again {
            self.0.delete_channel(channel.name().as_str(), channel.number());
        } else {
            self.0.empty_channel_as_of(channel, end, removal.until_ms);
        }
    }
}

impl Drop for Unserved {
    fn drop(&mut self) {
        self.0.replication().stop_serving();
    }
}

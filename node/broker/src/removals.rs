//! Deletions and orders to empty that arrive late. They take only what was published before them.

use std::sync::Arc;

use bruit_wire::{ChannelName, TopicKey};

use crate::{floors::Reach, registry::Broker, topic::Topic};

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
            self.delete_topic_within(name, topic.number(), Reach::Known);
            return false;
        }
        let lasting = lasting();
        ends.iter().for_each(|(one, end)| one.renew(*end, &lasting));
        true
    }

    /// Apply removals to copies that nobody serves yet. `lasting` are the topic's channels that the mesh knows now.
    pub async fn remove_from_replica(&self, key: &TopicKey, missed: &[Missed], lasting: &[ChannelName]) {
        let Some(recovered) = self.replicas.lock().recovered(key) else { return };
        let topic = Unserved(Topic::recovered(key.clone(), self.shared(), recovered));
        let topic = &topic.0;
        for Missed { channel, until_ms, is_deletion } in missed {
            let (end, is_followed) = topic.published_until(*until_ms).await;
            let Some(name) = channel else {
                match (is_deletion, is_followed) {
                    (false, _) => drop(topic.empty_below(end)),
                    (true, true) => topic.renew(end, lasting),
                    (true, false) => {
                        topic.delete();
                        return;
                    }
                }
                continue;
            };
            let Some(channel) = topic.channel(name.as_str()) else { continue };
            if *is_deletion && !lasting.contains(name) {
                topic.delete_channel(name.as_str(), channel.number());
            } else {
                topic.empty_channel_as_of(&channel, end, *until_ms);
            }
        }
    }
}

/// A topic that is made of copies only to change them.
struct Unserved(Arc<Topic>);

impl Drop for Unserved {
    fn drop(&mut self) {
        self.0.stop_serving();
    }
}

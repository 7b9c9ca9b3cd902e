//! Carries out the commands that have only a time: each takes effect at the messages that were stamped then.

use std::{collections::BTreeMap, sync::Arc};

use bruit_gossip::{Input, LocalChange, LocalWhat, Name};
use bruit_wire::{ChannelName, TopicName};

use crate::{core::Core, follow::beginnings::begin_since};

/// When a name was made, if it exists and has no positions.
pub(crate) fn made_ms(core: &Core, name: &Name) -> Option<u64> {
    let mesh = &core.state.lock().mesh;
    mesh.made_ms(name).filter(|_| !mesh.was_made_at_positions(name))
}

/// Channels that the mesh wants created, each with when it was made there.
#[derive(Default)]
pub(crate) struct NewChannels(Vec<(Option<u64>, TopicName, ChannelName)>);

impl NewChannels {
    pub(crate) fn add(&mut self, core: &Core, name: Name) {
        // It may have been deleted since.
        let made_ms = made_ms(core, &name);
        self.0
            .extend(name.channel.filter(|_| made_ms.is_some()).map(|channel| (made_ms, name.topic, channel)));
    }

    /// Create the channels that were asked for together, the oldest first: a topic's first channel gets its backlog.
    pub(crate) fn create(&mut self, core: &Core) {
        let mut wanted = std::mem::take(&mut self.0);
        wanted.sort();
        begin_topics(core, &wanted);
        for (_, topic, name) in wanted {
            // Gossip never creates a topic.
            let Some(topic) = core.broker.topic(topic.as_str()) else { continue };
            if let Err(refused) = topic.channel_or_create(&name) {
                tracing::warn!("cannot make channel {name} of topic {}: {refused}", topic.name());
            }
        }
    }
}

/// Give the backlog of a topic without channels to all that come late, as a replica does in a failover. If they were
/// backdated instead, they would repeat what their consumers have finished there.
fn begin_topics(core: &Core, wanted: &[(Option<u64>, TopicName, ChannelName)]) {
    let mut late: BTreeMap<&TopicName, Vec<ChannelName>> = BTreeMap::new();
    for (made_ms, topic, channel) in wanted {
        let names = [Name::topic(topic.clone()), Name::channel(topic.clone(), channel.clone())];
        let [topic_ms, channel_ms] = names.map(|name| core.state.lock().mesh.deleted_ms(&name));
        let is_late =
            made_ms.is_some_and(|made_ms| core.lateness(|it, now| it.owed_since(now, made_ms)).is_some());
        // The backlog may be older than the deletion of a channel that was made again.
        if is_late && channel_ms <= topic_ms && !channel.is_ephemeral() {
            late.entry(topic).or_default().push(channel.clone());
        }
    }

    for (name, channels) in late {
        let topic = core.broker.topic(name.as_str());
        if let Some(topic) = topic.filter(|topic| topic.awaits_first_channel()) {
            topic.begin(&channels);
        }
    }
}

/// Give a channel the messages that it has missed, if the news that it was made at `made_ms` comes late.
pub(crate) fn backdate(core: &Arc<Core>, name: &Name, made_ms: u64) {
    let made_ms = made_ms.max(core.deleted_until_ms(name));
    let since_ms = core.lateness(|it, now| it.owed_since(now, made_ms));
    if let Some((topic, since_ms)) = core.broker.topic(name.topic.as_str()).zip(since_ms) {
        begin_since(core, topic, name.clone(), since_ms);
    }
}

/// Drop what was published until a time, in this node's own topic and in what absent owners have left.
pub(crate) fn empty(core: &Arc<Core>, name: &Name, until_ms: u64) {
    let channel = name.channel.as_ref().map_or("", |channel| channel.as_str());
    tracing::info!(topic = %name.topic, channel, "a user told the mesh to empty it");
    for topic in core.broker.topics_named(name.topic.as_str()) {
        let channel = name.channel.as_ref().map(|channel| topic.channel(channel.as_str()));
        core.catch_up_in_background(move |_| async move {
            match channel {
                None => topic.empty_until(until_ms).await,
                Some(Some(channel)) => topic.empty_channel_until(&channel, until_ms).await,
                Some(None) => {}
            }
        });
    }
}

/// Delete the topic or channel with this number.
pub(crate) fn delete(core: &Arc<Core>, name: Name, number: u64) {
    match name.channel {
        None => delete_topic(core, &name, number),
        Some(_) => delete_channel(core, name, number),
    }
}

/// Delete a topic. If the news comes late, what was published since stays.
fn delete_topic(core: &Arc<Core>, name: &Name, number: u64) {
    let Some(topic) = core.broker.topic(name.topic.as_str()).filter(|topic| topic.number() == number) else {
        return;
    };
    let deleted_ms = core.state.lock().mesh.deleted_ms(name);
    if name.is_ephemeral() || !core.lateness(|it, now| it.is_late(now, deleted_ms)) {
        core.broker.delete_topic(name.topic.as_str(), number);
        return tracing::info!("topic {} was deleted in the mesh", name.topic);
    }

    let name = name.topic.clone();
    core.catch_up_in_background(move |core| async move {
        let lasting = || {
            core.show();
            core.view().lasting_channels(name.as_str())
        };
        if !core.broker.delete_topic_as_of(&topic, deleted_ms, lasting).await {
            return tracing::info!("topic {name} was deleted in the mesh");
        }
        tracing::warn!("topic {name} was deleted in the mesh; it stays with the messages published since");

        // A channel may have been deleted and made again after that. The mesh takes it to have gone with its topic.
        for topic in core.broker.topics_named(name.as_str()) {
            for channel in topic.channels() {
                let its_name = Name::channel(name.clone(), channel.name().clone());
                let until_ms = core.deleted_until_ms(&its_name);
                if until_ms > deleted_ms {
                    topic.empty_channel_until(&channel, until_ms).await;
                }
            }
        }
    });
}

/// Delete a channel. If the news comes late and the channel was made again, it stays with what was published since.
///
/// A new channel in its place would miss the messages that are gone by now, and repeat those that are finished.
fn delete_channel(core: &Arc<Core>, name: Name, number: u64) {
    let Some(topic) = core.broker.topic(name.topic.as_str()) else { return };
    let channel = name.channel.as_ref().and_then(|channel| topic.channel(channel.as_str()));
    let Some(channel) = channel.filter(|channel| channel.number() == number) else { return };
    let (made_ms, until_ms) = core.with_mesh(|mesh, _| (mesh.made_ms(&name), mesh.deleted_ms(&name)));
    let is_owed =
        made_ms.is_some_and(|made_ms| core.lateness(|it, now| it.owed_since(now, made_ms)).is_some());

    // A paused channel still has all its messages, and the new one must not be paused.
    let is_made_again = is_owed && !name.is_ephemeral() && !channel.stats().paused;
    if !is_made_again && !has_later_dead_letters(core, &name, until_ms) {
        core.broker.delete_channel(&topic, channel.name().as_str(), number);
        return tracing::info!("channel {} of topic {} was deleted in the mesh", channel.name(), name.topic);
    }
    tracing::info!(
        "channel {} of topic {} was deleted in the mesh and made again; it stays with the messages published since",
        channel.name(),
        name.topic
    );
    for topic in core.broker.topics_named(name.topic.as_str()) {
        if let Some(channel) = topic.channel(channel.name().as_str()) {
            core.catch_up_in_background(move |_| async move {
                topic.empty_channel_until(&channel, until_ms).await
            });
        }
    }
    // For the mesh, it is the new instance.
    core.input(Input::Local(LocalChange { name, number, what: LocalWhat::Created }));
}

/// Whether messages have died into a channel since a deletion that comes late. In time, they would have made it again.
fn has_later_dead_letters(core: &Core, name: &Name, deleted_ms: u64) -> bool {
    let is_late = core.lateness(|it, now| it.owed_since(now, deleted_ms)).is_some();
    let topics = core.broker.topics_named(name.topic.as_str());
    let mut channels = topics.iter().filter_map(|topic| topic.channel(name.channel.as_ref()?.as_str()));
    is_late && channels.any(|channel| !channel.died_after(deleted_ms).is_empty())
}

//! Creates channels whose creation has only a time, and gives them the messages that they are owed.

use std::{collections::BTreeMap, sync::Arc};

use bruit_gossip::Name;
use bruit_wire::{ChannelName, MeshMs, TopicName};

use crate::{
    changes::{
        Changes,
        follow::beginnings::{begin_since, note_refusal},
    },
    core::Core,
    membership::Membership,
};

/// When a name was made, if it exists and has no positions.
pub(crate) fn made_ms(core: &Core, name: &Name) -> Option<MeshMs> {
    let mesh = &core.state.lock().mesh;
    mesh.made_ms(name).filter(|_| !mesh.was_made_at_positions(name))
}

/// Channels that the mesh wants created, each with when it was made there.
#[derive(Default)]
pub(crate) struct NewChannels(Vec<(Option<MeshMs>, TopicName, ChannelName)>);

impl NewChannels {
    pub(crate) fn add(&mut self, core: &Core, name: Name) {
        // It may have been deleted since.
        let made_ms = made_ms(core, &name);
        self.0
            .extend(name.channel.filter(|_| made_ms.is_some()).map(|channel| (made_ms, name.topic, channel)));
    }

    /// Create the channels that were asked for together, the oldest first: a topic's first channel gets its backlog.
    pub(crate) fn create(&mut self, membership: &Membership) {
        let mut wanted = std::mem::take(&mut self.0);
        wanted.sort();
        begin_topics(membership, &wanted);
        for (_, topic, name) in wanted {
            // Gossip never creates a topic.
            let Some(topic) = membership.core.broker.topic(topic.as_str()) else { continue };
            if let Err(refused) = topic.channel_or_create(&name) {
                note_refusal(&membership.core, &topic, &name, &refused);
            }
        }
    }
}

/// Give the backlog of a topic without channels to all that come late, as a replica does in a failover. If they were
/// backdated instead, they would repeat what their consumers have finished there.
fn begin_topics(membership: &Membership, wanted: &[(Option<MeshMs>, TopicName, ChannelName)]) {
    let mut late: BTreeMap<&TopicName, Vec<ChannelName>> = BTreeMap::new();
    for (made_ms, topic, channel) in wanted {
        let names = [Name::topic(topic.clone()), Name::channel(topic.clone(), channel.clone())];
        let [topic_ms, channel_ms] = names.map(|name| membership.core.state.lock().mesh.deleted_ms(&name));
        let is_late = made_ms
            .is_some_and(|made_ms| membership.lateness(|it, now| it.owed_since(now, made_ms)).is_some());
        // The backlog may be older than the deletion of a channel that was made again.
        if is_late && channel_ms <= topic_ms && !channel.is_ephemeral() {
            late.entry(topic).or_default().push(channel.clone());
        }
    }

    for (name, channels) in late {
        let topic = membership.core.broker.topic(name.as_str());
        if let Some(topic) = topic.filter(|topic| topic.awaits_first_channel()) {
            topic.begin(&channels);
        }
    }
}

/// Give a channel the messages that it has missed, if the news that it was made at `made_ms` comes late.
pub(crate) fn backdate(changes: &Arc<Changes>, name: &Name, made_ms: MeshMs) {
    let made_ms = made_ms.max(changes.core.deleted_until_ms(name));
    let since_ms = changes.membership.lateness(|it, now| it.owed_since(now, made_ms));
    if let Some((topic, since_ms)) = changes.core.broker.topic(name.topic.as_str()).zip(since_ms) {
        begin_since(changes, topic, name.clone(), since_ms);
    }
}

//! Empties and deletes queues as of a time, and keeps what was published since.

use std::sync::Arc;

use bruit_gossip::{Input, LocalChange, LocalWhat, Name};
use bruit_wire::MeshMs;

use crate::{changes::Changes, membership::Membership};

/// Drop what was published until a time, in this node's own topic and in what absent owners have left.
pub(crate) fn empty(changes: &Arc<Changes>, name: &Name, until_ms: MeshMs) {
    let channel = name.channel.as_ref().map_or("", |channel| channel.as_str());
    tracing::info!(topic = %name.topic, channel, "a user told the mesh to empty it");
    for topic in changes.core.broker.topics_named(name.topic.as_str()) {
        let channel = name.channel.as_ref().map(|channel| topic.channel(channel.as_str()));
        changes.catch_up_in_background(move |_| async move {
            match channel {
                None => topic.boundaries().empty_until(until_ms.as_wall_assuming_no_skew().0).await,
                Some(Some(channel)) => {
                    topic
                        .boundaries()
                        .empty_channel_until(&channel, until_ms.as_wall_assuming_no_skew().0)
                        .await
                }
                Some(None) => {}
            }
        });
    }
}

/// Delete the topic or channel with this number.
pub(crate) fn delete(changes: &Arc<Changes>, name: Name, number: u64) {
    match name.channel {
        None => delete_topic(changes, &name, number),
        Some(_) => delete_channel(changes, name, number),
    }
}

/// Delete a topic. If the news comes late, what was published since stays.
fn delete_topic(changes: &Arc<Changes>, name: &Name, number: u64) {
    let Some(topic) = changes.core.broker.topic(name.topic.as_str()).filter(|topic| topic.number() == number)
    else {
        return;
    };
    let deleted_ms = changes.core.state.lock().mesh.deleted_ms(name);
    if name.is_ephemeral() || !changes.membership.lateness(|it, now| it.is_late(now, deleted_ms)) {
        changes.core.broker.delete_topic(name.topic.as_str(), number);
        return tracing::info!("topic {} was deleted in the mesh", name.topic);
    }

    let name = name.topic.clone();
    changes.catch_up_in_background(move |changes| async move {
        let lasting = || {
            changes.show();
            changes.core.view().lasting_channels(name.as_str())
        };
        if !changes
            .core
            .broker
            .delete_topic_as_of(&topic, deleted_ms.as_wall_assuming_no_skew().0, lasting)
            .await
        {
            return tracing::info!("topic {name} was deleted in the mesh");
        }
        tracing::warn!("topic {name} was deleted in the mesh; it stays with the messages published since");

        // A channel may have been deleted and made again after that. The mesh takes it to have gone with its topic.
        for topic in changes.core.broker.topics_named(name.as_str()) {
            for channel in topic.channels() {
                let its_name = Name::channel(name.clone(), channel.name().clone());
                let until_ms = changes.core.deleted_until_ms(&its_name);
                if until_ms > deleted_ms {
                    topic
                        .boundaries()
                        .empty_channel_until(&channel, until_ms.as_wall_assuming_no_skew().0)
                        .await;
                }
            }
        }
    });
}

/// Delete a channel. If the news comes late and the channel was made again, it stays with what was published since.
///
/// A new channel in its place would miss the messages that are gone by now, and repeat those that are finished.
fn delete_channel(changes: &Arc<Changes>, name: Name, number: u64) {
    let core = &changes.core;
    let Some(topic) = core.broker.topic(name.topic.as_str()) else { return };
    let channel = name.channel.as_ref().and_then(|channel| topic.channel(channel.as_str()));
    let Some(channel) = channel.filter(|channel| channel.number() == number) else { return };
    let (made_ms, until_ms) = core.with_mesh(|mesh, _| (mesh.made_ms(&name), mesh.deleted_ms(&name)));
    let is_owed = made_ms
        .is_some_and(|made_ms| changes.membership.lateness(|it, now| it.owed_since(now, made_ms)).is_some());

    // A paused channel still has all its messages, and the new one must not be paused.
    let is_made_again = is_owed && !name.is_ephemeral() && !channel.stats().paused;
    if !is_made_again && !has_later_dead_letters(&changes.membership, &name, until_ms) {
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
            changes.catch_up_in_background(move |_| async move {
                topic.boundaries().empty_channel_until(&channel, until_ms.as_wall_assuming_no_skew().0).await
            });
        }
    }
    // For the mesh, it is the new instance.
    core.input(Input::Local(LocalChange { name, number, what: LocalWhat::Created }));
}

/// Whether messages have died into a channel since a deletion that comes late. In time, they would have made it again.
fn has_later_dead_letters(membership: &Membership, name: &Name, deleted_ms: MeshMs) -> bool {
    let is_late = membership.lateness(|it, now| it.owed_since(now, deleted_ms)).is_some();
    let topics = membership.core.broker.topics_named(name.topic.as_str());
    let mut channels = topics.iter().filter_map(|topic| topic.channel(name.channel.as_ref()?.as_str()));
    is_late && channels.any(|channel| !channel.died_after(deleted_ms.as_wall_assuming_no_skew().0).is_empty())
}

//! Compares the broker's queues with the catalogue, and carries out the commands that a log has missed.
//!
//! A [barrier](crate::changes::barrier) reaches most logs before a command is answered. The others belong to owners that were away. What
//! counts as before the command there is, from the best evidence to the least:
//!
//! | | a removal takes | a new channel gets |
//! |---|---|---|
//! | the owner's process had ended | all that this process had | what later ones accept |
//! | a copy was in reach | what the copy held, unless it has been redriven, replayed or has died | all behind the copy |
//! | neither | nothing | all that is stored since the last contact |
//! | the node that was asked knew nothing of the log | nothing | all since the request, whose [age](crate::changes::channel_ages) that node tells |
//!
//! Doubt so costs a delivery, and never a message. The outcome is journalled and copied like FINs, and the owner notes in the
//! catalogue that the command is done. That note also holds for a disk that is restored from a backup.
//!
//! [`cuts`] removes messages, [`endings`] deletes the queues that have none left, [`revivals`] brings back those that a
//! consumer may still want, [`strangers`] those that the deletion cannot have seen, and [`beginnings`] starts channels.

pub(crate) mod beginnings;
pub(crate) mod cuts;
pub(crate) mod endings;
mod revivals;
pub(crate) mod strangers;

use std::{collections::BTreeMap, sync::Arc};

use bruit_broker::Topic;
use bruit_delivery::dead_letters::is_dead_letter_channel;
use bruit_gossip::{Name, NodeId, Verb};
use bruit_wire::{ChannelName, TopicName};

use self::endings::Endings;
use super::Changes;
use crate::core::Core;

/// Follow the names of which there is news.
pub(crate) fn follow(changes: &Arc<Changes>, endings: &mut Endings) {
    let core = &changes.core;
    endings.deleted_channels.outlive_strangers(changes);
    let mut names = core.state.lock().mesh.take_names_with_new_boundaries();
    if !names.is_empty() {
        changes.agenda.lock().has_heard_command = true;
    }
    names.append(&mut changes.agenda.lock().to_follow);
    revivals::outlive_deletions(changes, &names);

    let mut by_topic = BTreeMap::<TopicName, Vec<Name>>::new();
    for name in names {
        by_topic.entry(name.topic.clone()).or_default().push(name);
    }

    for (topic, names) in &mut by_topic {
        core.with_mesh(|mesh, now| names.iter().for_each(|name| mesh.revive(now, name)));
        let logs = core.broker.topics_named(topic.as_str());
        if names.contains(&Name::topic(topic.clone())) {
            names.extend(logs.iter().flat_map(|log| channel_names(log)));
            names.sort();
            names.dedup();
        }
        for log in &logs {
            names.iter().for_each(|name| cuts::catch_up(changes, log, name));
        }
    }

    endings.follow(changes);
    for (topic, names) in &by_topic {
        for log in core.broker.topics_named(topic.as_str()) {
            beginnings::catch_up(changes, &log, names);
        }
    }
}

fn channel_names(topic: &Topic) -> Vec<Name> {
    topic
        .channels()
        .iter()
        .map(|channel| Name::channel(topic.name().clone(), channel.name().clone()))
        .collect()
}

/// See [`Names::catch_up_copy`](crate::Names::catch_up_copy).
pub(crate) fn catch_up_copy(changes: &Arc<Changes>, copy: &Arc<Topic>) -> bool {
    let topic = copy.name();
    for name in [Name::topic(topic.clone())].into_iter().chain(channel_names(copy)) {
        cuts::catch_up(changes, copy, &name);
    }
    if !endings::outlives_deletions(changes, copy) {
        return false;
    }

    let lasting = changes.core.view().lasting_channels(topic.as_str()).into_iter();
    let names = Vec::from_iter(lasting.map(|channel| Name::channel(topic.clone(), channel)));
    beginnings::catch_up(changes, copy, &names);
    // Only now: a creation that is known already must not wait for its age, or the copy would seem finished.
    copy.positions().note_end();
    true
}

/// See [`Names::begins_behind`](crate::Names::begins_behind).
pub(crate) fn begins_behind(core: &Core, topic: &TopicName, channel: &ChannelName, owner: NodeId) -> bool {
    let is_news = |channel: &ChannelName| {
        let name = Name::channel(topic.clone(), channel.clone());
        let mut creations = core.state.lock().mesh.boundaries(&name, owner);
        creations.retain(|it| it.id.verb == Verb::Create);
        !creations.is_empty() && creations.iter().all(|it| it.missed.is_some() && !it.is_done)
    };
    is_news(channel)
        && core
            .view()
            .lasting_channels(topic.as_str())
            .iter()
            .any(|it| !is_dead_letter_channel(it) && !is_news(it))
}

//! What becomes of a deleted queue once the deletion has [taken](super::cuts) its messages. Any that are left may be later.
//!
//! | | nothing is left | something is left |
//! |---|---|---|
//! | a topic | it goes | it stays, as a publish would have made it again |
//! | dead letters | they go | they stay, as a death would have made their channel again |
//! | a channel | it goes | it stays if it is made again, which its consumers get a moment for. Otherwise it goes, and a topic's last one leaves its messages for the next |
//!
//! A channel that the policy `unused` has deleted while it was in use here is made again at once.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bruit_broker::{Channel, Topic};
use bruit_delivery::dead_letters::is_dead_letter_channel;
use bruit_gossip::{Input, LocalChange, LocalWhat, Name, Verb};

use super::{cuts, revivals, strangers::DeletedChannels};
use crate::{changes::Changes, core::Core};

/// How long a channel that was deleted without this node keeps later messages. Consumers that were still using it subscribe
/// again, and the news that it was made again elsewhere may come second.
const SECOND_THOUGHTS: Duration = Duration::from_secs(10);

/// The queues on this node that are older than the deletion of their name.
#[derive(Default)]
pub(crate) struct Endings {
    queues: BTreeMap<Name, Ending>,
    pub(super) deleted_channels: DeletedChannels,
}

struct Ending {
    /// That of the topic or channel in the broker.
    number: u64,
    /// When its consumers were closed.
    since: Option<Duration>,
    /// Whether it is a channel that was in use at this node when the deletion came.
    was_in_use: bool,
    /// Whether the deletion has left its topic without a lasting channel.
    was_last: bool,
}

/// How a deletion has come.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Arrival {
    InTime,
    Lately,
    /// [`SECOND_THOUGHTS`] ago.
    Earlier,
}

impl Endings {
    pub(crate) fn add(&mut self, changes: &Changes, name: Name, number: u64) {
        changes.agenda.lock().to_follow.insert(name.clone());
        let channels = channels_of(&changes.core, &name);
        for channel in &channels {
            let channel = Name::channel(name.topic.clone(), channel.name().clone());
            self.deleted_channels.add(channel, changes.core.now().elapsed);
        }
        let has_consumer = name.channel.is_some() && channels.iter().any(|it| it.stats().client_count > 0);
        let was_in_use = has_consumer || changes.agenda.lock().in_use.contains(&name);
        self.queues.insert(name, Ending { number, since: None, was_in_use, was_last: false });
    }

    pub(super) fn follow(&mut self, changes: &Changes) {
        self.queues.retain(|name, ending| !ending.follow(changes, name));
    }
}

impl Ending {
    /// Return whether the queue is gone, or stays for good.
    fn follow(&mut self, changes: &Changes, name: &Name) -> bool {
        let core = &changes.core;
        let Some(topic) = core.broker.topic(name.topic.as_str()) else { return true };
        let channel = name.channel.as_ref().and_then(|name| topic.channel(name.as_str()));
        if channel.as_ref().map_or(topic.number(), |channel| channel.number()) != self.number {
            return true;
        }

        let is_in_time = changes.agenda.lock().deleted_in_time.contains(name);
        if !is_in_time && changes.agenda.lock().awaits_decision(name, Verb::Delete) {
            // Gossip has overtaken the barrier.
            return false;
        }
        let keeps_consumers =
            self.was_in_use && !is_in_time && core.state.lock().mesh.was_deleted_as_unused(name);
        let now = core.now().elapsed;
        let since = *self.since.get_or_insert_with(|| {
            // A topic that is made from now on must not begin with deleted channels.
            changes.show();
            self.was_last = is_last(core, name);
            if !keeps_consumers {
                channels_of(core, name).iter().for_each(|channel| channel.close_consumers());
            }
            now
        });
        // At every look, since the policy's note may come after its deletion.
        if keeps_consumers && !core.exists(name) {
            revivals::create_late(changes, name, Verb::Create);
        }

        let late = if now < since + SECOND_THOUGHTS { Arrival::Lately } else { Arrival::Earlier };
        let arrival = if is_in_time { Arrival::InTime } else { late };
        match channel {
            None => end_topic(changes, &topic, name, arrival),
            Some(channel) => end_channel(changes, &topic, &channel, name, arrival, self.was_last),
        }
    }
}

fn end_channel(
    changes: &Changes,
    topic: &Arc<Topic>,
    channel: &Channel,
    name: &Name,
    arrival: Arrival,
    was_last: bool,
) -> bool {
    let core = &changes.core;
    let has_messages = channels_of(core, name).iter().any(|channel| channel.unfinished() > 0);
    if has_messages && is_dead_letter_channel(channel.name()) {
        make_again(changes, name);
    }

    let what = format!("channel {} of topic {}", channel.name(), name.topic);
    if core.exists(name) {
        tracing::info!("{what} was deleted in the mesh and made again; it stays with the later messages");
        resume(core, name);
        // For the mesh, it is the new instance.
        core.input(Input::Local(LocalChange {
            name: name.clone(),
            number: channel.number(),
            what: LocalWhat::Created,
        }));
    } else if has_messages && arrival == Arrival::Lately {
        return false;
    } else if has_messages && was_last && arrival != Arrival::InTime {
        for log in core.broker.topics_named(name.topic.as_str()) {
            log.channels_named(name.channel.as_ref()).iter().for_each(|it| delete_late(core, &log, it));
        }
        tracing::info!(
            "{what} was deleted in the mesh; its later messages wait for the topic's next channel"
        );
    } else {
        core.broker.delete_channel(topic, channel.name().as_str(), channel.number());
        tracing::info!("{what} was deleted in the mesh");
    }
    true
}

/// Whether the mesh has no other channel for what is published to the topic of this one.
fn is_last(core: &Core, name: &Name) -> bool {
    let lasting = core.view().lasting_channels(name.topic.as_str());
    lasting.iter().all(|it| is_dead_letter_channel(it) || name.channel.as_ref() == Some(it))
}

/// In time, the deletion of the last channel would have left later messages in their topic.
fn delete_late(core: &Core, log: &Topic, channel: &Channel) {
    log.unclaimed()
        .delete_channel_late(channel, &cuts::removed(core, &name_of(log, channel), core.owner_of(log.key())));
}

/// Whether the owner of a copy has yet to carry out the last deletion of a channel.
fn has_missed_deletion(core: &Core, copy: &Topic, name: &Name) -> bool {
    let mesh = &core.state.lock().mesh;
    let last = Some(mesh.last_deletion(name));
    let boundaries = mesh.boundaries(name, core.owner_of(copy.key()));
    boundaries.iter().any(|it| it.id.deletion() == last && it.missed.is_some() && !it.is_done)
}

fn end_topic(changes: &Changes, topic: &Arc<Topic>, name: &Name, arrival: Arrival) -> bool {
    let core = &changes.core;
    // First this: the deletion fails if a publish comes after the look at what is left.
    let end = topic.messages().end();
    let logs = core.broker.topics_named(name.topic.as_str());
    let has_messages = logs.iter().any(|log| has_messages_from(core, log, 0));
    if !has_messages && core.broker.delete_topic_at(topic, end, arrival != Arrival::InTime) {
        tracing::info!("topic {} was deleted in the mesh", name.topic);
        return true;
    }

    make_again(changes, name);
    let (lasting, ending): (Vec<_>, Vec<_>) =
        channels_of(core, name).into_iter().partition(|channel| core.exists(&name_of(topic, channel)));
    if arrival == Arrival::Lately && ending.iter().any(|channel| channel.unfinished() > 0) {
        return false;
    }

    tracing::warn!(
        "topic {} was deleted in the mesh; it stays with the messages that may have been published since",
        name.topic
    );
    let lasting = Vec::from_iter(lasting.iter().map(|channel| channel.name().clone()));
    logs.iter().for_each(|log| log.boundaries().outlive_deletion(&lasting));
    resume(core, name);
    true
}

/// Take the deleted channels out of a copy that is about to be served. Return false if the whole topic goes.
pub(super) fn outlives_deletions(changes: &Changes, copy: &Arc<Topic>) -> bool {
    let core = &changes.core;
    let is_gone = |name: &Name| !core.exists(name) && core.state.lock().mesh.was_deleted_at_positions(name);
    let topic = Name::topic(copy.name().clone());
    if is_gone(&topic) {
        let deleted = cuts::removed(core, &topic, core.owner_of(copy.key()));
        if !has_messages_from(core, copy, deleted.iter().last().map_or(0, |(_, end)| end)) {
            return false;
        }
        make_again(changes, &topic);
    }

    let deleted_ms = |name: &Name| core.state.lock().mesh.deleted_ms(name);
    let mut lasting = Vec::new();
    for channel in copy.channels() {
        let name = name_of(copy, &channel);
        if !is_gone(&name) || (is_dead_letter_channel(channel.name()) && channel.unfinished() > 0) {
            lasting.push(channel.name().clone());
        } else if deleted_ms(&name) > deleted_ms(&topic) {
            if is_last(core, &name) && has_missed_deletion(core, copy, &name) {
                delete_late(core, copy, &channel);
            } else {
                core.broker.delete_channel(copy, channel.name().as_str(), channel.number());
            }
        }
    }
    // The others went with their topic, and leave their messages to its next first channel.
    if lasting.len() < copy.channels().len() {
        copy.boundaries().outlive_deletion(&lasting);
    }
    true
}

/// Whether anybody may want a message of a deleted topic, from the number `first` on.
fn has_messages_from(core: &Core, log: &Topic, first: u64) -> bool {
    // Finished ones may be history, or be owed to a channel of the next topic.
    let counts_finished = core.exists(&Name::topic(log.name().clone()))
        || core.broker.policies().history(log.name().as_str()).is_some();
    let messages = if counts_finished {
        log.positions().stored(u64::MAX)
    } else {
        log.replication().backlog().intersection(&log.positions().wanted())
    };
    messages.within(first, u64::MAX).next().is_some()
}

pub(crate) fn make_again(changes: &Changes, name: &Name) {
    if !changes.core.exists(name) {
        changes.core.input(Input::Create(name.clone()));
        changes.show();
    }
}

/// A pause ends with its queue. If the new one is paused, the catalogue orders that again.
fn resume(core: &Core, name: &Name) {
    for log in core.broker.topics_named(name.topic.as_str()) {
        if name.channel.is_none() && log.stats().paused {
            log.set_paused(false);
        }
        for channel in log.channels_named(name.channel.as_ref()).iter().filter(|it| it.stats().paused) {
            log.set_channel_paused(channel, false);
        }
    }
}

/// A channel, or all of a topic, in every log that this node serves.
fn channels_of(core: &Core, name: &Name) -> Vec<Arc<Channel>> {
    let logs = core.broker.topics_named(name.topic.as_str());
    logs.iter().flat_map(|log| log.channels_named(name.channel.as_ref())).collect()
}

fn name_of(topic: &Topic, channel: &Channel) -> Name {
    Name::channel(topic.name().clone(), channel.name().clone())
}

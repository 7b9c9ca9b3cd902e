//! What the policies `unused` and `unclaimed` would do, for a preview.

use std::sync::Arc;

use bruit_broker::{Loss, Policies, Policy, Topic, UNCLAIMED, UNUSED, is_dead_letter_channel, plain_key};
use bruit_cluster::ask::NodeName;
use bruit_gossip::{Capability, NodeId, View};

/// The messages of the channels that have no consumer, and that `unused` deletes sooner `after` a change than `before`.
pub(super) fn losses(topics: &[Arc<Topic>], view: &View, before: &Policies, after: &Policies) -> Vec<Loss> {
    let mut losses = Vec::new();
    for topic in topics.iter().filter(|topic| after.have_unused() && !topic.stats().paused) {
        for channel in topic.unfinished_channels() {
            let (topic, name, stats) = (topic.name().as_str(), channel.name().as_str(), channel.stats());
            let is_sooner = after
                .unused(topic, name)
                .is_some_and(|new| before.unused(topic, name).is_none_or(|old| new < old));
            let is_used = stats.paused || stats.client_count + stats.relay_client_count > 0;
            if is_sooner && !is_used && view.consumers(topic, name).is_empty() {
                let messages = channel.unfinished();
                losses.push(Loss {
                    topic: topic.to_owned(),
                    channel: Some(name.to_owned()),
                    messages,
                    dead: false,
                });
            }
        }
    }
    losses
}

/// What to know before either policy is set. `after` has it already.
pub(super) fn notes(policy: &Policy, view: &View, after: &Policies) -> Vec<String> {
    let key = plain_key(&policy.key);
    let (mut notes, beside_older) = match key {
        _ if policy.value == "off" => return Vec::new(),
        UNUSED => (notes_on_unused(policy, view, after), "no channel is deleted"),
        UNCLAIMED => (Vec::from_iter(note_on_unclaimed(policy, view)), "it keeps its backlog"),
        _ => return Vec::new(),
    };
    if let Some(older) = view.members().iter().find(|member| ignores(view, member.peer.id, key)) {
        let NodeName { node, host } = NodeName::of(older);
        notes.push(format!(
            "{host} ({node}) runs a release that does not know {key}: {beside_older} until it is upgraded"
        ));
    }
    notes
}

/// Whether `key` is one of the two policies, and a node is too old for it. That loses nothing, so it is not refused.
pub(super) fn ignores(view: &View, node: NodeId, key: &str) -> bool {
    [UNUSED, UNCLAIMED].contains(&plain_key(key)) && view.lacks(node, Capability::UnusedChannels)
}

fn notes_on_unused(policy: &Policy, view: &View, after: &Policies) -> Vec<String> {
    let (mut idle, mut unbounded) = (Vec::new(), None);
    for topic in view.topics().iter().map(|it| it.as_str()).filter(|it| policy.matches_topic(it)) {
        let channels = view.lasting_channels(topic);
        let (limited, others): (Vec<_>, Vec<_>) = channels
            .iter()
            .map(|it| it.as_str())
            .partition(|it| policy.is_about(topic, Some(it)) && after.unused(topic, it).is_some());
        if !limited.is_empty()
            && others.iter().all(is_dead_letter_channel)
            && after.unclaimed(topic).is_none()
        {
            unbounded.get_or_insert_with(|| topic.to_owned());
        }
        let without_consumer = limited.into_iter().filter(|it| view.consumers(topic, it).is_empty());
        idle.extend(without_consumer.map(|channel| format!("{topic}/{channel}")));
    }

    let idle = idle.split_first().map(|(first, others)| {
        let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
        format!("{first}{more} will be deleted, unless paused or consumed in time")
    });
    let unbounded = unbounded.map(|topic| {
        format!("once its last channel has gone, {topic} keeps every message: bruit policy set {topic} unclaimed=10m")
    });
    idle.into_iter().chain(unbounded).collect()
}

fn note_on_unclaimed(Policy { pattern, .. }: &Policy, view: &View) -> Option<String> {
    if pattern.ends_with("#ephemeral") {
        return Some(
            "unclaimed does not apply to #ephemeral topics, which keep --mem-queue-size messages".to_owned(),
        );
    }
    let channel = view.lasting_channels(pattern).into_iter().find(|it| !is_dead_letter_channel(it))?;
    Some(format!("unclaimed applies only while {pattern} has no channel, and it has {channel}"))
}

//! What the policies `unused` and `unclaimed` would do, for a preview.

use std::sync::Arc;

use bruit_broker::{Loss, Policies, Policy, Topic, UNCLAIMED, UNUSED, is_dead_letter_channel, plain_key};
use bruit_cluster::ask::NodeName;
use bruit_gossip::{Capability, Name, NodeId, View};

/// How many older nodes a note names. It counts the rest.
const NAMED_MAX: usize = 10;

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
pub(super) fn notes(
    policy: &Policy,
    view: &View,
    after: &Policies,
    is_paused: impl Fn(&Name) -> bool,
) -> Vec<String> {
    let key = plain_key(&policy.key);
    let (mut notes, beside_older) = match key {
        _ if policy.value == "off" => return Vec::new(),
        UNUSED => (notes_on_unused(policy, view, after, is_paused), "no channel is deleted"),
        UNCLAIMED => (Vec::from_iter(note_on_unclaimed(policy, view)), "the backlog there stays"),
        _ => return Vec::new(),
    };
    let older = view.members().iter().filter(|member| ignores(view, member.peer.id, key));
    notes.extend(note_on_older(&Vec::from_iter(older.map(NodeName::of)), key, beside_older));
    notes
}

fn note_on_older(older: &[NodeName], key: &str, consequence: &str) -> Option<String> {
    let (run, they_are) = match older {
        [] => return None,
        [_] => ("runs", "it is"),
        _ => ("run", "they are"),
    };
    let named = older.iter().take(NAMED_MAX).map(|NodeName { node, host }| format!("{host} ({node})"));
    let nodes = Vec::from_iter(named).join(", ") + &and_more(older.len().saturating_sub(NAMED_MAX));
    Some(format!("{nodes} {run} a release that does not know {key}: {consequence} until {they_are} upgraded"))
}

fn and_more(count: usize) -> String {
    if count == 0 { String::new() } else { format!(" and {count} more") }
}

/// Whether `key` is one of the two policies, and a node is too old for it. That loses nothing, so it is not refused.
pub(super) fn ignores(view: &View, node: NodeId, key: &str) -> bool {
    [UNUSED, UNCLAIMED].contains(&plain_key(key)) && view.lacks(node, Capability::UnusedChannels)
}

fn notes_on_unused(
    policy: &Policy,
    view: &View,
    after: &Policies,
    is_paused: impl Fn(&Name) -> bool,
) -> Vec<String> {
    if policy.pattern.split('/').any(|name| name.ends_with("#ephemeral")) {
        return vec![
            "unused does not apply to #ephemeral channels, or to the channels of #ephemeral topics"
                .to_owned(),
        ];
    }

    let (mut idle, mut unbounded) = (Vec::new(), None);
    for name in view.topics().iter().filter(|it| policy.matches_topic(it.as_str())) {
        let topic = name.as_str();
        let (limited, others): (Vec<_>, Vec<_>) = view.lasting_channels(topic).into_iter().partition(|it| {
            policy.is_about(topic, Some(it.as_str())) && after.unused(topic, it.as_str()).is_some()
        });
        if !limited.is_empty()
            && others.iter().all(is_dead_letter_channel)
            && after.unclaimed(topic).is_none()
        {
            unbounded.get_or_insert_with(|| topic.to_owned());
        }
        if is_paused(&Name::topic(name.clone())) {
            continue;
        }
        let unused = limited.into_iter().filter(|it| {
            view.consumers(topic, it.as_str()).is_empty()
                && !is_paused(&Name::channel(name.clone(), it.clone()))
        });
        idle.extend(unused.map(|channel| format!("{topic}/{channel}")));
    }

    let idle = idle.split_first().map(|(first, others)| {
        format!("{first}{} will be deleted, unless paused or consumed in time", and_more(others.len()))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_older_node_is_named_or_counted() {
        let older =
            Vec::from_iter((1..=12).map(|n| NodeName { node: NodeId::new(n), host: format!("h{n}") }));
        let note = |count| note_on_older(&older[..count], UNUSED, "nothing goes");
        assert_eq!(note(0), None);
        assert!(note(1).unwrap().starts_with("h1 (0000000000000001) runs a"));
        assert!(note(2).unwrap().starts_with("h1 (0000000000000001), h2 (0000000000000002) run a"));
        assert!(note(12).unwrap().contains("h10 (000000000000000a) and 2 more run a"));
    }
}

//! What the policies `unused` and `unclaimed` would do, for a preview.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bruit_broker::Topic;
use bruit_cluster::{
    ask::{At, NodeName},
    unused::takes_dead_letters,
};
use bruit_delivery::dead_letters::is_dead_letter_channel;
use bruit_gossip::{Name, NodeId, View};
use bruit_parts::NodeParts;
use bruit_policy::{Policies, Policy, Touched, UNCLAIMED, UNUSED, plain_key};
use serde::{Deserialize, Serialize};

use super::sifting::Lost;

use super::notes::matching_topics;

/// A consumer that has only just left is expected back within this time. Scripts stop their workers, and then set policies.
const DEPLOY: Duration = Duration::from_secs(10 * 60);

/// One node's part in a preview of `unused`, beyond the losses of which it is sure.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Attendance {
    /// The channels with a limit that have a consumer there, as `TOPIC/CHANNEL`.
    consumed: BTreeSet<String>,
    /// The losses of channels for which some node announces a consumer. That may have left half a minute ago.
    doubtful: Vec<Lost>,
}

/// What the nodes have said of their consumers.
#[derive(Default)]
pub(super) struct Consumers {
    /// The nodes that have responded. Of any other, the announcements count.
    asked: BTreeSet<NodeId>,
    consumed: BTreeSet<String>,
    doubtful: Vec<At<Lost>>,
}

impl Consumers {
    pub(super) fn add(&mut self, at: &NodeName, Attendance { consumed, doubtful }: Attendance) {
        self.asked.insert(at.node);
        self.consumed.extend(consumed);
        self.doubtful.extend(doubtful.into_iter().map(|value| At { at: at.clone(), value }));
    }

    fn have(&self, view: &View, topic: &str, channel: &str) -> bool {
        self.consumed.contains(&format!("{topic}/{channel}"))
            || view.consumers(topic, channel).iter().any(|it| !self.asked.contains(&it.peer.id))
    }

    /// The doubtful losses whose channels have turned out to have no consumer.
    pub(super) fn losses(&self, view: &View) -> impl Iterator<Item = At<Lost>> {
        let is_lost = |Lost { topic, channel, .. }: &Lost| {
            !self.have(view, topic, channel.as_deref().unwrap_or_default())
        };
        self.doubtful.iter().filter(move |it| is_lost(&it.value)).cloned()
    }
}

/// The messages of the channels that have no consumer, and that `unused` deletes sooner `after` a change than `before`.
pub(super) fn losses(
    node: &NodeParts,
    topics: &[Arc<Topic>],
    touched: &Touched,
    view: &View,
    (before, after): (&Policies, &Policies),
) -> (Vec<Lost>, Attendance) {
    let (mut losses, mut attendance) = (Vec::new(), Attendance::default());
    for log in topics.iter().filter(|topic| after.have_unused() && !topic.stats().paused) {
        let takes_letters = takes_dead_letters(view, after, log.name().as_str());
        for channel in log.touched_channels(touched) {
            let (topic, name, stats) = (log.name().as_str(), channel.name().as_str(), channel.stats());
            let Some(limit) = after.unused(topic, name) else { continue };
            if stats.client_count > 0 || node.watch.pushes.has(log.name(), channel.name()) {
                attendance.consumed.insert(format!("{topic}/{name}"));
                continue;
            }

            let is_spared = |policies: &Policies| takes_letters && policies.has_wide_limit(topic, Some(name));
            let is_sooner = is_spared(before) || before.unused(topic, name).is_none_or(|old| limit < old);
            let messages = channel.unfinished();
            if is_sooner && !is_spared(after) && !stats.paused && messages > 0 {
                let lost =
                    Lost { topic: topic.to_owned(), channel: Some(name.to_owned()), messages, dead: false };
                let is_announced = stats.relay_client_count > 0 || !view.consumers(topic, name).is_empty();
                if !is_announced {
                    losses.push(lost);
                } else if limit < DEPLOY {
                    attendance.doubtful.push(lost);
                }
            }
        }
    }
    (losses, attendance)
}

/// What to know before either policy is set. `after` has it already.
pub(super) fn notes(
    policy: &Policy,
    view: &View,
    after: &Policies,
    consumers: &Consumers,
    is_paused: impl Fn(&Name) -> bool,
) -> Vec<String> {
    match plain_key(&policy.key) {
        _ if policy.value == "off" => Vec::new(),
        UNUSED => notes_on_unused(policy, view, after, consumers, is_paused),
        UNCLAIMED => Vec::from_iter(note_on_unclaimed(policy, view)),
        _ => Vec::new(),
    }
}

fn and_more(count: usize) -> String {
    if count == 0 { String::new() } else { format!(" and {count} more") }
}

fn notes_on_unused(
    policy: &Policy,
    view: &View,
    after: &Policies,
    consumers: &Consumers,
    is_paused: impl Fn(&Name) -> bool,
) -> Vec<String> {
    if policy.pattern.split('/').any(|name| name.ends_with("#ephemeral")) {
        return vec![
            "unused does not apply to #ephemeral channels, or to the channels of #ephemeral topics"
                .to_owned(),
        ];
    }

    let (mut idle, mut unbounded) = (Vec::new(), None);
    for name in &matching_topics(view, policy) {
        let topic = name.as_str();
        let takes_letters = takes_dead_letters(view, after, topic);
        let (limited, others): (Vec<_>, Vec<_>) = view.lasting_channels(topic).into_iter().partition(|it| {
            policy.is_about(topic, Some(it.as_str()))
                && after.unused(topic, it.as_str()).is_some()
                && !(takes_letters && after.has_wide_limit(topic, Some(it.as_str())))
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
            !consumers.have(view, topic, it.as_str()) && !is_paused(&Name::channel(name.clone(), it.clone()))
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

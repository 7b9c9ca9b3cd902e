//! What a user should know about a policy, as sentences without a full stop. Pure.

use bruit_cluster::policies;
use bruit_delivery::dead_letters::dead_letter_channel;
use bruit_gossip::View;
use bruit_policy::{
    DEAD_TO, HOME, Policies, Policy, QUOTA, SQS_HOME, STORE, glob_for, is_route, named_topic,
};
use bruit_wire::{
    TopicName,
    auth::{Grant, Scope},
};

use super::route_effects::bypassed_quota;

/// Warnings to show before a policy is set. `after` has it already.
pub(super) fn before_setting(
    policy: &Policy,
    view: &View,
    after: &Policies,
    grant: Option<&Grant>,
) -> Vec<String> {
    let mut notes = notes_on_matches(policy, view, grant);
    notes.extend(note_on_home(policy, view, after));
    notes.extend(note_on_routing(policy, view, after));
    notes.extend(note_on_backoff(policy, after));
    notes.extend(notes_on_quota(policy, view, after));
    notes
}

fn notes_on_matches(policy: &Policy, view: &View, grant: Option<&Grant>) -> Vec<String> {
    let (mut is_about_any, mut without) = (false, Vec::new());
    for topic in &matching_topics(view, policy) {
        if !policy.pattern.contains('/') {
            is_about_any = true;
            break;
        }
        let channels = view.channels(topic.as_str()).into_iter();
        for channel in channels.filter(|channel| policy.is_about(topic.as_str(), Some(channel.as_str()))) {
            is_about_any = true;
            if dead_letter_channel(topic, &channel).is_none() {
                without.push(format!("{topic}/{channel}"));
            }
        }
    }
    let mut notes = Vec::new();
    if !is_about_any {
        // `data.*` is as likely to be meant as it is written, and `data*` may be beyond a team's permissions.
        let is_allowed = |glob: &String| {
            grant.is_none_or(|it| it.may(Scope::Admin) || it.manages_part_of(topics_of(glob)))
        };
        let meant = glob_for(&policy.pattern)
            .filter(|glob| policy.key != QUOTA && is_allowed(glob))
            .map(|glob| format!("; for any characters write * alone: {glob}"));
        notes.push(format!(
            "there is nothing yet that matches {}{}",
            policy.pattern,
            meant.unwrap_or_default()
        ));
    }
    // Only `keep` takes both times and sizes.
    if let Some(minutes) =
        policy.value.strip_suffix('m').filter(|number| policy.key == "keep" && !number.contains(' '))
    {
        notes.push(format!("{minutes}m means {minutes} minutes; a size is written as {minutes}MiB"));
    }
    if let Some(first) = without.first().filter(|_| policy.makes_dead_letters()) {
        let more = if without.len() > 1 { format!(" and {} more", without.len() - 1) } else { String::new() };
        notes.push(format!("{first}{more} cannot have dead letters: the messages are dropped there"));
    }
    notes
}

/// What a policy means for a topic with a home, or without one.
fn note_on_home(policy: &Policy, view: &View, after: &Policies) -> Option<String> {
    let topics = policy.pattern.split('/').next()?;
    let without_home = || {
        let known = matching_topics(view, policy).into_iter().map(|topic| topic.to_string());
        // A pattern stands for the topics that are yet to come.
        known.chain([topics.to_owned()]).any(|it| !after.asks_for_home(&it) && !after.may_imply_home(&it))
    };
    let meaning = match policy.key.as_str() {
        SQS_HOME => return Some(format!("{SQS_HOME} is kept by the nodes, and this changes nothing")),
        HOME if policy.value == "one" && !after.asks_for_home(topics) => {
            return Some("#ephemeral topics and the nodes' own events have no home".to_owned());
        }
        HOME if policy.value == "any" && after.asks_for_home(topics) => {
            return Some("a FIFO queue keeps its home".to_owned());
        }
        "order" => "messages that are published at different nodes have no order",
        "dedupe" => "a repeat that is published at another node is stored again",
        _ => return None,
    };
    without_home()
        .then(|| format!("{meaning}, unless the topic has a home: bruit policy set '{topics}' home=one"))
}

/// Without a backoff, a short outage uses up all attempts of every message.
fn note_on_backoff(Policy { pattern, key, value }: &Policy, after: &Policies) -> Option<String> {
    let (topic, channel) = pattern.split_once('/')?;
    let retries = key == "max-attempts" && value.split(' ').next() != Some("1");
    (retries && after.backoff(topic, channel).is_none()).then(|| {
        format!("unless consumers ask for a delay, a short outage uses up all attempts: bruit policy set '{pattern}' 'backoff=1s 10m'")
    })
}

/// What becomes of messages that have nowhere to go.
fn note_on_routing(Policy { pattern, key, value }: &Policy, view: &View, after: &Policies) -> Option<String> {
    match key.as_str() {
        STORE if value == "off" => Some(format!(
            "messages that take no route are dropped; to keep them: bruit route add --otherwise '{pattern}' TOPIC"
        )),
        DEAD_TO if !view.knows(value) && !after.is_routed(value) => {
            Some(format!("dead letters stay where they are until {value} exists: bruit topic create {value}"))
        }
        _ => None,
    }
}

/// What to know before a quota is set.
fn notes_on_quota(policy: &Policy, view: &View, after: &Policies) -> Vec<String> {
    let mut notes = Vec::new();
    if policy.key != QUOTA {
        return notes;
    }
    let is_covered = |topic: &str| after.quotas_of(topic).any(|it| it.pattern == policy.pattern);
    let topics = matching_topics(view, policy);
    if topics.iter().any(|topic| is_covered(topic.as_str()) && after.keep(topic.as_str()).is_some()) {
        notes.push("history that does not fit into the quota is deleted, whatever keep says".to_owned());
    }
    let mut routes = view.policies().filter(|it| is_route(&it.key)).map(policies::followed);
    if routes.any(|route| bypassed_quota(after, &route).as_ref() == Some(&policy.pattern)) {
        notes.push(
            "routes lead into the quota from outside, and are never refused: see bruit route ls".to_owned(),
        );
    }
    notes
}

/// The warning for a route or `dead-to` that closes a ring. A retry topic is one, so that is not refused.
pub(super) fn ring_warning(policies: &Policies, policy: &Policy, team: Option<&Grant>) -> Option<String> {
    let ring = policies.ring_of(policy)?;
    // Where another team's topic leads is that team's business.
    let is_shown = |topic: &str| team.is_none_or(|team| team.manages_part_of(topic));
    let names =
        ring.iter().chain(ring.first()).map(|it| if is_shown(it.as_str()) { it.as_str() } else { "..." });
    Some(format!(
        "this closes a ring ({}): all channels on it get a message that keeps failing again, until it has been moved ten times",
        Vec::from_iter(names).join(" -> ")
    ))
}

/// The topics of the mesh that a policy's pattern matches, by name. If it names one, no other is looked at.
pub(super) fn matching_topics(view: &View, policy: &Policy) -> Vec<TopicName> {
    match named_topic(&policy.pattern) {
        Some(name) => Vec::from_iter(name.parse().ok().filter(|_| view.knows(name))),
        None => view.topics().into_iter().filter(|topic| policy.matches_topic(topic.as_str())).collect(),
    }
}

/// The part of a pattern that is about topics.
pub(super) fn topics_of(pattern: &str) -> &str {
    pattern.split('/').next().unwrap_or_default()
}

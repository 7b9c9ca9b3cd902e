//! Goes through the topics that have no durable channel in the whole mesh, and bounds what they keep.

use bruit_delivery::dead_letters::is_dead_letter_channel;
use bruit_policy::Policies;

use crate::{registry::Broker, topic::Topic};

/// Apply the policy `unclaimed`.
pub(super) async fn expire(broker: &Broker) {
    if !broker.policies().have_unclaimed() {
        return;
    }
    for topic in broker.topics().chain(broker.failover_topics()) {
        let Some(age) = topic.backlog_age_limit() else { continue };
        match topic.overdue(age).await {
            Some(_) if is_spared(broker, &topic, &broker.policies()) => {}
            Some(overdue) => topic.expire_backlog(&overdue),
            None => topic.warn_of_scheduled_front(age),
        }
    }
}

/// Tell the replicas how far ephemeral channels have got.
pub(super) fn record_progress(broker: &Broker) {
    let moved =
        broker.topics().chain(broker.failover_topics()).filter(|topic| topic.unrecorded_progress().is_some());
    moved.filter(|topic| !may_get_channel(broker, topic)).for_each(|topic| topic.record_progress());
}

/// How many messages of a topic would stop waiting at once if `policies` replaced the current ones.
pub(super) async fn loss(broker: &Broker, topic: &Topic, policies: &Policies) -> Option<u64> {
    let age = policies.unclaimed(topic.name().as_str())?;
    let overdue = topic.overdue(age).await.filter(|_| !is_spared(broker, topic, policies))?;
    Some(topic.with_tail(|tail| tail.existing(overdue.numbers)).iter().map(|it| it.end - it.start).sum())
}

/// Whether an overdue backlog stays all the same. Dead letters do, unless the policy names their topic.
fn is_spared(broker: &Broker, topic: &Topic, policies: &Policies) -> bool {
    let takes_letters =
        || broker.beginnings.get().is_some_and(|mesh| mesh.takes_dead_letters(topic.name(), policies));
    may_get_channel(broker, topic)
        || (policies.has_wide_limit(topic.name().as_str(), None) && takes_letters())
}

/// Whether the mesh has a channel that is owed the backlog, or replicas may yet tell of one.
fn may_get_channel(broker: &Broker, topic: &Topic) -> bool {
    let known = broker.beginnings.get().map(|mesh| mesh.channels(topic.name())).unwrap_or_default();
    broker.holds_back() || known.iter().any(|channel| !is_dead_letter_channel(channel))
}

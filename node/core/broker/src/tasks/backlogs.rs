//! Goes through the topics that have no durable channel in the whole mesh, and bounds what they keep.

use bruit_policy::Policies;

use crate::{registry::Broker, topic::Topic};

/// Apply the policy `unclaimed`.
pub(super) async fn expire(broker: &Broker) {
    if !broker.policies().have_unclaimed() {
        return;
    }
    for topic in broker.topics().chain(broker.failovers().topics()) {
        let Some(age) = topic.unclaimed().backlog_age_limit() else { continue };
        match topic.unclaimed().overdue(age).await {
            Some(_) if is_spared(broker, &topic, &broker.policies()) => {}
            Some(overdue) => topic.unclaimed().expire_backlog(&overdue),
            None => topic.unclaimed().warn_of_scheduled_front(age),
        }
    }
}

/// Give lasting channels what a late deletion, a crash or another replica has left waiting beside them.
pub(super) async fn hand_over(broker: &Broker) {
    for topic in broker.topics().chain(broker.failovers().topics()) {
        topic.unclaimed().hand_over_waiting().await;
    }
}

/// Record how far ephemeral channels have got.
pub(super) fn record_progress(broker: &Broker) {
    let moved = broker
        .topics()
        .chain(broker.failovers().topics())
        .filter(|topic| topic.unclaimed().unrecorded_progress().is_some());
    moved
        .filter(|topic| !broker.may_get_channel(topic))
        .for_each(|topic| topic.unclaimed().record_progress());
}

/// How many messages of a topic would stop waiting at once if `policies` replaced the current ones.
pub(super) async fn loss(broker: &Broker, topic: &Topic, policies: &Policies) -> Option<u64> {
    let age = policies.unclaimed(topic.name().as_str())?;
    let overdue = topic.unclaimed().overdue(age).await.filter(|_| !is_spared(broker, topic, policies))?;
    Some(
        topic
            .unclaimed()
            .unclaimed_among(overdue.numbers)
            .intersection(&topic.positions().stored(u64::MAX))
            .count(),
    )
}

/// Whether an overdue backlog stays all the same. Dead letters do, unless the policy names their topic.
fn is_spared(broker: &Broker, topic: &Topic, policies: &Policies) -> bool {
    let takes_letters =
        || broker.beginnings.get().is_some_and(|mesh| mesh.takes_dead_letters(topic.name(), policies));
    broker.may_get_channel(topic) || (policies.has_wide_limit(topic.name().as_str(), None) && takes_letters())
}

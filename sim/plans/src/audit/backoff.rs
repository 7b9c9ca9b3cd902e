//! How long a push waits that has found its application down, and which messages wait behind it.

use std::collections::{BTreeMap, BTreeSet};

use bruit_policy::Backoff;
use bruit_wire::MessageId;

use super::Schedule;
use crate::ledger::Id;

/// The backoffs of a channel in ms, by message and attempt.
///
/// Unlike other deliveries, pushes back off without a policy. An application that is up asks for an immediate retry instead.
pub(super) fn push_backoffs(schedule: &Schedule<'_>, queue: &str) -> BTreeMap<(Id, u16), u64> {
    let (topic, name) = queue.split_once('/').unwrap_or_default();
    if schedule.plan.stages(queue, "backoff").all(|it| it.backoff(topic, name).is_some()) {
        return BTreeMap::new();
    }
    let pushes = schedule.evidence.pushes.get(queue).into_iter().flatten();
    let backoffs = pushes.filter(|push| push.has_succeeded.is_none()).filter_map(|push| {
        let sequence = MessageId::from_hex(&push.id)?.sequence();
        Some(((push.id, push.attempts), Backoff::DEFAULT.delay(sequence, push.attempts)))
    });
    backoffs.collect()
}

/// Whether `order` keeps a `body` behind a message whose latest push is still backing off.
pub(super) fn is_behind_backoff(schedule: &Schedule<'_>, queue: &str, body: u64, now: u64) -> bool {
    let Some(ordering) = schedule.ordering(queue) else { return false };
    let backoffs = push_backoffs(schedule, queue);
    let pushes = schedule.evidence.pushes.get(queue).into_iter().flatten();
    let latest: BTreeMap<_, _> = pushes.map(|push| (push.id, push)).collect();
    let waiting = latest.into_values().filter(|push| {
        let backoff_ms = backoffs.get(&(push.id, push.attempts));
        push.has_succeeded.is_none() && backoff_ms.is_some_and(|ms| now <= push.at + ms)
    });
    let waiting = BTreeSet::from_iter(waiting.map(|push| push.id));

    let key = |body| schedule.order_key(queue, body, &ordering);
    let mut ahead = schedule.ledger.messages(queue).filter(|it| waiting.contains(&it.id));
    // A key that is not known may be any.
    ahead.any(|it| key(it.body).zip(key(body)).is_none_or(|(its, own)| its == own))
}

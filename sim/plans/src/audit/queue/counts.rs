//! The check `counts`: what the mesh counts as waiting, in flight and deferred adds up to what consumers get afterwards.
//!
//! The count lies between the messages that were certainly in the channel, and those that may have been. While nothing moves and
//! no policy drops any, the two are the same.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::TRANSIT_MS;
use crate::{
    attempts::Attempts,
    audit::{Check, Schedule, Violations, schedule::Period},
    evidence::Count,
    excuse::first_excuse,
    fault::Kind,
    ledger::Delivered,
    loss::Terms,
    operations::Verb,
    plan::topic_of,
};

pub(super) fn judge(schedule: &Schedule<'_>, queue: &str, found: &mut Violations) {
    let Schedule { plan, ledger, evidence, .. } = schedule;
    let Some(attempts) = ledger.attempts.get(topic_of(queue)).filter(|_| !has_other_sources(schedule, queue))
    else {
        return;
    };
    let terms = Terms::of(plan, ledger, queue, ledger.settled);
    let stays = stays(schedule, queue, attempts, &terms);

    for Count { asked, messages } in evidence.counts.get(queue).into_iter().flatten() {
        found.judge(Check::Counts, 1);
        let (from, until) = (asked.start().saturating_sub(TRANSIT_MS), asked.end() + TRANSIT_MS);
        let covers = |it: &&Period| *it.start() < from && until < *it.end();
        let least = stays.certain.iter().filter(covers).count() as u64;
        let most =
            stays.possible.iter().filter(|it| *it.start() <= until && from <= *it.end()).count() as u64;
        if (least..=most).contains(messages) {
            continue;
        }

        // What is given to a channel later was not in it yet, and what was given earlier may be in it again.
        let given = if *messages < least { from..=u64::MAX } else { 0..=until };
        let excuse = first_excuse! {
            !schedule.is_whole(&(from..=until)) => RecentFault,
            schedule.has_request(queue, &given, |verb| matches!(verb, Verb::Replay | Verb::Redrive)) => Replayed,
            schedule.any(&(from..=until), |it| it.pauses(topic_of(queue))) || !plan.keeps_consuming(queue) => ConsumersAway,
        };
        found.accuse(Check::Counts, *asked.end(), excuse, || {
            format!("the mesh counts {messages} in {queue}, which has {least} to {most} messages")
        });
    }
}

/// Whether a channel may get messages whose publishes the ledger has under another topic.
fn has_other_sources(schedule: &Schedule<'_>, queue: &str) -> bool {
    let (plan, topic) = (schedule.plan, topic_of(queue));
    let mut policies = plan.policies.iter().chain(plan.changes());
    queue.ends_with(".dead")
        || policies.any(|it| match it.key.strip_prefix("route:") {
            Some(target) => target == topic && !plan.sources(topic).any(|source| source == it.pattern),
            None => it.key == "dead-to" && it.value == topic,
        })
}

/// When each message was in a channel.
#[derive(Default)]
struct Stays {
    certain: Vec<Period>,
    possible: Vec<Period>,
}

fn stays(schedule: &Schedule<'_>, queue: &str, attempts: &Attempts, terms: &Terms<'_>) -> Stays {
    let mut delivered = BTreeMap::<u64, Vec<&Delivered>>::new();
    schedule.ledger.messages(queue).for_each(|it| delivered.entry(it.body).or_default().push(it));
    let (lease_ms, topic) = (schedule.shortest_lease_ms(queue), topic_of(queue));
    let is_passed_on = schedule.plan.has_home(topic) || schedule.plan.sources(topic).next().is_some();

    let mut stays = Stays::default();
    for body in BTreeSet::from_iter(attempts.bodies()) {
        let (tries, messages) =
            (Vec::from_iter(attempts.of(body)), delivered.remove(&body).unwrap_or_default());
        let sent = tries[0].sent;
        // Amid faults, a node may pass a publish on late, or twice.
        let is_uncertain =
            is_passed_on && !schedule.is_whole(&(sent..=attempts.answered(tries[0]).unwrap_or(u64::MAX)));
        if let ([only], [message]) = (&tries[..], &messages[..])
            && !is_uncertain
            && terms.excuse(*only, sent).is_none()
        {
            stays.certain.extend(attempts.answered(*only).map(|answered| answered..=message.first));
        }

        let unseen = (tries.len() * if is_uncertain { 2 } else { 1 }).saturating_sub(messages.len());
        let ends = messages.iter().map(|it| left_at(schedule, queue, it, lease_ms).unwrap_or(u64::MAX));
        stays.possible.extend(ends.chain((0..unseen).map(|_| u64::MAX)).map(|end| sent..=end));
    }
    stays
}

/// When a message's last delivery was finished, unless the FIN may have been lost or late. It could then go unseen in another way.
fn left_at(schedule: &Schedule<'_>, queue: &str, message: &Delivered, lease_ms: u64) -> Option<u64> {
    let [.., delivery, fin] = &message.steps[..] else { return None };
    let flight = delivery.at..=fin.at + TRANSIT_MS;
    let has_counted = delivery.attempt.is_some()
        && fin.attempt.is_none()
        && Arc::ptr_eq(&delivery.party, &fin.party)
        && *flight.end() < delivery.at + lease_ms
        && schedule.is_whole(&flight)
        && !schedule.any(&flight, |it| it.hits_consumers_of(queue))
        && !schedule.any(&(fin.at..=u64::MAX), |it| it.sets_disk_back() || it.kind == Kind::Damage)
        && !schedule.may_be_disconnected(queue, fin.at);
    has_counted.then_some(fin.at)
}

//! The checks `attempts` and `early`: each delivery of a message counts one more, and none comes before its time.

use super::TRANSIT_MS;
use crate::{
    audit::{
        Check, Schedule, Violations,
        leases::is_one_of,
        schedule::{HEAL_MS, Period},
    },
    excuse::{Excuse, first_excuse},
    fault::Kind,
    ledger::{Delivered, Step},
    operations::Verb,
    plan::{Protocol, topic_of},
};

/// The resolution of timers and time stamps.
const TICK_MS: u64 = 3;

pub(super) fn judge(schedule: &Schedule<'_>, queue: &str, found: &mut Violations) {
    // A failed push need not use an attempt.
    let consumers = schedule.plan.consumers.iter().filter(|it| it.queue == queue);
    let counting = Vec::from_iter(consumers.filter(|it| it.protocol != Protocol::Push));

    // AMQP does not show the attempt, so the ledger has only counted deliveries.
    let is_shown = |step: &Step| {
        let mut over_amqp = schedule.plan.consumers.iter().filter(|it| it.protocol == Protocol::Amqp);
        !over_amqp.any(|it| is_one_of(it, &step.party.client))
    };

    for message in schedule.ledger.messages(queue) {
        deferral(schedule, queue, message, found);
        let deliveries = message.steps.iter().filter(|step| step.attempt.is_some());
        for (first, again) in deliveries.clone().zip(deliveries.skip(1)) {
            if counting.iter().any(|it| is_one_of(it, &first.party.client))
                && is_shown(first)
                && is_shown(again)
            {
                retry(schedule, queue, message, [first, again], found);
            }
        }
    }
}

fn deferral(schedule: &Schedule<'_>, queue: &str, message: &Delivered, found: &mut Violations) {
    let attempts = schedule.ledger.attempts.get(topic_of(queue));
    let Some(deferred) = attempts.and_then(|it| it.deferral(message.body)) else { return };
    found.judge(Check::Early, 1);
    let early_ms = deferred.end().saturating_sub(message.first);
    if early_ms <= TICK_MS {
        return;
    }

    let life = *deferred.start()..=message.first;
    // For a minute after a jump, nodes go by the time that they had agreed on.
    let lately = life.start().saturating_sub(60_000 + HEAL_MS)..=message.first;
    let jumps = schedule.during(&lately).filter(|(fault, _)| fault.kind == Kind::Clock);
    let error_ms: u64 = jumps.map(|(fault, _)| fault.by.as_millis() as u64).sum();
    let excuse = first_excuse! {
        schedule.has_request(queue, &life, |verb| verb == Verb::Promote) => Promoted,
        schedule.has_request(queue, &life, |verb| verb == Verb::Redrive) => Replayed,
        // A clock is compared across the network, so its error is known only roughly.
        error_ms > 0 && early_ms <= error_ms + TRANSIT_MS => DueByWrongClock,
    };
    found.accuse(Check::Early, message.first, excuse, || {
        format!("{queue} delivers {} {early_ms} ms before it is due", String::from_utf8_lossy(&message.id))
    });
}

fn retry(
    schedule: &Schedule<'_>,
    queue: &str,
    message: &Delivered,
    [first, again]: [&Step; 2],
    found: &mut Violations,
) {
    let (id, between) = (String::from_utf8_lossy(&message.id), first.at..=again.at);
    found.judge(Check::Attempts, 1);
    if again.attempt <= first.attempt {
        found.accuse(Check::Attempts, again.at, why_anew(schedule, queue, &between), || {
            let [before, now] = [first, again].map(|it| it.attempt.unwrap_or(0));
            format!("{queue} delivers {id} as attempt {now}, after attempt {before}")
        });
    }

    // A REQ that comes after the lease does not count.
    let requeue = schedule.evidence.requeues.get(&first.place);
    let Some(delayed) =
        requeue.filter(|it| it.start() + TRANSIT_MS < first.at + schedule.shortest_lease_ms(queue))
    else {
        return;
    };
    found.judge(Check::Early, 1);
    if again.at + TICK_MS < *delayed.end() {
        let excuse = why_anew(schedule, queue, &between).or(first_excuse! {
            schedule.has_request(queue, &between, |verb| verb == Verb::Promote) => Promoted,
            schedule.may_be_disconnected(queue, again.at) => ConsumersAway,
        });
        found.accuse(Check::Early, again.at, excuse, || {
            format!("{queue} delivers {id} before the delay of its REQ is over")
        });
    }
}

/// Why the node that has made a second delivery may not have known of the first.
fn why_anew(schedule: &Schedule<'_>, queue: &str, between: &Period) -> Option<Excuse> {
    let around = between.start().saturating_sub(TRANSIT_MS)..=*between.end();
    first_excuse! {
        // A replay waits for a message that is in flight.
        schedule.has_request(queue, &(0..=*between.end()), |verb| verb == Verb::Replay) => Replayed,
        schedule.has_request(queue, &around, |verb| verb == Verb::Redrive) => Replayed,
        schedule.has_request(queue, &around, |verb| verb == Verb::Delete) => Removed,
        !schedule.is_whole(between) => RecentFault,
        // Then the first delivery may have been held up until after the second.
        schedule.any(&around, |it| it.hits_consumers_of(queue)) => ConsumersAway,
    }
}

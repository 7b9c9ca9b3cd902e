//! The checks `ready` and `paused`: a consumer never has more messages than its RDY, and a paused queue delivers nothing.

use super::TRANSIT_MS;
use crate::{
    audit::{Check, Schedule, Violations},
    evidence::{Overrun, Pause},
    excuse::first_excuse,
    fault::{Fault, Kind},
    ledger::Delivered,
    operations::Verb,
    plan::topic_of,
    report::clock,
};

pub(super) fn judge(schedule: &Schedule<'_>, queue: &str, found: &mut Violations) {
    found.judge(Check::Ready, schedule.evidence.counted_against_ready.get(queue).copied().unwrap_or(0));
    for overrun in schedule.evidence.overruns.iter().filter(|it| it.queue == queue) {
        ready(schedule, overrun, found);
    }
    for pause in schedule.evidence.pauses.iter().filter(|it| it.queue == queue || it.queue == topic_of(queue))
    {
        paused(schedule, queue, pause, found);
    }
}

/// A consumer is not told when it loses a message, as with a link or by a removal.
fn ready(schedule: &Schedule<'_>, Overrun { queue, ready, held }: &Overrun, found: &mut Violations) {
    let around = held.start().saturating_sub(TRANSIT_MS)..=*held.end();
    let holds_up =
        |it: &Fault| it.hits_consumers_of(queue) && matches!(it.kind, Kind::Partition | Kind::Delay);
    let excuse = first_excuse! {
        schedule.has_request(queue, &around, Verb::removes) => Removed,
        !schedule.is_whole(held) => RecentFault,
        schedule.any(&around, holds_up) => ConsumersAway,
    };
    found.accuse(Check::Ready, *held.end(), excuse, || {
        format!("a consumer of {queue} has more messages than its RDY {ready}")
    });
}

fn paused(schedule: &Schedule<'_>, queue: &str, pause: &Pause, found: &mut Violations) {
    let (from, until) = (*pause.lasts.start(), *pause.lasts.end());
    let in_force = from + TRANSIT_MS..until;
    // The channels of a paused topic go on with what they have.
    let attempts = schedule.ledger.attempts.get(topic_of(queue));
    let is_held_back = |message: &&Delivered| {
        let first = attempts.and_then(|it| it.of(message.body).next());
        pause.queue == queue || first.is_some_and(|it| in_force.contains(&it.sent))
    };

    for message in schedule.ledger.messages(queue).filter(is_held_back) {
        found.judge(Check::Paused, 1);
        let Some(delivery) =
            message.steps.iter().find(|it| it.attempt.is_some() && in_force.contains(&it.at))
        else {
            continue;
        };
        let since = from.saturating_sub(TRANSIT_MS)..=delivery.at;
        let pauses = schedule.during(&since).flat_map(|(it, _)| it.steps());
        let excuse = first_excuse! {
            pauses.filter(|it| it.kind == Kind::Pause && it.name == pause.queue).count() > 1 => Resumed,
            schedule.has_request(queue, &since, |verb| verb == Verb::Delete) => Removed,
            schedule.has_request(queue, &since, |verb| verb == Verb::Replay) && pause.queue != queue => Replayed,
            // A pause outlasts restarts.
            !schedule.is_whole(&(from..=in_force.start)) => RecentFault,
            schedule.any(&since, |it| !it.nodes().is_empty() && !matches!(it.kind, Kind::Restart | Kind::Clock)) => RecentFault,
            schedule.any(&since, |it| it.hits_consumers_of(queue) && !it.kind.stops()) => ConsumersAway,
        };
        found.accuse(Check::Paused, delivery.at, excuse, || {
            let id = String::from_utf8_lossy(&message.id);
            format!("{queue} delivers {id}, although {} was paused at {}", pause.queue, clock(from))
        });
    }
}

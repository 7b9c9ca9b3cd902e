//! The check `progress`: in a calm mesh, no consumer is idle for 2 s while a message waits that its key, its due time and the
//! channel's limits allow.
//!
//! ```text
//! message    OK ── due ── its key is free ━━━━━━━━━━━━━━━━━━━━━━━━ delivered
//! consumer              works ─────── asks ━━━━━━━━━━━━━━━━━━ gets one
//!                                          ├─ 2 s ─┤ a stall, unless a limit is reached
//! ```
//!
//! A delivery proves that its message was there, so only [`waits`] that end are judged. One that never does fails `left` or `lost`.
//! [`partitions`] only interrupt the calm. Right after a stall or a restart, the same rule is part of the check [`recovery`].

mod partitions;
mod waits;

use bruit_policy::Policies;
use bruit_wire::human::span;

use self::{partitions::Partitions, waits::Waits};
use super::{
    Check, Schedule, Violations, recovery,
    schedule::{KNOWN_AFTER_MS, Period, overlap},
};
use crate::{
    evidence::{IDLE_MS, Idle},
    excuse::{Excuse, first_excuse},
    fault::Kind,
    ledger::Outage,
    operations::REJOIN_MS,
    plan::{Protocol, topic_of},
};

/// The distance between the beginnings of two windows that are judged.
const STRIDE_MS: usize = 250;
/// How long a node that starts alone may wait for its mesh.
const ALONE_MS: u64 = 30_000;

pub(super) fn judge(schedule: &Schedule<'_>, queue: &str, found: &mut Violations) {
    let policies = Policies::new(schedule.plan.policies.iter().cloned());
    let waits = Waits::of(schedule, queue);
    let partitions = Partitions::of(schedule, queue, &waits);
    let changes = changes(schedule, queue);
    let recoveries = recovery::of(schedule);

    for ((since, consumer), idle) in schedule.evidence.idle.iter().filter(|(_, it)| it.queue == queue) {
        let windows = (*since..).step_by(STRIDE_MS).map(|from| from..=from + IDLE_MS);
        for window in windows.take_while(|window| *window.end() <= idle.until.min(waits.end())) {
            found.judge(Check::Progress, 1);
            let Some(wait) = waits.throughout(&window) else { continue };
            if is_limited(&policies, queue, &waits, &window)
                || (idle.protocol == Protocol::Push && !takes_pushes(schedule, queue, &waits, &window))
            {
                continue;
            }

            let in_reach = partitions.wait_in_reach(&window, idle.node);
            let wait = in_reach.unwrap_or(wait);
            let excuse = first_excuse! {
                !schedule.is_calm_but_for(*window.end(), partitions::is_judged) => NotCalm,
                in_reach.is_none() => Split,
                changes.iter().any(|change| overlap(change, &window)) => RecentFault,
                schedule.has_busy_line(&window) => BusyLine,
            };
            let paused = paused(schedule, queue, &window);
            let finding = || {
                let (id, waited) = (String::from_utf8_lossy(&wait.id), span(wait.until - wait.since));
                format!("{consumer} is idle, while {id} of {queue} waits for {waited}")
            };
            found.accuse(Check::Progress, *window.end(), excuse.or(paused), || {
                finding() + " without a reason"
            });

            if let Some(recovery) = recoveries.iter().find(|it| it.covers(&window)) {
                found.judge(Check::Recovery, 1);
                let excuse = first_excuse! {
                    may_be_stranded(schedule, idle, &(*since..=*window.end())) => ConsumersAway,
                    schedule.has_busy_line(&window) => BusyLine,
                };
                found.accuse(Check::Recovery, *window.end(), excuse.or(paused), || {
                    format!("{}, after {}", finding(), recovery.name(schedule))
                });
            }
        }
    }
}

/// Whether the channel may have reached its `rate` or `concurrency` at some time of `window`.
fn is_limited(policies: &Policies, queue: &str, waits: &Waits, window: &Period) -> bool {
    let (topic, channel) = queue.split_once('/').unwrap_or_default();
    let Some(throttle) = policies.throttle(topic, channel) else { return false };

    // Deliveries are spread evenly, so the next one is due once the rate allows one in the time since the last.
    let quiet_ms = waits.last_delivery(*window.end()).map(|last| window.start().saturating_sub(last));
    throttle.rate.zip(quiet_ms).is_some_and(|(rate, quiet_ms)| rate.within(quiet_ms) <= 1)
        || throttle.concurrency.is_some_and(|most| waits.in_flight(window) >= most)
}

/// Whether some node can push. Each has a limit of its own, and pauses while the application seems to be down.
fn takes_pushes(schedule: &Schedule<'_>, queue: &str, waits: &Waits, window: &Period) -> bool {
    let pushes = schedule.evidence.pushes.get(queue).map_or(&[][..], Vec::as_slice);
    let latest = pushes[..pushes.partition_point(|push| push.at <= *window.end())].last();
    let since = latest.map_or(0, |push| push.at)..=*window.end();
    waits.in_flight(window) == 0
        && latest.is_none_or(|push| push.has_succeeded == Some(true))
        && !schedule.any(&since, |fault| fault.hits_consumers_of(queue))
}

/// Whether the node at which a consumer asks has lost power while it `waited`. Only its own timeout tells it so.
fn may_be_stranded(schedule: &Schedule<'_>, idle: &Idle, waited: &Period) -> bool {
    schedule.any(waited, |fault| {
        fault.kind == Kind::PowerOff && idle.node.is_none_or(|node| fault.nodes().contains(&node))
    })
}

fn paused(schedule: &Schedule<'_>, queue: &str, window: &Period) -> Option<Excuse> {
    let is_paused =
        !schedule.plan.keeps_consuming(queue) || schedule.any(window, |fault| fault.pauses(queue));
    is_paused.then_some(Excuse::ConsumersAway)
}

/// The times in which the mesh adapts to a node that has come or gone.
fn changes(schedule: &Schedule<'_>, queue: &str) -> Vec<Period> {
    let after_start = |at: u64| {
        let running =
            (0..schedule.plan.nodes.len()).filter(|node| schedule.is_up(*node, &(at..=at + KNOWN_AFTER_MS)));
        at..=at + KNOWN_AFTER_MS + if running.count() == 0 { ALONE_MS } else { 0 }
    };

    let additions = schedule.during(&(0..=u64::MAX)).filter(|(fault, _)| fault.kind == Kind::Add);
    let mut changes = Vec::from_iter(additions.flat_map(|(_, lasts)| [after_start(*lasts.end()), lasts]));
    for outage in &schedule.ledger.outages {
        let away = outage.from_ms..=outage.until_ms.unwrap_or(u64::MAX);
        changes.push(outage.from_ms..=(outage.from_ms + REJOIN_MS).min(*away.end()));
        changes.extend(outage.until_ms.map(after_start));
        if !is_replaceable(schedule, queue, outage, &away) {
            changes.push(away);
        }
    }
    changes
}

/// Whether other nodes have all messages of one that is `away`.
fn is_replaceable(schedule: &Schedule<'_>, queue: &str, outage: &Outage, away: &Period) -> bool {
    let has_replica = |node| schedule.candidates(node, away).next().is_some();
    outage.kind == Kind::Drain
        || (schedule.wanted_copies(topic_of(queue)) > 1
            && schedule.position(&outage.node).is_some_and(has_replica)
            && !schedule.has_two_away_unprepared(away))
}

#[cfg(test)]
mod tests;

//! The checks `buffer_order`, `buffer_keys` and `buffer_progress`: how a buffer forwards what it has acknowledged.

use std::collections::{BTreeMap, BTreeSet};

use bruit_wire::human::span;

use super::{Check, Schedule, Violations, schedule::Period};
use crate::{
    buffered::Buffered,
    excuse::Excuse,
    fault::{Fault, Kind},
    plan::Producer,
    report::clock,
};

/// An address that has long failed is tried every 20 s. A home may take another 10 s to answer that.
const SILENCE_MAX_MS: u64 = 30_000;

pub(super) fn judge(schedule: &Schedule<'_>, found: &mut Violations) {
    for producer in schedule.plan.buffering() {
        let Some(buffered) = schedule.ledger.buffers.get(&producer.name) else { continue };
        forwarding(schedule, producer, buffered, found);
        if schedule.plan.dedupes_by_buffer_key(producer) {
            keys(schedule, producer, buffered, found);
        }
    }
}

fn forwarding(schedule: &Schedule<'_>, producer: &Producer, buffered: &Buffered, found: &mut Violations) {
    let mut arrivals = BTreeMap::new();
    for (place, (body, at)) in schedule.ledger.forwarded(producer).enumerate() {
        arrivals.entry(body).or_insert((place, at));
    }

    let (name, mut last_place, mut last_at) = (&producer.name, 0, 0);
    for message in buffered.in_order() {
        // One that never arrives is lost or left.
        let Some(&(place, at)) = arrivals.get(&message.body) else { continue };
        found.judge(Check::BufferOrder, 1);
        if place < last_place {
            found.accuse(Check::BufferOrder, at, None, || {
                format!("{name}.buffer forwards a message of {} before an earlier one", clock(message.at))
            });
        }

        found.judge(Check::BufferProgress, 1);
        let oldest_since = message.at.max(last_at);
        if at > oldest_since + SILENCE_MAX_MS {
            let idle_ms = longest_unhindered_ms(schedule, producer, &(oldest_since..=at));
            let excuse = (idle_ms <= SILENCE_MAX_MS).then_some(Excuse::RecentFault);
            found.accuse(Check::BufferProgress, at, excuse, || {
                format!(
                    "{name}.buffer has forwarded nothing for {} without a fault or a refusal",
                    span(idle_ms)
                )
            });
        }
        (last_place, last_at) = (place, at);
    }
}

/// The longest part of `period` in which no fault stood between a buffer and the mesh, and no node refused its topic.
fn longest_unhindered_ms(schedule: &Schedule<'_>, producer: &Producer, period: &Period) -> u64 {
    let hinders = |it: &Fault| {
        it.hits_buffer_of(&producer.name)
            || (it.hits_producers_of(&producer.topic) && !it.kind.stops())
            || (!it.nodes().is_empty() && it.kind != Kind::Clock)
    };
    let faults = schedule.during(period).filter(|(it, _)| hinders(it)).map(|(_, lasts)| lasts.into_inner());
    let refusals = schedule.evidence.refusals.iter();
    let refusals =
        refusals.filter(|it| it.topic.as_ref() == Some(&producer.topic) && period.contains(&it.at));
    let warnings = schedule.ledger.buffers.get(&producer.name).into_iter().flat_map(|it| &it.warned);
    let refusals = refusals.map(|it| it.at).chain(warnings.copied().filter(|at| period.contains(at)));

    let (mut longest, mut free_since) = (0, *period.start());
    for (from, until) in BTreeSet::from_iter(faults.chain(refusals.map(|at| (at, at)))) {
        longest = longest.max(from.saturating_sub(free_since));
        free_since = free_since.max(until);
    }
    longest.max(period.end().saturating_sub(free_since))
}

/// `once` and `lost` go by the keys that nodes see. A key that changes would hide a repeat from them, and a shared one a loss.
fn keys(schedule: &Schedule<'_>, producer: &Producer, buffered: &Buffered, found: &mut Violations) {
    let Some(attempts) = schedule.ledger.attempts.get(&producer.topic) else { return };
    for (&body, &sends) in &buffered.sends {
        let mut keys = BTreeSet::new();
        for attempt in attempts.of(body) {
            found.judge(Check::BufferKeys, 1);
            keys.extend(attempts.keys_of(attempt));
            let flaw = match attempts.dedupe_key(attempt) {
                None => "without a key",
                _ if keys.len() > sends => "again under a new key",
                _ if attempts.may_repeat(attempt, |other| other.body != body) => "under the key of another",
                _ => continue,
            };
            found.accuse(Check::BufferKeys, attempt.sent, None, || {
                format!("{}.buffer forwards a message {flaw}", producer.name)
            });
        }
    }
}

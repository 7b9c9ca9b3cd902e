//! I1 for durable channels: an acknowledged message is finished on every channel that its node knew at that time.
//!
//! [`bruit_plans::loss`] decides what is lost, as it does for users. This file tells it what the clients saw, and which
//! messages were promised to nobody.

use std::{collections::BTreeSet, time::Duration};

use bruit_plans::{
    loss::Loss,
    recording::{Numbered, Recording},
};
use bruit_sweep::Finding;

use super::{AnswerKind, Ledger, Operation, Outcome};
use crate::{
    body::Key,
    plan::{Durability, Place, export},
};

pub(super) fn check(ledger: &Ledger<'_>) -> Vec<Finding> {
    let recording = record(ledger, export::outline(ledger.plan));
    let mut findings = Vec::new();
    for place in ledger.plan.kept_places() {
        let channel = ledger.plan.name(place);
        match recording.loss(&channel) {
            Loss::Counted(lost) => findings.extend(lost.into_iter().map(|key| describe(ledger, place, key))),
            other => {
                findings.push(Finding::new("I1", format!("the losses of {channel} are unknown: {other:?}")))
            }
        }
    }
    findings
}

/// Enter what the clients of a run saw into the ledger of the users' plan that stands for it.
pub fn record(ledger: &Ledger<'_>, plan: bruit_plans::plan::Plan) -> Recording {
    let mut recording = Recording::new(plan);
    record_publishes(ledger, &mut recording);
    record_deliveries(ledger, &mut recording);

    for operation in ledger.ops.values().filter(|it| matches!(it.outcome, Outcome::Published(_))) {
        let places = Vec::from_iter(ledger.plan.kept_places().filter(|place| place.topic == operation.topic));
        for &key in &operation.keys {
            let debtors = debtors(ledger, operation, key, &places);
            for place in places.iter().filter(|place| !debtors.contains(place)) {
                recording.account_for(&ledger.plan.name(*place), key);
            }
        }
    }
    recording
}

fn record_publishes(ledger: &Ledger<'_>, recording: &mut Recording) {
    let mut answered = Vec::from_iter(ledger.ops.values().filter_map(|it| Some((it.ended_at?, it))));
    answered.sort_by_key(|(at, _)| *at);
    for (at, operation) in answered {
        if let Outcome::Refused(error) = &operation.outcome {
            recording.refused(error, operation.owner, at);
            continue;
        }
        let topic = &ledger.plan.topic(operation.topic).name;
        for &key in &operation.keys {
            recording.acknowledged(topic, numbered(operation, key), operation.owner, at);
        }
    }
}

fn record_deliveries(ledger: &Ledger<'_>, recording: &mut Recording) {
    // Until consumers have taken everything, a message that was delivered may simply be in flight.
    let is_drained = ledger.draining_since.is_some() && ledger.stuck.is_empty();

    for (&(place, key), deliveries) in &ledger.by_message {
        let Some(operation) = ledger.published_by(key) else { continue };
        let channel = ledger.plan.name(place);
        for delivery in deliveries.iter().map(|index| &ledger.deliveries[*index]) {
            recording.delivered(
                &channel,
                numbered(operation, key),
                delivery.attempts,
                delivery.node,
                delivery.at,
            );
            for finish in delivery.answers.iter().filter(|answer| answer.kind == AnswerKind::Finish) {
                recording.finished(&channel, key, delivery.node, finish.at);
            }
        }
        if !is_drained {
            recording.account_for(&channel, key);
        }
    }
}

fn numbered(operation: &Operation, number: Key) -> Numbered {
    Numbered { number, sent: operation.sent_at, defer: operation.delay.unwrap_or(Duration::ZERO) }
}

/// Return those of the durable `places` of its topic that owe a message.
fn debtors(ledger: &Ledger<'_>, operation: &Operation, key: Key, places: &[Place]) -> BTreeSet<Place> {
    if !is_promised(ledger, operation) || ledger.suspects.contains(&key) {
        return BTreeSet::new();
    }
    let known = BTreeSet::from_iter(places.iter().copied().filter(|place| ledger.exists(*place, operation)));
    // If no channel was known yet, the first one gets the backlog, whichever it was. If it was ephemeral, the backlog
    // is forgotten with it.
    if !known.is_empty() || places.len() < ledger.plan.topic(operation.topic).channels.len() {
        return known;
    }
    let first = places.iter().find(|place| ledger.by_message.contains_key(&(**place, key)));
    first.or(places.first()).copied().into_iter().collect()
}

/// Whether the answer to a publish promises that its messages are kept.
pub(super) fn is_promised(ledger: &Ledger<'_>, operation: &Operation) -> bool {
    let owner = &ledger.lives[operation.owner];
    matches!(operation.outcome, Outcome::Published(_))
        && !owner.amnesia
        && match ledger.plan.topic(operation.topic).durability {
            Durability::Fsync => true,
            Durability::Os => !owner.power_went_after(operation.sent_at),
            Durability::Memory => false,
        }
}

/// Describe a message that a channel has lost.
pub(super) fn describe(ledger: &Ledger<'_>, place: Place, key: Key) -> Finding {
    let (op, channel) = (ledger.op_of[&key], ledger.plan.name(place));
    let operation = &ledger.ops[&op];
    let fate = if ledger.by_message.contains_key(&(place, key)) {
        format!("and delivered, and is gone from {channel} although nobody finished it")
    } else if ledger.plan.is_kept(place) && !ledger.exists(place, operation) {
        "before any channel was known and reached none".to_owned()
    } else {
        format!("and never reached {channel}")
    };
    let of = format!("(command {op}, sent to node{} at {:?})", operation.owner, operation.sent_at);
    Finding::new("I1", format!("message {key} {of} was acknowledged {fate}"))
}

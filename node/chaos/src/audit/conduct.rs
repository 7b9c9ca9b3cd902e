//! Judges what the nodes said and what clients saw, once the run is over. Needs no disks, so it works on real nodes too.

use std::collections::{BTreeMap, BTreeSet};

use bruit_wire::human::span;

use super::{
    Check, Violations,
    schedule::{Schedule, before},
};
use crate::{
    evidence::{FORGET_MS, Refusal, Takeover, Unanswered, Verdict},
    fault::{Fault, Kind},
    ledger::Delivered,
    ledger::Outage,
    loss::clock_error_ms,
    operations::{Operation, Verb},
    report::clock,
};

/// How long a steady mesh may take to give a node its replicas.
const PROTECT_MS: u64 = 45_000;
/// How long it may take to make room on a disk.
const RECOVER_MS: u64 = 90_000;
/// How long a change takes to reach all nodes, and a node to start or stop.
const MOMENT_MS: u64 = 3000;
/// How long after a refusal its connection is closed.
const CLOSE_MS: u64 = 1500;
/// How long after a removal its messages may still be on their way to consumers.
const REMOVE_MS: u64 = 10_000;

pub(super) fn judge(schedule: &Schedule<'_>, found: &mut Violations) {
    protection(schedule, found);
    refusals(schedule, found);
    takeovers(schedule, found);
    idle_owners(schedule, found);
    false_alarms(schedule, found);
    for queue in &schedule.plan.channels {
        removals(schedule, queue, found);
        answers(schedule, queue, found);
        repeats(schedule, queue, found);
        if let Some(message) = schedule.ledger.displaced.get(queue).and_then(|all| all.first()) {
            let id = String::from_utf8_lossy(&message.id);
            let again = schedule.ledger.channels[queue].get(&message.id).map_or(0, |later| later.first);
            found.add(Check::Ids, again, format!("two messages of {queue} have the id {id}"));
        }
    }
}

/// Saying that messages are at risk is not enough: the node has to mend it.
fn protection(schedule: &Schedule<'_>, found: &mut Violations) {
    let mut since: BTreeMap<usize, u64> = BTreeMap::new();
    for &(at, node, is_protected) in &schedule.evidence.protection {
        if is_protected {
            since.remove(&node);
            continue;
        }
        let period = before(at, PROTECT_MS);
        let wanted = schedule.plan.config_of(node).copies.others();
        if at - *since.entry(node).or_insert(at) >= PROTECT_MS
            && schedule.is_steady(&period)
            && schedule.is_well(node, &period)
            && schedule.candidates(node, &period).count() >= wanted
        {
            let (name, time) = (schedule.name(node), span(PROTECT_MS));
            let text = format!("{name} has lacked copies for {time}, although enough nodes are well");
            return found.add(Check::Protected, at, text);
        }
    }
}

/// `bruit doctor` names only what has a cause.
fn false_alarms(schedule: &Schedule<'_>, found: &mut Violations) {
    let (plan, nodes) = (schedule.plan, || 0..schedule.plan.nodes.len());
    for Verdict { at, node, failing, pending, .. } in &schedule.evidence.verdicts {
        let (ever, lately) = (0..=at + MOMENT_MS, at.saturating_sub(PROTECT_MS)..=at + MOMENT_MS);
        let has_happened = |kinds: &[Kind]| schedule.any(&ever, |fault| kinds.contains(&fault.kind));
        let is_calm = schedule.is_calm(*ever.end());
        let is_supplied = |node| {
            schedule.is_well(node, &lately)
                && plan.disk_of(node).is_none()
                && schedule.candidates(node, &lately).count() >= plan.config_of(node).copies.others()
        };
        let is_at_rest =
            is_calm && *at >= PROTECT_MS && schedule.is_steady(&lately) && nodes().all(is_supplied);

        // Replicas may have dropped what is replayed, and get it with the next comparison.
        let mut operations = schedule.ledger.operations.iter();
        let is_replaying = operations.any(|it| it.verb == Verb::Replay && lately.contains(&it.sent));

        for (condition, sentence) in failing.iter().chain(pending.iter().filter(|_| is_at_rest)) {
            let has_cause = match condition.as_str() {
                "accounted" => {
                    has_happened(&[Kind::Destroy, Kind::Restore, Kind::Clone])
                        || schedule.has_unwitnessed_drain(*at)
                }
                "records" | "disks" | "clocks" => !is_calm,
                "copies" => !is_at_rest || is_replaying,
                "nodes" | "served" | "zones" | "publishes" => !is_at_rest,
                // A plan's own consumers may be slow or fail, and its nodes may differ.
                _ => true,
            };
            if !has_cause {
                let text = format!("doctor at {} says without a cause: {sentence}", schedule.name(*node));
                return found.add(Check::FalseAlarm, *at, text);
            }
        }
    }
}

fn refusals(schedule: &Schedule<'_>, found: &mut Violations) {
    let plan = schedule.plan;
    for Refusal { node: name, at, error } in &schedule.evidence.refusals {
        let Some(node) = schedule.position(name).filter(|_| !error.contains("max-depth")) else { continue };
        let has_no_reason = |period| {
            schedule.is_well(node, period)
                && schedule.candidates(node, period).count() >= plan.config_of(node).copies.others_synced()
        };

        let around = at.saturating_sub(MOMENT_MS)..=at + MOMENT_MS;
        if schedule.is_calm(*around.end()) && plan.disk_of(node).is_none() && has_no_reason(&around) {
            found.add(Check::CalmRefusals, *at, format!("{name} refuses a publish: {error}"));
        }

        let period = before(*at, RECOVER_MS);
        let piles_up = schedule
            .any(&period, |fault| plan.channels.iter().any(|it| fault.hits_consumers_of(it)))
            || !plan.channels.iter().all(|queue| plan.keeps_consuming(queue));
        if *at >= RECOVER_MS && !piles_up && schedule.is_steady(&period) && has_no_reason(&period) {
            let text = format!("{name} refuses a publish after {} without faults: {error}", span(RECOVER_MS));
            found.add(Check::Accepting, *at, text);
        }
    }
}

/// A node takes an owner over again only if that owner, or a node that keeps copies, has come or gone since.
fn takeovers(schedule: &Schedule<'_>, found: &mut Violations) {
    let mut last = BTreeMap::new();
    for Takeover { at, server, owner, host } in &schedule.evidence.takeovers {
        let Some((previous, earlier_host)) = last.insert((server, owner), (*at, host)) else { continue };
        let period = previous.saturating_sub(MOMENT_MS)..=*at;
        let keeps_copies = |node: &usize| schedule.plan.config_of(*node).copies.hold;
        let mut servers = (0..schedule.plan.nodes.len()).filter(keeps_copies);
        // A retired owner has no name any more, and the nodes that follow it under that name are others.
        // Nor has one that has just left for a restart.
        let was_its = |it: &Outage| it.node == *earlier_host || schedule.position(earlier_host).is_none();
        let is_its = |it: &Outage| it.node == *host || (was_its(it) && it.from_ms <= previous);
        let mut restarts = schedule.ledger.outages.iter().filter(|it| it.kind == Kind::Restart && is_its(it));
        let has_cause = servers.any(|node| !schedule.is_well(node, &period))
            || restarts.any(|it| it.from_ms <= *at && it.until_ms.is_none_or(|end| end >= *period.start()));
        if schedule.is_calm(*at) && !has_cause {
            let text =
                format!("{} takes over for {host} again, as at {}", schedule.name(*server), clock(previous));
            found.add(Check::CalmTakeovers, *at, text);
        }
    }
}

fn idle_owners(schedule: &Schedule<'_>, found: &mut Violations) {
    let plan = schedule.plan;
    let has_history = |queue: &String| plan.policies_of(queue).iter().any(|it| it.key == "keep");
    // History has to be served. So have the errors of dead letters, and events, which only real nodes record.
    if plan.channels.iter().any(has_history) || plan.keeps_error_texts() || !plan.is_simulated() {
        return;
    }
    for ((server, _), (since, until)) in &schedule.evidence.idle_owners {
        if until - since >= FORGET_MS {
            let (name, time) = (schedule.name(*server), span(FORGET_MS));
            let text = format!("{name} still serves a node of which nothing has been left for {time}");
            found.add(Check::Forgotten, since + FORGET_MS, text);
        }
    }
}

fn removals(schedule: &Schedule<'_>, queue: &str, found: &mut Violations) {
    let operations = || schedule.ledger.operations.iter().filter(|it| it.is_about(queue));
    // Emptying a topic leaves what its channels have.
    let removes =
        |it: &&Operation| it.verb == Verb::Delete || (it.verb == Verb::Empty && it.channel.is_some());
    let margin = MOMENT_MS + clock_error_ms(schedule.ledger);

    for (removal, answered) in operations().filter(removes).filter_map(|it| Some((it, it.answered?))) {
        let ignorance = schedule.ignorance_of(&(removal.sent..=answered + MOMENT_MS), REMOVE_MS);
        // What is published after a deletion waits for the first channel, and removing one that is not there takes nothing.
        let is_made_between = |deletion: &Operation| {
            let between = deletion.sent..=removal.sent;
            let mut creations = operations().filter(|it| it.verb == Verb::Create && it.channel.is_some());
            creations.any(|it| it.answered.is_some_and(|at| between.contains(&at)))
        };
        let earlier = operations().filter(|it| it.verb == Verb::Delete && it.sent < removal.sent);
        let missing_since =
            earlier.filter(|it| removal.channel.is_some() && !is_made_between(it)).map(|it| it.sent).min();
        let until = missing_since.unwrap_or(removal.sent);
        let is_back = |message: &&Delivered| {
            let keeps_news_away = |fault: &Fault| {
                use Kind::{Clone, FailDisk, FillDisk, HangDisk, Partition, Restore, Stall};
                matches!(fault.kind, Partition | Stall | HangDisk | FailDisk | FillDisk | Restore | Clone)
            };
            message.published + margin < until
                && message.first > answered + REMOVE_MS
                && schedule.is_up(removal.node, &(removal.sent..=answered + MOMENT_MS))
                && !schedule.any(&(removal.sent..=message.first), keeps_news_away)
                && !ignorance.iter().any(|period| period.contains(&message.first))
                && !operations().any(|it| it.verb == Verb::Replay && it.sent <= message.first)
        };
        if let Some(first) = schedule.ledger.messages(queue).filter(is_back).map(|it| it.first).min() {
            let how = if removal.verb == Verb::Delete { "deleted" } else { "emptied" };
            let text = format!("{queue} delivers a message that was {how} at {}", clock(removal.sent));
            found.add(Check::Removed, first, text);
        }
    }
}

/// A publish that is stored and not answered is published again, and comes twice.
fn answers(schedule: &Schedule<'_>, queue: &str, found: &mut Violations) {
    let (mut once, ledger) = (BTreeSet::new(), schedule.ledger);
    let twice =
        BTreeSet::from_iter(ledger.messages(queue).map(|it| it.body).filter(|body| !once.insert(*body)));
    for Unanswered { node, at, bodies } in &schedule.evidence.unanswered {
        // A refusal closes the connection, as in NSQ, and so stands for the publishes behind it. It is judged by itself.
        let mut refusals = schedule.evidence.refusals.iter();
        let is_refused = refusals.any(|it| it.node == *node && before(*at, CLOSE_MS).contains(&it.at));
        if schedule.is_calm(*at) && !is_refused && bodies.iter().any(|body| twice.contains(body)) {
            let text = format!("{node} stores a publish and does not answer it");
            found.add(Check::CalmAnswers, *at, text);
        }
    }
}

fn repeats(schedule: &Schedule<'_>, queue: &str, found: &mut Violations) {
    let replays =
        schedule.ledger.operations.iter().filter(|it| it.verb == Verb::Replay && it.is_about(queue));
    let first_replay = replays.map(|it| it.sent).min().unwrap_or(u64::MAX);
    for message in schedule.ledger.messages(queue).filter(|it| it.repeated) {
        let Some((finished, _)) = message.finished else { continue };
        let mut deliveries = message.steps.iter().filter(|step| step.attempt.is_some());
        let Some(again) = deliveries.find(|step| step.at > finished + MOMENT_MS) else { continue };

        // The FIN may have been on its way when a process stopped.
        let around = finished.saturating_sub(MOMENT_MS)..=finished + MOMENT_MS;
        let was_in_flight =
            schedule.has_turnover(&around) || schedule.any(&around, |fault| fault.hits_consumers_of(queue));
        let is_unheard_of = may_not_have_heard(schedule, finished, again.at);

        if again.at < first_replay && schedule.is_calm(again.at) && !was_in_flight && !is_unheard_of {
            let id = String::from_utf8_lossy(&message.id);
            let text = format!("{queue} delivers {id} again, which was finished at {}", clock(finished));
            found.add(Check::CalmRepeats, again.at, text);
        }
    }
}

/// Whether a node that was away when a message was `finished` is back by the time it comes `again`, and no node can tell it.
fn may_not_have_heard(schedule: &Schedule<'_>, finished: u64, again: u64) -> bool {
    let (nodes, outages) = (|| 0..schedule.plan.nodes.len(), &schedule.ledger.outages);
    let (then, lately, now) = (finished..=finished, before(again, MOMENT_MS), again..=again);
    let has_returned = |node| !schedule.is_up(node, &then) && schedule.is_up(node, &now);
    let has_gone = |node| schedule.is_up(node, &then) && !schedule.is_up(node, &lately);

    // A node that is drained hands what it knows to any other one. That one keeps a tombstone, and does not hand it on.
    let is_later_drain = |it: &&Outage| it.kind == Kind::Drain && (finished..=again).contains(&it.from_ms);
    let drained = Vec::from_iter(outages.iter().filter(is_later_drain).map(|it| schedule.position(&it.node)));
    let could_inherit = |node: usize| schedule.plan.config_of(node).copies.hold;
    let is_heir_gone = drained.split_first().is_some_and(|(_, later)| {
        let down = nodes().filter(|node| !schedule.is_up(*node, &now));
        down.chain(later.iter().flatten().copied()).any(could_inherit)
    });
    nodes().any(has_returned) && (nodes().any(has_gone) || is_heir_gone)
}

#[cfg(test)]
mod tests;

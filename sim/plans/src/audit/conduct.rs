//! Judges what the nodes said and what clients saw, once the run is over. Needs no disks, so it works on real nodes too.

use std::collections::{BTreeMap, BTreeSet};

use bruit_wire::human::span;

use super::{
    Check, Violations, departures,
    schedule::{Period, Schedule, before},
};
use crate::{
    evidence::{NACK, Refusal, Takeover, Unanswered, Verdict},
    excuse::{Excuse, first_excuse},
    fault::{Fault, Kind},
    ledger::Outage,
    loss::depth,
    operations::Verb,
    plan::HOME_WAIT,
    report::clock,
};

/// How long a steady mesh may take to give a node its replicas.
const PROTECT_MS: u64 = 45_000;
/// How long it may take to make room on a disk.
const RECOVER_MS: u64 = 90_000;
/// How long a change takes to reach all nodes, and a node to start or stop.
const MOMENT_MS: u64 = 3000;
/// How long after a refusal or a stop a connection is closed.
const CLOSE_MS: u64 = 1500;

pub(super) fn judge(schedule: &Schedule<'_>, found: &mut Violations) {
    protection(schedule, found);
    refusals(schedule, found);
    takeovers(schedule, found);
    false_alarms(schedule, found);
    for queue in &schedule.plan.channels {
        answers(schedule, queue, found);
        if !schedule.may_have_resumed(queue) {
            repeats(schedule, queue, found);
        }
        found.judge(Check::Ids, schedule.ledger.messages(queue).count());
        if let Some(message) = schedule.ledger.displaced.get(queue).and_then(|all| all.first()) {
            let id = String::from_utf8_lossy(&message.id);
            let again = schedule.ledger.channels[queue].get(&message.id).map_or(0, |later| later.first);
            found.accuse(Check::Ids, again, None, || format!("two messages of {queue} have the id {id}"));
        }
    }
}

/// Saying that messages are at risk is not enough: the node has to mend it.
fn protection(schedule: &Schedule<'_>, found: &mut Violations) {
    let mut since: BTreeMap<usize, u64> = BTreeMap::new();
    found.judge(Check::Protected, schedule.evidence.protection.len());
    for &(at, node, is_protected) in &schedule.evidence.protection {
        if is_protected {
            since.remove(&node);
            continue;
        }
        if at - *since.entry(node).or_insert(at) < PROTECT_MS {
            continue;
        }
        let period = before(at, PROTECT_MS);
        let excuse = first_excuse! {
            !schedule.is_well(node, &period) => NodeUnwell,
            !schedule.has_candidates(node, &period) => NoCandidate,
            !schedule.is_steady(&period) => RecentFault,
        };
        found.accuse(Check::Protected, at, excuse, || {
            let name = schedule.name(node);
            format!("{name} has lacked copies for {}, although enough nodes are well", span(PROTECT_MS))
        });
    }
}

/// `bruit doctor` names only what has a cause.
fn false_alarms(schedule: &Schedule<'_>, found: &mut Violations) {
    let real_loss = first_excuse! { departures::has_lost(schedule) => DiskLost };
    for Verdict { at, node, failing, pending, .. } in &schedule.evidence.verdicts {
        let ever = 0..=at + MOMENT_MS;
        let lately = at.saturating_sub(PROTECT_MS)..=at + MOMENT_MS;
        let unrest = unrest(schedule, &lately);
        let loss = real_loss.or(departures::why_loss_is_reported(schedule, *ever.end()));
        // Once the mesh is whole again, hosts that have gone without a loss leave nothing unserved.
        let has_got_over =
            departures::has_any(schedule, *at) && loss.is_none() && schedule.is_whole(&(*at..=*ever.end()));
        // Replicas may have dropped what is replayed, and get it with the next comparison.
        let mut operations = schedule.ledger.operations.iter();
        let is_replaying = operations.any(|it| it.verb == Verb::Replay && lately.contains(&it.sent));
        let copying = first_excuse! {
            is_replaying => Replayed,
            schedule.has_busy_line(&(*at..=*at)) => BusyLine,
        };

        // Other conditions are about consumers and settings. A plan's own consumers may be slow or fail, and its nodes may differ.
        let causes = [
            (&["accounted"][..], loss),
            (&["served"], unrest.filter(|_| !has_got_over)),
            (&["records", "disks", "clocks"], first_excuse! { !schedule.is_calm(*ever.end()) => NotCalm }),
            (&["copies"], unrest.or(copying)),
            (&["nodes", "zones", "publishes"], unrest),
        ];
        for (conditions, cause) in causes {
            found.judge(Check::FalseAlarm, conditions.len());
            for condition in conditions {
                let (sentence, excuse) = match (failing.get(*condition), pending.get(*condition)) {
                    (Some(sentence), _) => (sentence, cause),
                    (None, Some(sentence)) => (sentence, cause.or(unrest)),
                    (None, None) => continue,
                };
                found.accuse(Check::FalseAlarm, *at, excuse, || {
                    format!("doctor at {} says without a cause: {sentence}", schedule.name(*node))
                });
            }
        }
    }
}

/// Why the mesh was not at rest throughout `period`.
fn unrest(schedule: &Schedule<'_>, period: &Period) -> Option<Excuse> {
    let nodes = || 0..schedule.plan.nodes.len();
    first_excuse! {
        !schedule.is_calm(*period.end()) => NotCalm,
        *period.start() == 0 || !schedule.is_steady(period) => RecentFault,
        !nodes().all(|node| schedule.is_well(node, period)) => NodeUnwell,
        nodes().any(|node| schedule.plan.disk_of(node).is_some()) => SmallDisk,
        !nodes().all(|node| schedule.has_candidates(node, period)) => NoCandidate,
    }
}

fn refusals(schedule: &Schedule<'_>, found: &mut Violations) {
    let plan = schedule.plan;
    let answered = acknowledged(schedule) + schedule.evidence.refusals.len();
    found.judge(Check::CalmRefusals, answered);
    found.judge(Check::Accepting, answered);

    for Refusal { node: name, topic, at, error } in &schedule.evidence.refusals {
        let Some(node) = schedule.position(name) else { continue };
        let wanted = plan.config_of(node).copies.others_synced();
        let homed = topic.as_deref().filter(|topic| plan.has_home(topic));
        let reason = |period: &Period| {
            first_excuse! {
                names_max_depth(error) && depth::may_refuse(plan, schedule.ledger, topic.as_deref()) => MaxDepth,
                names_quota(schedule, topic.as_deref(), error) => Quota,
                !schedule.is_well(node, period) => NodeUnwell,
                schedule.candidates(node, period).count() < wanted => NoCandidate,
                homed.is_some_and(|topic| may_lack_home(schedule, topic, period)) => NoHome,
            }
        };

        let around = at.saturating_sub(MOMENT_MS)..=at + MOMENT_MS;
        let mut may_store = (0..plan.nodes.len()).filter(|other| *other == node || homed.is_some());
        let excuse = reason(&around).or(first_excuse! {
            may_store.any(|node| plan.disk_of(node).is_some()) => SmallDisk,
            !schedule.is_calm(*around.end()) => NotCalm,
            schedule.has_busy_line(&(*at..=*at)) => BusyLine,
        });
        found.accuse(Check::CalmRefusals, *at, excuse, || format!("{name} refuses a publish: {error}"));

        let period = before(*at, RECOVER_MS);
        let piles_up = |queue: &String| {
            !plan.keeps_consuming(queue)
                || schedule.any(&period, |fault| fault.hits_consumers_of(queue) || fault.pauses(queue))
        };
        let excuse = reason(&period).or(first_excuse! {
            *at < RECOVER_MS || !schedule.is_steady(&period) => RecentFault,
            plan.channels.iter().any(piles_up) => ConsumersAway,
        });
        found.accuse(Check::Accepting, *at, excuse, || {
            format!("{name} refuses a publish after {} without faults: {error}", span(RECOVER_MS))
        });
    }
}

/// Whether a refusal says that a channel has as many messages as it may, or cannot say why.
fn names_max_depth(error: &str) -> bool {
    let words = Vec::from_iter(error.split([' ', ',', ':']));
    error == NACK
        || error.contains("max-depth")
        || words.windows(4).any(|words| matches!(words, ["channel", _, "is", "full" | "full."]))
}

/// Whether a refusal names a quota that the plan has for this topic.
fn names_quota(schedule: &Schedule<'_>, topic: Option<&str>, error: &str) -> bool {
    let mut quotas = schedule.plan.policies.iter().filter(|it| it.key == "quota");
    quotas.any(|it| {
        topic.is_none_or(|topic| it.matches_topic(topic))
            && (error == NACK || error.contains(&format!("quota {} is full", it.pattern)))
    })
}

/// Whether the home of a topic may have had no replica in `period`, or have been away without one that could follow it.
fn may_lack_home(schedule: &Schedule<'_>, topic: &str, period: &Period) -> bool {
    // The publish has waited before it was refused.
    let period = period.start().saturating_sub(HOME_WAIT.as_millis() as u64)..=*period.end();
    let is_copied = schedule.wanted_copies(topic) > 1;
    let is_on_its_own = |home: usize| {
        let replicas = if is_copied { schedule.candidates(home, &period).count() } else { 0 };
        let is_stuck = replicas == 0 && !schedule.is_well(home, &period);
        let copies = &schedule.plan.config_of(home).copies;
        is_stuck || (is_copied && copies.refuses_alone() && replicas < copies.others_synced())
    };
    schedule.has_two_away_unprepared(&period)
        || may_lack_majority(schedule, &period)
        || (0..schedule.plan.nodes.len()).any(is_on_its_own)
}

/// Whether half of the nodes that vote on homes may have been silent in `period`. One that has stopped in order has no vote.
fn may_lack_majority(schedule: &Schedule<'_>, period: &Period) -> bool {
    let plan = schedule.plan;
    let keepers = || (0..plan.nodes.len()).filter(|node| plan.config_of(*node).copies.hold);
    let is_silent = |node: &usize| {
        let hits = |it: &Fault| {
            let says_goodbye = matches!(it.kind, Kind::Replace | Kind::Restart | Kind::Drain | Kind::Add);
            it.nodes().contains(node) && !says_goodbye
        };
        !schedule.is_well(*node, period) && schedule.any(period, hits)
    };
    let (silent, well) =
        (keepers().filter(is_silent).count(), keepers().filter(|it| schedule.is_well(*it, period)).count());
    let votes = |node| plan.config_of(node).copies.when_alone != bruit_broker::WhenAlone::Accept;
    silent >= well.max(1) && (0..plan.nodes.len()).any(votes)
}

/// How many publishes got `OK`.
fn acknowledged(schedule: &Schedule<'_>) -> usize {
    schedule.ledger.acknowledged.values().map(Vec::len).sum()
}

/// A node takes an owner over again only if that owner, or a node that keeps copies, has come or gone since.
fn takeovers(schedule: &Schedule<'_>, found: &mut Violations) {
    found.judge(Check::CalmTakeovers, schedule.evidence.takeovers.len());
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
        let excuse = first_excuse! {
            has_cause => RecentFault,
            !schedule.is_calm(*at) => NotCalm,
        };
        found.accuse(Check::CalmTakeovers, *at, excuse, || {
            format!("{} takes over for {host} again, as at {}", schedule.name(*server), clock(previous))
        });
    }
}

/// A publish that is stored and not answered is published again, and comes twice.
fn answers(schedule: &Schedule<'_>, queue: &str, found: &mut Violations) {
    let ledger = schedule.ledger;
    found.judge(Check::CalmAnswers, ledger.publishes(queue).len());
    let mut once = BTreeSet::new();
    let twice =
        BTreeSet::from_iter(ledger.messages(queue).map(|it| it.body).filter(|body| !once.insert(*body)));
    for Unanswered { node, at, bodies } in &schedule.evidence.unanswered {
        if !bodies.iter().any(|body| twice.contains(body)) {
            continue;
        }
        // A refusal closes the connection, as in NSQ, and so stands for the publishes behind it. It is judged by itself.
        let mut refusals = schedule.evidence.refusals.iter();
        let is_refused = refusals.any(|it| it.node == *node && before(*at, CLOSE_MS).contains(&it.at));
        let excuse = first_excuse! {
            is_refused => Refused,
            !schedule.is_calm(*at) => NotCalm,
        };
        found.accuse(Check::CalmAnswers, *at, excuse, || {
            format!("{node} stores a publish and does not answer it")
        });
    }
}

fn repeats(schedule: &Schedule<'_>, queue: &str, found: &mut Violations) {
    let operations = schedule.ledger.operations.iter();
    let replays = Vec::from_iter(operations.filter(|it| it.verb == Verb::Replay && it.is_about(queue)));
    found.judge(
        Check::CalmRepeats,
        schedule.ledger.messages(queue).filter(|it| it.finished.is_some()).count(),
    );
    for message in schedule.ledger.messages(queue).filter(|it| it.repeated) {
        let Some((finished, _)) = message.finished else { continue };
        let mut deliveries = message.steps.iter().filter(|step| step.attempt.is_some());
        let Some(again) = deliveries.find(|step| step.at > finished + MOMENT_MS) else { continue };

        let excuse = first_excuse! {
            replays.iter().any(|it| it.ended() >= message.first && it.sent <= again.at) => Replayed,
            may_have_lost_fin(schedule, queue, finished) => FinInFlight,
            may_not_have_heard(schedule, finished, again.at) => WitnessDown,
            !schedule.is_calm(again.at) => NotCalm,
        };
        found.accuse(Check::CalmRepeats, again.at, excuse, || {
            let id = String::from_utf8_lossy(&message.id);
            format!("{queue} delivers {id} again, which was finished at {}", clock(finished))
        });
    }
}

/// Whether a FIN may have been on its way when a process stopped or an owner took its messages back, or found no node.
fn may_have_lost_fin(schedule: &Schedule<'_>, queue: &str, sent: u64) -> bool {
    let around = sent.saturating_sub(CLOSE_MS)..=sent + MOMENT_MS;
    let interrupts = |it: &Outage| {
        // What follows a drained node is a new one.
        let returns = it.kind != Kind::Drain && it.until_ms.is_some_and(|at| at.abs_diff(sent) <= MOMENT_MS);
        around.contains(&it.from_ms) || returns
    };
    schedule.ledger.outages.iter().any(interrupts)
        || schedule.running(&(sent..=sent)).next().is_none()
        || schedule
            .during(&around)
            .any(|(fault, lasts)| fault.hits_consumers_of(queue) && around.contains(lasts.start()))
}

/// Whether a node that was away when a message was `finished` is back by the time it comes `again`, and no node can tell it.
fn may_not_have_heard(schedule: &Schedule<'_>, finished: u64, again: u64) -> bool {
    let nodes = || 0..schedule.plan.nodes.len();
    let outages = || schedule.ledger.outages.iter();
    let was_up = |node| schedule.is_up(node, &(finished..=finished));
    let has_returned = |node| !was_up(node) && schedule.is_up(node, &(again..=again));

    // A node that is drained hands what it knows to any other that keeps copies, if there is one.
    let drains = || outages().filter(|it| it.kind == Kind::Drain && (finished..=again).contains(&it.from_ms));
    let had_no_heir = |drain: &Outage| {
        let left = drain.from_ms..=drain.from_ms;
        schedule.position(&drain.node).is_some_and(|node| schedule.candidates(node, &left).next().is_none())
    };
    let may_know =
        |node| was_up(node) || (schedule.plan.config_of(node).copies.hold && drains().next().is_some());
    let is_witness_down = |it: &Outage| {
        let is_over = it.until_ms.is_some_and(|until| until + MOMENT_MS < again);
        it.kind != Kind::Drain
            && (finished..=again).contains(&it.from_ms)
            && !is_over
            && schedule.position(&it.node).is_some_and(may_know)
    };
    nodes().any(has_returned) && (outages().any(is_witness_down) || drains().any(had_no_heir))
}

#[cfg(test)]
mod tests;

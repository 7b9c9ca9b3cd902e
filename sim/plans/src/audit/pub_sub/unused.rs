//! The checks `in_use` and `unused`: the policy deletes a channel only in a [lapse](lapses) that a majority has watched, and does
//! delete one that is abandoned.

use bruit_wire::human::span;

use super::LINGER_MS;
use crate::{
    audit::{
        Check, Schedule, Violations,
        schedule::{Period, before, overlap},
    },
    evidence::Deletion,
    excuse::first_excuse,
    fault::{Fault, Kind},
    loss::unused::{audited, is_always_used, lapses, planned_limit_ms},
    operations::{REJOIN_MS, Verb},
    plan::Protocol,
};

/// How long after the decision its event may be recorded. The deletion waits for nodes that do not respond.
const EVENT_MS: u64 = 5000;
/// The longest time by which nodes are late, because they look only now and then.
const LATE_MAX_MS: u64 = 15_000;
/// How long a consumer may stay after its last sign, and the deletion take.
const SLACK_MS: u64 = 6000;
/// For how long the channels may exist before the plan begins, and its consumers with it.
const SETUP_MS: i64 = 120_000;

pub(super) fn judge(schedule: &Schedule<'_>, found: &mut Violations) {
    for deletion in &schedule.evidence.deletions {
        found.judge(Check::InUse, 1);
        let times = true_times(schedule, deletion);
        let objections: Option<Vec<_>> = times.iter().map(|at| objection(schedule, deletion, *at)).collect();
        if let Some((why, at)) = objections.iter().flatten().zip(times).next() {
            let Deletion { queue, host, .. } = deletion;
            found.accuse(Check::InUse, at, None, || {
                format!("{host} deletes {queue} as unused, although {why}")
            });
        }
    }
    for queue in audited(schedule.plan) {
        judge_abandoned(schedule, queue, found);
    }
}

/// When the host's clock has shown the time of an event. One that has jumped back shows some times twice.
fn true_times(schedule: &Schedule<'_>, deletion: &Deletion) -> Vec<u64> {
    // It may be from the setup, even if a clock that was set back shows that time again.
    if (-SETUP_MS..0).contains(&deletion.stamped) {
        return Vec::new();
    }

    let node = schedule.position(&deletion.host);
    let is_its = |it: &Fault| it.kind == Kind::Clock && node.is_some_and(|node| it.nodes().contains(&node));
    let jumps = Vec::from_iter(schedule.during(&(0..=u64::MAX)).filter(|(it, _)| is_its(it)));
    let error = |at: u64| -> i64 {
        let in_force = jumps.iter().filter(|(_, lasts)| lasts.contains(&at));
        in_force.map(|(it, _)| it.by.as_millis() as i64 * if it.is_backwards { -1 } else { 1 }).sum()
    };

    let changes = jumps.iter().flat_map(|(_, lasts)| [*lasts.start(), lasts.end() + 1]).chain([0]);
    let times = changes.filter_map(|since| {
        u64::try_from(deletion.stamped - error(since)).ok().filter(|at| error(*at) == error(since))
    });
    times.filter(|at| *at <= schedule.ledger.settled).collect()
}

/// What is wrong with a deletion whose event was recorded `at` some time.
fn objection(
    schedule: &Schedule<'_>,
    Deletion { queue, host, .. }: &Deletion,
    at: u64,
) -> Option<&'static str> {
    let Schedule { plan, ledger, .. } = schedule;
    let Some(limit) = planned_limit_ms(plan, queue) else { return Some("it has no such policy") };
    let node = schedule.position(host)?;

    // A node that stands still, or waits for its disk, records the event that much later.
    let lately = before(at, EVENT_MS);
    let holds_up = |it: &Fault| {
        matches!(
            it.kind,
            Kind::Stall | Kind::HangDisk | Kind::SlowDisk | Kind::Delay | Kind::Throttle | Kind::SlowCpu
        ) && it.nodes().contains(&node)
    };
    let began = schedule.during(&lately).filter(|(it, _)| holds_up(it)).map(|(_, lasts)| *lasts.start());
    let decided = began.fold(at, u64::min).saturating_sub(EVENT_MS)..=at;

    let mut starts = ledger.outages.iter().filter_map(|it| it.until_ms);
    let was_dark = |until: u64| (0..plan.nodes.len()).all(|node| !schedule.is_up(node, &(until..=until)));
    if !lapses(plan, ledger, queue, at).iter().any(|lapse| overlap(lapse, &decided)) {
        Some("it was paused or had a consumer")
    } else if starts.any(|started| started <= at && at - started < limit / 2 && was_dark(started)) {
        Some("the whole mesh has just restarted")
    } else if is_in_minority(schedule, node, &decided) {
        Some("it reaches no majority")
    } else {
        None
    }
}

/// Whether a partition has kept a node from half of those that keep copies throughout `period`. Any fault before it may have changed
/// which nodes count.
fn is_in_minority(schedule: &Schedule<'_>, node: usize, period: &Period) -> bool {
    let plan = schedule.plan;
    let keepers = Vec::from_iter((0..plan.nodes.len()).filter(|it| plan.config_of(*it).copies.hold));
    let faults =
        schedule.during(&(0..=u64::MAX)).filter(|(it, _)| !it.nodes().is_empty() && it.kind != Kind::Clock);
    let first = faults.min_by_key(|(_, lasts)| *lasts.start());
    first.is_some_and(|(fault, lasts)| {
        fault.kind == Kind::Partition
            && lasts.contains(period.start())
            && lasts.contains(period.end())
            && !keepers.iter().any(|it| plan.adds(*it))
            && 2 * keepers.iter().filter(|it| fault.separates(node, **it)).count() >= keepers.len()
    })
}

fn judge_abandoned(schedule: &Schedule<'_>, queue: &str, found: &mut Violations) {
    let Schedule { plan, ledger, evidence, .. } = schedule;
    let Some(limit) = planned_limit_ms(plan, queue).filter(|_| !is_always_used(plan, ledger, queue)) else {
        return;
    };
    let consumers = plan.consumers.iter().filter(|it| it.queue == queue);
    let unseen = consumers.map(|it| {
        let lingers = if it.protocol == Protocol::Nsq { 0 } else { LINGER_MS };
        lingers + it.takes.as_millis() as u64 * it.ready
    });
    let patience = limit + (limit / 2).min(LATE_MAX_MS) + SLACK_MS + unseen.max().unwrap_or(0);
    let signs = || ledger.uses.signs.get(queue).into_iter().flat_map(|it| it.values()).flatten();

    for &at in evidence.listed.get(queue).into_iter().flatten() {
        found.judge(Check::Unused, 1);
        let idle = before(at, patience);
        let may_be_used = at < patience
            || signs().any(|sign| idle.contains(sign))
            || schedule.has_request(queue, &idle, |verb| verb == Verb::Create)
            || schedule
                .any(&idle, |it| it.pauses(queue) || (it.hits_consumers_of(queue) && !it.kind.stops()));
        if may_be_used {
            continue;
        }

        let lately = before(at, patience + REJOIN_MS);
        let keepers = || (0..plan.nodes.len()).filter(|it| plan.config_of(*it).copies.hold);
        let excuse = first_excuse! {
            !schedule.is_steady(&lately) => RecentFault,
            schedule.any(&before(at, LATE_MAX_MS), |it| it.kind == Kind::Clock) => WrongClock,
            2 * keepers().filter(|node| schedule.is_up(*node, &lately)).count() <= keepers().count() => NodeUnwell,
        };
        found.accuse(Check::Unused, at, excuse, || {
            format!("{queue} still exists after {} without a consumer", span(patience))
        });
    }
}

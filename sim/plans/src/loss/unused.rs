//! When the policy `unused` may delete a channel, by what its consumers have seen.
//!
//! ```text
//! signs of use   | |  | |                        | | |
//!                       ├── the limit ──┤━━━━━━━━┥
//!                                        a lapse
//! ```
//!
//! A sign does not count if its node was hidden from the mesh: a host that has vanished keeps no channel.
//! What the mesh says that it has deleted excuses nothing.

use std::{collections::BTreeSet, ops::RangeInclusive};

use bruit_policy::{Policies, UNUSED, plain_key, span};

use crate::{
    fault::{Fault, Kind, Queue},
    ledger::Ledger,
    operations::REJOIN_MS,
    plan::{Mode, Plan, Protocol, topic_of},
};

/// How long the news of a consumer may take to leave its node.
const NEWS_MS: u64 = 1000;
/// The distance between the signs that stand for a pause.
const PAUSE_STEP_MS: usize = 500;

/// The channels whose deletion an audit judges. It has to know all that clients do.
pub fn audited(plan: &Plan) -> Vec<&String> {
    let is_judged = plan.is_audited && plan.mode == Mode::Simulation;
    plan.channels.iter().filter(|queue| is_judged && planned_limit_ms(plan, queue).is_some()).collect()
}

pub(crate) fn planned_limit_ms(plan: &Plan, queue: &str) -> Option<u64> {
    // Most plans have no such policy, and matching them all takes time.
    plan.policies.iter().find(|it| plain_key(&it.key) == UNUSED)?;
    let (topic, channel) = queue.split_once('/')?;
    Some(Policies::new(plan.policies.iter().cloned()).unused(topic, channel)?.as_millis() as u64)
}

/// The times up to `now` in which a `topic/channel` may have been deleted. One that is not over ends with `u64::MAX`.
pub(crate) fn lapses(plan: &Plan, ledger: &Ledger, queue: &str, now: u64) -> Vec<RangeInclusive<u64>> {
    let set_later = ledger.policies_of(queue).filter(|it| plain_key(&it.policy.key) == UNUSED);
    let limit = set_later.filter_map(|it| span(&it.policy.value)).chain(planned_limit_ms(plan, queue)).min();
    let Some(limit) = limit.filter(|_| !is_always_used(plan, ledger, queue)) else { return Vec::new() };

    let head_start = ledger.began.zip(ledger.prepared).map_or(0, |(began, set)| began.saturating_sub(set));
    let mut due = limit.saturating_sub(head_start);
    let mut lapses = Vec::new();
    for sign in signs(plan, ledger, queue) {
        lapses.extend((due <= sign).then_some(due..=sign));
        due = sign + limit;
    }
    lapses.extend((due <= now).then_some(due..=u64::MAX));
    lapses
}

/// Whether nodes push to a channel, or it is paused from the start and nothing ends that.
pub(crate) fn is_always_used(plan: &Plan, ledger: &Ledger, queue: &str) -> bool {
    let is_paused = [queue, topic_of(queue)].into_iter().any(|name| {
        let pause = format!("/pause?{}", Queue::named(name).query());
        plan.setup.iter().any(|target| target.ends_with(&pause))
    });
    let mut steps = ledger.faults.values().flat_map(|(fault, _)| fault.steps());
    let may_resume = steps.any(|it| matches!(it.kind, Kind::Pause | Kind::Delete) && it.is_about(queue));
    (is_paused && !may_resume && plan.mode == Mode::Simulation)
        || plan.consumers.iter().any(|it| it.queue == queue && it.protocol == Protocol::Push)
}

/// The moments at which the mesh can have known that a channel had a consumer, or was paused.
fn signs(plan: &Plan, ledger: &Ledger, queue: &str) -> BTreeSet<u64> {
    let hidden = Vec::from_iter((0..plan.nodes.len()).map(|node| hidden(plan, ledger, queue, node)));
    let mut signs = BTreeSet::new();
    for (node, times) in ledger.uses.signs.get(queue).into_iter().flatten() {
        signs.extend(times.iter().filter(|at| !hidden[*node].iter().any(|it| it.contains(at))));
    }

    let pauses =
        Vec::from_iter(ledger.evidence.iter().flat_map(|it| &it.pauses).filter(|it| it.queue == queue));
    for pause in
        pauses.iter().filter(|pause| !hidden.iter().flatten().any(|it| it.contains(pause.lasts.start())))
    {
        // The end of another pause ends this one too.
        let end = pauses.iter().map(|it| *it.lasts.end()).filter(|end| pause.lasts.contains(end)).min();
        signs.extend((*pause.lasts.start()..=end.unwrap_or(0)).step_by(PAUSE_STEP_MS));
    }
    signs
}

/// When the rest of the mesh may not have heard of the consumers at a node, or those have got their signs late.
fn hidden(plan: &Plan, ledger: &Ledger, queue: &str, node: usize) -> Vec<RangeInclusive<u64>> {
    let periods = ledger.faults.values().filter_map(|(fault, end)| {
        let began = fault.at.as_millis() as u64;
        let is_hit = fault.nodes().contains(&node);
        let until = match fault.kind {
            Kind::Partition | Kind::Delay if fault.hits_consumers_of(queue) => end + NEWS_MS,
            Kind::Partition if may_be_outvoted(plan, ledger, node, &(began..=*end)) => end + REJOIN_MS,
            Kind::Stall | Kind::Delay | Kind::Throttle | Kind::SlowCpu if is_hit => end + REJOIN_MS,
            kind if kind.stops() && is_hit => began + NEWS_MS,
            _ => return None,
        };
        Some(began.saturating_sub(NEWS_MS)..=until)
    });
    periods.collect()
}

/// Whether the nodes that partitions keep from `node` during `period` may be most of those that keep copies.
fn may_be_outvoted(plan: &Plan, ledger: &Ledger, node: usize, period: &RangeInclusive<u64>) -> bool {
    let so_far = || ledger.faults.values().filter(|(it, _)| it.at.as_millis() as u64 <= *period.end());
    let is_apart = |other: &usize| {
        so_far().any(|(it, end)| {
            it.kind == Kind::Partition
                && end >= period.start()
                && (it.separates(node, *other) || it.separates(*other, node))
        })
    };
    // The other side may never have known such a node, or have stopped counting it.
    let is_counted = |other: &&usize| {
        let removes = |it: &Fault| (it.kind.stops() || it.kind == Kind::Stall) && it.nodes().contains(other);
        !plan.adds(**other) && !so_far().any(|(it, _)| removes(it))
    };
    let keepers = (0..plan.nodes.len()).filter(|other| plan.config_of(*other).copies.hold);
    let (apart, near): (Vec<usize>, Vec<usize>) = keepers.partition(is_apart);
    apart.len() > near.iter().filter(is_counted).count()
}

//! What `set` and `declare` promise besides losing nothing: the checks `filter_repeats` and `policies`.

use std::collections::BTreeSet;

use bruit_policy::{Policy, plain_key};

use super::{Check, Schedule, Violations};
use crate::{
    excuse::first_excuse,
    operations::{Operation, Verb},
    report::clock,
};

/// How long a FIN may take to reach the message's owner.
const TRANSIT_MS: u64 = 100;
/// The defaults of which no value is stricter than another, so that no node holds one back.
const NEVER_KEPT: [&str; 2] = ["default:backoff", "default:lease"];

pub(super) fn judge(schedule: &Schedule<'_>, found: &mut Violations) {
    agreement(schedule, found);
    for queue in &schedule.plan.channels {
        repeats(schedule, queue, found);
        mixture(schedule, queue, found);
    }
}

/// In a whole mesh, changing a filter brings back nothing that was finished. No wrong clock excuses that.
fn repeats(schedule: &Schedule<'_>, queue: &str, found: &mut Violations) {
    let is_of_filter = |it: &&Operation| it.policies.iter().any(|policy| plain_key(&policy.key) == "only");
    let transit_ms = TRANSIT_MS + 2 * schedule.plan.farthest().as_millis() as u64;
    let lease_ms = schedule.shortest_lease_ms(queue);

    for change in schedule.ledger.operations.iter().filter(|it| it.is_about(queue)).filter(is_of_filter) {
        for message in schedule.ledger.messages(queue) {
            // A FIN that comes after the lease does not count.
            let is_in_time = |at: &u64| at + transit_ms < change.sent.min(message.first + lease_ms / 2);
            let Some(finished) = message.finished.map(|(at, _)| at).filter(is_in_time) else { continue };
            found.judge(Check::FilterRepeats, 1);

            let mut deliveries = message.steps.iter().filter(|step| step.attempt.is_some());
            let Some(again) = deliveries.find(|step| step.at >= change.sent) else { continue };
            let (period, at_fin) = (message.first..=again.at, message.first + 1..=finished + transit_ms);
            let excuse = first_excuse! {
                schedule.has_request(queue, &period, |verb| matches!(verb, Verb::Replay | Verb::Redrive)) => Replayed,
                schedule.has_request(queue, &period, |verb| verb == Verb::Delete) => Removed,
                !schedule.is_whole(&period) => RecentFault,
                schedule.any(&at_fin, |fault| fault.hits_consumers_of(queue)) => FinInFlight,
                schedule.may_be_disconnected(queue, finished) => FinInFlight,
            };
            found.accuse(Check::FilterRepeats, again.at, excuse, || {
                let id = String::from_utf8_lossy(&message.id);
                format!(
                    "{queue} delivers {id} again, which was finished before its filter changed at {}",
                    clock(change.sent)
                )
            });
        }
    }
}

/// In the end all nodes have the same policies.
fn agreement(schedule: &Schedule<'_>, found: &mut Violations) {
    let listed = &schedule.evidence.policies;
    for (one, policies) in listed {
        found.judge(Check::Policies, 1);
        for (other, theirs) in listed {
            if let Some(Policy { pattern, key, value }) = policies.iter().find(|it| !theirs.contains(it)) {
                found.accuse(Check::Policies, schedule.ledger.settled, None, || {
                    format!("{one} has the policy {pattern}: {key}={value}, and {other} does not")
                });
            }
        }
    }
}

/// Of declarations that name the same defaults, one decides them all.
fn mixture(schedule: &Schedule<'_>, queue: &str, found: &mut Violations) {
    let values = |policies: &[Policy]| {
        NEVER_KEPT.map(|key| {
            policies.iter().find(|it| it.pattern == queue && it.key == key).map(|it| it.value.clone())
        })
    };
    let declarations = schedule.ledger.operations.iter().map(|it| &it.policies);
    let declared = BTreeSet::from_iter(declarations.chain([&schedule.plan.policies]).map(|it| values(it)));
    if declared.iter().any(|[backoff, lease]| backoff.is_some() != lease.is_some()) {
        return;
    }
    for (node, policies) in &schedule.evidence.policies {
        let present = values(policies);
        if let [Some(backoff), Some(lease)] = &present
            && !declared.contains(&present)
        {
            found.accuse(Check::Policies, schedule.ledger.settled, None, || {
                format!("at {node}, {queue} has backoff={backoff} and lease={lease}, which nobody has declared together")
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scene::Scene;

    const BILLING: &str = "orders/billing";

    #[test]
    fn a_change_of_the_filter_repeats_nothing_in_a_whole_mesh() {
        let fails = |fault: &str, finished: u64| {
            let mut scene = Scene::audited(&format!("faults = ['60s set {BILLING} with only=', {fault}]"));
            scene.now = finished;
            scene.deliver(BILLING, "a");
            scene.finish(BILLING, "a");
            scene.now = 60_010;
            scene.deliver(BILLING, "a");
            scene.failures(judge) == [Check::FilterRepeats]
        };
        assert!(
            fails("", 59_000) && fails("'0s clock n2 by 1500ms'", 59_000) && fails("'1s kill n1'", 59_000)
        );
        assert!(!fails("", 59_990) && !fails("'50s partition n2'", 59_000));
    }

    #[test]
    fn all_nodes_end_with_the_defaults_of_one_declaration() {
        let declare = |value| format!("'1s declare {BILLING} with backoff={value} and lease={value}'");
        let fails = |nodes: [[&str; 2]; 2]| {
            let mut scene = Scene::audited(&format!("faults = [{}, {}]", declare("1s"), declare("2s")));
            let policy = |(key, value): (&str, &str)| Policy {
                pattern: BILLING.into(),
                key: key.into(),
                value: value.into(),
            };
            for (node, values) in ["n1", "n2"].into_iter().zip(nodes) {
                scene
                    .evidence()
                    .policies
                    .insert(node.into(), NEVER_KEPT.into_iter().zip(values).map(policy).collect());
            }
            scene.failures(judge) == [Check::Policies]
        };
        assert!(!fails([["1s", "1s"]; 2]) && !fails([["2s", "2s"]; 2]));
        assert!(fails([["1s", "2s"]; 2]) && fails([["1s", "1s"], ["2s", "2s"]]));
    }
}

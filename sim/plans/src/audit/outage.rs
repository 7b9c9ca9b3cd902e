//! Checks that an application which is down costs its messages no attempt, by what the nodes have sent to it.
//!
//! A node cannot know of an outage at its first failure, nor tell the last one from a bad message. So a push is judged if another
//! message had failed at the same node before it, and the application stayed down for a while after it. Its message has to come
//! again, with the same number of attempts.

use std::collections::{BTreeMap, BTreeSet};

use super::{Check, Schedule, Violations};
use crate::{
    evidence::Pushed,
    excuse::Excuse,
    fault::{Fault, Kind, Target},
    ledger::Id,
};

/// How long a node may wait for a success before it judges a failure, and some time for the answer's way.
const DOUBT_MS: u64 = 4_000;
/// For how long after a fault a message may be with two nodes, each of which counts its attempts.
const AFTERMATH_MS: u64 = 15_000;

/// A push that has to use no attempt.
#[derive(Debug, PartialEq, Eq)]
struct Case {
    /// Its position among the channel's pushes.
    index: usize,
    /// When the other message had failed.
    since: u64,
}

pub(super) fn judge(schedule: &Schedule<'_>, violations: &mut Violations) {
    for (queue, pushes) in &schedule.evidence.pushes {
        let cases = cases(pushes);
        violations.judge(Check::Outage, cases.len());
        for Case { index, since } in cases {
            let Pushed { at, node, id, attempts, .. } = pushes[index];
            let next = pushes[index + 1..].iter().find(|next| next.id == id);
            if next.is_some_and(|next| next.attempts <= attempts)
                || is_taken_over(schedule, queue, &pushes[index])
            {
                continue;
            }

            let period = since.saturating_sub(AFTERMATH_MS)..=next.map_or(u64::MAX, |next| next.at);
            // A lease that is lost with its node or its link uses an attempt, and so does a request that is held up.
            let disturbs = |fault: &Fault| {
                matches!(fault.target, Target::Consumers(_))
                    && !matches!(fault.kind, Kind::Kill | Kind::Restart)
            };
            let may_expire = || schedule.plan.policies_of(queue).iter().any(|policy| policy.key == "expire");
            let excuse = if !schedule.is_steady(&period) || schedule.any(&period, disturbs) {
                Some(Excuse::RecentFault)
            } else if schedule.any(&period, |fault| fault.kind.is_of_queues()) {
                Some(Excuse::Removed)
            } else {
                (next.is_none() && may_expire()).then_some(Excuse::NotFollowed)
            };
            violations.accuse(Check::Outage, at, excuse, || {
                let then = next.map_or("never came again".to_owned(), |it| format!("came again as attempt {}", it.attempts));
                let (id, node) = (String::from_utf8_lossy(&id), schedule.name(node));
                format!("{node} pushed {id} of {queue} as attempt {attempts} amid an outage of the application, and it {then}")
            });
        }
    }
}

/// Whether a consumer of another protocol has got the message next, at the same attempt.
fn is_taken_over(schedule: &Schedule<'_>, queue: &str, push: &Pushed) -> bool {
    let steps = schedule.ledger.message(queue, &push.id).into_iter().flat_map(|message| &message.steps);
    steps
        .filter(|step| step.at > push.at)
        .find_map(|step| step.attempt)
        .is_some_and(|attempt| attempt <= push.attempts)
}

fn cases(pushes: &[Pushed]) -> Vec<Case> {
    let (mut cases, mut suspects, mut index) = (Vec::new(), BTreeSet::<Id>::new(), 0);
    for run in pushes.chunk_by(|one, next| one.has_succeeded.is_none() && next.has_succeeded.is_none()) {
        let recovers = pushes.get(index + run.len()).map_or(u64::MAX, |next| next.at);
        let mut failed = BTreeMap::<usize, Vec<&Pushed>>::new();
        // A message that has also failed before this outage may be known to be bad.
        let unsuspected =
            (index..).zip(run).filter(|(_, it)| it.has_succeeded.is_none() && !suspects.contains(&it.id));
        for (index, push) in unsuspected {
            let earlier = failed.entry(push.node).or_default();
            let other = earlier.iter().rfind(|other| other.id != push.id);
            cases.extend(
                other.filter(|_| push.at + DOUBT_MS < recovers).map(|other| Case { index, since: other.at }),
            );
            earlier.push(push);
        }
        suspects.extend(run.iter().filter(|push| push.has_succeeded != Some(true)).map(|push| push.id));
        index += run.len();
    }
    cases
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scene::Scene;

    #[test]
    fn another_consumer_settles_a_push_only_if_it_gets_the_same_attempt_next() {
        let is_settled = |at, attempt| {
            let mut scene = Scene::audited("");
            scene.now = at;
            let (id, _) = scene.deliver("orders/billing", "a");
            scene.ledger.channel("orders/billing").get_mut(&id).unwrap().steps[0].attempt = Some(attempt);
            let push = Pushed { at: 1000, node: 0, id, attempts: 1, has_succeeded: None };
            is_taken_over(
                &Schedule::new(&scene.plan, &scene.ledger, BTreeSet::new()).unwrap(),
                "orders/billing",
                &push,
            )
        };
        assert!(is_settled(2000, 1) && !is_settled(2000, 2) && !is_settled(1000, 1));
    }

    #[test]
    fn only_the_middle_of_an_outage_is_judged_and_each_node_has_to_see_it() {
        let pushes = [
            (0, 0, b'a', Some(false)),
            (1, 0, b'b', None),
            (2, 0, b'b', None),
            (3, 1, b'c', None),
            (4, 0, b'a', None),
            (5, 0, b'c', None),
            (18, 0, b'b', None),
            (20, 0, b'b', Some(true)),
        ];
        let pushes = pushes.map(|(second, node, id, has_succeeded)| Pushed {
            at: second * 1000,
            node,
            id: [id; 16],
            attempts: 1,
            has_succeeded,
        });
        assert_eq!(cases(&pushes), [Case { index: 5, since: 2000 }]);
    }
}

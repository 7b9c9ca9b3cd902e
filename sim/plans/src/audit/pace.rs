//! The checks `rate`, `concurrency` and `priority`: how fast a channel delivers, and what first, as its consumers see it.

use bruit_policy::Policies;

use super::{
    Check, Schedule, Violations,
    schedule::{Period, before, overlap},
};
use crate::{
    excuse::{Excuse, first_excuse},
    fault::{Fault, Kind},
    ledger::{Delivered, Step},
    operations::{Operation, REJOIN_MS, Verb},
    plan::topic_of,
};

/// A rate holds over this time, with a second's worth on top.
const WINDOW_MS: u64 = 10_000;
/// How long news of an urgent message may take, and a message that was on its way.
const NEWS_MS: u64 = 1_500;

pub(super) fn judge(schedule: &Schedule<'_>, queue: &str, found: &mut Violations) {
    let (topic, channel) = queue.split_once('/').unwrap_or_default();
    let throttle = Policies::new(schedule.plan.policies.iter().cloned()).throttle(topic, channel);
    if let Some(rate) = throttle.and_then(|it| it.rate) {
        judge_rate(schedule, queue, rate.within(WINDOW_MS + 1000) as usize, found);
    }
    if let Some(most) = throttle.and_then(|it| it.concurrency) {
        judge_concurrency(schedule, queue, most as usize, found);
    }
    judge_priority(schedule, queue, found);
}

/// Whether a fault may have split the mesh, or held deliveries up on their way, in a period or shortly before.
fn is_disturbed(schedule: &Schedule<'_>, period: &Period) -> bool {
    let lately = period.start().saturating_sub(REJOIN_MS)..=*period.end();
    schedule.any(&lately, |fault| {
        matches!(
            fault.kind,
            Kind::Partition
                | Kind::Stall
                | Kind::HangDisk
                | Kind::Delay
                | Kind::Throttle
                | Kind::SlowCpu
                | Kind::Clone
        )
    })
}

fn judge_rate(schedule: &Schedule<'_>, queue: &str, most: usize, found: &mut Violations) {
    let steps = schedule.ledger.messages(queue).flat_map(|message| &message.steps);
    let mut times = Vec::from_iter(steps.filter(|step| step.attempt.is_some()).map(|step| step.at));
    times.sort_unstable();
    found.judge(Check::Rate, times.len());
    for (first, last) in
        times.iter().zip(times.iter().skip(most)).filter(|(first, last)| **last - **first < WINDOW_MS)
    {
        let excuse = first_excuse! {
            is_disturbed(schedule, &(*first..=*last)) => Split,
            // Only what was held up at the beginning can have been sent before it.
            schedule.has_busy_line(&(*first..=*first)) => BusyLine,
        };
        found.accuse(Check::Rate, *last, excuse, || {
            format!("{queue} has delivered more than {most} messages in 10 s")
        });
    }
}

/// From a delivery until its consumer has finished it.
fn job(message: &Delivered) -> impl Iterator<Item = (u64, u64)> {
    let is_job = |pair: &&[Step]| {
        pair[0].attempt.is_some() && pair[1].attempt.is_none() && pair[0].party.client == pair[1].party.client
    };
    message.steps.windows(2).filter(is_job).map(|pair| (pair[0].at, pair[1].at))
}

fn judge_concurrency(schedule: &Schedule<'_>, queue: &str, most: usize, found: &mut Violations) {
    let mut jobs = Vec::from_iter(schedule.ledger.messages(queue).flat_map(job));
    jobs.sort_unstable();
    found.judge(Check::Concurrency, jobs.len());

    let mut running: Vec<(u64, u64)> = Vec::new();
    for (began, ended) in jobs {
        running.retain(|(_, other)| *other > began);
        running.push((began, ended));
        if running.len() > most {
            let period = running[0].0..=began;
            let loses_leases = |fault: &Fault| {
                fault.kind == Kind::FailDisk
                    || (fault.kind.stops() && !matches!(fault.kind, Kind::Restart | Kind::Drain))
            };
            // A job goes on although its message is gone, and its place is free.
            let removes = |it: &Operation| {
                matches!(it.verb, Verb::Empty | Verb::Delete)
                    && it.is_about(queue)
                    && overlap(&(it.sent..=it.ended()), &period)
            };
            let excuse = first_excuse! {
                schedule.ledger.operations.iter().any(removes) => Removed,
                is_disturbed(schedule, &period) => Split,
                schedule.any(&before(began, began - period.start() + REJOIN_MS), loses_leases) => NotCalm,
                schedule.has_two_away(&period) => TwoAway,
            };
            found.accuse(Check::Concurrency, began, excuse, || {
                format!("consumers of {queue} work on {} messages at once", running.len())
            });
        }
    }
}

fn judge_priority(schedule: &Schedule<'_>, queue: &str, found: &mut Violations) {
    let policy = schedule.plan.policies_of(queue).into_iter().find(|it| it.key == "priority");
    let Some((policy, attempts)) = policy.zip(schedule.ledger.attempts.get(topic_of(queue))) else { return };
    // A body that was sent twice may be two messages.
    let ranked = schedule.ledger.messages(queue).filter(|it| attempts.of(it.body).count() == 1).filter_map(
        |message| {
            let attempt = attempts.of(message.body).next()?;
            Some((attempts.rank(attempt, &policy.pattern)?, attempts.answered(attempt)?, message))
        },
    );
    let ranked = Vec::from_iter(ranked);
    found.judge(Check::Priority, ranked.len());

    for (rank, _, message) in &ranked {
        let waits = |(higher, answered, other): &&(i64, u64, &Delivered)| {
            // One that a consumer never saw may have been in flight to it.
            let is_first_attempt = other.steps.first().is_some_and(|step| step.attempt == Some(1));
            higher > rank
                && answered + NEWS_MS < message.first
                && message.first + NEWS_MS < other.first
                && is_first_attempt
        };
        let Some((_, _, other)) = ranked.iter().find(waits) else { continue };
        let lately = before(message.first, REJOIN_MS);
        let is_hit = schedule.any(&lately, |fault| !fault.kind.is_of_queues() && fault.kind != Kind::Backup);
        let is_short = (0..schedule.plan.nodes.len()).any(|node| !schedule.is_up(node, &lately));
        let is_given_later =
            schedule.ledger.operations.iter().any(|it| it.is_about(queue) && it.over() >= *lately.start());
        let excuse = (is_hit || is_short || is_given_later).then_some(Excuse::RecentFault);
        found.accuse(Check::Priority, message.first, excuse, || {
            let [low, high] = [message, other].map(|it| String::from_utf8_lossy(&it.id));
            format!("{queue} delivers {low} while {high} waits, which has a higher priority")
        });
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::scene::Scene;

    const BILLING: &str = "orders/billing";

    fn failed(scene: &Scene) -> Vec<Check> {
        let mut found = Violations::default();
        judge(&Schedule::new(&scene.plan, &scene.ledger, BTreeSet::new()).unwrap(), BILLING, &mut found);
        found.checks()
    }

    /// Deliver messages at these times after 1:00, and finish each a second later.
    fn delivering(policy: &str, fault: &str, times: impl Iterator<Item = u64>) -> Vec<Check> {
        let mut scene = Scene::audited(&format!("policies.'{BILLING}'.{policy}\nfaults = [{fault}]"));
        for time in times {
            scene.now = 60_000 + time;
            scene.deliver(BILLING, &time.to_string());
            scene.now += 1000;
            scene.finish(BILLING, &time.to_string());
        }
        failed(&scene)
    }

    #[test]
    fn a_rate_holds_through_a_kill_and_not_through_a_partition() {
        let with = |fault, count| delivering("rate = '2/s'", fault, (0..count).map(|number| 400 * number));
        assert_eq!([with("", 22), with("'55s partition n1 for 3s'", 23)], [[], []]);
        assert_eq!(
            [with("", 23), with("'55s kill n1 for 3s'", 23), with("'5s partition n1 for 3s'", 23)],
            [[Check::Rate]; 3]
        );
    }

    #[test]
    fn a_concurrency_holds_through_a_restart_and_not_through_a_kill() {
        let with = |fault, third| delivering("concurrency = 2", fault, [0, 500, third].into_iter());
        assert_eq!([with("", 1000), with("'55s kill n1 for 3s'", 999)], [[], []]);
        assert_eq!([with("", 999), with("'55s restart n1 for 3s'", 999)], [[Check::Concurrency]; 2]);
    }

    #[test]
    fn only_a_removal_during_a_job_frees_its_place() {
        let with = |verb, queue, at| {
            let mut scene = Scene::audited(&format!("policies.'{BILLING}'.concurrency = 1"));
            scene.now = at;
            scene.operate(verb, queue);
            for (now, body) in [(60_000, "a"), (62_000, "b")] {
                scene.now = now;
                scene.deliver(BILLING, body);
                scene.now += 5000;
                scene.finish(BILLING, body);
            }
            failed(&scene).is_empty()
        };
        assert!(with(Verb::Empty, BILLING, 61_000) && with(Verb::Delete, BILLING, 61_000));
        assert!(!with(Verb::Empty, BILLING, 40_000) && !with(Verb::Empty, "orders/mail", 61_000));
        assert!(!with(Verb::Replay, BILLING, 61_000));
    }

    #[test]
    fn a_message_passes_a_higher_priority_only_for_a_moment_or_amid_faults() {
        let with = |fault: &str, published| {
            let mut scene =
                Scene::audited(&format!("policies.'{BILLING}'.priority = 'by body'\nfaults = [{fault}]"));
            for (now, body) in [(1000, "1"), (published, "2")] {
                scene.now = now;
                scene.publish(body);
            }
            for (now, body) in [(60_000, "1"), (65_000, "2")] {
                scene.now = now;
                scene.deliver(BILLING, body);
            }
            failed(&scene)
        };
        assert_eq!([with("", 59_000), with("'55s restart n1 for 3s'", 2000)], [[], []]);
        assert_eq!([with("", 58_000), with("'5s restart n1 for 3s'", 2000)], [[Check::Priority]; 2]);
    }
}

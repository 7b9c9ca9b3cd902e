//! Holds a calm mesh to its leases and to what it has said of acks, through restarts and drains.

use bruit_policy::Policies;
use bruit_wire::human::span;

use super::{
    Check, Violations,
    schedule::{Period, Schedule},
};
use crate::{
    evidence::WorkerAnswer,
    excuse::{Excuse, first_excuse},
    ledger::{Delivered, Step},
    operations::Verb,
    plan::{AMQP_LEASE_MS, Consumer, Protocol},
    report::clock,
};

/// How much earlier a lease may have begun than its consumer has got the message, and how long a delivery may be on its way.
const TRANSIT_MS: u64 = 1000;

pub(super) fn judge(schedule: &Schedule<'_>, queue: &str, found: &mut Violations) {
    // No client is told which of two values its lease has got.
    if schedule.plan.changes_of(queue, "lease").next().is_some() {
        return;
    }
    let consumers = Vec::from_iter(schedule.plan.consumers.iter().filter(|it| it.queue == queue));
    for message in schedule.ledger.messages(queue) {
        let deliveries = Vec::from_iter(message.steps.iter().filter(|step| step.attempt.is_some()));
        for (place, delivery) in deliveries.iter().enumerate() {
            // The ledger does not know when a consumer has given a message back.
            let consumer = consumers
                .iter()
                .find(|it| is_one_of(it, &delivery.party.client) && it.fails + it.poison == 0);
            let Some(consumer) = consumer else { continue };
            found.judge(Check::CalmLeases, 1);
            if let Some(again) = deliveries.get(place + 1) {
                hidden(schedule, consumer, message, (delivery, again.at), found);
            }
        }
    }

    for answer in schedule.evidence.answers.iter().filter(|it| it.queue == queue) {
        let message = schedule.ledger.message(queue, &answer.id);
        if let Some((message, consumer)) =
            message.zip(consumers.iter().find(|it| is_one_of(it, &answer.consumer)))
        {
            found.judge(Check::CalmLeases, 1);
            found.judge(Check::CalmAcks, 1);
            answered(schedule, consumer, message, answer, found);
        }
    }
}

/// Whether a client belongs to a group of consumers. Each has a number behind the group's name, except an application.
pub(super) fn is_one_of(group: &Consumer, client: &str) -> bool {
    client == group.name || client.rsplit_once(' ').is_some_and(|(name, _)| name == group.name)
}

/// A message does not come `again` before its lease has ended.
fn hidden(
    schedule: &Schedule<'_>,
    consumer: &Consumer,
    message: &Delivered,
    (delivery, again): (&Step, u64),
    found: &mut Violations,
) {
    let lease_ms = lease_ms(schedule, consumer);
    if again + TRANSIT_MS >= delivery.at + lease_ms {
        return;
    }

    let (period, node) = (delivery.at..=again, delivery.party.position(schedule.plan));
    // A push that has failed has no lease any more.
    let mut pushes = schedule.evidence.pushes.get(&consumer.queue).into_iter().flatten();
    if pushes.any(|it| {
        schedule.ledger.aliases.first(&consumer.queue, &it.id) == message.id
            && it.node == node
            && period.contains(&it.at)
            && it.has_succeeded != Some(true)
    }) {
        return;
    }

    // NSQ and AMQP have no receipts, and a node that stops cuts off the pushes that take too long.
    let ends_with_node = match consumer.protocol {
        Protocol::Nsq | Protocol::Amqp => true,
        Protocol::Push => u128::from(lease_ms) > schedule.plan.config_of(node).stop_timeout.as_millis(),
        Protocol::Http | Protocol::Sqs => false,
    };
    let has_connection = matches!(consumer.protocol, Protocol::Nsq | Protocol::Push | Protocol::Amqp);
    let excuse = excuse(schedule, &consumer.queue, &period).or(first_excuse! {
        is_of_two_channels(schedule, &consumer.queue, message, &period) => Removed,
        is_left_unread(schedule, consumer, &period) => ConsumersAway,
        ends_with_node && !schedule.is_well(node, &period) => NodeUnwell,
        has_connection && schedule.any(&period, |fault| fault.hits_consumers_of(&consumer.queue)) => ConsumersAway,
    });
    found.accuse(Check::CalmLeases, again, excuse, || {
        let (id, lease) = (String::from_utf8_lossy(&message.id), span(lease_ms));
        format!(
            "{} delivers {id} again, which was leased for {lease} at {}",
            consumer.queue,
            clock(delivery.at)
        )
    });
}

/// Whether a message was published and first delivered while its channel was being deleted. A new channel of that name may be owed it
/// too, and knows nothing of the lease.
fn is_of_two_channels(schedule: &Schedule<'_>, queue: &str, message: &Delivered, period: &Period) -> bool {
    let mut deletions =
        schedule.ledger.operations.iter().filter(|it| it.verb == Verb::Delete && it.is_about(queue));
    deletions.any(|it| it.sent <= message.published && *period.start() <= it.ended())
}

/// Whether a consumer may have been replaced without reading a message. Emptying a channel frees its RDY while it is still at its
/// last job, so it is sent one more, which comes back when that job ends.
fn is_left_unread(schedule: &Schedule<'_>, consumer: &Consumer, period: &Period) -> bool {
    let job_ms = consumer.takes.as_millis() as u64;
    let mut emptyings = schedule
        .ledger
        .operations
        .iter()
        .filter(|it| it.verb == Verb::Empty && it.channel.is_some() && it.is_about(&consumer.queue));
    consumer.replaced_after.is_some()
        && emptyings.any(|it| it.sent <= *period.start() && *period.end() <= it.ended() + job_ms + TRANSIT_MS)
}

/// A receipt works while its lease holds, and a message does not come again after its ack has succeeded.
fn answered(
    schedule: &Schedule<'_>,
    consumer: &Consumer,
    message: &Delivered,
    answer: &WorkerAnswer,
    found: &mut Violations,
) {
    let (queue, id) = (&consumer.queue, String::from_utf8_lossy(&message.id));
    let is_in_time = answer.told + TRANSIT_MS < answer.received + lease_ms(schedule, consumer);
    // An earlier try may have counted, although its worker has not heard so.
    if !answer.is_done && is_in_time && !answer.is_repeated {
        let period = answer.received..=answer.told;
        let removals =
            schedule.ledger.operations.iter().filter(|it| matches!(it.verb, Verb::Empty | Verb::Delete));
        let is_removed = removals
            .filter(|it| it.is_about(queue))
            .any(|it| it.sent <= answer.told && it.ended() + TRANSIT_MS >= answer.received);
        let excuse = excuse(schedule, queue, &period).or(first_excuse! { is_removed => Removed });
        found.accuse(Check::CalmLeases, answer.told, excuse, || {
            format!("{queue} refuses the receipt for {id}, which was leased at {}", clock(answer.received))
        });
    }

    // SQS says success to any delete that comes too late.
    let is_promised = answer.is_ack && answer.is_done && (is_in_time || consumer.protocol != Protocol::Sqs);
    let again =
        message.steps.iter().find(|step| step.attempt.is_some() && step.at > answer.told + TRANSIT_MS);
    if let Some(again) = again.filter(|_| is_promised) {
        found.accuse(
            Check::CalmAcks,
            again.at,
            excuse(schedule, queue, &(answer.received..=again.at)),
            || {
                format!(
                    "{queue} delivers {id} again, although its ack has succeeded at {}",
                    clock(answer.told)
                )
            },
        );
    }
}

fn lease_ms(schedule: &Schedule<'_>, consumer: &Consumer) -> u64 {
    let usual = match consumer.protocol {
        Protocol::Amqp => AMQP_LEASE_MS,
        _ => schedule.plan.config.limits.msg_timeout.as_millis() as u64,
    };
    let (topic, channel) = consumer.queue.split_once('/').unwrap_or_default();
    let policies = &schedule.plan.policies;
    if matches!(consumer.protocol, Protocol::Nsq | Protocol::Sqs)
        || policies.iter().all(|it| it.key != "lease")
    {
        return usual;
    }
    Policies::new(policies.iter().cloned()).lease(topic, channel).map_or(usual, u64::from)
}

/// Why a message may come again in `period`, whoever has it.
fn excuse(schedule: &Schedule<'_>, queue: &str, period: &Period) -> Option<Excuse> {
    let mut replays =
        schedule.ledger.operations.iter().filter(|it| it.verb == Verb::Replay && it.is_about(queue));
    first_excuse! {
        !schedule.is_calm(*period.end()) => NotCalm,
        replays.any(|it| it.sent <= *period.end() && it.ended() + TRANSIT_MS >= *period.start()) => Replayed,
        schedule.has_two_away(period) => TwoAway,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::{evidence::Pushed, scene::Scene};

    const BILLING: &str = "orders/billing";

    /// The checks that fail if a message is delivered at 10 s and `again`, after an ack that `is_done` at 12 s, if there is one.
    fn judged(protocol: &str, faults: &str, is_done: Option<bool>, again: Option<u64>) -> Vec<Check> {
        let consumer = format!("consumers.worker = {{ channel = '{BILLING}', protocol = '{protocol}' }}");
        let mut scene = Scene::audited(&format!("{consumer}\nfaults = [{faults}]"));
        scene.act_as("worker 1");
        for at in [10_000].into_iter().chain(again) {
            scene.now = at;
            scene.deliver(BILLING, "a");
        }
        let id = scene.ledger.messages(BILLING).next().unwrap().id;
        scene.evidence().answers.extend(is_done.map(|is_done| WorkerAnswer {
            consumer: "worker 1".to_owned(),
            queue: BILLING.to_owned(),
            id,
            received: 10_000,
            told: 12_000,
            is_ack: true,
            is_done,
            is_repeated: false,
        }));

        let mut found = Violations::default();
        judge(&Schedule::new(&scene.plan, &scene.ledger, BTreeSet::new()).unwrap(), BILLING, &mut found);
        found.checks()
    }

    #[test]
    fn a_lease_ends_early_only_with_an_nsq_consumers_node_or_with_two_nodes() {
        let early = |protocol, faults| judged(protocol, faults, None, Some(20_000));
        assert_eq!(early("http", "'12s restart n1 for 1s'"), [Check::CalmLeases]);
        assert_eq!(early("nsq", "'12s restart n2 for 1s'"), [Check::CalmLeases]);
        assert_eq!(early("nsq", "'12s restart n1 for 1s'"), []);
        assert_eq!(early("http", "'12s kill n1 for 1s'"), []);
        assert_eq!(early("http", "'12s restart n1 for 1s', '14s restart n2 for 1s'"), []);
        assert_eq!(early("http", "'11s restart n1 for 1s', '19s restart n2 for 1s'"), [Check::CalmLeases]);
        assert_eq!(judged("http", "", None, Some(70_000)), []);
    }

    #[test]
    fn a_push_comes_again_early_only_after_it_has_failed() {
        for (has_succeeded, expected) in [(None, vec![]), (Some(true), vec![Check::CalmLeases])] {
            let mut scene =
                Scene::audited(&format!("consumers.worker = {{ channel = '{BILLING}', protocol = 'push' }}"));
            scene.act_as("worker");
            let [(id, _), _] = [10_000, 11_000].map(|at| {
                scene.now = at;
                scene.deliver(BILLING, "a")
            });
            let pushed = Pushed { at: 10_000, node: 0, id, attempts: 1, has_succeeded };
            scene.evidence().pushes.insert(BILLING.to_owned(), vec![pushed]);

            let mut found = Violations::default();
            judge(&Schedule::new(&scene.plan, &scene.ledger, BTreeSet::new()).unwrap(), BILLING, &mut found);
            assert_eq!(found.checks(), expected);
        }
    }

    #[test]
    fn only_a_message_from_the_time_of_a_deletion_may_come_again_in_the_next_channel() {
        let checks = |verb, (sent, answered), published| {
            let mut scene =
                Scene::audited(&format!("consumers.worker = {{ channel = '{BILLING}', protocol = 'http' }}"));
            scene.now = sent;
            scene.operate(verb, BILLING);
            scene.ledger.operations[0].answered = Some(answered);
            scene.act_as("worker 1");
            for at in [10_020, 10_080] {
                scene.now = at;
                let (id, _) = scene.deliver(BILLING, "a");
                scene.ledger.channel(BILLING).get_mut(&id).unwrap().published = published;
            }
            let mut found = Violations::default();
            judge(&Schedule::new(&scene.plan, &scene.ledger, BTreeSet::new()).unwrap(), BILLING, &mut found);
            found.checks()
        };
        assert_eq!(checks(Verb::Delete, (10_000, 10_050), 10_000), []);
        assert_eq!(checks(Verb::Delete, (10_000, 10_050), 9_000), [Check::CalmLeases]);
        assert_eq!(checks(Verb::Delete, (9_000, 9_050), 10_000), [Check::CalmLeases]);
        assert_eq!(checks(Verb::Empty, (10_000, 10_050), 10_000), [Check::CalmLeases]);
    }

    #[test]
    fn a_consumer_that_is_replaced_leaves_a_message_only_in_the_job_during_an_emptying() {
        let passes = |more, emptied| {
            let consumer =
                format!("consumers.worker = {{ channel = '{BILLING}', takes = '4s', ready = 1{more} }}");
            let mut scene = Scene::audited(&consumer);
            scene.now = emptied;
            scene.operate(Verb::Empty, BILLING);
            scene.act_as("worker 1");
            for at in [10_000, 12_000] {
                scene.now = at;
                scene.deliver(BILLING, "a");
            }
            let mut found = Violations::default();
            judge(&Schedule::new(&scene.plan, &scene.ledger, BTreeSet::new()).unwrap(), BILLING, &mut found);
            found.checks().is_empty()
        };
        assert_eq!([5_000, 9_000, 11_000].map(|at| passes(", replaced_after = 1", at)), [false, true, false]);
        assert!(!passes("", 9_000));
    }

    #[test]
    fn an_ack_counts_while_its_lease_holds_and_is_for_good() {
        let restart = "'11s restart n1 for 1s'";
        assert_eq!(judged("http", restart, Some(false), None), [Check::CalmLeases]);
        assert_eq!(judged("http", restart, Some(true), None), []);
        assert_eq!(judged("http", restart, Some(true), Some(90_000)), [Check::CalmAcks]);
        assert_eq!(judged("http", "'11s kill n1 for 1s'", Some(true), Some(90_000)), []);
    }
}

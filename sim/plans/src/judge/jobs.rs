//! Puts together the messages of a channel that stand for the same job. Pure.
//!
//! A publish that is retried may be stored twice, under two ids. Equal bodies alone do not show that, since they may be
//! published on purpose. It takes the same key too, or a producer of the plan that has meant to send the body once.
//! That bar is for failing a run. To say what a check has seen, a body that was retried until its only `OK` will do.

use std::collections::{BTreeMap, BTreeSet};

use super::Run;
use crate::{
    conduct::OUTSIDER,
    ledger::{Delivered, Id, Ledger, Step, fingerprint},
    plan::{Plan, topic_of},
};

/// The messages of one job, in the order of their first deliveries.
pub(super) type Job<'a> = Vec<&'a Delivered>;

/// What tells jobs with equal bodies apart.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Identity<'a> {
    Body,
    Key(&'a str),
    Id(Id),
}

/// The jobs that a channel has delivered, the earliest first.
pub(super) fn of<'a>(run: &Run<'a>, queue: &str) -> Vec<Job<'a>> {
    group(run, queue, &BTreeSet::new())
}

/// The same, but messages without a key are also one job if their body was sent several times and got one `OK`.
pub(super) fn with_retries<'a>(run: &Run<'a>, queue: &str) -> Vec<Job<'a>> {
    let mut oks = BTreeMap::<u64, usize>::new();
    for body in run.ledger.publishes(queue).iter().flat_map(|it| &it.bodies) {
        *oks.entry(*body).or_default() += 1;
    }
    let attempts = run.ledger.attempts.get(topic_of(queue));
    oks.retain(|body, oks| *oks == 1 && attempts.is_some_and(|all| all.of(*body).count() > 1));
    group(run, queue, &oks.into_keys().collect())
}

fn group<'a>(run: &Run<'a>, queue: &str, retried: &BTreeSet<u64>) -> Vec<Job<'a>> {
    let meant = times_meant(run.plan, run.ledger, queue);
    // What the program publishes again after an `OK` is no retry. A job may send itself on, with its headers.
    let is_reused = |key: &String| {
        run.ledger
            .outside
            .publishes
            .get(&(topic_of(queue).to_owned(), key.clone()))
            .is_some_and(|it| it.oks > 1)
    };
    let mut jobs = BTreeMap::<_, Job<'a>>::new();
    for message in run.ledger.channels.get(queue).into_iter().flat_map(BTreeMap::values) {
        let identity = match &message.key {
            _ if meant.get(&message.body) == Some(&1) => Identity::Body,
            Some(key) if !is_reused(key) => Identity::Key(key),
            None if retried.contains(&message.body) => Identity::Body,
            _ => Identity::Id(message.id),
        };
        jobs.entry((message.body, identity)).or_default().push(message);
    }
    let mut jobs = Vec::from_iter(jobs.into_values());
    for job in &mut jobs {
        job.sort_by_key(|message| message.place());
    }
    jobs.sort_by_key(|job| job[0].place());
    jobs
}

/// How often the plan's producers have meant to send each body. Lines of a file that others send too are left out.
pub fn times_meant(plan: &Plan, ledger: &Ledger, queue: &str) -> BTreeMap<u64, usize> {
    let mut meant = BTreeMap::new();
    for producer in plan.producers.iter().filter(|it| it.topic == topic_of(queue)) {
        let sent = ledger.produced.get(&producer.name).copied().unwrap_or(0);
        for (line, body) in producer.bodies.iter().enumerate().take(sent) {
            *meant.entry(fingerprint(body.as_bytes())).or_default() +=
                (sent - line).div_ceil(producer.bodies.len());
        }
    }
    for publish in ledger.publishes(queue) {
        match plan.producers.iter().find(|it| it.name == publish.party.client) {
            Some(it) if it.bodies.is_empty() => meant.extend(publish.bodies.iter().map(|body| (*body, 1))),
            Some(_) => {}
            None => {
                for body in &publish.bodies {
                    meant.remove(body);
                }
            }
        }
    }
    meant
}

/// The deliveries of a message to the user's program.
pub(super) fn deliveries(message: &Delivered) -> impl Iterator<Item = &Step> {
    message.steps.iter().filter(|step| step.attempt.is_some() && step.party.client == OUTSIDER)
}

/// The program's FINs and acks for it.
pub(super) fn finishes(message: &Delivered) -> impl Iterator<Item = &Step> {
    message.steps.iter().filter(|step| step.attempt.is_none() && step.party.client == OUTSIDER)
}

/// Whether the program has got a message again that it had finished.
pub(super) fn came_back(message: &Delivered) -> bool {
    finishes(message).next().is_some_and(|first| deliveries(message).any(|it| it.place > first.place))
}

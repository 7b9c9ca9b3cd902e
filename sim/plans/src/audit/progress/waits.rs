//! From when each delivery of a channel was possible, by what clients saw. Where that leaves a doubt, the later time counts.

use std::collections::BTreeMap;

use crate::{
    attempts::Attempt,
    audit::{
        backoff::push_backoffs,
        schedule::{HEAL_MS, Period, Schedule, overlap},
    },
    evidence::IDLE_MS,
    excuse::Excuse,
    fault::Kind,
    ledger::{Delivered, Id, Publish, STEPS_MAX, Step},
    loss::Terms,
    operations::{Operation, Verb},
    plan::topic_of,
};

/// A time of day in a publish is rounded up to a whole second.
const ROUNDING_MS: u64 = 1000;

/// A message could have been delivered `since` some time, and was not `until` another.
#[derive(Clone, Copy)]
pub(super) struct Wait {
    pub(super) id: Id,
    pub(super) since: u64,
    pub(super) until: u64,
    /// The node that has answered its publish, if there was only one.
    pub(super) asked: Option<usize>,
}

pub(super) struct Waits {
    /// Those that are long enough to be judged.
    long: Vec<Wait>,
    /// Those that lie within no other. So both their beginnings and their ends ascend.
    longest: Vec<Wait>,
    /// From each delivery until its message was out of flight at the latest, in order.
    flights: Vec<Period>,
    lease_ms: u64,
    /// A lease, and the longest backoff after it.
    pub(super) retry_ms: u64,
}

/// The messages that have one key.
#[derive(Default)]
struct Line {
    last_finished: u64,
    /// Those that were delivered and not finished, each with the time by which it is due again or given up.
    open: BTreeMap<Id, u64>,
}

/// What decides when the messages of a channel are due.
struct Channel<'a> {
    schedule: &'a Schedule<'a>,
    queue: &'a str,
    /// By body and time of sending: the publishes that got `OK`.
    publishes: BTreeMap<Attempt, &'a Publish>,
    terms: Terms<'a>,
    /// A lease, and the longest backoff after it.
    retry_ms: u64,
    /// By message and attempt: how long a push waits that has found its application down.
    push_backoffs: BTreeMap<(Id, u16), u64>,
}

impl Waits {
    pub(super) fn of(schedule: &Schedule<'_>, queue: &str) -> Self {
        let (topic, name) = queue.split_once('/').unwrap_or_default();
        let timeout_ms = schedule.plan.config.limits.msg_timeout.as_millis() as u64;
        let leases = schedule.plan.stages(queue, "lease").filter_map(|it| it.lease(topic, name));
        let lease_ms = leases.map(u64::from).fold(timeout_ms, u64::max);
        let backoffs = schedule.plan.stages(queue, "backoff").filter_map(|it| it.backoff(topic, name));
        let backoff_ms = backoffs.map(|backoff| backoff.longest).max().unwrap_or(0);
        let channel = Channel::new(schedule, queue, lease_ms + backoff_ms);
        let ordering = schedule.ordering(queue);

        let messages = schedule.ledger.messages(queue);
        let mut steps =
            Vec::from_iter(messages.flat_map(|it| (0..it.steps.len()).map(move |index| (it, index))));
        steps.sort_by_key(|(message, index)| {
            (message.steps[*index].place, message.steps[*index].attempt.is_none())
        });

        let mut waits = Vec::new();
        let mut flights = Vec::new();
        let mut lines = BTreeMap::<Option<u64>, Line>::new();
        for (message, index) in steps {
            let step = &message.steps[index];
            let key =
                ordering.as_ref().and_then(|ordering| schedule.order_key(queue, message.body, ordering));
            if step.attempt.is_some() {
                // Of two answers in a row, the first may be that to an earlier delivery, which ends nothing.
                let answers = message.steps[index + 1..].iter().take_while(|it| it.attempt.is_none());
                let next = answers.last().or(message.steps.get(index + 1)).map_or(u64::MAX, |next| next.at);
                flights.push(step.at..=next.min(step.at + lease_ms));
                let since = channel.due(message, index).map(|due| due.max(free_since(&lines, key)));
                waits.extend(since.map(|since| Wait {
                    id: message.id,
                    since,
                    until: step.at,
                    asked: channel.asked(message),
                }));
            }
            if ordering.is_some() {
                // The ledger does not know what has followed a message's last step, if it had that many.
                let due_again =
                    if index + 1 == STEPS_MAX { u64::MAX } else { channel.due_again(message.id, step) };
                lines.entry(key).or_default().record(message.id, step, due_again);
            }
        }

        waits.sort_by_key(|wait| wait.since);
        let long =
            waits.iter().copied().filter(|wait| wait.until.saturating_sub(wait.since) > IDLE_MS).collect();
        waits.dedup_by(|later, earlier| later.until <= earlier.until);
        Self { long, longest: waits, flights, lease_ms, retry_ms: channel.retry_ms }
    }

    /// When the last wait has ended.
    pub(super) fn end(&self) -> u64 {
        self.longest.last().map_or(0, |wait| wait.until)
    }

    pub(super) fn throughout(&self, window: &Period) -> Option<&Wait> {
        let begun = &self.longest[..self.longest.partition_point(|wait| wait.since <= *window.start())];
        begun.last().filter(|wait| wait.until > *window.end())
    }

    pub(super) fn all_throughout(&self, window: &Period) -> impl Iterator<Item = &Wait> + use<'_> {
        let (from, until) = (*window.start(), *window.end());
        self.long.iter().take_while(move |wait| wait.since <= from).filter(move |wait| wait.until > until)
    }

    /// The deliveries up to a time, the latest first.
    fn flights_by(&self, time: u64) -> impl Iterator<Item = &Period> {
        self.flights[..self.flights.partition_point(|flight| *flight.start() <= time)].iter().rev()
    }

    pub(super) fn last_delivery(&self, by: u64) -> Option<u64> {
        self.flights_by(by).next().map(|flight| *flight.start())
    }

    /// How many messages may have been in flight at some time of `window`.
    pub(super) fn in_flight(&self, window: &Period) -> u64 {
        let recent =
            self.flights_by(*window.end()).take_while(|it| it.start() + self.lease_ms >= *window.start());
        recent.filter(|flight| overlap(flight, window)).count() as u64
    }
}

/// Since when no other message has held a key. A key that is not known may be any.
fn free_since(lines: &BTreeMap<Option<u64>, Line>, key: Option<u64>) -> u64 {
    let latest = match key {
        Some(_) => [key, None].iter().filter_map(|key| lines.get(key)).map(Line::free_since).max(),
        None => lines.values().map(Line::free_since).max(),
    };
    latest.unwrap_or(0)
}

impl Line {
    fn record(&mut self, id: Id, step: &Step, due_again: u64) {
        if step.attempt.is_some() {
            self.open.insert(id, due_again);
        } else {
            self.open.remove(&id);
            self.last_finished = self.last_finished.max(step.at);
        }
    }

    fn free_since(&self) -> u64 {
        self.open.values().copied().fold(self.last_finished, u64::max)
    }
}

impl<'a> Channel<'a> {
    fn new(schedule: &'a Schedule<'a>, queue: &'a str, retry_ms: u64) -> Self {
        let mut publishes = BTreeMap::new();
        for publish in schedule.ledger.publishes(queue) {
            publishes
                .extend(publish.bodies.iter().map(|&body| (Attempt { body, sent: publish.sent }, publish)));
        }
        let terms = Terms::of(schedule.plan, schedule.ledger, queue, schedule.ledger.settled);
        Self { schedule, queue, publishes, terms, retry_ms, push_backoffs: push_backoffs(schedule, queue) }
    }

    fn asked(&self, message: &Delivered) -> Option<usize> {
        let mut attempts = self.schedule.ledger.attempts.get(topic_of(self.queue))?.of(message.body);
        let only = attempts.next().filter(|_| attempts.next().is_none())?;
        self.schedule.position(&self.publishes.get(&only)?.party.node)
    }

    /// When a message was due that was first `delivered` at some time. `None` if the channel got it without being owed it.
    fn first_due(&self, attempt: Attempt, delivered: u64) -> Option<u64> {
        let is_extra =
            matches!(self.terms.excuse(attempt, attempt.sent), Some(Excuse::BeforeRoute | Excuse::Filtered));
        let publish = self.publishes.get(&attempt).filter(|_| !is_extra)?;
        if publish.defer == 0 {
            return Some(publish.answered);
        }
        let scheduled = publish.answered + publish.defer + ROUNDING_MS;
        Some(self.promoted(publish, delivered).map_or(scheduled, |at| at.min(scheduled)))
    }

    /// When a promotion was answered that has found a message in the channel, and that nothing can have undone.
    fn promoted(&self, publish: &Publish, delivered: u64) -> Option<u64> {
        let Self { schedule, queue, .. } = *self;
        let promotes =
            |it: &&Operation| it.verb == Verb::Promote && it.is_about(queue) && it.sent > publish.answered;
        let answered = schedule.ledger.operations.iter().filter(promotes).find_map(|it| it.answered)?;

        let life = publish.sent..=delivered;
        let is_undisturbed = schedule.is_whole(&life)
            && schedule.plan.begins_with(queue)
            && !schedule.any(&life, |fault| fault.pauses(queue))
            && !schedule
                .has_request(queue, &(0..=delivered), |verb| matches!(verb, Verb::Replay | Verb::Delete));
        is_undisturbed.then_some(answered)
    }

    /// When the delivery at an `index` of a message's steps was due. `None` if it follows a FIN, or a delivery that nobody saw.
    fn due(&self, message: &Delivered, index: usize) -> Option<u64> {
        let ledger = self.schedule.ledger;
        let step = &message.steps[index];
        let due = match message.steps[..index].last() {
            Some(before) if before.attempt?.checked_add(1) == step.attempt => {
                self.due_again(message.id, before)
            }
            None if step.attempt == Some(1) => {
                // Any publish of its body may have made this message.
                let attempts = ledger.attempts.get(topic_of(self.queue))?;
                let last = attempts.of(message.body).rfind(|attempt| attempt.sent <= step.at)?;
                let held_up = attempts.of(message.body).filter(|attempt| attempt.sent < last.sent);
                let held_up =
                    held_up.filter_map(|attempt| self.stall_end(attempt.sent)).filter(|end| *end <= step.at);
                let defer = self.publishes.get(&last)?.defer;
                held_up.map(|end| end + defer + ROUNDING_MS).fold(self.first_due(last, step.at)?, u64::max)
            }
            _ => return None,
        };

        // A request may have given it to the channel, or taken away what was ahead of it.
        let requests = ledger.operations.iter().filter(|it| it.is_about(self.queue) && it.sent <= step.at);
        Some(requests.map(|request| request.refused.unwrap_or(request.ended())).fold(due, u64::max))
    }

    /// When a node that stood still at some time went on. Only then did it read what was sent to it, and begin the delay.
    fn stall_end(&self, at: u64) -> Option<u64> {
        let moment = at..=at;
        let stalls = self.schedule.during(&moment).filter(|(fault, _)| fault.kind == Kind::Stall);
        stalls.map(|(_, lasts)| *lasts.end()).max()
    }

    /// When a message is due again whose `delivery` was not finished. With each failover or partition, its time may begin anew.
    fn due_again(&self, id: Id, delivery: &Step) -> u64 {
        let backoff_ms = delivery.attempt.and_then(|attempt| self.push_backoffs.get(&(id, attempt)));
        let (delivered, retry_ms) = (delivery.at, self.retry_ms.max(backoff_ms.copied().unwrap_or(0)));
        let mut due = delivered + retry_ms;
        for (fault, lasts) in self.schedule.during(&(0..=u64::MAX)) {
            let healed = lasts.end().saturating_add(HEAL_MS);
            if fault.kind == Kind::Partition && overlap(&(*lasts.start()..=healed), &(delivered..=due)) {
                due = due.max(healed.saturating_add(retry_ms));
            }
        }
        for outage in &self.schedule.ledger.outages {
            for change in [outage.failover_ms, outage.until_ms].into_iter().flatten() {
                if (delivered..=due).contains(&change) {
                    due = due.max(change + retry_ms);
                }
            }
        }
        due
    }
}

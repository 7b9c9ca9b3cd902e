//! The check `order`: a message is not delivered before the channel is done with the earlier ones of its key.
//!
//! One message is earlier than another if its `OK` came before the other was first sent, or if one connection or buffer has had both
//! acknowledged in that order. Clients do not see a channel give a message up, so it counts as not done with only if a
//! consumer gets it or finishes it afterwards. One that never comes is a matter for `lost`.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bruit_policy::{Policies, bounds::Then};

use super::{lapse, may_be_on_absent_disk};
use crate::{
    attempts::{Attempt, Attempts, Ordering},
    audit::{Check, Schedule, Violations},
    excuse::{Excuse, first_excuse},
    ledger::{Delivered, Publish},
    loss::{Terms, depth},
    operations::{Operation, Verb},
    plan::{SQS_CHANNEL, is_fifo, topic_of},
    report::clock,
};

/// The hash of the key that the messages of one line share.
type Line = u64;

/// What one channel has delivered of a body. A publish that was tried again may have become several messages.
struct Arrival<'a> {
    line: Line,
    first_sent: u64,
    /// The message that was delivered first, and all of them.
    earliest: &'a Delivered,
    messages: Vec<&'a Delivered>,
}

/// A message that was delivered while an earlier one was not done with.
struct Overtaking<'a> {
    schedule: &'a Schedule<'a>,
    queue: &'a str,
    attempts: &'a Attempts,
    /// The earlier message, and the first of its publishes that got `OK`.
    earlier: &'a Arrival<'a>,
    publish: &'a Publish,
    /// When the later one was first delivered.
    at: u64,
    /// When a consumer next got or finished the earlier one.
    seen_again: u64,
}

pub(in crate::audit) fn judge(schedule: &Schedule<'_>, queue: &str, found: &mut Violations) {
    let Some(attempts) = schedule.ledger.attempts.get(topic_of(queue)) else { return };
    let spans_nodes =
        |it: &Ordering| matches!(it, Ordering::Group) || schedule.plan.promises_home(topic_of(queue));
    let Some(ordering) = schedule.ordering(queue).filter(spans_nodes) else { return };
    let arrivals = arrivals(schedule, queue, attempts, &ordering);
    let followers = Followers::new(&arrivals);
    let in_buffers = followers_in_buffers(schedule, &arrivals);

    // Going backwards, this is the first to arrive of those that follow on the same connection.
    let mut on_connection = BTreeMap::new();
    for (body, publish) in first_acknowledgements(schedule, queue).into_iter().rev() {
        let Some(earlier) = arrivals.get(&body) else { continue };
        found.judge(Check::Order, 1);

        let next = on_connection.entry((Arc::as_ptr(&publish.party), earlier.line)).or_insert(None);
        let later = first_to_arrive(*next, followers.sent_after(earlier.line, publish.answered));
        let later = first_to_arrive(later, in_buffers.get(&body).copied());
        // An attempt before this one may have given the message an earlier place.
        if earlier.first_sent == publish.sent {
            *next = first_to_arrive(*next, Some(earlier.earliest));
        }

        let Some(later) = later else { continue };
        let Some(seen_again) = earlier.seen_unfinished_after(later.first) else { continue };
        if is_fifo(topic_of(queue)) && earlier.is_ahead_in_batch_of(later) {
            found.excuse(Check::Order, Excuse::SameReceive);
            continue;
        }
        let case = Overtaking { schedule, queue, attempts, earlier, publish, at: later.first, seen_again };
        found.accuse(Check::Order, later.first, case.excuse(), || {
            let [later, earlier] = [later, earlier.earliest].map(|it| String::from_utf8_lossy(&it.id));
            let (node, acknowledged) = (&publish.party.node, clock(publish.answered));
            format!(
                "{queue} delivers {later} before it is done with {earlier}, an earlier message with the same key that \
                 {node} has acknowledged at {acknowledged}"
            )
        });
    }
}

/// What a channel has delivered of the messages that have a place in its order, by body.
fn arrivals<'a>(
    schedule: &Schedule<'a>,
    queue: &str,
    attempts: &Attempts,
    ordering: &Ordering,
) -> BTreeMap<u64, Arrival<'a>> {
    let mut arrivals = BTreeMap::new();
    for message in schedule.ledger.messages(queue) {
        let Some(first) = attempts.of(message.body).next() else { continue };
        let Some(line) = attempts.line(first, ordering) else { continue };
        let new = Arrival { line, first_sent: first.sent, earliest: message, messages: Vec::new() };
        let arrival = arrivals.entry(message.body).or_insert(new);
        arrival.messages.push(message);
        if message.place() < arrival.earliest.place() {
            arrival.earliest = message;
        }
    }
    arrivals
}

/// Each body with the first publish of it that got `OK`, in the order of those answers.
fn first_acknowledgements<'a>(schedule: &Schedule<'a>, queue: &str) -> Vec<(u64, &'a Publish)> {
    let mut known = BTreeSet::new();
    let publishes = schedule.ledger.publishes(queue).iter();
    let bodies = publishes.flat_map(|publish| publish.bodies.iter().map(move |body| (*body, publish)));
    bodies.filter(|(body, _)| known.insert(*body)).collect()
}

/// By body: the first to arrive of the messages of its line that its buffer has acknowledged after it.
fn followers_in_buffers<'a>(
    schedule: &Schedule<'_>,
    arrivals: &BTreeMap<u64, Arrival<'a>>,
) -> BTreeMap<u64, &'a Delivered> {
    let mut followers = BTreeMap::new();
    for buffered in schedule.ledger.buffers.values() {
        let mut leaders: BTreeMap<Line, Option<&Delivered>> = BTreeMap::new();
        for arrival in buffered.in_order().iter().rev().filter_map(|it| arrivals.get(&it.body)) {
            let leader = leaders.entry(arrival.line).or_default();
            followers.extend(leader.map(|later| (arrival.earliest.body, later)));
            *leader = first_to_arrive(*leader, Some(arrival.earliest));
        }
    }
    followers
}

fn first_to_arrive<'a>(one: Option<&'a Delivered>, other: Option<&'a Delivered>) -> Option<&'a Delivered> {
    one.into_iter().chain(other).min_by_key(|it| it.place())
}

/// By line and time: the first to arrive of the messages that were first sent then or later.
///
/// If any message overtakes an earlier one, then this one does. That saves comparing all pairs.
struct Followers<'a>(BTreeMap<(Line, u64), &'a Delivered>);

impl<'a> Followers<'a> {
    fn new(arrivals: &BTreeMap<u64, Arrival<'a>>) -> Self {
        let mut latest_first = Vec::from_iter(arrivals.values());
        latest_first.sort_by_key(|it| Reverse(it.first_sent));

        let (mut followers, mut leaders) = (BTreeMap::new(), BTreeMap::new());
        for arrival in latest_first {
            let leader = leaders.entry(arrival.line).or_insert(arrival.earliest);
            if arrival.earliest.place() < leader.place() {
                *leader = arrival.earliest;
            }
            followers.insert((arrival.line, arrival.first_sent), *leader);
        }
        Self(followers)
    }

    fn sent_after(&self, line: Line, time: u64) -> Option<&'a Delivered> {
        self.0.range((line, time + 1)..=(line, u64::MAX)).next().map(|(_, message)| *message)
    }
}

impl Arrival<'_> {
    /// Whether the answer that first delivered a `later` message had this one before it.
    fn is_ahead_in_batch_of(&self, later: &Delivered) -> bool {
        let Some(delivery) = later.steps.first() else { return false };
        let deliveries = self.messages.iter().flat_map(|it| &it.steps).filter(|step| step.attempt.is_some());
        let mut together =
            deliveries.filter(|it| it.at == delivery.at && Arc::ptr_eq(&it.party, &delivery.party));
        together.any(|step| step.place < delivery.place)
    }

    /// When a consumer first got or finished it after `time`, unless one had finished it by then.
    fn seen_unfinished_after(&self, time: u64) -> Option<u64> {
        let finished = || self.messages.iter().filter_map(|it| Some(it.finished?.0));
        if finished().any(|at| at <= time) {
            return None;
        }
        // The ledger keeps only so many steps, but always the FIN.
        let steps = self.messages.iter().flat_map(|it| &it.steps).map(|step| step.at);
        steps.chain(finished()).filter(|at| *at > time).min()
    }
}

impl Overtaking<'_> {
    fn excuse(&self) -> Option<Excuse> {
        let Self { schedule, queue, publish, .. } = *self;
        let terms = Terms::of(schedule.plan, schedule.ledger, queue, self.at);
        let (sent, topic) = (self.earlier.first_sent, topic_of(queue));
        let by_request = first_excuse! {
            self.operations().any(|it| self.is_replay(it)) => Replayed,
            self.operations().any(|it| self.is_removal(it)) => Removed,
            self.has_used_all_attempts() => FailedTooOften,
            self.may_be_out_of_bounds() => NotFollowed,
        };
        by_request.or_else(|| terms.excuse_by_policy(self.attempt(), sent)).or_else(|| {
            lapse(schedule, &(sent..=self.at)).or(first_excuse! {
                may_be_on_absent_disk(schedule, topic, &(sent..=publish.answered), self.at) => AbsentDisk,
                self.may_be_another_attempt(&terms) => OtherAttempt,
                terms.may_be_dropped_at_first(self.attempt()) => ChangeUnheard,
            })
        })
    }

    /// The earlier message, as it was acknowledged.
    const fn attempt(&self) -> Attempt {
        Attempt { body: self.earlier.earliest.body, sent: self.publish.sent }
    }

    fn operations(&self) -> impl Iterator<Item = &Operation> {
        self.schedule.ledger.operations.iter().filter(|it| it.is_about(self.queue))
    }

    /// Whether a request may have put one of the two messages into a new line.
    fn is_replay(&self, request: &Operation) -> bool {
        matches!(request.verb, Verb::Replay | Verb::Redrive)
            && request.ended() >= self.earlier.first_sent
            && request.sent <= self.seen_again
    }

    /// Whether a request may have taken the earlier message, or the order itself: SQS deletes a queue with its policies.
    fn is_removal(&self, request: &Operation) -> bool {
        let takes_policies = request.verb == Verb::Delete
            && request.channel.as_deref() == Some(SQS_CHANNEL)
            && !is_fifo(&request.topic);
        let takes_message = request.verb.removes() && request.over() >= self.earlier.first_sent;
        request.sent <= self.at && (takes_message || takes_policies)
    }

    /// The channel's policy `max-attempts`; 0 without one.
    fn max_attempts(&self) -> u16 {
        let (topic, channel) = self.queue.split_once('/').unwrap_or_default();
        Policies::new(self.schedule.plan.policies.iter().cloned()).max_attempts(topic, channel).attempts
    }

    /// Whether the earlier message had been delivered for the last time. It dies when that lease ends, whoever still has it.
    fn has_used_all_attempts(&self) -> bool {
        let most = self.max_attempts();
        let mut steps = self.earlier.messages.iter().flat_map(|it| &it.steps);
        most > 0 && steps.any(|step| step.at < self.at && step.attempt >= Some(most))
    }

    /// Whether `expire` or `max-depth` may have taken the earlier message after its lease was lost, so that only its FIN is late.
    fn may_be_out_of_bounds(&self) -> bool {
        let Schedule { plan, ledger, .. } = self.schedule;
        let bounds = plan.bounds(self.queue);
        let may_overflow = |(limit, then)| {
            then != Then::Refuse && depth::may_reach(plan, ledger, topic_of(self.queue), limit)
        };
        let is_bounded = bounds.expire.is_some_and(|(age, _)| self.earlier.first_sent + age <= self.at)
            || bounds.max_depth.is_some_and(may_overflow);
        let mut steps = self.earlier.messages.iter().flat_map(|it| &it.steps);
        is_bounded && !steps.any(|step| step.attempt.is_some() && step.at >= self.at)
    }

    /// Whether the message that got `OK` may have left unseen, so that what consumers saw is from another publish of its body.
    fn may_be_another_attempt(&self, terms: &Terms<'_>) -> bool {
        let attempt = self.attempt();
        let may_be_dropped = self.attempts.may_repeat(attempt, |other| other.body != attempt.body);
        let is_too_early = terms.excuse(attempt, attempt.sent) == Some(Excuse::BeforeCreation);
        self.attempts.of(attempt.body).nth(1).is_some()
            && (may_be_dropped || is_too_early || self.max_attempts() > 0)
    }
}

#[cfg(test)]
mod tests;

//! The check `once`: publishes with one key within the window of `dedupe` give one message, at whichever nodes they arrive.
//!
//! A publish without an answer may be stored at any time, so the time between two messages is that between the time stamps
//! that consumers see. Buffers may have taken them further apart, and then that counts.

use std::collections::{BTreeMap, BTreeSet};

use bruit_policy::Dedupe;
use bruit_wire::{MessageId, human::span};

use super::{is_split, lapse, may_be_on_absent_disk};
use crate::{
    attempts::{Attempt, Attempts, Ordering},
    audit::{Check, Schedule, Violations, schedule::Period},
    buffered,
    excuse::{Excuse, first_excuse},
    fault::{Fault, Kind},
    ledger::{Delivered, Outage, is_made_up},
    operations::{Operation, Verb},
    plan::{SQS_CHANNEL, publish_timeout, topic_of},
};

/// Two messages this close to the end of the window are not judged: a node reads its clock for the window and for the time
/// stamp at different moments.
const EDGE_MS: u64 = 100;
/// How long a home may take to notice that its disk is full, and to pass the topic on.
const FULL_NOTICED_MS: u64 = 10_000;

/// Two messages of a channel that have one key, and were stored within its window.
struct Twins<'a> {
    schedule: &'a Schedule<'a>,
    topic: &'a str,
    /// All publishes of their bodies.
    tries: Vec<Try>,
    /// The time between their time stamps.
    apart_ms: u64,
    /// By how much that is within the window.
    spare_ms: u64,
}

/// One publish of a body.
struct Try {
    /// From when it was sent until its `OK`, or until its producer must have given up.
    open: Period,
    is_acknowledged: bool,
}

pub(in crate::audit) fn judge(schedule: &Schedule<'_>, queue: &str, found: &mut Violations) {
    let topic = topic_of(queue);
    let Some(attempts) = schedule.ledger.attempts.get(topic) else { return };
    let promises_home = schedule.plan.promises_home(topic);
    let judged_from = if attempts.changes_keys() { after_last_change(schedule, topic) } else { 0 };

    // The window goes by time stamps, which AMQP does not show.
    let mut in_order = Vec::from_iter(schedule.ledger.messages(queue).filter(|it| !is_made_up(&it.id)));
    in_order.sort_by_key(|message| message.published);
    let mut latest: BTreeMap<u64, &Delivered> = BTreeMap::new();
    let mut counts: BTreeMap<u64, usize> = BTreeMap::new();
    for message in in_order {
        let is_promised = |it: &Attempt| promises_home || attempts.line(*it, &Ordering::Group).is_some();
        let first = attempts.of(message.body).next().filter(|it| it.sent >= judged_from).filter(is_promised);
        let Some(key) = first.and_then(|first| attempts.dedupe_key(first)) else { continue };
        found.judge(Check::Once, 1);

        // A producer that got no `OK` from its buffer publishes again, and that is another message with another key.
        let keys = BTreeSet::from_iter(attempts.of(message.body).flat_map(|it| attempts.keys_of(it)));
        let count = counts.entry(message.body).or_default();
        *count += 1;
        if (2..=keys.len()).contains(count) {
            continue;
        }

        let Some(twin) = latest.insert(key.hash, message) else { continue };
        let at_buffers = buffered::apart_ms(&schedule.ledger.buffers, [twin.body, message.body]);
        let apart_ms = (message.published - twin.published).max(at_buffers.map_or(0, |it| *it.end()));
        let Some(spare_ms) = key.within_ms.checked_sub(apart_ms.saturating_add(EDGE_MS)) else { continue };
        let tries = tries(schedule, topic, attempts, [twin.body, message.body]);
        let excuse = match is_renamed(schedule, twin, message) {
            true => Some(Excuse::Renamed),
            false => Twins { schedule, topic, tries, apart_ms, spare_ms }.excuse(),
        };
        found.accuse(Check::Once, message.first.max(twin.first), excuse, || {
            let [one, other] = [twin, message].map(|it| String::from_utf8_lossy(&it.id));
            format!("{queue} delivers {one} and {other}, which have one key and are {} apart", span(apart_ms))
        });
    }
}

/// From when all nodes follow the last request that may have changed a topic's `dedupe`. Never, if one has not answered it.
fn after_last_change(schedule: &Schedule<'_>, topic: &str) -> u64 {
    let may_change = |it: &&Operation| {
        matches!(it.verb, Verb::Create | Verb::Set) && it.topic == topic && it.channel.is_none()
    };
    let followed =
        |it: &Operation| if it.missing.is_empty() { it.over().saturating_add(1) } else { u64::MAX };
    schedule.ledger.operations.iter().filter(may_change).map(followed).max().unwrap_or(0)
}

/// Whether two deliveries are of one stored message. A node whose disk has failed gets its own messages from a replica, and gives
/// their ids another beginning to tell them from those that it has delivered itself. So does a consumer's node that reaches
/// two servers of one owner, as at the end of a partition, a stall or heavy packet loss.
fn is_renamed(schedule: &Schedule<'_>, one: &Delivered, other: &Delivered) -> bool {
    let identity =
        |it: &Delivered| (MessageId::from_hex(&it.id).map(MessageId::sequence), it.body, it.published);
    let renames = |(fault, lasts): (&Fault, Period)| match fault.kind {
        Kind::FailDisk | Kind::Partition => !fault.hits_disk_of_buffer(),
        Kind::Delay | Kind::Throttle | Kind::SlowCpu | Kind::Stall => is_split((fault, lasts)),
        _ => false,
    };
    identity(one) == identity(other)
        && schedule.during(&(one.published..=one.first.max(other.first))).any(renames)
}

fn tries(schedule: &Schedule<'_>, topic: &str, attempts: &Attempts, bodies: [u64; 2]) -> Vec<Try> {
    let patience_ms = publish_timeout(schedule.plan, topic).as_millis() as u64;
    let describe = |attempt: Attempt| {
        let answered = attempts.answered(attempt);
        let open = attempt.sent..=answered.unwrap_or(attempt.sent + patience_ms);
        Try { open, is_acknowledged: answered.is_some() }
    };
    bodies.into_iter().flat_map(|body| attempts.of(body)).map(describe).collect()
}

impl Twins<'_> {
    fn excuse(&self) -> Option<Excuse> {
        let Self { schedule, topic, tries, .. } = self;
        let from = tries.iter().map(|it| *it.open.start()).min()?;
        let until = tries.iter().map(|it| *it.open.end()).max()?;
        let period = from..=until;

        let is_on_absent_disk =
            |it: &Try| self.is_cut_short(it) || may_be_on_absent_disk(schedule, topic, &it.open, until);
        lapse(schedule, &period).or(first_excuse! {
            self.is_deleted(&period) => TopicDeleted,
            self.clock_error_ms(&period) + self.tolerance_ms(&period) > self.real_spare_ms(&period) => WrongClock,
            tries.iter().any(is_on_absent_disk) => AbsentDisk,
            tries.iter().any(|it| self.may_be_refused_alone(it)) => NoCandidate,
        })
    }

    /// Whether the topic was deleted, and with it what the home remembers. SQS may delete it with its queue.
    fn is_deleted(&self, period: &Period) -> bool {
        let forgets = |it: &&Operation| {
            let is_whole = it.channel.as_ref().is_none_or(|name| name == SQS_CHANNEL);
            it.verb == Verb::Delete && it.topic == self.topic && is_whole
        };
        let mut deletions = self.schedule.ledger.operations.iter().filter(forgets);
        // A default goes with its topic, and no client knows exactly when it is back.
        let takes_defaults =
            self.schedule.plan.policies.iter().any(|it| it.is_default() && it.pattern == self.topic);
        deletions.any(|it| it.sent <= *period.end() && (takes_defaults || it.over() >= *period.start()))
    }

    /// By how much they are within the window, without the time that a wrong clock may have hidden: clients have seen more pass
    /// between the first and the last publish than the time stamps say.
    fn real_spare_ms(&self, period: &Period) -> u64 {
        let first_ended = self.tries.iter().map(|it| *it.open.end()).min().unwrap_or(0);
        let last_sent = self.tries.iter().map(|it| *it.open.start()).max().unwrap_or(0);
        let hidden_ms = last_sent.saturating_sub(first_ended + self.apart_ms);
        self.spare_ms.saturating_sub(hidden_ms.min(self.clock_error_ms(period)))
    }

    /// By how much wrong clocks can have moved the window or the time stamps.
    fn clock_error_ms(&self, period: &Period) -> u64 {
        let jumps = self.schedule.during(period).filter(|(fault, _)| fault.kind == Kind::Clock);
        jumps.map(|(fault, _)| fault.by.as_millis() as u64).sum()
    }

    /// By how much a home ends keys early in case that a clock was wrong. It does so only for those that it has read from time
    /// stamps, after a node has stopped or begun to drain, or its disk has failed or run full.
    fn tolerance_ms(&self, period: &Period) -> u64 {
        let has_stopped = self.schedule.ledger.outages.iter().any(|it| period.contains(&it.from_ms));
        let has_failed = self.schedule.any(period, |fault| fault.kind == Kind::FailDisk);
        let may_move = self.may_move_for_room(period) || self.may_move_for_drain(period);
        if has_stopped || has_failed || may_move { Dedupe::CLOCK_TOLERANCE } else { 0 }
    }

    /// Whether a node that can be a home is draining in `period`. It passes its topics on before it stops.
    fn may_move_for_drain(&self, period: &Period) -> bool {
        self.schedule.during(period).any(|(fault, lasts)| {
            let before = *lasts.start()..*period.start();
            let ends_it = |it: &Outage| it.kind == Kind::Drain && before.contains(&it.from_ms);
            fault.kind == Kind::Drain
                && self.can_hit_home(fault)
                && !self.schedule.ledger.outages.iter().any(ends_it)
        })
    }

    fn can_hit_home(&self, fault: &Fault) -> bool {
        fault.nodes().iter().any(|node| self.schedule.plan.config_of(*node).copies.hold)
    }

    /// Whether a node that can be a home has found its disk full in `period`. One that knew so before has passed the topic on.
    fn may_move_for_room(&self, period: &Period) -> bool {
        self.schedule.during(period).any(|(fault, lasts)| {
            fault.kind == Kind::FillDisk
                && lasts.start() + FULL_NOTICED_MS >= *period.start()
                && self.can_hit_home(fault)
        })
    }

    /// Whether a node or its disk died during a publish, and so may have kept it from its replica. The publisher may get `OK`
    /// all the same, because the node that was asked sends the publish again.
    fn is_cut_short(&self, publish: &Try) -> bool {
        let dies = |it: &Outage| !matches!(it.kind, Kind::Restart | Kind::Drain);
        self.schedule.ledger.outages.iter().any(|it| dies(it) && publish.open.contains(&it.from_ms))
            || self.schedule.any(&publish.open, |fault| fault.kind == Kind::FailDisk)
    }

    /// Whether a home may have stored a publish, and then refused it for want of a replica.
    fn may_be_refused_alone(&self, publish: &Try) -> bool {
        let schedule = self.schedule;
        let refuses = |home: usize| {
            let copies = &schedule.plan.config_of(home).copies;
            copies.refuses_alone()
                && schedule.candidates(home, &publish.open).count() < copies.others_synced()
        };
        !publish.is_acknowledged && schedule.running(&publish.open).any(refuses)
    }
}

#[cfg(test)]
mod tests;

//! What speaks against a message, and what against the application. Pure.
//!
//! Against the application speaks the *streak*: the different messages that have failed since the last success. Against a message
//! speaks a *witness*: a request that was sent after its own, and has succeeded after its failure. An earlier request proves
//! nothing, because a server that shuts down still finishes what it has begun.
//!
//! A message that was blamed on such evidence is *guilty*. It goes on using attempts when no other message is left to succeed.
//! Its errors are no news, so they stay out of the streak. Its crashes do not: they explain the failures that follow.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bruit_wire::MessageId;
use tokio::time::Instant;

use super::{Request, Serial, Symptom};

/// A streak of this length pauses the channel at once. A shorter one does when its failures are judged.
const STREAK_MAX: usize = 5;
/// Most messages whose failures are remembered. One that is forgotten only takes longer to become a dead letter.
const RECORDS_MAX: usize = 2_048;
/// How many messages can be found guilty for each success, merely because they have failed before it and after it, and the most
/// that can be saved up. Without a bound, one success amid an outage would condemn every message that has been a probe.
const CREDIT_PER_SUCCESS: usize = 4;
const CREDIT_MAX: usize = 64;
/// Requests that are cut off within this time of each other have the same cause.
const SAME_CRASH: Duration = Duration::from_secs(1);

/// Whether a message is posted alone, because it may be the one that ends the application.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) enum Isolation {
    #[default]
    None,
    /// It was cut off together with others, once. Any hard restart does that.
    WhileSorting,
    Always,
}

/// Whose fault a failure was.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ruling {
    Message,
    Application,
    /// The application works, but the message may have suffered for another one.
    Unproven,
}

/// One failed request.
#[derive(Debug, Clone, Copy)]
pub(super) struct Failure {
    pub(super) message: MessageId,
    pub(super) serial: Serial,
    pub(super) symptom: Symptom,
    pub(super) sent: Instant,
    pub(super) at: Instant,
    /// The success of any request after this one is a witness.
    witness_after: Serial,
    /// How many requests had succeeded when it was sent.
    successes: u64,
    had_company: bool,
    /// Whether the message has failed in this way before.
    pub(super) is_repeat: bool,
    /// Whether the application was seen to work in between.
    pub(super) is_relapse: bool,
    /// Whether no other message had failed since the last success.
    follows_success: bool,
}

/// What is known of a message that has failed here, and has not succeeded since.
#[derive(Debug, Default)]
struct Record {
    /// How often it has failed or was refused.
    strikes: u32,
    /// The first of its failures with the latest symptom.
    first: Option<First>,
    /// Once it was refused: the success of any request after this one shows that others are taken.
    refused_at: Option<Serial>,
    is_guilty: bool,
    isolation: Isolation,
    /// Whether others were cut off with it the last time.
    shares_crash: bool,
}

#[derive(Debug, Clone, Copy)]
struct First {
    symptom: Symptom,
    at: Instant,
    witness_after: Serial,
    /// How often the application had been unreachable by then.
    absences: u64,
}

#[derive(Debug, Default)]
pub(super) struct Evidence {
    /// When the last health check that has passed began.
    pub(super) healthy_at: Option<Instant>,
    records: BTreeMap<MessageId, Record>,
    streak: BTreeSet<MessageId>,
    successes: u64,
    /// Of all requests that have succeeded, the one that was sent last.
    newest_success: Serial,
    absences: u64,
    /// See [`CREDIT_PER_SUCCESS`].
    credit: usize,
    /// The last request that was cut off while others had been open.
    last_cut_off: Option<(MessageId, Instant)>,
}

impl Symptom {
    /// Whether this is what a crash looks like, directly or through a proxy.
    const fn is_cut_off(self) -> bool {
        matches!(self, Self::HangUp | Self::Unavailable)
    }
}

impl Evidence {
    /// Note a success. Unless it `is_current`, it is from before a pause and says nothing about the application now.
    pub(super) fn succeeded(&mut self, request: &Request, is_current: bool) {
        self.successes += 1;
        self.records.remove(&request.message);
        if is_current {
            self.streak.clear();
            self.newest_success = self.newest_success.max(request.serial);
            self.credit = (self.credit + CREDIT_PER_SUCCESS).min(CREDIT_MAX);
        }
    }

    pub(super) const fn unreachable(&mut self) {
        self.absences += 1;
    }

    pub(super) const fn paused(&mut self) {
        self.credit = 0;
    }

    /// Note that the application was too busy for a message.
    pub(super) fn refused(&mut self, request: &Request) {
        let witness_after = request.serial.max(self.newest_success);
        self.strike(request.message).refused_at.get_or_insert(witness_after);
        if !self.is_singled_out(request.message) {
            self.add_to_streak(request.message);
        }
    }

    /// Whether the application has refused a message, and has taken others since. A further refusal is no news then.
    pub(super) fn is_singled_out(&self, message: MessageId) -> bool {
        let refused_at = self.records.get(&message).and_then(|record| record.refused_at);
        refused_at.is_some_and(|serial| self.newest_success > serial)
    }

    pub(super) fn failed(&mut self, request: &Request, symptom: Symptom, now: Instant) -> Failure {
        let Request { message, serial, sent, successes, had_company, .. } = *request;
        let witness_after = serial.max(self.newest_success);
        let earlier = self.records.get(&message).and_then(|record| record.first);
        let earlier = earlier.filter(|first| first.symptom == symptom);
        let is_relapse = earlier.is_some_and(|first| self.has_worked_since(first));
        let is_convicted = is_relapse && !symptom.is_cut_off() && self.credit > 0;

        let first = earlier.unwrap_or(First { symptom, at: now, witness_after, absences: self.absences });
        let record = self.strike(message);
        let was_guilty = record.is_guilty && earlier.is_some();
        (record.first, record.is_guilty, record.shares_crash) =
            (Some(first), was_guilty || is_convicted, false);
        let follows_success = self.streak.iter().all(|other| *other == message);
        match (was_guilty, is_convicted) {
            (true, _) if !symptom.is_cut_off() => {}
            (false, true) => self.credit -= 1,
            _ => self.add_to_streak(message),
        }
        if symptom.is_cut_off() && had_company {
            self.cut_off(message, now);
        }

        let is_repeat = earlier.is_some();
        Failure {
            message,
            serial,
            symptom,
            sent,
            at: now,
            witness_after,
            successes,
            had_company,
            is_repeat,
            is_relapse,
            follows_success,
        }
    }

    /// Whether a request that was cut off convicts its message, even without a witness.
    pub(super) fn catches(&mut self, failure: &Failure) -> bool {
        let is_only_one = self.streak.iter().all(|other| *other == failure.message || self.is_guilty(*other));
        let is_caught = failure.symptom.is_cut_off() && is_only_one && self.is_cause_of_crash(failure);
        if is_caught {
            self.convict(failure.message);
        }
        is_caught
    }

    pub(super) fn has_witness(&self, failure: &Failure) -> bool {
        self.newest_success > failure.witness_after
    }

    /// Judge a failure that has a witness, or has waited for one in vain.
    pub(super) fn rule(&mut self, failure: &Failure) -> Ruling {
        if self.catches(failure) {
            return Ruling::Message;
        }
        let has_witness = self.has_witness(failure);
        if !has_witness && self.is_against_application() {
            return Ruling::Application;
        }
        if failure.symptom.is_cut_off() {
            return if has_witness && self.is_cause_of_crash(failure) {
                self.convict(failure.message);
                Ruling::Message
            } else if has_witness {
                Ruling::Unproven
            } else {
                Ruling::Application
            };
        }
        if failure.symptom == Symptom::Timeout && failure.had_company && !failure.is_repeat {
            return Ruling::Unproven;
        }
        // A lone message is blamed too, or it would never become a dead letter. But it stays in the streak.
        if self.successes > failure.successes {
            self.streak.remove(&failure.message);
            self.convict(failure.message);
        }
        Ruling::Message
    }

    /// Whether different messages have failed in a row.
    pub(super) fn is_against_application(&self) -> bool {
        self.streak.len() > 1
    }

    /// Whether so many have that open requests are not worth waiting for.
    pub(super) fn is_overwhelming(&self) -> bool {
        self.streak.len() >= STREAK_MAX
    }

    pub(super) const fn successes(&self) -> u64 {
        self.successes
    }

    pub(super) fn strikes(&self, message: MessageId) -> u32 {
        self.records.get(&message).map_or(0, |record| record.strikes)
    }

    pub(super) fn is_guilty(&self, message: MessageId) -> bool {
        self.records.get(&message).is_some_and(|record| record.is_guilty)
    }

    pub(super) fn isolation(&self, message: MessageId) -> Isolation {
        self.records.get(&message).map_or(Isolation::None, |record| record.isolation)
    }

    fn has_worked_since(&self, first: First) -> bool {
        let was_healthy = first.symptom.is_cut_off() && self.healthy_at.is_some_and(|at| at > first.at);
        // A port that was closed after the hang-up, and is open again, belongs to an application that has started anew.
        let has_restarted = first.symptom == Symptom::HangUp && self.absences > first.absences;
        self.newest_success > first.witness_after || was_healthy || has_restarted
    }

    /// Whether no other message was cut off with this one, and it is guilty or the first to fail after a recovery, again.
    fn is_cause_of_crash(&self, failure: &Failure) -> bool {
        let is_alone = self.records.get(&failure.message).is_some_and(|record| !record.shares_crash);
        is_alone && (self.is_guilty(failure.message) || (failure.is_relapse && failure.follows_success))
    }

    fn convict(&mut self, message: MessageId) {
        if let Some(record) = self.records.get_mut(&message) {
            record.is_guilty = true;
            if record.isolation == Isolation::WhileSorting {
                record.isolation = Isolation::Always;
            }
        }
    }

    /// Isolate a message that was cut off, and the one before it, if they fell together.
    fn cut_off(&mut self, message: MessageId, now: Instant) {
        let before = self.last_cut_off.replace((message, now));
        let Some((other, _)) = before.filter(|(other, at)| *other != message && now < *at + SAME_CRASH)
        else {
            return;
        };
        for message in [other, message] {
            if let Some(record) = self.records.get_mut(&message).filter(|record| !record.shares_crash) {
                record.shares_crash = true;
                record.isolation = match record.isolation {
                    Isolation::None => Isolation::WhileSorting,
                    Isolation::WhileSorting | Isolation::Always => Isolation::Always,
                };
            }
        }
    }

    fn strike(&mut self, message: MessageId) -> &mut Record {
        if self.records.len() >= RECORDS_MAX && !self.records.contains_key(&message) {
            // The oldest is the most likely to be finished elsewhere, or dead.
            self.records.pop_first();
        }
        let record = self.records.entry(message).or_default();
        record.strikes = record.strikes.saturating_add(1);
        record
    }

    fn add_to_streak(&mut self, message: MessageId) {
        if !self.is_overwhelming() {
            self.streak.insert(message);
        }
    }
}

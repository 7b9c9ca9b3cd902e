//! Decides when an application gets a request, and whose fault a failure is. Pure: no clock, no socket.
//!
//! The pusher reports the messages that it has taken and the answers that it has got, calls [`Breaker::step`], and carries out
//! the [`Action`]s. Three parts work together: this circuit breaker, the [`evidence`] about messages, and the [`limit`] on
//! requests at a time.
//!
//! # The channel
//!
//! ```text
//!              no connection, or different messages
//!              fail in a row and none succeeds
//!    FLOWING ----------------------------------------> PAUSED <---.
//!       ^                                                |        | the probe fails:
//!       | a probe succeeds: the ramp doubles       the pause      | pause twice as long
//!       | from one request up to the limit          is over       |
//!       |                                                v        |
//!       '-------------------------------------------- PROBING ----'
//! ```
//!
//! # A message
//!
//! ```text
//!    taken --> IN LINE --> OPEN --> finished, or rejected by the application
//!                 |         |
//!                 |         | fails                 others succeed,
//!                 |         v                       or nothing else fails
//!                 |      IN DOUBT -------------------------------------------> blamed: uses an attempt
//!                 |         |
//!           pause |         | pause, or too little evidence
//!                 |         v
//!                 |       KEPT for a moment
//!                 v         v
//!               given back: uses no attempt
//! ```
//!
//! # Why an outage makes no dead letters
//!
//! One failure does not say whether the message or the application is at fault. What happens to *other* messages does. So a
//! failed message keeps its lease, and gives up its slot to the next one. If that one succeeds, the failed one is blamed. If
//! the others fail too, the channel pauses and all are spared. Probes are spared in the same way.
//!
//! A run of bad messages looks the same. The [`shelf`] gets probes past it, and [`grace`] says when it uses attempts after all.
//!
//! # Why a crash takes no neighbour
//!
//! A message that ends the application fails every open request, and all of them are spared. They are then posted alone, so the
//! next crash has one possible cause. They are the last choice for a probe: a probe that fails proves nothing.

mod evidence;
mod grace;
mod limit;
mod shelf;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, mem::take, time::Duration};

use bruit_env::Backoff;
use bruit_wire::MessageId;
use tokio::time::Instant;

use self::{
    evidence::{Evidence, Failure, Isolation, Ruling},
    grace::{Blame, Grace},
    limit::Limit,
    shelf::Shelf,
};

/// The first pause, and the longest one that the node chooses.
const PAUSES: Backoff = Backoff::millis(100, 3_000);
/// The longest pause while the application itself answers with errors. The cause may be a run of bad messages, and only
/// probes get past that.
const ERROR_PAUSE_MAX: Duration = Duration::from_millis(200);
/// The longest pause that an application can ask for.
const ASKED_MAX: Duration = Duration::from_secs(30);
/// With so many refused messages waiting here, the channel pauses although others succeed.
const KEPT_MAX: usize = 1_024;
/// A pause that no message has put to the test for this long says nothing about the application any more.
const STALE: Duration = Duration::from_secs(60);
/// How long a failure stays in doubt if no request is open, and if one is.
const DOUBT_QUIET: Duration = Duration::from_millis(250);
const DOUBT_MAX: Duration = Duration::from_secs(3);
/// How long a probe waits for a message that has not failed before.
const PROBE_PATIENCE: Duration = Duration::from_millis(500);
/// How many messages beyond its concurrency a channel takes in search of one.
pub(crate) const PROBE_CHOICE: usize = 16;
/// How long the messages of one crash are posted alone. After that, long jobs matter more than finding the culprit at once.
const SORTING: Duration = Duration::from_secs(5);
/// How often the leases of messages that wait here are renewed.
const RENEW_EVERY: Duration = Duration::from_secs(1);

/// Identifies one delivery of a message to this pusher.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct Delivery(u64);

/// Orders requests by when they were sent. The first is 1.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Serial(u64);

/// What has come of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Answer {
    /// The application has finished or rejected the message. Either way, it works.
    Handled,
    /// The request was never sent.
    Unreachable,
    /// The application asks for fewer requests, or for this message later. That is not the message's fault.
    Busy,
    Failed(Symptom),
}

/// A failure that either the message or the application may have caused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Symptom {
    /// The application has answered with an error.
    Error,
    /// It has not answered in time. The request may have stood in line behind others.
    Timeout,
    /// The connection has ended without an answer.
    HangUp,
    /// A proxy has answered in its place, or it says that it is unavailable.
    Unavailable,
}

/// Something that the pusher does once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// Send the request. A suspect gets a new connection, so that it cannot be blamed for one that was closed while idle.
    Post { delivery: Delivery, is_suspect: bool },
    /// Retry the message, using an attempt. It has `waited` since it failed.
    Blame { delivery: Delivery, waited: Duration },
    /// Give the message back, using no attempt.
    Spare(Delivery),
    /// The same, and have it wait in its channel for so long.
    Postpone(Delivery, Duration),
    /// Free the message's body and its place. It will be spared without a request.
    Shelve(Delivery),
    /// Begin the message's lease anew.
    Renew(Delivery),
}

/// What the world looks like at a step.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Facts {
    pub(crate) now: Instant,
    /// Whether the application is to get nothing: its health check fails, or the node is stopping.
    pub(crate) is_withdrawn: bool,
    /// When the last health check that has passed began.
    pub(crate) healthy_at: Option<Instant>,
}

/// A message that was taken, and has not been posted.
#[derive(Debug, Clone, Copy)]
struct Waiting {
    delivery: Delivery,
    message: MessageId,
    since: Instant,
}

/// An open request.
#[derive(Debug, Clone, Copy)]
struct Request {
    message: MessageId,
    serial: Serial,
    sent: Instant,
    /// How many requests had succeeded by then.
    successes: u64,
    /// Whether another request has been open at the same time.
    had_company: bool,
    /// Whether it was to be posted alone.
    isolation: Isolation,
}

/// A failure that is yet to be judged.
#[derive(Debug)]
struct Doubt {
    delivery: Delivery,
    failure: Failure,
    retry_after: Option<Duration>,
}

/// The application is down or overloaded. The channel is paused before `until`, and probes after it.
#[derive(Debug, Clone, Copy)]
struct Outage {
    since: Instant,
    until: Instant,
    next_pause: Duration,
    /// Requests up to this one were sent before the pause. They neither end it nor make it longer.
    last_before: Serial,
}

/// One channel's requests to its application, as one state machine. See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Breaker {
    concurrency: usize,
    /// Whether the channel has the policies `order` and `concurrency`.
    pub(crate) is_ordered: bool,
    pub(crate) limits_flight: bool,
    outage: Option<Outage>,
    evidence: Evidence,
    grace: Grace,
    limit: Limit,
    /// As of the last step.
    is_withdrawn: bool,
    /// Until when those that have shared one crash are posted alone. It begins with the first of them.
    sorting_until: Option<Instant>,

    line: Vec<Waiting>,
    open: BTreeMap<Delivery, Request>,
    doubts: Vec<Doubt>,
    /// Spared messages, by when they go back, and how.
    kept: BTreeMap<(Instant, Delivery), Action>,
    shelf: Shelf,
    renew_at: Option<Instant>,

    last_delivery: Delivery,
    last_serial: Serial,
    actions: Vec<Action>,
}

impl Breaker {
    pub(crate) fn new(concurrency: usize, grace_period: Duration) -> Self {
        Self {
            concurrency,
            grace: Grace::new(grace_period),
            limit: Limit::new(concurrency),
            ..Self::default()
        }
    }

    /// Report a message that was taken from the channel.
    pub(crate) fn took(&mut self, message: MessageId, now: Instant) -> Delivery {
        self.grace.expect(message, now);
        self.last_delivery.0 += 1;
        self.line.push(Waiting { delivery: self.last_delivery, message, since: now });
        self.last_delivery
    }

    /// Report when a message that was blamed comes again, unless that was its last attempt.
    pub(crate) fn retries(&mut self, message: MessageId, at: Instant) {
        self.grace.expect(message, at);
    }

    /// Report that a request which was to be posted was not, and says nothing about anybody.
    pub(crate) fn withheld(&mut self, delivery: Delivery) {
        self.open.remove(&delivery);
        self.actions.push(Action::Spare(delivery));
    }

    /// Report the end of a request that was allowed `time_limit`. The pusher itself settles a message that was handled. For any
    /// other, a later step says what to do.
    pub(crate) fn answered(
        &mut self,
        delivery: Delivery,
        (answer, retry_after): (Answer, Option<Duration>),
        time_limit: Duration,
        now: Instant,
    ) {
        let Some(request) = self.open.remove(&delivery) else { return debug_assert!(false, "never posted") };
        let is_current = self.outage.is_none_or(|outage| request.serial > outage.last_before);
        let is_probe = is_current && self.outage.is_some();
        let is_overload = match answer {
            Answer::Busy => !self.evidence.is_singled_out(request.message),
            _ => answer == Answer::Failed(Symptom::Timeout),
        };
        if is_current && !is_probe && is_overload {
            self.limit.halve(request.serial, self.last_serial);
        }

        let calls_for_pause = match answer {
            Answer::Handled => {
                let load = limit::Load { others_open: self.open.len(), time_limit };
                self.limit.succeeded(&request, self.evidence.successes(), load, now);
                self.evidence.succeeded(&request, is_current);
                self.grace.succeeded();
                self.shelf.succeeded(now);
                self.outage.take_if(|_| is_current);
                false
            }
            Answer::Unreachable => {
                self.evidence.unreachable();
                self.actions.push(Action::Spare(delivery));
                true
            }
            Answer::Busy => {
                self.evidence.refused(&request);
                self.keep(delivery, request.message, retry_after, now);
                // While the application works on other requests, the lower limit is enough.
                let takes_none = self.evidence.is_against_application() && (is_probe || self.open.is_empty());
                (is_overload && (takes_none || self.evidence.is_overwhelming()))
                    || self.kept.len() >= KEPT_MAX
            }
            Answer::Failed(symptom) => {
                let failure = self.evidence.failed(&request, symptom, now);
                self.doubt(Doubt { delivery, failure, retry_after }, is_current, now);
                self.evidence.is_overwhelming() || (is_probe && self.evidence.is_against_application())
            }
        };
        if calls_for_pause && is_current {
            self.pause(answer, retry_after, now);
        }
    }

    /// Judge the failures that can be judged, post what can be posted, and return all that the pusher has to do.
    pub(crate) fn step(&mut self, facts: Facts) -> Vec<Action> {
        let now = facts.now;
        if self.is_withdrawn && !facts.is_withdrawn {
            self.limit.start_over(true);
        }
        self.is_withdrawn = facts.is_withdrawn;
        self.evidence.healthy_at = facts.healthy_at;

        if self.is_withdrawn {
            self.doubts.append(&mut self.grace.unvouched);
            self.spare_doubts(now);
        }
        // Their renewals see to it that a step soon follows the check.
        for doubt in self.grace.unvouched.extract_if(.., |doubt| facts.healthy_at > Some(doubt.failure.at)) {
            self.actions.push(Action::Blame { delivery: doubt.delivery, waited: now - doubt.failure.at });
        }
        self.judge(now);
        while let Some(kept) = self.kept.first_entry().filter(|it| it.key().0 <= now || self.is_withdrawn) {
            self.actions.push(kept.remove());
        }
        if self.shelf.until().is_some_and(|until| until <= now || self.is_withdrawn) {
            self.actions.extend(self.shelf.clear().map(Action::Spare));
        }

        if self.is_shut(now) {
            // Another node's application may be well.
            self.actions.extend(self.line.drain(..).map(|waiting| Action::Spare(waiting.delivery)));
        }
        while let Some(index) = self.next_in_line(now) {
            let waiting = self.line.remove(index);
            if self.outage.is_some() && !self.grace.calls(waiting.message) {
                self.make_way(waiting.message, now);
            }
            self.post(waiting, now);
        }
        self.renew(now);
        take(&mut self.actions)
    }

    /// How many messages to take now.
    pub(crate) fn wanted(&self, now: Instant) -> usize {
        let room = self.room(now);
        if self.outage.is_some() {
            // Whatever is in line has failed before, or it would be a probe by now.
            return room.min((self.concurrency + PROBE_CHOICE).saturating_sub(self.line.len()));
        }
        // A message in line waits for room, or for the others to end.
        if self.line.is_empty() { room } else { 0 }
    }

    /// When the next step is due if nothing is reported.
    pub(crate) fn wake_at(&self, now: Instant) -> Option<Instant> {
        let times = [
            self.outage.map(|outage| outage.until),
            self.doubts.first().map(|doubt| self.deadline(doubt)),
            self.kept.keys().next().map(|(until, _)| *until),
            self.outage.and(self.line.last()).map(|last| last.since + PROBE_PATIENCE),
            self.shelf.until(),
            self.sorting_until,
            self.limit.widens_at(now),
            self.renew_at,
        ];
        times.into_iter().flatten().filter(|at| *at > now).min()
    }

    /// Since when the channel waits for its application, and until when that is worth saying.
    pub(crate) fn outage(&self) -> Option<(Instant, Instant)> {
        self.outage.map(|outage| (outage.since, outage.until + STALE))
    }

    /// The most requests at a time that the application is believed to bear.
    pub(crate) const fn limit(&self) -> usize {
        self.limit.most()
    }

    fn is_shut(&self, now: Instant) -> bool {
        self.is_withdrawn || self.outage.is_some_and(|outage| now < outage.until)
    }

    /// How many more requests may be open.
    fn room(&self, now: Instant) -> usize {
        // Nothing joins a request that is to be alone, so it is the newest.
        let newest = || self.open.values().max_by_key(|request| request.serial);
        if self.is_shut(now) || newest().is_some_and(|request| self.isolates(request.isolation, now)) {
            return 0;
        }
        self.limit.room(self.open.values().map(|request| request.serial), now)
    }

    fn isolates(&self, isolation: Isolation, now: Instant) -> bool {
        match isolation {
            Isolation::None => false,
            Isolation::WhileSorting => self.sorting_until.is_none_or(|until| now < until),
            Isolation::Always => true,
        }
    }

    /// The place in line of the message to post now.
    fn next_in_line(&mut self, now: Instant) -> Option<usize> {
        let is_probing = self.outage.is_some();
        let rank = |&Waiting { message, .. }: &Waiting| {
            let is_alone = self.isolates(self.evidence.isolation(message), now);
            if self.grace.calls(message) {
                return (false, is_alone, 0);
            }
            (is_probing && self.evidence.is_guilty(message), is_alone, self.evidence.strikes(message))
        };
        let ((is_bad_probe, is_alone, strikes), index) = self.line.iter().map(rank).zip(0..).min()?;
        let has_just_taken = self.line.last().is_some_and(|last| now < last.since + PROBE_PATIENCE);
        let hopes_for_better = is_probing
            && strikes > 0
            && self.line.len() < self.concurrency + PROBE_CHOICE
            && (has_just_taken || (is_bad_probe && !self.kept.is_empty()));
        if hopes_for_better || self.room(now) == 0 {
            return None;
        }
        if is_alone {
            self.sorting_until.get_or_insert(now + SORTING);
        }
        (!is_alone || self.open.is_empty()).then_some(index)
    }

    /// Having chosen a `probe`, see to it that the next search gets past the messages that have failed.
    fn make_way(&mut self, probe: MessageId, now: Instant) {
        let has_failed = |message| self.evidence.strikes(message) > 0;
        let was_full = self.line.len() + 1 >= self.concurrency + PROBE_CHOICE;
        if has_failed(probe) && !was_full {
            // The channel has no other, so those on the shelf are as good.
            self.actions.extend(self.shelf.clear().map(Action::Spare));
        } else if was_full || self.shelf.until().is_some() {
            let shelved =
                self.line.extract_if(.., |it| has_failed(it.message) && self.shelf.put(it.delivery, now));
            self.actions.extend(shelved.map(|it| Action::Shelve(it.delivery)));
        }
    }

    fn post(&mut self, Waiting { delivery, message, .. }: Waiting, now: Instant) {
        let had_company = !self.open.is_empty();
        if self.open.len() == 1 {
            self.open.values_mut().for_each(|other| other.had_company = true);
        }
        self.last_serial.0 += 1;
        let request = Request {
            message,
            serial: self.last_serial,
            sent: now,
            successes: self.evidence.successes(),
            had_company,
            isolation: self.evidence.isolation(message),
        };
        self.open.insert(delivery, request);
        self.grace.posted(message);
        self.limit.sent(request.serial, now);
        self.actions.push(Action::Post { delivery, is_suspect: self.evidence.strikes(message) > 0 });
    }

    fn doubt(&mut self, doubt: Doubt, is_current: bool, now: Instant) {
        if !is_current {
            self.spare(doubt, now);
        } else if self.open.is_empty() && self.evidence.catches(&doubt.failure) {
            // No success can follow a crash, so there is nothing to wait for. The application may be gone now.
            self.actions.push(Action::Blame { delivery: doubt.delivery, waited: Duration::ZERO });
            self.limit.start_over(true);
        } else {
            self.doubts.push(doubt);
        }
    }

    fn deadline(&self, doubt: &Doubt) -> Instant {
        doubt.failure.at + if self.open.is_empty() { DOUBT_QUIET } else { DOUBT_MAX }
    }

    fn judge(&mut self, now: Instant) {
        let mut is_outage = None;
        for doubt in take(&mut self.doubts) {
            let Doubt { delivery, failure, retry_after } = doubt;
            if now < self.deadline(&doubt) && !self.evidence.has_witness(&failure) {
                self.doubts.push(doubt);
                continue;
            }
            match self.evidence.rule(&failure) {
                Ruling::Message => {
                    self.actions.push(Action::Blame { delivery, waited: now - failure.at });
                    // Whoever blames a message no longer blames the application.
                    self.outage.take_if(|outage| failure.serial > outage.last_before);
                }
                Ruling::Unproven => self.keep(delivery, failure.message, retry_after, now),
                Ruling::Application => {
                    self.spare(doubt, now);
                    is_outage = Some((Answer::Failed(failure.symptom), retry_after));
                }
            }
        }
        if let Some((cause, retry_after)) = is_outage {
            self.pause(cause, retry_after, now);
        }
    }

    /// Begin an outage, or prolong it.
    fn pause(&mut self, cause: Answer, retry_after: Option<Duration>, now: Instant) {
        let before = self.outage.filter(|outage| now < outage.until + STALE);
        let (since, usual) = before.map_or((now, PAUSES.first), |outage| (outage.since, outage.next_pause));
        let length = match (cause, retry_after) {
            // With an error, `Retry-After` speaks of its own message.
            (Answer::Failed(Symptom::Error), _) => usual.min(ERROR_PAUSE_MAX),
            (_, Some(asked)) => asked.clamp(PAUSES.first, ASKED_MAX),
            (_, None) => usual,
        };
        let (until, next_pause) = (now + length, PAUSES.after(usual));
        self.outage = Some(Outage { since, until, next_pause, last_before: self.last_serial });

        self.sorting_until = None;
        // If the application hangs, a probe that stays open is no good sign.
        self.limit.start_over(cause != Answer::Failed(Symptom::Timeout));
        self.evidence.paused();
        self.spare_doubts(now);
    }

    fn spare_doubts(&mut self, now: Instant) {
        take(&mut self.doubts).into_iter().for_each(|doubt| self.spare(doubt, now));
    }

    /// Put a failure down to an outage, as far as [`grace`] goes.
    fn spare(&mut self, doubt: Doubt, now: Instant) {
        let Doubt { delivery, failure, retry_after } = doubt;
        if self.is_withdrawn {
            return self.keep(delivery, failure.message, retry_after, now);
        }
        match self.grace.blames(&failure, self.is_ordered, self.evidence.healthy_at.is_some()) {
            Blame::No => self.keep(delivery, failure.message, retry_after, now),
            Blame::IfHealthy => self.grace.unvouched.push(doubt),
            Blame::Yes => self.actions.push(Action::Blame { delivery, waited: now - failure.at }),
        }
    }

    /// Spare a message that has failed. It waits first, and longer each time. It does so here, which works with owners of any
    /// release, unless it would take the place of another.
    fn keep(&mut self, delivery: Delivery, message: MessageId, retry_after: Option<Duration>, now: Instant) {
        let doublings = self.evidence.strikes(message).saturating_sub(1).min(16);
        let usual = (PAUSES.first * (1 << doublings)).min(PAUSES.max);
        let asked = retry_after.unwrap_or_default().min(ASKED_MAX);
        match usual.max(asked) {
            wait if self.limits_flight && wait > PAUSES.first => self
                .kept
                .insert((now + PAUSES.first, delivery), Action::Postpone(delivery, wait - PAUSES.first)),
            wait => self.kept.insert((now + wait, delivery), Action::Spare(delivery)),
        };
    }

    fn renew(&mut self, now: Instant) {
        let mut held = (self.line.iter().map(|waiting| waiting.delivery))
            .chain(self.doubts.iter().chain(&self.grace.unvouched).map(|doubt| doubt.delivery))
            .chain(self.kept.keys().map(|(_, delivery)| *delivery))
            .chain(self.shelf.deliveries())
            .peekable();
        if held.peek().is_none() {
            self.renew_at = None;
        } else if *self.renew_at.get_or_insert(now + RENEW_EVERY) <= now {
            self.actions.extend(held.map(Action::Renew));
            self.renew_at = Some(now + RENEW_EVERY);
        }
    }
}

//! When failures use attempts although no other message succeeds. Pure.
//!
//! Under `order`, the message that would succeed may wait behind those that fail. So something else has to end the doubt:
//!
//! - A health check that begins after an error, and passes, vouches for the application.
//! - After the *grace period*, one message is the *suspect*, and uses attempts until it no longer comes. Then the next one does.
//!   So a long outage costs messages slowly, and not all at once.

use std::time::Duration;

use bruit_wire::MessageId;
use tokio::time::Instant;

use super::{Doubt, STALE, Symptom, evidence::Failure};

/// A suspect that is this late is taken to be dead, or at another node.
const LATE: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Grace {
    period: Duration,
    /// For how long failures have been spared since the last success, and when the last one was.
    used: Duration,
    last_failure: Option<Instant>,
    suspect: Option<Suspect>,
    /// Errors that wait for the next health check.
    pub(super) unvouched: Vec<Doubt>,
}

#[derive(Debug, Clone, Copy)]
struct Suspect {
    message: MessageId,
    expected_at: Instant,
    /// Every second probe is another message, or the end of an outage might go unseen.
    was_last_probe: bool,
}

impl Grace {
    pub(super) const fn new(period: Duration) -> Self {
        Self { period, used: Duration::ZERO, last_failure: None, suspect: None, unvouched: Vec::new() }
    }

    pub(super) const fn succeeded(&mut self) {
        self.used = Duration::ZERO;
        self.last_failure = None;
        self.suspect = None;
    }

    /// Note a failure that looks like part of an outage, and return whether it uses an attempt all the same.
    pub(super) fn blames(&mut self, failure: &Failure, is_ordered: bool) -> bool {
        // A proxy says the same of an application that is away, for as long as it is. Only under `order` can such a message keep
        // all others from showing which it is.
        let is_ambiguous =
            matches!(failure.symptom, Symptom::HangUp | Symptom::Unavailable) && !failure.is_relapse;
        if is_ambiguous && !is_ordered {
            return false;
        }

        // Time without messages, or without an application, does not count.
        if let Some(last) = self.last_failure.filter(|last| failure.sent < *last + STALE) {
            self.used += failure.at.saturating_duration_since(last);
        }
        self.last_failure = self.last_failure.max(Some(failure.at));
        if self.used < self.period {
            return false;
        }

        let has_gone = self.suspect.take_if(|suspect| suspect.expected_at + LATE < failure.sent).is_some();
        if has_gone && is_ambiguous {
            // So an application that is away costs one message in each period.
            self.used = Duration::ZERO;
            return false;
        }
        let next = Suspect { message: failure.message, expected_at: failure.at, was_last_probe: true };
        self.suspect.get_or_insert(next).message == failure.message
    }

    /// Note that a message is here, or will come again, `at` this time.
    pub(super) fn expect(&mut self, message: MessageId, at: Instant) {
        if let Some(suspect) = self.suspect.as_mut().filter(|suspect| suspect.message == message) {
            suspect.expected_at = at;
        }
    }

    pub(super) fn posted(&mut self, message: MessageId) {
        if let Some(suspect) = &mut self.suspect {
            suspect.was_last_probe = suspect.message == message;
        }
    }

    /// Whether this is the suspect, and has its turn.
    pub(super) fn calls(&self, message: MessageId) -> bool {
        self.suspect.is_some_and(|suspect| suspect.message == message && !suspect.was_last_probe)
    }
}

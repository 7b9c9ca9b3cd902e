//! When failures use attempts although no other message succeeds. Pure.
//!
//! Under `order`, the message that would succeed may wait behind those that fail. So something else has to end the doubt:
//!
//! - After the *grace period*, one message is the *suspect*, and uses attempts until it no longer comes. Then the next one does.
//!   So a long outage costs messages slowly, and not all at once.
//! - Under `order`, a health check that begins after an error, and passes, allows a suspect *early*. Many checks pass while the
//!   application cannot work, so each such suspect doubles the wait for the next.
//!
//! Only a user who sets no grace period at all has a passing check blame every error.

use std::time::Duration;

use bruit_wire::MessageId;
use tokio::time::Instant;

use super::{Doubt, STALE, Symptom, evidence::Failure};

/// A suspect that is this late is taken to be dead, or at another node.
const LATE: Duration = Duration::from_secs(5);

/// Whether a failure that looks like part of an outage uses an attempt all the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Blame {
    No,
    /// If the next health check passes.
    IfHealthy,
    Yes,
}

#[derive(Debug, Default)]
pub(super) struct Grace {
    period: Duration,
    /// For how long failures have been spared since the last success, and when the last one was.
    used: Duration,
    last_failure: Option<Instant>,
    suspect: Option<Suspect>,
    /// How many early suspects have gone since the last success.
    gone_early: u32,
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
    pub(super) fn new(period: Duration) -> Self {
        Self { period, ..Self::default() }
    }

    pub(super) const fn succeeded(&mut self) {
        self.used = Duration::ZERO;
        self.last_failure = None;
        self.suspect = None;
        self.gone_early = 0;
    }

    /// Note a failure that looks like part of an outage.
    pub(super) fn blames(&mut self, failure: &Failure, is_ordered: bool, is_healthy: bool) -> Blame {
        let is_own_error = is_healthy && failure.symptom == Symptom::Error;
        if is_own_error && self.period.is_zero() {
            return Blame::IfHealthy;
        }

        // A proxy says the same of an application that is away, for as long as it is. Only under `order` can such a message keep
        // all others from showing which it is.
        let is_ambiguous =
            matches!(failure.symptom, Symptom::HangUp | Symptom::Unavailable) && !failure.is_relapse;
        if is_ambiguous && !is_ordered {
            return Blame::No;
        }

        // Time without messages, or without an application, does not count.
        if let Some(last) = self.last_failure.filter(|last| failure.sent < *last + STALE) {
            self.used += failure.at.saturating_duration_since(last);
        }
        self.last_failure = self.last_failure.max(Some(failure.at));
        let is_suspect = if self.used < self.period {
            // A message is probed again only once the channel hands out no untried one.
            is_own_error && is_ordered && failure.is_repeat && self.suspects_early(failure)
        } else {
            self.suspects_late(failure, is_ambiguous)
        };
        match (is_suspect, is_own_error) {
            (false, _) => Blame::No,
            (true, true) => Blame::IfHealthy,
            (true, false) => Blame::Yes,
        }
    }

    fn suspects_early(&mut self, failure: &Failure) -> bool {
        let wait = LATE * (1 << self.gone_early.min(16));
        self.gone_early += u32::from(self.forget_suspect(wait, failure));
        self.suspects(failure)
    }

    fn suspects_late(&mut self, failure: &Failure, is_ambiguous: bool) -> bool {
        if self.forget_suspect(LATE, failure) && is_ambiguous {
            // So an application that is away costs one message in each period.
            self.used = Duration::ZERO;
            return false;
        }
        self.suspects(failure)
    }

    /// Return whether there was a suspect, and it had been overdue by `wait` when this request was sent.
    fn forget_suspect(&mut self, wait: Duration, failure: &Failure) -> bool {
        self.suspect.take_if(|suspect| suspect.expected_at + wait < failure.sent).is_some()
    }

    /// Whether the message that has failed is the suspect. It becomes that if no other is.
    fn suspects(&mut self, failure: &Failure) -> bool {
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

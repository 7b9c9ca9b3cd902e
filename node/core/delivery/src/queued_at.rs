//! When and why a message was queued for redelivery. Pure.
//!
//! The journal stores one time for a redelivery: when it is due. A time in the past means "at once", so it also says
//! since when the channel has had the message, and its lowest three bits say why. Only this file knows those bits.

use crate::dead_letters::Cause;

/// Resolution of these times, ms.
pub const GRAIN: u64 = 8;
const FAILOVER: u64 = 6;
const FAILOVER_REQUEUED: u64 = 7;
/// No code is left for the other causes during a failover. They are told by the grain within a period of this many ms.
const PERIOD: u64 = 1024;
/// Where in its period the end of a lease lies. No cause is told by that grain.
const LEASE: u64 = 101 * GRAIN;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueuedAt {
    /// Milliseconds since the epoch, a multiple of [`GRAIN`].
    pub ms: u64,
    /// Why the message is a dead letter.
    pub cause: Option<Cause>,
    /// Whether a user replayed or redrove the message while its owner was away. Other nodes may still consider it
    /// finished, and are wrong.
    pub in_failover: bool,
}

impl QueuedAt {
    /// A time just before `wall_ms`, which means "at once".
    pub fn before(wall_ms: u64, cause: Option<Cause>, in_failover: bool) -> Self {
        let mut ms = (wall_ms / GRAIN).saturating_sub(1) * GRAIN;
        while in_failover && cause != Some(Cause::Requeued) && cause_at(ms) != cause && ms > 0 {
            ms -= GRAIN;
        }
        Self { ms, cause, in_failover }
    }

    /// The first time that is not before `wall_ms`.
    pub const fn after(wall_ms: u64, in_failover: bool) -> Self {
        let ms = wall_ms.saturating_add(GRAIN - 1) / GRAIN * GRAIN;
        Self { ms: if ms % PERIOD == LEASE { ms + GRAIN } else { ms }, cause: None, in_failover }
    }

    /// The first time from `wall_ms` on that says "the end of a lease".
    ///
    /// Those write any grain for a delay, but never a cause, so a channel that `follows` its topic adds one where there is
    /// room. A delay that is taken for a lease ends at the same time.
    pub fn lease(wall_ms: u64, follows: bool, in_failover: bool) -> Self {
        let ms = wall_ms.saturating_add(PERIOD - 1 - LEASE) / PERIOD * PERIOD + LEASE;
        Self { ms, cause: (follows && !in_failover).then_some(Cause::TimedOut), in_failover }
    }

    /// Whether the due time of a delivered message is the end of a [lease](Self::lease).
    pub fn is_lease(due: u64, follows: bool) -> bool {
        let queued = Self::decode(due);
        queued == Self::lease(queued.ms, follows, queued.in_failover)
    }

    /// The due time for a delivered message that waits again, and was queued at `since`. That may look like the end of a lease,
    /// by chance or because a start has taken it from one.
    pub(crate) fn unlike_a_lease(since: u64, follows: bool) -> u64 {
        if Self::is_lease(since, follows) { since - GRAIN } else { since }
    }

    /// The due time to journal.
    pub fn encode(self) -> u64 {
        self.ms
            + match (self.in_failover, self.cause) {
                (false, None) => 0,
                (false, Some(cause)) => cause as u64 + 1,
                (true, Some(Cause::Requeued)) => FAILOVER_REQUEUED,
                (true, _) => FAILOVER,
            }
    }

    pub fn decode(due: u64) -> Self {
        let code = due % GRAIN;
        let cause = match code {
            FAILOVER => cause_at(due),
            FAILOVER_REQUEUED => Some(Cause::Requeued),
            _ => Cause::ALL.into_iter().find(|cause| *cause as u64 + 1 == code),
        };
        Self { ms: due - code, cause, in_failover: code >= FAILOVER }
    }

    /// Add the mark `in_failover` to the due time of a replay or redrive. `None` for a time that none of them has.
    pub fn marked(due: u64) -> Option<u64> {
        (due >= GRAIN).then(|| Self { in_failover: true, ..Self::decode(due) }.encode())
    }

    /// Why and when the message became a dead letter, if that is known.
    pub fn death(self) -> Option<(Cause, u64)> {
        Some((self.cause?, self.ms))
    }
}

/// The cause that a time with the code [`FAILOVER`] stands for.
fn cause_at(ms: u64) -> Option<Cause> {
    Cause::ALL.into_iter().find(|cause| *cause != Cause::Requeued && *cause as u64 == ms % PERIOD / GRAIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_in_the_past_says_why_a_message_was_queued() {
        for wall in [8, 1_800_000_000_001, 1_800_000_000_007, 1_800_000_000_008] {
            let causes = [None].into_iter().chain(Cause::ALL.map(Some)).map(|cause| (cause, false));
            for (code, (cause, in_failover)) in
                (0..).zip(causes.chain([(None, true), (Some(Cause::Requeued), true)]))
            {
                let queued = QueuedAt::before(wall, cause, in_failover);
                let due = queued.encode();
                assert!(due < wall && wall - due < 2 * GRAIN);
                assert_eq!((QueuedAt::decode(due), due % GRAIN), (queued, code));
            }
            let later = QueuedAt::after(wall, false).encode();
            assert!(later >= wall && QueuedAt::decode(later).death().is_none());
        }
    }

    #[test]
    fn the_end_of_a_lease_is_never_early_and_no_delay_looks_like_one() {
        for wall in (1_800_000_000_000..).take(2 * PERIOD as usize) {
            for (follows, in_failover) in [(true, false), (true, true), (false, false), (false, true)] {
                let due = QueuedAt::lease(wall, follows, in_failover).encode();
                assert!((wall..wall + PERIOD + GRAIN).contains(&due) && QueuedAt::is_lease(due, follows));
                assert!(follows || QueuedAt::decode(due).death().is_none());
                assert!(!QueuedAt::is_lease(QueuedAt::after(wall, in_failover).encode(), follows));
            }
            assert!(!QueuedAt::is_lease(wall / GRAIN * GRAIN, true), "a delay that 0.2.0 has stored");
        }
    }

    #[test]
    fn every_cause_survives_a_failover_and_the_return_of_the_owner() {
        for wall in (1_800_000_000_000..).take(PERIOD as usize) {
            for cause in [None].into_iter().chain(Cause::ALL.map(Some)) {
                let due = QueuedAt::before(wall, cause, true).encode();
                assert!(due < wall && wall - due <= PERIOD + GRAIN && due % GRAIN >= FAILOVER);
                let at_owner = QueuedAt { in_failover: false, ..QueuedAt::decode(due) }.encode();
                assert_eq!([due, at_owner].map(|due| QueuedAt::decode(due).cause), [cause; 2]);
            }
        }
    }
}

//! For how long a node is left alone after its stream has ended.

use std::time::Duration;

use crate::{Stream, Time};

/// For how long publishers wait for some node to answer. The outbox limits the wait of each one.
pub(crate) const ANSWER: Duration = Duration::from_secs(1);
/// How long after its last resort a node that is passed over is asked what it has.
const CONTACT: Duration = Duration::from_secs(2);
/// How long a node is passed over that does not take the history which another one has.
pub(crate) const SHUNNED: Duration = Duration::from_secs(3600);

/// Why a stream has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    /// The replica has deleted its copies, as it was told to.
    Released,
    /// It follows another server of the owner, or is one.
    Declined,
    /// It keeps no copies.
    Refused,
    /// It has failed to keep them, and may have some.
    Failed,
    /// It has been silent for seconds, or has fallen too far behind.
    Late,
    /// The stream broke off.
    Lost,
    /// This node could not store what the replica had for it.
    Unstored,
}

/// A node whose last stream has ended. This holds until the node restarts, for it may then have other settings.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PassedOver {
    pub(crate) generation: u64,
    /// From when on it is taken if there is no other node.
    pub(crate) last_resort: Time,
    /// From when on it is taken like any other.
    pub(crate) until: Time,
    /// Whether it has let publishers down, so that they do not wait for it to come back.
    pub(crate) is_doubted: bool,
    /// Whether it has said that it keeps no copies.
    pub(crate) has_refused: bool,
    /// Whether it has messages of an absent owner that this node could not store.
    pub(crate) awaits_room: bool,
}

impl PassedOver {
    /// `is_own` says whether this node owns the messages, and `has_place` whether the replica keeps its place.
    pub(crate) fn after(end: End, stream: &Stream, is_own: bool, has_place: bool, now: Time) -> Self {
        let has_lasted = stream.has_stalled || now >= stream.opened + ANSWER;
        let has_worked = stream.is_described() && !stream.pace.is_late && has_lasted;
        let (last_resort_ms, until_ms, is_doubted) = match end {
            // Gossip goes on saying for a moment that it has copies.
            End::Released => (0, 2000, false),
            End::Declined => (2000, 2000, false),
            End::Refused => (15_000, 15_000, true),
            End::Failed => (1000, 30_000, true),
            End::Late if !has_place => (250, 30_000, true),
            // Its process may have died, so another node is the better guess.
            End::Lost if has_worked => (0, 1000, false),
            // Each attempt makes the replica step down. It needs time to serve the messages that this node cannot take.
            End::Unstored if !is_own => (30_000, 30_000, false),
            End::Late | End::Lost | End::Unstored => (250, 1000, true),
        };
        let [last_resort, until] = [last_resort_ms, until_ms].map(|ms| now + Duration::from_millis(ms));
        Self {
            generation: stream.peer.generation,
            last_resort,
            until,
            is_doubted,
            has_refused: end == End::Refused,
            awaits_room: end == End::Unstored && !is_own,
        }
    }

    /// Put off the next attempt to fetch from it while that is futile. It would only stop the node from serving.
    pub(crate) fn wait_for_room(&mut self, is_futile: bool, now: Time) {
        if self.awaits_room && now >= self.until {
            self.awaits_room = is_futile;
            if is_futile {
                (self.last_resort, self.until) = (now + CONTACT, now + CONTACT);
            }
        }
    }

    /// Whether publishers do without a stream that was `opened` to it. Once the node is taken like any other, the plan may prefer
    /// it to one that would answer, so they have to wait for it again.
    pub(crate) fn doubts(&self, opened: Time) -> bool {
        self.is_doubted && opened < self.until
    }

    /// Whether it would do if the other choice were slow, or in another region.
    pub(crate) fn is_usable(&self, now: Time) -> bool {
        let is_shunned = self.until >= self.last_resort + SHUNNED;
        now >= self.until || !(self.is_doubted || is_shunned)
    }

    pub(crate) fn may_be_contacted(&self, now: Time) -> bool {
        now >= self.until.min(self.last_resort + CONTACT)
    }

    pub(crate) fn is_due_soon(&self, now: Time) -> bool {
        now < self.last_resort && self.last_resort <= now + Duration::from_secs(1)
    }
}

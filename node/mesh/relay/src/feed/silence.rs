//! Keeps an owner that has died with credit from holding up a broadcast. Pure.
//!
//! Credit is the consumer's room, and only its owner can give it back. The mesh takes seconds to notice a death, and all other
//! owners would wait that long. So the credit of an owner whose response is *overdue* ceases to count. If its messages come after
//! all, those for which there is no room go back.
//!
//! An owner that is merely slow must not lose its turn each time, so it gets twice as long as its last messages took.
//!
//! This is only for `#ephemeral` channels. The others are shared by many nodes, where a message that goes back has waited in vain.

use bruit_wire::NodeMs;

use super::Link;

/// How long an owner has to respond, in ms, and how many round trips it gets on top.
const PATIENCE: u64 = 200;
const TRIPS: u64 = 3;

#[derive(Debug, Default)]
pub(super) struct Silence {
    /// Since when a response is awaited.
    since: Option<NodeMs>,
    is_overdue: bool,
    /// How long the last messages were awaited, in ms.
    last_wait: u64,
}

impl Silence {
    pub(super) const fn hear_state(&mut self) {
        (self.since, self.is_overdue) = (None, false);
    }

    pub(super) fn hear_messages(&mut self, now: NodeMs) {
        self.last_wait = self.since.map_or(0, |since| now.since(since));
        self.hear_state();
    }
}

impl Link {
    /// The messages that the owner may still send, as far as they count against the consumers' room.
    pub(super) const fn credit(&self) -> u64 {
        if self.is_overdue() { 0 } else { self.inbound.grant.outstanding() }
    }

    /// The messages that wait at the owner, as far as they get a share.
    pub(super) const fn waiting(&self) -> u64 {
        if self.is_overdue() { 0 } else { self.inbound.waiting }
    }

    pub(super) const fn is_overdue(&self) -> bool {
        matches!(self.silence, Some(Silence { is_overdue: true, .. }))
    }

    /// Whether the owner has to send messages, or to give credit back.
    const fn owes_response(&self) -> bool {
        let grant = &self.inbound.grant;
        grant.is_lowering() || (grant.outstanding() > 0 && self.inbound.waiting > 0)
    }

    /// Have the link's task [look at the time](Self::time_silence), if a silence has begun.
    pub(super) fn notice_silence(&mut self) {
        if self.silence.as_ref().is_some_and(|it| it.since.is_none()) && self.owes_response() {
            self.scheduled = NodeMs::ZERO;
            self.signal.wake();
        }
    }

    /// Return when the response will be overdue, unless none is awaited or it is so already.
    pub(super) fn time_silence(&mut self, now: NodeMs) -> Option<NodeMs> {
        let owes_response = self.owes_response();
        let silence = self.silence.as_mut().filter(|_| owes_response)?;
        let patience = (PATIENCE + TRIPS * self.distance).max(2 * silence.last_wait);
        let at = silence.since.get_or_insert(now).plus(patience);
        silence.is_overdue = at <= now;
        (now < at).then_some(at)
    }
}

//! The node's own channel as one of the owners.
//!
//! It gets no credit: consumers take its messages themselves, with the capacity that no link has.
//!
//! **Invariant:** capacity is kept for it only while some consumer is going to look there. Otherwise that capacity would lie idle
//! beside the backlog of another owner.

use super::{FeedState, Link};

impl FeedState {
    /// Whether messages may wait there. The channel lets no consumer sleep in its line beside messages, unless it has called
    /// another one. A consumer that is not in line proves nothing: it may have had no room to look.
    pub(super) fn may_own_wait(&self) -> bool {
        let sums = self.consumers.sums();
        sums.called > 0 || sums.sleeping == 0
    }

    /// Whether it has just had its turn while messages wait at an owner that nobody else helps.
    pub(super) fn owes_a_turn(&self) -> bool {
        let is_due = |link: &Link| link.inbound.is_due() && link.inbound.turn < self.own_turn;
        self.own_waits && self.links.values().any(is_due)
    }

    /// The capacity that is left for it.
    pub(super) fn own_share(&self) -> u64 {
        let free = if self.was_outranked { 0 } else { self.consumers.sums().free };
        free.saturating_sub(self.arrived() + self.outstanding())
    }

    /// Once it has a share again, wake the consumers that were kept from it. They are in no line, so nothing else would.
    pub(super) fn wake_turned_away(&mut self) {
        if !self.has_turned_away || self.own_share() == 0 {
            return;
        }
        self.has_turned_away = false;
        let idle = self.consumers.with_room().filter(|(_, client)| !client.wait_state().is_queued());
        idle.for_each(|(_, client)| client.signal.wake());
    }
}

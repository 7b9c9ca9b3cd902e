//! Gives messages that were fetched back from another node their places in an ordered channel. Pure.
//!
//! They are stored with a due time, so the cursor passes over them, and they come as [redeliveries](super::redeliveries). An ordered
//! channel delivers those first, because they are usually older than all at the cursor. Fetched ones (`B`) need not be:
//!
//! ```text
//!  numbers ->   . . . | # # # B B # # |
//!                   cursor           mark
//! ```
//!
//! So they wait until the cursor has reached them.

use bruit_journal::Span;

use super::Queue;
use crate::tail::Tail;

/// The due time with which a fetched message is stored, unless it was published with a delay.
pub(super) const FETCHED: u64 = 1;

impl Queue {
    /// Remember messages that have just been stored with this `due` time, if it says that they were fetched.
    pub(super) fn note_if_fetched(&mut self, span: Span, due: u64) {
        if due == FETCHED {
            self.fetched.insert(span.first, span.end());
            self.fetched.remove(0, self.cursor.next);
        }
    }

    /// Find those that were fetched before a restart.
    pub(super) fn recover_fetched(&mut self, tail: &Tail) {
        for run in tail.deferred_in(self.cursor.next.min(tail.mark())..tail.mark()) {
            self.note_if_fetched(run.span, run.due);
        }
    }

    /// The next redelivery, unless that was replayed or redriven.
    fn next_unseen(&self) -> Option<u64> {
        let next = self.redeliveries.front()?.next;
        self.redeliveries.since(next).is_none().then_some(next)
    }

    /// Let older redeliveries go before one that was fetched, whichever was queued first.
    pub(super) fn sort_fetched(&mut self) {
        if self.next_unseen().is_some() {
            self.redeliveries.sort();
        }
    }

    /// Whether the next redelivery was fetched, and the cursor has older messages.
    pub(super) fn is_fetched_ahead(&self) -> bool {
        let is_ahead = |next| next > self.cursor.next && self.fetched.contains(next);
        self.is_ordered() && self.next_unseen().is_some_and(is_ahead)
    }
}

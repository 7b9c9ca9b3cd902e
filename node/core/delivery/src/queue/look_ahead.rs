//! Fills a batch of whole keys from one key first, so that the other keys stay free for other consumers. Pure.
//!
//! Once such a take has let out its first message, it *looks ahead* for more of that key. A message of another key that could
//! be delivered is *postponed* meanwhile: it has its key's turn, but waits in [`Queue::deferred`](super::Queue) without a due
//! time. When the look ends, the postponed ones come in the order in which they were met, each with those behind it.
//!
//! What is still postponed after a take comes first in the next ones, and counts as looked at. So no message is passed twice.

use std::collections::VecDeque;

/// How far a take looks ahead, in bytes.
const REACH: usize = 1024 * 1024;
/// A message counts as at least so many bytes, which makes the reach 1,024 messages at most.
const COST_MIN: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct LookAhead {
    phase: Phase,
    postponed: VecDeque<Postponed>,
    /// The sum of their costs.
    cost: usize,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// A take of whole keys has yet to let out a message.
    Before,
    /// It may look at so many more bytes.
    Looking { room: usize },
    /// Messages are delivered as they come.
    #[default]
    Over,
}

#[derive(Debug)]
struct Postponed {
    sequence: u64,
    cost: usize,
}

impl LookAhead {
    pub(super) const fn begin_take(&mut self, whole_keys: bool) {
        self.phase = if whole_keys { Phase::Before } else { Phase::Over };
    }

    /// Note that a message with a key is let out. The first one of a take begins the look.
    pub(super) fn let_out(&mut self) {
        if self.phase == Phase::Before {
            self.phase = Phase::Looking { room: REACH };
            self.use_up(self.cost);
        }
    }

    pub(super) const fn is_looking(&self) -> bool {
        matches!(self.phase, Phase::Looking { .. })
    }

    /// Count a message of `size` bytes that was looked at and not delivered.
    pub(super) fn pass(&mut self, size: usize) {
        self.use_up(size.max(COST_MIN));
    }

    const fn use_up(&mut self, cost: usize) {
        if let Phase::Looking { room } = self.phase {
            self.phase = if cost < room { Phase::Looking { room: room - cost } } else { Phase::Over };
        }
    }

    /// Look no further in this take.
    pub(super) const fn end(&mut self) {
        self.phase = Phase::Over;
    }

    pub(super) fn postpone(&mut self, sequence: u64, size: usize) {
        let cost = size.max(COST_MIN);
        self.postponed.push_back(Postponed { sequence, cost });
        self.cost += cost;
    }

    /// The postponed message that comes next. None does during the look.
    pub(super) fn next(&self) -> Option<u64> {
        self.postponed.front().filter(|_| !self.is_looking()).map(|postponed| postponed.sequence)
    }

    /// Forget a postponed message.
    pub(super) fn remove(&mut self, sequence: u64) {
        let at = self.postponed.iter().position(|postponed| postponed.sequence == sequence);
        self.cost -= at.and_then(|at| self.postponed.remove(at)).map_or(0, |postponed| postponed.cost);
    }

    /// Number of postponed messages.
    pub(super) fn len(&self) -> usize {
        self.postponed.len()
    }
}

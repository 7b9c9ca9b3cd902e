//! Whose turn it is: a channel has requeued messages, redeliveries, and new messages. Pure.
//!
//! Each source has a place in a line, and the one that comes first delivers next. That moves it back by what it has
//! delivered, so none of them waits for long, however many messages the others have.

/// Places that a delivery takes. What is delivered again takes one, so that a channel whose consumers fail at everything
/// does not go through its whole backlog meanwhile.
const WIDTH: u64 = 8;
/// The place before all others.
pub(super) const FRONT: Place = Place::InLine(0);

/// Where messages wait that the cursor has passed, and that can be delivered now. The upper ones come first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Place {
    InLine(u64),
    /// Under `priority` or `fair`: their class has yet to be read.
    Unsorted,
    /// They wait for the turn of their class.
    Sorted,
}

impl Place {
    pub(super) const fn in_line(self) -> Option<u64> {
        if let Self::InLine(place) = self { Some(place) } else { None }
    }
}

/// From where messages are delivered, and for what they are read back. Where two have the same place in the line, the upper one
/// comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reader {
    /// What consumers gave back.
    Again,
    /// The range that was queued for redelivery in the channel and is being delivered.
    Redeliveries,
    Cursor,
}

#[derive(Debug, Default)]
pub(super) struct Turns {
    /// Where the last delivery was.
    now: u64,
    /// For each source, the place behind its last delivery.
    next: [u64; 3],
}

impl Turns {
    /// Where a source is in the line.
    pub(super) fn place(&self, reader: Reader) -> u64 {
        self.next[reader as usize].max(self.now)
    }

    /// Note that a source was at `place` and has delivered `count` messages.
    pub(super) fn served(&mut self, reader: Reader, place: u64, count: u64) {
        let width = if reader == Reader::Again { 1 } else { WIDTH };
        self.now = place;
        self.next[reader as usize] = place + count * width;
    }

    /// The place of a message after so many deliveries, while `waiting` others wait: behind at most 10 of them after the
    /// first, 100 after the second, and so on. One that was never delivered waits for none.
    pub(super) fn behind(&self, attempts: u16, waiting: u64) -> Place {
        let last = self.next.into_iter().fold(self.now, u64::max);
        let most = if attempts == 0 { 0 } else { 10_u64.pow(attempts.min(12).into()) };
        let distance = most.min(waiting) * WIDTH;
        // Neighbours that are far from their turn share a place, and so an entry in memory.
        let grain = 1 << (distance / 8).max(1).ilog2();
        Place::InLine((last + distance) / grain * grain)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_goes_further_back_each_time_but_never_behind_later_ones() {
        let mut turns = Turns::default();
        turns.served(Reader::Cursor, 1000, 0);
        let others =
            |attempts, waiting| (turns.behind(attempts, waiting).in_line().unwrap() - 1000).div_ceil(WIDTH);
        assert_eq!([0, 1, 2, 3].map(|attempts| others(attempts, 5)), [0, 5, 5, 5]);
        let far = [1, 2, 3].map(|attempts| others(attempts, 1_000_000));
        assert!(far[0] == 10 && (88..=100).contains(&far[1]) && (875..=1000).contains(&far[2]), "{far:?}");
        assert!(others(u16::MAX, u64::MAX / 16) > 100_000_000_000);
    }
}

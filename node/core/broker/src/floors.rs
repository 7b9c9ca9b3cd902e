//! Where the numbers of a new topic begin. Pure.
//!
//! No number is used twice under one name, so a new topic begins above all deleted ones. And the disk may have lost a topic
//! of that name, so the numbers that an earlier life may have given it stay unknown:
//!
//! ```text
//!   deleted before this start     unknown: a replica may have these     new messages
//! |---------------------------|.....................................|###############>
//!                             ^ at_start                            ^ this_start, or journalled if that is higher
//! ```

use std::{collections::BTreeMap, ops::Range};

use bruit_journal::{LEFT_OUT, numbering::Numbering};
use bruit_wire::{TopicName, amqp};

/// Most deleted topics whose end is remembered.
const DELETED_MAX: usize = 16_384;
/// Auto-delete queues are remembered apart, since clients delete them all day: between this many and twice as many.
const TEMPORARY_MIN: usize = 4_096;

/// The first sequence numbers for new topics.
#[derive(Debug)]
pub(crate) struct Floors {
    /// Above the numbers of all deleted topics that were journalled. The journal keeps this number.
    journalled: u64,
    /// Above the numbers of the topics that were deleted before this start, or that `deleted` has no room for.
    at_start: u64,
    /// No journalled message gets a lower number since this start.
    this_start: u64,
    /// For ephemeral and private topics. Starts from the time at which the node started, because earlier numbers are not kept.
    ephemeral: u64,
    /// The topics that were deleted since this start.
    deleted: BTreeMap<TopicName, Deleted>,
    /// The same for auto-delete queues: the latest, and those before them.
    temporary: [BTreeMap<TopicName, Deleted>; 2],
    /// Above the numbers of those that `temporary` has no room for.
    temporary_forgotten: u64,
}

#[derive(Debug, Clone, Copy)]
struct Deleted {
    /// The number behind the topic's last message.
    below: u64,
    reach: Reach,
}

/// Which messages a deletion takes, besides those on this disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reach {
    /// The news is late. The disk may have lost a later topic of that name.
    Known,
    /// It is happening now, and so takes whatever earlier lives of this node have accepted. Their numbers may be higher
    /// than this life's, if the disk was set back.
    EarlierLives,
}

impl Floors {
    /// For a node that starts at `wall_ms`, and whose journal has the floor `recovered`.
    pub(crate) fn new(recovered: u64, numbering: Numbering, wall_ms: u64) -> Self {
        let journalled = recovered.max(1);
        Self {
            journalled,
            at_start: journalled,
            this_start: numbering.first_after(journalled),
            // Seconds since the epoch, followed by 16 bits. Earlier starts have used only lower numbers, at fewer than
            // 65,536 messages a second.
            ephemeral: (wall_ms / 1000) << 16,
            deleted: BTreeMap::new(),
            temporary: Default::default(),
            temporary_forgotten: 0,
        }
    }

    /// The unknown numbers of a new topic. Its first message gets the one behind them.
    pub(crate) fn unknown(&self, name: &TopicName) -> Range<u64> {
        if ends_with_process(name) {
            return self.ephemeral..self.ephemeral;
        }
        let forgotten = if is_temporary(name) { self.temporary_forgotten } else { 0 };
        let from = self.at_start.max(self.deleted_below(name)).max(forgotten);
        let first = self.this_start.max(self.journalled);
        // Only a start leaves a gap, and that is a wide one.
        if from.saturating_add(LEFT_OUT) <= self.this_start { from..first } else { first..first }
    }

    /// Note that a topic was deleted. `unused` are the numbers between its last message and its next one.
    pub(crate) fn note_deleted(&mut self, name: &TopicName, unused: Range<u64>, reach: Reach) {
        if ends_with_process(name) {
            self.ephemeral = self.ephemeral.max(unused.end);
            return;
        }
        self.journalled = self.journalled.max(unused.end);
        let reach = self.deletion(name).map_or(reach, |earlier| earlier.reach.max(reach));
        let below = if reach == Reach::EarlierLives { unused.end } else { unused.start };
        if is_temporary(name) {
            return self.note_temporary(name, Deleted { below, reach });
        }
        self.deleted.insert(name.clone(), Deleted { below, reach });
        if self.deleted.len() > DELETED_MAX
            && let Some((_, forgotten)) = self.deleted.pop_first()
        {
            self.at_start = self.at_start.max(forgotten.below);
        }
    }

    fn note_temporary(&mut self, name: &TopicName, deleted: Deleted) {
        let [latest, earlier] = &mut self.temporary;
        latest.insert(name.clone(), deleted);
        if latest.len() >= TEMPORARY_MIN {
            let forgotten = std::mem::replace(earlier, std::mem::take(latest));
            let ends = forgotten.into_values().map(|it| it.below);
            self.temporary_forgotten = ends.fold(self.temporary_forgotten, u64::max);
        }
    }

    fn deletion(&self, name: &TopicName) -> Option<&Deleted> {
        self.temporary.iter().chain([&self.deleted]).find_map(|deleted| deleted.get(name))
    }

    /// The number behind the messages that were deleted with a topic since this start.
    pub(crate) fn deleted_below(&self, name: &TopicName) -> u64 {
        self.deletion(name).map_or(0, |deleted| deleted.below)
    }

    /// Whether everything that earlier lives of this node have accepted for a topic is deleted.
    pub(crate) fn has_deleted_earlier_lives(&self, name: &TopicName) -> bool {
        self.deletion(name).is_some_and(|deleted| deleted.reach == Reach::EarlierLives)
    }

    /// The number behind the messages of all topics that were deleted before this start.
    pub(crate) const fn at_start(&self) -> u64 {
        self.at_start
    }

    /// The floor that the journal has to keep.
    pub(crate) const fn journalled(&self) -> u64 {
        self.journalled
    }
}

/// Whether a topic outlasts no restart, and has no copies. Its deletion then says nothing about the numbers of other topics.
fn ends_with_process(name: &TopicName) -> bool {
    name.is_ephemeral() || amqp::is_exclusive(name.as_str())
}

fn is_temporary(name: &TopicName) -> bool {
    amqp::Kind::of(name.as_str()) == Some(amqp::Kind::AutoDeleteQueue)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deleted_auto_delete_queues_take_no_room_from_other_topics() {
        let name = |text: &str| TopicName::new(text).unwrap();
        let mut floors = Floors::new(1, Numbering::default().with_gap(), 0);
        let first = floors.unknown(&name("alerts")).end;
        floors.note_deleted(&name("alerts"), first..first, Reach::EarlierLives);
        let last = first + 2 * DELETED_MAX as u64;
        for end in first..=last {
            floors.note_deleted(&name(&format!("amq.t.{end}")), end..end, Reach::EarlierLives);
        }
        assert_eq!((floors.deleted_below(&name("alerts")), floors.at_start()), (first, 1));
        assert_eq!(floors.unknown(&name("lost")), 1..last);

        let [oldest, newest] = [first, last].map(|end| name(&format!("amq.t.{end}")));
        assert_eq!([&oldest, &newest].map(|it| floors.deleted_below(it)), [0, last]);
        assert!(floors.unknown(&oldest).is_empty(), "a replica must not bring its messages back");
    }
}

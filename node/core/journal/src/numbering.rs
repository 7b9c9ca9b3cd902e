//! Which sequence numbers a start leaves out. Pure.
//!
//! A node cannot know what its disk has lost: the last batch before a crash, or everything since a backup. Its replicas may
//! have those messages. So each start leaves a gap in every topic, wide enough for whatever earlier lives have used:
//!
//! ```text
//!   finished      backlog          unknown            new messages
//! |-----------|############|.......................|###############>
//!                          ^ the disk's next       ^ this start's first number
//! ```
//!
//! The numbers of a gap are *unknown*: neither present nor finished. They stay so in checkpoints and in what other nodes are
//! told, so a replica that has such a message can give it back, however many restarts later.

use crate::{index::LEFT_OUT, ranges::RangeSet, replay::RecoveredTopic};

/// How fast first numbers rise with the time, per millisecond. A topic takes fewer messages than that on average.
const RATE: u64 = 64;
/// When they were 0: 1 January 2020, in milliseconds since 1970.
const EPOCH_MS: u64 = 1_577_836_800_000;
/// They rise no further, so that a wrong clock cannot use up the 48 bits of an id. A right one gets here in 2089.
const CLOCK_MAX: u64 = 1 << 47;
/// Each node adds a number below this one, which sets its ids apart from those of a node with the same 16 bits in front.
const OFFSETS: u64 = 1 << 44;
/// A copy that takes another id adds at least so much to that number, and up to so much more.
const FORK_MIN: u64 = 1 << 36;
const FORK_SPREAD: u64 = 1 << 40;
/// Longest time for which numbers are left out at one start, ms: ten years.
const AGE_MAX: u64 = 3650 * 86_400_000;
/// How long the gap of a start stays unknown, ms: a week, as long as the mesh remembers deletions.
const UNKNOWN_FOR: u64 = 7 * 86_400_000;
/// Most unknown ranges that a topic keeps over a start.
const UNKNOWN_MAX: usize = 256;

/// Where the numbers of this start begin. The default leaves none out, which suits a node that never has replicas.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Numbering {
    /// Above what every earlier life has used, whatever the disk says, unless a topic has outrun the clock.
    by_clock: u64,
    /// For a topic that has: the numbers that it may have used since the disk's last start.
    since_last_start: u64,
    /// Comes on top, for the last batch before a crash.
    margin: u64,
    /// How far earlier moves of the directory have put its numbers ahead of the clock.
    shift: u64,
}

impl Numbering {
    /// The numbering of a node that starts at `wall_ms`, `age_ms` after the last start that its disk remembers. Starts
    /// in a row have different `turn`s, so they use different numbers even if none of them gets to write anything.
    #[must_use]
    pub fn new(node: u64, turn: u64, wall_ms: u64, age_ms: u64) -> Self {
        let clock = wall_ms.saturating_sub(EPOCH_MS).saturating_mul(RATE).min(CLOCK_MAX);
        Self {
            by_clock: (node >> 16) % OFFSETS + clock,
            since_last_start: age_ms.min(AGE_MAX) * RATE,
            margin: (turn + 1) * LEFT_OUT,
            shift: 0,
        }
    }

    /// The same for a directory that has left out numbers at `earlier` moves, and leaves out some more `now`. Its copies in other
    /// places leave out other amounts.
    #[must_use]
    pub fn moved(self, earlier: u64, now: u64) -> Self {
        if self == Self::default() {
            return self;
        }
        Self { shift: earlier, margin: self.margin.saturating_add(now), ..self }
    }

    /// The same with a gap in any case, for a disk that has messages which it cannot read.
    #[must_use]
    pub fn with_gap(self) -> Self {
        Self { margin: self.margin.max(LEFT_OUT), ..self }
    }

    /// The first number of this start in a topic whose `next` number is known to the disk.
    #[must_use]
    pub const fn first_after(self, next: u64) -> u64 {
        let by_clock = self.by_clock.saturating_add(self.shift);
        let unused = if next < by_clock { by_clock } else { next.saturating_add(self.since_last_start) };
        unused.saturating_add(self.margin)
    }

    /// Leave this start's gap in a topic, and give up on old ones.
    pub fn apply(self, topic: &mut RecoveredTopic) {
        self.close_old_gaps(topic);
        let state = &mut topic.state;
        let flows = state.mark == state.next && state.channels.iter().any(|channel| channel.next < u64::MAX);
        let gap = state.next;
        state.next = self.first_after(gap);
        topic.lost.insert(gap, state.next);
        if flows {
            state.mark = state.next;
        }
    }

    /// Gaps would pile up with each start. Their numbers say how old they are.
    fn close_old_gaps(self, topic: &mut RecoveredTopic) {
        let old = self.by_clock.saturating_sub(UNKNOWN_FOR * RATE);
        // Behind an unfinished message, a gap that is called finished takes many records to describe.
        let cursors = topic
            .state
            .channels
            .iter()
            .map(|channel| channel.held.first().map_or(channel.next, |held| held.first));
        let unfinished = topic.runs.at_or_after(cursors.fold(topic.state.mark, u64::min));
        let limit = unfinished.map_or(u64::MAX, |run| run.span.first).min(old);
        // A narrow gap comes from damage, which may be recent. The last one is part of the gap of this start.
        let is_closed =
            |&(first, end): &(u64, u64)| end - first >= LEFT_OUT && end <= limit && end < topic.state.next;
        topic.lost = topic.lost.iter().filter(|gap| !is_closed(gap)).collect::<RangeSet>();
        topic.lost.shrink(UNKNOWN_MAX);
    }
}

/// Another id for a copy of `node` that goes on beside it.
///
/// The low 16 bits stay, because stored messages have them in their ids. So the numbers have to differ: the bits that set them
/// apart rise, by more than any move leaves out.
#[must_use]
pub const fn forked_id(node: u64, random: u64) -> u64 {
    let offset = ((node >> 16) + FORK_MIN + random % FORK_SPREAD) % OFFSETS;
    let top = (random >> 16) / OFFSETS * OFFSETS;
    (top + offset) << 16 | (node & 0xffff)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{checkpoint::TopicState, index::RunList};

    const TODAY: u64 = 1_800_000_000_000;
    const DAY: u64 = 86_400_000;

    fn start(day: u64, turn: u64) -> Numbering {
        Numbering::new(0x1234_5678_9abc_def0, turn, TODAY + day * DAY, DAY)
    }

    #[test]
    fn a_start_from_an_old_backup_comes_after_every_life_since() {
        let backup = start(0, 0).first_after(1) + 500;
        let last = (1..=30).fold(backup, |next, day| start(day, day % 4).first_after(next) + 1_000_000);
        assert!(start(31, 0).first_after(backup) > last);
    }

    #[test]
    fn a_topic_that_has_outrun_the_clock_still_leaves_room_for_what_is_lost() {
        let ahead = start(9, 0).first_after(1);
        assert_eq!(start(0, 1).first_after(ahead), ahead + DAY * RATE + 2 * LEFT_OUT);
        assert_eq!(Numbering::default().first_after(7), 7);
        assert!(Numbering::new(u64::MAX, 3, u64::MAX, u64::MAX).first_after(1) < 1 << 48);
    }

    #[test]
    fn ten_thousand_nodes_with_the_same_sixteen_bits_use_different_numbers() {
        let ids = (1..=10_000_u64).map(|node| node.wrapping_mul(0x9e37_79b9_7f4a_7c15) << 16);
        let mut firsts: Vec<u64> = ids.map(|id| Numbering::new(id, 0, TODAY, 0).first_after(1)).collect();
        firsts.sort_unstable();
        assert!(firsts.windows(2).all(|pair| pair[1] - pair[0] > 10_000));
    }

    #[test]
    fn a_fork_keeps_the_bits_of_its_message_ids_and_numbers_far_above() {
        let node = 0x1234_5678_9abc_def0;
        let first = |id| Numbering::new(id, 0, TODAY, 0).first_after(1);
        for fork in [0, 77, u64::MAX].map(|random| forked_id(node, random)) {
            assert_eq!(fork & 0xffff, node & 0xffff);
            assert!(first(fork) >= first(node) + FORK_MIN);
        }
    }

    #[test]
    fn a_gap_stays_unknown_for_a_week() {
        let first = start(0, 0).first_after(1);
        let unknown_on = |day| {
            let state = TopicState { next: first + 10, mark: first + 10, ..TopicState::default() };
            let lost = [(1, first), (first + 3, first + 4)].into_iter().collect();
            let mut topic =
                RecoveredTopic { state, runs: RunList::default(), lost, finished_damaged: [].into() };
            start(day, 0).apply(&mut topic);
            assert!(topic.lost.contains(first + 10) && topic.lost.contains(first + 3));
            topic.lost.contains(1)
        };
        assert_eq!([unknown_on(6), unknown_on(8)], [true, false]);
    }
}

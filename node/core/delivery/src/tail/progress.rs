//! Where a topic has ended at recent moments. Pure.
//!
//! A node in a mesh keeps the last minutes of every topic. Finding their beginning on disk would make each topic read the
//! records of all others.

use std::collections::VecDeque;

/// How far back the marks reach, and the least time between two, in ms.
const REACH: u64 = 15 * 60_000;
const DISTANCE: u64 = 1_000;
/// Marks that are older than this are also about this far apart, ms.
const COARSE: u64 = 60_000;

#[derive(Debug, Default)]
pub struct Progress {
    /// The oldest comes first.
    marks: VecDeque<Mark>,
}

/// All messages below `end` were there at this time of the monotonic clock, in ms.
#[derive(Debug, Clone, Copy)]
struct Mark {
    at: u64,
    end: u64,
}

impl Progress {
    pub fn note(&mut self, end: u64, now: u64) {
        if self.marks.back().is_none_or(|last| last.end != end && last.at + DISTANCE <= now) {
            self.marks.push_back(Mark { at: now, end });
        }
        while self.marks.get(1).is_some_and(|second| second.at + REACH <= now) {
            self.marks.pop_front();
        }

        // The last of each period stays, since the topic may have rested from then on.
        let mut old = self.marks.partition_point(|mark| mark.at + COARSE <= now);
        while old > 1 {
            old -= 1;
            if self.marks[old - 1].at / COARSE == self.marks[old].at / COARSE {
                self.marks.remove(old - 1);
            }
        }
    }

    /// A number below which all messages are at least `age` ms old. `None` if no mark is as old.
    pub fn end_before(&self, age: u64, now: u64) -> Option<u64> {
        self.marks.iter().rev().find(|mark| mark.at.saturating_add(age) <= now).map(|mark| mark.end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_message_seems_older_than_it_is_and_few_marks_are_kept() {
        let mut progress = Progress::default();
        (0..=100_000).step_by(100).for_each(|now| progress.note(now, now));
        assert_eq!(progress.end_before(15_500, 100_000), Some(84_000));
        assert_eq!(progress.end_before(90_000, 100_000), None);

        progress.note(100_000, 900_000);
        assert_eq!(progress.marks.len(), 2);
        assert_eq!(
            [800_000, 801_000].map(|age| progress.end_before(age, 900_000)),
            [100_000, 59_000].map(Some)
        );
        progress.note(100_000, 100_000 + REACH);
        assert_eq!(progress.marks.len(), 1);
    }
}

//! The real size of the unfinished messages in runs that are partly finished.
//!
//! The index has only a run's total, and its mean misleads where the large jobs are those that fail. So runs are read once their
//! unfinished messages have come to rest. Until then the mean has to do.

use std::collections::BTreeMap;

use bruit_journal::{Run, ranges::RangeSet, store::Store};
use bruit_wire::TopicKey;

/// The partly finished runs of one log, by their first numbers.
#[derive(Default)]
pub(super) struct Sizes(BTreeMap<u64, Partial>);

struct Partial {
    run: Run,
    left: Left,
    /// Whether the count before found the same messages left.
    is_resting: bool,
    /// What was left when the run was last read, and its bytes.
    read: Option<(Left, u64)>,
}

/// The unfinished messages of a run, in short: enough to notice that they have changed.
#[derive(Default, Clone, Copy, PartialEq, Eq)]
struct Left {
    count: u64,
    sum_of_bounds: u64,
}

impl Left {
    fn of(run: &Run, backlog: &RangeSet) -> Self {
        let mut left = Self::default();
        for (first, end, ()) in backlog.overlapping(run.span.first, run.span.end()) {
            left.count += end - first;
            left.sum_of_bounds = left.sum_of_bounds.wrapping_add(first).wrapping_add(end);
        }
        left
    }
}

impl Sizes {
    /// Carry over what is known to the log as it is now.
    pub(super) fn updated(self, runs: &[Run], backlog: &RangeSet) -> Self {
        let partial = runs.iter().filter(|run| run.span.count > 1).filter_map(|run| {
            let left = Left::of(run, backlog);
            (1..u64::from(run.span.count)).contains(&left.count).then(|| {
                let before = self.0.get(&run.span.first);
                let is_resting = before.is_some_and(|it| it.left == left);
                (run.span.first, Partial { run: *run, left, is_resting, read: before.and_then(|it| it.read) })
            })
        });
        Self(partial.collect())
    }

    /// The bytes of the `count` unfinished messages of a run.
    pub(super) fn unfinished(&self, run: &Run, count: u64) -> u64 {
        match self.0.get(&run.span.first).and_then(|it| it.read) {
            Some((then, bytes)) => (bytes * count / then.count).min(run.own.into()),
            None => run.bytes_of(count).into(),
        }
    }

    /// The resting runs for which that is a guess, each with whether it was ever read.
    pub(super) fn guessed(&self) -> impl Iterator<Item = (Run, bool)> {
        let resting = self.0.values().filter(|it| it.is_resting);
        resting
            .filter(|it| it.read.is_none_or(|(then, _)| then != it.left))
            .map(|it| (it.run, it.read.is_some()))
    }

    /// Read one of [those](Self::guessed). `backlog` is that of the last update.
    pub(super) async fn read(&mut self, store: &Store, log: &TopicKey, run: &Run, backlog: &RangeSet) {
        let Some(partial) = self.0.get_mut(&run.span.first) else { return };
        let (mut found, mut bytes) = (0, 0);
        for record in store.read(log, run).await.unwrap_or_default() {
            let unfinished = backlog.within(record.span.first, record.span.end());
            for part in record.parts(unfinished) {
                found += u64::from(part.span.count);
                bytes += part.frames.len() as u64;
            }
        }

        // What cannot be read keeps the mean, so that a bad block is not asked for at every count.
        bytes += u64::from(run.bytes_of(partial.left.count.saturating_sub(found)));
        partial.read = Some((partial.left, bytes));
    }
}

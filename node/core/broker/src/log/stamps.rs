//! A cache of the stamps in runs. Pure.
//!
//! Retention and replication ask every few seconds where a topic's history begins, and the answer lies in the same run for a
//! long time. That run may span megabytes of other topics' records. What is on disk never changes, so no entry goes stale.

use std::collections::BTreeMap;

use bruit_journal::{Run, Span};

/// An entry that nobody has asked for is dropped after once to twice this time, in ms.
const UNUSED: u64 = 60_000;
/// Most groups in all entries. Beyond that, runs are read each time.
const GROUPS_MAX: usize = 256 * 1024;
/// What an entry itself counts for, in groups.
const ENTRY: usize = 8;

/// The stamps of one run.
#[derive(Debug)]
pub(crate) struct Stamps {
    pub(crate) run: Run,
    /// For neighbours with the same stamp: the number of the last one, and the stamp in ms since 1970.
    pub(crate) groups: Vec<(u64, u64)>,
}

impl Stamps {
    /// Nothing of `run` yet.
    fn before(run: &Run) -> Self {
        Self { run: Run { span: Span { count: 0, ..run.span }, len: 0, own: 0, ..*run }, groups: Vec::new() }
    }

    /// What `run` has beyond these. A run grows as long as it is the last one, and when it is merged.
    pub(crate) fn rest_of(&self, run: &Run) -> Option<Run> {
        let known = &self.run;
        (run.span.count > known.span.count).then(|| Run {
            span: Span { first: known.span.end(), count: run.span.count - known.span.count },
            offset: run.offset + known.len,
            len: run.len - known.len,
            own: run.own.saturating_sub(known.own),
            ..*run
        })
    }

    /// Add the numbers and stamps of the [rest](Self::rest_of) of `run`.
    pub(crate) fn complete(&mut self, run: &Run, rest: impl Iterator<Item = (u64, u64)>) {
        for (sequence, stamp) in rest {
            self.groups.pop_if(|(_, earlier)| *earlier == stamp);
            self.groups.push((sequence, stamp));
        }
        self.run = *run;
    }

    /// Whether `run` is this one, or has grown from it. One that was cut keeps its stretch, with fewer messages.
    fn begin(&self, run: &Run) -> bool {
        let known = &self.run;
        let growth = run.span.count.cmp(&known.span.count);
        run.span.first == known.span.first && growth.is_ge() && growth == run.len.cmp(&known.len)
    }

    const fn weight(&self) -> usize {
        ENTRY + self.groups.len()
    }
}

#[derive(Debug, Default)]
pub(crate) struct StampCache {
    /// By segment and offset, with the time of their last use.
    entries: BTreeMap<(u64, u32), (Stamps, u64)>,
    weight: usize,
    swept_at: u64,
}

impl StampCache {
    /// Take out what is known of `run`, which may be nothing.
    pub(crate) fn take(&mut self, run: &Run) -> Stamps {
        self.remove(run).filter(|stamps| stamps.begin(run)).unwrap_or_else(|| Stamps::before(run))
    }

    pub(crate) fn put(&mut self, stamps: Stamps, now: u64) {
        if self.swept_at + UNUSED <= now {
            self.entries.retain(|_, (_, used_at)| now < *used_at + UNUSED);
            self.weight = self.entries.values().map(|(stamps, _)| stamps.weight()).sum();
            self.swept_at = now;
        }

        // Two searches may have read the run at once.
        self.remove(&stamps.run);
        if self.weight + stamps.weight() <= GROUPS_MAX {
            self.weight += stamps.weight();
            self.entries.insert((stamps.run.segment, stamps.run.offset), (stamps, now));
        }
    }

    fn remove(&mut self, run: &Run) -> Option<Stamps> {
        let (stamps, _) = self.entries.remove(&(run.segment, run.offset))?;
        self.weight -= stamps.weight();
        Some(stamps)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(first: u64, count: u32, offset: u32, len: u32) -> Run {
        Run { span: Span { first, count }, segment: 1, offset, len, own: len, due: 0 }
    }

    #[test]
    fn only_what_a_run_has_gained_is_read_and_one_that_was_cut_is_read_anew() {
        let known = run(1, 3, 100, 300);
        let to_read = |asked: Run| {
            let mut cache = StampCache::default();
            let mut stamps = cache.take(&known);
            stamps.complete(&known, [(1, 10), (2, 10), (3, 20)].into_iter());
            assert_eq!(stamps.groups, [(2, 10), (3, 20)]);
            cache.put(stamps, 0);
            cache.take(&asked).rest_of(&asked)
        };
        assert_eq!(to_read(known), None);
        assert_eq!(to_read(run(1, 5, 100, 500)), Some(run(4, 2, 400, 200)));
        for other in [run(1, 2, 100, 300), run(2, 2, 100, 300), run(1, 4, 100, 300), run(1, 3, 900, 300)] {
            assert_eq!(to_read(other), Some(other));
        }
    }
}

//! Which messages a channel with `priority` or `fair` keeps of what it reads. Pure.
//!
//! The next messages of small tenants lie far apart, and a read for each would bring mostly other tenants' messages. But the
//! [`Tracks`] know what comes next. The *plan* has as many of those numbers as the cache has room for. A read for one of them
//! brings all in its run, and only they are kept. So a run is read once for each plan.
//!
//! A number leaves the plan when it is asked for, whatever comes of that. Those that are not in it are read like any other.

use bruit_journal::{
    Run,
    ranges::RangeSet,
    store::{NEAR, ReadBack},
};
use bruit_wire::nsq;

use crate::{
    picks::{PICKED_OVERHEAD, Pick},
    tail::Tail,
    tracks::Tracks,
};

/// Most messages in a plan. It is made under the channel's lock.
const PLANNED_MAX: usize = 100_000;
/// What a number takes in the plan, bytes.
const NUMBER_BYTES: usize = 16;
/// A read of a message that is not in the plan costs about as much as planning so many.
const MISS: u64 = 256;
/// Bytes within which short runs are read together.
const NEIGHBOURS_MAX: u32 = 256 * 1024;

#[derive(Debug, Default)]
pub(super) struct ReadPlan {
    /// Those that have not been asked for.
    numbers: RangeSet,
    /// It is made anew when [so many](Tracks::passed) messages have left the tracks.
    lasts_until: u64,
    /// The messages that were picked for it, and their bytes.
    picked: (usize, usize),
}

impl ReadPlan {
    /// What to read for the first message of `wanted`: some runs, and the numbers to pick from them. The cache has `room` bytes.
    pub(super) fn take(
        &mut self,
        wanted: &Run,
        tracks: &Tracks,
        tail: &Tail,
        room: usize,
    ) -> Option<(Vec<Run>, RangeSet)> {
        if tracks.passed() >= self.lasts_until {
            // The tenants' messages may differ in size, so those that were picked say more than those around this one.
            let (count, bytes) = self.picked;
            let size = bytes.checked_div(count).unwrap_or(wanted.bytes_of(1) as usize + PICKED_OVERHEAD);
            *self = Self::new(tracks, room / (size + NUMBER_BYTES));
        }
        if !self.numbers.contains(wanted.span.first) {
            self.lasts_until = self.lasts_until.saturating_sub(MISS);
            return None;
        }

        let mut runs = tail.runs_near(wanted.span.first, NEIGHBOURS_MAX);
        runs.truncate(runs.iter().take_while(|run| !is_long(run)).count().max(1));
        let (first, end) = (runs.first()?.span.first, runs.last()?.span.end());
        let numbers: RangeSet = self.numbers.within(first, end).collect();
        self.numbers.remove(first, end);
        runs.retain(|run| numbers.overlapping(run.span.first, run.span.end()).next().is_some());
        Some((runs, numbers))
    }

    fn new(tracks: &Tracks, count: usize) -> Self {
        let upcoming = tracks.upcoming(count.min(PLANNED_MAX));
        let neighbours = upcoming.chunk_by(|one, next| one + 1 == *next);
        Self {
            numbers: neighbours.map(|it| (it[0], it[0] + it.len() as u64)).collect(),
            // Later on, a read would bring too little that is still to come.
            lasts_until: tracks.passed() + upcoming.len() as u64 / 2,
            picked: (0, 0),
        }
    }

    /// Copy the messages with these `numbers`.
    pub(super) fn pick(&mut self, numbers: &RangeSet, records: &[ReadBack]) -> Pick {
        let (mut pick, mut count) = (Pick::default(), 0);
        for ReadBack { span, frames, .. } in records {
            let mut frames = (span.first..).zip(nsq::message_frames(frames));
            for sequence in
                numbers.overlapping(span.first, span.end()).flat_map(|(first, end, ())| first..end)
            {
                let Some((_, frame)) = frames.find(|(number, _)| *number == sequence) else { break };
                pick.push(sequence, frame);
                count += 1;
            }
        }
        self.picked = (self.picked.0 + count, self.picked.1 + pick.bytes());
        pick
    }
}

/// Whether it pays to read only parts of a run.
pub(super) const fn is_long(run: &Run) -> bool {
    run.span.count > 1 && run.len > NEAR
}

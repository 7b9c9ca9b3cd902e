//! Carries out late news by its time, for commands without [boundaries](super::boundaries).
//!
//! A deletion takes what was published before it. That is off by as much as two clocks differ.

use std::sync::Arc;

use bruit_journal::ranges::RangeSet;

use super::Topic;
use crate::channel::Channel;

impl Topic {
    /// The number behind the last message that was published until `time_ms`, and whether later ones follow.
    pub(crate) async fn published_until(&self, time_ms: u64) -> (u64, bool) {
        let next = self.stage.lock().next();
        // Staged messages have to be on disk, where their times are looked up.
        drop(self.shared.commits.wait(self.shared.commits.barrier()).await);
        let end = self.positions().sequence_at(time_ms).await;

        let has_grown = self.stage.lock().next() != next;
        // Numbers without a message may stand for later ones that a replica has.
        self.with_tail(|tail| {
            (
                tail.existing(0..end).last().map_or(0, |range| range.end),
                has_grown || tail.run_from(end).is_some(),
            )
        })
    }

    /// Drop what a channel had at `time_ms`, when the messages below `end` had been published. A dead letter that has died since
    /// was in another channel then, so it stays.
    pub(crate) fn empty_channel_as_of(self: &Arc<Self>, channel: &Arc<Channel>, end: u64, time_ms: u64) {
        let later = channel.died_after(time_ms);
        if later.is_empty() {
            self.empty_channel_below(channel, end);
        } else {
            channel.finish_ranges(&RangeSet::from_iter([(0, end)]).difference(&later));
        }
    }
}

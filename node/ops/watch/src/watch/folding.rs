//! Sums the rows of a topic's [broadcast](super::broadcast) channels. Pure.
//!
//! Each is diagnosed before that: in a sum, hundreds of sound processes would hide one that is stuck.

use std::mem::take;

use super::{
    broadcast::{ALL, is_broadcast},
    rows::{ChannelRow, TopicRow},
};

impl TopicRow {
    /// Replace the rows of its broadcast channels with their sum.
    pub fn fold_broadcasts(&mut self) {
        self.fold_broadcasts_except(|_| false);
    }

    pub(super) fn fold_broadcasts_except(&mut self, mut stays: impl FnMut(&ChannelRow) -> bool) {
        let rows =
            Vec::from_iter(self.channels.extract_if(.., |row| is_broadcast(&row.channel) && !stays(row)));
        let count = rows.len() as u64;
        let Some(mut sum) = rows.into_iter().reduce(with_sibling) else { return };

        ALL.clone_into(&mut sum.channel);
        // Quantiles have no sum.
        sum.local.latency = None;
        sum.screen_mut().into_iter().for_each(|screen| screen.clients.clear());
        self.channels.insert(self.channels.partition_point(|row| row.channel.as_str() < ALL), sum);
        self.channel_count = self.channel_count.saturating_sub(count - 1).max(self.channels.len() as u64);
    }
}

/// Add another channel of the same topic. Of the local figures, only the gauges are summed.
fn with_sibling(mut sum: ChannelRow, mut row: ChannelRow) -> ChannelRow {
    for part in take(&mut row.nodes) {
        match sum.nodes.iter_mut().find(|known| known.at.node == part.at.node) {
            Some(known) => known.value.add(part.value),
            None => sum.nodes.push(part),
        }
    }
    sum.trouble = sum.trouble.or(row.trouble);
    sum.wait = sum.wait.or(row.wait.take());
    sum.local.stats.client_count += row.local.stats.client_count;
    sum.local.stats.full |= row.local.stats.full;
    sum.add(row);
    sum
}

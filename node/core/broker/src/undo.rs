//! Brings back what a policy has dropped here after a user had relaxed it elsewhere. The cluster decides since when.
//!
//! Channels [remember their drops](bruit_delivery::queue::dropped), but only in memory and not for long. A filter needs no such
//! record for what was published after its change: the messages themselves say whether it has rejected them.

use std::sync::{Arc, atomic::Ordering};

use bruit_delivery::queue::dropped::DropPolicy;
use bruit_journal::ranges::RangeSet;
use bruit_policy::Policies;
use bruit_wire::{NodeMs, WallMs, nsq::MessageView};
use serde::{Deserialize, Serialize};

use crate::{channel::Channel, parts::LateNews, topic::Topic};

/// A moment in the past, by both clocks of this node. Only the wall time is stored, since node time ends with the process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Moment {
    /// 0 if it was before the start.
    #[serde(skip)]
    pub node: NodeMs,
    /// No message that this node has accepted since has a lower timestamp.
    pub wall: WallMs,
}

impl LateNews<'_> {
    /// The moment that was `age_ms` ago, however the wall clock has been set since.
    pub fn moment_before(&self, age_ms: u64) -> Moment {
        let clock = self.broker.clock();
        let wall_ms = clock.stamp_before(clock.age_beyond_doubt(age_ms));
        let (node_ms, wall_ms) = match clock.now().checked_sub(age_ms) {
            Some(node_ms) => (node_ms, wall_ms),
            // Only the mesh remembers that the clock of an earlier process was behind.
            None => (0, self.broker.shared().standing.lock().lowest_stamp(None, wall_ms)),
        };
        Moment { node: NodeMs(node_ms), wall: WallMs(wall_ms) }
    }

    /// Say whether drops may have to be undone, even those after which this node has stayed in touch with most others.
    pub fn doubt_drops(&self, is_in_doubt: bool) {
        self.broker.shared().doubts_drops.store(is_in_doubt, Ordering::Relaxed);
    }
}

impl Topic {
    /// The channels in which a policy is laxer now than it was `before`.
    pub fn relaxed_channels(&self, policy: DropPolicy, before: &Policies) -> Vec<Arc<Channel>> {
        let after = self.shared().policies();
        let mut channels = self.channels();
        channels.retain(|it| policy.is_relaxed(self.name().as_str(), it.name().as_str(), before, &after));
        channels
    }

    /// Bring back the drops that those channels remember since a node time, without a look at the disk.
    pub fn undo_noted_drops(&self, policy: DropPolicy, before: &Policies, since: u64) {
        for channel in self.relaxed_channels(policy, before) {
            self.bring_back(&channel, &channel.take_drops(policy, since));
        }
    }

    /// What a channel has dropped `since` some moment by a policy as it was `before`.
    #[bruit_env::compiled_once]
    pub async fn take_drops(
        &self,
        channel: &Channel,
        policy: DropPolicy,
        before: &Policies,
        since: Moment,
    ) -> RangeSet {
        let mut suspects = channel.take_drops(policy, since.node.0);
        if policy != DropPolicy::Only || channel.name().is_ephemeral() {
            return suspects;
        }
        let filter_in = |policies: &Policies| policies.only(self.name().as_str(), channel.name().as_str());
        let Some(old) = filter_in(before) else { return RangeSet::default() };
        let new = filter_in(&self.shared().policies());

        // Another node's clock has stamped the messages of a copy.
        if channel.follows() && self.is_journalled() && !self.key().is_replica() {
            let first = self.positions().first_since(since.wall.0).await.max(channel.began());
            suspects.extend(self.positions().stored(self.messages().unseen_from()).within(first, u64::MAX));
        }
        let since_start = || RangeSet::from_iter([(self.positions().position_at_start(None).end, u64::MAX)]);
        let filters = channel.old_filters();
        let suspects = suspects.difference(&filters.first().map_or_else(since_start, |it| it.spared.clone()));
        let is_newly_wanted = |it: &MessageView<'_>| {
            !old.fits(it.content()) && new.as_ref().is_none_or(|new| new.fits(it.content()))
        };
        // If they cannot be read now, all of them come again.
        let mut dropped = self.history().sieve(suspects.clone(), is_newly_wanted).await.unwrap_or(suspects);

        // The filter may have changed again since. What has outlasted one filter, and fits all later ones, went to consumers.
        let mut fitting = dropped.clone();
        for (later, earlier) in filters.iter().zip(filters.iter().skip(1)) {
            fitting =
                self.history().sieve(fitting, |it| later.only.fits(it.content())).await.unwrap_or_default();
            dropped = dropped.difference(&fitting.intersection(&earlier.spared));
        }
        dropped
    }

    /// Have a channel deliver dropped messages after all.
    pub fn bring_back(&self, channel: &Arc<Channel>, numbers: &RangeSet) {
        let numbers = numbers.difference(&self.cancelled());
        let count = if numbers.is_empty() { 0 } else { channel.redeliver(&numbers, 0, false) };
        if count > 0 {
            let (topic, channel) = (self.name(), channel.name());
            tracing::info!(count, "{topic}/{channel} gets messages back that an outdated policy had dropped");
        }
    }
}

//! Begins an `#ephemeral` channel where its consumer has got to, or where it has subscribed.
//!
//! Such a channel exists here only while it has a consumer or a link. Its consumer may be older than that: this node is new, has
//! restarted, or was cut off. The messages in between are those that the topic keeps for [late channels](crate::unheard).
//! A topic in memory keeps none of those, except during a [`Grace`].

use std::{collections::BTreeSet, sync::Arc};

use bruit_journal::{LEFT_OUT, admission::Refused, ranges::RangeSet};
use bruit_wire::{ChannelName, TopicName};

use crate::{
    channel::{Channel, consumed::Consumed},
    shared::Shared,
    topic::parts::Broadcasts,
};

/// A partition of a minute, and the time that the mesh takes to heal.
const GRACE_MS: u64 = 90_000;

/// A time in which a topic in memory expects links, and keeps the newest messages that its channels have passed.
#[derive(Debug)]
pub(super) struct Grace {
    /// In ms of node time.
    until: u64,
    /// The channels whose links have broken. The topic stays for them.
    awaited: BTreeSet<ChannelName>,
}

impl Grace {
    /// Consumers on other nodes have yet to hear that this one has the topic.
    pub(super) fn of_new_topic(name: &TopicName, shared: &Shared) -> Option<Self> {
        let has_mesh = || !shared.kept_for_channels.lock().is_empty();
        (name.is_ephemeral() && has_mesh())
            .then(|| Self { until: shared.clock.now() + GRACE_MS, awaited: BTreeSet::new() })
    }
}

/// What a channel gets of the messages before its beginning.
struct Owed {
    start: u64,
    unwanted: RangeSet,
    /// How many it misses because they exceed its limit, and because they are no longer stored.
    surplus: u64,
    gone: u64,
}

impl Broadcasts<'_> {
    /// Find or create an ephemeral channel, and have it get the messages from `first` on that are not `consumed`. The mesh has
    /// had the channel `since` some message, so the later ones wait for no lasting channel.
    ///
    /// # Errors
    /// The topic is being deleted, or has reached its limit of channels.
    pub fn resume_channel(
        &self,
        name: &ChannelName,
        first: u64,
        consumed: &Consumed,
        since: u64,
    ) -> Result<Arc<Channel>, Refused> {
        debug_assert!(name.is_ephemeral(), "the journal says where others begin");
        if let Some(grace) = &mut self.topic.core.lock().grace {
            grace.awaited.remove(name);
        }
        self.topic.unclaimed().note_listener_since(since);
        if let Some(channel) = self.topic.channel(name.as_str()) {
            self.extend_resumed(&channel, first, consumed);
            return Ok(channel);
        }

        let owed = self.owed(first, self.topic.messages().end(), consumed);
        let channel = self.topic.channel_or_create_at(name, owed.start, &owed.unwanted, since)?;
        // Another thread may have created it first.
        self.give_owed(&channel, &owed);
        Ok(channel)
    }

    /// The same for a channel that exists. It has had everything since its beginning.
    pub fn extend_resumed(&self, channel: &Arc<Channel>, first: u64, consumed: &Consumed) {
        self.give_owed(channel, &self.owed(first, channel.began(), consumed));
    }

    fn owed(&self, first: u64, end: u64, consumed: &Consumed) -> Owed {
        // Numbers beyond the topic's end are those of a life that the disk has lost.
        let (first, mut unwanted) = match first > self.topic.messages().end() && !self.topic.key.is_replica()
        {
            true => (self.topic.positions().first_after(first), RangeSet::default()),
            false => (first, consumed.0.clone()),
        };
        unwanted.extend(self.topic.cancelled().iter());

        let present = self.present(first, end);
        let wanted = present.difference(&unwanted);
        let surplus = wanted.count().saturating_sub(self.topic.shared.limits.mem_queue_size as u64);
        let start = nth(&wanted, surplus).unwrap_or(end);

        // What a copy lacks, its owner may yet bring.
        let can_tell = consumed.first_wanted().is_some() && !self.topic.key.is_replica();
        let gone = if can_tell { self.count_gone(first, end, &present.union(unwanted.clone())) } else { 0 };
        Owed { start, unwanted, surplus, gone }
    }

    fn give_owed(&self, channel: &Arc<Channel>, owed: &Owed) {
        self.topic.extend_channel(channel, owed.start..channel.began(), &owed.unwanted);
        channel.note_missed(owed.surplus, "it is behind by more than --mem-queue-size");
        channel.note_missed(owed.gone, "this node no longer has them");
    }

    /// Whether it has any message that a channel could still get.
    pub fn has_messages_from(&self, first: u64) -> bool {
        self.topic.with_tail(|tail| match self.topic.is_journalled() {
            true => tail.run_from(first).is_some(),
            false => tail.in_memory().any(|(span, _)| span.end() > first),
        })
    }

    fn present(&self, first: u64, end: u64) -> RangeSet {
        if first >= end {
            return RangeSet::default();
        }
        if self.topic.is_journalled() {
            return self.topic.with_tail(|tail| tail.existing(first..end)).into_iter().collect();
        }
        let all: RangeSet =
            self.topic.with_tail(|tail| tail.in_memory().map(|(span, _)| (span.first, span.end())).collect());
        all.within(first, end).collect()
    }

    /// How many numbers from `first` to `end` stood for messages, apart from those that are `accounted_for`.
    fn count_gone(&self, first: u64, end: u64, accounted_for: &RangeSet) -> u64 {
        // Each start leaves numbers out, so only a part of a hole that spans one can be counted.
        let started = self.topic.core.lock().first;
        let (end, published) = self.topic.with_tail(|tail| (end.min(tail.mark()), tail.message_count));
        let holes = |first: u64, end: u64| -> u64 {
            let sizes = accounted_for.missing(first.min(end), end).map(|(first, end)| end - first);
            sizes.filter(|size| *size < LEFT_OUT / 2).sum()
        };
        let of_earlier_starts = if self.topic.is_journalled() { holes(first, end.min(started)) } else { 0 };
        (of_earlier_starts + holes(first.max(started), end)).min(published)
    }

    /// Say that a link to an ephemeral channel has ended, and that its consumer may be back.
    pub fn await_link(&self, channel: &ChannelName) {
        if self.topic.is_journalled() {
            return;
        }
        let mut core = self.topic.core.lock();
        let mut awaited = core.grace.take().map(|grace| grace.awaited).unwrap_or_default();
        if awaited.len() < self.topic.shared.limits.max_channels {
            awaited.insert(channel.clone());
        }
        core.grace = Some(Grace { until: self.topic.shared.clock.now() + GRACE_MS, awaited });
    }

    pub(crate) fn awaits_link(&self) -> bool {
        self.topic.core.lock().grace.as_ref().is_some_and(|grace| !grace.awaited.is_empty())
    }

    /// End a grace whose time is up. Return whether a link was awaited in vain.
    pub(crate) fn end_grace(&self) -> bool {
        let now = self.topic.shared.clock.now();
        let Some(grace) = self.topic.core.lock().grace.take_if(|grace| grace.until <= now) else {
            return false;
        };
        self.topic.drop_oldest(0);
        !grace.awaited.is_empty()
    }
}

/// The number in a set that has so many others below it.
fn nth(numbers: &RangeSet, mut below: u64) -> Option<u64> {
    for (first, end) in numbers.iter() {
        if below < end - first {
            return Some(first + below);
        }
        below -= end - first;
    }
    None
}

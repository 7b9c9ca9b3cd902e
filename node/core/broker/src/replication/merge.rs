//! Merges what a replica knows into the topics that this node serves.
//!
//! Finished messages are merged by union, with three exceptions. A dead letter is not finished until it is a dead letter here
//! too. A redrive takes a dead letter only while the message is in its channel here. And a replay or redrive
//! [wins](bruit_journal::known_replays) over a node that has not heard of it.
//! When in doubt, a message is delivered again. After damage, see also [`doubts`](super::doubts).
//!
//! Leases and delays are merged by their attempts: see [`Queue::learn`](bruit_delivery::queue::Queue::learn).

use std::{collections::BTreeMap, sync::Arc};

use bruit_delivery::{
    dead_letters::{DeadLetters, dead_letter_channel, is_dead_letter_channel},
    queue::schedule::Schedule,
};
use bruit_env::AlignedBuf;
use bruit_journal::{
    NewRecord, Op, Span,
    admission::Refused,
    checkpoint::HeldRange,
    known_replays::ByChannel,
    ranges::RangeSet,
    record::{Found, Record, Walk},
};
use bruit_wire::{ChannelName, TopicKey};

use super::description::Description;
use crate::{
    channel::Channel,
    log::{chunk::Chunk, rest},
    parts::{Outgoing, ReplicaStore},
    topic::Topic,
};

/// Most spans to write for one record, whatever number another node names. They cover more messages than any topic has.
const SPANS_MAX: usize = 4096;

impl Outgoing<'_> {
    /// Apply what happened to a topic at another node. `is_deleted` tells which channels must not come back.
    ///
    /// # Errors
    /// The journal cannot be written. The other node must keep what it knows.
    pub async fn merge(
        &self,
        topic: &Arc<Topic>,
        theirs: &Description,
        is_deleted: impl Fn(&ChannelName) -> bool,
    ) -> Result<(), Refused> {
        rest::yield_after(theirs.channels.values().map(|channel| channel.finished.entries()).sum()).await;
        topic.replication().number_above(theirs.next).await?;
        // What is queued here below may count as a new replay, which must not discredit this very description.
        let ours = topic.replication().known_replays();
        for (name, channel) in theirs.channels.iter().filter(|(name, _)| !is_dead_letter_channel(name)) {
            let finished = channel.finished.difference(&channel.redeliveries.iter().collect());
            topic.replication().finish_elsewhere(
                name,
                &finished,
                &theirs.dead_letters(topic.name(), name),
                &channel.replays,
            );
        }

        let mut resumed = self.broker.replicas().reopen(topic, theirs, &is_deleted)?;
        resumed.extend(self.broker.failovers().resume_replays(topic, theirs, is_deleted).await?);
        self.learn_leases(topic, theirs, &ours);
        // A redriven message must be safe in its channel before it leaves the dead letters. An interrupted merge may have queued it.
        let has_redriven = |name| is_dead_letter_channel(name) && !theirs.redriven(name).is_empty();
        if !resumed.is_empty() || theirs.channels.keys().any(has_redriven) {
            self.wait_until_written(topic).await?;
        }
        for (name, channel) in theirs.channels.iter().filter(|(_, channel)| !channel.removed.is_empty()) {
            let _moving = self.broker.moving.lock().await;
            // A redriven message that is not in its channel here is a dead letter again.
            let dead_again = theirs.redriven(name).difference(&held_by_source(topic, name));
            let outdated = theirs.missed_there(&ours, name);
            topic.replication().finish_elsewhere(
                name,
                &channel.removed.difference(&dead_again).difference(&outdated),
                &DeadLetters::new(),
                &channel.replays,
            );
        }
        Ok(())
    }

    /// Wait until what the topic's channels have queued is on disk.
    pub(super) async fn wait_until_written(&self, topic: &Topic) -> Result<(), Refused> {
        self.broker.settled(self.broker.barrier()).await?;
        // The topic may have been reloaded before that was written.
        if topic.is_closed() { Err(Refused::Exiting) } else { Ok(()) }
    }

    /// Go on with the leases and delays that another node has served.
    fn learn_leases(&self, topic: &Topic, theirs: &Description, ours: &ByChannel) {
        let clock = self.broker.clock();
        let (wall, lead) = (clock.wall(), self.broker.shared().lead_of(topic.key()));
        let is_returning = !topic.key().is_replica() && self.broker.leases().holds_back();
        for (name, described) in &theirs.channels {
            let Some(channel) = topic.channel(name.as_str()) else { continue };
            let mut news = channel.without_known_delays(&described.delivered);
            // After a replay that they have not heard of, their attempts are those of an earlier round.
            let outdated = theirs.missed_there(ours, name);
            news.retain(|held| !outdated.contains(held.sequence));
            let held = news.iter().copied().map(HeldRange::from);
            let schedule = topic.with_tail(|tail| Schedule::of(held, !channel.follows(), tail, wall, lead));
            let at = |due, length| schedule.due(due, length).map(|due| clock.monotonic(due));
            channel.learn(news.into_iter(), at, is_returning);
        }
    }

    /// What this node must not finish, even if the other one calls it finished.
    fn not_finished_here(&self, key: &TopicKey, channel: &str, theirs: &Description) -> RangeSet {
        let Ok(name) = ChannelName::new(channel) else { return RangeSet::all() };
        let served = self
            .broker
            .served
            .get(key.as_str())
            .map(|topic| topic.replication().known_replays())
            .unwrap_or_default();
        let copied = self.broker.replicas.lock().known_replays(key);
        let replayed = theirs.missed_there(&served, &name).union(theirs.missed_there(&copied, &name));
        let dead = theirs.dead_letters(key.name(), &name).into_values();
        dead.chain([theirs.redriven(&name)]).fold(replayed, RangeSet::union)
    }
}

impl ReplicaStore<'_> {
    /// Turn the descriptions in `chunk` into records for this node's replicas: topics and channels that it lacks, the
    /// replays that it has missed, and finished messages, including those that it has yet to fetch.
    /// `is_wanted` gets the owner, topic and channel.
    pub fn news(&self, chunk: &Chunk, is_wanted: impl Fn(u64, &str, &str) -> bool) -> Option<Chunk> {
        let (mut news, described) = (AlignedBuf::default(), Description::parse(chunk));
        // A channel may have hundreds of records.
        let mut exemptions = BTreeMap::new();
        for found in Walk::new(&chunk.records, chunk.stamp, 0) {
            let Found::Record { offset, len, record } = found else { continue };
            let (topic, channel) = (record.topic(), record.channel());
            let Some((key, theirs)) = described.get_key_value(topic) else { continue };
            if !key.owner().is_some_and(|owner| is_wanted(owner, key.name().as_str(), channel)) {
                continue;
            }
            let (is_known, has_channel) = {
                let replicas = self.broker.replicas.lock();
                (replicas.contains(key), channel.is_empty() || replicas.has_channel(key, channel))
            };
            let is_new = !(is_known && has_channel);
            let mut change = |op, number| {
                // Changes with lower numbers than the replica's own would count as old.
                let number = if is_known { self.next_change_of(key) } else { number };
                NewRecord::Control { topic, channel, op, number }.encode(chunk.stamp, &mut news);
            };
            let exempt = &*exemptions
                .entry((topic, channel))
                .or_insert_with(|| self.broker.outgoing().not_finished_here(key, channel, theirs));
            let mut finished = RangeSet::default();
            match record {
                Record::Control { op: Op::ChannelCreated { first, follows: true }, number, .. } => {
                    finished = RangeSet::from_iter([(0, first)]).difference(exempt);
                    if is_new {
                        let first =
                            finished.missing(0, first).next().map_or(first, |(unfinished, _)| unfinished);
                        change(Op::ChannelCreated { first, follows: true }, number);
                        finished.remove(0, first);
                    }
                }
                Record::Finished { spans, .. } => {
                    let numbers = RangeSet::from_iter(spans.iter().map(|span| (span.first, span.end())));
                    finished = numbers.difference(exempt);
                }
                Record::Control { op, number, .. } if is_new => change(op, number),
                Record::Redelivered { .. } | Record::Requeued { .. } if is_new => {
                    news.extend_from_slice(chunk.records.get(offset..offset + len)?);
                }
                _ => {}
            }
            // Each handshake repeats all of it, and publishers wait while it is written.
            if !finished.is_empty() {
                finished = self.broker.replicas.lock().without_finished(key, channel, finished);
            }
            // The numbers of a node begin far from 0. The highest ones are those that stand for messages.
            let end = finished.iter().last().map_or(0, |(_, end)| end);
            finished.remove(0, end.saturating_sub(SPANS_MAX as u64 / 2 * u64::from(u32::MAX)));
            let spans: Vec<Span> = finished.spans().take(SPANS_MAX).collect();
            if !spans.is_empty() {
                NewRecord::Finished { topic, channel, spans: &spans }.encode(chunk.stamp, &mut news);
            }
        }
        for (key, theirs) in &described {
            let is_wanted =
                |channel: &str| key.owner().is_some_and(|it| is_wanted(it, key.name().as_str(), channel));
            self.broker.failovers().put_missed_replays(key, theirs, chunk, is_wanted, &mut news);
        }
        (!news.as_slice().is_empty()).then(|| Chunk { stamp: chunk.stamp, records: news.freeze() })
    }
}

/// The messages that the source of a dead-letter channel holds apart from its cursor, as it does with redriven ones.
fn held_by_source(topic: &Topic, dead_channel: &ChannelName) -> RangeSet {
    let is_source = |channel: &Arc<Channel>| {
        dead_letter_channel(topic.name(), channel.name()).as_ref() == Some(dead_channel)
    };
    let held = topic.channels().into_iter().filter(is_source).map(|source| source.cursor_and_held().1);
    held.fold(RangeSet::default(), RangeSet::union)
}

//! Copies that this node keeps for other nodes, which are their owners.
//!
//! A replica is a journal's view of a topic and no [`Topic`]: nothing is delivered from it. While its owner is away, the
//! node takes it over: it makes a topic of it that consumers reach over links, and what they finish is noted in the replica.

use std::{
    collections::BTreeMap,
    future::poll_fn,
    sync::{Arc, atomic::Ordering},
    task::Poll,
};

use bruit_env::AlignedBuf;
use bruit_journal::{
    NewRecord, Op, Run, Span,
    checkpoint::TopicState,
    ranges::RangeSet,
    record::{Found, Record, Walk},
};
use bruit_wire::{ChannelName, TopicKey};

use crate::{
    dead_letters::{Cause, DeadLetters, SUFFIX, dead_letter_channel, death, without},
    log::{
        commits::{Change, ReplicaRecords, Ticket},
        outbox::{Chunk, RecordBuffer},
    },
    registry::Broker,
    signal::Signal,
    tasks::committer::Appended,
    topic::Topic,
};

/// Names, or places of messages, that a walk over replicas takes at a time. The commit loop waits for at most one such step.
const PAGE: usize = 256;

/// Spans that `replica_news` writes for a channel at most, whatever number another node names. Together they cover more
/// messages than any topic has.
const SPANS_MAX: usize = 4096;

impl Broker {
    /// Write records that another node wants kept, and wake `signal` afterwards.
    pub fn keep(&self, incoming: ReplicaRecords, signal: &Arc<Signal>) -> Ticket {
        self.commits().keep(incoming, signal)
    }

    /// Wait while too much waits for the commit loop.
    pub async fn wait_for_room(&self) {
        let signal = Arc::new(Signal::default());
        poll_fn(|cx| {
            signal.register(cx);
            if self.commits().is_full(&signal) { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
    }

    /// The nodes whose messages this one keeps.
    pub fn replica_owners(&self) -> Vec<u64> {
        let (mut owners, mut last) = (Vec::new(), String::new());
        loop {
            let next = self.replicas.lock().names_after(&last, 1);
            let Some(owner) = next.first().and_then(TopicKey::owner) else { break };
            owners.push(owner);
            // `0` comes right behind the `/` that ends the owner's id.
            last = format!("{owner:016x}0");
        }
        owners
    }

    /// Note the records of replicas that are in the journal now.
    pub(crate) fn apply_to_replicas(&self, kept: &[Appended<'_>], served: RecordBuffer) {
        let served = served.chunks();
        if kept.is_empty() && served.is_empty() {
            return;
        }
        let mut replicas = self.replicas.lock();
        for (name, (segment, offset, len), record) in kept {
            replicas.apply(*segment, *offset, *len, &record.of_topic(name.as_str()));
        }
        for chunk in &served {
            for found in Walk::new(&chunk.records, chunk.stamp, 0) {
                // Changes and progress, which have no place in the index.
                if let Found::Record { record, .. } = found {
                    replicas.apply(0, 0, 0, &record);
                }
            }
        }
    }

    /// The names of all replicas. Those that come or go meanwhile may be missed.
    pub fn replica_keys(&self) -> impl Iterator<Item = TopicKey> + '_ {
        self.replicas_after(String::new())
    }

    fn replicas_after(&self, mut last: String) -> impl Iterator<Item = TopicKey> + '_ {
        let mut page = Vec::new().into_iter();
        std::iter::from_fn(move || {
            if page.as_slice().is_empty() {
                page = self.replicas.lock().names_after(&last, PAGE).into_iter();
                last = page.as_slice().last().map_or_else(String::new, |name| name.as_str().to_owned());
            }
            page.next()
        })
    }

    /// The names of an owner's copies.
    pub fn replicas_of(&self, owner: u64) -> impl Iterator<Item = TopicKey> + '_ {
        let is_its = move |name: &TopicKey| name.owner() == Some(owner);
        self.replicas_after(format!("{owner:016x}/")).take_while(is_its)
    }

    /// The state of a replica.
    pub fn replica_state(&self, name: &TopicKey) -> Option<TopicState> {
        self.replicas.lock().state(name)
    }

    /// The number of a replica's next change.
    fn next_change_of(&self, name: &TopicKey) -> u64 {
        let last = self.replicas.lock().last_change(name);
        self.commits().pass_change(last);
        self.commits().next_change()
    }

    /// What another node says in `chunk` of replicas that this one is to know: copies that it lacks, channels of the others,
    /// and what consumers have finished, also of messages that are still to come. `None` if that is nothing. `is_wanted` is
    /// asked for the owner, the topic and the channel.
    ///
    /// What is a dead letter there is not finished: this node may hear of the one and not of the other.
    pub fn replica_news(&self, chunk: &Chunk, is_wanted: impl Fn(u64, &str, &str) -> bool) -> Option<Chunk> {
        let mut news = AlignedBuf::default();
        let dead_channel = dead_letters_in(chunk);
        for found in Walk::new(&chunk.records, chunk.stamp, 0) {
            let Found::Record { offset, len, record } = found else { continue };
            let (topic, channel) = (record.topic(), record.channel());
            let Some(name) = TopicKey::parse_replica(topic) else { continue };
            let (owner, bare) = (name.owner().unwrap_or_default(), name.name().as_str());
            let (is_known, has_channel) = {
                let replicas = self.replicas.lock();
                (replicas.contains(&name), channel.is_empty() || replicas.has_channel(&name, channel))
            };
            if matches!(record, Record::Index { .. }) || !is_wanted(owner, bare, channel) {
                continue;
            }
            let own = ChannelName::new(channel).ok().filter(|_| !dead_channel.is_empty());
            let held_in = own.and_then(|own| dead_letter_channel(name.name(), &own));
            let dead = held_in.as_ref().and_then(|held_in| dead_channel.get(&(topic, held_in.as_str())));
            let alive = |ranges: RangeSet| match dead {
                Some(dead) => without(&ranges, dead),
                None => ranges,
            };
            match record {
                Record::Control { op: Op::ChannelCreated { first, follows: true }, .. }
                    if is_known && has_channel =>
                {
                    let finished = alive(RangeSet::from_iter([(0, first)]));
                    put_finished((topic, channel), &finished, chunk.stamp, &mut news);
                }
                Record::Control { op: Op::ChannelCreated { first, follows: true }, number, .. }
                    if dead.is_some() =>
                {
                    let op = Op::ChannelCreated { first: 0, follows: true };
                    let number = if is_known { self.next_change_of(&name) } else { number };
                    let created = NewRecord::Control { topic, channel, op, number };
                    created.encode(chunk.stamp, &mut news);
                    let finished = alive(RangeSet::from_iter([(0, first)]));
                    put_finished((topic, channel), &finished, chunk.stamp, &mut news);
                }
                // Changes with lower numbers than the replica's own would count as old.
                Record::Control { op, .. } if is_known && !has_channel => {
                    let number = self.next_change_of(&name);
                    NewRecord::Control { topic, channel, op, number }.encode(chunk.stamp, &mut news);
                }
                Record::Finished { spans, .. } if dead.is_some() => {
                    let finished = alive(spans.iter().map(|span| (span.first, span.end())).collect());
                    put_finished((topic, channel), &finished, chunk.stamp, &mut news);
                }
                Record::Finished { .. } => news.extend_from_slice(&chunk.records[offset..offset + len]),
                _ if is_known && has_channel => {}
                _ => news.extend_from_slice(&chunk.records[offset..offset + len]),
            }
        }
        (!news.as_slice().is_empty()).then(|| Chunk { stamp: chunk.stamp, records: news.freeze() })
    }

    /// Where the messages of a replica lie.
    pub fn replica_runs(&self, name: &TopicKey) -> Vec<Run> {
        self.replicas.lock().runs(name)
    }

    /// Messages of a replica that some channel has not finished.
    pub fn replica_unfinished(&self, name: &TopicKey) -> u64 {
        self.unfinished_parts(name).sum()
    }

    /// Whether some channel has not finished a replica.
    pub fn has_unfinished(&self, name: &TopicKey) -> bool {
        self.unfinished_parts(name).any(|messages| messages > 0)
    }

    /// Count the messages of a replica that are not finished, in steps for each of which the commit loop may have to wait.
    fn unfinished_parts<'a>(&'a self, name: &'a TopicKey) -> impl Iterator<Item = u64> + 'a {
        let mut runs = self.replica_runs(name).into_iter();
        std::iter::from_fn(move || {
            let step: Vec<Run> = runs.by_ref().take(PAGE).collect();
            let replicas = self.replicas.lock();
            let needed = step.iter().flat_map(|run| replicas.needed(name, run.span.first, run.span.end()));
            (!step.is_empty()).then(|| needed.map(|(first, end)| end - first).sum())
        })
    }

    pub(crate) fn replica_moved(&self, name: &TopicKey, from: u64, run: Run) {
        self.replicas.lock().moved(name, from, run);
        if let Some(topic) = self.served.get(name.as_str()) {
            topic.with_tail(|tail| tail.moved(from, run));
        }
    }

    /// Forget all replicas of an owner.
    pub fn release_replicas(&self, owner: u64) -> Ticket {
        self.step_down(owner);
        for name in self.replicas_of(owner) {
            let Some(state) = self.replica_state(&name) else { continue };
            let (topic, number, op) =
                (name.as_str().to_owned(), self.next_change_of(&name), Op::TopicDeleted { end: state.next });
            self.commits().change(Change { topic, channel: String::new(), op, number });
        }
        self.barrier()
    }

    /// Serve what is left of an owner's messages from now on. Return how many topics have any.
    ///
    /// Leave out topics for which `is_gone` holds: they were deleted while the owner was away. A topic that never had a
    /// channel begins with those that `beginnings` names.
    pub fn take_over(
        &self,
        owner: u64,
        is_gone: impl Fn(&str) -> bool,
        beginnings: impl Fn(&str) -> Vec<ChannelName>,
    ) -> usize {
        let mut served = 0;
        for name in self.replicas_of(owner) {
            let bare = name.name().clone();
            if is_gone(bare.as_str()) || !self.has_unfinished(&name) {
                continue;
            }
            let Some(recovered) = self.replicas.lock().recovered(&name) else { continue };
            let topic = Topic::recovered(name, self.shared(), recovered);
            if topic.channels().is_empty() {
                topic.begin(&beginnings(bare.as_str()));
            }
            // Clients that look up the topic come here for it then, and whoever pauses, empties or deletes it reaches it.
            match self.topic_or_new(&bare, true) {
                Ok(own) => pause_like(&topic, &own),
                Err(refused) => {
                    tracing::warn!("what an absent node has left of {bare} is not looked up here: {refused}");
                }
            }
            self.served.insert(topic);
            served += 1;
        }
        served
    }

    /// Serve nothing more of an owner's messages, and take back what consumers have not answered.
    pub fn step_down(&self, owner: u64) {
        for topic in self.served_for(owner) {
            self.served.remove(topic.key().as_str(), topic.number());
            topic.stop_serving();
        }
    }

    /// Serve nothing more of an owner's messages, but let consumers answer for what they have. Return how many
    /// messages that are.
    pub fn halt(&self, owner: u64) -> u64 {
        let channels = self.served_for(owner).flat_map(|topic| topic.channels());
        let left = channels.map(|channel| {
            channel.set_paused(true);
            channel.stats().in_flight_count
        });
        left.sum()
    }

    /// The topics of an owner that this node has taken over.
    pub fn served_for(&self, owner: u64) -> impl Iterator<Item = Arc<Topic>> + '_ {
        let is_its = move |topic: &Arc<Topic>| topic.key().owner() == Some(owner);
        self.served.walk().filter(is_its)
    }

    /// The topics whose messages consumers get as those of `name`: this node's own first, then what absent owners have left.
    pub fn topics_named(&self, name: &str) -> Vec<Arc<Topic>> {
        self.topic(name).into_iter().chain(self.left_of(name)).collect()
    }

    /// What absent owners have left of a topic, as far as this node serves it.
    pub(crate) fn left_of<'a>(&'a self, name: &'a str) -> impl Iterator<Item = Arc<Topic>> + 'a {
        let is_its = move |topic: &Arc<Topic>| topic.name().as_str() == name;
        self.served.walk().filter(is_its)
    }

    /// A topic that this node serves: its own, or one that it has taken over, by the name of the replica.
    pub fn topic_here(&self, name: &str) -> Option<Arc<Topic>> {
        self.topic(name).or_else(|| self.served.get(name))
    }

    /// All failed-over topics.
    pub fn failover_topics(&self) -> impl Iterator<Item = Arc<Topic>> + '_ {
        self.served.walk()
    }

    /// Messages that some channel has not finished, in all topics that other nodes should keep. Looks at every topic.
    pub fn unfinished_replicated(&self) -> u64 {
        self.topics().filter(|topic| topic.is_replicated()).map(|topic| topic.unfinished()).sum()
    }

    /// Hold back all deliveries, or go on with them.
    pub fn hold_back(&self, holds: bool) {
        if self.shared().holds_back.swap(holds, Ordering::Relaxed) && !holds {
            self.topics().flat_map(|topic| topic.channels()).for_each(|channel| channel.wake());
        }
    }

    /// Refuse publishes while fewer nodes than `wanted` can keep them, or take them again.
    pub fn refuse_alone(&self, wanted: Option<usize>) {
        self.shared().admission.set_alone(wanted);
    }
}

/// Write that a channel has finished messages.
fn put_finished((topic, channel): (&str, &str), finished: &RangeSet, stamp: u64, out: &mut AlignedBuf) {
    let spans = finished.iter().flat_map(|(first, end)| Span::over(first, end));
    let spans: Vec<Span> = spans.take(SPANS_MAX).collect();
    NewRecord::Finished { topic, channel, spans: &spans }.encode(stamp, out);
}

/// Pause what is paused in `own`, this node's topic of the same name, and resume everything else: nobody could tell the
/// topic's owner since it is away.
fn pause_like(topic: &Arc<Topic>, own: &Topic) {
    let paused = own.stats().paused;
    if topic.stats().paused != paused {
        topic.set_paused(paused);
    }
    for channel in topic.channels() {
        let paused = own.channel(channel.name().as_str()).is_some_and(|same| same.stats().paused);
        if channel.stats().paused != paused {
            topic.set_channel_paused(&channel, paused);
        }
    }
}

/// The dead letters that another node describes in `chunk`, by topic and the channel that holds them.
pub fn dead_letters_in(chunk: &Chunk) -> BTreeMap<(&str, &str), DeadLetters> {
    let mut dead_channel: BTreeMap<_, DeadLetters> = BTreeMap::new();
    for found in Walk::new(&chunk.records, chunk.stamp, 0) {
        let Found::Record { record: Record::Redelivered { topic, channel, redeliveries }, .. } = found else {
            continue;
        };
        if !channel.ends_with(SUFFIX) {
            continue;
        }
        let dead = dead_channel.entry((topic, channel)).or_default();
        for redelivery in redeliveries.iter() {
            let cause = death(redelivery.due).map_or(Cause::Requeued, |(cause, _)| cause);
            dead.entry(cause).or_default().insert(redelivery.span.first, redelivery.span.end());
        }
    }
    dead_channel
}

//! The replicas that this node keeps for other nodes. A replica is only the journal's view of a topic: nothing is
//! delivered from it until a failover makes a [`Topic`] of it.

use std::sync::Arc;

use bruit_delivery::Signal;
use bruit_journal::{
    Op, Run, beginnings::Beginnings, checkpoint::TopicState, known_replays::ByChannel, ranges::RangeSet,
};
use bruit_wire::{TopicKey, TopicName};

use super::inventory::Inventory;
use crate::{
    log::{
        chunk::{Chunk, RecordBuffer, Scattered},
        commits::{Change, ReplicaRecords, Ticket},
    },
    parts::{Outgoing, ReplicaStore},
    registry::Broker,
    tasks::committer::Appended,
    topic::{
        Topic,
        usage::{Usage, Why},
    },
};

/// Names, or places of messages, that a walk over replicas takes at a time. The commit loop waits for at most one such step.
const PAGE: usize = 256;

impl<'a> ReplicaStore<'a> {
    /// Write records that another node wants kept, and wake `signal` afterwards.
    pub fn keep(&self, incoming: ReplicaRecords, signal: &Arc<Signal>) -> Ticket {
        self.broker.commits().keep(incoming, signal)
    }

    /// The nodes whose messages this one keeps.
    pub fn owners(&self) -> Vec<u64> {
        let (mut owners, mut last) = (Vec::new(), String::new());
        loop {
            let next = self.broker.replicas.lock().keys_after(&last, 1);
            let Some(owner) = next.first().and_then(TopicKey::owner) else { break };
            owners.push(owner);
            last = behind_keys_of(owner);
        }
        owners
    }

    /// Note the records of replicas that are in the journal now.
    pub(crate) fn apply_to_replicas(&self, kept: &[Appended<'_>], served: RecordBuffer) {
        let served: Vec<Chunk> = served.chunks().iter().map(Scattered::joined).collect();
        if kept.is_empty() && served.is_empty() {
            return;
        }
        let mut replicas = self.broker.replicas.lock();
        for (key, (segment, offset, len), record) in kept {
            replicas.apply(*segment, *offset, *len, &record.of_topic(key.as_str()));
            self.broker.shared().store.doubts().note_received(key, record);
        }
        // Changes and progress, which have no place in the index.
        served.iter().flat_map(Chunk::walk).for_each(|record| replicas.apply(0, 0, 0, &record));
    }

    /// The names of all replicas. Those that come or go meanwhile may be missed.
    pub fn keys(&self) -> impl Iterator<Item = TopicKey> + use<'a> {
        self.replicas_between(String::new(), None)
    }

    fn replicas_between(
        &self,
        mut last: String,
        end: Option<String>,
    ) -> impl Iterator<Item = TopicKey> + use<'a> {
        let (broker, mut page) = (self.broker, Vec::new().into_iter());
        std::iter::from_fn(move || {
            if page.as_slice().is_empty() {
                page = broker.replicas.lock().keys_between(&last, end.as_deref(), PAGE).into_iter();
                last = page.as_slice().last().map_or_else(String::new, |key| key.as_str().to_owned());
            }
            page.next()
        })
    }

    /// The names of an owner's copies.
    pub fn keys_of(&self, owner: u64) -> impl Iterator<Item = TopicKey> + use<'a> {
        self.replicas_between(format!("{owner:016x}/"), Some(behind_keys_of(owner)))
    }

    /// The state of a replica.
    pub fn state(&self, key: &TopicKey) -> Option<TopicState> {
        self.broker.replicas.lock().state(key)
    }

    /// How many messages the owner of a replica has had below the number `end`, if it has said so.
    pub fn published_below(&self, key: &TopicKey, end: u64) -> Option<u64> {
        self.broker.replicas.lock().published_below(key, end)
    }

    /// A snapshot of a replica that no failover serves, because none of its messages is left.
    pub fn exhausted(&self, key: &TopicKey) -> Option<Arc<Topic>> {
        let is_exhausted = self.broker.served.get(key.as_str()).is_none() && self.messages(key) == 0;
        is_exhausted.then(|| self.replica_reader(key)).flatten()
    }

    /// The number of a replica's next change.
    pub(super) fn next_change_of(&self, key: &TopicKey) -> u64 {
        let last = self.broker.replicas.lock().last_change(key);
        self.broker.commits().pass_change(last);
        self.broker.commits().next_change()
    }

    /// Where the messages of a replica are.
    pub(crate) fn replica_runs(&self, key: &TopicKey) -> Vec<Run> {
        self.broker.replicas.lock().runs(key)
    }

    /// Whether figures leave a replica out: see [`Topic::is_hidden`].
    pub fn is_hidden(&self, key: &TopicKey) -> bool {
        self.broker.is_reserved(key.name().as_str())
            && self.state(key).is_none_or(|state| state.channels.is_empty())
    }

    /// Messages of a replica that some channel has not finished.
    pub fn unfinished(&self, key: &TopicKey) -> u64 {
        // An event arrives one commit before the record that turns it into history.
        if self.is_hidden(key) {
            return 0;
        }
        self.broker.replicas.lock().counts(key).unfinished
    }

    /// Messages of a replica that are unfinished or retained as history.
    pub fn messages(&self, key: &TopicKey) -> u64 {
        let counts = self.broker.replicas.lock().counts(key);
        if self.broker.late_news().copies_finished(key) { counts.all } else { counts.unfinished }
    }

    /// The numbers whose messages a replica has a use for: all of them if the topic retains history.
    pub(crate) fn worth_having(&self, key: &TopicKey) -> RangeSet {
        match self.broker.late_news().copies_finished(key) {
            true => RangeSet::all(),
            false => self.broker.replicas.lock().unfinished(key, 0, u64::MAX),
        }
    }

    /// The messages of these owners in all topics that retain history here.
    pub fn history_inventory(&self, owners: impl Iterator<Item = u64>) -> Inventory {
        // An owner entrusts its history to whoever lists the topic, so what is kept only for strangers does not count.
        let keys = owners
            .flat_map(|owner| self.keys_of(owner))
            .filter(|key| self.broker.late_news().copies_history(key));
        Inventory(keys.map(|key| (key.clone(), self.broker.replicas.lock().present(&key))).collect())
    }

    /// Whether listing the messages of these owners is so quick that the data plane may do it.
    pub fn is_quick_to_list(&self, owners: impl Iterator<Item = u64>) -> bool {
        /// About a millisecond's work, and what a topic counts for.
        const RUNS_MAX: usize = 50_000;
        const PER_TOPIC: usize = 100;

        let mut runs = 0;
        owners.flat_map(|owner| self.keys_of(owner)).all(|key| {
            runs += PER_TOPIC + self.broker.replicas.lock().run_count(&key);
            runs <= RUNS_MAX
        })
    }

    /// The messages that a replica has; `None` if there is no such replica.
    pub fn present(&self, key: &TopicKey) -> Option<RangeSet> {
        let replicas = self.broker.replicas.lock();
        replicas.contains(key).then(|| replicas.present(key))
    }

    /// The same among some `numbers`.
    pub fn present_among(&self, key: &TopicKey, numbers: &RangeSet) -> Option<RangeSet> {
        let replicas = self.broker.replicas.lock();
        replicas.contains(key).then(|| replicas.present_among(key, numbers))
    }

    /// Whether there is such a replica.
    pub fn contains(&self, key: &TopicKey) -> bool {
        self.broker.replicas.lock().contains(key)
    }

    /// The numbers that a replica neither has nor knows to be finished; `None` if there is no such replica.
    pub fn lacking(&self, key: &TopicKey) -> Option<RangeSet> {
        let replicas = self.broker.replicas.lock();
        replicas
            .contains(key)
            .then(|| replicas.unfinished(key, 0, u64::MAX).difference(&replicas.present(key)))
    }

    /// The numbers of a replica's unfinished messages.
    pub fn backlog(&self, key: &TopicKey) -> RangeSet {
        let replicas = self.broker.replicas.lock();
        replicas.unfinished(key, 0, u64::MAX).intersection(&replicas.present(key))
    }

    /// A snapshot of a replica's messages as a topic without channels.
    pub(crate) fn replica_reader(&self, key: &TopicKey) -> Option<Arc<Topic>> {
        let messages = self.broker.replicas.lock().messages(key)?;
        Some(Topic::recovered(
            key.clone(),
            self.broker.shared(),
            messages,
            ByChannel::new(),
            &Beginnings::default(),
        ))
    }

    /// Find out whether an owner's clock was ahead, before its retries are scheduled here.
    pub async fn note_future_stamps(&self, owner: u64) {
        let wall = self.broker.shared().clock.wall();
        for key in Vec::from_iter(self.keys_of(owner)) {
            let channels = self.state(&key).map(|state| state.channels).unwrap_or_default();
            if channels.iter().flat_map(|channel| &channel.held).any(|held| held.due > wall)
                && let Some(topic) = self.replica_reader(&key)
                && let Some(newest) = topic.with_tail(|tail| tail.runs().last().map(|run| run.span.end() - 1))
                && let Some(stamp) = topic.messages().published_ms(newest).await
            {
                self.broker.shared().future_stamps.lock().insert(key, stamp);
            }
        }
        self.broker.shared().future_stamps.lock().retain(|_, stamp| *stamp > wall);
    }

    /// The disk space that a replica takes, unless that is none.
    pub async fn usage(&self, key: &TopicKey) -> Option<Usage> {
        let topic = self.replica_reader(key)?;
        let bytes = topic.with_tail(|tail| tail.runs().map(|run| u64::from(run.own)).sum());
        (bytes > 0).then_some(Usage {
            why: Why::Replica,
            bytes,
            since_ms: topic.messages().published_ms(0).await,
        })
    }

    pub(crate) fn replica_moved(&self, key: &TopicKey, from: u64, run: Run) {
        self.broker.replicas.lock().moved(key, from, run);
        if let Some(topic) = self.broker.served.get(key.as_str()) {
            topic.with_tail(|tail| tail.moved(from, run));
        }
    }

    /// Forget all replicas of an owner.
    pub fn release(&self, owner: u64) -> Ticket {
        self.broker.failovers().step_down(owner);
        self.keys_of(owner).for_each(|key| self.delete_replica(&key));
        self.broker.barrier()
    }

    /// Forget those replicas of an owner that have no messages left.
    pub fn release_empty(&self, owner: u64) {
        for key in self.keys_of(owner).filter(|key| self.messages(key) == 0) {
            if let Some(topic) = self.broker.served.get(key.as_str()) {
                self.broker.served.remove(key.as_str(), topic.number());
                topic.replication().stop_serving();
            }
            self.delete_replica(&key);
        }
    }

    fn delete_replica(&self, key: &TopicKey) {
        self.broker.history_given_up.lock().remove(key);
        let Some(state) = self.state(key) else { return };
        let (topic, number, op) =
            (key.as_str().to_owned(), self.next_change_of(key), Op::TopicDeleted { end: state.next });
        self.broker.commits().change(Change::new(topic, String::new(), op, number));
    }
}

impl Broker {
    /// What this node stores of a topic, to read from: its own messages, and a snapshot of each replica's.
    pub fn stored_parts(&self, name: &TopicName) -> Vec<Arc<Topic>> {
        let keys = self.replicas().owners().into_iter().filter_map(|owner| TopicKey::replica(owner, name));
        self.topic(name.as_str())
            .into_iter()
            .chain(keys.filter_map(|key| self.replicas().replica_reader(&key)))
            .collect()
    }

    /// The numbers in one of [those parts](Self::stored_parts) that a channel may not have finished.
    pub fn unfinished_in(&self, part: &Topic, channel: &str) -> RangeSet {
        let key = part.key();
        if !key.is_replica() {
            return part.unfinished_by(channel);
        }
        let replicas = self.replicas.lock();
        let unfinished = replicas.unfinished(key, 0, u64::MAX).difference(&replicas.finished(key, channel));
        replicas.present(key).intersection(&unfinished)
    }

    /// About how many scheduled messages, retries and dead letters this node keeps track of, its copies included. The start of
    /// a stream takes time for each. Looks at every topic.
    pub fn resting_entries(&self) -> usize {
        let own: usize = self.topics().flat_map(|topic| topic.channels()).map(|it| it.held_entries()).sum();
        own + self.replicas.lock().entries()
    }
}

impl Outgoing<'_> {
    /// Messages that some channel has not finished, in all topics that other nodes should keep. Looks at every topic.
    pub fn unfinished(&self) -> u64 {
        self.broker
            .topics()
            .filter(|topic| topic.is_replicated())
            .map(|topic| topic.replication().backlog_count())
            .sum()
    }

    /// All messages on disk, finished or not, in the same topics. Looks at every topic.
    pub fn stored(&self) -> u64 {
        let topics = self.broker.topics().filter(|topic| topic.is_replicated() && !topic.is_hidden());
        topics
            .map(|topic| {
                topic.with_tail(|tail| tail.runs().map(|run| u64::from(run.span.count)).sum::<u64>())
            })
            .sum()
    }

    /// Whether this node replicates a topic of this name, or would.
    pub fn replicates(&self, topic: &str) -> bool {
        TopicKey::parse(topic)
            .is_some_and(|key| self.broker.shared().replicates(&key, &self.broker.policies()))
    }

    /// Whether a publish to this topic would wait for a replica that is missing or silent, and not be refused for another reason.
    pub fn lacks_replica_for(&self, topic: &str) -> bool {
        self.broker.commits().outbox.for_replica.is_on()
            && self.replicates(topic)
            && self.broker.intake().health().is_ok()
    }

    /// Refuse publishes while fewer nodes than `wanted` can keep them, or take them again.
    pub fn refuse_alone(&self, wanted: Option<usize>) {
        self.broker.shared().admission.set_alone(wanted);
    }
}

/// A name that sorts behind the keys of an owner, and before those of the next: `0` follows the `/` that ends its id.
fn behind_keys_of(owner: u64) -> String {
    format!("{owner:016x}0")
}

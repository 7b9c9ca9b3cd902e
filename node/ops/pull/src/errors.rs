//! What applications have said about failed messages. For those that will be retried, the latest texts are kept in memory.
//!
//! The journal has no room for a text beside a dead letter, so the texts are messages of the topic `bruit.errors`, and are
//! replicated and kept like any history. They stay out of the events: they may quote private data, and a flood of them would
//! evict the audit trail. A missing entry costs only its text.
//!
//! The name is not reserved, since a user may have such a topic. The node claims it only for entries of its own.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    io,
    ops::Range,
    sync::Arc,
    time::Duration,
};

use bruit_broker::{Broker, Topic};
use bruit_journal::{admission::Refused, ranges::RangeSet};
use bruit_policy::ERRORS;
use bruit_wire::{MessageId, TopicName, nsq::MessageView};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::{sync::Notify, time::sleep};

use crate::{Queue, Receipt, error_text::shortened};

/// Most channels whose retries are remembered, and most messages of each.
const CHANNELS_MAX: usize = 100;
const RETRIES_MAX: usize = 100;
/// Most entries that wait to be written. Beyond it the oldest are dropped.
const UNWRITTEN_MAX: usize = 10_000;
const RETRY: Duration = Duration::from_secs(1);
/// How many messages and bytes to read at a time.
const PAGE: (usize, usize) = (4096, 1 << 20);

/// One message's last failure.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Failure {
    pub topic: String,
    pub channel: String,
    /// The message's id at its owner.
    pub message: String,
    pub at_ms: u64,
    pub error: String,
}

/// Where the entries of one log of errors are, so that looking for a few does not read all.
#[derive(Default)]
struct Index {
    /// The number of each message's latest entry, by its [`fingerprint`].
    entries: BTreeMap<u64, u64>,
    /// The numbers that have been looked at. A repair may bring earlier ones.
    seen: RangeSet,
    /// How many entries there were when those of deleted ones were last dropped.
    pruned_at: usize,
}

pub struct ErrorLog {
    broker: Arc<Broker>,
    unwritten: Mutex<VecDeque<Vec<u8>>>,
    /// Those that were taken from there, until they are on disk.
    writing: Mutex<Arc<[Vec<u8>]>>,
    recorded: Notify,
    /// The oldest first.
    retries: Mutex<BTreeMap<Queue, VecDeque<Failure>>>,
    /// For this node's log and those that it serves, by the topic's number.
    indexes: tokio::sync::Mutex<BTreeMap<u64, Index>>,
}

impl ErrorLog {
    pub(crate) fn new(broker: &Arc<Broker>) -> Arc<Self> {
        Arc::new(Self {
            broker: Arc::clone(broker),
            unwritten: Mutex::default(),
            writing: Mutex::default(),
            recorded: Notify::new(),
            retries: Mutex::default(),
            indexes: tokio::sync::Mutex::default(),
        })
    }

    /// Record why a delivery has failed. That makes a dead letter if the worker `rejects` the message, or had its last attempt.
    pub fn record(&self, queue: &Queue, receipt: &Receipt, rejects: bool, error: &str) {
        let max = self.broker.policies().max_attempts(queue.topic.as_str(), queue.channel.as_str());
        let dies = rejects || (max.is_reached(receipt.attempts) && !max.drop);
        let failure = self.failure(queue, receipt.owners_id(), error);
        if !dies || bruit_delivery::dead_letters::dead_letter_channel(&queue.topic, &queue.channel).is_none()
        {
            return self.remember(queue, failure);
        }
        self.write_later(&failure);
    }

    /// Record why a message of this node becomes a dead letter without a delivery.
    pub fn record_rejection(&self, queue: &Queue, sequence: u64, error: &str) {
        self.write_later(&self.failure(queue, MessageId::new(self.broker.tag(), sequence), error));
    }

    fn write_later(&self, failure: &Failure) {
        let mut unwritten = self.unwritten.lock();
        if unwritten.len() == UNWRITTEN_MAX {
            unwritten.pop_front();
        }
        unwritten.extend(serde_json::to_vec(failure).ok());
        self.recorded.notify_one();
    }

    /// Record why a message was given back without using an attempt. It cannot die of that, so this must explain no dead letter.
    pub fn record_unseen(&self, queue: &Queue, receipt: &Receipt, error: &str) {
        self.remember(queue, self.failure(queue, receipt.owners_id(), error));
    }

    fn failure(&self, queue: &Queue, id: MessageId, error: &str) -> Failure {
        Failure {
            topic: queue.topic.to_string(),
            channel: queue.channel.to_string(),
            message: id.to_string(),
            at_ms: self.broker.clock().wall(),
            error: shortened(error),
        }
    }

    fn remember(&self, queue: &Queue, failure: Failure) {
        let mut retries = self.retries.lock();
        if retries.len() == CHANNELS_MAX && !retries.contains_key(queue) {
            let calmest = retries.iter().min_by_key(|(_, failures)| failures.back().map(|it| it.at_ms));
            calmest.map(|(queue, _)| queue.clone()).and_then(|queue| retries.remove(&queue));
        }
        let failures = retries.entry(queue.clone()).or_default();
        failures.retain(|earlier| earlier.message != failure.message);
        if failures.len() == RETRIES_MAX {
            failures.pop_front();
        }
        failures.push_back(failure);
    }

    /// The latest failures in a channel that have led to a retry. Their messages may be finished by now.
    pub fn retries(&self, queue: &Queue) -> Vec<Failure> {
        self.retries.lock().get(queue).into_iter().flatten().cloned().collect()
    }

    /// Write what is recorded, for good.
    pub(crate) async fn run(self: Arc<Self>) {
        // A crash may have left the last entries as a backlog.
        if let Some(topic) = self.broker.topic(ERRORS)
            && holds_entries(&topic).await == Some(true)
        {
            topic.claim(true);
            topic.make_history();
        }
        loop {
            self.recorded.notified().await;
            let entries = {
                let mut unwritten = self.unwritten.lock();
                let mut writing = self.writing.lock();
                *writing = std::mem::take(&mut *unwritten).into_iter().collect();
                Arc::clone(&writing)
            };
            while let Err(refused) = self.write(&entries).await {
                tracing::debug!("cannot write the errors of dead letters yet: {refused}");
                sleep(RETRY).await;
            }
            *self.writing.lock() = Arc::default();
        }
    }

    async fn write(&self, entries: &[Vec<u8>]) -> Result<(), Refused> {
        let Some(name) = TopicName::new(ERRORS).ok().filter(|_| !entries.is_empty()) else { return Ok(()) };
        let topic = self.broker.topic_or_create(&name)?;
        // First the claim, then the look: a client's message that came in between would be turned into history unread.
        topic.claim(true);
        self.broker.settled(self.broker.barrier()).await?;
        if holds_entries(&topic).await == Some(false) {
            topic.claim(false);
            tracing::warn!("{ERRORS} has messages of a client, so this node keeps no errors of dead letters");
            return Ok(());
        }
        topic.publish_events(entries).await
    }

    /// Call `visit` with the failures in a channel that this node has recorded, or serves for an absent one: with all, or with the
    /// latest of the messages that have these `ids`. The very latest may come twice.
    ///
    /// # Errors
    /// The disk cannot be read.
    pub async fn read(
        &self,
        queue: &Queue,
        ids: Option<&BTreeSet<&str>>,
        mut visit: impl FnMut(Failure),
    ) -> io::Result<()> {
        // Names need no escaping, so other channels' entries are skipped without being parsed.
        let start = format!(r#"{{"topic":"{}","channel":"{}","message":""#, queue.topic, queue.channel);
        let parse = |entry: &[u8]| {
            let id = str::from_utf8(subject(entry)?.strip_prefix(start.as_bytes())?).ok()?;
            ids.is_none_or(|ids| ids.contains(id)).then(|| serde_json::from_slice(entry).ok())?
        };

        // Entries move from one place to the next in this order, so none slips through.
        let mut latest = Vec::from_iter(self.unwritten.lock().iter().filter_map(|entry| parse(entry)));
        latest.extend(self.writing.lock().iter().filter_map(|entry| parse(entry)));
        let logs = self.broker.topics_named(ERRORS);
        for log in &logs {
            let mut visit = |_, entry: &[u8]| parse(entry).into_iter().for_each(&mut visit);
            let Some(ids) = ids else {
                scan(log, 0..u64::MAX, &mut visit).await?;
                continue;
            };

            let mut indexes = self.indexes.lock().await;
            indexes.retain(|number, _| logs.iter().any(|it| it.number() == *number));
            let index = indexes.entry(log.number()).or_default();
            index.catch_up(log).await?;
            let numbers = ids
                .iter()
                .filter_map(|id| index.entries.get(&fingerprint(format!("{start}{id}").as_bytes())));
            let numbers = RangeSet::from_iter(numbers.map(|it| (*it, it + 1)));
            drop(indexes);
            for numbers in numbers.ranges() {
                scan(log, numbers, &mut visit).await?;
            }
        }
        latest.into_iter().for_each(visit);
        Ok(())
    }
}

impl Index {
    async fn catch_up(&mut self, log: &Topic) -> io::Result<()> {
        let Self { entries, seen, pruned_at } = self;
        let stored = log.positions().stored(u64::MAX);
        for unseen in stored.difference(seen).ranges() {
            scan(log, unseen.clone(), |number, entry| {
                let Some(subject) = subject(entry) else { return };
                entries.entry(fingerprint(subject)).and_modify(|it| *it = number.max(*it)).or_insert(number);
            })
            .await?;
            seen.insert(unseen.start, unseen.end);
        }

        if entries.len() > 2 * *pruned_at {
            entries.retain(|_, number| stored.contains(*number));
            *pruned_at = entries.len();
        }
        Ok(())
    }
}

/// The beginning of an entry, up to the end of its message's id.
fn subject(entry: &[u8]) -> Option<&[u8]> {
    const BEHIND: &[u8] = br#"","at_ms":"#;
    entry.get(..entry.windows(BEHIND.len()).position(|it| it == BEHIND)?)
}

/// Of two subjects with the same one, the earlier loses its text.
fn fingerprint(subject: &[u8]) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(subject)
}

/// Call `visit` with the number and body of each entry that has one of these `numbers`.
async fn scan(log: &Topic, mut numbers: Range<u64>, mut visit: impl FnMut(u64, &[u8])) -> io::Result<()> {
    while !numbers.is_empty() {
        let count = usize::try_from(numbers.end - numbers.start).map_or(PAGE.0, |it| it.min(PAGE.0));
        let page = log.messages().browse(numbers.start, count, PAGE.1).await?;
        if page.messages.is_empty() {
            break;
        }
        for (number, frame) in page.messages.iter().filter(|(number, _)| numbers.contains(number)) {
            MessageView::parse_frame(frame).into_iter().for_each(|message| visit(*number, message.body));
        }
        numbers.start = page.next;
    }
    Ok(())
}

/// Whether the topic's messages are the node's own, judged by the latest. `None` if it has none.
async fn holds_entries(topic: &Topic) -> Option<bool> {
    let Ok(latest) = topic.messages().browse(topic.messages().last(1), 1, PAGE.1).await else {
        return Some(false);
    };
    let message = MessageView::parse_frame(&latest.messages.first()?.1)?;
    Some(serde_json::from_slice::<Failure>(message.body).is_ok())
}

//! Taking over the data directory of an nsqd: its topics, channels and pauses, at the first start on it.
//!
//! Otherwise, a message published before the consumers are back would reach only the first channel. Messages
//! stored by nsqd are not read; the log names their queues at every start.

use std::path::Path;

use bruit_broker::{Broker, Refused, Ticket};
use bruit_env::{DirEntry, Env, Open};
use bruit_wire::{ChannelName, TopicName};
use serde::Deserialize;

use crate::data::{DataError, TO_TAKE_OVER, TOPICS_OF_NSQD};

/// Largest file of topics that is read, bytes. 100,000 topics with ten channels each take about half.
const METADATA_MAX: usize = 128 << 20;
/// Separates a queue's name from the rest of the file name.
const QUEUE: &str = ".diskqueue.";
/// Longest index of a queue, bytes: it holds five numbers.
const QUEUE_INDEX_MAX: usize = 256;
/// Most queues named in the log.
const NAMED_MAX: usize = 10;

#[derive(Deserialize)]
struct Metadata {
    topics: Option<Vec<Entry>>,
}

/// A topic, or a channel of one.
#[derive(Deserialize)]
struct Entry {
    name: String,
    #[serde(default)]
    paused: bool,
    #[serde(default)]
    channels: Option<Vec<Self>>,
}

/// Create the topics and channels that an nsqd left, unless that was done before, and log which queues still hold
/// messages. Call this before the mesh follows the broker.
///
/// # Errors
/// The file of topics cannot be read or parsed, or a topic cannot be created.
pub(crate) async fn run(env: &Env, dir: &Path, broker: &Broker) -> Result<(), DataError> {
    let unusable = |error| DataError::Unusable { path: dir.join(TOPICS_OF_NSQD), error };
    let listed = env.disk.list(dir).await.map_err(unusable)?;
    if let Some(warning) = backlog(env, dir, &listed).await {
        tracing::warn!("{warning}");
    }
    if !listed.iter().any(|entry| entry.name == TO_TAKE_OVER) {
        return Ok(());
    }
    if let Some(text) = env.disk.read_small(dir, TOPICS_OF_NSQD, METADATA_MAX).await.map_err(unusable)? {
        let foreign = |reason: String| DataError::Foreign { path: dir.join(TOPICS_OF_NSQD), reason };
        let metadata: Metadata = serde_json::from_slice(&text).map_err(|error| foreign(error.to_string()))?;
        let topics = metadata.topics.unwrap_or_default();
        let (count, ticket) = make(broker, &topics).map_err(|refused| foreign(refused.to_string()))?;
        broker.settled(ticket).await.map_err(|refused| foreign(refused.to_string()))?;
        tracing::info!(
            "took over {count} topics and channels of an nsqd from {}",
            dir.join(TOPICS_OF_NSQD).display()
        );
    }
    env.disk.remove(&dir.join(TO_TAKE_OVER)).await.map_err(unusable)?;
    env.disk.sync_dir(dir).await.map_err(unusable)
}

/// Create topics and their channels. Return their number, and a ticket for when they are durable.
fn make(broker: &Broker, topics: &[Entry]) -> Result<(usize, Ticket), Refused> {
    let mut count = 0;
    for entry in topics {
        let Ok(name) = TopicName::new(&entry.name) else {
            tracing::warn!("left out the topic {:?} of an nsqd: its name is not valid", entry.name);
            continue;
        };
        let topic = broker.topic_or_create(&name)?;
        count += 1;
        for entry in entry.channels.iter().flatten() {
            let Ok(channel) = ChannelName::new(&entry.name) else {
                tracing::warn!("left out the channel {:?} of {name}: its name is not valid", entry.name);
                continue;
            };
            let channel = topic.channel_or_create(&channel)?;
            count += 1;
            if entry.paused {
                topic.set_channel_paused(&channel, true);
            }
        }
        if entry.paused {
            topic.set_paused(true);
        }
    }
    Ok((count, broker.barrier()))
}

/// A warning about the messages that an nsqd left in its queues. `None` if it left none.
async fn backlog(env: &Env, dir: &Path, listed: &[DirEntry]) -> Option<String> {
    let mut queues: Vec<&str> =
        listed.iter().filter_map(|entry| Some(entry.name.split_once(QUEUE)?.0)).collect();
    queues.dedup();
    let mut left = Vec::new();
    for queue in queues {
        match depth(env, &dir.join(format!("{queue}{QUEUE}meta.dat"))).await {
            Some(0) => {}
            Some(depth) => left.push(format!("{queue} ({depth})")),
            // The nsqd was killed before it wrote the number of messages.
            None => left.push(queue.to_owned()),
        }
    }
    let more = match left.len().saturating_sub(NAMED_MAX) {
        0 => String::new(),
        more => format!(" and {more} more queues"),
    };
    left.truncate(NAMED_MAX);
    (!left.is_empty()).then(|| {
        format!(
            "{} has messages that an nsqd stored and this node does not read: {}{more}. Start that nsqd on other \
             ports until its consumers have emptied it",
            dir.display(),
            left.join(", ")
        )
    })
}

/// The number of messages in a queue, according to its index.
async fn depth(env: &Env, index: &Path) -> Option<u64> {
    let file = env.disk.open(index, Open::Read).await.ok()?;
    let text = file.read_at(0, QUEUE_INDEX_MAX).await.ok()?;
    str::from_utf8(&text).ok()?.lines().next()?.parse().ok()
}

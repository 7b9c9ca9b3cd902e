//! Taking over the data directory of an nsqd: its topics, channels, pauses and messages, at the first start on it.
//!
//! nsqd stores a message once for each channel. Here a topic has one log, so the backlog of each channel is appended to it, and
//! finished in all other channels. What the topic itself holds comes last, and goes to all.
//!
//! Nothing is served before all that is synced. After a crash, [`data::open`](crate::data::open) begins with an empty journal.

mod diskqueue;
pub(crate) mod leftovers;

use std::{collections::BTreeMap, path::Path, sync::Arc};

use bruit_broker::{Broker, Topic};
use bruit_config::Config;
use bruit_delivery::dead_letters::is_dead_letter_channel;
use bruit_env::Env;
use bruit_journal::{admission::Refused, ranges::RangeSet};
use bruit_wire::{ChannelName, TopicName, human};
use serde::Deserialize;

use self::diskqueue::Backlog;
use crate::data::{DataError, TO_TAKE_OVER, TOPICS_OF_NSQD};

/// Largest file of topics that is read, bytes. 100,000 topics with ten channels each take about half.
const METADATA_MAX: usize = 128 << 20;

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

/// What an nsqd had of one topic.
#[derive(Default)]
struct Found {
    is_paused: bool,
    /// Each with whether it is paused.
    channels: BTreeMap<ChannelName, bool>,
    of_channels: Vec<(ChannelName, Backlog)>,
    of_topic: Option<Backlog>,
}

/// Copies messages into a broker.
struct Importer<'a> {
    env: &'a Env,
    config: &'a Config,
    broker: &'a Broker,
    messages: u64,
}

/// Take over what an nsqd has left, unless that was done before. Call this before the mesh follows the broker.
///
/// # Errors
/// One of its files cannot be read, or its queues cannot be stored.
pub(crate) async fn run(env: &Env, config: &Config, broker: &Broker) -> Result<(), DataError> {
    let dir = &config.data_path;
    let unusable = |error| DataError::Unusable { path: dir.clone(), error };
    let listed = env.disk.list(dir).await.map_err(unusable)?;
    if !listed.iter().any(|entry| entry.name == TO_TAKE_OVER) {
        return Ok(());
    }

    let mut topics = read_topics(env, dir).await?;
    let mut bytes = 0_u64;
    for queue in diskqueue::list(dir, &listed) {
        let backlog = queue.backlog(env).await?;
        bytes = bytes.saturating_add(backlog.bytes());
        add_backlog(&mut topics, backlog)?;
    }
    if bytes > 0 {
        let size = human::bytes(bytes);
        let needed = bytes.saturating_add(config.journal.min_free_bytes);
        if env.disk.free_bytes(dir).await.is_ok_and(|free| free < needed) {
            let reason = format!("its messages need {size} beside --min-free-disk: free some space");
            return Err(DataError::NotTakenOver { path: dir.clone(), reason });
        }
        tracing::info!("taking over {size} of messages that an nsqd has left");
    }

    let (count, mut importer) = (topics.len() as u64, Importer { env, config, broker, messages: 0 });
    for (name, found) in topics {
        importer.topic(&name, found).await?;
    }
    broker.settled(broker.barrier()).await.map_err(|why| importer.refused(&why))?;
    leftovers::note_imported(env, dir, diskqueue::list(dir, &listed).iter()).await.map_err(unusable)?;
    env.disk.remove(&dir.join(TO_TAKE_OVER)).await.map_err(unusable)?;
    env.disk.sync_dir(dir).await.map_err(unusable)?;
    tracing::info!(
        "took over {} and {} of an nsqd. Its files *.diskqueue.* in {} are no longer needed",
        human::counted(count, "topic"),
        human::counted(importer.messages, "message"),
        dir.display()
    );
    Ok(())
}

/// The topics and channels in nsqd's list.
async fn read_topics(env: &Env, dir: &Path) -> Result<BTreeMap<TopicName, Found>, DataError> {
    let foreign = |reason: String| DataError::Foreign { path: dir.join(TOPICS_OF_NSQD), reason };
    let text = env.disk.read_small(dir, TOPICS_OF_NSQD, METADATA_MAX).await;
    let Some(text) = text.map_err(|error| foreign(error.to_string()))? else { return Ok(BTreeMap::new()) };
    let metadata: Metadata = serde_json::from_slice(&text).map_err(|error| foreign(error.to_string()))?;

    let mut topics = BTreeMap::new();
    for entry in metadata.topics.into_iter().flatten() {
        let Ok(name) = TopicName::new(&entry.name) else {
            tracing::warn!("left out the topic {:?} of an nsqd: its name is not valid", entry.name);
            continue;
        };
        let mut found = Found { is_paused: entry.paused, ..Found::default() };
        for entry in entry.channels.into_iter().flatten() {
            let Ok(channel) = ChannelName::new(&entry.name) else {
                tracing::warn!("left out the channel {:?} of {name}: its name is not valid", entry.name);
                continue;
            };
            found.channels.insert(channel, entry.paused);
        }
        topics.insert(name, found);
    }
    Ok(topics)
}

/// Add a queue that has messages. Its name counts even if nsqd's list lacks it.
fn add_backlog(topics: &mut BTreeMap<TopicName, Found>, backlog: Backlog) -> Result<(), DataError> {
    if backlog.bytes() == 0 {
        return Ok(());
    }
    let unfit = || backlog.queue.unreadable("meta", "no queue can have this name here, so rename its files");
    let name = &backlog.queue.name;
    let (topic, channel) =
        name.split_once(':').map_or((name.as_str(), None), |(topic, it)| (topic, Some(it)));
    let found = topics.entry(TopicName::new(topic).map_err(|_| unfit())?).or_default();
    let Some(channel) = channel else {
        found.of_topic = Some(backlog);
        return Ok(());
    };
    // A channel for dead letters gets nothing from its topic.
    let channel =
        ChannelName::new(channel).ok().filter(|it| !is_dead_letter_channel(it)).ok_or_else(unfit)?;
    found.channels.entry(channel.clone()).or_default();
    found.of_channels.push((channel, backlog));
    Ok(())
}

impl Importer<'_> {
    async fn topic(&mut self, name: &TopicName, found: Found) -> Result<(), DataError> {
        let topic = self.broker.topic_or_create(name).map_err(|why| self.refused(&why))?;
        for (name, is_paused) in &found.channels {
            let channel = topic.channel_or_create(name).map_err(|why| self.refused(&why))?;
            if *is_paused {
                topic.set_channel_paused(&channel, true);
            }
        }

        let before = self.messages;
        for (name, backlog) in found.of_channels {
            let numbers = self.append(&topic, backlog).await?;
            for other in topic.channels().iter().filter(|channel| *channel.name() != name) {
                other.finish_ranges(&numbers);
            }
        }
        // Only now: the channels of a paused topic go on delivering what they have.
        if found.is_paused {
            topic.set_paused(true);
        }
        if let Some(backlog) = found.of_topic {
            self.append(&topic, backlog).await?;
        }
        if self.messages > before {
            // Unlike FINs, and publishes under `--durability os`, a change is always synced, with all that came before.
            self.broker.settled(topic.set_paused(found.is_paused)).await.map_err(|why| self.refused(&why))?;
        }
        Ok(())
    }

    /// Publish the messages of a queue, and return their numbers.
    async fn append(&mut self, topic: &Arc<Topic>, mut backlog: Backlog) -> Result<RangeSet, DataError> {
        let (first, body_max) = (topic.messages().end(), self.config.limits.max_msg_size);
        let publish = |bodies: &[&[u8]]| (bodies.len(), topic.publish(bodies.iter().copied(), None));
        while let Some((count, ticket)) = backlog.read(self.env, body_max, publish).await? {
            let ticket = ticket.map_err(|why| self.refused(&why))?;
            self.broker.settled(ticket).await.map_err(|why| self.refused(&why))?;
            self.messages += count as u64;
        }
        Ok(RangeSet::from_iter([(first, topic.messages().end())]))
    }

    fn refused(&self, why: &Refused) -> DataError {
        DataError::NotTakenOver { path: self.config.data_path.clone(), reason: why.to_string() }
    }
}

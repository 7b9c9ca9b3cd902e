//! Dead letters: messages that a channel has delivered as often as its policy allows, without success, or that were too old or
//! too many.
//!
//! They are in a channel of the same topic, named like the one that gave up, with `.dead` behind it. A channel with such a
//! name gets nothing that is published, only what is handed over to it; in all else it is a channel like any other.
//!
//! A message is moved by queueing it in one channel, and finishing it in the other once that is on disk. A crash in between
//! leaves it in both, never in neither. Only one move runs at a time: two in opposite directions would each take the
//! message for safe in the other channel, and finish it in both.

use std::{io, sync::Arc, time::Duration};

use bruit_delivery::dead_letters::{Cause, DeadLetters, dead_letter_channel};
use bruit_env::exit::Exiting;
use bruit_journal::{admission::Refused, ranges::RangeSet};
use bruit_policy::AMQP_DEAD_LETTERS;

use crate::{
    channel::Channel,
    parts::DeadLettering,
    registry::Broker,
    topic::{
        Topic,
        history::{Picked, Selector},
    },
};

/// Pause before messages that could not be handed over are delivered again.
const BACKOFF: Duration = Duration::from_secs(1);
/// Most messages that a filter looks at in one round. The dead letters of other channels wait meanwhile.
const ROUND: usize = 10_000;

/// Hand messages over that have failed for the last time, until the node exits.
pub(crate) async fn run(broker: Arc<Broker>, exit: Exiting) {
    loop {
        let failing = &broker.shared().failing;
        let channels = tokio::select! {
            biased;
            () = exit.told() => return,
            channels = failing.next() => channels,
        };
        for (topic, name) in channels {
            let Some(topic) = broker.topic_here(topic.as_str()) else { continue };
            let Some(channel) = topic.channel(name.as_str()) else { continue };
            let moving = broker.moving.lock().await;
            let (dead_lettered, failed) = match filter_failed(&topic, &channel).await {
                Ok(failed) => (dead_letter(&broker, &topic, &channel, &failed).await, failed),
                Err(error) => {
                    let why = format!("its filter cannot read them: {error}");
                    (Err(Refused::Failed(why.into())), DeadLetters::new())
                }
            };
            drop(moving);
            if let Err(why) = &dead_lettered {
                tracing::warn!(
                    "{topic_name}/{name} tries messages once more that should be dead letters: {why}",
                    topic_name = topic.name()
                );
                tokio::time::sleep(BACKOFF).await;
            }
            channel.end_failing(&failed, dead_lettered.unwrap_or_default());
        }
    }
}

/// The failed messages that are to be dead letters now: never one that the channel's filter withholds. That looks at a message
/// before a delivery, but a message can fail without one, as when it expires. Some may be left for the next round.
async fn filter_failed(topic: &Topic, channel: &Channel) -> io::Result<DeadLetters> {
    let Some((filter, keys, mut unread)) = channel.failed_to_filter() else { return Ok(channel.failed()) };

    let (mut wanted, mut withheld) = (RangeSet::default(), RangeSet::default());
    let (all, mut count, mut end) = (Selector::default(), 0, 0);
    let history = topic.history();
    let search = history.search(&unread, &all, ROUND, |sequence, frame| {
        let kind = if filter.withholds(&frame, keys.message(sequence, &frame)) {
            &mut withheld
        } else {
            &mut wanted
        };
        (count, end) = (count + 1, sequence + 1);
        kind.insert(sequence, end);
        count < ROUND
    });
    let searched = search.await;
    if searched.as_ref().is_ok_and(|rest| rest.is_some() || count == ROUND) {
        unread.remove(end, u64::MAX);
    }

    // What cannot be read is neither wanted nor withheld. It goes back, and waits for a repair if it is damaged.
    let unread = unread.difference(&wanted).difference(&withheld);
    if !unread.is_empty() {
        channel.retry_failed(&unread);
        searched?;
        channel.pass_damaged(&unread).await?;
    }
    Ok(channel.settle_failed(&filter, &wanted, &withheld))
}

async fn dead_letter(
    broker: &Broker,
    topic: &Arc<Topic>,
    channel: &Arc<Channel>,
    failed: &DeadLetters,
) -> Result<u64, Refused> {
    let name = dead_letter_channel(topic.name(), channel.name());
    let Some(name) = name.filter(|_| !failed.is_empty()) else { return Ok(0) };
    let dead_channel = topic.channel_or_create(&name)?;
    if topic.key().is_replica() {
        // An absent node has left them. Whoever looks for its dead letters finds them by this node's own topic.
        broker.topic(topic.name().as_str()).map(|own| own.channel_or_create(&name)).transpose()?;
    }
    let is_first = dead_channel.unfinished() == 0;
    dead_channel.add_dead_letters(channel, failed);
    // Also if earlier ones wait: their destination may have refused only those.
    broker.shared().letters.announce();
    let all: RangeSet = failed.values().flat_map(RangeSet::iter).collect();
    let count = broker.dead_letters().finish_moved(channel, &dead_channel, &all).await?;
    let why: Vec<&str> = failed.keys().map(|cause| cause.name()).collect();
    let (topic, channel, why) = (topic.name(), channel.name(), why.join(", "));
    if broker.policies().text(topic.as_str(), channel.as_str(), AMQP_DEAD_LETTERS).is_some() {
        // That is how applications delay and retry. Letters that the exchange does not take become a finding.
        tracing::debug!(%topic, %channel, count, why, "messages go to a dead-letter exchange");
    } else if is_first {
        tracing::warn!(%topic, %channel, count, why, "messages are dead letters now: bruit peek {topic}/{name} shows them");
    } else {
        // A channel that fails fails again and again.
        tracing::debug!(%topic, %channel, count, why, "more messages are dead letters now");
    }
    Ok(count)
}

impl DeadLettering<'_> {
    /// The channels in which dead letters wait at this node, each with their number. It takes no look at the others.
    pub fn waiting(&self) -> Vec<(Arc<Channel>, u64)> {
        let listed = self.broker.shared().letters.channels::<Channel>().into_iter();
        let counted = listed.map(|channel| (channel.waiting_letters(), channel));
        counted.filter(|(count, _)| *count > 0).map(|(count, channel)| (channel, count)).collect()
    }

    /// A number that rises when more dead letters wait, or policies change while some do.
    pub fn news(&self) -> u64 {
        self.broker.shared().letters.news()
    }

    /// Wait until [that](Self::news) is no longer `seen`.
    pub async fn news_after(&self, seen: u64) {
        self.broker.shared().letters.news_after(seen).await;
    }

    /// Make a dead letter of a message that waits in a channel, as if a consumer had rejected it.
    ///
    /// # Errors
    /// The journal cannot be written.
    pub async fn reject(
        &self,
        (from, dead): (&Arc<Channel>, &Arc<Channel>),
        sequence: u64,
    ) -> Result<(), Refused> {
        let _moving = self.broker.moving.lock().await;
        let ranges = from.idle(&RangeSet::from_iter([(sequence, sequence + 1)]));
        dead.add_dead_letters(from, &DeadLetters::from([(Cause::Requeued, ranges.clone())]));
        self.finish_moved(from, dead, &ranges).await.map(drop)
    }

    /// Wait until the messages that have failed for the last time are dead letters, or could not be moved.
    pub async fn moved(&self) {
        let topics = self.broker.topics().chain(self.broker.failovers().topics());
        let channels = Vec::from_iter(topics.flat_map(|topic| topic.channels()));
        for channel in channels {
            while channel.is_failing() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
    }

    /// Queue messages of one channel in another, and finish them once that is on disk. Return how many there
    /// were. `rate` of them are delivered each second, or all at once if that is 0.
    async fn hand_over(
        &self,
        from: &Arc<Channel>,
        to: &Arc<Channel>,
        ranges: &RangeSet,
        rate: u64,
    ) -> Result<u64, Refused> {
        to.take_over(from, ranges, rate);
        self.finish_moved(from, to, ranges).await
    }

    /// Finish messages of a channel that were queued in another one, once that is on disk. Return how many there were.
    async fn finish_moved(
        &self,
        from: &Arc<Channel>,
        to: &Arc<Channel>,
        ranges: &RangeSet,
    ) -> Result<u64, Refused> {
        self.broker.settled(self.broker.barrier()).await?;
        if to.is_deleted() {
            return Err(Refused::Failed("the other channel was deleted".into()));
        }
        Ok(from.finish_ranges(ranges))
    }

    /// Hand selected messages of a channel over to another one, except those that a consumer has. With `dry`, only count
    /// them.
    ///
    /// # Errors
    /// The journal cannot be written, or the disk cannot be read.
    pub async fn redrive(
        &self,
        topic: &Topic,
        (from, to): (&Arc<Channel>, &Arc<Channel>),
        wanted: &Selector,
        rate: u64,
        dry: bool,
    ) -> io::Result<Picked> {
        let (ranges, next_ms) = topic.history().select(wanted).await?;
        let _moving = self.broker.moving.lock().await;
        let ranges = from.idle(&ranges);
        let messages = if dry {
            ranges.count()
        } else {
            self.hand_over(from, to, &ranges, rate).await.map_err(|why| io::Error::other(why.to_string()))?
        };
        Ok(Picked { messages, next_ms, ..Picked::default() })
    }
}

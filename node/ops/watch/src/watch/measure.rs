//! Samples all queues every ten seconds, for rates and charts.

use std::{collections::BTreeMap, sync::Arc};

use bruit_broker::{Channel, ChannelStats, Topic};
use bruit_delivery::dead_letters::is_dead_letter_channel;
use bruit_pull::Queue;
use tokio::time::Instant;

use super::{
    Watch,
    charts::{BACKLOG, Measure},
    rates::{Rates, Sample},
};

/// Values for the charts, by the number of the queue.
type Noted = Vec<(u64, Measure, f64)>;

impl Watch {
    /// Update the rates, the ages of the oldest messages and the charts. Unchanged topics are skipped.
    #[bruit_env::compiled_once]
    pub async fn measure(&self) {
        let old = Arc::clone(&self.rates.lock());
        let is_full_scan = self.charts.lock().begin(self.now_ms());
        let mut next = old.next(Instant::now(), is_full_scan);
        next.free_bytes = self.env.disk.free_bytes(&self.config.data_path).await.ok();
        next.used_bytes = self.env.disk.used_bytes(&self.config.data_path).await.ok();
        let (mut noted, mut waiting, mut dead) = (Vec::new(), 0, 0);
        for topic in self.served(None) {
            // Read the change counter first, so that a concurrent change is sampled next time.
            let (number, moves) = (topic.number(), topic.moves());
            let last = old.samples.get(&number).filter(|last| last.moves == moves);
            let sample = match last.filter(|last| last.is_settled && !is_full_scan) {
                Some(last) => *last,
                None => {
                    self.count(&topic);
                    let (waiting, dead) = self.sample(&topic, &old, &mut next, &mut noted).await;
                    let (is_settled, is_empty) = (last.is_some(), topic.unfinished() == 0);
                    let sample = Sample { moves, is_settled, is_empty, waiting, dead };
                    next.samples.insert(number, sample);
                    sample
                }
            };
            waiting += sample.waiting;
            dead += sample.dead;
        }
        for (node, total) in self.relays.get().map(|relays| relays.sent()).unwrap_or_default() {
            next.count_relayed(&old, node.bits(), total);
        }
        noted.push((BACKLOG, Measure::Waiting, (waiting - dead) as f64));
        self.count_failovers();
        next.taken_over = self.taken_over_channels();
        let ended = old.taken_over.iter().filter(|(number, _)| !next.taken_over.contains_key(number));
        let own = |queue: &Queue| {
            Some(self.broker.topic(queue.topic.as_str())?.channel(queue.channel.as_str())?.number())
        };
        let heirs = Vec::from_iter(ended.filter_map(|(number, queue)| Some((*number, own(queue)?))));

        let mut charts = self.charts.lock();
        let sums = [
            (Measure::Published, next.published_per_s),
            (Measure::Finished, next.finished_per_s),
            (Measure::Waiting, waiting as f64),
        ];
        noted.extend(sums.map(|(measure, sum)| (0, measure, sum)));
        for (number, measure, value) in noted {
            charts.note(number, measure, value);
        }
        heirs.into_iter().for_each(|(ended, heir)| charts.pass_on(ended, heir));
        charts.end();
        *self.rates.lock() = Arc::new(next);
        drop(charts);
        *self.active.lock() = None;
        self.callers.measure();
    }

    fn taken_over_channels(&self) -> BTreeMap<u64, Queue> {
        let named = |channel: Arc<Channel>| {
            (
                channel.number(),
                Queue { topic: channel.topic_key().name().clone(), channel: channel.name().clone() },
            )
        };
        self.taken_over().flat_map(|topic| topic.channels()).map(named).collect()
    }

    /// Sample a topic and its channels, and return their total depth and the dead letters in that.
    async fn sample(&self, topic: &Topic, old: &Rates, next: &mut Rates, noted: &mut Noted) -> (u64, u64) {
        let is_taken_over = topic.key().is_replica();
        let published = next.count(old, topic.number(), topic.stats().message_count, is_taken_over);
        noted.push((topic.number(), Measure::Published, published));
        next.published_per_s += published;
        next.copied_per_s += if topic.is_replicated() { published } else { 0.0 };
        let depth = topic.stats().depth;
        noted.push((topic.number(), Measure::Waiting, depth as f64));
        next.find_oldest(old, topic, None, (depth > 0).then(|| topic.unclaimed().waiting_from())).await;
        let (mut waiting, mut dead) = (depth, 0);
        for channel in topic.channels() {
            let (number, elsewhere, stats) =
                (channel.number(), channel.finished_elsewhere(), channel.stats());
            next.count(old, number, left(&stats).saturating_sub(elsewhere), is_taken_over);
            let (done, died) = next.count_outcomes(old, number, (channel.acknowledged(), stats.dead_count));
            noted.push((number, Measure::Finished, done));
            noted.push((number, Measure::Died, died));
            noted.push((number, Measure::Waiting, stats.depth as f64));
            let returned = next.count_failures(old, number, stats.requeue_count + stats.timeout_count);
            noted.push((number, Measure::Failed, returned));
            next.finished_per_s += done;
            waiting += stats.depth;
            if is_dead_letter_channel(channel.name()) {
                dead += stats.depth;
                next.count_dead_letters(old, number, stats.message_count);
            }
            next.answers(old, number, &channel.answer_counts(), self.config.alarms.failing);
            next.consume(old, number, stats.client_count + stats.relay_client_count > 0);
            let waits = stats.depth + stats.in_flight_count > 0;
            next.find_oldest(old, topic, Some(&channel), channel.oldest().filter(|_| waits)).await;
        }
        (waiting, dead)
    }
}

impl Rates {
    /// Find out when the oldest message of a topic or its `channel` was published, whose number is `sequence`.
    async fn find_oldest(
        &mut self,
        old: &Self,
        topic: &Topic,
        channel: Option<&Channel>,
        sequence: Option<u64>,
    ) {
        let queue = channel.map_or(topic.number(), Channel::number);
        self.oldest.remove(&queue);
        self.oldest.extend(old.published(topic, channel, sequence).await.map(|oldest| (queue, oldest)));
    }

    /// The sequence number and publish time of a queue's oldest message. Reads the disk only if that message has changed.
    pub(super) async fn published(
        &self,
        topic: &Topic,
        channel: Option<&Channel>,
        sequence: Option<u64>,
    ) -> Option<(u64, u64)> {
        let (queue, sequence) = (channel.map_or(topic.number(), Channel::number), sequence?);
        if let Some(known) = self.oldest.get(&queue).filter(|known| known.0 == sequence) {
            return Some(*known);
        }
        if !channel.is_some_and(|channel| is_dead_letter_channel(channel.name())) {
            return Some((sequence, topic.messages().published_ms(sequence).await?));
        }
        // The cheap answer is the time of the first message in a stretch of the journal. A dead letter may lie anywhere in one,
        // and the stretches differ from node to node. It seldom changes, so it is worth reading.
        Some((sequence, topic.messages().exact_published_ms(sequence).await?))
    }
}

/// Messages that have left a channel since the start, in whatever way.
fn left(stats: &ChannelStats) -> u64 {
    stats.message_count.saturating_sub(stats.depth + stats.in_flight_count + stats.deferred_count)
}

//! The one place that turns the topics and channels of this node into rows.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use bruit_broker::{Channel, Limit, Topic, millis};
use bruit_delivery::{client::ClientStats, dead_letters::is_dead_letter_channel};
use bruit_policy::AMQP_DEAD_LETTERS;
use bruit_pull::Queue;
use bruit_wire::{
    amqp::{self, Kind},
    auth::DEAD_SUFFIX,
};

use super::{
    Watch,
    charts::{Charts, Measure, STEP_MS},
    rates::Rates,
    rows::{ChannelDetail, ChannelRow, LocalChannel, LocalTopic, TopicRow},
    seats,
};

/// How far back growth and failures are judged.
pub(super) const WINDOW: Duration = Duration::from_secs(300);
/// Consumers that have failed nothing for this long have recovered.
const RECOVERED: Duration = Duration::from_secs(60);
/// A letter that is dead for longer is not just on its way to a dead-letter exchange, in ms.
const TRANSIT_MAX: u64 = 10_000;
/// Relative precision of the values in charts.
const ROUGH: f64 = 0.01;

/// The rows of this node's topics, sorted by name. Each is made when it is asked for, since all of them may be very large.
#[derive(Default)]
pub struct OwnRows {
    /// A name comes several times if the node serves it for absent owners.
    topics: VecDeque<Arc<Topic>>,
    is_replicated: bool,
}

impl OwnRows {
    /// At least as many as there are rows left.
    pub fn most(&self) -> usize {
        self.topics.len()
    }

    /// The topic of the next row.
    pub fn name(&self) -> Option<&str> {
        self.topics.front().map(|topic| topic.name().as_str())
    }

    #[bruit_env::compiled_once]
    pub async fn next(&mut self, watch: &Watch) -> Option<TopicRow> {
        let mut sum = TopicRow::default();
        loop {
            let topic = self.topics.pop_front()?;
            let row = watch.exact_row(&topic, &topic.channels()).await;
            sum.add(TopicRow { copied: row.copied && self.is_replicated, ..row });
            if self.name() != Some(topic.name().as_str()) {
                return Some(sum);
            }
        }
    }
}

/// How many of the `depth` messages outside a topic's channels wait for one. An exchange keeps those that it has routed for a
/// moment, in case a binding is on its way.
pub(super) fn waiting_outside(topic: &Topic, depth: u64) -> u64 {
    let is_exchange = depth > 0 && Kind::of(topic.name().as_str()) == Some(Kind::Exchange);
    if is_exchange && topic.channels().is_empty() { 0 } else { depth }
}

impl Watch {
    /// The rows of all topics, or of `only` one.
    pub fn own_rows(&self, only: Option<&String>) -> OwnRows {
        let mut topics = self.served(only.map(std::slice::from_ref));
        topics.sort_by(|one, other| one.name().as_str().cmp(other.name().as_str()));
        OwnRows { topics: topics.into(), is_replicated: self.replication.is_fully_replicated() }
    }

    /// The topics that count for this node: its own, then those that it serves for absent owners. Every report of figures starts
    /// here.
    pub fn served(&self, only: Option<&[String]>) -> Vec<Arc<Topic>> {
        let mut topics: Vec<_> = match only {
            Some(names) => names.iter().filter_map(|name| self.broker.topic(name)).collect(),
            None => self.broker.topics().collect(),
        };
        topics.extend(self.taken_over());
        topics.retain(|topic| match only {
            Some(names) => names.iter().any(|name| name == topic.name().as_str()),
            None => !topic.is_hidden(),
        });
        topics
    }

    /// The topics of absent owners for which this node answers.
    pub fn taken_over(&self) -> impl Iterator<Item = Arc<Topic>> {
        self.broker.failovers().topics().filter(|topic| self.replication.answers_for(topic))
    }

    /// The row of a topic with `channels`. Counts are current; rates and ages are from the last measurement.
    pub fn row(&self, topic: &Topic, channels: &[Arc<Channel>]) -> TopicRow {
        let (stats, rate) = (topic.stats(), self.rates.lock().counts.rate(topic.number()));
        let (all, depth) = (topic.channels(), waiting_outside(topic, stats.depth));
        TopicRow {
            topic: topic.name().to_string(),
            amqp_name: self.amqp_name(topic.name().as_str()),
            paused: stats.paused,
            copied: topic.is_replicated(),
            depth,
            oldest_ms: self.oldest_of(topic.number()).filter(|_| depth > 0),
            waiting: depth + all.iter().map(|channel| channel.stats().depth).sum::<u64>(),
            message_count: stats.message_count,
            message_bytes: stats.message_bytes,
            in_per_s: rate,
            published_per_s: rate,
            channel_count: all.len() as u64,
            channels: channels.iter().map(|channel| self.channel_row(channel)).collect(),
            local: LocalTopic { stats, ..LocalTopic::default() },
            ..TopicRow::default()
        }
    }

    /// Like [`Self::row`] with current ages, which may have to be read from disk.
    pub(super) async fn exact_row(&self, topic: &Topic, channels: &[Arc<Channel>]) -> TopicRow {
        let (mut row, rates) = (self.row(topic, channels), Arc::clone(&self.rates.lock()));
        // A disk that hangs must not keep the node from saying so.
        if self.broker.commits().stalled().is_some() {
            return row;
        }
        let age = |(_, published)| self.age(published);
        let oldest = (row.depth > 0).then(|| topic.unclaimed().waiting_from());
        row.oldest_ms = rates.published(topic, None, oldest).await.map(age);
        for (row, channel) in row.channels.iter_mut().zip(channels) {
            let oldest = channel.oldest().filter(|_| row.depth + row.in_flight > 0);
            row.oldest_ms = rates.published(topic, Some(channel), oldest).await.map(age);
        }
        row
    }

    pub(super) fn channel_row(&self, channel: &Channel) -> ChannelRow {
        let (stats, number) = (channel.stats(), channel.number());
        let (died, since) = channel.deaths();
        let rates = Arc::clone(&self.rates.lock());
        let is_consumed = stats.client_count + stats.relay_client_count > 0;
        let presence = rates.presence.get(&number);
        let lasts = presence.filter(|presence| presence.is_consumed == is_consumed);
        let lasts = lasts.map_or(0, |presence| millis(presence.since.elapsed()));
        let up = self.started.elapsed();
        let idle_ms = match presence {
            _ if is_consumed => Some(0),
            Some(_) => Some(lasts),
            // Consumers from before the restart may still be reconnecting.
            None => {
                let may_return = up < self.config.alarms.settled && stats.depth > 0;
                (may_return && !self.inherited.lock().contains(&number)).then_some(millis(up))
            }
        };
        let (consumers, dead_ms) =
            (self.consumer_count(channel, stats.client_count), since.map(|since| self.age(since)));
        // A letter that its exchange does not take is deferred.
        let letters = stats.depth + stats.in_flight_count;
        let is_in_transit = letters > 0
            && stats.deferred_count == 0
            && dead_ms <= Some(TRANSIT_MAX)
            && source_of(channel).is_some_and(|source| self.has_exchange(channel, source));
        let (topic, name) = (channel.topic_key().name().as_str(), channel.name().as_str());
        let policies = self.broker.policies();
        let charts = self.charts.lock();
        let (finished_lately, failed_lately) = self.answered(&charts, &rates, number);
        ChannelRow {
            channel: channel.name().as_str().to_owned(),
            depth: stats.depth,
            in_flight: stats.in_flight_count,
            deferred: stats.deferred_count,
            requeue_count: stats.requeue_count,
            timeout_count: stats.timeout_count,
            consumers,
            paused: stats.paused,
            room: stats.room,
            behind_keys: stats.behind_keys,
            is_push_paused: self.pushes.is_paused(channel.topic_key().name(), channel.name()),
            is_gated: stats.is_gated,
            is_full: stats.full,
            is_beyond_sorting: stats.is_beyond_sorting,
            held_back: stats.held_by.map(|limit| self.policy_text(channel, limit)),
            in_per_s: is_dead_letter_channel(channel.name()).then(|| rates.arrived.rate(number)),
            out_per_s: rates.counts.rate(number),
            finished_per_s: Some(rates.succeeded.rate(number)),
            failed_per_s: rates.returned.rate(number),
            died_per_s: rates.died.rate(number),
            oldest_ms: self.oldest_of(number).filter(|_| stats.depth + stats.in_flight_count > 0),
            idle_ms,
            is_young: idle_ms.is_some() && presence.is_none() && !is_consumed,
            served_ms: is_consumed.then_some(lasts),
            change_per_s: self.growth(&charts, number, stats.depth as f64, is_consumed.then_some(lasts)),
            finished_lately,
            failed_lately,
            died: died.into_iter().map(|cause| cause.name().to_owned()).collect(),
            dead_ms,
            in_transit: if is_in_transit { letters } else { 0 },
            expires_to_exchange: self.has_exchange(channel, name) && policies.expires_to_dead(topic, name),
            gets_letters: policies.letters_moved_to(topic, name),
            detail: self.drops(channel),
            local: LocalChannel { stats, ..LocalChannel::default() },
            ..ChannelRow::default()
        }
    }

    /// How many consumers a channel with so many `clients` has here.
    fn consumer_count(&self, channel: &Channel, clients: u64) -> u64 {
        let of_amqp = Self::own_queue(channel).map(|queue| self.callers.attending(&queue));
        if of_amqp.is_none() && (clients == 0 || source_of(channel).is_none()) {
            return clients;
        }
        self.direct_clients(channel).count() as u64 + of_amqp.unwrap_or(0)
    }

    /// A channel's clients, without relays, and without those that the node runs for AMQP or to move dead letters.
    pub(super) fn direct_clients(&self, channel: &Channel) -> impl Iterator<Item = ClientStats> {
        let topic = channel.topic_key().name();
        let has_mover =
            source_of(channel).is_some_and(|source| self.broker.policies().has_move(topic.as_str(), source));
        // A mover pulls through the same client as workers.
        let queue = || Queue { topic: topic.clone(), channel: channel.name().clone() };
        let only_moves = has_mover && self.callers.rows(Some(queue())).is_empty();
        let is_mover = move |client: &ClientStats| only_moves && client.remote_address.starts_with("pull:");
        channel.clients().into_iter().filter(move |it| !it.is_relay && !seats::is_shared(it) && !is_mover(it))
    }

    /// Whether the channel with this `name`, in the topic of `beside`, is a queue with a dead-letter exchange.
    fn has_exchange(&self, beside: &Channel, name: &str) -> bool {
        let topic = beside.topic_key().name().as_str();
        name == amqp::CHANNEL && self.broker.policies().text(topic, name, AMQP_DEAD_LETTERS).is_some()
    }

    /// The queue at which AMQP's consumers of a channel are listed. In a failover, only this node's own log has them.
    pub(super) fn own_queue(channel: &Channel) -> Option<Queue> {
        let key = channel.topic_key();
        (channel.name().as_str() == amqp::CHANNEL && key.owner().is_none())
            .then(|| Queue { topic: key.name().clone(), channel: channel.name().clone() })
    }

    /// What the channel's policies have dropped, if anything.
    fn drops(&self, channel: &Channel) -> Option<ChannelDetail> {
        let (topic, name) = (channel.topic_key().name().as_str(), channel.name().as_str());
        let applies = |key: &str| self.broker.policies().text(topic, name, key).is_some();
        let counts = channel.drop_counts().into_iter().filter(|(key, count)| *count > 0 && applies(key));
        let dropped_by = BTreeMap::from_iter(counts.map(|(key, count)| (key.to_owned(), count)));
        (!dropped_by.is_empty()).then_some(ChannelDetail { dropped_by, screen: None })
    }

    fn policy_text(&self, channel: &Channel, limit: Limit) -> String {
        let key = if limit == Limit::Rate { "rate" } else { "concurrency" };
        let policies = self.broker.policies();
        let value = policies.text(channel.topic_key().name().as_str(), channel.name().as_str(), key);
        format!("{key}={}", value.unwrap_or_default())
    }

    /// Messages that consumers of a channel have finished and failed lately.
    fn answered(&self, charts: &Charts, rates: &Rates, number: u64) -> (u64, u64) {
        let now = self.now_ms() / STEP_MS;
        let sum = |measure, time: Duration| {
            charts.sum(number, measure, now.saturating_sub(millis(time) / STEP_MS), now).round() as u64
        };
        let failed = sum(Measure::Failed, WINDOW);
        // Client libraries back off after each failure, so a consumer that finishes nothing also fails rarely.
        if rates.failed.contains(&number) && rates.succeeded.rate(number) == 0.0 {
            return (0, failed.max(1));
        }
        let still_fails = sum(Measure::Failed, RECOVERED) > 0;
        (sum(Measure::Finished, WINDOW), if still_fails { failed } else { 0 })
    }

    /// By how much a number that is `value` now has grown per second lately, or since its channel has consumers. `None` while
    /// that is too short to tell.
    pub(super) fn growth(
        &self,
        charts: &Charts,
        number: u64,
        value: f64,
        served_ms: Option<u64>,
    ) -> Option<f64> {
        let (now_ms, settled) = (self.now_ms(), millis(self.config.alarms.settled).max(STEP_MS));
        let known_ms = charts.age_ms(now_ms).min(served_ms.unwrap_or(u64::MAX));
        if known_ms < settled {
            return None;
        }
        let known_ms = known_ms.min(millis(WINDOW).max(settled));
        let before = f64::from(charts.at(number, Measure::Waiting, (now_ms - known_ms) / STEP_MS)?);
        let grown = value - before;
        Some(if grown.abs() <= ROUGH * before { 0.0 } else { grown / (known_ms as f64 / 1000.0) })
    }

    /// Age of a queue's oldest message that waits, as it was found some seconds ago. `None` if nothing waited then.
    fn oldest_of(&self, number: u64) -> Option<u64> {
        let (_, published) = self.rates.lock().oldest.get(&number).copied()?;
        Some(self.age(published))
    }

    fn age(&self, published: u64) -> u64 {
        self.now_ms().saturating_sub(published)
    }
}

/// The channel whose dead letters these are, unless its name had to be shortened.
fn source_of(dead: &Channel) -> Option<&str> {
    dead.name().as_str().strip_suffix(DEAD_SUFFIX)
}

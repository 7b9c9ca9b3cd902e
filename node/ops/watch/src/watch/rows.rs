//! The figures of topics and channels, for one node or summed over several. Nodes exchange these rows, and `/mesh/queues` and
//! `/ui/data` return them. Unknown fields are ignored and missing ones are 0, so versions can be mixed.
//!
//! `/stats`, `/metrics` and statsd show the same rows in NSQ's formats.

use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

use bruit_broker::{ChannelStats, TopicStats};
use bruit_cluster::ask::At;
use bruit_delivery::client::ClientStats;
use bruit_policy::moves::Letters;
use bruit_relay::LinkReport;
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser::SerializeSeq};

use super::broadcast::{is_broadcast, shown_name};

/// A topic.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TopicRow {
    pub topic: String,
    /// The full name of the queue or exchange that it is. It may have any characters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub amqp_name: Option<String>,
    pub paused: bool,
    /// Whether its messages are replicated. In `/mesh/queues`, whether a replica has all of them.
    pub copied: bool,
    /// Messages that no channel has received yet, and the age of the oldest.
    pub depth: u64,
    pub oldest_ms: Option<u64>,
    /// `depth` plus the depths of all channels.
    pub waiting: u64,
    pub message_count: u64,
    pub message_bytes: u64,
    /// One rate under two names. `/mesh/queues` is read by the first, and `/ui/data` by the second.
    pub in_per_s: f64,
    pub published_per_s: f64,
    /// Points for the chart, if one was asked for.
    #[serde(serialize_with = "brief")]
    pub published: Vec<f32>,
    #[serde(deserialize_with = "known_trouble")]
    pub trouble: Option<Trouble>,
    /// `channels` may list fewer.
    pub channel_count: u64,
    pub channels: Vec<ChannelRow>,
    /// The parts that were summed, without their channels.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<At<Self>>,
    #[serde(skip)]
    pub local: LocalTopic,
}

/// A channel.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ChannelRow {
    pub channel: String,
    pub depth: u64,
    pub in_flight: u64,
    pub deferred: u64,
    pub requeue_count: u64,
    pub timeout_count: u64,
    /// Relays of other nodes are not counted, nor a node that moves dead letters.
    pub consumers: u64,
    pub paused: bool,
    /// The rate of new dead letters. Other channels receive at their topic's rate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub in_per_s: Option<f64>,
    /// The rate at which messages leave it, in whatever way.
    pub out_per_s: f64,
    /// The part of that which is finished, and has neither died nor expired nor was dropped.
    pub finished_per_s: Option<f64>,
    /// The rates of failed deliveries, and of new dead letters.
    pub failed_per_s: f64,
    pub died_per_s: f64,
    /// Age of the oldest message that waits to be delivered or answered.
    pub oldest_ms: Option<u64>,
    /// How long nobody has consumed it; `None` if nobody has since the node started.
    pub idle_ms: Option<u64>,
    /// Whether `idle_ms` is only the age of a node that has just started, to which consumers may yet return.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_young: bool,
    /// How long it has had consumers, if it has some.
    pub served_ms: Option<u64>,
    /// By how much the number of waiting messages grows; `None` if that is not known yet.
    pub change_per_s: Option<f64>,
    /// If it is not: the same for the parts of a sum in which it is.
    #[serde(skip)]
    pub partial_change_per_s: f64,
    /// Messages that consumers have finished and failed in the last minutes.
    pub finished_lately: u64,
    pub failed_lately: u64,
    /// Why its messages are dead letters, if they are.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub died: BTreeSet<String>,
    /// How long the first of them has been dead.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dead_ms: Option<u64>,
    /// How many of them have only just died, and are on their way to a dead-letter exchange.
    #[serde(skip_serializing_if = "is_zero")]
    pub in_transit: u64,
    /// Whether it is a queue of AMQP whose messages expire into a dead-letter exchange.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub expires_to_exchange: bool,
    /// The dead letters that other queues move to it, if any do.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gets_letters: Option<Letters>,
    /// The queues to which its own move. Only in a response about one topic.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub moves_to: Vec<Holder>,
    /// For the web UI: what [`letters`](Self::letters) and [`is_delay_queue`](Self::is_delay_queue) say of a sum.
    #[serde(skip_serializing_if = "is_zero")]
    pub dead_letters: u64,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub only_delays: bool,
    #[serde(deserialize_with = "known_trouble")]
    pub trouble: Option<Trouble>,
    /// Whether messages wait for those of an earlier home of the topic.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_gated: bool,
    /// Whether it makes its topic refuse publishes, on any node.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_full: bool,
    /// Whether it is too scattered to follow its policy `priority` or `fair` now.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_beyond_sorting: bool,
    /// The policy that keeps messages from consumers that have room for them, such as `rate=100/s`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub held_back: Option<String>,
    /// How many more messages its consumers have asked for.
    pub room: u64,
    /// The depth of those parts in which every message waits for an older one of its key.
    pub behind_keys: u64,
    /// Whether a node waits for the application to which it pushes the channel.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_push_paused: bool,
    /// What follows from all these. Like `trouble`, it is judged and not summed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait: Option<Wait>,
    /// Messages wait, and its consumers are too new to say whether they keep up.
    pub unsettled: bool,
    #[serde(flatten)]
    pub detail: Option<ChannelDetail>,
    /// The parts that were summed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<At<Self>>,
    #[serde(skip)]
    pub local: LocalChannel,
}

/// A queue to which the dead letters of a channel move.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Holder {
    /// `TOPIC/CHANNEL`
    pub queue: String,
    /// The condition that selects them there.
    pub only: String,
}

/// The part of a topic's row that is neither sent to other nodes nor summed. So its counters do not jump when this node takes
/// over another's backlog.
#[derive(Debug, Clone, Default)]
pub struct LocalTopic {
    pub stats: TopicStats,
    pub durability: &'static str,
    /// `None` if latencies are not kept, or the topic has no channels.
    pub latency: Option<Latency>,
}

/// The same for a channel.
#[derive(Debug, Clone, Default)]
pub struct LocalChannel {
    pub stats: ChannelStats,
    /// `None` if latencies are not kept.
    pub latency: Option<Latency>,
    /// `None` if clients were not requested.
    pub clients: Option<Vec<ClientStats>>,
    /// Other nodes that consume for their own clients.
    pub relay_clients: Vec<ClientStats>,
    /// Links to other nodes that hold the topic, while this node has consumers.
    pub links: Vec<LinkReport>,
}

/// Recent latencies of messages, from publishing to FIN.
#[derive(Debug, Clone)]
pub struct Latency {
    pub count: u64,
    /// Each quantile with its latency in ns.
    pub quantiles: Vec<(f64, u64)>,
}

/// What only some rows of channels have.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ChannelDetail {
    /// How many messages each policy that still applies has dropped since the node's start.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) dropped_by: BTreeMap<String, u64>,
    #[serde(flatten)]
    pub(crate) screen: Option<ChannelScreen>,
}

/// A channel's charts and consumers, which only `/ui/data` has.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct ChannelScreen {
    #[serde(serialize_with = "brief")]
    pub(crate) finished: Vec<f32>,
    #[serde(serialize_with = "brief")]
    pub(crate) waited: Vec<f32>,
    #[serde(default, serialize_with = "brief")]
    pub(crate) failures: Vec<f32>,
    #[serde(default, serialize_with = "brief")]
    pub(crate) deaths: Vec<f32>,
    /// How many consumers fail. `clients` may list fewer.
    #[serde(default)]
    pub(crate) failing: u64,
    /// The depth five minutes ago, if it is known.
    pub(crate) waited_before: Option<u64>,
    /// Failing and slow consumers first.
    pub(crate) clients: Vec<ClientRow>,
    /// What one node's consumers finish, on the screen of a topic. The other rates are about its own messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) consumed_per_s: Option<f64>,
    /// The nodes that have consumers or a backlog. Filled in by the node that asked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) places: Vec<Place>,
}

/// One node's part in a channel.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Place {
    pub(crate) host: String,
    pub(crate) consumers: u64,
    pub(crate) consumed_per_s: Option<f64>,
    pub(crate) waiting: u64,
}

/// A connection, or a [client without one](super::callers).
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientRow {
    pub id: String,
    pub host: String,
    pub(crate) address: String,
    pub(crate) agent: String,
    pub identity: String,
    /// The node to which it is connected, and its id. Filled in by the node that asked.
    pub node: String,
    pub at: String,
    /// The queue that it consumes; empty for a producer.
    pub topic: String,
    pub channel: String,
    pub(crate) ready: u64,
    pub(crate) in_flight: u64,
    pub(crate) finished: u64,
    pub(crate) requeued: u64,
    /// Known only for workers.
    pub(crate) timed_out: Option<u64>,
    /// Whether it requeues too much of what it gets.
    pub(crate) fails: bool,
    pub(crate) finished_per_s: f64,
    /// How long it holds a message, ms; `None` if it has finished none lately.
    pub(crate) takes_ms: Option<u64>,
    pub(crate) published: u64,
    pub(crate) since_ms: u64,
    pub tls: bool,
    pub(crate) compression: String,
    /// `HTTP`, `SQS` or `AMQP`; empty for a connection of NSQ, which lacks the next two.
    pub(crate) via: String,
    /// Messages that it has pulled.
    pub(crate) taken: u64,
    /// When it has sent its last request.
    pub(crate) seen_ms: u64,
}

impl ClientRow {
    /// Whether it is the consumer that a node runs for all its workers. That has the node's name, and is never to blame.
    pub(crate) fn is_for_workers(&self) -> bool {
        self.address.starts_with("pull:")
    }

    /// Add what the same worker has done at another node.
    fn add(&mut self, other: &Self) {
        self.in_flight += other.in_flight;
        self.taken += other.taken;
        self.finished += other.finished;
        self.requeued += other.requeued;
        self.timed_out = self.timed_out.into_iter().chain(other.timed_out).reduce(|a, b| a + b);
        self.fails |= other.fails;
        self.finished_per_s += other.finished_per_s;
        // That it is idle at one node must not hide that it is stuck at another.
        self.takes_ms = self.takes_ms.max(other.takes_ms).filter(|ms| *ms > 0 || self.in_flight == 0);
        if other.seen_ms > self.seen_ms {
            (self.seen_ms, self.node, self.at) = (other.seen_ms, other.node.clone(), other.at.clone());
        }
    }
}

/// Why somebody should look at a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Trouble {
    /// Messages wait, and nobody has read them for long.
    Unread,
    /// More waits than consumers finish.
    Behind,
    /// Consumers fail a part of their messages.
    Failing,
}

impl Trouble {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Unread => "unread",
            Self::Behind => "behind",
            Self::Failing => "failing",
        }
    }
}

/// Why messages wait that consumers could take. If several apply, the first one counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reason {
    /// The channel or its topic is paused.
    Pause,
    /// A node waits for the application to which it pushes.
    Push,
    Rate,
    Concurrency,
    /// Older messages are unfinished at an earlier home of the topic.
    EarlierHome,
    /// Older messages of the same keys are unfinished.
    OwnKey,
    /// Consumers have room and get nothing, and none of the above applies.
    #[serde(other)]
    Unknown,
}

/// A reason, with words that can follow the channel's name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wait {
    pub reason: Reason,
    pub says: String,
}

/// Ignore the kinds of trouble that only newer versions know.
fn known_trouble<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Trouble>, D::Error> {
    Ok(serde_json::from_value(Deserialize::deserialize(from)?).ok())
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
const fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// The sum of two numbers that are known.
pub(super) fn sum(one: Option<f64>, other: Option<f64>) -> Option<f64> {
    Some(one? + other?)
}

impl TopicRow {
    /// Sum the rows of each topic.
    pub(crate) fn merge(rows: impl IntoIterator<Item = Self>) -> BTreeMap<String, Self> {
        let mut merged: BTreeMap<String, Self> = BTreeMap::new();
        for row in rows {
            merged.entry(row.topic.clone()).or_default().add(row);
        }
        merged
    }

    /// Add another part of the topic. The channels here must be sorted by name.
    pub fn add(&mut self, other: Self) {
        self.topic = other.topic;
        self.amqp_name = self.amqp_name.take().or(other.amqp_name);
        self.paused |= other.paused;
        self.copied |= other.copied;
        self.depth += other.depth;
        self.oldest_ms = self.oldest_ms.max(other.oldest_ms);
        self.waiting +=
            other.waiting.max(other.depth + other.channels.iter().map(|channel| channel.depth).sum::<u64>());
        self.message_count += other.message_count;
        self.message_bytes += other.message_bytes;
        self.in_per_s += other.in_per_s;
        self.published_per_s = self.in_per_s;
        add_series(&mut self.published, &other.published);
        self.nodes.extend(other.nodes);
        for row in other.channels {
            match self.channels.binary_search_by(|known| known.channel.cmp(&row.channel)) {
                Ok(at) => self.channels[at].add(row),
                Err(at) => self.channels.insert(at, row),
            }
        }
        self.channel_count = self.channel_count.max(other.channel_count).max(self.channels.len() as u64);
    }

    /// The messages that no channel has received yet, as if they were in a channel without a name.
    pub fn outside_channels(&self) -> ChannelRow {
        let Self { depth, oldest_ms, paused, .. } = *self;
        let nodes =
            self.nodes.iter().map(|At { at, value }| At { at: at.clone(), value: value.outside_channels() });
        ChannelRow { depth, oldest_ms, paused, nodes: nodes.collect(), ..ChannelRow::default() }
    }

    /// Messages that some channel has not finished, each counted once.
    pub(crate) fn unfinished(&self) -> u64 {
        self.depth + self.channels.iter().map(ChannelRow::unfinished).max().unwrap_or_default()
    }

    /// What is wrong with the topic (no channel name) and its channels.
    pub fn troubles(&self) -> impl Iterator<Item = (&str, Trouble)> {
        let channels = self.troubled_channels().map(|(row, trouble)| (shown_name(&row.channel), trouble));
        self.trouble.map(|trouble| ("", trouble)).into_iter().chain(channels)
    }

    /// The channels that have trouble. One broadcast channel stands for all with the same.
    pub(crate) fn troubled_channels(&self) -> impl Iterator<Item = (&ChannelRow, Trouble)> {
        let mut of_broadcasts = BTreeSet::new();
        let all = self.channels.iter().filter_map(|row| Some((row, row.trouble?)));
        all.filter(move |(row, trouble)| !is_broadcast(&row.channel) || of_broadcasts.insert(trouble.name()))
    }
}

impl ChannelRow {
    pub fn add(&mut self, other: Self) {
        // A young node's doubt must not hide what the others know.
        let knows = |row: &Self| !row.is_young && (row.depth > 0 || row.idle_ms.is_some());
        let is_known = knows(self) || knows(&other);
        let idle = [&*self, &other].map(|row| row.idle_ms.filter(|_| !(is_known && row.is_young)));
        self.idle_ms = idle.into_iter().flatten().min();
        self.is_young = !is_known && (self.is_young || other.is_young);
        self.partial_change_per_s = self.known_change_per_s() + other.known_change_per_s();

        self.depth += other.depth;
        self.in_flight += other.in_flight;
        self.deferred += other.deferred;
        self.requeue_count += other.requeue_count;
        self.timeout_count += other.timeout_count;
        self.consumers += other.consumers;
        self.paused |= other.paused;
        self.room += other.room;
        self.behind_keys += other.behind_keys;
        self.is_push_paused |= other.is_push_paused;
        self.is_gated |= other.is_gated;
        self.is_full |= other.is_full;
        self.is_beyond_sorting |= other.is_beyond_sorting;
        self.held_back = self.held_back.take().or(other.held_back);
        self.in_per_s =
            self.in_per_s.map(|rate| rate + other.in_per_s.unwrap_or_default()).or(other.in_per_s);
        self.finished_per_s =
            Some(self.finished_per_s.unwrap_or_default() + other.finished_per_s.unwrap_or_default());
        self.out_per_s += other.out_per_s;
        self.failed_per_s += other.failed_per_s;
        self.died_per_s += other.died_per_s;
        self.oldest_ms = self.oldest_ms.max(other.oldest_ms);
        self.served_ms = self.served_ms.max(other.served_ms);
        self.change_per_s = sum(self.change_per_s, other.change_per_s);
        self.finished_lately += other.finished_lately;
        self.failed_lately += other.failed_lately;
        self.died.extend(other.died);
        self.dead_ms = self.dead_ms.max(other.dead_ms);
        self.in_transit += other.in_transit;
        self.expires_to_exchange |= other.expires_to_exchange;
        self.gets_letters = self.gets_letters.max(other.gets_letters);
        self.nodes.extend(other.nodes);

        let ChannelDetail { dropped_by, screen } = other.detail.unwrap_or_default();
        for (policy, count) in dropped_by {
            *self.detail.get_or_insert_default().dropped_by.entry(policy).or_default() += count;
        }
        if let (Some(sum), Some(other)) = (self.screen_mut(), screen) {
            add_series(&mut sum.finished, &other.finished);
            add_series(&mut sum.waited, &other.waited);
            add_series(&mut sum.failures, &other.failures);
            add_series(&mut sum.deaths, &other.deaths);
            sum.failing += other.failing;
            sum.waited_before = sum.waited_before.into_iter().chain(other.waited_before).reduce(|a, b| a + b);
            sum.clients.extend(other.clients);
            sum.consumed_per_s =
                sum.consumed_per_s.into_iter().chain(other.consumed_per_s).reduce(|a, b| a + b);
            sum.places.extend(other.places);
        }
    }

    /// By how much the number of waiting messages grows, as far as that is known.
    pub(crate) fn known_change_per_s(&self) -> f64 {
        self.change_per_s.unwrap_or(self.partial_change_per_s)
    }

    /// Messages that wait on other nodes for consumers here.
    pub fn waiting_elsewhere(&self) -> u64 {
        self.local.links.iter().map(|link| link.waiting).sum()
    }

    /// List and count each worker once. One that has moved, or goes through a balancer, is known to several nodes.
    pub(crate) fn merge_workers(&mut self) {
        let Some(ChannelDetail { screen: Some(detail), .. }) = &mut self.detail else { return };
        let mut workers: BTreeMap<[String; 4], ClientRow> = BTreeMap::new();
        for row in detail.clients.extract_if(.., |client| client.timed_out.is_some()) {
            match workers.entry([&row.id, &row.identity, &row.address, &row.host].map(String::clone)) {
                Entry::Vacant(place) => drop(place.insert(row)),
                Entry::Occupied(mut known) => {
                    self.consumers -= u64::from(self.consumers > 1);
                    detail.failing = detail.failing.saturating_sub(u64::from(known.get().fails && row.fails));
                    // The flow shows it only at the node where more is consumed.
                    let both = detail
                        .places
                        .iter_mut()
                        .filter(|it| it.consumers > 0 && [&row.node, &known.get().node].contains(&&it.host));
                    let rate = |place: &Place| place.consumed_per_s.unwrap_or_default();
                    if let Some(idler) = both.min_by(|one, other| rate(one).total_cmp(&rate(other))) {
                        idler.consumers -= 1;
                    }
                    known.get_mut().add(&row);
                }
            }
        }
        detail.clients.extend(workers.into_values());
    }

    /// The policies that drop its messages, each with how many it has.
    pub fn dropped_by(&self) -> impl Iterator<Item = (&String, &u64)> {
        self.detail.iter().flat_map(|detail| &detail.dropped_by)
    }

    pub(crate) fn screen(&self) -> Option<&ChannelScreen> {
        self.detail.as_ref()?.screen.as_ref()
    }

    pub(crate) fn screen_mut(&mut self) -> Option<&mut ChannelScreen> {
        self.detail.as_mut()?.screen.as_mut()
    }

    pub(crate) fn clients(&self) -> &[ClientRow] {
        self.screen().map_or(&[], |detail| &detail.clients)
    }

    /// Messages that no consumer has finished.
    pub const fn unfinished(&self) -> u64 {
        self.depth + self.in_flight + self.deferred
    }
}

/// Write a series without digits that no chart shows.
pub(super) fn brief<S: Serializer>(series: &[f32], serializer: S) -> Result<S::Ok, S::Error> {
    let mut list = serializer.serialize_seq(Some(series.len()))?;
    for value in series {
        if value.fract() == 0.0 || *value >= 100.0 {
            list.serialize_element(&(value.round() as u64))?;
        } else {
            list.serialize_element(&((value * 100.0).round() / 100.0))?;
        }
    }
    list.end()
}

/// Add `other` to `sum`, step by step. An empty series stands for zeros.
pub(super) fn add_series(sum: &mut Vec<f32>, other: &[f32]) {
    if sum.is_empty() {
        sum.extend_from_slice(other);
        return;
    }
    sum.iter_mut().zip(other).for_each(|(sum, other)| *sum += other);
}

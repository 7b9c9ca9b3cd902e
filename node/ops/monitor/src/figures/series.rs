//! The figures of topics and channels for Prometheus, under the names that dashboards for NSQ use: those that
//! `statsd_exporter` gives to statsd's figures.
//!
//! **Bounded:** at most `--max-metrics-series` series, with topics in order of their names; one more says how
//! many were left out. No lock is held except that of one channel at a time.

use std::{fmt::Display, sync::Arc};

use bruit_parts::{NodeParts, stats::Wanted};
use bruit_policy::Policies;
use bruit_watch::watch::{
    broadcast,
    rows::{ChannelRow, Latency, TopicRow, Trouble},
    team::Team,
};

use super::{
    exposition::{
        Exposition,
        Kind::{self, Counter, Gauge},
    },
    latency_name,
};

/// A figure of a topic or channel: its name, its kind, its help text, and its value.
pub(crate) type Figure<S> = (&'static str, Kind, &'static str, fn(&S) -> u64);

pub(crate) const TOPIC: [Figure<TopicRow>; 4] = [
    ("message_count", Counter, "Messages published.", |row| row.local.stats.message_count),
    ("message_bytes", Counter, "Bytes published.", |row| row.local.stats.message_bytes),
    ("depth", Gauge, "Messages that no channel has seen yet.", |row| row.depth),
    ("backend_depth", Gauge, "Waiting messages beyond --mem-queue-size.", |row| {
        row.local.stats.backend_depth
    }),
];

pub(crate) const CHANNEL: [Figure<ChannelRow>; 8] = [
    ("message_count", Counter, "Messages that reached the channel.", |row| row.local.stats.message_count),
    ("depth", Gauge, "Messages waiting to be delivered.", |row| row.depth),
    ("backend_depth", Gauge, "Waiting messages beyond --mem-queue-size.", |row| {
        row.local.stats.backend_depth
    }),
    ("in_flight_count", Gauge, "Messages delivered and not yet finished.", |row| row.in_flight),
    ("deferred_count", Gauge, "Messages delayed until they are due.", |row| row.deferred),
    ("requeue_count", Counter, "Messages that consumers requeued.", |row| row.local.stats.requeue_count),
    ("timeout_count", Counter, "Deliveries that timed out.", |row| row.local.stats.timeout_count),
    ("clients", Gauge, "Consumers.", |row| row.consumers),
];

/// What policies and commands have done. Shown for channels where they have; `dead_total` also where they may.
const POLICIES: [Figure<ChannelRow>; 6] = [
    ("given_total", Counter, "Messages given to the channel: replayed ones and dead letters.", |row| {
        row.local.stats.redelivery_count
    }),
    ("expired_total", Counter, "Messages dropped because they were too old.", |row| {
        row.local.stats.expired_count
    }),
    ("dropped_total", Counter, "Messages dropped because too many waited, or failed too often.", |row| {
        row.local.stats.dropped_count
    }),
    ("dead_total", Counter, "Messages that became dead letters.", |row| row.local.stats.dead_count),
    ("dead_letters", Gauge, "Dead letters that wait in the channel, also moved ones.", ChannelRow::letters),
    ("full", Gauge, "1 while publishes are refused because too many messages wait.", |row| {
        u64::from(row.local.stats.full)
    }),
];

/// A topic's row with one row for all its broadcast channels.
pub(crate) fn folded(mut row: TopicRow) -> TopicRow {
    row.fold_broadcasts();
    row
}

/// Whether a row has figures of this kind. A sum of counters would fall whenever a process ends, which reads as a reset.
pub(crate) fn has_kind(row: &ChannelRow, kind: Kind) -> bool {
    matches!(kind, Gauge) || row.channel != broadcast::ALL
}

/// Whether a policy makes dead letters of a channel's messages, and has made none so far.
fn awaits_dead_letters(policies: &Policies, topic: &TopicRow, row: &ChannelRow) -> bool {
    let max = policies.max_attempts(&topic.topic, &row.channel);
    let bounds = policies.bounds(&topic.topic, &row.channel);
    row.local.stats.dead_count == 0
        && has_kind(row, Counter)
        && ((max.attempts > 0 && !max.drop) || bounds != bounds.without_dead_letters())
}

/// The rows of a team's topics, or of `only` one.
fn rows_of(team: &Team, sources: &NodeParts, only: Option<&str>) -> impl Iterator<Item = TopicRow> {
    let names = sources.broker.topics().map(|topic| topic.name().to_string());
    let own = names.filter(move |name| only.is_none_or(|only| only == name) && team.sees(name));
    own.filter_map(|name| {
        team.topic(sources.topics(&Wanted { topic: Some(name), ..Wanted::numbers() }, |_| true)?.next()?)
    })
}

pub(super) struct Series {
    rows: Vec<TopicRow>,
    /// Whether there is room for what policies have done, and for AMQP's names.
    shows_policies: bool,
    /// The topics from which the policy `unclaimed` has taken messages, with their number.
    unclaimed: Vec<(String, u64)>,
    /// The policies, if there is room to show `dead_total` at 0 where they make dead letters. `rate()` misses the first
    /// rise of a counter that appears with it.
    policies: Option<Arc<Policies>>,
    /// What is wrong with topics and channels.
    troubles: Vec<(String, String, Trouble)>,
    is_unsettled: bool,
    percentiles: Vec<f64>,
    /// Series left out for lack of room.
    omitted: usize,
}

impl Series {
    /// Gather the series of all topics, or of the named one, as far as there is room.
    pub(super) fn take(sources: &NodeParts, topic: Option<String>, team: Option<&Team>) -> Self {
        let percentiles = sources.config.latency.percentiles.clone();
        let (mut room, mut omitted) = (sources.config.limits.max_metrics_series, 0);
        let mut has_room = |channels: usize| {
            let size = TOPIC.len() + percentiles.len() + channels * (CHANNEL.len() + 1 + percentiles.len());
            match room.checked_sub(size) {
                Some(left) => room = left,
                None => {
                    omitted += size;
                    return false;
                }
            }
            true
        };
        let rows = match team {
            Some(team) => rows_of(team, sources, topic.as_deref())
                .map(folded)
                .filter(|row| has_room(row.channels.len()))
                .collect(),
            None => sources
                .topics(&Wanted { topic: topic.clone(), ..Wanted::numbers() }, has_room)
                .map_or_else(Vec::new, |rows| rows.map(folded).collect()),
        };
        let channels = || rows.iter().flat_map(|row| &row.channels);
        let more: usize =
            POLICIES.iter().map(|(.., value)| channels().filter(|row| value(row) > 0).count()).sum();
        let unclaimed = Vec::from_iter(rows.iter().filter_map(|row| {
            let count = sources.broker.topic(&row.topic)?.unclaimed().count();
            (count > 0).then(|| (row.topic.clone(), count))
        }));
        let more = more + unclaimed.len() + rows.iter().filter(|row| row.amqp_name.is_some()).count();
        let shows_policies = more <= room;
        if !shows_policies {
            omitted += more;
        }
        let (mut troubles, mut is_unsettled) = (Vec::new(), sources.watch.is_young());
        for row in sources.watch.active_rows(team) {
            is_unsettled |= row.channels.iter().any(|channel| channel.unsettled);
            let found = row.troubles().filter(|_| topic.as_ref().is_none_or(|one| *one == row.topic));
            troubles.extend(found.map(|(channel, trouble)| (row.topic.clone(), channel.to_owned(), trouble)));
        }
        let room = if shows_policies { room - more } else { room };
        omitted += troubles.len().saturating_sub(room);
        troubles.truncate(room);
        let policies = sources.broker.policies();
        let awaiting =
            |row: &TopicRow| row.channels.iter().filter(|it| awaits_dead_letters(&policies, row, it)).count();
        let shows_zeros = shows_policies && rows.iter().map(awaiting).sum::<usize>() <= room - troubles.len();
        Self {
            rows,
            shows_policies,
            unclaimed: if shows_policies { unclaimed } else { Vec::new() },
            policies: shows_zeros.then_some(policies),
            troubles,
            is_unsettled,
            percentiles,
            omitted,
        }
    }

    /// The places and names of the quantiles. If quantiles share a name, only the first is shown, because a family
    /// may appear only once.
    fn latencies(&self) -> impl Iterator<Item = (usize, String)> {
        let name = |quantile: &f64| latency_name(*quantile);
        let names: Vec<String> = self.percentiles.iter().map(name).collect();
        let is_first = move |(at, name): &(usize, String)| !names[..*at].contains(name);
        self.percentiles.iter().map(name).enumerate().filter(is_first)
    }

    /// Append the series, one family after the other.
    pub(super) fn write(&self, out: &mut Exposition) {
        let help = "Series of topics and channels left out because of --max-metrics-series.";
        out.gauge("metrics_omitted_series", help).value(self.omitted);
        for (name, kind, help, value) in TOPIC {
            out.family(format!("nsq_topic_{name}"), kind, help);
            out.by("topic", self.rows.iter().map(|row| (&row.topic, value(row))));
        }
        out.counter("topic_unclaimed_total", "Messages that waited too long for a first channel.")
            .by("topic", self.unclaimed.iter().map(|(topic, count)| (topic, count)));
        out.gauge(
            "topic_amqp_info",
            "1 for each queue or exchange of AMQP; the label name has its full name.",
        );
        for row in self.rows.iter().filter(|_| self.shows_policies) {
            let Some(name) = &row.amqp_name else { continue };
            out.sample(&[("topic", &row.topic), ("name", name)], 1);
        }
        let quantile = |latency: &Option<Latency>, at: usize| Some(latency.as_ref()?.quantiles.get(at)?.1);
        for (at, name) in self.latencies() {
            out.family(format!("nsq_topic_{name}"), Gauge, "Nanoseconds from publishing to FIN.");
            out.by(
                "topic",
                self.rows.iter().filter_map(|row| Some((&row.topic, quantile(&row.local.latency, at)?))),
            );
        }
        for (name, kind, help, value) in CHANNEL {
            out.family(format!("nsq_topic_channel_{name}"), kind, help);
            self.by_channel(out, |channel| has_kind(channel, kind).then(|| value(channel)));
        }
        out.gauge("topic_channel_oldest_seconds", "Age of the oldest message that waits.");
        self.by_channel(out, |channel| Some(channel.oldest_ms.unwrap_or(0) as f64 / 1_000.0));
        let help =
            "1 for each queue that `bruit doctor` names; the label trouble is unread, behind or failing.";
        out.gauge("trouble", help);
        for (topic, channel, trouble) in &self.troubles {
            out.sample(&[("topic", topic), ("channel", channel), ("trouble", trouble.name())], 1);
        }
        let help = "1 while the node or a channel's consumers are too new to rule out trouble.";
        out.gauge("unsettled", help).value(u8::from(self.is_unsettled));
        for (name, kind, help, value) in POLICIES {
            out.family(format!("bruit_topic_channel_{name}"), kind, help);
            self.by_channel(out, |channel| {
                Some(value(channel)).filter(|n| self.shows_policies && *n > 0 && has_kind(channel, kind))
            });
            if name == "dead_total" {
                self.without_dead_letters(out);
            }
        }
        for (at, name) in self.latencies() {
            out.family(format!("nsq_topic_channel_{name}"), Gauge, "Nanoseconds from publishing to FIN.");
            self.by_channel(out, |channel| quantile(&channel.local.latency, at));
        }
    }

    /// Write 0 for each channel that may get dead letters, and has had none.
    fn without_dead_letters(&self, out: &mut Exposition) {
        let Some(policies) = &self.policies else { return };
        for topic in &self.rows {
            for row in topic.channels.iter().filter(|row| awaits_dead_letters(policies, topic, row)) {
                out.sample(&[("topic", topic.topic.as_str()), ("channel", row.channel.as_str())], 0);
            }
        }
    }

    /// Write a sample for each channel that has a value.
    fn by_channel<V: Display>(&self, out: &mut Exposition, value: impl Fn(&ChannelRow) -> Option<V>) {
        for topic in &self.rows {
            for (channel, value) in topic.channels.iter().filter_map(|it| Some((&it.channel, value(it)?))) {
                out.sample(&[("topic", topic.topic.as_str()), ("channel", channel.as_str())], value);
            }
        }
    }
}

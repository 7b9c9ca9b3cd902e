//! The figures of topics and channels for Prometheus, under the names that dashboards for NSQ use: those that
//! `statsd_exporter` gives to statsd's figures.
//!
//! **Bounded:** at most `--max-metrics-series` series, with topics in order of their names; the caller reports how
//! many were left out. No lock is held except that of one channel at a time.

use std::fmt::{Display, Write};

use bruit_broker::{ChannelStats, TopicStats};
use bruit_wire::{ChannelName, TopicName};

use super::{Sources, TopicFigures, Wanted, latency_name};
use crate::watch::rows::Trouble;

/// A figure of a topic or channel: its name, whether it is a counter, its help text, and its value.
type Figure<S> = (&'static str, bool, &'static str, fn(&S) -> u64);

const TOPIC: [Figure<TopicStats>; 4] = [
    ("message_count", true, "Messages published.", |stats| stats.message_count),
    ("message_bytes", true, "Bytes published.", |stats| stats.message_bytes),
    ("depth", false, "Messages that no channel has seen yet.", |stats| stats.depth),
    ("backend_depth", false, "Waiting messages that are on disk only.", |stats| stats.backend_depth),
];

const CHANNEL: [Figure<ChannelStats>; 8] = [
    ("message_count", true, "Messages that reached the channel.", |stats| stats.message_count),
    ("depth", false, "Messages waiting to be delivered.", |stats| stats.depth),
    ("backend_depth", false, "Waiting messages that are on disk only.", |stats| stats.backend_depth),
    ("in_flight_count", false, "Messages delivered and not yet finished.", |stats| stats.in_flight_count),
    ("deferred_count", false, "Messages delayed until they are due.", |stats| stats.deferred_count),
    ("requeue_count", true, "Messages that consumers requeued.", |stats| stats.requeue_count),
    ("timeout_count", true, "Deliveries that timed out.", |stats| stats.timeout_count),
    ("clients", false, "Consumers.", |stats| stats.client_count),
];

/// What policies and commands have done. Shown for channels where they have.
const POLICIES: [Figure<ChannelStats>; 5] = [
    ("given_total", true, "Messages given to the channel: replayed ones and dead letters.", |stats| {
        stats.given_count
    }),
    ("expired_total", true, "Messages dropped because they were too old.", |stats| stats.expired_count),
    ("dropped_total", true, "Messages dropped because too many waited, or failed too often.", |stats| {
        stats.dropped_count
    }),
    ("dead_total", true, "Messages that became dead letters.", |stats| stats.dead_count),
    ("full", false, "1 while publishes are refused because too many messages wait.", |stats| {
        u64::from(stats.full)
    }),
];

pub(super) struct Series {
    rows: Vec<TopicFigures>,
    /// Whether there is room for what policies have done.
    shows_policies: bool,
    /// What is wrong with topics and channels.
    troubles: Vec<(String, String, Trouble)>,
    is_unsettled: bool,
    percentiles: Vec<f64>,
    /// Series left out for lack of room.
    pub(super) omitted: usize,
}

impl Series {
    /// Gather the series of all topics, or of the named one, as far as there is room.
    pub(super) fn take(sources: &Sources, topic: Option<String>) -> Self {
        let percentiles = sources.config.latency.percentiles.clone();
        let (mut room, mut omitted) = (sources.config.limits.max_metrics_series, 0);
        let has_room = |channels: usize| {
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
        let rows = sources
            .topics(&Wanted { topic: topic.clone(), ..Wanted::numbers() }, has_room)
            .unwrap_or_default();
        let stats = || rows.iter().flat_map(|row| &row.channels).map(|channel| &channel.stats);
        let more: usize =
            POLICIES.iter().map(|(.., value)| stats().filter(|stats| value(stats) > 0).count()).sum();
        let shows_policies = more <= room;
        if !shows_policies {
            omitted += more;
        }
        let mut troubles = Vec::new();
        for row in sources
            .watch
            .active()
            .topics
            .iter()
            .filter(|row| topic.as_ref().is_none_or(|one| *one == row.topic))
        {
            troubles.extend(
                row.troubles().map(|(channel, trouble)| (row.topic.clone(), channel.to_owned(), trouble)),
            );
        }
        let room = if shows_policies { room - more } else { room };
        omitted += troubles.len().saturating_sub(room);
        troubles.truncate(room);
        Self {
            rows,
            shows_policies,
            troubles,
            is_unsettled: sources.watch.is_unsettled(),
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
    pub(super) fn write(&self, out: &mut String) {
        for (name, counts, help, value) in TOPIC {
            family(out, &format!("nsq_topic_{name}"), counts, help);
            for row in &self.rows {
                sample(out, "nsq_topic_", name, &row.name, None, value(&row.stats));
            }
        }
        for (at, name) in self.latencies() {
            family(out, &format!("nsq_topic_{name}"), false, "Nanoseconds from publishing to FIN.");
            for (row, value) in
                self.rows.iter().filter_map(|row| Some((row, row.latency.as_ref()?.quantiles.get(at)?.1)))
            {
                sample(out, "nsq_topic_", &name, &row.name, None, value);
            }
        }
        let channels =
            || self.rows.iter().flat_map(|row| row.channels.iter().map(|channel| (&row.name, channel)));
        for (name, counts, help, value) in CHANNEL {
            family(out, &format!("nsq_topic_channel_{name}"), counts, help);
            for (topic, channel) in channels() {
                sample(out, "nsq_topic_channel_", name, topic, Some(&channel.name), value(&channel.stats));
            }
        }
        family(out, "bruit_topic_channel_oldest_seconds", false, "Age of the oldest message that waits.");
        for (topic, channel) in channels() {
            let age = channel.oldest_ms.unwrap_or(0) as f64 / 1_000.0;
            sample(out, "bruit_topic_channel_", "oldest_seconds", topic, Some(&channel.name), age);
        }
        let help =
            "1 for each queue that `bruit doctor` names; the label trouble is unread, behind or failing.";
        family(out, "bruit_trouble", false, help);
        for (topic, channel, trouble) in &self.troubles {
            let trouble = trouble.name();
            // Writing to a string cannot fail.
            let _ = writeln!(
                out,
                "bruit_trouble{{topic=\"{topic}\",channel=\"{channel}\",trouble=\"{trouble}\"}} 1"
            );
        }
        let help = "1 while the node or a channel's consumers are too new to rule out trouble.";
        family(out, "bruit_unsettled", false, help);
        let _ = writeln!(out, "bruit_unsettled {}", u8::from(self.is_unsettled));
        for (name, counts, help, value) in POLICIES {
            family(out, &format!("bruit_topic_channel_{name}"), counts, help);
            let done = channels().filter(|(_, channel)| self.shows_policies && value(&channel.stats) > 0);
            for (topic, channel) in done {
                sample(out, "bruit_topic_channel_", name, topic, Some(&channel.name), value(&channel.stats));
            }
        }
        for (at, name) in self.latencies() {
            family(out, &format!("nsq_topic_channel_{name}"), false, "Nanoseconds from publishing to FIN.");
            for (topic, channel) in channels() {
                if let Some((_, value)) =
                    channel.latency.as_ref().and_then(|latency| latency.quantiles.get(at))
                {
                    sample(out, "nsq_topic_channel_", &name, topic, Some(&channel.name), value);
                }
            }
        }
    }
}

fn family(out: &mut String, name: &str, counts: bool, help: &str) {
    let kind = if counts { "counter" } else { "gauge" };
    // Writing to a string cannot fail.
    let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} {kind}");
}

/// Names of topics and channels need no escaping.
fn sample(
    out: &mut String,
    prefix: &str,
    name: &str,
    topic: &TopicName,
    channel: Option<&ChannelName>,
    value: impl Display,
) {
    let topic = topic.as_str();
    // Writing to a string cannot fail.
    let _ = match channel {
        None => writeln!(out, "{prefix}{name}{{topic=\"{topic}\"}} {value}"),
        Some(channel) => {
            writeln!(out, "{prefix}{name}{{topic=\"{topic}\",channel=\"{}\"}} {value}", channel.as_str())
        }
    };
}

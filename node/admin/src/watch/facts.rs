//! What this node knows of its channels: counted now, or measured some seconds ago.

use std::{sync::Arc, time::Duration};

use bruit_broker::{Channel, Topic, holds_letters};
use bruit_wire::ChannelName;

use super::{
    Watch,
    charts::{Charts, Measure, STEP_MS},
    rates::Rates,
    rows::{ChannelRow, TopicRow},
    rules::{Trouble, ms},
};
use crate::watch::rules::Rules;

/// How far back growth and failures are judged.
pub(super) const WINDOW: Duration = Duration::from_secs(300);
/// Consumers that have failed nothing for this long are mended.
const RECOVERED: Duration = Duration::from_secs(60);
/// Part of a number that its history does not keep.
const ROUGH: f64 = 0.01;

impl Watch {
    pub(super) async fn exactly(&self, topic: &Topic) -> TopicRow {
        let mut channels = Vec::new();
        for channel in topic.channels() {
            channels.push(self.channel(topic, &channel).await);
        }
        let mut row = self.topic(topic, channels);
        if row.depth > 0 {
            row.oldest_ms =
                topic.published_ms(topic.unseen_from()).await.map(|published| self.age(published));
        }
        row
    }

    /// The figures of a topic, with the age of its oldest message as it was found some seconds ago.
    pub(super) fn topic(&self, topic: &Topic, channels: Vec<ChannelRow>) -> TopicRow {
        let stats = topic.stats();
        TopicRow {
            topic: topic.name().as_str().to_owned(),
            paused: stats.paused,
            depth: stats.depth,
            message_count: stats.message_count,
            in_per_s: self.rate(topic.number()),
            oldest_ms: if stats.depth > 0 { self.oldest_of(topic.number()) } else { None },
            copied: false,
            channels,
        }
    }

    /// The figures of a channel, with the age of its oldest message as it was found some seconds ago.
    pub(super) fn told_lately(&self, channel: &Channel) -> ChannelRow {
        ChannelRow { oldest_ms: self.oldest_ms(channel), ..self.counted(channel) }
    }

    pub(super) async fn channel(&self, topic: &Topic, channel: &Channel) -> ChannelRow {
        let row = self.counted(channel);
        let oldest = if row.depth + row.in_flight > 0 { topic.oldest_ms(channel).await } else { None };
        ChannelRow { oldest_ms: oldest.map(|published| self.age(published)), ..row }
    }

    /// The figures of a channel, apart from the age of its oldest message, for which the disk may have to be read.
    fn counted(&self, channel: &Channel) -> ChannelRow {
        let (stats, number) = (channel.stats(), channel.number());
        let (died, since) = channel.deaths();
        let rates = Arc::clone(&self.rates.lock());
        let is_consumed = stats.client_count + stats.relay_client_count > 0;
        let presence = rates.presence.get(&number);
        let lasts = presence.filter(|presence| presence.is_consumed == is_consumed);
        let lasts = lasts.map_or(0, |presence| ms(presence.since.elapsed()));
        let up = self.started.elapsed();
        let idle_ms = match presence {
            _ if is_consumed => Some(0),
            Some(_) => Some(lasts),
            // Those that it had before the start may be on their way back.
            None => (up < self.config.alarms.settled).then_some(ms(up)),
        };
        let charts = self.charts.lock();
        let (finished_lately, failed_lately) = self.answered(&charts, &rates, number);
        ChannelRow {
            channel: channel.name().as_str().to_owned(),
            depth: stats.depth,
            in_flight: stats.in_flight_count,
            deferred: stats.deferred_count,
            requeue_count: stats.requeue_count,
            timeout_count: stats.timeout_count,
            consumers: stats.client_count,
            paused: stats.paused,
            in_per_s: holds_letters(channel.name()).then(|| rates.arrived.rate(number)),
            out_per_s: rates.counts.rate(number),
            oldest_ms: None,
            idle_ms,
            served_ms: is_consumed.then_some(lasts),
            change_per_s: self.growth(&charts, number, stats.depth as f64, is_consumed.then_some(lasts)),
            finished_lately,
            failed_lately,
            died: died.into_iter().map(|cause| cause.name().to_owned()).collect(),
            dead_ms: since.map(|since| self.age(since)),
        }
    }

    /// Messages that consumers of a channel have finished and failed lately.
    fn answered(&self, charts: &Charts, rates: &Rates, number: u64) -> (u64, u64) {
        let now = self.now_ms() / STEP_MS;
        let sum = |measure, time: Duration| {
            charts.sum(number, measure, now.saturating_sub(ms(time) / STEP_MS), now).round() as u64
        };
        let failed = sum(Measure::Failed, WINDOW);
        // Whoever finishes nothing any more is judged by that alone: libraries wait longer after each failure.
        if rates.failed.contains(&number) && rates.counts.rate(number) == 0.0 {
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
        let (now_ms, settled) = (self.now_ms(), ms(self.config.alarms.settled).max(STEP_MS));
        let known_ms = charts.age_ms(now_ms).min(served_ms.unwrap_or(u64::MAX));
        if known_ms < settled {
            return None;
        }
        let known_ms = known_ms.min(ms(WINDOW).max(settled));
        let before = f64::from(charts.at(number, Measure::Waiting, (now_ms - known_ms) / STEP_MS)?);
        let grown = value - before;
        Some(if grown.abs() <= ROUGH * before { 0.0 } else { grown / (known_ms as f64 / 1000.0) })
    }

    /// What is wrong with a topic and its channels, as far as this node knows.
    pub(crate) fn troubles(&self, topic: &Topic) -> Vec<(Option<ChannelName>, Trouble)> {
        let (rules, stats, channels) = (Rules(self.config.alarms), topic.stats(), topic.channels());
        let oldest_ms = self.oldest_of(topic.number());
        let outside = rules.of_topic(stats.paused, channels.len() as u64, stats.depth, oldest_ms);
        let inside = channels.iter().filter_map(|channel| {
            let trouble = rules.of_channel(stats.paused, &self.told_lately(channel))?;
            Some((Some(channel.name().clone()), trouble))
        });
        outside.map(|trouble| (None, trouble)).into_iter().chain(inside).collect()
    }

    pub(super) fn rate(&self, number: u64) -> f64 {
        self.rates.lock().counts.rate(number)
    }

    /// Age of a channel's oldest message that waits, as it was found some seconds ago. `None` if nothing waited then.
    pub(crate) fn oldest_ms(&self, channel: &Channel) -> Option<u64> {
        self.oldest_of(channel.number())
    }

    pub(super) fn oldest_of(&self, number: u64) -> Option<u64> {
        let (_, published) = self.rates.lock().oldest.get(&number).copied()?;
        Some(self.age(published))
    }

    fn age(&self, published: u64) -> u64 {
        self.now_ms().saturating_sub(published)
    }
}

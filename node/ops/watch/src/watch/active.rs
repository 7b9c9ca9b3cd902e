//! The queues of this node that have unfinished messages or traffic.
//!
//! There may be a hundred thousand, and a row takes long to make. So the node keeps sums and the worst rows, and makes the others
//! only for somebody who reads them.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bruit_broker::{Topic, millis};
use bruit_delivery::dead_letters::{is_dead_letter_channel, source_channel};
use bruit_policy::EVENTS;
use bruit_replication::ReplicationReport;
use bruit_wire::TopicName;
use tokio::time::Instant;

use super::{
    Watch,
    charts::STEP_MS,
    pasts::{QUEUES_MAX, Sample},
    queues::waiting_outside,
    report::{DeadLetters, Lapses},
    rows::{ChannelRow, TopicRow},
    team::Team,
};

/// How long an [`Active`] is reused.
const FRESH: Duration = Duration::from_secs(1);
/// About so many topics that have not moved are diagnosed in each step of the charts. More take turns.
const RESTING_MAX: usize = 1_000;
/// Most topics that a report names as having trouble.
pub const TROUBLED_MAX: usize = 200;
pub(super) const DEAD_LETTER_QUEUES_MAX: usize = 200;
/// Dead letters count as new for this long.
const NEW: Duration = Duration::from_secs(3600 - 10);
/// How many of a node's fullest channels its neighbours remember.
const REMEMBERED_MAX: usize = 100;

/// What one walk over the queues has found. It serves screens, events and neighbours.
pub(crate) struct Active {
    made: Instant,
    /// Of its own queues, and of those that it serves for absent owners.
    pub(super) sums: Tally,
    /// Some of the topics that have trouble.
    pub(super) troubled: Vec<TopicRow>,
    /// Its own topics, each with those of its channels that are among the fullest.
    pub(super) fullest: Vec<TopicRow>,
    /// Whether it has unfinished messages that other nodes should keep.
    pub(super) has_copied: bool,
    pub(super) dead_letters: Vec<DeadLetters>,
    pub(super) copies: ReplicationReport,
    pub(super) lapses: Lapses,
    pub(super) sample: Sample,
}

/// Counts of messages, as in a row.
#[derive(Clone, Copy, Default)]
pub(super) struct Tally {
    pub(super) waiting: u64,
    pub(super) in_flight: u64,
    pub(super) deferred: u64,
    /// The dead letters among those that wait.
    pub(super) dead: u64,
    /// Those that no channel has received yet, and those that the fullest channel has not finished.
    outside: u64,
    in_fullest: u64,
    has_dead_letters: bool,
}

impl Tally {
    /// Count a topic's messages, and add the size of each channel that has any to `sizes`.
    fn of(topic: &Topic, sizes: &mut Vec<u64>) -> Self {
        let outside = topic.stats().depth;
        let mut tally = Self { waiting: waiting_outside(topic, outside), outside, ..Self::default() };
        for channel in topic.unfinished_channels() {
            let stats = channel.stats();
            let size = stats.depth + stats.in_flight_count + stats.deferred_count;
            tally.add(stats.depth, stats.in_flight_count, stats.deferred_count);
            tally.in_fullest = tally.in_fullest.max(size);
            if is_dead_letter_channel(channel.name()) {
                tally.has_dead_letters = true;
                tally.dead += stats.depth;
            }
            sizes.push(size);
        }
        tally
    }

    const fn add(&mut self, waiting: u64, in_flight: u64, deferred: u64) {
        self.waiting += waiting;
        self.in_flight += in_flight;
        self.deferred += deferred;
    }
}

impl Watch {
    pub(crate) fn active(&self) -> Arc<Active> {
        let mut last = self.active.lock();
        if let Some(active) = last.as_ref().filter(|active| active.made.elapsed() < FRESH) {
            return Arc::clone(active);
        }
        let (mut sums, mut dead_letters, mut sizes, mut own) =
            (Tally::default(), Vec::new(), Vec::new(), Vec::new());
        // Unfinished messages: of the events, and of the other topics that are copied. Then all that a replica has to have.
        let (mut events, mut copied, mut backlog) = (0, 0, 0);
        let (parts, policies) = (self.parts(), self.broker.policies());
        for topic in parts.values().flatten() {
            let is_own = !topic.key().is_replica();
            let mut uncounted = Vec::new();
            let tally = Tally::of(topic, if is_own { &mut sizes } else { &mut uncounted });
            if tally.has_dead_letters || policies.dead_letter_sources(topic.name().as_str()).next().is_some()
            {
                dead_letters.extend(self.dead_letters(topic));
            }
            sums.add(tally.waiting, tally.in_flight, tally.deferred);
            sums.dead += tally.dead;

            let (unfinished, is_events) = (tally.outside + tally.in_fullest, topic.name().as_str() == EVENTS);
            events += if is_events { unfinished } else { 0 };
            if is_own && topic.is_replicated() {
                copied += if is_events { 0 } else { unfinished };
                backlog += topic.replication().backlog_count();
            }
            own.extend(is_own.then_some((&**topic, tally)));
        }

        let copies = self.replication.report_with(|| backlog);
        let active = Active {
            made: Instant::now(),
            sums,
            troubled: self.troubled(&parts),
            fullest: self.fullest(&own, sizes),
            has_copied: backlog > 0,
            dead_letters: DeadLetters::merge(dead_letters, DEAD_LETTER_QUEUES_MAX),
            lapses: self.lapses(copied, events, &copies),
            copies,
            sample: self.busiest(&parts),
        };
        Arc::clone(last.insert(Arc::new(active)))
    }

    /// The diagnosed rows of all of them by name, or as a team sees them. Each is made when it is asked for.
    pub fn active_rows(&self, team: Option<&Team>) -> impl Iterator<Item = TopicRow> {
        self.parts().into_iter().filter_map(move |(name, parts)| match team {
            None => self.diagnosed(&parts),
            Some(team) if team.sees(name.as_str()) => team.topic(self.diagnosed(&parts)?),
            Some(_) => None,
        })
    }

    /// The diagnosed row of one topic, if it is among them.
    pub(super) fn active_row(&self, topic: &String) -> Option<TopicRow> {
        self.diagnosed(&self.served(Some(std::slice::from_ref(topic))))
    }

    /// Whether this node is too new to rule out trouble.
    pub fn is_young(&self) -> bool {
        self.started.elapsed() < self.config.alarms.settled
    }

    /// The topics that may be active, by name: this node's own, and those that it serves for absent owners.
    fn parts(&self) -> BTreeMap<TopicName, Vec<Arc<Topic>>> {
        let rates = Arc::clone(&self.rates.lock());
        let is_idle = |topic: &Topic| {
            let sample = rates.samples.get(&topic.number());
            sample.is_some_and(|last| last.is_empty && last.is_settled && last.moves == topic.moves())
        };
        let own = self.broker.topics().filter(|topic| !is_idle(topic) && !topic.is_hidden());
        let mut parts = BTreeMap::from_iter(own.map(|topic| (topic.name().clone(), vec![topic])));
        for topic in self.taken_over().filter(|topic| !topic.is_hidden()) {
            parts.entry(topic.name().clone()).or_default().push(topic);
        }
        parts
    }

    fn diagnosed(&self, parts: &[Arc<Topic>]) -> Option<TopicRow> {
        let rows = parts.iter().map(|topic| self.row(topic, &topic.unfinished_channels()));
        let mut sum = None;
        for row in rows.filter(|row| row.unfinished() > 0 || row.in_per_s > 0.0) {
            sum.get_or_insert_with(TopicRow::default).add(row);
        }
        sum.iter_mut().for_each(|sum| sum.diagnose(&self.config.alarms, &self.broker.policies()));
        sum
    }

    /// Diagnose the topics that have moved or had trouble last time, and those of the others whose turn it is.
    fn troubled(&self, parts: &BTreeMap<TopicName, Vec<Arc<Topic>>>) -> Vec<TopicRow> {
        let (rates, mut known) = (Arc::clone(&self.rates.lock()), self.troubled.lock());
        let is_resting = |topic: &Arc<Topic>| {
            rates
                .samples
                .get(&topic.number())
                .is_some_and(|last| last.is_settled && last.moves == topic.moves())
        };
        let turns = parts.len().div_ceil(RESTING_MAX).max(1) as u64;
        let turn = self.now_ms() / STEP_MS % turns;

        let due = parts.iter().zip(0..).filter(|((name, parts), place)| {
            place % turns == turn || known.contains(name.as_str()) || !parts.iter().all(is_resting)
        });
        let rows = due.filter_map(|((_, parts), _)| self.diagnosed(parts));
        let troubled = Vec::from_iter(rows.filter(|row| row.troubles().next().is_some()).take(TROUBLED_MAX));
        *known = BTreeSet::from_iter(troubled.iter().map(|row| row.topic.clone()));
        troubled
    }

    /// The dead-letter queues of a topic, without those whose letters are on their way to an exchange.
    pub(super) fn dead_letters(&self, topic: &Topic) -> Vec<DeadLetters> {
        let (all, policies) = (topic.channels(), self.broker.policies());
        let queues = all.iter().filter(|channel| channel.unfinished() > 0).filter_map(|channel| {
            // Moved letters may be of many channels, so they go by the name of the one that has them.
            let name = channel.name().as_str();
            let source = source_channel(channel.name(), all.iter().map(|channel| channel.name()))
                .or_else(|| policies.letters_moved_to(topic.name().as_str(), name).map(|_| name))?;
            let figures = &self.channel_row(channel);
            (figures.letters() > 0).then(|| DeadLetters {
                channel: source.to_owned(),
                topic: topic.name().to_string(),
                held_in: figures.channel.clone(),
                count: figures.unfinished(),
                before: self.old_dead_letters(channel.number(), figures),
                oldest_ms: figures.oldest_ms,
            })
        });
        queues.collect()
    }

    /// How many dead letters a queue had an hour ago.
    fn old_dead_letters(&self, number: u64, row: &ChannelRow) -> u64 {
        let (charts, now_ms) = (self.charts.lock(), self.now_ms());
        // Those that were there when the node started are old, unless something says otherwise.
        let were_old = row.dead_for_ms() > Some(millis(NEW)) && !self.inherited.lock().contains(&number);
        let ago = if were_old { charts.age_ms(now_ms).min(millis(NEW)) } else { millis(NEW) };
        charts.depth_at(number, now_ms.saturating_sub(ago) / STEP_MS, row.unfinished()).unwrap_or(0)
    }

    /// The rates and depths for a neighbour to chart.
    fn busiest(&self, parts: &BTreeMap<TopicName, Vec<Arc<Topic>>>) -> Sample {
        let rates = Arc::clone(&self.rates.lock());
        let rate_of = |topic: &Topic| rates.counts.rate(topic.number());
        let mut topics = Vec::from_iter(parts.values().flatten());
        topics.sort_by_cached_key(|topic| Reverse(rate_of(topic).to_bits()));

        let mut sample = Sample { is_partial: topics.len() > QUEUES_MAX, ..Sample::default() };
        for topic in topics.into_iter().take(QUEUES_MAX) {
            let own = (None, rate_of(topic), topic.stats().depth);
            let channels = topic.channels();
            let channels = channels
                .iter()
                .map(|it| (Some(it.name()), rates.succeeded.rate(it.number()), it.stats().depth));
            for (channel, rate, depth) in
                [own].into_iter().chain(channels).filter(|it| it.1 > 0.0 || it.2 > 0)
            {
                if sample.queues.len() == QUEUES_MAX {
                    return Sample { is_partial: true, ..sample };
                }
                let name =
                    channel.map_or_else(|| topic.name().to_string(), |it| format!("{}/{it}", topic.name()));
                let sum = sample.queues.entry(name).or_default();
                *sum = (sum.0 + rate as f32, sum.1 + depth);
            }
        }
        sample
    }

    /// The rows for a neighbour to remember. `sizes` are those of all channels.
    fn fullest(&self, own: &[(&Topic, Tally)], mut sizes: Vec<u64>) -> Vec<TopicRow> {
        sizes.sort_unstable_by(|one, other| other.cmp(one));
        let least = sizes.get(REMEMBERED_MAX).map_or(1, |size| size + 1);
        let fullest = own.iter().filter(|(_, tally)| tally.outside > 0 || tally.in_fullest >= least);
        let row = |(topic, _): &(&Topic, Tally)| {
            let mut channels = topic.unfinished_channels();
            channels.retain(|channel| channel.unfinished() >= least);
            self.row(topic, &channels)
        };
        fullest.take(REMEMBERED_MAX).map(row).filter(|row| row.unfinished() > 0).collect()
    }
}

//! What this node tells a screen: sums over all of its queues, which of them lead, and every figure of those that are shown.

use std::{
    cmp::Reverse,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bruit_broker::{Channel, ClientStats, Topic, held_for, holds_letters, letters_of};
use bruit_gossip::NodeId;
use bruit_replication::CopiesReport;
use bruit_wire::{ChannelName, compress::Compression};
use tokio::time::Instant;

use super::{
    Watch,
    charts::{ChartRange, Measure, STEP_MS},
    facts::WINDOW,
    report::{ChannelShare, ClientRow, DeadLetters, HostFigures, NodeReport, ReportQuery, Sums, TopicShare},
    rules::ms,
};

/// Most channels of a topic that are told: those with most messages waiting.
const CHANNELS_MAX: usize = 200;
/// Most channels of each topic where several are told.
const CHANNELS_AMONG_MANY: usize = 20;
/// Most connections that are told.
const CLIENTS_MAX: usize = 1000;
/// Most consumers that are told of each of several channels.
const SLOWEST: usize = 3;
/// Dead letters that came within this time are new.
const NEW: Duration = Duration::from_secs(3600 - 10);
/// Most channels whose dead letters are told.
pub(super) const DEAD_LETTER_QUEUES_MAX: usize = 200;

/// How long a survey holds.
const FRESH: Duration = Duration::from_secs(1);

/// All queues of this node at one moment.
pub(super) struct Survey {
    made: Instant,
    sums: Sums,
    loads: Vec<Load>,
    letters: Vec<DeadLetters>,
    copies: CopiesReport,
}

#[derive(Clone)]
struct Load {
    topic: Arc<Topic>,
    /// `Topic::moves` when it was looked at.
    moves: u64,
    published: f64,
    /// In all channels, and for the first one.
    waiting: u64,
    in_flight: u64,
    deferred: u64,
    /// As `Topic::unfinished` has it.
    unfinished: u64,
    /// Whether it has channels for dead letters, whose age and growth change by themselves.
    has_letters: bool,
}

impl Watch {
    /// This node's part of a screen.
    pub(crate) async fn report(&self, wanted: &ReportQuery) -> NodeReport {
        let mut report = NodeReport { host: self.host(), lost: self.lost(), ..NodeReport::default() };
        if wanted.sums {
            self.survey(wanted, &mut report);
        } else {
            report.copies.holders = self.copies.holders();
        }
        for topic in wanted.topics.iter().filter_map(|name| self.broker.topic(name)) {
            report.topics.push(self.topic_share(&topic, wanted).await);
        }
        if wanted.clients {
            report.clients = self.connections();
        }
        if wanted.trips {
            let view = self.mesh.view();
            let trips = view.members().iter().filter(|member| member.is_live());
            report.trips =
                trips.filter_map(|member| Some((member.peer.id, member.rtt?.as_micros() as u64))).collect();
        }
        if wanted.activity {
            report.activity = self.activity.latest();
        }
        report
    }

    /// What nodes that are gone were last known to hold, and nobody hands out for them.
    fn lost(&self) -> Vec<(NodeId, u64, u64)> {
        let view = self.mesh.view();
        let lost = self.remembered(None).into_iter().map(|mut gone| {
            let is_handed_out = view.adopters(gone.node).next().is_some();
            gone.topics.retain(|topic| !(is_handed_out && topic.copied));
            (gone.node, gone.as_of_ms, gone.held())
        });
        lost.collect()
    }

    fn host(&self) -> HostFigures {
        let journal = self.broker.journal_stats();
        HostFigures {
            uptime_s: self.started.elapsed().as_secs(),
            journal_bytes: journal.bytes,
            free_bytes: self.rates.lock().free_bytes,
            min_free_bytes: self.config.journal.min_free_bytes,
            refusing: journal.refusing.or_else(|| self.broker.health().err()),
            now_ms: self.now_ms(),
        }
    }

    /// Add up all queues, and find those that lead.
    fn survey(&self, wanted: &ReportQuery, report: &mut NodeReport) {
        let survey = self.surveyed();
        report.sums = survey.sums.clone();
        report.sums.connections = self.broker.connections() as u64;
        let charts = self.charts.lock();
        let read = |measure| charts.read(0, measure, wanted.range, wanted.until);
        report.sums.published = read(Measure::Published);
        report.sums.finished = read(Measure::Finished);
        report.sums.waited = read(Measure::Waiting);
        let waiting = charts.at(0, Measure::Waiting, self.now_ms() / STEP_MS).unwrap_or_default();
        report.sums.change_per_s = self.growth(&charts, 0, f64::from(waiting), None);
        drop(charts);
        report.letters.clone_from(&survey.letters);
        report.copies = survey.copies.clone();
        if wanted.leaders > 0 {
            report.busiest = survey.leaders(wanted, |load| load.published);
            report.fullest = survey.leaders(wanted, |load| load.waiting as f64);
        }
    }

    /// All queues as they were a moment ago: looking at each of them again for every viewer would cost too much.
    fn surveyed(&self) -> Arc<Survey> {
        let mut last = self.survey.lock();
        if let Some(survey) = last.as_ref().filter(|survey| survey.made.elapsed() < FRESH) {
            return Arc::clone(survey);
        }
        let rates = Arc::clone(&self.rates.lock());
        let (published_per_s, finished_per_s) = (rates.published_per_s, rates.finished_per_s);
        let mut sums = Sums { published_per_s, finished_per_s, ..Sums::default() };
        let (mut loads, mut letters, mut to_copy) = (Vec::new(), Vec::new(), 0);
        // Both are sorted by name.
        let mut known = last.iter().flat_map(|last| &last.loads).peekable();
        for topic in self.broker.topics() {
            while known.next_if(|load| load.topic.name() < topic.name()).is_some() {}
            let known = known.peek().filter(|load| load.is_of(&topic) && !load.has_letters);
            let mut load = known.map_or_else(|| self.load(&topic, &mut letters), |load| Load::clone(load));
            load.published = rates.counts.rate(topic.number());
            to_copy += if topic.is_copied() { load.unfinished } else { 0 };
            sums.waiting += load.waiting;
            sums.in_flight += load.in_flight;
            sums.deferred += load.deferred;
            loads.push(load);
        }
        let letters = DeadLetters::merge(letters, DEAD_LETTER_QUEUES_MAX);
        let copies = self.copies.report_with(|| to_copy);
        let survey = Survey { made: Instant::now(), sums, loads, letters, copies };
        let survey = Arc::new(survey);
        *last = Some(Arc::clone(&survey));
        survey
    }

    /// Look at a topic and its channels.
    fn load(&self, topic: &Arc<Topic>, letters: &mut Vec<DeadLetters>) -> Load {
        let mut load = Load::of(topic);
        let depth = topic.stats().depth;
        load.waiting = depth;
        let channels = topic.channels();
        for channel in &channels {
            let stats = channel.stats();
            load.waiting += stats.depth;
            load.in_flight += stats.in_flight_count;
            load.deferred += stats.deferred_count;
            load.unfinished = load.unfinished.max(stats.depth + stats.in_flight_count + stats.deferred_count);
            load.has_letters |= holds_letters(channel.name());
            letters.extend(self.letters(topic, channel, &channels));
        }
        load.unfinished += depth;
        load
    }

    /// The dead letters in a channel, if it is for such. `channels` are all of the topic.
    fn letters(&self, topic: &Topic, channel: &Channel, channels: &[Arc<Channel>]) -> Option<DeadLetters> {
        let of = held_for(channel.name(), channels.iter().map(|channel| channel.name()))?;
        let row = self.told_lately(channel);
        let then = self.now_ms().saturating_sub(ms(NEW)) / STEP_MS;
        let before = self.charts.lock().at(channel.number(), Measure::Waiting, then);
        (row.held() > 0).then(|| DeadLetters {
            topic: topic.name().as_str().to_owned(),
            channel: of.to_owned(),
            held_in: channel.name().as_str().to_owned(),
            count: row.held(),
            before: before.unwrap_or_default() as u64,
            oldest_ms: row.oldest_ms,
        })
    }

    async fn topic_share(&self, topic: &Topic, wanted: &ReportQuery) -> TopicShare {
        let is_alone = wanted.topics.len() == 1;
        let stats = topic.stats();
        let mut channels = topic.channels();
        let channel_count = channels.len() as u64;
        let waiting = stats.depth + channels.iter().map(|channel| channel.stats().depth).sum::<u64>();
        match &wanted.channel {
            // With its dead letters.
            Some(name) => {
                let letters = ChannelName::new(name).ok().and_then(|own| letters_of(topic.name(), &own));
                channels.retain(|channel| {
                    channel.name().as_str() == name || Some(channel.name()) == letters.as_ref()
                });
            }
            None if is_alone => channels.retain(|channel| channel.name().as_str().contains(&wanted.find)),
            None => {}
        }
        let most = if is_alone { CHANNELS_MAX } else { CHANNELS_AMONG_MANY };
        if channels.len() > most {
            channels.sort_by_cached_key(|channel| Reverse(channel.stats().depth));
            channels.truncate(most);
        }
        let mut shown = Vec::with_capacity(channels.len());
        for channel in channels {
            shown.push(self.channel_share(topic, &channel, wanted, is_alone).await);
        }
        TopicShare {
            topic: topic.name().as_str().to_owned(),
            paused: stats.paused,
            copied: topic.is_copied(),
            depth: stats.depth,
            oldest_ms: if stats.depth > 0 { self.oldest_of(topic.number()) } else { None },
            message_count: stats.message_count,
            message_bytes: stats.message_bytes,
            published_per_s: self.rate(topic.number()),
            waiting,
            channel_count,
            published: self.charts.lock().read(
                topic.number(),
                Measure::Published,
                wanted.range,
                wanted.until,
            ),
            channels: shown,
        }
    }

    async fn channel_share(
        &self,
        topic: &Topic,
        channel: &Channel,
        wanted: &ReportQuery,
        in_full: bool,
    ) -> ChannelShare {
        let row = if in_full { self.channel(topic, channel).await } else { self.told_lately(channel) };
        let number = channel.number();
        let is_burdened = row.in_flight > 0 || self.rates.lock().failed.contains(&number);
        let clients = if is_burdened || wanted.channel.is_some() { channel.clients() } else { Vec::new() };
        let clients = clients.iter().filter(|client| !client.is_relay);
        let mut clients: Vec<ClientRow> =
            clients.map(|client| self.client(client, topic.name().as_str(), &row.channel)).collect();
        clients.sort_by_key(|client| Reverse((client.fails, client.takes_ms.unwrap_or(u64::MAX))));
        clients.truncate(if wanted.channel.is_some() { CLIENTS_MAX } else { SLOWEST });
        let charts = self.charts.lock();
        let read = |measure| match in_full {
            true => charts.read(number, measure, wanted.range, wanted.until),
            false => Vec::new(),
        };
        let before = self.now_ms().saturating_sub(ms(WINDOW)) / STEP_MS;
        ChannelShare {
            finished: read(Measure::Finished),
            waited: read(Measure::Waiting),
            waited_before: charts.at(number, Measure::Waiting, before).map(|waited| waited as u64),
            clients,
            row,
        }
    }

    /// All connections, the most burdened first.
    fn connections(&self) -> Vec<ClientRow> {
        let mut rows = Vec::new();
        for topic in self.broker.topics() {
            for channel in topic.channels() {
                if channel.stats().client_count == 0 {
                    continue;
                }
                let clients = channel.clients().into_iter().filter(|client| !client.is_relay);
                rows.extend(
                    clients
                        .map(|client| self.client(&client, topic.name().as_str(), channel.name().as_str())),
                );
            }
        }
        rows.extend(self.broker.producers().iter().map(|client| self.client(client, "", "")));
        rows.sort_by_key(|client| Reverse(client.in_flight));
        rows.truncate(CLIENTS_MAX);
        rows
    }

    fn client(&self, client: &ClientStats, topic: &str, channel: &str) -> ClientRow {
        let rates = Arc::clone(&self.rates.lock());
        let finished_per_s = rates.finished.rate(client.id);
        // Little's law: what it holds, by what it finishes.
        let takes = client.in_flight_count as f64 / finished_per_s * 1000.0;
        ClientRow {
            id: client.client_id.clone(),
            host: client.hostname.clone(),
            address: client.remote_address.clone(),
            agent: client.user_agent.clone(),
            identity: client.identity.as_ref().map(|identity| identity.name.clone()).unwrap_or_default(),
            node: String::new(),
            at: String::new(),
            topic: topic.to_owned(),
            channel: channel.to_owned(),
            ready: client.ready_count,
            in_flight: client.in_flight_count,
            finished: client.finish_count,
            requeued: client.requeue_count,
            fails: rates.failing.contains(&client.id),
            finished_per_s,
            takes_ms: if client.in_flight_count == 0 { Some(0) } else { finite(takes) },
            published: client.pub_counts.iter().map(|(_, count)| count).sum(),
            since_ms: since_1970(client.connected),
            tls: client.tls.is_some(),
            compression: match client.compression {
                None => "",
                Some(Compression::Snappy) => "snappy",
                Some(Compression::Deflate { .. }) => "deflate",
            }
            .to_owned(),
        }
    }
}

impl Load {
    /// A topic that nobody has looked at.
    fn of(topic: &Arc<Topic>) -> Self {
        Self {
            topic: Arc::clone(topic),
            moves: topic.moves(),
            published: 0.0,
            waiting: 0,
            in_flight: 0,
            deferred: 0,
            unfinished: 0,
            has_letters: false,
        }
    }

    /// Whether this is still true of `topic`.
    fn is_of(&self, topic: &Arc<Topic>) -> bool {
        Arc::ptr_eq(&self.topic, topic) && self.moves == topic.moves()
    }
}

impl Survey {
    /// The names of the wanted topics with the largest values that are not 0.
    fn leaders(&self, wanted: &ReportQuery, value: impl Fn(&Load) -> f64) -> Vec<(String, f64)> {
        let has = |name: &str| name.contains(&wanted.find);
        let is_wanted = |load: &&Load| {
            wanted.find.is_empty()
                || has(load.topic.name().as_str())
                || load.topic.channels().iter().any(|channel| has(channel.name().as_str()))
        };
        let mut leaders: Vec<&Load> =
            self.loads.iter().filter(|load| value(load) > 0.0).filter(is_wanted).collect();
        let falling = |one: &&Load, other: &&Load| value(other).total_cmp(&value(one));
        if leaders.len() > wanted.leaders {
            leaders.select_nth_unstable_by(wanted.leaders, falling);
            leaders.truncate(wanted.leaders);
        }
        leaders.iter().map(|load| (load.topic.name().as_str().to_owned(), value(load))).collect()
    }
}

fn finite(number: f64) -> Option<u64> {
    number.is_finite().then_some(number as u64)
}

fn since_1970(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

impl ReportQuery {
    /// The last step of charts that everybody has measured at `now_ms`.
    pub(crate) const fn last_step(now_ms: u64) -> u64 {
        (now_ms / STEP_MS).saturating_sub(1)
    }

    /// Length of a point of the charts, and the time of the last one, ms.
    pub(crate) const fn chart(range: ChartRange, until: u64) -> (u64, u64) {
        (range.pace_ms(), (until + 1) * STEP_MS)
    }
}

//! Builds this node's report: totals over all queues, the top topics, and the rows of the topics that a screen shows.

use std::{
    cmp::Reverse,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use bruit_access::auth::{HttpGuard, Optional};
use bruit_broker::{Channel, ClientStats, Topic, dead_letter_channel, millis, source_channel};
use bruit_config::Role;
use bruit_replication::ReplicationReport;
use bruit_wire::{ChannelName, compress::Compression};
use tokio::time::Instant;

use super::{
    Watch,
    charts::{Measure, STEP_MS},
    queues::WINDOW,
    report::{Activity, DeadLetters, Guards, HostFigures, Lapses, NodeReport, ReportQuery, Sums},
    rows::{ChannelDetail, ChannelRow, ClientRow, TopicRow},
    rules::trouble,
};

/// Most channels in the report of a single topic.
const CHANNELS_MAX: usize = 200;
/// Most channels per topic in a report of several.
const CHANNELS_AMONG_MANY: usize = 20;
const CLIENTS_MAX: usize = 1000;
/// Most consumers per channel in a report of several.
const SLOWEST: usize = 3;
/// Dead letters count as new for this long.
const NEW: Duration = Duration::from_secs(3600 - 10);
pub(super) const DEAD_LETTER_QUEUES_MAX: usize = 200;
/// Most topics that a report names as having trouble.
pub const TROUBLED_MAX: usize = 200;
/// How long an [`Active`] is reused.
const FRESH: Duration = Duration::from_secs(1);

/// The queues of this node that have unfinished messages or traffic, diagnosed. One walk serves screens, `/metrics` and neighbours.
pub(crate) struct Active {
    made: Instant,
    pub(super) own: Vec<TopicRow>,
    /// `own` plus what this node serves for absent owners.
    pub(crate) topics: Vec<TopicRow>,
    pub(super) dead_letters: Vec<DeadLetters>,
    pub(super) copies: ReplicationReport,
    pub(super) lapses: Lapses,
}

impl Watch {
    pub(crate) fn active(&self) -> Arc<Active> {
        let mut last = self.active.lock();
        if let Some(active) = last.as_ref().filter(|active| active.made.elapsed() < FRESH) {
            return Arc::clone(active);
        }
        let rates = Arc::clone(&self.rates.lock());
        let is_idle = |topic: &Topic| {
            let sample = rates.samples.get(&topic.number());
            sample.is_some_and(|last| last.is_empty && last.is_settled && last.moves == topic.moves())
        };
        let mut dead_letters = Vec::new();
        let mut row = |topic: Arc<Topic>| {
            let channels = topic.unfinished_channels();
            let row = self.row(&topic, &channels);
            dead_letters.extend(self.dead_letters(&topic, &row, &channels));
            ((row.unfinished() > 0 || row.in_per_s > 0.0) && !topic.is_hidden()).then_some(row)
        };
        let own = self.broker.topics().filter(|topic| !is_idle(topic));
        let own: Vec<TopicRow> = own.filter_map(&mut row).collect();
        let topics = TopicRow::merge(own.iter().cloned().chain(self.taken_over().filter_map(row)));
        let mut topics: Vec<TopicRow> = topics.into_values().collect();
        topics.iter_mut().for_each(|topic| topic.diagnose(&self.config.alarms));
        let copied = own.iter().filter(|row| row.copied).filter_map(|row| self.broker.topic(&row.topic));
        let copies = self.replication.report_with(|| copied.map(|topic| topic.backlog_count()).sum());
        let dead_letters = DeadLetters::merge(dead_letters, DEAD_LETTER_QUEUES_MAX);
        let lapses = self.lapses(&own, &topics, &copies);
        let active = Active { made: Instant::now(), own, topics, dead_letters, copies, lapses };
        Arc::clone(last.insert(Arc::new(active)))
    }

    /// Whether this node or some consumers are too new to rule out trouble.
    pub(crate) fn is_unsettled(&self) -> bool {
        self.started.elapsed() < self.config.alarms.settled
            || self.active().topics.iter().flat_map(|topic| &topic.channels).any(|row| row.unsettled)
    }

    /// This node's part of a screen.
    pub async fn report(&self, wanted: &ReportQuery) -> NodeReport {
        let mut report = NodeReport { host: self.host(), lost: self.stranded(), ..NodeReport::default() };
        if wanted.fresh {
            // A member that has just vanished must not be overlooked.
            self.note_vanished(&self.mesh.view());
            *self.active.lock() = None;
        }
        if wanted.sums {
            self.add_totals(wanted, &mut report);
        } else {
            report.copies.holders = self.replication.replicas();
        }
        for topic in self.served(Some(&wanted.topics)) {
            report.topics.push(self.detailed_row(&topic, wanted).await);
        }
        report.topics = TopicRow::merge(report.topics).into_values().collect();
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
            report.activity = self.events.latest(true).await.into_iter().filter_map(Activity::of).collect();
        }
        if wanted.events {
            report.events = self.events.latest(false).await;
        }
        report
    }

    pub(super) fn host(&self) -> HostFigures {
        let (journal, rates) = (self.broker.journal_stats(), Arc::clone(&self.rates.lock()));
        let (ailment, is_stalled) = (self.broker.health().err(), self.broker.commits().stalled().is_some());
        let standing = self.broker.standing();
        let has_policy = |keys: &[&str]| {
            bruit_cluster::policies::of(&self.mesh.view(), &self.config.policies)
                .any(|policy| keys.contains(&&*policy.key))
        };
        let unsure_ms = standing.unsure_for(self.broker.clock().now());
        HostFigures {
            unsure_ms: unsure_ms
                .filter(|_| has_policy(&["expire", "keep", "max-depth", "max-attempts", "only"])),
            held_by_clock_ms: standing.clock_ahead.filter(|_| has_policy(&["expire", "keep"])),
            uptime_s: self.started.elapsed().as_secs(),
            journal_bytes: journal.bytes,
            free_bytes: rates.free_bytes,
            used_bytes: rates.used_bytes,
            min_free_bytes: self.config.journal.min_free_bytes,
            refusing: journal.refusing.or_else(|| ailment.clone().filter(|_| !is_stalled)),
            disk_fault: ailment.filter(|_| is_stalled),
            has_headers: self.broker.has_headers(),
            paused_pushes: self.pushes.paused(),
            failing_pushes: self.pushes.failing(),
            is_seeking: !self.mesh.has_settled() && self.mesh.is_alone(),
            guards: Some(self.guards()),
            now_ms: self.now_ms(),
        }
    }

    pub(super) fn guards(&self) -> Guards {
        let (auth, view) = (&self.config.auth, self.mesh.view());
        let has_http =
            view.member(view.me()).and_then(|me| me.about.as_ref()).is_some_and(|it| it.http_port != 0);
        // Tokens that are optional keep nobody out.
        let http = if auth.optional == Optional::Off { auth.http } else { HttpGuard::Off };
        Guards {
            clients: (self.config.role == Role::Node)
                .then(|| auth.is_enabled() && auth.optional != Optional::All),
            changes: has_http.then_some(http != HttpGuard::Off),
            reads: has_http.then_some(http == HttpGuard::All),
        }
    }

    fn add_totals(&self, wanted: &ReportQuery, report: &mut NodeReport) {
        let (active, rates) = (self.active(), Arc::clone(&self.rates.lock()));
        if wanted.leaders > 0 {
            report.busiest = self.top(&active, wanted, |row| row.in_per_s);
            report.fullest = self.top(&active, wanted, |row| row.waiting as f64);
            let troubled = active.topics.iter().filter(|row| row.troubles().next().is_some());
            report.troubled = troubled.take(TROUBLED_MAX).map(|row| row.topic.clone()).collect();
        }
        (report.letters, report.copies) = (active.dead_letters.clone(), active.copies.clone());
        (report.lapses, report.holdings) = (Some(active.lapses.clone()), self.holdings());
        let channels = || active.topics.iter().flat_map(|topic| &topic.channels);
        let charts = self.charts.lock();
        let read = |measure| charts.read(0, measure, wanted.range, wanted.until);
        let measured = charts.at(0, Measure::Waiting, self.now_ms() / STEP_MS).unwrap_or_default();
        let waiting = active.topics.iter().map(|topic| topic.waiting).sum();
        report.sums = Sums {
            published_per_s: rates.published_per_s,
            finished_per_s: rates.finished_per_s,
            waiting,
            in_flight: channels().map(|channel| channel.in_flight).sum(),
            deferred: channels().map(|channel| channel.deferred).sum(),
            connections: self.broker.connections() as u64,
            change_per_s: self.growth(&charts, 0, f64::from(measured), None),
            published: read(Measure::Published),
            finished: read(Measure::Finished),
            waited: charts.read_waiting(0, wanted.range, wanted.until, waiting),
        };
    }

    /// The matching topics with the largest values above 0.
    fn top(&self, active: &Active, wanted: &ReportQuery, value: fn(&TopicRow) -> f64) -> Vec<(String, f64)> {
        let view = self.mesh.view();
        let matching = active.topics.iter().filter(|row| value(row) > 0.0 && wanted.finds(&view, &row.topic));
        let mut top: Vec<&TopicRow> = matching.collect();
        top.sort_by(|one, other| value(other).total_cmp(&value(one)));
        top.iter().take(wanted.leaders).map(|row| (row.topic.clone(), value(row))).collect()
    }

    /// The dead-letter queues among `channels`, which are those of `row`.
    fn dead_letters(&self, topic: &Topic, row: &TopicRow, channels: &[Arc<Channel>]) -> Vec<DeadLetters> {
        let all = topic.channels();
        let queues = channels.iter().zip(&row.channels).filter_map(|(channel, figures)| {
            Some(DeadLetters {
                channel: source_channel(channel.name(), all.iter().map(|channel| channel.name()))?.to_owned(),
                topic: row.topic.clone(),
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
        let were_old = row.dead_ms > Some(millis(NEW)) && !self.inherited.lock().contains(&number);
        let ago = if were_old { charts.age_ms(now_ms).min(millis(NEW)) } else { millis(NEW) };
        charts.depth_at(number, now_ms.saturating_sub(ago) / STEP_MS, row.unfinished()).unwrap_or(0)
    }

    async fn detailed_row(&self, topic: &Topic, wanted: &ReportQuery) -> TopicRow {
        let is_alone = wanted.topics.len() == 1;
        let mut channels = topic.channels();
        match &wanted.channel {
            Some(name) => {
                let dead =
                    ChannelName::new(name).ok().and_then(|own| dead_letter_channel(topic.name(), &own));
                channels.retain(|one| one.name().as_str() == name || Some(one.name()) == dead.as_ref());
            }
            None if is_alone => channels.retain(|channel| channel.name().as_str().contains(&wanted.find)),
            None => {}
        }
        let most = if is_alone { CHANNELS_MAX } else { CHANNELS_AMONG_MANY };
        if channels.len() > most {
            let mut troubled = 0;
            channels.sort_by_cached_key(|channel| {
                let row = self.channel_row(channel);
                let has_trouble = trouble(&self.config.alarms, &row).is_some();
                troubled += usize::from(has_trouble);
                Reverse((has_trouble, row.depth))
            });
            channels.truncate(troubled.clamp(most, CHANNELS_MAX));
        }
        let mut row = self.exact_row(topic, &channels).await;
        row.published =
            self.charts.lock().read(topic.number(), Measure::Published, wanted.range, wanted.until);
        for (figures, channel) in row.channels.iter_mut().zip(&channels) {
            figures.detail = Some(self.detail(&row.topic, channel, figures, wanted));
        }
        row
    }

    fn detail(
        &self,
        topic: &str,
        channel: &Channel,
        row: &ChannelRow,
        wanted: &ReportQuery,
    ) -> ChannelDetail {
        let number = channel.number();
        let is_busy = row.in_flight > 0 || self.rates.lock().failed.contains(&number);
        let mut clients =
            if is_busy || wanted.channel.is_some() { self.consumers(topic, channel) } else { Vec::new() };
        clients.sort_by_key(|client| Reverse((client.fails, client.takes_ms.unwrap_or(u64::MAX))));
        clients.truncate(if wanted.channel.is_some() { CLIENTS_MAX } else { SLOWEST });
        let charts = self.charts.lock();
        let (finished, waited) = match wanted.topics.len() {
            1 => (
                charts.read(number, Measure::Finished, wanted.range, wanted.until),
                charts.read_waiting(number, wanted.range, wanted.until, row.depth),
            ),
            _ => Default::default(),
        };
        let before =
            charts.at(number, Measure::Waiting, self.now_ms().saturating_sub(millis(WINDOW)) / STEP_MS);
        ChannelDetail { finished, waited, waited_before: before.map(|waited| waited as u64), clients }
    }

    fn consumers(&self, topic: &str, channel: &Channel) -> Vec<ClientRow> {
        let clients = channel.clients().into_iter().filter(|client| !client.is_relay);
        clients.map(|client| self.client(&client, topic, channel.name().as_str())).collect()
    }

    /// All connections, those with most messages in flight first.
    fn connections(&self) -> Vec<ClientRow> {
        let mut rows = Vec::new();
        for topic in self.broker.topics() {
            rows.extend(
                topic.channels().iter().flat_map(|channel| self.consumers(topic.name().as_str(), channel)),
            );
        }
        rows.extend(self.broker.producers().iter().map(|client| self.client(client, "", "")));
        rows.sort_by_key(|client| Reverse(client.in_flight));
        rows.truncate(CLIENTS_MAX);
        rows
    }

    fn client(&self, client: &ClientStats, topic: &str, channel: &str) -> ClientRow {
        let rates = Arc::clone(&self.rates.lock());
        let finished_per_s = rates.finished.rate(client.id);
        // Little's law: messages in flight, divided by throughput.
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
            takes_ms: if client.in_flight_count == 0 {
                Some(0)
            } else {
                takes.is_finite().then_some(takes as u64)
            },
            published: client.pub_counts.iter().map(|(_, count)| count).sum(),
            since_ms: millis(client.connected.duration_since(UNIX_EPOCH).unwrap_or_default()),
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

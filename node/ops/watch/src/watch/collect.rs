//! Builds this node's report: totals over all queues, the top topics, and the rows of the topics that a screen shows.

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc, time::UNIX_EPOCH};

use bruit_broker::{Channel, Topic, millis};
use bruit_delivery::{client::ClientStats, dead_letters::dead_letter_channel};
use bruit_gossip::View;
use bruit_journal::admission::Refused;
use bruit_policy::Trait as PolicyTrait;
use bruit_pull::Queue;
use bruit_wire::{ChannelName, amqp::is_exclusive, compress::Compression};

pub(super) use super::active::DEAD_LETTER_QUEUES_MAX;
pub use super::active::TROUBLED_MAX;
use super::{
    Watch,
    broadcast::is_broadcast,
    charts::{Measure, STEP_MS},
    queues::WINDOW,
    report::{Activity, HostFigures, LimitReached, NodeReport, ReportQuery},
    rows::{ChannelRow, ChannelScreen, ClientRow, TopicRow},
    rules::trouble,
    team::Team,
};

/// Most channels in the report of a single topic.
const CHANNELS_MAX: usize = 200;
/// Most channels per topic in a report of several.
const CHANNELS_AMONG_MANY: usize = 20;
/// Most broadcast channels of a topic that keep their own rows because they have trouble.
const TROUBLED_BROADCASTS: usize = 3;
const CLIENTS_MAX: usize = 1000;
/// Most consumers per channel in a report of several.
const SLOWEST: usize = 3;
/// Most consumers per channel in the report of a single topic, whose flow names their hosts.
const IN_FLOW: usize = 12;

impl Watch {
    /// This node's part of a screen. With the sums, topics and clients of a `team`, it still has to be [restricted](NodeReport::restrict).
    #[bruit_env::compiled_once]
    pub async fn report(&self, wanted: &ReportQuery, team: Option<&Team>) -> NodeReport {
        let mut report = NodeReport { host: self.host(), lost: self.stranded(), ..NodeReport::default() };
        report.is_for_team = team.is_some();
        if wanted.fresh {
            // A member that has just vanished must not be overlooked.
            self.note_vanished(&self.mesh.view());
            *self.active.lock() = None;
        }
        if wanted.sums {
            self.add_overview(wanted, team, &mut report);
        } else {
            report.copies.holders = self.replication.replicas();
        }
        let mut with_workers = BTreeSet::new();
        for topic in self.served(Some(&wanted.topics)).into_iter().chain(self.exclusive_topics(wanted, team))
        {
            report.topics.push(self.detailed_row(&topic, wanted, team, &mut with_workers).await);
        }
        let view = self.mesh.view();
        let is_shown = |queue: &str| team.is_none_or(|team| team.sees_queue(queue));
        report.pasts = self.pasts.lock().read(wanted, |life| self.has_ended(&view, life), is_shown);
        report.topics = TopicRow::merge(report.topics).into_values().collect();
        if wanted.clients {
            report.clients = self.connections(team);
        }
        if wanted.trips {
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

    /// The exclusive queues for a list of topics, which the node that asks cannot name.
    fn exclusive_topics(&self, wanted: &ReportQuery, team: Option<&Team>) -> Vec<Arc<Topic>> {
        if wanted.exclusive == 0 {
            return Vec::new();
        }
        let view = self.mesh.view();
        let is_wanted = |topic: &str| {
            is_exclusive(topic)
                && !wanted.topics.iter().any(|it| it == topic)
                && team.is_none_or(|team| team.sees(topic))
                && self.finds(wanted, &view, topic)
        };
        self.broker.topics().filter(|it| is_wanted(it.name().as_str())).take(wanted.exclusive).collect()
    }

    /// Whether what is searched for occurs in the name of a topic, in its AMQP name, or in that of one of its channels.
    pub fn finds(&self, ReportQuery { find, .. }: &ReportQuery, view: &View, topic: &str) -> bool {
        is_found(topic, find)
            || view.channels(topic).iter().any(|name| is_found(name.as_str(), find))
            || self.amqp_name(topic).is_some_and(|name| is_found(&name, find))
    }

    pub(super) fn host(&self) -> HostFigures {
        let (journal, rates) = (self.broker.journal_stats(), Arc::clone(&self.rates.lock()));
        let (ailment, is_stalled) =
            (self.broker.intake().health().err(), self.broker.commits().stalled().is_some());
        let standing = self.broker.standing();
        let has_policy = |wanted: PolicyTrait| {
            bruit_cluster::policies::of(&self.mesh.view(), &self.config.policies)
                .any(|policy| !policy.is_default() && wanted.is_of(&policy.key))
        };
        let full = self.broker.intake().full_channels().into_iter();
        let unsure_ms = standing.unsure_for(self.broker.clock().now());
        let charted_ms = self.charts.lock().whole_ms(self.now_ms());
        let has_charted_all = charted_ms + STEP_MS >= millis(self.started.elapsed());
        // A drain refuses publishes on purpose.
        let is_fault = |why: &String| *why != Refused::Draining.to_string();
        HostFigures {
            unsure_ms: unsure_ms.filter(|_| has_policy(PolicyTrait::WaitsForTrust)),
            held_by_clock_ms: standing.clock_ahead.filter(|_| has_policy(PolicyTrait::GoesByClock)),
            stuck_routes: self
                .mesh
                .policies()
                .stuck_routes()
                .map(|(waited, why)| (waited.as_millis() as u64, why)),
            unreachable: self.unreachable(),
            uptime_s: self.started.elapsed().as_secs(),
            charted_ms: Some(charted_ms),
            is_new: has_charted_all && self.is_first_process.get() == Some(&true),
            lacks_rates: !rates.are_known(),
            journal_bytes: journal.bytes,
            free_bytes: rates.free_bytes,
            used_bytes: rates.used_bytes,
            min_free_bytes: self.config.journal.min_free_bytes,
            refusing: journal.refusing.or_else(|| ailment.clone().filter(|_| !is_stalled)).filter(is_fault),
            disk_fault: ailment.filter(|_| is_stalled),
            placement: Some(self.replication.placement()),
            paused_pushes: self.pushes.paused(),
            failing_pushes: self.pushes.failing(),
            limits: (self.mesh.transport().limits_reached().into_iter().map(LimitReached::of))
                .chain(self.mesh.departures().full_for().map(LimitReached::of_members))
                .collect(),
            is_seeking: !self.mesh.members().has_settled() && self.mesh.members().is_alone(),
            waiting: self.replication.waiting().map(|(lasted, says)| (millis(lasted), says)),
            obstacle: self.obstacle(),
            wrong_address: self.mesh.members().wrong_address().map(|(lasted, says)| (millis(lasted), says)),
            refusal_to_join: self.mesh.members().refusal_to_join(),
            foreign_sender: self.mesh.members().foreign_sender().map(|host| host.to_string()),
            probation: self
                .mesh
                .members()
                .probation()
                .map(|(lasted, says)| (lasted.as_millis() as u64, says)),
            guards: Some(self.guards()),
            admission: self.admission_report(),
            secrets: self.secrets_report(),
            tight_quotas: self.broker.quotas().into_iter().filter(|it| it.is_nearly_full()).collect(),
            nsqd_backlog: self.nsqd_backlog.lock().clone(),
            tight_keys: self.broker.dedupe().tight(),
            full_channels: full
                .map(|(topic, channel, lasted)| {
                    (topic.to_string(), channel.to_string(), lasted.as_millis() as u64)
                })
                .collect(),
            now_ms: self.now_ms(),
        }
    }

    fn add_overview(&self, wanted: &ReportQuery, team: Option<&Team>, report: &mut NodeReport) {
        let active = self.active();
        if wanted.leaders > 0 {
            self.add_leaders(wanted, team, report);
        }
        report.copies = active.copies.clone();
        (report.lapses, report.holdings) = (Some(active.lapses.clone()), self.holdings());
        match team {
            Some(team) => self.add_team_totals(team, wanted, report),
            None => self.add_totals(wanted, report),
        }
    }

    /// Add the matching topics that are busiest and fullest, and all that have trouble.
    fn add_leaders(&self, wanted: &ReportQuery, team: Option<&Team>, report: &mut NodeReport) {
        let view = self.mesh.view();
        for row in self.active_rows(team) {
            if row.troubles().next().is_some() {
                report.troubled.push(row.topic.clone());
            }
            let values = [(&mut report.busiest, row.in_per_s), (&mut report.fullest, row.waiting as f64)];
            for (top, value) in values {
                let place = top.partition_point(|(_, other)| *other >= value);
                if value > 0.0 && place < wanted.leaders && self.finds(wanted, &view, &row.topic) {
                    top.insert(place, (row.topic.clone(), value));
                    top.truncate(wanted.leaders);
                }
            }
        }
        report.troubled.sort_unstable();
        report.troubled.truncate(TROUBLED_MAX);
    }

    /// The row of one log. In a failover a channel has several, and only the first lists its workers.
    async fn detailed_row(
        &self,
        topic: &Topic,
        wanted: &ReportQuery,
        team: Option<&Team>,
        with_workers: &mut BTreeSet<Queue>,
    ) -> TopicRow {
        let is_alone = wanted.topics.len() == 1 && wanted.exclusive == 0;
        let mut channels = topic.channels();
        channels.retain(|it| team.is_none_or(|team| team.owns(topic.name().as_str(), it.name().as_str())));
        match &wanted.channel {
            Some(name) => {
                let dead =
                    ChannelName::new(name).ok().and_then(|own| dead_letter_channel(topic.name(), &own));
                channels.retain(|one| one.name().as_str() == name || Some(one.name()) == dead.as_ref());
            }
            None if is_alone => channels.retain(|channel| is_found(channel.name().as_str(), &wanted.find)),
            None => {}
        }
        // These become one row, and must not crowd out the others.
        let folds = wanted.folds_broadcasts();
        let broadcasts =
            Vec::from_iter(channels.extract_if(.., |it| folds && is_broadcast(it.name().as_str())));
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
        channels.extend(broadcasts);
        let mut row = self.exact_row(topic, &channels).await;
        row.published =
            self.charts.lock().read(topic.number(), Measure::Published, wanted.range, wanted.until);
        for (figures, channel) in row.channels.iter_mut().zip(&channels) {
            let queue = Queue { topic: topic.name().clone(), channel: channel.name().clone() };
            let workers =
                if with_workers.insert(queue.clone()) { self.callers.rows(Some(queue)) } else { Vec::new() };
            let is_busy = figures.in_flight > 0 || self.rates.lock().failed.contains(&channel.number());
            let is_listed = is_busy || is_alone || wanted.channel.is_some() || !workers.is_empty();
            let mut clients = if is_listed { self.consumers(&row.topic, channel) } else { Vec::new() };
            if clients.iter().any(ClientRow::is_for_workers) {
                // The channel knows all workers as that one consumer.
                figures.consumers += workers.len().saturating_sub(1) as u64;
            }
            clients.extend(workers);
            let mut screen = self.detail(channel.number(), figures, clients, wanted);
            screen.consumed_per_s = is_alone.then(|| self.consumed_per_s(channel));
            figures.detail.get_or_insert_default().screen = Some(screen);
        }
        if folds {
            let mut places = 0..TROUBLED_BROADCASTS;
            row.fold_broadcasts_except(|it| {
                trouble(&self.config.alarms, it).is_some() && places.next().is_some()
            });
        }
        row
    }

    fn detail(
        &self,
        number: u64,
        row: &ChannelRow,
        mut clients: Vec<ClientRow>,
        wanted: &ReportQuery,
    ) -> ChannelScreen {
        clients.sort_by_key(|it| Reverse((!it.is_for_workers(), it.fails, it.takes_ms.unwrap_or(u64::MAX))));
        let failing = clients.iter().filter(|client| client.fails && !client.is_for_workers()).count() as u64;
        clients.truncate(match (&wanted.channel, wanted.topics.len()) {
            (Some(_), _) => CLIENTS_MAX,
            (None, 1) => IN_FLOW,
            (None, _) => SLOWEST,
        });
        let charts = self.charts.lock();
        let read = |measure| charts.read(number, measure, wanted.range, wanted.until);
        let (finished, waited) = match wanted.topics.len() {
            1 => {
                (read(Measure::Finished), charts.read_waiting(number, wanted.range, wanted.until, row.depth))
            }
            _ => Default::default(),
        };
        let (failures, deaths) = match wanted.channel {
            Some(_) => (read(Measure::Failed), read(Measure::Died)),
            None => Default::default(),
        };
        let before =
            charts.at(number, Measure::Waiting, self.now_ms().saturating_sub(millis(WINDOW)) / STEP_MS);
        let waited_before = before.map(|waited| waited as u64);
        ChannelScreen {
            finished,
            waited,
            failures,
            deaths,
            failing,
            waited_before,
            clients,
            ..ChannelScreen::default()
        }
    }

    /// How many messages a second the consumers at this node finish, of whichever owner.
    fn consumed_per_s(&self, channel: &Channel) -> f64 {
        let rates = Arc::clone(&self.rates.lock());
        channel.clients().iter().filter(|it| !it.is_relay).map(|it| rates.finished.rate(it.id)).sum()
    }

    fn consumers(&self, topic: &str, channel: &Channel) -> Vec<ClientRow> {
        let clients = self.direct_clients(channel);
        let of_amqp = Self::own_queue(channel).into_iter().flat_map(|queue| self.callers.seats.rows(&queue));
        clients.map(|client| self.client(&client, topic, channel.name().as_str())).chain(of_amqp).collect()
    }

    /// All clients, those with most messages in flight first.
    fn connections(&self, team: Option<&Team>) -> Vec<ClientRow> {
        let mut rows = Vec::new();
        for topic in self.broker.topics() {
            rows.extend(
                topic.channels().iter().flat_map(|channel| self.consumers(topic.name().as_str(), channel)),
            );
        }
        rows.extend(self.broker.connections().producers().iter().map(|client| self.client(client, "", "")));
        rows.extend(self.callers.rows(None));
        rows.retain(|client| team.is_none_or(|team| team.has_client(client)));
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
            ..ClientRow::default()
        }
    }
}

/// Whether what is searched for occurs in a name, in any case.
fn is_found(name: &str, find: &str) -> bool {
    find.is_empty() || name.to_lowercase().contains(&find.to_lowercase())
}

//! The figures of a node: gathered once by [`Sources`], and shown by [`json`] and [`text`] for `/stats`, by
//! [`prometheus`] for `/metrics`, and by `statsd`.
//!
//! Topics and channels are the rows of [`crate::watch::rows`], which the page and the commands show too. No lock is held except
//! that of one channel at a time.

pub(crate) mod exposition;
pub mod json;
pub mod prometheus;
pub(crate) mod series;
pub mod text;

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, SystemTime},
};

use bruit_access::auth::Auth;
use bruit_broker::{Broker, Channel, ClientStats, JournalStats, Sketch, Topic, quantiles};
use bruit_cluster::{MeshHandle, MeshReport};
use bruit_config::Config;
use bruit_env::Env;
use bruit_gossip::NodeId;
use bruit_homes::Homes;
use bruit_journal::Durability;
use bruit_pull::Pulls;
use bruit_relay::{RelayReport, Relays};
use bruit_replication::{Replication, ReplicationReport};
use tokio::time::Instant;

use crate::watch::{
    Watch,
    rows::{Latency, TopicRow},
};

/// Figures that Go's runtime reports about its heap. Their values have no meaning here.
pub(crate) const GO_MEMORY: [&str; 8] = [
    "heap_objects",
    "heap_idle_bytes",
    "heap_in_use_bytes",
    "heap_released_bytes",
    "gc_pause_usec_100",
    "gc_pause_usec_99",
    "gc_pause_usec_95",
    "next_gc_bytes",
];

/// The parts of a node that figures come from. Cheap to clone.
#[derive(Clone)]
pub struct Sources {
    pub env: Env,
    pub config: Arc<Config>,
    pub broker: Arc<Broker>,
    pub mesh: MeshHandle,
    pub relays: Arc<Relays>,
    pub pulls: Arc<Pulls>,
    pub replication: Arc<Replication>,
    pub homes: Arc<Homes>,
    pub watch: Arc<Watch>,
    pub auth: Option<Arc<Auth>>,
    /// When the node started, by the wall clock; for display.
    pub started: SystemTime,
    /// When the node started, by the monotonic clock.
    pub started_at: Instant,
}

/// Which topics and channels to gather, and in what detail.
#[derive(Debug, Clone)]
pub struct Wanted {
    /// Only this topic.
    pub topic: Option<String>,
    /// Only channels of this name, and the topics that have one.
    pub channel: Option<String>,
    /// Include each client.
    pub clients: bool,
    /// Include each link to another node.
    pub links: bool,
    /// Include `#ephemeral` topics and channels.
    pub ephemeral: bool,
}

/// The figures of a node. Those of its topics may be taken only while they are shown.
#[derive(Debug, Clone)]
pub struct Figures<Topics> {
    node: NodeFigures,
    /// Sorted by name. `None` if the requested topic does not exist.
    topics: Option<Topics>,
    /// Connections that have published.
    producers: Vec<ClientStats>,
}

/// Figures of the node as a whole.
#[derive(Debug, Clone)]
struct NodeFigures {
    id: NodeId,
    now: SystemTime,
    started: SystemTime,
    uptime: Duration,
    /// The last error of the disk, until a write succeeds again.
    health: Result<(), String>,
    durability: Durability,
    connections: usize,
    topics: usize,
    /// Bytes.
    waiting_output: usize,
    unfinished_input: usize,
    journal: JournalStats,
    mesh: MeshReport,
    relay: RelayReport,
    copies: ReplicationReport,
    /// Secrets checked, by outcome. `None` if everybody may do everything.
    auth: Option<[(&'static str, u64); 3]>,
}

/// A time as NSQ shows it.
pub fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

impl Default for Wanted {
    fn default() -> Self {
        Self { topic: None, channel: None, clients: true, links: true, ephemeral: true }
    }
}

impl Wanted {
    /// Numbers only, for graphs.
    pub(crate) fn numbers() -> Self {
        Self { clients: false, links: false, ..Self::default() }
    }

    /// The wanted channels of a topic, sorted by name.
    fn channels(&self, topic: &Topic) -> Vec<Arc<Channel>> {
        let mut channels = match &self.channel {
            None => topic.channels(),
            Some(name) => Vec::from_iter(topic.channel(name)),
        };
        channels.retain(|channel| self.ephemeral || !channel.name().is_ephemeral());
        channels.sort_by(|one, other| one.name().cmp(other.name()));
        channels
    }
}

impl Sources {
    /// Gather everything that is wanted.
    pub fn gather(&self, wanted: &Wanted) -> Figures<impl Iterator<Item = TopicRow> + use<>> {
        let topics = self.topics(wanted, |_| true);
        let mut producers = Vec::new();
        if wanted.clients && topics.is_some() {
            producers = self.broker.producers();
            if let Some(topic) = &wanted.topic {
                let counts = producers.iter_mut().map(|producer| &mut producer.pub_counts);
                counts.for_each(|counts| counts.retain(|(name, _)| name.as_str() == topic));
            }
        }
        Figures { node: self.node(), topics, producers }
    }

    fn node(&self) -> NodeFigures {
        let broker = &self.broker;
        NodeFigures {
            id: self.mesh.node_id(),
            now: self.env.wall.now(),
            started: self.started,
            uptime: self.started_at.elapsed(),
            health: broker.health(),
            durability: self.config.journal.durability,
            connections: broker.connections(),
            topics: broker.topic_count(),
            waiting_output: broker.waiting_output(),
            unfinished_input: broker.unfinished_input(),
            journal: broker.journal_stats(),
            mesh: self.mesh.stats(),
            relay: self.relays.report(),
            copies: self.replication.report(),
            auth: self.auth.as_ref().map(|auth| auth.counts()),
        }
    }

    /// The wanted topics for which `has_room` accepts the number of channels. `None` if the requested topic does
    /// not exist. Each row is made when it is asked for.
    pub fn topics<F: FnMut(usize) -> bool>(
        &self,
        wanted: &Wanted,
        mut has_room: F,
    ) -> Option<impl Iterator<Item = TopicRow> + use<F>> {
        let served = self.watch.served(wanted.topic.as_ref().map(std::slice::from_ref));
        let (mut taken_over, own): (Vec<_>, Vec<_>) =
            served.into_iter().partition(|topic| topic.key().is_replica());
        taken_over.sort_by(|one, other| one.name().cmp(other.name()));
        if wanted.topic.is_some() && own.is_empty() {
            return None;
        }

        let (sources, wanted) = (self.clone(), wanted.clone());
        Some(own.into_iter().filter_map(move |topic| {
            if !wanted.ephemeral && topic.name().is_ephemeral() {
                return None;
            }
            let rest = &taken_over[taken_over.partition_point(|other| other.name() < topic.name())..];
            let backlogs = &rest[..rest.partition_point(|other| other.name() == topic.name())];
            let channels = wanted.channels(&topic);
            let backlogs = Vec::from_iter(backlogs.iter().map(|backlog| (backlog, wanted.channels(backlog))));
            let all = channels.iter().chain(backlogs.iter().flat_map(|(_, channels)| channels));
            let count = BTreeSet::from_iter(all.map(|channel| channel.name())).len();
            if (count == 0 && wanted.channel.is_some()) || !has_room(count) {
                return None;
            }
            let mut row = sources.row(&topic, &channels, &wanted);
            backlogs.iter().for_each(|(backlog, channels)| row.add(sources.row(backlog, channels, &wanted)));
            Some(row)
        }))
    }

    /// The row of a topic, with the details that only NSQ's formats have.
    fn row(&self, topic: &Topic, channels: &[Arc<Channel>], wanted: &Wanted) -> TopicRow {
        let latency = |sketch: Sketch| Latency {
            count: sketch.len(),
            quantiles: quantiles(&sketch, topic.percentiles()),
        };
        let mut row = self.watch.row(topic, channels);
        row.local.durability = durability_name(topic.durability());
        row.local.latency = topic.latency().map(latency);
        for (local, channel) in row.channels.iter_mut().map(|row| &mut row.local).zip(channels) {
            local.latency = channel.latency().map(latency);
            if wanted.clients {
                let (relays, clients) = channel.clients().into_iter().partition(|client| client.is_relay);
                (local.relay_clients, local.clients) = (relays, Some(clients));
            }
            if wanted.links {
                local.links = self.relays.links_of(topic.name(), channel.name());
            }
        }
        row
    }
}

impl NodeFigures {
    /// `OK`, or `NOK - ` and the reason.
    fn health(&self) -> String {
        self.health.as_ref().map_or_else(|error| format!("NOK - {error}"), |()| "OK".to_owned())
    }
}

const fn durability_name(durability: Durability) -> &'static str {
    match durability {
        Durability::Memory => "memory",
        Durability::Os => "os",
        Durability::Fsync => "fsync",
    }
}

/// nsqd's name for the figure of a quantile. Two quantiles that differ by less than a percent may share a name.
pub(crate) fn latency_name(quantile: f64) -> String {
    format!("e2e_processing_latency_{:.0}", quantile * 100.0)
}

/// Example figures with one of everything, for tests of the modules that show them.
#[cfg(test)]
mod example {
    use std::time::UNIX_EPOCH;

    use bruit_broker::{ChannelStats, TopicStats};
    use bruit_relay::LinkReport;
    use bruit_wire::TopicName;
    use futures_util::{FutureExt, Stream, StreamExt};

    use super::*;
    use crate::watch::rows::{ChannelRow, LocalChannel, LocalTopic};

    pub(super) type Example = Figures<Vec<TopicRow>>;

    /// The text of the parts of an answer.
    pub(super) fn joined(parts: impl Stream<Item = Vec<u8>>) -> String {
        String::from_utf8(parts.concat().now_or_never().unwrap()).unwrap()
    }

    pub(super) fn figures() -> Example {
        let started = UNIX_EPOCH + Duration::from_secs(1_795_242_404);
        let connected = started + Duration::from_secs(60);
        let consumer = client("h2", "u/2", 46524, connected);
        let mut producer = client("h1", "u/1", 46508, connected);
        let topic = TopicName::new("t").unwrap();
        producer.pub_counts = vec![(topic.clone(), 3)];
        let stats =
            ChannelStats { message_count: 1001, client_count: 1, paused: true, ..ChannelStats::default() };
        let local = LocalChannel { stats, clients: Some(vec![consumer]), ..LocalChannel::default() };
        let channel =
            ChannelRow { channel: "s".to_owned(), depth: 7, in_flight: 216, local, ..ChannelRow::default() };
        let stats = TopicStats { message_count: 1001, message_bytes: 2891, ..TopicStats::default() };
        let node = NodeFigures {
            id: NodeId::new(1),
            now: connected + Duration::from_millis(61_900),
            started,
            uptime: Duration::new(428, 766_760_254),
            health: Ok(()),
            durability: Durability::Fsync,
            connections: 2,
            topics: 1,
            waiting_output: 0,
            unfinished_input: 0,
            journal: JournalStats::default(),
            mesh: MeshReport::default(),
            relay: RelayReport::default(),
            copies: ReplicationReport::default(),
            auth: None,
        };
        let local = LocalTopic { stats, durability: "fsync", latency: None };
        let topic =
            TopicRow { topic: topic.to_string(), local, channels: vec![channel], ..TopicRow::default() };
        Figures { node, topics: Some(vec![topic]), producers: vec![producer] }
    }

    pub(super) fn link() -> LinkReport {
        LinkReport {
            node: NodeId::new(2),
            address: ([127, 0, 0, 1], 4161).into(),
            state: "open",
            credit: 50,
            in_flight: 3,
            received: 20,
            finished: 17,
            waiting: 4,
            rtt: Some(Duration::from_micros(180)),
        }
    }

    pub(super) fn client(hostname: &str, user_agent: &str, port: u16, connected: SystemTime) -> ClientStats {
        ClientStats {
            id: u64::from(port),
            client_id: hostname.to_owned(),
            hostname: hostname.to_owned(),
            user_agent: user_agent.to_owned(),
            remote_address: format!("127.0.0.1:{port}"),
            state: 3,
            ready_count: 1,
            in_flight_count: 1,
            message_count: 1,
            finish_count: 0,
            requeue_count: 0,
            connected,
            sample_rate: 0,
            topology_region: String::new(),
            topology_zone: String::new(),
            compression: None,
            tls: None,
            pub_counts: Vec::new(),
            identity: None,
            is_relay: false,
        }
    }
}

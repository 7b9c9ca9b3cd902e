//! Gathers the stats of all parts. No lock is held except that of one channel at a time.

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, SystemTime},
};

use bruit_broker::{Channel, JournalStats, Topic};
use bruit_cluster::MeshReport;
use bruit_delivery::{
    client::ClientStats,
    latency::{Sketch, quantiles},
};
use bruit_gossip::NodeId;
use bruit_journal::Durability;
use bruit_relay::RelayReport;
use bruit_replication::ReplicationReport;
use bruit_watch::watch::{
    broadcast::shown_name,
    rows::{Latency, TopicRow},
};

use crate::NodeParts;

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
    pub node: NodeFigures,
    /// Sorted by name. `None` if the requested topic does not exist.
    pub topics: Option<Topics>,
    /// Connections that have published.
    pub producers: Vec<ClientStats>,
}

/// Figures of the node as a whole.
#[derive(Debug, Clone)]
pub struct NodeFigures {
    pub id: NodeId,
    pub now: SystemTime,
    pub started: SystemTime,
    pub uptime: Duration,
    /// The last error of the disk, until a write succeeds again.
    pub health: Result<(), String>,
    pub durability: Durability,
    pub connections: usize,
    pub topics: usize,
    /// Bytes.
    pub waiting_output: usize,
    pub unfinished_input: usize,
    pub journal: JournalStats,
    pub mesh: MeshReport,
    pub relay: RelayReport,
    pub copies: ReplicationReport,
    /// Secrets checked, by outcome. `None` if everybody may do everything.
    pub auth: Option<[(&'static str, u64); 3]>,
}

impl Default for Wanted {
    fn default() -> Self {
        Self { topic: None, channel: None, clients: true, links: true, ephemeral: true }
    }
}

impl Wanted {
    /// Numbers only, for graphs.
    pub fn numbers() -> Self {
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

impl NodeParts {
    /// Gather everything that is wanted.
    pub fn gather(&self, wanted: &Wanted) -> Figures<impl Iterator<Item = TopicRow> + use<>> {
        let topics = self.topics(wanted, |_| true);
        let mut producers = Vec::new();
        if wanted.clients && topics.is_some() {
            producers = self.broker.connections().producers();
            if let Some(topic) = &wanted.topic {
                let counts = producers.iter_mut().map(|producer| &mut producer.pub_counts);
                counts.for_each(|counts| counts.retain(|(name, _)| name.as_str() == topic));
            }
        }
        Figures { node: self.node_stats(), topics, producers }
    }

    pub fn node_stats(&self) -> NodeFigures {
        let broker = &self.broker;
        NodeFigures {
            id: self.mesh.node_id(),
            now: self.env.wall.now(),
            started: self.started,
            uptime: self.started_at.elapsed(),
            health: broker.intake().health(),
            durability: self.config.journal.durability,
            connections: broker.connections().count(),
            topics: broker.topic_count(),
            waiting_output: broker.connections().waiting_output(),
            unfinished_input: broker.connections().unfinished_input(),
            journal: broker.journal_stats(),
            mesh: self.mesh.stats(),
            relay: self.relays.report(),
            copies: self.replication.report(),
            auth: self.auth.as_ref().map(|auth| auth.counts()),
        }
    }

    /// The wanted topics for which `has_room` accepts the number of channels. `None` if the requested topic does
    /// not exist. Each row is made when it is asked for. All broadcast channels count as one, since they share their series.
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

        let (parts, wanted) = (self.clone(), wanted.clone());
        Some(own.into_iter().filter_map(move |topic| {
            if !wanted.ephemeral && topic.name().is_ephemeral() {
                return None;
            }
            let rest = &taken_over[taken_over.partition_point(|other| other.name() < topic.name())..];
            let backlogs = &rest[..rest.partition_point(|other| other.name() == topic.name())];
            let channels = wanted.channels(&topic);
            let backlogs = Vec::from_iter(backlogs.iter().map(|backlog| (backlog, wanted.channels(backlog))));
            let all = channels.iter().chain(backlogs.iter().flat_map(|(_, channels)| channels));
            let count = BTreeSet::from_iter(all.map(|channel| shown_name(channel.name().as_str()))).len();
            if (count == 0 && wanted.channel.is_some()) || !has_room(count) {
                return None;
            }
            let mut row = parts.row(&topic, &channels, &wanted);
            backlogs.iter().for_each(|(backlog, channels)| row.add(parts.row(backlog, channels, &wanted)));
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
    pub fn health(&self) -> String {
        self.health.as_ref().map_or_else(|error| format!("NOK - {error}"), |()| "OK".to_owned())
    }
}

pub const fn durability_name(durability: Durability) -> &'static str {
    match durability {
        Durability::Memory => "memory",
        Durability::Os => "os",
        Durability::Fsync => "fsync",
    }
}

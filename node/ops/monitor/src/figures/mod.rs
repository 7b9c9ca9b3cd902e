//! The figures of a node: gathered once by [`bruit_parts::stats`], and shown by [`json`] and [`text`] for `/stats`, by
//! [`prometheus`] for `/metrics`, and by `statsd`.
//!
//! Topics and channels are the rows of [`bruit_watch::watch::rows`], which the page and the commands show too.

pub(crate) mod exposition;
pub mod json;
pub mod prometheus;
pub(crate) mod series;
pub mod text;

use std::time::SystemTime;

use bruit_parts::stats::{NodeFigures, durability_name};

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

/// A time as NSQ shows it.
pub fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

/// nsqd's name for the figure of a quantile. Two quantiles that differ by less than a percent may share a name.
pub(crate) fn latency_name(quantile: f64) -> String {
    format!("e2e_processing_latency_{:.0}", quantile * 100.0)
}

/// Example figures with one of everything, for tests of the modules that show them.
#[cfg(test)]
mod example {
    use std::time::{Duration, UNIX_EPOCH};

    use bruit_broker::{ChannelStats, JournalStats, TopicStats};
    use bruit_cluster::MeshReport;
    use bruit_delivery::client::ClientStats;
    use bruit_gossip::NodeId;
    use bruit_journal::Durability;
    use bruit_parts::stats::Figures;
    use bruit_relay::{LinkReport, RelayReport};
    use bruit_replication::ReplicationReport;
    use bruit_wire::TopicName;
    use futures_util::{FutureExt, Stream, StreamExt};

    use super::*;
    use bruit_watch::watch::rows::{ChannelRow, LocalChannel, LocalTopic, TopicRow};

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

//! Bounds on what clients may send and hold, which latencies are kept, and how many nodes keep a message.

use std::time::Duration;

use bruit_journal::matches;
use bruit_wire::{TopicName, amqp};

/// Default for [`Limits::max_deferred_publishes`].
const DEFERRED_PUBLISHES_MAX: usize = 1_000_000;
/// Default for [`Limits::max_deferred`]. It is higher, so that producers leave room for consumers.
const DEFERRED_MAX: usize = 4_000_000;
/// Default for [`Limits::max_dedupe_keys`].
const DEDUPE_KEYS_MAX: usize = 5_000_000;

/// Default for [`Limits::max_staged`].
const STAGED_MAX: usize = 64 * 1024 * 1024;
/// Default for [`Limits::max_unconfirmed`].
const UNCONFIRMED_MAX: usize = 128 * 1024 * 1024;
/// Default for [`Limits::max_replica_lag`].
const REPLICA_LAG_MAX: usize = 64 * 1024 * 1024;
/// Default for [`Limits::max_routed`].
const ROUTED_MAX: usize = 256 * 1024 * 1024;
/// Default for [`Limits::max_http_bodies`].
const BODIES_MAX: usize = 256 * 1024 * 1024;
/// Default for [`Limits::max_http_answers`].
const ANSWERS_MAX: usize = 128 * 1024 * 1024;

/// Links to other nodes, and as many from other nodes.
const LINKS_MAX: usize = 16_384;

/// Bounds on what clients may send and hold.
#[derive(Debug, Clone)]
pub struct Limits {
    /// Largest message body, bytes. A larger one is refused with `E_BAD_MESSAGE`.
    pub max_msg_size: usize,
    /// Largest body of MPUB, IDENTIFY and AUTH, bytes.
    pub max_body_size: usize,
    /// Largest RDY. A larger one is fatal.
    pub max_rdy_count: u64,
    /// How long a client may take to answer a message, unless it negotiates its own timeout.
    pub msg_timeout: Duration,
    /// Longest negotiable message timeout, and the furthest that TOUCH can extend one.
    pub max_msg_timeout: Duration,
    /// Longest REQ delay. Longer ones are clamped.
    pub max_req_timeout: Duration,
    /// Longest DPUB or `defer` delay. Longer ones are refused.
    pub max_defer_timeout: Duration,
    /// Furthest ahead that `at` may lie. Later times are refused.
    pub max_schedule: Duration,
    /// A client that is silent for this long is given up. The default heartbeat interval is half of it.
    pub client_timeout: Duration,
    /// Longest negotiable heartbeat interval.
    pub max_heartbeat_interval: Duration,
    /// Largest negotiable output buffer, bytes.
    pub max_output_buffer_size: usize,
    /// Longest negotiable output buffer timeout.
    pub max_output_buffer_timeout: Duration,
    /// Shortest negotiable output buffer timeout.
    pub min_output_buffer_timeout: Duration,
    /// Output buffer timeout for clients that ask for none. Deliveries never wait for it: a node flushes when it
    /// is idle.
    pub output_buffer_timeout: Duration,
    /// Whether clients may use snappy.
    pub snappy: bool,
    /// Whether clients may use deflate.
    pub deflate: bool,
    /// Highest deflate level, 1 to 9.
    pub max_deflate_level: u32,
    /// Consumers per channel; 0 means no limit.
    pub max_channel_consumers: usize,
    /// Open client connections, not counting links from other nodes. Further ones are closed at once.
    pub max_connections: usize,
    /// Wanted links to other nodes, open or not, and likewise open links from other nodes. Further ones are tried
    /// again later.
    pub max_links: usize,
    /// HTTP connections per listener. Further ones are closed at once.
    pub max_http_connections: u32,
    /// Bytes of request bodies held at once, over all HTTP connections. A body that finds no room is refused with 503.
    pub max_http_bodies: usize,
    /// Bytes that may wait for a commit, over all topics. Above the limit, connections stop reading until a commit is done.
    pub max_staged: usize,
    /// Bytes of commits that may wait for replicas to confirm them. Above the limit, publishers are not read.
    pub max_unconfirmed: usize,
    /// Bytes that may wait for one replica. One that falls further behind is given up, and catches up from the journal.
    pub max_replica_lag: usize,
    /// Bytes in all copies that routes make of one publish. A larger one is refused.
    pub max_routed: usize,
    /// Bytes of HTTP answers that are being made or sent. Above the limit, large ones wait or are refused.
    pub max_http_answers: usize,
    /// Output bytes that wait for clients, over all connections. Above the limit, a connection gets no more
    /// messages than it reads.
    pub max_waiting_output: usize,
    /// Bytes of partly received commands, over all connections. Above the limit, a connection that holds more than
    /// 64 KiB of them is closed.
    pub max_unfinished_input: usize,
    /// How long a new connection may take to say which protocol it speaks.
    pub opening_timeout: Duration,
    /// How long a client without heartbeats may take to complete a command. Other clients have two heartbeat
    /// intervals.
    pub command_timeout: Duration,
    /// Topics. A publish or subscription that would create another one is refused.
    pub max_topics: usize,
    /// Channels per topic. A subscription that would create another one is refused.
    pub max_channels: usize,
    /// Topic and channel series that `/metrics` shows. Further ones are only counted.
    pub max_metrics_series: usize,
    /// Messages that may wait for their first delivery in an `#ephemeral` topic or channel. Older ones are
    /// dropped.
    pub mem_queue_size: usize,
    /// Bytes that may wait like that in all `#ephemeral` topics together. As many again may be in flight, requeued or deferred,
    /// and then publishes to such topics are refused.
    pub mem_queue_bytes: usize,
    /// Deferred messages of a channel that no consumer has taken yet, at about 60 bytes of memory each. At the
    /// limit, a deferred publish is refused.
    pub max_deferred_publishes: usize,
    /// Deferred messages of a channel that are not due yet. At the limit, a REQ with a delay is refused.
    pub max_deferred: usize,
    /// Keys of `dedupe` in all topics, at up to 100 bytes of memory each. At the limit, the topics with most refuse publishes.
    pub max_dedupe_keys: usize,
}

impl Limits {
    /// The longest delay of a retry, in any protocol.
    pub fn max_retry_delay(&self) -> Duration {
        self.max_schedule.max(self.max_req_timeout)
    }
}

impl Limits {
    /// How many of the messages in a queue nsqd would have on disk. Here all are, but alerts for NSQ take this figure for a backlog.
    pub(crate) const fn backend_depth(&self, depth: u64, is_ephemeral: bool) -> u64 {
        if is_ephemeral { 0 } else { depth.saturating_sub(self.mem_queue_size as u64) }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_msg_size: 1024 * 1024,
            max_body_size: 5 * 1024 * 1024,
            max_rdy_count: 2500,
            msg_timeout: Duration::from_secs(60),
            max_msg_timeout: Duration::from_secs(15 * 60),
            max_req_timeout: Duration::from_secs(3600),
            max_defer_timeout: Duration::from_secs(3600),
            max_schedule: Duration::from_secs(366 * 86_400),
            client_timeout: Duration::from_secs(60),
            max_heartbeat_interval: Duration::from_secs(60),
            max_output_buffer_size: 64 * 1024,
            max_output_buffer_timeout: Duration::from_secs(30),
            min_output_buffer_timeout: Duration::from_millis(25),
            output_buffer_timeout: Duration::from_millis(250),
            snappy: true,
            deflate: true,
            max_deflate_level: 6,
            max_channel_consumers: 0,
            max_connections: 10_000,
            max_links: LINKS_MAX,
            max_http_connections: 1024,
            max_http_bodies: BODIES_MAX,
            max_staged: STAGED_MAX,
            max_unconfirmed: UNCONFIRMED_MAX,
            max_replica_lag: REPLICA_LAG_MAX,
            max_routed: ROUTED_MAX,
            max_http_answers: ANSWERS_MAX,
            max_waiting_output: 256 * 1024 * 1024,
            max_unfinished_input: 256 * 1024 * 1024,
            opening_timeout: Duration::from_secs(5),
            command_timeout: Duration::from_secs(60),
            max_topics: 100_000,
            max_channels: 10_000,
            max_metrics_series: 50_000,
            mem_queue_size: 10_000,
            mem_queue_bytes: 256 * 1024 * 1024,
            max_deferred_publishes: DEFERRED_PUBLISHES_MAX,
            max_deferred: DEFERRED_MAX,
            max_dedupe_keys: DEDUPE_KEYS_MAX,
        }
    }
}

/// What becomes of publishes that too few nodes can keep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WhenAlone {
    /// They wait, unless this node knows that no other one that could keep them is running.
    Wait,
    /// They are taken.
    Accept,
    /// They are refused.
    Refuse,
}

/// How many nodes keep each message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicationConfig {
    /// Nodes that keep each message, this one included; 1 turns copying off.
    pub copies: usize,
    /// Of these, nodes that have synced a message before its publisher hears `OK`, this one included.
    pub synced: usize,
    /// What becomes of publishes while that many nodes cannot be had.
    pub when_alone: WhenAlone,
    /// Topics that are not copied: names in which `*` stands for any run of characters.
    pub uncopied: Vec<String>,
    /// Whether this node keeps copies for others.
    pub hold: bool,
}

impl Default for ReplicationConfig {
    fn default() -> Self {
        Self { copies: 2, synced: 2, when_alone: WhenAlone::Wait, uncopied: Vec::new(), hold: true }
    }
}

impl ReplicationConfig {
    /// Other nodes that should keep each message.
    #[must_use]
    pub const fn others(&self) -> usize {
        self.copies.saturating_sub(1)
    }

    /// Other nodes whose sync a publisher waits for.
    #[must_use]
    pub fn others_synced(&self) -> usize {
        self.synced.min(self.copies).saturating_sub(1)
    }

    /// Whether publishes are refused that too few nodes can keep.
    #[must_use]
    pub fn refuses_alone(&self) -> bool {
        self.when_alone == WhenAlone::Refuse
    }

    /// Whether they wait instead.
    #[must_use]
    pub fn waits_alone(&self) -> bool {
        self.when_alone == WhenAlone::Wait
    }

    /// Whether other nodes should keep the messages of `topic`.
    #[must_use]
    pub fn covers(&self, topic: &TopicName) -> bool {
        self.copies > 1
            && can_be_copied(topic)
            && !self.uncopied.iter().any(|pattern| matches(pattern, topic.as_str()))
    }
}

/// Ephemeral and private topics end with their node's process, so no policy gives them copies.
pub(crate) fn can_be_copied(topic: &TopicName) -> bool {
    !topic.is_ephemeral() && !amqp::is_exclusive(topic.as_str())
}

/// Which quantiles to show of the time from publish to FIN.
#[derive(Debug, Clone, PartialEq)]
pub struct LatencyConfig {
    /// Quantiles from 0 to 1. If there are none, no latencies are kept, at no cost.
    pub percentiles: Vec<f64>,
    /// The time that the quantiles cover.
    pub window: Duration,
}

impl Default for LatencyConfig {
    fn default() -> Self {
        Self { percentiles: Vec::new(), window: Duration::from_secs(600) }
    }
}

//! The settings of a node. Values here are already checked; `bruit_settings` reads flags, environment and file.

mod access;
mod options;
mod push_declaration;
mod seed_source;
mod version;

use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use bruit_access::auth::AuthConfig;
use bruit_broker::{LatencyConfig, Limits, ReplicationConfig};
use bruit_env::Reload;
use bruit_fetch::Url;
use bruit_gossip::{Profile, Secret};
use bruit_journal::JournalConfig;
use bruit_layers::TlsConfig;
use bruit_policy::Policy;
use bruit_wire::{ChannelName, Endpoint};

pub use self::{
    options::Options,
    push_declaration::PushDeclaration,
    seed_source::SeedSource,
    version::{BRUIT_VERSION, NSQ_VERSION},
};

/// The purpose of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Receive, keep and deliver messages.
    Node,
    /// Answer lookups as nsqlookupd does: accept no clients, hold no topics, store nothing.
    Lookup,
}

/// The settings of a node. The rest are in [`Options`].
#[derive(Debug, Clone)]
pub struct Config {
    /// The purpose of the node.
    pub role: Role,
    /// Where clients connect; port 0 picks a free one.
    pub tcp_address: SocketAddr,
    /// Where HTTP is served; `None` turns it off.
    pub http_address: Option<SocketAddr>,
    /// Unix sockets that replace those two addresses.
    pub sockets: Sockets,
    /// Where HTTPS is served, if there is a certificate; `None` turns it off.
    pub https_address: Option<SocketAddr>,
    /// How connections are encrypted.
    pub tls: TlsConfig,
    /// Threads that encrypt and compress for clients. With 1, the data plane does.
    pub client_threads: usize,
    /// The memory that the node's buffers are fitted to, bytes; 0 if none is given.
    pub max_memory: usize,
    /// Directory of the journal, the checkpoints, the lock and the node's identity.
    pub data_path: PathBuf,
    /// Names or addresses that `/info` and discovery hand out. `/lookup` answers with the one that suits the
    /// client, `/info` with the first. If empty: the address that peers use if others can reach it, else the
    /// host's name.
    pub broadcast_addresses: Vec<String>,
    /// The TCP port to hand out, if it differs from the bound one.
    pub broadcast_tcp_port: Option<u16>,
    /// The HTTP port to hand out, if it differs from the bound one.
    pub broadcast_http_port: Option<u16>,
    /// The host's name, as shown by `/info`.
    pub hostname: String,
    /// Names of proxies through which browsers open the web UI.
    pub ui_hosts: Vec<String>,
    /// Where to tell who changed what, as nsqadmin does.
    pub notification_endpoint: Option<Url>,
    /// Region of this node, echoed to clients.
    pub topology_region: String,
    /// Zone of this node, echoed to clients.
    pub topology_zone: String,
    /// Whether consumers of this node receive messages that other nodes hold.
    pub relay: Relay,
    /// What clients may do.
    pub limits: Limits,
    /// Settings of the journal.
    pub journal: JournalConfig,
    /// How many nodes keep each message.
    pub copies: ReplicationConfig,
    /// What this node does with queues whose names match a pattern, unless the mesh says otherwise.
    pub policies: Vec<Policy>,
    /// The channels whose messages this node posts to an application.
    pub push: Vec<PushTarget>,
    /// Most open requests of all those together.
    pub max_push_requests: usize,
    /// How long all pushes of a channel may fail before they use attempts, one message at a time.
    pub push_grace_period: Duration,
    /// Which latencies are kept.
    pub latency: LatencyConfig,
    /// When something is wrong with a queue.
    pub alarms: Alarms,
    /// Whether events are published to `bruit.events`.
    pub events: bool,
    /// What is sent to statsd.
    pub statsd: StatsdConfig,
    /// Who may do what.
    pub auth: AuthConfig,
    /// How other nodes are found.
    pub mesh: MeshConfig,
    /// How the node works with classic nsqd and nsqlookupd.
    pub classic: ClassicConfig,
    /// The log level, and how to change it while the node runs.
    pub log: LogControl,
    /// All settings with their origins, as a JSON object by name, for those who look at the node.
    pub settings: String,
    /// Tells the node to reload its certificates.
    pub reload: Reload,
    /// Tells the node to hand over everything that it holds, leave the mesh, and stop.
    pub retire: Reload,
    /// Whether a drained node is still drained after a restart.
    pub remember_drain: bool,
    /// Whether a request to stop retires the node first.
    pub drain_on_stop: bool,
    /// How long a node that stops or retires waits for the answers to its pushes.
    pub stop_timeout: Duration,
    /// The service manager that watches the node, if there is one.
    pub supervisor: Option<Supervisor>,
}

/// Where the messages of a channel are posted.
#[derive(Debug, Clone)]
pub struct PushTarget {
    /// A topic, or a pattern with `*`.
    pub topic: String,
    pub channel: ChannelName,
    pub url: Url,
    /// Most requests at a time, for each topic.
    pub concurrency: usize,
    /// Nothing is posted while a GET of this gets no 2xx.
    pub health: Option<Url>,
    /// The type of messages that name none.
    pub content_type: Option<String>,
    pub declaration: PushDeclaration,
}

impl PushTarget {
    /// Most requests at a time that it asks for. A pattern may match any number of topics.
    pub fn requests_max(&self) -> usize {
        if self.topic.contains('*') { usize::MAX } else { self.concurrency }
    }
}

/// Unix sockets to listen on instead of ports.
#[derive(Debug, Clone, Default)]
pub struct Sockets {
    /// For clients of NSQ's protocol.
    pub tcp: Option<PathBuf>,
    /// For HTTP.
    pub http: Option<PathBuf>,
}

impl Sockets {
    /// The port that a node announces if its clients use a socket: nsqd's -1. Port 0 would tell other nodes that it
    /// only answers lookups, and they would give it no copies.
    pub const NO_PORT: u16 = u16::MAX;
}

/// A service manager that expects regular signs of life.
#[derive(Debug, Clone, Copy)]
pub struct Supervisor {
    /// Time between two reports.
    pub interval: Duration,
    /// Sends a sign of life with a status line.
    pub report: fn(&str),
    /// Asks for more time to stop.
    pub extend_stop: fn(),
}

/// When something is wrong with a queue. `bruit doctor`, `bruit channels`, the web UI and `/metrics` all say so then.
#[derive(Debug, Clone, Copy)]
pub struct Alarms {
    /// Nobody has consumed its messages for this long.
    pub unread: Duration,
    /// More waits than its consumers finish in this time, and it grows.
    pub behind: Duration,
    /// Its consumers fail this percentage of their messages.
    pub failing: u8,
    /// How long a node has to run, and a channel to have consumers, before there is anything to tell.
    pub settled: Duration,
}

impl Default for Alarms {
    fn default() -> Self {
        Self {
            unread: Duration::from_secs(300),
            behind: Duration::from_secs(30),
            failing: 10,
            settled: Duration::from_secs(60),
        }
    }
}

/// How the log is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// Lines for people.
    Text,
    /// A JSON object in each line.
    Json,
}

/// The log, and how its level is changed (`PUT /config/log_level`).
#[derive(Clone, derive_more::Debug)]
#[debug("LogControl {{ level: {level:?}, .. }}")]
pub struct LogControl {
    /// The level at start, in NSQ's words: `debug`, `info`, `warn`, `error` or `fatal`.
    pub level: String,
    /// How the log is written.
    pub format: LogFormat,
    /// What each line of a text begins with, in NSQ's format; `None` for bruit's own format.
    pub prefix: Option<String>,
    /// Applies another level. Returns false if there is no such level.
    pub set: Arc<dyn Fn(&str) -> bool + Send + Sync>,
    /// Returns the latest lines.
    pub latest: Arc<dyn Fn() -> Vec<String> + Send + Sync>,
}

impl Default for LogControl {
    fn default() -> Self {
        let known = |level: &str| ["debug", "info", "warn", "error", "fatal"].contains(&level);
        Self {
            level: "info".to_owned(),
            format: LogFormat::Text,
            prefix: None,
            set: Arc::new(known),
            latest: Arc::new(Vec::new),
        }
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            role: Role::Node,
            client_threads: 1,
            max_memory: 0,
            tcp_address: SocketAddr::from(([0, 0, 0, 0], 4150)),
            http_address: Some(SocketAddr::from(([0, 0, 0, 0], 4151))),
            https_address: Some(SocketAddr::from(([0, 0, 0, 0], 4152))),
            sockets: Sockets::default(),
            tls: TlsConfig::default(),
            data_path: PathBuf::from("bruit-data"),
            broadcast_addresses: Vec::new(),
            broadcast_tcp_port: None,
            broadcast_http_port: None,
            hostname: "localhost".to_owned(),
            ui_hosts: Vec::new(),
            notification_endpoint: None,
            topology_region: String::new(),
            topology_zone: String::new(),
            relay: Relay::Auto,
            limits: Limits::default(),
            journal: JournalConfig::default(),
            copies: ReplicationConfig::default(),
            policies: Vec::new(),
            push: Vec::new(),
            push_grace_period: Duration::from_secs(600),
            max_push_requests: 4_096,
            latency: LatencyConfig::default(),
            alarms: Alarms::default(),
            events: true,
            statsd: StatsdConfig::default(),
            auth: AuthConfig::default(),
            mesh: MeshConfig::default(),
            classic: ClassicConfig::default(),
            log: LogControl::default(),
            settings: "{}".to_owned(),
            reload: Reload::default(),
            retire: Reload::default(),
            remember_drain: true,
            drain_on_stop: false,
            stop_timeout: Duration::from_secs(15),
            supervisor: None,
        }
    }
}

/// Whether consumers of a node receive messages that other nodes hold for their channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relay {
    /// They do.
    Auto,
    /// They receive only what the node itself holds, as from nsqd. Other nodes may still relay from this node.
    Off,
}

/// How a node finds other nodes and talks to them.
#[derive(Clone, derive_more::Debug)]
#[debug(
    "MeshConfig {{ gossip_address: {gossip_address:?}, mesh_address: {mesh_address:?}, cluster_name: {cluster_name:?}, \
     secret: {}, join: {join:?}, .. }}",
    secret.is_some()
)]
pub struct MeshConfig {
    /// Where gossip datagrams are received; port 0 picks a free one. `None` turns the mesh off.
    pub gossip_address: Option<SocketAddr>,
    /// The address that other nodes are told if `gossip_address` is a wildcard. The node chooses it at its start.
    pub announced_ip: Option<IpAddr>,
    /// Whether to pick free ports if those for gossip and QUIC are taken.
    pub any_port: bool,
    /// Where QUIC connections are accepted; port 0 picks a free one.
    pub mesh_address: SocketAddr,
    /// Whether copies and links use TCP where they can, and not QUIC.
    pub tcp: bool,
    /// Most TCP connections with other nodes. Further peers use QUIC.
    pub max_trunks: usize,
    /// Only nodes with the same cluster name talk to each other.
    pub cluster_name: String,
    /// The secret shared by all nodes of the cluster. Without one, peers are on loopback only.
    pub secret: Option<Secret>,
    /// Nodes to join: every address of every name, retried indefinitely.
    pub join: Vec<Endpoint>,
    /// Lists of more nodes to join, which are read again and again.
    pub seed_sources: Vec<SeedSource>,
    /// How fast a network the time-outs assume.
    pub profile: Profile,
    /// Certificates to use for QUIC instead of those derived from the secret.
    pub pki: Option<Pki>,
    /// An additional address that serves only nsqlookupd's HTTP API, for clients that have its port hard-coded.
    pub lookupd_http_address: Option<SocketAddr>,
    /// The version that other nodes are told.
    pub version: String,
}

impl Default for MeshConfig {
    fn default() -> Self {
        Self {
            gossip_address: Some(SocketAddr::from(([127, 0, 0, 1], 4160))),
            announced_ip: None,
            any_port: false,
            mesh_address: SocketAddr::from(([127, 0, 0, 1], 4161)),
            tcp: true,
            max_trunks: 4_096,
            cluster_name: "bruit".to_owned(),
            secret: None,
            join: Vec::new(),
            seed_sources: Vec::new(),
            profile: Profile::Lan,
            pki: None,
            lookupd_http_address: None,
            version: env!("CARGO_PKG_VERSION").to_owned(),
        }
    }
}

impl MeshConfig {
    /// Whether the node is told to join others.
    #[must_use]
    pub fn has_seeds(&self) -> bool {
        !(self.join.is_empty() && self.seed_sources.is_empty())
    }
}

/// How a node works with classic nsqd and nsqlookupd.
#[derive(Debug, Clone)]
pub struct ClassicConfig {
    /// The nsqlookupds to register with, as nsqd does; at most 64.
    pub lookupds: Vec<Endpoint>,
    /// Where classic nsqds register, as with nsqlookupd; port 0 picks a free one, `None` turns it off.
    pub listen: Option<SocketAddr>,
    /// A registered nsqd that is silent for this long is considered gone.
    pub inactive_producer_timeout: Duration,
}

impl Default for ClassicConfig {
    fn default() -> Self {
        Self { lookupds: Vec::new(), listen: None, inactive_producer_timeout: Duration::from_secs(300) }
    }
}

/// An operator's own certificates, as PEM files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pki {
    /// Certificates of the authorities that may issue peers' certificates.
    pub ca: PathBuf,
    /// The node's certificate, with its chain.
    pub cert: PathBuf,
    /// The certificate's key.
    pub key: PathBuf,
}

impl Config {
    /// The name or address that `/info` hands out.
    #[must_use]
    pub fn broadcast_address(&self) -> &str {
        self.broadcast_addresses.first().unwrap_or(&self.hostname)
    }
}

/// The ports that a node is bound to.
#[derive(Debug, Clone, Copy)]
pub struct Ports {
    pub tcp: u16,
    pub http: u16,
}

/// Where figures are sent by UDP, and how (protocol.md, "statsd").
#[derive(Debug, Clone)]
pub struct StatsdConfig {
    /// Address of statsd; `None` sends nothing.
    pub address: Option<Endpoint>,
    /// Prefix of all names; `%s` stands for the node.
    pub prefix: String,
    /// Time between two passes.
    pub interval: Duration,
    /// Whether to send the names of Go's memory figures too.
    pub memory: bool,
    /// Largest datagram, bytes.
    pub packet_size: usize,
    /// Whether to leave out `#ephemeral` topics and channels.
    pub exclude_ephemeral: bool,
}

impl Default for StatsdConfig {
    fn default() -> Self {
        Self {
            address: None,
            prefix: "nsq.%s".to_owned(),
            interval: Duration::from_secs(60),
            memory: true,
            packet_size: 508,
            exclude_ephemeral: false,
        }
    }
}

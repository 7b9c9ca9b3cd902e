//! What the broker knows of a connection: its identity, its messages in flight, and how to wake its task.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering},
    },
    time::SystemTime,
};

use bruit_wire::{TlsSession, TopicName, compress::Compression};
use parking_lot::Mutex;

use super::{
    proximity::{Location, Proximity},
    wait_queue::{Consumer, WaitState, Waiter},
};
use crate::{changes::Reporter, signal::Signal};

/// Added to the rank of a relay. Lower ranks are served first, and direct clients rank 0 to 2 by [`Proximity`].
const RELAY_RANK: u8 = 3;
/// Topics for which a client's publishes stay counted even if they are deleted.
const COUNTED_TOPICS: usize = 256;

/// A connection, shared between its task, its channel and the statistics.
#[derive(Debug)]
pub struct Client {
    /// Starts at 1, and is never reused while the node runs.
    pub id: u64,
    /// Wakes the connection's task.
    pub signal: Arc<Signal>,
    /// Messages delivered to the client but not yet answered.
    in_flight: AtomicU64,
    /// The client's RDY.
    ready: AtomicU64,
    /// The client's message timeout, ms.
    pub msg_timeout: AtomicU32,
    /// Whether workers answer for its messages with receipts, which any node takes.
    pub gives_receipts: AtomicBool,
    /// The most ms that are left of a delivery when it is detached from the client.
    pub detached_max: AtomicU32,
    waiter: Waiter,
    /// The state that `/stats` shows: 0 init, 3 subscribed, 4 closing.
    pub state: AtomicU8,
    /// Messages sent to the client.
    pub message_count: AtomicU64,
    /// Messages that the client has finished.
    pub finish_count: AtomicU64,
    /// Messages that the client has requeued.
    pub requeue_count: AtomicU64,
    closing: AtomicBool,
    remote_ip: IpAddr,
    info: Mutex<ClientInfo>,
}

/// What a client says about itself, and what it has published.
#[derive(Debug)]
struct ClientInfo {
    remote_address: String,
    client_id: String,
    hostname: String,
    user_agent: String,
    sample_rate: u8,
    topology_region: String,
    topology_zone: String,
    connected: SystemTime,
    published: BTreeMap<TopicName, u64>,
    /// How many of those topics existed at the last look.
    existing_topics: usize,
    compression: Option<Compression>,
    session: Option<TlsSession>,
    identity: Option<Identity>,
}

/// Who a client authenticated as, for display.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The name of the user or service.
    pub name: String,
    /// A page with more about them; may be empty.
    pub url: String,
}

/// A connection as `/stats` shows it (protocol.md, "Stats").
#[derive(Debug, Clone)]
pub struct ClientStats {
    /// Never reused while the node runs.
    pub id: u64,
    /// The id that the client gave, or its address if it never identified itself.
    pub client_id: String,
    /// The client's host name, or its address if it never identified itself.
    pub hostname: String,
    /// The client's user agent.
    pub user_agent: String,
    /// Address and port.
    pub remote_address: String,
    /// 0 init, 3 subscribed, 4 closing.
    pub state: u8,
    /// RDY.
    pub ready_count: u64,
    /// Messages delivered but not yet answered.
    pub in_flight_count: u64,
    /// Messages delivered in total.
    pub message_count: u64,
    /// Messages finished in total.
    pub finish_count: u64,
    /// Messages requeued in total.
    pub requeue_count: u64,
    /// When the client connected.
    pub connected: SystemTime,
    /// Percentage of messages that the client wants; 0 means all.
    pub sample_rate: u8,
    /// The region that the client gave.
    pub topology_region: String,
    /// The zone that the client gave.
    pub topology_zone: String,
    /// How the connection is compressed, if it is.
    pub compression: Option<Compression>,
    /// TLS version and cipher suite, if the connection is encrypted.
    pub tls: Option<(&'static str, String)>,
    /// Messages published, by topic.
    pub pub_counts: Vec<(TopicName, u64)>,
    /// Who the client authenticated as.
    pub identity: Option<Identity>,
    /// Whether this is another node, which consumes for its own clients.
    pub is_relay: bool,
}

impl Client {
    /// Create the record of a new connection.
    pub fn new(id: u64, remote_address: String, remote_ip: String, connected: SystemTime) -> Self {
        let ip = remote_address.parse().map_or(Ipv4Addr::UNSPECIFIED.into(), |from: SocketAddr| from.ip());
        let info = ClientInfo {
            remote_address,
            client_id: remote_ip.clone(),
            hostname: remote_ip,
            user_agent: String::new(),
            sample_rate: 0,
            topology_region: String::new(),
            topology_zone: String::new(),
            connected,
            published: BTreeMap::new(),
            existing_topics: 0,
            compression: None,
            session: None,
            identity: None,
        };
        Self {
            id,
            signal: Arc::default(),
            in_flight: AtomicU64::new(0),
            ready: AtomicU64::new(0),
            msg_timeout: AtomicU32::new(0),
            gives_receipts: AtomicBool::new(false),
            detached_max: AtomicU32::new(u32::MAX),
            waiter: Waiter::default(),
            state: AtomicU8::new(0),
            message_count: AtomicU64::new(0),
            finish_count: AtomicU64::new(0),
            requeue_count: AtomicU64::new(0),
            closing: AtomicBool::new(false),
            remote_ip: ip,
            info: Mutex::new(info),
        }
    }

    /// Store what the client sent with IDENTIFY.
    pub fn set_metadata(&self, identify: &bruit_wire::nsq::Identify) {
        let mut info = self.info.lock();
        info.client_id = identify.client_id.clone().unwrap_or_default();
        info.hostname = identify.hostname.clone().unwrap_or_default();
        info.user_agent.clone_from(&identify.user_agent);
        info.sample_rate = identify.sample_rate;
        info.topology_region.clone_from(&identify.topology_region);
        info.topology_zone.clone_from(&identify.topology_zone);
    }

    /// Record how the connection is compressed from now on.
    pub fn set_compression(&self, compression: Option<Compression>) {
        self.info.lock().compression = compression;
    }

    /// Record how the connection is encrypted from now on, if it is.
    pub fn set_tls_session(&self, session: Option<TlsSession>) {
        self.info.lock().session = session;
    }

    /// The connection's TLS session; `None` without TLS.
    pub fn session(&self) -> Option<TlsSession> {
        self.info.lock().session.clone()
    }

    /// Record who the client authenticated as.
    pub fn set_identity(&self, identity: Identity) {
        self.info.lock().identity = Some(identity);
    }

    /// The client's IP address.
    pub const fn remote_ip(&self) -> IpAddr {
        self.remote_ip
    }

    /// Rank the client by its distance from a node at `here`. Clients connected directly are preferred to relays.
    pub fn locate(&self, here: &Location, region: &str, zone: &str, relay: bool) {
        let rank = here.proximity(region, zone) as u8 + if relay { RELAY_RANK } else { 0 };
        self.waiter.set_rank(rank);
    }

    /// Describe a subscribed client that is a `part` of bruit, such as `relay`, and consumes for others.
    pub fn stands_for(&self, part: &str, host: &str, region: &str, zone: &str) {
        self.state.store(3, Ordering::Relaxed);
        let mut info = self.info.lock();
        host.clone_into(&mut info.client_id);
        host.clone_into(&mut info.hostname);
        info.user_agent = format!("bruit-{part}/{}", env!("CARGO_PKG_VERSION"));
        region.clone_into(&mut info.topology_region);
        zone.clone_into(&mut info.topology_zone);
    }

    /// Whether the client is another node, which consumes for its own clients.
    pub fn is_relay(&self) -> bool {
        self.waiter.rank() >= RELAY_RANK
    }

    /// Whether the client is another node with a long round trip.
    pub fn is_far(&self) -> bool {
        self.waiter.is_far()
    }

    /// How near the client is to this node.
    pub fn proximity(&self) -> Proximity {
        match self.waiter.given_rank() % RELAY_RANK {
            0 => Proximity::Zone,
            1 => Proximity::Region,
            _ => Proximity::Any,
        }
    }

    /// The client's state in its channel.
    pub fn wait_state(&self) -> WaitState {
        self.waiter.wait_state()
    }

    /// For a relay: say whether its node believes that messages wait.
    pub fn set_informed(&self, is_informed: bool) {
        self.waiter.set_informed(is_informed);
    }

    /// For a relay: say how long its node may take to answer that, in ms.
    pub fn set_patience(&self, patience: u32) {
        self.waiter.set_patience(patience);
    }

    /// The client's RDY.
    pub fn ready(&self) -> u64 {
        self.ready.load(Ordering::Relaxed)
    }

    pub fn set_ready(&self, count: u64) {
        if self.ready.swap(count, Ordering::Relaxed) != count {
            self.reporter().report();
        }
    }

    /// Messages delivered to the client but not yet answered.
    pub fn in_flight(&self) -> u64 {
        self.in_flight.load(Ordering::Relaxed)
    }

    pub fn add_in_flight(&self, count: u64) {
        if count > 0 {
            self.in_flight.fetch_add(count, Ordering::Relaxed);
            self.reporter().report();
        }
    }

    pub fn remove_in_flight(&self, count: u64) {
        if count > 0 {
            self.in_flight.fetch_sub(count, Ordering::Relaxed);
            self.reporter().report();
        }
    }

    /// What reports changes of those two figures, and of its [state](Self::wait_state).
    pub const fn reporter(&self) -> &Reporter {
        &self.waiter.reporter
    }

    /// How many more messages the client is ready for.
    pub fn free(&self) -> u64 {
        self.ready().saturating_sub(self.in_flight())
    }

    /// Count messages published to `topic`.
    pub fn count_published(&self, topic: &TopicName, count: u64) {
        *self.info.lock().published.entry(topic.clone()).or_default() += count;
    }

    /// Forget the counts of topics that are gone, once there are many. A service that answers each request in a topic of its own
    /// would collect them without end.
    pub fn forget_deleted_topics(&self, exists: impl Fn(&TopicName) -> bool) {
        let mut info = self.info.lock();
        if info.published.len() >= COUNTED_TOPICS.max(2 * info.existing_topics) {
            info.published.retain(|topic, _| exists(topic));
            info.existing_topics = info.published.len();
        }
    }

    /// Ask the connection to close.
    pub fn close(&self) {
        self.closing.store(true, Ordering::Release);
        self.signal.wake();
    }

    /// Whether the client has this address and port.
    pub fn has_address(&self, address: &str) -> bool {
        self.info.lock().remote_address == address
    }

    /// Whether the connection was asked to close.
    pub fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Acquire)
    }

    /// Take `count` unanswered messages off the client's in-flight count, as after a timeout, and wake it: it may have
    /// room again.
    pub fn lost(&self, count: u64) {
        if self.gives_receipts.load(Ordering::Relaxed) {
            // Only requests make room for workers. Otherwise a link would fetch the message again for nobody, and a late ack
            // would find it taken.
            let lowered = |ready: u64| Some(ready.saturating_sub(count));
            let _ = self.ready.try_update(Ordering::Relaxed, Ordering::Relaxed, lowered);
        }
        self.remove_in_flight(count);
        self.signal.wake();
    }

    /// A snapshot for `/stats`.
    pub fn stats(&self) -> ClientStats {
        let info = self.info.lock();
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        ClientStats {
            id: self.id,
            client_id: info.client_id.clone(),
            hostname: info.hostname.clone(),
            user_agent: info.user_agent.clone(),
            remote_address: info.remote_address.clone(),
            state: self.state.load(Ordering::Relaxed),
            ready_count: load(&self.ready),
            in_flight_count: load(&self.in_flight),
            message_count: load(&self.message_count),
            finish_count: load(&self.finish_count),
            requeue_count: load(&self.requeue_count),
            connected: info.connected,
            sample_rate: info.sample_rate,
            topology_region: info.topology_region.clone(),
            topology_zone: info.topology_zone.clone(),
            compression: info.compression,
            tls: info.session.as_ref().map(|session| (session.version, session.cipher_suite.clone())),
            pub_counts: info.published.iter().map(|(topic, count)| (topic.clone(), *count)).collect(),
            identity: info.identity.clone(),
            is_relay: self.is_relay(),
        }
    }
}

impl Consumer for Client {
    fn waiter(&self) -> &Waiter {
        &self.waiter
    }

    fn is_ready(&self) -> bool {
        self.ready() > 0
    }

    fn wake(&self) {
        self.signal.wake();
    }
}

//! quinn's settings, with randomness and time from the environment.

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use bruit_env::{Env, WallClock};
use parking_lot::Mutex;
use quinn::{
    AckFrequencyConfig, ClientConfig, ConnectionId, ConnectionIdGenerator, EndpointConfig, ServerConfig,
    TransportConfig, VarInt,
};
use rand::{RngExt, rngs::StdRng};

/// Close a connection after this long without use. Opening it again costs a handshake.
const IDLE: Duration = Duration::from_secs(10 * 60);
/// Maximum number of streams that a peer may have open. More wait at the peer, so all its links together must leave room for requests.
pub(super) const STREAMS_MAX: u32 = 40_000;
/// How many it may have at first. quinn sets 84 bytes aside for each, so the limit rises only with use.
pub(super) const STREAMS_AT_FIRST: u32 = 32;
/// Acknowledge after this many packets, or when no more come.
const ACK_EVERY: u32 = 8;

/// With the `reset_key` of its last start, a node can tell peers that their connections to that process have ended.
pub(super) fn endpoint(env: &Env, reset_key: &[u8; 32], ids: Arc<Mutex<StdRng>>) -> EndpointConfig {
    let mut config = EndpointConfig::new(Arc::new(ring::hmac::Key::new(ring::hmac::HMAC_SHA256, reset_key)));
    config
        .rng_seed(Some(env.random()))
        .cid_generator(move || Box::new(SeededIds(Arc::clone(&ids))))
        // All peers ask at once. A reset is smaller than the packet that causes it, so it amplifies nothing.
        .min_reset_interval(Duration::ZERO);
    config
}

fn transport() -> Arc<TransportConfig> {
    let mut acks = AckFrequencyConfig::default();
    acks.ack_eliciting_threshold(VarInt::from_u32(ACK_EVERY));
    let mut transport = TransportConfig::default();
    transport
        .ack_frequency_config(Some(acks))
        .max_idle_timeout(quinn::IdleTimeout::try_from(IDLE).ok())
        .max_concurrent_bidi_streams(VarInt::from_u32(STREAMS_AT_FIRST))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .datagram_receive_buffer_size(None);
    Arc::new(transport)
}

pub(super) fn prepare_server(mut server: ServerConfig, env: &Env, key: &[u8; 32]) -> ServerConfig {
    let salt = ring::hkdf::Salt::new(ring::hkdf::HKDF_SHA256, &[]);
    server
        .transport_config(transport())
        .token_key(Arc::new(salt.extract(key)))
        .time_source(Arc::new(WallTime(Arc::clone(&env.wall))))
        .migration(false)
        .max_incoming(1_024);
    server
}

pub(super) fn prepare_client(mut client: ClientConfig, ids: &Arc<Mutex<StdRng>>) -> ClientConfig {
    let ids = Arc::clone(ids);
    client.transport_config(transport()).initial_dst_cid_provider(Arc::new(move || random_id(&ids)));
    client
}

fn random_id(ids: &Mutex<StdRng>) -> ConnectionId {
    ConnectionId::new(&ids.lock().random::<[u8; 8]>())
}

/// Connection ids from the node's seeded generator.
struct SeededIds(Arc<Mutex<StdRng>>);

impl ConnectionIdGenerator for SeededIds {
    fn generate_cid(&mut self) -> ConnectionId {
        random_id(&self.0)
    }

    fn cid_len(&self) -> usize {
        8
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

struct WallTime(Arc<dyn WallClock>);

impl quinn::TimeSource for WallTime {
    fn now(&self) -> SystemTime {
        self.0.now()
    }
}

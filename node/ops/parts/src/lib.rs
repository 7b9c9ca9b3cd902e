//! The handle by which operations and protocols reach the parts of a running node, and the [`stats`] of those.

pub mod stats;

use std::{sync::Arc, time::SystemTime};

use bruit_access::{auth::Auth, gate::Gate};
use bruit_broker::Broker;
use bruit_cluster::MeshHandle;
use bruit_config::Config;
use bruit_env::Env;
use bruit_homes::Homes;
use bruit_pull::Pulls;
use bruit_relay::Relays;
use bruit_replication::Replication;
use bruit_watch::watch::Watch;
use tokio::time::Instant;

/// The parts of a node. Cheap to clone.
#[derive(Clone)]
pub struct NodeParts {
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
    pub gate: Arc<Gate>,
    /// When the node started, by the wall clock; for display.
    pub started: SystemTime,
    /// When the node started, by the monotonic clock.
    pub started_at: Instant,
}

//! What all operations share.

use std::sync::Arc;

use bruit_access::places::Places;
use bruit_env::LogThrottle;
use bruit_gossip::Verb;
use bruit_journal::admission::Refused;
use bruit_parts::NodeParts;
use tokio::sync::RwLock;

use crate::{answers::Answers, audit::AuditLog, recent_changes::RecentChanges, router::PublishRouter};

/// The queues of the mesh, as one node offers them. Run a change to its end, also if its client hangs up.
pub struct Queues {
    pub(crate) node: NodeParts,
    pub router: Arc<PublishRouter>,
    pub audit: AuditLog,
    pub answers: Arc<Answers>,
    /// For the pulls that wait. The other connections are for acks and probes.
    pub(crate) pull_places: Arc<Places>,
    /// Whether dead letters may be moved. Each batch holds it for reading.
    pub(crate) may_move: RwLock<bool>,
    pub(crate) refused_pulls: LogThrottle,
    pub(crate) refusals: LogThrottle,
    pub(crate) recent_changes: RecentChanges,
}

impl Queues {
    pub fn new(node: NodeParts) -> Self {
        let recent_changes = RecentChanges::default();
        let noted = recent_changes.clone();
        node.mesh.names().observe_removals(move |name, verb| {
            noted.note(name, if verb == Verb::Delete { "deleted" } else { "emptied" })
        });
        let waiting_max = (node.config.limits.max_http_connections as usize * 3 / 4).max(1);
        Self {
            router: PublishRouter::new(&node.env, &node.broker, &node.mesh, &node.homes, &node.config.limits),
            audit: AuditLog::new(&node.env, &node.config, &node.watch),
            pull_places: Places::new(waiting_max),
            answers: Answers::new(&node.broker, node.config.limits.max_waiting_output),
            may_move: RwLock::new(true),
            refused_pulls: LogThrottle::default(),
            refusals: LogThrottle::default(),
            recent_changes,
            node,
        }
    }

    pub const fn node(&self) -> &NodeParts {
        &self.node
    }

    /// Wait until all changes so far are durable.
    ///
    /// # Errors
    /// They cannot be written.
    pub async fn commit(&self) -> Result<(), Refused> {
        self.node.broker.settled(self.node.broker.barrier()).await
    }
}

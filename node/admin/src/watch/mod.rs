//! The figures that operators see, and what is wrong with them.
//!
//! `measure` samples every queue into `rates` and `charts`. `queues` turns queues into [`rows`], which `rules` diagnose.
//! `collect` builds a node's [`report`], [`snapshot`] merges the reports of all nodes, and `findings` puts the problems into
//! sentences. `neighbours` keeps the backlog of a dead node in view. `membership` and `problems` turn what changes into
//! events.

pub(crate) mod charts;
pub(crate) mod collect;
mod findings;
mod lone_oks;
mod measure;
mod membership;
pub(crate) mod neighbours;
mod problems;
mod queues;
mod rates;
pub mod report;
pub mod rows;
mod rules;
pub mod snapshot;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bruit_broker::Broker;
use bruit_cluster::MeshHandle;
use bruit_config::Config;
use bruit_env::{Env, LogThrottle, exit::Exiting};
use bruit_gossip::NodeId;
use bruit_replication::Replication;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use self::{
    charts::{Charts, STEP_MS},
    collect::Active,
    membership::Membership,
    neighbours::{Neighbour, QueueReport},
    problems::Problems,
    rates::Rates,
    rows::TopicRow,
};
use crate::events::log::EventLog;

/// Measures the queues of this node.
pub struct Watch {
    env: Env,
    config: Arc<Config>,
    broker: Arc<Broker>,
    mesh: MeshHandle,
    started: Instant,
    replication: Arc<Replication>,
    rates: Mutex<Arc<Rates>>,
    charts: Mutex<Charts>,
    active: Mutex<Option<Arc<Active>>>,
    pub(crate) events: Arc<EventLog>,
    /// Channels that were unread or had new dead letters before the restart, by number.
    inherited: Mutex<BTreeSet<u64>>,
    neighbours: Mutex<BTreeMap<NodeId, Neighbour>>,
    skews: LogThrottle,
}

impl Watch {
    /// Start to watch, until the node exits.
    pub fn start(
        env: &Env,
        config: &Arc<Config>,
        broker: &Arc<Broker>,
        mesh: &MeshHandle,
        replication: &Arc<Replication>,
        exit: Exiting,
    ) -> Arc<Self> {
        let watch = Arc::new(Self {
            env: env.clone(),
            config: Arc::clone(config),
            broker: Arc::clone(broker),
            mesh: mesh.clone(),
            started: Instant::now(),
            replication: Arc::clone(replication),
            rates: Mutex::default(),
            charts: Mutex::default(),
            active: Mutex::default(),
            events: EventLog::start(env, config, broker, mesh, exit.clone()),
            inherited: Mutex::default(),
            neighbours: Mutex::default(),
            skews: LogThrottle::default(),
        });
        env.background.spawn(Box::pin(Arc::clone(&watch).run(exit)));
        watch
    }

    async fn run(self: Arc<Self>, exit: Exiting) {
        tokio::select! {
            biased;
            () = exit.told() => {}
            () = self.follow_queues() => {}
            () = self.follow_members() => {}
        }
    }

    async fn follow_queues(&self) {
        let mut problems = Problems::restore(self).await;
        let mut lone_oks = lone_oks::LoneOks::default();
        self.measure().await;
        loop {
            sleep_until(self.next_step()).await;
            self.measure().await;
            problems.update(self);
            lone_oks.update(self);
            self.ask_neighbours().await;
        }
    }

    async fn follow_members(&self) {
        let mut membership = Membership::default();
        loop {
            let (shown, view) = (self.mesh.views_shown(), self.mesh.view());
            self.log_lost_backlogs(&view);
            membership.update(self, &view);
            self.mesh.view_after(shown).await;
        }
    }

    /// When to measure next: on the grid of the wall clock, so that the charts of all nodes have the same steps.
    fn next_step(&self) -> Instant {
        Instant::now() + Duration::from_millis(STEP_MS - self.now_ms() % STEP_MS)
    }

    /// Every queue of this node, or those of one topic.
    pub(crate) async fn queues(&self, only: Option<&String>) -> QueueReport {
        let (mut rows, is_replicated) = (Vec::new(), self.replication.is_fully_replicated());
        for topic in self.served(only.map(std::slice::from_ref)) {
            let row = self.exact_row(&topic, &topic.channels()).await;
            rows.push(TopicRow { copied: row.copied && is_replicated, ..row });
        }
        let topics = TopicRow::merge(rows).into_values().collect();
        QueueReport { topics, remembered: self.last_known(only.map(String::as_str)), now_ms: self.now_ms() }
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.env.wall_ms()
    }
}

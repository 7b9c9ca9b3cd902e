//! The figures that operators see, and what is wrong with them.
//!
//! `measure` samples every queue into `rates` and `charts`. `facts` turns queues into [`rows`], which `rules` diagnose.
//! `collect` builds a node's [`report`], [`snapshot`] merges the reports of all nodes, and `findings` puts the problems into
//! sentences. `neighbours` keeps the backlog of a dead node in view.

pub(crate) mod activity;
pub(crate) mod charts;
pub(crate) mod collect;
mod facts;
mod findings;
mod measure;
pub(crate) mod neighbours;
mod rates;
pub mod report;
pub mod rows;
mod rules;
pub mod snapshot;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bruit_broker::Broker;
use bruit_cluster::MeshHandle;
use bruit_config::Config;
use bruit_env::{Env, Seldom, exit::Exiting};
use bruit_gossip::NodeId;
use bruit_replication::Replication;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use self::{
    activity::Activity,
    charts::{Charts, STEP_MS},
    collect::Active,
    neighbours::{Neighbour, QueueReport},
    rates::Rates,
    rows::TopicRow,
};

/// Measures the queues of this node.
pub struct Watch {
    env: Env,
    config: Arc<Config>,
    broker: Arc<Broker>,
    mesh: MeshHandle,
    started: Instant,
    copies: Arc<Replication>,
    rates: Mutex<Arc<Rates>>,
    charts: Mutex<Charts>,
    active: Mutex<Option<Arc<Active>>>,
    /// Who changed what here.
    pub(crate) activity: Activity,
    neighbours: Mutex<BTreeMap<NodeId, Neighbour>>,
    skews: Seldom,
}

impl std::fmt::Debug for Watch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Watch").finish_non_exhaustive()
    }
}

impl Watch {
    /// Start to watch, until the node exits.
    pub fn start(
        env: &Env,
        config: &Arc<Config>,
        broker: &Arc<Broker>,
        mesh: &MeshHandle,
        copies: &Arc<Replication>,
        exit: Exiting,
    ) -> Arc<Self> {
        let watch = Arc::new(Self {
            env: env.clone(),
            config: Arc::clone(config),
            broker: Arc::clone(broker),
            mesh: mesh.clone(),
            started: Instant::now(),
            copies: Arc::clone(copies),
            rates: Mutex::default(),
            charts: Mutex::default(),
            active: Mutex::default(),
            activity: Activity::default(),
            neighbours: Mutex::default(),
            skews: Seldom::default(),
        });
        env.background.spawn(Box::pin(Arc::clone(&watch).run(exit)));
        watch
    }

    async fn run(self: Arc<Self>, exit: Exiting) {
        self.measure().await;
        let mut next = self.next_step();
        loop {
            let shown = self.mesh.views_shown();
            self.log_lost_backlogs(&self.mesh.view());
            tokio::select! {
                biased;
                () = exit.told() => return,
                () = sleep_until(next) => {
                    next = self.next_step();
                    self.measure().await;
                    tokio::select! {
                        biased;
                        () = exit.told() => return,
                        () = self.ask_neighbours() => {}
                    }
                }
                () = self.mesh.view_after(shown) => {}
            }
        }
    }

    /// When to measure next: on the grid of the wall clock, so that the charts of all nodes have the same steps.
    fn next_step(&self) -> Instant {
        Instant::now() + Duration::from_millis(STEP_MS - self.now_ms() % STEP_MS)
    }

    /// Every queue of this node, or those of one topic.
    pub(crate) async fn queues(&self, only: Option<&String>) -> QueueReport {
        let (mut rows, is_replicated) = (Vec::new(), self.copies.is_fully_replicated());
        for (name, topic) in self.served(only.map(std::slice::from_ref)) {
            let row = self.exact_row(name, &topic, &topic.channels()).await;
            rows.push(TopicRow { copied: row.copied && is_replicated, ..row });
        }
        let topics = TopicRow::merge(rows).into_values().collect();
        QueueReport { topics, remembered: self.last_known(only.map(String::as_str)), now_ms: self.now_ms() }
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.env.wall_ms()
    }
}

//! The figures that operators see, and what is wrong with them.
//!
//! `measure` samples every queue into `rates` and `charts`. `queues` turns queues into [`rows`], which `rules` diagnose.
//! `active` keeps sums and the worst rows. `collect` builds a node's [`report`], and [`snapshot`] merges the reports of all nodes. `conditions` says what has to be true
//! of that, with the help of `lapses` for copies and `members` for absent nodes, and yields [`findings`].
//! [`extras`] has what only the map and the wall need, and [`counting`] keeps the `tally` of today.
//! `neighbours` keeps the backlog of a dead node in view, and `pasts` its charts. `editions` spares it what it knows. `searches` asks replicas for what is `sought` of it,
//! `forgetting` takes it off the lists, `vanished`, `left_behind` and `restores` account for it,
//! and `incidents` remembers what was lost. `membership` and
//! `problems` turn what changes into events. [`callers`] lists the clients that keep no connection, with their `worker_stats`.
//! `seats` has the consumers of AMQP, and [`labels`] the names of its queues.
//! `buffers` keeps the reports of buffering sidecars. `folding` makes one row of all `broadcast` channels.
//! [`team`] says what a team's token may see of all this, and `team_snapshot` applies that.

mod active;
mod admission;
pub mod broadcast;
mod buffer_row;
pub mod buffers;
pub mod callers;
pub mod charts;
mod clones;
pub mod collect;
mod conditions;
pub mod counting;
mod editions;
pub mod extras;
pub mod findings;
mod folding;
mod forgetting;
mod incidents;
pub mod labels;
mod lapses;
mod left_behind;
mod letters;
mod lone_oks;
mod measure;
mod members;
mod membership;
pub mod neighbours;
mod pasts;
mod problems;
pub mod queues;
mod rates;
mod reasons;
pub mod report;
mod restores;
pub mod rows;
mod rules;
mod searches;
mod seats;
mod secrets;
pub mod snapshot;
mod sought;
mod tally;
pub mod team;
mod team_snapshot;
pub mod tiles;
mod totals;
mod unpassed;
mod vanished;
mod worker_stats;

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bruit_broker::Broker;
use bruit_cluster::MeshHandle;
use bruit_config::Config;
use bruit_env::{Env, LogThrottle, exit::Exiting};
use bruit_gossip::NodeId;
use bruit_push::Pushes;
use bruit_relay::Relays;
use bruit_replication::Replication;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until, timeout_at};

use self::{
    active::Active,
    callers::Callers,
    charts::{Charts, STEP_MS},
    counting::{Counting, own_life},
    editions::Edition,
    incidents::Incidents,
    lapses::Onsets,
    membership::Membership,
    neighbours::{Neighbour, QueueReport},
    pasts::Pasts,
    problems::Problems,
    rates::Rates,
    restores::Restores,
    vanished::Vanished,
};
use crate::events::log::EventLog;

/// Measures the queues of this node.
pub struct Watch {
    env: Env,
    config: Arc<Config>,
    broker: Arc<Broker>,
    mesh: MeshHandle,
    started: Instant,
    /// The same by the wall clock. It only tells this process from the node's others.
    started_ms: u64,
    replication: Arc<Replication>,
    pub pushes: Arc<Pushes>,
    relays: OnceLock<Arc<Relays>>,
    rates: Mutex<Arc<Rates>>,
    /// Locked before the rates.
    charts: Mutex<Charts>,
    pasts: Mutex<Pasts>,
    counting: Mutex<Counting>,
    /// Whether no process has used the data directory before.
    is_first_process: OnceLock<bool>,
    active: Mutex<Option<Arc<Active>>>,
    /// The topics that had trouble in the last one.
    troubled: Mutex<BTreeSet<String>>,
    pub events: Arc<EventLog>,
    pub callers: Callers,
    buffers: buffers::Buffers,
    /// Channels that were unread or had new dead letters before the restart, by number.
    inherited: Mutex<BTreeSet<u64>>,
    neighbours: Mutex<BTreeMap<NodeId, Neighbour>>,
    edition: Mutex<Edition>,
    onsets: Mutex<Onsets>,
    vanished: Mutex<Vanished>,
    /// What nodes have left behind as they stopped, if this is the node that looks for it.
    cases: Mutex<left_behind::Cases>,
    restores: Mutex<Restores>,
    incidents: Mutex<Incidents>,
    secrets: OnceLock<secrets::Secrets>,
    admission: OnceLock<admission::Watched>,
    /// See [`Self::set_nsqd_backlog`].
    nsqd_backlog: Mutex<Option<String>>,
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
        pushes: &Arc<Pushes>,
        exit: Exiting,
    ) -> Arc<Self> {
        let watch = Arc::new(Self {
            env: env.clone(),
            config: Arc::clone(config),
            broker: Arc::clone(broker),
            mesh: mesh.clone(),
            started: Instant::now(),
            started_ms: env.wall_ms(),
            replication: Arc::clone(replication),
            pushes: Arc::clone(pushes),
            relays: OnceLock::new(),
            rates: Mutex::default(),
            charts: Mutex::default(),
            pasts: Mutex::default(),
            counting: Mutex::new(Counting::new(own_life(&mesh.view()), env.wall_ms(), broker.topics())),
            is_first_process: OnceLock::new(),
            active: Mutex::default(),
            troubled: Mutex::default(),
            events: EventLog::start(env, config, broker, mesh, exit.clone()),
            callers: Callers::new(broker, config.alarms.failing),
            buffers: buffers::Buffers::default(),
            inherited: Mutex::default(),
            neighbours: Mutex::default(),
            edition: Mutex::default(),
            onsets: Mutex::default(),
            vanished: Mutex::default(),
            cases: Mutex::default(),
            restores: Mutex::default(),
            incidents: Mutex::default(),
            secrets: OnceLock::new(),
            admission: OnceLock::new(),
            nsqd_backlog: Mutex::default(),
            skews: LogThrottle::default(),
        });
        env.background.spawn(Box::pin(Arc::clone(&watch).run(exit)));
        watch
    }

    /// Also measure what these send to other nodes.
    pub fn measure_relays(&self, relays: &Arc<Relays>) {
        self.relays.get_or_init(|| Arc::clone(relays));
    }

    /// Report the messages that an nsqd has left and nobody delivers, in the rest of a sentence about this node.
    pub fn set_nsqd_backlog(&self, says: Option<String>) {
        *self.nsqd_backlog.lock() = says;
    }

    async fn run(self: Arc<Self>, exit: Exiting) {
        tokio::select! {
            biased;
            () = exit.told() => {}
            () = self.follow_queues() => {}
            () = self.follow_members() => {}
            () = self.follow_neighbours() => {}
            () = self.follow_searches() => {}
            () = self.follow_vanished() => {}
            () = self.forget_members() => {}
            () = self.follow_restores() => {}
            () = self.save_buffers() => {}
            () = self.share_buffers() => {}
            () = self.share_counts() => {}
        }
    }

    async fn follow_queues(&self) {
        let mut problems = Problems::restore(self).await;
        let mut lone_oks = lone_oks::LoneOks::default();
        let mut clones = clones::Clones::default();
        let mut record = || {
            clones.update(self);
            self.update_incidents();
            self.record_token_changes();
            problems.update(self);
            lone_oks.update(self);
        };
        self.record_restore().await;
        self.read_incidents().await;
        self.update_incidents();
        self.measure().await;
        loop {
            sleep_until(self.next_step()).await;
            let mut look = pin!(async {
                self.measure().await;
                self.read_incidents().await;
            });
            // Both read the disk. One that hangs has to be recorded too.
            while timeout_at(self.next_step(), &mut look).await.is_err() {
                record();
            }
            record();
        }
    }

    async fn follow_members(&self) {
        let mut membership = Membership::default();
        loop {
            let (shown, view) = (self.mesh.views_shown(), self.mesh.view());
            self.log_lost_backlogs(&view);
            self.count_failovers();
            membership.update(self, &view);
            self.mesh.view_after(shown).await;
        }
    }

    /// When to measure next: on the grid of the wall clock, so that the charts of all nodes have the same steps.
    fn next_step(&self) -> Instant {
        Instant::now() + Duration::from_millis(STEP_MS - self.now_ms() % STEP_MS)
    }

    /// Every queue of this node, or those of one topic.
    pub async fn queues(&self, only: Option<&String>) -> QueueReport {
        let mut rows = self.own_rows(only);
        let mut topics = Vec::new();
        while let Some(row) = rows.next(self).await {
            topics.push(row);
        }
        QueueReport { topics, ..self.outline(only) }
    }

    /// The same without the topics.
    pub fn outline(&self, only: Option<&String>) -> QueueReport {
        let owners = self.taken_over().filter_map(|topic| topic.key().owner());
        let counted: BTreeSet<_> = owners.map(NodeId::new).collect();
        let serves_others = !counted.is_empty();
        QueueReport {
            stored: self.owners_with_backlog(only).collect(),
            counted,
            remembered: self.last_known(only.map(String::as_str)),
            owners: if serves_others { self.active().copies.owners.clone() } else { Vec::new() },
            now_ms: self.now_ms(),
            started_ms: self.started_ms,
            lacking: only.map(|topic| self.lacking_in_copies(topic)).unwrap_or_default(),
            unknown: only.map(|topic| self.unaccounted(topic)).unwrap_or_default(),
            ..QueueReport::default()
        }
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.env.wall_ms()
    }
}

//! Replication: other nodes keep a copy of what this node accepts, and serve it while this node is away.
//!
//! [`bruit_control`] makes all decisions, and explains why nothing is lost. The rest is the shell around it. [`steering`] gives it the
//! facts and carries out the result. A stream starts with a [`handshake`]; [`send`] and [`receive`] are its two ends,
//! [`frames`] reads it and [`check`] validates it. [`failover`] serves the topics of absent owners. [`drain`] and
//! [`handover`] retire a node, and [`stop`] ends it; both go by what it has [`owed`]. [`saved`] remembers the replicas across restarts, and [`clocks`] tells the time.
//! [`probes`] measures how fast other nodes are.
//!
//! **Invariants:** a replica confirms after its own sync, and never waits for its own replicas. A publisher never waits
//! longer than a second for nearby nodes, unless they get [`extra_time`], or its bytes are on their way and it would otherwise
//! be refused.

mod check;
mod clocks;
pub mod drain;
mod extra_time;
mod failover;
mod frames;
mod handover;
mod handshake;
mod lists;
mod owed;
pub mod placement;
mod probes;
mod receive;
mod report;
mod retirees;
mod saved;
mod send;
mod steering;
mod stop;
mod stopwatch;
mod task;
#[cfg(test)]
mod tests;
mod timed_deletions;
mod waiting;

use std::{
    collections::BTreeSet,
    io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64},
    },
    time::Duration,
};

use bruit_broker::Broker;
use bruit_cluster::MeshHandle;
use bruit_config::{Config, Options};
use bruit_control::{Control, Wishes};
use bruit_env::{
    Env,
    exit::{self, Exit, Exiting},
};
use bruit_gossip::NodeId;
use bruit_wire::peer::Purpose;
use parking_lot::Mutex;
use tokio::sync::Notify;

use self::{clocks::AwakeClock, steering::State};
pub use self::{
    handover::Handover,
    owed::{Duty, Owed},
    report::{Owner, ReplicaReport, ReplicationReport},
    saved::{RESTORED, numbering},
    stop::Stop,
};

/// Both sides of replication: the streams to replicas, and those from owners.
#[derive(derive_more::Debug)]
#[debug("Replication {{ .. }}")]
pub struct Replication {
    env: Env,
    broker: Arc<Broker>,
    mesh: MeshHandle,
    dir: PathBuf,
    min_free: u64,
    /// Whether the node is set up as a sidecar: it keeps no copies, and drains at every stop.
    is_transient: bool,
    clock: AwakeClock,
    /// See [`extra_time`].
    time_to_describe: Mutex<Duration>,
    state: Mutex<State>,
    /// Asks for a step.
    woken: Notify,
    /// Tells a stop that there has been one.
    stepped: Notify,
    /// Tells the streams that wait for their turn to catch up that one has ended.
    turn_ended: Notify,
    /// Asks for a tick of the clock.
    ticked: Notify,
    /// Whether a timeout of the control is running. The clock then has to tick often, to leave out this node's pauses.
    is_busy: AtomicBool,
    /// Asks for a look at how long replicas take.
    batch_sent: Notify,
    /// Has the streams from servers look whether a drain waits for theirs to read back.
    leaving: Notify,
    /// Tell the streams from servers that this node stops.
    stop: Exit,
    stopping: Exiting,
    /// The holders of this node's copies as the disk has them. Locked while the file is written.
    saved: tokio::sync::Mutex<BTreeSet<NodeId>>,
    /// Held while served topics are made anew, and while a fetched chunk is staged. A reload that met such a chunk half way
    /// would miss its messages, or serve them without their removals, and count as having loaded them all the same.
    loading: tokio::sync::Mutex<()>,
    /// See [`Self::drain_turn`].
    drain_turn: tokio::sync::Mutex<()>,
    /// See [`Self::before_leaving`].
    prepare_leaving: std::sync::OnceLock<handover::PrepareLeaving>,
    /// Bytes of copies that may be stored before the free space is looked at again.
    room: AtomicI64,
}

impl Replication {
    /// Begin to copy, and to keep copies for others.
    ///
    /// # Errors
    /// The data directory cannot be read.
    #[bruit_env::compiled_once]
    pub async fn start(
        config: &Config,
        options: &Options,
        env: &Env,
        broker: &Arc<Broker>,
        mesh: &MeshHandle,
        exit: Exiting,
    ) -> io::Result<Arc<Self>> {
        let holders = saved::read(env, &config.data_path).await?;
        let owners = broker.replicas().owners().into_iter().map(NodeId::new);
        let copies = &config.copies;
        let wishes = Wishes {
            others: copies.others(),
            others_synced: copies.others_synced(),
            refuses_alone: copies.refuses_alone(),
            waits_alone: copies.waits_alone(),
        };
        let mut control = Control::new(mesh.node_id(), wishes, holders.clone(), owners);
        control.confine_to_region(options.copies_within_region);
        let (stop, stopping) = exit::channel();
        let replication = Arc::new(Self {
            env: env.clone(),
            broker: Arc::clone(broker),
            mesh: mesh.clone(),
            dir: config.data_path.clone(),
            min_free: config.journal.min_free_bytes,
            is_transient: config.drain_on_stop && !copies.hold,
            clock: AwakeClock::start(),
            time_to_describe: Mutex::default(),
            state: Mutex::new(State::new(control, broker.policies())),
            woken: Notify::new(),
            stepped: Notify::new(),
            turn_ended: Notify::new(),
            ticked: Notify::new(),
            is_busy: AtomicBool::new(false),
            batch_sent: Notify::new(),
            leaving: Notify::new(),
            stop,
            stopping,
            saved: holders.into(),
            loading: tokio::sync::Mutex::default(),
            drain_turn: tokio::sync::Mutex::default(),
            prepare_leaving: std::sync::OnceLock::new(),
            room: AtomicI64::new(0),
        });

        // As with relays: a node that has ended releases its sockets.
        let serving = Arc::downgrade(&replication);
        mesh.transport().serve_bulk(
            Purpose::Copy,
            Arc::new(move |from, stream| {
                let Some(replication) = serving.upgrade() else { return };
                let spawn = Arc::clone(&replication.env.background);
                spawn.spawn(Box::pin(async move {
                    if let Err(error) = receive::serve(&replication, from, stream).await {
                        tracing::debug!(
                            "{} copies nothing more to this node: {error}",
                            replication.mesh.members().label(from)
                        );
                    }
                }));
            }),
        );

        // Before any client is served.
        mesh.departures().set_forget_after(options.forget_after);
        replication.step();
        let noting = mesh.clone();
        env.spawn_until(&exit, async move { noting.notes().note_ends_of_absent_owners().await });
        env.spawn_until(&exit, Arc::clone(&replication).time_replicas());
        env.spawn.spawn(Box::pin(Arc::clone(&replication).keep_time(exit.clone())));
        env.background.spawn(Box::pin(Arc::clone(&replication).run(exit)));
        Ok(replication)
    }
}

//! Draining: a node that is to be retired refuses publishes, while consumers take what it holds.
//!
//! A file in the data directory remembers the drain, because the node may restart before it is empty. Publishes that a
//! restarted node took would be lost with its disk. The file also remembers that the node has retired, because
//! supervisors restart whatever stops.

use std::{io, path::Path, sync::Arc, time::Duration};

use bruit_broker::Broker;
use bruit_cluster::MeshHandle;
use bruit_env::{Env, Reload, exit::Exiting};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

use crate::Replication;
pub use crate::handover::{Leaving, Then};

/// File that exists while the node is being drained.
const DRAINING: &str = "draining";
/// Its content once the node has left the mesh for good.
const RETIRED: &[u8] = b"retired\n";
/// How often to look at what is left.
const LOOK: Duration = Duration::from_millis(500);
/// How often to say it in the log.
const SAY: Duration = Duration::from_secs(30);
/// How often to ask whether the replicas have confirmed the last messages. They have a second for it.
const STEP: Duration = Duration::from_millis(10);
/// How much longer a node that leaves waits for copies that are getting through.
const LAST_COPIES: Duration = Duration::from_secs(5);

/// Whether the node has handed over everything and left the mesh for good.
///
/// # Errors
/// The data directory cannot be read.
pub async fn has_retired(env: &Env, dir: &Path) -> io::Result<bool> {
    Ok(env.disk.read_small(dir, DRAINING, RETIRED.len()).await?.is_some_and(|content| content == RETIRED))
}

/// Leave the mesh for good, once everything is handed over. A drained node stays out of it after a restart, too.
pub async fn leave(env: &Env, dir: &Path, mesh: &MeshHandle) {
    let noted = async {
        match env.disk.read_small(dir, DRAINING, 1).await? {
            Some(_) => env.disk.replace_small(dir, DRAINING, RETIRED).await,
            None => Ok(()),
        }
    };
    if let Err(error) = noted.await {
        tracing::warn!("cannot note in {} that the node has retired: {error}", dir.display());
    }
    mesh.members().retire();
}

/// Go on with a drain that began before the node restarted. Call this before clients are served.
///
/// # Errors
/// The data directory cannot be read.
pub async fn resume(env: &Env, dir: &Path, broker: &Broker, mesh: &MeshHandle) -> io::Result<()> {
    if env.disk.read_small(dir, DRAINING, 1).await?.is_some() {
        broker.intake().set_draining(true);
        mesh.status().set_draining(true);
        let state = if mesh.members().has_left() {
            "has retired and stays out of the mesh"
        } else {
            "is still being drained"
        };
        tracing::warn!("this node {state}: it refuses publishes until `bruit drain --cancel`");
    }
    Ok(())
}

/// Refuse publishes from now on. Every publish accepted before is on disk and counted when this returns.
///
/// # Errors
/// The disk reports an error, and the node is not drained.
pub async fn begin(env: &Env, dir: &Path, broker: &Broker, mesh: &MeshHandle) -> io::Result<()> {
    if !has_retired(env, dir).await? {
        env.disk.replace_small(dir, DRAINING, b"bruit drain\n").await?;
    }
    broker.intake().set_draining(true);
    mesh.status().set_draining(true);
    flush(broker).await;
    mesh.notes().note_log_ends(broker.topics().collect()).await;
    tracing::info!("draining: publishes are refused");
    Ok(())
}

/// Wait until every publish so far is written, and each replica has confirmed it or is passed over.
pub async fn flush(broker: &Broker) {
    // Publishers are told if their messages could not be written. Those need not be served.
    drop(broker.settled(broker.barrier()).await);
    let last = broker.commits().outbox.last();
    while !broker.commits().outbox.is_flushed(last) {
        sleep(STEP).await;
    }
}

impl Replication {
    /// See [`flush`].
    pub async fn flush(&self) {
        flush(&self.broker).await;
    }
}

/// [`flush`], and wait for late replicas too while their bytes advance. They cannot catch up once the node has left, and would
/// take over without its last messages and leases.
pub async fn flush_before_leaving(broker: &Broker) {
    flush(broker).await;
    let outbox = &broker.commits().outbox;
    let (last, until) = (outbox.last(), Instant::now() + LAST_COPIES);
    while outbox.is_on_its_way(last) && Instant::now() < until {
        sleep(STEP).await;
    }
}

/// The parts of a node that retire it.
pub struct Retiring {
    pub env: Env,
    pub broker: Arc<Broker>,
    pub mesh: MeshHandle,
    pub replication: Arc<Replication>,
}

impl Retiring {
    /// Once asked to, drain the node, wait until nothing would be lost with its disk, and leave the mesh. `done` tells
    /// that the node can stop.
    #[bruit_env::compiled_once]
    pub async fn run(self, dir: Arc<Path>, asked: Reload, exit: Exiting, done: oneshot::Sender<()>) {
        tokio::select! {
            biased;
            () = exit.told() => return,
            () = asked.asked_beyond(0) => {}
        }
        tokio::select! {
            biased;
            () = exit.told() => {}
            () = self.retire(&dir) => drop(done.send(())),
        }
    }

    async fn retire(&self, dir: &Path) {
        self.begin_patiently(dir).await;
        let mut said: Option<Instant> = None;
        loop {
            let turn = self.replication.drain_turn().await;
            let handover = self.replication.handover().await;
            let is_done = handover.left == 0 || has_retired(&self.env, dir).await.unwrap_or(false);
            if is_done && self.broker.intake().is_draining() {
                let _leaving = self.replication.prepare_to_leave(Then::Stops).await;
                // That may have taken long enough for a replica to go.
                if handover.left == 0 && !self.replication.handover().await.is_safe {
                    continue;
                }
                leave(&self.env, dir, &self.mesh).await;
                break;
            }
            drop(turn);

            if is_done {
                // The drain was cancelled, but the process is to end. It must take no message with it.
                self.begin_patiently(dir).await;
            } else if said.is_none_or(|at| at.elapsed() >= SAY) {
                said = Some(Instant::now());
                tracing::info!("draining: {handover}");
                if self.mesh.members().is_alone() {
                    tracing::info!(
                        "no other node is in reach to take over. If the process is ended now, its messages wait on this disk"
                    );
                }
            }
            sleep(LOOK).await;
        }
        tracing::info!("nothing is left that only this node has: it has left the mesh, and its disk can go");
    }

    /// Begin the drain, and try again until the disk takes note of it.
    async fn begin_patiently(&self, dir: &Path) {
        loop {
            let turn = self.replication.drain_turn().await;
            let Err(error) = begin(&self.env, dir, &self.broker, &self.mesh).await else { return };
            drop(turn);
            tracing::error!("cannot note in {} that the node is drained: {error}", dir.display());
            sleep(SAY).await;
        }
    }
}

/// Remove the record of a drain, if there is one.
///
/// # Errors
/// The disk reports an error.
pub async fn forget(env: &Env, dir: &Path) -> io::Result<()> {
    match env.disk.remove(&dir.join(DRAINING)).await {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => env.disk.sync_dir(dir).await,
    }
}

/// Take publishes again. A node that has retired returns to the mesh.
///
/// # Errors
/// The disk reports an error, and the node is still drained.
pub async fn cancel(env: &Env, dir: &Path, broker: &Broker, mesh: &MeshHandle) -> io::Result<()> {
    let had_retired = has_retired(env, dir).await?;
    forget(env, dir).await?;
    if had_retired {
        mesh.members().rejoin();
    }
    broker.intake().set_draining(false);
    mesh.status().set_draining(false);
    tracing::info!("publishes are taken again");
    Ok(())
}

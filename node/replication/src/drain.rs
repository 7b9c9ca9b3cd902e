//! Draining: a node that is to be retired refuses publishes, while consumers take what it holds.
//!
//! A file in the data directory remembers the drain, because the node may restart before it is empty. Publishes that a
//! restarted node took would be lost with its disk.

use std::{io, path::Path, sync::Arc, time::Duration};

use bruit_broker::Broker;
use bruit_cluster::MeshHandle;
use bruit_env::{Env, Reload, exit::Exiting};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

use crate::Replication;

/// File that exists while the node is being drained.
const DRAINING: &str = "draining";
/// How often to look at what is left.
const LOOK: Duration = Duration::from_millis(500);
/// How often to say it in the log.
const SAY: Duration = Duration::from_secs(30);
/// How often to ask whether the replicas have confirmed the last messages. They have less than a second for it.
const STEP: Duration = Duration::from_millis(10);

/// Go on with a drain that began before the node restarted. Call this before clients are served.
///
/// # Errors
/// The data directory cannot be read.
pub async fn resume(env: &Env, dir: &Path, broker: &Broker, mesh: &MeshHandle) -> io::Result<()> {
    if env.disk.read_small(dir, DRAINING, 1).await?.is_some() {
        broker.set_draining(true);
        mesh.set_draining(true);
        tracing::warn!("this node is still being drained: it refuses publishes until `bruit drain --cancel`");
    }
    Ok(())
}

/// Refuse publishes from now on. Every publish accepted before is on disk and counted when this returns.
///
/// # Errors
/// The disk reports an error, and the node is not drained.
pub async fn begin(env: &Env, dir: &Path, broker: &Broker, mesh: &MeshHandle) -> io::Result<()> {
    env.disk.replace_small(dir, DRAINING, b"bruit drain\n").await?;
    broker.set_draining(true);
    mesh.set_draining(true);
    // Publishers are told if their messages could not be written. Those need not be served.
    drop(broker.settled(broker.barrier()).await);
    let last = broker.clock().now();
    while !broker.commits().outbox.overdue(last).is_empty() {
        sleep(STEP).await;
    }
    tracing::info!("draining: publishes are refused");
    Ok(())
}

/// The parts of a node that retire it.
pub struct Retiring {
    pub env: Env,
    pub broker: Arc<Broker>,
    pub mesh: MeshHandle,
    pub copies: Arc<Replication>,
}

impl Retiring {
    /// Once asked to, drain the node, wait until nothing would be lost with its disk, and leave the mesh. `done` tells
    /// that the node can stop.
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
        let Self { env, broker, mesh, copies } = self;
        while let Err(error) = begin(env, dir, broker, mesh).await {
            tracing::error!("cannot note in {} that the node is drained: {error}", dir.display());
            sleep(SAY).await;
        }
        let mut said: Option<Instant> = None;
        loop {
            let handover = copies.handover().await;
            if handover.left == 0 {
                break;
            }
            if said.is_none_or(|at| at.elapsed() >= SAY) {
                said = Some(Instant::now());
                tracing::info!("draining: {handover}");
            }
            sleep(LOOK).await;
        }
        mesh.leave(true);
        tracing::info!("nothing is left that only this node has: it has left the mesh, and its disk can go");
    }
}

/// Take publishes again.
///
/// # Errors
/// The disk reports an error, and the node is still drained.
pub async fn cancel(env: &Env, dir: &Path, broker: &Broker, mesh: &MeshHandle) -> io::Result<()> {
    match env.disk.remove(&dir.join(DRAINING)).await {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => env.disk.sync_dir(dir).await?,
    }
    broker.set_draining(false);
    mesh.set_draining(false);
    tracing::info!("publishes are taken again");
    Ok(())
}

//! One node on threads of its own, so that it can be stopped, killed and started again.

use std::{sync::Arc, thread};

use anyhow::{Context, Result};
use bruit_env::{
    exit::{self, Exit, Exiting},
    real,
};
use bruit_node::{Config, Ready};
use tokio::{runtime::Builder, select, sync::oneshot};

use crate::{
    board::{Addresses, Board},
    faulty,
};

pub(crate) struct Host {
    position: usize,
    pub(crate) config: Config,
    board: Arc<Board>,
    process: Option<Process>,
}

struct Process {
    terminate: Exit,
    kill: Exit,
    ended: oneshot::Receiver<Result<()>>,
}

impl Host {
    pub(crate) const fn new(position: usize, config: Config, board: Arc<Board>) -> Self {
        Self { position, config, board, process: None }
    }

    /// Start the node, and have it join those that are running.
    pub(crate) async fn start(&mut self) -> Result<()> {
        let (mut config, board, position) = (self.config.clone(), Arc::clone(&self.board), self.position);
        config.mesh.join = board.now.lock().running.values().map(|other| other.gossip.into()).collect();
        let ((terminate, terminating), (kill, killed)) = (exit::channel(), exit::channel());
        let ((greet, ready), (end, ended)) = (oneshot::channel(), oneshot::channel());
        let thread = thread::Builder::new().name(config.hostname.clone());
        thread.spawn(move || end.send(run(config, position, board, [terminating, killed], greet)))?;
        self.process = Some(Process { terminate, kill, ended });
        let Ok(ready) = ready.await else { return self.stop(false).await };
        let (http, mesh) = ready.http_address.zip(ready.mesh).context("a node runs without its addresses")?;
        self.board.change(|now| {
            now.running.insert(position, Addresses { tcp: ready.tcp_address, http, gossip: mesh.gossip })
        });
        Ok(())
    }

    /// End the node as SIGTERM would, or as SIGKILL would. On return it no longer touches its files.
    pub(crate) async fn stop(&mut self, gracefully: bool) -> Result<()> {
        let Some(Process { terminate, kill, ended }) = self.process.take() else { return Ok(()) };
        self.board.change(|now| now.running.remove(&self.position));
        if gracefully {
            terminate.tell()
        } else {
            kill.tell()
        }
        let outcome = ended.await;
        self.board.now.lock().udp_ports.retain(|_, node| *node != self.position);
        outcome?.with_context(|| format!("node {}", self.config.hostname))
    }
}

/// Run a node on this thread. Dropping its runtimes ends its tasks wherever they are.
fn run(
    config: Config,
    position: usize,
    board: Arc<Board>,
    [terminating, killed]: [Exiting; 2],
    greet: oneshot::Sender<Ready>,
) -> Result<()> {
    let data_plane = Builder::new_current_thread().enable_all().build()?;
    let background = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let env =
        faulty::env(real::env(data_plane.handle().clone(), background.handle().clone()), position, board);
    let mut node =
        Box::pin(bruit_node::run(config, env, terminating.told(), |ready| drop(greet.send(ready.clone()))));
    let outcome = data_plane.block_on(async {
        select! {
            biased;
            () = killed.told() => Ok(()),
            outcome = &mut node => outcome,
        }
    });
    // Before the node itself, or its background tasks would notice and say goodbye to the mesh.
    drop(background);
    Ok(outcome?)
}

//! Runs one node on a host, where it can be stopped, killed and restarted.

use std::{io, sync::Arc};

use anyhow::{Context, Result};
use bruit_env::{
    BoxFut, Env,
    exit::{self, Exit},
};
use bruit_node::{Config, RunError};
use tokio::sync::oneshot;

use crate::{
    board::{Addresses, Board},
    fault::Kind,
    faulty,
};

/// The main function of a process on a [`Host`].
pub type Software = Box<dyn FnOnce(Env) -> BoxFut<'static, ()> + Send>;

/// A real or simulated machine, which runs one process at a time.
pub trait Host {
    /// Start a process.
    ///
    /// # Errors
    /// The operating system cannot start it.
    fn start(&mut self, software: Software) -> io::Result<()>;

    /// Kill the process: abort its tasks at whatever await they have reached. Afterwards it no longer touches its files.
    fn halt(&mut self, loses_power: bool) -> BoxFut<'_, ()>;

    /// Empty the disk.
    ///
    /// # Errors
    /// The files cannot be removed.
    fn wipe(&mut self) -> io::Result<()>;
}

pub(crate) struct Node {
    /// The index of the node in the plan.
    position: usize,
    config: Config,
    board: Arc<Board>,
    host: Box<dyn Host>,
    process: Option<Process>,
}

struct Process {
    terminate: Exit,
    ended: oneshot::Receiver<Result<(), RunError>>,
}

impl Node {
    pub(crate) fn new(position: usize, config: Config, host: Box<dyn Host>, board: Arc<Board>) -> Self {
        board.now.lock().tcp_ports.insert(config.tcp_address.port(), position);
        Self { position, config, board, host, process: None }
    }

    /// Start the node, and have it join those that are running.
    pub(crate) async fn start(&mut self) -> Result<()> {
        let (mut config, board, position) = (self.config.clone(), Arc::clone(&self.board), self.position);
        config.mesh.join = board.now.lock().running.values().map(|other| other.gossip.into()).collect();
        let (terminate, terminating) = exit::channel();
        let ((ready_tx, ready), (ended_tx, ended)) = (oneshot::channel(), oneshot::channel());
        self.host.start(Box::new(move |env| {
            Box::pin(async move {
                let env = faulty::env(env, position, board);
                let node = bruit_node::run(config, env, terminating.told(), |ready| {
                    drop(ready_tx.send(ready.clone()))
                });
                drop(ended_tx.send(node.await));
            })
        }))?;
        self.process = Some(Process { terminate, ended });
        // The node exited before it was ready. `stop` cleans up and returns its error.
        let Ok(ready) = ready.await else { return self.stop(Kind::Restart).await };
        let (http, mesh) = ready.http_address.zip(ready.mesh).context("a node runs without its addresses")?;
        self.board.change(|now| now.running.insert(position, Addresses { http, gossip: mesh.gossip }));
        Ok(())
    }

    /// Stop the node the way this kind of fault would. If the node exited with an error, return it.
    pub(crate) async fn stop(&mut self, kind: Kind) -> Result<()> {
        let Some(Process { terminate, mut ended }) = self.process.take() else { return Ok(()) };
        self.board.change(|now| now.running.remove(&self.position));
        let outcome = if kind == Kind::Restart {
            terminate.tell();
            ended.await.with_context(|| format!("node {} has crashed", self.config.hostname))?
        } else {
            ended.try_recv().unwrap_or(Ok(()))
        };
        self.host.halt(kind == Kind::PowerOff).await;
        self.board.now.lock().udp_ports.retain(|_, node| *node != self.position);
        if kind == Kind::Destroy {
            self.host.wipe()?;
        }
        outcome.with_context(|| format!("node {}", self.config.hostname))
    }
}

//! One node on its host, so that it can be stopped, killed and started again.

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

/// What a process runs.
pub type Software = Box<dyn FnOnce(Env) -> BoxFut<'static, ()> + Send>;

/// A real or simulated machine, which runs one process at a time.
pub trait Host {
    /// Start a process.
    ///
    /// # Errors
    /// The operating system refuses.
    fn start(&mut self, software: Software) -> io::Result<()>;

    /// End all tasks of the process, wherever they are. Afterwards it no longer touches its files.
    fn halt(&mut self, loses_power: bool) -> BoxFut<'_, ()>;

    /// Empty the disk.
    ///
    /// # Errors
    /// The operating system refuses.
    fn wipe(&mut self) -> io::Result<()>;
}

pub(crate) struct Node {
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
        let ((greet, ready), (end, ended)) = (oneshot::channel(), oneshot::channel());
        self.host.start(Box::new(move |env| {
            Box::pin(async move {
                let env = faulty::env(env, position, board);
                let node =
                    bruit_node::run(config, env, terminating.told(), |ready| drop(greet.send(ready.clone())));
                drop(end.send(node.await));
            })
        }))?;
        self.process = Some(Process { terminate, ended });
        let Ok(ready) = ready.await else { return self.stop(Kind::Restart).await };
        let (http, mesh) = ready.http_address.zip(ready.mesh).context("a node runs without its addresses")?;
        self.board.change(|now| now.running.insert(position, Addresses { http, gossip: mesh.gossip }));
        Ok(())
    }

    /// End the node as a fault of this kind does. Fails if the node itself has failed.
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

//! Runs one node on a host, where it can be stopped, killed and restarted.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use anyhow::{Context, Result, ensure};
use bruit_env::{
    BoxFut, Env,
    exit::{self, Exit, Exiting},
};
use bruit_node::{Config, Options, RunError};
use bruit_plans::fault::{Address, Detail, Kind};
use tokio::{
    sync::oneshot,
    time::{Instant, timeout},
};

use crate::{
    binary,
    board::{Addresses, Board},
    drive::Drive,
    faulty, process,
};

/// A node that exits within this time after an error of a failing disk does so because of it.
const EXIT_TIME: Duration = Duration::from_secs(5);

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

    /// Its data directory.
    fn drive(&self) -> Box<dyn Drive>;

    /// Another host beside this one, with an empty disk. Give `config` the addresses and paths of that host.
    ///
    /// # Errors
    /// The operating system has no port or directory for it.
    fn another(&self, config: &mut Config) -> io::Result<Box<dyn Host>>;
}

pub(crate) struct Node {
    /// The index of the node in the plan, or the position of a clone.
    pub(crate) position: usize,
    config: Config,
    options: Options,
    board: Arc<Board>,
    host: Box<dyn Host>,
    process: Option<Process>,
    /// The port for gossip that its next process gets, if that is not the one of its settings.
    inherited_port: Option<u16>,
}

struct Process {
    terminate: Exit,
    ended: oneshot::Receiver<Result<()>>,
}

impl Node {
    pub(crate) fn new(position: usize, config: Config, host: Box<dyn Host>, board: Arc<Board>) -> Self {
        board.now.lock().tcp_ports.insert(config.tcp_address.port(), position);
        let http_port = config.broadcast_http_port.or(config.http_address.map(|address| address.port()));
        board.now.lock().http_ports.extend(http_port.map(|port| (port, position)));
        let options = board.plan.options_of(position).clone();
        Self { position, config, options, board, host, process: None, inherited_port: None }
    }

    pub(crate) fn drive(&self) -> Box<dyn Drive> {
        self.host.drive()
    }

    /// A node with the same settings on another host.
    pub(crate) fn clone_elsewhere(&self) -> io::Result<Self> {
        let mut config = self.config.clone();
        let host = self.host.another(&mut config)?;
        let clone = Self::new(self.board.clone_of(self.position), config, host, Arc::clone(&self.board));
        Ok(Self { options: self.options.clone(), ..clone })
    }

    /// Have the next process run at another address than the last one, or at the same. The ports for clients stay.
    pub(crate) fn settle_at(&mut self, address: Address) {
        let mesh = &mut self.config.mesh;
        match address {
            Address::Same => {
                self.inherited_port =
                    self.board.now.lock().last_gossip.get(&self.position).map(SocketAddr::port);
            }
            // Real nodes take free ports at each start.
            Address::New if !self.board.plan.is_simulated() => {}
            Address::New => {
                for address in mesh.gossip_address.iter_mut().chain([&mut mesh.mesh_address]) {
                    address.set_port(self.board.spare_port());
                }
            }
        }
    }

    /// The nodes that are running, or else those that are down. Without any seed, the node would begin a mesh of its own.
    fn seeds(&self) -> Vec<SocketAddr> {
        let now = self.board.now.lock();
        if !now.running.is_empty() {
            return now.running.values().map(|other| other.gossip).collect();
        }
        now.last_gossip.iter().filter(|(other, _)| **other != self.position).map(|(_, at)| *at).collect()
    }

    /// Start the node, and have it join the others. Return false if a failing disk has prevented that.
    pub(crate) async fn start(&mut self) -> Result<bool> {
        let (mut config, board, position) = (self.config.clone(), Arc::clone(&self.board), self.position);
        let options = self.options.clone();
        if let Some((address, port)) = config.mesh.gossip_address.as_mut().zip(self.inherited_port.take()) {
            address.set_port(port);
        }
        config.push.extend(board.plan.push_targets());
        config.mesh.join = self.seeds().into_iter().map(Into::into).collect();
        let (terminate, terminating) = exit::channel();
        let ((ready_tx, ready), (ended_tx, ended)) = (oneshot::channel(), oneshot::channel());
        self.host.start(Box::new(move |env| {
            Box::pin(async move {
                let ready = |http, gossip| ready_tx.send((http, gossip)).unwrap_or_default();
                let ended = match board.plan.binary_of(position) {
                    Some(other) => binary::run((other, &config), &board, position, &terminating, ready).await,
                    None => run(config, options, env, (&board, position), &terminating, ready).await,
                };
                drop(ended_tx.send(ended));
            })
        }))?;
        self.process = Some(Process { terminate, ended });

        // The node exited before it was ready. `stop` cleans up and returns its error.
        let Ok((http, gossip)) = ready.await else { return self.stop(Kind::Restart).await.map(|()| false) };
        // Nobody is told of a clone.
        if position < self.board.plan.nodes.len() {
            let addresses = Addresses { http, gossip, since: Instant::now() };
            self.board.change(|now| {
                now.running.insert(position, addresses);
                now.last_gossip.insert(position, gossip);
            });
        }
        Ok(true)
    }

    /// Send SIGTERM, and kill the node if it has not ended within `grace`. Return whether it had.
    pub(crate) async fn shut_down(&mut self, grace: Duration) -> Result<bool> {
        let Some(Process { terminate, ended }) = &mut self.process else { return Ok(true) };
        self.board.change(|now| now.running.remove(&self.position));
        terminate.tell();
        let outcome = timeout(grace, ended).await;
        self.process = None;
        self.halt(false).await;

        let Ok(outcome) = outcome else { return Ok(false) };
        let name = &self.config.hostname;
        outcome
            .with_context(|| format!("node {name} has crashed"))?
            .with_context(|| format!("node {name}"))?;
        Ok(true)
    }

    /// Stop the node the way this kind of fault would. If the node exited with an error, return it.
    pub(crate) async fn stop(&mut self, kind: Kind) -> Result<()> {
        let Some(Process { terminate, mut ended }) = self.process.take() else { return Ok(()) };
        self.board.change(|now| now.running.remove(&self.position));
        let outcome = if matches!(kind, Kind::Restart | Kind::Drain) {
            terminate.tell();
            ended.await.with_context(|| format!("node {} has crashed", self.config.hostname))?
        } else {
            ended.try_recv().unwrap_or(Ok(()))
        };
        self.halt(kind == Kind::PowerOff).await;
        outcome.with_context(|| format!("node {}", self.config.hostname))
    }

    async fn halt(&mut self, loses_power: bool) {
        self.host.halt(loses_power).await;
        let mut now = self.board.now.lock();
        now.udp_ports.retain(|_, node| *node != self.position);
        now.disk_errors.remove(&self.position);
        now.exited.remove(&self.position);
    }
}

/// Run a node in this process, with the faults that the board names for its position. `ready` gets its addresses for
/// HTTP and for gossip.
async fn run(
    config: Config,
    options: Options,
    env: Env,
    (board, position): (&Arc<Board>, usize),
    terminating: &Exiting,
    ready: impl FnOnce(SocketAddr, SocketAddr) + Send,
) -> Result<()> {
    ensure!(config.http_address.is_some() && config.mesh.gossip_address.is_some(), "it has no addresses");
    let env = process::env(faulty::env(env, position, Arc::clone(board)), position, board);
    let node = bruit_node::run_with(config, options, env, terminating.told(), |says| {
        if let Some((http, mesh)) = says.http_address.zip(says.mesh.as_ref()) {
            ready(http, mesh.gossip);
        }
    });
    let ended = process::stalling(node, position, Arc::clone(board)).await;
    Ok(ended.or_else(|error| excuse(board, position, error))?)
}

/// A node may exit because its disk fails. Put that on the board, and return any other error.
fn excuse(board: &Board, node: usize, error: RunError) -> Result<(), RunError> {
    board.change(|now| {
        // The errors of a fault with a detail come from the disk itself, and the board does not see them.
        let may_fail = now.on_node(node, Kind::FailDisk).is_some_and(|fault| fault.detail != Detail::Plain);
        if !may_fail && now.disk_errors.get(&node).is_none_or(|at| at.elapsed() > EXIT_TIME) {
            return Err(error);
        }
        now.exited.insert(node, error.to_string());
        Ok(())
    })
}

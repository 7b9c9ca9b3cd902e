//! Starts the nodes of a plan, and carries out its faults.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use anyhow::{Context, Result};
use bruit_env::exit::Exiting;
use bruit_node::Config;
use bruit_wire::{human::counted, show_duration};
use futures_util::future::try_join_all;
use tokio::{
    runtime::Handle,
    sync::Mutex,
    task::JoinSet,
    time::{Instant, timeout, timeout_at},
};

use crate::{
    board::Board,
    fault::{Fault, Kind, Target},
    host::Host,
    load,
    plan::Plan,
    program::Program,
    report::{Backlog, Report},
    schedule,
    valve::Valve,
};

/// The pause between two nodes of a rolling restart.
const ROLLING_PAUSE: Duration = Duration::from_secs(1);

/// A mesh under a plan.
pub struct Nemesis<'a> {
    plan: &'a Plan,
    seed: u64,
    board: Arc<Board>,
    /// Each is locked for as long as a fault keeps it down.
    hosts: Vec<Mutex<Host>>,
    /// Nodes start one at a time, so that each finds those before it.
    starting: Mutex<()>,
    happened: parking_lot::Mutex<Vec<String>>,
    /// Where clients reach each node.
    pub tcp: Vec<SocketAddr>,
    /// The same for HTTP.
    pub http: Vec<SocketAddr>,
}

impl<'a> Nemesis<'a> {
    /// Start a node for each of `configs`. They take two ports each from `port` on, or free ones.
    ///
    /// # Errors
    /// A port is taken, or a node does not start.
    pub async fn start(plan: &'a Plan, seed: u64, configs: Vec<Config>, port: Option<u16>) -> Result<Self> {
        let (board, hosts, starting, happened, tcp, http) = Default::default();
        let mut mesh = Self { plan, seed, board, hosts, starting, happened, tcp, http };
        for (node, mut config) in configs.into_iter().enumerate() {
            let open = |is_http| {
                let port = port.map_or(0, |first| first + 2 * node as u16 + u16::from(is_http));
                let valve = Valve { board: Arc::clone(&mesh.board), node, is_http };
                valve.open(port).with_context(|| format!("cannot listen on port {port}"))
            };
            let (tcp, http) = (open(false)?, open(true)?);
            (config.broadcast_tcp_port, config.broadcast_http_port) = (Some(tcp.port()), Some(http.port()));
            let mut host = Host::new(node, config, Arc::clone(&mesh.board));
            host.start().await?;
            mesh.hosts.push(Mutex::new(host));
            mesh.tcp.push(tcp);
            mesh.http.push(http);
        }
        Ok(mesh)
    }

    /// The HTTP addresses of the running nodes, past their valves.
    pub fn direct(&self) -> Vec<SocketAddr> {
        self.board.now.lock().running.values().map(|node| node.http).collect()
    }

    /// Wait for the first client.
    pub async fn first_client(&self) {
        self.board.until(|now| now.connections > 0).await;
    }

    /// Run the plan's clients and faults, and `tell` of each fault. `cut_short` ends the run early. On return every fault
    /// is over and the producers have stopped. The consumers go on.
    ///
    /// # Errors
    /// A node or the program does not start again.
    pub async fn run(&self, program: Option<&Program>, cut_short: &Exiting, tell: fn(&str)) -> Result<()> {
        let consumers =
            self.plan.consumers.iter().flat_map(|consumer| (0..consumer.count).map(move |_| consumer));
        for (first, consumer) in consumers.enumerate() {
            Handle::current().spawn(load::consume(consumer.clone(), self.tcp.clone(), first));
        }
        let _producers = JoinSet::from_iter(
            self.plan.producers.iter().map(|it| load::produce(it.clone(), self.tcp.clone())),
        );
        let began = Instant::now();
        let carry_out = async |(position, fault): (usize, Fault)| {
            if timeout_at(began + fault.at, cut_short.told()).await.is_ok() {
                return Ok(());
            }
            tell(&self.post(position, &fault));
            self.inflict(position, &fault, program, cut_short).await
        };
        try_join_all(schedule::faults(self.plan, self.seed).into_iter().enumerate().map(|it| carry_out(it)))
            .await?;
        let _ = timeout_at(began + self.plan.length, cut_short.told()).await;
        Ok(())
    }

    /// Put a fault on the board, and describe it.
    fn post(&self, position: usize, fault: &Fault) -> String {
        self.happened.lock().push(format!("{} {fault}", show_duration(fault.at)));
        let met = self.board.change(|now| {
            now.faults.insert(position, fault.clone());
            let mut hit = 0;
            for client in now.clients.values_mut().filter(|client| client.is_hit_by(fault)) {
                client.doomed |= fault.kind == Kind::Disconnect;
                hit += 1;
            }
            let whom = match (hit, &fault.target) {
                (_, Target::Program) => String::new(),
                (0, _) => return ": met nobody".to_owned(),
                _ => format!(": {}", counted(hit, "connection")),
            };
            now.met.insert(position);
            format!("{whom}\n      {}", fault.advice())
        });
        format!("{}:{:02}  {fault}{met}", fault.at.as_secs() / 60, fault.at.as_secs() % 60)
    }

    async fn inflict(
        &self,
        position: usize,
        fault: &Fault,
        program: Option<&Program>,
        cut_short: &Exiting,
    ) -> Result<()> {
        let endure = async || {
            let _ = timeout(fault.lasts, cut_short.told()).await;
            self.board.change(|now| now.faults.remove(&position));
        };
        match (fault.kind, program.filter(|_| fault.target == Target::Program)) {
            (kind, Some(program)) => {
                if kind == Kind::Restart {
                    program.terminate().await;
                }
                program.kill();
                endure().await;
                program.start()?;
            }
            (Kind::Restart, _) => {
                for node in fault.nodes() {
                    self.outage(&[*node], fault.kind, endure()).await?;
                    let _ = timeout(ROLLING_PAUSE, cut_short.told()).await;
                }
            }
            (kind, _) if kind.stops() => self.outage(fault.nodes(), kind, endure()).await?,
            _ => endure().await,
        }
        Ok(())
    }

    /// Keep `nodes` down until `over`.
    async fn outage(&self, nodes: &[usize], kind: Kind, over: impl Future) -> Result<()> {
        let mut hosts = Vec::new();
        for node in nodes {
            hosts.push(self.hosts[*node].lock().await);
        }
        try_join_all(hosts.iter_mut().map(|host| host.stop(kind == Kind::Restart))).await?;
        over.await;
        let _one_at_a_time = self.starting.lock().await;
        for host in &mut hosts {
            if kind == Kind::Destroy {
                std::fs::remove_dir_all(&host.config.data_path)?;
            }
            host.start().await?;
        }
        Ok(())
    }

    /// Judge the run. `backlogs` is what the nodes say of each `topic/channel`, and `done` the program's log of its work.
    pub fn report(&self, backlogs: &BTreeMap<String, Backlog>, done: &str, ended_early: bool) -> Report {
        let mut report =
            Report { seed: self.seed, faults: self.happened.lock().clone(), ..Report::default() };
        if ended_early && !self.plan.producers.is_empty() {
            report.findings.push(
                "the program exited while the plan was still publishing. Does it reconnect?".to_owned(),
            );
        }
        report.judge(self.plan, &self.board.ledger.lock(), backlogs, done);
        if self.board.now.lock().met.is_empty() {
            report.findings.push("no fault met a client, so nothing was tested".to_owned());
        }
        report
    }

    /// Stop all nodes.
    ///
    /// # Errors
    /// A node had failed.
    pub async fn stop(mut self) -> Result<()> {
        try_join_all(self.hosts.iter_mut().map(|host| host.get_mut().stop(true))).await.map(drop)
    }
}

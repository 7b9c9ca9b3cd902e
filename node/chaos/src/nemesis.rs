//! Starts the nodes and the clients of a plan, and carries out its faults.

use std::{io, sync::Arc, time::Duration};

use anyhow::Result;
use bruit_env::{Conn, Env, exit::Exiting};
use bruit_node::Config;
use bruit_wire::human::counted;
use futures_util::future::try_join_all;
use tokio::{
    sync::Mutex,
    task::JoinSet,
    time::{Instant, timeout, timeout_at},
};

use crate::{
    board::{Board, Cut},
    fault::{Fault, Kind, Target},
    host::{Host, Node},
    judge,
    ledger::{Event, Outage},
    load::{self, Message, Publisher},
    observer::Observer,
    plan::{Consumer, Plan},
    program::Program,
    report::{Report, clock},
    story,
    valve::Valve,
};

/// The pause between two nodes of a rolling restart.
const ROLLING_PAUSE: Duration = Duration::from_secs(1);
/// Every fault stays on the board for this long, so that those whom it hits see it.
const MOMENT: Duration = Duration::from_millis(2);

/// A mesh under a plan.
pub struct Nemesis {
    pub(crate) board: Arc<Board>,
    seed: u64,
    /// Each is locked for as long as a fault keeps it down.
    nodes: Vec<Mutex<Node>>,
    /// Nodes start one at a time, so that each finds those before it.
    starting: Mutex<()>,
    /// The idle publishers of a test.
    publishers: parking_lot::Mutex<Vec<Publisher>>,
}

impl Nemesis {
    /// A mesh without nodes. `env` is the world around them.
    pub fn new(plan: Plan, seed: u64, env: Env) -> Self {
        let (nodes, starting, publishers) = Default::default();
        Self { board: Arc::new(Board::new(plan, env)), seed, nodes, starting, publishers }
    }

    /// Start the plan's next node on `host`.
    ///
    /// # Errors
    /// It does not start.
    pub async fn add(&mut self, config: Config, host: Box<dyn Host>) -> Result<()> {
        let mut node = Node::new(self.nodes.len(), config, host, Arc::clone(&self.board));
        node.start().await?;
        self.nodes.push(Mutex::new(node));
        Ok(())
    }

    /// Wait until all nodes know each other, and have the plan's topics, its policies and their replicas.
    ///
    /// # Errors
    /// That does not happen within a minute.
    pub async fn prepare(&self) -> Result<()> {
        Observer::new(&self.board).prepare().await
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
        let (board, plan, began) = (&self.board, &self.board.plan, Instant::now());
        board.ledger.lock().began = Some(board.env.wall_ms());
        board.spawn(Observer::new(board).watch());
        let consumers = plan.consumers.iter().flat_map(|group| {
            (1..=group.count)
                .map(|number| Consumer { name: format!("{} {number}", group.name), ..group.clone() })
        });
        for (number, consumer) in consumers.enumerate() {
            board.spawn(load::consume_steadily(Arc::clone(board), consumer, number));
        }
        let _producers =
            JoinSet::from_iter(plan.producers.iter().map(|it| load::produce(Arc::clone(board), it.clone())));
        let carry_out = async |(position, fault): (usize, Fault)| {
            if timeout_at(began + fault.at, cut_short.told()).await.is_err() {
                tell(&self.post(position, &fault));
                self.inflict(position, &fault, program, cut_short).await?;
                let now = board.clock();
                board.ledger.lock().faults.insert(position, (fault, now));
            }
            anyhow::Ok(())
        };
        try_join_all(plan.schedule(self.seed).into_iter().enumerate().map(|it| carry_out(it))).await?;
        let _ = timeout_at(began + plan.length, cut_short.told()).await;
        Ok(())
    }

    /// Put a fault on the board, and describe it.
    fn post(&self, position: usize, fault: &Fault) -> String {
        let [at, end] = [fault.at, fault.at + fault.lasts].map(|time| time.as_millis() as u64);
        self.board.ledger.lock().faults.insert(position, (fault.clone(), end));
        self.board.ledger.lock().note(at, fault.to_string());
        let met = self.board.change(|now| {
            now.faults.insert(position, fault.clone());
            let mut hit = 0;
            for client in now.clients.values_mut().filter(|client| client.is_hit_by(fault)) {
                if fault.kind == Kind::Disconnect {
                    client.cut = Some(if hit % 2 == 0 { Cut::AtFin } else { Cut::AtDelivery });
                }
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
        format!("{}  {fault}{met}", clock(at))
    }

    async fn inflict(
        &self,
        position: usize,
        fault: &Fault,
        program: Option<&Program>,
        cut_short: &Exiting,
    ) -> Result<()> {
        let endure = async || {
            let _ = timeout(fault.lasts.max(MOMENT), cut_short.told()).await;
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
            (kind, _) if !kind.stops() || fault.nodes().is_empty() => endure().await,
            (Kind::Restart, _) => {
                for (turn, node) in fault.nodes().iter().enumerate() {
                    if turn > 0 {
                        let _ = timeout(ROLLING_PAUSE, cut_short.told()).await;
                    }
                    self.outage(&[*node], fault.kind, endure()).await?;
                }
            }
            (kind, _) => self.outage(fault.nodes(), kind, endure()).await?,
        }
        Ok(())
    }

    /// Keep the nodes at `positions` down until `over`.
    async fn outage(&self, positions: &[usize], kind: Kind, over: impl Future) -> Result<()> {
        let names = Vec::from_iter(positions.iter().map(|at| self.board.plan.nodes[*at].0.clone()));
        let mut nodes = Vec::new();
        for position in positions {
            nodes.push(self.nodes[*position].lock().await);
        }
        let from_ms = self.board.clock();
        let outages =
            names.iter().cloned().map(|node| Outage { node, from_ms, failover_ms: None, until_ms: None });
        self.board.ledger.lock().outages.extend(outages);
        try_join_all(nodes.iter_mut().map(|node| node.stop(kind))).await?;
        over.await;
        let _one_at_a_time = self.starting.lock().await;
        for node in &mut nodes {
            node.start().await?;
        }
        let (now, mut ledger) = (self.board.clock(), self.board.ledger.lock());
        for name in &names {
            ledger.outage(name).into_iter().for_each(|outage| outage.until_ms = Some(now));
        }
        ledger.note(
            now,
            match names.as_slice() {
                [others @ .., last] if !others.is_empty() => {
                    format!("{} and {last} are back", others.join(", "))
                }
                _ => format!("{} is back", names.concat()),
            },
        );
        Ok(())
    }

    /// Give consumers the plan's time to catch up, unless that is `cut_short`.
    ///
    /// # Errors
    /// The nodes do not find each other again.
    pub async fn settle(&self, cut_short: &Exiting) -> Result<()> {
        let now = self.board.clock();
        self.board.ledger.lock().ended = Some(now);
        Observer::new(&self.board).settle(cut_short).await
    }

    /// Judge the run. `done` is the program's log of its work.
    pub fn report(&self, done: &str, ended_early: bool) -> Report {
        let (plan, now) = (&self.board.plan, self.board.clock());
        let mut report = judge::report(plan, self.seed, &self.board.ledger.lock(), now, done);
        if ended_early && !plan.producers.is_empty() {
            report.fail(
                "program",
                "the program exited while the plan was still publishing. Does it reconnect?",
            );
        }
        if !plan.is_simulated() && self.board.now.lock().met.is_empty() {
            report.fail("tested", "no fault met a client, so nothing was tested");
        }
        report
    }

    /// Tell the story of the message with an id, or of one behind `longest_wait`, `repeated` or `lost`.
    pub fn explain(&self, subject: &str) -> Option<String> {
        story::tell(&self.board.plan, &self.board.ledger.lock(), subject)
    }

    /// Stop all nodes.
    ///
    /// # Errors
    /// A node had failed.
    pub async fn stop(mut self) -> Result<()> {
        try_join_all(self.nodes.iter_mut().map(|node| node.get_mut().stop(Kind::Restart))).await.map(drop)
    }
}

/// The clients of a Rust test.
impl Nemesis {
    /// Publish a message, at one node after the other until it is accepted.
    ///
    /// # Errors
    /// The topic or the body is invalid.
    pub async fn publish(&self, topic: &str, body: Vec<u8>) -> Result<()> {
        let idle = self.publishers.lock().pop();
        let mut publisher = idle.unwrap_or_else(|| Publisher::new(&self.board, "the test", 0));
        publisher.insist(topic, body).await?;
        self.publishers.lock().push(publisher);
        Ok(())
    }

    /// Consume a `topic/channel` until the run ends. `number` decides where the consumer runs.
    pub async fn consume<F: Future<Output = ()>>(
        &self,
        name: &str,
        queue: &str,
        number: usize,
        work: impl FnMut(Message) -> F,
    ) {
        load::consume(&self.board, &Consumer::new(name, queue), number, work).await;
    }

    /// Note that two consumers work on a message at once. It becomes the one that explains `repeated`.
    pub fn overlap(&self, queue: &str, message: &Message, text: String) {
        let event = Event { at_ms: self.board.clock(), text };
        self.board.ledger.lock().overlap = Some((queue.to_owned(), message.id, event));
    }

    /// Run a program until it ends, and start it again whenever a fault has stopped it.
    pub async fn supervise<F: Future>(&self, mut start: impl FnMut() -> F) {
        while load::live(&self.board, |fault| fault.target == Target::Program, start()).await {}
    }

    /// Connect a `client` to a `node`, both by name.
    ///
    /// # Errors
    /// The plan has no such node, or it is not running.
    pub fn connect(&self, client: &str, node: &str) -> io::Result<Conn> {
        let position = self.board.plan.nodes.iter().position(|(name, _)| name == node);
        let unknown = || io::Error::new(io::ErrorKind::NotFound, format!("the plan has no node {node}"));
        Valve::connect(&self.board, position.ok_or_else(unknown)?, client)
    }
}

//! Starts the nodes and the clients of a plan, and carries out its faults.

mod audit;
mod buffers;
mod details;
mod disks;
mod drain;
mod expire;
mod images;
mod jobs;
mod moments;
mod outage;
mod policies;
mod queues;
mod replace;
mod safety;
mod strike;

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use anyhow::{Context, Result};
use bruit_env::{
    Conn, Env,
    exit::{self, Exiting},
};
use bruit_node::Config;
use bruit_plans::{
    fault::{Kind, Target},
    loss::unused,
};
use futures_util::{FutureExt, future::try_join_all};
use http::Method;
use serde_json::Value;
use tokio::{
    select,
    sync::Mutex,
    time::{Instant, timeout, timeout_at},
    try_join,
};

use self::{
    buffers::BufferHost,
    disks::Disk,
    safety::Safety,
    strike::{Stage, Strike},
};
use crate::{
    amqp_client, amqp_publishing, application,
    audit::Violations,
    bindings,
    board::{Addresses, Board},
    examiner::Examiner,
    fault_proxy::FaultProxy,
    host::{Host, Node},
    judge,
    ledger::Event,
    load::{self, Publisher},
    message::Message,
    observer::Observer,
    plan::{Consumer, Plan},
    producers,
    program::Program,
    reading,
    report::Report,
    sqs_client, story,
    traffic::Meter,
};

/// How long a node may take to start for the first time.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// A mesh under a plan.
pub struct Nemesis {
    pub(crate) board: Arc<Board>,
    seed: u64,
    /// Each is locked for as long as a fault keeps it down.
    nodes: Vec<Mutex<Node>>,
    /// Their data directories, which faults reach also while they are down.
    disks: Vec<Disk>,
    /// By the names of their producers.
    buffers: BTreeMap<String, Mutex<BufferHost>>,
    safety: Safety,
    /// What the report has to say about the faults.
    notes: parking_lot::Mutex<Vec<String>>,
    /// What the audit has found on the disks.
    violations: parking_lot::Mutex<Violations>,
    /// Nodes start one at a time, so that each finds those before it.
    starting: Mutex<()>,
    /// Faults of the program wait for their moments one at a time.
    aiming: Mutex<()>,
    /// The idle publishers of a test.
    publishers: parking_lot::Mutex<Vec<Publisher>>,
}

impl Nemesis {
    /// A mesh without nodes. `env` is the world around them.
    pub fn new(plan: Plan, seed: u64, env: Env) -> Self {
        let (nodes, disks, safety, notes, violations, starting, publishers) = Default::default();
        Self {
            board: Arc::new(Board::new(plan, env)),
            seed,
            nodes,
            disks,
            buffers: BTreeMap::new(),
            safety,
            notes,
            violations,
            starting,
            aiming: Mutex::default(),
            publishers,
        }
    }

    /// Start the plan's next node on `host`, unless a fault is to add it.
    ///
    /// # Errors
    /// It does not start.
    #[bruit_env::compiled_once(local)]
    pub async fn add(&mut self, config: Config, host: Box<dyn Host>) -> Result<()> {
        let (plan, position) = (&self.board.plan, self.nodes.len());
        let mut node = Node::new(position, config, host, Arc::clone(&self.board));
        if plan.adds(position) {
            self.board.now.lock().absent.insert(position);
        } else {
            let started = timeout(START_TIMEOUT, node.start()).await.ok();
            started
                .with_context(|| format!("node {} is not ready after a minute", self.name_of(position)))??;
        }
        let clone = plan.may_hit(position, Kind::Clone).then(|| node.clone_elsewhere()).transpose()?;
        self.disks.push(Disk::new(node.drive(), clone));
        self.nodes.push(Mutex::new(node));
        Ok(())
    }

    /// Wait until all nodes know each other, and have the plan's topics, its policies and their replicas.
    ///
    /// # Errors
    /// That does not happen within a minute.
    #[bruit_env::compiled_once(local)]
    pub async fn prepare(&self) -> Result<()> {
        Observer::new(&self.board).prepare().await?;
        amqp_publishing::prepare(&self.board).await?;
        sqs_client::prepare(&self.board).await
    }

    /// Wait for the first client, which may be an application that only listens.
    pub async fn first_client(&self) {
        select! {
            biased;
            () = self.board.until(|now| now.connections > 0) => {}
            () = application::until_listening(&self.board) => {}
        }
    }

    /// Run the plan's clients and faults, and `tell` of each fault. `cut_short` ends the run early. On return every fault
    /// is over and the producers have stopped. The consumers go on.
    ///
    /// # Errors
    /// A node or the program does not start again, or a producer of the plan cannot go on.
    #[bruit_env::compiled_once(local)]
    pub async fn run(&self, program: Option<&Program>, cut_short: &Exiting, tell: fn(&str)) -> Result<()> {
        self.start_buffers().await?;
        let (board, plan, began) = (&self.board, &self.board.plan, Instant::now());
        board.ledger.lock().began = Some(board.env.wall_ms());
        *board.meter.lock() = Meter::default();
        board.spawn(Observer::new(board).watch());
        if plan.is_inspected {
            board.spawn(Observer::new(board).consult());
        }
        if !unused::audited(plan).is_empty() {
            board.spawn(Observer::new(board).list_channels());
        }
        for topic in &plan.readers {
            board.spawn(reading::read(Arc::clone(board), topic.clone()));
        }
        bindings::start(board, self.seed);
        let consumers = plan.consumers.iter().flat_map(|group| {
            (1..=group.count)
                .map(|number| Consumer { name: format!("{} {number}", group.name), ..group.clone() })
        });
        for (number, consumer) in consumers.enumerate() {
            board.spawn(load::consume_steadily(Arc::clone(board), consumer, number));
        }
        let stage = Stage { program, cut_short, tell, began, end: began + plan.length };
        producers::run_during(board, cut_short, tell, self.inflict_all(&stage)).await?;

        let outside = &mut board.ledger.lock().outside;
        outside.acks_to_lose.clear();
        outside.oks_to_lose.clear();
        outside.timing.oks_to_delay = 0;
        outside.partial_batches.are_wanted = false;
        Ok(())
    }

    /// Carry out all faults. Return once the plan has ended, and all its nodes are running.
    async fn inflict_all(&self, stage: &Stage<'_>) -> Result<()> {
        let (plan, (end, over)) = (&self.board.plan, exit::channel());
        let faults = async {
            let strikes = plan.schedule(self.seed).into_iter().enumerate();
            try_join_all(strikes.map(|(position, fault)| self.carry_out(Strike { stage, position, fault })))
                .await?;
            let _ = timeout_at(stage.end, stage.cut_short.told()).await;
            // Their `add` was skipped, or the run was cut short before it.
            let absent = self.board.now.lock().absent.clone();
            try_join_all(absent.into_iter().map(|node| self.start_absent(stage, node))).await?;
            end.tell();
            anyhow::Ok(())
        };
        let frail = (0..plan.nodes.len()).filter(|node| plan.may_hit(*node, Kind::FailDisk));
        let supervisors = try_join_all(frail.map(|node| self.revive(stage, node, &over)));
        try_join!(biased; faults, supervisors, self.harm_first_jobs(stage, &over).map(Ok)).map(drop)
    }

    /// Where a node runs now, if it does.
    fn process_of(&self, node: usize) -> Option<Addresses> {
        self.board.now.lock().running.get(&node).copied()
    }

    /// Send a request as an operator with this much `patience` would.
    async fn ask(&self, method: Method, node: Addresses, target: &str, patience: Duration) -> Result<Value> {
        let observer = Observer::new(&self.board);
        timeout(patience, observer.ask(method, node.http, target))
            .await
            .ok()
            .context("there is no response")?
    }

    /// Wait for the buffers, and give consumers the plan's time to catch up, unless that is `cut_short`.
    ///
    /// # Errors
    /// The nodes do not find each other again.
    #[bruit_env::compiled_once(local)]
    pub async fn settle(&self, cut_short: &Exiting) -> Result<()> {
        self.await_buffers(cut_short).await?;
        let now = self.board.clock();
        self.board.ledger.lock().ended = Some(now);
        self.examiner().wait_for_restart(cut_short).await;
        self.examiner().wait_for_late_repeats(cut_short).await;
        self.examiner().wait_for_stranded(cut_short).await;
        let observer = Observer::new(&self.board);
        observer.compare_policies(cut_short).await?;
        observer.settle(cut_short).await?;
        observer.list_deletions().await?;
        observer.take_census(cut_short).await;
        Ok(())
    }

    /// Count the messages that are left now that the program has exited. It may have published until then.
    #[bruit_env::compiled_once(local)]
    pub async fn count_again(&self) {
        if let Err(error) = Observer::new(&self.board).count_at_exit().await {
            self.notes.lock().push(format!("LEFT is from before the program's exit: {error}"));
        }
    }

    /// What looks at the consumers once the faults are over.
    pub fn examiner(&self) -> Examiner<'_> {
        Examiner::new(&self.board)
    }

    /// Judge the run. `done` is the program's log of its work.
    pub fn report(&self, done: &str, ended_early: bool) -> Report {
        let (plan, now) = (&self.board.plan, self.board.clock());
        let mut report = judge::report(plan, self.seed, &self.board.ledger.lock(), now, done);
        report.traffic = self.board.meter.lock().report(plan);
        report.notes.extend(self.notes.lock().iter().cloned());
        report.judge_audit(plan, &self.board.ledger.lock(), self.violations.lock().clone());
        if ended_early && !plan.producers.is_empty() {
            report.fail(
                "program",
                "the program exited while the plan was still publishing. Does it reconnect?",
            );
        }
        let was_struck = self.board.ledger.lock().outside.was_struck;
        if !plan.is_simulated() && !was_struck && self.board.now.lock().met.is_empty() {
            // A test suite that has come to its end is judged by its exit code, and a plan without faults has missed none.
            if ended_early && plan.producers.is_empty() {
                report.notes.push("the program ended before a fault met it: repeat its tests, or write a plan with earlier faults".to_owned());
            } else if plan.random.is_some() || !plan.faults.is_empty() {
                report.fail("tested", "no fault met a client, so nothing was tested");
            }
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
    #[bruit_env::compiled_once(local)]
    pub async fn stop(mut self) -> Result<()> {
        self.kill_buffers().await;
        try_join_all(self.nodes.iter_mut().map(|node| node.get_mut().stop(Kind::Restart))).await.map(drop)
    }
}

/// The clients of a Rust test.
impl Nemesis {
    /// Publish a message, at one node after the other until it is accepted.
    ///
    /// # Errors
    /// The topic or the body is invalid.
    #[bruit_env::compiled_once(local)]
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
        FaultProxy::connect(&self.board, self.position_of(node)?, client)
    }

    /// The same to the node's HTTP port.
    ///
    /// # Errors
    /// As [`connect`](Self::connect).
    pub fn connect_http(&self, client: &str, node: &str) -> io::Result<Conn> {
        FaultProxy::connect_http(&self.board, self.position_of(node)?, client)
    }

    /// The same over AMQP. With a `heartbeat_s` of 0 there are no heartbeats.
    ///
    /// # Errors
    /// As [`connect`](Self::connect), or the node turns the client away.
    pub async fn connect_amqp(
        &self,
        client: &str,
        node: &str,
        heartbeat_s: u16,
    ) -> Result<amqp_client::Connection> {
        amqp_client::Connection::to(&self.board, self.position_of(node)?, client, heartbeat_s).await
    }

    /// The settings of a `bruit-client` that is given one of the plan's nodes, and finds the others.
    ///
    /// # Errors
    /// The plan has no such node.
    pub fn client(&self, client: &str, node: &str) -> io::Result<bruit_client::Builder> {
        Ok(FaultProxy::client(&self.board, self.position_of(node)?, client))
    }

    /// The bytes that some nodes have sent to others so far. `None` unless both names stand for nodes.
    pub fn bytes_sent(&self, from: &str, to: &str) -> Option<u64> {
        let (plan, meter) = (&self.board.plan, self.board.meter.lock());
        let [senders, receivers] = [from, to].map(|name| plan.nodes_called(name));
        let meant =
            meter.totals(plan).filter(|([from, to], _)| senders.contains(from) && receivers.contains(to));
        let bytes = meant.map(|(_, bytes)| bytes).sum();
        (!senders.is_empty() && !receivers.is_empty()).then_some(bytes)
    }

    fn position_of(&self, node: &str) -> io::Result<usize> {
        let position = self.board.plan.nodes.iter().position(|(name, _)| name == node);
        position
            .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, format!("the plan has no node {node}")))
    }
}

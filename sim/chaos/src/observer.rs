//! Talks to the nodes over HTTP, past their fault proxies: it sets them up, follows their replicas, and sees what is left.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use bruit_access::http_client::{Bounds, HttpClient, HttpServer};
use bruit_env::exit::Exiting;
use bruit_wire::human::counted;
use bytes::Bytes;
use futures_util::future::join_all;
use http::{Method, Request, Response};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use crate::{
    audit::INTERVAL_MS,
    binary,
    board::{Addresses, Board},
    evidence::{Takeover, Verdict},
    fault::Kind,
    json::{list, number, text},
    ledger::{Backlog, Ledger},
    leftovers,
    loss::{self, Loss, Reason},
};

/// How long the nodes may take to find each other.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// How long after the faults a message that no node shows may still turn up.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often the nodes are asked about their replicas.
pub(crate) const SAMPLE_MS: u64 = 500;
/// A node that takes longer to answer is left out of that sample.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a producer waits for the node beside it to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(5);
const COPIES: &str = "/mesh/copies?nodes=here";
const DOCTOR: &str = "/ui/data?rows=10&sort=both&again=1&fresh=1";
const BOUNDS: Bounds = Bounds { connect: JOIN_TIMEOUT, answer: JOIN_TIMEOUT, body_max: 256 << 20 };

pub(crate) struct Observer {
    board: Arc<Board>,
    http: HttpClient,
}

impl Observer {
    pub(crate) fn new(board: &Arc<Board>) -> Self {
        Self { board: Arc::clone(board), http: HttpClient::new(&board.env, Default::default()) }
    }

    /// Wait until the nodes know each other, give each the plan's topics and policies, and wait for their replicas.
    pub(crate) async fn prepare(&self) -> Result<()> {
        let plan = &self.board.plan;
        for (_, node) in self.running() {
            self.until(node, "/nodes", |nodes| self.is_whole(nodes))
                .await
                .context("the nodes do not find each other")?;
            for target in plan.first_requests() {
                self.ask(Method::POST, node, target).await?;
            }
        }
        for (name, node) in self.running() {
            let position = plan.nodes.iter().position(|(it, _)| it == name);
            let replicas = position.map_or(0, |position| plan.first_replicas(position));
            let replicated = self.until(node, COPIES, |copies| complete_replicas(copies) >= replicas);
            replicated.await.with_context(|| format!("{name} finds no replica: are the disks too small?"))?;
        }
        Ok(())
    }

    /// Wait until a node runs and says that it is ready, as a program beside it does. Give up on the latter after a while.
    pub(crate) async fn await_readiness(&self, node: usize) {
        self.board.until(|now| now.running.contains_key(&node)).await;
        let is_ready = async || {
            let Some(process) = self.board.now.lock().running.get(&node).copied() else { return false };
            self.ask(Method::GET, process.http, "/health/ready").await.is_ok()
        };
        let poll = async {
            let mut pause = Duration::from_millis(1);
            while !is_ready().await {
                sleep(pause).await;
                pause = POLL_INTERVAL.min(pause * 2);
            }
        };
        let _ = timeout(READY_TIMEOUT, poll).await;
    }

    /// Record failovers, and how many messages are on one disk only.
    pub(crate) async fn watch(self) {
        // The owners that each process was last seen to serve.
        let mut served: BTreeMap<usize, (Addresses, BTreeSet<String>)> = BTreeMap::new();
        loop {
            sleep(Duration::from_millis(SAMPLE_MS)).await;
            let running = self.board.now.lock().running.clone();
            // A fault may stop or stall a node at any moment.
            let ask =
                |process: &Addresses| timeout(SAMPLE_TIMEOUT, self.ask(Method::GET, process.http, COPIES));
            let answers = join_all(running.values().map(ask)).await;

            let (now, mut reports) = (self.board.clock(), BTreeMap::new());
            let mut ledger = self.board.ledger.lock();
            for ((node, process), answer) in running.into_iter().zip(answers) {
                let Ok(Ok(copies)) = answer else { continue };
                let before = served.remove(&node).filter(|(earlier, _)| *earlier == process);
                let before = before.map(|(_, owners)| owners).unwrap_or_default();
                served.insert(node, (process, self.note_failovers(&mut ledger, now, node, &copies, &before)));
                if let Some(evidence) = &mut ledger.evidence {
                    evidence.sample(now, node, &copies);
                }
                reports.insert(self.board.plan.nodes[node].0.as_str(), copies);
            }
            ledger.on_one_disk.push((now, on_one_disk(&reports, self.board.plan.most_copies())));
        }
    }

    /// Record what `bruit doctor` says, at one node after the other.
    pub(crate) async fn consult(self) {
        let interval = Duration::from_millis(INTERVAL_MS);
        for turn in 0.. {
            sleep(interval).await;
            let running = Vec::from_iter(self.board.now.lock().running.clone());
            let Some((node, process)) = running.get(turn % running.len().max(1)) else { continue };
            let asked = self.board.clock();
            if let Ok(Ok(answer)) = timeout(interval, self.ask(Method::GET, process.http, DOCTOR)).await
                && let Some(evidence) = &mut self.board.ledger.lock().evidence
            {
                evidence.verdicts.push(Verdict::of(asked, *node, &answer));
            }
        }
    }

    /// Record the owners that a node serves now and did not `before`. Return all that it serves.
    fn note_failovers(
        &self,
        ledger: &mut Ledger,
        now: u64,
        server: usize,
        copies: &Value,
        before: &BTreeSet<String>,
    ) -> BTreeSet<String> {
        let mut served = BTreeSet::new();
        for owner in list(&copies["owners"]).iter().filter(|owner| owner["handed_out"] == true) {
            let (id, host) = (owner["node"].to_string(), text(&owner["host"]));
            if let Some(outage) = ledger.outage(host) {
                outage.failover_ms.get_or_insert(now);
            }
            served.insert(id.clone());
            if before.contains(&id) {
                continue;
            }

            let left = number(&owner["messages"]) * self.board.plan.bundle();
            let left =
                if left == 0 { String::new() } else { format!(", which left {}", counted(left, "message")) };
            // A node that started during a partition knows the others by their ids only.
            let host = if host.is_empty() { "another node" } else { host };
            ledger.note(now, format!("{} takes over for {host}{left}", self.board.plan.nodes[server].0));
            if let Some(evidence) = &mut ledger.evidence {
                evidence.takeovers.push(Takeover { at: now, server, owner: id, host: host.to_owned() });
            }
        }
        served
    }

    /// Give consumers time to catch up, and record what is left then.
    pub(crate) async fn settle(&self, cut_short: &Exiting) -> Result<()> {
        let (node, began) = (self.running().first().context("no node is running")?.1, Instant::now());
        loop {
            sleep(POLL_INTERVAL).await;
            let whole = self.until(node, "/nodes", |nodes| self.is_whole(nodes));
            whole.await.context("the nodes have not found each other again")?;
            let since_ms = began.elapsed().as_millis() as u64;
            let queues = self.ask(Method::GET, node, "/mesh/queues").await?;
            let backlogs = backlogs(&queues, since_ms);
            let is_done = list(&queues["missing"]).is_empty() && backlogs.values().all(|it| !it.is_behind);
            // Nodes whose disks are gone stay on the list as down or away. Any other that is missing may have messages.
            let is_gone =
                |node: &Value| ["down for", "away for"].iter().any(|it| text(&node["why"]).starts_with(it));
            let is_partial = !list(&queues["missing"]).iter().all(is_gone)
                || !self.is_whole(&self.ask(Method::GET, node, "/nodes").await?);
            self.board.ledger.lock().is_partial = is_partial;
            self.board.ledger.lock().backlogs = Some(backlogs.clone());
            if is_done || cut_short.is_told() || began.elapsed() >= self.board.plan.settle {
                self.list_backlogs(node, &backlogs).await;
                let now = self.board.clock();
                self.board.ledger.lock().settled = now;
                // The messages of a node that was just destroyed are in no queue until its replica takes over.
                if began.elapsed() >= FAILOVER_TIMEOUT || !self.misses_messages() {
                    return Ok(());
                }
                sleep(Duration::from_secs(1)).await;
            }
        }
    }

    /// Record which messages are left, wherever that decides whether any are lost.
    async fn list_backlogs(&self, node: SocketAddr, backlogs: &BTreeMap<String, Backlog>) {
        self.board.ledger.lock().held.clear();
        for (queue, backlog) in backlogs {
            let is_open = matches!(
                loss::judge(&self.board.plan, &self.board.ledger.lock(), queue),
                Loss::AtLeast(_) | Loss::NotCounted(Reason::NotListed)
            );
            if !is_open {
                continue;
            }
            let get = async |target: String| self.page(node, &target).await;
            let held = leftovers::held(queue, backlog.is_held_back, get).await;
            self.board.ledger.lock().held.extend(held.map(|held| (queue.clone(), held)));
        }
    }

    /// Fetch a page of `/messages`. It is `Null` if there is no such queue.
    async fn page(&self, node: SocketAddr, target: &str) -> Option<Value> {
        match self.exchange(Method::GET, node, target).await.ok()? {
            answer if answer.status() == 404 => Some(Value::Null),
            answer if answer.status() == 200 => serde_json::from_slice(answer.body()).ok(),
            _ => None,
        }
    }

    fn misses_messages(&self) -> bool {
        let (plan, ledger) = (&self.board.plan, self.board.ledger.lock());
        ledger.is_partial
            || loss::channels(plan, &ledger)
                .iter()
                .any(|queue| loss::judge(plan, &ledger, queue).count() > Some(0))
    }

    fn is_whole(&self, nodes: &Value) -> bool {
        list(&nodes["producers"]).len() + self.board.now.lock().absent.len() == self.board.plan.nodes.len()
    }

    /// The name and the HTTP address of each running node. One that stalls would not answer.
    fn running(&self) -> Vec<(&str, SocketAddr)> {
        let now = self.board.now.lock();
        let awake = now.running.iter().filter(|(node, _)| now.on_node(**node, Kind::Stall).is_none());
        awake.map(|(node, at)| (self.board.plan.nodes[*node].0.as_str(), at.http)).collect()
    }

    async fn until(&self, node: SocketAddr, target: &str, holds: impl Fn(&Value) -> bool) -> Result<()> {
        let poll = async {
            while !holds(&self.ask(Method::GET, node, target).await?) {
                sleep(POLL_INTERVAL).await;
            }
            Ok(())
        };
        timeout(JOIN_TIMEOUT, poll).await.ok().context("gave up after a minute")?
    }

    pub(crate) async fn exchange(
        &self,
        method: Method,
        node: SocketAddr,
        target: &str,
    ) -> Result<Response<Bytes>> {
        let request = Request::builder().method(method).uri(target).body(Bytes::new())?;
        Ok(self.http.ask(&HttpServer::plain(node.into()), request, BOUNDS).await?)
    }

    pub(crate) async fn ask(&self, method: Method, node: SocketAddr, target: &str) -> Result<Value> {
        let answer = self.exchange(method, node, target).await?;
        ensure!(
            answer.status() == 200,
            "a node refuses {target}: {}",
            String::from_utf8_lossy(answer.body())
        );
        let mut answer = serde_json::from_slice(answer.body()).unwrap_or_default();
        binary::rename_hosts(&self.board, &mut answer);
        Ok(answer)
    }
}

/// Count the messages that have lost all copies but one, from what each running node says.
fn on_one_disk(reports: &BTreeMap<&str, Value>, most_copies: usize) -> u64 {
    let is_alone = |copies: &&Value| {
        number(&copies["wanted"]).max(most_copies as u64) <= 2 || complete_replicas(copies) == 0
    };
    let known: u64 = reports.values().filter(is_alone).map(|copies| number(&copies["at_risk"])).sum();
    // A replica counts an owner's messages only once it has noticed that the owner is down.
    let mut orphans: BTreeMap<&str, Vec<&Value>> = BTreeMap::new();
    for owner in reports.values().flat_map(|copies| list(&copies["owners"])) {
        if !reports.contains_key(text(&owner["host"]))
            && (owner["messages"] != 0 || owner["handed_out"] == true)
        {
            orphans.entry(text(&owner["node"])).or_default().push(owner);
        }
    }
    let unnoticed = orphans.values().filter(|copies| copies.len() == 1 && copies[0]["handed_out"] == false);
    known + unnoticed.map(|copies| number(&copies[0]["messages"])).sum::<u64>()
}

/// Read `/mesh/queues`, `since_ms` after the faults ended.
fn backlogs(queues: &Value, since_ms: u64) -> BTreeMap<String, Backlog> {
    let mut backlogs: BTreeMap<String, Backlog> = BTreeMap::new();
    for topic in list(&queues["topics"]) {
        for channel in list(&topic["channels"]) {
            let left: u64 = ["depth", "in_flight", "deferred"].iter().map(|key| number(&channel[key])).sum();
            let name = text(&channel["channel"]);
            let living = name.strip_suffix(".dead");
            let backlog =
                backlogs.entry(format!("{}/{}", text(&topic["topic"]), living.unwrap_or(name))).or_default();
            if living.is_some() {
                backlog.dead = left;
                continue;
            }
            backlog.left = left + number(&topic["depth"]);
            backlog.is_behind =
                left > 0 && channel["oldest_ms"].as_u64().is_none_or(|age| age + 100 >= since_ms);
            backlog.is_paused = topic["paused"] == true || channel["paused"] == true;
            backlog.is_held_back = number(&topic["depth"]) > 0;
            backlog.consumers = number(&channel["consumers"]);
        }
    }
    backlogs
}

fn complete_replicas(copies: &Value) -> usize {
    list(&copies["holders"]).iter().filter(|replica| replica["complete"] == true).count()
}

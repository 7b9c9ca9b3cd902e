//! Records what the nodes say of their replicas and their health while the faults go on.
//!
//! A fault may stop or stall a node at any moment, so each request has a timeout, and a sample is of the nodes that have responded.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bruit_plans::json::{list, number, text};
use bruit_wire::human::{bytes, counted};
use futures_util::future::join_all;
use http::Method;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::{COPIES, DOCTOR, Observer, complete_replicas};
use crate::{
    audit::INTERVAL_MS,
    board::Addresses,
    evidence::{Takeover, Verdict},
    ledger::Ledger,
    plan::sample_ms,
};

/// A node that takes longer to answer is left out of that sample.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(1);

/// A node that lacks a replica for so many milliseconds, while no fault hits any node, is not just changing it.
const UNEXPLAINED_MS: u64 = 10_000;

/// A time in which a node has too few replicas, and no fault explains it.
struct Shortage {
    since: u64,
    is_told: bool,
}

impl Observer {
    /// Record failovers, and how many messages are on one disk only.
    pub(crate) async fn watch(self) {
        // The owners that each process was last seen to serve.
        let mut served: BTreeMap<usize, (Addresses, BTreeSet<String>)> = BTreeMap::new();
        let mut shortages = BTreeMap::new();
        loop {
            sleep(Duration::from_millis(sample_ms(&self.board.plan))).await;
            tracing::debug!("traffic so far: {}", self.board.meter.lock());
            let running = self.board.now.lock().running.clone();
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
                self.note_shortage(&mut ledger, now, node, &copies, &mut shortages);
                if let Some(evidence) = &mut ledger.evidence {
                    evidence.sample(now, node, &copies);
                }
                reports.insert(self.board.plan.nodes[node].0.as_str(), copies);
            }
            ledger.on_one_disk.push((now, on_one_disk(&reports, self.board.plan.most_copies())));
        }
    }

    /// Record what `bruit doctor` says and what it counts, at one node after the other.
    pub(crate) async fn consult(self) {
        let interval = Duration::from_millis(INTERVAL_MS);
        for turn in 0..=usize::MAX {
            sleep(interval).await;
            let running = Vec::from_iter(self.board.now.lock().running.clone());
            let Some((node, process)) = running.get(turn % running.len().max(1)) else { continue };
            let asked = self.board.clock();
            let answer = timeout(interval, self.ask(Method::GET, process.http, DOCTOR)).await;
            let answered = self.board.clock();
            if let Ok(Ok(answer)) = answer
                && let Some(evidence) = &mut self.board.ledger.lock().evidence
            {
                evidence.verdicts.push(Verdict::of(asked, *node, &answer));
                evidence.count(&(asked..=answered), &answer);
            }
        }
    }

    /// Record when other nodes stop taking the copies of a node, and when they take them again.
    fn note_shortage(
        &self,
        ledger: &mut Ledger,
        now: u64,
        node: usize,
        copies: &Value,
        shortages: &mut BTreeMap<usize, Shortage>,
    ) {
        let (plan, name) = (&self.board.plan, &self.board.plan.nodes[node].0);
        let (replicas, wanted) =
            (number(&copies["have"]).saturating_sub(1), plan.first_replicas(node) as u64);
        if replicas >= wanted {
            if shortages.remove(&node).is_some_and(|it| it.is_told) {
                ledger.note(now, format!("other nodes take the copies of {name} again"));
            }
            return;
        }

        let conditions = self.board.now.lock();
        let shortage = shortages.entry(node).or_insert(Shortage { since: now, is_told: false });
        if conditions.running.len() + conditions.absent.len() < plan.nodes.len()
            || conditions.faults.values().any(|fault| !fault.nodes().is_empty())
        {
            shortage.since = now;
        }
        if now < shortage.since + UNEXPLAINED_MS || std::mem::replace(&mut shortage.is_told, true) {
            return;
        }
        // Nodes decline copies well before they refuse publishes.
        let others = conditions
            .free_bytes
            .iter()
            .filter(|(other, _)| **other < plan.nodes.len() && plan.may_copy(node, **other));
        let free = others.map(|(_, free)| free.saturating_mul(plan.disk_scale())).min();
        let free = free.filter(|free| free / 4 < plan.config.journal.min_free_bytes);
        let why = free
            .map(|free| format!(", and their disks are down to {} free", bytes(free)))
            .unwrap_or_default();
        let replicas = format!("{replicas} of {}", counted(wanted, "replica"));
        ledger.note(shortage.since, format!("{name} has {replicas}: other nodes take no more copies{why}"));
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

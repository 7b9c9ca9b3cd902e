//! `when safe`: a fault waits until the mesh itself says that the disks of its nodes can be lost.

use std::{collections::BTreeMap, time::Duration};

use bruit_plans::{
    fault::{Fault, Kind},
    json::{list, number, text},
};
use futures_util::future::join_all;
use http::Method;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use super::{
    Nemesis,
    strike::{Held, Skipped, Strike},
};
use crate::audit::DAMAGE_FOUND_MS;

/// The longest that a fault waits.
const WAIT_MAX: Duration = Duration::from_secs(120);
/// The time that the mesh gets to notice a new node, or a disk that was harmed.
const CALM: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// An answer that takes longer says too little about now.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// What the faults that wait for safety know of the others.
#[derive(Default)]
pub(super) struct Safety {
    harms: Mutex<Harms>,
    /// A fault has it from its sample until it strikes, so the next one's sample comes after that.
    turn: tokio::sync::Mutex<()>,
}

/// The faults that harm a disk.
#[derive(Default)]
struct Harms {
    in_progress: usize,
    last_ended: Option<Instant>,
    last_damaged: Option<Instant>,
}

/// A fault that harms a disk is in progress until this is dropped.
pub(super) struct Harm<'a>(&'a Safety);

impl Safety {
    pub(super) fn harm(&self, kind: Kind) -> Harm<'_> {
        let mut harms = self.harms.lock();
        harms.in_progress += 1;
        if kind == Kind::Damage {
            harms.last_damaged = Some(Instant::now());
        }
        Harm(self)
    }

    /// Whether the last damage has to have been found. Until then the nodes cannot say that it has put a message at risk.
    fn is_read_back(&self) -> bool {
        self.harms.lock().last_damaged.is_none_or(|at| at.elapsed() >= Duration::from_millis(DAMAGE_FOUND_MS))
    }

    fn is_calm(&self) -> bool {
        let harms = self.harms.lock();
        harms.in_progress == 0 && harms.last_ended.is_none_or(|ended| ended.elapsed() >= CALM)
    }
}

impl Drop for Harm<'_> {
    fn drop(&mut self) {
        let mut harms = self.0.harms.lock();
        harms.in_progress -= 1;
        harms.last_ended = Some(Instant::now());
    }
}

impl Nemesis {
    /// Return at a moment at which the fault is safe. It has to strike before its next await.
    pub(super) async fn await_safety(
        &self,
        Strike { stage, fault, .. }: &Strike<'_>,
    ) -> Result<Held<'_>, Skipped> {
        let mut doubt = "the plan has ended".to_owned();
        let wait = async {
            loop {
                match self.hold_if_safe(fault).await {
                    Ok(held) => return held,
                    Err(why) => doubt = why,
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let held = stage.within_plan(timeout(WAIT_MAX, wait)).await.and_then(Result::ok);
        held.ok_or(doubt)
    }

    async fn hold_if_safe(&self, fault: &Fault) -> Result<Held<'_>, Skipped> {
        self.check_calm(fault)?;
        let _turn = self.safety.turn.lock().await;
        let running = self.board.now.lock().running.clone();
        let ask = |process| self.ask(Method::GET, process, "/mesh/copies?nodes=here", ANSWER_TIMEOUT);
        let answers = join_all(running.values().copied().map(ask)).await;

        let mut reports = BTreeMap::new();
        for (node, answer) in running.keys().zip(answers) {
            let name = self.name_of(*node);
            let copies = answer.map_err(|_| format!("{name} does not respond"))?;
            if copies["at_risk"] != 0 {
                return Err(format!("{name} has messages at risk"));
            }
            reports.insert(*node, copies);
        }
        if fault.kind.harms_disk() && !self.safety.is_read_back() {
            return Err("a damaged record may not have been found yet".to_owned());
        }
        for (node, copies) in reports.iter().filter(|(node, _)| fault.nodes().contains(node)) {
            self.check_replicas(fault, self.name_of(*node), copies)?;
        }

        // Other faults may have struck while the nodes answered.
        self.check_calm(fault)?;
        let held = self.try_hold(fault).filter(|_| self.board.now.lock().running == running);
        held.ok_or_else(|| "a node is starting or stopping".to_owned())
    }

    fn check_calm(&self, fault: &Fault) -> Result<(), Skipped> {
        let seconds = CALM.as_secs();
        if !self.safety.is_calm() {
            return Err(format!("a disk was lost, drained, restored or damaged less than {seconds} s ago"));
        }
        let others =
            |node: &usize| !fault.nodes().contains(node) && self.board.plan.config_of(*node).copies.hold;
        if fault.kind == Kind::Replace && !self.board.now.lock().running.keys().any(others) {
            return Err("no node that keeps copies would be left".to_owned());
        }
        // A clone takes the place of an original that does not answer it.
        let is_cut_off = |node: &&usize| self.board.now.lock().on_node(**node, Kind::Partition).is_some();
        if let Some(node) = fault.nodes().iter().find(is_cut_off).filter(|_| fault.kind == Kind::Clone) {
            return Err(format!("{} is behind a partition", self.name_of(*node)));
        }
        let is_cloned = |node: &&usize| self.board.now.lock().on_node(**node, Kind::Clone).is_some();
        if let Some(node) = fault.nodes().iter().find(is_cloned).filter(|_| fault.kind.harms_disk()) {
            return Err(format!("{} has a clone", self.name_of(*node)));
        }
        let is_new = |node: &&usize| self.process_of(**node).is_none_or(|it| it.since.elapsed() < CALM);
        match fault.nodes().iter().find(is_new).filter(|_| fault.kind != Kind::Add) {
            Some(node) => Err(format!("{} has not been running for {seconds} s", self.name_of(*node))),
            None => Ok(()),
        }
    }

    fn check_replicas(&self, fault: &Fault, name: &str, copies: &Value) -> Result<(), Skipped> {
        let complete = list(&copies["holders"]).iter().filter(|replica| replica["complete"] == true);
        let hosts = Vec::from_iter(complete.map(|replica| text(&replica["host"])));
        if hosts.len() as u64 + 1 < number(&copies["wanted"]) {
            return Err(format!("{name} has too few complete replicas"));
        }
        // The mesh promises nothing if it keeps one copy, or if all copies go at once and without a warning.
        let is_hit = |host: &&str| fault.nodes().iter().any(|node| self.name_of(*node) == *host);
        if fault.kind.harms_disk() && fault.kind != Kind::Replace && hosts.iter().all(is_hit) {
            return Err(format!("no replica of {name} would be left"));
        }
        Ok(())
    }
}

//! `drain`: retires a node with the requests that `bruit drain --wait` makes.

use std::time::Duration;

use anyhow::Result;
use bruit_plans::fault::{Fault, Kind};
use futures_util::future::try_join_all;
use http::Method;
use tokio::{
    sync::MutexGuard,
    time::{sleep, timeout},
};

use super::{
    Nemesis,
    strike::{Skipped, Strike},
};
use crate::{board::Addresses, host::Node};

/// How often the node is asked what is left.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long it may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const LEAVE: &str = "/mesh/leave?for_good=1&if_safe=1";
/// A node first waits for its open pushes. It leaves even if nobody waits for the response, and would then run on outside the mesh.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long it may take to accept that its drain is cancelled.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(120);

impl Nemesis {
    pub(super) fn check_drain(&self, fault: &Fault) -> Result<(), Skipped> {
        let now = self.board.now.lock();
        match fault.nodes().iter().find(|node| now.on_node(**node, Kind::Drain).is_some()) {
            Some(node) => Err(format!("another drain of {} is not over", self.name_of(*node))),
            None => Ok(()),
        }
    }

    pub(super) async fn drain(&self, strike: &Strike<'_>) -> Result<()> {
        let nodes = self.present(&strike.fault);
        try_join_all(nodes.into_iter().map(|node| self.drain_node(strike, node))).await.map(drop)
    }

    async fn drain_node(&self, Strike { stage, fault, .. }: &Strike<'_>, position: usize) -> Result<()> {
        let name = self.name_of(position);
        let Some(mut node) = stage.within_plan(self.retire(position)).await else {
            let is_cancelled = timeout(CANCEL_TIMEOUT, self.cancel_drain(position)).await.is_ok();
            let outcome = if is_cancelled { "was cancelled" } else { "could not be cancelled" };
            self.mention(stage, format_args!("the drain of {name} {outcome}"));
            self.notes.lock().push(format!(
                "The drain of {name} had not ended when the plan did. It {outcome}, and the disk was kept."
            ));
            return Ok(());
        };
        self.mention(stage, format_args!("{name} has handed over everything, and its disk goes"));
        if let Some(address) = fault.address {
            node.settle_at(address);
        }
        let over = async { stage.within_plan(sleep(fault.lasts)).await };
        self.outage(vec![node], Kind::Drain, over, &[]).await
    }

    /// Return the node once it has left the mesh. Until it has handed over everything, other faults may stop it.
    async fn retire(&self, position: usize) -> MutexGuard<'_, Node> {
        // Each process is asked, since one with a new disk knows nothing of the drain.
        let mut asked = None;
        loop {
            if let Some(process) = self.process_of(position) {
                if asked != Some(process) && self.post_to(process, "/mesh/drain").await {
                    asked = Some(process);
                }
                if asked == Some(process)
                    && self.has_handed_over(process).await
                    && self.knows_other(position, process).await
                    && let Ok(node) = self.nodes[position].try_lock()
                    && self.process_of(position) == Some(process)
                    && self.ask(Method::POST, process, LEAVE, LEAVE_TIMEOUT).await.is_ok()
                {
                    return node;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn has_handed_over(&self, process: Addresses) -> bool {
        let handover = self.ask(Method::GET, process, "/mesh/drain", ANSWER_TIMEOUT).await;
        handover.is_ok_and(|handover| handover["left"] == 0)
    }

    /// Whether the mesh outlives a node. Names are kept on the nodes' disks, so without another one that has them, the run
    /// would go on without its channels and policies.
    async fn knows_other(&self, position: usize, process: Addresses) -> bool {
        let topics = async |process| self.ask(Method::GET, process, "/topics", ANSWER_TIMEOUT).await.ok();
        let (known, running) = (topics(process).await, self.board.now.lock().running.clone());
        for (_, other) in running.into_iter().filter(|(other, _)| *other != position) {
            if known.is_some() && topics(other).await == known {
                return true;
            }
        }
        self.nodes.len() == 1
    }

    async fn cancel_drain(&self, position: usize) {
        loop {
            if let Some(process) = self.process_of(position)
                && self.post_to(process, "/mesh/drain?cancel=1").await
            {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn post_to(&self, process: Addresses, target: &str) -> bool {
        self.ask(Method::POST, process, target, ANSWER_TIMEOUT).await.is_ok()
    }
}

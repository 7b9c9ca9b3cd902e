//! Brings the mesh into the state in which a plan begins.

use std::time::Duration;

use anyhow::{Context, Result};
use http::Method;
use tokio::time::{sleep, timeout};

use super::{COPIES, Observer, POLL_INTERVAL, complete_replicas};

/// How long a producer waits for the node beside it to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(5);

impl Observer {
    /// Wait until the nodes know each other, give each the plan's topics and policies, and wait for their replicas.
    pub(crate) async fn prepare(&self) -> Result<()> {
        let plan = &self.board.plan;
        for (_, node) in self.running() {
            self.until(node, "/nodes", |nodes| self.is_whole(nodes))
                .await
                .context("the nodes do not find each other")?;
            self.board.ledger.lock().prepared.get_or_insert(self.board.env.wall_ms());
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
}

//! Carries out the clause `with` on simulated disks. The details of the network are in [`faulty`](crate::faulty).

use std::time::Duration;

use anyhow::Result;
use bruit_plans::fault::{Detail, Kind, Rate, Target};
use tokio::{
    select,
    time::{Instant, sleep},
};

use super::{Nemesis, strike::Strike};
use crate::host::Node;

const POLL_INTERVAL: Duration = Duration::from_millis(1);

impl Nemesis {
    /// If a crash is aimed at a disk operation, wait until one of its nodes is in the middle of that. The fault begins then.
    pub(super) async fn await_operation(&self, strike: &mut Strike<'_>) {
        let detail @ Detail::Operation(_) = &strike.fault.detail else { return };
        if matches!(strike.fault.target, Target::Buffer(_)) {
            return;
        }
        let nodes = self.present(&strike.fault);
        nodes.iter().for_each(|node| self.disks[*node].drive.arm(detail, Duration::ZERO));
        strike.stage.within_plan(self.until_struck(&nodes, detail)).await;
        // A frozen disk goes on only after a crash, so that comes even if the plan has ended.
        let _ = strike.postpone(self.board.clock());
    }

    /// Start a node that is down, and end it in the middle of a disk `operation`, or as soon as it has recovered.
    pub(super) async fn crash_in_recovery(&self, node: &mut Node, kind: Kind, operation: u64) -> Result<()> {
        let detail = Detail::Operation(operation);
        let position = [node.position];
        self.disks[node.position].drive.arm(&detail, Duration::ZERO);
        select! {
            biased;
            () = self.until_struck(&position, &detail) => {}
            started = node.start() => drop(started?),
        }
        node.stop(kind).await
    }

    /// Have disks fail, fill up or slow down as the fault's detail says.
    pub(super) async fn impair_disks(&self, strike: &Strike<'_>) {
        let Strike { stage, fault, .. } = strike;
        fault.nodes().iter().for_each(|node| self.disks[*node].drive.arm(&fault.detail, fault.by));
        if matches!(fault.detail, Detail::Failing(_, Rate::Once)) {
            stage.within_plan(self.until_struck(fault.nodes(), &fault.detail)).await;
        }
        self.endure(strike).await;

        for &node in fault.nodes() {
            self.disks[node].drive.disarm(&fault.detail);
            if fault.kind == Kind::FailDisk {
                // The node may be about to exit because of the last error.
                self.board.now.lock().disk_errors.insert(node, Instant::now());
            }
        }
    }

    /// Kill each node, and flip bits in its files while it is down.
    pub(super) async fn flip_bits(&self, Strike { fault, .. }: &Strike<'_>) -> Result<()> {
        for node in self.present(fault) {
            let flip = async { self.disks[node].drive.arm(&fault.detail, Duration::ZERO) };
            self.outage(vec![self.nodes[node].lock().await], Kind::Kill, flip, &[]).await?;
        }
        Ok(())
    }

    async fn until_struck(&self, nodes: &[usize], detail: &Detail) {
        while !nodes.iter().any(|node| self.disks[*node].drive.has_struck(detail)) {
            sleep(POLL_INTERVAL).await;
        }
    }
}

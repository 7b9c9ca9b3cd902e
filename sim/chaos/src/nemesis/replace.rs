//! `destroy` and `replace`: hosts go with their disks, without a warning or after SIGTERM, and empty ones take their places.

use std::time::Duration;

use anyhow::Result;
use bruit_plans::fault::{Fault, Kind};
use bruit_wire::human::span;
use futures_util::future::try_join_all;

use super::{
    Nemesis,
    strike::{Held, Skipped, Strike},
};
use crate::{host::Node, ledger::Shutdown};

/// How long a host outlasts SIGTERM, as a pod does by default.
const GRACE: Duration = Duration::from_secs(30);

impl Nemesis {
    /// Whether the mesh's catalogue outlasts a fault. Otherwise the run would go on without its channels, policies and routes.
    pub(super) fn check_other_disk(&self, fault: &Fault) -> Result<(), Skipped> {
        let mut others = (0..self.nodes.len()).filter(|node| !fault.nodes().contains(node));
        match others.any(|other| self.has_catalogue_of(fault, other)) {
            true => Ok(()),
            false => Err("no other disk has the mesh's channels and policies".to_owned()),
        }
    }

    /// Whether a node has a disk, and has been in touch with those of a `fault` since the last request and since it got that disk.
    fn has_catalogue_of(&self, fault: &Fault, node: usize) -> bool {
        let (is_absent, cut_off_ms) = {
            let now = self.board.now.lock();
            let cuts = |it: &&Fault| {
                it.kind == Kind::Partition && fault.nodes().iter().all(|own| it.separates(*own, node))
            };
            (
                now.absent.contains(&node),
                now.faults.values().filter(cuts).map(|it| it.at.as_millis() as u64).min(),
            )
        };
        let ledger = self.board.ledger.lock();
        let outages = || ledger.outages.iter().filter(|it| it.node == self.name_of(node));
        let down_ms = outages().find(|it| it.until_ms.is_none()).map(|it| it.from_ms);

        let has_missed = |since_ms: u64| {
            let mut without_disk =
                outages().filter(|it| matches!(it.kind, Kind::Drain | Kind::Destroy | Kind::Replace));
            without_disk.any(|it| it.until_ms.is_none_or(|back_ms| back_ms >= since_ms))
                || ledger.operations.iter().any(|request| request.sent >= since_ms)
        };
        !is_absent && !down_ms.into_iter().chain(cut_off_ms).any(has_missed)
    }

    pub(super) async fn replace_hosts(&self, strike: &Strike<'_>, mut nodes: Held<'_>) -> Result<()> {
        let told_ms = self.note_outage(&nodes, strike.fault.kind);
        try_join_all(nodes.iter_mut().map(|node| self.remove_host(strike, node, told_ms))).await?;
        self.endure(strike).await;
        self.end_outage(nodes).await
    }

    async fn remove_host(&self, strike: &Strike<'_>, node: &mut Node, told_ms: u64) -> Result<()> {
        if strike.fault.kind == Kind::Replace {
            let has_ended = node.shut_down(GRACE).await?;
            let (name, now) = (self.name_of(node.position), self.board.clock());
            let how = if has_ended { "has stopped" } else { "is killed" };
            self.mention(
                strike.stage,
                format_args!("{name} {how} after {}, and its disk goes", span(now.saturating_sub(told_ms))),
            );
            let shutdown = Shutdown { fault: strike.position, node: node.position, took: told_ms..=now };
            self.board.ledger.lock().shutdowns.push(shutdown);
        }

        self.take_down(node, Kind::Destroy).await?;
        if let Some(address) = strike.fault.address {
            node.settle_at(address);
        }
        Ok(())
    }
}

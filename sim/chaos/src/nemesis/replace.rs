//! `destroy` and `replace`: hosts go with their disks, without a warning or after SIGTERM, and empty ones take their places.

use std::time::Duration;

use anyhow::Result;
use bruit_wire::human::span;
use futures_util::future::try_join_all;

use super::{
    Nemesis,
    strike::{Held, Skipped, Strike},
};
use crate::{
    fault::{Fault, Kind},
    host::Node,
    ledger::{Outage, Shutdown},
};

/// How long a host outlasts SIGTERM, as a pod does by default.
const GRACE: Duration = Duration::from_secs(30);

impl Nemesis {
    /// Whether the mesh's catalogue outlasts a fault. Otherwise the run would go on without its channels, policies and routes.
    pub(super) fn check_other_disk(&self, fault: &Fault) -> Result<(), Skipped> {
        let mut others = (0..self.nodes.len()).filter(|node| !fault.nodes().contains(node));
        let absent = self.board.now.lock().absent.clone();
        let ledger = self.board.ledger.lock();
        let outage = |node: usize| {
            ledger.outages.iter().find(|it| it.until_ms.is_none() && it.node == self.name_of(node))
        };
        // A request that was made since a node went is on none of its disks.
        let lacks_news = |it: &Outage| {
            matches!(it.kind, Kind::Drain | Kind::Destroy)
                || ledger.operations.iter().any(|request| request.sent >= it.from_ms)
        };
        let has_all = |node: usize| !absent.contains(&node) && !outage(node).is_some_and(lacks_news);
        match others.any(has_all) {
            true => Ok(()),
            false => Err("no other disk has the mesh's channels and policies".to_owned()),
        }
    }

    pub(super) async fn replace_hosts(&self, strike: &Strike<'_>, mut nodes: Held<'_>) -> Result<()> {
        let told_ms = self.note_outage(&nodes, Kind::Destroy);
        try_join_all(nodes.iter_mut().map(|node| self.remove_host(strike, node, told_ms))).await?;
        self.endure(strike).await;
        self.end_outage(nodes).await
    }

    async fn remove_host(&self, strike: &Strike<'_>, node: &mut Node, told_ms: u64) -> Result<()> {
        if strike.fault.is_replace() {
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

//! Records for an audit what becomes of the channels that have the policy `unused`.

use std::time::Duration;

use anyhow::{Context, Result};
use bruit_fetch::escaped;
use bruit_plans::{
    json::{list, number, text},
    loss::unused,
};
use http::Method;
use tokio::time::{sleep, timeout};

use super::Observer;
use crate::evidence::Deletion;

const INTERVAL: Duration = Duration::from_secs(2);

impl Observer {
    /// Record when they exist, at one node after the other.
    pub(crate) async fn list_channels(self) {
        let watched = unused::audited(&self.board.plan);
        for turn in 0..=usize::MAX {
            sleep(INTERVAL).await;
            let running = self.running();
            let Some((_, node)) = running.get(turn % running.len().max(1)) else { continue };
            for &queue in &watched {
                let (topic, channel) = queue.split_once('/').unwrap_or_default();
                let (asked, target) = (self.board.clock(), format!("/channels?topic={}", escaped(topic)));
                if let Ok(Ok(answer)) = timeout(INTERVAL, self.ask(Method::GET, *node, &target)).await
                    && list(&answer["channels"]).iter().any(|it| it == channel)
                    && let Some(evidence) = &mut self.board.ledger.lock().evidence
                {
                    evidence.listed.entry(queue.clone()).or_default().push(asked);
                }
            }
        }
    }

    /// Record the deletions that the mesh tells of.
    pub(crate) async fn list_deletions(&self) -> Result<()> {
        if unused::audited(&self.board.plan).is_empty() {
            return Ok(());
        }
        let node = self.running().first().context("no node is running")?.1;
        let answer = self.ask(Method::GET, node, "/events?n=1000&contains=unused").await?;

        let mut ledger = self.board.ledger.lock();
        let began = ledger.began.unwrap_or(0).cast_signed();
        let events = list(&answer["events"]).iter();
        let events = events.filter(|it| it["what"] == "channel delete" && it["who"] == "policy unused");
        if let Some(evidence) = &mut ledger.evidence {
            evidence.deletions = Vec::from_iter(events.map(|event| Deletion {
                queue: format!("{}/{}", text(&event["topic"]), text(&event["channel"])),
                host: text(&event["host"]).to_owned(),
                stamped: number(&event["at_ms"]).cast_signed() - began,
            }));
        }
        Ok(())
    }
}

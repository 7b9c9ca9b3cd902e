//! Runs the audit of the disks beside the faults.

use std::time::Duration;

use tokio::{select, sync::mpsc, time::interval};

use super::Nemesis;
use crate::audit::{DiskAudit, Disks, INTERVAL_MS, Schedule};

impl Nemesis {
    /// Audit `disks` until this future is dropped, if the plan asks for that. The report has the findings.
    pub async fn audit(&self, disks: &mut dyn Disks) {
        let (listener, mut news) = mpsc::unbounded_channel();
        match &mut self.board.ledger.lock().evidence {
            Some(evidence) if self.board.plan.is_inspected => evidence.listener = Some(listener),
            _ => return,
        }
        let (mut audit, mut ticks) = (DiskAudit::default(), interval(Duration::from_millis(INTERVAL_MS)));
        loop {
            // News comes first, so that the disks are compared with all that clients have seen.
            let news = select! {
                biased;
                news = news.recv() => news,
                _ = ticks.tick() => None,
            };
            if news.is_none() {
                disks.read().await;
            }

            let (now, in_force) =
                (self.board.clock(), self.board.now.lock().faults.keys().copied().collect());
            let (ledger, violations) = (self.board.ledger.lock(), &mut *self.violations.lock());
            let Some(schedule) = Schedule::new(&self.board.plan, &ledger, in_force) else { return };
            match news {
                Some(news) => audit.hear(news, &schedule, disks, now, violations),
                None => audit.look(&schedule, disks, now, violations),
            }
        }
    }
}

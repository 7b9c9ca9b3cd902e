//! Asks the nodes what has stayed of former hosts, once the consumers have caught up.

use std::time::Duration;

use bruit_env::exit::Exiting;
use http::Method;
use tokio::time::timeout;

use super::{DOCTOR, Observer};
use crate::{
    audit::Aftermath,
    evidence::{Census, Verdict},
};

const INTERVAL: Duration = Duration::from_secs(2);
/// How long the nodes take to account for a host that they have just forgotten.
const ACCOUNTING_MS: u64 = 5000;

impl Observer {
    /// Wait until the nodes have forgotten those hosts, or should have. Then record what `bruit doctor` says at each.
    pub(crate) async fn take_census(&self, cut_short: &Exiting) {
        let Aftermath { forgetting_ms, quiet_from_ms } =
            Aftermath::of(&self.board.plan, &self.board.ledger.lock());
        let pause = async |length| timeout(length, cut_short.told()).await.is_err();
        if let Some(allowed_ms) = forgetting_ms {
            let deadline = self.board.clock() + allowed_ms;
            loop {
                let is_last = self.board.clock() >= deadline;
                if self.have_all_forgotten().await || is_last || !pause(INTERVAL).await {
                    break;
                }
            }
        }

        let Some(quiet_from_ms) = quiet_from_ms else { return };
        let wait_ms = quiet_from_ms.saturating_sub(self.board.clock()).max(ACCOUNTING_MS);
        if pause(Duration::from_millis(wait_ms)).await {
            self.consult_each().await;
        }
    }

    async fn have_all_forgotten(&self) -> bool {
        let (running, mut have_all) = (self.board.now.lock().running.clone(), true);
        for (node, process) in running {
            let answer = self.ask(Method::GET, process.http, "/mesh/stats").await;
            let census = answer.ok().map(|stats| Census::of(self.board.clock(), &stats));
            have_all &= census.is_some_and(|census| !census.exceeds(self.board.plan.nodes.len()));
            if let Some((evidence, census)) = self.board.ledger.lock().evidence.as_mut().zip(census) {
                evidence.census.insert(node, census);
            }
        }
        have_all
    }

    async fn consult_each(&self) {
        let running = self.board.now.lock().running.clone();
        for (node, process) in running {
            let asked = self.board.clock();
            if let Ok(answer) = self.ask(Method::GET, process.http, DOCTOR).await
                && let Some(evidence) = &mut self.board.ledger.lock().evidence
            {
                evidence.verdicts.push(Verdict::of(asked, node, &answer));
            }
        }
    }
}

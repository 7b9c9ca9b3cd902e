//! Records for an audit which policies each node has in the end.

use std::collections::BTreeMap;

use anyhow::Result;
use bruit_env::exit::Exiting;
use bruit_plans::json::{list, text};
use bruit_policy::{Policy, plain_key};
use http::Method;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::{JOIN_TIMEOUT, Observer, POLL_INTERVAL};

impl Observer {
    /// Give the nodes time to agree on the policies that faults have changed, and record what they list then.
    pub(crate) async fn compare_policies(&self, cut_short: &Exiting) -> Result<()> {
        let (plan, began) = (&self.board.plan, Instant::now());
        if !plan.is_audited || plan.changes().next().is_none() {
            return Ok(());
        }
        while !cut_short.is_told() {
            let mut listed = BTreeMap::new();
            for (name, node) in self.running() {
                listed
                    .insert(name.to_owned(), self.changed(&self.ask(Method::GET, node, "/policies").await?));
            }
            let agree = listed.values().all(|it| Some(it) == listed.values().next());
            if agree || began.elapsed() >= JOIN_TIMEOUT {
                if let Some(evidence) = &mut self.board.ledger.lock().evidence {
                    evidence.policies = listed;
                }
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn changed(&self, answer: &Value) -> Vec<Policy> {
        // Those from a node's own settings have no time.
        let shared = list(&answer["policies"]).iter().filter(|row| !row["set_ms"].is_null());
        let policies = shared.map(|row| {
            let [pattern, key, value] = ["pattern", "key", "value"].map(|it| text(&row[it]).to_owned());
            Policy { pattern, key, value }
        });
        policies
            .filter(|it| self.board.plan.changes_of(&it.pattern, plain_key(&it.key)).next().is_some())
            .collect()
    }
}

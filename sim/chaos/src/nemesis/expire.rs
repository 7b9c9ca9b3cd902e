//! `expire`: sets a channel's age limit, and finds out from when clients can rely on it.
//!
//! That is from the answer on, with one exception. A partition blocks nobody, so a node that runs beyond one goes on with the
//! old limit, and says so if it is asked. A process that starts after the answer has no such excuse.

use std::{sync::Arc, time::Duration};

use anyhow::Result;
use bruit_fetch::escaped;
use bruit_plans::{
    fault::{Fault, Kind},
    json::{list, text},
};
use bruit_policy::{Policy, span};
use futures_util::future::join_all;
use http::Method;
use serde_json::Value;
use tokio::{select, time::sleep};

use super::{
    Nemesis,
    queues::{Unreached, unreached},
};
use crate::{
    board::{Addresses, Board},
    observer::Observer,
    operations::PolicyChange,
};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Nemesis {
    pub(super) async fn set_expire(&self, step: &Fault, node: usize) -> Result<Unreached> {
        let value = format!("{}ms", step.after.as_millis());
        let target =
            format!("/policies/set?pattern={}&key=expire&value={value}&format=json", escaped(&step.name));
        let policy = Policy { pattern: step.name.clone(), key: "expire".to_owned(), value };
        let change = PolicyChange::new(policy.clone(), self.board.clock());
        let index = {
            let policies = &mut self.board.ledger.lock().policies;
            policies.push(change);
            policies.len() - 1
        };

        let said = self.post_at(node, &target).await?;
        let now = self.board.clock();
        self.board.ledger.lock().policies[index].answered = Some(now);

        let unreached = unreached(&said);
        let doubtful = self.out_of_reach(&unreached);
        let board = Arc::clone(&self.board);
        self.board.spawn(async move {
            join_all(doubtful.into_iter().map(|(node, process)| until_shown(&board, node, process, &policy)))
                .await;
            let now = board.clock();
            board.ledger.lock().policies[index].shown = Some(now);
        });
        Ok(unreached)
    }

    /// The running nodes that an answer does not speak for. Once the mesh has been split, it may not know them all.
    fn out_of_reach(&self, named: &[String]) -> Vec<(usize, Addresses)> {
        let splits = |fault: &Fault| {
            fault.losing > 0
                || (matches!(fault.kind, Kind::Partition | Kind::Stall) && !fault.nodes().is_empty())
        };
        let was_split = self.board.ledger.lock().faults.values().any(|(fault, _)| splits(fault));
        let running = self.board.now.lock().running.clone().into_iter();
        running
            .filter(|(node, _)| was_split || named.iter().any(|name| name == self.name_of(*node)))
            .collect()
    }
}

/// Wait until a process lists a policy, or has ended.
async fn until_shown(board: &Arc<Board>, node: usize, process: Addresses, policy: &Policy) {
    let is_it = |row: &Value| {
        row["pattern"] == policy.pattern
            && row["key"] == policy.key
            && span(text(&row["value"])) == span(&policy.value)
    };
    let shows = |answer: Value| list(&answer["policies"]).iter().any(is_it);
    let observer = Observer::new(board);
    let poll = async {
        while !observer.ask(Method::GET, process.http, "/policies").await.is_ok_and(shows) {
            sleep(POLL_INTERVAL).await;
        }
    };
    select! {
        biased;
        () = board.until(|now| now.running.get(&node) != Some(&process)) => {}
        () = poll => {}
    }
}

//! Asking other nodes how they see a queue.
//!
//! A node that was left out of the mesh's barrier may not know a queue that others do. Those of 0.2.0 always are.

use std::time::Duration;

use bruit_broker::Policy;
use serde::{Deserialize, Serialize};

use crate::{
    api::Api,
    error::{Error, Result},
    name::QueueName,
    peers::{self, Question, Reply},
};

/// How long a node waits for gossip.
pub(crate) const PATIENCE: Duration = Duration::from_secs(3);

/// Whether a node sees a queue as described.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Sees {
    name: String,
    exists: bool,
    /// Patterns, keys and values. An empty value stands for a policy that is unset.
    policies: Vec<[String; 3]>,
    /// Whether to wait for gossip.
    waits: bool,
}

impl Question for Sees {
    type Answer = bool;
    const PATH: &str = "/sqs/sees";
    const TIMEOUT: Duration = PATIENCE.saturating_add(Duration::from_millis(500));

    async fn answer(self, api: &Api) -> Result<bool> {
        let name = QueueName::parse(&self.name).ok_or_else(Error::no_queue)?;
        let holds = || {
            let followed = api.node().broker.policies();
            let is_followed = |[pattern, key, value]: &[String; 3]| {
                let found = followed.naming(name.topic()).find(|it| it.pattern == *pattern && it.key == *key);
                found.map_or("", |it| &it.value) == value
            };
            api.knows(&name) == self.exists && self.policies.iter().all(is_followed)
        };
        Ok(api.queues().until(if self.waits { PATIENCE } else { Duration::ZERO }, holds).await)
    }
}

/// Whether another node knows a queue.
pub(crate) async fn is_seen_elsewhere(api: &Api, name: &QueueName) -> bool {
    let question = Sees { name: name.to_string(), exists: true, policies: Vec::new(), waits: false };
    let replies = peers::ask_all(api, peers::responsive(api), &question).await;
    replies.values().any(|reply| matches!(reply, Reply::Answered(Ok(true))))
}

/// Beside older nodes: wait until all that answer see whether a queue `exists`, and follow its `policies`.
pub(crate) async fn announce(api: &Api, name: &QueueName, exists: bool, policies: Vec<Policy>) {
    if !api.node().mesh.has_older_members() {
        return;
    }
    let policies = policies.into_iter().map(|it| [it.pattern, it.key, it.value]).collect();
    let question = Sees { name: name.to_string(), exists, policies, waits: true };
    // One that is late catches up by gossip.
    let _ = tokio::join!(biased; peers::ask_all(api, peers::responsive(api), &question), question.clone().answer(api));
}

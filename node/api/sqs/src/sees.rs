//! Asking other nodes how they see a queue.
//!
//! A node that was left out of the mesh's barrier may not know a queue that others do.

use std::time::Duration;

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

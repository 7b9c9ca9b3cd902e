//! Collects what applications have said about dead letters. Each text is at the node that has seen the failure.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bruit_broker::dead_letter_channel;
use bruit_cluster::ask::{Question, Who};
use bruit_pull::{Failure, Queue};
use serde::Deserialize;

use crate::queues::Queues;

/// By message id: when it failed last, in ms since the epoch, and how.
pub type LastErrors = BTreeMap<String, (u64, String)>;

/// What counts here of a node's response.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Response {
    texts: LastErrors,
}

impl Queues {
    /// The errors of messages that have died in `source`. A node that does not respond, or cannot read, costs only its texts.
    pub async fn last_errors(
        &self,
        source: &Queue,
        ids: &[String],
        who: Who<'_>,
        timeout: Duration,
    ) -> LastErrors {
        let Some(dead) = dead_letter_channel(&source.topic, &source.channel) else {
            return LastErrors::new();
        };
        let query = format!("topic={}&channel={dead}&id={}", source.topic, ids.join(","));
        let question = Question { method: "GET", path: "/messages/errors", query: &query, timeout };
        let others = self.node.mesh.ask::<Response>(who, question).await.nodes;
        let mut texts = Vec::from_iter(others.into_iter().flat_map(|node| node.value.texts));

        let wanted = BTreeSet::from_iter(ids);
        let keep = |failure: Failure| {
            if wanted.contains(&failure.message) {
                texts.push((failure.message, (failure.at_ms, failure.error)));
            }
        };
        if let Err(error) = self.node.pulls.errors.read(source, keep).await {
            tracing::debug!("cannot read the errors of {source}: {error}");
        }
        texts.sort_by_key(|(_, (at_ms, _))| *at_ms);
        texts.into_iter().collect()
    }
}

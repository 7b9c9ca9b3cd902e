//! A worker's answers for pulled messages, at any node.
//!
//! Every node does for a receipt what it can. The one that a worker asks passes the rest on: first to the nodes that have
//! issued them, and then, for an ack, to those that serve the messages.

use std::collections::BTreeSet;

use bruit_access::http_client::escaped;
use bruit_cluster::ask::{Missing, NORMAL, Question, Who};
use bruit_gossip::{Member, NodeId};
use bruit_monitor::figures::Sources;
use bruit_pull::{Outcome, Queue, Receipt, Via};
use serde::{Deserialize, Serialize};

use crate::{error::Error, queues::Queues};

/// What a node says to a worker, or to a node that passes receipts on.
#[derive(Serialize, Deserialize)]
pub struct Settled {
    /// How many receipts were acted on.
    pub done: usize,
    /// The others. They hold no message any more.
    pub expired: Vec<String>,
}

impl Queues {
    /// Answer for messages, wherever they are. Return the receipts that hold no message any more.
    ///
    /// # Errors
    /// A node that has handed out some of them does not answer.
    pub async fn settle(
        &self,
        queue: &Queue,
        receipts: &[Receipt],
        outcome: Outcome,
    ) -> Result<Vec<Receipt>, Error> {
        let node = &self.node;
        let mut left = node.pulls.settle(queue, Via::Pull, receipts, outcome);
        if left.is_empty() {
            return Ok(left);
        }
        let issuers = left.iter().map(|receipt| receipt.issuer).collect();
        let silent = pass_on(node, (queue, outcome), issuers, &mut left).await;
        if outcome == Outcome::Finish {
            pass_on(node, (queue, outcome), servers(node, &left), &mut left).await;
        }

        // Such a lease may still hold, so it must not be called expired.
        let is_needed = |missing: &Missing| left.iter().any(|receipt| receipt.issuer == missing.at.node);
        if let Some(Missing { at, why }) = silent.into_iter().find(is_needed) {
            return Err(Error::IssuerSilent { at, why });
        }
        Ok(left)
    }
}

/// The nodes that may serve these messages: their owners, and the replicas of owners that are away.
fn servers(node: &Sources, receipts: &[Receipt]) -> BTreeSet<NodeId> {
    let view = node.mesh.view();
    let owners: BTreeSet<NodeId> = receipts.iter().map(|receipt| receipt.owner).collect();
    let replicas = owners.iter().flat_map(|owner| view.failover_nodes(*owner)).map(|member| member.peer.id);
    replicas.chain(owners.iter().copied()).collect()
}

/// Have those of `nodes` that are alive answer for the receipts that are `left`, and remove those that one of them has acted
/// on. Return the nodes that did not answer.
async fn pass_on(
    node: &Sources,
    (queue, outcome): (&Queue, Outcome),
    nodes: BTreeSet<NodeId>,
    left: &mut Vec<Receipt>,
) -> Vec<Missing> {
    let view = node.mesh.view();
    let alive = Vec::from_iter(nodes.into_iter().filter(|id| view.member(*id).is_some_and(Member::is_live)));
    let texts = Vec::from_iter(left.iter().map(|receipt| receipt.to_text(queue)));
    let (path, more) = request_for(outcome);
    let (topic, channel) = (escaped(queue.topic.as_str()), escaped(queue.channel.as_str()));
    let query = &format!("topic={topic}&channel={channel}&receipt={}{more}", texts.join(","));
    let question = Question { method: "POST", path, query, timeout: NORMAL };
    let answers = node.mesh.ask::<Settled>(Who::Only(&alive), question).await;
    let is_left = |text: &String| answers.nodes.iter().all(|node| node.value.expired.contains(text));
    left.retain(|receipt| is_left(&receipt.to_text(queue)));
    answers.missing
}

/// The path and the further parameters with which another node is told an outcome.
fn request_for(outcome: Outcome) -> (&'static str, String) {
    let delay = |ms| if ms > 0 { format!("&delay={ms}ms") } else { String::new() };
    match outcome {
        Outcome::Finish => ("/ack", String::new()),
        Outcome::Unseen => ("/nack", String::new()),
        Outcome::Requeue { delay: ms } => ("/nack", delay(ms)),
        Outcome::Reject { or_delay } => ("/nack", format!("&dead=true{}", delay(or_delay))),
        Outcome::Extend { lease } => ("/extend", format!("&lease={lease}ms")),
    }
}

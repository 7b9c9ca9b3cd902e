//! `replay`, `empty` and `delete`: the requests that the commands of these names make.

use std::time::Duration;

use anyhow::{Context, Result};
use bruit_access::http_client::escaped;
use http::Method;
use rand::seq::IndexedRandom;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::{
    Nemesis,
    strike::{Skipped, Strike},
};
use crate::{
    fault::{Fault, Kind, Queue},
    json::{list, text},
    operations::{ANSWER_TIMEOUT_MS, Operation, Verb},
    plan::topic_of,
};

/// The pause before a queue that could not be made again is tried again.
const RETRY: Duration = Duration::from_secs(1);
/// How long after the end of the plan that goes on.
const OVERTIME: Duration = Duration::from_secs(60);

impl Nemesis {
    /// The node that the fault names, or else one that can answer.
    pub(super) fn node_to_ask(&self, fault: &Fault) -> Result<usize, Skipped> {
        match &fault.asked {
            Some(asked) if self.process_of(asked.nodes[0]).is_some() => Ok(asked.nodes[0]),
            Some(asked) => Err(format!("{} is not running", asked.name)),
            None => self.any_running(fault).ok_or_else(|| "no node is running".to_owned()),
        }
    }

    fn any_running(&self, fault: &Fault) -> Option<usize> {
        let now = self.board.now.lock();
        let is_unwell = |node: &usize| {
            let kinds = [Kind::Stall, Kind::HangDisk, Kind::FailDisk, Kind::Drain];
            kinds.into_iter().any(|kind| now.on_node(*node, kind).is_some())
        };
        let (unwell, well): (Vec<usize>, Vec<usize>) = now.running.keys().copied().partition(is_unwell);
        well.choose(&mut self.dice(fault)).or(unwell.first()).copied()
    }

    pub(super) async fn operate(&self, strike: &Strike<'_>, queue: &Queue) {
        let Strike { stage, fault, .. } = strike;
        let Ok(node) = self.node_to_ask(fault) else { return };
        let verb = match fault.kind {
            Kind::Replay => Verb::Replay,
            Kind::Empty => Verb::Empty,
            _ => Verb::Delete,
        };

        match self.request(verb, queue, node, strike).await {
            Ok(answer) => {
                let missing = Vec::from_iter(list(&answer["missing"]).iter().map(|node| text(&node["host"])));
                if !missing.is_empty() {
                    self.mention(stage, format_args!("{fault} has not reached {}", missing.join(", ")));
                }
            }
            Err(error) => {
                self.mention(stage, format_args!("{fault} fails at {}: {error}", self.name_of(node)))
            }
        }

        // A request that has failed may have taken effect all the same.
        if verb == Verb::Delete {
            stage.within_plan(sleep(fault.lasts)).await;
            self.make_again(strike, queue).await;
        }
    }

    /// Create a queue as the plan has it: a topic with its channels, and paused if it was.
    async fn make_again(&self, strike: &Strike<'_>, deleted: &Queue) {
        let Strike { stage, fault, .. } = strike;
        let channels = self.board.plan.channels.iter();
        let channels = channels.filter(|queue| deleted.channel.is_none() && topic_of(queue) == deleted.topic);
        for queue in [deleted.clone()].into_iter().chain(channels.map(|queue| Queue::named(queue))) {
            while let Err(error) = self.create(strike, &queue).await {
                if Instant::now() > stage.end + OVERTIME {
                    self.notes.lock().push(format!("{} could not be made again: {error}", fault.name));
                    return;
                }
                sleep(RETRY).await;
            }
        }
        self.mention(stage, format_args!("{} is made again", fault.name));
    }

    async fn create(&self, strike: &Strike<'_>, queue: &Queue) -> Result<()> {
        let fault = &strike.fault;
        let node = self.node_to_ask(fault).ok().or_else(|| self.any_running(fault));
        let node = node.context("no node is running")?;
        self.request(Verb::Create, queue, node, strike).await?;
        let pause = target_of("pause", queue);
        if self.board.plan.setup.contains(&pause) {
            self.post_at(node, &pause).await?;
        }
        Ok(())
    }

    /// Send a request, and keep the ledger's record of it.
    async fn request(&self, verb: Verb, queue: &Queue, node: usize, strike: &Strike<'_>) -> Result<Value> {
        let target = match verb {
            Verb::Create => target_of("create", queue),
            Verb::Delete => target_of("delete", queue),
            Verb::Empty => target_of("empty", queue),
            Verb::Replay => format!("/messages/give?{}", query(queue)),
        };
        let (Queue { topic, channel }, sent) = (queue.clone(), self.board.clock());
        let index = {
            let operations = &mut self.board.ledger.lock().operations;
            operations.push(Operation {
                verb,
                topic,
                channel,
                node,
                fault: strike.position,
                sent,
                answered: None,
            });
            operations.len() - 1
        };

        let answer = self.post_at(node, &format!("{target}&format=json")).await?;
        let now = self.board.clock();
        self.board.ledger.lock().operations[index].answered = Some(now);
        Ok(answer)
    }

    async fn post_at(&self, node: usize, target: &str) -> Result<Value> {
        let process = self.process_of(node).context("it is not running")?;
        self.ask(Method::POST, process, target, Duration::from_millis(ANSWER_TIMEOUT_MS)).await
    }
}

/// The request of NSQ's HTTP API for an `action`.
fn target_of(action: &str, queue: &Queue) -> String {
    let noun = if queue.channel.is_some() { "channel" } else { "topic" };
    format!("/{noun}/{action}?{}", query(queue))
}

fn query(Queue { topic, channel }: &Queue) -> String {
    let channel = channel.as_ref().map(|channel| format!("&channel={}", escaped(channel)));
    format!("topic={}{}", escaped(topic), channel.unwrap_or_default())
}

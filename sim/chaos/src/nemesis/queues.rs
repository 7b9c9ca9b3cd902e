//! The faults that are requests about topics and channels, alone or several in a row.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context, Result, anyhow, bail, ensure};
use bruit_fetch::escaped;
use bruit_journal::replay::DEAD_SUFFIX;
use bruit_plans::{
    fault::{Api, Fault, Kind, Queue},
    json::{list, text},
};
use futures_util::future::join_all;
use http::Method;
use rand::seq::IndexedRandom;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::{
    Nemesis,
    strike::{Skipped, Strike},
};
use crate::{
    binary,
    evidence::Pause,
    leftovers,
    load::{self, Publisher},
    observer::Observer,
    operations::{ANSWER_TIMEOUT_MS, Listing, OPERATOR, Operation, Verb},
    plan::topic_of,
    sqs_client,
};

const PATIENCE: Duration = Duration::from_millis(ANSWER_TIMEOUT_MS);
/// The pause after an answer. It is the least by which the ledger can tell that the next request came later.
const TICK: Duration = Duration::from_millis(1);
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

    pub(super) async fn operate(&self, strike: &Strike<'_>) {
        let Strike { stage, fault, position } = strike;
        // Dead letters are listed first, so that nothing comes between one answer and the next request.
        let listings = join_all(fault.steps().map(|step| self.list_dead_letters(step))).await;

        for (place, (step, dead_letters)) in fault.steps().zip(listings).enumerate() {
            let alone = Fault { then: Vec::new(), ..step.clone() };
            let node = match self.node_to_ask(step) {
                Ok(node) => node,
                Err(why) => {
                    self.mention(stage, format_args!("{alone} is skipped: {why}"));
                    continue;
                }
            };
            let queue = Queue::named(&step.name);
            let outcome = match step.kind {
                Kind::Declare => self.declare(step, node).await,
                Kind::Set => self.set(step, node).await,
                Kind::Promote => self.request(Verb::Promote, &queue, node, None).await,
                Kind::Publish => {
                    Ok(self.publish_everywhere(&queue.topic, &format!("{position}.{place}")).await)
                }
                Kind::Expire => self.set_expire(step, node).await,
                Kind::Create => self.create(&queue, step.over, node).await,
                Kind::Redrive => self.request(Verb::Redrive, &queue, node, dead_letters).await,
                Kind::Replay => self.request(Verb::Replay, &queue, node, None).await,
                Kind::Skip | Kind::Cancel => self.request(Verb::Skip, &queue, node, None).await,
                Kind::Pause => self.pause(step, node).await,
                Kind::Import => self.import(strike, &queue.topic, node).await,
                Kind::Empty => self.request_over(step.over, Verb::Empty, &queue, node).await,
                _ => self.request_over(step.over, Verb::Delete, &queue, node).await,
            };
            match outcome {
                Ok(missing) if missing.is_empty() => {}
                Ok(missing) => {
                    self.mention(stage, format_args!("{alone} has not reached {}", missing.join(", ")))
                }
                Err(error) => {
                    self.mention(stage, format_args!("{alone} fails at {}: {error}", self.name_of(node)))
                }
            }
            sleep(TICK).await;
        }

        // A request that has failed may have taken effect all the same.
        for step in fault.steps().filter(|step| matches!(step.kind, Kind::Delete | Kind::Pause)) {
            stage.within_plan(sleep(step.lasts)).await;
            let (outcome, done) = match step.kind {
                Kind::Delete => (self.make_again(strike, step).await, "made again"),
                _ => {
                    let target = target_of("unpause", &Queue::named(&step.name));
                    (
                        self.insist(strike, step, async |node| self.post_at(node, &target).await).await,
                        "unpaused",
                    )
                }
            };
            match outcome {
                Ok(()) => self.mention(stage, format_args!("{} is {done}", step.name)),
                Err(error) => self.notes.lock().push(format!("{} could not be {done}: {error}", step.name)),
            }
        }
    }

    async fn pause(&self, step: &Fault, node: usize) -> Result<Unreached> {
        let said = self.post_at(node, &target_of("pause", &Queue::named(&step.name))).await?;
        let now = self.board.clock();
        let end = (Duration::from_millis(now) + step.lasts).min(self.board.plan.length);
        let lasts = now..=end.as_millis() as u64;
        if let Some(evidence) = &mut self.board.ledger.lock().evidence {
            evidence.pauses.push(Pause { queue: step.name.clone(), lasts });
        }
        Ok(unreached(&said))
    }

    /// Repeat a request until it succeeds, at the node of a `step` if that runs.
    async fn insist<T>(
        &self,
        strike: &Strike<'_>,
        step: &Fault,
        request: impl AsyncFn(usize) -> Result<T>,
    ) -> Result<()> {
        loop {
            let outcome = match self.node_to_ask(step).ok().or_else(|| self.any_running(step)) {
                Some(node) => request(node).await.map(drop),
                None => Err(anyhow!("no node is running")),
            };
            if outcome.is_ok() || Instant::now() > strike.stage.end + OVERTIME {
                return outcome;
            }
            sleep(RETRY).await;
        }
    }

    /// A queue, and if it is a topic, the channels that the plan has given it by now.
    fn with_channels(&self, strike: &Strike<'_>, name: &str) -> impl Iterator<Item = Queue> {
        let plan = &self.board.plan;
        let began = strike.stage.began;
        let is_due = move |queue: &str| plan.created_at(queue).is_none_or(|at| at <= began.elapsed());
        let channels = plan.channels.iter().filter(move |queue| topic_of(queue) == name && is_due(queue));
        [Queue::named(name)].into_iter().chain(channels.map(|queue| Queue::named(queue)))
    }

    /// Create a queue as the plan has it: a topic with its channels, with its defaults, and paused if it was.
    async fn make_again(&self, strike: &Strike<'_>, deletion: &Fault) -> Result<()> {
        for queue in self.with_channels(strike, &deletion.name) {
            for target in self.board.plan.lasting_defaults(&queue.name()) {
                self.insist(strike, deletion, async |node| self.post_at(node, target).await).await?;
            }
            self.insist(strike, deletion, async |node| self.create(&queue, deletion.over, node).await)
                .await?;
        }

        // Under this policy a new channel begins with its topic's history, whichever client has made it.
        if self.board.plan.policy(&deletion.name, "start").is_some() {
            let replay =
                Operation::new(Verb::Replay, Queue::named(&deletion.name), 0, deletion.at.as_millis() as u64);
            let answered = Some(self.board.clock());
            self.board.ledger.lock().ask(Operation { answered, ..replay });
        }
        Ok(())
    }

    /// Send what `bruit import` would for a mesh that differs in everything: the plan's policies and routes, then a topic's names.
    async fn import(&self, strike: &Strike<'_>, topic: &str, node: usize) -> Result<Unreached> {
        for target in self.board.plan.lasting_policies() {
            self.post_at(node, target).await?;
        }
        let mut unreached = BTreeSet::new();
        for queue in self.with_channels(strike, topic) {
            unreached.extend(self.create(&queue, Api::Http, node).await?);
        }
        Ok(unreached.into_iter().collect())
    }

    async fn create(&self, queue: &Queue, api: Api, node: usize) -> Result<Unreached> {
        let unreached = self.request_over(api, Verb::Create, queue, node).await?;
        let pause = target_of("pause", queue);
        if self.board.plan.setup.contains(&pause) {
            self.post_at(node, &pause).await?;
        }
        Ok(unreached)
    }

    /// The other APIs are used through the fault proxies, which keep the record.
    async fn request_over(&self, api: Api, verb: Verb, queue: &Queue, node: usize) -> Result<Unreached> {
        match api {
            Api::Http => return self.request(verb, queue, node, None).await,
            Api::Nsq => load::subscribe(&self.board, node, OPERATOR, queue).await?,
            Api::Sqs => sqs_client::operate(&self.board, node, verb, &queue.topic).await?,
        }
        Ok(Unreached::new())
    }

    async fn request(
        &self,
        verb: Verb,
        queue: &Queue,
        node: usize,
        dead_letters: Option<Listing>,
    ) -> Result<Unreached> {
        let channel = escaped(queue.channel.as_deref().unwrap_or_default());
        let target = match verb {
            Verb::Create => target_of("create", queue),
            Verb::Delete => target_of("delete", queue),
            Verb::Empty => target_of("empty", queue),
            Verb::Skip if queue.channel.is_none() => format!("/messages/cancel?{}&to=now", queue.query()),
            Verb::Skip => format!("/messages/finish?{}", queue.query()),
            Verb::Replay => format!("/messages/give?{}", queue.query()),
            Verb::Redrive => format!("/messages/give?{}&out_of={channel}{DEAD_SUFFIX}", queue.query()),
            Verb::Promote => format!("/messages/promote?{}", queue.query()),
            Verb::Set => bail!("no policy is named"),
        } + "&format=json";
        let operation =
            Operation { dead_letters, ..Operation::new(verb, queue.clone(), node, self.board.clock()) };
        self.send(operation, &target).await
    }

    /// Send a request, and keep the ledger's record of it.
    pub(super) async fn send(&self, operation: Operation, target: &str) -> Result<Unreached> {
        let process = self.process_of(operation.node).context("it is not running")?;
        let is_of_policies = !operation.policies.is_empty();
        let index = self.board.ledger.lock().ask(operation);

        let observer = Observer::new(&self.board);
        let answer = timeout(PATIENCE, observer.exchange(Method::POST, process.http, target)).await;
        let answer = answer.ok().context("there is no response")??;
        let mut said = Value::Object(serde_json::from_slice(answer.body()).unwrap_or_default());
        // These responses leave out an empty list.
        if is_of_policies && said["missing"].is_null() {
            said["missing"] = json!([]);
        }
        binary::rename_hosts(&self.board, &mut said);

        let now = self.board.clock();
        self.board.ledger.lock().operations[index].answer(&self.board.plan, answer.status(), &said, now);
        ensure!(
            answer.status().is_success(),
            "a node refuses {target}: {}",
            String::from_utf8_lossy(answer.body())
        );
        Ok(unreached(&said))
    }

    /// The first dead letters that a redrive is going to find. `None` for any other fault.
    async fn list_dead_letters(&self, step: &Fault) -> Option<Listing> {
        let node = self.node_to_ask(step).ok().filter(|_| step.kind == Kind::Redrive)?;
        let target = format!("/messages?{}{DEAD_SUFFIX}&n=1000", Queue::named(&step.name).query());
        let asked = self.board.clock();
        let page = self.ask(Method::GET, self.process_of(node)?, &target, PATIENCE).await.ok()?;
        Some(Listing { asked, bodies: leftovers::bodies(&page) })
    }

    /// Publish one message at each running node, all at once. The `label` makes their bodies unique.
    async fn publish_everywhere(&self, topic: &str, label: &str) -> Unreached {
        let publish_at = |node: usize| async move {
            let name = self.name_of(node);
            let bodies =
                [format!(r#"{{"producer":"{OPERATOR}","fault":"{label}","node":"{name}"}}"#).into_bytes()];
            let outcome =
                Publisher::new(&self.board, OPERATOR, node).publish(topic, &bodies, Duration::ZERO).await;
            outcome.err().map(|_| name.to_owned())
        };
        let running = Vec::from_iter(self.board.now.lock().running.keys().copied());
        join_all(running.into_iter().map(publish_at)).await.into_iter().flatten().collect()
    }

    pub(super) async fn post_at(&self, node: usize, target: &str) -> Result<Value> {
        let process = self.process_of(node).context("it is not running")?;
        self.ask(Method::POST, process, target, PATIENCE).await
    }
}

/// The names of the nodes that a request has not reached.
pub(super) type Unreached = Vec<String>;

pub(super) fn unreached(answer: &Value) -> Unreached {
    list(&answer["missing"]).iter().map(|node| text(&node["host"]).to_owned()).collect()
}

/// The request of NSQ's HTTP API for an `action`.
fn target_of(action: &str, queue: &Queue) -> String {
    let noun = if queue.channel.is_some() { "channel" } else { "topic" };
    format!("/{noun}/{action}?{}", queue.query())
}

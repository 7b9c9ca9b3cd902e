//! Waits after the faults until the consumers have caught up, and records what is left.
//!
//! A message that was neither delivered nor is left counts as lost. So a response that lacks a count is an error, and one that
//! lacks a live node marks the result as partial.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use bruit_env::exit::Exiting;
use bruit_plans::{
    fault::Queue,
    loss::{self, Loss, Reason},
};
use bruit_wire::amqp::is_exclusive;
use http::Method;
use serde::Deserialize;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::{Observer, POLL_INTERVAL, follow_ups::FollowUps};
use crate::{
    audit::{misses_bound, misses_pub_sub, misses_replayed},
    ledger::{Backlog, Id},
    leftovers,
    plan::topic_of,
};

/// How long after the faults a message that no node shows may still turn up.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);
/// How often the queues are listed over a line that may be full. The responses would take much of it.
const SPARING_INTERVAL: Duration = Duration::from_secs(3);

/// The response of `/mesh/queues`.
#[derive(Deserialize)]
struct Queues {
    topics: Vec<Topic>,
    missing: Vec<Missing>,
}

#[derive(Deserialize)]
struct Topic {
    topic: String,
    depth: u64,
    paused: bool,
    channels: Vec<Channel>,
}

#[derive(Deserialize)]
struct Channel {
    channel: String,
    depth: u64,
    in_flight: u64,
    deferred: u64,
    consumers: u64,
    paused: bool,
    oldest_ms: Option<u64>,
    /// The policy that holds its messages back.
    held_back: Option<String>,
}

#[derive(Deserialize)]
struct Missing {
    /// Whether it is down or has left.
    away: bool,
}

impl Observer {
    /// Give consumers time to catch up, and record what is left then.
    pub(crate) async fn settle(&self, cut_short: &Exiting) -> Result<()> {
        let (node, began) = (self.running().first().context("no node is running")?.1, Instant::now());
        let interval = self.board.plan.overloaded_line().map_or(POLL_INTERVAL, |_| SPARING_INTERVAL);
        let (mut scheduled, mut follow_ups) = (BTreeMap::new(), FollowUps::default());
        loop {
            sleep(interval).await;
            let whole = self.until(node, "/nodes", |nodes| self.is_whole(nodes));
            whole.await.context("the nodes have not found each other again")?;
            let since_ms = began.elapsed().as_millis() as u64;
            let queues = self.queues(node).await?;
            let mut backlogs = backlogs(&queues, since_ms);
            // Such a channel outlives a worker that pulls by a minute, and nobody comes back for it.
            backlogs.retain(|queue, _| !self.board.ledger.lock().uses.is_left(queue));
            backlogs.retain(|queue, _| !self.is_of_bindings(queue));
            if self.board.plan.tests_program() {
                self.board.ledger.lock().excuse_amqp_queues(&self.board.plan, &mut backlogs);
                for queue in with_deferred(&queues) {
                    scheduled.entry(queue).or_default();
                }
                for (queue, ids) in &mut scheduled {
                    if let Some(backlog) = backlogs.get_mut(queue) {
                        self.leave_out_scheduled(node, queue, backlog, ids).await;
                    }
                }
            }
            follow_ups.excuse(&mut backlogs);
            let is_done = queues.missing.is_empty() && backlogs.values().all(|it| !it.is_behind);
            // Nodes whose disks are gone stay on the list as down or away. Any other that is missing may have messages.
            let is_partial = !queues.missing.iter().all(|it| it.away)
                || !self.is_whole(&self.ask(Method::GET, node, "/nodes").await?);
            self.board.ledger.lock().is_partial = is_partial;
            self.board.ledger.lock().backlogs = Some(backlogs.clone());

            let is_time_up = cut_short.is_told() || began.elapsed() >= self.board.plan.settle;
            let may_wait = is_done && !is_time_up && self.board.plan.tests_program();
            if may_wait && follow_ups.are_pending(&self.board.ledger.lock(), since_ms) {
                continue;
            }
            if is_done || is_time_up {
                self.list_backlogs(node, &backlogs).await;
                let now = self.board.clock();
                self.board.ledger.lock().settled = now;
                // The messages of a node that was just destroyed are in no queue until its replica takes over.
                let timeout = FAILOVER_TIMEOUT + Duration::from_millis(follow_ups.waited_ms);
                if began.elapsed() >= timeout || !self.misses_messages() {
                    return Ok(());
                }
                sleep(Duration::from_secs(1)).await;
            }
        }
    }

    /// Record how many messages the program has left behind.
    pub(crate) async fn count_at_exit(&self) -> Result<()> {
        let queues = self.queues(self.running().first().context("no node is running")?.1).await?;
        ensure!(queues.missing.iter().all(|it| it.away), "a node does not respond");
        let mut backlogs = backlogs(&queues, 0);
        let mut ledger = self.board.ledger.lock();
        backlogs.retain(|queue, _| !ledger.uses.is_left(queue));
        ledger.outside.left_at_exit = backlogs.into_iter().map(|(queue, it)| (queue, it.left)).collect();
        Ok(())
    }

    async fn queues(&self, node: SocketAddr) -> Result<Queues> {
        let queues = self.ask(Method::GET, node, "/mesh/queues").await?;
        Queues::deserialize(queues).context("a node lists its queues in an unknown form")
    }

    /// Whether a `topic/channel` is a queue of the plan's `[bindings]`. Those have checks of their own.
    fn is_of_bindings(&self, queue: &str) -> bool {
        let (topic, ledger) = (topic_of(queue), self.board.ledger.lock());
        let is_bound = ledger.evidence.as_ref().is_some_and(|it| it.is_bound(topic));
        is_bound || (is_exclusive(topic) && !self.board.plan.bindings.is_empty())
    }

    /// A channel is not behind with the jobs that are `scheduled` for later, even if they fall due while others are awaited.
    async fn leave_out_scheduled(
        &self,
        node: SocketAddr,
        queue: &str,
        backlog: &mut Backlog,
        scheduled: &mut BTreeSet<Id>,
    ) {
        let get = async |target: String| self.page(node, &target).await;
        let target = format!("/messages?{}", Queue::named(queue).query());
        let Some(left) = leftovers::all(&target, &get).await else { return };

        let now = self.board.clock();
        let (plan, ledger) = (&self.board.plan, self.board.ledger.lock());
        let ended = ledger.ended.unwrap_or(0);
        // The other half of the time is for the work.
        let horizon = ended + plan.settle.as_millis() as u64 / 2;
        let late = left.iter().filter(|it| it.due.is_some_and(|due| ledger.clock(due) > horizon));
        // A retry is owed however long its backoff is, unless the program has chosen its time.
        let late = late.filter(|it| ledger.message(queue, &it.id).is_none_or(|it| it.is_put_off(plan)));
        scheduled.extend(late.map(|it| it.id));
        // The run was cut short before a late repeat.
        scheduled.extend(ledger.outside.held_back.iter().filter(|_| now < ledger.outside.held_until));

        backlog.scheduled = left.iter().filter(|it| scheduled.contains(&it.id)).count() as u64;
        // A list that is shorter than the count says nothing of the others.
        if left.len() as u64 >= backlog.left {
            backlog.is_behind =
                left.iter().any(|it| !scheduled.contains(&it.id) && ledger.clock(it.published) <= ended);
        }
    }

    /// Record which messages are left, wherever that decides whether any are lost.
    async fn list_backlogs(&self, node: SocketAddr, backlogs: &BTreeMap<String, Backlog>) {
        self.board.ledger.lock().held.clear();
        for (queue, backlog) in backlogs {
            let is_open = matches!(
                loss::judge(&self.board.plan, &self.board.ledger.lock(), queue),
                Loss::AtLeast(_) | Loss::NotCounted(Reason::NotListed)
            );
            if !is_open && !misses_replayed(&self.board.plan, &self.board.ledger.lock(), queue) {
                continue;
            }
            let get = async |target: String| self.page(node, &target).await;
            let held = leftovers::held(queue, backlog.is_held_back, get).await;
            self.board.ledger.lock().held.extend(held.map(|held| (queue.clone(), held)));
        }
    }

    /// Fetch a page of `/messages`. It is `Null` if there is no such queue.
    async fn page(&self, node: SocketAddr, target: &str) -> Option<Value> {
        match self.exchange(Method::GET, node, target).await.ok()? {
            answer if answer.status() == 404 => Some(Value::Null),
            answer if answer.status() == 200 => serde_json::from_slice(answer.body()).ok(),
            _ => None,
        }
    }

    fn misses_messages(&self) -> bool {
        let (plan, ledger) = (&self.board.plan, self.board.ledger.lock());
        ledger.is_partial
            || misses_pub_sub(plan, &ledger)
            || misses_bound(plan, &ledger)
            || loss::channels(plan, &ledger).iter().any(|queue| {
                loss::judge(plan, &ledger, queue).count() > Some(0) || misses_replayed(plan, &ledger, queue)
            })
    }
}

/// Each `topic/channel` that has deferred messages.
fn with_deferred(queues: &Queues) -> impl Iterator<Item = String> {
    queues.topics.iter().flat_map(|Topic { topic, channels, .. }| {
        channels.iter().filter(|it| it.deferred > 0).map(move |it| format!("{topic}/{}", it.channel))
    })
}

/// Read `/mesh/queues`, `since_ms` after the faults ended.
fn backlogs(queues: &Queues, since_ms: u64) -> BTreeMap<String, Backlog> {
    let mut backlogs: BTreeMap<String, Backlog> = BTreeMap::new();
    for topic in &queues.topics {
        for channel in &topic.channels {
            let left = channel.depth + channel.in_flight + channel.deferred;
            let name = &channel.channel;
            let living = name.strip_suffix(".dead");
            let backlog = backlogs.entry(format!("{}/{}", topic.topic, living.unwrap_or(name))).or_default();
            if living.is_some() {
                backlog.dead = left;
                continue;
            }
            backlog.left = left + topic.depth;
            backlog.is_behind = left > 0 && channel.oldest_ms.is_none_or(|age| age + 100 >= since_ms);
            backlog.is_paused = topic.paused || channel.paused;
            backlog.is_held_back = topic.depth > 0;
            backlog.is_at_rate = channel.held_back.as_ref().is_some_and(|policy| policy.contains("rate="));
            backlog.consumers = channel.consumers;
        }
    }
    backlogs
}

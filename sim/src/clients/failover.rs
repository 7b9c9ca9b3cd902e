//! Errands in which an operator works with the messages of a node that is gone, or away for a while.

use std::{collections::BTreeSet, io, time::Duration};

use bruit_machine::dice::Dice;
use bruit_sweep::Finding;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::{errands::Errands, list, replay::CHANNEL};
use crate::{
    body,
    client::{get_json, http},
};

/// How long after the faults replicas may take to agree on who serves an owner.
const SETTLED_AFTER: Duration = Duration::from_secs(15);
/// How long a consumer stays. Links are retried every two seconds.
const RECEIVING: Duration = Duration::from_secs(4);

impl Errands {
    /// I36 and I37: give `node` a history and a backlog, and throw it away with or without a drain. Once the faults are
    /// over, the figures say what a consumer then receives, and a replay delivers every message once.
    pub(super) async fn outlive(
        &self,
        topic: &str,
        [node, elsewhere]: [usize; 2],
        mut dice: Dice,
    ) -> Result<(), Finding> {
        let history = self.make_history(topic, node).await?;
        let backlog = self.publish_some(topic, node).await;
        // Policies spread by gossip, which may take longer than this node has left.
        self.until(elsewhere, "/policies", |policies| policies.to_string().contains(topic)).await?;
        self.lose(node, dice.chance(500)).await?;
        let figures = self.keep_trying("no figures", async || self.figures(topic, elsewhere).await).await?;
        let received = self.receive([topic, CHANNEL], elsewhere, body::read).await?;
        let is_right =
            figures == [received.len() as u64; 4] && backlog.iter().all(|key| received.contains(key));
        ensure!(
            is_right,
            "I36",
            "{topic} had {backlog:?} waiting, showed {figures:?}, and gave {received:?}"
        );
        let promised =
            self.keep_trying("no replay", async || self.order_replay(topic, elsewhere, 0).await).await?;
        let received = self.receive([topic, CHANNEL], elsewhere, body::read).await?;
        let distinct = BTreeSet::from_iter(received.iter().copied());
        let kept = &history | &backlog;
        let is_right = [received.len(), distinct.len()] == [promised; 2] && distinct.is_superset(&kept);
        ensure!(is_right, "I37", "{topic} kept {kept:?}; a replay of {promised} brought {received:?}");
        Ok(())
    }

    /// Throw `node` away, after a drain or once nothing is at risk, and wait until the mesh has settled.
    pub(super) async fn lose(&self, node: usize, drains: bool) -> Result<(), Finding> {
        if drains {
            self.post("/mesh/drain", node).await?;
            self.until(node, "/mesh/drain", |handover| handover["left"] == 0).await?;
            self.post("/mesh/leave?for_good=1", node).await?;
        } else {
            let is_safe = |copies: &Value| copies["at_risk"] == 0 && copies["history_at_risk"] == 0;
            self.until(node, "/mesh/copies?nodes=here", is_safe).await?;
        }
        self.throw_away(node);
        while !self.is_healed() {
            sleep(Duration::from_millis(200)).await;
        }
        sleep(SETTLED_AFTER).await;
        Ok(())
    }

    /// I27: start a slow replay while `node` is away. It goes on when the node returns.
    pub(super) async fn replay_in_failover(
        &self,
        topic: &str,
        [node, elsewhere]: [usize; 2],
    ) -> Result<(), Finding> {
        let keys = self.make_history(topic, node).await?;
        while !self.is_healed() && get_json(self.host(node), "/policies").await.is_ok() {
            sleep(Duration::from_millis(200)).await;
        }
        // Until a replica takes over there is nothing to replay, and the answer says so.
        let mut promised = 0;
        while promised == 0 && !self.is_late() {
            sleep(Duration::from_millis(200)).await;
            promised = self.order_replay(topic, elsewhere, 3).await.unwrap_or(0);
            if self.is_healed() {
                break;
            }
        }
        self.note(format!("replaying {promised} of {} messages of {topic}", keys.len()));
        if promised < keys.len() {
            return Ok(());
        }
        self.expect("I27", [topic, CHANNEL], elsewhere, keys, self.time_left()).await
    }

    /// Wait until a node's answer is as wanted.
    pub(super) async fn until(
        &self,
        node: usize,
        path: &str,
        wanted: impl Fn(&Value) -> bool,
    ) -> Result<(), Finding> {
        let ask = async || {
            let answer = get_json(self.host(node), path).await?;
            if wanted(&answer) { Ok(()) } else { Err(io::Error::other(answer.to_string())) }
        };
        self.keep_trying(&format!("{} still answers {path} with", self.host(node)), ask).await
    }

    /// Replay everything. Return how many messages that is.
    async fn order_replay(&self, topic: &str, node: usize, rate: u64) -> io::Result<usize> {
        let path = format!("/messages/give?topic={topic}&channel={CHANNEL}&from=-1h&rate={rate}");
        let answer: Value = serde_json::from_slice(&http("POST", self.host(node), &path).await?.1)?;
        Ok(list(&answer["done"]).filter_map(|part| part["messages"].as_u64()).sum::<u64>() as usize)
    }

    /// The channel's depth according to `/stats` of all nodes, `bruit channels`, the web UI and `bruit peek`.
    async fn figures(&self, topic: &str, node: usize) -> io::Result<[u64; 4]> {
        let depth = |answer: Value| -> u64 {
            list(&answer["topics"])
                .flat_map(|topic| list(&topic["channels"]))
                .filter_map(|channel| channel["depth"].as_u64())
                .sum()
        };
        let mut stats = 0;
        for host in self.hosts() {
            stats += depth(get_json(host, &format!("/stats?format=json&topic={topic}")).await?);
        }
        let get = async |path: &str| get_json(self.host(node), &format!("{path}topic={topic}")).await;
        let peeked = list(&get(&format!("/messages?n=1000&channel={CHANNEL}&")).await?["messages"]).count();
        Ok([stats, depth(get("/mesh/queues?").await?), depth(get("/ui/data?fresh=1&").await?), peeked as u64])
    }

    /// Finish all messages that come within a few seconds, and `read` their bodies.
    pub(super) async fn receive<T>(
        &self,
        [topic, channel]: [&str; 2],
        node: usize,
        read: fn(&[u8]) -> Option<T>,
    ) -> Result<Vec<T>, Finding> {
        let mut client =
            self.keep_trying("cannot subscribe", async || self.subscribe(topic, channel, node).await).await?;
        let mut received = Vec::new();
        let receiving = async {
            while let Ok(body) = client.take().await {
                received.extend(body.as_deref().and_then(read));
            }
        };
        let _ = timeout(RECEIVING, receiving).await;
        Ok(received)
    }
}

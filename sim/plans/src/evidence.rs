//! What a run records only for its [audit](crate::audit). Nodes are named by their positions in the plan. Pure.

use std::{collections::BTreeMap, ops::RangeInclusive};

use bruit_policy::Policy;
use serde_json::Value;
use tokio::sync::mpsc::UnboundedSender;

use crate::{
    exchanges::Exchange,
    json::{list, number, text},
    plan::Protocol,
};

/// How long a node may go on serving an absent owner that has nothing left, or knowing of a host that is to be forgotten.
pub(crate) const FORGET_MS: u64 = 5 * 60_000;
/// How long a consumer may be idle while a message waits.
pub const IDLE_MS: u64 = 2000;
/// An owner that a node has not listed for this long was not being served.
const UNLISTED_MS: u64 = 60_000;

#[derive(Default)]
pub struct Evidence {
    /// Tells the audit of the disks what clients see, as they see it.
    pub listener: Option<UnboundedSender<News>>,
    pub(crate) refusals: Vec<Refusal>,
    /// The publishes whose connections ended before an answer.
    pub unanswered: Vec<Unanswered>,
    pub takeovers: Vec<Takeover>,
    pub starts: Vec<Start>,
    /// When each node was last asked, and how many messages it said were at risk.
    pub(crate) at_risk: BTreeMap<usize, (u64, u64)>,
    /// Times, nodes, and whether the node then said that it had all the copies that it wants.
    pub(crate) protection: Vec<(u64, usize, bool)>,
    /// By server and owner: from when until when an absent owner without messages was served.
    pub(crate) idle_owners: BTreeMap<(usize, String), (u64, u64)>,
    pub verdicts: Vec<Verdict>,
    pub answers: Vec<WorkerAnswer>,
    /// What has become of the pushes to the plan's consumers, by `topic/channel`, in the order in which they ended.
    pub pushes: BTreeMap<String, Vec<Pushed>>,
    /// What the plan's readers have got, by topic.
    pub read: BTreeMap<String, Read>,
    /// By their beginning and the consumer's name.
    pub idle: BTreeMap<(u64, String), Idle>,
    /// By the name of each node: what it lists in the end of the policies that faults have changed.
    pub policies: BTreeMap<String, Vec<Policy>>,
    /// By topic: the bodies of each MPUB that has several.
    pub batches: BTreeMap<String, Vec<Vec<u64>>>,
    /// By the place of a delivery: from its REQ until the end of the delay.
    pub(crate) requeues: BTreeMap<u64, RangeInclusive<u64>>,
    /// By `topic/channel`: how many deliveries were compared with their consumer's RDY.
    pub(crate) counted_against_ready: BTreeMap<String, usize>,
    pub(crate) overruns: Vec<Overrun>,
    pub pauses: Vec<Pause>,
    /// By `topic/channel`.
    pub(crate) counts: BTreeMap<String, Vec<Count>>,
    /// By `topic/channel` under the policy `unused`: when a node has listed it.
    pub listed: BTreeMap<String, Vec<u64>>,
    /// What the mesh's events say that this policy has deleted.
    pub deletions: Vec<Deletion>,
    /// What each node has counted last, while the run waited for former hosts to be forgotten.
    pub census: BTreeMap<usize, Census>,
    /// By their names: the exchanges of the plan's `[bindings]`.
    pub exchanges: BTreeMap<String, Exchange>,
}

/// How many hosts a node knows of, itself included.
#[derive(Clone, Copy)]
pub struct Census {
    pub(crate) at: u64,
    pub(crate) members: u64,
    pub(crate) fact_owners: u64,
}

impl Census {
    /// Read a response of `/mesh/stats`.
    pub fn of(at: u64, stats: &Value) -> Self {
        let members = ["alive", "suspect", "down", "left"].iter().map(|state| number(&stats[state])).sum();
        Self { at, members, fact_owners: number(&stats["fact_owners"]) }
    }

    pub fn exceeds(self, nodes: usize) -> bool {
        self.members.max(self.fact_owners) > nodes as u64
    }
}

/// A node has come back after a restart or a crash, with its disk.
pub struct Start {
    pub node: usize,
    /// From the beginning of its process until it listened.
    pub took: RangeInclusive<u64>,
}

pub struct Deletion {
    pub queue: String,
    pub host: String,
    /// Milliseconds since the plan began, by that host's clock.
    pub stamped: i64,
}

/// A consumer has had more messages than it was `ready` for.
pub(crate) struct Overrun {
    pub(crate) queue: String,
    pub(crate) ready: u64,
    /// From the first of those deliveries until the last.
    pub(crate) held: RangeInclusive<u64>,
}

/// A pause of a topic or a `topic/channel`.
pub struct Pause {
    pub queue: String,
    /// From its answer until the earliest time at which its fault ends it.
    pub lasts: RangeInclusive<u64>,
}

/// How many messages of a channel the mesh has called waiting, in flight or deferred.
pub(crate) struct Count {
    /// From the request until its answer.
    pub(crate) asked: RangeInclusive<u64>,
    pub(crate) messages: u64,
}

/// A time in which one of the plan's consumers held no message, and asked for one.
pub struct Idle {
    pub queue: String,
    pub protocol: Protocol,
    /// Where it has asked. `None` if it is pushed to, or a sidecar chooses.
    pub node: Option<usize>,
    pub until: u64,
}

#[derive(Default)]
pub struct Read {
    /// Each with when it was asked for, its id and its fingerprint.
    pub messages: Vec<(u64, String, u64)>,
    /// When the requests were sent whose answers had all that there was, and named no node as missing.
    pub caught_up: Vec<u64>,
    pub has_heard_of_gone: bool,
}

/// A request that a node has sent to an application.
#[derive(Debug, Clone, Copy)]
pub struct Pushed {
    pub at: u64,
    pub node: usize,
    pub id: [u8; 16],
    pub attempts: u16,
    /// Whether the application's work has succeeded. `None` if it was down.
    pub has_succeeded: Option<bool>,
}

/// What one of the plan's workers was told about a receipt.
pub struct WorkerAnswer {
    pub consumer: String,
    pub queue: String,
    pub id: [u8; 16],
    /// When it got the message.
    pub received: u64,
    pub told: u64,
    /// Whether it has finished the message, or given it back.
    pub is_ack: bool,
    /// Whether the node has said that this counts.
    pub is_done: bool,
    /// Whether it had sent the same before, without a clear answer.
    pub is_repeated: bool,
}

/// What `bruit doctor` has said at a node.
pub struct Verdict {
    pub(crate) at: u64,
    pub(crate) node: usize,
    /// The conditions that fail, each with its first finding, and those that will if that lasts.
    pub(crate) failing: BTreeMap<String, String>,
    pub(crate) pending: BTreeMap<String, String>,
    /// Whether a live node has not answered.
    pub(crate) is_partial: bool,
}

impl Verdict {
    pub fn of(at: u64, node: usize, answer: &Value) -> Self {
        let by_condition = |key: &str| {
            let sentence = |it: &Value| format!("{} {}", text(&it["what"]), text(&it["says"]));
            list(&answer[key])
                .iter()
                .rev()
                .map(|it| (text(&it["condition"]).to_owned(), sentence(it)))
                .collect()
        };
        let is_partial = !list(&answer["unanswered"]).is_empty();
        Self { at, node, failing: by_condition("findings"), pending: by_condition("pending"), is_partial }
    }
}

/// What the clients have just seen. Messages are named by the fingerprints of their bodies.
#[derive(Debug)]
pub enum News {
    /// The publish at this index of a topic's was acknowledged.
    Acknowledged(String, usize),
    /// A `topic/channel` delivered a message.
    Delivered(String, u64),
    Finished(String, u64),
}

/// The error of a publish that AMQP has refused. That protocol gives no reason.
pub const NACK: &str = "basic.nack";

pub(crate) struct Refusal {
    pub(crate) node: String,
    /// `None` if it is not known which publish was meant.
    pub(crate) topic: Option<String>,
    pub(crate) at: u64,
    pub(crate) error: String,
}

pub struct Unanswered {
    pub node: String,
    pub at: u64,
    pub bodies: Vec<u64>,
}

/// A node has begun to serve the messages of an absent owner.
pub struct Takeover {
    pub at: u64,
    pub server: usize,
    /// The owner's id, and the name of its host.
    pub owner: String,
    pub host: String,
}

impl Evidence {
    /// Whether a topic is one of the lasting queues that are bound to an exchange.
    pub fn is_bound(&self, topic: &str) -> bool {
        self.exchanges.values().any(|it| it.queues.contains_key(topic))
    }

    /// Record the channels in an `answer` of `/ui/data`, if all nodes had a part in it.
    pub fn count(&mut self, asked: &RangeInclusive<u64>, answer: &Value) {
        for topic in list(&answer["topics"]).iter().filter(|_| list(&answer["unanswered"]).is_empty()) {
            for channel in list(&topic["channels"]) {
                let queue = format!("{}/{}", text(&topic["topic"]), text(&channel["channel"]));
                let messages =
                    ["depth", "in_flight", "deferred"].iter().map(|key| number(&channel[key])).sum();
                self.counts.entry(queue).or_default().push(Count { asked: asked.clone(), messages });
            }
        }
    }

    /// Record what a node says in `/mesh/copies`.
    pub fn sample(&mut self, now: u64, node: usize, copies: &Value) {
        let at_risk = number(&copies["at_risk"]);
        self.at_risk.insert(node, (now, at_risk));

        let complete = list(&copies["holders"]).iter().filter(|replica| replica["complete"] == true).count();
        let is_protected = at_risk == 0 && complete as u64 + 1 >= number(&copies["wanted"]);
        self.protection.push((now, node, is_protected));

        for owner in list(&copies["owners"]).iter().filter(|owner| owner["handed_out"] == true) {
            let key = (node, text(&owner["node"]).to_owned());
            if owner["messages"] == 0 {
                // The node may have let go of it in between, and taken it over again.
                let (since, until) = self.idle_owners.entry(key).or_insert((now, now));
                if now > *until + UNLISTED_MS && *until - *since < FORGET_MS {
                    *since = now;
                }
                *until = now;
            } else {
                self.idle_owners.remove(&key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_owner_is_idle_only_for_as_long_as_it_is_listed() {
        let idle = json!({"owners": [{"node": "1", "handed_out": true, "messages": 0}]});
        let idle_after = |seconds: &[u64]| {
            let mut evidence = Evidence::default();
            seconds.iter().for_each(|second| evidence.sample(second * 1000, 0, &idle));
            evidence.idle_owners.into_values().next()
        };
        assert_eq!(idle_after(&[0, 60, 120]), Some((0, 120_000)));
        assert_eq!(idle_after(&[0, 60, 400]), Some((400_000, 400_000)));
        assert_eq!(idle_after(&[0, 60, 120, 180, 240, 300, 400]), Some((0, 400_000)));
    }
}

//! What an operator has asked the mesh to do with its topics and channels. Pure.

use bruit_policy::{Policy, plain_key};
use http::StatusCode;
use serde_json::Value;

use crate::{fault::Queue, json::text, plan::Plan};

/// What stories call the client that makes the requests of a plan's faults.
pub const OPERATOR: &str = "the operator";
/// How long a node may take to answer. It waits for the others.
pub const ANSWER_TIMEOUT_MS: u64 = 30_000;
/// How long two nodes may take to count each other as members again, once nothing is between them.
pub(crate) const REJOIN_MS: u64 = 10_000;

/// One request to a node, for the whole mesh. Times are milliseconds since the plan began.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Operation {
    pub verb: Verb,
    pub topic: String,
    /// `None` if the request is about the topic itself.
    pub channel: Option<String>,
    /// The position of the node that was asked.
    pub node: usize,
    pub sent: u64,
    /// `None` if no success was seen. The request may have taken effect all the same.
    pub answered: Option<u64>,
    /// When the node said that the request is wrong, for instance because there is no such queue.
    pub refused: Option<u64>,
    /// The positions of the nodes that had not followed by the answer. If that has no such list, all others.
    pub missing: Vec<usize>,
    /// What the operator has seen before a redrive.
    pub dead_letters: Option<Listing>,
    /// What a fault sets or declares, without the defaults that the answer calls kept. An empty value removes a policy.
    pub policies: Vec<Policy>,
    pub is_forced: bool,
}

/// The messages that a channel was seen to have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listing {
    pub asked: u64,
    pub bodies: Vec<u64>,
}

/// A SUB or a pull that has succeeded. Either makes a channel that does not exist.
#[derive(Debug, Clone, Copy)]
pub struct Subscription {
    pub node: usize,
    pub sent: u64,
    pub answered: u64,
}

/// A request to set a policy.
#[derive(Debug, Clone)]
pub struct PolicyChange {
    pub policy: Policy,
    pub(crate) sent: u64,
    /// `None` if no success was seen, or if the user's program has asked, which may also unset it again. Such a policy may
    /// be in force at any later time, and replaces none.
    pub answered: Option<u64>,
    /// When the last of the processes that were out of reach at the answer had shown the policy too, or had ended.
    pub shown: Option<u64>,
}

impl PolicyChange {
    pub const fn new(policy: Policy, sent: u64) -> Self {
        Self { policy, sent, answered: None, shown: None }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Verb {
    /// A declaration is one too.
    #[default]
    Create,
    Delete,
    Empty,
    Replay,
    Redrive,
    /// Some messages are taken out of the channel, and it is not known which.
    Skip,
    /// A policy is set or removed.
    Set,
    Promote,
}

impl Verb {
    pub(crate) const fn removes(self) -> bool {
        matches!(self, Self::Delete | Self::Empty | Self::Skip)
    }
}

impl Operation {
    pub fn new(verb: Verb, Queue { topic, channel }: Queue, node: usize, sent: u64) -> Self {
        Self { verb, topic, channel, node, sent, ..Self::default() }
    }

    /// Record what the node has `said`.
    pub fn answer(&mut self, plan: &Plan, status: StatusCode, said: &Value, now: u64) {
        self.answered = status.is_success().then_some(now);
        self.refused = status.is_client_error().then_some(now);
        self.policies.retain(|policy| said["kept"].get(plain_key(&policy.key)).is_none());

        // A node that started during a partition knows the others by their ids at most, so an unknown name may be any.
        let may_be = |host: &str, node: usize| {
            plan.nodes.iter().position(|(name, _)| name == host).is_none_or(|it| it == node)
        };
        let is_missing = |node: &usize| match said["missing"].as_array() {
            Some(named) => named.iter().any(|it| may_be(text(&it["host"]), *node)),
            None => *node != self.node,
        };
        self.missing = (0..plan.nodes.len()).filter(is_missing).collect();
    }

    /// When its client was told how it went. Without that it may take effect at any time, and this is `u64::MAX`.
    pub(crate) fn over(&self) -> u64 {
        self.answered.or(self.refused).unwrap_or(u64::MAX)
    }

    /// When it was answered, or given up.
    pub(crate) fn ended(&self) -> u64 {
        self.answered.unwrap_or(self.sent + ANSWER_TIMEOUT_MS)
    }

    /// Whether it names a `topic/channel`, or its topic.
    pub(crate) fn is_about(&self, queue: &str) -> bool {
        let (topic, channel) = queue.split_once('/').unwrap_or_default();
        self.topic == topic && self.channel.as_ref().is_none_or(|named| named == channel)
    }
}

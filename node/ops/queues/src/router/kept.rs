//! Makes sure that a node learns of confirmed messages for its exclusive queues that have gone with another node's memory.
//!
//! Before a node confirms what it could not [hand over](super::handover), it saves a policy that says so. It unsets that once all is
//! delivered. If it starts again or leaves before, the queues have missed messages, and their node ends them.
//!
//! | pattern | key | value |
//! |---|---|---|
//! | `amq.n.OWNER.kept` | `amqp-kept-at-KEEPER-START` | `kept`, or `lost` after the keeper's next start |

use std::time::Duration;

use bruit_cluster::policies::{Setting, Unset};
use bruit_gossip::{MemberState, NodeId, Policy};
use bruit_wire::amqp;

use super::PublishRouter;

const KEY_PREFIX: &str = "amqp-kept-at-";
const KEPT: &str = "kept";
const LOST: &str = "lost";
/// Who sets these policies.
const AUTHOR: &str = "amqp";
/// How long after such a policy the news of its nodes may come, in ms.
const NEWS_WITHIN: u64 = 60_000;

/// If a policy is one of these: the node with the queues, and the one with the messages.
pub fn kept_between(policy: &Policy) -> Option<(NodeId, NodeId)> {
    let keeper = u64::from_str_radix(policy.key.strip_prefix(KEY_PREFIX)?.split_once('-')?.0, 16).ok()?;
    Some((NodeId::new(amqp::node_of(&policy.pattern)?), NodeId::new(keeper)))
}

impl PublishRouter {
    /// Say whether this node has confirmed messages for an `owner` only in memory.
    pub(super) async fn note_kept(&self, owner: NodeId, keeps: bool) {
        let pattern = format!("amq.n.{:016x}.kept", owner.bits());
        let key = format!("{KEY_PREFIX}{:016x}{}", self.mesh.node_id().bits(), self.key_end());
        self.store_kept(&[Setting::new(&pattern, &key, keeps.then_some(KEPT))]).await;
    }

    /// End this node's queues that have missed messages in this way, and tell others of theirs.
    pub async fn review_kept(&self) {
        let (view, now, start) = (self.mesh.view(), self.broker.clock().mesh_ms(), self.key_end());
        let mut settings = Vec::new();
        for (policy, (owner, keeper)) in view.policies().filter_map(|it| Some((it, kept_between(it)?))) {
            let (age, is_lost) = (now.since(policy.set_ms), policy.value == LOST);
            let is_gone = |node| match view.member(node) {
                _ if node == view.me() => false,
                Some(member) => member.state == MemberState::Left,
                None => age > NEWS_WITHIN && self.mesh.members().has_settled(),
            };
            let value = if owner == view.me() && (is_lost || is_gone(keeper)) {
                // A queue that is younger than the keeper's new start has missed nothing.
                let age = Duration::from_millis(if is_lost { age } else { 0 });
                self.note_gaps(age, "a node that it was cut off from has stopped with messages for it");
                None
            } else if is_gone(owner) {
                None
            } else if keeper == view.me() && !is_lost && !policy.key.ends_with(&start) {
                Some(LOST)
            } else {
                continue;
            };
            settings.push(Setting::new(&policy.pattern, &policy.key, value));
        }
        self.store_kept(&settings).await;
    }

    /// Tells this start from the node's others.
    fn key_end(&self) -> String {
        format!("-{:x}", self.start)
    }

    async fn store_kept(&self, settings: &[Setting]) {
        // A disk that fails is reported elsewhere, and gossip spreads them all the same.
        self.mesh.policies().store_policies(settings, AUTHOR, Unset::Forgotten).await;
    }
}

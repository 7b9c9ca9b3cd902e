//! Finished messages that are kept for channels of which this node has not heard.
//!
//! A member that is out of reach may create a channel, which is then owed what is published here. So for a while, finished
//! messages are treated as history: replicas get and keep them, and they outlive their owner. Unlike history, they raise no
//! alarm, and hold up a drain only while a replica is taking them, or the node is cut off.
//!
//! So may a stranger: a new node that cannot reach its mesh. Nothing tells of one, so owners keep some finished messages at all
//! times. Replicas get those only when the owner retires, or for [broadcasts](crate::broadcasts).

use std::{collections::BTreeSet, sync::atomic::Ordering};

use bruit_journal::ranges::RangeSet;
use bruit_policy::Keep;
use bruit_wire::TopicKey;

use crate::{parts::LateNews, registry::Broker, topic::Topic};

/// How many bytes of finished messages a node keeps for strangers, of all its topics together.
const FOR_STRANGERS_BYTES: u64 = 64 << 20;
/// What a replica keeps of each topic in its place. Only the owner knows the topic's share.
const LATEST: Keep = Keep { age: Some(Broker::FOR_STRANGERS_MS), bytes: Some(FOR_STRANGERS_BYTES) };

impl Broker {
    /// For how long a node keeps finished messages for strangers.
    pub const FOR_STRANGERS_MS: u64 = 15 * 60_000;
}

impl LateNews<'_> {
    /// Have copies retain what `keep` names while these nodes are out of reach.
    pub fn note_out_of_reach(&self, nodes: BTreeSet<u64>, keep: Keep) {
        let mut out_of_reach = self.broker.shared().out_of_reach.lock();
        if !nodes.is_subset(&out_of_reach.0) {
            // The replicas have to be compared anew.
            self.broker.shared().has_backdated.store(true, Ordering::Relaxed);
        }
        *out_of_reach = (nodes, keep);
    }

    /// What the copies of a topic retain for that reason.
    fn kept_for_parted(&self, key: &TopicKey) -> Option<Keep> {
        let (nodes, keep) = &*self.broker.shared().out_of_reach.lock();
        // What an owner creates after it is out of reach comes after all its messages here.
        let is_parted = nodes.iter().any(|node| Some(*node) != key.owner());
        (is_parted && !self.broker.is_reserved(key.name().as_str())).then_some(*keep)
    }

    /// Have the copies of these owners, which retire or have just done so, retain what they have kept for strangers.
    pub fn note_retirees(&self, owners: BTreeSet<u64>) {
        *self.broker.shared().retirees.lock() = owners;
    }

    /// Whether the copies of a topic retain what its owner keeps for strangers.
    fn copies_latest(&self, key: &TopicKey) -> bool {
        let retires = match key.owner() {
            Some(owner) => self.broker.shared().retirees.lock().contains(&owner),
            None => self.broker.intake().is_draining(),
        };
        (retires && !self.broker.is_reserved(key.name().as_str()))
            || self.broker.failovers().is_copy_of_broadcast(key)
    }

    /// What the copies of a topic retain for either reason. A partition asks for no less than a retirement.
    pub(crate) fn kept_for_unheard(&self, key: &TopicKey) -> Option<Keep> {
        self.kept_for_parted(key).or_else(|| self.copies_latest(key).then_some(LATEST))
    }

    /// The lowest number that an owner keeps for strangers. This applies to every topic at all times, so it reads nothing.
    pub(crate) fn kept_for_strangers(&self, topic: &Topic) -> u64 {
        let now = self.broker.shared().clock.now();
        let share = FOR_STRANGERS_BYTES / self.broker.topic_count().max(1) as u64;
        topic.with_tail(|tail| {
            tail.progress
                .end_before(Broker::FOR_STRANGERS_MS, now)
                .unwrap_or(0)
                .max(tail.last_bytes(share, false))
        })
    }

    /// Whether the copies of a topic retain finished messages, for any reason.
    pub fn copies_finished(&self, key: &TopicKey) -> bool {
        self.copies_history(key) || self.copies_latest(key)
    }

    /// Whether they do so as history, or for a member that is out of reach.
    pub fn copies_history(&self, key: &TopicKey) -> bool {
        self.broker.policies().history(key.name().as_str()).is_some() || self.kept_for_parted(key).is_some()
    }

    /// The messages that a topic's replicas should have for channels of which nobody here has heard.
    pub async fn owed_to_unheard(&self, topic: &Topic) -> RangeSet {
        let key = topic.key();
        let Some(keep) = self.kept_for_unheard(key).filter(|_| topic.is_replicated()) else {
            return RangeSet::default();
        };
        let first = match key.is_replica() || self.kept_for_parted(key).is_some() {
            true => topic.history().kept_from(keep).await,
            false => self.kept_for_strangers(topic),
        };
        topic.positions().stored(u64::MAX).within(first, u64::MAX).collect()
    }
}

//! Finished messages that are kept for channels of which this node has not heard.
//!
//! A member that is out of reach may create a channel, which is then owed what is published here. So for a while, finished
//! messages are treated as history: replicas get and keep them, and they outlive their owner. Unlike history, they raise no
//! alarm, and hold up a drain only while a replica is taking them.

use std::{collections::BTreeSet, sync::atomic::Ordering};

use bruit_journal::ranges::RangeSet;
use bruit_policy::Keep;
use bruit_wire::TopicKey;

use crate::{registry::Broker, topic::Topic};

impl Broker {
    /// Have copies retain what `keep` names while these nodes are out of reach.
    pub fn note_out_of_reach(&self, nodes: BTreeSet<u64>, keep: Keep) {
        let mut out_of_reach = self.shared().out_of_reach.lock();
        if !nodes.is_subset(&out_of_reach.0) {
            // The replicas have to be compared anew.
            self.shared().has_backdated.store(true, Ordering::Relaxed);
        }
        *out_of_reach = (nodes, keep);
    }

    /// What the copies of a topic retain for that reason.
    pub(crate) fn kept_for_unheard(&self, key: &TopicKey) -> Option<Keep> {
        let (nodes, keep) = &*self.shared().out_of_reach.lock();
        // What an owner creates after it is out of reach comes after all its messages here.
        let is_parted = nodes.iter().any(|node| Some(*node) != key.owner());
        (is_parted && !self.is_reserved(key.name().as_str())).then_some(*keep)
    }

    /// Whether the copies of a topic retain finished messages, for that reason or as history.
    pub fn copies_finished(&self, key: &TopicKey) -> bool {
        self.policies().history(key.name().as_str()).is_some() || self.kept_for_unheard(key).is_some()
    }

    /// The messages that a topic's replicas should have for channels of which nobody here has heard.
    pub async fn owed_to_unheard(&self, topic: &Topic) -> RangeSet {
        let Some(keep) = self.kept_for_unheard(topic.key()).filter(|_| topic.is_replicated()) else {
            return RangeSet::default();
        };
        let first = topic.kept_from(keep).await;
        topic.stored(u64::MAX).within(first, u64::MAX).collect()
    }
}

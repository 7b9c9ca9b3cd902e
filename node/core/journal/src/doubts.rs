//! Which topics may lack what a damaged record said about their channels. Pure.
//!
//! Damaged messages leave a gap in the numbers, so the node knows what to ask for. Other records leave no trace, and two kinds
//! make messages unfinished: a redelivery, and the creation of a channel. Without such a record, its messages look finished.
//!
//! So after damage that may have hit one, every topic is *in doubt*, also across restarts. That ends for the node's own topics
//! when it has compared them with all its replicas, and for a copy when its server has described it anew.

use std::collections::BTreeSet;

use bruit_wire::TopicKey;
use parking_lot::Mutex;

use crate::record::{Op, Record};

/// The keys of the topics that are in doubt.
#[derive(Debug, Default)]
pub struct Doubts(Mutex<BTreeSet<String>>);

impl Doubts {
    pub(crate) fn set(&self, keys: BTreeSet<String>) {
        *self.0.lock() = keys;
    }

    pub fn contains(&self, key: &TopicKey) -> bool {
        self.0.lock().contains(key.as_str())
    }

    pub fn keys(&self) -> BTreeSet<String> {
        self.0.lock().clone()
    }

    /// Take note of a record that another node has sent for the copy `key`.
    pub fn note_received(&self, key: &TopicKey, record: &Record<'_>) {
        if renews_topic(record) {
            self.0.lock().remove(key.as_str());
        }
    }

    /// End the doubt about the node's own topics.
    pub fn clear_own(&self) {
        self.0.lock().retain(|key| is_copy(key));
    }
}

/// Finds the doubts while a start replays the journal.
#[derive(Debug, Default)]
pub(crate) struct DoubtTracker {
    /// Those of the checkpoint.
    earlier: BTreeSet<String>,
    /// After damage: the topics that have been created or described since.
    renewed: Option<BTreeSet<String>>,
}

impl DoubtTracker {
    pub(crate) const fn new(earlier: BTreeSet<String>) -> Self {
        Self { earlier, renewed: None }
    }

    /// Note that records of any kind may be missing at this point.
    pub(crate) fn note_gap(&mut self) {
        self.renewed = Some(BTreeSet::new());
    }

    /// Take note of the next record, and return whether to apply it.
    ///
    /// A move is a redelivery in one channel and then a FIN in the other. A copy that has lost the first must not keep the
    /// second, because the owner takes over what a copy has finished. The server sends the real FINs again.
    pub(crate) fn admits(&mut self, record: &Record<'_>) -> bool {
        let key = record.topic();
        if renews_topic(record) {
            self.earlier.remove(key);
            if let Some(renewed) = &mut self.renewed {
                renewed.insert(key.to_owned());
            }
        }
        !(matches!(record, Record::Finished { .. }) && self.follows_gap(key) && is_copy(key))
    }

    pub(crate) fn is_in_doubt(&self, key: &str) -> bool {
        self.earlier.contains(key) || self.follows_gap(key)
    }

    fn follows_gap(&self, key: &str) -> bool {
        self.renewed.as_ref().is_some_and(|renewed| !renewed.contains(key))
    }
}

/// Whether no earlier record about the topic's channels counts after this one. A description begins with it too.
const fn renews_topic(record: &Record<'_>) -> bool {
    matches!(record, Record::Control { op: Op::TopicCreated { .. }, .. })
}

fn is_copy(key: &str) -> bool {
    TopicKey::parse_replica(key).is_some()
}

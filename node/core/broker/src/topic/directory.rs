//! The topics of a node by name: hashed for lookups, and sorted for walks over all of them.

use std::{collections::BTreeMap, ops::Bound, sync::Arc, vec};

use bruit_wire::TopicKey;
use dashmap::DashMap;
use parking_lot::Mutex;

use super::Topic;

/// Topics that a walk copies at a time. Creating or deleting a topic waits for at most one such copy.
const PAGE: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct Directory {
    hashed: DashMap<TopicKey, Arc<Topic>>,
    pub(crate) ordered: Mutex<BTreeMap<TopicKey, Arc<Topic>>>,
}

impl Directory {
    pub(crate) fn get(&self, name: &str) -> Option<Arc<Topic>> {
        self.hashed.get(name).map(|topic| Arc::clone(&topic))
    }

    pub(crate) fn len(&self) -> usize {
        self.hashed.len()
    }

    pub(crate) fn insert(&self, topic: Arc<Topic>) {
        self.ordered.lock().insert(topic.key().clone(), Arc::clone(&topic));
        self.hashed.insert(topic.key().clone(), topic);
    }

    /// Remove the topic `name` if it has this number.
    pub(crate) fn remove(&self, name: &str, number: u64) -> Option<Arc<Topic>> {
        let (_, topic) = self.hashed.remove_if(name, |_, topic| topic.number() == number)?;
        self.ordered.lock().remove(name);
        Some(topic)
    }

    /// Walk over all topics, sorted by name. Topics created or deleted meanwhile may be missed.
    pub(crate) fn walk(&self) -> impl Iterator<Item = Arc<Topic>> + '_ {
        let mut page = Vec::new().into_iter();
        let mut last = Bound::Unbounded;
        std::iter::from_fn(move || {
            page.next().or_else(|| {
                page = self.page(&last);
                let next = page.next()?;
                let end = page.as_slice().last().unwrap_or(&next);
                last = Bound::Excluded(end.key().clone());
                Some(next)
            })
        })
    }

    fn page(&self, behind: &Bound<TopicKey>) -> vec::IntoIter<Arc<Topic>> {
        let topics = self.ordered.lock();
        let page = topics.range::<TopicKey, _>((behind.as_ref(), Bound::Unbounded)).take(PAGE);
        page.map(|(_, topic)| Arc::clone(topic)).collect::<Vec<_>>().into_iter()
    }
}

//! SQS gives a message another id than the other protocols do. Where both consume one channel, an audit has to see one message. Pure.

use std::collections::BTreeMap;

type Id = [u8; 16];

/// By `topic/channel`.
#[derive(Default)]
pub(crate) struct Aliases(BTreeMap<String, Known>);

#[derive(Default)]
struct Known {
    /// The id under which each body with each time stamp was first delivered.
    by_content: BTreeMap<(u64, i64), Id>,
    /// The same by the other id.
    by_alias: BTreeMap<Id, Id>,
}

impl Aliases {
    /// Record a delivery. Two ids of the same kind are always two messages.
    pub(crate) fn note(&mut self, queue: &str, id: &Id, body: u64, stamp_ms: i64) {
        let is_uuid = |id: &Id| id.contains(&b'-');
        let known = self.0.entry(queue.to_owned()).or_default();
        let first = *known.by_content.entry((body, stamp_ms)).or_insert(*id);
        if is_uuid(&first) != is_uuid(id) {
            let first = *known.by_alias.get(&first).unwrap_or(&first);
            known.by_alias.insert(*id, first);
        }
    }

    /// Record that an `id` is that of the message which was `first` delivered under another.
    pub(crate) fn add(&mut self, queue: &str, id: &Id, first: Id) {
        self.0.entry(queue.to_owned()).or_default().by_alias.insert(*id, first);
    }

    /// The ids under which the messages with a body were first delivered.
    pub(crate) fn with_body(&self, queue: &str, body: u64) -> impl Iterator<Item = Id> {
        let all = self.0.get(queue).map(|known| known.by_content.range((body, i64::MIN)..=(body, i64::MAX)));
        all.into_iter().flatten().map(move |(_, id)| self.first(queue, id))
    }

    /// The id under which a message was first delivered.
    pub(crate) fn first(&self, queue: &str, id: &Id) -> Id {
        *self.0.get(queue).and_then(|known| known.by_alias.get(id)).unwrap_or(id)
    }
}

//! What the clients of a run have published, received and finished. Pure.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    hash::{DefaultHasher, Hasher},
    time::Duration,
};

use bruit_wire::nsq::MessageView;
use serde::Serialize;

/// Most repeated messages that are listed, and the bytes of each body that are kept. The rest are only counted.
const LISTED_MAX: usize = 100_000;
const BODY_MAX: usize = 4096;

#[derive(Default)]
pub(crate) struct Ledger {
    /// The fingerprints of the bodies that got `OK`, by topic.
    pub(crate) acknowledged: BTreeMap<String, Vec<u64>>,
    /// Publish commands that got an error.
    pub(crate) refused: u64,
    /// The messages of each `topic/channel` that has had a consumer, by id.
    pub(crate) channels: BTreeMap<String, BTreeMap<[u8; 16], Delivered>>,
    pub(crate) repeats: Vec<Repeat>,
    /// The longest time from a publish to its first delivery.
    pub(crate) longest_wait: Duration,
}

pub(crate) struct Delivered {
    pub(crate) body: u64,
    pub(crate) attempts: u16,
    pub(crate) repeated: bool,
    /// The attempt at which a consumer first sent FIN, whether or not that reached the node.
    pub(crate) finished_at: Option<u16>,
}

/// A message that was delivered more than once.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Repeat {
    channel: String,
    id: String,
    body: String,
}

impl Ledger {
    pub(crate) fn channel(&mut self, queue: &str) -> &mut BTreeMap<[u8; 16], Delivered> {
        self.channels.entry(queue.to_owned()).or_default()
    }

    /// `now` is the time since 1970.
    pub(crate) fn delivered(&mut self, queue: &str, message: &MessageView<'_>, now: Duration) {
        let MessageView { timestamp, attempts, id, body } = *message;
        match self.channel(queue).entry(*id) {
            Entry::Vacant(new) => {
                new.insert(Delivered {
                    body: fingerprint(body),
                    attempts,
                    repeated: false,
                    finished_at: None,
                });
                let wait = now.saturating_sub(Duration::from_nanos(timestamp.unsigned_abs()));
                self.longest_wait = self.longest_wait.max(wait);
            }
            Entry::Occupied(known) => {
                let known = known.into_mut();
                known.attempts = attempts;
                if !std::mem::replace(&mut known.repeated, true) && self.repeats.len() < LISTED_MAX {
                    let text = |bytes: &[u8]| {
                        String::from_utf8_lossy(&bytes[..bytes.len().min(BODY_MAX)]).into_owned()
                    };
                    self.repeats.push(Repeat { channel: queue.to_owned(), id: text(id), body: text(body) });
                }
            }
        }
    }

    pub(crate) fn finished(&mut self, queue: &str, id: &[u8; 16]) {
        if let Some(message) = self.channel(queue).get_mut(id) {
            message.finished_at.get_or_insert(message.attempts);
        }
    }
}

/// A publisher learns no id, so its messages are recognised by their bodies.
pub(crate) fn fingerprint(body: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(body);
    hasher.finish()
}

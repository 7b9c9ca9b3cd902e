//! When clients were consumers of which channels. Times are milliseconds since the plan began. Pure.

use std::collections::{BTreeMap, BTreeSet};

/// Signs at one node that are closer together than this say nothing new.
const SIGN_MS: u64 = 250;

/// By `topic/channel`.
#[derive(Default)]
pub struct Uses {
    /// By node: when it sent a subscriber anything, or answered a pull or a receive.
    pub(crate) signs: BTreeMap<String, BTreeMap<usize, Vec<u64>>>,
    /// Those of the plan's consumers with `broadcast`, one after the other.
    pub stays: BTreeMap<String, Vec<Stay>>,
}

/// One connection of a subscriber, or all pulls of a process that carries a bookmark.
#[derive(Default)]
pub struct Stay {
    pub asked: u64,
    pub confirmed: Option<u64>,
    pub ended: Option<u64>,
    /// The nodes that have confirmed it.
    pub nodes: BTreeSet<usize>,
    /// The longest time for which the consumer may ask for nothing, because it works or waits to reconnect.
    pub busy_ms: u64,
    pub pulls: bool,
}

impl Uses {
    pub fn note_sign(&mut self, queue: &str, node: usize, now: u64) {
        let signs = self.signs.entry(queue.to_owned()).or_default().entry(node).or_default();
        if signs.last().is_none_or(|last| now >= last + SIGN_MS) {
            signs.push(now);
        }
    }

    /// Whether a channel is that of a consumer with `broadcast` that has gone.
    pub fn is_left(&self, queue: &str) -> bool {
        self.stays.get(queue).is_some_and(|stays| stays.iter().all(|it| it.ended.is_some()))
    }
}

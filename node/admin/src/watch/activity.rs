//! Who changed what on this node, for the activity list.

use std::collections::VecDeque;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// Most events that are kept.
const KEPT_MAX: usize = 200;

/// Something that somebody did.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct AuditEvent {
    pub(crate) at_ms: u64,
    /// The owner of the token; empty where none is asked for.
    pub(crate) who: String,
    /// The client's address.
    pub(crate) from: String,
    /// `channel pause`
    pub(crate) what: String,
    pub(crate) topic: String,
    pub(crate) channel: String,
    /// What else was named: a node, a client, a peer.
    pub(crate) on: String,
    /// The node that was asked. Filled in by the node that gathers.
    pub(crate) node: String,
}

/// The latest events, the newest first.
#[derive(Debug, Default)]
pub(crate) struct Activity(Mutex<VecDeque<AuditEvent>>);

impl Activity {
    pub(crate) fn note(&self, event: AuditEvent) {
        let mut events = self.0.lock();
        events.push_front(event);
        events.truncate(KEPT_MAX);
    }

    pub(super) fn latest(&self) -> Vec<AuditEvent> {
        self.0.lock().iter().cloned().collect()
    }
}

//! What a producer was told by its buffering sidecar. Pure.
//!
//! The rest of the ledger has what the nodes have told that sidecar, under the producer's name. So a message is the buffer's to
//! answer for from the first `OK` until the second, and the mesh's from then on.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(crate) struct Buffered {
    /// How often each body was sent, with or without an answer.
    pub(crate) sends: BTreeMap<u64, usize>,
    /// Those that got `OK`. The producer sends nothing past a message that has none, so this is the order to keep.
    pub(crate) accepted: Vec<Accepted>,
    /// `None` until the run has waited for the buffer.
    pub(crate) left: Option<Left>,
}

#[derive(Clone, Copy)]
pub(crate) struct Accepted {
    pub(crate) body: u64,
    pub(crate) at: u64,
}

/// What a buffer has in the end.
#[derive(Default)]
pub(crate) struct Left {
    pub(crate) messages: u64,
    pub(crate) dead_letters: u64,
    /// What holds them, in its own words.
    pub(crate) hold: Option<String>,
}

impl Buffered {
    pub(crate) fn note_sent(&mut self, bodies: &[u64]) {
        for &body in bodies {
            *self.sends.entry(body).or_default() += 1;
        }
    }

    pub(crate) fn note_accepted(&mut self, bodies: &[u64], at: u64) {
        self.accepted.extend(bodies.iter().map(|&body| Accepted { body, at }));
    }

    /// The first `OK` of each body.
    pub(crate) fn in_order(&self) -> Vec<Accepted> {
        let mut known = BTreeSet::new();
        self.accepted.iter().copied().filter(|it| known.insert(it.body)).collect()
    }
}

//! What a producer was told by its buffering sidecar. Pure.
//!
//! The rest of the ledger has what the nodes have told that sidecar, under the producer's name. So a message is the buffer's to
//! answer for from the first `OK` until the second, and the mesh's from then on.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

#[derive(Default)]
pub struct Buffered {
    /// How often each body was sent, with or without an answer.
    pub(crate) sends: BTreeMap<u64, usize>,
    /// Those that got `OK`. The producer sends nothing past a message that has none, so this is the order to keep.
    pub(crate) accepted: Vec<Accepted>,
    /// From when each body was first sent until its last `OK`.
    published: BTreeMap<u64, RangeInclusive<u64>>,
    /// The bodies in the records that faults have damaged.
    pub damaged: BTreeSet<u64>,
    /// When nodes have told the buffer that they would refuse an upload.
    pub warned: Vec<u64>,
    /// `None` until the run has waited for the buffer.
    pub left: Option<Left>,
}

#[derive(Clone, Copy)]
pub(crate) struct Accepted {
    pub(crate) body: u64,
    pub(crate) at: u64,
}

/// What a buffer has in the end.
#[derive(Default)]
pub struct Left {
    pub messages: u64,
    pub dead_letters: u64,
    /// Whether it reports damage.
    pub is_damaged: bool,
    /// What holds them, in its own words.
    pub hold: Option<String>,
}

impl Buffered {
    pub fn note_sent(&mut self, bodies: &[u64], at: u64) {
        for &body in bodies {
            *self.sends.entry(body).or_default() += 1;
            let first = self.published.get(&body).map_or(at, |it| *it.start());
            self.published.insert(body, first..=u64::MAX);
        }
    }

    pub fn note_accepted(&mut self, bodies: &[u64], at: u64) {
        self.accepted.extend(bodies.iter().map(|&body| Accepted { body, at }));
        for &body in bodies {
            self.published.entry(body).and_modify(|it| *it = *it.start()..=at);
        }
    }

    /// The first `OK` of each body.
    pub(crate) fn in_order(&self) -> Vec<Accepted> {
        let mut known = BTreeSet::new();
        self.accepted.iter().copied().filter(|it| known.insert(it.body)).collect()
    }
}

/// The least and the most time between the publishes of two bodies, if both went to buffers.
pub(crate) fn apart_ms(
    buffers: &BTreeMap<String, Buffered>,
    bodies: [u64; 2],
) -> Option<RangeInclusive<u64>> {
    let [one, other] = bodies.map(|body| buffers.values().find_map(|it| it.published.get(&body)));
    let (one, other) = one.zip(other)?;
    let least = one.start().max(other.start()).saturating_sub(*one.end().min(other.end()));
    Some(least..=one.end().max(other.end()) - one.start().min(other.start()))
}

//! What publishers have sent, whether or not they got an answer, and what the policies `only` and `dedupe` make of it. Pure.
//!
//! Bodies and headers are not kept, so those policies are tried on a message as it passes.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hasher},
    sync::Arc,
};

use bruit_policy::{Dedupe, Only, Policies, Policy};
use bruit_wire::nsq::Content;

/// The attempts to publish to one topic.
pub(crate) struct Attempts {
    /// Each policy `only` that may apply to a channel of the topic, with its pattern.
    filters: Vec<(String, Arc<Only>)>,
    dedupe: Option<Arc<Dedupe>>,
    all: BTreeMap<Attempt, Marks>,
    /// The attempts that have the same key, in the order in which they were sent.
    by_key: BTreeMap<u64, Vec<Attempt>>,
}

/// One message in one publish.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Attempt {
    pub(crate) body: u64,
    pub(crate) sent: u64,
}

/// What makes a message a repeat of another.
#[derive(Clone, Copy)]
pub(crate) struct DedupeKey {
    pub(crate) hash: u64,
    pub(crate) within_ms: u64,
}

#[derive(Default)]
struct Marks {
    answered: Option<u64>,
    /// The positions of the filters that it does not pass.
    rejected_by: Vec<usize>,
    key: Option<DedupeKey>,
}

impl Attempts {
    pub(crate) fn new(topic: &str, policies: &[Policy]) -> Self {
        let matching = policies.iter().filter(|it| it.matches_topic(topic));
        Self {
            filters: matching.filter_map(|it| Some((it.pattern.clone(), it.only()?))).collect(),
            dedupe: Policies::new(policies.iter().cloned()).dedupe(topic),
            all: BTreeMap::new(),
            by_key: BTreeMap::new(),
        }
    }

    /// Record a message, and return its fingerprint. A FIFO queue's message brings its own `key`.
    pub(crate) fn add(&mut self, content: Content<'_>, key: Option<DedupeKey>, sent: u64) -> u64 {
        let attempt = Attempt { body: fingerprint(content.body), sent };
        let key = key.or_else(|| {
            let dedupe = self.dedupe.as_ref()?;
            Some(DedupeKey { hash: fingerprint(&dedupe.key.read(content)?), within_ms: dedupe.within })
        });
        if let Some(key) = key {
            self.by_key.entry(key.hash).or_default().push(attempt);
        }

        let marks = self.all.entry(attempt).or_default();
        marks.key = key;
        marks.rejected_by.extend((0..self.filters.len()).filter(|at| !self.filters[*at].1.fits(content)));
        attempt.body
    }

    pub(crate) fn answer(&mut self, bodies: &[u64], sent: u64, answered: u64) {
        for &body in bodies {
            let marks = self.all.entry(Attempt { body, sent }).or_default();
            marks.answered = Some(answered);
        }
    }

    /// When a body was last sent.
    pub(crate) fn last_sent(&self, body: u64) -> Option<u64> {
        let mut same = self.all.range(Attempt { body, sent: 0 }..=Attempt { body, sent: u64::MAX });
        same.next_back().map(|(attempt, _)| attempt.sent)
    }

    /// Whether the policy `only` that has this pattern leaves a message out.
    pub(crate) fn is_rejected(&self, attempt: Attempt, pattern: &str) -> bool {
        let marks = self.all.get(&attempt);
        marks.is_some_and(|marks| marks.rejected_by.iter().any(|at| self.filters[*at].0 == pattern))
    }

    /// Whether an acknowledged message may have been dropped as the repeat of one for which `holds` is true.
    pub(crate) fn may_repeat(&self, attempt: Attempt, holds: impl Fn(Attempt) -> bool) -> bool {
        let Some(&Marks { key: Some(key), answered: Some(answered), .. }) = self.all.get(&attempt) else {
            return false;
        };
        let same = &self.by_key[&key.hash];
        let earlier = &same[..same.partition_point(|other| other.sent <= answered)];
        let own = earlier.iter().rposition(|other| *other == attempt);

        // One that got no answer may have been stored at any time.
        let is_remembered =
            |other| self.all[other].answered.is_none_or(|stored| attempt.sent <= stored + key.within_ms);
        let mut others = earlier.iter().enumerate().rev().filter(|(at, _)| Some(*at) != own);
        others.any(|(_, other)| is_remembered(other) && holds(*other))
    }
}

/// A publisher learns no id, so its messages are recognised by their bodies.
pub fn fingerprint(body: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(body);
    hasher.finish()
}

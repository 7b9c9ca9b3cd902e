//! What publishers have sent, whether or not they got an answer, and what the policies `only`, `order` and `dedupe` make of it. Pure.
//!
//! The plan's policies are tried on a message as it passes. Bodies and headers are kept only for those that the user's
//! program may declare later, and for its check.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{DefaultHasher, Hasher},
    ops::RangeInclusive,
    sync::Arc,
};

use bruit_policy::{Dedupe, Only, Order, Policies, Policy, Sort};
use bruit_wire::nsq::{Content, Headers};

use crate::plan::Plan;

/// Most bytes of a topic's messages that are kept.
const KEPT_MAX: usize = 64 << 20;

/// The attempts to publish to one topic.
#[derive(Default)]
pub struct Attempts {
    /// Each policy `only` that may apply to a channel of the topic, with its value.
    filters: Vec<(String, Arc<Only>)>,
    /// The same for `order`, with its pattern.
    orders: Vec<(String, Order)>,
    /// The same for `priority`.
    priorities: Vec<(String, Sort)>,
    /// Each value that `dedupe` has during the run.
    dedupes: Vec<Arc<Dedupe>>,
    /// What is a repeat under all of them. `None` if there is a time without the policy.
    lasting: Option<Dedupe>,
    all: BTreeMap<Attempt, Marks>,
    /// The attempts that have the same key, in the order in which they were sent.
    by_key: BTreeMap<u64, Vec<Attempt>>,
    /// Each attempt with its header block and its body. `None` unless those are all.
    kept: Option<Vec<Kept>>,
    kept_bytes: usize,
    /// The program's policies that were tried on all attempts.
    adopted: Vec<Policy>,
    /// Whether the topic has got messages that are not among the attempts.
    has_unread: bool,
    /// How many messages were sent. `None` once a request has had an unknown number.
    count: Option<u64>,
}

struct Kept {
    attempt: Attempt,
    headers: Vec<u8>,
    body: Vec<u8>,
}

/// One message in one publish.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Attempt {
    pub body: u64,
    pub sent: u64,
}

/// What makes a message a repeat of another.
#[derive(Clone, Copy)]
pub struct DedupeKey {
    pub hash: u64,
    pub within_ms: u64,
}

impl DedupeKey {
    fn of(dedupe: &Dedupe, content: Content<'_>) -> Option<Self> {
        let hashes = dedupe.keys.iter().map(|key| Some(fingerprint(&key.read(content)?)));
        let hash =
            hashes.reduce(|all, next| Some(fingerprint(&[all?, next?].map(u64::to_le_bytes).concat())))??;
        Some(Self { hash, within_ms: dedupe.within })
    }
}

/// What a send to a FIFO queue says about its message.
#[derive(Clone, Copy)]
pub struct FifoKeys {
    /// The hash of its group.
    pub group: u64,
    pub dedupe: DedupeKey,
}

/// What puts the messages of a channel into lines.
pub(crate) enum Ordering {
    /// Their groups in a FIFO queue.
    Group,
    /// The policy `order` that has this pattern.
    Policy(String),
}

#[derive(Default)]
struct Marks {
    sends: u32,
    answered: Option<u64>,
    defer: u64,
    /// Its own time to live, ms.
    lives: Option<u64>,
    /// The positions of the filters that it does not pass.
    rejected_by: Vec<usize>,
    /// The key that nodes have to recognise, and all that they may.
    key: Option<DedupeKey>,
    possible_keys: Vec<DedupeKey>,
    /// The hash of the former for each send, and of those that the user's program declares.
    distinct_keys: Vec<u64>,
    group: Option<u64>,
    /// The hash of its key for each of the orders. Empty if it is deferred, and so has no place in any.
    lines: Vec<Option<u64>>,
    /// The same for the priorities.
    ranks: Vec<i64>,
}

impl Attempts {
    pub(crate) fn new(topic: &str, plan: &Plan) -> Self {
        let policies = &plan.policies;
        let changes = plan.changes().filter(|it| it.matches_topic(topic));
        let matching = policies.iter().filter(|it| it.matches_topic(topic));
        let orders = matching.clone().filter(|it| it.key == "order");
        let priorities = matching.clone().filter(|it| it.key == "priority");
        let dedupes = Vec::from_iter(plan.stages(topic, "dedupe").map(|it| it.dedupe(topic)));
        Self {
            priorities: priorities
                .filter_map(|it| Some((it.pattern.clone(), Sort::Priority(it.message_key()?))))
                .collect(),
            orders: orders.filter_map(|it| Some((it.pattern.clone(), Order::parse(&it.value)?))).collect(),
            filters: matching.chain(changes).filter_map(|it| Some((it.value.clone(), it.only()?))).collect(),
            lasting: lasting(&dedupes),
            dedupes: dedupes.into_iter().flatten().collect(),
            kept: plan.tests_program().then(Vec::new),
            count: Some(0),
            ..Self::default()
        }
    }

    /// Try an `only` or a `dedupe` of the user's program on the attempts so far, and on all that follow.
    pub(crate) fn adopt(&mut self, topic: &str, policy: &Policy) {
        let is_new = policy.matches_topic(topic) && !self.adopted.contains(policy);
        let Some(kept) = self.kept.as_ref().filter(|_| is_new) else { return };
        let only = policy.only();
        let dedupe = Policies::new(std::iter::once(policy.clone())).dedupe(topic);

        for Kept { attempt, headers, body } in kept {
            let content = Content { headers: Headers::stored(headers), body };
            let marks = self.all.entry(*attempt).or_default();
            if only.as_ref().is_some_and(|only| !only.fits(content)) {
                marks.rejected_by.push(self.filters.len());
            }
            if let Some(key) = dedupe.as_ref().and_then(|dedupe| DedupeKey::of(dedupe, content)) {
                marks.possible_keys.push(key);
                marks.distinct_keys.push(key.hash);
                let same = self.by_key.entry(key.hash).or_default();
                same.insert(same.partition_point(|other| other.sent <= attempt.sent), *attempt);
            }
        }
        self.filters.extend(only.map(|only| (policy.value.clone(), only)));
        self.dedupes.extend(dedupe);
        self.adopted.push(policy.clone());
    }

    /// Whether it is known which messages a policy of the user's program may drop.
    pub(crate) fn follows(&self, policy: &Policy) -> bool {
        self.adopted.contains(policy) && !self.has_unread
    }

    pub const fn note_unread(&mut self) {
        self.has_unread = true;
        self.note_uncounted();
    }

    pub const fn note_uncounted(&mut self) {
        self.count = None;
    }

    pub const fn count(&self) -> Option<u64> {
        self.count
    }

    /// Each attempt with its message, unless they have been too many to keep.
    pub fn contents(&self) -> Option<impl Iterator<Item = (Attempt, Content<'_>)>> {
        let kept = self.kept.as_ref()?.iter();
        Some(kept.map(|it| (it.attempt, Content { headers: Headers::stored(&it.headers), body: &it.body })))
    }

    fn keep(&mut self, attempt: Attempt, Content { headers, body }: Content<'_>) {
        let Some(kept) = &mut self.kept else { return };
        kept.push(Kept { attempt, headers: headers.as_bytes().to_vec(), body: body.to_vec() });
        self.kept_bytes += size_of::<Kept>() + headers.as_bytes().len() + body.len();
        if self.kept_bytes > KEPT_MAX {
            self.kept = None;
        }
    }

    /// Record a message, and return its fingerprint. It is deferred by `defer` ms.
    pub fn add(&mut self, content: Content<'_>, fifo: Option<FifoKeys>, sent: u64, defer: u64) -> u64 {
        let attempt = Attempt { body: fingerprint(content.body), sent };
        self.keep(attempt, content);
        self.count = self.count.map(|count| count + 1);
        let read = |dedupe: &Arc<Dedupe>| DedupeKey::of(dedupe, content);
        let keys = fifo.map_or_else(|| self.dedupes.iter().filter_map(read).collect(), |it| vec![it.dedupe]);
        let key = fifo.map(|it| it.dedupe).or_else(|| DedupeKey::of(self.lasting.as_ref()?, content));
        for hash in BTreeSet::from_iter(keys.iter().map(|key| key.hash)) {
            self.by_key.entry(hash).or_default().push(attempt);
        }

        let marks = self.all.entry(attempt).or_insert_with(|| Marks { defer, ..Marks::default() });
        marks.defer = marks.defer.min(defer);
        marks.sends += 1;
        marks.key = key;
        // Equal bodies of one millisecond share their marks, and may differ in a header.
        marks.possible_keys.extend(keys);
        marks.distinct_keys.extend(key.map(|key| key.hash));
        marks.group = fifo.map(|it| it.group);
        if defer == 0 {
            marks.lines = self.orders.iter().map(|(_, order)| order.key_hash(content)).collect();
            marks.ranks = self.priorities.iter().map(|(_, sort)| sort.class(content)).collect();
        }
        marks.rejected_by.extend((0..self.filters.len()).filter(|at| !self.filters[*at].1.fits(content)));
        attempt.body
    }

    /// Record that a message expires after this many ms.
    pub fn note_expiration(&mut self, attempt: Attempt, ms: u64) {
        let lives = &mut self.all.entry(attempt).or_default().lives;
        *lives = Some(lives.map_or(ms, |other| other.min(ms)));
    }

    /// Whether a message has been older than its own time to live.
    pub(crate) fn has_expired(&self, attempt: Attempt, now: u64) -> bool {
        self.all
            .get(&attempt)
            .and_then(|marks| marks.lives)
            .is_some_and(|ms| attempt.sent.saturating_add(ms) <= now)
    }

    pub(crate) fn answer(&mut self, bodies: &[u64], sent: u64, answered: u64) {
        for &body in bodies {
            let marks = self.all.entry(Attempt { body, sent }).or_default();
            marks.answered = Some(answered);
        }
    }

    /// The attempts to publish a body, in the order in which they were sent.
    pub(crate) fn of(&self, body: u64) -> impl DoubleEndedIterator<Item = Attempt> + use<'_> {
        let same = self.all.range(Attempt { body, sent: 0 }..=Attempt { body, sent: u64::MAX });
        same.map(|(attempt, _)| *attempt)
    }

    /// How often the body was sent in that millisecond. A node that has stalled reads a large publish together with its retry.
    pub(crate) fn sends(&self, attempt: Attempt) -> u32 {
        self.all.get(&attempt).map_or(0, |marks| marks.sends)
    }

    /// The body of each attempt.
    pub(crate) fn bodies(&self) -> impl Iterator<Item = u64> {
        self.all.keys().map(|attempt| attempt.body)
    }

    /// From when a body was first sent until the earliest time at which it was due, if it was deferred.
    pub(crate) fn deferral(&self, body: u64) -> Option<RangeInclusive<u64>> {
        let sent = self.of(body).next()?.sent;
        let due = self.of(body).map(|it| it.sent.saturating_add(self.all[&it].defer)).min()?;
        (due > sent).then_some(sent..=due)
    }

    pub(crate) fn has_dedupe(&self) -> bool {
        !self.dedupes.is_empty()
    }

    /// Whether `dedupe` reads other keys at some time. Nodes then forget the earlier ones.
    pub(crate) fn changes_keys(&self) -> bool {
        self.dedupes.windows(2).any(|pair| pair[0].keys != pair[1].keys)
    }

    /// When an attempt got `OK`.
    pub fn answered(&self, attempt: Attempt) -> Option<u64> {
        self.all.get(&attempt)?.answered
    }

    pub(crate) fn dedupe_key(&self, attempt: Attempt) -> Option<DedupeKey> {
        self.all.get(&attempt)?.key
    }

    /// The hashes of all keys of an attempt. One request may have a body twice, under different keys.
    pub(crate) fn keys_of(&self, attempt: Attempt) -> impl Iterator<Item = u64> {
        self.all.get(&attempt).into_iter().flat_map(|it| &it.distinct_keys).copied()
    }

    /// The same number for all messages that have to come one after the other. `None` for one that waits for no other.
    pub(crate) fn line(&self, attempt: Attempt, ordering: &Ordering) -> Option<u64> {
        let marks = self.all.get(&attempt)?;
        match ordering {
            Ordering::Group => marks.group,
            Ordering::Policy(pattern) => {
                *marks.lines.get(self.orders.iter().position(|(it, _)| it == pattern)?)?
            }
        }
    }

    /// A number that rises with a message's priority, under the policy that has this pattern.
    pub(crate) fn rank(&self, attempt: Attempt, pattern: &str) -> Option<i64> {
        self.all.get(&attempt)?.ranks.get(self.priorities.iter().position(|(it, _)| it == pattern)?).copied()
    }

    /// When a body was last sent.
    pub fn last_sent(&self, body: u64) -> Option<u64> {
        self.of(body).next_back().map(|attempt| attempt.sent)
    }

    /// Whether a policy `only` with this value leaves a message out. An empty one does not.
    pub(crate) fn is_rejected(&self, attempt: Attempt, value: &str) -> bool {
        let marks = self.all.get(&attempt);
        marks.is_some_and(|marks| marks.rejected_by.iter().any(|at| self.filters[*at].0 == value))
    }

    /// Whether an acknowledged message may have been dropped as the repeat of one for which `holds` is true.
    pub(crate) fn may_repeat(&self, attempt: Attempt, holds: impl Fn(Attempt) -> bool) -> bool {
        self.may_repeat_until(attempt, 0, holds)
    }

    /// The same for a message that may have reached its topic only at the time `arrival`.
    pub(crate) fn may_repeat_until(
        &self,
        attempt: Attempt,
        arrival: u64,
        holds: impl Fn(Attempt) -> bool,
    ) -> bool {
        let Some(Marks { possible_keys, answered: Some(answered), .. }) = self.all.get(&attempt) else {
            return false;
        };
        possible_keys.iter().any(|key| {
            let same = &self.by_key[&key.hash];
            let earlier = &same[..same.partition_point(|other| other.sent <= arrival.max(*answered))];
            let own = earlier.iter().rposition(|other| *other == attempt);

            // One that got no answer may have been stored at any time.
            let is_remembered =
                |other| self.all[other].answered.is_none_or(|stored| attempt.sent <= stored + key.within_ms);
            let mut others = earlier.iter().enumerate().rev().filter(|(at, _)| Some(*at) != own);
            others.any(|(_, other)| is_remembered(other) && holds(*other))
        })
    }
}

/// All keys of some values of `dedupe`, with the shortest window.
fn lasting(dedupes: &[Option<Arc<Dedupe>>]) -> Option<Dedupe> {
    let within = dedupes.iter().map(|it| it.as_ref().map(|it| it.within)).min()??;
    let keys = dedupes.iter().flatten().flat_map(|it| it.keys.clone()).collect();
    Some(Dedupe { within, keys })
}

/// A publisher learns no id, so its messages are recognised by their bodies.
pub fn fingerprint(body: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(body);
    hasher.finish()
}

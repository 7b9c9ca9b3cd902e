//! Messages of one key, one after the other. Pure.
//!
//! Each key has a queue. One of its messages is *out*: from its first delivery until the channel is done with it. The later ones
//! wait behind it, in [`Queue::deferred`](super::Queue) without a due time.
//!
//! A consumer that works through a batch in order may ask for whole keys. The next messages of a key then *follow* the one that is
//! out, but only within the same take. A follower that comes back waits again. [`look_ahead`](super::look_ahead) finds
//! the followers.
//!
//! After a change of home, a message that would be out may be [`gated`](super::gated) instead.
//!
//! None of this is stored. After a restart, the messages that are still leased or put off are read again to find their keys.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    ops::Range,
    sync::Arc,
};

use bruit_policy::{Keyed, Order};

use super::{
    gated::{Gated, Held},
    look_ahead::LookAhead,
};

/// Messages of a channel that wait behind others, before its cursor waits too. Each takes about 130 bytes. Amazon SQS looks
/// through as many for a group that is free.
pub const BEHIND_MAX: usize = 120_000;
/// The same in a topic in memory. There the channel copies their bodies, out of a budget that all such topics share.
const BEHIND_IN_MEMORY_MAX: usize = 10_000;

#[derive(Debug)]
pub(super) struct KeyOrder {
    pub(super) order: Arc<Order>,
    key_order: BTreeMap<u64, KeyQueue>,
    /// The key hash of each message that is out or waits behind another. Two keys may share one: then one waits for no reason.
    of: BTreeMap<u64, u64>,
    /// Messages whose turn has come, and that still wait.
    next: BTreeSet<u64>,
    /// Messages that are in flight or put off, and whose keys have yet to be found.
    unknown: BTreeSet<u64>,
    /// Messages behind others.
    behind: usize,
    /// How many may be.
    behind_max: usize,
    /// Whether the cursor waits, because too many messages do.
    is_stuck: bool,
    needs_wakeup: bool,
    /// During a take of whole keys: the message of each key that it has let out last.
    last_taken: Option<BTreeMap<u64, u64>>,
    pub(super) look_ahead: LookAhead,
    pub(super) gated: Gated,
}

#[derive(Debug)]
struct KeyQueue {
    out: u64,
    /// Whether `out` was found in flight or put off. It may have been a follower of one that was given back.
    is_found: bool,
    /// Whether `out` is postponed.
    is_postponed: bool,
    /// Later messages that do not wait here: they are in flight, or on their way to a delivery.
    followers: BTreeSet<u64>,
    behind: BTreeSet<u64>,
}

impl KeyQueue {
    const fn new(out: u64, is_found: bool) -> Self {
        Self { out, is_found, is_postponed: false, followers: BTreeSet::new(), behind: BTreeSet::new() }
    }

    /// The first of the messages behind `out` with a number of at least `from`.
    fn first_from(&self, from: u64) -> Option<u64> {
        [&self.followers, &self.behind]
            .into_iter()
            .filter_map(|later| later.range(from..).next())
            .min()
            .copied()
    }
}

/// What a message finds that is to be delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Turn {
    /// It is out now.
    Now,
    /// It waits behind another.
    Later,
    /// It has its key's turn, but the take looks for another key. The caller tells [`LookAhead::postpone`].
    Postponed,
    /// It would have to wait, and too many do.
    Stuck,
}

impl KeyOrder {
    /// How many keys have a message out.
    pub(super) fn count(&self) -> usize {
        self.key_order.len()
    }

    pub(super) fn new(order: Arc<Order>) -> Self {
        let (key_order, of, next, unknown) = Default::default();
        Self {
            order,
            key_order,
            of,
            next,
            unknown,
            behind: 0,
            behind_max: BEHIND_MAX,
            is_stuck: false,
            needs_wakeup: false,
            last_taken: None,
            look_ahead: LookAhead::default(),
            gated: Gated::default(),
        }
    }

    /// Note that the topic is in memory only.
    pub(super) const fn set_in_memory(&mut self) {
        self.behind_max = BEHIND_IN_MEMORY_MAX;
    }

    /// Begin a take, in which later messages of a key may follow the first if it is one of `whole_keys`.
    pub(super) fn begin_take(&mut self, whole_keys: bool) {
        self.last_taken = whole_keys.then(BTreeMap::new);
        self.look_ahead.begin_take(whole_keys);
    }

    /// Return `Now` if no other message with this key is outstanding. Otherwise queue the message and return `Later`, or
    /// `Stuck` if too many are queued already. `must_wait` queues it regardless of that limit.
    pub(super) fn enter<'a>(&mut self, sequence: u64, message: impl Keyed<'a>, must_wait: bool) -> Turn {
        // One that has waited for its turn has been read before.
        let known = if must_wait { self.of.get(&sequence).copied() } else { None };
        let Some(key_hash) = known.or_else(|| self.order.key_hash(message)) else { return Turn::Now };
        let held = self.gated.check(key_hash, message.content().headers);
        self.pass_gated(key_hash, sequence);

        let last =
            self.last_taken.as_ref().and_then(|last| last.get(&key_hash)).filter(|last| **last < sequence);
        let follows = |key: &KeyQueue| {
            last.is_some_and(|last| key.first_from(last + 1).is_none_or(|next| next >= sequence))
        };
        // With one key there is no other to look for. The cursor goes on only so that a later message that is out of line, such
        // as a deferred one, does not overtake those in line.
        let is_in_vain = |key: &KeyQueue| self.order.is_all() && key.first_from(sequence).is_none();
        let is_full = self.behind + self.gated.len() >= self.behind_max;
        // The key that a take looks for has a message out already.
        let is_postponed = self.look_ahead.is_looking() && last.is_none() && held.is_none();
        match self.key_order.entry(key_hash) {
            // One is held in any case: that is what has the other nodes asked.
            Entry::Vacant(_) if held.is_some() && is_full && !must_wait && self.gated.len() > 0 => {
                self.is_stuck = true;
                return Turn::Stuck;
            }
            Entry::Vacant(free) => free.insert(KeyQueue::new(sequence, false)).is_postponed = is_postponed,
            Entry::Occupied(taken) if taken.get().out == sequence => {
                taken.into_mut().is_postponed = is_postponed
            }
            Entry::Occupied(mut taken) if held.is_none() && follows(taken.get()) => {
                self.behind -= usize::from(taken.get_mut().behind.remove(&sequence));
                taken.get_mut().followers.insert(sequence);
            }
            Entry::Occupied(taken) if !must_wait && (is_full || is_in_vain(taken.get())) => {
                self.is_stuck = true;
                return Turn::Stuck;
            }
            Entry::Occupied(mut taken) => {
                taken.get_mut().followers.remove(&sequence);
                self.behind += usize::from(taken.get_mut().behind.insert(sequence));
                self.of.insert(sequence, key_hash);
                return Turn::Later;
            }
        }
        if known.is_none() {
            self.of.insert(sequence, key_hash);
        }
        if let Some(held) = held {
            self.hold(key_hash, sequence, held);
            return Turn::Later;
        }
        if is_postponed {
            return Turn::Postponed;
        }
        self.look_ahead.let_out();
        self.call_follower(key_hash, sequence);
        Turn::Now
    }

    /// Have a message wait at the gate that has its key's turn. It gives way to an older one, for which it may be waiting.
    fn hold(&mut self, key_hash: u64, sequence: u64, held: Held) {
        let Some(key) = self.key_order.get_mut(&key_hash) else { return };
        debug_assert_eq!(key.out, sequence);
        key.is_found = false;
        match key.behind.first().copied().filter(|older| *older < sequence) {
            Some(older) => {
                key.behind.remove(&older);
                key.behind.insert(sequence);
                key.out = older;
                self.next.insert(older);
            }
            None => self.gated.hold(sequence, held),
        }
    }

    /// The same if the older one comes second: give it the turn of a later message that waits at the gate.
    fn pass_gated(&mut self, key_hash: u64, sequence: u64) {
        if self.gated.len() > 0
            && let Some(key) = self.key_order.get_mut(&key_hash)
            && sequence < key.out
            && self.gated.remove(key.out)
        {
            key.followers.remove(&sequence);
            key.behind.insert(std::mem::replace(&mut key.out, sequence));
            self.behind += 1;
        }
    }

    /// Give those their turn that may pass the gate by now.
    pub(super) fn go_on(&mut self) {
        self.next.extend(self.gated.take_passing());
        self.wake();
    }

    /// Note that a postponed message is on its way to a delivery.
    pub(super) fn resume(&mut self, sequence: u64) {
        self.look_ahead.remove(sequence);
        if let Some(key) = self.of.get(&sequence).and_then(|key_hash| self.key_order.get_mut(key_hash)) {
            key.is_postponed = false;
        }
    }

    /// Note a message that is in flight or put off, unless its key is known.
    pub(super) fn expect(&mut self, sequence: u64) {
        if !self.of.contains_key(&sequence) {
            self.unknown.insert(sequence);
        }
    }

    /// The oldest message whose key has to be found.
    pub(super) fn first_unknown(&self) -> Option<u64> {
        self.unknown.first().copied()
    }

    /// Tell the key of a message that is in flight or put off. The `message` is `None` if it cannot be read.
    pub(super) fn enter_out<'a>(&mut self, sequence: u64, message: Option<impl Keyed<'a>>) {
        self.unknown.remove(&sequence);
        let Some(key_hash) = message.and_then(|message| self.order.key_hash(message)) else { return };
        let key = self.key_order.entry(key_hash).or_insert_with(|| KeyQueue::new(sequence, true));
        if key.out != sequence {
            key.followers.insert(sequence);
        }
        self.of.insert(sequence, key_hash);
    }

    /// Before [`enter`](Self::enter) for a message that was delivered before: if a later one was found out, that one has only
    /// followed it.
    pub(super) fn enter_given_back<'a>(&mut self, sequence: u64, message: impl Keyed<'a>) {
        let key = self.order.key_hash(message).and_then(|key_hash| self.key_order.get_mut(&key_hash));
        if let Some(key) =
            key.filter(|key| key.is_found && sequence < key.out && !self.of.contains_key(&sequence))
        {
            if std::mem::take(&mut key.is_postponed) {
                self.look_ahead.remove(key.out);
                self.next.insert(key.out);
            }
            key.followers.insert(std::mem::replace(&mut key.out, sequence));
            key.is_found = false;
        }
    }

    /// In a take of whole keys, give the turn to the message that waits right behind one that was let out.
    fn call_follower(&mut self, key_hash: u64, sequence: u64) {
        let Some((last_taken, key)) = self.last_taken.as_mut().zip(self.key_order.get_mut(&key_hash)) else {
            return;
        };
        last_taken.insert(key_hash, sequence);
        if let Some(next) = key.first_from(sequence + 1).filter(|next| key.behind.remove(next)) {
            key.followers.insert(next);
            self.behind -= 1;
            self.next.insert(next);
        }
    }

    /// The channel is done with these messages: those behind them have their turn.
    pub(super) fn complete(&mut self, first: u64, end: u64) {
        while let Some(&sequence) = self.unknown.range(first..end).next() {
            self.unknown.remove(&sequence);
        }
        let mut left = first..end;
        while let Some((sequence, key_hash)) = self.forget_first(&left) {
            left.start = sequence + 1;
            self.next.remove(&sequence);
            self.gated.remove(sequence);
            self.needs_wakeup |= std::mem::take(&mut self.is_stuck);
            let Entry::Occupied(mut entry) = self.key_order.entry(key_hash) else { continue };
            let key = entry.get_mut();
            if key.out == sequence && std::mem::take(&mut key.is_postponed) {
                self.look_ahead.remove(sequence);
            }
            if key.out != sequence {
                key.followers.remove(&sequence);
                self.behind -= usize::from(key.behind.remove(&sequence));
            } else if let Some(next) = key.first_from(0) {
                key.out = next;
                key.is_found &= key.followers.remove(&next);
                if key.behind.remove(&next) {
                    self.behind -= 1;
                    self.next.insert(next);
                    self.needs_wakeup = true;
                }
            } else {
                entry.remove();
            }
        }
    }

    /// Forget the key hash of the first of these `numbers` that has one, and return both. That is mostly the very first.
    fn forget_first(&mut self, numbers: &Range<u64>) -> Option<(u64, u64)> {
        self.of.remove_entry(&numbers.clone().next()?).or_else(|| {
            let sequence = *self.of.range(numbers.clone()).next()?.0;
            self.of.remove_entry(&sequence)
        })
    }

    /// Take the first message whose turn has come.
    pub(super) fn take_next(&mut self) -> Option<u64> {
        self.next.pop_first()
    }

    /// Whether the turn of some message has come.
    pub(super) fn has_next(&self) -> bool {
        !self.next.is_empty() || self.look_ahead.len() > 0
    }

    /// Number of messages that wait without a due time.
    pub(super) fn waiting(&self) -> usize {
        self.behind + self.next.len() + self.look_ahead.len() + self.gated.len()
    }

    /// Whether this message is out or waits behind another.
    pub(super) fn knows(&self, sequence: u64) -> bool {
        self.of.contains_key(&sequence)
    }

    /// Whether nothing can be delivered at the cursor before the channel is done with some message.
    pub(super) const fn is_stuck(&self) -> bool {
        self.is_stuck
    }

    /// Have a consumer look again, also at the cursor.
    pub(super) const fn wake(&mut self) {
        self.needs_wakeup = true;
        self.is_stuck = false;
    }

    /// Return whether a consumer has to be woken, and clear that flag.
    pub(super) const fn take_wakeup(&mut self) -> bool {
        std::mem::replace(&mut self.needs_wakeup, false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_key_that_is_never_done_stops_the_cursor_but_not_the_other_keys() {
        let mut key_order = KeyOrder::new(Arc::new(Order::parse("by body").unwrap()));
        assert_eq!(key_order.enter(0, b"hot", false), Turn::Now);
        let most = BEHIND_MAX as u64;
        assert!((1..=most).all(|sequence| key_order.enter(sequence, b"hot", false) == Turn::Later));
        assert_eq!((key_order.enter(most + 1, b"hot", false), key_order.is_stuck()), (Turn::Stuck, true));
        assert_eq!(key_order.enter(most + 1, b"cold", false), Turn::Now);
        assert_eq!(key_order.enter(most + 2, b"hot", true), Turn::Later, "it was delivered before");
        key_order.complete(0, 1);
        assert_eq!(
            (key_order.take_wakeup(), key_order.is_stuck(), key_order.take_next()),
            (true, false, Some(1))
        );
        key_order.complete(0, u64::MAX);
        assert_eq!((key_order.waiting(), key_order.key_order.len(), key_order.of.len()), (0, 0, 0));
    }

    #[test]
    fn after_a_restart_a_follower_that_is_still_leased_does_not_overtake_one_that_was_given_back() {
        let mut keys = KeyOrder::new(Arc::new(Order::parse("by body").unwrap()));
        keys.expect(1);
        assert_eq!(keys.first_unknown(), Some(1));
        keys.enter_out(1, Some(b"k"));
        keys.enter_given_back(0, b"k");
        let turns = [0, 2, 1].map(|sequence| keys.enter(sequence, b"k", true));
        assert_eq!((turns, keys.first_unknown()), ([Turn::Now, Turn::Later, Turn::Later], None));
        keys.complete(0, 1);
        assert_eq!(keys.take_next(), Some(1));
    }

    #[test]
    fn later_messages_follow_only_within_one_take_and_only_up_to_one_that_is_away() {
        let mut keys = KeyOrder::new(Arc::new(Order::parse("by body").unwrap()));
        let take = |keys: &mut KeyOrder, whole_keys, sequences: &[u64]| {
            keys.begin_take(whole_keys);
            Vec::from_iter(sequences.iter().copied().filter(|it| keys.enter(*it, b"k", true) == Turn::Now))
        };
        assert_eq!(take(&mut keys, true, &[0, 1, 2]), [0, 1, 2]);
        assert!(take(&mut keys, true, &[3]).is_empty(), "its group is in flight");

        // 1 is still in flight.
        assert_eq!(take(&mut keys, true, &[2, 0]), [0]);
        assert_eq!((keys.take_next(), keys.waiting()), (None, 2));
        keys.complete(0, 1);
        assert_eq!(keys.take_next(), None);

        assert_eq!(take(&mut keys, false, &[1]), [1]);
        assert_eq!(keys.take_next(), None, "this consumer gets one at a time");
        assert_eq!(take(&mut keys, true, &[1]), [1]);
        assert_eq!(keys.take_next(), Some(2));
        keys.complete(1, 4);
        assert_eq!((keys.waiting(), keys.key_order.len(), keys.of.len()), (0, 0, 0));
    }
}

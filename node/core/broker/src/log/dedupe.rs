//! Finds publishes that repeat an earlier one. Pure.
//!
//! Of each message the topic remembers a keyed hash of its key, for as long as the policy says. A collision would lose a
//! message, so the hash has 128 bits, and nobody outside knows what it is keyed with.

use std::{collections::VecDeque, sync::Arc};

use bruit_journal::ranges::RangeSet;
use bruit_policy::Dedupe;
use bruit_wire::nsq::Content;
use hashbrown::{HashTable, hash_table::Entry};
use siphasher::sip128::SipHasher13;

/// Messages that a topic remembers. Beyond that, the oldest are forgotten early.
pub(crate) const REMEMBERED_MAX: usize = 1_000_000;

/// Messages to forget at once, if there are too many, and at most. The processor waits for the memory of several of them at
/// the same time.
const FORGOTTEN: (usize, usize) = (64, 4096);

/// What a topic remembers of the messages that were published.
#[derive(Debug)]
pub(crate) struct DedupeWindow {
    pub(crate) policy: Arc<Dedupe>,
    secret: [u8; 16],
    /// The messages, oldest first.
    seen: VecDeque<Published>,
    /// The number of the oldest one. The others follow, and start again at 0 one day.
    first: u32,
    /// Where to find them by their hash.
    places: HashTable<TableEntry>,
    /// Publishes that repeated an earlier one.
    pub(crate) found: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Published {
    /// In halves, which need no padding.
    hash: [u64; 2],
    sequence: u64,
    /// When it was published, node time in ms. Negative if that was before the start.
    at: i64,
    /// The batch that took it; 0 if it was on disk when the node started.
    pub(crate) batch: u64,
}

impl Published {
    /// When it is forgotten under a window of `within` ms.
    const fn until(&self, within: u64) -> u64 {
        within.saturating_add_signed(self.at)
    }
}

/// A message in the table. The part of the hash saves a look at the message.
#[derive(Debug, Clone, Copy)]
struct TableEntry {
    tag: u32,
    number: u32,
}

impl DedupeWindow {
    pub(crate) fn new(policy: Arc<Dedupe>, secret: [u8; 16]) -> Self {
        let (seen, places) = (VecDeque::new(), HashTable::new());
        Self { policy, secret, seen, first: 0, places, found: 0 }
    }

    /// Go on with another length of the window. It applies to the messages that are remembered too.
    pub(crate) fn resize(&mut self, policy: Arc<Dedupe>) {
        debug_assert_eq!(policy.key, self.policy.key, "the hashes would mean nothing");
        self.policy = policy;
    }

    /// The hash of a message's key; `None` if it has no key, and repeats nothing.
    pub(crate) fn hash<'a>(&self, content: impl Into<Content<'a>>) -> Option<u128> {
        let key = self.policy.key_of(content)?;
        Some(SipHasher13::new_with_key(&self.secret).hash(&key).as_u128())
    }

    /// The batch of the message that was published with this hash, if that is still remembered. One from before the start is
    /// forgotten `doubt` ms early.
    pub(crate) fn find(&self, now: u64, hash: u128, doubt: impl FnOnce() -> u64) -> Option<u64> {
        let seen = self.latest(hash)?;
        let until = seen.until(self.policy.within).saturating_sub(if seen.batch == 0 { doubt() } else { 0 });
        (until > now).then_some(seen.batch)
    }

    /// The sequence number of the message that was last published with this hash.
    pub(crate) fn sequence_of(&self, hash: u128) -> Option<u64> {
        self.latest(hash).map(|seen| seen.sequence)
    }

    fn latest(&self, hash: u128) -> Option<Published> {
        let hash = halves(hash);
        let tag = tag(hash);
        let is_same = |place: &TableEntry| place.tag == tag && self.at(place.number).hash == hash;
        self.places.find(spread(tag), is_same).map(|place| self.at(place.number))
    }

    /// Remember a message that is published now. Return false if the same batch has one with this hash already.
    pub(crate) fn add(&mut self, now: u64, hash: u128, batch: u64, sequence: u64) -> bool {
        self.remember(now, Published { hash: halves(hash), sequence, at: now.cast_signed(), batch })
    }

    /// Remember a message that was published `ago` ms ago, before the node started. The earliest comes first.
    pub(crate) fn add_earlier(&mut self, now: u64, hash: u128, ago: u64, sequence: u64) {
        if ago < self.policy.within {
            let at = now.cast_signed() - ago.cast_signed();
            self.remember(now, Published { hash: halves(hash), sequence, at, batch: 0 });
        }
    }

    /// Forget messages that were deleted with their topic. A log outlives that if it has later ones.
    pub(crate) fn forget(&mut self, numbers: &RangeSet) {
        self.seen
            .iter_mut()
            .filter(|seen| numbers.contains(seen.sequence))
            .for_each(|seen| seen.at = i64::MIN);
    }

    fn remember(&mut self, now: u64, message: Published) -> bool {
        let Published { hash, batch, .. } = message;
        if self.seen.len() >= REMEMBERED_MAX
            || self.seen.front().is_some_and(|seen| seen.until(self.policy.within) <= now)
        {
            self.forget_oldest(now);
        }
        let (seen, first, tag) = (&self.seen, self.first, tag(hash));
        let at = |place: &TableEntry| seen[place.number.wrapping_sub(first) as usize];
        let is_same = |place: &TableEntry| place.tag == tag && at(place).hash == hash;
        let place = self.places.entry(spread(tag), is_same, |place| spread(place.tag));
        if let Entry::Occupied(place) = &place
            && batch > 0
            && at(place.get()).batch == batch
        {
            return false;
        }
        // From now on the hash leads to this message, and no longer to an earlier one.
        place.insert(TableEntry { tag, number: first.wrapping_add(seen.len() as u32) });
        self.seen.push_back(message);
        true
    }

    fn at(&self, number: u32) -> Published {
        self.seen[number.wrapping_sub(self.first) as usize]
    }

    /// Forget messages whose time is over, or some if there are too many.
    fn forget_oldest(&mut self, now: u64) {
        let surplus = if self.seen.len() >= REMEMBERED_MAX { FORGOTTEN.0 } else { 0 };
        let oldest = self.seen.iter().take(FORGOTTEN.1).enumerate();
        let count =
            oldest.take_while(|(at, seen)| *at < surplus || seen.until(self.policy.within) <= now).count();
        for oldest in self.seen.drain(..count) {
            let number = self.first;
            // A later message with the same key may have taken the place.
            if let Ok(place) =
                self.places.find_entry(spread(tag(oldest.hash)), |place| place.number == number)
            {
                place.remove();
            }
            self.first = number.wrapping_add(1);
        }
    }
}

const fn halves(hash: u128) -> [u64; 2] {
    [hash as u64, (hash >> 64) as u64]
}

/// As much of a hash as the table keeps.
const fn tag([low, _]: [u64; 2]) -> u32 {
    low as u32
}

/// A hash for the table, which looks at the highest and the lowest bits.
const fn spread(tag: u32) -> u64 {
    (tag as u64) << 32 | tag as u64
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn dedupe(within: u64) -> DedupeWindow {
        DedupeWindow::new(Arc::new(Dedupe::parse(&format!("{within}ms by body")).unwrap()), [7; 16])
    }

    proptest! {
        #[test]
        fn a_message_is_remembered_for_as_long_as_the_policy_says(
            steps in prop::collection::vec((0_u64..30, 0_u8..20), 1..200),
            mut earlier in prop::collection::vec((0_u8..20, 0_u64..150), 0..30),
        ) {
            let (mut dedupe, mut model, mut now) = (dedupe(100), BTreeMap::new(), 1_000);
            dedupe.first = u32::MAX - 10;
            earlier.sort_by_key(|(_, ago)| std::cmp::Reverse(*ago));
            for (key, ago) in earlier {
                let hash = dedupe.hash(&[key]).unwrap();
                dedupe.add_earlier(now, hash, ago, 0);
                model.insert(key, (now + 100 - ago.min(100), 0));
            }
            for (batch, (pause, key)) in (1..).zip(steps) {
                now += pause;
                let hash = dedupe.hash(&[key]).unwrap();
                let known = model.get(&key).filter(|(until, _)| *until > now).map(|(_, batch)| *batch);
                prop_assert_eq!(dedupe.find(now, hash, || 0), known);
                if known.is_none() {
                    dedupe.add(now, hash, batch, 0);
                    model.insert(key, (now + 100, batch));
                }
            }
            dedupe.add(now + 200, 1, 1, 0);
            prop_assert_eq!((dedupe.seen.len(), dedupe.places.len()), (1, 1));
        }
    }

    #[test]
    fn a_new_window_counts_from_each_publish() {
        let mut window = dedupe(1_000);
        window.add(5, 100, 1, 1);
        for within in [2_000, 500] {
            window.resize(dedupe(within).policy);
            assert_eq!([4, 5].map(|ms| window.find(within + ms, 100, || 0)), [Some(1), None]);
        }
    }

    #[test]
    fn a_deleted_message_is_forgotten_and_a_later_one_is_not() {
        let mut dedupe = dedupe(1_000);
        dedupe.add(5, 100, 1, 1);
        dedupe.add(5, 200, 2, 2);
        dedupe.forget(&RangeSet::from_iter([(0, 2)]));
        assert_eq!([100, 200].map(|hash| dedupe.find(6, hash, || 0)), [None, Some(2)]);
    }

    #[test]
    fn the_oldest_are_forgotten_beyond_the_limit() {
        let mut dedupe = dedupe(1_000);
        for hash in 0..=REMEMBERED_MAX as u128 {
            dedupe.add(5, hash, 1, 0);
        }
        let forgotten = FORGOTTEN.0 as u128;
        assert_eq!((dedupe.find(5, forgotten - 1, || 0), dedupe.find(5, forgotten, || 0)), (None, Some(1)));
        let left = REMEMBERED_MAX + 1 - FORGOTTEN.0;
        assert_eq!((dedupe.seen.len(), dedupe.places.len()), (left, left));
    }
}

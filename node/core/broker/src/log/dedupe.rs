//! Finds publishes that repeat an earlier one. Pure.
//!
//! Of each message the topic remembers a keyed hash of its key, for as long as the policy says. A collision would lose a
//! message, so the hash has 128 bits, and nobody outside knows what it is keyed with.
//!
//! That time counts from the arrival, so a batch that a buffer sends again is recognised however old it is. But it repeats only
//! what was [published](Dedupe::TIME) within a window of it, and so one key may stand for several messages.

use std::{
    collections::{BTreeMap, VecDeque},
    num::NonZeroU64,
    sync::Arc,
};

use bruit_delivery::queue::Moment;
use bruit_journal::ranges::RangeSet;
use bruit_policy::Dedupe;
use bruit_wire::nsq::Content;
use hashbrown::{HashTable, hash_table::Entry};
use siphasher::sip128::SipHasher13;

use super::key_room::HeldKeys;

/// Most messages to forget at once, since publishes wait for that.
const FORGOTTEN_MAX: usize = 4096;

/// Most messages of one key with which a publish is compared. There are more than two only after failed writes or a new window.
const COMPARED_MAX: usize = 16;

/// What a topic remembers of the messages that were published.
#[derive(Debug)]
pub(crate) struct DedupeWindow {
    pub(crate) policy: Arc<Dedupe>,
    secret: [u8; 16],
    /// The messages, oldest first.
    seen: VecDeque<Published>,
    /// The number of the oldest one. The others follow, and start again at 0 one day.
    first: u32,
    /// The [`Mark::time`] of each, up to the last that has one. So it stays empty in a topic without buffered messages.
    times: VecDeque<Option<NonZeroU64>>,
    /// Where to find the last one to arrive with each hash.
    places: HashTable<TableEntry>,
    /// The numbers of those that have lost their place to one of another time.
    displaced: BTreeMap<([u64; 2], Option<NonZeroU64>), u32>,
    /// Publishes that repeated an earlier one.
    pub(crate) found: u64,
    held: HeldKeys,
}

/// What tells a message from others.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Mark {
    hash: [u64; 2],
    /// See [`Dedupe::TIME`].
    time: Option<NonZeroU64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Published {
    /// In halves, which need no padding.
    hash: [u64; 2],
    pub(crate) sequence: u64,
    /// When it arrived, node time in ms. Negative if that was before the start.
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
    pub(crate) fn new(policy: Arc<Dedupe>, secret: [u8; 16], held: HeldKeys) -> Self {
        let (seen, times, places, displaced) = Default::default();
        Self { policy, secret, seen, first: 0, times, places, displaced, found: 0, held }
    }

    /// How many messages it remembers.
    pub(crate) const fn keys(&self) -> usize {
        self.held.count()
    }

    /// Go on with another length of the window. It applies to the messages that are remembered too.
    pub(crate) fn resize(&mut self, policy: Arc<Dedupe>) {
        debug_assert_eq!(policy.keys, self.policy.keys, "the hashes would mean nothing");
        self.policy = policy;
    }

    /// `None` if a message has no key, and repeats nothing.
    pub(crate) fn mark(&self, content: Content<'_>) -> Option<Mark> {
        let key = self.policy.key_of(content)?;
        let hash = SipHasher13::new_with_key(&self.secret).hash(&key).as_u64().into();
        Some(Mark { hash, time: Dedupe::time_of(content.headers) })
    }

    /// The message that one with this mark repeats, if that is still remembered. One from before the start is forgotten `doubt`
    /// ms early.
    pub(crate) fn find(&self, now: Moment, mark: Mark, doubt: impl Fn() -> u64) -> Option<Published> {
        let tag = tag(mark.hash);
        let is_same = |place: &TableEntry| place.tag == tag && self.at(place.number).hash == mark.hash;
        let last = self.places.find(spread(tag), is_same)?.number;
        let repeated = |number: &u32| self.repeated(now, mark, *number, &doubt);
        repeated(&last).or_else(|| {
            let near = self.policy.around(mark.hash, mark.time.map_or(now.wall, NonZeroU64::get));
            let buffered = self.displaced.range(near).take(COMPARED_MAX).map(|(_, number)| number);
            let direct = self.displaced.get(&(mark.hash, None));
            // The write of an earlier one may have failed.
            buffered.chain(direct).filter_map(repeated).max_by_key(|seen| seen.batch)
        })
    }

    /// The message with this number, if one with the same hash repeats it.
    fn repeated(&self, now: Moment, mark: Mark, number: u32, doubt: &dyn Fn() -> u64) -> Option<Published> {
        let seen = self.at(number);
        let (doubt, tolerance) = if seen.batch == 0 { (doubt(), Dedupe::CLOCK_TOLERANCE) } else { (0, 0) };
        if seen.until(self.policy.within).saturating_sub(doubt) <= now.node {
            return None;
        }
        let is_near = match (self.time_at(number), mark.time) {
            (None, None) => true,
            (Some(its), time) => self.policy.spans(its.get(), time.map_or(now.wall, NonZeroU64::get), 0),
            (None, Some(time)) => {
                // A recovered message has been made older by the tolerance.
                let arrived = (now.wall + tolerance).saturating_sub(now.node.cast_signed().abs_diff(seen.at));
                self.policy.spans(arrived, time.get(), doubt.saturating_add(tolerance))
            }
        };
        is_near.then_some(seen)
    }

    /// Remember a message that arrives now. Return false if it repeats one of the same batch.
    pub(crate) fn add(&mut self, now: Moment, mark: Mark, batch: u64, sequence: u64) -> bool {
        self.remember(now, mark, Published { hash: mark.hash, sequence, at: now.node.cast_signed(), batch })
    }

    /// Remember a message that arrived `ago` ms ago, before the node started. The earliest comes first.
    pub(crate) fn add_earlier(&mut self, now: Moment, mark: Mark, ago: u64, sequence: u64) {
        if ago < self.policy.within {
            let at = now.node.cast_signed() - ago.cast_signed();
            self.remember(now, mark, Published { hash: mark.hash, sequence, at, batch: 0 });
        }
    }

    /// Forget messages that were deleted with their topic. A log outlives that if it has later ones.
    pub(crate) fn forget(&mut self, numbers: &RangeSet) {
        self.seen
            .iter_mut()
            .filter(|seen| numbers.contains(seen.sequence))
            .for_each(|seen| seen.at = i64::MIN);
    }

    fn remember(&mut self, now: Moment, mark: Mark, message: Published) -> bool {
        let Published { hash, batch, .. } = message;
        if self.seen.front().is_some_and(|seen| seen.until(self.policy.within) <= now.node) {
            self.forget_expired(now.node);
        }
        let (seen, first, tag) = (&self.seen, self.first, tag(hash));
        let number = first.wrapping_add(seen.len() as u32);
        let at = |place: &TableEntry| seen[place.number.wrapping_sub(first) as usize];
        let is_same = |place: &TableEntry| place.tag == tag && at(place).hash == hash;
        match self.places.entry(spread(tag), is_same, |place| spread(place.tag)) {
            Entry::Vacant(place) => {
                place.insert(TableEntry { tag, number });
            }
            Entry::Occupied(place) => {
                let last = place.get().number;
                if batch > 0 && self.find(now, mark, || 0).is_some_and(|seen| seen.batch == batch) {
                    return false;
                }
                self.displace(last, mark, number);
            }
        }
        if mark.time.is_some() {
            self.times.resize(self.seen.len(), None);
            self.times.push_back(mark.time);
        }
        self.seen.push_back(message);
        self.held.set(self.seen.len());
        true
    }

    /// Have a hash lead to the message `number`, and no longer to the `last` one.
    fn displace(&mut self, last: u32, mark: Mark, number: u32) {
        if self.time_at(last) != mark.time {
            self.displaced.insert((mark.hash, self.time_at(last)), last);
        }
        if let Some(place) = self.places.find_mut(spread(tag(mark.hash)), |place| place.number == last) {
            place.number = number;
        }
    }

    fn at(&self, number: u32) -> Published {
        self.seen[number.wrapping_sub(self.first) as usize]
    }

    fn time_at(&self, number: u32) -> Option<NonZeroU64> {
        *self.times.get(number.wrapping_sub(self.first) as usize)?
    }

    /// Forget messages whose time is over. Return whether there may be more of those.
    pub(crate) fn forget_expired(&mut self, now: u64) -> bool {
        let oldest = self.seen.iter().take(FORGOTTEN_MAX);
        let count = oldest.take_while(|seen| seen.until(self.policy.within) <= now).count();
        for oldest in self.seen.drain(..count) {
            let (number, time) = (self.first, self.times.pop_front().flatten());
            // A later message with the same key may have taken the place.
            if let Ok(place) =
                self.places.find_entry(spread(tag(oldest.hash)), |place| place.number == number)
            {
                place.remove();
            } else if self.displaced.get(&(oldest.hash, time)) == Some(&number) {
                self.displaced.remove(&(oldest.hash, time));
            }
            self.first = number.wrapping_add(1);
        }

        let left = self.seen.len();
        self.held.set(left);
        // Other topics may take the room now.
        if self.seen.capacity() > 4 * left.max(FORGOTTEN_MAX) {
            self.seen.shrink_to(2 * left);
            self.times.shrink_to(2 * left);
            self.places.shrink_to(2 * left, |place| spread(place.tag));
        }
        count == FORGOTTEN_MAX
    }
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
    use proptest::prelude::*;

    use super::{super::key_room::KeyRoom, *};

    const STARTED: u64 = 1_800_000_000_000;

    fn dedupe(within: u64) -> DedupeWindow {
        let policy = Arc::new(Dedupe::parse(&format!("{within}ms by body")).unwrap());
        DedupeWindow::new(policy, [7; 16], KeyRoom::new(10).hold())
    }

    const fn at(node: u64) -> Moment {
        Moment { node, wall: STARTED + node }
    }

    const fn direct(key: u64) -> Mark {
        Mark { hash: [key, 0], time: None }
    }

    fn batch_of(dedupe: &DedupeWindow, now: u64, key: u64) -> Option<u64> {
        dedupe.find(at(now), direct(key), || 0).map(|seen| seen.batch)
    }

    proptest! {
        #[test]
        fn a_message_is_remembered_for_as_long_as_the_policy_says(
            steps in prop::collection::vec((0_u64..30, 0_u64..20), 1..200),
            mut earlier in prop::collection::vec((0_u64..20, 0_u64..150), 0..30),
        ) {
            let (mut dedupe, mut model, mut now) = (dedupe(100), BTreeMap::new(), 1_000);
            dedupe.first = u32::MAX - 10;
            earlier.sort_by_key(|(_, ago)| std::cmp::Reverse(*ago));
            for (key, ago) in earlier {
                dedupe.add_earlier(at(now), direct(key), ago, 0);
                model.insert(key, (now + 100 - ago.min(100), 0));
            }
            for (batch, (pause, key)) in (1..).zip(steps) {
                now += pause;
                let known = model.get(&key).filter(|(until, _)| *until > now).map(|(_, batch)| *batch);
                prop_assert_eq!(batch_of(&dedupe, now, key), known);
                if known.is_none() {
                    dedupe.add(at(now), direct(key), batch, 0);
                    model.insert(key, (now + 100, batch));
                }
            }
            prop_assert_eq!((dedupe.times.capacity(), dedupe.displaced.len()), (0, 0));
            dedupe.add(at(now + 200), direct(1), 1, 0);
            prop_assert_eq!((dedupe.seen.len(), dedupe.places.len()), (1, 1));
        }

        #[test]
        fn a_repeat_has_arrived_and_was_published_within_the_window(
            steps in prop::collection::vec((0_u64..10, 0_u64..3, prop::option::of(0_u64..600)), 1..200),
        ) {
            let (mut dedupe, mut stored, mut now) = (dedupe(100), Vec::new(), 0);
            dedupe.first = u32::MAX - 10;
            for (pause, key, waited) in steps {
                now += pause;
                let published = at(now).wall - waited.unwrap_or(0);
                let mark = Mark { time: waited.and(NonZeroU64::new(published)), ..direct(key) };
                let is_repeat = stored.iter().any(|&(its_key, arrived, its_time)| {
                    its_key == key && now < arrived + 100 && published.abs_diff(its_time) < 100
                });
                prop_assert_eq!(dedupe.find(at(now), mark, || 0).is_some(), is_repeat);
                prop_assert_eq!(dedupe.add(at(now), mark, 1, 0), !is_repeat);
                stored.extend((!is_repeat).then_some((key, now, published)));
            }
            dedupe.add(at(now + 200), direct(1), 1, 0);
            prop_assert_eq!((dedupe.places.len(), dedupe.times.len(), dedupe.displaced.len()), (1, 0, 0));
        }
    }

    #[test]
    fn a_new_window_counts_from_each_publish() {
        let mut window = dedupe(1_000);
        window.add(at(5), direct(100), 1, 1);
        for within in [2_000, 500] {
            window.resize(dedupe(within).policy);
            assert_eq!([4, 5].map(|ms| batch_of(&window, within + ms, 100)), [Some(1), None]);
        }
    }

    #[test]
    fn a_deleted_message_is_forgotten_and_a_later_one_is_not() {
        let mut dedupe = dedupe(1_000);
        dedupe.add(at(5), direct(100), 1, 1);
        dedupe.add(at(5), direct(200), 2, 2);
        dedupe.forget(&RangeSet::from_iter([(0, 2)]));
        assert_eq!([100, 200].map(|key| batch_of(&dedupe, 6, key)), [None, Some(2)]);
    }

    #[test]
    fn keys_are_forgotten_only_by_their_window_and_then_free_their_memory() {
        let mut dedupe = dedupe(1_000);
        for key in 0..1_000_100 {
            dedupe.add(at(5), direct(key), 1, 0);
        }
        assert!(!dedupe.forget_expired(1_004));
        assert_eq!((batch_of(&dedupe, 1_004, 0), dedupe.keys()), (Some(1), 1_000_100));
        while dedupe.forget_expired(1_005) {}
        assert_eq!((dedupe.keys(), dedupe.places.len()), (0, 0));
        assert!(dedupe.seen.capacity() <= 4 * FORGOTTEN_MAX);
    }
}

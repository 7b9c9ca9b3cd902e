//! Messages of one key, one after the other. Pure.
//!
//! Each key has a queue. One of its messages is *out*: from its first delivery until the channel is done with it. The later ones
//! wait behind it, in [`Queue::deferred`](super::Queue) without a due time.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    sync::Arc,
};

use bruit_policy::Order;
use bruit_wire::nsq::Content;

/// Messages of a channel that wait behind others, before its cursor waits too.
const BEHIND_MAX: usize = 10_000;

#[derive(Debug)]
pub(super) struct KeyOrder {
    pub(super) order: Arc<Order>,
    key_order: BTreeMap<u64, KeyQueue>,
    /// The key hash of each message that is out or waits behind another. Two keys may share one: then one waits for no reason.
    of: BTreeMap<u64, u64>,
    /// Messages whose turn has come, and that still wait.
    next: BTreeSet<u64>,
    /// Messages behind others.
    behind: usize,
    /// Whether the cursor waits, because too many messages do.
    is_stuck: bool,
    needs_wakeup: bool,
}

#[derive(Debug)]
struct KeyQueue {
    out: u64,
    behind: BTreeSet<u64>,
}

/// What a message finds that is to be delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Turn {
    /// It is out now.
    Now,
    /// It waits behind another.
    Later,
    /// It would have to wait, and too many do.
    Stuck,
}

impl KeyOrder {
    pub(super) fn new(order: Arc<Order>) -> Self {
        let (key_order, of, next) = (BTreeMap::new(), BTreeMap::new(), BTreeSet::new());
        Self { order, key_order, of, next, behind: 0, is_stuck: false, needs_wakeup: false }
    }

    /// Return `Now` if no other message with this key is outstanding. Otherwise queue the message and return `Later`, or
    /// `Stuck` if too many are queued already. `must_wait` queues it regardless of that limit.
    pub(super) fn enter(&mut self, sequence: u64, content: Content<'_>, must_wait: bool) -> Turn {
        let Some(key_hash) = self.order.key_hash(content) else { return Turn::Now };
        match self.key_order.entry(key_hash) {
            Entry::Vacant(free) => drop(free.insert(KeyQueue { out: sequence, behind: BTreeSet::new() })),
            Entry::Occupied(taken) if taken.get().out == sequence => {}
            Entry::Occupied(_) if self.behind >= BEHIND_MAX && !must_wait => {
                self.is_stuck = true;
                return Turn::Stuck;
            }
            Entry::Occupied(mut taken) => {
                self.behind += usize::from(taken.get_mut().behind.insert(sequence));
                self.of.insert(sequence, key_hash);
                return Turn::Later;
            }
        }
        self.of.insert(sequence, key_hash);
        Turn::Now
    }

    /// The channel is done with these messages: those behind them have their turn.
    pub(super) fn complete(&mut self, first: u64, end: u64) {
        while let Some((&sequence, &key_hash)) = self.of.range(first..end).next() {
            self.of.remove(&sequence);
            self.next.remove(&sequence);
            self.needs_wakeup |= std::mem::take(&mut self.is_stuck);
            let Entry::Occupied(mut entry) = self.key_order.entry(key_hash) else { continue };
            if entry.get().out != sequence {
                self.behind -= usize::from(entry.get_mut().behind.remove(&sequence));
            } else if let Some(next) = entry.get_mut().behind.pop_first() {
                entry.get_mut().out = next;
                self.behind -= 1;
                self.next.insert(next);
                self.needs_wakeup = true;
            } else {
                entry.remove();
            }
        }
    }

    /// Take the first message whose turn has come.
    pub(super) fn take_next(&mut self) -> Option<u64> {
        self.next.pop_first()
    }

    /// Whether the turn of some message has come.
    pub(super) fn has_next(&self) -> bool {
        !self.next.is_empty()
    }

    /// Number of messages that wait without a due time.
    pub(super) fn waiting(&self) -> usize {
        self.behind + self.next.len()
    }

    /// Whether nothing can be delivered at the cursor before the channel is done with some message.
    pub(super) const fn is_stuck(&self) -> bool {
        self.is_stuck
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
        assert_eq!(key_order.enter(0, b"hot".into(), false), Turn::Now);
        let most = BEHIND_MAX as u64;
        assert!((1..=most).all(|sequence| key_order.enter(sequence, b"hot".into(), false) == Turn::Later));
        assert_eq!(
            (key_order.enter(most + 1, b"hot".into(), false), key_order.is_stuck()),
            (Turn::Stuck, true)
        );
        assert_eq!(key_order.enter(most + 1, b"cold".into(), false), Turn::Now);
        assert_eq!(key_order.enter(most + 2, b"hot".into(), true), Turn::Later, "it was delivered before");
        key_order.complete(0, 1);
        assert_eq!(
            (key_order.take_wakeup(), key_order.is_stuck(), key_order.take_next()),
            (true, false, Some(1))
        );
        key_order.complete(0, u64::MAX);
        assert_eq!((key_order.waiting(), key_order.key_order.len(), key_order.of.len()), (0, 0, 0));
    }
}

//! Holds a channel to the bounds that policies set: how old its messages may be, and how many may wait.

use std::{
    ops::Range,
    sync::{Arc, atomic::Ordering},
};

use bruit_delivery::{
    dead_letters::Cause,
    queue::{Queue, bounds::Lowest, dropped::DropPolicy, filter::Rules},
    tail::Tail,
};
use bruit_journal::ranges::RangeSet;
use bruit_policy::{
    Only, Policies,
    bounds::{Bounds, Then},
    standing::Ruling,
};

use super::{Channel, ChannelCore};

/// How long a node has to stay in touch after a drop until that is final, ms.
const FINAL_AFTER: u64 = 30_000;
/// By how much a later reading of the two clocks can come out lower, ms.
pub(crate) const ROUNDING: u64 = 2;
/// How many replaced filters a channel remembers. Making up for an earlier one may repeat messages.
const OLD_FILTERS_MAX: usize = 4;

/// A filter that has been replaced.
#[derive(Debug, Clone)]
pub(crate) struct OldFilter {
    pub(crate) only: Arc<Only>,
    /// The numbers that were unfinished then. Consumers may have finished them since.
    pub(crate) spared: RangeSet,
}

/// What is too old in a channel.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Age {
    pub(crate) lowest: Lowest,
    /// The number that waited first, and the first one from there on that came late enough.
    pub(crate) first: u64,
    pub(crate) end: u64,
    /// Whether the stamps of the first messages are in the future, and nothing says that they are too old.
    pub(crate) is_ahead: bool,
}

/// A message that a consumer has found too old, and by which measure.
#[derive(Debug, Clone, Copy)]
pub(super) struct Overage {
    pub(super) sequence: u64,
    pub(super) below_stamp: u64,
}

impl Channel {
    /// Deliver, keep and refuse messages as the policies say from now on.
    pub(crate) fn follow_policies(self: &Arc<Self>, policies: &Policies) {
        let topic = self.topic.name().as_str();
        let mut max = policies.max_attempts(topic, self.name.as_str());
        // Where there can be no dead letters, the messages are dropped.
        max.drop |= !self.has_dead_letters();
        let mut state = self.change();
        state.queue.max_attempts = max;
        state.queue.backoff = policies.backoff(topic, self.name.as_str());
        state.queue.bounds = self.bounds(policies);
        self.follow_expiry(&mut state.queue, policies);
        state.queue.follow_sort(policies.sort(topic, self.name.as_str()));
        self.show_priority(&state);
        let replaced = state.queue.other_filter(policies.only(topic, self.name.as_str()).as_deref());
        let replaces_filter = replaced.is_some();
        if let Some(only) = replaced {
            let ahead = (state.queue.cursor.next, u64::MAX);
            let spared = state.queue.held_numbers().into_iter().chain([ahead]).collect();
            state.old_filters.truncate(OLD_FILTERS_MAX - 1);
            state.old_filters.insert(0, OldFilter { only, spared });
        }
        state.queue.follow(Rules::of(policies, &self.topic, self.name.as_str()));
        state.queue.share_keys(&mut self.tail.lock(), &self.shared.key_cache);
        state.queue.lowest = Lowest::default();
        state.throttle(policies.throttle(topic, self.name.as_str()));
        // Messages that are in flight already count.
        self.free_places(&mut state);
        self.schedule(&mut state);
        self.watch_depth(&mut state);
        if state.has_letters {
            // They may have a destination now.
            self.shared.letters.announce();
        }
        // A gate may have opened, or the old filter has set messages aside.
        if state.queue.take_wakeup() || replaces_filter {
            state.waiters.wake_all();
        }
    }

    pub(crate) fn has_bounds(&self) -> bool {
        !self.state.lock().queue.bounds.is_none()
    }

    /// The bounds that the policies set for this channel.
    pub(crate) fn bounds(&self, policies: &Policies) -> Bounds {
        let mut bounds = policies.bounds(self.topic.name().as_str(), self.name.as_str());
        if self.topic.is_replica() {
            // Nobody publishes to what an absent node has left.
            bounds.max_depth = bounds.max_depth.filter(|(_, then)| *then != Then::Refuse);
        }
        if self.has_dead_letters() { bounds } else { bounds.without_dead_letters() }
    }

    /// Whether a policy may drop messages now. An ephemeral channel promises nothing, and has no copies to spoil.
    pub(super) fn ruling_on_dropping(&self, queue: &Queue) -> Ruling {
        match queue.storage.journalled {
            true => self.shared.standing.lock().on_dropping(self.shared.clock.now()),
            false => Ruling::Act,
        }
    }

    fn ruling_on_expiry(&self, queue: &Queue) -> Ruling {
        match queue.bounds.expire.filter(|_| queue.storage.journalled) {
            Some((_, then)) => self.shared.standing.lock().on_expiry(self.shared.clock.now(), then),
            None => Ruling::Act,
        }
    }

    /// Whether messages beyond `max-depth` may be taken out now.
    fn may_cut(&self, queue: &Queue) -> bool {
        !matches!(queue.bounds.max_depth, Some((_, Then::Drop)))
            || self.ruling_on_dropping(queue) == Ruling::Act
    }

    /// Go on with what has waited for the node's standing to change.
    pub(crate) fn follow_standing(&self) {
        let mut state = self.state.lock();
        if state.queue.has_filter() {
            if self.ruling_on_dropping(&state.queue) == Ruling::Act {
                state.queue.reconsider_unwanted();
                self.moved();
            }
            state.waiters.wake_all();
        }
        if state.over_bounds {
            self.shared.over_bounds.note(&self.topic, &self.name);
        }
    }

    /// The lowest number among the [dropped](bruit_delivery::queue::dropped) messages that may still come back.
    pub(crate) fn lowest_dropped(&self) -> Option<u64> {
        let now = self.shared.clock.now();
        let unsure_from = self.shared.standing.lock().unsure_from;
        // A node without a mesh misses no policy.
        let final_before = unsure_from.map_or(u64::MAX, |from| from.min(now).saturating_sub(FINAL_AFTER));
        let is_in_doubt = self.shared.doubts_drops.load(Ordering::Relaxed);
        self.state.lock().queue.dropped.forget_before(if is_in_doubt { 0 } else { final_before })
    }

    /// Remove and return what a policy may have dropped since a node time.
    pub(crate) fn take_drops(&self, policy: DropPolicy, since: u64) -> RangeSet {
        self.state.lock().queue.dropped.take_since(policy, since)
    }

    /// The last filters that this process has replaced, the latest first.
    pub(crate) fn old_filters(&self) -> Vec<OldFilter> {
        self.state.lock().old_filters.clone()
    }

    /// Before a delivery: note which messages are too old now, and what becomes of unwanted ones. Return whether to go on.
    pub(super) fn prepare_delivery(&self, queue: &mut Queue) -> bool {
        if let Some((age, _)) = queue.bounds.expire {
            queue.lowest = match self.ruling_on_expiry(queue) {
                Ruling::Act | Ruling::Wait => self.shared.lowest_within(&self.topic, age),
                Ruling::Spare => Lowest::default(),
            };
        }
        !queue.has_filter() || queue.prepare_filter(self.ruling_on_dropping(queue))
    }

    /// Say how many of the channel's messages wait at earlier homes of its topic. They count towards refusing publishes.
    pub fn set_depth_elsewhere(&self, depth: u64) {
        let mut state = self.change();
        state.depth_elsewhere = depth;
        self.watch_depth(&mut state);
    }

    /// Refuse publishes while too many messages wait, if the policy says so; or else have the oldest taken out.
    pub(super) fn watch_depth(&self, state: &mut ChannelCore) {
        let Some((most, then)) = state.queue.bounds.max_depth else {
            return self.set_full(state, false);
        };
        let waiting = state.queue.waiting(&self.tail.lock());
        if then == Then::Refuse {
            let waiting = waiting.saturating_add(state.depth_elsewhere);
            // Take publishes again below nine tenths, so that it does not change with each message.
            let is_full = if state.full {
                waiting.saturating_mul(10) >= most.saturating_mul(9)
            } else {
                waiting >= most
            };
            return self.set_full(state, is_full);
        }
        self.set_full(state, false);
        if waiting > most && self.may_cut(&state.queue) {
            self.note_excess(state);
        }
    }

    pub(super) fn set_full(&self, state: &mut ChannelCore, is_full: bool) {
        if state.full != is_full {
            state.full = is_full;
            self.shared.full.set(self.topic.name(), &self.name, is_full);
        }
    }

    /// Have messages taken out that are too old or too many.
    pub(super) fn note_excess(&self, state: &mut ChannelCore) {
        if !std::mem::replace(&mut state.over_bounds, true) {
            self.shared.over_bounds.note(&self.topic, &self.name);
        }
    }

    /// How old messages may be, in ms. `None` also while none may expire.
    pub(crate) fn age_limit(&self) -> Option<u64> {
        let queue = &self.state.lock().queue;
        queue.bounds.expire.filter(|_| self.ruling_on_expiry(queue) == Ruling::Act).map(|(age, _)| age)
    }

    /// Take out messages that are too old or too many, or some of them. Return whether there may be more.
    pub(crate) fn enforce_bounds(self: &Arc<Self>, age: Age) -> bool {
        let mut state = self.change();
        let ruling = self.ruling_on_expiry(&state.queue);
        if ruling == Ruling::Wait {
            // Consumers that have met an old message stay asleep. The next look at all channels comes back to them.
            return false;
        }

        // The clock or the policy may have been corrected since these messages were judged.
        let limit =
            state.queue.bounds.expire.map(|(age, _)| self.shared.lowest_within(&self.topic, age).stamp);
        let still_holds = |stamp| limit.is_some_and(|limit| stamp <= limit + ROUNDING);
        let found = state.too_old.take().filter(|it| still_holds(it.below_stamp));
        let found = found.map_or(0..0, |it| it.sequence..it.sequence + 1);
        let may_expire = ruling == Ruling::Act && still_holds(age.lowest.stamp);

        let over_bounds = std::mem::take(&mut state.over_bounds);
        let ChannelCore { queue, .. } = &mut *state;
        queue.lowest = if may_expire { age.lowest } else { Lowest::default() };
        let tail = self.tail.lock();
        let expired = expire(queue, age.first..age.end, &tail) + expire(queue, found, &tail);
        let dropped = if self.may_cut(queue) { cut(queue, &tail) } else { 0 };
        drop(tail);
        self.count_gap(&mut state, expired, "the policy expire has dropped them");
        self.count_gap(&mut state, dropped, "the policy max-depth has dropped them");
        self.dispatch_pending(&mut state);
        self.watch_depth(&mut state);
        if expired + dropped > 0 {
            self.schedule(&mut state);
        }
        if over_bounds || expired + dropped > 0 {
            state.waiters.wake_all();
        }
        expired + dropped > 0
    }

    /// Count the messages that other bounds would take out now: those that are too old, and the others that are too many.
    pub(crate) fn beyond(&self, bounds: Bounds, age: Age) -> [(u64, Then); 2] {
        let mut state = self.change();
        let tail = self.tail.lock();
        let before = std::mem::replace(&mut state.queue.lowest, age.lowest);
        let expired = match bounds.expire {
            Some((_, then)) => (state.queue.count_too_old(&(age.first..age.end), &tail), then),
            None => (0, Then::Drop),
        };
        state.queue.lowest = before;
        let left = state.queue.waiting(&tail).saturating_sub(expired.0);
        let surplus = match bounds.max_depth {
            Some((most, then)) if then != Then::Refuse => (left.saturating_sub(most), then),
            _ => (0, Then::Drop),
        };
        [expired, surplus]
    }

    /// A message that a consumer would have got although it is too old.
    pub(crate) fn met_too_old(&self) -> Option<u64> {
        self.state.lock().too_old.map(|it| it.sequence)
    }

    /// The lowest number that waits to be delivered.
    pub(crate) fn next_in_line(&self) -> Option<u64> {
        self.state.lock().queue.next_in_line(&self.tail.lock())
    }
}

fn expire(queue: &mut Queue, old: Range<u64>, tail: &Tail) -> u64 {
    let Some((_, then)) = queue.bounds.expire.filter(|_| queue.lowest.stamp > 0) else { return 0 };
    let leaving = queue.too_old(&old, tail);
    let count = queue.remove_ranges(&leaving, Cause::Expired, then, tail);
    if then == Then::Drop {
        queue.expired_count += count;
    }
    count
}

fn cut(queue: &mut Queue, tail: &Tail) -> u64 {
    let Some((most, then)) = queue.bounds.max_depth.filter(|(_, then)| *then != Then::Refuse) else {
        return 0;
    };
    let leaving = queue.too_many(most, tail);
    let count = queue.remove_ranges(&leaving, Cause::TooMany, then, tail);
    if then == Then::Drop {
        queue.dropped_count += count;
    }
    count
}

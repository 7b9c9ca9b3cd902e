//! Decides which of a channel's consumers looks for messages, and when. Pure: time is an argument.
//!
//! Consumers take messages themselves. A consumer that finds none sleeps until the channel wakes it. Consumers of
//! a lower rank are preferred. [`WaitQueue`] keeps the lists, and [`WaitState`] is a consumer's state:
//!
//! | from | to | when |
//! |---|---|---|
//! | `Free` | `Waiting` | the consumer has room, but found nothing to take |
//! | `Free` | `Reading` | the consumer has room, but the messages must first be read back from the journal |
//! | `Free` | `Watching` | the consumer has no room, and wants to hear of messages that no other consumer takes |
//! | `Free` | `Parked` | the same, but preferred consumers are taking the messages now |
//! | `Waiting`, `Reading` | `Woken` | there are messages, and it is the consumer's turn |
//! | `Watching` | `Free` | there are messages, no consumer waits for them, and it is the watcher's turn |
//! | `Parked` | `Free` | it is time to check whether preferred consumers still take the messages |
//! | any | `Free` | the consumer looks for messages, passes on a call for lack of room, or leaves |
//!
//! Watchers stand for other nodes, so telling one costs packets. [`turns`] decides which of them are told.
//!
//! **Invariants:** a consumer is in the list of its state and in no other. A state with a list changes only under
//! the channel's lock. While messages wait, no consumer with room sleeps.

mod turns;

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU8, AtomicU32, AtomicU64, Ordering::Relaxed},
    },
    task::Waker,
};

use self::turns::Told;
use crate::changes::Reporter;

/// A ready consumer that has taken nothing for this long is stuck, ms.
const STALLED: u64 = 1_000;
/// The bit of a rank that puts a far consumer behind all near ones.
const FAR: u8 = 0x80;

/// A consumer's state in its channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitState {
    /// The consumer looks for messages as soon as it has room.
    Free,
    /// The consumer is queued, and is woken when there are messages.
    Waiting,
    /// The consumer is queued, and messages are being read back from the journal.
    Reading,
    /// The channel has woken the consumer, which has not looked yet.
    Woken,
    /// The consumer has no room, and is told of messages that no other consumer takes. It is not queued, because
    /// two consumers without room would keep calling each other.
    Watching,
    /// The consumer only watches, while preferred consumers take the messages. The consumer checks now and then whether they still
    /// do.
    Parked,
}

impl WaitState {
    const ALL: [Self; 6] =
        [Self::Free, Self::Waiting, Self::Reading, Self::Woken, Self::Watching, Self::Parked];

    /// Whether the channel will wake the consumer when there are messages for it.
    pub const fn is_queued(self) -> bool {
        matches!(self, Self::Waiting | Self::Reading)
    }

    /// Whether the consumer has no room, and will be told of messages that no other consumer takes.
    pub const fn is_watching(self) -> bool {
        matches!(self, Self::Watching | Self::Parked)
    }

    /// Whether the module's table allows the change.
    const fn may_become(self, next: Self) -> bool {
        match next {
            Self::Free => true,
            Self::Woken => self.is_queued(),
            Self::Waiting | Self::Reading | Self::Watching | Self::Parked => matches!(self, Self::Free),
        }
    }
}

/// What a channel needs to schedule a consumer.
#[derive(Debug, Default)]
pub struct Waiter {
    wait_state: AtomicU8,
    /// Whether the consumer has room. If so, consumers of a higher rank leave messages to it.
    has_room: AtomicBool,
    /// When the consumer last took messages, node time in ms.
    took: AtomicU64,
    /// Consumers of a lower rank are preferred.
    rank: AtomicU8,
    /// When a watcher was last told of messages, by its channel's count of turns.
    turn: AtomicU64,
    /// Whether a watcher's node believes that messages wait.
    is_informed: AtomicBool,
    /// How long that node may take to answer, ms.
    patience: AtomicU32,
    /// Reports changes of the state, and of the consumer's room.
    pub(crate) reporter: Reporter,
}

/// What a consumer must do when its task runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Look for messages.
    Look,
    /// Do nothing: the channel will wake the consumer, or it has no room.
    Sleep,
    /// Wake the next consumer: this one was woken but has no room.
    WakeNext,
    /// Wake another consumer if ranks differ. Others may have left messages to this consumer, which has just run
    /// out of room.
    MakeWay,
}

impl Waiter {
    pub fn wait_state(&self) -> WaitState {
        WaitState::ALL.get(usize::from(self.wait_state.load(Relaxed))).copied().unwrap_or(WaitState::Free)
    }

    fn set(&self, next: WaitState) {
        debug_assert!(self.wait_state().may_become(next), "from {:?} to {next:?}", self.wait_state());
        self.wait_state.store(next as u8, Relaxed);
        self.reporter.report();
    }

    pub fn rank(&self) -> u8 {
        self.rank.load(Relaxed)
    }

    /// The rank as it was [set](Self::set_rank), however far the consumer is.
    pub(crate) fn given_rank(&self) -> u8 {
        self.rank() & !FAR
    }

    pub(crate) fn is_far(&self) -> bool {
        self.rank() & FAR != 0
    }

    pub(crate) fn set_rank(&self, rank: u8) {
        self.rank.store(rank, Relaxed);
    }

    /// Record whether the consumer has room, and return what it must do.
    pub fn poll(&self, has_room: bool) -> Action {
        let had_room = self.has_room.load(Relaxed);
        if had_room != has_room {
            self.has_room.store(has_room, Relaxed);
        }
        match self.wait_state() {
            wait_state if has_room => {
                if wait_state.is_queued() {
                    Action::Sleep
                } else {
                    Action::Look
                }
            }
            WaitState::Woken => {
                self.set(WaitState::Free);
                Action::WakeNext
            }
            _ if had_room => Action::MakeWay,
            _ => Action::Sleep,
        }
    }
}

/// What [`WaitQueue`] needs of a consumer.
pub trait Consumer {
    fn waiter(&self) -> &Waiter;
    /// Whether the consumer wants messages at all: its RDY is not 0.
    fn is_ready(&self) -> bool;
    fn wake(&self);
}

/// A channel's consumers.
#[derive(Debug)]
pub struct WaitQueue<C> {
    all: Vec<Arc<C>>,
    /// Consumers to call, in the order in which they began to wait.
    queue: VecDeque<Arc<C>>,
    /// The last consumer that was woken.
    woken: Option<Arc<C>>,
    watching: Vec<Arc<C>>,
    parked: Vec<Arc<C>>,
    told: Told<C>,
    /// Woken once, when there may be messages and no consumer is left to wake.
    last_resort: Option<Waker>,
    /// When the parked consumers must check again, node time in ms.
    look_at: Option<u64>,
    /// Whether the ranks of consumers differ, or once did.
    ranked: bool,
}

impl<C> Default for WaitQueue<C> {
    fn default() -> Self {
        Self {
            all: Vec::new(),
            queue: VecDeque::new(),
            woken: None,
            watching: Vec::new(),
            parked: Vec::new(),
            told: Told::default(),
            last_resort: None,
            look_at: None,
            ranked: false,
        }
    }
}

impl<C: Consumer> WaitQueue<C> {
    pub fn all(&self) -> &[Arc<C>] {
        &self.all
    }

    /// Whether the ranks of consumers differ, or once did.
    pub const fn is_ranked(&self) -> bool {
        self.ranked
    }

    /// When to call [`Self::look_again`], node time in ms.
    pub const fn look_at(&self) -> Option<u64> {
        match (self.look_at, self.told.due()) {
            (Some(parked), Some(told)) if told < parked => Some(told),
            (None, at) | (at, _) => at,
        }
    }

    pub fn join(&mut self, consumer: &Arc<C>) {
        let rank = consumer.waiter().rank();
        self.ranked |= self.all.first().is_some_and(|other| other.waiter().rank() != rank);
        self.all.push(Arc::clone(consumer));
    }

    /// Rank a consumer behind all near ones, or among them again.
    pub fn set_far(&mut self, consumer: &Arc<C>, is_far: bool) {
        let waiter = consumer.waiter();
        waiter.set_rank(waiter.given_rank() | if is_far { FAR } else { 0 });
        self.ranked = true;
        // Some may have left messages to a consumer that is no longer preferred.
        self.wake_all();
    }

    pub fn leave(&mut self, consumer: &Arc<C>) {
        self.unlink(consumer);
        self.told.remove(consumer);
        self.all.retain(|other| !Arc::ptr_eq(other, consumer));
        self.woken.take_if(|woken| Arc::ptr_eq(woken, consumer));
        // The consumer may have been woken, so pass the call on.
        self.wake_next();
    }

    /// Empty the lists, because there will be no more messages.
    pub fn dissolve(&mut self) {
        (self.woken, self.last_resort, self.told) = (None, None, Told::default());
        let lists = self.queue.drain(..).chain(self.watching.drain(..)).chain(self.parked.drain(..));
        lists.for_each(|consumer| consumer.waiter().set(WaitState::Free));
    }

    /// Wake the preferred consumer that has waited longest, and return whether there was one. If not, wake the
    /// next watcher.
    pub fn wake_next(&mut self) -> bool {
        let first = match self.ranked {
            false => 0,
            true => {
                let ranks = self.queue.iter().map(|consumer| consumer.waiter().rank()).enumerate();
                ranks.min_by_key(|&(_, rank)| rank).map_or(0, |(at, _)| at)
            }
        };
        let Some(consumer) = self.queue.remove(first) else {
            self.wake_watcher();
            return false;
        };
        consumer.waiter().set(WaitState::Woken);
        consumer.wake();
        self.woken = Some(consumer);
        true
    }

    /// Wake all waiting consumers, and wake the watching ones.
    pub fn wake_all(&mut self) {
        while self.wake_next() {}
        free(&mut self.watching);
    }

    /// Whether a consumer must leave the messages to preferred ones that have room, or to others that have waited longer. If
    /// so, queue it, and see that one of those is woken.
    pub fn yield_to_others(&mut self, consumer: &Arc<C>, has_more: impl FnOnce() -> bool) -> bool {
        let rank = consumer.waiter().rank();
        let is_woken = consumer.waiter().wait_state() == WaitState::Woken;
        // Those in the queue have room, and began to wait before this one came.
        let waits = !is_woken && self.queue.iter().any(|other| other.waiter().rank() <= rank);
        let comes = self.woken.as_ref().is_some_and(|other| {
            !is_woken && other.waiter().wait_state() == WaitState::Woken && other.waiter().rank() <= rank
        });
        let comes_first = |other: &Arc<C>| other.waiter().has_room.load(Relaxed);
        if !(waits || comes || self.comes_after(consumer, comes_first)) || !has_more() {
            return false;
        }
        self.wait(consumer, WaitState::Waiting);
        if waits && !comes
            || self.queue.iter().any(|other| other.waiter().rank() < rank && comes_first(other))
        {
            self.wake_next();
        }
        true
    }

    /// Note that a consumer has filled its room, or has taken as much as it may at once.
    pub fn served(&mut self, consumer: &Arc<C>, has_room: bool) {
        self.unlink(consumer);
        self.told.remove(consumer);
        consumer.waiter().has_room.store(has_room, Relaxed);
    }

    /// Queue a consumer that has found nothing. `wait_state` is `Waiting` or `Reading`.
    pub fn wait(&mut self, consumer: &Arc<C>, wait_state: WaitState) {
        self.unlink(consumer);
        self.told.remove(consumer);
        consumer.waiter().set(wait_state);
        self.queue.push_back(Arc::clone(consumer));
    }

    /// Note that a consumer took messages.
    pub fn took(&self, consumer: &Arc<C>, now: u64) {
        if self.ranked {
            consumer.waiter().took.store(now, Relaxed);
        }
    }

    /// Have a consumer without room told of messages that no other consumer takes, unless there are such messages
    /// now. Return whether preferred consumers are taking the messages that wait.
    pub fn watch(&mut self, consumer: &Arc<C>, has_more: bool, now: u64) -> bool {
        let is_woken = consumer.waiter().wait_state() == WaitState::Woken;
        self.unlink(consumer);
        let is_busy = |other: &Arc<C>| {
            let waiter = other.waiter();
            let took_lately = now < waiter.took.load(Relaxed) + STALLED;
            if other.is_ready() {
                took_lately || waiter.has_room.load(Relaxed)
            } else {
                // A worker between two pulls is back before a far node could step in.
                took_lately && consumer.waiter().is_far()
            }
        };
        let taken = has_more && self.comes_after(consumer, is_busy);
        if taken {
            consumer.waiter().set(WaitState::Parked);
            self.parked.push(Arc::clone(consumer));
            self.look_at.get_or_insert(now + STALLED);
        } else if !has_more {
            consumer.waiter().set(WaitState::Watching);
            self.watching.push(Arc::clone(consumer));
        }
        if is_woken {
            self.wake_next();
        }
        taken
    }

    /// If it is time, wake the parked consumers to check whether preferred ones still take the messages. Wake another
    /// watcher if one that was told has not answered.
    pub fn look_again(&mut self, now: u64) {
        if self.told.expire(now) {
            self.wake_next();
        }
        if self.look_at.is_some_and(|at| at <= now) {
            self.look_at = None;
            free(&mut self.parked);
        }
    }

    /// Whether some consumer preferred to `consumer` satisfies `wanted`.
    fn comes_after(&self, consumer: &Arc<C>, wanted: impl Fn(&Arc<C>) -> bool) -> bool {
        let rank = consumer.waiter().rank();
        self.ranked && self.all.iter().any(|other| other.waiter().rank() < rank && wanted(other))
    }

    /// Take a consumer out of its list.
    fn unlink(&mut self, consumer: &Arc<C>) {
        let others = |other: &Arc<C>| !Arc::ptr_eq(other, consumer);
        match consumer.waiter().wait_state() {
            WaitState::Free => return,
            WaitState::Woken => {}
            WaitState::Waiting | WaitState::Reading => self.queue.retain(others),
            WaitState::Watching => self.watching.retain(others),
            WaitState::Parked => self.parked.retain(others),
        }
        consumer.waiter().set(WaitState::Free);
    }
}

/// Empty a list, and wake its consumers to look once.
fn free<C: Consumer>(list: &mut Vec<Arc<C>>) {
    for consumer in list.drain(..) {
        consumer.waiter().set(WaitState::Free);
        consumer.wake();
    }
}

#[cfg(test)]
mod tests;

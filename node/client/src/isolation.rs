//! Keeps apart the *suspects*: messages whose last attempt was unanswered, as after their process has died.
//!
//! If they all ran together again, the one that kills the process would use up the attempts of all. So the workers of a process
//! share a room for them. At its second attempt a suspect takes a part of it, and from the third on all of it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, LazyLock},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

/// The whole room. It is large, so that parts hardly round.
const ROOM: u64 = 1 << 48;
/// In so many rounds, a worker has tried all the jobs that one like it has left.
const ROUNDS: usize = 8;
/// The shortest and the longest delay of a suspect that finds no room.
const DELAY_MIN: Duration = Duration::from_millis(100);
const DELAY_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct Isolation {
    state: Mutex<State>,
    answered: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// Numbers suspects and answers in the order of their beginning.
    last_number: u64,
    /// When each suspect in the room has entered it, and their parts in sum.
    entered: BTreeMap<u64, Instant>,
    used: u64,
    unconfirmed: BTreeSet<u64>,
}

/// A suspect's part of the room, until it is dropped.
pub(crate) struct Place<'a> {
    isolation: &'a Isolation,
    number: u64,
    part: u64,
}

/// An answer that is on its way to a node, until it is dropped.
pub(crate) struct Answering<'a> {
    isolation: &'a Isolation,
    number: u64,
}

impl Isolation {
    pub(crate) fn of_process() -> Arc<Self> {
        static SHARED: LazyLock<Arc<Isolation>> = LazyLock::new(Arc::default);
        Arc::clone(&SHARED)
    }

    /// Let a suspect in, for a worker of this `concurrency`. `None` if there is no room.
    pub(crate) fn admit(&self, attempts: u16, concurrency: usize) -> Option<Place<'_>> {
        let part = if attempts > 2 { ROOM } else { (ROOM / concurrency.div_ceil(ROUNDS) as u64).max(1) };
        let state = &mut *self.state.lock();
        if state.used + part > ROOM {
            return None;
        }
        state.used += part;
        state.last_number += 1;
        state.entered.insert(state.last_number, Instant::now());
        Some(Place { isolation: self, number: state.last_number, part })
    }

    /// When a suspect that has found no room should come again. Beside a long job, that is seldom.
    pub(crate) fn delay(&self) -> Duration {
        let longest = self.state.lock().entered.values().next().map(Instant::elapsed);
        (longest.unwrap_or_default() / 2).clamp(DELAY_MIN, DELAY_MAX)
    }

    pub(crate) fn answering(&self) -> Answering<'_> {
        let state = &mut *self.state.lock();
        state.last_number += 1;
        state.unconfirmed.insert(state.last_number);
        Answering { isolation: self, number: state.last_number }
    }

    /// Wait for the answers that are on their way now, which a crash would lose. A busy process always has later ones.
    pub(crate) async fn answers_confirmed(&self) {
        let last = self.state.lock().last_number;
        loop {
            let answered = self.answered.notified();
            if self.state.lock().unconfirmed.first().is_none_or(|oldest| *oldest > last) {
                return;
            }
            answered.await;
        }
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut state = self.isolation.state.lock();
        state.entered.remove(&self.number);
        state.used -= self.part;
    }
}

impl Drop for Answering<'_> {
    fn drop(&mut self) {
        self.isolation.state.lock().unconfirmed.remove(&self.number);
        self.isolation.answered.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use std::{iter::from_fn, pin::pin};

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn second_attempts_share_the_room_and_later_ones_take_it_all() {
        let isolation = Isolation::default();
        for (attempts, concurrency, fitting) in [(2, 1, 1), (2, 8, 1), (2, 9, 2), (2, 100, 13), (3, 100, 1)] {
            let places = Vec::from_iter(from_fn(|| isolation.admit(attempts, concurrency)));
            assert_eq!(places.len(), fitting);
        }
        let _small = isolation.admit(2, 100);
        assert!(isolation.admit(3, 100).is_none());
    }

    #[test]
    fn a_suspect_waits_only_for_earlier_answers() {
        let isolation = Isolation::default();
        let earlier = isolation.answering();
        let mut confirmed = pin!(isolation.answers_confirmed());
        assert!(confirmed.as_mut().now_or_never().is_none());
        let _later = isolation.answering();
        drop(earlier);
        assert!(confirmed.now_or_never().is_some());
    }
}

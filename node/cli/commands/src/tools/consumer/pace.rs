//! How many messages each connection of a consumer may have in flight.
//!
//! The total is divided among the connections; if there are more connections than messages, they take turns. A
//! failed message pauses all deliveries. Then single messages must succeed, one for each failure, before the full
//! rate resumes. NSQ's own library does the same.

use std::collections::BTreeSet;

use bruit_env::Rising;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::retries::Retries;

/// The greatest RDY that every node accepts.
pub(super) const READY_MAX: u64 = 2500;

/// See the module.
#[derive(Debug)]
pub(crate) struct Pace {
    /// Whether connections take turns if there are more of them than messages allowed in flight. Otherwise each
    /// may have one message, and surplus messages go back.
    turns: bool,
    pub(super) retries: Retries,
    state: Mutex<Shares>,
    /// Rises whenever a share may have changed.
    changes: Rising,
}

#[derive(Debug, Default)]
struct Shares {
    max_in_flight: u64,
    connections: BTreeSet<u64>,
    next: u64,
    /// Rises whenever other connections get their turn.
    turn: u64,
    /// How many single messages must succeed before the full rate resumes; 0 at the full rate.
    level: u32,
    /// The end of the current pause.
    until: Option<Instant>,
}

impl Pace {
    pub(super) fn new(max_in_flight: u64, turns: bool) -> Self {
        let state = Mutex::new(Shares { max_in_flight, ..Shares::default() });
        Self { turns, retries: Retries::default(), state, changes: Rising::default() }
    }

    pub(super) fn with(self, retries: Retries) -> Self {
        Self { retries, ..self }
    }

    /// Allow at most `most` messages in flight from now on. Call this before finishing messages that no others
    /// should follow.
    pub(crate) fn limit(&self, most: u64) {
        let mut state = self.state.lock();
        let lowers = state.max_in_flight > most;
        state.max_in_flight = state.max_in_flight.min(most);
        drop(state);
        if lowers {
            self.changed();
        }
    }

    /// Add a connection, and return its number.
    pub(super) fn join(&self) -> u64 {
        let mut state = self.state.lock();
        let number = state.next;
        state.next += 1;
        state.connections.insert(number);
        drop(state);
        self.changed();
        number
    }

    /// Remove a connection.
    pub(super) fn leave(&self, number: u64) {
        self.state.lock().connections.remove(&number);
        self.changed();
    }

    /// How many messages the connection may have in flight.
    pub(super) fn share(&self, number: u64) -> u64 {
        let state = self.state.lock();
        let count = state.connections.len() as u64;
        let Some(place) = state.connections.iter().position(|known| *known == number) else { return 0 };
        let place = place as u64;
        if state.until.is_some() {
            return 0;
        }
        let turn = state.turn % count;
        if state.level > 0 {
            return u64::from(place == turn);
        }
        let most = state.max_in_flight;
        match most / count {
            0 if !self.turns => u64::from(most > 0),
            0 => {
                let first = turn * most % count;
                u64::from((place + count - first) % count < most)
            }
            share => share + u64::from(place < most % count),
        }
    }

    /// The smallest share of a served connection at the full rate.
    pub(crate) fn least(&self) -> u64 {
        let state = self.state.lock();
        (state.max_in_flight / state.connections.len().max(1) as u64).clamp(1, READY_MAX)
    }

    /// Record a finished message.
    pub(super) fn succeeded(&self) {
        let mut state = self.state.lock();
        // During a pause, messages that were already in flight say nothing about the next ones.
        if state.level == 0 || state.until.is_some() {
            return;
        }
        state.level -= 1;
        if state.level > 0 {
            state.until = Some(Instant::now() + self.retries.pause(state.level));
        }
        drop(state);
        self.changed();
    }

    /// Record a failed message.
    pub(super) fn failed(&self) {
        let mut state = self.state.lock();
        if state.until.is_some() || !self.retries.backs_off() {
            return;
        }
        state.level = (state.level + 1).min(16);
        state.until = Some(Instant::now() + self.retries.pause(state.level));
        drop(state);
        self.changed();
    }

    /// End a pause that is over and, if `turns`, give other connections their turn. Return when the current pause
    /// ends.
    pub(super) fn tick(&self, turns: bool) -> Option<Instant> {
        let mut state = self.state.lock();
        if turns {
            state.turn += 1;
        }
        let ends = state.until.is_some_and(|until| until <= Instant::now());
        if ends {
            state.until = None;
        }
        let until = state.until;
        drop(state);
        if turns || ends {
            self.changed();
        }
        until
    }

    /// A counter that rises whenever shares may have changed.
    pub(crate) fn changes(&self) -> u64 {
        self.changes.now()
    }

    /// Wait until the counter has passed `seen`.
    pub(crate) async fn changed_after(&self, seen: u64) {
        self.changes.reaches(seen + 1).await;
    }

    fn changed(&self) {
        self.changes.raise(self.changes.now() + 1);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn what_may_be_under_way_is_divided_and_never_more() {
        let pace = Pace::new(7, true);
        let numbers: Vec<u64> = (0..3).map(|_| pace.join()).collect();
        let shares = |pace: &Pace| numbers.iter().map(|number| pace.share(*number)).collect::<Vec<_>>();
        assert_eq!(shares(&pace), [3, 2, 2]);
        pace.leave(numbers[1]);
        assert_eq!(shares(&pace), [4, 0, 3]);
        let few = Pace::new(2, true);
        let many: Vec<u64> = (0..5).map(|_| few.join()).collect();
        let mut served = BTreeSet::new();
        for _ in 0..5 {
            let turn: Vec<u64> = many.iter().copied().filter(|number| few.share(*number) == 1).collect();
            assert_eq!(turn.len(), 2);
            served.extend(turn);
            few.tick(true);
        }
        assert_eq!(served.len(), 5, "everybody has a turn");
        assert_eq!((pace.least(), few.least(), Pace::new(9_999, true).least()), (3, 1, READY_MAX));
    }

    #[test]
    fn who_wants_a_few_messages_and_no_more_asks_everybody_for_one() {
        let pace = Pace::new(200, false);
        let numbers: Vec<u64> = (0..3).map(|_| pace.join()).collect();
        let shares = || numbers.iter().map(|number| pace.share(*number)).collect::<Vec<_>>();
        pace.limit(4);
        assert_eq!(shares(), [2, 1, 1]);
        pace.limit(1);
        assert_eq!(shares(), [1, 1, 1]);
        pace.limit(0);
        assert_eq!(shares(), [0, 0, 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn failures_stop_all_and_single_successes_open_the_way_again() {
        let pace = Pace::new(10, true);
        let (one, other) = (pace.join(), pace.join());
        let shares = || (pace.share(one), pace.share(other));
        pace.failed();
        pace.failed();
        assert_eq!(shares(), (0, 0));
        let until = pace.tick(false).unwrap();
        tokio::time::sleep_until(until).await;
        assert_eq!(pace.tick(false), None);
        assert_eq!(shares(), (1, 0), "one is tried");
        pace.failed();
        let longer = pace.tick(false).unwrap() - Instant::now();
        assert!(longer > Duration::from_secs(1), "{longer:?}");
        tokio::time::sleep(longer).await;
        pace.tick(true);
        assert_eq!(shares(), (0, 1), "the other one, should the first have no messages");
        for expected in [(0, 0), (5, 5)] {
            if let Some(until) = pace.tick(false) {
                tokio::time::sleep_until(until).await;
                pace.tick(false);
            }
            pace.succeeded();
            assert_eq!(shares(), expected);
        }
    }
}

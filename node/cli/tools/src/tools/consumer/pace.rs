//! How many messages each connection of a consumer may have in flight.
//!
//! The total is divided among the connections; if there are more connections than messages, they take turns. A
//! failed message pauses all deliveries. Then single messages must succeed, one for each failure, before the full
//! rate resumes. NSQ's own library does the same. A consumer may have that apply to each topic by itself.

use std::collections::BTreeMap;

use bruit_env::Rising;
use bruit_wire::TopicName;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::retries::Retries;

/// The greatest RDY that every node accepts.
pub(super) const READY_MAX: u64 = 2500;

/// The connections that pause together: those of one topic, or all.
pub(super) type Group = Option<TopicName>;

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
    connections: BTreeMap<u64, Group>,
    next: u64,
    /// Rises whenever other connections get their turn.
    turn: u64,
    /// The groups that are not at the full rate.
    backoffs: BTreeMap<Group, Backoff>,
}

#[derive(Debug, Default)]
struct Backoff {
    /// How many single messages must succeed before the full rate resumes.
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
    pub(super) fn join(&self, group: Group) -> u64 {
        let mut state = self.state.lock();
        let number = state.next;
        state.next += 1;
        state.connections.insert(number, group);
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
        let most = state.max_in_flight;
        let Some(group) = state.connections.get(&number) else { return 0 };
        if let Some(backoff) = state.backoffs.get(group) {
            if backoff.until.is_some() {
                return 0;
            }
            let mut members = state.connections.iter().filter(|(_, other)| *other == group);
            let size = members.clone().count() as u64;
            // Otherwise there is no message to spare for this group, and it has to wait for its usual turn.
            if size == count || most >= count {
                let chosen = members.nth((state.turn % size) as usize);
                return u64::from(chosen.is_some_and(|(chosen, _)| *chosen == number));
            }
        }

        let place = state.connections.range(..number).count() as u64;
        let turn = state.turn % count;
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
    pub(super) fn succeeded(&self, group: &Group) {
        let mut state = self.state.lock();
        // During a pause, messages that were already in flight say nothing about the next ones.
        let Some(backoff) = state.backoffs.get_mut(group).filter(|it| it.until.is_none()) else { return };
        backoff.level -= 1;
        if backoff.level > 0 {
            backoff.until = Some(Instant::now() + self.retries.pause(backoff.level));
        } else {
            state.backoffs.remove(group);
        }
        drop(state);
        self.changed();
    }

    /// Record a failed message.
    pub(super) fn failed(&self, group: &Group) {
        if !self.retries.backs_off() {
            return;
        }
        let mut state = self.state.lock();
        let backoff = state.backoffs.entry(group.clone()).or_default();
        if backoff.until.is_some() {
            return;
        }
        backoff.level = (backoff.level + 1).min(16);
        backoff.until = Some(Instant::now() + self.retries.pause(backoff.level));
        drop(state);
        self.changed();
    }

    /// End the pauses that are over and, if `turns`, give other connections their turn. Return when the next pause
    /// ends.
    pub(super) fn tick(&self, turns: bool) -> Option<Instant> {
        let mut state = self.state.lock();
        if turns {
            state.turn += 1;
        }
        let mut ends = false;
        for backoff in state.backoffs.values_mut() {
            ends |= backoff.until.take_if(|until| *until <= Instant::now()).is_some();
        }
        let until = state.backoffs.values().filter_map(|backoff| backoff.until).min();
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
    use std::{collections::BTreeSet, time::Duration};

    use super::*;

    #[test]
    fn what_may_be_under_way_is_divided_and_never_more() {
        let pace = Pace::new(7, true);
        let numbers: Vec<u64> = (0..3).map(|_| pace.join(None)).collect();
        let shares = |pace: &Pace| numbers.iter().map(|number| pace.share(*number)).collect::<Vec<_>>();
        assert_eq!(shares(&pace), [3, 2, 2]);
        pace.leave(numbers[1]);
        assert_eq!(shares(&pace), [4, 0, 3]);
        let few = Pace::new(2, true);
        let many: Vec<u64> = (0..5).map(|_| few.join(None)).collect();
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
        let numbers: Vec<u64> = (0..3).map(|_| pace.join(None)).collect();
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
        let (one, other) = (pace.join(None), pace.join(None));
        let shares = || (pace.share(one), pace.share(other));
        pace.failed(&None);
        pace.failed(&None);
        assert_eq!(shares(), (0, 0));
        let until = pace.tick(false).unwrap();
        tokio::time::sleep_until(until).await;
        assert_eq!(pace.tick(false), None);
        assert_eq!(shares(), (1, 0), "one is tried");
        pace.failed(&None);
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
            pace.succeeded(&None);
            assert_eq!(shares(), expected);
        }
    }
}

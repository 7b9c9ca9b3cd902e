//! The choice among several destinations for a message, as NSQ's tools make it.

use std::{fmt::Display, time::Duration};

use clap::ValueEnum;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a failed destination is left out.
const OUT: Duration = Duration::from_secs(30);
/// Epsilon-greedy tries another destination than the fastest once in this many messages.
const EXPLORE_EVERY: u64 = 10;
/// Weight of the last message in the mean latency.
const WEIGHT: f64 = 0.1;

/// How to choose.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Mode {
    /// One after the other
    RoundRobin,
    /// One after the other, except those that failed recently
    Hostpool,
    /// Usually the fastest, except those that failed recently
    EpsilonGreedy,
    /// All of them
    Multicast,
}

/// The destinations, by index.
#[derive(Debug)]
pub(crate) struct Upstreams {
    mode: Mode,
    state: Mutex<Health>,
}

#[derive(Debug)]
struct Health {
    next: u64,
    each: Vec<One>,
}

#[derive(Debug, Clone, Default)]
struct One {
    out_until: Option<Instant>,
    /// Mean duration of a success, seconds.
    latency: Option<f64>,
}

impl Upstreams {
    pub(crate) fn new(mode: Mode, count: usize) -> Self {
        Self { mode, state: Mutex::new(Health { next: 0, each: vec![One::default(); count] }) }
    }

    /// Call `send` with the index of each chosen destination, and return whether all of them accepted the message.
    pub(crate) async fn deliver<F, E>(&self, send: impl Fn(usize) -> F) -> bool
    where
        F: Future<Output = Result<(), E>>,
        E: Display,
    {
        for place in self.choose() {
            let began = Instant::now();
            let outcome = send(place).await;
            self.note(place, outcome.is_ok(), began.elapsed());
            if let Err(error) = outcome {
                remark!("bruit: a message was not taken, and is delivered again: {error:#}");
                return false;
            }
        }
        true
    }

    /// Choose the destinations of the next message.
    pub(super) fn choose(&self) -> Vec<usize> {
        let mut state = self.state.lock();
        let count = state.each.len();
        if count == 0 || self.mode == Mode::Multicast {
            return (0..count).collect();
        }
        let turn = state.next;
        state.next += 1;
        let now = Instant::now();
        let is_in = |place: &usize| state.each[*place].out_until.is_none_or(|until| until <= now);
        let places: Vec<usize> = match self.mode {
            Mode::RoundRobin | Mode::Multicast => (0..count).collect(),
            Mode::Hostpool | Mode::EpsilonGreedy => (0..count).filter(is_in).collect(),
        };
        // If all have failed, any may have recovered.
        let places = if places.is_empty() { (0..count).collect() } else { places };
        // Count explorations, not messages: every tenth turn would always fall on the first of two destinations.
        let round = if self.mode == Mode::EpsilonGreedy { turn / EXPLORE_EVERY } else { turn };
        let in_turn = places[(round % places.len() as u64) as usize];
        if self.mode != Mode::EpsilonGreedy || turn.is_multiple_of(EXPLORE_EVERY) {
            return vec![in_turn];
        }
        let latency = |place: &usize| state.each[*place].latency.unwrap_or(0.0);
        let quickest = places.iter().copied().min_by(|one, other| latency(one).total_cmp(&latency(other)));
        vec![quickest.unwrap_or(in_turn)]
    }

    /// Record whether a message to the destination at `place` succeeded, and how long it took.
    pub(super) fn note(&self, place: usize, succeeded: bool, took: Duration) {
        let mut state = self.state.lock();
        let Some(one) = state.each.get_mut(place) else { return };
        if succeeded {
            let seconds = took.as_secs_f64();
            one.latency = Some(one.latency.map_or(seconds, |mean| mean + WEIGHT * (seconds - mean)));
            one.out_until = None;
        } else {
            one.out_until = Some(Instant::now() + OUT);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(upstreams: &Upstreams, times: usize) -> Vec<usize> {
        (0..times).flat_map(|_| upstreams.choose()).collect()
    }

    #[test]
    fn epsilon_greedy_explores_every_destination() {
        for count in 2..=10 {
            let greedy = Upstreams::new(Mode::EpsilonGreedy, count);
            (0..count).for_each(|place| greedy.note(place, true, Duration::from_secs(place as u64)));
            let chosen = chosen(&greedy, 100);
            assert!((0..count).all(|place| chosen.contains(&place)), "{chosen:?}");
        }
    }

    #[test]
    fn each_mode_chooses_in_its_way() {
        let robin = Upstreams::new(Mode::RoundRobin, 3);
        robin.note(1, false, Duration::ZERO);
        assert_eq!(chosen(&robin, 4), [0, 1, 2, 0]);
        let pool = Upstreams::new(Mode::Hostpool, 3);
        pool.note(1, false, Duration::ZERO);
        assert!(!chosen(&pool, 6).contains(&1));
        pool.note(1, true, Duration::ZERO);
        assert!(chosen(&pool, 6).contains(&1));
        for place in 0..3 {
            pool.note(place, false, Duration::ZERO);
        }
        assert_eq!(chosen(&pool, 3).len(), 3, "any is better than none");
        let greedy = Upstreams::new(Mode::EpsilonGreedy, 2);
        greedy.note(0, true, Duration::from_secs(1));
        greedy.note(1, true, Duration::from_millis(1));
        let quick = chosen(&greedy, 100).into_iter().filter(|place| *place == 1).count();
        assert!((90..100).contains(&quick), "{quick}");
        assert_eq!(Upstreams::new(Mode::Multicast, 2).choose(), [0, 1]);
    }
}

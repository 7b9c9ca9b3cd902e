//! How late this node or most of its peers are. Pure.
//!
//! The node's own lateness is that of a timer on the thread that runs QUIC. That of its peers is the median of their latest
//! responses. Only responses count: silence may mean that a peer is dead or cut off, and waiting would not help then.

use std::{collections::VecDeque, net::SocketAddr, time::Duration};

use tokio::time::Instant;

/// Less than this happens on any host, and counts as nothing.
const NOISE: Duration = Duration::from_millis(50);
/// No delay counts as longer, so that every timeout has a bound.
const SLOWNESS_MAX: Duration = Duration::from_millis(2_500);
/// A wake-up that is this late may be the end of a stall.
pub(super) const PAUSE: Duration = Duration::from_millis(250);
/// A stall is at least this many times as long as most other delays.
const STANDS_OUT: u32 = 10;
/// How many wake-ups are remembered, and of how many peers a response.
const WAKE_UPS: usize = 5;
const PEERS: usize = 9;
/// For how long a response counts.
const FRESH: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Slowness {
    wake_up_at: Option<Instant>,
    /// How late the last wake-ups were, the latest first.
    wake_ups: [Duration; WAKE_UPS],
    /// When the last [`PAUSE`] ended.
    resumed: Option<Instant>,
    responses: VecDeque<Response>,
}

#[derive(Debug)]
struct Response {
    at: Instant,
    from: SocketAddr,
    delay: Duration,
}

impl Slowness {
    pub(super) const fn expect_wake_up(&mut self, at: Instant) {
        self.wake_up_at = Some(at);
    }

    pub(super) fn note_wake_up(&mut self, now: Instant) {
        self.wake_ups.rotate_right(1);
        self.wake_ups[0] = self.overdue(now);
        self.wake_up_at = None;
        if self.wake_ups[0] >= PAUSE {
            self.resumed = Some(now);
        }
    }

    pub(super) fn note_response(&mut self, at: Instant, from: SocketAddr, delay: Duration) {
        // A response that has waited through this node's own stall says nothing of the peer, and would outlast that stall here.
        let spans_pause =
            self.overdue(at) >= PAUSE || self.resumed.is_some_and(|resumed| at < resumed + delay);
        if spans_pause && !self.is_mostly_late(at) {
            return;
        }
        self.responses.retain(|it| it.from != from);
        self.responses.push_front(Response { at, from, delay });
        self.responses.truncate(PEERS);
    }

    pub(super) fn at(&self, now: Instant) -> Duration {
        // After a single pause all timeouts expire at once, before the responses are read. So it counts, but only until the next wake-up.
        let own = self.overdue(now).max(self.wake_ups[0]).max(of_most(self.wake_ups.into_iter()));
        let peers = of_most(self.responses.iter().filter(|it| now < it.at + FRESH).map(|it| it.delay));
        Some(own.max(peers).min(SLOWNESS_MAX)).filter(|it| *it >= NOISE).unwrap_or_default()
    }

    /// Whether its pauses are those of an overload. Nearly every slow response spans one then, and all of them have to count.
    fn is_mostly_late(&self, now: Instant) -> bool {
        let longest = self.wake_ups.into_iter().fold(self.overdue(now), Duration::max);
        of_most(self.wake_ups.into_iter()) * STANDS_OUT > longest
    }

    fn overdue(&self, now: Instant) -> Duration {
        self.wake_up_at.map_or(Duration::ZERO, |at| now.saturating_duration_since(at))
    }
}

/// The longest delay that more than half of them have reached, and at least two.
fn of_most(delays: impl Iterator<Item = Duration> + Clone) -> Duration {
    let needed = (delays.clone().count() / 2 + 1).max(2);
    let is_reached = |delay: &Duration| delays.clone().filter(|other| other >= delay).count() >= needed;
    delays.clone().filter(|delay| *delay >= NOISE).filter(is_reached).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn most_peers_make_a_mesh_slow_and_a_few_do_not() {
        let now = Instant::now();
        let after = |responses: &[(u16, u64)], time| {
            let mut slowness = Slowness::default();
            for (port, delay) in responses {
                slowness.note_response(now, ([127, 0, 0, 1], *port).into(), ms(*delay));
            }
            slowness.at(now + time)
        };
        assert_eq!(after(&[(1, 900); 20], ms(0)), ms(0));
        assert_eq!(after(&[(1, 900), (2, 900), (3, 1), (4, 40)], ms(0)), ms(0));
        assert_eq!(after(&[(1, 900), (2, 300), (3, 1)], ms(0)), ms(300));
        assert_eq!(after(&[(1, 60_000), (2, 60_000)], ms(0)), SLOWNESS_MAX);
        assert_eq!(after(&[(1, 900), (2, 900), (1, 1)], ms(0)), ms(0), "one has recovered");
        assert_eq!(after(&[(1, 900), (2, 900)], FRESH), ms(0));
    }

    #[test]
    fn responses_that_have_waited_through_an_own_pause_do_not_count() {
        let (mut slowness, began) = (Slowness::default(), Instant::now());
        let respond = |slowness: &mut Slowness, at, delay| {
            (1..=2).for_each(|port| {
                slowness.note_response(began + ms(at), ([127, 0, 0, 1], port).into(), ms(delay))
            });
        };
        slowness.expect_wake_up(began);
        respond(&mut slowness, 4_000, 4_000);
        slowness.note_wake_up(began + ms(4_000));
        respond(&mut slowness, 4_010, 4_010);
        slowness.note_wake_up(began + ms(4_100));
        assert_eq!(slowness.at(began + ms(4_100)), ms(0));

        respond(&mut slowness, 5_000, 900);
        assert_eq!(slowness.at(began + ms(5_000)), ms(900));
    }

    #[test]
    fn responses_that_span_a_pause_count_in_an_overload_but_not_after_a_stall_of_a_busy_host() {
        let after = |wake_ups: [u64; WAKE_UPS]| {
            let (mut slowness, mut now) = (Slowness::default(), Instant::now());
            for late in wake_ups {
                slowness.expect_wake_up(now);
                now += ms(late);
                slowness.note_wake_up(now);
            }
            (1..=2).for_each(|port| slowness.note_response(now, ([127, 0, 0, 1], port).into(), ms(1_500)));
            slowness.at(now)
        };
        assert_eq!(after([0, 90, 60, 400, 80]), ms(1_500));
        assert_eq!(after([0, 90, 60, 4_000, 80]), ms(80));
    }

    #[test]
    fn one_pause_counts_until_the_next_wake_up_and_many_count_longer() {
        let (mut slowness, now) = (Slowness::default(), Instant::now());
        let after = [800, 0, 700, 600, 0, 0].map(|late| {
            slowness.expect_wake_up(now);
            assert!(slowness.at(now + ms(late)) >= ms(late), "also for tasks that run first");
            slowness.note_wake_up(now + ms(late));
            slowness.at(now + ms(late))
        });
        assert_eq!(after, [800, 0, 700, 600, 600, 0].map(ms));
    }
}

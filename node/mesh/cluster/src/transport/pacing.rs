//! Keeps overload from feeding itself.
//!
//! A timeout usually means that one peer is gone, and the remedy is to try again or elsewhere. But if this node or all its peers are
//! short of CPU, every attempt times out, and each retry makes the next one slower. Three rules prevent that:
//!
//! 1. **Timeouts grow** with the [slowness] that the node has measured. A peer that never responds adds nothing to that, so a dead one
//!    is given up as quickly as ever.
//! 2. **Only a few attempts of a kind run at once.** Each waits for a [`Turn`]. One that takes unusually long stops counting, or a few
//!    dead peers would hold up all others.
//! 3. **A failed attempt delays the next** at the same peer, twice as long each time, with jitter. A peer that has restarted or come
//!    back starts afresh.
//!
//! **A delay ends with its cause.** Right after a stall of a few seconds, the slowness is as high as in the worst overload. So what it
//! adds to a wait is never stored: a [`Delay`] has only the plain time, and the rest is looked up while it runs.

mod slowness;

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use bruit_env::Backoff;
use bruit_gossip::{NodeId, Peer};
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::{
    select,
    sync::Notify,
    time::{Instant, sleep_until, timeout_at},
};

use self::slowness::{PAUSE, Slowness};

/// How often a request has to wait for a slow host: for the handshake, the hello, the request itself, and a lost packet.
const WAITS: u32 = 4;
/// For how long an attempt counts against the limit while nothing is slow.
const USUAL: Duration = Duration::from_millis(50);
/// How often a prolonged timeout checks whether the slowness has passed.
pub(crate) const RECHECK: Duration = Duration::from_millis(250);
/// How many further wake-ups follow a pause, and how soon. With two, a host that stalls every other second is mostly on time.
const SECOND_LOOKS: usize = 2;
const SOON: Duration = Duration::from_millis(100);
/// For how long a failure is remembered.
const REMEMBERED: Duration = Duration::from_secs(60);

/// A kind of attempt. Each has its own limit, because one may wait for another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Work {
    /// A QUIC handshake that this node begins.
    Dial,
    /// One that a peer begins.
    Accept,
    /// The handshake of a trunk.
    Trunk,
    Invitation,
    Exchange,
    /// Asking a node to keep copies.
    Replica,
}

impl Work {
    const KINDS: usize = Self::Replica as usize + 1;

    const fn most_at_once(self) -> usize {
        match self {
            Self::Trunk | Self::Exchange | Self::Replica => 4,
            Self::Dial => 8,
            Self::Accept | Self::Invitation => 32,
        }
    }

    const fn backoff(self) -> Backoff {
        match self {
            // Users' requests wait for these.
            Self::Dial | Self::Accept | Self::Trunk => Backoff::millis(20, 500),
            Self::Invitation => Backoff::millis(500, 2_000),
            Self::Exchange | Self::Replica => Backoff::millis(50, 2_000),
        }
    }
}

/// A wait that is longer for as long as the node measures slowness.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Delay {
    since: Instant,
    plain: Duration,
    /// How much of the plain and the extra time it takes.
    percent: u32,
}

impl Delay {
    /// One that begins now, and takes all of the `plain` and the extra time.
    pub fn of(plain: Duration) -> Self {
        Self { since: Instant::now(), plain, percent: 100 }
    }

    fn end(self, extra_time: Duration) -> Instant {
        self.since + (self.plain + extra_time) * self.percent / 100
    }
}

/// One for each node. See the [module](self).
pub(crate) struct Pacing {
    slowness: Mutex<Slowness>,
    attempts: [Attempts; Work::KINDS],
    jitter: Mutex<StdRng>,
}

/// The attempts of one kind.
#[derive(Default)]
struct Attempts {
    /// The number of the last turn. The first in line holds this lock while it waits.
    line: tokio::sync::Mutex<u64>,
    /// The turns that count, oldest first, each with its number and beginning.
    running: Mutex<VecDeque<(u64, Instant)>>,
    has_ended: Notify,
    failures: Mutex<BTreeMap<NodeId, Failure>>,
}

/// The last attempt at a peer, which has failed.
struct Failure {
    peer: Peer,
    delay: Delay,
}

/// The permission for one attempt. Dropping it counts as a failure.
#[must_use]
pub struct Turn {
    pacing: Arc<Pacing>,
    work: Work,
    number: u64,
    /// Whom a failure is held against.
    peer: Option<Peer>,
}

impl Pacing {
    pub(crate) fn new(seed: [u8; 32]) -> Arc<Self> {
        let (slowness, attempts) = Default::default();
        Arc::new(Self { slowness, attempts, jitter: Mutex::new(StdRng::from_seed(seed)) })
    }

    /// How late this node, or most of its peers, have lately been. Usually zero.
    pub(crate) fn slowness(&self) -> Duration {
        self.slowness.lock().at(Instant::now())
    }

    /// What that adds to a timeout.
    pub(crate) fn extra_time(&self) -> Duration {
        WAITS * self.slowness()
    }

    /// Sleep for at least `time`, and note how late this thread wakes up. Only one task may do so.
    pub(crate) async fn sleep_and_measure(&self, time: Duration) {
        if self.measure(time).await >= PAUSE {
            // Whether that was a stall or an overload shows only at the next wake-ups, and all delays wait for the answer.
            for _ in 0..SECOND_LOOKS {
                self.measure(SOON).await;
            }
        }
    }

    /// Sleep, and return how late this thread has woken up.
    async fn measure(&self, time: Duration) -> Duration {
        let due = Instant::now() + time;
        self.slowness.lock().expect_wake_up(due);
        sleep_until(due).await;
        self.slowness.lock().note_wake_up(Instant::now());
        due.elapsed()
    }

    /// Note by how much a peer's response took longer than the network needs.
    pub(crate) fn note_response(&self, from: SocketAddr, delay: Duration) {
        self.slowness.lock().note_response(Instant::now(), from, delay);
    }

    /// When to ask again whether a delay is over. `None` if it is.
    pub(crate) fn recheck_at(&self, delay: Delay) -> Option<Instant> {
        let (now, plain_end) = (Instant::now(), delay.end(Duration::ZERO));
        if now < plain_end {
            return Some(plain_end);
        }
        let end = delay.end(self.extra_time());
        (now < end).then(|| end.min(now + RECHECK))
    }

    /// Sleep until a delay is over.
    pub(crate) async fn wait(&self, delay: Delay) {
        while let Some(at) = self.recheck_at(delay) {
            sleep_until(at).await;
        }
    }

    /// # Errors
    /// [`io::ErrorKind::TimedOut`], if `work` takes longer than `limit` and the extra time.
    pub(crate) async fn within<T>(&self, limit: Duration, work: impl Future<Output = T>) -> io::Result<T> {
        select! {
            biased;
            done = work => Ok(done),
            () = self.wait(Delay::of(limit)) => {
                let seconds = limit.as_secs_f32().ceil();
                Err(io::Error::new(io::ErrorKind::TimedOut, format!("no response within {seconds:.0} s")))
            }
        }
    }

    /// The delay before a retry: between half and all of the `backoff` and the extra time.
    pub(crate) fn retry_delay(&self, backoff: Duration) -> Delay {
        Delay { percent: self.jitter.lock().random_range(50..=100), ..Delay::of(backoff) }
    }

    /// Wait until an attempt at `peer` may begin.
    pub(crate) async fn turn(self: &Arc<Self>, work: Work, peer: &Peer) -> Turn {
        let failures = &self.attempts(work).failures;
        let delay = failures.lock().get(&peer.id).filter(|it| it.peer == *peer).map(|it| it.delay);
        if let Some(delay) = delay {
            self.wait(delay).await;
        }
        let mut turn = self.turn_for_anybody(work).await;
        turn.peer = Some(*peer);
        turn
    }

    /// The same where the peer is not known.
    pub(crate) async fn turn_for_anybody(self: &Arc<Self>, work: Work) -> Turn {
        let attempts = self.attempts(work);
        let mut number = attempts.line.lock().await;
        while let Some(until) = attempts.full_until(work.most_at_once(), USUAL + self.extra_time()) {
            let _ = timeout_at(until.min(Instant::now() + RECHECK), attempts.has_ended.notified()).await;
        }
        *number += 1;
        attempts.running.lock().push_back((*number, Instant::now()));
        Turn { pacing: Arc::clone(self), work, number: *number, peer: None }
    }

    const fn attempts(&self, work: Work) -> &Attempts {
        &self.attempts[work as usize]
    }

    fn note_failure(&self, work: Work, peer: Peer) {
        let (now, mut failures) = (Instant::now(), self.attempts(work).failures.lock());
        failures.retain(|_, failure| now < failure.delay.since + REMEMBERED);
        let earlier = failures.get(&peer.id).filter(|it| it.peer == peer);
        let backoff = earlier.map_or(work.backoff().first, |it| work.backoff().after(it.delay.plain));
        failures.insert(peer.id, Failure { peer, delay: self.retry_delay(backoff) });
    }
}

impl Attempts {
    /// When there is room at the latest, if each turn `counts_for` so long. `None` if there is room now.
    fn full_until(&self, most: usize, counts_for: Duration) -> Option<Instant> {
        let (now, mut running) = (Instant::now(), self.running.lock());
        running.retain(|(_, began)| now < *began + counts_for);
        running.front().filter(|_| running.len() >= most).map(|(_, began)| *began + counts_for)
    }
}

impl Turn {
    /// End the turn, and let the next attempt at this peer begin at once.
    pub fn succeed(mut self) {
        if let Some(peer) = self.peer.take() {
            self.pacing.attempts(self.work).failures.lock().remove(&peer.id);
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let attempts = self.pacing.attempts(self.work);
        attempts.running.lock().retain(|(number, _)| *number != self.number);
        attempts.has_ended.notify_one();
        if let Some(peer) = self.peer {
            self.pacing.note_failure(self.work, peer);
        }
    }
}

#[cfg(test)]
mod tests;

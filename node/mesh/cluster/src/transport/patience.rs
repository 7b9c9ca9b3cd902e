//! How far away a peer is, and so how long to wait for it.
//!
//! Timeouts between nodes are written for a near peer. [`Patience`] adds a far one's round trips, and more time
//! [in an overload](super::pacing). It starts again whenever a part of a response arrives.

use std::{io, pin::pin, sync::Arc, time::Duration};

use bruit_gossip::{Member, NodeId, View};
use parking_lot::Mutex;
use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

use super::{
    pacing::RECHECK,
    quic::{Pool, RoundTrips},
};

/// A peer is far from this round trip on. The zones of a region are nearer.
const FAR: Duration = Duration::from_millis(10);
/// How much of an average round trip may be due to busy hosts.
const NOISE: Duration = Duration::from_millis(20);
/// No round trip counts as longer, so that every timeout has a bound.
const DISTANCE_MAX: Duration = Duration::from_millis(1_500);
/// The round trips of a request: the handshake, the hello, the request itself, and one for a lost packet.
const ROUND_TRIPS: u32 = 4;

/// A running timeout for a peer.
pub struct Patience {
    distances: Arc<Distances>,
    /// `None` stands for the farthest live member.
    peer: Option<NodeId>,
    when_near: Duration,
    since: Mutex<Instant>,
}

impl Patience {
    pub(crate) fn new(distances: &Arc<Distances>, peer: Option<NodeId>, when_near: Duration) -> Self {
        Self { distances: Arc::clone(distances), peer, when_near, since: Mutex::new(Instant::now()) }
    }

    /// For how long the peer may be silent.
    pub fn limit(&self) -> Duration {
        let distance = self.peer.map_or_else(|| self.distances.greatest(), |it| self.distances.to(it));
        let overload = self.distances.pool.as_ref().map_or(Duration::ZERO, |pool| pool.pacing.extra_time());
        self.when_near + ROUND_TRIPS * distance + overload
    }

    /// Start again, because the peer has made progress.
    pub fn renew(&self) {
        *self.since.lock() = Instant::now();
    }

    pub fn has_run_out(&self) -> bool {
        let silence = self.since.lock().elapsed();
        silence >= self.when_near && silence >= self.limit()
    }

    /// # Errors
    /// [`io::ErrorKind::TimedOut`], if it has run out before `work` is done.
    pub async fn wait_for<T>(&self, work: impl Future<Output = T>) -> io::Result<T> {
        // The distance is looked up late: most responses come before, and the work itself may be the first to measure it.
        let (mut work, mut limit) = (pin!(work), self.when_near);
        loop {
            let deadline = *self.since.lock() + limit;
            match timeout_at(deadline, &mut work).await {
                Ok(done) => return Ok(done),
                Err(elapsed) if self.has_run_out() => return Err(elapsed.into()),
                Err(_) => limit = self.limit().min(self.when_near.max(self.since.lock().elapsed() + RECHECK)),
            }
        }
    }
}

/// The round trips to the members, as gossip and QUIC have measured them.
pub(crate) struct Distances {
    me: NodeId,
    views: watch::Receiver<Arc<View>>,
    pool: Option<Arc<Pool>>,
}

impl Distances {
    pub(crate) const fn new(me: NodeId, views: watch::Receiver<Arc<View>>, pool: Option<Arc<Pool>>) -> Self {
        Self { me, views, pool }
    }

    fn view(&self) -> Arc<View> {
        Arc::clone(&self.views.borrow())
    }

    pub(crate) fn to(&self, node: NodeId) -> Duration {
        self.view().member(node).map_or(Duration::ZERO, |member| self.to_member(member))
    }

    fn greatest(&self) -> Duration {
        let view = self.view();
        let live = view.members().iter().filter(|member| member.is_live());
        live.map(|member| self.to_member(member)).max().unwrap_or_default()
    }

    fn to_member(&self, member: &Member) -> Duration {
        if member.peer.id == self.me {
            return Duration::ZERO;
        }
        estimate(member.rtt, self.pool.as_ref().and_then(|pool| pool.round_trips(&member.peer)))
    }
}

/// A connection's shortest round trip is known from its handshake on, and no pause distorts it. But only averages show that a path
/// has become slower. One pause of a host can raise either of them, so the lower one counts.
fn estimate(by_gossip: Option<Duration>, by_quic: Option<RoundTrips>) -> Duration {
    let average = by_gossip.unwrap_or_default().min(by_quic.map_or(Duration::MAX, |it| it.average));
    let round_trip = average.saturating_sub(NOISE).max(by_quic.map_or(Duration::ZERO, |it| it.shortest));
    if round_trip < FAR { Duration::ZERO } else { round_trip.min(DISTANCE_MAX) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_path_makes_a_peer_far_and_a_pause_does_not() {
        let ms = Duration::from_millis;
        let distance = |gossip: Option<u64>, shortest, average| {
            estimate(gossip.map(ms), Some(RoundTrips { shortest: ms(shortest), average: ms(average) }))
        };
        assert_eq!(distance(None, 70, 75), ms(70));
        assert_eq!(distance(Some(600), 1, 610), ms(580), "the path has changed");
        assert_eq!(distance(Some(9_000), 9_000, 9_000), DISTANCE_MAX);
        assert_eq!(
            [distance(Some(2), 2, 900), distance(Some(900), 2, 2), distance(Some(25), 0, 25)],
            [ms(0); 3]
        );
        assert_eq!([estimate(None, None), estimate(Some(ms(600)), None)], [ms(0), ms(580)]);
    }
}

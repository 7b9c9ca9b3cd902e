//! Finds the members that are alive, but that this node cannot reach.
//!
//! Gossip keeps a member alive as long as any node hears it, so it hides a broken link between two. Two things raise a doubt: a
//! stream that the member has not accepted, and probes that it has answered only through others. A ping then decides, and is repeated
//! until the member responds or is down. Without a doubt nothing is sent.

use std::{sync::Arc, time::Duration};

use bruit_gossip::Peer;
use bruit_wire::peer::Purpose;
use tokio::time::Instant;

use crate::{
    core::Core,
    transport::{fan_out::FanOut, pacing::Delay, quic::Pool},
};

/// The pause between two rounds of pings, and how long a stream may take before it counts as a doubt. Both grow in an overload.
const INTERVAL: Duration = Duration::from_secs(2);

/// Keep pinging the members that are in doubt.
pub(crate) async fn run(core: Arc<Core>, pool: Arc<Pool>) {
    loop {
        core.pacing.wait(Delay::of(core.env.until_tick(INTERVAL))).await;
        let indirect = core.state.lock().mesh.take_reached_indirectly();
        indirect.iter().for_each(|peer| pool.unanswered.lock().expect(peer));

        let patience = INTERVAL + core.pacing.extra_time();
        let overdue = pool.unanswered.lock().overdue(&core.view(), patience);
        let pings = overdue.into_iter().map(|peer| ping(Arc::clone(&pool), peer));
        FanOut::start(|job| core.env.background.spawn(job), pings).all().await;
    }
}

async fn ping(pool: Arc<Pool>, peer: Peer) {
    let sent = Instant::now();
    if pool.open(&peer, Purpose::Ping).await.is_err() {
        pool.unanswered.lock().note_missed_ping(&peer, sent);
    }
}

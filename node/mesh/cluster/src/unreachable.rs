//! Finds the members that are alive, but that this node cannot reach.
//!
//! Gossip keeps a member alive as long as any node hears it, so it hides a broken link between two. Two things raise a doubt: a
//! stream that the member has not accepted, and probes that it has answered only through others. A ping then decides, and is repeated
//! until the member responds or is down. Without a doubt nothing is sent.

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use bruit_gossip::{Member, NodeId, Peer, View};
use bruit_wire::peer::Purpose;
use tokio::time::{Instant, sleep};

use crate::{MeshHandle, core::Core, fan_out::FanOut, quic::Pool};

/// The pause between two rounds of pings, and how long a stream may take before it counts as a doubt.
const INTERVAL: Duration = Duration::from_secs(2);

/// The peers that owe this node a response, by their QUIC address.
#[derive(Default)]
pub(crate) struct Unanswered(BTreeMap<SocketAddr, Doubt>);

struct Doubt {
    since: Instant,
    has_missed_ping: bool,
}

impl Unanswered {
    /// Note this before a stream is opened, since its caller may give up before it fails.
    pub(crate) fn expect(&mut self, peer: &Peer) {
        self.0.entry(peer.mesh()).or_insert_with(|| Doubt { since: Instant::now(), has_missed_ping: false });
    }

    /// The peer has responded, or is another process by now.
    pub(crate) fn clear(&mut self, address: SocketAddr) {
        self.0.remove(&address);
    }

    /// The live members to ping. Forget all other addresses.
    fn overdue(&mut self, view: &View) -> Vec<Peer> {
        if self.0.is_empty() {
            return Vec::new();
        }
        let live = view.members().iter().filter(|member| member.is_live());
        let live = BTreeMap::from_iter(live.map(|member| (member.peer.mesh(), member.peer)));
        self.0.retain(|address, _| live.contains_key(address));
        let overdue = self.0.iter().filter(|(_, doubt)| doubt.since.elapsed() >= INTERVAL);
        overdue.filter_map(|(address, _)| live.get(address).copied()).collect()
    }

    fn unreachable_for(&self, member: &Member) -> Option<Duration> {
        let doubt = self.0.get(&member.peer.mesh())?;
        (doubt.has_missed_ping && member.is_live()).then(|| doubt.since.elapsed())
    }
}

/// Keep pinging the members that are in doubt.
pub(crate) async fn run(core: Arc<Core>, pool: Arc<Pool>) {
    loop {
        sleep(INTERVAL).await;
        let indirect = core.state.lock().mesh.take_reached_indirectly();
        indirect.iter().for_each(|peer| pool.unanswered.lock().expect(peer));

        let overdue = pool.unanswered.lock().overdue(&core.view());
        let pings = overdue.into_iter().map(|peer| ping(Arc::clone(&pool), peer));
        FanOut::start(|job| core.env.background.spawn(job), pings).all().await;
    }
}

async fn ping(pool: Arc<Pool>, peer: Peer) {
    let began = Instant::now();
    if pool.open(&peer, Purpose::Ping).await.is_ok() {
        return;
    }
    // A doubt that is newer than the ping follows a response.
    if let Some(doubt) = pool.unanswered.lock().0.get_mut(&peer.mesh()).filter(|it| it.since < began) {
        doubt.has_missed_ping = true;
    }
}

impl MeshHandle {
    /// For how long this node has not reached a member, although that is alive.
    #[doc(hidden)]
    pub fn unreachable_for(&self, node: NodeId) -> Option<Duration> {
        let view = self.view();
        self.core.pool.as_ref()?.unanswered.lock().unreachable_for(view.member(node)?)
    }
}

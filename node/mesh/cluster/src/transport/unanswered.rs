//! The doubts whether a peer is [out of reach](crate::membership::unreachable).

use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

use bruit_gossip::{Member, Peer, View};
use tokio::time::Instant;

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
        self.expect_at(peer.mesh());
    }

    pub(crate) fn expect_at(&mut self, address: SocketAddr) {
        self.0.entry(address).or_insert_with(|| Doubt { since: Instant::now(), has_missed_ping: false });
    }

    /// The peer has responded, or is another process by now.
    pub(crate) fn clear(&mut self, address: SocketAddr) {
        self.0.remove(&address);
    }

    /// The live members that still owe one `after` some time. Forget all other addresses.
    pub(crate) fn overdue(&mut self, view: &View, after: Duration) -> Vec<Peer> {
        if self.0.is_empty() {
            return Vec::new();
        }
        let live = view.members().iter().filter(|member| member.is_live());
        let live = BTreeMap::from_iter(live.map(|member| (member.peer.mesh(), member.peer)));
        self.0.retain(|address, _| live.contains_key(address));
        let overdue = self.0.iter().filter(|(_, doubt)| doubt.since.elapsed() >= after);
        overdue.filter_map(|(address, _)| live.get(address).copied()).collect()
    }

    pub(crate) fn note_missed_ping(&mut self, peer: &Peer, sent: Instant) {
        // A doubt that is newer than the ping follows a response.
        if let Some(doubt) = self.0.get_mut(&peer.mesh()).filter(|it| it.since < sent) {
            doubt.has_missed_ping = true;
        }
    }

    pub(crate) fn unreachable_for(&self, member: &Member) -> Option<Duration> {
        let doubt = self.0.get(&member.peer.mesh())?;
        (doubt.has_missed_ping && member.is_live()).then(|| doubt.since.elapsed())
    }
}

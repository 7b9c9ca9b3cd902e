//! Streams to other nodes, and how well those are reached.

use std::{io, time::Duration};

use bruit_env::Conn;
use bruit_gossip::{Interest, NodeId, Peer};
use bruit_wire::{invitation::Invitation, peer::Purpose};
use tokio::time::Instant;

use super::limits::MeshLimit;
use crate::{
    handle::parts::Transport,
    membership::invitations,
    transport::{
        bulk::{BulkStream, ServeStream},
        pacing::{Delay, Turn, Work},
        patience::Patience,
        routing, trunk,
    },
};

impl Transport<'_> {
    /// Hand every stream with this purpose that a peer opens to `serve`.
    pub fn serve_bulk(&self, purpose: Purpose, serve: ServeStream) {
        self.mesh.handlers.add(purpose, serve);
    }

    /// Open a stream to a peer.
    ///
    /// # Errors
    /// The mesh is off, or the peer cannot be reached, refuses, or takes longer than a few seconds.
    /// [`io::ErrorKind::Unsupported`] means that the peer does not know the purpose.
    #[bruit_env::compiled_once]
    pub async fn open_bulk(&self, peer: &Peer, purpose: Purpose) -> io::Result<BulkStream> {
        // Boxed, or every link would keep the memory of a handshake.
        Box::pin(routing::open(&self.mesh.trunks, &self.mesh.core.distances, peer, purpose)).await
    }

    /// The same for a stream that is too short to be worth a trunk.
    ///
    /// # Errors
    /// As [`open_bulk`](Self::open_bulk).
    pub async fn open_over_quic(&self, peer: &Peer, purpose: Purpose) -> io::Result<BulkStream> {
        Ok(self.mesh.core.pool()?.open(peer, purpose).await?.into())
    }

    /// Take over a connection to the port for clients that began with [`MAGIC`](bruit_wire::trunk::MAGIC).
    ///
    /// # Errors
    /// The caller has no valid pass or certificate, or takes longer than a few seconds.
    pub async fn accept_trunk(&self, conn: Conn) -> io::Result<()> {
        trunk::accept(&self.mesh.trunks, conn).await
    }

    /// The round trip to a far node. It is zero for a near one, and until it was measured.
    pub fn distance(&self, node: NodeId) -> Duration {
        self.mesh.core.distance(node)
    }

    /// What that adds to a timeout at this moment. A wait takes a [`Delay`] instead, which ends with the slowness.
    pub fn extra_time(&self) -> Duration {
        self.mesh.core.pacing.extra_time()
    }

    /// # Errors
    /// [`io::ErrorKind::TimedOut`], if `work` takes longer than `limit` and the extra time.
    pub async fn within<T>(&self, limit: Duration, work: impl Future<Output = T>) -> io::Result<T> {
        self.mesh.core.pacing.within(limit, work).await
    }

    /// Wait until an attempt at a peer may begin.
    pub async fn turn(&self, work: Work, peer: &Peer) -> Turn {
        self.mesh.core.pacing.turn(work, peer).await
    }

    /// The delay before a retry: about `backoff`, with jitter, and longer in an overload.
    pub fn retry_delay(&self, backoff: Duration) -> Delay {
        self.mesh.core.pacing.retry_delay(backoff)
    }

    /// When to ask again whether a delay is over. `None` if it is.
    pub fn recheck_at(&self, delay: Delay) -> Option<Instant> {
        self.mesh.core.pacing.recheck_at(delay)
    }

    /// Sleep until a delay is over.
    pub async fn wait(&self, delay: Delay) {
        self.mesh.core.pacing.wait(delay).await;
    }

    /// Begin to wait for a node.
    pub fn patience(&self, node: NodeId, when_near: Duration) -> Patience {
        self.mesh.core.patience(node, when_near)
    }

    /// Begin to wait for something that may take any live member.
    pub fn patience_with_all(&self, when_near: Duration) -> Patience {
        Patience::new(&self.mesh.core.distances, None, when_near)
    }

    /// For how long this node has not reached a member, although that is alive.
    pub fn unreachable_for(&self, node: NodeId) -> Option<Duration> {
        let view = self.mesh.view();
        self.mesh.core.pool.as_ref()?.unanswered.lock().unreachable_for(view.member(node)?)
    }

    /// Say which channels this node consumes. Only the view tells whether that has had an effect.
    pub fn announce_interest(&self, interest: Interest) {
        self.mesh.unused.announce_interest(Some(interest));
    }

    /// Have `accept` take the invitations of other nodes. Only the first call has an effect.
    pub fn accept_invitations(&self, accept: impl Fn(NodeId, Vec<Invitation>) + Send + Sync + 'static) {
        drop(self.mesh.membership.invitee.set(Box::new(accept)));
    }

    /// Ask a peer to open links to this node.
    ///
    /// # Errors
    /// The peer may not have got all of them.
    pub async fn invite(&self, peer: &Peer, invitations: &[Invitation]) -> io::Result<()> {
        invitations::send(&self.mesh.core, peer, invitations).await
    }

    /// Note that something was refused because of a limit. Return whether that is news.
    pub fn note_refusal(&self, limit: MeshLimit) -> bool {
        let (now, mut refusals) = (Instant::now(), self.mesh.refusals.lock());
        let series = refusals.get(&limit).filter(|(_, latest)| now < *latest + limit.retried_within());
        let first = series.map(|(first, _)| *first);
        refusals.insert(limit, (first.unwrap_or(now), now));
        first.is_none()
    }

    /// The limits that are reached, each with for how long.
    pub fn limits_reached(&self) -> Vec<(MeshLimit, Duration)> {
        let refusals = self.mesh.refusals.lock();
        let current =
            refusals.iter().filter(|(limit, (_, latest))| latest.elapsed() < limit.retried_within());
        let mut reached = Vec::from_iter(current.map(|(limit, (first, _))| (*limit, first.elapsed())));
        // A stream that has fallen back to QUIC tries again only while it is busy.
        reached.extend(self.mesh.trunks.lacking_since().map(|since| (MeshLimit::Trunks, since.elapsed())));
        reached
    }
}

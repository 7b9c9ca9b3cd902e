//! Makes connections. A peer has one dial at a time, for which all callers wait.
//!
//! A dial is a task of its own. A caller that gives up does not end a handshake, which its retry would have to begin again.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    io::{
        self,
        ErrorKind::{Other, PermissionDenied, TimedOut},
    },
    net::SocketAddr,
    sync::{
        Arc,
        atomic::Ordering::{Relaxed, SeqCst},
    },
};

use bruit_gossip::{NodeId, Peer};
use quinn::ConnectionError;
use tokio::{select, sync::oneshot};

use super::{Pool, connections::PeerConnection, stream::STEP};
use crate::transport::{pacing::Work, tls};

type Outcome = io::Result<Arc<PeerConnection>>;

/// The dials that are under way. For a while, two members may have one address, and one member two.
#[derive(Default)]
pub(super) struct Dials(BTreeMap<(SocketAddr, NodeId), Dial>);

struct Dial {
    peer: Peer,
    callers: Vec<oneshot::Sender<Outcome>>,
    /// Dropping this ends the task.
    _task: oneshot::Sender<()>,
}

impl Dials {
    /// Hand a new connection to all who wait for one, whichever side has dialled it.
    pub(super) fn succeed(&mut self, connection: &Arc<PeerConnection>) {
        let address = connection.quic.remote_address();
        let to_address = (address, NodeId::new(0))..=(address, NodeId::new(u64::MAX));
        let dials = self.0.range_mut(to_address).filter(|((_, node), _)| connection.may_lead_to(*node));
        for caller in dials.flat_map(|(_, dial)| dial.callers.drain(..)) {
            let _ = caller.send(Ok(Arc::clone(connection)));
        }
    }

    /// Forget a dial, and give `error` to those who still wait.
    fn end(&mut self, peer: &Peer, error: &io::Error) {
        if let Entry::Occupied(dial) = self.0.entry((peer.mesh(), peer.id))
            && dial.get().peer == *peer
        {
            for caller in dial.remove().callers {
                let _ = caller.send(Err(io::Error::new(error.kind(), error.to_string())));
            }
        }
    }

    fn is_awaited(&self, peer: &Peer) -> bool {
        self.0.get(&(peer.mesh(), peer.id)).is_some_and(|dial| dial.callers.iter().any(|it| !it.is_closed()))
    }
}

impl Pool {
    /// The connection to a peer, which is made if there is none.
    ///
    /// # Errors
    /// The peer cannot be reached, refuses, or takes longer than a few seconds.
    pub(crate) async fn connect(&self, peer: &Peer) -> Outcome {
        let connected = async {
            loop {
                match self.join_dial(peer).await.map_err(io::Error::other)? {
                    // That dial had begun before this call.
                    Err(error) if error.kind() == TimedOut => {}
                    outcome => return outcome,
                }
            }
        };
        self.pacing.within(STEP, connected).await?
    }

    fn join_dial(&self, peer: &Peer) -> oneshot::Receiver<Outcome> {
        let (caller, outcome) = oneshot::channel();
        // Locked first, so that no dial succeeds between the look at the connections and the wait.
        let mut dials = self.dials.lock();
        if let Some(connection) = self.connections.lock().to(peer) {
            let _ = caller.send(Ok(connection));
            return outcome;
        }

        self.unanswered.lock().expect(peer);
        let dial = dials.0.entry((peer.mesh(), peer.id)).or_insert_with(|| self.begin_dial(*peer));
        if dial.peer.life() < peer.life() {
            // The peer is back, and that dial may not repeat its packet for seconds.
            *dial = Dial { callers: std::mem::take(&mut dial.callers), ..self.begin_dial(*peer) };
        }
        dial.callers.retain(|caller| !caller.is_closed());
        dial.callers.push(caller);
        outcome
    }

    fn begin_dial(&self, peer: Peer) -> Dial {
        let ((task, unwanted), pool) = (oneshot::channel(), self.itself.clone());
        self.env.background.spawn(Box::pin(async move {
            let Some(pool) = pool.upgrade() else { return };
            let outcome = select! {
                biased;
                _ = unwanted => return,
                outcome = pool.dial_in_turn(&peer) => outcome,
            };
            // Who has come too late for the connection tries again.
            pool.dials.lock().end(&peer, &outcome.err().unwrap_or(TimedOut.into()));
        }));
        Dial { peer, callers: Vec::new(), _task: task }
    }

    async fn dial_in_turn(&self, peer: &Peer) -> io::Result<()> {
        let turn = self.pacing.turn(Work::Dial, peer).await;
        // Meanwhile the peer may have dialled, or all callers may have given up.
        if self.dials.lock().is_awaited(peer) {
            self.dial(peer).await?;
        }
        turn.succeed();
        Ok(())
    }

    pub(super) async fn dial(&self, peer: &Peer) -> Outcome {
        self.dials_begun.fetch_add(1, Relaxed);
        // Read the mark before the certificates, so that no connection counts as newer than its certificates.
        let trust = self.trust.load(SeqCst);
        let config = self.client.lock().clone();
        let connecting = self.endpoint.connect_with(config, peer.mesh(), &tls::server_name(peer.id));
        let connected = self.pacing.within(STEP, connecting.map_err(io::Error::other)?).await?;
        let connection = self.keep(connected.map_err(|error| {
            self.handshakes_failed.fetch_add(1, Relaxed);
            undone(error)
        })?);
        // If the queue is full, this node serves no streams on the connection.
        let _ = self.dialled.try_send((Arc::clone(&connection), trust));
        Ok(connection)
    }
}

/// Convert the error of a failed handshake. `PermissionDenied` means that one side rejected the other's
/// certificate.
fn undone(error: ConnectionError) -> io::Error {
    let code = match &error {
        ConnectionError::TransportError(error) => u64::from(error.code),
        ConnectionError::ConnectionClosed(close) => u64::from(close.error_code),
        _ => 0,
    };
    // QUIC keeps only the text of what rustls has found.
    if error.to_string().contains("certificate not valid for name") {
        return io::Error::other("another node responds there");
    }
    // These codes are TLS alerts (RFC 9001, section 4.8).
    let kind = if (0x100..0x200).contains(&code) { PermissionDenied } else { Other };
    io::Error::new(kind, error)
}

//! Accepts connections and streams, and watches the connections.

use std::sync::{
    Arc,
    atomic::Ordering::{Relaxed, SeqCst},
};

use bruit_env::BoxFut;
use bruit_gossip::NodeId;
use bruit_wire::peer::{Answer, HELLO_HEAD, Hello, Purpose};
use quinn::VarInt;
use tokio::select;

use super::{
    Pool,
    config::{STREAMS_AT_FIRST, STREAMS_MAX},
    connections::{BEAT, Chores, PeerConnection},
    stream::{PeerStream, Receiver, STEP},
};
use crate::transport::pacing::{Turn, Work};

/// Maximum number of peers with connections. Further incoming connections are refused.
const CONNECTIONS_MAX: usize = 8_192;

/// Serves a stream that a peer has opened.
pub(crate) type Serve = Arc<dyn Fn(Incoming) -> BoxFut<'static, ()> + Send + Sync>;

/// A stream that a peer has opened.
pub(crate) struct Incoming {
    pub(crate) from: NodeId,
    pub(crate) purpose: Purpose,
    pub(crate) stream: PeerStream,
}

impl Pool {
    /// Accept connections and streams until the endpoint is closed, and hand each stream to `serve`. Either side
    /// may open streams on a connection, whichever side dialled.
    pub(crate) async fn accept(self: Arc<Self>, serve: Serve) {
        let Some(mut dialled) = self.to_serve.lock().take() else { return };
        let serve_dialled = async {
            while let Some((connection, trust)) = dialled.recv().await {
                let serving = Arc::clone(&self).serve_connection(connection, trust, Arc::clone(&serve));
                self.env.background.spawn(Box::pin(serving));
            }
        };
        select! {
            biased;
            () = self.watch_connections() => {}
            () = serve_dialled => {}
            () = self.accept_connections(&serve) => {}
        }
    }

    async fn watch_connections(&self) {
        loop {
            self.pacing.sleep_and_measure(self.env.until_tick(BEAT)).await;
            let Chores { to_ping, to_redial } = self.connections.lock().beat(self.pacing.extra_time());
            self.ping_in_background(to_ping);
            to_redial.into_iter().for_each(|address| self.unanswered.lock().expect_at(address));
        }
    }

    async fn accept_connections(self: &Arc<Self>, serve: &Serve) {
        while let Some(incoming) = self.endpoint.accept().await {
            if self.connections.lock().peers() >= CONNECTIONS_MAX {
                incoming.refuse();
                continue;
            }
            let turn = self.pacing.turn_for_anybody(Work::Accept).await;
            self.env.background.spawn(Box::pin(Arc::clone(self).serve_incoming(
                incoming,
                turn,
                Arc::clone(serve),
            )));
        }
    }

    async fn serve_incoming(self: Arc<Self>, incoming: quinn::Incoming, turn: Turn, serve: Serve) {
        // Read the mark before the handshake, so that no connection counts as newer than its certificates.
        let trust = self.trust.load(SeqCst);
        if let Ok(Ok(connection)) = self.pacing.within(STEP, async { incoming.accept()?.await }).await {
            turn.succeed();
            let connection = self.keep(connection);
            self.serve_connection(connection, trust, serve).await;
        } else {
            self.handshakes_failed.fetch_add(1, Relaxed);
        }
    }

    async fn serve_connection(self: Arc<Self>, connection: Arc<PeerConnection>, trust: u64, serve: Serve) {
        let (proven, mut allowed) = (connection.proven, STREAMS_AT_FIRST);
        loop {
            let accepted = select! {
                biased;
                () = self.trusted_since.reaches(trust + 1) => return connection.close("forgotten"),
                accepted = connection.quic.accept_bi() => accepted,
            };
            let Ok((send, recv)) = accepted else { return };
            let stream = self.stream(Arc::clone(&connection), (send, Receiver(recv)));
            // Early, because QUIC returns the places of ended streams only now and then.
            if allowed < STREAMS_MAX && connection.users.count() > allowed as usize / 2 {
                allowed = STREAMS_MAX.min(4 * allowed);
                connection.quic.set_max_concurrent_bi_streams(VarInt::from_u32(allowed));
            }
            let (pool, serve) = (Arc::clone(&self), serve.clone());
            self.env.background.spawn(Box::pin(async move {
                if let Ok(Some(incoming)) = pool.pacing.within(STEP, pool.welcome(stream, proven)).await {
                    serve(incoming).await;
                }
            }));
        }
    }

    /// Read the hello of a stream and answer it.
    async fn welcome(&self, mut stream: PeerStream, proven: Option<NodeId>) -> Option<Incoming> {
        let mut head = [0; HELLO_HEAD];
        stream.recv.0.read_exact(&mut head).await.ok()?;
        let hello = match Hello::name_len(&head) {
            Ok(len) => {
                let mut name = vec![0; len];
                stream.recv.0.read_exact(&mut name).await.ok()?;
                Hello::parse(&head, &name)
            }
            Err(invalid) => Err(invalid),
        };
        let (answer, hello) = match hello {
            Err(_) => (Answer::Unknown, None),
            Ok(hello) if hello.cluster != self.cluster => {
                self.other_cluster.fetch_add(1, Relaxed);
                (Answer::OtherCluster, None)
            }
            // No node may speak for another.
            Ok(hello) if proven.is_some_and(|id| id.bits() != hello.node) => (Answer::Unknown, None),
            Ok(hello) => (Answer::Welcome, Some(hello)),
        };
        stream.send.write_all(&[answer.code()]).await.ok()?;
        let hello = hello?;
        Some(Incoming { from: NodeId::new(hello.node), purpose: hello.purpose, stream })
    }
}

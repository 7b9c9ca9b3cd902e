//! Streams to and from other nodes, over QUIC with mutual TLS.
//!
//! One endpoint both dials and accepts. Connections are kept, since a handshake costs more than most exchanges.
//! Every stream begins with a hello (`bruit_wire::peer`). Length-prefixed blobs follow, except on links.
//!
//! This file opens a [`stream`], and [`serving`] accepts one. [`dials`] makes the [`connections`], whose [`liveness`] alone decides
//! when they end: a request that times out does not. Their [`volume`] says when a trunk pays.

mod config;
mod connections;
mod dials;
mod liveness;
mod serving;
mod stream;
mod volume;

use std::{
    io::{
        self,
        ErrorKind::{ConnectionAborted, Unsupported},
    },
    pin::pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use bruit_env::{Env, QuicRuntime, Rising};
use bruit_gossip::{NodeId, Peer};
use bruit_wire::peer::{Answer, Hello, Purpose};
use bytes::Bytes;
use parking_lot::Mutex;
use quinn::{AsyncUdpSocket, ClientConfig, Connection, Endpoint, SendStream};
use rand::{SeedableRng, rngs::StdRng};
use tokio::{sync::mpsc, time::Instant};

use self::{
    config::{prepare_client, prepare_server},
    connections::Connections,
    dials::Dials,
};
pub(crate) use self::{
    connections::{PeerConnection, Tally},
    serving::{Incoming, Serve},
    stream::{PeerStream, Receiver, STEP},
};
use super::{
    pacing::Pacing,
    tls::{Certificates, TcpTls},
    unanswered::Unanswered,
};

/// Maximum number of dialled connections waiting to be served. Further ones are used in one direction only.
const DIALLED_MAX: usize = 1_024;

/// A node's QUIC endpoint and its connections.
pub(crate) struct Pool {
    /// For the tasks that it starts.
    itself: Weak<Self>,
    endpoint: Endpoint,
    env: Env,
    cluster: String,
    me: NodeId,
    client: Mutex<ClientConfig>,
    tcp: Mutex<TcpTls>,
    ids: Arc<Mutex<StdRng>>,
    pub(crate) pacing: Arc<Pacing>,
    dials: Mutex<Dials>,
    connections: Mutex<Connections>,
    pub(crate) unanswered: Mutex<Unanswered>,
    /// Dialled connections on their way to the task that serves streams.
    dialled: mpsc::Sender<Dialled>,
    to_serve: Mutex<Option<mpsc::Receiver<Dialled>>>,
    /// Counts removals of keys. Each new connection is marked with this number.
    trust: AtomicU64,
    /// Connections with an older mark are closed.
    trusted_since: Rising,
    /// Handshakes that this node has begun.
    pub(crate) dials_begun: AtomicU64,
    /// Failed handshakes, dialled or accepted.
    pub(crate) handshakes_failed: AtomicU64,
    /// Streams opened by other clusters.
    pub(crate) other_cluster: AtomicU64,
}

/// What a connection has measured.
#[derive(Clone, Copy)]
pub(crate) struct RoundTrips {
    pub(crate) shortest: Duration,
    pub(crate) average: Duration,
}

/// A dialled connection and its mark.
type Dialled = (Arc<PeerConnection>, u64);

impl Pool {
    /// Create an endpoint on `socket`.
    ///
    /// # Errors
    /// The operating system's error.
    pub(crate) fn new(
        env: &Env,
        socket: Arc<dyn AsyncUdpSocket>,
        cluster: String,
        me: NodeId,
        Certificates { server, client, tcp }: Certificates,
        reset_key: &[u8; 32],
    ) -> io::Result<Arc<Self>> {
        let ids = Arc::new(Mutex::new(StdRng::from_seed(env.random())));
        let config = config::endpoint(env, reset_key, Arc::clone(&ids));
        let runtime = Arc::new(QuicRuntime::new(Arc::clone(&env.background)));
        let server = prepare_server(server, env, &env.random());
        let endpoint = Endpoint::new_with_abstract_socket(config, Some(server), socket, runtime)?;
        let client = Mutex::new(prepare_client(client, &ids));
        let (dialled, to_serve) = mpsc::channel(DIALLED_MAX);
        Ok(Arc::new_cyclic(|itself| Self {
            itself: itself.clone(),
            endpoint,
            env: env.clone(),
            cluster,
            me,
            client,
            tcp: Mutex::new(tcp),
            ids,
            pacing: Pacing::new(env.random()),
            dials: Mutex::default(),
            connections: Mutex::default(),
            unanswered: Mutex::default(),
            dialled,
            to_serve: Mutex::new(Some(to_serve)),
            trust: AtomicU64::new(0),
            trusted_since: Rising::default(),
            dials_begun: AtomicU64::new(0),
            handshakes_failed: AtomicU64::new(0),
            other_cluster: AtomicU64::new(0),
        }))
    }

    /// Use other certificates in handshakes from now on. Open connections stay.
    pub(crate) fn set_certificates(&self, Certificates { server, client, tcp }: Certificates) {
        self.endpoint.set_server_config(Some(prepare_server(server, &self.env, &self.env.random())));
        *self.client.lock() = prepare_client(client, &self.ids);
        *self.tcp.lock() = tcp;
    }

    /// The current certificates, for a trunk.
    pub(crate) fn certificates(&self) -> TcpTls {
        self.tcp.lock().clone()
    }

    /// Mark connections made from now on as newer than the open ones. Call this after the certificates have
    /// changed, and [`distrust_older`](Self::distrust_older) afterwards.
    pub(crate) fn mark_newer(&self) {
        self.trust.fetch_add(1, SeqCst);
    }

    /// Close every connection from before the last [`mark_newer`](Self::mark_newer), and accept no more streams on
    /// it.
    pub(crate) fn distrust_older(&self) {
        self.trusted_since.raise(self.trust.load(SeqCst));
    }

    /// Close every connection. Needed ones are made again.
    pub(crate) fn close_all(&self) {
        std::mem::take(&mut *self.connections.lock())
            .all()
            .for_each(|connection| connection.close("closing"));
    }

    /// Dial anew for the next stream to a peer that has restarted. A connection to its last process would only time out.
    pub(crate) fn doubt(&self, peer: &Peer) {
        self.unanswered.lock().clear(peer.mesh());
        let doubted = self.connections.lock().doubt(peer.mesh());
        self.ping_in_background(doubted);
    }

    /// Check the connections with links, because peers have taken this node for dead and may have closed them unheard.
    pub(crate) fn check_links(&self) {
        let connections = self.connections.lock();
        let with_links = connections.all().filter(|it| it.bulk_streams.count() > 0);
        self.ping_in_background(with_links.map(|it| it.quic.clone()).collect());
    }

    /// Close the connections to a node that is gone.
    pub(crate) fn close(&self, peer: &Peer) {
        self.unanswered.lock().clear(peer.mesh());
        self.connections.lock().close(peer, "gone");
    }

    /// The number of open connections.
    pub(crate) fn connections(&self) -> usize {
        self.connections.lock().all().filter(|connection| connection.is_open()).count()
    }

    /// The round trips of the connection to a peer.
    pub(crate) fn round_trips(&self, peer: &Peer) -> Option<RoundTrips> {
        let connection = self.connections.lock().any_to(peer.mesh())?;
        Some(RoundTrips { shortest: connection.min_rtt(), average: connection.rtt() })
    }

    /// Send one blob and receive one.
    ///
    /// # Errors
    /// The peer cannot be reached, refuses, or takes longer than a few seconds.
    #[bruit_env::compiled_once]
    pub(crate) async fn request(
        &self,
        peer: &Peer,
        purpose: Purpose,
        bytes: &[u8],
        max: usize,
    ) -> io::Result<Bytes> {
        let mut stream = self.open(peer, purpose).await?;
        stream.send(bytes).await?;
        stream.recv(max).await
    }

    /// Open a stream, on an existing connection or a new one.
    ///
    /// # Errors
    /// The peer cannot be reached, refuses, or takes longer than a few seconds.
    pub(crate) async fn open(&self, peer: &Peer, purpose: Purpose) -> io::Result<PeerStream> {
        self.open_with(peer, purpose, None).await
    }

    /// The same, and send a `first` blob along, which saves a round trip. The peer may get it twice.
    #[bruit_env::compiled_once]
    pub(crate) async fn open_with(
        &self,
        peer: &Peer,
        purpose: Purpose,
        first: Option<&[u8]>,
    ) -> io::Result<PeerStream> {
        self.unanswered.lock().expect(peer);
        let known = self.connections.lock().to(peer);
        if let Some(connection) = known {
            match self.open_on(&connection, purpose, first).await {
                Err(_) if !connection.is_open() => {}
                outcome => return outcome,
            }
        }
        self.open_on(&self.connect(peer).await?, purpose, first).await
    }

    /// Ping the peer on a connection.
    ///
    /// # Errors
    /// The peer does not answer within a few seconds.
    pub(crate) async fn ping(&self, connection: &Connection) -> io::Result<()> {
        self.pacing.within(STEP, self.greet(connection, Purpose::Ping, None)).await?.map(drop)
    }

    /// The next beats show whether a response came.
    fn ping_in_background(&self, connections: Vec<Connection>) {
        for connection in connections {
            let Some(pool) = self.itself.upgrade() else { return };
            self.env.background.spawn(Box::pin(async move { drop(pool.ping(&connection).await) }));
        }
    }

    async fn open_on(
        &self,
        connection: &Arc<PeerConnection>,
        purpose: Purpose,
        first: Option<&[u8]>,
    ) -> io::Result<PeerStream> {
        let (_user, received) = (connection.users.clone(), connection.counts().datagrams_received);
        let mut greeting = pin!(self.greet(&connection.quic, purpose, first));
        let halves = match self.pacing.within(STEP, &mut greeting).await {
            // The connection is about to be closed as dead, and then a new one may succeed.
            Err(_) if connection.counts().datagrams_received == received => {
                self.pacing.within(STEP, greeting).await
            }
            outcome => outcome,
        };
        Ok(self.stream(Arc::clone(connection), halves??))
    }

    /// Open a stream, and wait for the response to its hello.
    async fn greet(
        &self,
        connection: &Connection,
        purpose: Purpose,
        first: Option<&[u8]>,
    ) -> io::Result<(SendStream, Receiver)> {
        let hello = Hello { purpose, node: self.me.bits(), cluster: self.cluster.clone() };
        let mut opening = hello.to_bytes();
        if let Some(blob) = first {
            opening.extend(u32::try_from(blob.len()).map_err(io::Error::other)?.to_le_bytes());
            opening.extend(blob);
        }

        let (mut send, recv) = connection.open_bi().await.map_err(lost)?;
        let (mut recv, mut answer, began) = (Receiver(recv), [0], Instant::now());
        send.write_all(&opening).await.map_err(lost)?;
        if matches!(
            (purpose, first),
            (Purpose::Ping | Purpose::Clock, _) | (Purpose::Ask | Purpose::Invite, Some(_))
        ) {
            // Nothing follows, and now the end needs no packet of its own.
            let _ = send.finish();
        }
        recv.0.read_exact(&mut answer).await.map_err(lost)?;

        self.unanswered.lock().clear(connection.remote_address());
        self.pacing
            .note_response(connection.remote_address(), began.elapsed().saturating_sub(connection.min_rtt()));
        match Answer::of(answer[0]) {
            Answer::Welcome => Ok((send, recv)),
            Answer::OtherCluster => Err(io::Error::other("it belongs to another cluster")),
            Answer::Busy => Err(io::Error::other("it is busy")),
            Answer::Unknown => Err(io::Error::new(Unsupported, "it does not know what it is asked for")),
        }
    }

    fn stream(&self, connection: Arc<PeerConnection>, (send, recv): (SendStream, Receiver)) -> PeerStream {
        PeerStream {
            user: connection.users.clone(),
            connection,
            send,
            recv,
            pacing: Arc::clone(&self.pacing),
        }
    }

    fn keep(&self, connection: Connection) -> Arc<PeerConnection> {
        let connection = PeerConnection::new(connection);
        let earlier = self.connections.lock().add(Arc::clone(&connection));
        self.ping_in_background(earlier);
        self.dials.lock().succeed(&connection);
        connection
    }
}

fn lost(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(ConnectionAborted, error)
}

#[cfg(test)]
mod tests;

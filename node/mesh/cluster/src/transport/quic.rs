//! Streams to and from other nodes, over QUIC with mutual TLS.
//!
//! One endpoint both dials and accepts. Connections are kept, since a handshake costs more than most exchanges.
//! They need no keep-alive: SWIM detects which nodes are gone. Every stream begins with a hello
//! (`bruit_wire::peer`). Length-prefixed blobs follow, except on links.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{
        self,
        ErrorKind::{ConnectionAborted, Other, PermissionDenied, TimedOut, Unsupported},
    },
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{
            AtomicU64,
            Ordering::{Relaxed, SeqCst},
        },
    },
    time::{Duration, SystemTime},
};

use bruit_env::{BoxFut, Env, QuicRuntime, Rising, WallClock};
use bruit_gossip::{NodeId, Peer};
use bruit_wire::peer::{Answer, HELLO_HEAD, Hello, Purpose};
use bytes::Bytes;
use parking_lot::Mutex;
use quinn::{
    AckFrequencyConfig, AsyncUdpSocket, ClientConfig, Connection, ConnectionError, ConnectionId,
    ConnectionIdGenerator, Endpoint, EndpointConfig, RecvStream, SendStream, ServerConfig, TransportConfig,
    VarInt,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::{select, sync::mpsc, time::timeout};

use super::{
    tls::{self, Certificates, TcpTls},
    unanswered::Unanswered,
};

/// Close a connection after this long without use. Opening it again costs a handshake.
pub(crate) const IDLE: Duration = Duration::from_secs(10 * 60);
/// Maximum number of streams that a peer may have open, nearly all of them links. More wait at the peer.
pub(crate) const STREAMS_MAX: u32 = 4_096;
/// How many it may have at first. quinn sets 84 bytes aside for each, so the limit rises only with use.
const STREAMS_AT_FIRST: u32 = 32;
/// Maximum number of peers with connections. Further incoming connections are refused.
const CONNECTIONS_MAX: usize = 8_192;
/// Maximum number of dialled connections waiting to be served. Further ones are used in one direction only.
const DIALLED_MAX: usize = 1_024;
/// Acknowledge after this many packets, or when no more come.
const ACK_EVERY: u32 = 8;
/// Time limit for a handshake, and for each step of a conversation.
pub(crate) const STEP: Duration = Duration::from_secs(5);

/// A node's QUIC endpoint and its connections.
pub(crate) struct Pool {
    endpoint: Endpoint,
    env: Env,
    cluster: String,
    me: NodeId,
    dial: Mutex<ClientConfig>,
    tcp: Mutex<TcpTls>,
    ids: Arc<Mutex<StdRng>>,
    /// Connections by peer. A peer has two when both sides dialled at once, and streams may be on either.
    connections: Mutex<BTreeMap<SocketAddr, Vec<Connection>>>,
    /// Peers that have restarted since the last connection was made.
    doubted: Mutex<BTreeSet<SocketAddr>>,
    pub(crate) unanswered: Mutex<Unanswered>,
    /// Dialled connections on their way to the task that serves streams.
    dialled: mpsc::Sender<Dialled>,
    to_serve: Mutex<Option<mpsc::Receiver<Dialled>>>,
    /// Counts removals of keys. Each new connection is marked with this number.
    trust: AtomicU64,
    /// Connections with an older mark are closed.
    trusted_since: Rising,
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
type Dialled = (Connection, u64);

/// A stream to or from a peer.
pub(crate) struct PeerStream {
    pub(crate) connection: Connection,
    pub(crate) send: SendStream,
    pub(crate) recv: RecvStream,
    pub(crate) tally: Tally,
}

/// Each stream that a peer has opened has a clone of its connection's, whose count of references is thus the number of them.
pub(crate) type Tally = Option<Arc<()>>;

/// Serves a stream that a peer has opened.
pub(crate) type Serve = Arc<dyn Fn(Incoming) -> BoxFut<'static, ()> + Send + Sync>;

/// A stream that a peer has opened.
pub(crate) struct Incoming {
    pub(crate) from: NodeId,
    pub(crate) purpose: Purpose,
    pub(crate) stream: PeerStream,
}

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
    ) -> io::Result<Self> {
        let ids = Arc::new(Mutex::new(StdRng::from_seed(env.random())));
        let reset_key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, &env.random::<32>());
        let mut config = EndpointConfig::new(Arc::new(reset_key));
        config.rng_seed(Some(env.random()));
        let shared = Arc::clone(&ids);
        config.cid_generator(move || Box::new(SeededIds(Arc::clone(&shared))));
        let runtime = Arc::new(QuicRuntime::new(Arc::clone(&env.background)));
        let server = prepare_server(server, env, &env.random());
        let endpoint = Endpoint::new_with_abstract_socket(config, Some(server), socket, runtime)?;
        let dial = Mutex::new(prepare_client(client, &ids));
        let (dialled, to_serve) = mpsc::channel(DIALLED_MAX);
        Ok(Self {
            endpoint,
            env: env.clone(),
            cluster,
            me,
            dial,
            tcp: Mutex::new(tcp),
            ids,
            connections: Mutex::default(),
            doubted: Mutex::default(),
            unanswered: Mutex::default(),
            dialled,
            to_serve: Mutex::new(Some(to_serve)),
            trust: AtomicU64::new(0),
            trusted_since: Rising::default(),
            handshakes_failed: AtomicU64::new(0),
            other_cluster: AtomicU64::new(0),
        })
    }

    /// Use other certificates in handshakes from now on. Open connections stay.
    pub(crate) fn set_certificates(&self, Certificates { server, client, tcp }: Certificates) {
        self.endpoint.set_server_config(Some(prepare_server(server, &self.env, &self.env.random())));
        *self.dial.lock() = prepare_client(client, &self.ids);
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
        for connection in std::mem::take(&mut *self.connections.lock()).into_values().flatten() {
            connection.close(VarInt::from_u32(0), b"closing");
        }
    }

    /// Dial anew for the next stream to a peer that has restarted. A connection to its last process would only time out.
    pub(crate) fn doubt(&self, peer: &Peer) {
        self.doubted.lock().insert(peer.mesh());
        self.unanswered.lock().clear(peer.mesh());
    }

    /// Close the connections to a node that is gone.
    pub(crate) fn close(&self, peer: &Peer) {
        self.doubted.lock().remove(&peer.mesh());
        self.unanswered.lock().clear(peer.mesh());
        for connection in self.connections.lock().remove(&peer.mesh()).into_iter().flatten() {
            connection.close(VarInt::from_u32(0), b"gone");
        }
    }

    /// The number of open connections.
    pub(crate) fn connections(&self) -> usize {
        self.connections
            .lock()
            .values()
            .flatten()
            .filter(|connection| connection.close_reason().is_none())
            .count()
    }

    /// The round trips of the newest connection to a peer.
    pub(crate) fn round_trips(&self, peer: &Peer) -> Option<RoundTrips> {
        let connection = self.connections.lock().get(&peer.mesh())?.last()?.clone();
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
        let is_trusted = !self.doubted.lock().contains(&peer.mesh());
        let known =
            self.connections.lock().get(&peer.mesh()).filter(|_| is_trusted).cloned().unwrap_or_default();
        // Take the newest connection: an older one may lead to an earlier generation of the peer.
        if let Some(connection) = known.into_iter().rfind(|connection| connection.close_reason().is_none()) {
            match self.open_on(&connection, purpose, first).await {
                Err(error) if matches!(error.kind(), TimedOut | ConnectionAborted) => {
                    // The connection may lead to an earlier generation of the peer, which will never answer.
                    self.forget(&connection);
                }
                outcome => return outcome,
            }
        }
        let connection = self.dial(peer).await?;
        self.open_on(&connection, purpose, first).await
    }

    /// Ping the peer on a connection.
    ///
    /// # Errors
    /// The peer does not answer within a few seconds.
    pub(crate) async fn ping(&self, connection: &Connection) -> io::Result<()> {
        self.open_on(connection, Purpose::Ping, None).await.map(drop)
    }

    async fn dial(&self, peer: &Peer) -> io::Result<Connection> {
        // Read the mark before the certificates, so that no connection counts as newer than its certificates.
        let trust = self.trust.load(SeqCst);
        let config = self.dial.lock().clone();
        let connecting = self
            .endpoint
            .connect_with(config, peer.mesh(), &tls::server_name(peer.id))
            .map_err(io::Error::other)?;
        let connection = match timeout(STEP, connecting).await {
            Ok(Ok(connection)) => connection,
            Ok(Err(error)) => {
                self.handshakes_failed.fetch_add(1, Relaxed);
                return Err(undone(error));
            }
            Err(_) => return Err(timed_out()),
        };
        self.keep(&connection);
        // If the queue is full, this node serves no streams on the connection, and the peer dials.
        let _ = self.dialled.try_send((connection.clone(), trust));
        Ok(connection)
    }

    async fn open_on(
        &self,
        connection: &Connection,
        purpose: Purpose,
        first: Option<&[u8]>,
    ) -> io::Result<PeerStream> {
        let hello = Hello { purpose, node: self.me.bits(), cluster: self.cluster.clone() };
        let mut opening = hello.to_bytes();
        if let Some(blob) = first {
            opening.extend(u32::try_from(blob.len()).map_err(io::Error::other)?.to_le_bytes());
            opening.extend(blob);
        }
        let greet = async {
            let (mut send, mut recv) = connection.open_bi().await.map_err(lost)?;
            send.write_all(&opening).await.map_err(lost)?;
            let mut answer = [0];
            recv.read_exact(&mut answer).await.map_err(lost)?;
            self.unanswered.lock().clear(connection.remote_address());
            match Answer::of(answer[0]) {
                Answer::Welcome => Ok(PeerStream { connection: connection.clone(), send, recv, tally: None }),
                Answer::OtherCluster => Err(io::Error::other("it belongs to another cluster")),
                Answer::Busy => Err(io::Error::other("it is busy")),
                Answer::Unknown => Err(io::Error::new(Unsupported, "it does not know what it is asked for")),
            }
        };
        timeout(STEP, greet).await.map_err(|_| timed_out())?
    }

    /// Accept connections and streams until the endpoint is closed, and hand each stream to `serve`. Either side
    /// may open streams on a connection, whichever side dialled.
    pub(crate) async fn accept(self: Arc<Self>, serve: Serve) {
        let Some(mut dialled) = self.to_serve.lock().take() else { return };
        loop {
            let (pool, serve) = (Arc::clone(&self), Arc::clone(&serve));
            let task: BoxFut<'static, ()> = select! {
                biased;
                incoming = self.endpoint.accept() => match incoming {
                    None => return,
                    Some(incoming) if self.connections.lock().len() >= CONNECTIONS_MAX => {
                        incoming.refuse();
                        continue;
                    }
                    Some(incoming) => Box::pin(pool.serve_incoming(incoming, serve)),
                },
                // Never `None`: the pool holds the sender.
                Some((connection, trust)) = dialled.recv() => Box::pin(pool.serve_connection(connection, trust, serve)),
            };
            self.env.background.spawn(task);
        }
    }

    async fn serve_incoming(self: Arc<Self>, incoming: quinn::Incoming, serve: Serve) {
        // Read the mark before the handshake, so that no connection counts as newer than its certificates.
        let trust = self.trust.load(SeqCst);
        match timeout(STEP, async { incoming.accept()?.await }).await {
            Ok(Ok(connection)) => {
                self.keep(&connection);
                self.serve_connection(connection, trust, serve).await;
            }
            Ok(Err(_)) | Err(_) => {
                self.handshakes_failed.fetch_add(1, Relaxed);
            }
        }
    }

    async fn serve_connection(self: Arc<Self>, connection: Connection, trust: u64, serve: Serve) {
        let (proven, tally, mut allowed) = (tls::peer_id(&connection), Arc::new(()), STREAMS_AT_FIRST);
        loop {
            let accepted = select! {
                biased;
                () = self.trusted_since.reaches(trust + 1) => break,
                accepted = connection.accept_bi() => accepted,
            };
            let Ok((send, recv)) = accepted else { break };
            // Early, because QUIC returns the places of ended streams only now and then.
            if allowed < STREAMS_MAX && Arc::strong_count(&tally) > allowed as usize / 2 {
                allowed = STREAMS_MAX.min(4 * allowed);
                connection.set_max_concurrent_bi_streams(VarInt::from_u32(allowed));
            }
            let (pool, serve, connection) = (Arc::clone(&self), serve.clone(), connection.clone());
            let tally = Some(Arc::clone(&tally));
            self.env.background.spawn(Box::pin(async move {
                let stream = PeerStream { connection, send, recv, tally };
                if let Ok(Some(incoming)) = timeout(STEP, pool.welcome(stream, proven)).await {
                    serve(incoming).await;
                }
            }));
        }
        self.forget(&connection);
    }

    /// Read the hello of a stream and answer it.
    async fn welcome(&self, mut stream: PeerStream, proven: Option<NodeId>) -> Option<Incoming> {
        let mut head = [0; HELLO_HEAD];
        stream.recv.read_exact(&mut head).await.ok()?;
        let hello = match Hello::name_len(&head) {
            Ok(len) => {
                let mut name = vec![0; len];
                stream.recv.read_exact(&mut name).await.ok()?;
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

    fn keep(&self, connection: &Connection) {
        self.doubted.lock().remove(&connection.remote_address());
        let mut connections = self.connections.lock();
        connections.retain(|_, known| {
            known.retain(|connection| connection.close_reason().is_none());
            !known.is_empty()
        });
        connections.entry(connection.remote_address()).or_default().push(connection.clone());
    }

    fn forget(&self, connection: &Connection) {
        let mut connections = self.connections.lock();
        if let Some(known) = connections.get_mut(&connection.remote_address()) {
            known.retain(|other| other.stable_id() != connection.stable_id());
        }
        drop(connections);
        connection.close(VarInt::from_u32(0), b"forgotten");
    }
}

impl PeerStream {
    /// Send a blob.
    ///
    /// # Errors
    /// The connection is lost, or the peer does not read.
    pub(crate) async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        let len = u32::try_from(bytes.len()).map_err(|_| io::Error::other("a blob beyond 4 GiB"))?;
        for mut rest in [&len.to_le_bytes()[..], bytes] {
            while !rest.is_empty() {
                rest = &rest[step(self.send.write(rest)).await?..];
            }
        }
        Ok(())
    }

    /// Receive a blob of at most `max` bytes.
    ///
    /// # Errors
    /// The connection is lost, or the blob is too long or stalls for a few seconds.
    pub(crate) async fn recv(&mut self, max: usize) -> io::Result<Bytes> {
        self.recv_noting(max, || {}).await
    }

    /// The same, and call `progress` for each part.
    pub(crate) async fn recv_noting(&mut self, max: usize, progress: impl Fn()) -> io::Result<Bytes> {
        let mut len = [0; 4];
        step(self.recv.read_exact(&mut len)).await?;
        let len = u32::from_le_bytes(len) as usize;
        if len > max {
            return Err(io::Error::other(format!("{len} bytes where at most {max} are allowed")));
        }
        let mut bytes = Vec::new();
        while bytes.len() < len {
            // Memory grows with the bytes received, not with the length announced.
            let chunk = step(self.recv.read_chunk(len - bytes.len(), true)).await?;
            bytes.extend_from_slice(&chunk.ok_or(io::ErrorKind::UnexpectedEof)?.bytes);
            progress();
        }
        Ok(Bytes::from(bytes))
    }

    /// End the stream and wait until the peer has everything, so that dropping the stream cuts nothing off.
    pub(crate) async fn finish(mut self) {
        // The peer may be gone. Then there is nothing to wait for.
        let _ = self.send.finish();
        let _ = timeout(STEP, self.send.stopped()).await;
    }
}

/// One read or write. A whole blob may take much longer on a thin line.
async fn step<T, E: std::error::Error + Send + Sync + 'static>(
    work: impl Future<Output = Result<T, E>>,
) -> io::Result<T> {
    timeout(STEP, work).await.map_err(|_| timed_out())?.map_err(io::Error::other)
}

fn lost(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(ConnectionAborted, error)
}

/// Convert the error of a failed handshake. `PermissionDenied` means that one side rejected the other's
/// certificate.
fn undone(error: ConnectionError) -> io::Error {
    let code = match &error {
        ConnectionError::TransportError(error) => u64::from(error.code),
        ConnectionError::ConnectionClosed(close) => u64::from(close.error_code),
        _ => 0,
    };
    // These codes are TLS alerts (RFC 9001, section 4.8).
    let kind = if (0x100..0x200).contains(&code) { PermissionDenied } else { Other };
    io::Error::new(kind, error)
}

fn timed_out() -> io::Error {
    io::Error::new(TimedOut, "no response within 5 s")
}

fn transport() -> Arc<TransportConfig> {
    let mut acks = AckFrequencyConfig::default();
    acks.ack_eliciting_threshold(VarInt::from_u32(ACK_EVERY));
    let mut transport = TransportConfig::default();
    transport
        .ack_frequency_config(Some(acks))
        .max_idle_timeout(quinn::IdleTimeout::try_from(IDLE).ok())
        .max_concurrent_bidi_streams(VarInt::from_u32(STREAMS_AT_FIRST))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .datagram_receive_buffer_size(None);
    Arc::new(transport)
}

fn prepare_server(mut server: ServerConfig, env: &Env, key: &[u8; 32]) -> ServerConfig {
    let salt = ring::hkdf::Salt::new(ring::hkdf::HKDF_SHA256, &[]);
    server
        .transport_config(transport())
        .token_key(Arc::new(salt.extract(key)))
        .time_source(Arc::new(WallTime(Arc::clone(&env.wall))))
        .migration(false)
        .max_incoming(1_024);
    server
}

fn prepare_client(mut client: ClientConfig, ids: &Arc<Mutex<StdRng>>) -> ClientConfig {
    let ids = Arc::clone(ids);
    client.transport_config(transport()).initial_dst_cid_provider(Arc::new(move || random_id(&ids)));
    client
}

fn random_id(ids: &Mutex<StdRng>) -> ConnectionId {
    ConnectionId::new(&ids.lock().random::<[u8; 8]>())
}

/// Connection ids from the node's seeded generator.
struct SeededIds(Arc<Mutex<StdRng>>);

impl ConnectionIdGenerator for SeededIds {
    fn generate_cid(&mut self) -> ConnectionId {
        random_id(&self.0)
    }

    fn cid_len(&self) -> usize {
        8
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

struct WallTime(Arc<dyn WallClock>);

impl quinn::TimeSource for WallTime {
    fn now(&self) -> SystemTime {
        self.0.now()
    }
}

#[cfg(test)]
mod tests;

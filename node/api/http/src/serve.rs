//! HTTP connections: accepting, limiting and ending them.

use std::{convert::Infallible, net::SocketAddr, pin::pin, sync::Arc, time::Duration};

use axum::{body::Body, extract::Request, response::Response};
use bruit_access::places::{Holder, Place, Places};
use bruit_env::{
    BoxFut, Conn, Ends, Listener, Spawn,
    exit::{self, Exiting},
};
use bruit_layers::{Handshake, Layered, Stack, TlsAcceptor, wrap};
use bytes::BytesMut;
use http::{Extensions, request::Parts};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{
    sync::{mpsc, oneshot},
    time::{sleep, timeout},
};

pub use super::overflow::claim_place;
use super::{
    overflow::{self, Overflow, Visit},
    timeouts::{Phase, TimedConn, outlasts_half_close},
};

/// How long a connection may be idle between two requests. The limit is long because closing races with the next
/// request: a client that publishes only now and then would lose one.
pub const IDLE_MAX: Duration = Duration::from_secs(75);
/// Largest head of a request, and size of a connection's buffers, bytes.
pub const BUFFER_MAX: usize = 64 * 1024;
/// Delay after a failed accept. Descriptors may have run out, and retrying at once does not free any.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// How long requests in progress may take to finish when the node stops.
const GRACE_PERIOD: Duration = Duration::from_secs(5);
/// The same when their connection has to give way to another token.
const GIVING_WAY: Duration = Duration::from_secs(2);

/// The scheme of the URL that a client has requested. A proxy that terminates TLS says so in a header, as for nsqadmin.
pub fn scheme(request: &Parts) -> &'static str {
    let says_https = |name| request.headers.get(name).is_some_and(|value| value == "https");
    if has_tls(request) || says_https("x-scheme") || says_https("x-forwarded-proto") {
        "https"
    } else {
        "http"
    }
}

/// Whether a request has reached this node over TLS.
pub fn has_tls(request: &Parts) -> bool {
    request.extensions.get::<Layered>().is_some()
}

/// Answers the requests of a listener.
pub type Service = Arc<dyn Fn(Request) -> BoxFut<'static, Response> + Send + Sync>;

/// Serves a connection for a while. Unless that has ended, it is returned with the bytes that were read and not answered.
pub type TakeShortcut =
    dyn Fn(Conn, SocketAddr, Exiting) -> BoxFut<'static, Option<(Conn, BytesMut)>> + Send + Sync;

/// What a listener does with a connection before its `Service` gets it.
pub enum Prelude {
    None,
    Tls(Arc<TlsAcceptor>),
    /// Answer its simple POSTs without hyper, until another request comes.
    Shortcut(Box<TakeShortcut>),
}

/// The other end of a connection.
#[derive(Debug, Clone)]
pub struct Peer {
    pub ends: Ends,
    /// `None` unless tokens share the places.
    place: Option<Arc<Place>>,
}

/// A [`TakeShortcut`] whose requests can [claim the place](claim_place) of their connection.
pub type TakePeer = dyn Fn(Conn, Peer, Exiting) -> BoxFut<'static, Option<(Conn, BytesMut)>> + Send + Sync;

/// How a listener serves its connections.
pub struct Server {
    pub service: Service,
    pub tls: Option<Arc<TlsAcceptor>>,
    pub shortcut: Option<Box<TakePeer>>,
    pub max_connections: u32,
    /// Whether tokens share those. The service then has to call [`claim_place`].
    pub is_shared: bool,
}

impl Peer {
    /// Mark a request as this peer's. Handlers find the [`Ends`] among its extensions.
    pub fn mark(&self, request: &mut Extensions) {
        request.insert(self.ends);
        if let Some(place) = &self.place {
            request.insert(Arc::clone(place));
        }
    }
}

/// Serve HTTP on `listener` until `shutdown` is told, then give requests in progress a few seconds. Connections beyond
/// `max` are [only for probes](super::overflow).
///
/// Requests run on `background`, to which the listener must belong. The result resolves at the end.
pub fn serve(
    listener: Box<dyn Listener>,
    prelude: Prelude,
    service: Service,
    background: Arc<dyn Spawn>,
    shutdown: Exiting,
    max: u32,
) -> oneshot::Receiver<()> {
    let mut server = Server { service, tls: None, shortcut: None, max_connections: max, is_shared: false };
    match prelude {
        Prelude::None => {}
        Prelude::Tls(acceptor) => server.tls = Some(acceptor),
        Prelude::Shortcut(take) => {
            server.shortcut = Some(Box::new(move |conn, peer, exit| take(conn, peer.ends.peer, exit)))
        }
    }
    server.serve(listener, background, shutdown)
}

impl Server {
    /// See [`serve`].
    pub fn serve(
        self,
        mut listener: Box<dyn Listener>,
        background: Arc<dyn Spawn>,
        shutdown: Exiting,
    ) -> oneshot::Receiver<()> {
        if self.shortcut.is_some() {
            listener.expect_moves();
        }
        let (done, ended) = oneshot::channel();
        Arc::clone(&background).spawn(Box::pin(async move {
            Arc::new(self).accept(listener, &*background, shutdown).await;
            // The receiver is gone if stopping took too long.
            let _ = done.send(());
        }));
        ended
    }

    async fn accept(
        self: Arc<Self>,
        mut listener: Box<dyn Listener>,
        background: &dyn Spawn,
        shutdown: Exiting,
    ) {
        let places = Places::new(self.max_connections as usize);
        let overflow = Overflow::new();
        let for_visits = Arc::new(self.for_visits());
        // Nothing is sent: the channel closes when the last connection has ended.
        let (open, mut all_closed) = mpsc::channel::<()>(1);
        loop {
            let accepted = tokio::select! {
                biased;
                () = shutdown.told() => break,
                accepted = listener.accept() => accepted,
            };
            let (conn, ends) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "accepting an HTTP connection failed");
                    sleep(ACCEPT_BACKOFF).await;
                    continue;
                }
            };
            let place = Arc::new(places.enter(&Holder::default()));
            let (server, visit) = if place.is_held() {
                (Arc::clone(&self), None)
            } else {
                let Some(visit) = overflow.admit(self.is_shared).await else { continue };
                (Arc::clone(&for_visits), Some(visit))
            };

            let peer = Peer { ends, place: self.is_shared.then(|| Arc::clone(&place)) };
            let shutdown = shutdown.clone();
            let open = open.clone();
            background.spawn(Box::pin(async move {
                if server.is_shared || visit.is_some() {
                    Box::pin(server.serve_in(&place, visit, conn, peer, shutdown)).await;
                } else {
                    server.serve_connection(conn, peer, shutdown).await;
                }
                drop(open);
            }));
        }
        drop((listener, open));
        if timeout(GRACE_PERIOD, all_closed.recv()).await.is_err() {
            tracing::warn!("HTTP requests are still under way; stopping without them");
        }
    }

    /// The same for connections beyond the limit. They get no shortcut, which would take publishes.
    fn for_visits(&self) -> Self {
        let for_all = Arc::clone(&self.service);
        let service = Arc::new(move |request| overflow::answer(request, &*for_all));
        Self { service, tls: self.tls.clone(), shortcut: None, ..*self }
    }

    /// Serve a connection for as long as it has its `place`, or its `visit` lasts.
    async fn serve_in(&self, place: &Place, visit: Option<Visit>, conn: Conn, peer: Peer, shutdown: Exiting) {
        let (close, closing) = exit::channel();
        let has_to_go = async {
            if let Some(visit) = visit
                && !visit.leads_to(place).await
            {
                return;
            }
            let grace = tokio::select! {
                biased;
                () = shutdown.told() => GRACE_PERIOD,
                () = place.revoked() => GIVING_WAY,
            };
            close.tell();
            sleep(grace).await;
        };
        tokio::select! {
            biased;
            () = has_to_go => {}
            () = self.serve_connection(conn, peer, closing) => {}
        }
    }

    async fn serve_connection(&self, mut conn: Conn, peer: Peer, exit: Exiting) {
        let mut layered = None;
        let mut unread = BytesMut::new();
        if let Some(acceptor) = &self.tls {
            // The handshake happens when the first request is read, and has its own time limit.
            let (encrypted, layers) = match acceptor.handshake() {
                Ok(tls) => wrap(conn, Stack::tls(tls)),
                Err(why) => return tracing::warn!("an HTTPS connection cannot be served: {why}"),
            };
            conn = encrypted;
            layered = Some(layers);
        } else if let Some(take) = &self.shortcut {
            let Some(returned) = take(conn, peer.clone(), exit.clone()).await else { return };
            (conn, unread) = returned;
        }

        Box::pin(converse((conn, unread), layered.clone(), &peer, Arc::clone(&self.service), exit)).await;
        if let (Some(acceptor), Some(Handshake::Failed(why))) = (&self.tls, layered.map(|it| it.handshake()))
        {
            acceptor.failed(peer.ends.peer, &why);
        }
    }
}

/// Answer the requests of one connection until it ends.
async fn converse(
    (conn, unread): (Conn, BytesMut),
    layered: Option<Layered>,
    peer: &Peer,
    service: Service,
    exit: Exiting,
) {
    let phase = Phase::default();
    let io = TokioIo::new(TimedConn::new(conn, unread, phase.clone(), exit.clone()));
    let service = service_fn(move |mut request: Request<Incoming>| {
        peer.mark(request.extensions_mut());
        if let Some(layered) = &layered {
            request.extensions_mut().insert(layered.clone());
        }
        phase.turn();
        phase.owe_answer(outlasts_half_close(request.uri().path()));
        let (answer, phase) = (service(request.map(Body::new)), phase.clone());
        async move {
            let answer = answer.await;
            phase.turn();
            phase.owe_answer(false);
            Ok::<_, Infallible>(answer)
        }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_MAX)
        .max_buf_size(BUFFER_MAX)
        // Go sends headers in this capitalisation. The date comes from the node's own clock.
        .title_case_headers(true)
        .auto_date_header(false)
        .serve_connection(io, service);
    let mut connection = pin!(connection);
    let ended = tokio::select! {
        biased;
        ended = connection.as_mut() => ended,
        () = exit.told() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(peer = %peer.ends.peer, %error, "an HTTP connection ended badly");
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use axum::response::IntoResponse;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex, split},
        sync::{mpsc, oneshot},
        time::Instant,
    };

    use super::*;
    use crate::{body::Bodies, reply};
    use bruit_broker::Limits;
    use bruit_env::{BoxFut, exit, exit::Exit};

    const CONNECTIONS_MAX: u32 = 100;

    /// Hands out the connections that the test creates.
    struct FakeListener(mpsc::UnboundedReceiver<io::Result<Conn>>);

    impl Listener for FakeListener {
        fn accept(&mut self) -> BoxFut<'_, io::Result<(Conn, Ends)>> {
            Box::pin(async {
                let conn = self.0.recv().await.unwrap_or_else(|| Err(io::ErrorKind::NotConnected.into()))?;
                Ok((conn, Ends::on_loopback(9)))
            })
        }

        fn local_addr(&self) -> io::Result<SocketAddr> {
            Err(io::ErrorKind::Unsupported.into())
        }
    }

    #[derive(Debug)]
    struct TokioSpawn;

    impl Spawn for TokioSpawn {
        #[expect(clippy::disallowed_methods, reason = "a test has no node's Env to spawn through")]
        fn spawn(&self, task: BoxFut<'static, ()>) {
            tokio::spawn(task);
        }
    }

    /// A server that accepts bodies of up to ten bytes, and answers with their length.
    struct Server {
        incoming: mpsc::UnboundedSender<io::Result<Conn>>,
        stop: Exit,
        ended: oneshot::Receiver<()>,
    }

    impl Server {
        fn start() -> Self {
            let (incoming, conns) = mpsc::unbounded_channel();
            let (stop, shutdown) = exit::channel();
            let bodies = Bodies::new(&Limits::default());
            let service: Service = Arc::new(move |request| {
                let bodies = bodies.clone();
                Box::pin(async move {
                    let (parts, body) = request.into_parts();
                    let body =
                        bodies.take(&parts.headers, body, 10, &reply::ApiError::too_large("TOO_BIG")).await;
                    body.map(|body| reply::text(body.len().to_string())).into_response()
                })
            });
            let ended = serve(
                Box::new(FakeListener(conns)),
                Prelude::None,
                service,
                Arc::new(TokioSpawn),
                shutdown,
                CONNECTIONS_MAX,
            );
            Self { incoming, stop, ended }
        }

        fn connect(&self) -> DuplexStream {
            let (near, far) = duplex(1024);
            let (reader, writer) = split(far);
            let conn = Conn { reader: Box::new(reader), writer: Box::new(writer) };
            self.incoming.send(Ok(conn)).unwrap();
            near
        }
    }

    /// Read until `end` has arrived.
    async fn read_to(stream: &mut DuplexStream, end: &str) -> String {
        let mut text = String::new();
        while !text.ends_with(end) {
            text.push(char::from(stream.read_u8().await.unwrap_or_else(|_| panic!("only {text:?} came"))));
        }
        text
    }

    async fn read_to_close(stream: &mut DuplexStream) -> String {
        let mut text = String::new();
        stream.read_to_string(&mut text).await.unwrap();
        text
    }

    #[tokio::test(start_paused = true)]
    async fn one_connection_serves_many_requests_with_pauses_between() {
        let server = Server::start();
        let mut client = server.connect();
        for body in ["a", "bcd"] {
            let request =
                format!("POST / HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            client.write_all(request.as_bytes()).await.unwrap();
            let expected = format!(
                "HTTP/1.1 200 OK\r\nContent-Type: text/plain; charset=utf-8\r\n\
                 X-Nsq-Content-Type: nsq; version=1.0\r\nContent-Length: 1\r\n\r\n{}",
                body.len()
            );
            assert_eq!(read_to(&mut client, &format!("\r\n\r\n{}", body.len())).await, expected);
            sleep(IDLE_MAX - Duration::from_secs(1)).await;
        }
        assert_eq!(read_to_close(&mut client).await, "", "an idle connection is closed");
    }

    #[tokio::test(start_paused = true)]
    async fn a_head_that_has_begun_has_to_end_soon() {
        let server = Server::start();
        let mut client = server.connect();
        let begun = Instant::now();
        client.write_all(b"POST / HTTP/1.1\r\nHos").await.unwrap();
        assert_eq!(read_to_close(&mut client).await, "");
        assert!(begun.elapsed() < IDLE_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stalled_body_is_answered_and_cut() {
        let server = Server::start();
        let mut client = server.connect();
        client.write_all(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 4\r\n\r\nab").await.unwrap();
        let answer = read_to_close(&mut client).await;
        assert!(answer.starts_with("HTTP/1.1 408 ") && answer.ends_with(r#"{"message":"REQUEST_TIMEOUT"}"#));
    }

    #[tokio::test]
    async fn a_refusal_reaches_a_client_that_still_sends() {
        let server = Server::start();
        let mut client = server.connect();
        client.write_all(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 100000\r\n\r\n").await.unwrap();
        // More than the connection buffers: this completes only because the server keeps reading.
        client.write_all(&[b'x'; 100_000]).await.unwrap();
        let answer = read_to_close(&mut client).await;
        assert!(
            answer.starts_with("HTTP/1.1 413 ") && answer.ends_with(r#"{"message":"TOO_BIG"}"#),
            "{answer}"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_does_not_wait_for_the_body() {
        let server = Server::start();
        let mut client = server.connect();
        let begun = Instant::now();
        client.write_all(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 100000\r\n\r\n").await.unwrap();
        read_to(&mut client, r#"{"message":"TOO_BIG"}"#).await;
        assert_eq!(begun.elapsed(), Duration::ZERO);
    }

    #[tokio::test]
    async fn a_client_that_asks_before_it_sends_is_told_to_go_on() {
        let server = Server::start();
        let mut client = server.connect();
        let head = "POST / HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nTransfer-Encoding: chunked\r\n\r\n";
        client.write_all(head.as_bytes()).await.unwrap();
        assert_eq!(read_to(&mut client, "\r\n\r\n").await, "HTTP/1.1 100 Continue\r\n\r\n");
        client.write_all(b"3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n").await.unwrap();
        read_to(&mut client, "\r\n\r\n5").await;
    }

    #[tokio::test]
    async fn a_head_that_is_too_large_is_refused() {
        let server = Server::start();
        let mut client = server.connect();
        let head = format!("GET / HTTP/1.1\r\nHost: x\r\nX-Long: {}\r\n\r\n", "x".repeat(2 * BUFFER_MAX));
        // The server may close before it has read everything.
        let _ = client.write_all(head.as_bytes()).await;
        assert!(read_to_close(&mut client).await.starts_with("HTTP/1.1 431 "));
    }

    #[tokio::test(start_paused = true)]
    async fn a_reply_that_nobody_reads_is_given_up() {
        let server = Server::start();
        let mut client = server.connect();
        let request = b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\na";
        // Replies that are never read fill the connection's buffers, and then requests do.
        let given_up = async { while client.write_all(request).await.is_ok() {} };
        timeout(Duration::from_secs(3600), given_up).await.expect("the server gives up within the hour");
    }

    #[tokio::test(start_paused = true)]
    async fn one_connection_too_many_is_only_for_probes_and_a_failed_accept_ends_nothing() {
        let server = Server::start();
        let mut held: Vec<_> = (0..CONNECTIONS_MAX).map(|_| server.connect()).collect();
        assert_eq!(read_to_close(&mut server.connect()).await, "");
        for (path, status) in [("/health/live", "200"), ("/pub", "503")] {
            let mut beyond = server.connect();
            beyond.write_all(format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes()).await.unwrap();
            assert!(read_to_close(&mut beyond).await.starts_with(&format!("HTTP/1.1 {status} ")));
        }
        server.incoming.send(Err(io::ErrorKind::OutOfMemory.into())).unwrap();
        held[0].write_all(b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").await.unwrap();
        assert!(read_to_close(&mut held[0]).await.starts_with("HTTP/1.1 200 "));
        held.clear();
        loop {
            let mut client = server.connect();
            let _ = client.write_all(b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").await;
            if read_to_close(&mut client).await.starts_with("HTTP/1.1 200 ") {
                break;
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn stopping_closes_idle_connections_and_finishes_the_others() {
        let mut server = Server::start();
        let (mut idle, mut busy) = (server.connect(), server.connect());
        busy.write_all(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n\r\na").await.unwrap();
        let begun = Instant::now();
        // Let the server read what was sent before it is told to stop.
        sleep(Duration::from_millis(1)).await;
        server.stop.tell();
        assert_eq!(read_to_close(&mut idle).await, "");
        assert!(server.ended.try_recv().is_err());
        busy.write_all(b"b").await.unwrap();
        assert!(read_to_close(&mut busy).await.ends_with("\r\n\r\n2"));
        server.ended.await.unwrap();
        assert!(begun.elapsed() < GRACE_PERIOD);
    }
}

//! The HTTP client of the node and the command line: for authorisation servers, nsqlookupds and other nodes.
//!
//! Connections are kept for the next request. A server may close an idle connection just as a request is sent. The
//! client cannot tell whether the server saw that request, so it sends the request once more, over a new
//! connection. A request that must not arrive twice needs a [`Connection`] of its caller's.

mod dialer;
pub mod message_headers;
mod proxy;
mod redirect;
mod resolver;
mod token_rule;
mod url;

use std::{collections::BTreeMap, error::Error, fmt::Write as _, io, sync::Arc, time::Duration};

use base64::{Engine, prelude::BASE64_STANDARD};
use bruit_env::Env;
use bruit_layers::{
    Layered,
    certificates::{TlsError, Trust},
};
use bruit_wire::Endpoint;
use bytes::Bytes;
use http::{
    HeaderValue, Request, Response, Uri,
    header::{AUTHORIZATION, HOST, USER_AGENT},
};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use rustls::ClientConfig;
use tokio::time::timeout;

pub use self::{
    dialer::{Dial, Dialer},
    proxy::Proxy,
    token_rule::{TokenRule, TokenWithheld, is_loopback},
    url::{Url, without_secrets},
};

/// Most idle connections kept per server: as many as `bruit to-http` has requests in progress by default.
const KEPT_MAX: usize = 100;
/// Most servers to which idle connections are kept.
const SERVERS_MAX: usize = 256;
/// Longest head of an answer, bytes.
const HEAD_MAX: usize = 64 << 10;
/// The media type that nsqd and nsqadmin accept.
pub const NSQ_MEDIA_TYPE: &str = "application/vnd.nsq; version=1.0";
const AGENT: &str = concat!("bruit/", env!("CARGO_PKG_VERSION"));

/// An HTTP server: the part of a URL before the path.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("{}://{endpoint}", if *secure { "https" } else { "http" })]
pub struct HttpServer {
    /// Its host and port.
    pub endpoint: Endpoint,
    /// Whether to use HTTPS.
    pub secure: bool,
    /// What it takes to send it a token.
    pub token_rule: TokenRule,
    /// The user and password from the URL, as an `Authorization` header.
    login: Option<HeaderValue>,
    /// The name in its certificate, if that is not its host.
    certified_as: Option<Box<str>>,
}

/// Limits on the time and size of an answer.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    /// Time to connect.
    pub connect: Duration,
    /// Time for the whole answer, once connected.
    pub answer: Duration,
    /// Largest body of an answer, bytes.
    pub body_max: usize,
}

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The host has no address, or does not accept connections.
    #[error("cannot connect: {0}")]
    Unreachable(io::Error),
    /// The connection was not accepted in time.
    #[error("no connection within {0:?}")]
    ConnectTimeout(Duration),
    /// The answer did not arrive in time, or not in full.
    #[error("no response within {0:?}")]
    AnswerTimeout(Duration),
    /// TLS cannot be set up.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// There is no TLS session, for instance because the server's certificate is not trusted.
    #[error("the TLS handshake failed: {0}")]
    Handshake(String),
    /// The connection ended before the answer did.
    #[error("the connection failed: {0}")]
    Lost(String),
    /// The answer is not HTTP.
    #[error("the server does not speak HTTP: {0}")]
    Foreign(hyper::Error),
    /// The answer is too long.
    #[error("the response is longer than {0} bytes")]
    TooLong(usize),
    /// The server redirects in a way that is not safe to follow.
    #[error("it redirects to {0}, which is not followed: {1}")]
    Redirect(String, &'static str),
}

impl RequestError {
    /// Whether the server has certainly not seen the request.
    #[must_use]
    pub const fn is_unsent(&self) -> bool {
        matches!(self, Self::Unreachable(_) | Self::ConnectTimeout(_) | Self::Tls(_) | Self::Handshake(_))
    }
}

impl HttpServer {
    /// A server that speaks HTTP without TLS.
    #[must_use]
    pub const fn plain(endpoint: Endpoint) -> Self {
        Self { endpoint, secure: false, token_rule: TokenRule::Encrypted, login: None, certified_as: None }
    }

    /// The same server, with a certificate that is for another `host`.
    #[must_use]
    pub fn certified_as(self, host: &str) -> Self {
        Self { certified_as: Some(host.into()), ..self }
    }

    /// The host that its certificate has to be for.
    #[must_use]
    pub fn certified_host(&self) -> &str {
        self.certified_as.as_deref().unwrap_or(self.endpoint.host())
    }

    /// Split a URL into the server, and the path with its query. `None` if the URL does not begin with http:// or
    /// https://, or names no host.
    #[must_use]
    pub fn parse(url: &str) -> Option<(Self, String)> {
        let uri: Uri = url.parse().ok()?;
        let secure = match uri.scheme_str()? {
            "http" => false,
            "https" => true,
            _ => return None,
        };
        let authority = uri.authority()?.as_str();
        let (login, address) = match authority.rsplit_once('@') {
            Some((user, address)) => (Some(basic_login(user)?), address),
            None => (None, authority),
        };
        let endpoint = Endpoint::parse(address, Some(usual_port(secure))).ok()?;
        let target = uri.path_and_query().map_or_else(|| "/".to_owned(), ToString::to_string);
        let token_rule = if secure { TokenRule::Encrypted } else { TokenRule::ClearText };
        Some((Self { endpoint, secure, token_rule, login, certified_as: None }, target))
    }

    /// The value of the `Host` header.
    fn authority(&self) -> String {
        if self.endpoint.path().is_some() {
            return "localhost".to_owned();
        }
        let text = self.endpoint.to_string();
        let usual = format!(":{}", usual_port(self.secure));
        text.strip_suffix(&usual).map_or_else(|| text.clone(), str::to_owned)
    }
}

/// The `Authorization` header for the `user:password` of a URL.
fn basic_login(user: &str) -> Option<HeaderValue> {
    let colon = (!user.contains(':')).then_some(b':');
    let pair: Vec<u8> = percent_decode_str(user).chain(colon).collect();
    let mut header = HeaderValue::try_from(format!("Basic {}", BASE64_STANDARD.encode(pair))).ok()?;
    header.set_sensitive(true);
    Some(header)
}

const fn usual_port(secure: bool) -> u16 {
    if secure { 443 } else { 80 }
}

/// Sends requests to any number of servers.
#[derive(derive_more::Debug)]
#[debug("HttpClient {{ dialer: {dialer:?}, .. }}")]
pub struct HttpClient {
    dialer: Dialer,
    /// Idle connections, the most recently used last.
    kept: Mutex<BTreeMap<HttpServer, Vec<Connection>>>,
}

/// One connection to a server, for one request at a time. Dropping it closes it.
#[derive(Debug)]
pub struct Connection {
    sender: SendRequest<Full<Bytes>>,
    tls: Option<Layered>,
}

impl HttpClient {
    /// Create a client that trusts servers according to `trust`.
    #[must_use]
    pub fn new(env: &Env, trust: Trust) -> Self {
        Self::over(Dialer::new(env, trust, None))
    }

    /// Create a client that connects with `dialer`.
    #[must_use]
    pub fn over(dialer: Dialer) -> Self {
        Self { dialer, kept: Mutex::default() }
    }

    /// The way to the same servers for another protocol.
    pub const fn dialer(&self) -> &Dialer {
        &self.dialer
    }

    /// Close the idle connections to a server. They may lead to a host that is gone.
    pub fn forget(&self, server: &HttpServer) {
        self.kept.lock().remove(server);
    }

    /// Read the files that say which servers to trust. Otherwise, the first HTTPS request reads them.
    ///
    /// # Errors
    /// A file cannot be read, or has the wrong content.
    pub async fn read_trust(&self) -> Result<&Arc<ClientConfig>, TlsError> {
        self.dialer.read_trust().await
    }

    /// Send a request whose URI is a path with its query, and return the whole answer.
    ///
    /// # Errors
    /// There is no answer, or it is too long.
    #[bruit_env::compiled_once]
    pub async fn ask(
        &self,
        server: &HttpServer,
        request: Request<Bytes>,
        bounds: Bounds,
    ) -> Result<Response<Bytes>, RequestError> {
        if let Some(kept) = self.take(server) {
            match self.exchange(server, kept, request.clone(), bounds).await {
                Err(RequestError::Lost(_)) => {}
                outcome => return outcome,
            }
        }
        let connection = self.connect(server, bounds).await?;
        self.exchange(server, connection, request, bounds).await
    }

    async fn exchange(
        &self,
        server: &HttpServer,
        mut connection: Connection,
        request: Request<Bytes>,
        bounds: Bounds,
    ) -> Result<Response<Bytes>, RequestError> {
        let (answer, is_whole) = connection.ask(server, request, bounds).await?;
        if !is_whole {
            return Err(RequestError::TooLong(bounds.body_max));
        }
        let mut kept = self.kept.lock();
        // Redirects can name any number of servers.
        if kept.len() >= SERVERS_MAX && !kept.contains_key(server) {
            kept.pop_first();
        }
        let idle = kept.entry(server.clone()).or_default();
        if idle.len() < KEPT_MAX {
            idle.push(connection);
        }
        drop(kept);
        Ok(answer)
    }

    /// Take the most recently used connection to a server: it is the least likely to be closed soon.
    fn take(&self, server: &HttpServer) -> Option<Connection> {
        let mut kept = self.kept.lock();
        let idle = kept.get_mut(server)?;
        std::iter::from_fn(|| idle.pop()).find(|connection| !connection.is_closed())
    }

    /// Open a connection that the client does not keep. A TLS handshake runs with its first request.
    ///
    /// # Errors
    /// The server cannot be reached, or TLS cannot be set up.
    #[bruit_env::compiled_once]
    pub async fn connect(&self, server: &HttpServer, bounds: Bounds) -> Result<Connection, RequestError> {
        let connecting = timeout(bounds.connect, self.dialer.open(&server.endpoint)).await;
        let conn = connecting.map_err(|_| RequestError::ConnectTimeout(bounds.connect))?;
        let mut conn = conn.map_err(RequestError::Unreachable)?;
        let mut layered = None;
        if server.secure {
            let wrapped = self.dialer.encrypt(conn, server.certified_host()).await?;
            (conn, layered) = (wrapped.0, Some(wrapped.1));
        }
        let io = TokioIo::new(tokio::io::join(conn.reader, conn.writer));
        let mut builder = http1::Builder::new();
        // Small servers look for headers in their usual capitalisation.
        builder.max_buf_size(HEAD_MAX).title_case_headers(true);
        // Otherwise each connection keeps a buffer of the size of its largest request.
        builder.writev(true);
        let (sender, connection) = builder.handshake(io).await.map_err(failed)?;
        self.dialer.env.background.spawn(Box::pin(async move {
            // An error here also fails the request, which reports it.
            let _ = connection.await;
        }));
        Ok(Connection { sender, tls: layered })
    }
}

impl Connection {
    /// Whether the server has closed it.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// Send a request once. Return the answer as far as `bounds` allow, and whether that is all of it. Only then can the
    /// connection take another request.
    ///
    /// # Errors
    /// There is no answer.
    pub async fn ask(
        &mut self,
        server: &HttpServer,
        mut request: Request<Bytes>,
        bounds: Bounds,
    ) -> Result<(Response<Bytes>, bool), RequestError> {
        // The host of an endpoint has only characters that are valid in a header.
        if let Ok(host) = HeaderValue::try_from(server.authority()) {
            request.headers_mut().entry(HOST).or_insert(host);
        }
        request.headers_mut().entry(USER_AGENT).or_insert(HeaderValue::from_static(AGENT));
        if let Some(login) = &server.login {
            request.headers_mut().entry(AUTHORIZATION).or_insert_with(|| login.clone());
        }

        let answered = timeout(bounds.answer, self.exchange(request.map(Full::new), bounds.body_max)).await;
        let answered = answered.unwrap_or(Err(RequestError::AnswerTimeout(bounds.answer)));
        answered.map_err(|error| match error {
            _ if self.tls.as_ref().is_none_or(|tls| tls.session().is_some()) => error,
            RequestError::Lost(why) => RequestError::Handshake(why),
            other => RequestError::Handshake(other.to_string()),
        })
    }

    async fn exchange(
        &mut self,
        request: Request<Full<Bytes>>,
        body_max: usize,
    ) -> Result<(Response<Bytes>, bool), RequestError> {
        self.sender.ready().await.map_err(failed)?;
        let (head, mut incoming) = self.sender.send_request(request).await.map_err(failed)?.into_parts();
        let mut body = Vec::new();
        while let Some(frame) = incoming.frame().await {
            let frame = frame.map_err(|error| RequestError::Lost(error.to_string()))?;
            let (data, room) = (frame.into_data().unwrap_or_default(), body_max - body.len());
            body.extend_from_slice(&data[..data.len().min(room)]);
            if data.len() > room {
                return Ok((Response::from_parts(head, body.into()), false));
            }
        }
        Ok((Response::from_parts(head, body.into()), true))
    }
}

fn failed(error: hyper::Error) -> RequestError {
    match std::iter::successors(error.source(), |&cause| cause.source()).last() {
        // An error of the peer, TLS or the socket.
        Some(source) if !error.is_parse() => RequestError::Lost(source.to_string()),
        None if error.is_incomplete_message() || error.is_closed() || error.is_canceled() => {
            RequestError::Lost("the server closed it".to_owned())
        }
        _ => RequestError::Foreign(error),
    }
}

/// Escape a value for a query, as Go does.
#[must_use]
pub fn escaped(value: impl AsRef<[u8]>) -> String {
    let value = value.as_ref();
    let mut escaped = String::with_capacity(value.len());
    for &byte in value {
        match byte {
            b' ' => escaped.push('+'),
            _ if byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte) => escaped.push(char::from(byte)),
            // Writing to a string cannot fail.
            _ => drop(write!(escaped, "%{byte:02X}")),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use bruit_env::{Conn, real};
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        runtime::Handle,
    };

    use super::*;

    const BOUNDS: Bounds =
        Bounds { connect: Duration::from_secs(10), answer: Duration::from_secs(10), body_max: 5 };

    /// Read the head of a request, which has no body.
    async fn read_request(conn: &mut Conn) {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            assert!(conn.reader.read_buf(&mut head).await.unwrap() > 0, "the client closes first");
        }
    }

    #[tokio::test]
    async fn connections_are_kept_and_one_that_was_closed_meanwhile_costs_no_answer() {
        let env = real::env(Handle::current(), Handle::current());
        let mut listener = env.net.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
        let server = HttpServer::plain(listener.local_addr().unwrap().into());
        let client = HttpClient::new(&env, Trust::default());
        let ask = async || {
            let answer = client.ask(&server, Request::get("/x").body(Bytes::new()).unwrap(), BOUNDS).await;
            answer.map(|answer| answer.into_body())
        };
        let serve = async {
            // The last request on each connection is read but not answered.
            for (answers, body) in [(3, "first"), (1, "other"), (0, "")] {
                let (mut conn, _) = listener.accept().await.unwrap();
                for _ in 0..answers {
                    read_request(&mut conn).await;
                    let answer = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
                    conn.writer.write_all(answer.as_bytes()).await.unwrap();
                }
                read_request(&mut conn).await;
            }
        };
        let asked = async {
            for expected in ["first", "first", "first", "other"] {
                assert_eq!(ask().await.unwrap(), expected);
            }
            // Only one retry: the request itself may be what ends the server.
            assert!(matches!(ask().await, Err(RequestError::Lost(_))));
        };
        tokio::join!(serve, asked);
    }

    #[tokio::test]
    async fn an_answer_that_is_too_long_or_makes_no_sense_is_an_error() {
        let env = real::env(Handle::current(), Handle::current());
        let mut listener = env.net.listen(([127, 0, 0, 1], 0).into()).await.unwrap();
        let server = HttpServer::plain(listener.local_addr().unwrap().into());
        let client = HttpClient::new(&env, Trust::default());
        let serve = async {
            for answer in ["HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nlonger", "SSH-2.0-x\r\n"] {
                let (mut conn, _) = listener.accept().await.unwrap();
                read_request(&mut conn).await;
                conn.writer.write_all(answer.as_bytes()).await.unwrap();
            }
        };
        let asked = async {
            let ask = || client.ask(&server, Request::get("/").body(Bytes::new()).unwrap(), BOUNDS);
            assert!(matches!(ask().await, Err(RequestError::TooLong(5))));
            assert!(matches!(ask().await, Err(RequestError::Foreign(_))));
        };
        tokio::join!(serve, asked);
    }

    #[test]
    fn a_url_is_a_server_and_what_it_is_asked_for() {
        for (url, server, authority, target) in [
            ("http://a", "http://a:80", "a", "/"),
            ("http://a:81/x?y=1", "http://a:81", "a:81", "/x?y=1"),
            ("http://[::1]:81?m=%s", "http://[::1]:81", "[::1]:81", "/?m=%s"),
            ("https://a/x", "https://a:443", "a", "/x"),
            ("https://[::1]/x", "https://[::1]:443", "[::1]", "/x"),
            ("https://a:80", "https://a:80", "a:80", "/"),
        ] {
            let (found, path) = HttpServer::parse(url).unwrap();
            assert_eq!((found.to_string().as_str(), path.as_str()), (server, target), "{url}");
            assert_eq!(found.authority(), authority, "{url}");
        }
        for url in ["", "a:80", "ftp://a", "http://", "http://a:0", "http://u:p@/", "http://a/ b", "/x"] {
            assert_eq!(HttpServer::parse(url), None, "{url}");
        }
    }

    #[test]
    fn a_password_in_a_url_is_sent_and_never_shown() {
        let url = "http://mara:s%40fe@a/x?to=b@c";
        let (server, _) = HttpServer::parse(url).unwrap();
        assert_eq!(server.login.as_ref().unwrap(), "Basic bWFyYTpzQGZl");
        assert!(!format!("{server} {server:?}").contains("bWFy"));
    }
}

//! The nodes that a client knows, and which of them it uses. [`Client`](crate::Client) and `bruit sidecar` are built on this.
//!
//! A client begins with its *seeds*, and asks one of them for a few others. It uses the first node that has not failed, those in its
//! zone first:
//!
//! ```text
//!  in use --- no answer, or not ready ---> failed --- /health/ready succeeds ---> in use
//! ```
//!
//! A host without power closes no connection. So whoever waits for a node also [watches](Nodes::until_silent) it.
//!
//! **Invariant:** having failed only changes a node's place in the order. While all have failed, all are tried.

mod discovery;
mod node;

use std::{sync::Arc, time::Duration};

use bruit_env::{
    BoxFut, Env,
    exit::{self, Exit},
};
use bruit_fetch::{Bounds, HttpClient, HttpServer};
use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode, Uri, header::AUTHORIZATION};
use parking_lot::Mutex;
use tokio::{
    select,
    sync::Notify,
    time::{Instant, sleep, sleep_until},
};

pub use self::node::Node;
use crate::{
    connection::{Connection, Introduction, Tls},
    error::{Error, ErrorKind, Result},
};

/// A node that has been silent for this long is asked whether it lives, and has as long again to answer.
const SILENCE: Duration = Duration::from_millis(1_500);
const PROBE: Bounds = Bounds { connect: SILENCE, answer: SILENCE, body_max: 64 << 10 };
/// A request may wait for messages for a minute.
const REQUEST: Bounds = Bounds { connect: SILENCE, answer: Duration::from_secs(90), body_max: 256 << 20 };
/// The pause after all nodes were tried in vain.
const PAUSE: Duration = Duration::from_millis(200);

/// Returns the token to show now.
pub(crate) type TokenSource = Arc<dyn Fn() -> String + Send + Sync>;

/// What a client is told of its mesh.
pub(crate) struct Setup {
    pub(crate) env: Env,
    pub(crate) http: HttpClient,
    pub(crate) seeds: Vec<HttpServer>,
    pub(crate) tcp_port: Option<u16>,
    pub(crate) token: Option<TokenSource>,
    pub(crate) zone: Option<String>,
    pub(crate) patience: Duration,
}

/// The way to a mesh. Its task ends with the last clone.
#[derive(Clone)]
pub struct Nodes {
    shared: Arc<Shared>,
    _exit: Arc<Exit>,
}

struct Shared {
    env: Env,
    http: HttpClient,
    /// Where the seeds speak NSQ's protocol, whatever they say.
    tcp_port: Option<u16>,
    token: Mutex<Option<TokenSource>>,
    zone: Option<String>,
    patience: Duration,
    /// In the order of preference.
    known: Mutex<Vec<Arc<Node>>>,
    /// Asks for a look at the mesh before its time.
    doubted: Notify,
}

/// How one try at one node has ended.
enum Attempt<T> {
    Final(Result<T>),
    /// Another node may do better. If none does, this is the result.
    Failed(Result<T>),
}

impl Nodes {
    pub(crate) fn start(Setup { env, http, seeds, tcp_port, token, zone, patience }: Setup) -> Self {
        let known = Mutex::new(seeds.into_iter().map(Node::seed).collect());
        let shared = Arc::new(Shared {
            env,
            http,
            tcp_port,
            token: token.into(),
            zone,
            patience,
            known,
            doubted: Notify::new(),
        });
        let (exit, exiting) = exit::channel();
        shared.env.spawn_until(&exiting, discovery::tend(Arc::clone(&shared)));
        Self { shared, _exit: Arc::new(exit) }
    }

    /// Ask the mesh for its nodes now. That also tries the address, the certificate and the token.
    ///
    /// # Errors
    /// Why no node has answered.
    pub async fn discover(&self) -> Result<()> {
        discovery::refresh(&self.shared).await
    }

    /// Show another token from now on.
    pub fn set_token(&self, token: Option<String>) {
        *self.shared.token.lock() = token.map(|token| Arc::new(move || token.clone()) as TokenSource);
    }

    pub(crate) fn token(&self) -> Option<String> {
        self.shared.token()
    }

    pub(crate) fn random(&self) -> u128 {
        u128::from_le_bytes(self.shared.env.random())
    }

    /// How long a request looks for a node that serves it.
    #[must_use]
    pub fn patience(&self) -> Duration {
        self.shared.patience
    }

    #[must_use]
    pub fn zone(&self) -> Option<&str> {
        self.shared.zone.as_deref()
    }

    pub(crate) fn spawn(&self, task: BoxFut<'static, ()>) {
        self.shared.env.spawn.spawn(task);
    }

    /// Send a request with the token, and again to other nodes until one serves it. So it may be carried out twice.
    ///
    /// # Errors
    /// No node has answered in time.
    pub async fn ask(&self, request: &Request<Bytes>) -> Result<Response<Bytes>> {
        self.insist(Instant::now() + self.patience(), |node| async move {
            let shown = self.token();
            let answer = match self.shared.send(&node, request.clone(), REQUEST).await {
                Ok(answer) => answer,
                Err(error) => return Attempt::Failed(Err(error)),
            };
            // The token was renewed, and the old one revoked, while the request waited.
            if [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN].contains(&answer.status())
                && self.token() != shown
            {
                return Attempt::Failed(Ok(answer));
            }
            // If the node is ready, the refusal is about the request, and every node would give it.
            if answer.status() == StatusCode::SERVICE_UNAVAILABLE && !self.is_ready(&node).await {
                return Attempt::Failed(Ok(answer));
            }
            Attempt::Final(Ok(answer))
        })
        .await
    }

    /// Connect in NSQ's protocol, with the token and TLS, to the first node that takes the connection.
    ///
    /// # Errors
    /// A node refuses the client, or none has answered by the `deadline`.
    pub async fn connect(
        &self,
        introduction: &Introduction,
        deadline: Instant,
    ) -> Result<(Connection, Arc<Node>)> {
        self.insist(deadline, |node| async move {
            match self.open(&node, introduction.clone()).await {
                Ok(connection) => Attempt::Final(Ok((connection, node))),
                Err(error) if error.kind() == ErrorKind::WrongToken => Attempt::Final(Err(error)),
                // Any other refusal may be that of a node with too many connections.
                Err(error) if error.answer().is_some_and(|it| it.starts_with("E_BAD_BODY")) => {
                    Attempt::Final(Err(error))
                }
                Err(error) => Attempt::Failed(Err(error)),
            }
        })
        .await
    }

    async fn open(&self, node: &Arc<Node>, mut introduction: Introduction) -> Result<Connection> {
        let (address, server) = (discovery::tcp_address(&self.shared, node).await?, node.server());
        introduction.token = self.token();
        introduction.fields.extend(node.named_by().map(|id| ("mesh_of".to_owned(), id.into())));
        if server.secure {
            (introduction.tls, introduction.certified_as) =
                (Tls::ForToken, Some(server.certified_host().to_owned()));
        }
        let connection = Connection::open(self.shared.http.dialer(), &address, &introduction).await;
        // It may have come back with another port.
        connection.inspect_err(|_| node.forget_tcp_address())
    }

    /// Try the nodes in their order, round after round.
    async fn insist<T, F: Future<Output = Attempt<T>>>(
        &self,
        deadline: Instant,
        attempt: impl Fn(Arc<Node>) -> F,
    ) -> Result<T> {
        loop {
            let mut first = None;
            for node in self.shared.in_order() {
                // The last hope gets all the time that is left.
                let silent = async {
                    let mut why = self.until_unanswered(&node).await;
                    while !self.shared.has_other(&node) && Instant::now() < deadline {
                        why = self.until_unanswered(&node).await;
                    }
                    why
                };
                let outcome = select! {
                    biased;
                    outcome = attempt(Arc::clone(&node)) => outcome,
                    why = silent => Attempt::Failed(Err(why)),
                };
                let failure = match outcome {
                    Attempt::Final(result) => return result,
                    Attempt::Failed(result) => result,
                };
                self.shared.note_failure(&node, failure.as_ref().err());
                // A node's refusal says more than another one's silence.
                first =
                    Some(first.filter(|it: &Result<T>| it.is_ok() || failure.is_err()).unwrap_or(failure));
                if Instant::now() >= deadline && !self.shared.has_other(&node) {
                    break;
                }
            }
            if let Some(failure) = first.filter(|_| Instant::now() + PAUSE > deadline) {
                return failure;
            }
            sleep(PAUSE).await;
        }
    }

    /// Whether a node takes publishes now. If not, others are preferred until it does.
    pub async fn is_ready(&self, node: &Node) -> bool {
        self.shared.check(node).await
    }

    /// Resolves once a node has stopped answering, and another one might. Whoever hears from it says so with [`Node::hear`].
    pub async fn until_silent(&self, node: &Node) -> Error {
        loop {
            let why = self.until_unanswered(node).await;
            if self.shared.has_other(node) {
                return why;
            }
        }
    }

    async fn until_unanswered(&self, node: &Node) -> Error {
        let mut since = Instant::now();
        loop {
            sleep_until(since + SILENCE).await;
            // One asks for all who wait.
            let mut last = node.probing.lock().await;
            if node.heard() > since {
                since = node.heard();
                continue;
            }
            if let Some((_, why)) = last.as_ref().filter(|(at, _)| *at > since) {
                return why.clone();
            }
            if let Err(why) = self.shared.send(node, get("/health/live"), PROBE).await {
                self.shared.note_failure(node, Some(&why));
                *last = Some((Instant::now(), why.clone()));
                return why;
            }
            since = Instant::now();
        }
    }
}

impl Shared {
    fn token(&self) -> Option<String> {
        let source = self.token.lock().clone()?;
        Some(source().trim().to_owned())
    }

    fn in_order(&self) -> Vec<Arc<Node>> {
        let mut nodes = self.known.lock().clone();
        nodes.sort_by_cached_key(|node| node.has_failed());
        nodes
    }

    /// Whether a node other than this one is worth trying.
    fn has_other(&self, node: &Node) -> bool {
        self.known.lock().iter().any(|other| !std::ptr::eq(&**other, node) && !other.has_failed())
    }

    fn note_failure(&self, node: &Node, why: Option<&Error>) {
        if !node.set_failed(true) {
            let server = node.server();
            tracing::info!(
                "leaving the node at {server}: {}",
                why.map_or("it is not ready".to_owned(), Error::to_string)
            );
            self.http.forget(&server);
            self.doubted.notify_one();
        }
    }

    /// Ask a node whether it is ready, and note that.
    async fn check(&self, node: &Node) -> bool {
        let answer = self.send(node, get("/health/ready"), PROBE).await;
        let is_ready = answer.as_ref().is_ok_and(|answer| answer.status() != StatusCode::SERVICE_UNAVAILABLE);
        if is_ready {
            node.set_failed(false);
        } else {
            self.note_failure(node, answer.as_ref().err());
        }
        is_ready
    }

    /// Send a request to one node.
    async fn send(
        &self,
        node: &Node,
        mut request: Request<Bytes>,
        bounds: Bounds,
    ) -> Result<Response<Bytes>> {
        if let Some(token) = self.token() {
            let shown = HeaderValue::try_from(format!("Bearer {token}"));
            request.headers_mut().insert(
                AUTHORIZATION,
                shown.map_err(|_| Error::new(ErrorKind::Invalid, "a token is one line of text"))?,
            );
        }
        if let Some(id) = node.id.lock().as_ref().and_then(|id| HeaderValue::try_from(id).ok()) {
            request.headers_mut().insert("bruit-mesh-of", id);
        }
        let server = node.server();
        let answer = self
            .http
            .ask(&server, request, bounds)
            .await
            .map_err(|error| Error::of_request(&server.endpoint, &error));
        match &answer {
            Ok(_) => node.hear(),
            Err(error) if error.kind() == ErrorKind::Certificate => node.try_other_name(),
            Err(_) => {}
        }
        answer
    }
}

fn get(target: &str) -> Request<Bytes> {
    let mut request = Request::new(Bytes::new());
    *request.uri_mut() = Uri::try_from(target).unwrap_or_default();
    request
}

impl std::fmt::Debug for Nodes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.shared.known.lock().iter()).finish()
    }
}

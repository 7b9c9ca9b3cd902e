//! The nodes that a client knows, and which of them it uses. [`Client`](crate::Client) and `bruit sidecar` are built on this.
//!
//! A client begins with its *seeds*, and asks one of them for a few others. It uses the first node of its `choice` that has not
//! failed, and is not full:
//!
//! ```text
//!  in use --- no answer, or not ready ---> failed --- /health/ready succeeds ---> in use
//! ```
//!
//! A host without power closes no connection. So whoever waits for a node also [watches](Nodes::until_silent) it.
//!
//! **Invariant:** having failed only changes a node's place in the order. While all have failed, all are tried, but for
//! addresses that the mesh has named and that have never answered. Those are only probed, so no request waits for them. Nor
//! does one wait for a node that has refused its `admission`.

mod address;
mod admission;
mod choice;
mod connect;
mod discovery;
mod node;
mod pacing;
mod round;
mod traffic;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bruit_env::{
    BoxFut, Env, Reload,
    exit::{self, Exit},
};
use bruit_fetch::{Bounds, Dialer, HttpClient, HttpServer};
use bruit_wire::refusal::Code;
use bytes::Bytes;
use futures_util::future::join_all;
use http::{
    HeaderValue, Method, Request, Response, StatusCode, Uri,
    header::{AUTHORIZATION, CONTENT_LENGTH},
};
use parking_lot::Mutex;
use tokio::{
    select,
    sync::{Notify, OnceCell},
    time::{Instant, sleep, sleep_until, timeout_at},
};

pub(crate) use self::choice::Spread;
pub use self::{address::node_address, node::Node};
use self::{
    choice::Choice,
    pacing::Urgency,
    round::{Attempt, Round, more_telling},
    traffic::Traffic,
};
use crate::{
    error::{Error, ErrorKind, Result},
    response::{self, is_from_node},
};

/// A node that has been silent for this long is asked whether it lives, and has as long again to answer.
const SILENCE: Duration = Duration::from_millis(1_500);
const PROBE: Bounds = Bounds { connect: SILENCE, answer: SILENCE, body_max: 64 << 10 };
/// A request may wait for messages for a minute.
const REQUEST: Bounds = Bounds { connect: SILENCE, answer: Duration::from_secs(90), body_max: 256 << 20 };
/// The least time to connect, and to answer, on a slow line. With TLS, a first answer takes up to three round trips.
const SLOW_LINE: Duration = Duration::from_secs(8);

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
    pub(crate) spread: Spread,
    pub(crate) patience: Duration,
}

/// The way to a mesh. Its task ends with the last clone.
#[derive(Clone, derive_more::Debug)]
#[debug("{:?}", shared.choice.lock().nodes)]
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
    token_changes: Reload,
    zone: Option<String>,
    patience: Duration,
    allows_slow_line: AtomicBool,
    choice: Mutex<Choice>,
    /// Set once requests need not wait for the choice of a node.
    has_chosen: OnceCell<()>,
    failovers: AtomicU64,
    /// Asks for a look at the mesh before its time.
    doubted: Notify,
}

/// Tells when the token is replaced.
#[derive(Debug)]
pub struct TokenChanges {
    changes: Reload,
    seen: u64,
}

impl TokenChanges {
    /// Wait for a change that this has not told of yet. Safe to cancel.
    pub async fn changed(&mut self) {
        self.changes.asked_beyond(self.seen).await;
        self.seen = self.changes.asked();
    }
}

impl Nodes {
    pub(crate) fn start(Setup { env, http, seeds, tcp_port, token, zone, spread, patience }: Setup) -> Self {
        let choice = Choice::new(seeds.into_iter().map(Node::seed).collect(), zone.clone(), spread);
        let waits_for_choice = matches!(spread, Spread::UnlessLocal | Spread::Always);
        let shared = Arc::new(Shared {
            env,
            http,
            tcp_port,
            token: token.into(),
            zone,
            patience,
            token_changes: Reload::default(),
            allows_slow_line: AtomicBool::new(false),
            choice: choice.into(),
            has_chosen: OnceCell::new_with((!waits_for_choice).then_some(())),
            failovers: AtomicU64::new(0),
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
        match self.discover_once().await {
            Some(outcome) => outcome,
            None => discovery::refresh(&self.shared).await,
        }
    }

    /// Wait until the mesh was asked for the first time. Only the caller that has asked gets the outcome.
    #[bruit_env::compiled_once]
    async fn discover_once(&self) -> Option<Result<()>> {
        let mut outcome = None;
        let asking = async { outcome = Some(Box::pin(discovery::refresh(&self.shared)).await) };
        self.shared.has_chosen.get_or_init(|| asking).await;
        outcome
    }

    /// Give nodes longer to answer from now on, at the price of a later failover, and back off from those that fail.
    pub fn allow_slow_line(&self) {
        self.shared.allows_slow_line.store(true, Relaxed);
    }

    /// Let the next request to each node through, however long that has failed.
    pub fn end_pauses(&self) {
        self.shared.end_pauses();
    }

    /// Show another token from now on.
    pub fn set_token(&self, token: Option<String>) {
        *self.shared.token.lock() = token.map(|token| Arc::new(move || token.clone()) as TokenSource);
        self.shared.token_changes.ask();
    }

    /// Tells of each later [`set_token`](Self::set_token).
    #[must_use]
    pub fn token_changes(&self) -> TokenChanges {
        TokenChanges { seen: self.shared.token_changes.asked(), changes: self.shared.token_changes.clone() }
    }

    /// A node that takes the current token and does not take the `new` one, if there is any.
    pub async fn node_without_token(&self, new: &str) -> Option<Arc<Node>> {
        let nodes = self.shared.in_order(Traffic::Request);
        let checks = nodes.iter().filter(|node| !node.has_failed()).map(|node| async move {
            let status = |token| async move {
                let answer = self.shared.send_as(token, node, get("/mesh/entrances"), PROBE).await;
                answer.ok().map(|answer| answer.status())
            };
            let lacks_it = status(Some(new.to_owned())).await != Some(StatusCode::OK)
                && status(self.token()).await? == StatusCode::OK;
            lacks_it.then(|| Arc::clone(node))
        });
        join_all(checks).await.into_iter().flatten().next()
    }

    #[must_use]
    pub fn dialer(&self) -> &Dialer {
        self.shared.http.dialer()
    }

    /// The node that gets the next publish, unless all have failed.
    #[must_use]
    pub fn in_use(&self) -> Option<Arc<Node>> {
        self.shared.in_order(Traffic::Publish).into_iter().find(|node| !node.has_failed())
    }

    /// How often the node in use has failed.
    #[must_use]
    pub fn failovers(&self) -> u64 {
        self.shared.failovers.load(Relaxed)
    }

    #[must_use]
    pub fn token(&self) -> Option<String> {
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
        self.ask_with(request, Urgency::Awaited).await
    }

    /// The same for a request that nobody waits for. It may fill the line while it is `sending`, so no probe is made until then.
    ///
    /// # Errors
    /// As [`ask`](Self::ask).
    pub async fn ask_slowly(&self, request: &Request<Bytes>, sending: Duration) -> Result<Response<Bytes>> {
        self.ask_with(request, Urgency::Background { bytes: request.body().len(), sending }).await
    }

    async fn ask_with(&self, request: &Request<Bytes>, urgency: Urgency) -> Result<Response<Bytes>> {
        let traffic = Traffic::of(request);
        let attempt = |node: Arc<Node>| async move {
            let answer = match self.send_with_current_token(&node, request).await {
                Ok(answer) => answer,
                Err(error) if error.kind() == ErrorKind::Invalid => return Attempt::Final(Err(error)),
                Err(error) => return Attempt::Failed(Err(error)),
            };
            // The caller has to send less, wherever it goes.
            if answer.status() != StatusCode::PAYLOAD_TOO_LARGE
                && !is_from_node(request.uri().path(), &answer)
            {
                let why = Error::of_proxy(&node.server().endpoint, answer.status());
                let would_mislead = traffic == Traffic::Publish && answer.status().is_success();
                return Attempt::Foreign(if would_mislead { Err(why.clone()) } else { Ok(answer) }, why);
            }
            let code = response::refusal(&answer).map(|refusal| refusal.code);
            if code == Some(Code::Busy) {
                return Attempt::Full(Ok(answer));
            }
            // If the node is ready, the refusal is about the request, and every node would give it. One that is leaving is
            // not asked: behind a load balancer, the probe may reach another. One that lacks a replica stays ready.
            if answer.status() == StatusCode::SERVICE_UNAVAILABLE
                && (matches!(code, Some(Code::Leaving | Code::TooFewNodes)) || !self.is_ready(&node).await)
            {
                // A buffer has to hear at once which topic is held, to let the others pass.
                let is_held = code == Some(Code::Full) && matches!(urgency, Urgency::Background { .. });
                return if is_held { Attempt::Full(Ok(answer)) } else { Attempt::Failed(Ok(answer)) };
            }
            if let Some(code @ (Code::Unauthorized | Code::AuthUnavailable)) = code {
                return Attempt::TokenRefused(Ok(answer), code);
            }
            if traffic == Traffic::Publish && answer.status().is_success() {
                self.shared.choice.lock().has_published = true;
            }
            Attempt::Final(Ok(answer))
        };
        self.insist(traffic, Instant::now() + self.patience(), urgency, attempt).await
    }

    /// Send a request once more if the token was renewed, and the old one revoked, while it waited.
    async fn send_with_current_token(
        &self,
        node: &Node,
        request: &Request<Bytes>,
    ) -> Result<Response<Bytes>> {
        let shown = self.token();
        let answer = self.shared.send_as(shown.clone(), node, request.clone(), REQUEST).await?;
        if [StatusCode::UNAUTHORIZED, StatusCode::FORBIDDEN].contains(&answer.status())
            && self.token() != shown
        {
            return self.shared.send(node, request.clone(), REQUEST).await;
        }
        Ok(answer)
    }

    /// Try the nodes in their order, round after round, until one serves the request or a [`Round`] has a verdict.
    async fn insist<T, F: Future<Output = Attempt<T>>>(
        &self,
        traffic: Traffic,
        deadline: Instant,
        urgency: Urgency,
        attempt: impl Fn(Arc<Node>) -> F,
    ) -> Result<T> {
        let _ = timeout_at(deadline, self.discover_once()).await;
        let (mut rounds, time_left) = (0, || deadline.saturating_duration_since(Instant::now()));
        loop {
            let mut round = Round::new();
            for node in self.shared.in_order(traffic) {
                if round.skips(&node, time_left()) {
                    continue;
                }
                if urgency.ignores_pauses(rounds, time_left()) {
                    node.pacing.lock().end_pause();
                }
                let outcome = select! {
                    biased;
                    outcome = attempt(Arc::clone(&node)) => outcome,
                    why = self.until_given_up(&node, urgency, deadline) => Attempt::Failed(Err(why)),
                };
                match outcome {
                    Attempt::Final(result) => {
                        round.blame_others(&self.shared, traffic);
                        return result;
                    }
                    Attempt::Failed(result) => {
                        self.shared.note_failure(&node, result.as_ref().err());
                        if !node.is_out_of_reach() {
                            round.failed = Some(more_telling(round.failed, result));
                        }
                        if Instant::now() >= deadline && !self.shared.has_other(&node) {
                            break;
                        }
                    }
                    Attempt::Full(result) => {
                        node.avoid(traffic);
                        round.full = Some(result);
                    }
                    Attempt::Foreign(result, why) => {
                        round.proxies.push((node, why));
                        round.foreign = Some(more_telling(round.foreign, result));
                    }
                    Attempt::TokenRefused(result, code) => round.refusals.push((node, code, result)),
                }
            }

            rounds += 1;
            let pause = urgency.pause(rounds, time_left());
            if let Some(result) = round.verdict(pause.is_none()) {
                return result;
            }
            sleep(pause.unwrap_or(SILENCE)).await;
        }
    }

    /// Resolves once an attempt should stop waiting for a silent node. The last node that has not failed gets until the `deadline`.
    async fn until_given_up(&self, node: &Node, urgency: Urgency, deadline: Instant) -> Error {
        if let Urgency::Background { sending, .. } = urgency {
            sleep(sending).await;
        }
        loop {
            let why = self.until_unanswered(node).await;
            if self.shared.has_other(node) || Instant::now() >= deadline {
                return why;
            }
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
            // An old failure says nothing about the request that is under way.
            node.pacing.lock().end_pause();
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

    fn in_order(&self, traffic: Traffic) -> Vec<Arc<Node>> {
        self.choice.lock().in_order(traffic)
    }

    /// Whether a node other than this one is worth trying.
    fn has_other(&self, node: &Node) -> bool {
        let is_usable = |other: &Node| !other.has_failed() && !other.is_out_of_reach();
        self.choice.lock().nodes.iter().any(|other| !std::ptr::eq(&**other, node) && is_usable(other))
    }

    fn end_pauses(&self) {
        self.choice.lock().nodes.iter().for_each(|node| node.pacing.lock().end_pause());
    }

    fn note_failure(&self, node: &Node, why: Option<&Error>) {
        let mut choice = self.choice.lock();
        if node.has_failed() {
            return;
        }
        let was_in_use = choice.leave(node);
        drop(choice);
        let (server, why) = (node.server(), why.map_or("it is not ready".to_owned(), Error::to_string));
        if node.is_out_of_reach() {
            return tracing::debug!("not using the node at {server}: {why}");
        }
        tracing::info!("leaving the node at {server}: {why}");
        self.failovers.fetch_add(was_in_use.into(), Relaxed);
        self.http.forget(&server);
        // In a rolling restart, the one before it is back by now.
        self.end_pauses();
        self.doubted.notify_one();
    }

    /// Ask a node whether it is ready, and note that.
    #[bruit_env::compiled_once]
    async fn check(&self, node: &Node) -> bool {
        let mut answer = self.send(node, get("/health/ready"), PROBE).await;
        if !node.is_seed && answer.as_ref().is_err_and(|why| why.kind() == ErrorKind::Certificate) {
            // Now under its other name.
            answer = self.send(node, get("/health/ready"), PROBE).await;
        }
        // A seed may be a proxy that does not pass probes on.
        let passes =
            |status: StatusCode| status == StatusCode::OK || (node.is_seed && status.is_client_error());
        let is_ready = answer.as_ref().is_ok_and(|answer| passes(answer.status())) && !node.is_blocked();
        if is_ready {
            node.set_failed(false);
            self.choice.lock().draw_lots(|| u64::from_le_bytes(self.env.random()));
        } else {
            self.note_failure(node, answer.as_ref().err());
        }
        is_ready
    }

    /// Send a request to one node.
    async fn send(&self, node: &Node, request: Request<Bytes>, bounds: Bounds) -> Result<Response<Bytes>> {
        self.send_as(self.token(), node, request, bounds).await
    }

    async fn send_as(
        &self,
        token: Option<String>,
        node: &Node,
        mut request: Request<Bytes>,
        mut bounds: Bounds,
    ) -> Result<Response<Bytes>> {
        let is_slow_line = self.allows_slow_line.load(Relaxed);
        if is_slow_line {
            if let Some(failure) = node.pacing.lock().hold_back(Instant::now()) {
                return failure;
            }
            bounds.connect = bounds.connect.max(SLOW_LINE);
            bounds.answer = bounds.answer.max(SLOW_LINE);
        }
        // Proxies refuse a POST without a length, and hyper names none for an empty body.
        if request.method() == Method::POST && request.body().is_empty() {
            request.headers_mut().insert(CONTENT_LENGTH, 0.into());
        }
        if let Some(token) = &token {
            request.headers_mut().insert(AUTHORIZATION, self.authorization(node, token)?);
        }
        if let Some(id) = node.id.lock().as_ref().and_then(|id| HeaderValue::try_from(id).ok()) {
            request.headers_mut().insert("bruit-mesh-of", id);
        }
        let (server, target) = (node.server(), request.uri().clone());
        let mut answer = self
            .http
            .ask(&server, request, bounds)
            .await
            .map_err(|error| Error::of_request(&server.endpoint, &error));
        match &answer {
            Ok(answer) if is_from_node(target.path(), answer) => {
                node.hear();
                node.set_blocked(false);
                self.check_answer(node, answer, token.is_some_and(|it| !it.is_empty()))?;
            }
            // The proxy cannot reach the node.
            Ok(page) if matches!(page.status().as_u16(), 502..=504) => {
                answer = Err(Error::of_proxy(&server.endpoint, page.status()));
            }
            Ok(_) => node.hear(),
            Err(error) if error.kind() == ErrorKind::Certificate => node.try_other_name(),
            Err(_) => {}
        }
        if is_slow_line {
            node.pacing.lock().note(target.path(), &answer, Instant::now());
        }
        answer
    }
}

fn get(target: &str) -> Request<Bytes> {
    let mut request = Request::new(Bytes::new());
    *request.uri_mut() = Uri::try_from(target).unwrap_or_default();
    request
}

//! Takes a request through its route: checks, permissions, the handler and the audit. One that matches no route gets NSQ's response.

use std::{
    future::ready,
    sync::{Arc, atomic::AtomicU64},
    time::UNIX_EPOCH,
};

use axum::{
    body::Body,
    extract::Request,
    response::{IntoResponse, Response},
};
use bruit_cluster::ask::ANSWER_MAX;
use bruit_env::BoxFut;
use bruit_http::{
    extension::{Extension, FromPeer, is_from_peer},
    gate,
    origin::Origins,
    page::protect,
    query::Query,
    reply::{self, ApiError},
    rights::Right,
    serve::claim_place,
};
use bruit_wire::auth::Grant;
use bytes::Bytes;
use http::{
    HeaderName, HeaderValue, Method, StatusCode,
    header::{ACCEPT, ALLOW, DATE, LOCATION},
    request::Parts,
};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use parking_lot::Mutex;

use super::{
    HttpState, audit,
    call::{Call, forward},
    route::{Match, Route, Table},
    ui,
};

/// Names a member of the mesh that a request is meant for. An address that a client was told may lead elsewhere from its host.
pub(super) static MESH_OF: HeaderName = HeaderName::from_static("bruit-mesh-of");

/// Which requests a port without TLS refuses.
#[derive(Debug, Clone, Copy)]
pub(super) enum Refusing {
    AllButProbes,
    Changes,
}

/// Answers requests.
pub struct App {
    pub(super) state: HttpState,
    table: Table,
    /// The requests that have to use HTTPS instead, and its port.
    refusing: Option<(Refusing, u16)>,
    origins: Origins,
    /// The header `Date` of the last response, with its second since 1970.
    date: Mutex<Option<(u64, HeaderValue)>>,
    extension: Option<Arc<dyn Extension>>,
    /// Counts the requests for single jobs, so that a connection can tell whether it is the only one that sends them.
    pub(super) job_requests: AtomicU64,
}

impl App {
    pub(super) fn new(state: HttpState, routes: impl IntoIterator<Item = Vec<Route>>) -> Self {
        let table = Table(routes.into_iter().flatten().collect());
        let origins = Origins::new(&state.config);
        Self {
            state,
            table,
            refusing: None,
            origins,
            date: Mutex::default(),
            extension: None,
            job_requests: AtomicU64::new(0),
        }
    }

    pub(super) fn extended(self, extension: Option<Arc<dyn Extension>>) -> Self {
        Self { extension, ..self }
    }

    /// Refuse these requests from now on, and name the port of HTTPS.
    pub(super) fn refusing(self, refusing: Option<(Refusing, u16)>) -> Self {
        Self { refusing, ..self }
    }

    /// Answer another node, for this node alone.
    pub(super) async fn answer_peer(&self, method: &str, target: &str, body: Bytes) -> (u16, Bytes) {
        let request =
            Request::builder().method(method).uri(target).extension(FromPeer).body(Body::from(body));
        // Whatever a peer asks, this node must not ask all others in turn.
        let is_local =
            |request: &Request| Query::of(request.uri()).is_ok_and(|query| query.is("nodes", "here"));
        let Some(request) = request.ok().filter(is_local) else {
            return (StatusCode::BAD_REQUEST.as_u16(), Bytes::new());
        };
        let response = self.answer(request).await;
        let status = response.status().as_u16();
        match Limited::new(response.into_body(), ANSWER_MAX).collect().await {
            Ok(body) => (status, body.to_bytes()),
            Err(error) if error.is::<LengthLimitError>() => {
                (StatusCode::PAYLOAD_TOO_LARGE.as_u16(), Bytes::new())
            }
            Err(_) => (StatusCode::INTERNAL_SERVER_ERROR.as_u16(), Bytes::new()),
        }
    }

    /// Answer a request on the thread that suits it. Publishers and workers stay on that of their connection. All else may read
    /// or change what the background follows, and relies on taking turns with it.
    pub fn answer_client(self: Arc<Self>, request: Request) -> BoxFut<'static, Response> {
        let moves_messages = self.table.route(request.method(), request.uri().path()).is_none_or(|route| {
            route.method == Method::POST && matches!(route.right, Right::Publish | Right::Consume)
        });
        let background = &self.state.env.background;
        let away = (!moves_messages && self.state.env.requests.is_some()).then(|| Arc::clone(background));
        let answer = Box::pin(async move { self.answer(request).await });
        let Some(background) = away else { return answer };
        Box::pin(async move {
            background.hand_over(answer).await.unwrap_or_else(|_| ApiError::internal().into_response())
        })
    }

    pub(super) async fn answer(&self, request: Request) -> Response {
        let refusing = self.refusing.filter(|(which, _)| match which {
            Refusing::AllButProbes => !super::handlers::probes::is_probe(request.uri().path()),
            Refusing::Changes => !request.method().is_safe(),
        });
        self.dated(match refusing {
            Some((_, https_port)) => tls_required(https_port),
            None => self.route(request).await,
        })
    }

    fn is_for_other_mesh(&self, request: &Request) -> bool {
        let Some(named) = request.headers().get(&MESH_OF) else { return false };
        let id = named.to_str().ok().and_then(|id| id.parse().ok());
        id.is_none_or(|id| !self.state.mesh.members().knows_node(id))
    }

    pub(super) fn dated(&self, mut response: Response) -> Response {
        response.headers_mut().insert(DATE, self.date());
        response
    }

    pub(super) fn date(&self) -> HeaderValue {
        let now = self.state.env.wall.now();
        let second = now.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
        let write = || HeaderValue::try_from(httpdate::fmt_http_date(now)).expect("a date is ASCII");
        let mut last = self.date.lock();
        last.take_if(|(of, _)| *of != second);
        last.get_or_insert_with(|| (second, write())).1.clone()
    }

    async fn route(&self, mut request: Request) -> Response {
        let route = self.table.route(request.method(), request.uri().path());
        let extension = self.extension.as_ref().filter(|it| route.is_none() && it.claims(&request));
        // `None` for those who pass without a token wherever they are.
        let client = is_of_client(&request).then(|| gate::client(request.extensions()));
        if let Some(refusal) = client.and_then(|_| self.refusal_of_stranger(&request)) {
            return refuse(extension, &request, refusal);
        }
        if let Some(refusal) = client.and_then(|_| self.origins.refusal_of_name(request.headers())) {
            let (head, body) = request.into_parts();
            let has_token = Box::pin(self.has_valid_token(&head)).await;
            request = Request::from_parts(head, body);
            if !has_token {
                return refuse(extension, &request, refusal);
            }
        }
        if self.is_for_other_mesh(&request) {
            return ApiError::unavailable("this node belongs to another mesh").into_response();
        }
        if let Some(refusal) =
            (route.is_some() || extension.is_some()).then(|| self.origins.refusal(&request)).flatten()
        {
            return refusal;
        }

        let response = match (route, extension) {
            (Some(route), _) => self.serve(route, request).await,
            (None, Some(extension)) => Arc::clone(extension).answer(request).await,
            (None, None) => self.answer_stray(&request),
        };
        // A pull may have begun to wait before this node heard that its mesh requires tokens.
        match client.filter(|_| self.state.gate.is_closed()) {
            Some(client) => gate::refuse(&self.state.gate, client).into_response(),
            None => response,
        }
    }

    /// Without tokens, the address decides. With them, the guard does, since it depends on what is asked for.
    fn refusal_of_stranger(&self, request: &Request) -> Option<ApiError> {
        match self.state.front.guard() {
            Some(_) => None,
            None => gate::check(&self.state.gate, request.extensions()).err(),
        }
    }

    /// A stranger's page has no token, so whoever shows one may use any name.
    async fn has_valid_token(&self, request: &Parts) -> bool {
        let Some(guard) = self.state.front.guard() else { return false };
        guard.grant_of_bearer(request).await.is_some_and(|grant| grant.is_ok())
    }

    /// Answer a request that matches no route.
    fn answer_stray(&self, request: &Request) -> Response {
        match self.table.find(request.method(), request.uri().path()) {
            Match::Redirect(path) => redirect(request, path),
            Match::Options(allow) => [(ALLOW, allow)].into_response(),
            Match::NotAllowed(allow) => {
                ([(ALLOW, allow)], reply::message(StatusCode::METHOD_NOT_ALLOWED, "METHOD_NOT_ALLOWED"))
                    .into_response()
            }
            Match::NotFound if self.leads_to_page(request) => ui::lead(),
            Match::Serve | Match::NotFound => reply::not_found(),
        }
    }

    /// Whether a browser was given the bare address of a node that has a page.
    fn leads_to_page(&self, request: &Request) -> bool {
        let accepts = request.headers().get(ACCEPT).and_then(|accept| accept.to_str().ok());
        request.uri().path() == "/"
            && accepts.is_some_and(|accept| accept.contains("text/html"))
            && self.table.find(request.method(), "/ui/") == Match::Serve
    }

    async fn serve(&self, route: &Route, request: Request) -> Response {
        // In a box of its own, which is freed before the work begins. A pull may wait for a minute.
        let (work, hint) = match Box::pin(self.admit(route, request)).await {
            Ok(admitted) => admitted,
            Err(refusal) => return refusal.into_response(),
        };
        let mut response = reply::hinted(work.await, hint);
        if route.path.starts_with("/ui/") {
            protect(&mut response);
        }
        response
    }

    /// Check a request. Return the work that answers it, and a hint for that answer.
    async fn admit(
        &self,
        route: &Route,
        request: Request,
    ) -> Result<(BoxFut<'static, Response>, Option<String>), ApiError> {
        let (mut parts, body) = request.into_parts();
        // A peer has already authorised and audited its own client.
        let is_from_peer = parts.extensions.get::<FromPeer>().is_some();
        // The guard has to see the query that the handler gets, but a stranger learns nothing about parameters.
        let checked = route.check(&mut parts, is_from_peer);
        let mut refused = None;
        if let Some(guard) = self.state.front.guard().filter(|_| !is_from_peer)
            && let Some(grant) = Box::pin(guard.admit(&parts, route.right, route.own)).await?
        {
            parts.extensions.insert(grant);
            refused = route.waits.then(|| guard.until_refused(&parts, route.right));
        }
        claim_place(&parts, parts.extensions.get::<Arc<Grant>>().map(|grant| &**grant))?;
        let mut hint = checked.map_err(ApiError::invalid)?;

        let query = if route.is_lenient { Ok(Query::lenient(&parts.uri)) } else { Query::of(&parts.uri) };
        let work = match query.map(|query| Call::new(self.state.clone(), query, parts, body)) {
            Ok(call) if route.is_change || route.is_forwarded || route.is_expensive => {
                if route.is_change && !route.reads_body && !is_from_peer {
                    hint = route.check_body(&call).await?.or(hint);
                }
                self.supervised(route, call)
            }
            Ok(call) => (route.handler)(call),
            Err(wrong) => Box::pin(ready(wrong.into_response())),
        };
        let Some(refused) = refused else { return Ok((work, hint)) };
        let work = async move {
            tokio::select! {
                biased;
                answer = work => answer,
                refusal = refused => refusal.into_response(),
            }
        };
        Ok((Box::pin(work), hint))
    }

    /// The work of a route that is forwarded, audited, or done on the thread for expensive requests.
    fn supervised(&self, route: &Route, call: Call) -> BoxFut<'static, Response> {
        let is_from_peer = call.is_from_peer();
        let audit =
            (route.is_audited && !is_from_peer).then(|| (self.state.front.clone(), call.request.clone()));
        let (handler, is_forwarded) = (Arc::clone(&route.handler), route.is_forwarded);
        let expensive = route.is_expensive.then(|| Arc::clone(&self.state.front.expensive));
        // A peer's client has had its turn there, and two nodes must not wait for each other.
        let reads_messages = route.right == Right::Consume && !is_from_peer;
        let work = async move {
            let forwarded = if is_forwarded { forward(&call).await? } else { None };
            let response = match (forwarded, expensive) {
                (Some(response), _) => response,
                (None, None) => handler(call).await,
                (None, Some(expensive)) => {
                    let _turn = if reads_messages { expensive.turn().await } else { None };
                    expensive.run(handler(call)).await
                }
            };
            if let Some((front, request)) = audit.filter(|_| response.status().is_success()) {
                audit::record(&front, &request, response.extensions().get());
            }
            Ok(response)
        };

        let state = self.state.clone();
        let is_change = route.is_change;
        let may_be_long = route.is_expensive && route.method == Method::GET && !is_from_peer;
        Box::pin(async move {
            // A client that disconnects must not leave a change half done, or unrecorded.
            let response = if is_change { state.finish(work).await } else { work.await }.into_response();
            if may_be_long { state.front.expensive.admit(response).await } else { response }
        })
    }
}

/// Whether a request is neither a probe, nor another node's.
fn is_of_client(request: &Request) -> bool {
    !gate::is_probe(request.uri().path()) && !is_from_peer(request)
}

/// Refuse a request in the form of the API that it is for.
fn refuse(extension: Option<&Arc<dyn Extension>>, request: &Request, refusal: ApiError) -> Response {
    match extension {
        Some(extension) => extension.refuse(request, refusal),
        None => refusal.into_response(),
    }
}

/// Tell a client of plain HTTP to use TLS. The text is exactly nsqd's: nsqadmin and others read the port.
fn tls_required(https_port: u16) -> Response {
    let body = format!(r#"{{"message": "TLS_REQUIRED", "https_port": {https_port}}}"#);
    let response = (StatusCode::FORBIDDEN, reply::json_bytes(body.into())).into_response();
    reply::with_refusal(response, bruit_wire::refusal::Code::TlsRequired.into())
}

/// Redirect the client to the right spelling of its path, with its query.
fn redirect(request: &Request, mut path: String) -> Response {
    // Clients repeat a GET anyway. Other requests must be repeated with the same method and body.
    let status = match *request.method() {
        Method::GET => StatusCode::MOVED_PERMANENTLY,
        _ => StatusCode::TEMPORARY_REDIRECT,
    };
    if let Some(query) = request.uri().query() {
        path.push('?');
        path.push_str(query);
    }
    let Ok(location) = HeaderValue::from_bytes(path.as_bytes()) else {
        return reply::not_found();
    };
    (status, [(LOCATION, location)]).into_response()
}

//! Routing of requests, with NSQ's answers to those that match no route.

use std::{future::ready, sync::Arc, time::UNIX_EPOCH};

use axum::{
    body::Body,
    extract::Request,
    response::{IntoResponse, Response},
};
use bruit_cluster::ask::ANSWER_MAX;
use bruit_env::BoxFut;
use bruit_http::{
    extension::{Extension, FromPeer},
    guard::Right,
    origin::Origins,
    own::Own,
    page::protect,
    query::Query,
    reply::{self, ApiError},
};
use bytes::Bytes;
use futures_util::FutureExt;
use http::{
    HeaderValue, Method, StatusCode,
    header::{ACCEPT, ALLOW, DATE, LOCATION},
    request::Parts,
};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use parking_lot::Mutex;

use super::{
    HttpState, audit,
    call::{Call, STRAY_BODY_MAX, forward},
    parameters::{self, Caller, Checked, Parameter},
    ui,
};

type Handler = Arc<dyn Fn(Call) -> BoxFut<'static, Response> + Send + Sync>;

/// A row of the table in `endpoints`.
pub(super) struct Route {
    pub(super) method: Method,
    /// The last segment may be a placeholder for one segment (`/config/{opt}`) or for several (`/ui/{*file}`).
    pub(super) path: &'static str,
    /// What comes before the placeholder, and the rest.
    placeholder: Option<(&'static str, &'static str)>,
    pub(super) right: Right,
    /// Which names a token without that right has to manage instead.
    own: Option<Own>,
    /// Whether it may wait for messages, and so outlast its token.
    waits: bool,
    handler: Handler,
    /// `None` ignores unknown parameters, as NSQ does.
    pub(super) parameters: Option<Vec<Parameter>>,
    /// Parameters that it must not ignore, and cannot obey.
    refused: Vec<&'static str>,
    /// Whether it runs to its end, also if the client hangs up.
    is_change: bool,
    /// Whether the handler of a change looks at the body.
    reads_body: bool,
    is_audited: bool,
    is_forwarded: bool,
    is_lenient: bool,
    /// Whether its work may grow with what the node holds. That is assumed of whatever reads.
    is_expensive: bool,
}

/// What an `async` handler returns.
pub(super) trait Answering: Future<Output: IntoResponse> + Send + 'static {}

impl<F: Future<Output: IntoResponse> + Send + 'static> Answering for F {}

pub(super) fn get<F: Answering>(path: &'static str, right: Right, handler: fn(Call) -> F) -> Route {
    Route::new(Method::GET, path, right, handler)
}

pub(super) fn post<F: Answering>(path: &'static str, right: Right, handler: fn(Call) -> F) -> Route {
    Route::new(Method::POST, path, right, handler)
}

pub(super) fn put<F: Answering>(path: &'static str, right: Right, handler: fn(Call) -> F) -> Route {
    Route::new(Method::PUT, path, right, handler)
}

/// Which requests a port without TLS refuses.
#[derive(Debug, Clone, Copy)]
pub(super) enum Refusing {
    AllButProbes,
    Changes,
}

/// Marks a request that [`Endpoints::call`](super::Endpoints::call) makes for a client whose rights it has checked.
#[derive(Debug, Clone, Copy)]
pub(super) struct Admitted;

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
}

impl App {
    pub(super) fn new(state: HttpState, routes: impl IntoIterator<Item = Vec<Route>>) -> Self {
        let table = Table(routes.into_iter().flatten().collect());
        let origins = Origins::new(&state.config);
        Self { state, table, refusing: None, origins, date: Mutex::default(), extension: None }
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
    pub(super) fn answer_client(self: Arc<Self>, request: Request) -> BoxFut<'static, Response> {
        let moves_messages = self.table.route(request.method(), request.uri().path()).is_none_or(|route| {
            route.method == Method::POST && matches!(route.right, Right::Publish | Right::Consume)
        });
        let background = &self.state.env.background;
        let away = (!moves_messages && background.for_requests().is_some()).then(|| Arc::clone(background));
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

    async fn route(&self, request: Request) -> Response {
        let route = self.table.route(request.method(), request.uri().path());
        let extension = self.extension.as_ref().filter(|it| route.is_none() && it.claims(&request));
        if let Some(refusal) =
            (route.is_some() || extension.is_some()).then(|| self.origins.refusal(&request)).flatten()
        {
            return refusal;
        }
        match (route, extension) {
            (Some(route), _) => self.serve(route, request).await,
            (None, Some(extension)) => Arc::clone(extension).answer(request).await,
            (None, None) => self.answer_stray(&request),
        }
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
        let is_admitted = is_from_peer || parts.extensions.get::<Admitted>().is_some();
        let mut refused = None;
        if let Some(guard) = self.state.front.guard().filter(|_| !is_admitted)
            && let Some(grant) = Box::pin(guard.admit_or_team(&parts, route.right, route.own)).await?
        {
            parts.extensions.insert(grant);
            refused = route.waits.then(|| guard.until_refused(&parts, route.right));
        }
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

/// Tell a client of plain HTTP to use TLS. The text is exactly nsqd's: nsqadmin and others read the port.
fn tls_required(https_port: u16) -> Response {
    let body = format!(r#"{{"message": "TLS_REQUIRED", "https_port": {https_port}}}"#);
    (StatusCode::FORBIDDEN, reply::json_bytes(body.into())).into_response()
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
    let Ok(location) = HeaderValue::try_from(path) else {
        return reply::not_found();
    };
    (status, [(LOCATION, location)]).into_response()
}

struct Table(Vec<Route>);

/// What to do with a request.
#[derive(Debug, PartialEq, Eq)]
enum Match {
    Serve,
    Redirect(String),
    Options(String),
    NotAllowed(String),
    NotFound,
}

impl Table {
    /// Match in NSQ's order: a route, then a sloppy spelling of a route **of the same method**, then OPTIONS, then
    /// another method's route.
    fn find(&self, method: &Method, path: &str) -> Match {
        if self.route(method, path).is_some() {
            return Match::Serve;
        }
        let mut same_method = self.0.iter().filter(|route| route.method == method);
        let segments = clean_segments(path);
        if let Some(fixed) = same_method.find_map(|route| route.fix(&segments)) {
            return Match::Redirect(fixed);
        }
        match (self.allow(path), method) {
            (Some(allow), &Method::OPTIONS) => Match::Options(allow),
            (Some(allow), _) => Match::NotAllowed(allow),
            (None, _) => Match::NotFound,
        }
    }

    fn route(&self, method: &Method, path: &str) -> Option<&Route> {
        // Some balancers probe with HEAD. NSQ's endpoints refuse it.
        let method =
            if method == Method::HEAD && path.starts_with("/health/") { &Method::GET } else { method };
        self.0.iter().find(|route| route.matches(path) && route.method == method)
    }

    /// The methods of `path`, sorted, or those of the whole table for `*`. `None` if there are none.
    fn allow(&self, path: &str) -> Option<String> {
        let routes = self.0.iter().filter(|route| path == "*" || route.matches(path));
        let mut methods: Vec<&str> = routes.map(|route| route.method.as_str()).collect();
        if methods.is_empty() {
            return None;
        }
        methods.push("OPTIONS");
        methods.sort_unstable();
        methods.dedup();
        Some(methods.join(", "))
    }
}

impl Route {
    fn new<F: Answering>(method: Method, path: &'static str, right: Right, handler: fn(Call) -> F) -> Self {
        let handler: Handler = Arc::new(move |call| Box::pin(handler(call).map(IntoResponse::into_response)));
        let is_expensive = method == Method::GET && right != Right::Anyone;
        let (parameters, is_audited) = (None, right == Right::Admin);
        Self {
            method,
            path,
            placeholder: path.split_once('{'),
            right,
            own: None,
            waits: false,
            handler,
            parameters,
            refused: Vec::new(),
            is_change: is_audited,
            reads_body: false,
            is_audited,
            is_forwarded: false,
            is_lenient: false,
            is_expensive,
        }
    }

    /// Also admit a token with the permission `manage` for the names that the request is about.
    pub(super) fn or_own(self, own: Own) -> Self {
        Self { own: Some(own), ..self }
    }

    /// End the request if its token is revoked while it waits. The handler must be safe to cancel.
    pub(super) fn waiting(self) -> Self {
        Self { waits: true, ..self }
    }

    /// Call the handler even if the query cannot be decoded. NSQ only notices that where it reads the query.
    pub(super) fn lenient(self) -> Self {
        Self { is_lenient: true, ..self }
    }

    /// Accept these parameters. One that no call of `takes` lists is refused, or ignored with a hint if this is a GET.
    pub(super) fn takes(mut self, parameters: &[Parameter]) -> Self {
        self.parameters.get_or_insert_default().extend_from_slice(parameters);
        self
    }

    /// Refuse a request for a dry run, which would be a real one.
    pub(super) fn never_dry(mut self) -> Self {
        self.refused.extend(parameters::DRY);
        self
    }

    /// Also refuse a selection of messages, since all would go.
    pub(super) fn drops_all(mut self) -> Self {
        self.refused.extend(parameters::SELECTING);
        self.never_dry()
    }

    /// The handler looks at the body itself.
    pub(super) fn reading_body(self) -> Self {
        Self { reads_body: true, ..self }
    }

    /// Accept `at=NODE_ID`, and forward the request to that node.
    pub(super) fn at_any_node(self) -> Self {
        Self { is_forwarded: true, ..self.takes(&[parameters::text("at")]) }
    }

    /// Answer without waiting for expensive requests. The handler must not compute for long.
    pub(super) fn cheap(self) -> Self {
        Self { is_expensive: false, ..self }
    }

    /// A change that may search many messages.
    pub(super) fn expensive(self) -> Self {
        Self { is_expensive: true, ..self }
    }

    /// The handler calls an operation of [`bruit_queues`], which records the change itself.
    pub(super) fn audited_below(self) -> Self {
        Self { is_audited: false, ..self }
    }

    pub(super) fn unaudited(self) -> Self {
        Self { is_change: false, is_audited: false, ..self }
    }

    /// Validate the request's parameters, and normalise them for the handler. Return a hint about those that are ignored.
    fn check(&self, request: &mut Parts, is_from_peer: bool) -> Result<Option<String>, String> {
        let (path, query) = (request.uri.path(), request.uri.query().unwrap_or_default());
        // A peer has already done its part.
        if !self.refused.is_empty() && !is_from_peer {
            parameters::check_absent(&self.refused, query)?;
        }
        let Some(known) = &self.parameters else { return Ok(None) };
        let caller = match is_from_peer {
            true => Caller::Peer,
            false if self.method == Method::GET => Caller::Reads,
            false => Caller::Changes,
        };
        let Checked { query, hint } = parameters::check(known, query, caller)?;
        if let Some(query) = query {
            request.uri = format!("{path}?{query}").parse().map_err(|_| "the URL is too long".to_owned())?;
        }
        Ok(hint)
    }

    /// Check that a body which is not read holds no parameter. Return a hint if there is one.
    async fn check_body(&self, call: &Call) -> Result<Option<String>, ApiError> {
        let limit = call.state.config.limits.max_body_size.max(STRAY_BODY_MAX);
        let body = match call.body(limit, "BODY_TOO_BIG").await {
            // Nobody writes parameters of that size.
            Err(error) if error.status == StatusCode::PAYLOAD_TOO_LARGE => {
                return Ok(Some(parameters::BODY_IGNORED.to_owned()));
            }
            body => body?,
        };
        let known = self.parameters.iter().flatten().map(|parameter| parameter.name);
        let names = Vec::from_iter(known.chain(self.refused.iter().copied()));
        parameters::check_stray_body(&body, &names, &call.query).map_err(ApiError::invalid)
    }

    fn matches(&self, path: &str) -> bool {
        match self.placeholder {
            None => path == self.path,
            Some((prefix, name)) => path
                .strip_prefix(prefix)
                .is_some_and(|value| !value.is_empty() && (name.starts_with('*') || !value.contains('/'))),
        }
    }

    /// This route's path, if `segments` spell it apart from case. The path comes from the table, so a redirect
    /// never leads to another host, whatever the request was.
    fn fix(&self, segments: &[&str]) -> Option<String> {
        let own = clean_segments(self.path);
        let pairs = || own.iter().zip(segments);
        if own.len() != segments.len()
            || !pairs().all(|(own, given)| own.starts_with('{') || own.eq_ignore_ascii_case(given))
        {
            return None;
        }
        let fixed = pairs().flat_map(|(own, given)| ["/", if own.starts_with('{') { given } else { own }]);
        Some(fixed.chain(self.path.ends_with('/').then_some("/")).collect())
    }
}

/// The segments of a path, without empty ones, and with `.` and `..` resolved.
fn clean_segments(path: &str) -> Vec<&str> {
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            other => segments.push(other),
        }
    }
    segments
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(method: &str, path: &str) -> Match {
        let route = |method, path| Route::new(method, path, Right::Anyone, |_| async {});
        let table = Table(vec![
            route(Method::GET, "/ping"),
            route(Method::POST, "/topic/create"),
            route(Method::GET, "/config/{opt}"),
            route(Method::PUT, "/config/{opt}"),
            route(Method::GET, "/ui/"),
            route(Method::GET, "/ui/data"),
            route(Method::GET, "/ui/{*file}"),
        ]);
        table.find(&Method::from_bytes(method.as_bytes()).unwrap(), path)
    }

    #[test]
    fn known_paths_are_served() {
        assert_eq!(find("GET", "/ping"), Match::Serve);
        assert_eq!(find("POST", "/topic/create"), Match::Serve);
        assert_eq!(find("PUT", "/config/log_level"), Match::Serve);
        for path in ["/ui/", "/ui/data", "/ui/0123/screens/topic.js"] {
            assert_eq!(find("GET", path), Match::Serve, "{path}");
        }
    }

    #[test]
    fn a_sloppy_path_is_redirected_to_the_route_of_the_same_method() {
        for sloppy in ["/ping/", "/PING", "//ping", "/./ping", "/topic/../Ping//"] {
            assert_eq!(find("GET", sloppy), Match::Redirect("/ping".to_owned()), "{sloppy}");
        }
        assert_eq!(find("GET", "/ui"), Match::Redirect("/ui/".to_owned()));
        assert_eq!(find("POST", "/topic//create"), Match::Redirect("/topic/create".to_owned()));
        assert_eq!(find("GET", "/topic/create/"), Match::NotFound);
        assert_eq!(find("GET", "/Config/Log_Level/"), Match::Redirect("/config/Log_Level".to_owned()));
    }

    #[test]
    fn another_method_is_told_which_ones_there_are() {
        assert_eq!(find("POST", "/ping"), Match::NotAllowed("GET, OPTIONS".to_owned()));
        assert_eq!(find("HEAD", "/ping"), Match::NotAllowed("GET, OPTIONS".to_owned()));
        assert_eq!(find("BREW", "/topic/create"), Match::NotAllowed("OPTIONS, POST".to_owned()));
        assert_eq!(find("DELETE", "/config/x"), Match::NotAllowed("GET, OPTIONS, PUT".to_owned()));
    }

    #[test]
    fn options_lists_the_methods_of_a_path_or_of_the_server() {
        assert_eq!(find("OPTIONS", "/config/x"), Match::Options("GET, OPTIONS, PUT".to_owned()));
        assert_eq!(find("OPTIONS", "*"), Match::Options("GET, OPTIONS, POST, PUT".to_owned()));
    }

    #[test]
    fn other_paths_do_not_exist() {
        for path in ["/", "", "/pings", "/config", "/config/", "/config/a/b", "/topic", "/../.."] {
            assert_eq!(find("GET", path), Match::NotFound, "{path}");
        }
        assert_eq!(find("GET", "*"), Match::NotAllowed("GET, OPTIONS, POST, PUT".to_owned()));
    }
}

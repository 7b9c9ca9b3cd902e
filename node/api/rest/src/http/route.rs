//! Routes: what each requires of a request, and which one a request matches.

use std::sync::Arc;

use axum::response::{IntoResponse, Response};
use bruit_env::BoxFut;
use bruit_http::{
    own::Own,
    reply::{self, ApiError},
    rights::Right,
};
use futures_util::FutureExt;
use http::{Method, StatusCode, request::Parts};

use super::{
    call::{Call, STRAY_BODY_MAX},
    parameters::{self, Caller, Checked, Parameter},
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
    pub(super) own: Option<Own>,
    /// Whether it may wait for messages, and so outlast its token.
    pub(super) waits: bool,
    pub(super) handler: Handler,
    /// `None` ignores unknown parameters, as NSQ does.
    pub(super) parameters: Option<Vec<Parameter>>,
    /// Parameters that it must not ignore, and cannot obey.
    refused: Vec<&'static str>,
    /// Whether it runs to its end, also if the client hangs up.
    pub(super) is_change: bool,
    /// Whether the handler of a change looks at the body.
    pub(super) reads_body: bool,
    pub(super) is_audited: bool,
    pub(super) is_forwarded: bool,
    pub(super) is_lenient: bool,
    /// Whether its work may grow with what the node holds. That is assumed of whatever reads.
    pub(super) is_expensive: bool,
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

pub(super) struct Table(pub(super) Vec<Route>);

/// What to do with a request.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Match {
    Serve,
    Redirect(String),
    Options(String),
    NotAllowed(String),
    NotFound,
}

impl Table {
    /// Match in NSQ's order: a route, then a sloppy spelling of a route **of the same method**, then OPTIONS, then
    /// another method's route.
    pub(super) fn find(&self, method: &Method, path: &str) -> Match {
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

    pub(super) fn route(&self, method: &Method, path: &str) -> Option<&Route> {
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
    pub(super) fn check(&self, request: &mut Parts, is_from_peer: bool) -> Result<Option<String>, String> {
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
    pub(super) async fn check_body(&self, call: &Call) -> Result<Option<String>, ApiError> {
        let limit = call.state.config.limits.max_body_size.max(STRAY_BODY_MAX);
        let body = match call.body(limit, &reply::BODY_TOO_BIG).await {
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

//! The HTTP server: who may do what, and which part answers a request.

use std::{net::SocketAddr, sync::Arc};

use axum::{
    extract::Request,
    response::{IntoResponse, Response},
};
use bruit_access::gate::{self as access, Credentials, Gate};
use bruit_broker::Limits;
use bruit_env::{Env, exit::Exiting};
use bruit_http::{
    body::Bodies,
    gate,
    origin::{self, Origins},
    reply,
    serve::{self, Prelude, Service},
};
use bruit_wire::trust::Trusted;
use bytes::Bytes;
use http::{
    HeaderName, StatusCode,
    header::{ACCEPT, LOCATION},
    request::Parts,
};

use crate::{
    api, page,
    proxy::Proxy,
    upstream::{Round, Upstreams},
};

/// Largest body of a request. An MPUB may have 5 MiB by default.
const BODY_MAX: usize = 16 << 20;
/// Most connections at once.
const CONNECTIONS_MAX: u32 = 256;

/// The settings of the server.
#[derive(Debug)]
pub struct Nsqadmin {
    /// The servers behind it.
    pub upstreams: Upstreams,
    /// The path below which it serves, without a trailing slash.
    pub base_path: String,
    /// Names under which browsers reach it.
    pub hosts: Vec<String>,
    /// The other hosts that it serves. It cannot check a token, and the nodes take its requests for those of its own host.
    pub trust: Option<Trusted>,
    /// Users who may change things. If empty, everybody may.
    pub admins: Vec<String>,
    /// The header in which an authenticating proxy names the user.
    pub user_header: HeaderName,
}

struct Server {
    settings: Nsqadmin,
    env: Env,
    gate: Gate,
    origins: Origins,
    bodies: Bodies,
    proxy: Proxy,
}

/// Serve at `address` until `exit`. `ready` gets the address in use.
///
/// # Errors
/// The address cannot be listened on.
pub async fn serve(
    settings: Nsqadmin,
    address: SocketAddr,
    env: &Env,
    exit: Exiting,
    ready: impl FnOnce(SocketAddr),
) -> std::io::Result<()> {
    let listener = env.net.listen(address).await?;
    ready(listener.local_addr()?);
    let (origins, bodies) = (Origins::of(settings.hosts.clone()), Bodies::new(&Limits::default()));
    let gate = Gate::new(access::Server::Nsqadmin, settings.trust.clone(), Credentials::None);
    let server =
        Arc::new(Server { settings, env: env.clone(), gate, origins, bodies, proxy: Proxy::default() });
    let service: Service = Arc::new(move |request| {
        let server = Arc::clone(&server);
        Box::pin(async move { server.answer(request).await })
    });
    let ended =
        serve::serve(listener, Prelude::None, service, Arc::clone(&env.background), exit, CONNECTIONS_MAX);
    ended.await.map_err(std::io::Error::other)
}

impl Server {
    #[bruit_env::compiled_once]
    async fn answer(&self, request: Request) -> Response {
        if let Some(refusal) = self.origins.refusal(&request) {
            return refusal;
        }
        let (mut head, body) = request.into_parts();
        if !head.uri.path().strip_prefix(&self.settings.base_path).is_some_and(gate::is_probe)
            && let Some(refusal) = gate::check(&self.gate, &head.extensions)
                .err()
                .or_else(|| self.origins.refusal_of_name(&head.headers))
        {
            return refusal.into_response();
        }
        origin::pass_as("nsqadmin", &mut head.headers);

        let path = match head.uri.path().strip_prefix(&self.settings.base_path) {
            Some("") => "/",
            Some(path) if path.starts_with('/') => path,
            _ => return StatusCode::NOT_FOUND.into_response(),
        };
        if !head.method.is_safe() && !matches!(path, "/ui/login" | "/ui/logout") && !self.is_admin(&head) {
            return reply::message(StatusCode::FORBIDDEN, "FORBIDDEN");
        }
        match self.bodies.take(&head.headers, body, BODY_MAX, &reply::BODY_TOO_BIG).await {
            Ok(body) => self.route(&head, path, Bytes::copy_from_slice(&body)).await,
            Err(error) => error.into_response(),
        }
    }

    fn is_admin(&self, head: &Parts) -> bool {
        let Nsqadmin { admins, user_header, .. } = &self.settings;
        admins.is_empty()
            || head.headers.get(user_header).is_some_and(|user| admins.iter().any(|admin| user == admin))
    }

    async fn route(&self, head: &Parts, path: &str, body: Bytes) -> Response {
        let Nsqadmin { upstreams, base_path, .. } = &self.settings;
        if let Some(path) = path.strip_prefix("/api/") {
            let round = Round::new(upstreams, &head.headers);
            return api::answer(&round, head, path, &body, self.env.wall_ms() / 1000).await;
        }
        if let Some(name) = path.strip_prefix("/nsq/") {
            return page::file(name);
        }
        if path == "/config/nsqlookupd_http_addresses" && head.method.is_safe() {
            return reply::json(&Vec::from_iter(upstreams.lookupds.iter().map(|it| it.endpoint.to_string())));
        }
        if let Some(screen) = bookmark(head, path) {
            let location = match self.proxy.has_only_bruit(upstreams).await {
                true => format!("{base_path}/ui/{screen}"),
                false => format!("{base_path}/nsq/#{path}"),
            };
            return (StatusCode::FOUND, [(LOCATION, location)]).into_response();
        }
        let target = head.uri.query().map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"));
        match self.proxy.forward(upstreams, head, &target, body).await {
            Some(answer) => answer,
            None if path == "/ping" => reply::text("OK"),
            None => {
                let known = Vec::from_iter(upstreams.all().map(ToString::to_string)).join(", ");
                let why = format!("no node of bruit responds at {known}, nor one that it knows");
                reply::message(StatusCode::BAD_GATEWAY, &why)
            }
        }
    }
}

/// If `path` is one of nsqadmin's pages, the screen of the web UI that replaces it.
fn bookmark(head: &Parts, path: &str) -> Option<String> {
    let accept = head.headers.get(ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
    // Programs get a node's JSON at these paths.
    let is_for_node = matches!(path, "/topics" | "/nodes" | "/lookup") && !accept.contains("text/html");
    match path.split('/').nth(1).filter(|_| head.method.is_safe() && !is_for_node)? {
        "" | "counter" => Some(String::new()),
        "topics" => Some(format!("#{path}")),
        "lookup" => Some("#/topics".to_owned()),
        "nodes" => Some("#/mesh".to_owned()),
        _ => None,
    }
}

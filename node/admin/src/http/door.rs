//! The web UI of a mesh at an address outside of it: every request is handed to one of its nodes, as nsqadmin stands before nsqds.

use std::{convert::Infallible, net::SocketAddr, sync::Arc, time::Duration};

use axum::{
    body::Body,
    extract::Request,
    http::{
        HeaderMap, HeaderName, Method, StatusCode, Uri,
        header::{CONNECTION, CONTENT_LENGTH, DATE, HOST, ORIGIN, TRANSFER_ENCODING},
    },
    response::{IntoResponse, Response},
};
use bruit_access::http_client::{Bounds, HttpClient, HttpServer};
use bruit_broker::Limits;
use bruit_env::{Env, exit::Exiting};
use bruit_wire::Endpoint;
use bytes::Bytes;
use hyper::{body::Incoming, service::service_fn};
use parking_lot::Mutex;
use serde::Deserialize;

use super::{body::Bodies, origin::Origins, reply, serve::serve_with};

/// Largest body that is handed on. An MPUB may have 5 MiB by default.
const BODY_MAX: usize = 16 << 20;
/// Most connections at once.
const CONNECTIONS_MAX: u32 = 256;
/// Headers that belong to one connection, or that the way itself sets.
const OF_THE_WAY: [HeaderName; 5] = [CONNECTION, TRANSFER_ENCODING, CONTENT_LENGTH, DATE, HOST];

/// Hands requests to a mesh.
#[derive(Debug)]
pub struct Door {
    /// Nodes, or nsqlookupds that know some.
    pub known: Vec<HttpServer>,
    /// The path below which the page is served, without a slash at its end.
    pub base_path: String,
    /// Names under which browsers reach this address.
    pub hosts: Vec<String>,
    /// Sends the requests.
    pub client: HttpClient,
    /// How long a node may take.
    pub patience: (Duration, Duration),
}

/// A door with the node that answered last.
struct Open {
    door: Door,
    origins: Origins,
    bodies: Bodies,
    current: Mutex<Option<HttpServer>>,
    /// Nodes that others have named.
    learnt: Mutex<Vec<HttpServer>>,
}

/// The part of `/nodes` that is needed.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Nodes {
    producers: Vec<Producer>,
}

#[derive(Deserialize)]
struct Producer {
    broadcast_address: String,
    http_port: u16,
}

/// Serve the web UI of a mesh at `address` until `exit` is told. `ready` gets the address in use.
///
/// # Errors
/// The address cannot be listened on.
pub async fn serve_door(
    door: Door,
    address: SocketAddr,
    env: &Env,
    exit: Exiting,
    ready: impl FnOnce(SocketAddr),
) -> std::io::Result<()> {
    let listener = env.net.listen(address).await?;
    ready(listener.local_addr()?);
    let origins = Origins::of(door.hosts.clone());
    let bodies = Bodies::new(&Limits::default());
    let open = Arc::new(Open { door, origins, bodies, current: Mutex::default(), learnt: Mutex::default() });
    let service = service_fn(move |request: hyper::Request<Incoming>| {
        let open = Arc::clone(&open);
        async move { Ok::<_, Infallible>(open.answer(request.map(Body::new)).await) }
    });
    serve_with(listener, None, service, &*env.background, exit, CONNECTIONS_MAX).await;
    Ok(())
}

impl Open {
    async fn answer(&self, request: Request) -> Response {
        if let Some(refusal) = self.origins.refusal(&request) {
            return refusal;
        }
        let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
        let Some(path) =
            path.strip_prefix(&self.door.base_path).filter(|path| path.is_empty() || path.starts_with('/'))
        else {
            return StatusCode::NOT_FOUND.into_response();
        };
        let target = if path.is_empty() { "/" } else { path }.to_owned();
        let (parts, body) = request.into_parts();
        let body = match self.bodies.take(&parts.headers, body, BODY_MAX).await {
            Ok(body) => Bytes::copy_from_slice(&body),
            Err(error) => return error.reply("BODY_TOO_BIG").into_response(),
        };
        let current = self.current.lock().clone();
        if let Some(node) = current
            && let Some(answer) = self.ask(&node, &parts.method, &target, &parts.headers, body.clone()).await
        {
            return answer;
        }
        let Some(node) = self.find().await else { return self.nobody() };
        *self.current.lock() = Some(node.clone());
        let answer = self.ask(&node, &parts.method, &target, &parts.headers, body).await;
        answer.unwrap_or_else(|| self.nobody())
    }

    /// Hand a request to a node. `None` if it gives no answer.
    async fn ask(
        &self,
        node: &HttpServer,
        method: &Method,
        target: &str,
        headers: &HeaderMap,
        body: Bytes,
    ) -> Option<Response> {
        let mut request =
            Request::builder().method(method).uri(target.parse::<Uri>().ok()?).body(body).ok()?;
        *request.headers_mut() = without(headers, &OF_THE_WAY);
        // It was judged here: the node does not know the name of this address.
        request.headers_mut().remove(ORIGIN);
        let (connect, answer) = self.door.patience;
        let bounds = Bounds { connect, answer, body_max: 256 << 20 };
        let answer = self.door.client.ask(node, request, bounds).await.ok()?;
        let (parts, body) = answer.into_parts();
        let mut response = Response::new(Body::from(body));
        *response.status_mut() = parts.status;
        *response.headers_mut() = without(&parts.headers, &OF_THE_WAY);
        Some(response)
    }

    /// Find a node that has a page: one that is known, or one that these know.
    async fn find(&self) -> Option<HttpServer> {
        let mut candidates = self.door.known.clone();
        candidates.extend(self.learnt.lock().iter().cloned());
        for known in &self.door.known {
            let Some(answer) = self.fetch(known, "/nodes").await else { continue };
            let nodes: Nodes = serde_json::from_slice(&answer).unwrap_or_default();
            let named = nodes.producers.iter().filter_map(|node| {
                let endpoint = Endpoint::new(&node.broadcast_address, node.http_port)?;
                Some(HttpServer { endpoint, secure: known.secure })
            });
            let named: Vec<HttpServer> = named.collect();
            candidates.extend(named.iter().cloned());
            *self.learnt.lock() = named;
        }
        for candidate in candidates {
            if self.fetch(&candidate, "/ui/").await.is_some() {
                return Some(candidate);
            }
        }
        None
    }

    async fn fetch(&self, server: &HttpServer, target: &str) -> Option<Bytes> {
        let (connect, answer) = self.door.patience;
        let bounds = Bounds { connect, answer, body_max: 64 << 20 };
        let request = Request::builder().uri(target).body(Bytes::new()).ok()?;
        let answer = self.door.client.ask(server, request, bounds).await.ok()?;
        answer.status().is_success().then(|| answer.into_body())
    }

    fn nobody(&self) -> Response {
        let known: Vec<String> = self.door.known.iter().map(ToString::to_string).collect();
        let why = format!("no node of bruit answers at {}, nor one that it knows", known.join(", "));
        reply::message(StatusCode::BAD_GATEWAY, &why)
    }
}

fn without(headers: &HeaderMap, names: &[HeaderName]) -> HeaderMap {
    let mut headers = headers.clone();
    names.iter().for_each(|name| drop(headers.remove(name)));
    headers
}

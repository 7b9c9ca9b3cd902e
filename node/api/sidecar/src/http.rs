//! HTTP: passes on what applications ask of a node, and answers probes and lookups itself.
//!
//! A request is read whole, since it may have to be sent to a second node.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use axum::{
    body::Body,
    extract::Request,
    response::{IntoResponse, Response},
};
use bruit_access::gate::Gate;
use bruit_broker::Limits;
use bruit_client::{nodes::Nodes, response};
use bruit_config::{BRUIT_VERSION, NSQ_VERSION};
use bruit_env::BoxFut;
use bruit_http::{
    body::{Bodies, Received},
    gate,
    origin::{is_beyond_sites, is_of_browser},
    reply::{self, Answer, ApiError},
    sidecar,
};
use bruit_sqs::buffered::Intake;
use bruit_wire::{human::counted, refusal::Code};
use bytes::Bytes;
use http::{
    HeaderMap, HeaderValue, Method, StatusCode,
    header::{AUTHORIZATION, CONNECTION, HOST, ORIGIN},
    request::Parts,
};
use serde_json::json;
use tokio::time::{Instant, timeout};

use crate::{
    OUTPUT_MAX, Settings,
    buffer::{Backlog, Buffer, barrier::Change, damage},
    metrics::Metrics,
    presence::{Presence, Trouble},
    sqs,
};

/// The POSTs that are passed on beside SQS's. None does harm if a node gets it twice, apart from a repeated message.
const PASSED: [&str; 15] = [
    "/pub",
    "/mpub",
    "/publish",
    "/publish/batch",
    "/pull",
    "/ack",
    "/nack",
    "/extend",
    "/unsubscribe",
    "/read",
    "/topic/create",
    "/channel/create",
    "/declare",
    "/messages/cancel",
    "/messages/promote",
];
/// The GETs that are passed on.
const READS: [&str; 4] = ["/messages", "/messages/errors", "/mesh/queues", "/policies"];
/// Headers that are about one connection.
const OF_CONNECTION: [&str; 7] =
    ["connection", "keep-alive", "proxy-connection", "te", "transfer-encoding", "upgrade", "expect"];
/// Most bytes in the bodies of all requests.
const BODIES_MAX: usize = 64 << 20;
/// How long a request waits for a new token after the old one has ceased to work. A changed file takes two seconds to be read.
const TOKEN_WAIT: Duration = Duration::from_secs(4);
/// How long GetQueueUrl waits for a node if there is a buffer.
const URL_WAIT: Duration = Duration::from_secs(3);

pub(crate) struct Front {
    nodes: Nodes,
    gate: Arc<Gate>,
    presence: Arc<Presence>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) buffer: Option<Arc<Buffer>>,
    settings: Settings,
    /// For NSQ's protocol and for HTTP.
    ports: [u16; 2],
    bodies: Bodies,
    /// Bytes of answers that applications have yet to read.
    unread: Arc<AtomicUsize>,
}

/// A body that counts against its budget for as long as any part of it lives.
struct Sent(Received);
#[derive(derive_more::AsRef)]
struct Unread(#[as_ref([u8])] Bytes, Arc<AtomicUsize>);

impl Front {
    pub(crate) fn new(
        settings: &Settings,
        nodes: &Nodes,
        gate: Arc<Gate>,
        presence: Arc<Presence>,
        metrics: Arc<Metrics>,
        ports: [u16; 2],
        buffer: Option<Arc<Buffer>>,
    ) -> Self {
        let limits =
            Limits { max_http_bodies: BODIES_MAX, max_body_size: settings.body_max, ..Limits::default() };
        Self {
            nodes: nodes.clone(),
            gate,
            presence,
            metrics,
            buffer,
            settings: settings.clone(),
            ports,
            bodies: Bodies::new(&limits),
            unread: Arc::default(),
        }
    }

    pub(crate) fn answer(self: Arc<Self>, request: Request) -> BoxFut<'static, Response> {
        Box::pin(async move { self.route(request).await.into_response() })
    }

    /// Answer on the port for monitoring, which lends the token to nobody.
    pub(crate) fn answer_monitor(&self, request: &Request) -> BoxFut<'static, Response> {
        let response = match request.uri().path() {
            "/metrics" => {
                gate::check(&self.gate, request.extensions()).map(|()| self.metrics_page()).into_response()
            }
            path => self.probe(path).unwrap_or_else(reply::not_found),
        };
        Box::pin(std::future::ready(response))
    }

    fn probe(&self, path: &str) -> Option<Response> {
        match path {
            "/ping" => Some(reply::bare_text(StatusCode::OK, "OK")),
            // A restart would mend nothing.
            "/health/live" => Some(health(None)),
            // Nor would it empty a full buffer.
            "/health/startup" if self.buffer.is_some() => Some(health(None)),
            "/health/ready" | "/health/startup" => Some(health(self.trouble())),
            "/health/empty" => {
                let left = self.buffer.as_deref().and_then(left_in);
                if left.is_some() {
                    // Somebody waits for the buffer, perhaps for less time than a pause takes after a long outage.
                    self.nodes.end_pauses();
                }
                Some(health(left))
            }
            _ => None,
        }
    }

    fn metrics_page(&self) -> Response {
        let buffer = self.buffer.as_deref().map(Buffer::status);
        reply::metrics(self.metrics.text(&self.nodes, self.trouble().is_none(), buffer.as_ref()))
    }

    async fn route(&self, request: Request) -> Answer {
        let (request, body) = request.into_parts();
        let (method, path) = (&request.method, request.uri.path());
        // A hook that waits for an empty buffer comes from the kubelet, like a probe.
        if !gate::is_probe(path)
            && path != "/health/empty"
            && let Err(refusal) = gate::check(&self.gate, &request.extensions)
        {
            let is_json = request.headers.contains_key("x-amz-target");
            return Ok(if is_for_sqs(&request) {
                sqs::refusal(&refusal, is_json)
            } else {
                refusal.into_response()
            });
        }
        if let Some(refusal) = self.buffer.as_ref().and_then(|_| Buffer::refuse_stray(&request)) {
            return Ok(refusal);
        }
        if let Some(response) = self.probe(path) {
            return Ok(response);
        }
        self.refuse_pages(&request)?;
        if let Some(buffer) = self.buffer.as_ref().filter(|_| path.starts_with("/buffer")) {
            return buffer.inspect(request, body).await;
        }
        if let Some(buffer) = self.buffer.as_ref().filter(|_| Buffer::is_dismissal(&request)) {
            return buffer.dismiss().await;
        }
        match (method, path) {
            (&Method::GET, "/metrics") => Ok(self.metrics_page()),
            (&Method::GET, "/info") => Ok(reply::json(&self.describe(&request))),
            // Any node brings the messages of all, so the one producer of every topic is this sidecar.
            (&Method::GET, "/lookup") => {
                Ok(reply::json(&json!({ "channels": [], "producers": [self.describe(&request)] })))
            }
            (&Method::POST, _) if PASSED.contains(&path) => Ok(self.pass_on_and_count(request, body).await),
            (&Method::GET, _) if READS.contains(&path) => Ok(self.pass_on_and_count(request, body).await),
            _ if is_for_sqs(&request) => Ok(self.pass_on_and_count(request, body).await),
            _ => Ok(ApiError::absent("NOT_FOUND")
                .because(format!(
                    "a sidecar takes SQS's requests, a POST to {}, and a GET of {}: ask a node for the rest",
                    PASSED.join(", "),
                    READS.join(", ")
                ))
                .with_code(Code::NodeRequired)
                .into_response()),
        }
    }

    /// Why the sidecar is not ready.
    fn trouble(&self) -> Option<Trouble> {
        match &self.buffer {
            Some(buffer) => buffer.obstacle().map(|why| Trouble { code: "buffer", message: why.to_string() }),
            None => self.presence.trouble(),
        }
    }

    /// Any site can have a browser on this host send requests here, and each would get the token.
    fn refuse_pages(&self, request: &Parts) -> Result<(), ApiError> {
        let why = if request.headers.contains_key(ORIGIN) || request.headers.contains_key("sec-fetch-site") {
            "a sidecar takes no requests from web pages"
        } else if (!self.settings.takes_any_host || is_of_browser(&request.headers))
            && !host_of(request).is_none_or(is_beyond_sites)
        {
            // A site may let its own name lead to loopback.
            "write 127.0.0.1 or localhost as the sidecar's host"
        } else {
            return Ok(());
        };
        Err(ApiError::new(StatusCode::FORBIDDEN, why))
    }

    /// The sidecar as nsqd's `/info` and nsqlookupd's `/lookup` would describe it.
    fn describe(&self, request: &Parts) -> serde_json::Value {
        json!({
            "version": NSQ_VERSION,
            "broadcast_address": host_of(request).unwrap_or("127.0.0.1"),
            "hostname": self.settings.name,
            "tcp_port": self.ports[0],
            "http_port": self.ports[1],
            "bruit_version": BRUIT_VERSION,
        })
    }

    async fn pass_on_and_count(&self, request: Parts, body: Body) -> Response {
        let endpoint = PASSED.into_iter().chain(READS).find(|path| *path == request.uri.path());
        let (began, is_json) = (Instant::now(), request.headers.contains_key("x-amz-target"));
        let answer =
            self.pass_on(request, body).await.map_err(|error| error.with_body_limit(self.settings.body_max));
        let response = match answer {
            Err(error) if endpoint.is_none() => sqs::refusal(&error, is_json),
            answer => answer.into_response(),
        };
        self.metrics.count_request(endpoint.unwrap_or("sqs"), response.status(), began.elapsed());
        response
    }

    /// Ask a node. If it has just dropped the token, the sidecar's file is probably being replaced too.
    async fn ask(
        &self,
        request: &http::Request<Bytes>,
    ) -> Result<http::Response<Bytes>, bruit_client::Error> {
        let mut token_changes = self.nodes.token_changes();
        let answer = self.nodes.ask(request).await.inspect_err(|_| self.presence.doubted.notify_one())?;
        if !is_token_unknown(&answer) {
            return Ok(answer);
        }
        let may_be_renewed = self.presence.trouble().is_none();
        if may_be_renewed && timeout(TOKEN_WAIT, token_changes.changed()).await.is_ok() {
            return Box::pin(self.nodes.ask(request)).await;
        }
        self.presence.doubted.notify_one();
        Ok(answer)
    }

    async fn pass_on(&self, request: Parts, body: Body) -> Answer {
        if let Some(buffer) = self.buffer.as_ref().filter(|_| Buffer::takes_request(&request)) {
            return Ok(buffer.publish(request, body).await);
        }
        let body =
            self.bodies.take(&request.headers, body, self.settings.body_max, &reply::BODY_TOO_BIG).await?;
        let Some(buffer) = &self.buffer else { return self.pass_to_node(request, body).await };
        let change = match is_for_sqs(&request).then(|| buffer.read_sqs(&request, &body)).flatten() {
            Some(Intake::Sends(sends)) => return Ok(buffer.send(sends).await),
            Some(Intake::Url(assumed)) => return Ok(self.queue_url(request, body).await.unwrap_or(assumed)),
            Some(Intake::Invalid(refusal)) => return Ok(refusal),
            Some(Intake::Removal(topic)) => Some(Change { topic, scheduled: None }),
            None => Change::of(&request),
        };
        match change {
            Some(change) => Box::pin(buffer.pass_in_order(&change, self.pass_to_node(request, body))).await,
            None => self.pass_to_node(request, body).await,
        }
    }

    /// A node's response to GetQueueUrl, if one says soon whether the queue exists. Programs ask that before they send.
    async fn queue_url(&self, request: Parts, body: Received) -> Option<Response> {
        self.nodes.in_use()?;
        let answer = timeout(URL_WAIT, self.ask_node(request, body)).await.ok()?.ok()?;
        let is_clear = matches!(answer.status(), StatusCode::OK | StatusCode::BAD_REQUEST);
        (is_clear && response::is_from_node("/", &answer)).then(|| answer.map(Body::from))
    }

    async fn pass_to_node(&self, request: Parts, body: Received) -> Answer {
        Ok(self.ask_node(request, body).await?.map(Body::from))
    }

    async fn ask_node(&self, mut request: Parts, body: Received) -> Result<Response<Bytes>, ApiError> {
        let takes_messages = matches!(request.uri.path(), "/pull" | "/read")
            || request.method == Method::GET
            || is_for_sqs(&request);
        if takes_messages && self.unread.load(Relaxed) >= OUTPUT_MAX {
            return Err(reply::TOO_BUSY.because("the application has yet to read large responses"));
        }

        let mut passed = http::Request::new(Bytes::from_owner(Sent(body)));
        *passed.headers_mut() = headers_for_node(&mut request);
        if let Ok(name) = HeaderValue::from_bytes(self.settings.name.as_bytes()) {
            passed.headers_mut().entry(bruit_http::front::CLIENT_NAME).or_insert(name);
        }
        *passed.uri_mut() = request.uri.path_and_query().cloned().map(Into::into).unwrap_or_default();
        *passed.method_mut() = request.method;
        let answer = self.ask(&passed).await;
        let unserved =
            |why| ApiError::sentence(StatusCode::SERVICE_UNAVAILABLE, format!("no node is in reach: {why}"));
        let (mut head, body) = answer.map_err(unserved)?.into_parts();

        remove_hop_by_hop(&mut head.headers);
        self.unread.fetch_add(body.len(), Relaxed);
        Ok(Response::from_parts(head, Bytes::from_owner(Unread(body, Arc::clone(&self.unread)))))
    }
}

fn health(trouble: Option<Trouble>) -> Response {
    let status = if trouble.is_some() { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
    let reasons = Vec::from_iter(trouble.map(|it| json!({ "code": it.code, "message": it.message })));
    (status, reply::json(&json!({ "ok": reasons.is_empty(), "reasons": reasons }))).into_response()
}

/// What would be lost with the buffer's disk.
fn left_in(buffer: &Buffer) -> Option<Trouble> {
    let status = buffer.status();
    if status.damaged {
        return Some(Trouble { code: "damaged", message: damage::FINDING.to_owned() });
    }
    let Backlog { messages, dead_letters, hold, .. } = status.all;
    if messages == 0 {
        let message =
            format!("the buffer has {}: see `bruit dead --buffer`", counted(dead_letters, "dead letter"));
        return (dead_letters > 0).then_some(Trouble { code: "dead_letters", message });
    }
    let hold = hold.or_else(|| status.topics.into_values().find_map(|topic| topic.hold));
    let why = hold.map(|hold| format!(": {}", hold.message)).unwrap_or_default();
    Some(Trouble {
        code: "waiting",
        message: format!("the buffer has {}{why}", counted(messages, "message")),
    })
}

fn is_token_unknown(answer: &http::Response<Bytes>) -> bool {
    // A gateway may check the token too.
    answer.status() == StatusCode::UNAUTHORIZED
        || response::refusal(answer).is_some_and(|it| it.code == Code::Unauthorized)
}

/// Remove the headers that are about one connection, with those that `Connection` names (RFC 9110, 7.6.1).
fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let lists = Vec::from_iter(headers.get_all(CONNECTION).iter().cloned());
    let named = lists.iter().filter_map(|list| list.to_str().ok()).flat_map(|list| list.split(','));
    named.chain(OF_CONNECTION).for_each(|name| drop(headers.remove(name.trim())));
}

/// The application's headers, without its credentials. Of an SQS request, keep what the answer depends on.
fn headers_for_node(request: &mut Parts) -> HeaderMap {
    let is_for_sqs = is_for_sqs(request);
    let mut headers = std::mem::take(&mut request.headers);
    let (host, signature) = (headers.remove(HOST), headers.remove(AUTHORIZATION));
    remove_hop_by_hop(&mut headers);
    headers.remove("cookie");
    headers.remove("content-length");
    if is_for_sqs {
        let scope = signature.as_ref().and_then(|it| it.to_str().ok()?.split_once("Credential="));
        let region = scope.and_then(|(_, scope)| HeaderValue::try_from(scope.split('/').nth(2)?).ok());
        headers.extend(
            host.map(|host| (sidecar::HOST, host)).into_iter().chain(region.map(|it| (sidecar::REGION, it))),
        );
        // A node without tokens takes a GET only with some such header. A token replaces it.
        headers.extend(signature.map(|_| (AUTHORIZATION, HeaderValue::from_static("Sidecar"))));
    }
    headers
}

/// SQS's requests go to the root, or to the URL of a queue, which begins with an account's number.
fn is_for_sqs(request: &Parts) -> bool {
    let first = request.uri.path().split('/').nth(1).unwrap_or_default();
    // An image on any page makes a GET, but none with that header.
    let is_of_program = request.method == Method::POST
        || (request.method == Method::GET && request.headers.contains_key(AUTHORIZATION));
    is_of_program && first.bytes().all(|byte| byte.is_ascii_digit())
}

/// The host in a request's `Host`, without port and brackets.
fn host_of(request: &Parts) -> Option<&str> {
    let authority = request.headers.get(HOST)?.to_str().unwrap_or("?");
    let has_port = |(_, port): &(&str, &str)| port.bytes().all(|byte| byte.is_ascii_digit());
    Some(
        authority
            .rsplit_once(':')
            .filter(has_port)
            .map_or(authority, |(host, _)| host)
            .trim_matches(['[', ']']),
    )
}

impl AsRef<[u8]> for Sent {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Unread {
    fn drop(&mut self) {
        self.1.fetch_sub(self.0.len(), Relaxed);
    }
}

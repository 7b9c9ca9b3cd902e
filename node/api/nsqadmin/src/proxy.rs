//! Forwarding requests to a bruit node, and to another one when that fails.

use axum::{body::Body, response::Response};
use bruit_fetch::{HttpServer, TokenRule};
use bruit_http::reply;
use bytes::Bytes;
use futures_util::future::join_all;
use http::{
    HeaderMap, HeaderName, Request, StatusCode,
    header::{CONNECTION, CONTENT_LENGTH, DATE, HOST, ORIGIN, TRANSFER_ENCODING},
    request::Parts,
};
use parking_lot::Mutex;

use crate::upstream::{CREDENTIALS, Round, Upstreams};

/// Headers that belong to one connection. `Origin` was checked here, and the node does not know this server's name.
const NOT_FORWARDED: [HeaderName; 6] = [CONNECTION, TRANSFER_ENCODING, CONTENT_LENGTH, DATE, HOST, ORIGIN];

/// The request whose body is a token.
const SIGN_IN: &str = "/ui/login";

#[derive(Default)]
pub(crate) struct Proxy {
    /// The node that answered last.
    current: Mutex<Option<HttpServer>>,
    /// The nodes that the upstreams named when they last answered.
    learnt: Mutex<Vec<HttpServer>>,
}

impl Proxy {
    /// Return a node's answer to the request, or `None` if no node answers.
    pub(crate) async fn forward(
        &self,
        upstreams: &Upstreams,
        head: &Parts,
        target: &str,
        body: Bytes,
    ) -> Option<Response> {
        let mut request = Request::builder().method(&head.method).uri(target).body(body).ok()?;
        request.headers_mut().clone_from(&head.headers);
        strip(request.headers_mut());
        // A node that may not get the token stands in only until a named one is back.
        let has_token =
            request.uri().path() == SIGN_IN || CREDENTIALS.iter().any(|name| head.headers.contains_key(name));
        let will_do = |node: &HttpServer| {
            !has_token
                || upstreams.withheld_from(node).is_none()
                || upstreams.all().any(|named| named == node)
        };
        let current = self.current.lock().clone().filter(will_do);
        if let Some(node) = current
            && let Some(answer) = ask(upstreams, &node, request.clone()).await
        {
            return Some(answer);
        }
        let mut learnt = self.learn(upstreams).await;
        // Whoever serves the page sees what is typed into it. Beside members, a registered host is an nsqd, which has none.
        if learnt.iter().any(|node| node.token_rule != TokenRule::Certified) {
            learnt.retain(|node| node.token_rule != TokenRule::Certified);
        }
        for node in upstreams.all().chain(&learnt) {
            if is_bruit(upstreams, node).await == Some(true) {
                *self.current.lock() = Some(node.clone());
                return ask(upstreams, node, request).await;
            }
        }
        None
    }

    /// Whether the web UI shows everything: there is a bruit node, and no classic nsqd.
    pub(crate) async fn has_only_bruit(&self, upstreams: &Upstreams) -> bool {
        let mut nodes = self.learn(upstreams).await;
        nodes.extend_from_slice(&upstreams.nsqds);
        let found =
            join_all(nodes.iter().chain(&upstreams.lookupds).map(|node| is_bruit(upstreams, node))).await;
        found.contains(&Some(true)) && !found[..nodes.len()].contains(&Some(false))
    }

    async fn learn(&self, upstreams: &Upstreams) -> Vec<HttpServer> {
        let all = Vec::from_iter(upstreams.all().cloned());
        if let Ok(named) = Round::new(upstreams, &HeaderMap::new()).named_by(&all, "/nodes").await
            && !named.is_empty()
        {
            *self.learnt.lock() = named.into_iter().map(|producer| producer.server).collect();
        }
        self.learnt.lock().clone()
    }
}

/// Whether a server has the web UI. `None` if it does not answer.
async fn is_bruit(upstreams: &Upstreams, server: &HttpServer) -> Option<bool> {
    let answer = ask(upstreams, server, Request::get("/ui/").body(Bytes::new()).ok()?).await?;
    Some(answer.status().is_success())
}

async fn ask(upstreams: &Upstreams, node: &HttpServer, mut request: Request<Bytes>) -> Option<Response> {
    let refusal = |why| {
        reply::message(StatusCode::BAD_GATEWAY, &format!("cannot use the node at {}: {why}", node.endpoint))
    };
    if let Some(why) = upstreams.withheld_from(node).filter(|_| request.uri().path() == SIGN_IN) {
        return Some(refusal(why));
    }
    let withheld = upstreams.withhold(node, request.headers_mut());
    let mut answer = upstreams.client.ask(node, request, upstreams.bounds).await.ok()?;
    if let Some(why) = withheld.filter(|_| answer.status() == StatusCode::UNAUTHORIZED) {
        // Not 401: the page would sign its user out, and the token is not at fault.
        return Some(refusal(why));
    }
    strip(answer.headers_mut());
    Some(answer.map(Body::from))
}

fn strip(headers: &mut HeaderMap) {
    for name in NOT_FORWARDED {
        headers.remove(name);
    }
}

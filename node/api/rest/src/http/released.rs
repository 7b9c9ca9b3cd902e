//! What 0.2.0 has offered to an [`Extension`](super::Extension), kept for the programs that were written against it.
//!
//! bruit itself uses none of it, and nothing is to be added. The methods have only their past in common: each stands for
//! something that a [`Front`](bruit_http::front::Front) now offers directly.
//!
//! | instead of | use |
//! |---|---|
//! | `node`, `guard`, `body`, `output`, `author` | the front's method of that name |
//! | `run_expensive` | `front.expensive.run` |
//! | `pull` | the same of `front.queues` |
//! | `settle` | `answer` of the node's `pulls` |
//! | `record` | `front.queues.audit` |
//! | `is_from_peer` | [`is_from_peer`] |
//! | `call` | the typed operations of `front.queues` |
//!
//! Only [`Endpoints::call`] does more than forward. It makes up a request, routes it, and reads the answer back.

use axum::{body::Body, extract::Request, response::Response};
use bruit_env::BoxFut;
use bruit_http::{
    body::Received, extension::is_from_peer, front::authors_name, guard::Guard, reply::ApiError,
};
use bruit_parts::NodeParts;
use bruit_pull::{Answer, Fate, Leased, Outcome, Pull, Queue, Receipt, Via};
use bytes::Bytes;
use http::{
    Method, StatusCode,
    header::{HOST, USER_AGENT},
    request::Parts,
};
use http_body_util::BodyExt;

use super::{
    HttpState,
    app::{Admitted, App},
    endpoints::app,
};

/// The node's own endpoints, for an extension. New code takes the [`Front`](bruit_http::front::Front) of an [`HttpState`].
pub struct Endpoints {
    state: HttpState,
    app: App,
}

impl Endpoints {
    pub fn new(state: &HttpState) -> Self {
        Self { state: state.clone(), app: app(state.clone()) }
    }

    pub fn node(&self) -> &NodeParts {
        &self.state
    }

    /// `None` if the API asks for no tokens.
    pub fn guard(&self) -> Option<&Guard> {
        self.state.front.guard()
    }

    /// Whether another node has sent a request. It has authorised its own client.
    pub fn is_from_peer(request: &Request) -> bool {
        is_from_peer(request)
    }

    /// Read a body of up to `limit` bytes, within the budget for all bodies.
    ///
    /// # Errors
    /// It is too large or too slow, or there is no room for it now.
    pub async fn body(&self, request: &Parts, body: Body, limit: usize) -> Result<Received, ApiError> {
        self.state.front.body(request, body, limit).await
    }

    /// An answer that counts against `--max-waiting-output` until its client has read it.
    pub fn output(&self, bytes: Vec<u8>) -> Body {
        self.state.front.output(bytes)
    }

    /// Do work that grows with what the node holds, on the thread for such requests.
    pub async fn run_expensive(&self, work: BoxFut<'static, Response>) -> Response {
        self.state.front.expensive.run(work).await
    }

    /// Take messages as `/pull` does.
    ///
    /// # Errors
    /// The node cannot consume the channel now.
    pub async fn pull(&self, queue: &Queue, pull: Pull) -> Result<Vec<Leased>, ApiError> {
        Ok(self.state.front.queues.pull(queue, pull).await?)
    }

    /// Answer for messages as `/ack`, `/nack` and `/extend` do. Return the receipts that have expired.
    ///
    /// # Errors
    /// Nobody serves some of the messages now.
    pub async fn settle(
        &self,
        queue: &Queue,
        receipts: &[Receipt],
        outcome: Outcome,
    ) -> Result<Vec<Receipt>, ApiError> {
        let answered = self.state.pulls.answer(Answer::new(queue, Via::Pull, outcome), receipts).await;
        let fates = answered.whole().map_err(bruit_queues::Error::from)?;
        Ok(receipts
            .iter()
            .zip(fates)
            .filter(|(_, fate)| *fate != Fate::Done)
            .map(|(receipt, _)| *receipt)
            .collect())
    }

    /// Call an endpoint for a `client` whose rights were checked. A change is audited in its name. Return the answer's body.
    ///
    /// # Errors
    /// The endpoint refuses.
    pub async fn call(&self, client: &Parts, method: Method, target: &str) -> Result<Bytes, ApiError> {
        let request = on_behalf_of(client, method, target)?;
        body_or_refusal(self.app.answer(request).await).await
    }

    /// Who makes a change: the owner of the grant among the request's extensions.
    pub fn author(client: &Parts) -> String {
        authors_name(client)
    }

    /// Audit a change that no endpoint has made. `did` ends a sentence that begins with its author.
    pub fn record(&self, client: &Parts, queue: &Queue, what: &str, did: &str) {
        self.state.front.queues.audit.record_other(&self.state.front.author(client), queue, what, did);
    }
}

/// A request without a body that counts as the `client`'s own.
fn on_behalf_of(client: &Parts, method: Method, target: &str) -> Result<Request, ApiError> {
    let request = Request::builder().method(method).uri(target).body(Body::empty());
    let mut request = request.map_err(|_| ApiError::internal())?;

    // The audit learns from these who has asked.
    *request.extensions_mut() = client.extensions.clone();
    for name in [HOST, USER_AGENT] {
        if let Some(value) = client.headers.get(&name) {
            request.headers_mut().insert(name, value.clone());
        }
    }

    // The extension has checked the client's rights in its own way, so the router must not ask for a token.
    request.extensions_mut().insert(Admitted);
    Ok(request)
}

/// The body of an answer, or the error that the endpoint has written into it.
async fn body_or_refusal(answer: Response) -> Result<Bytes, ApiError> {
    let (head, body) = answer.into_parts();
    let body = body.collect().await.map_err(|_| ApiError::internal())?.to_bytes();
    if head.status == StatusCode::OK {
        return Ok(body);
    }

    let refusal: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
    Err(ApiError::sentence(head.status, refusal["message"].as_str().unwrap_or_default().to_owned()))
}

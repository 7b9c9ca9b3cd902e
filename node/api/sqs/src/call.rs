//! What every action gets, and how it answers.

use std::{future::pending, sync::Arc};

use axum::{body::Body, response::Response};
use bruit_cluster::ask::Missing;
use bruit_env::BoxFut;
use bruit_http::{body::Received, front::caller, reply::naming_late_nodes, serve::scheme, sidecar};
use bruit_queues::Author;
use bruit_watch::watch::callers::Caller;
use bruit_wire::auth::Grant;
use http::{
    HeaderName, HeaderValue, StatusCode,
    header::{CONNECTION, CONTENT_TYPE, HOST},
    request::Parts,
};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    access::{Identity, Right},
    api::Api,
    checksum::Uuid,
    error::{Error, Result},
    name::{ACCOUNT, QueueName},
    protocol::{Parameters, Protocol, fault},
    requests::is_word,
    signature::Signature,
};

const REQUEST_ID: HeaderName = HeaderName::from_static("x-amzn-requestid");
const USUAL_REGION: &str = "us-east-1";

pub(crate) type Answer = Result<Response>;

/// A request whose action is known.
pub(crate) struct Call {
    pub(crate) api: Arc<Api>,
    pub(crate) request: Box<Parts>,
    /// Taken by the action.
    pub(crate) parameters: Option<Parameters<Received>>,
    /// `None` if the node asks for no tokens.
    pub(crate) identity: Option<Result<Identity>>,
    pub(crate) writer: Writer,
}

/// Writes the answer to one request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Writer {
    pub(crate) protocol: Protocol,
    pub(crate) action: &'static str,
    pub(crate) request_id: Uuid,
}

/// The answer to a batch.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Batch<T> {
    successful: Vec<Successful<T>>,
    failed: Vec<Failed>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Successful<T> {
    id: String,
    #[serde(flatten)]
    answer: T,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Failed {
    id: String,
    code: &'static str,
    message: String,
    sender_fault: bool,
}

/// An answer that says nothing but that all is well.
#[derive(Serialize)]
pub(crate) struct Nothing {}

impl Call {
    /// Read the parameters, which frees the body.
    pub(crate) fn read<T: DeserializeOwned>(&mut self) -> Result<T> {
        self.parameters.take().expect("an action reads its parameters once").read()
    }

    /// The queue that the parameter `QueueUrl` names, or else the request's path. It need not exist.
    pub(crate) fn queue(&self, url: Option<&str>) -> Result<QueueName> {
        queue_of(&self.request, url)
    }

    pub(crate) fn require(&self, right: Right<'_>) -> Result<()> {
        let (Some(guard), Err(mut refusal)) = (self.api.front.guard(), self.check(right)) else {
            return Ok(());
        };
        let grant = self.known().map(|identity| &*identity.grant);
        if guard.tolerates(&self.request, grant, &refusal.message) {
            return Ok(());
        }
        if grant.is_none() {
            refusal.message = guard.refuse(&self.request, &refusal.message);
        }
        Err(refusal)
    }

    /// Whether the client has a right. One that lacks it is not noted.
    pub(crate) fn may(&self, right: Right<'_>) -> bool {
        let grant = self.known().map(|identity| &*identity.grant);
        self.check(right).is_ok()
            || self.api.front.guard().is_some_and(|guard| guard.waives_rights(&self.request, grant))
    }

    fn check(&self, right: Right<'_>) -> Result<()> {
        let is_open =
            right.only_reads() && self.api.front.guard().is_some_and(|guard| !guard.guards_reading());
        match self.identity.as_ref().filter(|_| !is_open) {
            None => Ok(()),
            Some(Ok(identity)) => right.check(&identity.grant, &self.api.node().broker.policies()),
            Some(Err(refusal)) => Err(refusal.clone()),
        }
    }

    /// The client, if it has shown a valid token or signature.
    pub(crate) fn known(&self) -> Option<&Identity> {
        self.identity.as_ref()?.as_ref().ok()
    }

    /// Resolves once the client's token may no longer receive from a queue.
    pub(crate) fn until_revoked(&self, name: &QueueName) -> BoxFut<'static, ()> {
        let Some((guard, known)) = self.api.front.guard().zip(self.known()) else {
            return Box::pin(pending());
        };
        let name = name.clone();
        let allows = move |grant: &Grant| grant.may_subscribe(name.topic(), name.channel());
        guard.until_revoked(&self.request, known.signed_with.as_deref(), allows)
    }

    /// The client, for the list of those who publish and pull.
    pub(crate) fn caller(&self) -> Caller {
        caller(&self.request, "SQS", self.known().map(|identity| &*identity.grant))
    }

    pub(crate) fn header(&self, name: HeaderName) -> Option<&str> {
        self.request.headers.get(name)?.to_str().ok()
    }

    /// The region for which the request is signed, or was before a sidecar has put its token in that place.
    pub(crate) fn region(&self) -> String {
        let signature = Signature::of(&self.request).and_then(Result::ok);
        signature
            .as_ref()
            .map(Signature::region)
            .or_else(|| self.header(sidecar::REGION))
            .filter(|it| is_word(it, 64))
            .unwrap_or(USUAL_REGION)
            .to_owned()
    }

    /// A queue's URL, with the host by which the client has reached this node.
    pub(crate) fn url_of(&self, name: &QueueName) -> String {
        let of_sidecar = self.header(sidecar::HOST);
        let host = of_sidecar.or_else(|| self.header(HOST));
        let scheme = if of_sidecar.is_some() { "http" } else { scheme(&self.request) };
        queue_url(scheme, host, name)
    }

    /// Who makes a change. The URL lacks its query, where a signature would let others repeat the request.
    pub(crate) fn author(&self) -> Author {
        let mut author = self.api.front.author(&self.request);
        author.url.truncate(author.url.find('?').unwrap_or(author.url.len()));
        author
    }

    /// Audit a change. `did` ends a sentence that begins with its author.
    pub(crate) fn record(&self, name: &QueueName, what: &str, did: &str) {
        self.api.queues().audit.record_other(&self.author(), &name.queue, what, did);
    }

    /// Answer a change. Amazon's answers have no room for the nodes that are late, so a hint names them.
    pub(crate) fn reply_naming(&self, mut missing: Vec<Missing>, answer: &impl Serialize) -> Answer {
        missing.sort_by_key(|it| it.at.node);
        missing.dedup_by_key(|it| it.at.node);
        Ok(naming_late_nodes(self.reply(answer)?, &missing))
    }

    pub(crate) fn reply(&self, answer: &impl Serialize) -> Answer {
        Ok(self.writer.answer(&self.api, answer))
    }
}

/// See [`Call::queue`].
pub(crate) fn queue_of(request: &Parts, url: Option<&str>) -> Result<QueueName> {
    let path = Some(request.uri.path()).filter(|path| *path != "/");
    let url = url.filter(|url| !url.is_empty()).or(path).ok_or_else(|| Error::missing("QueueUrl"))?;
    QueueName::of_url(url).ok_or_else(Error::no_queue)
}

pub(crate) fn queue_url(scheme: &str, host: Option<&str>, name: &QueueName) -> String {
    // A thousand URLs repeat it, so it must not be longer than any host is.
    let host = host.filter(|host| host.len() <= 261);
    format!("{scheme}://{}/{ACCOUNT}/{name}", host.unwrap_or("localhost"))
}

impl Writer {
    pub(crate) fn answer(&self, api: &Api, answer: &impl Serialize) -> Response {
        self.response(api.front.output(self.protocol.write(self.action, answer, &self.request_id)))
    }

    pub(crate) fn error(&self, error: &Error) -> Response {
        let spelling = error.kind.spelling();
        let mut response = self.response(self.protocol.write_error(error, &self.request_id).into());
        *response.status_mut() = StatusCode::from_u16(spelling.status).unwrap_or(StatusCode::BAD_REQUEST);
        // A worker that is turned away must not keep its connection from others. A balancer may then find it a better node.
        if response.status() == StatusCode::SERVICE_UNAVAILABLE {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        // SDKs take the code that programs compare from here.
        if let Ok(code) = HeaderValue::try_from(format!("{};{}", spelling.code, fault(error))) {
            response.headers_mut().insert("x-amzn-query-error", code);
        }
        bruit_http::reply::with_refusal(response, error.refusal())
    }

    pub(crate) fn response(&self, body: Body) -> Response {
        let mut response = Response::new(body);
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(self.protocol.content_type()));
        if let Ok(id) = HeaderValue::from_str(&self.request_id) {
            response.headers_mut().insert(REQUEST_ID, id);
        }
        response
    }
}

impl<T> FromIterator<(String, Result<T>)> for Batch<T> {
    fn from_iter<I: IntoIterator<Item = (String, Result<T>)>>(outcomes: I) -> Self {
        let (mut successful, mut failed) = (Vec::new(), Vec::new());
        for (id, outcome) in outcomes {
            match outcome {
                Ok(answer) => successful.push(Successful { id, answer }),
                Err(error) => {
                    let (code, sender_fault) = (error.kind.spelling().code, error.is_senders_fault());
                    failed.push(Failed { id, code, message: error.message, sender_fault });
                }
            }
        }
        Self { successful, failed }
    }
}

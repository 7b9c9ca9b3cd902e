//! What the APIs on a node's HTTP ports share: the queues behind them, one guard, and the budgets of memory.

use std::sync::Arc;

use axum::body::Body;
use bruit_env::Ends;
use bruit_parts::NodeParts;
use bruit_queues::{Author, Queues};
use bruit_watch::watch::callers::{Caller, over_tls};
use bruit_wire::{auth::Grant, human::cut};
use http::{
    HeaderName,
    header::{HOST, USER_AGENT},
    request::Parts,
};

use crate::{
    body::{Bodies, Received},
    expensive::Expensive,
    guard::Guard,
    header_text::header_text,
    query::Query,
    reply::{ApiError, BODY_TOO_BIG},
    serve::{has_tls, scheme},
};

/// Longest name that a request may give for its author.
const NAME_MAX: usize = 40;

/// The same for the name and the program of a client.
const CALLER_MAX: usize = 64;
/// The name by which a client wants to be listed. It gives no right.
pub const CLIENT_NAME: HeaderName = HeaderName::from_static("bruit-client");
/// Marks a buffer's requests. Only those say when their messages were published, and no other buffer takes them.
pub const FORWARDED: HeaderName = HeaderName::from_static("bruit-forwarded");

/// Cheap to clone.
#[derive(Clone)]
pub struct Front {
    pub queues: Arc<Queues>,
    pub bodies: Bodies,
    pub expensive: Arc<Expensive>,
    guard: Option<Arc<Guard>>,
}

impl Front {
    pub fn new(queues: Arc<Queues>) -> Self {
        let NodeParts { config, env, mesh, auth, gate, .. } = queues.node();
        Self {
            bodies: Bodies::new(&config.limits),
            expensive: Arc::new(Expensive::new(env.queries.clone(), config.limits.max_http_answers)),
            guard: Guard::new(config, env, mesh, auth.as_ref(), gate),
            queues,
        }
    }

    pub fn node(&self) -> &NodeParts {
        self.queues.node()
    }

    /// `None` if the node has no tokens.
    pub fn guard(&self) -> Option<&Guard> {
        self.guard.as_deref()
    }

    /// Read a body of up to `limit` bytes, within the budget for all bodies.
    ///
    /// # Errors
    /// It is too large or too slow, or there is no room for it now.
    pub async fn body(&self, request: &Parts, body: Body, limit: usize) -> Result<Received, ApiError> {
        self.bodies.take(&request.headers, body, limit, &BODY_TOO_BIG).await
    }

    /// An answer that counts against `--max-waiting-output` until its client has read it.
    pub fn output(&self, bytes: Vec<u8>) -> Body {
        Body::from(self.queues.answers.count(bytes))
    }

    /// Who has sent a request.
    pub fn author(&self, request: &Parts) -> Author {
        let host = request.headers.get(HOST).map(|host| String::from_utf8_lossy(host.as_bytes()));
        let host = host.unwrap_or_else(|| self.node().config.hostname.as_str().into());
        let target = request.uri.path_and_query().map_or("/", |target| target.as_str());
        Author {
            name: authors_name(request),
            ip: request.extensions.get::<Ends>().map(|ends| ends.peer.ip()),
            user_agent: header_text(&request.headers, USER_AGENT),
            url: format!("{}://{host}{target}", scheme(request)),
        }
    }
}

/// Who has sent a request `via` HTTP or SQS, for the list of clients.
pub fn caller(request: &Parts, via: &'static str, grant: Option<&Grant>) -> Caller {
    let header = |name| {
        let mut text = header_text(&request.headers, name);
        cut(&mut text, CALLER_MAX);
        text
    };
    let mut agent = header(USER_AGENT);
    // SDKs go on with the features that each request has used.
    agent.truncate(agent.find(' ').unwrap_or(agent.len()));
    Caller {
        via: if has_tls(request) { over_tls(via) } else { via },
        ip: request.extensions.get::<Ends>().map(|ends| ends.peer.ip()),
        name: header(CLIENT_NAME),
        agent,
        identity: grant.map(|grant| grant.identity.clone()).unwrap_or_default(),
    }
}

/// The owner of the [`Grant`] among a request's extensions, or else the name in its query.
fn authors_name(request: &Parts) -> String {
    if let Some(grant) = request.extensions.get::<Arc<Grant>>().filter(|grant| !grant.identity.is_empty()) {
        return grant.identity.clone();
    }
    let given = Query::lenient(&request.uri).first("by").unwrap_or_default();
    given.chars().filter(|c| !c.is_control()).take(NAME_MAX).collect()
}

//! What every handler gets. One that covers the whole mesh computes this node's part, and [`Call::ask`] adds the other nodes'.

use std::{mem, net::SocketAddr, sync::Arc, time::Duration};

use axum::{
    body::Body,
    response::{IntoResponse, Response},
};
use bruit_cluster::ask::{Answers, At, Missing, NodeName, Question, SCAN, Who};
use bruit_env::Ends;
use bruit_gossip::NodeId;
use bruit_http::{
    body::Received,
    extension::FromPeer,
    front::caller,
    local::CheckOnly,
    query::Query,
    reply::{self, ApiError},
};
use bruit_queues::{Author, Queues, Reader, messages::Reach};
use bruit_watch::watch::{callers::Caller, team::Team};
use bruit_wire::{
    WallMs,
    auth::{Grant, Scope},
};
use http::{StatusCode, request::Parts};
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};

use super::HttpState;

/// Longest body of a request that should have none, in bytes.
pub(super) const STRAY_BODY_MAX: usize = 64 * 1024;

/// A request with its parsed query and the node's state.
pub(crate) struct Call {
    pub(super) state: HttpState,
    pub(super) query: Query,
    /// In a box, since a call is moved from future to future.
    pub(super) request: Box<Parts>,
    /// The query string that other nodes get. It starts out as the client's.
    pub(super) peer_query: String,
    body: Mutex<Body>,
}

impl Call {
    pub(super) fn new(state: HttpState, query: Query, request: Parts, body: Body) -> Self {
        let peer_query = request.uri.query().unwrap_or_default().to_owned();
        Self { state, query, request: Box::new(request), peer_query, body: Mutex::new(body) }
    }

    pub(super) fn into_state(self) -> HttpState {
        self.state
    }

    /// Read the body. One of more than `limit` bytes is refused with `too_big`.
    pub(super) async fn body(&self, limit: usize, too_big: &ApiError) -> Result<Received, ApiError> {
        let body = mem::take(&mut *self.body.lock());
        self.state.front.bodies.take(&self.request.headers, body, limit, too_big).await
    }

    /// Check that there is no body. It might hold parameters, such as `dry=true`, which would be ignored.
    pub(super) async fn refuse_body(&self) -> Result<(), ApiError> {
        let body = self.body(STRAY_BODY_MAX, &reply::BODY_TOO_BIG).await?;
        // Some clients cannot send an empty body.
        match [&b""[..], b"{}", b"null"].contains(&body.trim_ascii()) {
            true => Ok(()),
            false => Err(ApiError::bad("write the parameters into the URL: a body is not read here")),
        }
    }

    /// Whether the request is for this node only, as every request from a peer is.
    pub(super) fn is_local(&self) -> bool {
        self.query.is("nodes", "here")
    }

    pub(super) fn is_from_peer(&self) -> bool {
        self.request.extensions.get::<FromPeer>().is_some()
    }

    pub(super) fn reach(&self) -> Reach {
        match (self.is_from_peer(), self.is_local()) {
            (true, _) => Reach::Peer,
            (false, true) => Reach::Here,
            (false, false) => Reach::Mesh,
        }
    }

    /// Whether the node runs inside a sidecar, which stores this publish itself.
    pub(super) fn is_check_only(&self) -> bool {
        self.request.extensions.get::<CheckOnly>().is_some()
    }

    /// What the client's token allows, if it showed one.
    pub(super) fn grant(&self) -> Option<&Grant> {
        self.request.extensions.get::<Arc<Grant>>().map(|grant| &**grant)
    }

    /// Refuse the request if its token fails a `check` of what it may read. That depends on policies, which the guard does not know.
    pub(super) fn require(
        &self,
        check: impl FnOnce(Reader<'_>) -> Result<(), String>,
    ) -> Result<(), ApiError> {
        let Some((grant, guard)) = self.grant().zip(self.state.front.guard()) else { return Ok(()) };
        match check(Reader { grant, policies: &self.state.broker.policies() }) {
            Err(why) if !guard.tolerates(&self.request, Some(grant), &why) => {
                Err(ApiError::new(StatusCode::FORBIDDEN, "FORBIDDEN").because(why))
            }
            _ => Ok(()),
        }
    }

    /// Whether the client may do everything, whatever a token allows.
    pub(super) fn is_open(&self) -> bool {
        self.state.front.guard().is_none_or(|guard| guard.waives_rights(&self.request, self.grant()))
    }

    /// The client's token, if it may see only the topics that it manages.
    pub(super) fn team(&self) -> Option<Arc<Grant>> {
        let is_guarded = self.state.front.guard().is_some_and(|it| it.is_enforced() && it.guards_reading());
        self.request
            .extensions
            .get::<Arc<Grant>>()
            .filter(|grant| is_guarded && !grant.may(Scope::Read))
            .cloned()
    }

    /// The same for findings, events and metrics. Another node says for which team it asks.
    pub(super) fn watching_team(&self) -> Option<Team> {
        match self.is_from_peer() {
            true => Team::parse(&self.query.first("team")?),
            false => self.team().map(Team::new),
        }
    }

    pub(super) fn client(&self) -> Option<SocketAddr> {
        self.request.extensions.get::<Ends>().map(|ends| ends.peer)
    }

    pub(super) fn author(&self) -> Author {
        self.state.front.author(&self.request)
    }

    /// The client, for the list of those who publish and pull.
    pub(super) fn caller(&self) -> Caller {
        caller(&self.request, "HTTP", self.grant())
    }

    pub(super) fn queues(&self) -> &Queues {
        &self.state.front.queues
    }

    /// Label a value as this node's.
    pub(super) fn here<T>(&self, value: T) -> At<T> {
        At { at: self.state.mesh.members().name(), value }
    }

    /// Send this request to other nodes, unless it is local. `mine` becomes the first of the answers.
    pub(super) async fn ask<T: DeserializeOwned>(
        &self,
        who: Who<'_>,
        timeout: Duration,
        mine: Option<T>,
    ) -> Answers<T> {
        let (method, path) = (self.request.method.as_str(), self.request.uri.path());
        let mut answers = match self.is_local() {
            true => Answers { nodes: Vec::new(), missing: Vec::new() },
            false => {
                self.state
                    .mesh
                    .questions()
                    .ask(who, Question { method, path, query: &self.peer_query, timeout })
                    .await
            }
        };
        answers.nodes.splice(..0, mine.map(|mine| self.here(mine)));
        answers
    }

    /// Reply with one entry for each live node, and list all other members as missing.
    pub(super) async fn reply_per_node<T: Serialize + DeserializeOwned>(
        &self,
        timeout: Duration,
        mine: T,
    ) -> Response {
        #[derive(Serialize)]
        struct PerNode<T> {
            node: NodeId,
            #[serde(flatten)]
            answers: Answers<T>,
        }
        if self.is_local() {
            return reply::json(&mine);
        }
        let view = self.state.mesh.view();
        let mut answers = self.ask(Who::All, timeout, Some(mine)).await;
        let away = view.members().iter().filter(|member| member.peer.id != view.me() && !member.is_live());
        answers
            .missing
            .splice(..0, away.map(|member| Missing::away(member, WallMs(self.state.env.wall_ms()))));
        reply::json(&PerNode { node: view.me(), answers })
    }
}

/// Forward a request to the node that its `at` parameter names. `None` if it is for this node.
///
/// # Errors
/// That node is unknown, or does not answer.
pub(super) async fn forward(Call { state, query, request, .. }: &Call) -> Result<Option<Response>, ApiError> {
    let Some(at) = query.first("at") else { return Ok(None) };
    let view = state.mesh.view();
    let member = at.parse().ok().and_then(|id| view.member(id)).ok_or(ApiError::absent("NODE_NOT_FOUND"))?;
    if member.peer.id == view.me() {
        return Ok(None);
    }
    let (path, query) = (request.uri.path(), request.uri.query().unwrap_or_default());
    let question = Question { method: request.method.as_str(), path, query, timeout: SCAN };
    let (_, answer) = state
        .mesh
        .questions()
        .ask_raw(vec![member.peer], question)
        .await
        .pop_first()
        .ok_or(ApiError::internal())?;
    let late =
        |why| ApiError::sentence(StatusCode::GATEWAY_TIMEOUT, format!("{} {why}", NodeName::of(member).host));
    let (status, body) = answer.map_err(late)?;
    let status = StatusCode::from_u16(status).unwrap_or(StatusCode::BAD_GATEWAY);
    let response = (status, reply::json_bytes(body.into())).into_response();
    // Only by the status: that the other node is busy or leaving says nothing of this one.
    let code = bruit_wire::refusal::Code::of_status(status.as_u16());
    Ok(Some(if status.is_success() { response } else { reply::with_refusal(response, code.into()) }))
}

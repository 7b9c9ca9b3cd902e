//! `/mesh/copies`: how many nodes keep the messages of each node, and who hands out those of nodes that are away.

use std::time::Duration;

use axum::{extract::State, http::Uri, response::Response};
use bruit_gossip::NodeId;
use bruit_replication::CopiesReport;
use serde::Serialize;

use super::{
    HttpState,
    directory::Directory,
    everywhere::{Missing, NodeName, ask_others},
    query::Query,
    reply::{self, ApiError},
};

/// How long other nodes may take: somebody looks at the screen.
const TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Serialize)]
struct Copies {
    node: NodeId,
    nodes: Vec<At>,
    missing: Vec<Missing>,
}

/// What one node says.
#[derive(Serialize)]
struct At {
    #[serde(flatten)]
    place: NodeName,
    #[serde(flatten)]
    report: CopiesReport,
}

/// `GET /mesh/copies`
pub(super) async fn copies(State(state): State<HttpState>, uri: Uri) -> Result<Response, ApiError> {
    let mine = state.figures.copies.report();
    if Query::of(&uri)?.first("nodes").as_deref() == Some("here") {
        return Ok(reply::json(&mine));
    }
    let overview = Directory::now(&state).await;
    let view = overview.view();
    let (answers, late) = ask_others(&state, &overview, &uri, TIMEOUT).await;
    let mine = view.member(view.me()).map(|me| (NodeName::of(me), mine));
    let nodes = mine.into_iter().chain(answers).map(|(place, report)| At { place, report });
    let away = view.members().iter().filter(|member| member.peer.id != view.me() && !member.is_live());
    let away = away.map(|member| Missing::away(member, overview.now_ms()));
    Ok(reply::json(&Copies { node: view.me(), nodes: nodes.collect(), missing: away.chain(late).collect() }))
}

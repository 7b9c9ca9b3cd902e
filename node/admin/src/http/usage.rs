//! `/usage`: who needs the disk, on all nodes.

use std::time::Duration;

use axum::{extract::State, http::Uri, response::Response};
use bruit_access::http_client::escaped;
use bruit_broker::Why;
use serde::{Deserialize, Serialize};

use super::{
    HttpState,
    directory::Directory,
    everywhere::{Missing, NodeName, ask},
    query::Query,
    reply::{self, ApiError},
};

const TIMEOUT: Duration = Duration::from_secs(6);

#[derive(Debug, Default, Serialize, Deserialize)]
struct Document {
    usage: Vec<Row>,
    #[serde(default, skip_deserializing)]
    missing: Vec<Missing>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Row {
    #[serde(flatten)]
    place: NodeName,
    topic: String,
    /// `channel`, `waiting` for messages that no channel has received yet, or `history`.
    why: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    channel: Option<String>,
    bytes: u64,
    since_ms: Option<u64>,
}

/// `GET /usage?topic=`
pub(super) async fn usage(State(state): State<HttpState>, uri: Uri) -> Result<Response, ApiError> {
    let query = Query::of(&uri)?;
    let wanted = query.first("topic").filter(|topic| !topic.is_empty());
    let overview = Directory::now(&state).await;
    let view = overview.view();
    let mut document = Document::default();
    let topics =
        state.broker.topics().filter(|topic| wanted.as_ref().is_none_or(|one| one == topic.name().as_str()));
    if let Some(me) = view.member(view.me()).map(NodeName::of) {
        for topic in topics {
            for usage in topic.usage().await {
                let (why, channel) = match usage.why {
                    Why::Channel(channel) => ("channel", Some(channel)),
                    Why::Waiting => ("waiting", None),
                    Why::History => ("history", None),
                };
                document.usage.push(Row {
                    place: me.clone(),
                    topic: topic.name().as_str().to_owned(),
                    why: why.to_owned(),
                    channel,
                    bytes: usage.bytes,
                    since_ms: usage.since_ms,
                });
            }
        }
    }
    if query.first("nodes").as_deref() != Some("here") {
        let others = view.members().iter().filter(|member| member.peer.id != view.me() && member.is_live());
        let question = format!("GET /usage?nodes=here&topic={}", escaped(wanted.unwrap_or_default()));
        let (answers, missing) = ask(&state, others.collect(), &question, TIMEOUT).await;
        let theirs = answers.iter().map(|(_, body)| serde_json::from_slice(body).unwrap_or_default());
        document.usage.extend(theirs.flat_map(|theirs: Document| theirs.usage));
        document.missing = missing;
    }
    Ok(reply::json(&document))
}

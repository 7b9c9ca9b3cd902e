//! Creating topics and channels.
//!
//! All parameters come from the query; bodies are ignored. Answers wait until the change is as durable as the node
//! promises, so that it survives a crash.

use axum::{extract::State, http::Uri, response::Response};
use bruit_broker::Ticket;
use bruit_gossip::Name;

use super::{
    HttpState,
    change::Report,
    lookup::TOPIC_NOT_FOUND,
    names,
    publish::topic_name,
    query::Query,
    reply::{self, ApiError},
};

type Answer = Result<Response, ApiError>;

/// `POST /topic/create?topic=`
pub(super) async fn create_topic(State(state): State<HttpState>, uri: Uri) -> Answer {
    let name = topic_name(&Query::of(&uri)?)?;
    state.broker.topic_or_create(&name).map_err(|refused| ApiError::of_change(&refused))?;
    settled(&state, &uri, state.broker.barrier()).await
}

/// `POST /channel/create?topic=&channel=`: the topic must exist. If only other nodes hold it, they create the
/// channel, and this node does so when it gets the topic.
pub(super) async fn create_channel(State(state): State<HttpState>, uri: Uri) -> Answer {
    let (topic, channel) = names::topic_and_channel(&Query::of(&uri)?)?;
    let Some(held) = state.broker.topic(topic.as_str()) else {
        if !state.mesh.view().knows(topic.as_str()) {
            return Err(TOPIC_NOT_FOUND);
        }
        state.mesh.create(Name::channel(topic, channel)).await;
        return Ok(created(&state, &uri));
    };
    held.channel_or_create(&channel).map_err(|refused| ApiError::of_change(&refused))?;
    settled(&state, &uri, state.broker.barrier()).await
}

async fn settled(state: &HttpState, uri: &Uri, ticket: Ticket) -> Answer {
    state.broker.settled(ticket).await.map_err(|refused| ApiError::of_change(&refused))?;
    Ok(created(state, uri))
}

/// nsqd's answer, or where it was done for those who ask for JSON.
fn created(state: &HttpState, uri: &Uri) -> Response {
    let as_json = Query::of(uri).is_ok_and(|query| query.first("format").as_deref() == Some("json"));
    let view = state.mesh.view();
    let me = view.member(view.me()).filter(|_| as_json);
    me.map_or_else(reply::empty, |me| reply::json(&Report::here(me, 0)))
}

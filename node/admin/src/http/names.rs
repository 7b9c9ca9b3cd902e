//! Topics and channels as names of the mesh: creating and deleting them as in nsqlookupd, and what a delete does
//! on every node.
//!
//! **A delete over HTTP applies to the whole mesh**: a user who deletes a topic wants it gone, not gone from one
//! host until gossip brings its channels back. There is one exception. If nsqadmin has hidden a producer of the
//! topic (its tombstone) and then deletes the topic there, the delete applies to that node only.

use axum::{extract::State, http::Uri};
use bruit_broker::Ticket;
use bruit_gossip::Name;
use bruit_wire::{ChannelName, TopicName};

use super::{
    HttpState,
    directory::Directory,
    lookup::named_topic,
    query::Query,
    reply::{self, Answer, ApiError, CHANNEL_NOT_FOUND},
};

/// `POST /topic/create?topic=` where only nsqlookupd's API is served: creates only the name.
pub(super) async fn create_topic(State(state): State<HttpState>, uri: Uri) -> Answer {
    let topic = named_topic(&Query::of(&uri)?)?;
    let topic = TopicName::new(&topic).map_err(|_| ApiError::bad("INVALID_ARG_TOPIC"))?;
    state.mesh.create(Name::topic(topic)).await;
    Ok(reply::empty())
}

/// `POST /topic/delete?topic=` where only nsqlookupd's API is served: succeeds even if there is no such topic.
pub(super) async fn delete_topic(State(state): State<HttpState>, uri: Uri) -> Answer {
    let topic = named_topic(&Query::of(&uri)?)?;
    remove_topic(&state, &topic, false).await?;
    Ok(reply::empty())
}

/// `POST /channel/create?topic=&channel=` where only nsqlookupd's API is served: creates only the names of the
/// channel and its topic.
pub(super) async fn create_channel(State(state): State<HttpState>, uri: Uri) -> Answer {
    let (topic, channel) = topic_and_channel(&Query::of(&uri)?)?;
    state.mesh.create(Name::topic(topic.clone())).await;
    state.mesh.create(Name::channel(topic, channel)).await;
    Ok(reply::empty())
}

/// `POST /channel/delete?topic=&channel=` where only nsqlookupd's API is served.
pub(super) async fn delete_channel(State(state): State<HttpState>, uri: Uri) -> Answer {
    let (topic, channel) = topic_and_channel(&Query::of(&uri)?)?;
    match remove_channel(&state, &topic, &channel, false).await? {
        true => Ok(reply::empty()),
        false => Err(CHANNEL_NOT_FOUND),
    }
}

/// Delete a topic with its channels in the whole mesh; `was_elsewhere` if another node has just lost it for that.
/// Return whether the topic was known, or had been deleted before.
///
/// # Errors
/// The deletion could not be made durable on this node.
pub(super) async fn remove_topic(
    state: &HttpState,
    topic: &str,
    was_elsewhere: bool,
) -> Result<bool, ApiError> {
    let Ok(topic) = TopicName::new(topic) else { return Ok(false) };
    let known = Directory::now(state).await;
    let held = state.broker.topic(topic.as_str());
    let was_deleted = known.view().was_deleted(topic.as_str());
    if held.is_none() && !was_elsewhere && !known.view().knows(topic.as_str()) {
        // A client that deletes on every node also reaches nodes that gossip has already told of the delete.
        return Ok(was_deleted);
    }
    if is_local(state, &known, &topic) {
        if held.is_none() {
            return Ok(was_deleted);
        }
    } else if !topic.is_ephemeral() {
        state.mesh.delete(Name::topic(topic.clone())).await;
    }
    // A topic created in the meantime is another topic, and stays.
    let gone = held.and_then(|held| state.broker.delete_topic(topic.as_str(), held.number()));
    settled(state, gone).await?;
    Ok(true)
}

/// Delete a channel in the whole mesh. Return whether the channel was known, or had been deleted before.
///
/// # Errors
/// The deletion could not be made durable on this node.
pub(super) async fn remove_channel(
    state: &HttpState,
    topic: &TopicName,
    channel: &ChannelName,
    was_elsewhere: bool,
) -> Result<bool, ApiError> {
    let known = Directory::now(state).await;
    let view = known.view();
    // No channel of a deleted topic can be deleted, as in nsqd.
    let was_deleted =
        !view.was_deleted(topic.as_str()) && view.channel_was_deleted(topic.as_str(), channel.as_str());
    let topic_here = state.broker.topic(topic.as_str());
    let held = topic_here.as_ref().and_then(|topic| topic.channel(channel.as_str()));
    if held.is_none() && !was_elsewhere && !view.knows_channel(topic.as_str(), channel.as_str()) {
        return Ok(was_deleted);
    }
    let name = Name::channel(topic.clone(), channel.clone());
    if is_local(state, &known, topic) {
        if held.is_none() {
            return Ok(was_deleted);
        }
    } else if !name.is_ephemeral() {
        state.mesh.delete(name).await;
    }
    let gone = topic_here
        .zip(held)
        .and_then(|(topic, held)| state.broker.delete_channel(&topic, channel.as_str(), held.number()));
    settled(state, gone).await?;
    Ok(true)
}

/// Whether deleting the topic, or a channel of it, applies to this node only. A repeated delete applies to no more
/// nodes than the first.
pub(super) fn is_local(state: &HttpState, known: &Directory, topic: &TopicName) -> bool {
    let (view, topic) = (known.view(), topic.as_str());
    let held = state.broker.topic(topic).is_some();
    view.is_tombstoned(topic, view.me()) || (!held && view.was_tombstoned(topic, view.me()))
}

/// Wait until `gone` is durable, or, if the mesh was faster, until its deletion is.
async fn settled(state: &HttpState, gone: Option<Ticket>) -> Result<(), ApiError> {
    let ticket = gone.unwrap_or_else(|| state.broker.barrier());
    state.broker.settled(ticket).await.map_err(ApiError::from)
}

/// The names of a topic and a channel, checked as the channel endpoints of both daemons require.
pub(super) fn topic_and_channel(query: &Query) -> Result<(TopicName, ChannelName), ApiError> {
    let topic = named_topic(query)?;
    let topic = TopicName::new(&topic).map_err(|_| ApiError::bad("INVALID_ARG_TOPIC"))?;
    let channel = query.first("channel").ok_or(ApiError::bad("MISSING_ARG_CHANNEL"))?;
    let channel = ChannelName::new(&channel).map_err(|_| ApiError::bad("INVALID_ARG_CHANNEL"))?;
    Ok((topic, channel))
}

#[cfg(test)]
mod tests {
    use bruit_gossip::Name;

    use super::*;
    use crate::http::fixture::{Fixture, error, ok};

    #[tokio::test]
    async fn a_topic_that_the_mesh_has_deleted_is_deleted_again_with_success() {
        let node = Fixture::start().await;
        assert_eq!(node.post("/topic/delete?topic=t", "").await, error(404, "TOPIC_NOT_FOUND"));
        assert_eq!(node.lookup_post("/topic/delete?topic=t").await, ok(""));
        assert_eq!(node.post("/topic/delete?topic=t", "").await, error(404, "TOPIC_NOT_FOUND"));
        assert_eq!(node.post("/topic/create?topic=t", "").await, ok(""));
        assert_eq!(node.lookup_post("/topic/delete?topic=t").await, ok(""));
        assert!(node.broker.topic("t").is_none(), "the port of nsqlookupd deletes what is held, too");
        assert_eq!(node.post("/topic/delete?topic=t", "").await, ok(""));
        assert_eq!(node.post("/topic/delete?topic=none", "").await, error(404, "TOPIC_NOT_FOUND"));
    }

    #[tokio::test]
    async fn a_topic_that_is_hidden_here_is_deleted_here_alone() {
        let node = Fixture::start().await;
        let topic = TopicName::new("t").unwrap();
        assert_eq!(node.post("/topic/create?topic=t", "").await, ok(""));
        node.mesh.create(Name::topic(topic.clone())).await;
        node.mesh.tombstone(topic, node.mesh.node_id()).await;
        assert_eq!(node.post("/topic/delete?topic=t", "").await, ok(""));
        assert!(node.broker.topic("t").is_none());
        assert_eq!(node.read("/lookup?topic=t").await, ok(r#"{"channels":[],"producers":[]}"#));
        assert_eq!(node.post("/topic/delete?topic=t", "").await, error(404, "TOPIC_NOT_FOUND"));
    }

    #[tokio::test]
    async fn channels_of_a_topic_that_only_others_hold_are_names() {
        let node = Fixture::start().await;
        let create = "/channel/create?topic=t&channel=c";
        assert_eq!(node.post(create, "").await, error(404, "TOPIC_NOT_FOUND"));
        assert_eq!(node.lookup_post("/topic/create?topic=t").await, ok(""));
        assert_eq!(node.post(create, "").await, ok(""));
        assert!(node.broker.topic("t").is_none());
        assert_eq!(node.read("/channels?topic=t").await, ok(r#"{"channels":["c"]}"#));
        let delete = "/channel/delete?topic=t&channel=c";
        for _ in 0..2 {
            assert_eq!(node.post(delete, "").await, ok(""));
            assert_eq!(node.lookup_post(delete).await, ok(""));
        }
        assert_eq!(node.read("/channels?topic=t").await, ok(r#"{"channels":[]}"#));
        let never = "/channel/delete?topic=t&channel=never";
        assert_eq!(node.post(never, "").await, error(404, "CHANNEL_NOT_FOUND"));
        assert_eq!(node.lookup_post(never).await, error(404, "CHANNEL_NOT_FOUND"));
        let nowhere = "/channel/delete?topic=none&channel=c";
        assert_eq!(node.post(nowhere, "").await, error(404, "TOPIC_NOT_FOUND"));
        assert_eq!(node.lookup_post(nowhere).await, error(404, "CHANNEL_NOT_FOUND"));
    }

    #[tokio::test]
    async fn no_channel_of_a_deleted_topic_can_be_deleted() {
        let node = Fixture::start().await;
        assert_eq!(node.post("/topic/create?topic=t", "").await, ok(""));
        assert_eq!(node.post("/topic/delete?topic=t", "").await, ok(""));
        let never = "/channel/delete?topic=t&channel=never";
        assert_eq!(node.post(never, "").await, error(404, "TOPIC_NOT_FOUND"));
        assert_eq!(node.lookup_post(never).await, error(404, "CHANNEL_NOT_FOUND"));
    }

    #[tokio::test]
    async fn a_deleted_channel_goes_from_the_broker_and_a_new_one_is_another() {
        let node = Fixture::start().await;
        for target in ["/topic/create?topic=t", "/channel/create?topic=t&channel=c"] {
            assert_eq!(node.post(target, "").await, ok(""), "{target}");
        }
        assert_eq!(node.lookup_post("/channel/delete?topic=t&channel=c").await, ok(""));
        assert!(node.broker.topic("t").unwrap().channel("c").is_none());
        assert_eq!(node.post("/channel/create?topic=t&channel=c", "").await, ok(""));
        assert!(node.broker.topic("t").unwrap().channel("c").is_some());
    }

    #[tokio::test]
    async fn nsqlookupd_has_its_own_words_for_what_is_wrong() {
        let node = Fixture::start().await;
        for (target, code) in [
            ("/topic/create", "MISSING_ARG_TOPIC"),
            ("/topic/create?topic=bad%24", "INVALID_ARG_TOPIC"),
            ("/topic/create?topic=", "INVALID_ARG_TOPIC"),
            ("/topic/delete", "MISSING_ARG_TOPIC"),
            ("/topic/delete?topic=a;", "INVALID_REQUEST"),
            ("/channel/create", "MISSING_ARG_TOPIC"),
            ("/channel/create?topic=t", "MISSING_ARG_CHANNEL"),
            ("/channel/create?topic=bad%24&channel=c", "INVALID_ARG_TOPIC"),
            ("/channel/delete?topic=t&channel=bad%24", "INVALID_ARG_CHANNEL"),
        ] {
            assert_eq!(node.lookup_post(target).await, error(400, code), "{target}");
        }
        assert_eq!(node.lookup_post("/topic/delete?topic=bad%24").await, ok(""));
        assert_eq!(node.lookup_post("/topic/create?topic=t%23ephemeral").await, ok(""));
        assert_eq!(node.read("/topics").await, ok(r#"{"topics":[]}"#));
    }
}

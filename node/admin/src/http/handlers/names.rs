//! Topics and channels as names of the mesh: creating and deleting them as in nsqlookupd, and what a delete does
//! on every node.
//!
//! **A delete over HTTP applies to the whole mesh**: a user who deletes a topic wants it gone, not gone from one
//! host until gossip brings its channels back. There is one exception. If nsqadmin has hidden a producer of the
//! topic (its tombstone) and then deletes the topic there, the delete applies to that node only.

use bruit_gossip::Name;
use bruit_http::{
    query::Query,
    reply::{self, Answer, ApiError, CHANNEL_NOT_FOUND},
};
use bruit_wire::{ChannelName, TopicName};

use super::directory::Directory;
use crate::http::{HttpState, call::Call};

/// `POST /topic/create?topic=` where only nsqlookupd's API is served: creates only the name.
pub(crate) async fn create_topic(Call { state, query, .. }: Call) -> Answer {
    let topic = query.required("topic")?;
    let topic = TopicName::new(&topic).map_err(|_| ApiError::bad("INVALID_ARG_TOPIC"))?;
    state.mesh.create(Name::topic(topic)).await;
    Ok(reply::empty())
}

/// `POST /topic/delete?topic=` where only nsqlookupd's API is served: succeeds even if there is no such topic.
pub(crate) async fn delete_topic(Call { state, query, .. }: Call) -> Answer {
    if let Ok(topic) = TopicName::new(&query.required("topic")?) {
        let name = Name::topic(topic);
        remove(&state, &name, false).await?;
        state.mesh.spread_deletion(&name).await;
    }
    Ok(reply::empty())
}

/// `POST /channel/create?topic=&channel=` where only nsqlookupd's API is served: creates only the names of the
/// channel and its topic.
pub(crate) async fn create_channel(Call { state, query, .. }: Call) -> Answer {
    let (topic, channel) = topic_and_channel(&query)?;
    state.mesh.create(Name::topic(topic.clone())).await;
    state.mesh.create(Name::channel(topic, channel)).await;
    Ok(reply::empty())
}

/// `POST /channel/delete?topic=&channel=` where only nsqlookupd's API is served.
pub(crate) async fn delete_channel(Call { state, query, .. }: Call) -> Answer {
    let (topic, channel) = topic_and_channel(&query)?;
    let name = Name::channel(topic, channel);
    if !remove(&state, &name, false).await? {
        return Err(CHANNEL_NOT_FOUND);
    }
    state.mesh.spread_deletion(&name).await;
    Ok(reply::empty())
}

/// Delete a topic or channel in the whole mesh. `was_elsewhere` says that another node has just deleted its part. Return
/// whether the name was known, or had been deleted before.
///
/// # Errors
/// The deletion could not be made durable on this node.
pub(crate) async fn remove(state: &HttpState, name: &Name, was_elsewhere: bool) -> Result<bool, ApiError> {
    let known = Directory::now(state).await;
    let (view, broker, is_local) =
        (known.view(), &state.broker, is_tombstoned_here(state, &known, &name.topic));
    // Delete by number: a queue that is created in the meantime is another one, and stays.
    let held = broker.topic(name.topic.as_str()).and_then(|topic| match &name.channel {
        None => Some((topic.number(), topic)),
        Some(channel) => Some((topic.channel(channel.as_str())?.number(), topic)),
    });
    if held.is_none() && (is_local || !(was_elsewhere || view.knows_name(name))) {
        // A client that deletes on every node also reaches nodes that gossip has already told of the delete.
        let topic = name.topic.as_str();
        return Ok(match &name.channel {
            None => view.was_deleted(topic),
            // No channel of a deleted topic can be deleted, as in nsqd.
            Some(channel) => !view.was_deleted(topic) && view.channel_was_deleted(topic, channel.as_str()),
        });
    }
    if !is_local && !name.is_ephemeral() {
        state.mesh.delete(name.clone()).await;
    }
    let ticket = held.and_then(|(number, topic)| match &name.channel {
        None => broker.delete_topic(name.topic.as_str(), number),
        Some(channel) => broker.delete_channel(&topic, channel.as_str(), number),
    });
    // If the mesh was faster, wait for its deletion.
    broker.settled(ticket.unwrap_or_else(|| broker.barrier())).await?;
    Ok(true)
}

/// Whether deleting the topic, or a channel of it, applies to this node only. A repeated delete applies to no more
/// nodes than the first.
pub(crate) fn is_tombstoned_here(state: &HttpState, known: &Directory, topic: &TopicName) -> bool {
    let (view, topic) = (known.view(), topic.as_str());
    let held = state.broker.topic(topic).is_some();
    view.is_tombstoned(topic, view.me()) || (!held && view.was_tombstoned(topic, view.me()))
}

/// The names of a topic and a channel, checked as the channel endpoints of both daemons require.
pub(crate) fn topic_and_channel(query: &Query) -> Result<(TopicName, ChannelName), ApiError> {
    let topic = query.required("topic")?;
    let topic = TopicName::new(&topic).map_err(|_| ApiError::bad("INVALID_ARG_TOPIC"))?;
    let channel = query.required("channel")?;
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

//! nsqlookupd's endpoints that create and delete names. Their bodies are empty, so a hint names the nodes that are late.

use bruit_gossip::Name;
use bruit_http::{
    query::Query,
    reply::{self, Answer, ApiError},
};
use bruit_wire::{ChannelName, TopicName};

use crate::http::call::Call;

/// `POST /topic/create?topic=` where only nsqlookupd's API is served: creates only the name.
pub(crate) async fn create_topic(call: Call) -> Answer {
    let topic = call.query.required("topic")?;
    let topic = TopicName::new(&topic).map_err(|_| ApiError::bad("INVALID_ARG_TOPIC"))?;
    let missing = call.queues().create_name(&Name::topic(topic), &call.author()).await;
    Ok(reply::naming_late_nodes(reply::empty(), &missing))
}

/// `POST /topic/delete?topic=` where only nsqlookupd's API is served: succeeds even if there is no such topic.
pub(crate) async fn delete_topic(call: Call) -> Answer {
    if let Ok(topic) = TopicName::new(&call.query.required("topic")?) {
        call.queues().delete_name(&Name::topic(topic), &call.author()).await?;
    }
    Ok(reply::empty())
}

/// `POST /channel/create?topic=&channel=` where only nsqlookupd's API is served: creates only the names of the
/// channel and its topic.
pub(crate) async fn create_channel(call: Call) -> Answer {
    let (topic, channel) = topic_and_channel(&call.query)?;
    let missing = call.queues().create_name(&Name::channel(topic, channel), &call.author()).await;
    Ok(reply::naming_late_nodes(reply::empty(), &missing))
}

/// `POST /channel/delete?topic=&channel=` where only nsqlookupd's API is served.
pub(crate) async fn delete_channel(call: Call) -> Answer {
    let (topic, channel) = topic_and_channel(&call.query)?;
    call.queues().delete_name(&Name::channel(topic, channel), &call.author()).await?;
    Ok(reply::empty())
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
        node.mesh.names().create(Name::topic(topic.clone())).await;
        node.mesh.departures().tombstone(topic, node.mesh.node_id()).await;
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

//! `/usage`: what takes up disk space, on all nodes.

use bruit_broker::Why;
use bruit_cluster::ask::{Answers, At, Missing, SCAN, Who};
use serde::{Deserialize, Serialize};

use super::{
    call::Call,
    reply::{self, Answer},
};

#[derive(Debug, Default, Serialize, Deserialize)]
struct Document {
    usage: Vec<At<Row>>,
    #[serde(default, skip_deserializing)]
    missing: Vec<Missing>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Row {
    topic: String,
    /// `channel`, `waiting` for messages that no channel has received yet, or `history`.
    why: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    channel: Option<String>,
    bytes: u64,
    since_ms: Option<u64>,
}

/// `GET /usage?topic=`
pub(super) async fn usage(call: Call) -> Answer {
    let wanted = call.query.text("topic");
    let mut mine = Document::default();
    let topics = call.state.broker.topics();
    for topic in topics.filter(|topic| wanted.as_ref().is_none_or(|one| one == topic.name().as_str())) {
        for usage in topic.usage().await {
            let (why, channel) = match usage.why {
                Why::Channel(channel) => ("channel", Some(channel)),
                Why::Waiting => ("waiting", None),
                Why::History => ("history", None),
            };
            let (topic, why) = (topic.name().to_string(), why.to_owned());
            mine.usage.push(call.here(Row {
                topic,
                why,
                channel,
                bytes: usage.bytes,
                since_ms: usage.since_ms,
            }));
        }
    }
    let Answers { nodes, missing } = call.ask(Who::All, SCAN, Some(mine)).await;
    Ok(reply::json(&Document {
        usage: nodes.into_iter().flat_map(|node| node.value.usage).collect(),
        missing,
    }))
}

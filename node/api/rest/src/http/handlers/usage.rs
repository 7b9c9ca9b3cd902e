//! `/usage`: what takes up disk space, on all nodes.

use std::sync::Arc;

use bruit_broker::{QuotaUsage, Topic, Usage, Why};
use bruit_cluster::ask::{Answers, At, Missing, SCAN, Who};
use bruit_gossip::NodeId;
use bruit_http::reply::{self, Answer};
use bruit_wire::TopicKey;
use serde::{Deserialize, Serialize};

use crate::http::call::Call;

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct DiskUsage {
    pub usage: Vec<At<UsageRow>>,
    /// What nodes keep for each other. It is listed apart, so that `usage` counts each message once.
    #[serde(default)]
    pub replicas: Vec<At<UsageRow>>,
    #[serde(default)]
    pub missing: Vec<Missing>,
}

/// The response.
#[derive(Serialize, Deserialize)]
struct Document {
    #[serde(flatten)]
    disk: DiskUsage,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    quotas: Vec<At<QuotaUsage>>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct UsageRow {
    pub topic: String,
    /// The node that accepted the messages, if it is another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<NodeId>,
    /// `channel`, `waiting` for messages that no channel has received yet, `history`, or `replica`.
    pub why: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub channel: Option<String>,
    pub bytes: u64,
    pub since_ms: Option<u64>,
}

/// `GET /usage?topic=`
pub(crate) async fn usage(call: Call) -> Answer {
    let (wanted, broker) = (call.query.text("topic"), &call.state.broker);
    let is_wanted = |key: &TopicKey| {
        wanted.as_ref().map_or(!broker.is_reserved(key.name().as_str()), |one| one == key.name().as_str())
    };
    let is_served = |topic: &Arc<Topic>| call.state.replication.answers_for(topic);
    let mut mine = DiskUsage::default();
    for topic in broker.topics().chain(broker.failovers().topics()) {
        if is_wanted(topic.key()) && is_served(&topic) {
            mine.usage.extend(
                topic.usage().await.into_iter().map(|usage| call.here(UsageRow::new(topic.key(), usage))),
            );
        }
    }
    for key in broker.replicas().keys() {
        if is_wanted(&key) && !broker.topic_here(key.as_str()).as_ref().is_some_and(is_served) {
            mine.replicas.extend(
                broker.replicas().usage(&key).await.map(|usage| call.here(UsageRow::new(&key, usage))),
            );
        }
    }
    let policies = broker.policies();
    let covers_wanted = |quota: &QuotaUsage| {
        wanted.as_ref().is_none_or(|topic| policies.quotas_of(topic).any(|it| it.pattern == quota.pattern))
    };
    let quotas = broker.quotas().into_iter().filter(covers_wanted).map(|quota| call.here(quota)).collect();
    let mine = Document { disk: mine, quotas };

    let Answers { nodes, missing } = call.ask(Who::All, SCAN, Some(mine)).await;
    let mut all = DiskUsage { missing, ..DiskUsage::default() };
    let mut quotas = Vec::new();
    for node in nodes {
        quotas.extend(node.value.quotas);
        all.usage.extend(node.value.disk.usage);
        all.replicas.extend(node.value.disk.replicas);
    }
    if let Some(team) = call.team() {
        quotas.retain(|quota| team.manages(&quota.value.pattern, None));
        [&mut all.usage, &mut all.replicas]
            .into_iter()
            .for_each(|rows| rows.retain(|row| team.manages_part_of(&row.value.topic)));
    }
    Ok(reply::json(&Document { disk: all, quotas }))
}

impl UsageRow {
    fn new(key: &TopicKey, Usage { why, bytes, since_ms }: Usage) -> Self {
        let (why, channel) = match why {
            Why::Channel(channel) => ("channel", Some(channel)),
            Why::Waiting => ("waiting", None),
            Why::History => ("history", None),
            Why::Replica => ("replica", None),
        };
        Self {
            topic: key.name().to_string(),
            owner: key.owner().map(NodeId::new),
            why: why.to_owned(),
            channel,
            bytes,
            since_ms,
        }
    }
}

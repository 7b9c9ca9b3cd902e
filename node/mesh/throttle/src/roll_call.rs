//! Finds the nodes that have jobs running which a ledger has not been told of.
//!
//! No time is long enough to rely on: a node may see a new coordinator late, and one that has just started is a live member before
//! its keepers may ask for anything.

use std::{collections::BTreeSet, time::Duration};

use bruit_cluster::{
    MeshHandle,
    ask::{INTERACTIVE, Request, Who},
};
use bruit_gossip::NodeId;
use bruit_wire::{ChannelName, TopicName};
use serde::Deserialize;
use tokio::{sync::watch, time::sleep};

/// The pause before the nodes are asked again. Their jobs may have ended.
const AGAIN: Duration = Duration::from_millis(250);

/// The other nodes that may have messages of a channel in flight. `None` until they have been asked.
pub(crate) struct RollCall(watch::Receiver<Option<BTreeSet<NodeId>>>);

struct QueuesRequest<'a>(&'a TopicName);

#[derive(Deserialize)]
struct Report {
    topics: Vec<TopicRow>,
}

#[derive(Deserialize)]
struct TopicRow {
    topic: String,
    channels: Vec<ChannelRow>,
}

#[derive(Deserialize)]
struct ChannelRow {
    channel: String,
    in_flight: u64,
}

impl Request for QueuesRequest<'_> {
    type Response = Report;

    fn target(&self) -> (impl AsRef<str> + Send, String) {
        ("/mesh/queues", format!("topic={}", self.0.as_str().replace('#', "%23")))
    }
}

impl RollCall {
    /// Return it with the task that asks, which ends when it is dropped.
    pub(crate) fn begin(
        mesh: &MeshHandle,
        topic: &TopicName,
        channel: &ChannelName,
    ) -> (Self, impl Future<Output = ()> + Send + use<>) {
        let (mesh, topic, channel, (busy, heard)) =
            (mesh.clone(), topic.clone(), channel.clone(), watch::channel(None));
        let asking = async move {
            while !busy.is_closed() {
                let answers = mesh.questions().request(Who::All, &QueuesRequest(&topic), INTERACTIVE).await;
                let has_jobs = |report: &Report| {
                    let rows = report.topics.iter().filter(|it| it.topic == topic.as_str());
                    rows.flat_map(|it| &it.channels)
                        .any(|it| it.channel == channel.as_str() && it.in_flight > 0)
                };
                let working = answers.nodes.iter().filter(|it| has_jobs(&it.value)).map(|it| it.at.node);
                // One that is out of reach may be on another side of a partition, which has a limit of its own.
                let silent = answers.missing.iter().map(|it| it.at.node);
                let silent = silent.filter(|it| mesh.transport().unreachable_for(*it).is_none());
                busy.send_replace(Some(working.chain(silent).collect()));
                sleep(AGAIN).await;
            }
        };
        (Self(heard), asking)
    }

    /// Whether every node that may have jobs running `has_reported`.
    pub(crate) fn is_complete(&self, has_reported: impl Fn(NodeId) -> bool) -> bool {
        self.0.borrow().as_ref().is_some_and(|busy| busy.iter().all(|node| has_reported(*node)))
    }
}

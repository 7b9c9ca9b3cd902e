//! Notes where the messages of a node end that goes away, so that readers hear of those that they have missed.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bruit_broker::Topic;
use bruit_gossip::{LogEnd, NodeId};
use bruit_wire::TopicName;
use tokio::time::sleep;

use crate::MeshHandle;

const INTERVAL: Duration = Duration::from_secs(10);
/// A member that is away for less than this is probably restarting, ms.
const RESTART_MAX: u64 = 60_000;
/// For how much longer than its messages an end is remembered, ms.
const REMEMBERED: u64 = 30 * 86_400_000;

impl MeshHandle {
    /// Where the messages of a topic ended at the nodes that went away.
    pub fn log_ends(&self, topic: &TopicName) -> BTreeMap<NodeId, LogEnd> {
        self.core.state.lock().mesh.log_ends(topic)
    }

    /// Note the ends of those `topics` that keep history, and wait until the live nodes have heard of new ones.
    #[bruit_env::compiled_once]
    pub async fn note_log_ends(&self, topics: Vec<Arc<Topic>>) {
        let policies = self.core.broker.policies();
        let mut ends = Vec::new();
        for topic in topics.iter().filter(|topic| !topic.is_reserved()) {
            let Some(keep) = policies.keep(topic.name().as_str()) else { continue };
            let Some(end) = topic.messages_end() else { continue };
            let owner = topic.key().owner().map_or(self.node_id(), NodeId::new);
            if self.core.state.lock().mesh.log_end(topic.name(), owner).is_some_and(|known| known.end >= end)
            {
                continue;
            }

            let now_ms = self.core.env.wall_ms();
            let count = topic.stats().message_count.max(topic.stored_count());
            let last_ms = topic.exact_published_ms(end - 1).await.unwrap_or(now_ms);
            let until_ms = now_ms.saturating_add(keep.age.unwrap_or(0)).saturating_add(REMEMBERED);
            ends.push((topic.name().clone(), owner, LogEnd { end, count, last_ms, until_ms }));
        }
        if !ends.is_empty()
            && let Some(news) = self.core.with_mesh(|mesh, now| mesh.set_log_ends(now, &ends))
        {
            self.spread(news).await;
        }
    }

    /// Keep doing that for the owners that this node serves. One that has died could not do it itself.
    pub async fn note_ends_of_absent_owners(self) {
        loop {
            sleep(INTERVAL).await;
            let view = self.view();
            let restarting_since = self.core.env.wall_ms().saturating_sub(RESTART_MAX);
            let is_long_away = |topic: &Arc<Topic>| {
                let owner = topic.key().owner().and_then(|owner| view.member(NodeId::new(owner)));
                owner.is_none_or(|owner| owner.since_ms < restarting_since) && self.answers_for(topic)
            };
            let topics = self.core.broker.failover_topics().filter(is_long_away).collect();
            self.note_log_ends(topics).await;
        }
    }
}

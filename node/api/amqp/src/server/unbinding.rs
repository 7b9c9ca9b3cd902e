//! Removes bindings without depriving their queues of what another node has confirmed.
//!
//! A node that is down or cut off may have publishes for a binding of which it has never heard. So a removal that any member may
//! not be ready for leaves a [record](bruit_policy::amqp::former) of the binding. That stays until every member has made up for it,
//! and so does the topic of a deleted exchange, where such a node has those publishes.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bruit_broker::millis;
use bruit_cluster::{former_binding, former_bindings, policies::Setting};
use bruit_gossip::{NodeId, View};
use bruit_policy::{
    Policy, Route,
    amqp::former::{FORMER_BINDINGS, FormerBinding, pattern_of},
};
use bruit_queues::Author;
use bruit_watch::events::event::{Event, Level};
use bruit_wire::{MeshMs, TopicName, amqp};
use serde::{Deserialize, Serialize};

use super::{
    Server,
    bindings::unset,
    peers::{Doubtful, Question},
};
use crate::codec::Result;

/// Most policies that the records take. A member that stays down must not fill the catalogue.
const POLICIES_MAX: usize = 4096;
/// How many bindings one question names.
const ASKED_AT_ONCE: usize = 512;
/// How long a record stays at least. A host that has joined beyond a partition becomes a member a moment after its peers are back.
const SPREAD_WITHIN: Duration = Duration::from_secs(10);

/// For each of some bindings, whether a node may have messages that it has yet to route by it, or to hand over.
#[derive(Serialize, Deserialize)]
pub(crate) struct AreOwed(Vec<Asked>);

#[derive(Serialize, Deserialize)]
struct Asked {
    exchange: String,
    route_key: String,
    /// The key of its record, if it has been removed.
    record: Option<String>,
}

/// The members that have made up for each record, by its key.
pub(crate) type CaughtUp = BTreeMap<String, BTreeSet<NodeId>>;

impl Question for AreOwed {
    type Answer = Vec<bool>;
    const PATH: &str = "/amqp/are-owed";

    async fn answer(&self, server: &Server) -> Vec<bool> {
        let node = server.node();
        let view = node.mesh.view();
        let is_owed = |Asked { exchange, route_key, record }: &Asked| {
            let has_heard = match record {
                Some(key) => former_binding(&view, key).is_some(),
                None => view.policy(exchange, route_key).is_some(),
            };
            let is_late = !has_heard || node.mesh.policies().is_late_route(exchange, route_key);
            let target_node = route_key.split(':').nth(1).and_then(amqp::node_of).map(NodeId::new);
            (is_late && node.broker.topic(exchange).is_some())
                || target_node.is_some_and(|it| server.queues.router.holds_messages_for(it))
        };
        self.0.iter().map(is_owed).collect()
    }
}

/// Whether a record leads from or to a topic.
pub(crate) fn has_former_bindings(view: &View, topic: &TopicName) -> bool {
    let is_end = |route: Route| route.source == topic.as_str() || route.target == *topic;
    former_bindings(view).any(|(former, _)| Route::of(&former.route).is_ok_and(is_end))
}

impl Server {
    /// The settings that remove these bindings.
    pub(crate) async fn removal_of(&self, bindings: &[&bruit_gossip::Policy], did: &str) -> Vec<Setting> {
        let mut settings = Vec::from_iter(bindings.iter().copied().map(unset));
        for bindings in bindings.chunks(ASKED_AT_ONCE) {
            let asked = bindings.iter().map(|it| Asked {
                exchange: it.pattern.clone(),
                route_key: it.key.clone(),
                record: None,
            });
            let caught_up = self.caught_up(asked.collect()).await;

            let view = self.node().mesh.view();
            let room = POLICIES_MAX.saturating_sub(view.policies_naming(FORMER_BINDINGS).count());
            let is_sure = self.node().mesh.members().has_settled();
            for (binding, nodes) in bindings.iter().zip(caught_up) {
                if is_sure && are_all(&view, &nodes) {
                    continue;
                }
                let bruit_gossip::Policy { pattern, key, value, set_ms, .. } = (*binding).clone();
                let bound_ms = view.policy_history(&pattern, &key).last().unwrap_or(set_ms);
                let parts = FormerBinding { route: Policy { pattern, key, value }, bound_ms }.policies();
                let taken = settings.iter().filter(|it| it.value.is_some()).count();
                if taken + parts.len() <= room {
                    settings.extend(parts.iter().map(Setting::of));
                } else {
                    self.report_missed(did);
                }
            }
        }
        settings
    }

    /// Say that a binding has gone without a record, since there are too many.
    pub(crate) fn report_missed(&self, did: &str) {
        let Some(count) = self.unheard.due() else { return };
        let text = format!(
            "a client has {did}, and too many removed bindings wait for nodes that are away. What those have accepted may miss \
             this one: start them, or forget them"
        );
        tracing::warn!(count, "{text}");
        self.node().watch.events.record(Event::new("routes_missed", Level::Warning, text));
    }

    /// For each binding, the live nodes that owe it nothing.
    async fn caught_up(&self, asked: Vec<Asked>) -> Vec<BTreeSet<NodeId>> {
        let mut caught_up = vec![BTreeSet::new(); asked.len()];
        for (node, owed) in self.ask(&self.live_nodes(), &AreOwed(asked), Doubtful::Skip).await.said {
            for (nodes, _) in caught_up.iter_mut().zip(owed).filter(|(_, is_owed)| !is_owed) {
                nodes.insert(node);
            }
        }
        caught_up
    }

    /// Remove the records that no member needs any more. `known` has the earlier answers: all may never be live at the same time.
    pub(crate) async fn clear_former_bindings(&self, known: &mut CaughtUp, author: &Author) -> Result {
        let view = self.node().mesh.view();
        let records = BTreeMap::from_iter(former_bindings(&view).map(|it| (it.0.key(), it)));
        known.retain(|key, _| records.contains_key(key));

        let live = self.live_nodes();
        let is_open =
            |key: &String| known.get(key).is_none_or(|nodes| live.iter().any(|it| !nodes.contains(it)));
        let open = Vec::from_iter(records.iter().filter(|(key, _)| is_open(key)));
        for records in open.chunks(ASKED_AT_ONCE) {
            let asked = records.iter().map(|(key, (former, _))| Asked {
                exchange: former.route.pattern.clone(),
                route_key: former.route.key.clone(),
                record: Some((*key).clone()),
            });
            for ((key, _), nodes) in records.iter().zip(self.caught_up(asked.collect()).await) {
                known.entry((*key).clone()).or_default().extend(nodes);
            }
        }

        // Members may have joined meanwhile.
        let (view, now) = (self.node().mesh.view(), self.node().broker.clock().mesh_ms());
        let is_over = |key: &str, (former, unbound_ms): &(FormerBinding, MeshMs)| {
            let is_done = known.get(key).is_some_and(|nodes| are_all(&view, nodes));
            // A record that lies in the future was stamped by a fast clock.
            let is_fresh = now.checked_since(*unbound_ms).is_some_and(|age| age < millis(SPREAD_WITHIN));
            (is_done && !is_fresh) || self.queues.router.has_lost_target(&former.route, former.bound_ms)
        };
        let is_part_over = |part: &&bruit_gossip::Policy| {
            let record = FormerBinding::key_of_part(&part.key).and_then(|key| records.get_key_value(key));
            record.is_some_and(|(key, record)| is_over(key, record))
        };
        let over = Vec::from_iter(view.policies_naming(FORMER_BINDINGS).filter(is_part_over).map(unset));
        let Some(topic) = TopicName::new(FORMER_BINDINGS).ok().filter(|_| !over.is_empty()) else {
            return Ok(());
        };
        debug_assert!(over.iter().all(|it| it.pattern == pattern_of(FORMER_BINDINGS)));
        self.change_policies(&topic, &over, "forgotten bindings that no node has messages for", author).await
    }
}

/// Whether all members are among these nodes.
fn are_all(view: &View, nodes: &BTreeSet<NodeId>) -> bool {
    view.members().iter().all(|it| nodes.contains(&it.peer.id))
}

//! Looks for the messages of a node that has gone while no replica was known to have all of them.
//!
//! A late replica has the older messages and its stand-in the newer ones, so few are lost, or none. Counts cannot show that. So
//! the node tells its neighbours the numbers of its unread messages, and they ask its replicas which numbers those lack.
//! A message is found only if a replica says that it has it, or that it is finished.

use std::collections::BTreeMap;

use bruit_cluster::ask::{NORMAL, Who};
use bruit_gossip::{Member, NodeId, View};
use bruit_wire::{TopicKey, TopicName};

use super::{
    Watch,
    neighbours::QueuesRequest,
    rows::TopicRow,
    sought::{OFTEN, Ranges, Search, UNREAD_MAX, Unread, UnreadByTopic, covering},
};

/// Most ranges with which a replica says what it lacks of a topic.
const LACKING_MAX: usize = 1024;

impl Watch {
    /// The unread messages of those of this node's topics that a replica should have.
    pub(super) fn unread_of(&self, rows: &[TopicRow]) -> UnreadByTopic {
        let each = rows.iter().filter(|row| row.copied && self.is_promised(&row.topic)).filter_map(|row| {
            let topic = self.broker.topic(&row.topic)?;
            // Finished messages do little harm here, since replicas know of most that they are.
            let is_costly = topic.replication().rest_after_listing() > OFTEN;
            let numbers =
                if is_costly { topic.positions().stored(u64::MAX) } else { topic.replication().backlog() };
            let unread = Unread { messages: row.unfinished(), numbers: covering(&numbers, UNREAD_MAX) };
            Some((row.topic.clone(), unread))
        });
        each.collect()
    }

    /// For each absent owner with a copy of `topic` here: the numbers that are neither stored nor known to be finished.
    pub(super) fn lacking_in_copies(&self, topic: &str) -> BTreeMap<NodeId, Ranges> {
        let Ok(topic) = TopicName::new(topic) else { return BTreeMap::new() };
        let view = self.mesh.view();
        let owners = self.broker.replicas().owners().into_iter().map(NodeId::new);
        let each = owners.filter(|owner| !view.serves_itself(*owner)).filter_map(|owner| {
            let lacking = self.broker.replicas().lacking(&TopicKey::replica(owner.bits(), &topic)?)?;
            Some((owner, covering(&lacking, LACKING_MAX)))
        });
        each.collect()
    }

    pub(super) async fn follow_searches(&self) {
        loop {
            self.env.tick(OFTEN).await;
            self.search_for_neighbours().await;
            self.search_for_left_behind().await;
            self.search_for_losses().await;
        }
    }

    /// Ask the live replicas about each topic that has messages left to find. Return whether all have answered.
    pub(super) async fn search(&self, search: &mut Search) -> bool {
        let (view, owner) = (self.mesh.view(), search.owner);
        search.replicas.extend(view.orphaned_replicas(owner).map(|member| member.peer.id));
        let mut asked = Vec::from_iter(search.replicas.iter().copied());
        asked.retain(|id| view.member(*id).is_some_and(Member::is_live));
        let live = asked.len();

        let mut open = self.not_found(search, &view);
        open.retain(|_, rest| rest.messages > 0);
        for topic in open.keys() {
            let answers =
                self.mesh.questions().request(Who::Only(&asked), &QueuesRequest::Topic(topic), NORMAL).await;
            // A silent node would cost its timeout for each topic.
            asked.retain(|id| answers.missing.iter().all(|missing| missing.at.node != *id));

            let others = answers.nodes.into_iter().map(|answer| (answer.at.node, answer.value.lacking));
            for (node, mut lacking) in others.chain([(view.me(), self.lacking_in_copies(topic))]) {
                if let Some((replica, lacking)) = view.member(node).zip(lacking.remove(&owner)) {
                    search.note(replica.peer, topic, lacking);
                }
            }
        }
        search.put_off();
        asked.len() == live
    }

    /// What a search has not found. A replica's answer goes with that replica, unless it has finished what it had.
    pub(super) fn not_found(&self, search: &Search, view: &View) -> UnreadByTopic {
        search.rest(|replica| {
            view.member(replica.id).is_some_and(|it| it.is_live() && it.peer == *replica)
                || self.are_copies_finished(view, search.owner)
        })
    }
}

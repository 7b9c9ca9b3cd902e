//! Names what a node could not pass on before it stopped: in its log, in events, and to the nodes that will [look for it](super::left_behind).

use std::collections::{BTreeMap, BTreeSet};

use bruit_gossip::{LeftBehind, LeftTopic, NodeId};
use bruit_replication::{Duty, Owed};
use bruit_wire::{TopicKey, TopicName, human::counted};

use super::{Watch, sought::covering};
use crate::events::event::{Event, Level};

/// The most topics that are described of one owner, and of all. Each is a note that all nodes keep for a week.
const TOPICS_MAX: (usize, usize) = (8, 32);

impl Watch {
    /// Log it, and write an event for each owner's messages. The node's replicas still get those, if it has any.
    #[bruit_env::compiled_once]
    pub async fn record_left_behind(&self, all: &[Owed]) {
        let mut other_work = BTreeSet::new();
        for owed in all {
            let other = Some(owed.owner).filter(|owner| *owner != self.mesh.node_id());
            let whose = other.map_or_else(String::new, |_| format!(" of {}", self.events.name(other)));
            let what = match owed.duty {
                Duty::Messages | Duty::Unreplicated => {
                    format!(
                        "{}{whose} that may be on no running node",
                        counted(owed.messages(), "unfinished message")
                    )
                }
                Duty::LateRoutes if owed.messages() > 0 => {
                    format!("{} that may have missed a route", counted(owed.messages(), "message"))
                }
                // It is no news that a mesh which stops as a whole keeps its homes and changes.
                _ if !owed.is_pending() => continue,
                _ => {
                    other_work.insert(owed.to_string());
                    continue;
                }
            };
            let text = format!("{} stopped with {what} {owed}. Keep its disk", self.events.name(None));
            tracing::warn!("{text}");
            self.events.record(Event {
                subject: other.map(|owner| owner.to_string()).unwrap_or_default(),
                messages: Some(owed.messages()),
                ..Event::new("messages_left_behind", Level::Warning, text)
            });
        }
        for work in other_work {
            tracing::warn!("stopping with work left: {work}");
        }
        self.events.write_last().await;
    }

    /// Tell the mesh which messages to look for. It knows without that which topics are not replicated.
    #[bruit_env::compiled_once]
    pub async fn announce_left_behind(&self, all: &[Owed]) {
        let mut host = self.events.name(None).replace(' ', "_");
        while host.len() > LeftBehind::HOST_MAX {
            host.pop();
        }

        let (mut by_owner, mut room) = (BTreeMap::<NodeId, LeftBehind>::new(), TOPICS_MAX.1);
        for owed in
            all.iter().filter(|it| matches!(it.duty, Duty::Messages | Duty::LateRoutes) && it.messages() > 0)
        {
            let LeftBehind { sums, topics } = by_owner.entry(owed.owner).or_default();
            sums.host.clone_from(&host);
            if owed.duty == Duty::LateRoutes {
                sums.unrouted = owed.messages();
                continue;
            }
            sums.unfinished = owed.messages();
            sums.replicas.clone_from(&owed.replicas);
            sums.replicas.sort_by_key(|(_, has_all)| !has_all);
            sums.replicas.truncate(LeftBehind::REPLICAS_MAX);

            let fullest = owed.topics.iter().take(room.min(TOPICS_MAX.0));
            topics.extend(
                fullest.filter_map(|(name, messages)| self.left_of_topic(owed.owner, name, *messages)),
            );
            room -= topics.len();
        }
        self.mesh.departures().note_left_behind(by_owner).await;
    }

    fn left_of_topic(&self, owner: NodeId, name: &TopicName, messages: u64) -> Option<LeftTopic> {
        let backlog = match owner == self.mesh.node_id() {
            true => self.broker.topic(name.as_str())?.replication().backlog(),
            false => self.broker.replicas().backlog(&TopicKey::replica(owner.bits(), name)?),
        };
        Some(LeftTopic { name: name.clone(), messages, numbers: covering(&backlog, LeftBehind::RANGES_MAX) })
    }
}

//! Deletions that have a time and no positions: a replica carries them out in its copies before it takes over.
//!
//! Those of `#ephemeral` names are of that kind, and so are all in the catalogues that 0.1.0 and 0.2.0 have stored.

use std::{sync::Arc, time::Duration};

use bruit_broker::Missed;
use bruit_gossip::{Name, NodeId, Removal, View};
use bruit_wire::{ChannelName, MeshMs, TopicKey};
use tokio::time::sleep;

use super::Replication;

/// How often to look for removals while an owner is away and nobody serves it.
const REMOVALS_LOOK: Duration = Duration::from_millis(200);

impl Replication {
    /// Carry out removals in an absent owner's copies as they come. If this node restarted before the takeover, it would no
    /// longer know that the owner has missed them.
    pub(super) async fn follow_removals(self: Arc<Self>, owner: NodeId) {
        // The last stream may have staged messages, or the removal itself.
        drop(self.broker.settled(self.broker.barrier()).await);
        let mut applied = Vec::new();
        loop {
            self.apply_removals(owner, &mut applied).await;
            sleep(REMOVALS_LOOK).await;
        }
    }

    /// Carry out the deletions in an owner's copies, unless they are `applied` already. Return a view that
    /// knows no others.
    pub(super) async fn apply_removals(&self, owner: NodeId, applied: &mut Vec<Removal>) -> Arc<View> {
        // More may come meanwhile, and only topics that are served get them from the mesh.
        loop {
            let view = self.mesh.current_view().await;
            let news = self.broker.replicas().keys_of(owner.bits()).filter_map(|key| {
                let removals = self.removals_of(&key, &view).into_iter();
                let removals: Vec<Removal> = removals.filter(|removal| !applied.contains(removal)).collect();
                (!removals.is_empty()).then_some((key, removals))
            });
            let news: Vec<(TopicKey, Vec<Removal>)> = news.collect();
            if news.is_empty() {
                return view;
            }

            for (key, removals) in news {
                let missed: Vec<Missed> = removals.iter().map(missed).collect();
                let lasting = view.lasting_channels(key.name().as_str());
                self.broker.replicas().remove(&key, &missed, &lasting).await;
                applied.extend(removals);
            }
        }
    }

    /// The deletions that concern the copies of a topic: those of names that are still gone.
    ///
    /// An earlier removal of a name that is in use again was carried out by the owner. Repeating it by the clock could take
    /// later messages.
    fn removals_of(&self, key: &TopicKey, view: &View) -> Vec<Removal> {
        let topic = key.name();
        let channels = self.broker.replicas().state(key).map(|state| state.channels).unwrap_or_default();
        let channels =
            channels.iter().filter(|channel| view.channel_was_deleted(topic.as_str(), &channel.name));
        let channels = channels
            .filter_map(|channel| Some(Name::channel(topic.clone(), ChannelName::new(&channel.name).ok()?)));
        let gone =
            view.was_deleted(topic.as_str()).then(|| Name::topic(topic.clone())).into_iter().chain(channels);
        let deletions = gone.map(|name| Removal {
            until_ms: self.mesh.names().deleted_until_ms(&name),
            name,
            is_deletion: true,
        });
        deletions.filter(|removal| removal.until_ms > MeshMs::ZERO).collect()
    }

    /// Whether such a deletion has taken a topic or channel, and it has not been made since.
    pub(super) fn is_gone_by_time(&self, view: &View, topic: &str, channel: Option<&str>) -> bool {
        let name =
            || Some(Name { topic: topic.parse().ok()?, channel: channel.map(str::parse).transpose().ok()? });
        channel.map_or(view.was_deleted(topic), |one| view.channel_was_deleted(topic, one))
            && name().is_none_or(|name| self.mesh.names().deleted_until_ms(&name) > MeshMs::ZERO)
    }
}

fn missed(removal: &Removal) -> Missed {
    Missed {
        channel: removal.name.channel.clone(),
        until_ms: removal.until_ms.as_wall_assuming_no_skew().0,
        is_deletion: removal.is_deletion,
    }
}

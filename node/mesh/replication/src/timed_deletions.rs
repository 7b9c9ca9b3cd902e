//! Removals that went through a release without positions: a replica carries them out by their time before it takes over.

use std::{sync::Arc, time::Duration};

use bruit_broker::Missed;
use bruit_control::Time;
use bruit_gossip::{Name, NodeId, Removal, View};
use bruit_wire::{ChannelName, TopicKey};
use tokio::time::sleep;

use super::Replication;

/// How long before its stream has ended an owner may have stopped carrying out removals. A host that has lost power is
/// noticed after several seconds.
const UNNOTICED: Duration = Duration::from_secs(10);
/// How often to look for removals while an owner is away and nobody serves it.
const REMOVALS_LOOK: Duration = Duration::from_millis(200);

impl Replication {
    /// Carry out removals in an absent owner's copies as they come. If this node restarted before the takeover, it would no
    /// longer know that the owner has missed them.
    pub(super) async fn follow_removals(self: Arc<Self>, owner: NodeId, silent_since: Time) {
        // The last stream may have staged messages, or the removal itself.
        drop(self.broker.settled(self.broker.barrier()).await);
        let mut applied = Vec::new();
        loop {
            self.apply_removals(owner, silent_since, &mut applied).await;
            sleep(REMOVALS_LOOK).await;
        }
    }

    /// Carry out the removals since an owner fell silent, in its copies, unless they are `applied` already. Return a view that
    /// knows no others.
    pub(super) async fn apply_removals(
        &self,
        owner: NodeId,
        silent_since: Time,
        applied: &mut Vec<Removal>,
    ) -> Arc<View> {
        // More may come meanwhile, and only topics that are served get them from the mesh.
        loop {
            let view = self.mesh.current_view().await;
            let mut heard =
                self.mesh.recent_removals(self.clock.now().saturating_sub(silent_since) + UNNOTICED);
            if !self.mesh.has_older_members() {
                // A new node has just heard of every removal from before the upgrade.
                heard.clear();
            }
            let news = self.broker.replicas_of(owner.bits()).filter_map(|key| {
                let removals = self.removals_of(&key, &heard, &view).into_iter();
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
                self.broker.remove_from_replica(&key, &missed, &lasting).await;
                applied.extend(removals);
            }
        }
    }

    /// The removals that concern the copies of a topic: those `heard` lately, and the deletions of names that are still gone.
    ///
    /// An earlier removal of a name that is in use again was carried out by the owner. Repeating it by the clock could take
    /// later messages.
    fn removals_of(&self, key: &TopicKey, heard: &[Removal], view: &View) -> Vec<Removal> {
        let topic = key.name();
        let mut removals: Vec<Removal> =
            heard.iter().filter(|removal| removal.name.topic == *topic).cloned().collect();

        let channels = self.broker.replica_state(key).map(|state| state.channels).unwrap_or_default();
        let channels =
            channels.iter().filter(|channel| view.channel_was_deleted(topic.as_str(), &channel.name));
        let channels = channels
            .filter_map(|channel| Some(Name::channel(topic.clone(), ChannelName::new(&channel.name).ok()?)));
        let gone =
            view.was_deleted(topic.as_str()).then(|| Name::topic(topic.clone())).into_iter().chain(channels);
        removals.extend(gone.map(|name| Removal {
            until_ms: self.mesh.deleted_until_ms(&name),
            name,
            is_deletion: true,
        }));
        removals.retain(|removal| removal.until_ms > 0);
        removals
    }

    /// Whether such a deletion has taken a topic or channel, and it has not been made since.
    pub(super) fn is_gone_by_time(&self, view: &View, topic: &str, channel: Option<&str>) -> bool {
        let name =
            || Some(Name { topic: topic.parse().ok()?, channel: channel.map(str::parse).transpose().ok()? });
        channel.map_or(view.was_deleted(topic), |one| view.channel_was_deleted(topic, one))
            && name().is_none_or(|name| self.mesh.deleted_until_ms(&name) > 0)
    }
}

fn missed(removal: &Removal) -> Missed {
    Missed {
        channel: removal.name.channel.clone(),
        until_ms: removal.until_ms,
        is_deletion: removal.is_deletion,
    }
}

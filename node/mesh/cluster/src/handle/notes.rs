//! What the mesh remembers of logs: their homes, deliveries, cancellations and ends. Also who has signed out.

use std::{collections::BTreeMap, sync::Arc};

use bruit_broker::Topic;
use bruit_gossip::{Excerpt, HomeChange, LogEnd, NodeId, Peer};
use bruit_journal::ranges::RangeSet;
use bruit_wire::{ChannelName, TopicName};

use crate::{
    changes::{barrier::commands, cancellations::Cancelled, log_ends, skipped},
    handle::parts::Notes,
};

impl Notes<'_> {
    /// Change the homes of topics. The view shows that when this returns, and gossip tells the others.
    pub fn change_homes(&self, changes: &[(TopicName, HomeChange)]) -> Excerpt {
        let news = self.mesh.core.with_mesh(|mesh, now| mesh.change_homes(now, changes));
        self.mesh.changes.show();
        news
    }

    /// Wait until the live nodes follow such changes, and until they are on this node's disk if that works.
    pub async fn spread_homes(&self, news: Excerpt) {
        tokio::join!(biased; commands::spread(&self.mesh.changes, news), self.mesh.core.saves.settled_at_first_try());
    }

    /// Have the other nodes save the changes that they have heard of. They take seconds for that unless asked, and meanwhile only
    /// the node that took a change has it on disk.
    pub async fn have_others_save(&self) {
        commands::have_others_save(&self.mesh.changes).await;
    }

    /// Tell all nodes that a channel has just delivered a message. Each of them saves that, so it has to be rare.
    pub fn note_delivery(&self, topic: &TopicName, channel: &ChannelName) {
        self.mesh.core.with_mesh(|mesh, now| mesh.note_delivery(now, topic, channel));
    }

    /// How many ms ago that was last said. A time that lies ahead of this node's clock counts as now.
    pub fn since_delivery(&self, topic: &TopicName, channel: &ChannelName) -> Option<u64> {
        let at_ms = self.mesh.core.state.lock().mesh.last_delivery(topic, channel)?;
        Some(self.mesh.core.now().wall_ms.since(at_ms))
    }

    /// Note that all copies of these owners are finished, and wait until the live nodes have heard of that.
    /// Otherwise an absent owner whose last replica has retired would seem to have lost it.
    #[bruit_env::compiled_once]
    pub async fn note_copies_finished(&self, owners: Vec<Peer>) {
        if !owners.is_empty()
            && let Some(news) = self.mesh.core.with_mesh(|mesh, now| mesh.note_copies_finished(now, &owners))
        {
            commands::spread(&self.mesh.changes, news).await;
        }
    }

    /// Whether that was noted of this life of an owner.
    pub fn are_copies_finished(&self, owner: &Peer) -> bool {
        self.mesh.core.state.lock().mesh.are_copies_finished(owner)
    }

    /// End a session of the web UI. Wait until the live nodes have heard of that, and until it is on this node's disk if that works.
    /// Return whether there was room to remember it.
    #[bruit_env::compiled_once]
    pub async fn note_sign_out(&self, session: [u8; 16]) -> bool {
        let Some(news) = self.mesh.core.with_mesh(|mesh, now| mesh.note_sign_out(now, &session)) else {
            return false;
        };
        tokio::join!(biased; commands::spread(&self.mesh.changes, news), self.mesh.core.saves.settled_at_first_try());
        true
    }

    /// Whether that was done, at any node.
    pub fn has_signed_out(&self, session: &[u8; 16]) -> bool {
        self.mesh.core.state.lock().mesh.has_signed_out(session)
    }

    /// Remember that messages of a `log` were cancelled. As with an ack, nobody waits for the disk or the replicas.
    pub fn note_cancelled(&self, log: &Topic, numbers: &RangeSet) {
        if !numbers.is_empty() {
            let cancelled = Cancelled::new(&self.mesh.core, log.key(), numbers);
            cancelled.note(&self.mesh.core);
            commands::spread_cancelled(&self.mesh.changes, cancelled);
        }
    }

    /// Where the messages of a topic ended at the nodes that went away.
    pub fn log_ends(&self, topic: &TopicName) -> BTreeMap<NodeId, LogEnd> {
        self.mesh.core.state.lock().mesh.log_ends(topic)
    }

    /// Note the ends of those `topics` that keep history, and wait until the live nodes have heard of new ones.
    #[bruit_env::compiled_once]
    pub async fn note_log_ends(&self, topics: Vec<Arc<Topic>>) {
        log_ends::note(&self.mesh.changes, topics).await;
    }

    /// Keep doing that for the owners that this node serves. One that has died could not do it itself.
    pub async fn note_ends_of_absent_owners(&self) {
        log_ends::note_for_absent_owners(&self.mesh.changes).await;
    }

    /// Note which of the messages that are handed over for unheard-of channels came before a channel that this node has, and wait
    /// until the live nodes have heard of that.
    #[bruit_env::compiled_once]
    pub async fn note_skipped(&self) {
        skipped::note(&self.mesh.changes).await;
    }
}

//! Creating, pausing and removing topics and channels, and what the mesh knows of them.

use std::sync::Arc;

use bruit_broker::Topic;
use bruit_gossip::{Input, Name, NodeId, Order, Seniority, Verb};
use bruit_journal::{admission::Refused, ranges::RangeSet};
use bruit_wire::{ChannelName, MeshMs, TopicName};

use crate::{
    changes::{
        barrier::commands::{self, Creation, Removal, Removed},
        follow::{self, cuts, endings},
    },
    handle::parts::Names,
    membership::ask::Missing,
};

impl Names<'_> {
    /// Whether a consumer may subscribe without [`establish`](Self::establish).
    pub fn is_established(&self, name: &Name) -> bool {
        name.is_ephemeral() || self.mesh.core.view.borrow().was_made(name)
    }

    /// Create a name in the whole mesh. A channel gets all that is published at any node after this returns.
    /// Return the nodes that do not follow yet.
    ///
    /// # Errors
    /// This node has too many topics or channels, or cannot store the change.
    pub async fn establish(&self, name: &Name, creation: Creation) -> Result<Vec<Missing>, Refused> {
        commands::establish(&self.mesh.changes, name, creation).await
    }

    /// Learn what the live nodes know of a name and its defaults. Return whether every member knows the same.
    pub async fn consult(&self, name: &Name) -> bool {
        commands::consult(&self.mesh.changes, name).await
    }

    /// Empty or delete a queue in the whole mesh, and say whether messages may stay. That takes nothing that enters it after this
    /// returns.
    pub async fn remove(&self, name: &Name, verb: Verb, asked_by: &str) -> Result<Option<Removal>, Refused> {
        commands::run_removal(&self.mesh.changes, name, verb, asked_by).await
    }

    /// Delete a topic if it is certain to have no channel but these. `None` if nothing was done.
    ///
    /// # Errors
    /// This node cannot store the change.
    pub async fn delete_with_last_channels(
        &self,
        topic: &TopicName,
        channels: &[ChannelName],
        asked_by: &str,
    ) -> Result<Option<Removed>, Refused> {
        commands::delete_with_last_channels(&self.mesh.changes, topic, channels, asked_by).await
    }

    /// Have `observe` told of each removal that this node carries out for another one. Only the first call has an effect.
    pub fn observe_removals(&self, observe: impl Fn(&Name, Verb) + Send + Sync + 'static) {
        drop(self.mesh.changes.removal_observer.set(Box::new(observe)));
    }

    /// Have every other node that holds the name, now or when it is back, do what a user wants.
    pub async fn order(&self, name: Name, order: Order) {
        self.change(Input::Order(name, order)).await;
    }

    /// Whether the mesh can keep one more pause, if this name needs one.
    pub fn has_room_to_pause(&self, name: &Name) -> bool {
        self.mesh.core.state.lock().mesh.has_room_to_pause(name)
    }

    /// A test of whether a user has paused a name on all nodes. The broker can keep it without keeping the mesh alive.
    pub fn pause_test(&self) -> Box<dyn Fn(&Name) -> bool + Send + Sync> {
        let core = Arc::downgrade(&self.mesh.core);
        Box::new(move |name| core.upgrade().is_some_and(|core| core.state.lock().mesh.is_paused(name)))
    }

    /// When a name that exists was made, in milliseconds since 1970.
    pub fn made_ms(&self, name: &Name) -> Option<MeshMs> {
        self.mesh.core.made_ms(name)
    }

    /// Whether this node can vouch for the mesh's names.
    pub fn seniority(&self) -> Seniority {
        self.mesh.membership.joining.lock().seniority(self.mesh.core.now())
    }

    /// Apply a change of names, show it, and wait until it is on disk.
    pub(super) async fn change(&self, input: Input<'_>) {
        self.mesh.core.input(input);
        self.mesh.changes.show();
        if !self.mesh.core.saves.settled().await {
            tracing::warn!("a change of names is not on disk yet; a crash now may undo it");
        }
    }

    /// Carry out what the copy of an absent owner's topic has missed, before it is served. Return false if it is deleted.
    pub fn catch_up_copy(&self, copy: &Arc<Topic>) -> bool {
        follow::catch_up_copy(&self.mesh.changes, copy)
    }

    /// This node's messages that users have removed from a channel, or deleted with their topic, within the last week. An
    /// emptying that reached all nodes is not remembered.
    pub fn removed(&self, name: &Name) -> RangeSet {
        cuts::removed(&self.mesh.core, name, self.mesh.core.id())
    }

    /// The messages of any owner that were deleted with their topic within the last week. Some node may still store them.
    pub fn deleted(&self, topic: &TopicName, owner: NodeId) -> RangeSet {
        cuts::removed(&self.mesh.core, &Name::topic(topic.clone()), owner)
    }

    /// Whether a channel is owed none of the messages that an owner had when it went away: it was created since, and is not the
    /// first one, which would get the backlog.
    pub fn begins_behind(&self, topic: &TopicName, channel: &ChannelName, owner: NodeId) -> bool {
        follow::begins_behind(&self.mesh.core, topic, channel, owner)
    }

    /// Make a deleted topic known again, because messages have turned up that were published after its deletion.
    pub fn keep_topic(&self, topic: &TopicName) {
        endings::make_again(&self.mesh.changes, &Name::topic(topic.clone()));
    }

    /// Whether this node is the one to count a topic's messages, of all that may serve them.
    pub fn answers_for(&self, topic: &Topic) -> bool {
        self.mesh.core.answers_for(topic)
    }

    /// Note that a consumer subscribes to a channel, and so wants it to exist. That asks no other node.
    pub fn note_subscription(&self, name: &Name) {
        debug_assert!(name.channel.is_some());
        let view = self.mesh.core.view.borrow();
        if !name.is_ephemeral() && view.was_made(name) {
            self.mesh.changes.subscriptions.lock().note(
                name,
                self.mesh.core.now().elapsed,
                view.last_deletion(name),
            );
        }
    }
}

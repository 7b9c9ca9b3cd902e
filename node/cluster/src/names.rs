//! What users do to the names of topics and channels in the whole mesh, and what the mesh remembers of removals.

use std::sync::atomic::Ordering::Relaxed;

use bruit_gossip::{Input, Member, MemberState, Name, Order, Removal, Seniority};

use super::{MeshHandle, deletions};

impl MeshHandle {
    /// Delete a topic with its channels, or a channel, in the whole mesh. Wait for the deletion to reach the disk.
    pub async fn delete(&self, name: Name) {
        self.change(Input::Delete(name)).await;
    }

    /// Wait until all nodes that can be reached have carried out the deletion of a name, even those that do not hold it.
    pub async fn spread_deletion(&self, name: &Name) {
        deletions::tell(&self.core, name).await;
    }

    /// Have every other node that holds the name, now or when it is back, do what a user wants.
    pub async fn order(&self, name: Name, order: Order) {
        self.change(Input::Order(name, order)).await;
    }

    /// Whether the mesh can keep one more pause, if this name needs one.
    pub fn has_room_to_pause(&self, name: &Name) -> bool {
        self.core.state.lock().mesh.has_room_to_pause(name)
    }

    /// Make a name known in the mesh, even if no node holds it.
    pub async fn create(&self, name: Name) {
        self.change(Input::Create(name.clone())).await;
        self.confirm(name).await;
    }

    /// Record that a user has asked for a name that may exist already. A node that is out of touch may have missed its
    /// deletion, and the later request has to win.
    pub async fn confirm(&self, name: Name) {
        let is_away = |it: &Member| it.state != MemberState::Alive && it.peer.id != self.core.id();
        let may_have_missed =
            !self.has_settled() || self.is_catching_up() || self.view().members().iter().any(is_away);
        if may_have_missed && self.core.state.lock().mesh.made_ms(&name).is_some() {
            self.change(Input::CreateAgain(name)).await;
        }
    }

    /// The deletions and orders to empty that this node has heard of `within` the last stretch of time.
    pub fn recent_removals(&self, within: std::time::Duration) -> Vec<Removal> {
        let since = self.core.now().elapsed.saturating_sub(within);
        self.core.state.lock().mesh.removals_since(since)
    }

    /// When a name, or its topic, was last deleted, in milliseconds since 1970; 0 if nobody remembers.
    pub fn deleted_ms(&self, name: &Name) -> u64 {
        self.core.state.lock().mesh.deleted_ms(name)
    }

    /// When a name that exists was made, in milliseconds since 1970.
    pub fn made_ms(&self, name: &Name) -> Option<u64> {
        self.core.state.lock().mesh.made_ms(name)
    }

    /// Since when a channel is owed messages, in milliseconds since 1970, if it exists. A seed that new nodes are waiting for
    /// may have had it all along.
    pub fn owed_since(&self, name: &Name) -> Option<u64> {
        let made_ms = self.core.state.lock().mesh.made_ms(name)?;
        Some(if self.core.is_waiting.load(Relaxed) { self.deleted_ms(name) } else { made_ms })
    }

    /// Whether news may be held up, because this node or another has lately been out of touch.
    pub fn is_catching_up(&self) -> bool {
        self.core.is_catching_up.load(Relaxed)
    }

    /// Whether this node can vouch for the mesh's names.
    pub fn seniority(&self) -> Seniority {
        *self.core.seniority.lock()
    }

    /// Apply a change of names, show it, and wait until it is on disk.
    async fn change(&self, input: Input<'_>) {
        self.core.input(input);
        self.core.show();
        if !self.core.saves.settled().await {
            tracing::warn!("a change of names is not on disk yet; a crash now may undo it");
        }
    }
}

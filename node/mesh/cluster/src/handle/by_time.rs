//! Creations and removals that take no barrier, and so [go by their time](crate::changes::by_time).

use bruit_gossip::{Input, Member, MemberState, Name, Removal};
use bruit_wire::MeshMs;

use crate::{changes::by_time, handle::parts::Names};

impl Names<'_> {
    /// Make a name known in the mesh, even if no node holds it.
    pub async fn create(&self, name: Name) {
        self.change(Input::Create(name.clone())).await;
        self.confirm(name).await;
    }

    /// Record that a user has asked for a name that may exist already. A node that is out of touch may have missed its
    /// deletion, and the later request has to win.
    async fn confirm(&self, name: Name) {
        let is_away = |it: &Member| it.state != MemberState::Alive && it.peer.id != self.mesh.core.id();
        let may_have_missed = !self.mesh.members().has_settled()
            || self.is_catching_up()
            || self.mesh.view().members().iter().any(is_away);
        if may_have_missed && self.mesh.core.state.lock().mesh.made_ms(&name).is_some() {
            self.change(Input::CreateAgain(name)).await;
        }
    }

    /// The deletions and orders to empty that this node has heard of `within` the last stretch of time.
    pub fn recent_removals(&self, within: std::time::Duration) -> Vec<Removal> {
        let since = self.mesh.core.now().elapsed.saturating_sub(within);
        self.mesh.core.state.lock().mesh.removals_since(since)
    }

    /// The time up to which the last deletion of a name or its topic takes messages; zero if it goes by positions.
    pub fn deleted_until_ms(&self, name: &Name) -> MeshMs {
        self.mesh.core.deleted_until_ms(name)
    }

    /// Since when a channel without positions is owed messages. A seed that new nodes are waiting
    /// for may have had it all along.
    pub fn owed_since(&self, name: &Name) -> Option<MeshMs> {
        let made_ms = by_time::made_ms(&self.mesh.core, name)?;
        Some(if self.mesh.membership.lateness(|it, now| it.is_waiting(now)) {
            self.deleted_until_ms(name)
        } else {
            made_ms
        })
    }

    /// Whether news may be held up, because this node or another has lately been out of touch.
    pub fn is_catching_up(&self) -> bool {
        self.mesh.membership.lateness(|it, now| it.doubted_ms(now).is_some())
    }
}

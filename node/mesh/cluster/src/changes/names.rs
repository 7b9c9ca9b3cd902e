//! Orders to pause, and what the mesh knows of names. The [`barrier`](crate::changes::barrier) creates and removes them.

use bruit_gossip::{Input, Name, Order, Seniority};

use crate::MeshHandle;

impl MeshHandle {
    /// Have every other node that holds the name, now or when it is back, do what a user wants.
    pub async fn order(&self, name: Name, order: Order) {
        self.change(Input::Order(name, order)).await;
    }

    /// Whether the mesh can keep one more pause, if this name needs one.
    pub fn has_room_to_pause(&self, name: &Name) -> bool {
        self.core.state.lock().mesh.has_room_to_pause(name)
    }

    /// A test of whether a user has paused a name on all nodes. The broker can keep it without keeping the mesh alive.
    #[doc(hidden)]
    pub fn pause_test(&self) -> Box<dyn Fn(&Name) -> bool + Send + Sync> {
        let core = std::sync::Arc::downgrade(&self.core);
        Box::new(move |name| core.upgrade().is_some_and(|core| core.state.lock().mesh.is_paused(name)))
    }

    /// When a name, or its topic, was last deleted, in milliseconds since 1970; 0 if nobody remembers.
    pub fn deleted_ms(&self, name: &Name) -> u64 {
        self.core.state.lock().mesh.deleted_ms(name)
    }

    /// When a name that exists was made, in milliseconds since 1970.
    pub fn made_ms(&self, name: &Name) -> Option<u64> {
        self.core.state.lock().mesh.made_ms(name)
    }

    /// Whether this node can vouch for the mesh's names.
    pub fn seniority(&self) -> Seniority {
        self.core.joining.lock().seniority(self.core.now())
    }

    /// Apply a change of names, show it, and wait until it is on disk.
    pub(crate) async fn change(&self, input: Input<'_>) {
        self.core.input(input);
        self.core.show();
        if !self.core.saves.settled().await {
            tracing::warn!("a change of names is not on disk yet; a crash now may undo it");
        }
    }
}

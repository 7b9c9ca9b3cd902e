//! Work that news of the mesh causes, and that has to wait for the disk.
//!
//! The gossip task must go on answering its peers, or they would take this node for dead. So it hands such work to other tasks.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bruit_gossip::{BoundaryId, Entry, Name};

use super::Changes;

impl Changes {
    /// Carry out late news in a task of its own. The node has not joined before that ends.
    pub(crate) fn catch_up_in_background<F>(self: &Arc<Self>, work: impl FnOnce(Arc<Self>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        // Counted before the task runs, so that the node cannot join in between.
        self.catching_up.fetch_add(1, Relaxed);
        let work = work(Arc::clone(self));
        let changes = Arc::clone(self);

        self.core.env.background.spawn(Box::pin(async move {
            work.await;
            let running = changes.catching_up.fetch_sub(1, Relaxed);
            debug_assert!(running > 0, "this task was counted");
            // The gossip task may have waited only for this to call the node joined.
            changes.core.woken.notify_one();
        }));
    }

    /// Whether all such tasks have ended.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.catching_up.load(Relaxed) == 0
    }

    /// Add entries to a command once the journal has what was done so far. Until then, others must not rely on it.
    pub(crate) fn record_when_stored(&self, name: &Name, id: BoundaryId, entries: Vec<Entry>) {
        let core = Arc::clone(&self.core);
        let name = name.clone();
        self.core.env.background.spawn(Box::pin(async move {
            if core.broker.settled(core.broker.barrier()).await.is_ok() {
                core.with_mesh(|mesh, now| mesh.record(now, &name, id, &entries));
            }
        }));
    }
}

//! Work that news of the mesh causes, and that has to wait for the disk.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bruit_gossip::{BoundaryId, Entry, Name};

use super::Core;

impl Core {
    /// Carry out late news in a task of its own. The node has not joined before that ends.
    pub(crate) fn catch_up_in_background<F>(self: &Arc<Self>, work: impl FnOnce(Arc<Self>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.catching_up.fetch_add(1, Relaxed);
        let work = work(Arc::clone(self));
        let core = Arc::clone(self);
        self.env.background.spawn(Box::pin(async move {
            work.await;
            core.catching_up.fetch_sub(1, Relaxed);
            core.woken.notify_one();
        }));
    }

    /// Add entries to a command once the journal has what was done so far. Until then, others must not rely on it.
    pub(crate) fn record_when_stored(self: &Arc<Self>, name: &Name, id: BoundaryId, entries: Vec<Entry>) {
        let core = Arc::clone(self);
        let name = name.clone();
        self.env.background.spawn(Box::pin(async move {
            if core.broker.settled(core.broker.barrier()).await.is_ok() {
                core.with_mesh(|mesh, now| mesh.record(now, &name, id, &entries));
            }
        }));
    }

    pub(crate) fn has_caught_up(&self) -> bool {
        self.catching_up.load(Relaxed) == 0
    }
}

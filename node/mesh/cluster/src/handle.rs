//! What the rest of the node reads of the mesh, and asks of it.
//!
//! This file has the views. Each other subject is one of its [`parts`]. Whatever takes more than a few lines belongs in
//! [`changes`](crate::changes), [`membership`](crate::membership), [`unused`](crate::unused) or [`transport`](crate::transport).

mod by_time;
mod connections;
mod forgetting;
mod keys;
pub(crate) mod limits;
mod members;
mod names;
mod notes;
pub(crate) mod parts;
mod policies;
mod questions;
mod status;
mod unused;

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bruit_gossip::{NodeId, View};
use parking_lot::Mutex;
use tokio::sync::watch;

use self::limits::Refusals;
use crate::{
    changes::Changes,
    core::{Core, report::MeshReport},
    membership::Membership,
    tasks::standing,
    transport::{bulk::Handlers, trunk::Trunks},
    unused::Unused,
};

/// The rest of the node's interface to the mesh. Cheap to clone.
#[derive(Clone, derive_more::Debug)]
#[debug("MeshHandle({:?})", core.me)]
pub struct MeshHandle {
    pub(crate) core: Arc<Core>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) changes: Arc<Changes>,
    pub(crate) unused: Arc<Unused>,
    pub(crate) trunks: Arc<Trunks>,
    /// Who serves the links and copies of peers.
    pub(crate) handlers: Arc<Handlers>,
    pub(crate) refusals: Arc<Mutex<Refusals>>,
}

impl MeshHandle {
    /// The mesh as this node knows it.
    pub fn view(&self) -> Arc<View> {
        self.core.view()
    }

    /// Follow the mesh as this node knows it.
    pub fn views(&self) -> watch::Receiver<Arc<View>> {
        self.core.view.subscribe()
    }

    /// The mesh, including everything that this node has done so far.
    pub async fn current_view(&self) -> Arc<View> {
        self.core.progress.shown_changes.reaches(self.core.broker.changes().latest()).await;
        self.core.view()
    }

    /// The number of views shown so far.
    pub fn views_shown(&self) -> u64 {
        self.core.views_shown()
    }

    /// Wait until more than `shown` views have been shown.
    pub async fn view_after(&self, shown: u64) {
        self.core.view_after(shown).await;
    }

    /// How many changes of this node's own topics and channels the mesh has noticed.
    pub fn own_changes(&self) -> u64 {
        self.core.progress.own_changes.now()
    }

    /// Wait until the mesh has noticed more than `seen` own changes.
    pub async fn own_change_after(&self, seen: u64) {
        self.core.progress.own_changes.reaches(seen + 1).await;
    }

    /// Whether this node has just found its peers, and does not know yet if its clock is wrong.
    pub fn is_clock_unchecked(&self) -> bool {
        standing::is_clock_unchecked(&self.core)
    }

    /// Wait a few seconds at most for that to end. A time that a client names has to: a home would get its message as due too
    /// early, and `expire` could drop that before its time.
    pub async fn until_clock_checked(&self) {
        Box::pin(standing::until_clock_checked(&self.core)).await;
    }

    /// Show readers the current view at once.
    pub fn show(&self) {
        self.changes.show();
    }

    pub fn node_id(&self) -> NodeId {
        self.core.id()
    }

    pub fn stats(&self) -> MeshReport {
        let awaits_absent = self.changes.is_anybody_silent.load(Relaxed);
        MeshReport { awaits_absent, ..self.core.report(self.trunks.open.load(Relaxed)) }
    }
}

//! The host names of nodes, by which the log and events name them.
//!
//! Much is logged about a node after it has gone, when the view no longer has its host.

use std::{collections::VecDeque, sync::Arc};

use bruit_gossip::{NodeId, View};
use parking_lot::Mutex;
use tokio::sync::watch;

/// Most former members whose hosts are remembered.
const FORMER_MAX: usize = 1024;

pub(crate) struct Hosts {
    views: watch::Receiver<Arc<View>>,
    /// The latest last.
    former: Mutex<VecDeque<Former>>,
}

struct Former {
    node: NodeId,
    host: String,
    zone: String,
}

impl Hosts {
    pub(crate) fn new(views: watch::Receiver<Arc<View>>) -> Self {
        Self { views, former: Mutex::default() }
    }

    /// Remember the hosts that are lost when a `new` view replaces the `old` one.
    pub(crate) fn keep_former(&self, old: &View, new: &View) {
        let mut former = self.former.lock();
        let lost = old.members().iter().map(|it| it.peer.id).filter(|node| host_in(new, *node).is_none());
        former.extend(lost.filter_map(|node| {
            let zone = old.member(node)?.about.as_ref()?.topology_zone.clone();
            Some(Former { node, host: host_in(old, node)?.to_owned(), zone })
        }));

        let excess = former.len().saturating_sub(FORMER_MAX);
        former.drain(..excess);
    }

    /// Without control characters, since another node has chosen it.
    pub(crate) fn of(&self, node: NodeId) -> Option<String> {
        let view = Arc::clone(&self.views.borrow());
        let former = self.former.lock();
        let remembered = || former.iter().rfind(|it| it.node == node).map(|it| it.host.as_str());
        Some(host_in(&view, node).or_else(remembered)?.replace(char::is_control, ""))
    }

    pub(crate) fn former_zone(&self, node: NodeId) -> Option<String> {
        self.former.lock().iter().rfind(|it| it.node == node).map(|it| it.zone.clone())
    }

    /// See [`Members::label`](crate::Members::label).
    pub(crate) fn label(&self, node: NodeId) -> String {
        self.of(node).map_or_else(|| node.to_string(), |host| format!("{host} ({node})"))
    }
}

fn host_in(view: &View, node: NodeId) -> Option<&str> {
    Some(view.member(node)?.about.as_ref()?.hostname.as_str()).filter(|host| !host.is_empty())
}

//! What a node tells of the choice of its replicas: whom publishers wait for, and which copies have left the region.

use bruit_cluster::{MeshHandle, ask::NodeName};
use bruit_gossip::NodeId;
use serde::{Deserialize, Serialize};

use super::{Replication, steering::State};

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PlacementReport {
    /// `None` if nothing was published lately, or publishers wait for no replica.
    pub waits_for: Option<AwaitedReplica>,
    /// The nodes that rank last, because they were several times slower than another.
    pub slow: Vec<NodeName>,
    /// The replicas in other regions, also those of owners that this node serves.
    pub outside_region: Vec<NodeName>,
    /// Whether the node has `--copies-within-region`.
    pub within_region: bool,
    /// Whether a stand-in has been as slow as the replica, which points to the node's own line.
    pub line_full: bool,
}

/// The replica whose confirmation is the last one that publishers need.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct AwaitedReplica {
    #[serde(flatten)]
    pub at: NodeName,
    /// Its quickest confirmation in the latest second that had any.
    pub confirm_us: u64,
    /// Whether that has been several times the owner's own sync for a while.
    pub is_long: bool,
}

impl Replication {
    pub fn placement(&self) -> PlacementReport {
        let (view, control) = (self.mesh.view(), &self.state.lock().control);
        let name = |node: NodeId| view.member(node).map(NodeName::of);
        let waits_for = control.awaited_replica().and_then(|(node, wait)| {
            let confirm_us = u64::try_from(wait.time.as_micros()).ok()?;
            Some(AwaitedReplica { at: name(node)?, confirm_us, is_long: wait.is_long() })
        });
        PlacementReport {
            waits_for,
            slow: control.slow_nodes().into_iter().filter_map(name).collect(),
            outside_region: control.replicas_outside_region().into_iter().filter_map(name).collect(),
            within_region: control.is_confined(),
            line_full: control.is_line_full(),
        }
    }
}

impl State {
    /// Say in the log when copies leave the region. A stand-in may be gone before anybody asks for a report.
    pub(super) fn tell_regions(&mut self, mesh: &MeshHandle) {
        let outside = self.control.replicas_outside_region();
        for node in outside.difference(&self.outside_region) {
            tracing::warn!(
                "{} keeps copies for this node, and is outside its region",
                mesh.members().label(*node)
            );
        }
        self.outside_region = outside;
    }
}

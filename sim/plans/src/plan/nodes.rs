//! What sets one node of a plan apart from the others.

use std::{path::PathBuf, time::Duration};

use bruit_config::{Config, Options};

use super::Plan;
use crate::fault::{Fault, Kind, Target};

/// Copies move to a node for its rank once it has been a member for a minute.
const PLACEMENT: Duration = Duration::from_secs(65);

/// What `[settings.NAME]` and `[hosts.NAME]` say of a node.
#[derive(Debug, Clone, Default)]
pub(super) struct Own {
    /// All its settings, if any of them differs.
    pub(super) config: Option<Config>,
    pub(super) options: Option<Options>,
    pub(super) disk: Option<u64>,
    pub(super) binary: Option<Binary>,
}

/// Another bruit binary, from which a real node runs.
#[derive(Debug, Clone)]
pub struct Binary {
    pub path: PathBuf,
    /// The node's settings, as its environment.
    pub variables: Vec<(String, String)>,
}

impl Plan {
    /// The settings of each node, without addresses and paths.
    pub fn configs(&self) -> impl Iterator<Item = Config> {
        self.nodes.iter().cloned().enumerate().map(|(node, (hostname, topology_zone))| Config {
            hostname,
            topology_zone,
            topology_region: self.region_of(node).to_owned(),
            ..self.config_of(node).clone()
        })
    }

    /// The settings of the node at a position, without its name and zone.
    pub fn config_of(&self, node: usize) -> &Config {
        self.own.get(&node).and_then(|own| own.config.as_ref()).unwrap_or(&self.config)
    }

    /// The rest of those settings.
    pub fn options_of(&self, node: usize) -> &Options {
        self.own.get(&node).and_then(|own| own.options.as_ref()).unwrap_or(&self.options)
    }

    /// The longest time for which any node has the others wait for it.
    pub(crate) fn longest_forget_after(&self) -> Duration {
        (0..self.nodes.len()).map(|node| self.options_of(node).forget_after).max().unwrap_or_default()
    }

    /// The size of the simulated disk of the node at a position.
    pub fn disk_of(&self, node: usize) -> Option<u64> {
        self.own.get(&node).and_then(|own| own.disk).or(self.disk)
    }

    pub fn binary_of(&self, node: usize) -> Option<&Binary> {
        self.own.get(&node)?.binary.as_ref()
    }

    /// The nodes that run from another binary.
    pub fn binaries(&self) -> impl Iterator<Item = usize> {
        self.own.iter().filter(|(_, own)| own.binary.is_some()).map(|(node, _)| *node)
    }

    /// Whether a node runs only once a fault has added it.
    pub fn adds(&self, node: usize) -> bool {
        self.may_hit(node, Kind::Add)
    }

    /// Whether a fault of this kind may hit a node. `mild` and `rough` are not looked at.
    pub fn may_hit(&self, node: usize, kind: Kind) -> bool {
        let hits = |fault: &Fault| fault.target == Target::AnyNode || fault.nodes().contains(&node);
        self.faults.iter().any(|fault| fault.kind == kind && hits(fault))
    }

    /// Whether the work of any node takes time, at any time.
    pub fn has_slow_cpus(&self) -> bool {
        self.faults.iter().any(|fault| fault.cpu_share.is_some())
    }

    /// Whether the settings let `other` be a replica of `owner`.
    pub fn may_copy(&self, owner: usize, other: usize) -> bool {
        let is_barred =
            self.options_of(owner).copies_within_region && self.region_of(owner) != self.region_of(other);
        other != owner && self.config_of(other).copies.hold && !is_barred
    }

    /// How many replicas a node can have before the first fault.
    pub fn first_replicas(&self, node: usize) -> usize {
        self.first_candidates(node).min(self.config_of(node).copies.others())
    }

    fn first_candidates(&self, node: usize) -> usize {
        (0..self.nodes.len()).filter(|other| !self.adds(*other) && self.may_copy(node, *other)).count()
    }

    /// The same plan, which begins only once its copies are where they stay. Until then, they are on the nodes that started first.
    #[must_use]
    pub fn warmed_up(self) -> Self {
        Self { may_warm_up: true, ..self }
    }

    /// For how long its nodes run before it begins. That changes every figure of a seed, so only early faults among zones ask for it.
    pub fn warm_up(&self) -> Duration {
        let has_choice = |node| (1..self.first_candidates(node)).contains(&self.first_replicas(node));
        let has_zones = self.nodes.len() > 3 && self.nodes.iter().any(|(_, zone)| *zone != self.nodes[0].1);
        let has_early_fault = self.random.is_some() || self.faults.iter().any(|fault| fault.at < PLACEMENT);
        let is_worth_it = has_zones && has_early_fault && (0..self.nodes.len()).any(has_choice);
        if self.may_warm_up && is_worth_it { PLACEMENT } else { Duration::ZERO }
    }
}

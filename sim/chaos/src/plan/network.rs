//! Where the nodes of a plan are, how far apart, and on what lines.

use std::{collections::BTreeMap, time::Duration};

use super::Plan;
use crate::bit_rate::BitRate;

/// The round trip between two regions, unless the plan names one.
const BETWEEN_REGIONS: Duration = Duration::from_millis(70);

/// Nodes are named by their positions.
#[derive(Debug, Clone, Default)]
pub(super) struct Network {
    /// Empty, or with every node.
    pub(super) regions: BTreeMap<usize, String>,
    /// With each pair in both orders.
    pub(super) round_trips: BTreeMap<[usize; 2], Duration>,
    pub(super) link_rates: BTreeMap<usize, BitRate>,
}

impl Plan {
    /// The region that a node is labelled with. It may be empty.
    pub(crate) fn region_of(&self, node: usize) -> &str {
        self.network.regions.get(&node).unwrap_or(&self.config_of(node).topology_region)
    }

    /// Whether `[regions]` puts a node into the one of this name.
    pub(crate) fn is_in_region(&self, node: usize, name: &str) -> bool {
        self.network.regions.get(&node).is_some_and(|region| region == name)
    }

    /// The nodes that the name of a node, a zone or a region stands for, or `all`.
    pub(crate) fn nodes_called(&self, name: &str) -> Vec<usize> {
        let is_meant = |node: &usize| {
            let (own, zone) = &self.nodes[*node];
            ["all", own, zone].contains(&name) || self.is_in_region(*node, name)
        };
        (0..self.nodes.len()).filter(is_meant).collect()
    }

    /// How long a packet takes between two nodes. Simulated time passes in milliseconds.
    pub(crate) fn latency(&self, from: usize, to: usize) -> Duration {
        let Network { regions, round_trips, .. } = &self.network;
        let usual = (regions.get(&from) != regions.get(&to)).then_some(&BETWEEN_REGIONS);
        let one_way = match round_trips.get(&[from, to]).or(usual) {
            // One of the two ways gets an odd millisecond.
            Some(both) => Duration::from_millis((both.as_millis() as u64 + u64::from(from < to)) / 2),
            None if self.nodes[from].1 == self.nodes[to].1 => Duration::ZERO,
            None => self.distance,
        };
        one_way.max(Duration::from_millis(self.is_simulated().into()))
    }

    /// The longest distance that the plan has, one way.
    pub(crate) fn farthest(&self) -> Duration {
        let Network { regions, round_trips, .. } = &self.network;
        let in_regions = regions.keys().flat_map(|from| regions.keys().map(|to| [*from, *to]));
        let pairs = in_regions.chain(round_trips.keys().copied());
        pairs.map(|[from, to]| self.latency(from, to)).fold(self.distance, Duration::max)
    }

    /// The rate of a node's line while no fault throttles it.
    pub(crate) fn link_rate_of(&self, node: usize) -> Option<BitRate> {
        self.network.link_rates.get(&node).copied()
    }

    /// Whether any line has a rate at any time.
    pub(crate) fn has_link_rates(&self) -> bool {
        !self.network.link_rates.is_empty() || self.faults.iter().any(|fault| fault.link_rate.is_some())
    }
}

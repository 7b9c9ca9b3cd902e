//! Where the nodes of a plan are, how far apart, and on what lines.

use std::{collections::BTreeMap, time::Duration};

use super::{Plan, Producer, topic_of};
use crate::{bit_rate::BitRate, line::segment_bytes};

/// The round trip between two regions, unless the plan names one.
const BETWEEN_REGIONS: Duration = Duration::from_millis(70);
/// About what headers and confirmations add to a message between two nodes, and the bytes of a node's gossip in a second.
const OVERHEAD: usize = 200;
const GOSSIP: u64 = 3000;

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
    pub fn is_in_region(&self, node: usize, name: &str) -> bool {
        self.network.regions.get(&node).is_some_and(|region| region == name)
    }

    /// The nodes that the name of a node, a zone or a region stands for, or `all`.
    pub fn nodes_called(&self, name: &str) -> Vec<usize> {
        let is_meant = |node: &usize| {
            let (own, zone) = &self.nodes[*node];
            ["all", own, zone].contains(&name) || self.is_in_region(*node, name)
        };
        (0..self.nodes.len()).filter(is_meant).collect()
    }

    /// How long a packet takes between two nodes. Simulated time passes in milliseconds.
    pub fn latency(&self, from: usize, to: usize) -> Duration {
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
    pub fn link_rate_of(&self, node: usize) -> Option<BitRate> {
        self.network.link_rates.get(&node).copied()
    }

    /// The same of all nodes that have one.
    pub(crate) fn link_rates(&self) -> impl Iterator<Item = BitRate> {
        self.network.link_rates.values().copied()
    }

    /// The most bytes that a message puts on one line, if each replica and each consumed channel gets it once.
    pub(crate) fn line_bytes_of(&self, producer: &Producer) -> usize {
        let of_nodes = (0..self.nodes.len()).map(|node| self.config_of(node).copies.copies);
        let policies =
            self.policies.iter().filter(|it| it.key == "copies" && it.matches_topic(&producer.topic));
        let copies = of_nodes.chain(policies.filter_map(|it| it.value.parse().ok())).fold(1, usize::max);

        let channels = self.channels.iter().filter(|queue| topic_of(queue) == producer.topic);
        let consumed = channels.filter(|queue| self.consumers.iter().any(|it| it.queue == **queue));
        segment_bytes(producer.size + OVERHEAD)
            * (copies - 1 + consumed.count() + self.broadcast_channels(&producer.topic))
    }

    /// The bytes a second on one direction of a line, if all messages of the plan's producers pass it.
    pub fn line_load(&self) -> u64 {
        let each = self.producers.iter().map(|it| it.per_second * self.line_bytes_of(it) as f64);
        (each.sum::<f64>() as u64).saturating_add(GOSSIP)
    }

    pub(crate) fn is_carried_by(&self, rate: BitRate) -> bool {
        self.line_load() <= rate.bytes_in(Duration::from_secs(1)) as u64
    }

    /// The node with the thinnest line, and its rate, if that may not carry the load.
    pub fn overloaded_line(&self) -> Option<(&str, BitRate)> {
        let (node, rate) = self.network.link_rates.iter().min_by_key(|(_, rate)| **rate)?;
        (!self.is_carried_by(*rate)).then(|| (self.nodes[*node].0.as_str(), *rate))
    }

    /// Whether any line has a rate at any time.
    pub(crate) fn has_link_rates(&self) -> bool {
        !self.network.link_rates.is_empty() || self.faults.iter().any(|fault| fault.link_rate.is_some())
    }
}

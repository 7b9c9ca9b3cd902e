//! Counts the bytes of the IP packets between nodes. Pure.

use std::collections::BTreeMap;

use bruit_wire::human::bytes;
use serde::Serialize;

use crate::plan::Plan;

/// What has arrived since the plan began, by the positions of sender and receiver.
#[derive(Default)]
pub(crate) struct Meter(BTreeMap<[usize; 2], Counts>);

#[derive(Default)]
pub(crate) struct Counts {
    /// On the transport that carries messages. A simulation that is scaled down has fewer of these bytes.
    pub(crate) messages: u64,
    pub(crate) other: u64,
}

/// The part of a report about that.
#[derive(Debug, Serialize)]
pub(crate) struct Traffic {
    /// Within one region.
    between_zones: u64,
    between_regions: u64,
    /// Whether the bytes are multiplied up from a smaller load.
    scaled: bool,
    /// By the names of sender and receiver.
    sent: BTreeMap<String, BTreeMap<String, u64>>,
}

impl Meter {
    pub(crate) fn of(&mut self, pair: [usize; 2]) -> &mut Counts {
        self.0.entry(pair).or_default()
    }

    /// The bytes of each pair of the plan's nodes. A clone counts as its original.
    pub(crate) fn totals(&self, plan: &Plan) -> impl Iterator<Item = ([usize; 2], u64)> {
        let (nodes, scale) = (plan.nodes.len(), plan.disk_scale());
        self.0.iter().map(move |(pair, it)| (pair.map(|node| node % nodes), it.messages * scale + it.other))
    }

    /// `None` if a node runs from another binary, whose packets nobody sees.
    pub(crate) fn report(&self, plan: &Plan) -> Option<Traffic> {
        let scaled = plan.disk_scale() > 1;
        let mut traffic = Traffic { between_zones: 0, between_regions: 0, scaled, sent: BTreeMap::new() };
        for ([from, to], bytes) in self.totals(plan) {
            let [(sender, its_zone), (receiver, other_zone)] =
                [from, to].map(|node| plan.nodes[node].clone());
            if plan.region_of(from) != plan.region_of(to) {
                traffic.between_regions += bytes;
            } else if its_zone != other_zone {
                traffic.between_zones += bytes;
            }
            *traffic.sent.entry(sender).or_default().entry(receiver).or_default() += bytes;
        }
        plan.binaries().next().is_none().then_some(traffic)
    }
}

impl Traffic {
    /// `None` if nothing has left its zone.
    pub(crate) fn sentence(&self) -> Option<String> {
        let amounts = match (self.between_zones, self.between_regions) {
            (0, 0) => return None,
            (zones, 0) => format!("{} between zones", bytes(zones)),
            (0, regions) => format!("{} between regions", bytes(regions)),
            (zones, regions) => format!(
                "{} between zones of one region, and {} between regions",
                bytes(zones),
                bytes(regions)
            ),
        };
        let caveat = if self.scaled { ", scaled up from a smaller load" } else { "" };
        Some(format!("Traffic: about {amounts}{caveat}."))
    }
}

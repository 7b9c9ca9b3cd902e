//! Counts the bytes of the IP packets between nodes, and their dials. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use bruit_wire::human::bytes;
use serde::Serialize;

use crate::{line::UDP_HEADERS, plan::Plan};

/// In the first byte of a QUIC packet. Only handshakes have long headers, and their first packets, the Initials, have the type 0.
const LONG_HEADER: u8 = 0b1000_0000;
const PACKET_TYPE: u8 = 0b0011_0000;

/// What has arrived since the plan began.
#[derive(Default)]
pub struct Meter {
    /// By the positions of sender and receiver.
    pairs: BTreeMap<[usize; 2], Counts>,
    pub dials: Dials,
    /// The connection ids that the callers of all QUIC dials have chosen for themselves.
    callers: BTreeSet<Vec<u8>>,
}

/// How many connections nodes have begun to open to each other.
#[derive(Debug, Default, Clone, Copy, Serialize)]
pub struct Dials {
    quic: u64,
    pub tcp: u64,
}

#[derive(Default)]
pub struct Counts {
    /// On trunks and open QUIC connections, which carry the messages. A simulation that is scaled down has fewer of these bytes.
    pub messages: u64,
    other: u64,
}

/// The part of a report about that.
#[derive(Debug, Serialize, Default)]
pub struct Traffic {
    /// Within one region.
    between_zones: u64,
    between_regions: u64,
    /// Whether the bytes are multiplied up from a smaller load.
    scaled: bool,
    /// By the names of sender and receiver.
    sent: BTreeMap<String, BTreeMap<String, u64>>,
    dials: Dials,
}

impl Meter {
    pub fn of(&mut self, pair: [usize; 2]) -> &mut Counts {
        self.pairs.entry(pair).or_default()
    }

    pub fn count_datagram(&mut self, pair: [usize; 2], datagram: &[u8], is_quic: bool) {
        let bytes = (datagram.len() + UDP_HEADERS) as u64;
        if is_quic && datagram.first().is_some_and(|flags| flags & LONG_HEADER == 0) {
            self.of(pair).messages += bytes;
        } else {
            self.of(pair).other += bytes;
        }
        if is_quic {
            self.count_dial(datagram);
        }
    }

    /// Count a dial if this datagram is its first. Repeats come from a known caller, and responses go to one.
    fn count_dial(&mut self, datagram: &[u8]) {
        if let Some([destination, source]) = ids_of_initial(datagram)
            && !self.callers.contains(destination)
            && self.callers.insert(source.to_vec())
        {
            self.dials.quic += 1;
        }
    }

    /// The bytes of each pair of the plan's nodes. A clone counts as its original.
    pub fn totals(&self, plan: &Plan) -> impl Iterator<Item = ([usize; 2], u64)> {
        let (nodes, scale) = (plan.nodes.len(), plan.disk_scale());
        self.pairs
            .iter()
            .map(move |(pair, it)| (pair.map(|node| node % nodes), it.messages * scale + it.other))
    }

    /// `None` if a node runs from another binary, whose packets nobody sees.
    pub fn report(&self, plan: &Plan) -> Option<Traffic> {
        let scaled = plan.disk_scale() > 1;
        let mut traffic = Traffic { scaled, dials: self.dials, ..Traffic::default() };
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

/// The sums for the whole mesh, unscaled.
impl fmt::Display for Meter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sent: u64 = self.pairs.values().map(|counts| counts.messages + counts.other).sum();
        write!(f, "{sent} bytes, {} QUIC dials, {} TCP dials", self.dials.quic, self.dials.tcp)
    }
}

/// The destination's and the source's connection id, if a datagram begins with one of QUIC's Initial packets.
fn ids_of_initial(datagram: &[u8]) -> Option<[&[u8]; 2]> {
    // The version lies between them.
    let [flags, _, _, _, _, length, rest @ ..] = datagram else { return None };
    let (destination, rest) = rest.split_at_checked(usize::from(*length))?;
    let (length, rest) = rest.split_first()?;
    let source = rest.get(..usize::from(*length))?;
    (*flags & (LONG_HEADER | PACKET_TYPE) == LONG_HEADER).then_some([destination, source])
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

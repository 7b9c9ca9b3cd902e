//! What a topic with a home promises across all nodes: the checks [`order`] and [`once`], and the limits that both share.
//!
//! No client is told which node is the home, so an excuse that needs a fault of the home asks for one of any node that may
//! have been it. Restarts, drains and kills of one node at a time excuse nothing by themselves.

pub(super) mod once;
pub(super) mod order;

use super::schedule::{Period, Schedule};
use crate::{
    excuse::{Excuse, first_excuse},
    fault::{Fault, Kind},
    operations::REJOIN_MS,
};

/// Nobody takes a node for gone that is silent for less than this.
const SILENT_MS: u64 = 1000;
/// Packets that are this late, or lost in so many of a hundred cases, are like a link that is cut.
const LATE_MS: u128 = 500;
const LOSING_PERCENT: u8 = 20;

/// Why the mesh may have had two homes in `period`, or one that has forgotten its messages.
fn lapse(schedule: &Schedule<'_>, period: &Period) -> Option<Excuse> {
    // Two homes outlast their cause until the nodes have met again.
    let lately = period.start().saturating_sub(REJOIN_MS)..=*period.end();
    first_excuse! {
        schedule.during(&lately).any(is_split) => TwoHomes,
        schedule.any(&lately, Fault::sets_disk_back) => DiskSetBack,
        schedule.has_two_away(period) => TwoAway,
    }
}

/// Whether a fault lasts long enough for nodes that run to take each other for gone.
fn is_split((fault, lasts): (&Fault, Period)) -> bool {
    silences(fault) && lasts.end() - lasts.start() >= SILENT_MS
}

/// Whether a fault can make a node that runs look gone to another.
fn silences(fault: &Fault) -> bool {
    let is_silencing = match fault.kind {
        Kind::Partition | Kind::Stall | Kind::HangDisk => true,
        Kind::Delay => fault.by.as_millis() >= LATE_MS || fault.losing >= LOSING_PERCENT,
        _ => false,
    };
    // The same faults can be aimed at clients.
    is_silencing && !fault.nodes().is_empty()
}

/// Whether a home may have answered a `publish` without a replica, and its disk was out of reach at some time `until` then.
fn may_be_on_absent_disk(schedule: &Schedule<'_>, topic: &str, publish: &Period, until: u64) -> bool {
    let is_copied = schedule.wanted_copies(topic) > 1;
    let since = *publish.start()..=until;
    schedule.running(publish).any(|home| {
        let copies = &schedule.plan.config_of(home).copies;
        let waits_for_replica = is_copied && copies.others_synced() > 0;
        let has_replica = copies.refuses_alone() || schedule.candidates(home, publish).next().is_some();
        let breaks_disk = |fault: &Fault| fault.kind == Kind::FailDisk && fault.nodes().contains(&home);
        // A node that is drained hands everything over first.
        let mut outages = schedule.ledger.outages.iter().filter(|it| it.kind != Kind::Drain);
        let goes = outages.any(|it| it.node == schedule.name(home) && since.contains(&it.from_ms));
        !(waits_for_replica && has_replica) && (goes || schedule.any(&since, breaks_disk))
    })
}

//! What a topic with a home promises across all nodes: the checks [`order`] and [`once`], and the limits that both share.
//!
//! No client is told which node is the home, so an excuse that needs a fault of the home asks for one of any node that may
//! have been it. Restarts, drains and kills of one node at a time excuse nothing by themselves.

pub(super) mod once;
pub(super) mod order;

use super::schedule::{Period, Schedule};
use crate::{
    excuse::{Excuse, first_excuse},
    fault::{Detail, Fault, Kind},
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
        schedule.during(&lately).any(is_split) && !has_settled_sides(schedule, &lately) => TwoHomes,
        schedule.any(&lately, Fault::sets_disk_back) => DiskSetBack,
        schedule.has_two_away_unprepared(period) => TwoAway,
    }
}

/// Whether the only split in `period` is a partition into sides that had begun before, and so has left one side with the home.
///
/// What a home takes as it is being cut off may not reach the other side. A node that comes or goes changes who votes.
fn has_settled_sides(schedule: &Schedule<'_>, period: &Period) -> bool {
    let mut splits = schedule.during(period).filter(|(fault, lasts)| is_split((fault, lasts.clone())));
    let (Some((fault, lasts)), None) = (splits.next(), splits.next()) else { return false };
    schedule.plan.votes_on_homes()
        && lasts.start() < period.start()
        && makes_sides(fault, schedule.plan.nodes.len())
        && !schedule.has_turnover(&(*lasts.start()..=*period.end()))
}

/// Whether a fault parts the nodes into groups, within which all hear each other and between which nothing passes.
fn makes_sides(fault: &Fault, nodes: usize) -> bool {
    let side_of =
        |one| Vec::from_iter((0..nodes).filter(|other| one == *other || !fault.separates(one, *other)));
    (fault.kind, &fault.detail) == (Kind::Partition, &Detail::Plain)
        && (0..nodes).all(|one| side_of(one).into_iter().all(|other| side_of(other) == side_of(one)))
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

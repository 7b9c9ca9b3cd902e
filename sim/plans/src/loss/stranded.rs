//! Which messages `replace ... with stranded=excused` may take. Pure.
//!
//! A node that is told to stop passes its last copies to one that stays. It is *stranded* if none is in its reach. Clients are
//! not told which nodes have a message, so all that were sent until then are excused. A user's plan counts them as lost.

use crate::{
    fault::{Fault, Kind},
    ledger::{Ledger, Shutdown},
    plan::Plan,
};

/// How long after a fault two nodes may take to find each other again. They try their seeds every 15 s.
const HEAL_MS: u64 = 20_000;
/// The same after a start, and after a stall.
const START_MS: u64 = 5000;
const STALL_MS: u64 = 1000;
/// A stop has to outlast a partition or a stall that is no longer than this, if it has so much of its time left afterwards.
const SHORT_OUTAGE_MS: u128 = 8000;
const LEFT_MS: u64 = 10_000;

/// When the last stranded host went, if its fault has that clause.
pub(crate) fn excused_until(plan: &Plan, ledger: &Ledger) -> Option<u64> {
    let has_clause =
        |it: &&Shutdown| ledger.faults.get(&it.fault).is_some_and(|(fault, _)| fault.excuses_stranded);
    let stranded = ledger.shutdowns.iter().filter(has_clause).filter(|it| is_stranded(plan, ledger, it));
    stranded.map(|it| *it.took.end()).max()
}

/// Whether there was no node that could have taken copies throughout a shutdown.
pub(crate) fn is_stranded(plan: &Plan, ledger: &Ledger, shutdown: &Shutdown) -> bool {
    let Shutdown { node, took, .. } = shutdown;
    let faults = || ledger.faults.iter().filter(|(_, (fault, _))| fault.at.as_millis() as u64 <= *took.end());
    let deadline = took.start() + plan.config_of(*node).stop_timeout.as_millis() as u64;
    let is_outlasted = |fault: &Fault, end: u64| {
        matches!(fault.kind, Kind::Partition | Kind::Stall)
            && fault.lasts.as_millis() <= SHORT_OUTAGE_MS
            && end + LEFT_MS <= deadline
    };
    let is_hindered = |heir: usize| {
        let mut recent = faults().filter(|(_, (fault, end))| {
            end + aftermath_ms(fault) >= *took.start() && !is_outlasted(fault, *end)
        });
        recent.any(|(position, (fault, _))| match fault.kind {
            Kind::Backup | Kind::Clock => false,
            Kind::Partition => fault.separates(*node, heir) || fault.separates(heir, *node),
            _ => {
                fault.nodes().contains(&heir) || (fault.nodes().contains(node) && *position != shutdown.fault)
            }
        })
    };
    let runs = |heir: usize| {
        let is_added =
            faults().any(|(_, (fault, _))| fault.kind == Kind::Add && fault.nodes().contains(&heir));
        // A fault that is not over has only its planned end.
        let is_out = ledger
            .outages
            .iter()
            .any(|it| it.node == plan.nodes[heir].0 && it.from_ms <= *took.end() && it.until_ms.is_none());
        (is_added || !plan.adds(heir)) && !is_out
    };
    // A disk of a given size may be too full for copies.
    let takes_copies = |heir: usize| plan.may_copy(*node, heir) && plan.disk_of(heir).is_none();
    !(0..plan.nodes.len()).any(|heir| takes_copies(heir) && runs(heir) && !is_hindered(heir))
}

/// For how long after its end a fault may still keep nodes from each other.
const fn aftermath_ms(fault: &Fault) -> u64 {
    match fault.kind {
        Kind::Stall => STALL_MS,
        kind if kind.stops() => START_MS,
        _ => HEAL_MS,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scene::Scene;

    fn is_excused(beside: &str) -> bool {
        let scene = Scene::new(&format!("faults = ['60s replace n1,n2 with stranded=excused', {beside}]"));
        excused_until(&scene.plan, &scene.ledger) == Some(60_000)
    }

    #[test]
    fn a_loss_is_excused_only_if_no_node_that_stays_was_in_reach() {
        for beside in [
            "",
            "'59s partition n1 from n2'",
            "'50s stall n3 for 6s'",
            "'61s replace n3'",
            "'0s clock n3 by 1h'",
            "'56s partition n1,n2 from n3 for 8s'",
            "'59s stall n3 for 2s'",
        ] {
            assert!(!is_excused(beside), "{beside}");
        }
        for beside in [
            "'59s partition n1 for 8s'",
            "'35s partition n3 for 9s'",
            "'59s stall n3 for 7s'",
            "'57s replace n3'",
            "'70s add n3'",
        ] {
            assert!(is_excused(beside), "{beside}");
        }
    }

    #[test]
    fn without_the_clause_nothing_is_excused() {
        let scene = Scene::new("faults = '60s replace all'");
        assert_eq!(excused_until(&scene.plan, &scene.ledger), None);
    }
}

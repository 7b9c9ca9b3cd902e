//! Which messages `destroy ... with lone_oks=excused` may take. Pure.
//!
//! A user's plan counts them as lost, because it asks what a fault costs. bruit's own plans ask whether a promise was broken.
//! Only HTTP and SQS say that an `OK` is on one disk, so nothing is excused that was published over NSQ's protocol.

use std::collections::BTreeSet;

use crate::{
    attempts::Attempt,
    fault::{Fault, Kind},
    ledger::{Ledger, Publish},
    plan::Plan,
};

/// The messages of a topic that a node has rightly acknowledged alone, before such a fault took its disk.
pub(super) fn excused(plan: &Plan, ledger: &Ledger, topic: &str) -> BTreeSet<Attempt> {
    let mut excused = BTreeSet::new();
    for (loss, _) in ledger.faults.values().filter(|(fault, _)| fault.excuses_lone_oks) {
        let lone = ledger.lone_oks.get(topic).into_iter().flatten().map(|at| &ledger.publishes(topic)[*at]);
        for publish in lone.filter(|it| it.sent <= loss.at.as_millis() as u64) {
            // No client is told which node is the home.
            let may_own = |node| plan.has_home(topic) || node == publish.party.position(plan);
            if loss.nodes().iter().any(|node| may_own(*node) && may_be_alone(plan, ledger, *node, publish)) {
                excused.extend(publish.bodies.iter().map(|&body| Attempt { body, sent: publish.sent }));
            }
        }
    }
    excused
}

/// Whether an owner may have gone on without a replica. Its own disk is no reason: the others respond if they are asked.
fn may_be_alone(plan: &Plan, ledger: &Ledger, owner: usize, publish: &Publish) -> bool {
    let hinders_copies = |fault: &Fault| match fault.kind {
        Kind::Clock => false,
        Kind::HangDisk | Kind::FailDisk | Kind::Destroy => fault.nodes() != [owner],
        _ => !fault.nodes().is_empty(),
    };
    let mut earlier = ledger.faults.values().filter(|(it, _)| it.at.as_millis() as u64 <= publish.answered);
    !plan.config_of(owner).copies.refuses_alone() && earlier.any(|(fault, _)| hinders_copies(fault))
}

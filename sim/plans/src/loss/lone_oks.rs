//! When an `OK` on one disk is right, and so which messages `destroy ... with lone_oks=excused` may take. Pure.
//!
//! A user's plan counts them as lost, because it asks what a fault costs. bruit's own plans ask whether a promise was broken.
//! Only HTTP and SQS say that an `OK` is on one disk, so nothing is excused that was published over NSQ's protocol.

use std::collections::BTreeSet;

use bruit_config::Options;

use crate::{
    attempts::Attempt,
    fault::{Fault, Kind},
    ledger::{Ledger, Publish},
    plan::{HEAL_MS, KNOWN_AFTER_MS, Plan},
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

/// Whether an owner may have gone on without a replica.
pub(crate) fn may_be_alone(plan: &Plan, ledger: &Ledger, owner: usize, publish: &Publish) -> bool {
    let copies = &plan.config_of(owner).copies;
    if copies.waits_alone() {
        let mut others = (0..plan.nodes.len()).filter(|other| plan.may_copy(owner, *other));
        return others.all(|other| may_be_known_to_be_away(plan, ledger, other, publish));
    }

    // Its own disk is no reason: the others respond if they are asked.
    let hinders_copies = |fault: &Fault| match fault.kind {
        Kind::Clock => false,
        Kind::HangDisk | Kind::FailDisk | Kind::Destroy | Kind::Replace => fault.nodes() != [owner],
        _ => !fault.nodes().is_empty(),
    };
    let mut earlier = ledger.faults.values().filter(|(it, _)| it.at.as_millis() as u64 <= publish.answered);
    !copies.refuses_alone() && earlier.any(|(fault, _)| hinders_copies(fault))
}

/// Whether a node had said goodbye, was forgotten or had yet to come, and the others may not have heard of it since.
/// That it was merely dead or cut off is not enough.
fn may_be_known_to_be_away(plan: &Plan, ledger: &Ledger, node: usize, publish: &Publish) -> bool {
    let is_soon_forgotten = plan.options_of(node).forget_after < Options::default().forget_after;
    let faults = || ledger.faults.values().map(|(fault, end)| (fault, fault.at.as_millis() as u64, *end));
    let mut absences = faults().filter(|(fault, ..)| fault.nodes().contains(&node));

    absences.any(|(fault, began, ended)| {
        let is_told = match fault.kind {
            Kind::Add => true,
            Kind::Restart | Kind::Drain => began <= publish.answered,
            _ => began <= publish.answered && (is_soon_forgotten || fault.kind == Kind::Replace),
        };
        let outages = ledger.outages.iter().filter(|it| it.node == plan.nodes[node].0);
        let outages = outages.filter(|it| (began..=ended).contains(&it.from_ms));
        let back = outages.map(|it| it.until_ms.unwrap_or(u64::MAX)).fold(ended, u64::max);

        // Each fault that begins before the others have heard of its return puts that off.
        let mut known = back.saturating_add(KNOWN_AFTER_MS);
        for (other, from, until) in faults().filter(|(it, ..)| !it.nodes().is_empty()) {
            if from <= known && until >= began && !other.is_orderly() {
                known = known.max(until.saturating_add(HEAL_MS));
            }
        }
        is_told && publish.sent <= known
    })
}

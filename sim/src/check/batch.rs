//! I3: an MPUB arrives whole or not at all, whatever happens in the middle of it.

use bruit_sweep::Finding;

use super::{Ledger, Operation, ledger::Outcome};
use crate::plan::Durability;

pub(super) fn check(ledger: &Ledger<'_>) -> Vec<Finding> {
    let delivered = ledger.delivered_keys();
    let mut findings = Vec::new();
    let is_judged = |operation: &Operation| {
        let owner = &ledger.lives[operation.owner];
        // Messages that were only written may be delivered in part before a power loss takes the rest.
        let synced = ledger.plan.topic(operation.topic).durability == Durability::Fsync;
        // When a segment is freed, the rest of a batch may be copied elsewhere, so a damaged record there costs
        // only part of the batch.
        let is_whole = !owner.flipped && (synced || !owner.power_went_after(operation.sent_at));
        // What nobody promised is on one disk alone, and that may burn before all of it was delivered.
        let is_kept = owner.burnt.is_empty() || matches!(operation.outcome, Outcome::Published(_));
        operation.keys.len() > 1 && is_whole && is_kept
    };
    for (op, operation) in ledger.ops.iter().filter(|(_, operation)| is_judged(operation)) {
        let known = ledger.plan.kept_places().filter(|place| place.topic == operation.topic);
        for place in known.filter(|place| ledger.exists(*place, operation)) {
            let is_there = |key| delivered.get(&place).is_some_and(|keys| keys.contains(key));
            let arrived = operation.keys.iter().filter(|key| is_there(key)).count();
            if arrived != 0 && arrived != operation.keys.len() {
                let (all, channel, outcome) =
                    (operation.keys.len(), ledger.plan.name(place), &operation.outcome);
                findings.push(Finding::new(
                    "I3",
                    format!("of the {all} messages of MPUB {op} ({outcome:?}) {arrived} reached {channel}"),
                ));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::scene::{ORDERS, Scene};

    #[test]
    fn half_a_batch_is_found_even_when_nobody_promised_it() {
        for owner in [0, 1] {
            let mut scene = Scene::new();
            scene.known(owner, ORDERS);
            let conn = scene.subscribe(0, ORDERS);
            scene.publish(owner, ORDERS, &[1, 2]);
            assert!(scene.found(check).is_empty());
            scene.deliver(conn, 1, 1);
            assert_eq!(scene.found(check), ["I3"]);
            scene.deliver(conn, 2, 1);
            assert!(scene.found(check).is_empty());
        }
    }
}

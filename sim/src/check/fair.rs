//! I24: of several owners that have messages for a consumer, none waits for long while others are served.
//!
//! Checked only where all messages are there before the consumer begins. Otherwise it is unclear which owner
//! waited for which.

use std::collections::{BTreeMap, BTreeSet};

use bruit_sweep::Finding;

use super::{Ledger, Operation};
use crate::body::Key;

/// How many messages an owner may send in its turn: as many as RDY, but at most the first number and at least the
/// second.
const TURN: (u64, u64) = (256, 4);

pub(super) fn check(ledger: &Ledger<'_>) -> Vec<Finding> {
    if ledger.plan.clients.publishers.iter().any(|publisher| publisher.backlog.is_none()) {
        return Vec::new();
    }
    let [consumer] = ledger.plan.clients.consumers[..] else { return Vec::new() };
    let Some((begins_at, ready)) = consumer.ready else { return Vec::new() };
    let is_backlog = |operation: &&Operation| operation.sent_at < begins_at;
    let mut left: BTreeMap<usize, BTreeSet<Key>> = BTreeMap::new();
    for operation in ledger.ops.values().filter(is_backlog) {
        left.entry(operation.owner).or_default().extend(&operation.keys);
    }
    let turn = usize::try_from(ready.clamp(TURN.1, TURN.0)).unwrap_or(usize::MAX);
    // Every other owner has a turn before one has its next.
    let allowed = left.len() * turn;
    let mut waited: BTreeMap<usize, usize> = BTreeMap::new();
    let mut findings = Vec::new();
    for delivery in &ledger.deliveries {
        for (owner, _) in left.iter().filter(|(_, keys)| !keys.is_empty()) {
            let waited = waited.entry(*owner).or_default();
            *waited = if *owner == delivery.owner { 0 } else { *waited + 1 };
            if *waited == allowed + 1 {
                let text = format!(
                    "with RDY {ready} node{owner} waited for more than {allowed} messages of others until {:?}",
                    delivery.at
                );
                findings.push(Finding::new("I24", text));
            }
        }
        if let (Some(keys), Some(key)) = (left.get_mut(&delivery.owner), delivery.key) {
            keys.remove(&key);
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{
        check::scene::{ORDERS, Scene},
        plan::{Consumer, Publisher},
    };

    /// Return the findings when messages of these owners arrive in this order.
    fn found(came: &[usize]) -> Vec<&'static str> {
        let mut scene = Scene::new();
        let begins = Some((Duration::from_secs(2), 1));
        scene.plan.clients.consumers =
            vec![Consumer { node: 0, place: ORDERS, comes_at: Duration::ZERO, ready: begins }];
        scene.plan.clients.publishers =
            vec![Publisher { node: 1, topics: vec![0], comes_at: Duration::ZERO, backlog: Some(1) }];
        let conn = scene.subscribe(0, ORDERS);
        for (key, owner) in (1..).zip(came) {
            scene.ok(*owner, &[key]);
        }
        scene.wait(2_000);
        (1..).zip(came).for_each(|(key, _)| scene.deliver(conn, key, 1));
        scene.found(check)
    }

    #[test]
    fn owners_in_turn_are_fair_and_one_that_waits_for_the_rest_is_not() {
        assert!(found(&[1, 2, 1, 2, 1, 2, 2, 2, 2, 2, 2, 2, 2, 2, 2]).is_empty());
        assert_eq!(found(&[1, 2, 2, 2, 2, 2, 2, 2, 2, 2, 1]), ["I24"]);
        assert_eq!(found(&[2, 2, 2, 2, 2, 2, 2, 2, 2, 1]), ["I24"]);
    }
}

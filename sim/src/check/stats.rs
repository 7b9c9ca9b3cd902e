//! I19 and I24: the messages that a node says it holds are exactly those that are then delivered, wherever the
//! consumers are. Nothing is in flight when no client is connected. In the end everything has been taken.

use std::collections::{BTreeMap, BTreeSet};

use bruit_sweep::Finding;

use super::Ledger;
use crate::{body::Key, history::Counts, plan::Place};

pub(super) fn check(ledger: &Ledger<'_>) -> Vec<Finding> {
    let mut findings: Vec<Finding> =
        ledger.stuck.iter().map(|why| Finding::new("I24", why.clone())).collect();
    let Some(since) = ledger.draining_since else { return findings };
    let mut taken: BTreeMap<(usize, Place), BTreeSet<Option<Key>>> = BTreeMap::new();
    for delivery in ledger.deliveries.iter().filter(|delivery| delivery.at >= since) {
        taken.entry((delivery.owner, delivery.place)).or_default().insert(delivery.key);
    }
    let taken_of = |node, place| taken.get(&(node, place)).map_or(0, BTreeSet::len) as u64;
    let mut wrong = |text| findings.push(Finding::new("I19", text));
    let places: Vec<Place> = ledger.plan.kept_places().collect();
    for (node, life) in ledger.lives.iter().enumerate() {
        for &place in &places {
            let channel = ledger.plan.name(place);
            if let Some(left) = life.drained.get(&place).filter(|left| **left != Counts::default()) {
                wrong(format!("node{node} still says {left:?} of {channel} after everything was finished"));
            }
            let Some(held) = life.quiet.get(&place) else {
                if life.holds(place, life.process_at_end, since) {
                    wrong(format!("{channel} is not in the statistics of node{node}"));
                }
                continue;
            };
            let taken = taken_of(node, place);
            // After a failure to drain, what was taken says nothing about what was held. A message with a damaged
            // record counts until it is read.
            // Others hold the messages of a disk that was lost, and count them as theirs.
            let lost = ledger.lives.iter().enumerate().filter(|(_, life)| !life.burnt.is_empty());
            let taken_over: u64 = lost.map(|(node, _)| taken_of(node, place)).sum();
            let is_unclear = !life.burnt.is_empty() || (life.flipped && held.total() > taken);
            let fits = (taken..=taken + taken_over).contains(&held.total()) || is_unclear;
            if !fits && ledger.stuck.is_empty() {
                wrong(format!(
                    "node{node} said it held {held:?} of {channel}, and then {taken} messages of it came"
                ));
            }
            if held.in_flight > 0 {
                wrong(format!("node{node} said {held:?} of {channel} when nobody was connected"));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        check::scene::{ORDERS, Scene},
        history::Event,
    };

    fn counts(depth: u64, in_flight: u64) -> Counts {
        Counts { depth, in_flight, deferred: 0 }
    }

    #[test]
    fn an_owner_that_held_more_or_less_than_was_delivered_of_it_is_found() {
        for (depth, in_flight, expected) in
            [(1, 0, &["I19"][..]), (2, 0, &[]), (3, 0, &["I19"]), (1, 1, &["I19"])]
        {
            let mut scene = Scene::new();
            let conn = scene.subscribe(0, ORDERS);
            scene.ok(1, &[1, 2]);
            scene.ok(2, &[3]);
            scene.event(0, Event::Quiet(ORDERS, counts(0, 0)));
            scene.event(1, Event::Quiet(ORDERS, counts(depth, in_flight)));
            scene.event(0, Event::Draining);
            (1..=3).for_each(|key| scene.deliver(conn, key, 1));
            assert_eq!(scene.found(check), expected, "{depth} {in_flight}");
        }
    }

    #[test]
    fn what_is_left_and_what_does_not_drain_is_found() {
        let mut scene = Scene::new();
        scene.event(0, Event::Draining);
        scene.event(1, Event::Drained(ORDERS, counts(1, 0)));
        assert_eq!(scene.found(check), ["I19"]);
        let mut scene = Scene::new();
        scene.event(1, Event::Stuck("3 messages left".to_owned()));
        assert_eq!(scene.found(check), ["I24"]);
    }

    #[test]
    fn a_channel_that_is_not_in_the_statistics_is_found() {
        let mut scene = Scene::new();
        scene.subscribe(0, ORDERS);
        scene.event(0, Event::Draining);
        assert_eq!(scene.found(check), ["I19"]);
    }
}

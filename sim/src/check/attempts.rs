//! I9: the owner counts the deliveries of a message. The count rises as long as the owner's process lives,
//! whichever node delivers. No deferred message is early.

use std::time::Duration;

use bruit_sweep::Finding;

use super::{AnswerKind, Delivery, Ledger, in_flight::ARRIVAL};

/// The resolution of timers.
const TICK: Duration = Duration::from_millis(2);

pub(super) fn check(ledger: &Ledger<'_>) -> Vec<Finding> {
    let firsts = ledger.by_message.values().filter_map(|indices| indices.first());
    let mut findings: Vec<Finding> =
        firsts.filter_map(|index| early_defer(ledger, &ledger.deliveries[*index])).collect();
    for (first, again) in ledger.pairs() {
        let other_way =
            again.node != first.node && !ledger.held_together(again.owner, again.node, first.at, again.at);
        if ledger.lasted(first, again.at) && !other_way {
            findings.extend(falling(first, again));
            findings.extend(early_requeue(ledger, first, again));
        }
    }
    findings
}

fn falling(first: &Delivery, again: &Delivery) -> Option<Finding> {
    let (before, after, key, at) = (first.attempts, again.attempts, first.key, again.at);
    let (owner, node) = (first.owner, again.node);
    (after <= before).then(|| {
        let text = format!(
            "message {key:?} of node{owner} had {before} attempts and at {at:?} at node{node} only {after}"
        );
        Finding::new("I9", text)
    })
}

/// Find a message of DPUB that came before its time. A jump of the owner's wall clock excuses it while the owner
/// has no other clock to go by: after a restart, while no channel has the message, and until the message is
/// committed.
fn early_defer(ledger: &Ledger<'_>, delivery: &Delivery) -> Option<Finding> {
    let operation = ledger.published_by(delivery.key?)?;
    let (owner, sent_at) = (&ledger.lives[delivery.owner], operation.sent_at);
    let due = sent_at + operation.delay?;
    let by_wall_clock =
        !owner.lasted(operation.incarnation, delivery.at) || !ledger.exists(delivery.place, operation);
    let committed = operation.ended_at.map_or(delivery.at, |ended| ended + TICK);
    let until = if by_wall_clock { delivery.at } else { committed };
    let jumped = owner.jumps.iter().any(|(at, _)| (sent_at..=until).contains(at));
    let (key, at, owner) = (delivery.key, delivery.at, delivery.owner);
    (at + TICK + replica_lead(ledger, delivery, sent_at) < due && !jumped).then(|| {
        Finding::new("I9", format!("message {key:?} of node{owner} was due at {due:?} and came at {at:?}"))
    })
}

/// The owner stores a due time by its wall clock, and a replica reads it by its own. Return how far ahead the latter
/// may have been.
fn replica_lead(ledger: &Ledger<'_>, delivery: &Delivery, sent_at: Duration) -> Duration {
    if !ledger.may_come_from_replica(delivery, sent_at) {
        return Duration::ZERO;
    }
    let skews = ledger.lives.iter().flat_map(|life| {
        let jumps = life.jumps.iter().map(|(at, _)| *at).filter(|at| (sent_at..=delivery.at).contains(at));
        jumps.chain([sent_at]).map(|at| life.skew(at))
    });
    Duration::from_millis(skews.max().unwrap_or(0).abs_diff(ledger.lives[delivery.owner].skew(sent_at)))
}

fn early_requeue(ledger: &Ledger<'_>, first: &Delivery, again: &Delivery) -> Option<Finding> {
    let answer = first.answers.first().filter(|answer| !answer.refused)?;
    let AnswerKind::Requeue(delay) = answer.kind else { return None };
    // The node may ignore a REQ that crosses with the end of its connection, or with the next delivery.
    let consumer = ledger.conns.get(&first.conn)?;
    let stayed = consumer.left_at.is_none_or(|left| left > answer.at + ARRIVAL)
        && answer.at + ARRIVAL < first.at + consumer.msg_timeout;
    let (due, key, at) = (answer.at + delay, first.key, again.at);
    (stayed && at > answer.at + TICK && at + TICK < due)
        .then(|| Finding::new("I9", format!("message {key:?} was requeued until {due:?} and came at {at:?}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        check::scene::{ORDERS, Scene},
        history::{Conn, Down, Event},
    };

    fn with_a_message() -> (Scene, Conn) {
        let mut scene = Scene::new();
        let conn = scene.subscribe(0, ORDERS);
        scene.ok(1, &[7]);
        scene.deliver(conn, 7, 2);
        (scene, conn)
    }

    #[test]
    fn attempts_that_do_not_rise_are_found_unless_the_owner_restarted() {
        let (mut scene, conn) = with_a_message();
        scene.wait(50);
        scene.deliver(conn, 7, 2);
        assert_eq!(scene.found(check), ["I9"]);
        let (mut scene, conn) = with_a_message();
        scene.down(1, Down::Crash);
        scene.deliver(conn, 7, 1);
        assert!(scene.found(check).is_empty());
    }

    #[test]
    fn a_requeued_or_deferred_message_that_comes_early_is_found() {
        for (wait, expected) in [(100, &["I9"][..]), (300, &[])] {
            let (mut scene, conn) = with_a_message();
            scene.requeue(conn, 7, 300);
            scene.wait(wait);
            scene.deliver(conn, 7, 3);
            assert_eq!(scene.found(check), expected, "after {wait} ms");
            let mut scene = Scene::new();
            let conn = scene.subscribe(0, ORDERS);
            scene.defer(1, 8, 300);
            scene.wait(wait);
            scene.deliver(conn, 8, 1);
            assert_eq!(scene.found(check), expected, "deferred, after {wait} ms");
        }
    }

    #[test]
    fn a_deferred_message_that_comes_early_is_found_across_a_restart_too() {
        for (wait, down, expected) in [(400, false, &["I9"][..]), (400, true, &["I9"]), (600, true, &[])] {
            let mut scene = Scene::new();
            scene.defer(0, 1, 500);
            scene.wait(wait);
            if down {
                scene.down(0, Down::Crash);
            }
            let conn = scene.subscribe(0, ORDERS);
            scene.deliver(conn, 1, 1);
            assert_eq!(scene.found(check), expected, "after {wait} ms");
        }
    }

    #[test]
    fn a_replica_may_be_early_by_as_much_as_its_clock_is_ahead_of_the_owners() {
        for (node, jump, burns, is_early) in [
            (1, -40, true, false),
            (0, 40, true, false),
            (1, -20, true, true),
            (1, 40, true, true),
            (1, -40, false, true),
        ] {
            let mut scene = Scene::new();
            scene.event(node, Event::ClockJumped(jump));
            scene.wait(100);
            scene.defer(1, 1, 500);
            if burns {
                scene.event(1, Event::Burnt);
            }
            scene.wait(465);
            let conn = scene.subscribe(0, ORDERS);
            scene.deliver(conn, 1, 1);
            assert_eq!(scene.found(check) == ["I9"], is_early, "{node} {jump} {burns}");
        }
    }

    #[test]
    fn a_clock_that_jumped_excuses_an_early_message_after_a_restart_of_its_owner_only() {
        for (jumped, restarted, expected) in
            [(1, None, &["I9"][..]), (1, Some(1), &[]), (1, Some(0), &["I9"]), (0, Some(1), &["I9"])]
        {
            let mut scene = Scene::new();
            scene.known(1, ORDERS);
            let op = scene.defer(1, 1, 500);
            scene.wait(5);
            scene.event(1, Event::Published(op));
            scene.wait(50);
            scene.event(jumped, Event::ClockJumped(700));
            if let Some(node) = restarted {
                scene.down(node, Down::Crash);
            }
            let conn = scene.subscribe(0, ORDERS);
            scene.deliver(conn, 1, 1);
            assert_eq!(scene.found(check), expected, "{jumped} {restarted:?}");
        }
    }
}

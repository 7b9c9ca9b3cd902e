//! I7: once its FIN was kept, a finished message is never delivered again on its channel, by its owner or through
//! any relay.
//!
//! A FIN has no answer. But a node commits in order, so a later publish that was acknowledged shows that the FIN
//! before it was kept. The node may hold a FIN back for 10 ms to write it with others, and a FIN on a relay must
//! reach the owner first, so the publish must be later by that much. A FIN without such a witness may be lost when
//! the owner's process dies, as documented.
//!
//! The same witness shows that the replica has the FIN. So a message does not come again after its owner is lost either,
//! unless a fault may have left some replica with the message and without the FIN.

use std::time::Duration;

use bruit_plans::fault::{Fault, Kind};
use bruit_sweep::Finding;

use super::{Answer, AnswerKind, Delivery, Ledger, Operation, in_flight::ARRIVAL, life::FAILOVER};

/// How much later than a FIN a publish must be sent to be its witness. The node's own delay is 10 ms; the rest is
/// for the way there.
const KEPT: Duration = Duration::from_millis(50);

/// How long a relay and its link must last after a FIN for the FIN to have reached the owner.
const PASSED_ON: Duration = Duration::from_millis(60);

pub(super) fn check(ledger: &Ledger<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (first, again) in ledger.pairs().filter(|(first, _)| ledger.plan.is_kept(first.place)) {
        // Another check judges messages that a second consumer already had when they were finished.
        let finish = accepted_finish(ledger, first).filter(|finish| finish.at < again.at);
        let Some((finish, why)) =
            finish.and_then(|finish| Some((finish, broken(ledger, first, finish, again)?)))
        else {
            continue;
        };
        let (key, owner, channel) = (first.key, first.owner, ledger.plan.name(first.place));
        let (node, finished_at, other, at) = (first.node, finish.at, again.node, again.at);
        let text = format!(
            "message {key:?} of node{owner} was finished on {channel} at node{node} at {finished_at:?} and delivered again at node{other} at {at:?} by {why}"
        );
        findings.push(Finding::new("I7", text));
    }
    findings
}

/// Return how a second delivery breaks the promise, if it does.
fn broken(ledger: &Ledger<'_>, first: &Delivery, finish: &Answer, again: &Delivery) -> Option<&'static str> {
    let passed_on = if first.owner == first.node { ARRIVAL } else { PASSED_ON };
    let (owner, published) = (&ledger.lives[first.owner], ledger.published_by(first.key?)?);
    let burnt = owner.burnt.iter().find(|(at, last)| published.incarnation <= *last && *at <= again.at);
    if burnt.is_some() || !owner.ran(again.at) {
        let kept_at = finish.at + passed_on + KEPT;
        let is_served = burnt.map_or(owner.was_away(first.at), |(at, _)| *at + FAILOVER <= first.at);
        return if !has_current_replicas(ledger, published, again.at) {
            None
        } else if is_served {
            (kept_at < again.at && owner.lived(first.at, again.at))
                .then_some("the replica at which it was finished")
        } else {
            let was_copied =
                owner.lived(published.sent_at, kept_at) && owner.was_kept(published.incarnation, kept_at);
            was_copied.then_some("a replica that had confirmed the FIN")
        };
    }
    if ledger.has_failed_over(first, again.at) {
        // The node that had failed-over it has told the owner, or still serves it.
        return (finish.at + passed_on + KEPT < again.at).then_some("the owner, which others had told of it");
    }
    if ledger.missed_a_finish(finish.at, again) {
        return None;
    }
    if ledger.is_stale(first, again) || !ledger.lasted(first, (finish.at + passed_on).min(again.at)) {
        return None;
    }
    let end = owner.downs.iter().find(|(at, ..)| (finish.at..again.at).contains(at));
    let Some((_, process, _)) = end else { return Some("the same process") };
    // After a flipped bit nothing is certain: the damaged record may be the one of the FIN.
    let kept = !owner.flipped && owner.was_kept(*process, finish.at + passed_on + KEPT);
    kept.then_some("a later process, although it was kept")
}

/// Whether no replica can have been passed over between a publish and `until`. One that was may have the message, have
/// missed its FIN, and serve it.
fn has_current_replicas(ledger: &Ledger<'_>, published: &Operation, until: Duration) -> bool {
    // A node's faults wait while it is down, so the plan does not say when its disk was in trouble.
    let harms_disk = |fault: &Fault| fault.at <= until && !fault.kind.stops() && fault.kind != Kind::Clock;
    let is_sound = |node: usize| {
        ledger.lives[node].lived(published.sent_at, until)
            && !ledger.plan.faults.of_node(node).any(harms_disk)
    };
    !ledger.was_cut(published.sent_at, until)
        && (0..ledger.lives.len()).filter(|node| *node != published.owner).all(is_sound)
}

/// Return the FIN of a delivery, if it arrived in time and nothing speaks against it.
fn accepted_finish<'d>(ledger: &Ledger<'_>, delivery: &'d Delivery) -> Option<&'d Answer> {
    let consumer = ledger.conns.get(&delivery.conn)?;
    let mut deadline = delivery.at + consumer.msg_timeout;
    for answer in &delivery.answers {
        // A FIN that crosses with a timeout or with the end of its connection proves nothing.
        if answer.at + ARRIVAL > deadline {
            return None;
        }
        match answer.kind {
            AnswerKind::Touch if !answer.refused => deadline = answer.at + consumer.msg_timeout - ARRIVAL,
            AnswerKind::Touch | AnswerKind::Requeue(_) => return None,
            AnswerKind::Finish => {
                let stayed = consumer.left_at.is_none_or(|left| left > answer.at + ARRIVAL);
                let sent_to_its_process = answer.incarnation == delivery.incarnation;
                return (stayed && sent_to_its_process && !answer.refused).then_some(answer);
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        check::scene::{ORDERS, Scene},
        history::Down,
    };

    /// Finish a message of node 1 on node 0, do whatever `between` does, and deliver the message again. Return the
    /// findings.
    fn redelivered(between: impl FnOnce(&mut Scene)) -> Vec<&'static str> {
        redelivered_at(0, between)
    }

    fn redelivered_at(node: usize, between: impl FnOnce(&mut Scene)) -> Vec<&'static str> {
        let mut scene = Scene::new();
        let conn = scene.subscribe(node, ORDERS);
        scene.ok(1, &[7]);
        scene.deliver(conn, 7, 1);
        scene.wait(10);
        scene.finish(conn, 7);
        between(&mut scene);
        let conn = scene.subscribe(node, ORDERS);
        scene.deliver(conn, 7, 2);
        scene.found(check)
    }

    #[test]
    fn a_finished_message_that_comes_again_is_found() {
        assert_eq!(redelivered(|scene| scene.wait(20)), ["I7"]);
        assert_eq!(redelivered(|scene| scene.wait(2_000)), ["I7"]);
    }

    #[test]
    fn a_relay_or_an_owner_that_went_at_once_may_have_lost_it() {
        for node in [0, 1] {
            assert!(redelivered(|scene| scene.down(node, Down::Crash)).is_empty());
        }
    }

    #[test]
    fn a_finish_that_had_time_to_get_to_the_owner_holds_although_the_relay_goes() {
        let late = |scene: &mut Scene| {
            scene.wait(100);
            scene.down(0, Down::Crash);
        };
        assert_eq!(redelivered(late), ["I7"]);
    }

    #[test]
    fn a_finish_is_kept_once_a_later_publish_of_the_owner_was_acknowledged() {
        for (publish, expected) in [(true, &["I7"][..]), (false, &[])] {
            let found = redelivered(|scene| {
                scene.wait(200);
                if publish {
                    scene.ok(1, &[8]);
                }
                scene.down(1, Down::Power);
            });
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn a_finish_that_the_replica_has_confirmed_outlives_the_owners_disk() {
        let after = |has_witness: bool, meanwhile: fn(&mut Scene)| {
            redelivered(|scene| {
                scene.wait(200);
                if has_witness {
                    scene.ok(1, &[8]);
                }
                meanwhile(scene);
                scene.burn(1);
                scene.wait(3_000);
            })
        };
        assert_eq!(after(true, |_| {}), ["I7"]);
        assert!(after(false, |_| {}).is_empty(), "the FIN may not have left the owner");
        assert!(after(true, |scene| scene.down(2, Down::Crash)).is_empty(), "a replica may have missed it");
        assert!(after(true, |scene| scene.cut(900, 1_100)).is_empty());
        assert!(
            after(true, |scene| scene.plan.faults.add(Duration::ZERO, "slow-disk node2 by 1s for 2s"))
                .is_empty()
        );
    }

    #[test]
    fn a_disk_that_is_lost_later_excuses_nothing() {
        let mut scene = Scene::new();
        let conn = scene.subscribe(0, ORDERS);
        scene.ok(1, &[7]);
        scene.deliver(conn, 7, 1);
        scene.finish(conn, 7);
        scene.wait(200);
        scene.deliver(conn, 7, 2);
        scene.wait(200);
        scene.burn(1);
        assert_eq!(scene.found(check), ["I7"]);
    }

    #[test]
    fn a_replica_remembers_what_was_finished_while_it_served() {
        for (crashes, expected) in [(false, &["I7"][..]), (true, &[])] {
            let mut scene = Scene::new();
            let conn = scene.subscribe(0, ORDERS);
            scene.ok(1, &[7]);
            scene.burn(1);
            scene.wait(3_000);
            scene.deliver(conn, 7, 1);
            scene.finish(conn, 7);
            if crashes {
                scene.down(2, Down::Crash);
            }
            scene.wait(500);
            scene.deliver(conn, 7, 1);
            assert_eq!(scene.found(check), expected);
        }
    }

    #[test]
    fn a_cut_excuses_it() {
        let mut scene = Scene::new();
        scene.cut(900, 1_500);
        let conn = scene.subscribe(0, ORDERS);
        scene.ok(1, &[7]);
        scene.deliver(conn, 7, 1);
        scene.finish(conn, 7);
        scene.wait(20);
        scene.deliver(conn, 7, 2);
        assert!(scene.found(check).is_empty());
    }

    #[test]
    fn a_node_that_was_cut_off_for_long_delivers_what_was_finished_just_before() {
        for (wait, until, expected) in
            [(6_000, 8_000, &[][..]), (2_000, 8_000, &["I7"]), (6_000, 3_000, &["I7"])]
        {
            let mut scene = Scene::new();
            scene.cut(50, until);
            let (own, elsewhere) = (scene.subscribe(1, ORDERS), scene.subscribe(0, ORDERS));
            scene.ok(1, &[7]);
            scene.deliver(own, 7, 1);
            scene.finish(own, 7);
            scene.wait(wait);
            scene.deliver(elsewhere, 7, 1);
            assert_eq!(scene.found(check), expected, "after {wait} ms of a cut until {until} ms");
        }
    }

    #[test]
    fn a_copy_that_was_under_way_when_the_link_was_cut_is_excused_but_no_later_one() {
        for (attempts, since, expected) in [(1, 900, &[][..]), (2, 900, &["I7"]), (1, 90_000, &["I7"])] {
            let mut scene = Scene::new();
            scene.cut(since, since + 600);
            let (own, relayed) = (scene.subscribe(1, ORDERS), scene.subscribe(0, ORDERS));
            scene.ok(1, &[7]);
            scene.deliver(own, 7, 2);
            scene.finish(own, 7);
            scene.wait(100);
            scene.deliver(relayed, 7, attempts);
            assert_eq!(scene.found(check), expected, "attempts {attempts}, cut at {since}");
        }
    }

    #[test]
    fn an_owner_keeps_what_its_own_consumer_finished_just_before() {
        let witness = |scene: &mut Scene, millis| {
            scene.wait(millis);
            scene.ok(1, &[2]);
            scene.down(1, Down::Power);
        };
        assert_eq!(redelivered_at(1, |scene| witness(scene, 60)), ["I7"]);
        assert!(redelivered_at(1, |scene| witness(scene, 20)).is_empty());
        let stop = |scene: &mut Scene| {
            scene.wait(60);
            scene.down(1, Down::Stopped);
        };
        assert_eq!(redelivered_at(1, stop), ["I7"]);
        assert_eq!(redelivered_at(1, |scene| scene.wait(20)), ["I7"]);
    }

    #[test]
    fn a_finish_after_the_time_out_or_with_a_complaint_counts_for_nothing() {
        let mut scene = Scene::new();
        let conn = scene.subscribe(0, ORDERS);
        scene.ok(0, &[1]);
        scene.deliver(conn, 1, 1);
        scene.wait(1_000);
        scene.finish(conn, 1);
        scene.deliver(conn, 1, 2);
        assert!(scene.found(check).is_empty());
        scene.finish(conn, 1);
        scene.complain(conn, "FIN", 1);
        scene.wait(20);
        scene.deliver(conn, 1, 3);
        assert!(scene.found(check).is_empty());
    }
}

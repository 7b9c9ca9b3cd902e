//! I1, and with it I12 and I17: an acknowledged message is delivered at least once on every channel that the node
//! knew at that time, wherever in the mesh the channel's consumers are. [`durable`] judges the channels on disk.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bruit_sweep::Finding;

use super::{
    Consumer, Ledger, Operation, Outcome,
    durable::{self, describe, is_promised},
};
use crate::{
    history::Conn,
    plan::{Durability, Place},
};

/// How long before and after a publish a consumer of an ephemeral channel must be there to be owed the message.
const STAYS: Duration = Duration::from_secs(2);

/// A consumer that gets nothing for this long has had all there is.
const IDLE: Duration = Duration::from_millis(500);

/// An ephemeral channel keeps this many messages, the newest ones.
const NEWEST: usize = 10_000;

/// Publishes that are closer together than this may have reached the node in another order.
const ORDER: Duration = Duration::from_millis(10);

pub(super) fn check(ledger: &Ledger<'_>) -> Vec<Finding> {
    [unheard(ledger), durable::check(ledger), ephemeral(ledger)].concat()
}

/// Find the messages that an ephemeral channel was owed and did not get.
fn ephemeral(ledger: &Ledger<'_>) -> Vec<Finding> {
    let crowded = crowded(ledger);
    let mut findings = Vec::new();
    for place in ledger.plan.places().filter(|it| !ledger.plan.is_kept(*it) && !crowded.contains(&it.topic)) {
        let promised = ledger.ops.values().filter(|it| it.topic == place.topic && is_promised(ledger, it));
        let owed = promised.filter(|it| is_tailed(ledger, place, it)).flat_map(|it| it.keys.iter().copied());
        let missing = owed
            .filter(|key| !ledger.suspects.contains(key) && !ledger.by_message.contains_key(&(place, *key)));
        findings.extend(missing.map(|key| describe(ledger, place, key)));
    }
    findings
}

/// Return the topics with so many messages that a slow ephemeral channel may have dropped some.
fn crowded(ledger: &Ledger<'_>) -> BTreeSet<usize> {
    let mut counts: BTreeMap<usize, usize> = BTreeMap::new();
    for operation in ledger.ops.values() {
        *counts.entry(operation.topic).or_default() += operation.keys.len();
    }
    counts.into_iter().filter(|(_, count)| *count > NEWEST).map(|(topic, _)| topic).collect()
}

/// Whether an ephemeral channel is owed the messages of a publish. The owner held the channel just before and
/// after it, for a consumer that stayed and makes no trouble, and nothing broke between the owner and any of the
/// channel's consumers.
fn is_tailed(ledger: &Ledger<'_>, place: Place, operation: &Operation) -> bool {
    let (owner, sent_at) = (operation.owner, operation.sent_at);
    if ledger.plan.clients.trouble_per_mille > 0 || operation.delay.is_some() {
        return false;
    }
    let seen = ledger.lives[owner].seen.get(&place).into_iter().flatten();
    let mut seen = seen.filter(|(_, process)| *process == operation.incarnation).map(|(at, _)| *at);
    let before = seen.clone().rfind(|at| *at <= sent_at);
    let (Some(before), Some(after)) = (before, seen.find(|at| *at > sent_at)) else { return false };
    let stays = |consumer: &Consumer| {
        consumer.place == place
            && consumer.since + STAYS < sent_at
            && consumer.left_at.is_none_or(|left| left > sent_at + STAYS)
            && peace(ledger, owner, consumer, sent_at)
    };
    // Messages with a consumer that is cut off come back only when the cut is noticed. By then all others may have
    // left.
    let there = |consumer: &Consumer| {
        consumer.place == place
            && serves(ledger, owner, consumer)
            && consumer.since <= sent_at + STAYS
            && consumer.left_at.is_none_or(|left| left > sent_at)
    };
    after <= sent_at + STAYS
        && before + STAYS >= sent_at
        && !ledger.lives[owner].paused.contains_key(&place)
        && ledger.conns.iter().any(|(conn, of)| stays(of) && came_so_far(ledger, *conn, of, operation))
        && ledger.conns.values().filter(|of| there(of)).all(|of| peace(ledger, owner, of, sent_at))
}

/// Whether a consumer got as far as this publish before it left, perhaps ending an ephemeral channel: it got a
/// later message of the same owner, or nothing for a while. A consumer with a small RDY may be far behind.
fn came_so_far(ledger: &Ledger<'_>, conn: Conn, consumer: &Consumer, operation: &Operation) -> bool {
    let since = operation.sent_at;
    let got = || ledger.deliveries.iter().filter(|delivery| delivery.conn == conn && delivery.at > since);
    let is_later =
        |of: &Operation| of.owner == operation.owner && of.delay.is_none() && of.sent_at > since + ORDER;
    let left_at = consumer.left_at.unwrap_or(Duration::MAX);
    let times: Vec<Duration> = [since].into_iter().chain(got().map(|of| of.at)).chain([left_at]).collect();
    let overtaken = got().filter_map(|of| ledger.published_by(of.key?)).any(is_later);
    // A node that cannot be reached may be sitting on the consumer's RDY.
    let is_undisturbed = |from, until| {
        (0..ledger.lives.len()).all(|other| {
            !serves(ledger, other, consumer) || ledger.held_together(other, consumer.node, from, until)
        })
    };
    let is_idle =
        |pair: &[Duration]| pair[1].saturating_sub(pair[0]) > IDLE && is_undisturbed(pair[0], pair[0] + IDLE);
    overtaken || times.windows(2).any(is_idle)
}

/// Find channels of a topic in memory that never got anything from a node that has the topic. Single messages in
/// memory may be lost, but a consumer that stays undisturbed must hear of every such node.
fn unheard(ledger: &Ledger<'_>) -> Vec<Finding> {
    let mut silent: BTreeSet<(usize, Place)> = BTreeSet::new();
    let in_memory = |of: &&Consumer| ledger.plan.topic(of.place.topic).durability == Durability::Memory;
    for consumer in ledger.conns.values().filter(in_memory) {
        let left_at = consumer.left_at.unwrap_or(Duration::MAX);
        let owed = ledger.ops.values().filter(|of| {
            of.topic == consumer.place.topic
                && matches!(of.outcome, Outcome::Published(_))
                && of.delay.is_none()
                && consumer.since + STAYS < of.sent_at
                && left_at > of.sent_at + STAYS
                && !ledger.lives[of.owner].paused.contains_key(&consumer.place)
                && peace(ledger, of.owner, consumer, of.sent_at)
        });
        silent.extend(owed.map(|of| (of.owner, consumer.place)));
    }
    let heard: BTreeSet<(usize, Place)> =
        ledger.deliveries.iter().map(|delivery| (delivery.owner, delivery.place)).collect();
    let findings = silent.difference(&heard).map(|(owner, place)| {
        let channel = ledger.plan.name(*place);
        Finding::new("I12", format!("nothing that node{owner} held ever reached {channel}"))
    });
    findings.collect()
}

/// Whether a consumer gets messages of `owner`.
fn serves(ledger: &Ledger<'_>, owner: usize, consumer: &Consumer) -> bool {
    owner == consumer.node || ledger.plan.nodes.relays
}

fn peace(ledger: &Ledger<'_>, owner: usize, consumer: &Consumer, sent_at: Duration) -> bool {
    serves(ledger, owner, consumer)
        && ledger.held_together(owner, consumer.node, consumer.since, sent_at + STAYS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        body::Key,
        check::scene::{FIRST, ORDERS, SECOND, Scene, TAIL, WRITTEN},
        history::{Down, Event},
        record::Hit,
    };

    #[test]
    fn a_message_that_a_known_channel_never_gets_is_found_wherever_its_consumer_is() {
        let mut scene = Scene::new();
        scene.known(1, ORDERS);
        scene.ok(1, &[7]);
        let conn = scene.subscribe(0, ORDERS);
        assert_eq!(scene.found(check), ["I1"]);
        scene.deliver(conn, 7, 1);
        assert!(scene.found(check).is_empty());
    }

    #[test]
    fn what_was_published_before_the_channel_was_known_there_is_owed_to_nobody_unless_nobody_was_known() {
        let mut scene = Scene::new();
        scene.subscribe(0, ORDERS);
        scene.ok(1, &[7]);
        assert_eq!(scene.found(check), [""; 0], "the topic has an ephemeral channel, which may have had it");
        scene.wait(10);
        scene.known(1, ORDERS);
        assert!(scene.found(check).is_empty());
        scene.wait(10);
        scene.ok(1, &[8]);
        assert_eq!(scene.found(check), ["I1"]);
    }

    #[test]
    fn an_ephemeral_channel_that_is_held_for_a_consumer_elsewhere_gets_what_is_published() {
        for (held, expected) in [(true, &["I1"][..]), (false, &[])] {
            let mut scene = Scene::new();
            let conn = scene.subscribe(0, TAIL);
            scene.wait(3_000);
            if held {
                scene.known(1, TAIL);
            }
            scene.ok(1, &[7]);
            scene.wait(100);
            if held {
                scene.known(1, TAIL);
            }
            scene.wait(3_000);
            assert_eq!(scene.found(check), expected);
            scene.deliver(conn, 7, 1);
            assert!(scene.found(check).is_empty());
        }
    }

    #[test]
    fn an_ephemeral_channel_may_go_with_what_a_slow_consumer_had_not_come_to() {
        for (later, expected) in [(false, &[][..]), (true, &["I1"])] {
            let mut scene = Scene::new();
            let conn = scene.subscribe(0, TAIL);
            scene.wait(3_000);
            scene.known(1, TAIL);
            scene.ok(1, &(1..=20).collect::<Vec<Key>>());
            scene.wait(100);
            scene.known(1, TAIL);
            scene.ok(1, &[21]);
            for key in 1..=10 {
                scene.wait(300);
                scene.deliver(conn, key, 1);
            }
            if later {
                scene.deliver(conn, 21, 1);
            }
            scene.event(0, Event::Left(conn));
            scene.wait(3_000);
            let mut found = scene.found(check);
            found.dedup();
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn an_ephemeral_channel_may_drop_the_oldest_of_very_many_messages() {
        for (count, expected) in [(10_000, &["I1"][..]), (10_001, &[])] {
            let mut scene = Scene::new();
            scene.subscribe(0, TAIL);
            scene.wait(3_000);
            scene.known(0, TAIL);
            scene.ok(0, &(1..=count).collect::<Vec<Key>>());
            scene.wait(100);
            scene.known(0, TAIL);
            scene.wait(3_000);
            let mut found = scene.found(check);
            found.dedup();
            assert_eq!(found, expected);
        }
    }

    #[test]
    fn what_an_ephemeral_channel_had_given_to_one_who_is_cut_off_may_be_gone_with_it() {
        for (cut, expected) in [(true, &[][..]), (false, &["I1"])] {
            let mut scene = Scene::new();
            scene.subscribe(1, TAIL);
            scene.subscribe(0, TAIL);
            scene.wait(3_000);
            scene.known(1, TAIL);
            scene.ok(1, &[7]);
            scene.wait(100);
            scene.known(1, TAIL);
            if cut {
                scene.cut(3_500, 4_500);
            }
            scene.wait(3_000);
            assert_eq!(scene.found(check), expected);
        }
    }

    #[test]
    fn an_acknowledged_message_that_one_channel_misses_is_found() {
        let mut scene = Scene::new();
        let (first, second) = (scene.subscribe(0, FIRST), scene.subscribe(0, SECOND));
        scene.ok_to(0, FIRST, &[1]);
        scene.deliver(first, 1, 1);
        assert_eq!(scene.found(check), ["I1"]);
        scene.deliver(second, 1, 1);
        assert!(scene.found(check).is_empty());
    }

    #[test]
    fn after_the_final_drain_a_delivery_without_a_finish_is_a_loss() {
        let mut scene = Scene::new();
        let conn = scene.subscribe(0, WRITTEN);
        scene.ok_to(0, WRITTEN, &[1]);
        scene.deliver(conn, 1, 1);
        scene.event(0, Event::Draining);
        assert_eq!(scene.found(check), ["I1"]);
        scene.finish(conn, 1);
        assert!(scene.found(check).is_empty());
    }

    #[test]
    fn what_was_not_acknowledged_may_be_lost() {
        let mut scene = Scene::new();
        scene.subscribe(0, FIRST);
        let op = scene.publish(0, FIRST, &[1]);
        assert!(scene.found(check).is_empty());
        scene.event(0, Event::Refused(op, "E_PUB_FAILED".to_owned()));
        assert!(scene.found(check).is_empty());
    }

    #[test]
    fn a_channel_that_came_later_is_owed_nothing_unless_it_is_the_first() {
        let mut scene = Scene::new();
        let first = scene.subscribe(0, FIRST);
        scene.ok_to(0, FIRST, &[1]);
        scene.wait(10);
        scene.subscribe(0, SECOND);
        scene.deliver(first, 1, 1);
        assert!(scene.found(check).is_empty());
        let mut scene = Scene::new();
        scene.ok_to(0, FIRST, &[1]);
        scene.wait(10);
        let first = scene.subscribe(0, FIRST);
        assert_eq!(scene.found(check), ["I1"]);
        scene.deliver(first, 1, 1);
        assert!(scene.found(check).is_empty());
    }

    #[test]
    fn a_channel_outlives_its_process_once_a_publish_after_it_was_acknowledged() {
        for (witnessed, expected) in [(false, &[][..]), (true, &["I1"])] {
            let mut scene = Scene::new();
            let (first, second) = (scene.subscribe(0, FIRST), scene.subscribe(0, SECOND));
            if witnessed {
                scene.ok_to(0, FIRST, &[8]);
                scene.deliver(first, 8, 1);
                scene.deliver(second, 8, 1);
            }
            scene.down(0, Down::Power);
            let first = scene.subscribe(0, FIRST);
            scene.ok_to(0, FIRST, &[1]);
            scene.deliver(first, 1, 1);
            assert_eq!(scene.found(check), expected);
        }
    }

    #[test]
    fn only_written_messages_survive_a_crash_and_may_not_survive_a_power_loss() {
        for (down, expected) in [(Down::Crash, &["I1"][..]), (Down::Power, &[])] {
            let mut scene = Scene::new();
            scene.subscribe(0, WRITTEN);
            scene.ok_to(0, WRITTEN, &[1]);
            scene.down(0, down);
            assert_eq!(scene.found(check), expected, "{down:?}");
        }
    }

    #[test]
    fn a_message_beside_a_flipped_bit_may_be_lost_and_no_other() {
        let mut scene = Scene::new();
        scene.subscribe(0, WRITTEN);
        scene.ok_to(0, WRITTEN, &[1, 2]);
        scene.event(0, Event::Flipped(Hit::Messages(vec![1])));
        assert_eq!(scene.found(check), ["I1"]);
        scene.event(0, Event::Flipped(Hit::Other));
        assert!(scene.found(check).is_empty());
    }
}

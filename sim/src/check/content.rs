//! I4, I5, I6: every message that is delivered was published, on the same topic, and keeps the time stamp and the
//! number that its owner gave it. No two messages that a consumer has share an id.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bruit_sweep::Finding;
use bruit_wire::MessageId;

use super::{Delivery, Ledger, in_flight::let_go_at};
use crate::{body::Key, history::Conn, plan::Durability};

pub(super) fn check(ledger: &Ledger<'_>) -> Vec<Finding> {
    let mut names = Names::default();
    let mut findings: Vec<Finding> =
        ledger.deliveries.iter().filter_map(|delivery| wrong(ledger, &mut names, delivery)).collect();
    findings.extend(mistaken(ledger));
    findings
}

/// How each message was identified when it was first seen.
#[derive(Default)]
struct Names {
    /// Its number and time stamp.
    by_key: BTreeMap<Key, (u64, i64)>,
    /// Its whole id, as the owner's own consumers get it. A relay may change the owner's tag in it.
    ids: BTreeMap<Key, MessageId>,
    /// The message behind each of an owner's numbers, with the owner's process. An owner that has lost its disk is another
    /// one.
    by_number: BTreeMap<(usize, usize, usize, u64), (Key, u32)>,
}

fn wrong(ledger: &Ledger<'_>, names: &mut Names, delivery: &Delivery) -> Option<Finding> {
    let (at, topic, node, owner) = (delivery.at, delivery.place.topic, delivery.node, delivery.owner);
    let id = String::from_utf8_lossy(&delivery.id.to_hex()).into_owned();
    let Some(key) = delivery.key else {
        return Some(Finding::new("I5", format!("the body of {id} was damaged at {at:?} on node{node}")));
    };
    let Some(operation) = ledger.published_by(key) else {
        return Some(Finding::new("I6", format!("message {key} ({id}) was delivered and never published")));
    };
    if operation.topic != topic || operation.sent_at > at {
        return Some(Finding::new("I6", format!("message {key} ({id}) was delivered on another topic")));
    }
    let named = (delivery.id.sequence(), delivery.timestamp);
    let first = *names.by_key.entry(key).or_insert(named);
    // Whoever serves messages of an owner that is away may do so under another tag.
    let is_direct = owner == node && !ledger.plan.nodes.relays;
    let first_id = if is_direct { *names.ids.entry(key).or_insert(delivery.id) } else { delivery.id };
    if first != named || first_id != delivery.id {
        let text = format!("message {key} was delivered as {first:?} and as {named:?} ({id}) on node{node}");
        return Some(Finding::new("I5", text));
    }
    let process = operation.incarnation;
    let disk = ledger.lives[owner].disks_before(process);
    let earliest = names.by_number.entry((owner, disk, topic, named.0)).or_insert((key, process));
    if earliest.1 != process && (is_forgotten(ledger, earliest.0) || is_forgotten(ledger, key)) {
        *earliest = (key, process);
    }
    let earliest = earliest.0;
    (earliest != key).then(|| {
        Finding::new("I5", format!("messages {earliest} and {key} of node{owner} have the same id {id}"))
    })
}

/// Find messages of different owners with the same id that one consumer had at the same time. An answer to one
/// could mean the other.
fn mistaken(ledger: &Ledger<'_>) -> Vec<Finding> {
    let mut held: BTreeMap<(Conn, MessageId), (&Delivery, Duration)> = BTreeMap::new();
    let mut findings = Vec::new();
    let mut seen = BTreeSet::new();
    for delivery in &ledger.deliveries {
        let Some(consumer) = ledger.conns.get(&delivery.conn) else { continue };
        let now = (delivery, let_go_at(delivery, consumer));
        let before = held.insert((delivery.conn, delivery.id), now);
        let Some((other, until)) = before.filter(|(other, _)| other.owner != delivery.owner) else {
            continue;
        };
        if until > delivery.at && seen.insert((other.key, delivery.key)) {
            let (one, two, conn, at) = (other.key, delivery.key, delivery.conn, delivery.at);
            let text = format!("consumer {conn} had {one:?} and {two:?} with the same id at {at:?}");
            findings.push(Finding::new("I5", text));
        }
    }
    findings
}

/// Whether a later process of its owner may have forgotten a message, and may use its number again.
fn is_forgotten(ledger: &Ledger<'_>, key: Key) -> bool {
    let Some(operation) = ledger.published_by(key) else { return true };
    ledger.suspects.contains(&key)
        || match ledger.plan.topic(operation.topic).durability {
            Durability::Fsync => false,
            Durability::Os => ledger.lives[operation.owner].power_went_after(operation.sent_at),
            Durability::Memory => true,
        }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        check::scene::{FIRST, ORDERS, Scene},
        history::{Down, Event},
    };

    fn delivered(conn: Conn, key: Option<Key>, id: MessageId, timestamp: i64) -> Event {
        Event::Delivered { conn, id, attempts: 1, timestamp, key }
    }

    #[test]
    fn a_damaged_an_invented_and_a_misplaced_message_are_found() {
        for (key, expected) in [(None, "I5"), (Some(9), "I6"), (Some(2), "I6")] {
            let mut scene = Scene::new();
            let conn = scene.subscribe(0, ORDERS);
            scene.ok(1, &[1]);
            scene.publish(1, FIRST, &[2]);
            scene.event(0, delivered(conn, Some(1), MessageId::new(1, 1), 5));
            assert!(scene.found(check).is_empty());
            scene.event(0, delivered(conn, key, MessageId::new(1, 2), 5));
            assert_eq!(scene.found(check), [expected]);
        }
    }

    #[test]
    fn a_message_keeps_number_and_time_stamp_and_two_do_not_share_an_id() {
        for (key, id, timestamp, expected) in [
            (1, MessageId::new(1, 1), 5, &[][..]),
            // A relay may change the node's tag.
            (1, MessageId::new(2, 1), 5, &[]),
            (1, MessageId::new(1, 2), 5, &["I5"]),
            (1, MessageId::new(1, 1), 6, &["I5"]),
            (2, MessageId::new(1, 1), 5, &["I5"]),
            (2, MessageId::new(2, 1), 5, &[]),
        ] {
            let mut scene = Scene::new();
            let conn = scene.subscribe(0, ORDERS);
            scene.ok(1, &[1]);
            scene.ok(2, &[2]);
            scene.event(0, delivered(conn, Some(1), MessageId::new(1, 1), 5));
            scene.wait(5);
            scene.event(0, delivered(conn, Some(key), id, timestamp));
            assert_eq!(scene.found(check), expected, "{key} as {id:?} at {timestamp}");
        }
    }

    #[test]
    fn an_owner_gives_each_message_an_id_of_its_own_that_stays() {
        for (key, id, expected) in [
            (1, MessageId::new(1, 1), &[][..]),
            (1, MessageId::new(2, 1), &["I5"]),
            (2, MessageId::new(1, 1), &["I5"]),
            (2, MessageId::new(1, 2), &[]),
        ] {
            let mut scene = Scene::new();
            scene.plan.nodes.relays = false;
            let conn = scene.subscribe(0, ORDERS);
            scene.ok(0, &[1]);
            scene.event(0, delivered(conn, Some(1), MessageId::new(1, 1), 5));
            scene.down(0, Down::Crash);
            scene.ok(0, &[2]);
            let conn = scene.subscribe(0, ORDERS);
            scene.event(0, delivered(conn, Some(key), id, 5));
            assert_eq!(scene.found(check), expected, "{key} as {id:?}");
        }
    }
}

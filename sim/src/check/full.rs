//! I18: a full disk refuses publishes, but does not stop deliveries.
//!
//! The probe at the end of every run tests that publishes are taken again once there is room, and I1 that no
//! acknowledged message is lost.

use std::time::Duration;

use bruit_sweep::Finding;

use super::{Consumer, Ledger, Outcome, in_flight::free_at};
use crate::{history::Conn, plan::Place};

/// A shorter time without room proves nothing.
const LONG_ENOUGH: Duration = Duration::from_millis(500);

/// How long a change of RDY may be on its way.
const WAY: Duration = Duration::from_millis(50);

/// How long a node that cannot be reached may keep what consumers elsewhere are ready for.
const SILENCE: Duration = Duration::from_secs(7);

/// A period in which a node's disk had no room.
struct Window {
    node: usize,
    process: u32,
    from: Duration,
    until: Duration,
}

pub(super) fn check(ledger: &Ledger<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for window in windows(ledger) {
        let paused = &ledger.lives[window.node].paused;
        if !has_its_consumers(ledger, &window) {
            continue;
        }
        for place in ledger.plan.kept_places().filter(|place| !paused.contains_key(place)) {
            let (node, from, until) = (window.node, window.from, window.until);
            let ready = ledger.conns.iter().filter(|(conn, of)| is_ready(ledger, **conn, of, place, &window));
            let ready = ready.count();
            let deliveries = ledger.deliveries.iter().filter(|d| d.place == place && d.owner == node);
            let latest = deliveries.map(|d| d.at).take_while(|at| *at < until).last();
            // A new topic may wait for nsqlookupds before it delivers anything.
            let fell_silent = latest.is_some_and(|at| at < from);
            if ready > 0 && fell_silent && has_backlog(ledger, place, &window) {
                let channel = ledger.plan.name(place);
                findings.push(Finding::new(
                    "I18",
                    format!("{channel} had a backlog and {ready} ready consumers on node{node}, and delivered nothing while the disk was full, from {from:?} to {until:?}"),
                ));
            }
        }
    }
    findings
}

/// Return the periods without room that were long enough and in which no process of the node ended.
fn windows(ledger: &Ledger<'_>) -> Vec<Window> {
    let of_node = |(node, life): (usize, &super::Life)| {
        let changes = life.disk_full.windows(2).filter(|pair| pair[0].2);
        let windows =
            changes.map(|pair| Window { node, process: pair[0].1, from: pair[0].0, until: pair[1].0 });
        let undisturbed = |window: &Window| {
            let down = life.downs.iter().any(|(at, ..)| (window.from..=window.until).contains(at));
            !down && window.until >= window.from + LONG_ENOUGH
        };
        windows.filter(undisturbed).collect::<Vec<_>>()
    };
    ledger.lives.iter().enumerate().flat_map(of_node).collect()
}

/// Whether no node that went away, or could not be reached, can have kept consumers of this one waiting.
fn has_its_consumers(ledger: &Ledger<'_>, window: &Window) -> bool {
    let from = window.from.saturating_sub(SILENCE);
    let mut others = (0..ledger.lives.len()).filter(|other| *other != window.node);
    !ledger.plan.nodes.relays
        || others.all(|other| ledger.held_together(window.node, other, from, window.until))
}

/// Whether a consumer of the node could have taken a message throughout the period.
fn is_ready(ledger: &Ledger<'_>, conn: Conn, consumer: &Consumer, place: Place, window: &Window) -> bool {
    if (consumer.place, consumer.node, consumer.incarnation) != (place, window.node, window.process) {
        return false;
    }
    let (from, until) = (window.from, window.until);
    let stays = consumer.left_at.is_none_or(|left| left > until);
    let counts = consumer.ready.iter();
    let before = counts.clone().rfind(|(at, _)| *at + WAY < from).map(|(_, count)| *count);
    let during = counts.filter(|(at, _)| *at + WAY >= from && *at <= until);
    let least = during.map(|(_, count)| *count).chain(before).min().unwrap_or(0);
    let held =
        ledger.deliveries.iter().filter(|d| d.conn == conn && d.at < from && free_at(d, consumer) >= from);
    stays && before.is_some() && (held.count() as u64) < least
}

/// Whether a message that the node acknowledged before the period could have been delivered in it, but came only
/// later.
fn has_backlog(ledger: &Ledger<'_>, place: Place, window: &Window) -> bool {
    let first_came_later = |key| {
        let first = ledger.by_message.get(&(place, key)).and_then(|indices| indices.first());
        first.is_some_and(|index| ledger.deliveries[*index].at >= window.until)
    };
    let before = ledger.ops.values().filter(|operation| {
        let acked = matches!(operation.outcome, Outcome::Published(_));
        acked
            && (operation.owner, operation.topic) == (window.node, place.topic)
            && operation.delay.is_none()
            && operation.ended_at.is_some_and(|ended| ended < window.from)
    });
    before.flat_map(|operation| &operation.keys).any(|key| first_came_later(*key))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        check::scene::{ORDERS, Scene},
        history::Event,
    };

    #[test]
    fn a_backlog_that_waits_for_room_is_found_unless_its_consumers_are_busy_or_wait_for_another_node() {
        for (ready, is_cut, expected) in [(2, false, &["I18"][..]), (1, false, &[]), (2, true, &[])] {
            let mut scene = Scene::new();
            if is_cut {
                scene.cut(500, 1_000);
            }
            let conn = scene.subscribe(1, ORDERS);
            scene.event(1, Event::Ready(conn, ready));
            scene.ok(1, &[1, 2]);
            scene.wait(100);
            scene.deliver(conn, 1, 1);
            scene.wait(1);
            scene.event(1, Event::DiskFull(true));
            scene.wait(600);
            scene.event(1, Event::DiskFull(false));
            scene.deliver(conn, 2, 1);
            assert_eq!(scene.found(check), expected, "RDY {ready}, cut {is_cut}");
        }
    }
}

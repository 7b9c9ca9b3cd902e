//! I18: whatever the disk does, a publish is answered within a second, even if with an error. Only a slow disk, or
//! a node that is down, is an excuse. Under `--when-alone wait`, so is a replica that may be out of reach.

use std::time::Duration;

use bruit_sweep::Finding;

use super::{Ledger, Life};

/// How long a publisher may be kept waiting.
const ANSWERED_WITHIN: Duration = Duration::from_secs(1);

pub(super) fn check(ledger: &Ledger<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (node, life) in ledger.lives.iter().enumerate() {
        for (at, op, waited) in life.silences.iter().filter(|(.., waited)| *waited >= ANSWERED_WITHIN) {
            let process = ledger.ops.get(op).map(|operation| operation.incarnation);
            let down = life.downs.iter().any(|(when, ended, _)| Some(*ended) == process && when <= at);
            let from = at.saturating_sub(*waited);
            if !down && !was_slow(life, from, *at) && !may_wait_for_replica(ledger, node, from, *at) {
                let text =
                    format!("node{node} left a publish without any answer until {at:?}, for {waited:?}");
                findings.push(Finding::new("I18", text));
            }
        }
    }
    findings
}

/// How long a node may take to use a replica again that was out of reach.
const RECONNECTING: Duration = Duration::from_secs(5);

fn may_wait_for_replica(ledger: &Ledger<'_>, node: usize, from: Duration, until: Duration) -> bool {
    let (nodes, from) = (&ledger.plan.nodes, from.saturating_sub(RECONNECTING));
    let is_hindered = |life: &Life| {
        let was_full = life.disk_full.iter().any(|(at, _, is_full)| *is_full && *at <= until);
        let has_started = life.ups.iter().any(|up| from < *up && *up <= until);
        has_started || !life.ran(until) || !life.lived(from, until) || was_slow(life, from, until) || was_full
    };
    let mut others = (0..nodes.members).filter(|other| *other != node).map(|other| &ledger.lives[other]);
    !nodes.refuses_alone && nodes.members > 1 && (ledger.was_cut(from, until) || others.any(is_hindered))
}

/// How long the slowest operation of a disk takes. One that has begun is not quicker when the disk is.
const SLOWEST: Duration = Duration::from_secs(3);

/// Whether the disk may have been slow at any time in `from..=until`.
fn was_slow(life: &Life, from: Duration, until: Duration) -> bool {
    let from = from.saturating_sub(SLOWEST);
    let before = life.disk_slow.iter().rfind(|(at, _)| *at < from);
    before.is_some_and(|(_, slow)| *slow) || life.disk_slow.iter().any(|(at, _)| (from..=until).contains(at))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        check::scene::Scene,
        history::{Down, Event},
    };

    /// Publishes may wait for a replica that has only just started.
    fn settled_scene() -> Scene {
        let mut scene = Scene::new();
        scene.wait(10_000);
        scene
    }

    #[test]
    fn a_publisher_that_is_kept_waiting_is_found_unless_there_is_an_excuse() {
        let silent_after = |events: &[Event], then: u64, waited: u64| {
            let mut scene = settled_scene();
            let op = scene.publish(1, crate::check::scene::ORDERS, &[1]);
            for event in events {
                scene.event(1, event.clone());
                scene.wait(500);
            }
            scene.wait(then);
            scene.event(1, Event::Silence(op, Duration::from_millis(waited)));
            scene.found(check)
        };
        assert_eq!(silent_after(&[], 1_000, 1_000), ["I18"]);
        assert_eq!(silent_after(&[], 1_000, 999), [""; 0]);
        assert_eq!(silent_after(&[Event::Down(Down::Power)], 1_000, 1_000), [""; 0]);
        assert_eq!(silent_after(&[Event::DiskSlow(true)], 1_000, 1_000), [""; 0]);
        let slow_once = [Event::DiskSlow(true), Event::DiskSlow(false)];
        assert_eq!(silent_after(&slow_once, 1_000, 1_000), [""; 0]);
        assert_eq!(silent_after(&slow_once, 5_000, 1_000), ["I18"]);
    }

    #[test]
    fn a_replica_that_is_down_is_an_excuse_only_where_publishes_wait() {
        for (refuses_alone, found) in [(false, 0), (true, 1)] {
            let mut scene = settled_scene();
            scene.plan.nodes.refuses_alone = refuses_alone;
            let op = scene.publish(1, crate::check::scene::ORDERS, &[1]);
            scene.down(0, Down::Power);
            scene.wait(1_000);
            scene.event(1, Event::Silence(op, Duration::from_secs(1)));
            assert_eq!(scene.found(check).len(), found);
        }
    }

    #[test]
    fn a_node_that_is_stopping_has_no_excuse() {
        let mut scene = settled_scene();
        let op = scene.publish(1, crate::check::scene::ORDERS, &[1]);
        scene.wait(1_000);
        scene.event(1, Event::Silence(op, Duration::from_secs(1)));
        scene.wait(500);
        scene.down(1, Down::Stopped);
        assert_eq!(scene.found(check), ["I18"]);
    }
}

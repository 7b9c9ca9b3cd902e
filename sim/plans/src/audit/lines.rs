//! When the lines of a plan cannot help being busy.
//!
//! This follows from what clients have published, and never from what nodes have sent. So a node that fills its line with
//! needless bytes is not excused by that.

use std::{ops::RangeInclusive, time::Duration};

use crate::{bit_rate::BitRate, ledger::Ledger, plan::Plan};

/// Nodes have to bear a shorter wait. After this one they may take a replica for late.
const BEARABLE: Duration = Duration::from_millis(400);

/// The rate of the thinnest line `at` some time.
pub(super) fn thinnest(plan: &Plan, ledger: &Ledger, at: u64) -> Option<BitRate> {
    let in_force =
        ledger.faults.values().filter(|(fault, end)| (fault.at.as_millis() as u64..=*end).contains(&at));
    in_force.filter_map(|(fault, _)| fault.link_rate).chain(plan.link_rates()).min()
}

/// From each publish that the thinnest line cannot carry at once, until it can have.
pub(super) fn busy_periods(plan: &Plan, ledger: &Ledger) -> Vec<RangeInclusive<u64>> {
    let mut publishes = Vec::new();
    for (topic, acknowledged) in &ledger.acknowledged {
        for publish in acknowledged {
            let producer =
                plan.producers.iter().find(|it| it.topic == *topic && it.name == publish.party.client);
            publishes
                .extend(producer.map(|it| (publish.sent, publish.bodies.len() * plan.line_bytes_of(it))));
        }
    }
    publishes.sort_unstable();

    let round_trip = 2 * plan.farthest();
    let (mut periods, mut carried) = (Vec::new(), Duration::ZERO);
    for (sent_ms, bytes) in publishes {
        let Some(rate) = thinnest(plan, ledger, sent_ms) else { continue };
        let sent = Duration::from_millis(sent_ms);
        carried = carried.max(sent) + rate.time_for(bytes);
        if carried + round_trip > sent + BEARABLE {
            periods.push(sent_ms..=(carried + round_trip).as_millis() as u64);
        }
    }
    periods
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use crate::{audit::Schedule, scene::Scene};

    /// A replica gets 250 KB every 10 s.
    fn scene(fault: &str) -> Scene {
        let producer = "producers.web = { topic = 'orders', rate = '6/m', size = 250000 }";
        let mut scene = Scene::audited(&format!("faults = {fault:?}\n{producer}"));
        scene.act_as("web");
        for second in [10, 20, 30] {
            scene.now = second * 1000;
            scene.publish(&second.to_string());
        }
        scene
    }

    #[test]
    fn a_line_that_carries_the_load_excuses_only_the_time_that_a_message_needs() {
        let scene = scene("15s throttle n1 to 2Mbit/s for 10s");
        let schedule = Schedule::new(&scene.plan, &scene.ledger, BTreeSet::new()).unwrap();
        let busy = (0..40_000).step_by(500).filter(|at| schedule.has_busy_line(&(*at..=*at)));
        assert_eq!(Vec::from_iter(busy), [20_000, 20_500, 21_000]);
        assert!(schedule.is_calm(40_000));
    }

    #[test]
    fn a_line_that_cannot_carry_the_load_is_a_fault() {
        let scene = scene("15s throttle n1 to 128kbit/s for 10s");
        let schedule = Schedule::new(&scene.plan, &scene.ledger, BTreeSet::new()).unwrap();
        assert!(schedule.is_calm(14_000) && !schedule.is_calm(16_000));
    }
}

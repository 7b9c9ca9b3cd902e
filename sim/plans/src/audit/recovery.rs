//! The check `recovery`: a stall or a restart costs only its own time.
//!
//! ```text
//!  ── stall ──┤ 1 s ├────────────────────────────────────────── next fault, or 20 s
//!             │     └ publishes are answered, and on two disks
//!             └ no consumer is idle for 2 s while a message waits
//! ```
//!
//! A restart ends when its process begins, so a slow start counts. The deliveries are judged by [`progress`](super::progress).

use bruit_wire::human::span;

use super::{
    Check, Violations,
    schedule::{HEAL_MS, Period, Schedule},
};
use crate::{
    evidence::Start,
    excuse::first_excuse,
    fault::{Fault, Kind},
    ledger::Publish,
    report::clock,
};

/// How long a node may take to start, to answer a publish, and to have a replica again.
const DEADLINE_MS: u64 = 1000;
/// For how long nodes remember trouble, and shun a replica that has failed.
const REMEMBERED_MS: u64 = 60_000;
/// How long after a stall the node's network may return. The stall lasts until then.
const NETWORK_LATE_MS: u64 = 500;

/// The time after a stall or a restart, for as long as all nodes are well.
pub(super) struct Recovery {
    node: usize,
    cause: &'static str,
    /// When the node could run again.
    pub(super) began: u64,
    /// When it listened again.
    back: u64,
    until: u64,
}

/// The recoveries of a run. Real hosts have none, since their times depend on what else the machine does.
pub(super) fn of(schedule: &Schedule<'_>) -> Vec<Recovery> {
    if !schedule.plan.judges_recovery || !schedule.plan.is_simulated() || !schedule.is_quick() {
        return Vec::new();
    }
    let stalls = schedule.during(&(0..=u64::MAX)).filter(|(fault, _)| fault.kind == Kind::Stall);
    let stalls = stalls.filter_map(|(stall, lasts)| {
        let cuts =
            schedule.during(&lasts).filter(|(cut, cut_lasts)| is_part_of((cut, cut_lasts), (stall, &lasts)));
        let end = cuts.map(|(_, lasts)| *lasts.end()).fold(*lasts.end(), u64::max);
        Some((*stall.nodes().first()?, "stall", end..=end))
    });
    let starts = schedule.evidence.starts.iter().map(|Start { node, took }| {
        // A process cannot start while its own host stands still.
        let stalls =
            schedule.during(took).filter(|(it, _)| it.kind == Kind::Stall && it.nodes().contains(node));
        let began = stalls.map(|(_, lasts)| *lasts.end()).fold(*took.start(), u64::max);
        (*node, "restart", began.min(*took.end())..=*took.end())
    });

    let recoveries = stalls.chain(starts).filter_map(|(node, cause, took)| {
        let (began, back) = took.into_inner();
        let until = well_until(schedule, back)?;
        let others = Vec::from_iter((0..schedule.plan.nodes.len()).filter(|other| *other != node));
        let has_peers = others.iter().all(|other| schedule.is_well(*other, &(began..=until)));
        let lately = began.saturating_sub(REMEMBERED_MS)..=until;
        let is_sole_cause =
            schedule.during(&lately).all(|(fault, lasts)| is_expected(schedule, fault, &lasts));
        (has_peers && is_sole_cause).then_some(Recovery { node, cause, began, back, until })
    });
    recoveries.collect()
}

/// Until when no node is hit again, but only as long as any may remember being `back`. `None` if one is hit then.
fn well_until(schedule: &Schedule<'_>, back: u64) -> Option<u64> {
    let after = back.saturating_add(1)..=back.saturating_add(HEAL_MS);
    let faults = schedule.during(&after).filter(|(fault, _)| !fault.nodes().is_empty());
    let until = faults.map(|(_, lasts)| lasts.start().saturating_sub(1)).fold(*after.end(), u64::min);
    (until > back).then_some(until)
}

/// Whether a fault ends with a recovery, or is part of an ordinary day.
fn is_expected(schedule: &Schedule<'_>, fault: &Fault, lasts: &Period) -> bool {
    let has_recovery =
        matches!(fault.kind, Kind::Stall | Kind::Kill | Kind::PowerOff) && !fault.nodes().is_empty();
    has_recovery
        || fault.is_orderly()
        || schedule
            .during(lasts)
            .any(|(stall, stall_lasts)| is_part_of((fault, lasts), (stall, &stall_lasts)))
}

/// Whether a partition only takes the packets of a node that stalls, as when a virtual machine moves to another host.
fn is_part_of((cut, cut_lasts): (&Fault, &Period), (stall, lasts): (&Fault, &Period)) -> bool {
    (cut.kind, stall.kind) == (Kind::Partition, Kind::Stall)
        && cut.nodes() == stall.nodes()
        && lasts.contains(cut_lasts.start())
        && *cut_lasts.end() <= lasts.end().saturating_add(NETWORK_LATE_MS)
}

impl Recovery {
    pub(super) const fn covers(&self, period: &Period) -> bool {
        self.back <= *period.start() && *period.end() <= self.until
    }

    /// `n2's stall, which ended at 0:12`
    pub(super) fn name(&self, schedule: &Schedule<'_>) -> String {
        format!("{}'s {}, which ended at {}", schedule.name(self.node), self.cause, clock(self.began))
    }
}

/// Judge the starts and the publishes.
pub(super) fn judge(schedule: &Schedule<'_>, found: &mut Violations) {
    for recovery in of(schedule) {
        found.judge(Check::Recovery, 1);
        if recovery.back > recovery.began + DEADLINE_MS {
            found.accuse(Check::Recovery, recovery.back, None, || {
                let (name, took) = (schedule.name(recovery.node), span(recovery.back - recovery.began));
                format!("{name} takes {took} to start, although all its peers are well")
            });
        }

        for (topic, publishes) in &schedule.ledger.acknowledged {
            publishes.iter().for_each(|publish| judge_wait(schedule, &recovery, publish, found));
            for position in schedule.ledger.lone_oks.get(topic).into_iter().flatten() {
                judge_lone_ok(schedule, &recovery, topic, &publishes[*position], found);
            }
        }
    }
}

fn judge_wait(schedule: &Schedule<'_>, recovery: &Recovery, publish: &Publish, found: &mut Violations) {
    let since = publish.sent.max(recovery.back);
    let allowed = since..=since + DEADLINE_MS;
    if publish.answered < recovery.back || !recovery.covers(&allowed) {
        return;
    }
    found.judge(Check::Recovery, 1);
    if publish.answered > *allowed.end() {
        let excuse = first_excuse! { schedule.has_busy_line(&allowed) => BusyLine };
        found.accuse(Check::Recovery, publish.answered, excuse, || {
            let (name, waited) = (&publish.party.node, span(publish.answered - since));
            format!("{name} holds a publish for {waited} after {}", recovery.name(schedule))
        });
    }
}

fn judge_lone_ok(
    schedule: &Schedule<'_>,
    recovery: &Recovery,
    topic: &str,
    publish: &Publish,
    found: &mut Violations,
) {
    let (plan, period) = (schedule.plan, publish.sent..=publish.answered);
    if publish.sent < recovery.began + DEADLINE_MS || !recovery.covers(&period) {
        return;
    }
    let owners = schedule.possible_owners(topic, &publish.party.node, &period);
    let waits_for_none = |owner: &usize| plan.config_of(*owner).copies.others_synced() == 0;
    let has_candidate = |owner: &usize| {
        (0..plan.nodes.len()).any(|node| plan.may_copy(*owner, node) && plan.disk_of(node).is_none())
    };
    let excuse = first_excuse! {
        owners.iter().any(waits_for_none) || schedule.wanted_copies(topic) < 2 => OneCopy,
        !owners.iter().all(has_candidate) => NoCandidate,
        schedule.has_busy_line(&period) => BusyLine,
    };
    found.accuse(Check::Recovery, publish.answered, excuse, || {
        format!("{} gives an OK on one disk after {}", publish.party.node, recovery.name(schedule))
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{plan::Mode, scene::Scene};

    const STALL: &str = "'6s stall n1 for 4s'";

    /// Whether the check fails for a publish at n1, which takes from `sent` until `answered`.
    fn fails(faults: &str, sent: u64, answered: u64, is_alone: bool) -> bool {
        let mut scene = Scene::simulated(&format!("faults = [{faults}]"));
        scene.now = sent;
        scene.publish("a");
        scene.ledger.acknowledged.get_mut("orders").unwrap()[0].answered = answered;
        scene.ledger.lone_oks.extend(is_alone.then(|| ("orders".to_owned(), vec![0])));
        scene.failures(judge) == [Check::Recovery]
    }

    #[test]
    fn an_ok_is_on_two_disks_a_second_after_the_stall() {
        assert!(!fails(STALL, 10_900, 10_950, true) && fails(STALL, 11_000, 11_050, true));
        assert!(fails(STALL, 25_000, 25_050, true) && !fails(STALL, 11_000, 11_050, false));
    }

    #[test]
    fn a_publish_waits_for_the_stall_and_a_second() {
        assert!(!fails(STALL, 7000, 11_000, false) && fails(STALL, 7000, 11_100, false));
        assert!(!fails(STALL, 15_000, 16_000, false) && fails(STALL, 15_000, 16_100, false));
    }

    #[test]
    fn only_another_fault_excuses_and_an_earlier_stall_does_not() {
        let beside = |fault: &str| fails(&format!("{STALL}, '{fault}'"), 12_000, 12_050, true);
        assert!(beside("1s stall n1 for 3s") && beside("13s stall n2") && beside("1s restart n2 for 1s"));
        assert!(!beside("11s stall n2 for 5s") && !beside("1s restart n2 for 1m"));
        assert!(!beside("1s partition n2 for 1s"));
    }

    #[test]
    fn a_stall_lasts_until_the_network_is_back_if_that_is_soon() {
        let cut = |partition: &str, sent| fails(&format!("{STALL}, '{partition}'"), sent, sent, true);
        assert!(!cut("6s partition n1 for 4300ms", 11_200) && cut("6s partition n1 for 4300ms", 11_300));
        assert!(!cut("6s partition n1 for 5s", 13_000) && !cut("5s partition n1 for 5s", 13_000));
    }

    #[test]
    fn a_slow_start_counts_unless_a_peer_is_away_or_the_hosts_are_real() {
        let fails = |mode, faults: &str, back| {
            let mut scene = Scene::in_mode(
                mode,
                &format!("producers.p.topic = 'orders'\nfaults = ['6s restart n1 for 4s', {faults}]"),
            );
            scene.ledger.evidence.get_or_insert_default().starts.push(Start { node: 0, took: 10_000..=back });
            scene.failures(judge) == [Check::Recovery]
        };
        assert!(!fails(Mode::Simulation, "", 11_000) && fails(Mode::Simulation, "", 11_100));
        assert!(
            !fails(Mode::Simulation, "'9s kill n2 for 2s'", 11_100)
                && !fails(Mode::Real { nodes: 3, has_program: false }, "", 11_100)
        );
        let stalled = |back| fails(Mode::Simulation, "'9s stall n1 for 4s'", back);
        assert!(!stalled(14_000) && stalled(14_100));
    }
}

//! What may follow when hosts go for good: whether `doctor` may report a loss, and the check `growth`.

use std::{collections::BTreeSet, time::Duration};

use bruit_wire::human::{counted, span};

use super::{
    Check, Violations,
    schedule::{HEAL_MS, KNOWN_AFTER_MS, Schedule, before},
};
use crate::{
    evidence::FORGET_MS,
    excuse::{Excuse, first_excuse},
    fault::{Address, Fault, Kind},
    ledger::{Ledger, Shutdown},
    loss::{self, stranded::is_stranded},
    plan::Plan,
};

/// A run does not wait for a longer `forget_after`.
const FORGET_AFTER_MAX: Duration = Duration::from_secs(60);

/// What a run has to wait for and to ask, once its consumers have caught up.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Aftermath {
    /// How long the nodes may take to forget the former hosts. `None` if that is not judged.
    pub forgetting_ms: Option<u64>,
    /// From when on an alarm would be a false one. `None` if it may have a cause.
    pub quiet_from_ms: Option<u64>,
}

impl Aftermath {
    pub fn of(plan: &Plan, ledger: &Ledger) -> Self {
        let Some(schedule) = Schedule::new(plan, ledger, BTreeSet::new()) else { return Self::default() };
        let faults = schedule.during(&(0..=u64::MAX)).filter(|(fault, _)| !fault.nodes().is_empty());
        let healed = faults.map(|(_, lasts)| lasts.end() + HEAL_MS + 1).max();
        Self {
            forgetting_ms: forgetting_ms(&schedule).filter(|_| why_remembered(&schedule).is_none()),
            quiet_from_ms: healed
                .filter(|at| has_any(&schedule, *at) && why_loss_is_reported(&schedule, *at).is_none()),
        }
    }
}

/// Whether a host has been destroyed or replaced by `at`.
pub(super) fn has_any(schedule: &Schedule<'_>, at: u64) -> bool {
    schedule.any(&(0..=at), |fault| fault.kind.destroys())
}

/// Whether hosts have gone, and the run fails the check `lost`. An alarm is true then.
pub(super) fn has_lost(schedule: &Schedule<'_>) -> bool {
    let Schedule { plan, ledger, .. } = schedule;
    has_any(schedule, u64::MAX)
        && plan.channels.iter().any(|queue| loss::judge(plan, ledger, queue).count() > Some(0))
}

/// Why `doctor` may say `at` some time that messages are lost or missing.
pub(super) fn why_loss_is_reported(schedule: &Schedule<'_>, at: u64) -> Option<Excuse> {
    // To the others, a host that stays down beyond its `forget_after` has gone with its disk.
    let is_forgotten = |fault: &Fault| {
        let away = fault.lasts.min(Duration::from_millis(at).saturating_sub(fault.at));
        let outlasts = |node: &usize| away > schedule.plan.options_of(*node).forget_after;
        matches!(fault.kind, Kind::Kill | Kind::PowerOff) && fault.nodes().iter().any(outlasts)
    };
    let may_lose = |fault: &Fault| {
        let is_gone = fault.kind.destroys() || is_forgotten(fault);
        fault.sets_disk_back() || (is_gone && !is_harmless(schedule, fault))
    };
    first_excuse! {
        schedule.any(&(0..=at), may_lose) => DiskLost,
        schedule.has_unwitnessed_drain(at) => Unwitnessed,
        // The node that has the copies may be out of reach.
        has_any(schedule, at) && schedule.any(&before(at, HEAL_MS), hinders) => RecentFault,
    }
}

/// Whether a fault may keep nodes from telling each other what they have. A node that is told to stop has the time for that.
fn hinders(fault: &Fault) -> bool {
    !fault.nodes().is_empty() && !matches!(fault.kind, Kind::Replace | Kind::Backup | Kind::Clock)
}

/// Whether the hosts of a `destroy` or a `replace` have gone in a way that loses nothing, and the others can know that.
fn is_harmless(schedule: &Schedule<'_>, fault: &Fault) -> bool {
    let Schedule { plan, ledger, .. } = schedule;
    let is_copied = |topic: &String| !topic.contains("#ephemeral") && schedule.wanted_copies(topic) > 1;
    // Another binary may lack the capability `LeftBehind`.
    if !plan.topics.iter().all(is_copied) || plan.binaries().next().is_some() {
        return false;
    }
    if fault.kind == Kind::Replace {
        let is_its = |it: &&Shutdown| ledger.faults.get(&it.fault).is_some_and(|(other, _)| other == fault);
        return !ledger.shutdowns.iter().filter(is_its).any(|it| is_stranded(plan, ledger, it));
    }

    let (at, &[node]) = (fault.at.as_millis() as u64, fault.nodes()) else { return false };
    let is_other = |other: &Fault| other != fault;
    schedule.is_quick()
        && plan.config_of(node).copies.others_synced() > 0
        && schedule.candidates(node, &(at..=at)).next().is_some()
        && !schedule.any(&before(at, HEAL_MS), |other| {
            is_other(other) && (hinders(other) || other.kind == Kind::Replace)
        })
        && !schedule.any(&(at..=at + HEAL_MS), |other| is_other(other) && hinders(other))
}

/// How long the nodes may go on knowing of former hosts, if there are any and a run can wait for that.
fn forgetting_ms(schedule: &Schedule<'_>) -> Option<u64> {
    let Schedule { plan, ledger, .. } = schedule;
    let has_former_hosts =
        ledger.outages.iter().any(|it| matches!(it.kind, Kind::Destroy | Kind::Replace | Kind::Drain));
    let forget_after = plan.longest_forget_after();
    let is_judged = has_former_hosts && forget_after <= FORGET_AFTER_MAX;
    is_judged.then(|| forget_after.as_millis() as u64 + FORGET_MS)
}

/// Why the mesh may go on waiting for a former host.
fn why_remembered(schedule: &Schedule<'_>) -> Option<Excuse> {
    let Schedule { plan, ledger, .. } = schedule;
    let is_finished =
        ledger.backlogs.as_ref().is_some_and(|all| all.values().all(|it| it.left + it.dead == 0));
    first_excuse! {
        !is_finished => ConsumersAway,
        ledger.all_policies(plan).any(|it| it.key == "keep") => History,
        may_look_outvoted(schedule) => Split,
        may_not_know_the_time(schedule) => Unwitnessed,
    }
}

/// Whether as many hosts have vanished as there are nodes that keep copies. Those cannot tell that from a partition.
fn may_look_outvoted(schedule: &Schedule<'_>) -> bool {
    let keeps_copies = |node: &usize| schedule.plan.config_of(*node).copies.hold;
    let stays_listed = |it: &Fault| it.kind == Kind::Destroy && it.address != Some(Address::Same);
    let faults = schedule.during(&(0..=u64::MAX)).filter(|(fault, _)| stays_listed(fault));
    let vanished = faults.flat_map(|(fault, _)| fault.nodes()).filter(|node| keeps_copies(node));
    vanished.count() >= (0..schedule.plan.nodes.len()).filter(keeps_copies).count().max(1)
}

/// Whether a node has stopped while no other was well, since the first host went. Nodes keep a host's `forget_after` in memory.
fn may_not_know_the_time(schedule: &Schedule<'_>) -> bool {
    let outages = schedule.ledger.outages.iter().skip_while(|it| !it.kind.destroys());
    outages
        .map(|it| before(it.from_ms, KNOWN_AFTER_MS))
        .any(|lately| !(0..schedule.plan.nodes.len()).any(|node| schedule.is_well(node, &lately)))
}

/// Judge what the nodes have counted last.
pub(super) fn judge(schedule: &Schedule<'_>, found: &mut Violations) {
    let Some(allowed_ms) = forgetting_ms(schedule) else { return };
    if let Some(excuse) = why_remembered(schedule) {
        found.judge(Check::Growth, 1);
        return found.excuse(Check::Growth, excuse);
    }

    let nodes = schedule.plan.nodes.len();
    found.judge(Check::Growth, schedule.evidence.census.len());
    for (node, census) in &schedule.evidence.census {
        // A run that was cut short has not waited for long enough.
        if census.exceeds(nodes) && census.at >= schedule.ledger.settled + allowed_ms {
            found.accuse(Check::Growth, census.at, None, || {
                format!(
                    "{} has {} and the facts of {} in a mesh of {nodes}, {} after the last message was finished",
                    schedule.name(*node),
                    counted(census.members, "member"),
                    counted(census.fact_owners, "host"),
                    span(allowed_ms),
                )
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        audit::conduct,
        evidence::{Census, Verdict},
        ledger::Backlog,
        scene::Scene,
    };

    /// Whether it is a false alarm that a condition fails after two minutes.
    fn is_false(condition: &str, faults: &str) -> bool {
        is_false_with("", condition, faults)
    }

    fn is_false_with(more: &str, condition: &str, faults: &str) -> bool {
        let mut scene = Scene::audited(&format!("nodes = 4\n{more}\nfaults = [{faults}]"));
        let answer = serde_json::json!({"findings": [{"condition": condition}]});
        scene.evidence().verdicts.push(Verdict::of(120_000, 0, &answer));
        scene.failures(conduct::judge) == [Check::FalseAlarm]
    }

    #[test]
    fn an_alarm_is_false_after_hosts_have_gone_in_ways_that_lose_nothing() {
        for faults in [
            "'30s replace n2,n3'",
            "'30s replace n2', '60s replace n3', '29s partition n4 for 9s'",
            "'30s destroy n2 for 1s', '35s replace n3'",
            "'30s destroy n2 for 1s', '60s destroy n3 for 1s'",
        ] {
            assert!(is_false("accounted", faults) && is_false("served", faults), "{faults}");
            assert!(!is_false("nodes", faults), "{faults}");
        }
    }

    #[test]
    fn an_alarm_may_follow_a_departure_that_can_lose_messages() {
        for faults in [
            "'30s destroy n2,n3 for 1s'",
            "'30s destroy n2 for 1s', '35s destroy n3 for 1s'",
            "'30s replace n2', '35s destroy n3 for 1s'",
            "'30s destroy n2 for 1s', '25s stall n3 for 2s'",
            "'30s replace n2', '29s partition n2 for 9s'",
            "'30s replace n2', '115s partition n3'",
        ] {
            assert!(!is_false("accounted", faults) && !is_false("served", faults), "{faults}");
        }
    }

    #[test]
    fn a_host_that_is_down_beyond_its_forget_after_is_judged_like_one_that_has_vanished() {
        let brief = "settings.forget_after = '5s'";
        let beside_a_fault = "'28s stall n3 for 4s', '30s kill n2 for 40s'";
        assert!(!is_false_with(brief, "accounted", beside_a_fault));
        assert!(is_false_with("", "accounted", beside_a_fault));
        assert!(is_false_with(brief, "accounted", "'30s kill n2 for 40s'"));
    }

    #[test]
    fn a_former_host_may_be_awaited_by_a_minority_and_by_nodes_that_have_all_restarted() {
        let excuse = |faults: &str| {
            let mut scene = Scene::audited(&format!("faults = [{faults}]"));
            scene.ledger.backlogs = Some([].into());
            why_remembered(&Schedule::new(&scene.plan, &scene.ledger, BTreeSet::new()).unwrap())
        };
        assert_eq!(excuse("'10s destroy n1,n2 for 1s', '30s restart n3'"), None);
        assert_eq!(excuse("'10s destroy n1,n2 for 1s', '30s destroy n3 at the same address for 1s'"), None);
        assert_eq!(excuse("'10s destroy n1,n2 for 1s', '30s destroy n3 for 1s'"), Some(Excuse::Split));
        assert_eq!(excuse("'10s replace n1', '12s kill n2,n3'"), Some(Excuse::Unwitnessed));
    }

    #[test]
    fn former_hosts_are_forgotten_in_time_unless_they_have_left_something() {
        let fails = |more: &str, left, (at, members, fact_owners)| {
            let mut scene = Scene::audited(&format!("faults = '30s replace n2'\n{more}"));
            let backlog = Backlog { left, ..Backlog::default() };
            scene.ledger.backlogs = Some([("orders/billing".to_owned(), backlog)].into());
            scene.evidence().census.insert(0, Census { at, members, fact_owners });
            scene.failures(judge) == [Check::Growth]
        };
        let brief = "settings.forget_after = '10s'";
        assert!(fails(brief, 0, (310_000, 4, 3)) && fails(brief, 0, (310_000, 3, 4)));
        assert!(!fails(brief, 0, (310_000, 3, 3)) && !fails(brief, 0, (309_000, 4, 4)));
        assert!(!fails(brief, 1, (310_000, 4, 4)) && !fails("", 0, (310_000, 4, 4)));
        assert!(!fails(&format!("{brief}\npolicies.orders.keep = '1h'"), 0, (310_000, 4, 4)));
    }
}

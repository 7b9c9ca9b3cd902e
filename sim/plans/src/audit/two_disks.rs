//! Checks that no `OK` says "one disk", unless `--when-alone accept` allows it or the node knew that it was alone.

use super::{Check, Schedule, Violations};
use crate::loss::lone_oks::may_be_alone;

pub(super) fn judge(schedule: &Schedule<'_>, found: &mut Violations) {
    let (plan, ledger) = (schedule.plan, schedule.ledger);
    for (topic, publishes) in &ledger.acknowledged {
        found.judge(Check::TwoDisks, publishes.len());
        for publish in ledger.lone_oks.get(topic).into_iter().flatten().map(|at| &publishes[*at]) {
            let is_right = |owner: usize| {
                let copies = &plan.config_of(owner).copies;
                let accepts = !copies.waits_alone() && !copies.refuses_alone();
                accepts || may_be_alone(plan, ledger, owner, publish)
            };
            let period = publish.sent..=publish.answered;
            if !schedule.possible_owners(topic, &publish.party.node, &period).into_iter().any(is_right) {
                found.accuse(Check::TwoDisks, publish.answered, None, || {
                    format!(
                        "{} gives an OK on one disk, although a replica may be running",
                        publish.party.node
                    )
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scene::Scene;

    /// Whether an `OK` on one disk passes that n1 gives after 30 s.
    fn passes(faults: &str, more: &str) -> bool {
        let mut scene = Scene::simulated(&format!("faults = [{faults}]\n{more}"));
        scene.now = 30_000;
        scene.publish("a");
        scene.ledger.lone_oks.insert("orders".to_owned(), vec![0]);
        scene.failures(judge).is_empty()
    }

    #[test]
    fn silence_allows_one_disk_only_under_accept() {
        for faults in ["'20s partition n1 for 20s'", "'20s kill n2 for 20s', '20s kill n3 for 20s'"] {
            assert!(!passes(faults, "") && passes(faults, "settings.when_alone = 'accept'"), "{faults}");
        }
    }

    #[test]
    fn goodbyes_allow_it_if_all_have_said_one_and_none_is_known_to_be_back() {
        let with = |second: &str, more| passes(&format!("'2s restart n2 for 40s', {second}"), more);
        assert!(with("'10s restart n3 for 30s'", ""));
        assert!(!with("'10s restart n3 for 30s'", "settings.when_alone = 'refuse'"));
        assert!(!with("'10s kill n3 for 30s'", "") && !with("'10s restart n3 for 1s'", ""));
        assert!(with("'10s restart n3 for 5s', '12s partition n1 for 30s'", ""));
        assert!(!with("'10s restart n3 for 1s', '20s partition n1 for 30s'", ""));
    }
}

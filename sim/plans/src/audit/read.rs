//! The check `read`: a reader that keeps its position gets no message twice, and once it has caught up, all that were acknowledged.

use std::collections::BTreeSet;

use super::{Check, Schedule, Violations, schedule::before};
use crate::{
    attempts::{Attempt, Attempts},
    evidence::Read,
    excuse::first_excuse,
    fault::Kind,
    operations::{REJOIN_MS, Verb},
};

pub(super) fn judge(schedule: &Schedule<'_>, found: &mut Violations) {
    for (topic, read) in &schedule.evidence.read {
        let mut seen = BTreeSet::new();
        found.judge(Check::Read, read.messages.len());
        for (at, id, _) in read.messages.iter().filter(|(_, id, body)| !seen.insert((id, body))) {
            found.accuse(Check::Read, *at, None, || format!("the reader of {topic} gets {id} again"));
        }
        judge_completeness(schedule, topic, read, found);
    }
}

fn judge_completeness(schedule: &Schedule<'_>, topic: &str, read: &Read, found: &mut Violations) {
    // A node cannot name an owner as missing of which it has yet to hear.
    let is_whole = |at: &&u64| {
        let lately = before(**at, REJOIN_MS);
        schedule.is_steady(&lately)
            && (0..schedule.plan.nodes.len()).all(|node| schedule.is_up(node, &lately))
    };
    let Some(&caught_up) = read.caught_up.iter().rfind(is_whole) else { return };
    let bodies =
        BTreeSet::from_iter(read.messages.iter().filter(|(at, ..)| *at <= caught_up).map(|(.., body)| *body));

    // Nor does it ask one of which it does not know yet that it has the topic.
    for publish in schedule.ledger.publishes(topic).iter().filter(|it| it.answered + REJOIN_MS < caught_up) {
        for &body in publish.bodies.iter().filter(|body| !bodies.contains(body)) {
            let is_repeat = |it: &Attempts| {
                it.may_repeat(Attempt { body, sent: publish.sent }, |other| bodies.contains(&other.body))
            };
            let is_removed = schedule.ledger.operations.iter().any(|it| {
                it.topic == topic && it.channel.is_none() && matches!(it.verb, Verb::Empty | Verb::Delete)
            });
            let excuse = first_excuse! {
                is_removed => Removed,
                schedule.ledger.attempts.get(topic).is_some_and(is_repeat) => Deduplicated,
                schedule.any(&(publish.sent..=caught_up), |fault| fault.kind.harms_disk() && fault.kind != Kind::Drain) => DiskLost,
                read.has_heard_of_gone && schedule.plan.policy(topic, "keep").is_none() => Expired,
            };
            found.accuse(Check::Read, caught_up, excuse, || {
                format!(
                    "the reader of {topic} has caught up without a message that {} acknowledged at {} ms",
                    publish.party.node, publish.answered
                )
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ledger::fingerprint, scene::Scene};

    /// `a` and `b` are published, and a reader gets `bodies` and has caught up at 1:00.
    fn passes(fault: &str, bodies: &[&str]) -> bool {
        let mut scene = Scene::audited(&format!("faults = [{fault}]"));
        ["a", "b"].into_iter().for_each(|body| scene.publish(body));
        let messages =
            bodies.iter().map(|body| (1, (*body).to_owned(), fingerprint(body.as_bytes()))).collect();
        scene.evidence().read.insert(
            "orders".to_owned(),
            Read { messages, caught_up: vec![60_000], has_heard_of_gone: false },
        );

        let mut found = Violations::default();
        judge(&Schedule::new(&scene.plan, &scene.ledger, BTreeSet::new()).unwrap(), &mut found);
        found.checks().is_empty()
    }

    #[test]
    fn each_message_is_read_once_unless_a_disk_is_lost_or_a_node_is_away() {
        assert!(passes("", &["b", "a"]) && !passes("", &["a"]) && !passes("", &["a", "b", "a"]));
        assert!(passes("'5s destroy n1'", &["a"]) && passes("'55s kill n1 for 9s'", &["a"]));
        assert!(!passes("'5s kill n1 for 9s'", &["a"]) && !passes("'5s destroy n1'", &["a", "a"]));
    }
}

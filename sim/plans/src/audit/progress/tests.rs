use std::collections::BTreeSet;

use super::*;
use crate::{
    evidence::{Idle, Pushed},
    scene::Scene,
};

const BILLING: &str = "orders/billing";

/// `a|1` is worked on from 1:00 to 1:05. A `second` message is published with it, and an idle consumer gets it `at` some time.
fn stalls(plan: &str, second: &str, defer: u64, at: u64) -> bool {
    let mut scene = Scene::audited(&format!("consumers.worker.channel = '{BILLING}'\n{plan}"));
    scene.now = 60_000;
    scene.publish("a|1");
    scene.deliver(BILLING, "a|1");
    scene.defer = defer;
    scene.publish(second);
    scene.now = at.min(65_000);
    scene.finish(BILLING, "a|1");
    scene.now = at;
    scene.deliver(BILLING, second);

    let idle = Idle { queue: BILLING.to_owned(), protocol: Protocol::Nsq, node: Some(1), until: at };
    scene.evidence().idle.insert((0, "worker 2".to_owned()), idle);
    let mut found = Violations::default();
    judge(&Schedule::new(&scene.plan, &scene.ledger, BTreeSet::new()).unwrap(), BILLING, &mut found);
    !found.checks().is_empty()
}

#[test]
fn a_message_comes_within_two_seconds_of_its_due_time() {
    assert!(!stalls("", "b|1", 0, 62_000) && stalls("", "b|1", 0, 62_100));
    assert!(!stalls("", "b|1", 5000, 67_000) && stalls("", "b|1", 5000, 69_000));
}

#[test]
fn the_delay_of_a_publish_that_was_sent_to_a_stalled_node_begins_when_that_goes_on() {
    let is_late = |first_sent, at| {
        let mut scene = Scene::audited(&format!(
            "consumers.worker.channel = '{BILLING}'\nfaults = '10s stall n1 for 20s'"
        ));
        (scene.now, scene.defer) = (first_sent, 8000);
        scene.send("a");
        scene.now = 25_000;
        scene.publish("a");
        scene.now = at;
        scene.deliver(BILLING, "a");

        let idle = Idle { queue: BILLING.to_owned(), protocol: Protocol::Nsq, node: Some(1), until: at };
        scene.evidence().idle.insert((0, "worker".to_owned()), idle);
        let mut found = Violations::default();
        judge(&Schedule::new(&scene.plan, &scene.ledger, BTreeSet::new()).unwrap(), BILLING, &mut found);
        !found.checks().is_empty()
    };
    assert!(!is_late(11_000, 38_000) && is_late(11_000, 43_000) && is_late(9000, 38_000));
}

#[test]
fn a_message_waits_only_for_its_own_key() {
    let ordered = "policies.'orders/*'.order = 'by upto:|'";
    assert!(!stalls(ordered, "a|2", 0, 66_000) && stalls(ordered, "a|2", 0, 68_000));
    assert!(stalls(ordered, "b|1", 0, 66_000));
}

#[test]
fn a_limit_counts_only_while_it_is_reached() {
    let under = |limit: &str, at| stalls(&format!("policies.'orders/*'.{limit}"), "b|1", 0, at);
    assert!(!under("concurrency = 1", 66_000) && under("concurrency = 1", 68_000));
    assert!(under("concurrency = 2", 66_000));
    assert!(!under("rate = '10/m'", 66_000) && under("rate = '2/s'", 66_000));
}

#[test]
fn only_a_recent_change_or_a_pause_excuses_a_calm_mesh() {
    let after = |faults: &str| stalls(&format!("faults = [{faults}]"), "b|1", 0, 66_000);
    assert!(!after("'59s restart n1'") && after("'40s restart n1'") && after("'40s restart n1 for 1m'"));
    assert!(!after("'50s pause orders for 15s'") && after("'50s pause orders/mail for 15s'"));
    assert!(!after("'1s drain n2,n3', '40s restart n1'") && after("'1s drain n2,n3', '15s restart n1'"));
}

/// The message is at n1, and the consumer at n2.
#[test]
fn a_partition_excuses_only_what_it_cuts_off_and_only_until_it_has_healed() {
    let amid = |faults: &str| stalls(&format!("faults = [{faults}]"), "b|1", 0, 66_000);
    assert!(
        amid("'1s partition n1 for 30s'") && !amid("'1s partition n1 for 50s'") && !amid("'1s partition n3'")
    );
    assert!(amid("'1s partition n2 from n3'") && amid("'1s partition n1 to n3'"));
    assert!(!amid("'1s partition n2 to n1'") && !amid("'50s partition n2 from n3'"));
    assert!(!amid("'1s partition n2 from n3', '1s partition n1 from n3'"));
}

#[test]
fn a_promoted_message_is_due_at_once() {
    let after = |fault: &str| stalls(&format!("faults = '{fault}'"), "b|1", 30_000, 90_000);
    assert!(after("70s promote orders") && !after("50s promote orders") && !after("70s promote orders/mail"));
}

#[test]
fn a_push_that_finds_its_application_down_waits_for_the_default_backoff() {
    // The sixth attempt fails at 1:00, so the seventh is due within 32 s.
    let is_overdue = |policy: &str, has_succeeded, at: u64| {
        let mut scene = Scene::audited(&format!("settings.msg_timeout = '10s'\n{policy}"));
        scene.now = 60_000;
        scene.publish("a");
        let (id, _) = scene.deliver(BILLING, "a");
        let push = Pushed { at: 60_000, node: 0, id, attempts: 6, has_succeeded };
        scene.evidence().pushes.insert(BILLING.to_owned(), vec![push]);
        scene.now = at;
        scene.deliver(BILLING, "a");
        let steps = &mut scene.ledger.channel(BILLING).get_mut(&id).unwrap().steps;
        (steps[0].attempt, steps[1].attempt) = (Some(6), Some(7));

        let schedule = Schedule::new(&scene.plan, &scene.ledger, BTreeSet::new()).unwrap();
        Waits::of(&schedule, BILLING).throughout(&(at - IDLE_MS - 1..=at - 1)).is_some()
    };
    assert!(!is_overdue("", None, 85_000) && is_overdue("", None, 95_000));
    assert!(is_overdue("", Some(false), 85_000));
    assert!(is_overdue("policies.'orders/*'.backoff = '1s'", None, 85_000));
}

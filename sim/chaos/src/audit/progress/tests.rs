use std::collections::BTreeSet;

use super::*;
use crate::{evidence::Idle, scene::Scene};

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

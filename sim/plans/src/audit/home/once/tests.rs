use std::collections::BTreeSet;

use bruit_wire::nsq::{Content, HeaderBlock};

use super::*;
use crate::scene::{HOME, Scene};

const BILLING: &str = "orders/billing";
const DEDUPE: &str = "policies.orders.dedupe = '20s by upto:-'";

/// Each of two bodies becomes a message. The first is published at 0:30, and gets `OK` if `is_answered`.
fn twice(plan: &str, is_answered: bool, (other, at): (&str, u64)) -> Scene {
    let mut scene = Scene::audited(plan);
    scene.now = 30_000;
    if is_answered {
        scene.publish("a-1");
    } else {
        scene.send("a-1");
    }
    scene.now = at;
    scene.publish(other);

    scene.now = 100_000;
    for (body, id, published) in [("a-1", [b'1'; 16], 30_000), (other, [b'2'; 16], at)] {
        scene.deliver_as(BILLING, body, &id);
        scene.ledger.channel(BILLING).get_mut(&id).unwrap().published = published;
    }
    scene
}

fn passes(scene: &Scene) -> bool {
    let mut found = Violations::default();
    judge(&Schedule::new(&scene.plan, &scene.ledger, BTreeSet::new()).unwrap(), BILLING, &mut found);
    found.checks().is_empty()
}

/// A publish is repeated at 0:45.
fn repeated(more: &str, is_answered: bool) -> Scene {
    twice(&format!("{HOME}\n{DEDUPE}\n{more}"), is_answered, ("a-1", 45_000))
}

#[test]
fn a_key_gives_one_message_within_the_window() {
    let with = |second| passes(&twice(&format!("{HOME}\n{DEDUPE}"), true, second));
    let seconds = [("a-1", 45_000), ("a-2", 45_000), ("b-1", 45_000), ("a-1", 50_000)];
    assert_eq!(seconds.map(with), [false, false, true, true]);
    assert!(!passes(&repeated("", false)));
}

#[test]
fn only_a_topic_with_a_home_and_dedupe_is_judged() {
    let plans = [HOME, &format!("{DEDUPE}\npolicies.orders.home = 'any'"), DEDUPE];
    assert_eq!(plans.map(|plan| passes(&twice(plan, true, ("a-1", 45_000)))), [true, true, false]);
}

#[test]
fn a_fifo_queue_is_judged_without_any_policy() {
    let (mut scene, queue) = (Scene::audited(""), "orders.fifo/sqs");
    for id in [[b'1'; 16], [b'2'; 16]] {
        scene.now += 1000;
        scene.send_to_fifo("a", 1);
        scene.deliver_as(queue, "a", &id);
    }
    let mut found = Violations::default();
    judge(&Schedule::new(&scene.plan, &scene.ledger, BTreeSet::new()).unwrap(), queue, &mut found);
    assert_eq!(found.checks(), [Check::Once]);
}

#[test]
fn a_node_that_stops_excuses_only_the_publish_during_which_it_dies() {
    for (verb, dies) in [("restart", false), ("drain", false), ("kill", true), ("power-off", true)] {
        let fault = format!("faults = '31s {verb} n2 for 1m'");
        assert!(!passes(&repeated(&fault, true)), "{verb}");
        assert_eq!(passes(&repeated(&fault, false)), dies, "{verb}");
    }
    assert!(!passes(&repeated("faults = '25s kill n2 for 1m'", false)));
}

#[test]
fn two_homes_or_two_absent_nodes_excuse_the_publishes_of_their_time() {
    let with = |faults| passes(&repeated(&format!("faults = [{faults}]"), true));
    assert!(with("'35s partition n2 for 5s'") && with("'33s kill n1 for 1m', '35s kill n2 for 1m'"));
    assert!(!with("'5s partition n2 for 5s'") && !with("'50s partition n2 for 5s'"));
    assert!(with("'1s backup n1', '35s restore n1'"));
}

#[test]
fn a_partition_that_the_nodes_have_had_time_to_notice_excuses_two_homes_only_under_accept() {
    let with = |fault, more| passes(&repeated(&format!("faults = '{fault} for 1m'\n{more}"), true));
    assert!(!with("15s partition n2", "") && with("15s partition n2", "settings.when_alone = 'accept'"));
    assert!(with("25s partition n2", "") && with("15s partition n1 to n2", ""));
}

#[test]
fn a_clock_has_to_be_wrong_by_what_is_left_of_the_window() {
    let with = |by| passes(&repeated(&format!("faults = '35s clock n1 by {by} for 1m'"), true));
    assert_eq!(["3s", "-9s"].map(with), [false, true]);
}

#[test]
fn a_slow_time_stamp_does_not_make_a_repeat_earlier_than_it_was_sent() {
    let with = |sent| {
        let plan = format!("{HOME}\n{DEDUPE}\nfaults = '31s clock n1 by -9s for 1m'");
        let mut scene = twice(&plan, true, ("a-1", sent));
        scene.ledger.channel(BILLING).get_mut(&[b'2'; 16]).unwrap().published = sent - 9_000;
        passes(&scene)
    };
    assert_eq!([40_000, 42_000].map(with), [false, true]);
}

#[test]
fn a_message_that_comes_again_from_a_replica_is_no_second_one() {
    let with = |faults: &str, id: &[u8; 16], published| {
        let mut scene = Scene::audited(&format!("{HOME}\n{DEDUPE}\nfaults = [{faults}]"));
        scene.now = 30_000;
        scene.publish("a-1");
        scene.now = 100_000;
        for (id, published) in [(b"e301000000000007", 30_000), (id, published)] {
            scene.deliver_as(BILLING, "a-1", id);
            scene.ledger.channel(BILLING).get_mut(id).unwrap().published = published;
        }
        passes(&scene)
    };
    for fails in [
        "'40s fail-disk n2 for 1m'",
        "'90s partition n2 for 9s'",
        "'90s delay all losing 50% for 5s'",
        "'90s stall n2 for 5s'",
    ] {
        assert!(with(fails, b"e302000000000007", 30_000));
        assert!(!with(fails, b"e302000000000008", 30_000));
        assert!(!with(fails, b"e302000000000007", 30_020));
    }
    for mild in [
        "",
        "'90s delay all losing 5% for 5s'",
        "'90s delay all losing 50% for 200ms'",
        "'90s stall n2 for 200ms'",
    ] {
        assert!(!with(mild, b"e302000000000007", 30_000));
    }
}

#[test]
fn deleting_the_topic_forgets_its_keys_and_deleting_a_channel_does_not() {
    let with = |(queue, at)| {
        let mut scene = repeated("", true);
        scene.now = at;
        scene.operate(Verb::Delete, queue);
        passes(&scene)
    };
    assert_eq!([("orders", 35_000), ("orders", 20_000), (BILLING, 35_000)].map(with), [true, false, false]);
}

#[test]
fn a_home_without_a_replica_may_refuse_what_it_has_stored_or_take_it_away() {
    let alone =
        |more: &str, is_answered| passes(&repeated(&format!("nodes.a = ['n1', 'n2']\n{more}"), is_answered));
    let (away, refuse) = ("'20s restart n2 for 11s'", "settings.when_alone = 'refuse'");
    assert!(alone(&format!("faults = [{away}]\n{refuse}"), false));
    assert!(!alone(&format!("faults = [{away}]\n{refuse}"), true));
    assert!(!alone(&format!("faults = [{away}]"), false));
    assert!(alone(&format!("faults = [{away}, '38s restart n1 for 1m']"), true));
}

#[test]
fn a_stop_or_a_failed_disk_in_between_excuses_the_last_two_seconds_of_the_window() {
    let with =
        |fault, at| passes(&twice(&format!("{HOME}\n{DEDUPE}\nfaults = '{fault}'"), true, ("a-1", at)));
    assert!(with("35s restart n2 for 1s", 48_500));
    assert!(!with("35s restart n2 for 1s", 47_500));
    assert!(!with("5s restart n2 for 1s", 48_500));

    assert!(with("35s fail-disk n2 for 7s", 48_500));
    assert!(!with("35s fail-disk n2 for 7s", 47_500));
    assert!(!with("5s fail-disk n2 for 7s", 48_500));
    assert!(!with("55s fail-disk n2 for 7s", 48_500));
}

#[test]
fn a_full_disk_excuses_the_last_two_seconds_only_if_it_can_have_moved_the_home_in_between() {
    let plan = format!("{HOME}\n{DEDUPE}\nsettings.n3.hold_copies = false");
    let with = |fault, at| passes(&twice(&format!("{plan}\nfaults = '{fault}'"), true, ("a-1", at)));
    assert!(with("35s fill-disk n2 for 1m", 48_500));
    assert!(with("29s fill-disk n2 for 1m", 48_500));
    assert!(!with("35s fill-disk n2 for 1m", 47_500));
    assert!(!with("35s fill-disk n3 for 1m", 48_500));
    assert!(!with("5s fill-disk n2 for 1m", 48_500));
    assert!(!with("55s fill-disk n2 for 1m", 48_500));
}

#[test]
fn a_drain_excuses_the_last_two_seconds_only_if_it_can_have_moved_the_home_in_between() {
    let plan = format!("{HOME}\n{DEDUPE}\nsettings.n3.hold_copies = false");
    let with = |fault, stops_at, at| {
        let mut scene = twice(&format!("{plan}\nfaults = '{fault}'"), true, ("a-1", at));
        scene.ledger.outages[0].from_ms = stops_at;
        passes(&scene)
    };
    assert!(with("45s drain n2 for 20s", 50_000, 48_500));
    assert!(!with("45s drain n2 for 20s", 50_000, 47_500));
    assert!(!with("45s drain n3 for 20s", 50_000, 48_500));
    assert!(!with("20s drain n2 for 40s", 25_000, 48_500));
    assert!(!with("55s drain n2 for 20s", 60_000, 48_500));
}

#[test]
fn a_key_survives_a_change_of_the_window_but_not_of_its_source() {
    let after =
        |value: &str| passes(&repeated(&format!("faults = '40s set orders with dedupe={value}'"), true));
    assert!(!after("1h by upto:-") && !after("18s by upto:-"));
    assert!(after("10s by upto:-") && after("1h by body") && after(""));
}

#[test]
fn after_a_rollback_a_repeat_under_both_keys_gives_one_message() {
    let faults = "faults = ['1s declare orders with dedupe=1h by body', '2s declare orders with dedupe=20s by upto:-']";
    let plan = format!("{HOME}\npolicies.orders.'default:dedupe' = '20s by upto:-'\n{faults}");
    let with = |second| passes(&twice(&plan, true, second));
    assert_eq!([("a-1", 45_000), ("a-2", 45_000), ("a-1", 50_000)].map(with), [false, true, true]);
}

#[test]
fn a_body_gives_one_message_for_each_of_its_keys() {
    let with = |keys: &[&str]| {
        let mut scene = Scene::audited(&format!("{HOME}\npolicies.orders.dedupe = '20s by header:key'"));
        for (key, digit) in keys.iter().zip(b'1'..) {
            scene.now += 1000;
            let mut block = HeaderBlock::default();
            block.add_unchecked("key", key.as_bytes());
            let content = Content { headers: block.headers(), body: b"a" };
            scene.ledger.attempts_at(&scene.plan, "orders").add(content, None, scene.now, 0);
            scene.deliver_as(BILLING, "a", &[digit; 16]);
        }
        passes(&scene)
    };
    assert_eq!([with(&["x", "y"]), with(&["x", "x"]), with(&["x", "y", "y"])], [true, false, false]);
}

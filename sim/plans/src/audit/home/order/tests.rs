use super::*;
use crate::scene::{HOME, Scene};

const BILLING: &str = "orders/billing";
const ORDER: &str = "policies.'orders/billing'.order = 'by upto:-'";

fn judged(scene: &Scene, queue: &str) -> Vec<Check> {
    let mut found = Violations::default();
    judge(&Schedule::new(&scene.plan, &scene.ledger, BTreeSet::new()).unwrap(), queue, &mut found);
    found.checks()
}

fn is_in_order(scene: &Scene) -> bool {
    judged(scene, BILLING).is_empty()
}

/// Play steps such as `20 publish a-1`, each at its second. Each publish has a new connection, unless it is to `follow`.
fn play(plan: &str, script: &str) -> Scene {
    let mut scene = Scene::audited(plan);
    for step in script.split(", ") {
        let [second, verb, body] = Vec::from_iter(step.split(' '))[..] else { panic!("{step}") };
        scene.now = second.parse::<u64>().unwrap() * 1000;
        scene.defer = if verb == "defer" { 1000 } else { 0 };
        if verb != "follow" {
            scene.act_as("a client");
        }
        match verb {
            "publish" | "follow" | "defer" => scene.publish(body),
            "send" => scene.send(body),
            "deliver" => drop(scene.deliver(BILLING, body)),
            "finish" => scene.finish(BILLING, body),
            "empty" => scene.operate(Verb::Empty, body),
            "create" => scene.operate(Verb::Create, body),
            "delete" => scene.operate(Verb::Delete, body),
            "replay" => scene.operate(Verb::Replay, body),
            "redrive" => scene.operate(Verb::Redrive, body),
            _ => panic!("{step}"),
        }
    }
    scene
}

fn passes(more: &str, script: &str) -> bool {
    is_in_order(&play(&format!("{HOME}\n{ORDER}\n{more}"), script))
}

const PUBLISHED: &str = "30 publish a-1, 40 publish a-2";
const SWAPPED: &str = "30 publish a-1, 40 publish a-2, 60 deliver a-2, 70 deliver a-1";

fn excuses(faults: &str) -> bool {
    passes(&format!("faults = ['{}']", faults.replace(", ", "', '")), SWAPPED)
}

#[test]
fn a_message_waits_until_the_one_before_is_finished() {
    let after = |script| passes("", &format!("{PUBLISHED}, {script}"));
    assert!(after("50 deliver a-1, 51 finish a-1, 51 deliver a-2"));
    assert!(!after("50 deliver a-2, 51 deliver a-1"));
    assert!(!after("50 deliver a-1, 51 deliver a-2, 52 finish a-1"));
    assert!(!after("50 deliver a-1, 51 deliver a-2, 52 deliver a-1"));

    // What was finished may come again after a crash, and what never comes again may be a dead letter.
    assert!(after("50 deliver a-1, 51 finish a-1, 52 deliver a-2, 53 deliver a-1"));
    assert!(after("50 deliver a-1, 52 deliver a-2"));
    assert!(!after("45 publish a-3, 50 deliver a-3, 51 deliver a-1"));
}

#[test]
fn only_an_ordered_channel_of_a_topic_with_a_home_is_judged() {
    assert!(is_in_order(&play(HOME, SWAPPED)) && !is_in_order(&play(ORDER, SWAPPED)));
    for without in ["policies.orders.home = 'any'", "policies.orders.copies = 1"] {
        assert!(is_in_order(&play(&format!("{ORDER}\n{without}"), SWAPPED)), "{without}");
    }
    assert!(!passes("", SWAPPED));
}

#[test]
fn a_message_is_earlier_only_if_its_publisher_can_know_that() {
    let swaps = |script| passes("", &format!("{script}, 60 deliver a-2, 70 deliver a-1"));
    assert!(swaps("30 publish a-1, 30 publish a-2"));
    assert!(!swaps("30 publish a-1, 30 follow a-2"));
    assert!(swaps("30 send a-1, 40 publish a-2"));
    assert!(!swaps("30 publish a-1, 40 send a-2"));
    assert!(swaps("20 send a-2, 30 publish a-1, 40 follow a-2"));
}

#[test]
fn other_keys_and_deferred_messages_have_no_place_in_the_line() {
    assert!(passes("", &SWAPPED.replace("a-2", "b-2")));
    assert!(passes("", &SWAPPED.replace("a-", "a")));
    assert!(passes("", &SWAPPED.replace("publish a-1", "defer a-1")));
    assert!(passes("", &SWAPPED.replace("publish a-2", "defer a-2")));
}

#[test]
fn a_request_excuses_only_the_messages_that_it_can_have_met() {
    for verb in ["replay", "redrive", "empty"] {
        let before = format!("10 {verb} {BILLING}, {SWAPPED}");
        let between = SWAPPED.replace("60", &format!("50 {verb} {BILLING}, 60"));
        let after = format!("{SWAPPED}, 80 {verb} {BILLING}");
        assert_eq!([before, between, after].map(|it| passes("", &it)), [false, true, false], "{verb}");
    }
}

#[test]
fn only_an_sqs_queue_loses_its_order_with_an_earlier_deletion() {
    assert!(!passes("", &format!("10 delete {BILLING}, {SWAPPED}")));

    let sqs_passes = |script: &str| {
        let mut scene = play(&format!("{HOME}\n{}", ORDER.replace("billing", "sqs")), script);
        let delivered = scene.ledger.channels.remove(BILLING).unwrap();
        scene.ledger.channels.insert("orders/sqs".to_owned(), delivered);
        judged(&scene, "orders/sqs").is_empty()
    };
    assert!(sqs_passes(&format!("10 delete orders/sqs, {SWAPPED}")) && !sqs_passes(SWAPPED));
}

#[test]
fn a_fifo_queue_is_ordered_by_group() {
    let with_groups = |groups: [u64; 2]| {
        let (mut scene, queue) = (Scene::audited(""), "orders.fifo/sqs");
        for (body, group) in ["a", "b"].into_iter().zip(groups) {
            scene.now += 1000;
            scene.send_to_fifo(body, group);
        }
        for body in ["b", "a"] {
            scene.now += 1000;
            scene.deliver(queue, body);
        }
        judged(&scene, queue)
    };
    assert_eq!([[1, 1], [1, 2]].map(with_groups), [vec![Check::Order], vec![]]);
}

#[test]
fn one_receive_may_return_several_messages_of_a_group_in_their_order() {
    let passes = |received: [(&str, bool); 2]| {
        let (mut scene, queue) = (Scene::audited(""), "orders.fifo/sqs");
        ["a", "b"].into_iter().for_each(|body| scene.send_to_fifo(body, 1));
        for (body, is_another_worker) in received {
            if is_another_worker {
                scene.act_as("another worker");
            }
            scene.deliver(queue, body);
        }
        scene.now += 1000;
        scene.finish(queue, "a");
        judged(&scene, queue).is_empty()
    };
    assert!(passes([("a", false), ("b", false)]));
    assert!(!passes([("b", false), ("a", false)]) && !passes([("a", false), ("b", true)]));
}

#[test]
fn a_channel_may_give_up_a_message_that_a_consumer_still_has() {
    let late = format!("{PUBLISHED}, 50 deliver a-1, 61 deliver a-2, 62 finish a-1");
    let with = |policy| passes(&format!("policies.'{BILLING}'.{policy}"), &late);
    assert_eq!(["max-attempts = 1", "max-attempts = 2"].map(with), [true, false]);
    assert_eq!(["expire = '25s'", "expire = '35s'"].map(with), [true, false]);
}

#[test]
fn what_comes_late_may_be_another_attempt_only_if_the_acknowledged_one_can_have_left_unseen() {
    let (retried, dies) = (format!("20 send a-1, {SWAPPED}"), "policies.'orders/billing'.max-attempts = 1");
    assert_eq!([passes(dies, &retried), passes("", &retried), passes(dies, SWAPPED)], [true, false, false]);
}

#[test]
fn one_node_at_a_time_may_stop_in_any_way() {
    for verb in ["restart", "kill", "power-off", "drain", "destroy"] {
        assert!(!excuses(&format!("32s {verb} n1 for 5s, 45s {verb} n2 for 1m")), "{verb}");
    }
    assert!(excuses("32s kill n1 for 20s, 45s kill n2 for 1m"));
}

#[test]
fn only_a_lasting_silence_near_the_messages_can_make_two_homes() {
    for fault in ["partition n2", "partition n1 to n2", "stall n2", "hang-disk n2", "delay n2 losing 50%"] {
        let at = |(second, lasts)| excuses(&format!("{second}s {fault} for {lasts}"));
        let times = [(35, "5s"), (20, "5s"), (35, "500ms"), (5, "5s"), (62, "5s")];
        assert_eq!(times.map(at), [true, true, false, false, false], "{fault}");
    }
    for fault in ["partition billing", "delay all losing 5%", "delay n2 by 30ms", "clock n2 by 1m"] {
        assert!(!excuses(&format!("35s {fault} for 20s")), "{fault}");
    }
}

#[test]
fn a_restore_excuses_the_messages_of_its_time() {
    assert!(excuses("1s backup n1, 35s restore n1"));
    assert!(!excuses("1s backup n1, 5s restore n1"));
}

#[test]
fn an_ok_on_one_disk_is_overtaken_only_while_that_disk_may_be_absent() {
    let with = |settings: &str, fault: &str| {
        let faults = format!("faults = ['20s restart n2 for 15s', {fault}]");
        passes(&format!("nodes.a = ['n1', 'n2']\n{faults}\n{settings}"), SWAPPED)
    };
    assert!(with("", "'45s kill n1 for 20s'"));
    assert!(!with("", ""));
    assert!(!with("", "'45s drain n1 for 20s'"));
    assert!(!with("settings.when_alone = 'refuse'", "'45s kill n1 for 20s'"));
}

#[test]
fn a_bound_excuses_a_late_fin_and_no_late_delivery() {
    let with = |policy, last| {
        let script = format!("{PUBLISHED}, 50 deliver a-1, 61 deliver a-2, 62 {last} a-1");
        passes(&format!("policies.'{BILLING}'.{policy}"), &script)
    };
    for policy in ["max-depth = '1 dead'", "expire = '25s dead'"] {
        assert!(with(policy, "finish") && !with(policy, "deliver"), "{policy}");
    }
    assert!(!with("max-depth = '50 dead'", "finish"));
    assert!(!with("max-depth = '1 refuse'", "finish") && !with("expire = '35s dead'", "finish"));
}

#[test]
fn only_the_channels_of_a_fifo_queue_deliver_several_messages_of_a_key_at_once() {
    let passes = |topic: &str| {
        let mut scene =
            Scene::audited("policies.'orders*'.home = 'one'\npolicies.'orders*/billing'.order = 'all'");
        let queue = format!("{topic}/billing");
        for body in ["a", "b"] {
            if is_fifo(topic) { scene.send_to_fifo(body, 1) } else { scene.publish(body) }
        }
        scene.deliver(&queue, "a");
        scene.deliver(&queue, "b");
        scene.now += 1000;
        scene.finish(&queue, "a");
        judged(&scene, &queue).is_empty()
    };
    assert!(passes("orders.fifo") && !passes("orders"));
}

#[test]
fn a_body_from_before_the_channel_may_come_late_only_if_it_was_sent_again() {
    let created =
        format!("10 delete {BILLING}, {}", SWAPPED.replace("40", &format!("35 create {BILLING}, 40")));
    let resent = |script: &str| script.replace("60", "50 publish a-1, 60");
    assert!(passes("", &resent(&created)));
    assert!(!passes("", &created) && !passes("", &resent(SWAPPED)));
}

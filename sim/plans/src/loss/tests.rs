//! Each rule of the count, from both sides.

use super::*;
use crate::{
    fault::Kind,
    ledger::{Backlog, Outage, fingerprint},
    operations::{Listing, Operation, PolicyChange, Subscription},
    scene::Scene,
};

const BILLING: &str = "orders/billing";

fn lost(scene: &Scene, queue: &str) -> Result<u64, Reason> {
    match judge(&scene.plan, &scene.ledger, queue) {
        Loss::NotCounted(reason) => Err(reason),
        loss => Ok(loss.count().unwrap()),
    }
}

fn settle(scene: &mut Scene, left: u64, dead: u64) {
    scene.ledger.settled = scene.now;
    let backlog = Backlog { left, dead, ..Backlog::default() };
    scene.ledger.backlogs = Some([(BILLING.to_owned(), backlog)].into());
}

#[test]
fn dead_letters_and_messages_in_flight_do_not_cancel_out_other_messages() {
    let mut scene = Scene::new("");
    ["lost", "dead", "in flight"].into_iter().for_each(|body| scene.publish(body));
    let [dead, in_flight] = ["dead", "in flight"].map(|body| scene.deliver(BILLING, body));
    settle(&mut scene, 1, 1);
    scene.ledger.held.insert(BILLING.to_owned(), Held { waiting: vec![in_flight], dead: vec![dead] });
    assert_eq!(lost(&scene, BILLING), Ok(1));
}

#[test]
fn a_delivery_without_a_finish_is_not_enough_unless_a_policy_drops_failures() {
    for (plan, expected) in [("", 1), ("policies.'*/billing'.max-attempts = '3 drop'", 0)] {
        let mut scene = Scene::new(plan);
        scene.publish("a");
        scene.deliver(BILLING, "a");
        settle(&mut scene, 0, 0);
        assert_eq!(lost(&scene, BILLING), Ok(expected));
        scene.finish(BILLING, "a");
        assert_eq!(lost(&scene, BILLING), Ok(0));
    }
}

#[test]
fn a_message_that_is_finished_and_still_stored_stands_for_one_publish() {
    let mut scene = Scene::new("");
    ["same", "same"].into_iter().for_each(|body| scene.publish(body));
    let stored = scene.deliver(BILLING, "same");
    scene.finish(BILLING, "same");
    settle(&mut scene, 1, 0);
    scene.ledger.held.insert(BILLING.to_owned(), Held { waiting: vec![stored], dead: Vec::new() });
    assert_eq!(lost(&scene, BILLING), Ok(1));
}

#[test]
fn a_bound_on_the_depth_stops_the_count_only_where_it_drops_messages() {
    let mut scene =
        Scene::new("[policies]\n'*/*'.max-depth = '1 drop'\n'orders/billing'.max-depth = '1 dead'");
    scene.publish("a");
    assert_eq!(lost(&scene, BILLING), Err(Reason::NotSettled));
    settle(&mut scene, 0, 0);
    assert_eq!(lost(&scene, BILLING), Ok(1));
    assert_eq!(lost(&scene, "orders/mail"), Err(Reason::Policy("max-depth".to_owned())));
}

#[test]
fn a_bound_on_the_depth_stops_the_count_only_if_it_can_have_been_reached() {
    let after = |more: &str, act: fn(&mut Scene)| {
        let mut scene = Scene::new(&format!("policies.'{BILLING}'.max-depth = '3 drop'\n{more}"));
        ["a", "a"].into_iter().for_each(|body| scene.publish(body));
        act(&mut scene);
        settle(&mut scene, 0, 0);
        lost(&scene, BILLING).ok()
    };
    assert_eq!(after("", |_| {}), Some(2));
    assert_eq!(after("policies.in.'route:other' = 'all'", |_| {}), Some(2));
    assert_eq!(after("", |scene| scene.send("a")), None);
    assert_eq!(after("", |scene| scene.ledger.attempts_at(&scene.plan, "orders").note_unread()), None);
    assert_eq!(after("policies.in.'route:orders' = 'all'", |_| {}), None);
    assert_eq!(after("policies.'other/c'.dead-to = 'orders'", |_| {}), None);
}

#[test]
fn a_lost_disk_excuses_only_what_it_has_rightly_acknowledged_alone_and_only_if_the_plan_says_so() {
    const DESTROY: &str = "5s destroy n1 for 1s with lone_oks=excused";
    const ACCEPT: &str = "settings.when_alone = 'accept'";
    let lost = |first: &str, second: &str, more: &str| {
        let mut scene = Scene::new(&format!("faults = ['{first}', '{second}']\n{more}"));
        publish_at(&mut scene, &[2000, 3000, 7000]);
        scene.ledger.lone_oks.insert("orders".to_owned(), vec![1, 2]);
        lost_times(&mut scene, BILLING)
    };
    assert_eq!(lost("1s partition n1", DESTROY, ACCEPT), [2000, 7000]);
    for (first, second, more) in [
        ("1s partition n1", "5s destroy n1 for 1s", ACCEPT),
        ("1s partition n1", "5s destroy n2 for 1s with lone_oks=excused", ACCEPT),
        ("1s partition n1", DESTROY, ""),
        ("1s partition n1", DESTROY, "settings.when_alone = 'refuse'"),
        ("4s partition n1", DESTROY, ACCEPT),
        ("1s hang-disk n1 for 2s", DESTROY, ACCEPT),
    ] {
        assert_eq!(lost(first, second, more), [2000, 3000, 7000], "{first}, {second}, {more}");
    }
}

/// When the messages were sent that a channel has lost, if the nodes have nothing left.
fn lost_times(scene: &mut Scene, queue: &str) -> Vec<u64> {
    settle(scene, 0, 0);
    let Loss::Counted(lost) = judge(&scene.plan, &scene.ledger, queue) else {
        panic!("{queue} is not counted")
    };
    lost.iter().map(|it| it.sent).collect()
}

/// Publish a message at each of these times, with the time as its body.
fn publish_at(scene: &mut Scene, times: &[u64]) {
    for time in times {
        scene.now = *time;
        scene.publish(&time.to_string());
    }
}

/// Make a request that is answered 10 ms after it was `sent`.
fn ask<'a>(scene: &'a mut Scene, verb: Verb, queue: &str, sent: u64) -> &'a mut Operation {
    scene.now = sent + 10;
    scene.operate(verb, queue);
    let operation = scene.ledger.operations.last_mut().unwrap();
    operation.sent = sent;
    operation
}

#[test]
fn an_emptying_excuses_nothing_after_its_answer_whatever_the_clocks_and_the_network_do() {
    let mut scene = Scene::new("faults = ['0s clock n2 by 1h', '0s partition n2']");
    ask(&mut scene, Verb::Empty, BILLING, 100).missing = vec![1];
    publish_at(&mut scene, &[99, 110, 111]);
    assert_eq!(lost_times(&mut scene, BILLING), [111]);
    assert_eq!(lost_times(&mut scene, "orders/mail"), [99, 110, 111]);

    let mut counted = Tally::default();
    judge_and_tally(&scene.plan, &scene.ledger, BILLING, &mut counted);
    let mut expected = Tally::default();
    expected.judge(CHECK, 3);
    expected.excuse(CHECK, Excuse::Removed, 2);
    assert_eq!(counted, expected);
}

#[test]
fn a_removal_without_an_answer_stops_the_count_and_a_refused_one_does_not() {
    let mut scene = Scene::new("");
    ask(&mut scene, Verb::Empty, BILLING, 100).answered = None;
    publish_at(&mut scene, &[200]);
    settle(&mut scene, 0, 0);
    assert_eq!(lost(&scene, BILLING), Err(Reason::Removal));
    scene.ledger.operations[0].refused = Some(110);
    assert_eq!(lost(&scene, BILLING), Ok(1));
}

#[test]
fn a_deletion_lasts_until_the_answer_to_a_later_creation_even_beyond_a_partition() {
    for deleted in [BILLING, "orders"] {
        let mut scene = Scene::new("faults = '0s partition n2'");
        ask(&mut scene, Verb::Delete, deleted, 100).missing = vec![1];
        ask(&mut scene, Verb::Create, BILLING, 105);
        ask(&mut scene, Verb::Create, "orders", 120);
        publish_at(&mut scene, &[150, 210, 211]);
        assert!(lost_times(&mut scene, BILLING).is_empty());
        ask(&mut scene, Verb::Create, BILLING, 200).node = 1;
        assert_eq!(lost_times(&mut scene, BILLING), [211]);
    }
}

/// When the messages were sent that are lost, if n2 has taken a subscription after a deletion and then `stops`.
fn lost_after_subscription(faults: &str, missing: &[usize], stops: Option<std::ops::Range<u64>>) -> Vec<u64> {
    let mut scene = Scene::new(faults);
    let subscribe = |scene: &mut Scene, node, sent| {
        scene.ledger.subscribed(&scene.plan, BILLING, Subscription { node, sent, answered: sent + 10 });
    };
    subscribe(&mut scene, 2, 0);
    ask(&mut scene, Verb::Delete, BILLING, 100).missing = missing.to_vec();
    [(2, 105), (1, 200), (2, 300)].into_iter().for_each(|(node, sent)| subscribe(&mut scene, node, sent));
    scene.ledger.outages.extend(stops.map(|away| Outage {
        node: "n2".to_owned(),
        kind: Kind::Kill,
        from_ms: away.start,
        failover_ms: None,
        until_ms: Some(away.end),
    }));
    publish_at(&mut scene, &[150, 250, 311]);
    lost_times(&mut scene, BILLING)
}

#[test]
fn a_subscription_makes_a_channel_again_unless_its_node_stops_before_the_deletion_reaches_it() {
    let parted = "faults = '0s partition n2 for 30s'";
    assert_eq!(lost_after_subscription(parted, &[1], Some(40_000..50_000)), [311]);
    assert_eq!(lost_after_subscription(parted, &[1], Some(50..50_000)), [311], "it was stopping already");

    assert_eq!(lost_after_subscription(parted, &[1], None), [250, 311]);
    assert_eq!(
        lost_after_subscription(parted, &[1], Some(40_001..50_000)),
        [250, 311],
        "it has heard by then"
    );
    assert_eq!(
        lost_after_subscription(parted, &[1], Some(50..150)),
        [250, 311],
        "that was an earlier process"
    );
    assert_eq!(
        lost_after_subscription(parted, &[], Some(1000..50_000)),
        [250, 311],
        "the answer has not named it"
    );
}

#[test]
fn a_channel_that_is_made_during_the_run_is_owed_what_follows_the_answer() {
    let mut scene = Scene::new("faults = '100ms create orders/mail'");
    ask(&mut scene, Verb::Create, "orders/mail", 100);
    ask(&mut scene, Verb::Create, "orders/created", 100);
    scene.ledger.subscribed(
        &scene.plan,
        "orders/subscribed",
        Subscription { node: 0, sent: 100, answered: 110 },
    );
    publish_at(&mut scene, &[110, 111]);
    for queue in ["orders/mail", "orders/created", "orders/subscribed"] {
        assert_eq!(lost_times(&mut scene, queue), [111]);
    }
    assert!(channels(&scene.plan, &scene.ledger).contains("orders/created"));
    assert_eq!(lost(&scene, "orders/other"), Err(Reason::NotInPlan));
}

#[test]
fn dead_letters_are_owed_if_they_were_redriven_after_the_last_removal() {
    let lost_with = |verb, queue, sent| {
        let mut scene = Scene::new("");
        publish_at(&mut scene, &[1, 2]);
        ask(&mut scene, Verb::Empty, BILLING, 100);
        let listing = Listing { asked: 50, bodies: vec![fingerprint(b"2")] };
        ask(&mut scene, Verb::Redrive, BILLING, 111).dead_letters = Some(listing);
        ask(&mut scene, verb, queue, sent);
        lost_times(&mut scene, BILLING)
    };
    assert_eq!(lost_with(Verb::Empty, BILLING, 60), [2]);
    assert_eq!(lost_with(Verb::Redrive, BILLING, 20), [2]);
    assert!(lost_with(Verb::Empty, BILLING, 105).is_empty());
    assert!(lost_with(Verb::Redrive, BILLING, 60).is_empty());
    assert!(lost_with(Verb::Delete, "orders", 60).is_empty());
    assert!(lost_with(Verb::Empty, "orders/billing.dead", 60).is_empty());
}

#[test]
fn a_late_deletion_of_its_topic_may_take_a_redriven_message_only_once_that_was_delivered() {
    let lost_with = |deleted, missing: &[usize], is_delivered| {
        let mut scene = Scene::new("");
        publish_at(&mut scene, &[2]);
        ask(&mut scene, Verb::Delete, deleted, 20).missing = missing.to_vec();
        ask(&mut scene, Verb::Create, BILLING, 40);
        let listing = Listing { asked: 50, bodies: vec![fingerprint(b"2")] };
        ask(&mut scene, Verb::Redrive, BILLING, 111).dead_letters = Some(listing);
        if is_delivered {
            scene.now = 130;
            let (id, _) = scene.deliver(BILLING, "2");
            scene.ledger.channel(BILLING).get_mut(&id).unwrap().published = 2;
        }
        lost_times(&mut scene, BILLING)
    };
    assert!(lost_with("orders", &[1], true).is_empty());
    assert_eq!(lost_with("orders", &[1], false), [2]);
    assert_eq!(lost_with("orders", &[], true), [2]);
    assert_eq!(lost_with(BILLING, &[1], true), [2]);
}

#[test]
fn expire_excuses_by_the_true_age_since_a_message_was_due() {
    let mut scene = Scene::new(
        "faults = '0s clock n1 by 2h'\n[policies]\n'*/*'.expire = '1s'\n'*/mail'.expire = '1s dead'",
    );
    publish_at(&mut scene, &[100, 101]);
    scene.defer = 100;
    publish_at(&mut scene, &[50]);
    scene.now = 1100;
    assert_eq!(lost_times(&mut scene, BILLING), [101, 50]);
    assert_eq!(lost_times(&mut scene, "orders/mail"), [100, 101, 50]);
}

#[test]
fn an_age_limit_holds_until_clients_are_told_of_the_next_one() {
    let lost_with = |first: &str, next: &str, answered, shown| {
        let mut scene = Scene::new(&format!("policies.'*/*'.expire = '{first}'"));
        publish_at(&mut scene, &[100, 101]);
        let policy = Policy { pattern: BILLING.into(), key: "expire".into(), value: next.into() };
        scene.ledger.policies.push(PolicyChange { policy, sent: 1000, answered, shown });
        scene.now = 60_000;
        lost_times(&mut scene, BILLING)
    };
    assert_eq!(lost_with("1s", "14d", Some(1100), Some(1100)), [101]);
    assert!(lost_with("1s", "14d", Some(1100), Some(1101)).is_empty());
    assert!(lost_with("1s", "14d", None, None).is_empty());
    assert!(lost_with("14d", "1s", None, None).is_empty());
}

#[test]
fn a_filter_excuses_only_what_does_not_pass_it_and_only_in_its_channel() {
    let mut scene = Scene::new("policies.'*/billing'.only = 'body = 2'");
    publish_at(&mut scene, &[1, 2]);
    assert_eq!(lost_times(&mut scene, BILLING), [2]);
    assert_eq!(lost_times(&mut scene, "orders/mail"), [1, 2]);
}

#[test]
fn a_policy_of_the_program_excuses_only_what_it_drops_even_if_it_comes_late() {
    for (pattern, key, value) in
        [(BILLING, "only", "body = a|first,b|other"), ("orders", "dedupe", "1s by upto:|")]
    {
        let mut scene = Scene::new("");
        scene.plan.mode = crate::plan::Mode::Real { nodes: 3, has_program: true };
        for (now, body) in [(1, "a|first"), (2, "a|early"), (3, "b|other"), (4, "a|late")] {
            scene.now = now;
            scene.publish(body);
            if now == 2 {
                let policy = Policy { pattern: pattern.into(), key: key.into(), value: value.into() };
                scene.ledger.note_policy(policy, now);
            }
        }
        scene.deliver(BILLING, "a|first");
        scene.finish(BILLING, "a|first");
        assert_eq!(lost_times(&mut scene, BILLING), [3], "{key}");

        scene.ledger.attempts_at(&scene.plan, "orders").note_unread();
        assert_eq!(lost(&scene, BILLING), Err(Reason::Policy(key.to_owned())));
    }
}

#[test]
fn a_repeat_is_excused_only_within_the_window_and_if_the_first_is_accounted_for() {
    let mut scene = Scene::new("policies.orders.dedupe = '1s by upto:|'");
    for (now, body) in [(0, "a|first"), (5, "b|other"), (1000, "a|repeat"), (1001, "a|late")] {
        scene.now = now;
        scene.publish(body);
    }
    assert_eq!(lost_times(&mut scene, BILLING), [0, 5, 1000, 1001]);
    scene.deliver(BILLING, "a|first");
    scene.finish(BILLING, "a|first");
    assert_eq!(lost_times(&mut scene, BILLING), [5, 1001]);
}

#[test]
fn a_retry_is_owed_unless_a_removal_may_have_taken_the_attempt_that_it_repeats() {
    let mut scene = Scene::new("policies.orders.dedupe = '1s by body'");
    scene.send("200");
    ask(&mut scene, Verb::Empty, BILLING, 100);
    publish_at(&mut scene, &[200]);
    assert!(lost_times(&mut scene, BILLING).is_empty());
    assert_eq!(lost_times(&mut scene, "orders/mail"), [200]);
}

#[test]
fn a_backlog_that_was_not_listed_gives_a_lower_bound_or_no_count() {
    let mut scene = Scene::new("");
    ["a", "b", "c"].into_iter().for_each(|body| scene.publish(body));
    settle(&mut scene, 1, 0);
    assert!(matches!(judge(&scene.plan, &scene.ledger, BILLING), Loss::AtLeast(2)));
    settle(&mut scene, 2, 1);
    assert_eq!(lost(&scene, BILLING), Err(Reason::NotListed));
    settle(&mut scene, 0, 0);
    scene.ledger.is_partial = true;
    assert_eq!(lost(&scene, BILLING), Err(Reason::NoAnswer));
}

#[test]
fn a_key_ends_with_its_topic_and_outlasts_a_channel() {
    for (deleted, expected) in [("orders", 1), ("orders/billing", 0)] {
        let mut scene = Scene::new("policies.orders.dedupe = '1h by upto:|'");
        scene.publish("a|1");
        scene.now = 10;
        scene.operate(Verb::Delete, deleted);
        scene.operate(Verb::Create, "orders/billing");
        scene.now = 20;
        scene.publish("a|2");
        settle(&mut scene, 0, 0);
        assert_eq!(lost(&scene, "orders/billing"), Ok(expected));
    }
}

#[test]
fn each_channel_that_fails_at_a_message_owes_a_letter_to_the_target_of_dead_to() {
    let mut scene = Scene::new(
        "audit = true
        policies.'orders/*' = { max-attempts = 1, dead-to = 'failed' }
        topics.failed.channels = ['log']
        consumers.log.channel = 'failed/log'",
    );
    let sources = ["orders/billing", "orders/mail"];
    scene.publish("a");
    for source in sources {
        scene.deliver(source, "a");
    }
    settle(&mut scene, 0, 0);

    for (id, expected) in [(1, [1, 1]), (2, [0, 1]), (3, [0, 0])] {
        assert_eq!(sources.map(|source| lost(&scene, source)), expected.map(Ok));
        scene.deliver_as("failed/log", "a", &[id; 16]);
    }
}

#[test]
fn a_later_message_with_the_same_key_stands_only_for_one_that_is_routed_late() {
    let is_lost = |route: &str, faults: &str, later| {
        let mut scene =
            Scene::audited(&format!("policies.orders.dedupe = '1h by upto:|'\n{route}\nfaults = [{faults}]"));
        for (now, body) in [(11_000, "a|first"), (later, "a|repeat")] {
            scene.now = now;
            scene.publish(body);
        }
        scene.deliver(BILLING, "a|repeat");
        scene.finish(BILLING, "a|repeat");
        lost_times(&mut scene, BILLING) == [11_000]
    };
    let route = "policies.in.'route:orders' = 'all'\nproducers.routed = { topic = 'orders', via = 'in', rate = '1/s' }";
    let new_node = "'10s add n3', '10s partition n3 for 5s'";
    assert!(!is_lost(route, new_node, 12_000));
    assert!(is_lost(route, new_node, 30_000) && is_lost("", new_node, 12_000));
    assert!(is_lost(route, "'10s partition n3 for 5s'", 12_000));
}

#[test]
fn unused_excuses_only_its_own_channel_and_only_until_that_has_a_consumer_again() {
    let losses = |published: u64, back: u64| {
        let mut scene = Scene::new("policies.'orders/*'.unused = '10s'");
        scene.consume("orders/mail", 0..=30);
        scene.consume(BILLING, (0..=5).chain(back..=30));
        scene.now = published * 1000;
        scene.publish("a");
        scene.now = 30_000;
        settle(&mut scene, 0, 0);
        [BILLING, "orders/mail"].map(|queue| lost(&scene, queue).unwrap())
    };
    assert_eq!([losses(8, 15), losses(8, 14), losses(16, 15)], [[0, 1], [1, 1], [1, 1]]);
}

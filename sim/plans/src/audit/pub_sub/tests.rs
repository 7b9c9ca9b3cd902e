//! Each rule and each excuse, from both sides. Times are in seconds.

use super::*;
use crate::{
    evidence::{Deletion, Pause},
    ledger::Backlog,
    operations::{Subscription, Verb},
    scene::Scene,
    uses::Stay,
};

const OWN: &str = "orders/cache.1-1#ephemeral";
const BILLING: &str = "orders/billing";
const UNUSED: &str = "policies.'orders/billing'.unused = '10s'";

fn scene(more: &str) -> Scene {
    let mut scene = Scene::audited(more);
    (scene.plan.mode, scene.plan.is_audited) = (Mode::Simulation, true);
    scene.ledger.settled = 300_000;
    scene
}

fn faults(list: &str) -> String {
    format!("faults = {:?}", Vec::from_iter(list.split(", ")))
}

fn publish(scene: &mut Scene, second: u64, body: &str) {
    scene.now = second * 1000;
    scene.publish(body);
}

/// Subscribe at n2 at 0:10.
fn subscribe(scene: &mut Scene, ended: Option<u64>) {
    let (asked, ended) = (10_000, ended.map(|second| second * 1000));
    let stay = Stay { asked, confirmed: Some(asked), ended, nodes: [1].into(), ..Stay::default() };
    scene.ledger.uses.stays.insert(OWN.to_owned(), vec![stay]);
    scene.ledger.subscribed(&scene.plan, OWN, Subscription { node: 1, sent: asked, answered: asked });
}

fn fails(scene: &Scene, check: Check) -> bool {
    scene.failures(judge).contains(&check)
}

/// Whether the subscriber is owed the first of two messages that n1 takes at 0:20.
fn is_owed(more: &str, ended: Option<u64>) -> bool {
    let mut scene = scene(more);
    subscribe(&mut scene, ended);
    ["a", "b"].into_iter().for_each(|body| publish(&mut scene, 20, body));
    scene.deliver(OWN, "b");
    let is_missed = fails(&scene, Check::Broadcast);
    assert_eq!(misses_pub_sub(&scene.plan, &scene.ledger), is_missed);

    scene.deliver(OWN, "a");
    assert_eq!(scene.failures(judge), []);
    is_missed
}

#[test]
fn a_subscriber_is_owed_what_there_was_time_to_deliver() {
    assert!(is_owed("", None) && is_owed("", Some(24)) && !is_owed("", Some(22)));
    let cut = faults("19s partition n1 for 10s");
    assert!(is_owed(&cut, Some(50)) && !is_owed(&cut, Some(48)));
    assert!(is_owed(&faults("19s partition n3 for 10s, 19s clock n1 by 1h"), Some(24)));
}

#[test]
fn each_excuse_for_a_missed_broadcast_has_its_bounds() {
    let unsynced = |fault| faults(fault) + "\npolicies.orders.durability = 'os'";
    for (excused, owed) in [
        (faults("19s partition n1 for 61s"), faults("19s partition n1 for 60s")),
        (faults("19s partition n1 for 61s"), faults("30s partition n1 for 61s")),
        (
            faults("19s stall n1 for 30s, 50s kill n1 for 40s"),
            faults("19s stall n1 for 30s, 80s kill n1 for 40s"),
        ),
        (faults("21s destroy n1 for 1s"), faults("21s destroy n3 for 1s")),
        (unsynced("21s power-off n1 for 1s"), unsynced("21s kill n1")),
        ("settings.mem_queue_size = 1".into(), "settings.mem_queue_size = 2".into()),
        ("policies.'orders/*'.rate = '1/s'".into(), "policies.'orders/mail'.rate = '1/s'".into()),
    ] {
        assert!(!is_owed(&excused, None), "{excused}");
        assert!(is_owed(&owed, None), "{owed}");
    }
}

/// Whether the subscriber must not get a message of that `second`, after these channels were `deleted`.
fn is_too_old(more: &str, second: u64, deleted: &[&str]) -> bool {
    let mut scene = scene(more);
    deleted.iter().for_each(|queue| scene.operate(Verb::Delete, queue));
    publish(&mut scene, second, "a");
    subscribe(&mut scene, None);
    assert_eq!(scene.failures(judge), []);
    scene.now = 11_000;
    scene.deliver(OWN, "a");
    fails(&scene, Check::BroadcastStart)
}

#[test]
fn a_subscriber_gets_no_older_message_unless_that_was_waiting_for_a_channel() {
    assert!(is_too_old("", 8, &[]) && !is_too_old("", 9, &[]));
    assert!(is_too_old("", 8, &[BILLING]) && !is_too_old("", 8, &[BILLING, "orders/mail"]));
    assert!(
        is_too_old(&faults("1s pause orders for 2s"), 8, &[])
            && !is_too_old(&faults("1s pause orders for 9s"), 8, &[])
    );
    assert!(is_too_old(UNUSED, 8, &[]) && !is_too_old("policies.'orders/*'.unused = '5s'", 8, &[]));
    assert!(!is_too_old("policies.'orders/*'.start = 'first'", 8, &[]));
    for (excused, wrong) in [
        ("1s partition n1, 2s add n1", "1s add n1, 2s partition n1"),
        ("10s kill n1, 9s clock n1 by -1h", "9s kill n1, 9s clock n1 by -1h"),
        ("10s clock n1 by -1h", "10s clock n3 by -1h"),
        ("1s clock n1 by 1h for 9s", "1s clock n1 by 1h for 8s"),
    ] {
        assert!(!is_too_old(&faults(excused), 8, &[]) && is_too_old(&faults(wrong), 8, &[]), "{excused}");
    }
}

/// A consumer is at n1 until it has `left`, and n2 deletes its channel when its own clock shows 1:00.
fn deleted(more: &str, left: u64) -> Scene {
    let mut scene = scene(&format!("{UNUSED}\n{more}"));
    scene.consume(BILLING, 0..=left);
    scene.evidence().deletions.push(Deletion {
        queue: BILLING.to_owned(),
        host: "n2".to_owned(),
        stamped: 60_000,
    });
    scene
}

fn may_delete(more: &str, left: u64) -> bool {
    !fails(&deleted(more, left), Check::InUse)
}

#[test]
fn a_channel_may_go_only_after_its_limit_whatever_the_clocks_say() {
    assert!(may_delete("", 50) && !may_delete("", 51));
    let fast = faults("0s clock n2 by 30s");
    assert!(may_delete(&fast, 20) && !may_delete(&fast, 21));

    let mut other = deleted("", 0);
    other.evidence().deletions[0].queue = "orders/mail".to_owned();
    assert!(fails(&other, Check::InUse));
}

#[test]
fn a_deletion_during_the_setup_is_not_taken_for_one_by_a_slow_clock() {
    let is_wrong = |behind_ms: i64| {
        let mut scene = deleted(&faults(&format!("0s clock n2 by -{behind_ms}ms")), 99);
        scene.evidence().deletions[0].stamped -= behind_ms;
        fails(&scene, Check::InUse)
    };
    assert!(!is_wrong(62_000));
    assert!(is_wrong(30_000) && is_wrong(3_600_000));
}

#[test]
fn a_consumer_loses_its_channel_only_if_its_host_has_vanished() {
    assert!(
        may_delete(&faults("45s partition n1 for 30s"), 99)
            && may_delete(&faults("45s stall n1 for 30s"), 99)
    );
    for fault in ["55s partition n1 for 30s", "45s partition n3 for 30s", "45s partition n1 from n3 for 30s"]
    {
        assert!(!may_delete(&faults(fault), 99), "{fault}");
    }
}

#[test]
fn a_paused_channel_stays() {
    assert!(!may_delete("topics.orders.paused_channels = ['billing']", 0));
    assert!(may_delete("topics.orders.paused_channels = ['mail']", 0));
    for (until, is_wrong) in [(50_000, false), (51_000, true)] {
        let mut scene = deleted("", 0);
        scene.evidence().pauses.push(Pause { queue: BILLING.to_owned(), lasts: 1000..=until });
        assert_eq!(fails(&scene, Check::InUse), is_wrong);
    }
}

#[test]
fn only_time_that_a_majority_has_watched_counts() {
    assert!(!may_delete(&faults("1s kill all for 57s"), 0) && may_delete(&faults("1s kill all for 45s"), 0));
    assert!(!may_delete(&faults("1s partition n2"), 0) && may_delete(&faults("1s partition n3"), 0));
}

#[test]
fn an_abandoned_channel_has_to_go() {
    let is_overdue = |more: &str, left: u64| {
        let mut scene = scene(&format!("{UNUSED}\n{more}"));
        scene.consume(BILLING, 0..=left);
        scene.evidence().listed.insert(BILLING.to_owned(), vec![60_000]);
        fails(&scene, Check::Unused)
    };
    assert!(is_overdue("", 38) && !is_overdue("", 39));
    assert!(is_overdue(&faults("20s kill n1 for 1m"), 0) && !is_overdue(&faults("30s kill n1 for 1m"), 0));
    assert!(
        !is_overdue(&faults("20s kill n1,n2 for 1m"), 0)
            && !is_overdue(&faults("1s pause orders/billing"), 0)
    );
    assert!(
        is_overdue(&faults("0s clock n1 by 1h for 40s"), 0) && !is_overdue(&faults("0s clock n1 by 1h"), 0)
    );
    assert!(!is_overdue("consumers.billing = { channel = 'orders/billing', protocol = 'http' }", 0));
}

/// A message is published at some `second` under `unclaimed=20s`, and the first channel comes at 1:00.
fn first_channel(fault: &str, second: u64) -> Scene {
    let faults = faults(format!("60s create {BILLING}, {fault}").trim_end_matches(", "));
    let mut scene = scene(&format!(
        "{faults}\npolicies.orders.unclaimed = '20s'\nconsumers.billing.channel = '{BILLING}'"
    ));
    scene.plan.channels.truncate(1);
    publish(&mut scene, second, "a");
    scene.now = 60_000;
    scene.operate(Verb::Create, BILLING);
    scene
}

#[test]
fn the_first_channel_is_owed_what_is_younger_than_unclaimed() {
    let is_owed = |fault, second| fails(&first_channel(fault, second), Check::Backlog);
    assert!(is_owed("", 41) && !is_owed("", 40));
    assert!(is_owed("50s clock n1 by 1h", 41) && !is_owed("50s clock n1 by 1500ms", 41));
    assert!(is_owed("50s destroy n1 when safe", 41) && !is_owed("50s destroy n1", 41));

    for (fault, second, is_owed) in
        [("n1 for 6s", 51, false), ("n1 for 6s", 52, true), ("n3 for 6s", 51, true)]
    {
        let mut scene = first_channel(&format!("55s partition {fault}"), second);
        scene.ledger.operations[0].node = 1;
        assert_eq!(fails(&scene, Check::Backlog), is_owed, "{fault}");
    }

    let changes: [fn(&mut Scene); 4] = [
        |scene| _ = scene.deliver(BILLING, "a"),
        |scene| subscribe(scene, Some(40)),
        |scene| scene.operate(Verb::Empty, "orders"),
        |scene| {
            scene.ledger.backlogs =
                Some([(BILLING.to_owned(), Backlog { left: 1, ..Backlog::default() })].into())
        },
    ];
    for change in changes {
        let mut scene = first_channel("", 41);
        subscribe(&mut scene, Some(39));
        assert!(fails(&scene, Check::Backlog));
        change(&mut scene);
        assert!(!fails(&scene, Check::Backlog));
    }
}

#[test]
fn an_ephemeral_channel_takes_nothing_that_came_before_it() {
    let mut scene = first_channel("", 41);
    subscribe(&mut scene, None);
    scene.ledger.uses.stays.get_mut(OWN).unwrap()[0].asked = 45_000;
    assert!(fails(&scene, Check::Backlog));
}

#[test]
fn the_first_channel_gets_nothing_much_older_unless_the_policy_is_suspended() {
    let is_too_old = |fault: &str, second, change: fn(&mut Scene)| {
        let mut scene = first_channel(fault, second);
        change(&mut scene);
        scene.deliver(BILLING, "a");
        fails(&scene, Check::Unclaimed)
    };
    assert!(is_too_old("", 36, |_| {}) && !is_too_old("", 37, |_| {}));
    for fault in ["partition n1", "clock n1 by 1h", "pause orders"] {
        let [before, after] = [50, 70].map(|second| is_too_old(&format!("{second}s {fault}"), 36, |_| {}));
        assert!(!before && after, "{fault}");
    }
    assert!(
        is_too_old("", 36, |it| subscribe(it, Some(50))) && !is_too_old("", 36, |it| subscribe(it, None))
    );
    assert!(
        !is_too_old("", 36, |it| it.send("a")) && !is_too_old("", 36, |it| it.operate(Verb::Replay, BILLING))
    );
}

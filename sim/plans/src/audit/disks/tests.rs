use std::collections::BTreeSet;

use super::*;
use crate::{
    evidence::{FORGET_MS, Pushed},
    ledger::fingerprint,
    scene::{HOME, Scene},
};

/// Three disks that say the same of every message, for as long as the run lasts.
struct Fixed([Copy; 3], [DiskState; 3]);

impl Disks for Fixed {
    fn read(&mut self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async {})
    }

    fn copy(&self, node: usize, _: &str, _: u64) -> Copy {
        self.0[node]
    }

    fn standing(&self, node: usize, _: &str, _: &str, _: u64) -> DiskState {
        self.1[node]
    }

    fn is_on_its_way_to(&self, _: &str, _: u64) -> bool {
        self.0 == [Copy::Absent; 3]
    }

    fn has_copies(&self, node: usize, _: &str, topic: &str) -> bool {
        self.0[node] == Copy::Intact && topic == "orders"
    }

    fn has_just_written(&mut self, node: usize, _: u64, _: usize) -> bool {
        self.0[node] == Copy::Intact
    }
}

const OPEN: [DiskState; 3] = [DiskState::Open; 3];
const TWO: [Copy; 3] = [Copy::Intact, Copy::Intact, Copy::Absent];
const ONE: [Copy; 3] = [Copy::Intact, Copy::Absent, Copy::Absent];
/// After this the mesh is not calm.
const ROUGH: &str = "faults = '0s disconnect billing'";

/// The checks that fail within two minutes of one publish, while each node reports `at_risk`.
fn audit(plan: &str, disks: Fixed, at_risk: u64, news: Vec<News>) -> Vec<Check> {
    audit_in(Scene::audited(plan), disks, at_risk, news)
}

/// Audit the disks after what has happened in a `scene` until the publish, which comes at ten seconds.
fn audit_in(mut scene: Scene, mut disks: Fixed, at_risk: u64, news: Vec<News>) -> Vec<Check> {
    let (mut audit, mut found) = (DiskAudit::default(), Violations::default());
    scene.now = 10_000;
    scene.publish("a");
    let latest = scene.ledger.acknowledged["orders"].len() - 1;
    for news in news.into_iter().chain([News::Acknowledged("orders".to_owned(), latest)]) {
        let schedule = Schedule::new(&scene.plan, &scene.ledger, BTreeSet::new()).unwrap();
        audit.hear(news, &schedule, &mut disks, scene.now, &mut found);
    }
    for now in (scene.now..130_000).step_by(INTERVAL_MS as usize) {
        scene.evidence().at_risk.extend((0..3).map(|node| (node, (now, at_risk))));
        audit.look(
            &Schedule::new(&scene.plan, &scene.ledger, BTreeSet::new()).unwrap(),
            &disks,
            now,
            &mut found,
        );
    }
    found.checks()
}

#[test]
fn a_missing_or_damaged_copy_has_to_be_reported_at_risk() {
    assert_eq!(audit(ROUGH, Fixed(TWO, OPEN), 0, vec![]), []);
    assert_eq!(audit(ROUGH, Fixed(ONE, OPEN), 0, vec![]), [Check::Copies]);
    assert_eq!(audit(ROUGH, Fixed(ONE, OPEN), 1, vec![]), []);
    let damaged = [Copy::Intact, Copy::Damaged, Copy::Absent];
    assert_eq!(audit(ROUGH, Fixed(damaged, OPEN), 0, vec![]), [Check::Damage]);
}

#[test]
fn a_calm_mesh_gives_an_ok_on_one_disk_only_if_no_node_can_keep_a_copy() {
    assert_eq!(audit("", Fixed(ONE, OPEN), 1, vec![]), [Check::CalmCopies]);
    assert_eq!(
        audit("faults = ['1s restart n2 for 1m', '1s restart n3 for 1m']", Fixed(ONE, OPEN), 1, vec![]),
        []
    );
}

#[test]
fn with_a_home_an_ok_needs_any_two_disks() {
    let elsewhere = |third| Fixed([Copy::Absent, Copy::Intact, third], OPEN);
    assert_eq!(audit(HOME, elsewhere(Copy::Intact), 0, vec![]), []);
    assert_eq!(audit(HOME, elsewhere(Copy::Absent), 1, vec![]), [Check::CalmCopies]);

    // n1 answers and could use n2, but n2 may be the home and has no replica.
    let alone = "settings.n1.hold_copies = false\nfaults = '1s restart n3 for 1m'";
    assert_eq!(audit(&format!("{HOME}\n{alone}"), elsewhere(Copy::Absent), 1, vec![]), []);
    assert_eq!(audit(alone, Fixed(ONE, OPEN), 1, vec![]), [Check::CalmCopies]);
}

#[test]
fn a_message_is_still_followed_after_a_repeat_of_it_was_dropped() {
    let mut scene = Scene::audited(&format!("{ROUGH}\npolicies.orders.dedupe = '1m by body'"));
    scene.publish("a");
    let first = News::Acknowledged("orders".to_owned(), 0);
    assert_eq!(audit_in(scene, Fixed(ONE, OPEN), 0, vec![first]), [Check::Copies]);
}

#[test]
fn only_a_fault_that_did_not_wait_for_the_mesh_may_take_the_last_copy() {
    let nowhere = || Fixed([Copy::Absent; 3], OPEN);
    let plan = |clause| format!("faults = ['0s disconnect billing', '11s destroy n1 for 1s {clause}']");
    assert_eq!(audit(&plan(""), nowhere(), 0, vec![]), []);
    assert_eq!(audit(&plan("when safe"), nowhere(), 0, vec![]), [Check::Stored]);
    assert_eq!(audit(&plan("with lone_oks=excused"), nowhere(), 0, vec![]), [Check::Stored]);
}

#[test]
fn a_disk_may_call_a_message_finished_only_if_it_was_finished_or_is_a_dead_letter() {
    let [open, finished, dead] = [DiskState::Open, DiskState::Finished, DiskState::DeadLetter];
    assert_eq!(audit("", Fixed(TWO, [open, open, finished]), 0, vec![]), [Check::Finished]);
    assert_eq!(audit("", Fixed(TWO, [dead, finished, open]), 0, vec![]), []);
    let fins =
        ["orders/billing", "orders/mail"].map(|queue| News::Finished(queue.to_owned(), fingerprint(b"a")));
    assert_eq!(audit("", Fixed(TWO, [finished; 3]), 0, fins.into()), []);
}

#[test]
fn a_disk_may_call_finished_what_a_channel_is_owed_only_while_it_cannot_have_heard_of_that() {
    let checks = |faults: &str, copies| {
        let mut scene = Scene::audited(&format!("faults = ['{}']", faults.replace(", ", "', '")));
        for (now, verb) in [(2000, Verb::Delete), (3000, Verb::Create)] {
            scene.now = now;
            ["orders/billing", "orders/mail"].into_iter().for_each(|queue| scene.operate(verb, queue));
        }
        scene.ledger.operations.iter_mut().for_each(|it| it.node = 2);
        audit_in(scene, Fixed(copies, [DiskState::Finished, DiskState::Finished, DiskState::Open]), 0, vec![])
    };
    assert_eq!(checks("1s partition n3 for 3m", TWO), []);
    assert_eq!(checks("1s partition n3 for 3m", [Copy::Absent; 3]), [Check::Stored]);
    assert_eq!(checks("1s partition n3 for 30s", TWO), [Check::Finished]);
    assert_eq!(checks("5s partition n3 for 3m", TWO), [Check::Finished]);
    // The new n3 knows nothing, but n2 may have heard from the old one.
    assert_eq!(checks("1s partition n2 for 3m, 4s drain n3 for 1s, 1s partition n1 for 5s", TWO), []);
    assert_eq!(
        checks("1s partition n2 for 30s, 4s drain n3 for 1s, 1s partition n1 for 5s", TWO),
        [Check::Finished]
    );
}

#[test]
fn a_policy_decides_how_many_copies_its_topic_is_held_to() {
    let checks = |copies, disks| {
        audit(&format!("{ROUGH}\npolicies.orders.copies = {copies}"), Fixed(disks, OPEN), 0, vec![])
    };
    assert_eq!(checks(3, [Copy::Intact; 3]), []);
    assert_eq!(checks(3, TWO), [Check::Copies]);
    assert_eq!(checks(3, [Copy::Absent; 3]), [Check::Stored]);
    assert_eq!(checks(1, ONE), []);
}

#[test]
fn an_idle_owner_is_served_for_long_only_while_its_server_has_something_to_keep() {
    let checks = |plan: &str, server, until| {
        let mut scene = Scene::audited(plan);
        scene.evidence().idle_owners.insert((server, "1".to_owned()), (0, until));
        let schedule = Schedule::new(&scene.plan, &scene.ledger, BTreeSet::new()).unwrap();
        let mut found = Violations::default();
        DiskAudit::default().look(&schedule, &Fixed(ONE, OPEN), until, &mut found);
        found.checks()
    };
    assert_eq!(checks("", 0, FORGET_MS - 1), []);
    assert_eq!(checks("faults = '1s kill n3 for 9m'", 0, FORGET_MS), []);
    assert_eq!(checks("faults = '1s kill n3 for 1m'", 0, FORGET_MS), [Check::Forgotten]);
    assert_eq!(checks("", 0, FORGET_MS), [Check::Forgotten]);
    assert_eq!(checks("policies.orders.keep = '1h'", 0, FORGET_MS), []);
    assert_eq!(checks("policies.orders.keep = '1h'", 1, FORGET_MS), [Check::Forgotten]);
}

#[test]
fn a_wrong_clock_delays_only_a_deferred_message_and_only_by_its_error() {
    let checks = |defer, error: &str| {
        let consumer = "consumers.billing.channel = 'orders/billing'";
        let mut scene = Scene::audited(&format!("{consumer}\nfaults = '1s clock n1 by {error} for 9m'"));
        scene.defer = defer;
        audit_in(scene, Fixed(TWO, OPEN), 0, vec![])
    };
    assert_eq!(checks(1000, "1h"), []);
    assert_eq!(checks(1000, "9s"), [Check::Served]);
    assert_eq!(checks(0, "1h"), [Check::Served]);
}

#[test]
fn a_deferred_message_is_no_dead_letter_before_it_is_due_but_an_earlier_attempt_at_it_may_be() {
    let failing = |standing| {
        let mut scene = Scene::audited("");
        scene.defer = 600_000;
        audit_in(scene, Fixed(TWO, [standing, DiskState::Open, DiskState::Open]), 0, vec![])
    };
    assert_eq!(failing(DiskState::DeadLetter), [Check::Finished]);
    assert_eq!(failing(DiskState::PartlyDead), []);
}

#[test]
fn copies_belong_in_two_zones_if_another_zone_is_up() {
    let zones = "nodes = { a = ['n1', 'n2'], b = ['n3'] }";
    assert_eq!(audit(zones, Fixed(TWO, OPEN), 0, vec![]), [Check::Zones]);
    assert_eq!(audit(&format!("{zones}\nfaults = '0s kill n3 for 9m'"), Fixed(TWO, OPEN), 0, vec![]), []);
}

#[test]
fn a_message_on_a_healthy_node_has_to_reach_a_consumer_that_is_there() {
    let plan = |fault| format!("consumers.billing.channel = 'orders/billing'\nfaults = '0s {fault} for 9m'");
    assert_eq!(audit(&plan("fail-disk n1"), Fixed(TWO, OPEN), 0, vec![]), [Check::Served]);
    assert_eq!(audit(&plan("kill billing"), Fixed(TWO, OPEN), 0, vec![]), []);
}

#[test]
fn a_message_may_wait_behind_a_failed_push_of_its_key_only_until_the_retry_is_due() {
    let checks = |policies: &str, outcomes: &[(u16, Option<bool>)]| {
        let mut scene =
            Scene::audited(&format!("{WITH_CONSUMER}\npolicies.'orders/billing' = {{ {policies} }}"));
        scene.publish("first");
        let (id, _) = scene.deliver("orders/billing", "first");
        let pushes = outcomes.iter().map(|&(attempts, has_succeeded)| Pushed {
            at: 0,
            node: 0,
            id,
            attempts,
            has_succeeded,
        });
        scene.evidence().pushes.insert("orders/billing".to_owned(), pushes.collect());
        audit_in(scene, Fixed(TWO, OPEN), 0, vec![])
    };
    // The backoff is over 200 s after the ninth attempt, and at most 64 s after the seventh.
    let (ordered, down) = ("order = 'all'", (9, None));
    assert_eq!(checks(ordered, &[down]), []);
    assert_eq!(checks(ordered, &[(7, None)]), [Check::Served], "the retry is overdue");
    assert_eq!(checks(ordered, &[(9, Some(false))]), [Check::Served], "the application was up");
    assert_eq!(checks(ordered, &[down, (9, Some(true))]), [Check::Served], "a retry has succeeded");
    assert_eq!(checks("order = 'all', backoff = '1s'", &[down]), [Check::Served], "a short backoff");
    assert_eq!(checks("order = 'by body'", &[down]), [Check::Served], "another key");
    assert_eq!(checks("", &[down]), [Check::Served], "no order");
}

/// The checks that fail if a message waits for two minutes, while its channel delivers other bodies.
fn checks_beside_deliveries(mut scene: Scene, body_at: fn(u64) -> u64) -> Vec<Check> {
    scene.now = 10_000;
    scene.publish("a");
    let (mut audit, mut found, mut disks) = (DiskAudit::default(), Violations::default(), Fixed(TWO, OPEN));
    let schedule = Schedule::new(&scene.plan, &scene.ledger, BTreeSet::new()).unwrap();
    audit.hear(News::Acknowledged("orders".to_owned(), 0), &schedule, &mut disks, scene.now, &mut found);
    for now in (scene.now..130_000).step_by(INTERVAL_MS as usize) {
        let delivered = News::Delivered("orders/billing".to_owned(), body_at(now));
        audit.hear(delivered, &schedule, &mut disks, now, &mut found);
        audit.look(&schedule, &disks, now, &mut found);
    }
    found.checks()
}

#[test]
fn consumers_are_not_idle_while_they_get_further_messages_of_a_replay() {
    let checks = |replayed: &str, body_at: fn(u64) -> u64| {
        let mut scene = Scene::audited(WITH_CONSUMER);
        scene.operate(Verb::Replay, replayed);
        checks_beside_deliveries(scene, body_at)
    };
    assert_eq!(checks("orders/billing", |now| now), []);
    assert_eq!(checks("orders/billing", |_| 1), [Check::Served], "the same one again and again");
    assert_eq!(checks("orders/mail", |now| now), [Check::Served], "the replay of another channel");
}

#[test]
fn consumers_are_not_idle_while_they_get_what_a_publisher_has_sent_again() {
    let checks = |attempts: u64| {
        let mut scene = Scene::audited(WITH_CONSUMER);
        for sent in 0..attempts {
            scene.now = sent;
            scene.send("retried");
        }
        checks_beside_deliveries(scene, |_| fingerprint(b"retried"))
    };
    assert_eq!(checks(30), []);
    assert_eq!(checks(3), [Check::Served], "more often than it was sent");
}

#[test]
fn an_old_message_may_wait_for_new_ones_only_while_a_sorted_channel_delivers_those() {
    let checks = |policy: &str, until: u64| {
        let mut scene = Scene::audited(&format!("{WITH_CONSUMER}\n{policy}"));
        let (mut audit, mut found, mut disks) =
            (DiskAudit::default(), Violations::default(), Fixed(TWO, OPEN));
        for (index, now) in (10_000..130_000).step_by(INTERVAL_MS as usize).enumerate() {
            let (body, queue) = (now.to_string(), "orders/billing".to_owned());
            let mut news = Vec::new();
            if now < until {
                scene.now = now;
                scene.publish(&body);
                news.push(News::Acknowledged("orders".to_owned(), index));
            }
            // The first one is never delivered.
            if index > 0 && now < until {
                let body = fingerprint(body.as_bytes());
                news.extend([News::Delivered(queue.clone(), body), News::Finished(queue, body)]);
            }
            let schedule = Schedule::new(&scene.plan, &scene.ledger, BTreeSet::new()).unwrap();
            news.into_iter().for_each(|news| audit.hear(news, &schedule, &mut disks, now, &mut found));
            audit.look(&schedule, &disks, now, &mut found);
        }
        found.checks()
    };
    let priority = "policies.'orders/billing'.priority = 'by body'";
    assert_eq!(checks(priority, u64::MAX), []);
    assert_eq!(checks(priority, 30_000), [Check::Served]);
    assert_eq!(checks("", u64::MAX), [Check::Served]);
}

#[test]
fn a_body_that_is_acknowledged_twice_has_to_be_finished_twice_in_any_order() {
    let fins =
        || ["orders/billing", "orders/mail"].map(|queue| News::Finished(queue.to_owned(), fingerprint(b"a")));
    let first = || [News::Acknowledged("orders".to_owned(), 0)].into_iter().chain(fins());
    let nowhere = || Fixed([Copy::Absent; 3], OPEN);
    assert_eq!(audit(ROUGH, nowhere(), 0, first().chain(fins()).collect()), []);
    assert_eq!(audit(ROUGH, nowhere(), 0, first().collect()), [Check::Stored]);
    assert_eq!(audit(ROUGH, nowhere(), 0, fins().into_iter().chain(first()).collect()), []);
}

#[test]
fn only_the_deletion_of_its_topic_at_that_moment_excuses_an_ok_on_one_disk() {
    let after = |verb, queue, at| {
        let mut scene = Scene::audited("");
        scene.now = at;
        scene.operate(verb, queue);
        audit_in(scene, Fixed(ONE, OPEN), 1, vec![])
    };
    assert_eq!(after(Verb::Delete, "orders", 10_000), []);
    assert_eq!(after(Verb::Delete, "orders", 9_999), [Check::CalmCopies]);
    assert_eq!(after(Verb::Delete, "orders/mail", 10_000), [Check::CalmCopies]);
    assert_eq!(after(Verb::Empty, "orders", 10_000), [Check::CalmCopies]);
}

#[test]
fn a_fin_settles_the_retry_of_a_publish_that_was_removed() {
    let audit = |fins: &[&str]| {
        let mut scene = Scene::audited(ROUGH);
        scene.publish("a");
        ["orders/billing", "orders/mail"].into_iter().for_each(|queue| scene.operate(Verb::Empty, queue));
        let fins = fins.iter().map(|queue| News::Finished((*queue).to_owned(), fingerprint(b"a")));
        let news = [News::Acknowledged("orders".to_owned(), 0)].into_iter().chain(fins);
        audit_in(scene, Fixed([Copy::Absent; 3], OPEN), 0, news.collect())
    };
    assert_eq!(audit(&["orders/billing", "orders/mail"]), []);
    assert_eq!(audit(&["orders/billing"]), [Check::Stored]);
}

#[test]
fn nodes_get_ten_seconds_to_notice_that_one_is_down() {
    // The message is on one disk throughout, and reported at risk until the last reading.
    let checks = |down_since: &str| {
        let mut scene =
            Scene::audited(&format!("faults = ['0s disconnect billing', '{down_since} kill n2 for 9m']"));
        let (mut audit, mut found, mut disks) =
            (DiskAudit::default(), Violations::default(), Fixed(ONE, OPEN));
        scene.publish("a");
        for now in (0..=60_000).step_by(INTERVAL_MS as usize) {
            scene.evidence().at_risk.insert(0, (now, u64::from(now < 60_000)));
            let schedule = Schedule::new(&scene.plan, &scene.ledger, BTreeSet::new()).unwrap();
            if now == 0 {
                audit.hear(
                    News::Acknowledged("orders".to_owned(), 0),
                    &schedule,
                    &mut disks,
                    now,
                    &mut found,
                );
            }
            audit.look(&schedule, &disks, now, &mut found);
        }
        found.checks()
    };
    assert_eq!(checks("51s"), []);
    assert_eq!(checks("49s"), [Check::Copies]);
}

#[test]
fn a_deletion_that_is_never_answered_excuses_an_ok_only_until_its_request_has_timed_out() {
    let checks = |sent| {
        let mut scene = Scene::audited("");
        scene.operate(Verb::Delete, "orders");
        scene.ledger.operations[0].answered = None;
        scene.now = sent;
        scene.publish("a");
        let (schedule, mut found) =
            (Schedule::new(&scene.plan, &scene.ledger, BTreeSet::new()).unwrap(), Violations::default());
        check_acknowledgement(&schedule, &mut Fixed(ONE, OPEN), "orders", 0, &mut found);
        found.checks()
    };
    assert_eq!([checks(30_000), checks(30_001)], [vec![], vec![Check::CalmCopies]]);
}

#[test]
fn a_large_backlog_gives_no_more_time_to_find_damage() {
    let mut scene = Scene::audited("faults = ['0s disconnect billing', '11s damage n2']");
    (0..3000).for_each(|number| scene.publish(&number.to_string()));
    let news = (0..3000).map(|index| News::Acknowledged("orders".to_owned(), index)).collect();
    assert_eq!(audit_in(scene, Fixed(ONE, OPEN), 0, news), [Check::Copies]);
}

const WITH_CONSUMER: &str = "consumers.billing.channel = 'orders/billing'\nfaults = '0s disconnect mail'";

#[test]
fn a_deferred_message_is_overdue_by_the_time_of_its_ok() {
    let checks = |answered| {
        let mut scene = Scene::audited(WITH_CONSUMER);
        scene.publish("deferred");
        let publish = &mut scene.ledger.acknowledged.get_mut("orders").unwrap()[0];
        (publish.defer, publish.answered) = (20_000, answered);
        let delivered = News::Delivered("orders/billing".to_owned(), fingerprint(b"a"));
        audit_in(scene, Fixed(TWO, OPEN), 0, vec![News::Acknowledged("orders".to_owned(), 0), delivered])
    };
    assert_eq!([checks(50_000), checks(30_000)], [vec![], vec![Check::Served]]);
}

#[test]
fn a_delivery_between_two_oks_of_one_body_counts_unless_it_was_finished() {
    let [delivered, finished] = [News::Delivered, News::Finished]
        .map(|news| move || news("orders/billing".to_owned(), fingerprint(b"a")));
    let checks = |between: Vec<News>| {
        let news = [News::Acknowledged("orders".to_owned(), 0)].into_iter().chain(between);
        audit(WITH_CONSUMER, Fixed(TWO, OPEN), 0, news.collect())
    };
    assert_eq!(checks(vec![delivered()]), []);
    assert_eq!(checks(vec![delivered(), finished()]), [Check::Served]);
}

#[test]
fn doctor_has_to_name_the_right_condition_once_warn_after_has_passed() {
    let judged = |faults: &str, copies, failing: &str| {
        let mut scene = Scene::audited(&format!("faults = ['0s disconnect billing', {faults}]"));
        let answer = serde_json::json!({"findings": [{"condition": failing}]});
        scene.evidence().verdicts.push(crate::evidence::Verdict::of(120_000, 2, &answer));
        // These disks lack the message before the fault, too.
        let failed = audit_in(scene, Fixed(copies, OPEN), 1, vec![]).into_iter();
        Vec::from_iter(failed.filter(|check| *check != Check::Stored))
    };
    for (faults, copies, condition, check) in [
        ("", ONE, "copies", Check::ToldAtRisk),
        ("'23s destroy n1 for 1s'", [Copy::Absent; 3], "accounted", Check::ToldLost),
        ("'1s backup n1', '23s restore n1 for 1s'", [Copy::Absent; 3], "accounted", Check::ToldLost),
        ("'23s kill n1 for 5m', '23s kill n2 for 5m'", TWO, "served", Check::ToldUnserved),
    ] {
        assert_eq!(judged(faults, copies, condition), []);
        assert_eq!(judged(faults, copies, "nodes"), [check]);
    }

    // So soon after the publish, only a node that gets SIGTERM can tell of the message.
    assert_eq!(judged("'12s replace n1 for 1s'", [Copy::Absent; 3], "nodes"), [Check::ToldLost]);
    assert_eq!(judged("'12s destroy n1 for 1s'", [Copy::Absent; 3], "nodes"), []);
}

#[test]
fn doctor_need_not_know_of_a_new_node_that_has_been_cut_off_since_its_start() {
    let is_untold = |partition: &str, asked| {
        let mut scene = Scene::audited(&format!("faults = ['1s drain n1 for 5s', '{partition}']"));
        let answer = serde_json::json!({"findings": []});
        scene.evidence().verdicts.push(crate::evidence::Verdict::of(120_000, asked, &answer));
        audit_in(scene, Fixed(ONE, OPEN), 1, vec![]).contains(&Check::ToldAtRisk)
    };
    assert!(!is_untold("2s partition n1 for 9m", 2));
    assert!(is_untold("2s partition n1 for 9m", 0));
    for partition in ["8s partition n1 for 9m", "2s partition n1 for 30s", "2s partition n1 from n3 for 9m"] {
        assert!(is_untold(partition, 2), "{partition}");
    }
}

#[test]
fn consumers_are_not_idle_while_they_get_messages_that_a_removal_has_left() {
    let checks = |next: fn(usize) -> usize| {
        let mut scene = Scene::audited(WITH_CONSUMER);
        (0..30).for_each(|number| scene.publish(&number.to_string()));
        scene.now = 1000;
        scene.operate(Verb::Empty, "orders/billing");
        scene.now = 20_000;
        scene.publish("a");

        let mut audit = DiskAudit::default();
        let mut found = Violations::default();
        let mut disks = Fixed(TWO, OPEN);
        let schedule = Schedule::new(&scene.plan, &scene.ledger, BTreeSet::new()).unwrap();
        for index in 0..=30 {
            audit.hear(
                News::Acknowledged("orders".to_owned(), index),
                &schedule,
                &mut disks,
                scene.now,
                &mut found,
            );
        }
        for (round, now) in (scene.now..130_000).step_by(INTERVAL_MS as usize).enumerate() {
            audit.look(&schedule, &disks, now, &mut found);
            let body = fingerprint(next(round).to_string().as_bytes());
            audit.hear(
                News::Delivered("orders/billing".to_owned(), body),
                &schedule,
                &mut disks,
                now,
                &mut found,
            );
        }
        found.checks()
    };
    assert_eq!(checks(|round| round), []);
    assert_eq!(checks(|_| 1), [Check::Served], "the same one again and again");
}

#[test]
fn a_message_waits_for_its_route_only_while_its_node_may_be_out_of_touch() {
    let routed =
        "policies.in.'route:orders' = 'all'\nproducers.web = { topic = 'orders', via = 'in', rate = '1/s' }";
    let checks = |more, fault| {
        let plan = format!("faults = ['0s disconnect billing', '{fault}']\n{more}");
        audit(&plan, Fixed([Copy::Absent; 3], OPEN), 0, vec![])
    };
    assert_eq!(checks(routed, "5s partition n1 for 3m"), []);
    assert_eq!(checks(routed, "5s partition n1 for 20s"), [Check::Stored]);
    assert_eq!(checks(routed, "11s partition n1 for 3m"), [Check::Stored]);
    assert_eq!(checks("", "5s partition n1 for 3m"), [Check::Stored]);
}

#[test]
fn an_added_node_is_a_stranger_only_while_it_is_cut_off_from_all_since_its_start() {
    let is_stranger = |partition: &str| {
        let scene = Scene::audited(&format!("nodes = 3\nfaults = ['2s add n3', '{partition}']"));
        Schedule::new(&scene.plan, &scene.ledger, BTreeSet::new()).unwrap().is_stranger(2, 100_000)
    };
    assert!(is_stranger("1s partition n3 for 3m"));
    assert!(!is_stranger("20s partition n3 for 3m"));
    assert!(!is_stranger("1s partition n3 for 1m"));
    assert!(!is_stranger("1s partition n3 from n1 for 3m"));
}

#[test]
fn a_deleted_channel_excuses_one_disk_only_if_sqs_takes_its_topic_along() {
    let is_accused = |over, channels| {
        let mut scene = Scene::audited("faults = '10s delete orders/billing for 1s'");
        scene.plan.channels.truncate(channels);
        scene.ledger.faults.values_mut().for_each(|(fault, _)| fault.over = over);
        scene.now = 10_000;
        scene.operate(Verb::Delete, "orders/billing");
        audit_in(scene, Fixed(ONE, OPEN), 1, vec![]).contains(&Check::CalmCopies)
    };
    assert!(!is_accused(Api::Sqs, 1));
    assert!(is_accused(Api::Sqs, 2) && is_accused(Api::Http, 1));
}

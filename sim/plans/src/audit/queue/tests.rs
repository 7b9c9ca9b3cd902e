//! For each check, a history that breaks it and one that only nearly does.

use crate::{
    audit::Check,
    evidence::{Count, Pause},
    holding::Holding,
    ledger::{Backlog, Held, fingerprint},
    operations::Verb,
    plan::Mode,
    scene::Scene,
};

const BILLING: &str = "orders/billing";

/// It is 1:00, and the run ends at 2:00 with nothing left.
fn scene(faults: &str) -> Scene {
    scene_with(faults, "")
}

fn scene_with(faults: &str, more: &str) -> Scene {
    let mut scene =
        Scene::audited(&format!("consumers.worker.channel = '{BILLING}'\nfaults = [{faults}]\n{more}"));
    scene.plan.mode = Mode::Simulation;
    scene.ledger.backlogs = Some([(BILLING.to_owned(), Backlog::default())].into());
    (scene.now, scene.ledger.settled) = (60_000, 120_000);
    scene.act_as("worker 1");
    scene
}

fn fails(scene: &Scene, check: Check) -> bool {
    scene.failures(|schedule, found| super::judge(schedule, BILLING, found)).contains(&check)
}

#[test]
fn a_batch_is_not_torn_even_if_a_retry_brings_the_rest() {
    let is_torn = |faults, arrived: &[&str]| {
        let mut scene = scene(faults);
        for _ in 0..2 {
            ["a", "b"].into_iter().for_each(|body| scene.send(body));
            scene.now += 1000;
        }
        scene
            .evidence()
            .batches
            .insert("orders".to_owned(), vec![vec![fingerprint(b"a"), fingerprint(b"b")]]);
        arrived.iter().zip(b'0'..).for_each(|(body, digit)| scene.deliver_as(BILLING, body, &[digit; 16]));
        fails(&scene, Check::Batches)
    };
    assert!(is_torn("", &["a"]) && is_torn("'60s power-off n1'", &["a", "a", "b"]));
    assert!(!is_torn("", &[]) && !is_torn("", &["a", "b"]) && !is_torn("'61s destroy n1'", &["a"]));
}

#[test]
fn a_publish_and_its_retry_in_a_batch_may_be_read_in_one_millisecond() {
    let mut scene = scene("");
    ["a", "a", "b"].into_iter().for_each(|body| scene.send(body));
    scene.now += 2000;
    scene.evidence().batches.insert("orders".to_owned(), vec![vec![fingerprint(b"a"), fingerprint(b"b")]]);
    ["a", "a", "b"]
        .iter()
        .zip(b'0'..)
        .for_each(|(body, digit)| scene.deliver_as(BILLING, body, &[digit; 16]));
    assert!(!fails(&scene, Check::Batches));
}

#[test]
fn a_requeued_message_waits_for_its_delay_and_counts_one_more_attempt() {
    let again = |faults, attempt, after_ms: u64| {
        let (mut scene, mut holding) = (scene(faults), Holding::default());
        let (id, _) = scene.deliver(BILLING, "a");
        holding.take(&mut scene.ledger, BILLING, &id, 60_000, scene.now);
        holding.answer(&mut scene.ledger, &id, 100, scene.now);
        scene.now += after_ms;
        scene.deliver(BILLING, "a");
        scene.ledger.channel(BILLING).get_mut(&id).unwrap().steps[1].attempt = Some(attempt);
        [Check::Attempts, Check::Early].map(|check| fails(&scene, check))
    };
    assert_eq!([again("", 1, 100), again("", 2, 90)], [[true, false], [false, true]]);
    assert_eq!([again("", 2, 100), again("'60s kill n1'", 1, 90)], [[false; 2]; 2]);
}

#[test]
fn a_deferred_message_is_early_only_by_a_promotion_or_a_wrong_clock() {
    let is_early = |faults, at| {
        let mut scene = scene(faults);
        scene.defer = 10_000;
        scene.publish("a");
        scene.now = at;
        scene.deliver(BILLING, "a");
        fails(&scene, Check::Early)
    };
    assert!(is_early("'61s kill n1'", 69_900) && is_early("'0s clock n1 by 1s'", 65_000));
    assert!(
        !is_early("", 70_000)
            && !is_early("'0s clock n1 by 5s'", 65_000)
            && !is_early("'64s promote orders'", 65_000)
    );
}

#[test]
fn a_consumer_gets_more_than_its_rdy_only_after_an_answer_or_a_timeout() {
    let overruns = |answered: u8, at| {
        let (mut scene, mut holding) = (scene(""), Holding::default());
        holding.allow(1);
        holding.take(&mut scene.ledger, BILLING, &[1; 16], 10_000, 0);
        holding.answer(&mut scene.ledger, &[answered; 16], 0, 1);
        holding.take(&mut scene.ledger, BILLING, &[2; 16], 10_000, at);
        fails(&scene, Check::Ready)
    };
    assert!(overruns(9, 100) && !overruns(1, 100) && !overruns(9, 10_000));
}

#[test]
fn a_paused_channel_delivers_nothing_and_a_paused_topic_nothing_new() {
    let leaks = |queue: &str, lasts| {
        let mut scene = scene("'64s restart n1'");
        scene.publish("a");
        scene.now = 65_000;
        scene.deliver(BILLING, "a");
        scene.evidence().pauses.push(Pause { queue: queue.to_owned(), lasts });
        fails(&scene, Check::Paused)
    };
    assert!(leaks(BILLING, 61_000..=70_000) && leaks("orders", 50_000..=70_000));
    assert!(!leaks(BILLING, 61_000..=65_000) && !leaks("orders", 61_000..=70_000));
}

#[test]
fn the_count_is_exact_while_nothing_moves() {
    let is_wrong = |at: u64, messages| {
        let mut scene = scene("");
        scene.publish("a");
        scene.now = 70_000;
        scene.deliver(BILLING, "a");
        scene.finish(BILLING, "a");
        scene.evidence().counts.insert(BILLING.to_owned(), vec![Count { asked: at..=at, messages }]);
        fails(&scene, Check::Counts)
    };
    assert!(is_wrong(65_000, 0) && is_wrong(65_000, 2) && is_wrong(75_000, 1));
    assert!(!is_wrong(65_000, 1) && !is_wrong(70_000, 0) && !is_wrong(70_000, 1) && !is_wrong(75_000, 0));
}

#[test]
fn a_body_that_one_request_has_twice_is_due_at_the_earlier_time() {
    let is_early = |at| {
        let mut scene = scene("");
        for defer in [5_000, 10_000] {
            scene.defer = defer;
            scene.publish("a");
        }
        scene.now = at;
        scene.deliver(BILLING, "a");
        fails(&scene, Check::Early)
    };
    assert_eq!([64_900, 65_000].map(is_early), [true, false]);
}

/// A message of n1 is finished at 1:00, and replayed at 1:10.
fn replayed(faults: &str, keep: &str) -> Scene {
    let mut scene = scene_with(faults, &format!("policies.orders.keep = '{keep}'"));
    scene.publish("a");
    scene.deliver(BILLING, "a");
    scene.finish(BILLING, "a");
    scene.now = 70_000;
    scene.operate(Verb::Replay, BILLING);
    scene
}

#[test]
fn a_replayed_message_is_owed_until_it_is_finished_again() {
    let mut scene = replayed("", "1h");
    assert!(fails(&scene, Check::Replayed));
    let message = scene.deliver(BILLING, "a");
    assert!(fails(&scene, Check::Replayed));

    scene.ledger.held.insert(BILLING.to_owned(), Held { waiting: Vec::new(), dead: vec![message] });
    assert!(!fails(&scene, Check::Replayed));
    scene.ledger.held.clear();
    scene.finish(BILLING, "a");
    assert!(!fails(&scene, Check::Replayed));
}

#[test]
fn a_replay_owes_what_its_owner_has_certainly_finished_and_kept() {
    const DESTROY: &str = "'75s destroy n1 with lone_oks=excused'";
    let is_owed = |faults: &str, keep| fails(&replayed(faults, keep), Check::Replayed);
    assert!(is_owed("'65s restart n2 for 20s', '75s restart n1 for 20s'", "1h"));
    assert!(is_owed(&format!("'65s kill n2 for 20s', {DESTROY}"), "1h"));
    assert!(!is_owed(&format!("'65s kill n2,n3 for 20s', {DESTROY}"), "1h"));
    for fault in ["'60s partition billing for 20s'", "'65s stall n1 for 9s'", "'75s destroy n1'"] {
        assert!(!is_owed(fault, "1h"), "{fault}");
    }
    assert!(is_owed("'65s fill-disk n2'", "1h"));
    assert!(!is_owed(&format!("'65s fill-disk n2', {DESTROY}"), "1h"));
    assert!(!is_owed("", "5s") && !is_owed("", "1MiB"));
}

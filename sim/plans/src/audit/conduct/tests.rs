use super::*;
use crate::scene::{HOME, Scene};

const BILLING: &str = "orders/billing";

fn judged(scene: &Scene) -> Vec<Check> {
    let mut found = Violations::default();
    judge(&Schedule::new(&scene.plan, &scene.ledger, BTreeSet::new()).unwrap(), &mut found);
    found.checks()
}

/// The checks that fail after `play`, first in a run without faults, and then in one with `fault`.
fn audit(fault: &str, play: impl Fn(&mut Scene)) -> [Vec<Check>; 2] {
    [String::new(), format!("faults = {fault:?}")].map(|plan| {
        let mut scene = Scene::audited(&plan);
        play(&mut scene);
        judged(&scene)
    })
}

#[test]
fn only_a_node_that_is_drained_refuses_in_a_calm_mesh() {
    let refuse = |scene: &mut Scene| scene.ledger.refuse("n1", None, "E_PUB_FAILED", 20_000);
    assert_eq!(audit("10s drain n2 for 1m", refuse), [[Check::CalmRefusals], [Check::CalmRefusals]]);
    assert_eq!(audit("10s drain n1 for 1m", refuse), [vec![Check::CalmRefusals], vec![]]);
}

#[test]
fn a_node_lacks_copies_for_long_only_while_something_hinders_it() {
    let lack =
        |scene: &mut Scene| scene.evidence().protection.extend((0..60).map(|at| (at * 1000, 0, false)));
    assert_eq!(audit("0s partition n1", lack), [vec![Check::Protected], vec![]]);
}

#[test]
fn a_second_takeover_needs_a_cause() {
    let twice = |scene: &mut Scene| {
        let takeover = |at| Takeover { at, server: 0, owner: "1".to_owned(), host: "gone".to_owned() };
        scene.evidence().takeovers.extend([10_000, 30_000].map(takeover));
    };
    assert_eq!(audit("20s restart n2 for 1s", twice), [vec![Check::CalmTakeovers], vec![]]);
}

#[test]
fn a_sidecar_may_be_taken_over_when_it_restarts_and_again_when_it_retires() {
    let checks = |restart: &str, known_as| {
        let mut scene = Scene::audited(&format!("settings.n3.hold_copies = false\nfaults = '{restart}'"));
        let takeover = |(at, host): (u64, &str)| Takeover {
            at,
            server: 0,
            owner: "1".to_owned(),
            host: host.to_owned(),
        };
        scene.evidence().takeovers.extend([(10_000, known_as), (30_000, "another node")].map(takeover));
        judged(&scene)
    };
    for known_as in ["n3", "another node"] {
        assert_eq!(checks("4s restart n3 for 10s", known_as), []);
        assert_eq!(checks("20s restart n3 for 1s", known_as), [Check::CalmTakeovers]);
    }
}

#[test]
fn a_finished_message_comes_again_only_if_its_fin_was_on_its_way() {
    let repeat = |scene: &mut Scene| {
        scene.now = 10_000;
        scene.deliver(BILLING, "a");
        scene.finish(BILLING, "a");
        scene.now = 20_000;
        scene.deliver(BILLING, "a");
    };
    assert_eq!(audit("10s restart n1 for 1s", repeat), [vec![Check::CalmRepeats], vec![]]);
    assert_eq!(audit("16s restart n1 for 1s", repeat)[1], [Check::CalmRepeats]);
}

#[test]
fn a_returning_node_repeats_what_was_finished_only_while_a_node_that_knows_is_down() {
    let checks = |faults: &str| {
        let mut scene = Scene::audited(&format!("faults = {faults}"));
        scene.now = 10_000;
        scene.deliver(BILLING, "a");
        scene.finish(BILLING, "a");
        scene.now = 20_000;
        scene.deliver(BILLING, "a");
        judged(&scene)
    };
    assert_eq!(checks("['1s restart n2 for 17s', '16s restart n1 for 1m']"), []);
    assert_eq!(checks("['1s restart n2 for 17s', '14s restart n1 for 1s']"), [Check::CalmRepeats]);
    assert_eq!(checks("['1s restart n2 for 1m', '16s restart n1 for 1m']"), [Check::CalmRepeats]);

    // n3 hands what it knows to n1, which was away when the message was finished.
    let away = "'1s restart n2 for 17s', '1s restart n1 for 13s', '16s restart n1 for 1m'";
    assert_eq!(checks(&format!("[{away}, '15s drain n3 for 1s']")), []);
    assert_eq!(checks(&format!("[{away}, '15s restart n3 for 1s']")), [Check::CalmRepeats]);
    assert_eq!(checks("['1s restart n2 for 17s', '15s drain n3 for 1s']"), [Check::CalmRepeats]);

    // The second drain has an heir only if there is a fourth node.
    let twice = "['1s restart n2 for 17s', '14s drain n1 for 3s', '15s drain n3 for 1s']";
    assert_eq!(checks(twice), []);
    assert_eq!(checks(&format!("{twice}\nnodes.a = ['n1', 'n2', 'n3', 'n4']")), [Check::CalmRepeats]);
}

#[test]
fn an_ephemeral_channel_may_repeat_a_message_only_in_a_plan_with_faults() {
    let checks = |faults: &str| {
        let mut scene = Scene::audited(&format!("faults = {faults}\ntopics.live.channels = ['c#ephemeral']"));
        scene.now = 10_000;
        scene.deliver("live/c#ephemeral", "a");
        scene.finish("live/c#ephemeral", "a");
        scene.now = 20_000;
        scene.deliver("live/c#ephemeral", "a");
        judged(&scene)
    };
    assert_eq!(checks("['10s restart n2 for 9s']"), []);
    assert_eq!(checks("[]"), [Check::CalmRepeats]);
}

#[test]
fn a_node_goes_on_refusing_only_while_a_fault_lasts() {
    let consumers = "consumers.a.channel = 'orders/billing'\nconsumers.b.channel = 'orders/mail'";
    let checks = |lasts: &str| {
        let mut scene = Scene::audited(&format!("faults = '1s fill-disk n1 for {lasts}'\n{consumers}"));
        scene.ledger.refuse("n1", None, "E_PUB_FAILED", 200_000);
        judged(&scene)
    };
    assert_eq!([checks("5s"), checks("9m")], [vec![Check::Accepting], vec![]]);
}

#[test]
fn a_calm_node_answers_each_publish_that_it_stores() {
    let store_twice = |scene: &mut Scene| {
        let (_, body) = scene.deliver(BILLING, "a");
        scene.deliver_as(BILLING, "a", &[b'2'; 16]);
        scene.evidence().unanswered.push(Unanswered {
            node: "n1".to_owned(),
            at: 10_000,
            bodies: vec![body],
        });
    };
    assert_eq!(audit("9s kill n1", store_twice), [vec![Check::CalmAnswers], vec![]]);

    let is_excused_by_refusal = |node: &str, at| {
        let mut scene = Scene::audited("");
        store_twice(&mut scene);
        scene.ledger.refuse(node, None, "E_PUB_FAILED", at);
        !judged(&scene).contains(&Check::CalmAnswers)
    };
    let refusals = [("n1", 9_999), ("n2", 9_999), ("n1", 8_000)];
    assert_eq!(refusals.map(|(node, at)| is_excused_by_refusal(node, at)), [true, false, false]);
}

#[test]
fn no_fault_excuses_two_messages_with_one_id() {
    let reuse = |scene: &mut Scene| {
        let (id, _) = scene.deliver(BILLING, "a");
        scene.deliver_as(BILLING, "b", &id);
    };
    assert_eq!(audit("9s kill n1", reuse), [[Check::Ids], [Check::Ids]]);
}

#[test]
fn doctor_names_a_loss_or_a_missing_copy_only_after_a_fault_that_may_cause_it() {
    for (condition, fault) in
        [("accounted", "10s destroy n2,n3 for 1s"), ("copies", "50s restart n2 for 20s")]
    {
        let alarm = |scene: &mut Scene| {
            let answer = serde_json::json!({"findings": [{"condition": condition}]});
            scene.evidence().verdicts.push(Verdict::of(60_000, 0, &answer));
        };
        assert_eq!(audit(fault, alarm), [vec![Check::FalseAlarm], vec![]]);
    }
}

#[test]
fn a_retirement_looks_like_a_loss_only_if_no_node_is_left_that_has_heard_of_it() {
    let checks = |second_drain: &str| {
        let faults = format!("faults = ['9s partition n1 for 20s', '10s drain n2 for 1s', '{second_drain}']");
        let mut scene = Scene::audited(&faults);
        let answer = serde_json::json!({"findings": [{"condition": "accounted"}]});
        scene.evidence().verdicts.push(Verdict::of(60_000, 0, &answer));
        judged(&scene)
    };
    assert_eq!(checks("12s drain n3 for 1s"), []);
    assert_eq!(checks("30s drain n3 for 1s"), [Check::FalseAlarm]);
    assert_eq!(checks("12s restart n3 for 1s"), [Check::FalseAlarm]);
}

#[test]
fn a_message_that_is_still_crossing_its_line_is_a_cause_for_missing_copies() {
    let checks = |asked_ms| {
        let producer = "producers.web = { topic = 'orders', rate = '6/m', size = 250000 }";
        let mut scene = Scene::audited(&format!("hosts.n1.link_rate = '2Mbit/s'\n{producer}"));
        scene.act_as("web");
        scene.now = 60_000;
        scene.publish("large");
        let answer = serde_json::json!({"findings": [{"condition": "copies"}]});
        scene.evidence().verdicts.push(Verdict::of(asked_ms, 0, &answer));
        judged(&scene)
    };
    assert_eq!([checks(60_900), checks(61_500)], [vec![], vec![Check::FalseAlarm]]);
}

#[test]
fn a_recent_replay_is_a_cause_for_missing_copies() {
    let checks = |replayed_ms| {
        let mut scene = Scene::audited("");
        scene.now = replayed_ms;
        scene.operate(Verb::Replay, BILLING);
        let answer = serde_json::json!({"findings": [{"condition": "copies"}]});
        scene.evidence().verdicts.push(Verdict::of(60_000, 0, &answer));
        judged(&scene)
    };
    assert_eq!([checks(55_000), checks(10_000)], [vec![], vec![Check::FalseAlarm]]);
}

#[test]
fn a_topic_with_a_home_is_refused_anywhere_while_no_node_can_be_its_home() {
    let is_excused = |policy: &str, more: &str| {
        let mut scene = Scene::audited(&format!("{policy}\n{more}"));
        scene.ledger.refuse("n1", Some("orders".to_owned()), "E_PUB_FAILED", 30_000);
        judged(&scene).is_empty()
    };
    let four = "nodes.a = ['n1', 'n2', 'n3', 'n4']";
    let two_down = format!("{four}\nfaults = ['10s restart n2 for 1m', '10s restart n3 for 1m']");
    let no_replica =
        "settings = { when_alone = 'refuse', n1.hold_copies = false }\nfaults = '10s restart n2 for 1m'";
    for cause in [&two_down, no_replica, "hosts.n2.disk = '1GiB'"] {
        assert!(is_excused(HOME, cause) && !is_excused("", cause), "{cause}");
    }
    assert!(!is_excused(HOME, "faults = '25s restart n2 for 1m'"));
    assert!(!is_excused(HOME, "faults = '25s drain n2 for 1m'"));
}

#[test]
fn hosts_that_are_scaled_in_together_leave_no_topic_without_a_home() {
    let may_lack = |faults: &str| {
        let scene = Scene::audited(&format!("nodes = 4\n{HOME}\nfaults = [{faults}]"));
        let schedule = Schedule::new(&scene.plan, &scene.ledger, BTreeSet::new()).unwrap();
        may_lack_home(&schedule, "orders", &(30_000..=31_000))
    };
    assert!(!may_lack("'10s replace n2,n3 for 1m'"));
    assert!(may_lack("'10s replace n2 for 1m', '10s kill n3 for 1m'"));
}

#[test]
fn a_home_lacks_a_majority_only_while_half_of_the_voters_are_silent() {
    let lacks = |(fault, more): (&str, &str)| {
        let scene = Scene::audited(&format!("faults = '10s {fault} n3 for 1m'\n{more}"));
        let schedule = Schedule::new(&scene.plan, &scene.ledger, BTreeSet::new()).unwrap();
        may_lack_majority(&schedule, &(30_000..=31_000))
    };
    let two_vote = "settings.n1.hold_copies = false";
    let accepting = format!("{two_vote}\nsettings.when_alone = 'accept'");
    assert!(lacks(("kill", two_vote)) && lacks(("partition", two_vote)));
    assert_eq!([("kill", ""), ("restart", two_vote), ("kill", &accepting)].map(lacks), [false; 3]);
}

#[test]
fn only_a_quota_of_the_plan_excuses_a_refusal() {
    let checks = |error| {
        let mut scene = Scene::audited("policies.'orders*'.quota = '1KiB'");
        scene.ledger.refuse("n1", None, error, 20_000);
        judged(&scene)
    };
    assert_eq!(checks("E_PUB_FAILED quota orders* is full (1 KiB)"), []);
    assert_eq!(checks("E_PUB_FAILED quota mail is full (1 KiB)"), [Check::CalmRefusals]);
    assert_eq!(checks("E_PUB_FAILED the disk is full"), [Check::CalmRefusals]);
}

#[test]
fn only_a_refusal_that_names_a_full_channel_is_put_down_to_max_depth() {
    const FULL: &str = "E_PUB_FAILED orders: channel billing is full";
    let checks = |limit, error| {
        let mut scene = Scene::audited(&format!("policies.'orders/*'.max-depth = '{limit}'"));
        ["a", "b"].into_iter().for_each(|body| scene.send(body));
        scene.ledger.refuse("n1", None, error, 20_000);
        judged(&scene)
    };
    assert_eq!(checks("2 refuse", FULL), []);
    assert_eq!(checks("3 refuse", FULL), [Check::CalmRefusals]);
    assert_eq!(checks("2 drop", FULL), [Check::CalmRefusals]);
    assert_eq!(checks("2 refuse", "E_PUB_FAILED the disk is full"), [Check::CalmRefusals]);
}

#[test]
fn a_fin_finds_no_node_only_while_all_are_down() {
    let may_be_lost = |nodes| {
        let scene = Scene::audited(&format!("faults = '1s restart {nodes} for 1m'"));
        may_have_lost_fin(
            &Schedule::new(&scene.plan, &scene.ledger, BTreeSet::new()).unwrap(),
            BILLING,
            30_000,
        )
    };
    assert!(may_be_lost("n1,n2,n3") && !may_be_lost("n1,n2"));
}

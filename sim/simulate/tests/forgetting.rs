//! Hosts that go are forgotten after their `forget_after`, and only what is lost with them raises an alarm.
//!
//! n4 and n5 have a region of their own, so each is the other's replica.

use serde_json::Value;

use crate::doubts::{User, accept_alone, story_of_plan};

const SHORT: &str = "forget_after = '30s'";

fn story(
    name: &str,
    seconds: u64,
    settings: &str,
    faults: &[&str],
    tell: impl AsyncFn(&User) + Copy + 'static,
) {
    let plan = format!(
        "length = '{seconds}s'\nfaults = {faults:?}\nsettings = {{ warn_after = '5s', b.copies_within_region = true, {settings} }}\n\
         regions = {{ eu = ['a'], us = ['b'] }}\nnodes = {{ a = ['n1', 'n2', 'n3'], b = ['n4', 'n5'] }}\n\
         topics.other = {{}}\nproducers.other = {{ topic = 'other', rate = '6/m', at = 'n1' }}"
    );
    story_of_plan(&plan, |_| {}, &format!("forgetting-{name}"), tell);
}

async fn members(user: &User, node: &str) -> usize {
    user.ask(node, "GET /mesh/members", "").await["members"].as_array().unwrap().len()
}

/// Why the mesh is not safe, apart from nodes that are away.
async fn hazards(user: &User) -> String {
    let response = user.response_to("n1", "GET /health/safe", "").await;
    let verdict: Value = serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap();
    let reasons = verdict["reasons"].as_array().unwrap().iter();
    reasons.filter(|it| it["code"] != "down" && it["code"] != "stopped").map(Value::to_string).collect()
}

/// Publish three messages at n4, and perhaps have them finished.
async fn publish_at_n4(user: &User, are_consumed: bool) {
    user.at(3).await.ask("n4", "POST /mpub?topic=t", "a\nb\nc").await;
    if are_consumed {
        let consumer = user.start_consumer("n1", "c", 9).await;
        user.at(6).await;
        assert_eq!(consumer.bodies.borrow().len(), 3);
    }
}

#[test]
fn a_host_is_awaited_for_the_time_that_it_has_announced() {
    for verb in ["restart", "power-off"] {
        let [n3, n4] = ["n3", "n4"].map(|node| format!("10s {verb} {node} for 200s"));
        story(verb, 70, "n4.forget_after = '30s'", &[&n3, &n4], async |user| {
            publish_at_n4(user, true).await;
            assert_eq!(members(user.at(39).await, "n2").await, 5);
            assert_eq!(members(user.at(60).await, "n2").await, 4, "n3 has a day");
            assert_eq!(user.ask("n2", "GET /mesh/stats", "").await["fact_owners"], 4);
        });
    }
}

#[test]
fn a_host_stays_while_its_messages_lack_a_copy_and_then_holds_nothing_up() {
    story("backlog", 130, SHORT, &["10s power-off n4 for 200s"], async |user| {
        user.only_route().await;
        publish_at_n4(user, false).await;
        assert_eq!(members(user.at(70).await, "n1").await, 5);
        assert!(user.is_anybody_awaited().await);

        let _consumer = user.start_consumer("n1", "c", 9).await;
        assert_eq!(members(user.at(90).await, "n1").await, 4);
        user.ask("n1", "GET /health/safe", "").await;
        assert!(user.ask("n2", "GET /events?n=1000", "").await.to_string().contains("node_forgotten"));
        assert!(!user.at(125).await.is_anybody_awaited().await);
    });
}

#[test]
fn a_sidecar_that_is_no_longer_listed_is_awaited_only_for_its_time() {
    let plan = "length = '130s'\nfaults = '5s power-off n3 for 200s'\n\
                settings = { hold_copies = false, forget_after = '80s', n1.hold_copies = true, n2.hold_copies = true }\n\
                topics.other = {}\nproducers.other = { topic = 'other', rate = '6/m', at = 'n1' }";
    let drain_on_stop = |plan: &mut bruit_plans::plan::Plan| {
        (plan.config.drain_on_stop, plan.config.remember_drain) = (true, false)
    };
    story_of_plan(plan, drain_on_stop, "forgetting-sidecar", async |user| {
        user.only_route().await;
        assert_eq!(members(user.at(80).await, "n1").await, 2);
        assert!(user.is_anybody_awaited().await);
        assert!(!user.at(125).await.is_anybody_awaited().await);
    });
}

#[test]
fn the_smaller_side_of_a_long_partition_forgets_and_deletes_nothing_and_comes_back() {
    story("partition", 190, SHORT, &["10s partition n4,n5 from n1,n2,n3 for 140s"], async |user| {
        let consumer = user.start_consumer("n1", "c", 9).await;
        user.set_unused("20s").await;
        user.at(30).await.ask("n4", "POST /pub?topic=t", "apart").await;

        assert_eq!([members(user.at(145).await, "n1").await, members(user, "n4").await], [3, 5]);
        assert_eq!(user.channel_names("n4").await, ["c"]);

        assert_eq!([members(user.at(185).await, "n1").await, members(user, "n4").await], [5, 5]);
        assert_eq!(*consumer.bodies.borrow(), ["apart"]);
        user.ask("n1", "GET /health/safe", "").await;
    });
}

#[test]
fn a_forgotten_host_returns_with_its_messages_and_is_awaited_again() {
    accept_alone();
    let faults = ["10s partition n4 for 20s", "25s power-off n4 for 50s", "100s power-off n4 for 200s"];
    story("return", 125, SHORT, &faults, async |user| {
        let consumer = user.start_consumer("n1", "c", 9).await;
        user.at(20).await.ask("n4", "POST /pub?topic=t", "alone").await;
        assert_eq!(members(user.at(70).await, "n1").await, 4);
        assert_eq!(members(user.at(95).await, "n1").await, 5);
        assert_eq!(*consumer.bodies.borrow(), ["alone"]);
        assert_eq!(members(user.at(120).await, "n1").await, 5);
    });
}

#[test]
fn when_most_hosts_have_stopped_unused_goes_on_after_their_time() {
    let faults = ["10s restart n3 for 200s", "10s restart n4 for 200s", "10s restart n5 for 200s"];
    story("scale-in", 100, SHORT, &faults, async |user| {
        user.set_unused("20s").await;
        assert_eq!(user.at(39).await.channel_names("n1").await, ["c"]);
        assert!(user.at(95).await.channel_names("n1").await.is_empty());
    });
}

#[test]
fn a_host_that_went_with_everything_consumed_is_no_loss_when_its_replica_goes_too() {
    let stories = [
        ("together", "", ["10s restart n4 for 200s", "10s restart n5 for 200s"]),
        ("uncopied", ", topic_copies = 't=1'", ["10s restart n4 for 200s", "10s restart n5 for 200s"]),
        ("in-turn", "", ["10s power-off n4 for 200s", "17s restart n5 for 200s"]),
    ];
    for (name, more, faults) in stories {
        story(name, 80, &format!("{SHORT}{more}"), &faults, async |user| {
            publish_at_n4(user, true).await;
            assert_eq!(hazards(user.at(35).await).await, "");
            assert_eq!(members(user.at(75).await, "n1").await, 3);
            assert_eq!(hazards(user).await, "");
        });
    }
}

#[test]
fn a_replica_that_went_with_copies_is_no_loss_once_their_owner_has_had_them_finished() {
    let faults = ["10s power-off n5 for 200s", "40s restart n4 for 200s"];
    story("replica", 150, "n4.forget_after = '5s', n5.forget_after = '110s'", &faults, async |user| {
        publish_at_n4(user, false).await;
        let _consumer = user.at(30).await.start_consumer("n1", "c", 9).await;
        assert_eq!(members(user.at(145).await, "n1").await, 3);
        assert_eq!(hazards(user).await, "");
    });
}

#[test]
fn unfinished_messages_that_went_with_both_their_hosts_are_reported_with_their_count() {
    story("lost", 80, SHORT, &["10s power-off n4,n5 for 200s"], async |user| {
        publish_at_n4(user, false).await;
        let unserved = hazards(user.at(35).await).await;
        assert!(unserved.contains("3 unfinished messages that no node serves"), "{unserved}");
        assert_eq!(members(user.at(75).await, "n1").await, 3);
        let hazards = hazards(user).await;
        assert!(hazards.contains("has not come back. Its messages are gone, 3 of them unread"), "{hazards}");
    });
}

#[test]
fn a_replica_whose_address_was_reused_does_not_hold_up_its_owners_next_start() {
    story("holder", 50, SHORT, &["10s destroy n5 for 1s", "30s restart n4 for 1s"], async |user| {
        user.at(29).await.ask("n4", "POST /pub?topic=t", "a").await;
        user.at(31).await.once_up("n4").await;
        let page = user.ask("n4", "POST /pull?topic=t&channel=c&wait=1s", "").await;
        let receipt = page["messages"][0]["receipt"].as_str().expect("a message within a second");
        user.post("n4", &format!("/ack?topic=t&channel=c&receipt={receipt}")).await;
    });
}

#[test]
fn a_host_whose_messages_are_served_and_copied_raises_no_alarm_and_is_forgotten_whatever_it_left() {
    story("left-over", 90, "n3.forget_after = '30s'", &["10s power-off n3 for 200s"], async |user| {
        user.set("n1", "expire", "1s+dead").await;
        user.at(3).await.ask("n3", "POST /pub?topic=t", "dies").await;
        user.ask("n3", "POST /pub?topic=t&defer=600000", "later").await;
        for second in [30, 39, 80] {
            assert_eq!(user.at(second).await.failing(&["n1", "n2"]).await, ["dead_letters"], "at {second} s");
        }

        assert_eq!(members(user, "n1").await, 4);
        assert_eq!(user.bodies("t&channel=c.dead&state=waiting").await, ["dies"]);
        assert_eq!(user.bodies("t&channel=c&state=deferred").await, ["later"]);
        user.ask("n1", "POST /channel/empty?topic=t&channel=c", "").await;
    });
}

#[test]
fn a_permanent_host_still_raises_an_alarm() {
    story("permanent", 50, "", &["10s power-off n3 for 200s"], async |user| {
        assert_eq!(user.at(39).await.failing(&["n1", "n2"]).await, ["nodes"]);
    });
}

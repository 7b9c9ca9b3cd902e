//! What has gone stops counting.

use crate::doubts::{story, story_with};

#[test]
fn an_ephemeral_topic_goes_only_if_it_is_idle_and_nothing_is_to_come_of_it() {
    // With so little memory, even one idle topic is too many.
    story_with("mem_queue_bytes = '4KiB'", "idle", 1, &[], async |user| {
        for name in ["busy", "idle", "paused", "read"] {
            user.ask("n1", &format!("POST /pub?topic={name}%23ephemeral"), "x").await;
        }
        user.ask("n1", "POST /pub?topic=due%23ephemeral&defer=600000", "x").await;
        user.ask("n1", "POST /topic/pause?topic=paused%23ephemeral", "").await;
        user.ask("n1", "POST /channel/create?topic=read%23ephemeral&channel=c", "").await;
        user.at(40).await.ask("n1", "POST /pub?topic=busy%23ephemeral", "x").await;

        for (second, expected) in [(55, "busy due idle paused read"), (75, "busy due paused read")] {
            let stats = user.at(second).await.ask("n1", "GET /stats?format=json", "").await;
            let topics = stats["topics"].as_array().unwrap().iter();
            let names = topics.filter_map(|it| it["topic_name"].as_str()?.strip_suffix("#ephemeral"));
            assert_eq!(Vec::from_iter(names).join(" "), expected);
        }
    });
}

#[test]
fn hosts_that_die_one_by_one_do_not_suspend_expiry_even_at_a_node_that_restarts() {
    let faults = ["2s kill n5 for 87s", "15s kill n4 for 74s", "32s kill n3 for 57s", "50s restart n1"];
    story("outlived", 5, &faults, async |user| {
        user.set("n1", "expire", "5s").await;
        user.at(65).await.publish().await;
        assert_eq!(user.at(80).await.waiting("n1").await, 0);
    });
}

#[test]
fn a_minority_that_is_cut_off_outlives_nobody() {
    story("minority", 5, &["20s partition n1,n2 from n3,n4,n5 for 65s"], async |user| {
        user.set("n1", "expire", "5s").await;
        user.at(55).await.publish().await;
        assert_eq!(user.at(80).await.waiting("n1").await, 3);
    });
}

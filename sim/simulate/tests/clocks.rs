//! Nodes with wrong clocks go by the mesh's time, or say that there is none. Each test is a story with fixed times.

use serde_json::Value;

use crate::doubts::{User, story};

impl User {
    async fn clock_ms(&self, node: &str) -> u64 {
        self.ask(node, "GET /mesh/queues?nodes=here", "").await["now_ms"].as_u64().unwrap()
    }

    /// Make a change, and return what the response says of nodes that do not follow.
    async fn missing_from(&self, node: &str, target: &str) -> Vec<Value> {
        let response = self.ask(node, &format!("POST {target}"), "").await;
        response["missing"].as_array().cloned().unwrap_or_default()
    }

    async fn set_attempts(&self, node: &str, value: u32) -> Vec<Value> {
        self.missing_from(
            node,
            &format!("/policies/set?pattern=t/c&key=max-attempts&value={value}&format=json"),
        )
        .await
    }

    /// That policy, as a node knows it.
    async fn attempts(&self, node: &str) -> Value {
        let all = self.ask(node, "GET /policies", "").await;
        let found = all["policies"].as_array().unwrap().iter().find(|it| it["key"] == "max-attempts");
        found.cloned().unwrap_or_default()
    }

    /// Publish at n1 for 10 s from now by the clock of n2, and see the message come then.
    async fn expect_punctual_message(&self, second: u64) {
        let at = self.at(second).await.clock_ms("n2").await / 1000 + 10;
        self.ask("n1", &format!("POST /publish?topic=t&at={at}"), "renew").await;
        assert_eq!(self.at(second + 8).await.waiting("n2").await, 0);
        assert_eq!(self.at(second + 12).await.waiting("n2").await, 1);
    }
}

/// One fault moves a clock by a day at most, but they add up.
fn thrice<'a>(jump: &'a str, others: &[&'a str]) -> Vec<&'a str> {
    [&[jump; 3][..], others].concat()
}

const ADD_ROUTE: &str = "/routes/add?source=source&target=t&format=json";

#[test]
fn a_node_with_a_slow_clock_schedules_by_the_time_of_the_others_and_names_itself() {
    story("slow-at", 3, &["2s clock n1 by -1h", "3s restart n1 for 1s"], async |user| {
        user.expect_punctual_message(15).await;
        assert!(user.is_told("n1", "behind most nodes'").await);
        assert!(!user.is_told("n1", "ahead of this node's").await);
    });
}

#[test]
fn one_fast_peer_makes_nothing_come_or_expire_early() {
    story("fast-peer", 2, &["2s clock n2 by 1h for 80s", "3s restart n1 for 1s"], async |user| {
        user.set("n1", "expire", "10m").await;
        let at = user.at(15).await.clock_ms("n1").await / 1000 + 60;
        user.ask("n1", &format!("POST /publish?topic=t&at={at}"), "renew").await;
        assert_eq!(user.at(70).await.waiting("n1").await, 0);
        assert_eq!(user.at(88).await.waiting("n1").await, 1);
    });
}

#[test]
fn a_fast_clock_pushes_no_stamp_ahead_when_it_jumps_or_its_node_starts() {
    story("stamps", 3, &["9900ms clock n1 by 1h", "15s restart n1 for 1s"], async |user| {
        for (second, node) in [(10, "n1"), (25, "n1"), (26, "n2")] {
            user.at(second.into()).await.set_attempts(node, second).await;
            let set_ms = user.attempts("n3").await["set_ms"].as_u64().unwrap();
            assert!(set_ms.abs_diff(user.clock_ms("n3").await) < 2_000, "at {second} s");
        }
    });
}

#[test]
fn a_node_that_starts_days_out_follows_changes_and_is_followed() {
    for fault in ["2s clock n1 by -24h", "2s clock n1 by 24h"] {
        story("days-out", 3, &thrice(fault, &["3s restart n1 for 1s"]), async |user| {
            assert!(user.at(15).await.missing_from("n2", ADD_ROUTE).await.is_empty());
            user.ask("n1", "POST /pub?topic=source", "routed").await;
            assert_eq!(user.at(17).await.waiting("n2").await, 1);

            for (value, asked, other) in [(3, "n2", "n1"), (4, "n1", "n2"), (5, "n2", "n1")] {
                assert!(user.set_attempts(asked, value).await.is_empty());
                assert_eq!(user.attempts(other).await["value"], value.to_string());
            }
        });
    }
}

#[test]
fn two_nodes_that_are_days_apart_say_so_and_agree_after_the_correction() {
    for fault in ["2s clock n1 by -24h for 28s", "2s clock n2 by 24h for 28s"] {
        story("days-apart", 2, &thrice(fault, &["3s restart all for 1s"]), async |user| {
            user.at(15).await;
            for change in [ADD_ROUTE, "/declare?topic=t&channel=new"] {
                let missing = user.missing_from("n2", change).await;
                assert!(format!("{missing:?}").contains("refuses the change"), "{change}: {missing:?}");
            }
            let missing = user.set_attempts("n1", 3).await;
            assert!(format!("{missing:?}").contains("ahead of this node's"), "{missing:?}");
            user.at(20).await.publish().await;
            user.ask("n1", "POST /pub?topic=source", "routed").await;

            assert_eq!(user.at(60).await.waiting("n2").await, 4);
            let new = user.ask("n2", "GET /messages?topic=t&channel=new&state=waiting", "").await;
            assert_eq!(new["messages"].as_array().unwrap().len(), 4);
            assert_eq!(user.attempts("n2").await["value"], "3");
            assert!(user.set_attempts("n2", 4).await.is_empty());
        });
    }
}

#[test]
fn all_clocks_jump_back_by_days_and_a_node_that_restarts_is_still_followed() {
    story("all-back", 3, &thrice("10s clock all by -24h", &["30s restart n1 for 1s"]), async |user| {
        user.ask("n1", "POST /topic/delete?topic=t", "").await;
        user.ask("n1", "POST /declare?topic=t&channel=c", "").await;
        user.set_attempts("n2", 3).await;
        user.publish().await;

        assert_eq!(user.at(40).await.attempts("n1").await["value"], "3");
        assert!(user.set_attempts("n1", 4).await.is_empty());
        assert_eq!(user.attempts("n2").await["value"], "4");
        assert_eq!(user.at(60).await.waiting("n2").await, 3);
    });
}

#[test]
fn one_of_two_clocks_jumps_back_by_days_and_its_changes_still_count() {
    story("one-back", 2, &thrice("5s clock n1 by -24h", &[]), async |user| {
        for second in [10, 80] {
            user.at(second.into()).await.set_attempts("n2", 3).await;
            user.set_attempts("n1", second).await;
            assert_eq!(user.attempts("n2").await["value"], second.to_string());
        }
    });
}

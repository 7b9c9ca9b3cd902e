//! What a node takes while it is out of touch still takes the routes that it has missed. Each test is a story with fixed times.

use crate::doubts::{User, accept_alone, story};

const PARTITION: &str = "5s partition n1 from n2,n3 for 30s";

impl User {
    pub(crate) async fn post(&self, node: &str, target: &str) -> &Self {
        self.ask(node, &format!("POST {target}"), "").await;
        self
    }

    /// Publish to the topic `source` at n1.
    pub(crate) async fn send(&self, body: &str) {
        self.ask("n1", "POST /publish?topic=source", body).await;
    }

    pub(crate) async fn add_route(&self) {
        self.post("n2", "/routes/add?source=source&target=t").await;
    }

    /// The sorted bodies of the messages that a query finds.
    pub(crate) async fn bodies(&self, query: &str) -> Vec<String> {
        let page = self.ask("n2", &format!("GET /messages?n=1000&topic={query}"), "").await;
        let messages = page["messages"].as_array().unwrap();
        let mut bodies = Vec::from_iter(messages.iter().map(|it| it["body"].as_str().unwrap().to_owned()));
        bodies.sort();
        bodies
    }
}

#[test]
fn a_topic_that_only_routes_makes_up_for_the_missed_route_and_for_nothing_else() {
    accept_alone();
    story("exchange", 3, &[PARTITION, "22s kill n1 for 2s"], async |user| {
        user.post("n1", "/routes/add?source=source&target=known").await;
        user.post("n1", "/policies/set?pattern=source&key=store&value=off").await;
        user.at(10).await.send("before").await;
        user.at(15).await.add_route().await;
        user.send("missed").await;
        user.ask("n1", "POST /publish?topic=source&delay=1h", "scheduled").await;
        user.at(60).await.send("after").await;

        assert_eq!(user.at(65).await.bodies("t&channel=c&state=waiting").await, ["after", "missed"]);
        assert_eq!(user.bodies("t&channel=c&state=deferred").await, ["scheduled"]);
        assert_eq!(user.bodies("known").await, ["after", "before", "missed", "scheduled"]);
        let stats = user.ask("n1", "GET /stats?format=json&topic=source", "").await;
        assert_eq!(stats["topics"][0]["depth"], 0);
    });
}

#[test]
fn a_route_that_is_added_as_the_partition_begins_is_made_up_for() {
    accept_alone();
    story("unnoticed", 3, &[PARTITION], async |user| {
        user.post("n1", "/policies/set?pattern=source&key=store&value=off").await;
        user.at(5).await.add_route().await;
        user.send("missed").await;
        assert_eq!(user.at(60).await.bodies("t").await, ["missed"]);
    });
}

#[test]
fn what_a_full_target_cannot_take_yet_outlasts_a_crash() {
    accept_alone();
    story("full", 3, &[PARTITION, "55s kill n1 for 2s"], async |user| {
        user.post("n1", "/policies/set?pattern=t/c&key=max-depth&value=1+refuse").await;
        user.post("n1", "/policies/set?pattern=t&key=home&value=one").await;
        user.ask("n1", "POST /pub?topic=t", "first").await;
        user.at(15).await.add_route().await;
        user.send("missed").await;

        assert_eq!(user.at(54).await.bodies("t").await, ["first"]);
        assert!(user.is_told("n2", "have missed a route").await);
        user.at(65).await.post("n2", "/policies/unset?pattern=t/c&key=max-depth").await;
        assert_eq!(user.at(75).await.bodies("t").await, ["first", "missed"]);
        assert!(!user.is_told("n2", "have missed a route").await);
    });
}

#[test]
fn a_route_that_comes_in_time_takes_nothing_from_before_although_a_member_is_down() {
    story("timely", 3, &["5s power-off n3 for 40s"], async |user| {
        user.at(15).await.send("before").await;
        user.add_route().await;
        user.send("after").await;
        assert_eq!(user.at(70).await.bodies("t").await, ["after"]);
    });
}

#[test]
fn a_route_that_both_sides_add_is_made_up_for_after_a_restart_and_with_a_fast_clock() {
    accept_alone();
    for clock in ["1s clock n1 by 1ms", "1s clock n1 by 1h"] {
        story("both-add", 3, &["10s partition n1 for 40s", "35s kill n1 for 2s", clock], async |user| {
            user.at(15).await.add_route().await;
            user.at(20).await.send("missed").await;
            user.at(25).await.post("n1", "/routes/add?source=source&target=t").await;
            user.at(30).await.send("routed").await;
            assert_eq!(user.at(80).await.bodies("t").await, ["missed", "routed"]);
        });
    }
}

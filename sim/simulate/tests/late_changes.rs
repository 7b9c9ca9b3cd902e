//! A change that a node hears of late counts from when it was made, whatever the clocks say. Each test is a story with fixed times.

use crate::doubts::{User, accept_alone, story};

const PARTITION: &str = "10s partition n1 from n2,n3 for 25s";

impl User {
    async fn only(&self, node: &str, bodies: &str) {
        self.set(node, "only", &format!("body+%3D+{bodies}")).await;
    }

    /// Finish what `t/c` delivers at n1. Return the bodies, sorted and joined.
    pub(crate) async fn work(&self) -> String {
        let mut bodies = Vec::new();
        loop {
            let page = self.ask("n1", "POST /pull?topic=t&channel=c&n=100&wait=200ms", "").await;
            let messages = page["messages"].as_array().unwrap();
            if messages.is_empty() {
                bodies.sort();
                return bodies.concat();
            }
            bodies.extend(messages.iter().map(|it| it["body"].as_str().unwrap().to_owned()));
            let receipts = Vec::from_iter(messages.iter().map(|it| it["receipt"].as_str().unwrap()));
            self.post("n1", &format!("/ack?topic=t&channel=c&receipt={}", receipts.join(","))).await;
        }
    }

    /// At second 10, n2 widens a filter and adds a route. n1 goes by the old ones just before and just after that.
    async fn miss_changes(&self) {
        self.only("n1", "a").await;
        self.at(6).await.post("n2", "/topic/create?topic=stamped").await;
        self.at(7).await.send("before").await;
        self.publish().await;
        assert_eq!(self.work().await, "a");

        self.at(10).await;
        tokio::join!(biased; self.only("n2", "a,b"), self.add_route());
        tokio::join!(biased; self.send("b"), self.publish());
        assert_eq!(self.work().await, "a");
    }
}

#[test]
fn a_filter_that_changes_in_time_brings_nothing_back_although_the_clocks_differ() {
    story("skew", 2, &["1s clock n1 by 1500ms"], async |user| {
        user.only("n1", "a").await;
        user.at(7).await.work().await;
        user.at(10).await.ask("n1", "POST /mpub?topic=t", &"a\nb\n".repeat(100)).await;
        assert_eq!(user.work().await, "a".repeat(100));
        user.only("n2", "a,b").await;
        assert_eq!(user.at(30).await.work().await, "");
    });
}

#[test]
fn a_late_filter_repeats_nothing_that_was_acknowledged() {
    story("scattered", 3, &["10s partition n3 for 50s"], async |user| {
        user.only("n1", "a").await;
        user.at(10).await.only("n3", "a,b").await;
        // More drops than a channel tells apart, at a node that stays in touch with most others.
        user.ask("n1", "POST /mpub?topic=t", &("a\nc\n".repeat(4300) + "b")).await;
        assert_eq!(user.work().await.len(), 4300);
        assert_eq!(user.at(80).await.work().await, "b");
    });
}

#[test]
fn a_clock_that_was_fast_for_a_moment_does_no_harm_later() {
    accept_alone();
    story("was-fast", 3, &["5800ms clock n2 by 1h for 1s", PARTITION], async |user| {
        user.miss_changes().await;
        assert_eq!(user.at(60).await.work().await, "bb");
        assert!(!user.bodies("t").await.contains(&"before".to_owned()));
    });
}

#[test]
fn changes_by_a_fast_clock_count_from_when_they_were_made() {
    accept_alone();
    story("is-fast", 2, &["1s clock n2 by 20s", "10s partition n1 from n2 for 25s"], async |user| {
        user.miss_changes().await;
        assert_eq!(user.at(60).await.work().await, "bb");
    });
}

#[test]
fn what_an_outdated_filter_has_dropped_outlasts_a_crash() {
    accept_alone();
    story("crash", 3, &[PARTITION, "20s kill n1 for 2s"], async |user| {
        user.miss_changes().await;
        assert_eq!(user.at(60).await.work().await, "bb");
    });
}

#[test]
fn a_change_whose_age_nobody_knows_counts_from_the_last_contact() {
    accept_alone();
    story("undated", 3, &["9900ms clock n2 by 20s", PARTITION, "20s kill n2 for 2s"], async |user| {
        user.miss_changes().await;
        assert_eq!(user.at(60).await.work().await, "bbb");
    });
}

#[test]
fn a_filter_that_both_sides_widen_counts_from_the_earlier_change() {
    accept_alone();
    story("both", 3, &[PARTITION], async |user| {
        user.miss_changes().await;
        user.at(25).await.only("n1", "a,b").await;
        assert_eq!(user.at(60).await.work().await, "bb");
    });
}

#[test]
fn changes_that_a_node_has_refused_count_once_its_clock_is_right() {
    story("refused", 2, &["2s kill n1 for 2s", "3s clock n1 by -72h for 60s"], async |user| {
        user.at(10).await.post("n2", "/channel/create?topic=t&channel=late").await;
        user.add_route().await;
        user.send("routed").await;
        user.publish().await;
        user.work().await;
        assert_eq!(user.at(85).await.bodies("t&channel=late").await, ["a", "b", "c", "routed"]);
        user.work().await;
    });
}

#[test]
fn the_changes_of_a_node_that_has_yet_to_join_name_the_others_and_count_from_then() {
    story("stranger", 3, &["10s partition n3 for 60s", "10200ms add n3"], async |user| {
        user.only("n1", "a").await;
        user.at(12).await.only("n3", "a,b").await;
        for change in [
            "topic/create?topic=t",
            "channel/create?topic=t&channel=late",
            "routes/add?source=source&target=t",
        ] {
            let answer = user.ask("n3", &format!("POST /{change}&format=json"), "").await;
            assert!(answer["missing"].to_string().contains("any other node"), "{change}: {answer}");
        }
        user.send("b").await;
        user.publish().await;
        assert_eq!(user.work().await, "a");

        assert_eq!(user.at(85).await.work().await, "bb");
        assert_eq!(user.bodies("t&channel=late").await, ["a", "b", "b", "c"]);
    });
}

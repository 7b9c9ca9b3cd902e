//! What the topic `u` keeps while it has no durable channel. Each test is a story with fixed times.

use serde_json::Value;

use crate::doubts::{User, story};

async fn post(user: &User, node: &str, target: &str) -> Value {
    user.ask(node, &format!("POST {target}"), "").await
}

async fn limit(user: &User, node: &str, value: &str) {
    post(user, node, &format!("/policies/set?pattern=u&key=unclaimed&value={value}")).await;
}

async fn publish(user: &User, body: &str) {
    user.ask("n1", "POST /pub?topic=u", body).await;
}

/// How many messages wait for a first channel at a node, or in the copies that it serves.
async fn backlog(user: &User, node: &str) -> u64 {
    user.ask(node, "GET /stats?format=json&topic=u", "").await["topics"][0]["depth"].as_u64().unwrap()
}

/// Consume what a channel has, and return the sorted bodies.
async fn consume(user: &User, node: &str, channel: &str) -> Vec<String> {
    let (queue, mut bodies) = (format!("topic=u&channel={channel}"), Vec::new());
    while let Some(message) = post(user, node, &format!("/pull?{queue}&wait=2s")).await["messages"].get(0) {
        bodies.push(message["body"].as_str().unwrap().to_owned());
        post(user, node, &format!("/ack?{queue}&receipt={}", message["receipt"].as_str().unwrap())).await;
    }
    bodies.sort();
    bodies
}

#[test]
fn a_first_channel_gets_what_is_young_and_history_stays_through_a_crash() {
    story("unclaimed-history", 2, &["30s kill all for 2s"], async |user| {
        limit(user, "n1", "20s").await;
        post(user, "n1", "/policies/set?pattern=u&key=keep&value=1d").await;
        publish(user, "old").await;
        publish(user.at(15).await, "young").await;
        assert_eq!(backlog(user.at(19).await, "n1").await, 2);
        limit(user.at(25).await, "n1", "off").await;

        assert_eq!(consume(user.at(50).await, "n2", "c").await, ["young"]);
        post(user, "n2", "/messages/give?topic=u&channel=c&from=first").await;
        assert_eq!(consume(user, "n2", "c").await, ["old", "young"]);
    });
}

#[test]
fn a_pause_a_schedule_and_a_channel_keep_messages_and_dead_letters_do_not() {
    story("unclaimed-kept", 1, &[], async |user| {
        limit(user, "n1", "5s").await;
        publish(user, "before").await;
        user.ask("n1", "POST /pub?topic=u&defer=30000", "scheduled").await;
        publish(user, "behind").await;
        post(user, "n1", "/channel/create?topic=u&channel=gone.dead").await;
        post(user, "n1", "/topic/pause?topic=u").await;
        assert_eq!(backlog(user.at(15).await, "n1").await, 3);

        post(user, "n1", "/topic/unpause?topic=u").await;
        assert_eq!(backlog(user.at(33).await, "n1").await, 2);
        assert_eq!(backlog(user.at(40).await, "n1").await, 0);

        publish(user, "claimed").await;
        post(user, "n1", "/channel/create?topic=u&channel=c").await;
        assert_eq!(consume(user.at(60).await, "n1", "c").await, ["claimed"]);
    });
}

#[test]
fn a_replica_goes_on_where_the_owner_has_stopped() {
    story("unclaimed-failover", 3, &["35s kill n1 for 40s"], async |user| {
        let in_mesh = async |second| {
            user.at(second).await.ask("n2", "GET /mesh/queues?topic=u", "").await["topics"][0]["depth"]
                .clone()
        };
        limit(user, "n1", "30s").await;
        publish(user, "old").await;
        publish(user.at(33).await, "young").await;
        assert_eq!(in_mesh(60).await, 1);
        assert_eq!(in_mesh(70).await, 0);
        assert_eq!(in_mesh(88).await, 0);
    });
}

#[test]
fn a_node_that_is_cut_off_keeps_its_backlog_for_a_channel_on_the_other_side() {
    story("unclaimed-cut", 3, &["5s partition n1 from n2,n3 for 55s"], async |user| {
        limit(user, "n1", "20s").await;
        publish(user, "a").await;
        post(user.at(15).await, "n2", "/channel/create?topic=u&channel=c").await;
        assert_eq!(backlog(user.at(55).await, "n1").await, 1);
        assert_eq!(consume(user.at(80).await, "n2", "c").await, ["a"]);
    });
}

#[test]
fn a_channel_at_a_node_that_is_cut_off_gets_all_since_its_creation() {
    story("unclaimed-late", 3, &["5s partition n3 from n1,n2 for 50s"], async |user| {
        limit(user, "n1", "1s").await;
        post(user, "n1", "/topic/create?topic=u").await;
        post(user.at(20).await, "n3", "/channel/create?topic=u&channel=c").await;
        publish(user, "a").await;
        assert_eq!(backlog(user.at(50).await, "n1").await, 0);
        assert_eq!(consume(user.at(75).await, "n3", "c").await, ["a"]);
    });
}

#[test]
fn a_wrong_clock_makes_no_message_old() {
    for faults in
        [["10s clock n1 by 2h for 25s", "11s restart n1"], ["2s clock n1 by -2h for 20s", "30s restart n1"]]
    {
        story("unclaimed-clock", 3, &faults, async |user| {
            limit(user, "n1", "60s").await;
            publish(user.at(8).await, "a").await;
            assert_eq!(backlog(user.at(60).await, "n1").await, 1);
            assert_eq!(backlog(user.at(85).await, "n1").await, 0);
        });
    }
}

#[test]
fn a_replica_keeps_only_what_ephemeral_channels_have_not_finished() {
    story("unclaimed-ephemeral", 2, &["25s kill n1 for 55s"], async |user| {
        assert!(consume(user, "n1", "e%23ephemeral").await.is_empty());
        publish(user, "finished").await;
        assert_eq!(consume(user, "n1", "e%23ephemeral").await, ["finished"]);
        publish(user, "unfinished").await;
        assert_eq!(backlog(user.at(65).await, "n2").await, 1);
    });
}

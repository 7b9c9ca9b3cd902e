//! What a filter makes of failed messages in a node that is unsure, has heard from a replica, or gets a wrong receipt.

use bruit_delivery::queue::leases::{Delivery, Outcome};
use bruit_policy::standing::PolicyTrust;

use super::{
    Fixture,
    damage::greeting,
    dead::follow,
    failover::{take_over, wait_for_depth},
};
use crate::Limits;

const ONLY: (&str, &str, &str) = ("t/c", "only", "body = wanted");
const DEPTH: (&str, &str, &str) = ("t/c", "max-depth", "1 dead");

#[tokio::test]
async fn an_unsure_node_sets_them_aside_until_it_knows_the_filter() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    let consumer = node.consumer(&topic, "c");
    node.broker.set_standing(PolicyTrust { unsure_from: Some(0), ..PolicyTrust::default() });
    follow(&node, &[ONLY, DEPTH]);
    node.publish(&topic, &["other", "wanted", "wanted"]).await;
    wait_for_depth(&topic, "c", 1).await;
    assert_eq!((consumer.channel.unfinished(), topic.channel("c.dead").unwrap().unfinished()), (2, 1));
    assert_eq!(node.killed().await.topic("t").channel("c").unwrap().unfinished(), 2);

    follow(&node, &[]);
    assert_eq!(consumer.consume(2).await, ["other", "wanted"]);
}

#[tokio::test]
async fn a_dead_letter_of_a_failover_outlasts_a_later_filter() {
    let (owner, replica) = (Fixture::start(Limits::default()).await, Fixture::start(Limits::default()).await);
    let topic = owner.topic("t");
    owner.consumer(&topic, "c");
    owner.publish(&topic, &["other", "wanted"]).await;
    let served = take_over(&owner, &topic, &replica).await;
    follow(&replica, &[DEPTH]);
    wait_for_depth(&served, "c", 1).await;
    replica.broker.settled(replica.broker.barrier()).await.unwrap();

    follow(&owner, &[ONLY]);
    owner.broker.outgoing().merge(&topic, &greeting(&replica, &topic).1, |_| false).await.unwrap();
    wait_for_depth(&topic, "c", 1).await;
    assert_eq!(topic.channel("c.dead").map(|dead| dead.unfinished()), Some(1));
}

#[tokio::test]
async fn a_receipt_for_a_message_that_was_never_delivered_makes_no_dead_letter_of_it() {
    let node = Fixture::start(Limits::default()).await;
    let topic = node.topic("t");
    let channel = node.consumer(&topic, "c").channel;
    follow(&node, &[ONLY]);
    node.publish(&topic, &["other"]).await;
    for outcome in [Outcome::Extend { lease: 60_000 }, Outcome::Reject { or_delay: 0 }] {
        channel.answer(&[Delivery { sequence: 1, attempts: 1 }], outcome, true);
    }
    node.broker.dead_letters().moved().await;
    assert!(channel.unfinished() == 0 && topic.channel("c.dead").is_none());
}

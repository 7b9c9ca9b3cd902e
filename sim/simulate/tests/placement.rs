//! Copies leave a replica that stays slow, and no other.

use std::{collections::BTreeSet, ops::Range};

use serde_json::Value;

use crate::doubts::{User, story, story_on};

/// Either of the two may have the higher rank.
const SLOW_AND_QUICK: [(&str, &str); 2] = [("n2", "n3"), ("n3", "n2")];

async fn copies(user: &User) -> Value {
    user.ask("n1", "GET /mesh/copies?nodes=here", "").await
}

/// Publish at n1 in each of these seconds, and return the replicas that it has had meanwhile.
async fn replicas_during(user: &User, seconds: Range<u64>) -> Vec<String> {
    let mut replicas = BTreeSet::new();
    for second in seconds {
        user.at(second).await.publish().await;
        let holders = copies(user).await["holders"].as_array().unwrap().clone();
        replicas.extend(holders.iter().map(|it| it["host"].as_str().unwrap().to_owned()));
    }
    Vec::from_iter(replicas)
}

fn is_left_for_good(fault: &str) {
    for (slow, quick) in SLOW_AND_QUICK {
        // After the first minute, at whose end copies may move for their rank.
        story(fault, 3, &[&format!("63s {fault} {slow} by 200ms for 12s")], async move |user| {
            replicas_during(user, 61..73).await;
            assert_eq!(replicas_during(user, 73..89).await, [quick]);
            assert_eq!(copies(user).await["placement"]["waits_for"]["host"], quick);
        });
    }
}

#[test]
fn copies_leave_a_replica_with_a_slow_network_and_do_not_return() {
    is_left_for_good("delay");
}

#[test]
fn copies_leave_a_replica_with_a_slow_disk_and_do_not_return() {
    is_left_for_good("slow-disk");
}

#[test]
fn neither_a_pause_nor_the_owners_own_full_line_makes_a_node_slow() {
    let faults =
        ["5s stall n2 for 1500ms", "10s stall n3 for 1500ms", "15s throttle n1 to 512kbit/s for 30s"];
    story("own-line", 3, &faults, async |user| {
        replicas_during(user, 1..16).await;
        for _ in 0..100 {
            user.ask("n1", "POST /pub?topic=t", &"x".repeat(12_000)).await;
        }
        let placement = &copies(user).await["placement"];
        assert!(placement["waits_for"]["is_long"] == true && placement["slow"][0].is_null(), "{placement}");
    });
}

#[test]
fn copies_stay_near_without_labels() {
    for (far, near) in SLOW_AND_QUICK {
        let mesh = format!("nodes.all = ['n1', 'n2', 'n3']\nround_trips.{far}.all = '70ms'");
        story_on(&mesh, "unlabelled", &[], async move |user| {
            replicas_during(user, 1..12).await;
            assert_eq!(replicas_during(user, 12..80).await, [near]);
        });
    }
}

#[test]
fn the_only_node_in_another_zone_stays_the_replica_and_is_named_without_an_alarm() {
    story_on(
        "nodes = { a = ['n1', 'n2'], b = ['n3'] }",
        "slow-zone",
        &["5s delay n3 by 100ms for 20s"],
        async |user| {
            assert_eq!(replicas_during(user, 5..20).await, ["n3"]);
            let page = user.ask("n2", "GET /ui/data", "").await;
            let note = &page["nodes"][0]["notes"][0];
            assert!(note["says"].as_str().is_some_and(|it| it.ends_with("ms for its replica n3.")), "{note}");
            assert!(page["findings"][0].is_null() && page["pending"][0].is_null(), "{page}");
            user.ask("n2", "GET /health/safe", "").await;

            replicas_during(user, 26..30).await;
            assert!(!user.is_told("n2", "slow_replica").await);
        },
    );
}

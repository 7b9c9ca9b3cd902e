//! A node that has just restarted, or whose disk is full, does not stand in the way of those that work.

use crate::doubts::{User, accept_alone, story_with};

/// A segment is allocated whole, so only small ones feel a full disk soon.
const SMALL_SEGMENTS: &str = "copies = 3, segment_size = '64KiB', min_free_disk = '256KiB'";

#[test]
fn a_node_that_has_restarted_waits_for_its_replica_instead_of_refusing() {
    let faults = ["5s restart n1 for 3s", "4s delay n1 by 20ms for 10s"];
    story_with("when_alone = 'refuse'", "restarted", 3, &faults, async |user| {
        user.at(7).await.once_up("n1").await.publish().await;
        assert_eq!(user.waiting("n1").await, 3);
    });
}

/// Publish 50 messages at n1, which are more than a segment holds.
async fn publish(user: &User, topic: &str) {
    let messages = format!("{}\n", "x".repeat(2000)).repeat(50);
    user.ask("n1", &format!("POST /mpub?topic={topic}"), &messages).await;
}

/// Finish a message in each of these seconds, and return those in which none came.
async fn idle_seconds(user: &User, node: &str, seconds: std::ops::Range<u64>) -> Vec<u64> {
    let mut idle = Vec::new();
    for second in seconds {
        let page = user.at(second).await.ask(node, "POST /pull?topic=t&channel=c&n=1&wait=900ms", "").await;
        match page["messages"][0]["receipt"].as_str() {
            Some(it) => drop(user.ask(node, &format!("POST /ack?topic=t&channel=c&receipt={it}"), "").await),
            None => idle.push(second),
        }
    }
    idle
}

/// Either of the two may have the higher rank.
const FULL_AND_ROOMY: [(&str, &str); 2] = [("n2", "n3"), ("n3", "n2")];

#[test]
fn a_replica_with_a_full_disk_leaves_the_failover_to_one_with_room() {
    for (full, roomy) in FULL_AND_ROOMY {
        let faults = [&format!("3s fill-disk {full} for 85s with room=0"), "10s restart n1 for 75s"];
        story_with(SMALL_SEGMENTS, "full-replica", 3, &faults, async move |user| {
            // By the next publish the owner has given up on the full one.
            for _ in 0..40 {
                user.at(5).await.ask("n1", "POST /pub?topic=other", &"x".repeat(4000)).await;
            }
            publish(user.at(8).await, "t").await;
            assert_eq!(idle_seconds(user, roomy, 16..66).await, [0; 0], "{full} is full");
        });
    }
}

#[test]
fn a_replica_that_has_taken_over_with_a_full_disk_does_not_interrupt_one_that_has_more() {
    for (full, roomy) in FULL_AND_ROOMY {
        let fill = format!("3s fill-disk {full} for 85s with room=0");
        let faults = [&fill, "10s restart n1 for 75s", &format!("11s restart {roomy} for 9s")];
        story_with(SMALL_SEGMENTS, "full-server", 3, &faults, async move |user| {
            publish(user.at(8).await, "t").await;
            assert_eq!(idle_seconds(user, roomy, 28..78).await, [0; 0], "{full} is full");
        });
    }
}

#[test]
fn what_only_a_replica_with_a_full_disk_has_is_delivered() {
    accept_alone();
    for (full, roomy) in FULL_AND_ROOMY {
        let fill = format!("5s fill-disk {full} for 83s with room=0");
        let faults = [&fill, "10s restart n1 for 75s", &format!("2s restart {roomy} for 9s")];
        story_with(SMALL_SEGMENTS, "full-supplier", 3, &faults, async move |user| {
            // The full node will not be able to write that this has expired, and so fail each commit.
            user.ask(full, "POST /topic/create?topic=own", "").await;
            user.ask(full, "POST /channel/create?topic=own&channel=c", "").await;
            user.ask(full, "POST /policies/set?pattern=own/c&key=expire&value=8s", "").await;
            user.ask(full, "POST /pub?topic=own", "x").await;

            publish(user.at(4).await, "t").await;
            publish(user.at(6).await, "other").await;
            assert_eq!(idle_seconds(user, roomy, 25..75).await, [0; 0], "{full} is full");

            // If the full node has served them itself, it could not record that they are finished.
            user.at(89).await.ask("n1", "POST /channel/empty?topic=t&channel=c", "").await;
        });
    }
}

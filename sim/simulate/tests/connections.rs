//! How many connections a link needs, and how it comes back after one has ended unheard. Nodes keep no copies, which take trunks.

use serde_json::Value;

use crate::doubts::{User, story_of_plan, story_with};

async fn connections(user: &User, node: &str) -> [u64; 2] {
    let stats = user.ask(node, "GET /mesh/stats", "").await;
    ["quic_connections", "tcp_connections"].map(|name| stats[name].as_u64().unwrap())
}

/// Finish at n2 what comes within a few seconds.
async fn take(user: &User) -> Vec<Value> {
    let page = user.ask("n2", "POST /pull?topic=t&channel=c&n=10&wait=4s", "").await;
    let messages = page["messages"].as_array().unwrap().clone();
    for receipt in messages.iter().map(|it| it["receipt"].as_str().unwrap()) {
        user.ask("n2", &format!("POST /ack?topic=t&channel=c&receipt={receipt}"), "").await;
    }
    messages
}

async fn relay(user: &User, body: &str) {
    user.ask("n1", "POST /pub?topic=t", body).await;
    assert_eq!(Vec::from_iter(take(user).await.iter().map(|it| it["attempts"].clone())), [1]);
}

#[test]
fn a_link_has_a_trunk_only_from_a_burst_until_it_is_long_idle() {
    let plan = "length = '180s'\nnodes.all = ['n1', 'n2']\nsettings.copies = 1\ntopics.other = {}\n\
                producers.other = { topic = 'other', rate = '1/s' }";
    story_of_plan(
        plan,
        |_| {},
        "trunk-for-a-burst",
        async |user| {
            relay(user, "small").await;
            assert_eq!(connections(user.at(8).await, "n1").await, [1, 0]);
            for _ in 0..20 {
                relay(user, &"x".repeat(100_000)).await;
            }
            assert_eq!(connections(user, "n1").await, [1, 1]);

            for _ in 0..35 {
                assert!(take(user).await.is_empty());
            }
            relay(user, "small").await;
            assert_eq!(connections(user, "n1").await, [1, 0]);
        },
    );
}

#[test]
fn a_link_comes_back_after_a_cut_that_gossip_does_not_see() {
    for cut in [
        "10s partition n1 from n2 for 20s",
        "10s partition n1 to n2 for 20s",
        "10s partition n2 to n1 for 20s",
    ] {
        story_with("copies = 1", "link-after-a-cut", 3, &[cut], async |user| {
            relay(user.at(8).await, "before").await;
            assert!(take(user.at(11).await).await.is_empty());
            user.at(22).await.ask("n1", "POST /pub?topic=t", "meanwhile").await;
            assert!(take(user).await.is_empty());
            assert_eq!(take(user.at(31).await).await.len(), 1);
        });
    }
}

//! What `/read` says while a network comes and goes.

use std::{
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use serde_json::json;
use tokio::time::sleep;

use crate::doubts::{User, accept_alone, story};

const MESSAGES: usize = 100;
static HAS_PASSED_GAP: AtomicBool = AtomicBool::new(false);

async fn publish(user: &User) {
    for _ in 0..MESSAGES {
        user.ask("n1", "POST /pub?topic=t", &"x".repeat(3000)).await;
        sleep(Duration::from_millis(50)).await;
    }
}

async fn read(user: &User) {
    let (mut position, mut count) = ("first".to_owned(), 0);
    for second in 2..50 {
        let request = format!("POST /read?topic=t&from={position}&wait=0");
        let page = user.at(second).await.ask("n2", &request, "").await;
        assert_eq!(page["gone"], json!([]), "at {second} s");
        HAS_PASSED_GAP.fetch_or(page["missing"].to_string().contains("its replica lacks"), Relaxed);
        count += page["messages"].as_array().unwrap().len();
        position = page["position"].as_str().unwrap().to_owned();
    }
    assert_eq!(count, MESSAGES);
}

#[test]
fn nothing_is_gone_because_an_owner_is_cut_off_again_before_its_replica_has_caught_up() {
    accept_alone();
    // The second partition has to hit a short moment, which any change to the node can move.
    let has_hit = (9_600..12_000).step_by(50).any(|again| {
        let again = format!("{again}ms partition n1 for 20s");
        story(
            "flapping",
            3,
            &["3s delay n1 by 60ms for 30s", "5s partition n1 for 4s", &again],
            async |user| {
                user.ask("n1", "POST /policies/set?pattern=t&key=keep&value=1h", "").await;
                tokio::join!(publish(user), read(user));
            },
        );
        HAS_PASSED_GAP.load(Relaxed)
    });
    assert!(has_hit);
}

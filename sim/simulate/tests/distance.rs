//! Near work stays near, and a far node is not taken for a dead one. Each test is a story in simulated time, without region labels.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::{
    join,
    time::{Instant, sleep},
};

use crate::doubts::{User, story_on};

const OCEAN: &str = "round_trips.n3.all = '100ms'";
const SATELLITE: &str = "round_trips.n3.all = '600ms'";
const THIN_LINE: &str = "round_trips.n3.all = '40ms'\nhosts.n3.link_rate = '2Mbit/s'";

/// n1 and n2 are near each other, and n3 is behind this `line`.
fn story(name: &str, line: &str, tell: impl AsyncFn(&User) + Copy + 'static) {
    let settings = "settings = { gossip_profile = 'wan', copies = 1 }";
    story_on(
        &format!("nodes.all = ['n1', 'n2', 'n3']\n{settings}\n{line}"),
        name,
        &[],
        async move |user: &User| {
            tell(user).await;
            user.ask("n1", "POST /topic/delete?topic=t", "").await;
        },
    );
}

/// Publish messages whose body is the name of their node.
async fn fill(user: &User, node: &str, count: usize) {
    user.ask(node, "POST /mpub?topic=t", &vec![node; count].join("\n")).await;
}

async fn pull(user: &User, node: &str, parameters: &str) -> Value {
    user.ask(node, &format!("POST /pull?topic=t&channel=c&{parameters}"), "").await
}

fn receipt(pulled: &Value) -> &str {
    pulled["messages"][0]["receipt"].as_str().unwrap_or_default()
}

/// Work on one message at a time, for 10 ms each. Return the bodies.
async fn work(user: &User, node: &str, seconds: u64) -> Vec<String> {
    let (began, mut last, mut bodies) = (Instant::now(), Value::Null, Vec::new());
    while began.elapsed().as_secs() < seconds {
        last = pull(user, node, &format!("wait=1s&ack={}", receipt(&last))).await;
        bodies.extend(last["messages"][0]["body"].as_str().map(str::to_owned));
        sleep(Duration::from_millis(10)).await;
    }
    if !receipt(&last).is_empty() {
        user.ask(node, &format!("POST /ack?topic=t&channel=c&receipt={}", receipt(&last)), "").await;
    }
    bodies
}

fn count(bodies: &[String], wanted: &str) -> usize {
    bodies.iter().filter(|body| *body == wanted).count()
}

#[test]
fn a_near_backlog_keeps_its_speed_and_a_far_one_advances() {
    for worker in ["n1", "n2"] {
        story("far-backlog", OCEAN, async move |user| {
            fill(user.at(5).await, "n1", 1000).await;
            let alone = work(user.at(10).await, worker, 4).await.len();
            fill(user, "n3", 1000).await;
            let both = work(user.at(20).await, worker, 4).await;
            let (near, far) = (count(&both, "n1"), count(&both, "n3"));
            assert!(near > alone * 2 / 3 && far >= 3, "at {worker}: {alone} alone, then {near} and {far}");
        });
    }
}

#[test]
fn workers_on_both_sides_keep_to_their_own_messages_until_they_are_idle() {
    story("far-workers", OCEAN, async |user| {
        let produce = async |node| {
            for _ in 0..100 {
                fill(user, node, 2).await;
                sleep(Duration::from_millis(45)).await;
            }
        };
        user.at(5).await;
        let (here, there, ..) = join!(work(user, "n2", 6), work(user, "n3", 6), produce("n1"), produce("n3"));
        let crossed = count(&here, "n3") + count(&there, "n1");
        assert!(
            crossed <= 4 && here.len() + there.len() == 400,
            "{crossed} of {} and {}",
            here.len(),
            there.len()
        );

        join!(fill(user, "n1", 5), fill(user, "n3", 1000));
        let (here, _) = join!(work(user, "n2", 2), work(user, "n3", 2));
        assert!(count(&here, "n3") >= 10, "{here:?}");
    });
}

#[test]
fn a_higher_priority_comes_first_from_any_distance() {
    story("far-priority", OCEAN, async |user| {
        user.set("n1", "priority", "by%20json:/p").await;
        let (low, high) = (r#"{"p":1}"#, r#"{"p":2}"#);
        user.at(5).await.ask("n1", "POST /mpub?topic=t", &[low; 500].join("\n")).await;
        user.ask("n3", "POST /mpub?topic=t", &[high; 20].join("\n")).await;
        let bodies = work(user.at(10).await, "n1", 4).await;
        let first = bodies.iter().position(|body| body == high).unwrap();
        assert_eq!(bodies[first..first + 20], [high; 20]);
    });
}

#[test]
fn a_pull_with_acks_takes_one_round_trip() {
    story("far-pull", SATELLITE, async |user| {
        fill(user.at(5).await, "n3", 20).await;
        let first = pull(user.at(10).await, "n1", "wait=20s").await;
        let mut last = first.clone();
        for _ in 0..5 {
            let began = Instant::now();
            last = pull(user, "n1", &format!("wait=0&ack={}", receipt(&last))).await;
            assert_eq!(last["acked"], json!({ "done": 1, "expired": [] }));
            assert_eq!(last["messages"][0]["attempts"], 1);
            assert!(began.elapsed() < Duration::from_millis(700), "{:?}", began.elapsed());
        }

        let short =
            pull(user, "n1", &format!("wait=0&lease=1s&ack={},{}", receipt(&first), receipt(&last))).await;
        assert_eq!(short["acked"], json!({ "done": 1, "expired": [receipt(&first)] }));
        sleep(Duration::from_secs(3)).await;
        let late = pull(user, "n1", &format!("ack={}", receipt(&short))).await;
        assert_eq!(late["acked"]["done"], 1, "{late}");
        assert_ne!(late["messages"][0]["id"], short["messages"][0]["id"]);
    });
}

#[test]
fn a_node_behind_a_satellite_responds_in_time() {
    story("far-questions", SATELLITE, async |user| {
        for node in ["n1", "n3"] {
            fill(user.at(10).await, node, 1).await;
            for request in
                ["GET /mesh/queues", "POST /channel/empty?topic=t&channel=c", "GET /ui/data?fresh=1"]
            {
                let response = user.ask(node, request, "").await.to_string();
                assert!(!response.contains("not respond"), "{request} at {node}: {response}");
            }
        }
    });
}

#[test]
fn a_rate_holds_and_flows_on_both_sides_of_a_satellite() {
    story("far-rate", SATELLITE, async |user| {
        user.set("n1", "rate", "10/s").await;
        user.at(5).await;
        join!(fill(user, "n1", 500), fill(user, "n3", 500));
        let bodies = work(user, "n1", 30).await;
        let (near, far) = (count(&bodies, "n1"), count(&bodies, "n3"));
        assert!(near >= 60 && far >= 3 && near + far <= 310, "{near} and {far}");
    });
}

#[test]
fn a_forwarded_publish_may_take_long_on_a_thin_line() {
    story("thin-home", THIN_LINE, async |user| {
        user.ask("n1", "POST /policies/set?pattern=t&key=home&value=one", "").await;
        // Wherever the home is, one of them crosses the line.
        let batch = vec!["x".repeat(800_000); 4].join("\n");
        for node in ["n1", "n3"] {
            user.at(5).await.ask(node, "POST /mpub?topic=t", &batch).await;
        }
    });
}

#[test]
fn a_pull_that_a_quicker_owner_could_always_answer_gets_the_slower_ones_messages_too() {
    for (line, batch) in [("", 10), ("", 100), (OCEAN, 10)] {
        story("overtaken", line, async move |user| {
            fill(user.at(5).await, "n1", 12 * batch).await;
            fill(user, "n3", 2).await;
            user.at(10).await;
            let mut bodies = Vec::new();
            for _ in 0..10 {
                let pulled = pull(user, "n1", &format!("wait=1s&n={batch}")).await;
                let messages = pulled["messages"].as_array().unwrap().iter();
                bodies.extend(messages.map(|message| message["body"].as_str().unwrap().to_owned()));
                sleep(Duration::from_millis(500)).await;
            }
            assert_eq!(count(&bodies, "n3"), 2, "{line:?}, batches of {batch}");
            assert!(count(&bodies, "n1") >= 7 * batch, "{line:?}: only {}", bodies.len());
        });
    }
}

//! A topic gets one first home, also while nodes know a new member only by its id.

use std::time::Duration;

use serde_json::Value;
use tokio::{join, time::sleep};

use crate::doubts::{User, story};

const NODES: [&str; 5] = ["n1", "n2", "n3", "n4", "n5"];

/// Wait until each node lists all nodes, and return all those rows.
async fn members_once_all_are_listed(user: &User) -> Vec<Value> {
    loop {
        let mut rows = Vec::new();
        for node in NODES {
            let response = user.once_up(node).await.ask(node, "GET /mesh/members", "").await;
            rows.extend_from_slice(response["members"].as_array().unwrap());
        }
        if rows.len() == NODES.len() * NODES.len() {
            return rows;
        }
        sleep(Duration::from_millis(1)).await;
    }
}

#[test]
fn publishers_at_all_nodes_get_one_home_right_after_nodes_have_joined() {
    story("first-homes", 5, &["10s add n5"], async |user| {
        user.ask("n1", "POST /policies/set?pattern=new*&key=home&value=one", "").await;
        let rows = members_once_all_are_listed(user.at(10).await).await;
        assert!(rows.iter().any(|row| row["version"] == ""), "a node knows n5 only by its id");

        let topics = Vec::from_iter((0..20).map(|number| format!("new{number}")));
        for topic in &topics {
            let request = format!("POST /pub?topic={topic}");
            let [n1, n2, n3, n4, n5] = NODES.map(|node| user.ask(node, &request, "first"));
            join!(biased; n1, n2, n3, n4, n5);
        }

        // Two homes would have been followed by a further term.
        for topic in &topics {
            let policies = user.at(60).await.ask("n1", &format!("GET /policies?topic={topic}"), "").await;
            assert_eq!(policies["home"]["term"], 2, "{topic}");
        }
    });
}

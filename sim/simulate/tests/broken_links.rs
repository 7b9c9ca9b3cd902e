//! Two nodes do not reach each other, while a third keeps both alive. Each test is a story with fixed times.

use serde_json::Value;

use crate::doubts::{User, story, story_with};

/// With so many channels, each node coordinates some.
const TOPICS: usize = 12;

async fn pull(user: &User, node: &str, topic: usize) -> Vec<Value> {
    let request = format!("POST /pull?topic=t{topic}&channel=c&n=9&wait=4s&lease=1h");
    user.ask(node, &request, "").await["messages"].as_array().unwrap().clone()
}

async fn limit(user: &User, policy: &str) {
    user.ask("n3", &format!("POST /policies/set?pattern=t*/c&{policy}"), "").await;
    for topic in 0..TOPICS {
        user.ask("n3", &format!("POST /declare?topic=t{topic}&channel=c"), "").await;
    }
}

/// A run fails if it leaves messages behind.
async fn clear(user: &User) {
    for topic in 0..TOPICS {
        user.ask("n3", &format!("POST /channel/empty?topic=t{topic}&channel=c"), "").await;
    }
}

#[test]
fn a_rate_goes_on_beside_a_link_that_is_broken_one_way() {
    story("link-rate", 3, &["5s partition n1 to n2 for 80s"], async |user| {
        limit(user, "key=rate&value=100/s").await;
        for (topic, node) in (0..TOPICS).flat_map(|topic| [(topic, "n1"), (topic, "n2")]) {
            user.at(10).await.ask(node, &format!("POST /pub?topic=t{topic}"), "x").await;
            assert_eq!(pull(user, node, topic).await.len(), 1, "t{topic} at {node}");
        }
        clear(user).await;
    });
}

#[test]
fn both_ends_of_a_broken_link_share_one_concurrency() {
    story("link-concurrency", 3, &["5s partition n1 from n2 for 85s"], async |user| {
        limit(user, "key=concurrency&value=1").await;
        for topic in 0..TOPICS {
            for (node, delivered) in [("n1", 1), ("n2", 0)] {
                user.at(10).await.ask(node, &format!("POST /pub?topic=t{topic}"), "x").await;
                assert_eq!(pull(user, node, topic).await.len(), delivered, "t{topic} at {node}");
            }
        }
        clear(user).await;
    });
}

#[test]
fn every_node_names_a_broken_link_until_it_works_again() {
    story_with("warn_after = '5s'", "link-named", 5, &["5s partition n1 from n4 for 45s"], async |user| {
        for (second, is_broken) in [(4, false), (40, true), (65, false)] {
            for node in ["n1", "n2", "n3", "n4", "n5"] {
                let mesh = user.at(second).await.ask(node, "GET /ui/data?fresh=1", "").await;
                let findings = mesh["findings"].as_array().unwrap().iter();
                let links = findings.filter(|it| it["kind"] == "unreachable");
                let links =
                    Vec::from_iter(links.map(|it| format!("{} {}", it["what"], it["says"]).replace('"', "")));
                assert_eq!(!links.is_empty(), is_broken, "{node} at {second} s: {}", mesh["findings"]);

                let ends = ["n1 cannot reach n4, which", "n4 cannot reach n1, which"];
                assert!(links.iter().all(|link| ends.iter().any(|it| link.starts_with(it))), "{links:?}");
            }
        }
    });
}

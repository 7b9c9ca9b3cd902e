//! Publishing known messages, and consuming until all have come.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::{Client, Node, Reply};

/// Bodies that count through `range`.
pub fn numbers(range: std::ops::Range<usize>) -> Vec<String> {
    range.map(|number| number.to_string()).collect()
}

/// Publish messages that wait in the channel `c` of a topic, and return their bodies.
pub fn fill(node: &Node, topic: &str, count: usize) -> BTreeSet<String> {
    node.http().post_ok(&format!("/topic/create?topic={topic}"), "");
    node.http().post_ok(&format!("/channel/create?topic={topic}&channel=c"), "");
    let bodies: BTreeSet<String> = (0..count).map(|number| format!("{topic} {number}")).collect();
    node.client().publish_all(topic, &bodies.iter().collect::<Vec<_>>());
    bodies
}

/// Publish to `t`. `headers` are lines of the request.
pub fn publish(node: &Node, parameters: &str, headers: &[&str], body: &str) -> Reply {
    let lines = String::from_iter(headers.iter().map(|line| format!("{line}\r\n")));
    let head = format!(
        "POST /publish?topic=t&{parameters} HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n",
        body.len()
    );
    node.http().exchange(format!("{head}{lines}\r\n{body}").as_bytes())
}

/// Publish `key` to `t`, with itself as the idempotency key.
pub fn publish_once(node: &Node, key: &str) -> Value {
    let request = format!(
        "POST /publish?topic=t HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nIdempotency-Key: {key}\r\n\
         Content-Length: {}\r\n\r\n{key}",
        key.len()
    );
    let reply = node.http().exchange(request.as_bytes());
    assert_eq!(reply.status, 200, "{reply:?}");
    reply.json()
}

/// Finish messages until all of `bodies` have come. When the node that serves them changes, some come twice and FINs fail.
pub fn finish_all(consumer: &mut Client, mut bodies: BTreeSet<String>) {
    while !bodies.is_empty() {
        let message = consumer.message_despite_late_fins();
        consumer.finish(&message.id);
        bodies.remove(&message.text());
    }
}

/// Finish messages until `count` different ones have come, and return those in the order of their first deliveries.
pub fn first_deliveries(consumer: &mut Client, count: usize) -> Vec<String> {
    let mut seen = Vec::new();
    while seen.len() < count {
        let message = consumer.message_despite_late_fins();
        consumer.finish(&message.id);
        if !seen.contains(&message.text()) {
            seen.push(message.text());
        }
    }
    seen
}

//! The mesh's own events.

use serde_json::Value;

use crate::{Node, wait};

/// The events of a kind, or with a text.
pub fn events(node: &Node, contains: &str) -> Vec<Value> {
    node.http().get(&format!("/events?contains={contains}")).json()["events"]
        .as_array()
        .expect("a list")
        .clone()
}

/// Wait for an event of a kind, or with a text.
pub fn wait_for(node: &Node, contains: &str) -> Value {
    let mut found = None;
    wait::until(contains, || {
        found = events(node, contains).pop();
        found.is_some()
    });
    found.expect("it was waited for")
}

/// Wait until an event is a message, and no longer only in memory.
pub fn wait_until_written(node: &Node, text: &str) {
    wait::until(text, || node.http().get("/messages?topic=bruit.events&n=1000").text().contains(text));
}

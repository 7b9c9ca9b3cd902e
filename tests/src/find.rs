//! `bruit find`.

use serde_json::Value;

use crate::{Node, command::asked};

/// What `bruit find` prints as JSON.
pub fn found(node: &Node, words: &[&str]) -> Value {
    let ended = asked(node, &[&["find", "-o", "json"], words].concat());
    serde_json::from_str(&ended.stdout).unwrap_or_else(|error| panic!("{error}: {ended:?}"))
}

/// The bodies of the messages in an answer.
pub fn bodies(found: &Value) -> Vec<&str> {
    found["messages"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|it| it["body"].as_str().expect("a text"))
        .collect()
}

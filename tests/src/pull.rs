//! Consuming over HTTP.

#![expect(clippy::disallowed_types, reason = "a worker is outside of the node: its sockets are real")]

use std::{io::Write, net::TcpStream};

use serde_json::{Value, json};

use crate::{Node, wait};

/// Pull from `t/c`.
pub fn pull(node: &Node, parameters: &str) -> Vec<Value> {
    let reply = node.http().post(&format!("/pull?topic=t&channel=c&{parameters}"), "");
    assert_eq!(reply.status, 200, "{}", reply.text());
    reply.json()["messages"].as_array().expect("there are messages").clone()
}

/// Pull until there is a message.
pub fn pull_one(node: &Node, parameters: &str) -> Value {
    let mut found = None;
    wait::until("a message comes", || {
        found = pull(node, &format!("wait=1s&{parameters}")).pop();
        found.is_some()
    });
    found.expect("there is one")
}

/// Answer for messages of `t/c`. `verb` is the path, and may have parameters.
pub fn answer(node: &Node, verb: &str, messages: &[Value]) -> Value {
    let (path, parameters) = verb.split_once('?').unwrap_or((verb, ""));
    let receipts = Vec::from_iter(messages.iter().map(receipt)).join(",");
    node.http().post(&format!("{path}?topic=t&channel=c&receipt={receipts}&{parameters}"), "").json()
}

pub fn receipt(message: &Value) -> &str {
    message["receipt"].as_str().expect("it has a receipt")
}

/// What [`answer`] returns if all receipts were valid.
pub fn done(count: usize) -> Value {
    json!({ "done": count, "expired": [] })
}

/// What [`answer`] returns for a receipt that has expired.
pub fn expired(message: &Value) -> Value {
    json!({ "done": 0, "expired": [receipt(message)] })
}

/// Send a pull, and return once the node has it in line.
pub fn waiting_pull(node: &Node, ready: u64) -> TcpStream {
    let mut stream = node.http().connect();
    stream
        .write_all(b"POST /pull?topic=t&channel=c&wait=60s HTTP/1.1\r\nHost: x\r\n\r\n")
        .expect("it is sent");
    wait_for_ready(node, ready);
    stream
}

pub fn wait_for_ready(node: &Node, count: u64) {
    let ready = || node.channel_stats("t", "c")?["clients"][0]["ready_count"].as_u64();
    wait::until("the consumer wants as many", || ready() == Some(count));
}

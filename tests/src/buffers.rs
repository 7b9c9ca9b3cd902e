//! Sidecars with a buffer, and what they forward.

use serde_json::Value;
use tempfile::TempDir;

use crate::{
    Node, Options,
    pull::pull,
    push::{App, accepts},
    sidecars::sidecar_of,
    wait,
};

/// Give a sidecar a buffer, and little patience with nodes.
pub fn buffered(options: Options, dir: &TempDir) -> Options {
    options.arg(format!("--buffer={}", dir.path().display())).arg("--node-timeout=200ms")
}

/// A sidecar that reaches only something which responds with 200 to everything, as a login page does.
pub fn cut_off(dir: &TempDir) -> Options {
    buffered(sidecar_of(&App::start(accepts).address.to_string()), dir)
}

/// What `/buffer` says.
pub fn status(sidecar: &Node) -> Value {
    sidecar.http().get("/buffer").json()
}

/// Wait until a part of the [`status`] has this value.
pub fn wait_for(sidecar: &Node, pointer: &str, value: impl Into<Value>) {
    let value = value.into();
    wait::until(&format!("{pointer} is {value}"), || status(sidecar).pointer(pointer) == Some(&value));
}

/// Take all messages of `t` that are due.
pub fn received(node: &Node) -> Vec<Value> {
    let mut all = Vec::new();
    wait::until("the channel is empty", || {
        all.extend(pull(node, "n=100&wait=0s&lease=10m"));
        node.channel_stats("t", "c").is_some_and(|stats| stats["depth"] == 0)
    });
    all
}

/// The bodies of the [`received`] messages.
pub fn bodies(node: &Node) -> Vec<String> {
    received(node).iter().filter_map(|message| Some(message["body"].as_str()?.to_owned())).collect()
}

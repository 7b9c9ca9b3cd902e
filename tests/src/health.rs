//! Waiting for a verdict of the probes or of `bruit doctor`.

use std::time::Duration;

use crate::{
    Node,
    command::{Ended, asked},
    wait,
};

/// Wait until a probe gives these reasons.
pub fn wait_for(node: &Node, probe: &str, codes: &[&str]) {
    wait::until(&format!("/health/{probe} gives {codes:?}"), || {
        let reply = node.http().get(&format!("/health/{probe}"));
        let verdict = reply.json();
        let reasons = verdict["reasons"].as_array().expect("a list of reasons");
        assert_eq!(reply.status, if reasons.is_empty() { 200 } else { 503 });
        assert_eq!(verdict["ok"], reasons.is_empty());
        reasons.iter().map(|reason| &reason["code"]).eq(codes)
    });
}

/// Wait until `bruit doctor` ends with `code` and says `text`.
pub fn doctor_says(node: &Node, code: i32, text: &str) -> Ended {
    let mut last = None;
    wait::until(&format!("doctor exits with {code} and says {text:?}"), || {
        let ended = last.insert(asked(node, &["doctor", "-o", "table"]));
        ended.code == Some(code) && ended.stdout.contains(text)
    });
    last.expect("it was asked")
}

/// Pause a node at a moment at which its `neighbour` knows enough of its backlog to say `text`.
pub fn stop_once_known(node: &Node, neighbour: &Node, text: &str) {
    let id = node.id();
    wait::until(text, || {
        wait::pause(Duration::from_secs(3));
        node.signal("STOP");
        let is_known = doctor_says(neighbour, 5, "is down").stdout.contains(text);
        if !is_known {
            node.signal("CONT");
            neighbour.wait_for_state(&id, "alive");
        }
        is_known
    });
}

//! What a node writes to standard error.

use bruit_tests::{Options, wait};
use serde_json::Value;

/// The events in a log of JSON, as level and message.
fn events(log: &str) -> Vec<(String, String)> {
    let event = |line: &str| {
        let event: Value = serde_json::from_str(line).unwrap_or_else(|_| panic!("{line:?} is not JSON"));
        let text = |key: &str| event[key].as_str().unwrap_or_else(|| panic!("no {key} in {line}")).to_owned();
        assert!(text("time").ends_with('Z'), "{line}");
        (text("level"), text("message"))
    };
    log.lines().map(event).collect()
}

#[test]
fn every_line_is_json_where_that_is_asked_for() {
    let json = || Options::new().arg("--log-format=json");
    let mut node = json().arg("--sync-every=1").start();
    let (status, refusal) = json().data_path(node.data_path()).start_refused();
    assert!(!status.success());
    let refusal = events(&refusal);
    assert!(
        refusal.iter().any(|(level, text)| level == "error" && text.contains("is in use by another node")),
        "{refusal:?}"
    );
    assert!(node.terminate().success());
    let events = events(&node.log());
    for (level, text) in
        [("warn", "--sync-every has no effect"), ("info", "TCP: listening on "), ("info", "stopped")]
    {
        let found = events.iter().any(|(found, message)| found == level && message.starts_with(text));
        assert!(found, "no {level} with {text:?} in {events:?}");
    }
}

#[test]
fn a_new_data_directory_is_called_new() {
    let mut node = Options::new().start();
    let data = format!("data: {}", node.data_path().display());
    wait::until("it is called new", || node.log().contains(&format!("{data}, new (")));
    node.restart();
    wait::until("it is not new any more", || node.log().contains(&format!("{data} (")));
}

#[test]
fn a_data_directory_in_memory_is_not_called_a_disk() {
    let directory = tempfile::tempdir_in("/dev/shm").unwrap();
    let node = Options::new().data_path(directory.path().join("data")).start();
    wait::until("the banner names the directory", || node.log().contains("\ndata: "));
    assert!(node.log().contains("tmpfs") && !node.log().contains("synced to disk"), "{}", node.log());
}

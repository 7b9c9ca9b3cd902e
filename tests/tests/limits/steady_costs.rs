//! What must not cost more as a node gets busier or fuller. These tests count files and bytes, never time.

#![expect(clippy::disallowed_types, reason = "the tests hold files of a node open from outside")]

use std::{
    collections::BTreeMap,
    fs::{self, File},
    os::unix::fs::MetadataExt,
};

use bruit_tests::{
    Node, Options,
    pull::{answer, pull},
    wait,
};

#[test]
fn a_new_queue_is_appended_to_the_saved_names() {
    let mut node = Node::start();
    let create = |node: &Node, number: u32| {
        node.http().post_ok(&format!("/topic/create?topic=t{number}"), "");
        node.http().post_ok(&format!("/policies/set?pattern=t{number}&key=keep&value=1h"), "");
    };
    create(&node, 0);
    // While it is open, no other file gets its inode.
    let first = File::open(node.data_path().join("catalogue")).expect("the names are saved");
    (1..20).for_each(|number| create(&node, number));
    assert_eq!(first.metadata().expect("it is open").nlink(), 1, "the file was replaced");

    node.crash();
    assert_eq!(node.http().get("/policies").json()["policies"].as_array().map(Vec::len), Some(20));
}

#[test]
fn a_node_whose_consumers_keep_up_reuses_its_segments() {
    const SEGMENT: usize = 1 << 20;
    let node = Options::new().arg(format!("--segment-size={SEGMENT}")).start();
    let (mut publisher, mut consumer) = (node.client(), node.consumer("t", "c", 1));
    let segments = || {
        let entries = fs::read_dir(node.data_path()).expect("it can be listed").flatten();
        Vec::from_iter(
            entries.map(|entry| entry.path()).filter(|path| path.extension() == Some("segment".as_ref())),
        )
    };

    let mut files = BTreeMap::new();
    for _ in 0..15 * 16 {
        publisher.publish("t", vec![b'x'; SEGMENT / 17]);
        consumer.finish_messages(1);
        wait::until("used segments are given up", || segments().len() <= 3);
        let opened = segments().into_iter().filter_map(|path| File::open(path).ok());
        files.extend(opened.map(|file| (file.metadata().expect("it is open").ino(), file)));
    }
    assert!(files.len() <= 8, "15 segments took {} files", files.len());
}

/// How often the node's thread with this name has run.
fn turns(node: &Node, name: &str) -> u64 {
    let threads = fs::read_dir(format!("/proc/{}/task", node.pid())).expect("the node runs").flatten();
    let read = |thread: &fs::DirEntry, file| fs::read_to_string(thread.path().join(file)).unwrap_or_default();
    let named = threads.filter(|thread| read(thread, "comm").starts_with(name));
    named.filter_map(|thread| read(&thread, "schedstat").split_whitespace().nth(2)?.parse::<u64>().ok()).sum()
}

#[test]
fn workers_leave_the_background_thread_alone() {
    const MESSAGES: u64 = 300;
    let node = Node::start();
    node.client().publish_all("t", &["x"; MESSAGES as usize]);
    let before = ["bruit-back", "bruit-requests"].map(|name| turns(&node, name));
    // A lone worker that takes one job at a time would move to the data plane.
    for _ in 0..MESSAGES / 2 {
        answer(&node, "/ack", &pull(&node, "n=2&wait=20s"));
    }
    let (background, requests) = (turns(&node, "bruit-back"), turns(&node, "bruit-requests"));
    assert!(
        background.saturating_sub(before[0]) < requests - before[1],
        "{before:?}: {background}, {requests}"
    );
}

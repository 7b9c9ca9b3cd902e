//! A node that starts on the directory of an nsqd delivers that nsqd's backlog.
//!
//! nsqd 1.3.0 wrote the two directories in `nsqd_directory.tar.gz`, with a `mem-queue-size` of 0 and a `max-bytes-per-file` of
//! 400. Each body is a topic's name and a number.
//!
//! | | queue | unfinished messages |
//! |---|---|---|
//! | `stopped` | `orders/billing` | 13 to 29, of which 13 was deferred and 14 in flight |
//! | | `orders/mail`, paused | 0 to 29 |
//! | | `orders/done` | none of them |
//! | | `clicks`, without a channel | 0 to 9 |
//! | | `held/c` | 0 to 2 |
//! | | `held`, paused | 3 to 6 |
//! | `killed` | `orders/billing` | 0 to 14, of which the indexes lack the last three |
//! | | `clicks`, without a channel or an index | 0 to 3 |

use std::{fs, ops::Range, path::Path, process::Command};

use bruit_tests::{
    Message, Node, Options, accept_alone,
    command::asked,
    copies::{copies, wait_until_safe},
    tree, wait,
};

fn unpack(name: &str, dir: &Path) {
    let archive = tree::root().join("tests/tests/nsq/nsqd_directory.tar.gz");
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(archive).arg("-C").arg(dir).args(["--strip-components=1", name]);
    assert!(tar.status().expect("tar can be started").success());
}

fn left_by_nsqd(name: &str) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    unpack(name, dir.path());
    dir
}

/// Consume these messages from a channel, in order, and see that it has no others.
fn expect(node: &Node, topic: &str, channel: &str, numbers: impl Iterator<Item = u32>) {
    let bodies = Vec::from_iter(numbers.map(|number| format!("{topic} {number}")));
    let mut consumer = node.consumer(topic, channel, 100);
    let came = Vec::from_iter(consumer.finish_messages(bodies.len()).iter().map(Message::text));
    assert_eq!(came, bodies, "{topic}/{channel}");
    consumer.expect_silence();
    consumer.settle();
}

/// The backlog of `orders/billing`: nsqd has written what it had handed out behind the rest.
fn billing() -> impl Iterator<Item = u32> {
    (15..30).chain([14, 13])
}

const NONE: Range<u32> = 0..0;

fn has_finding(node: &Node) -> bool {
    asked(node, &["doctor", "-o", "json"]).stdout.contains("nsqd_backlog")
}

#[test]
fn each_channel_gets_its_own_backlog_and_only_once() {
    let dir = left_by_nsqd("stopped");
    let mut node = Options::new().data_path(dir.path()).start();
    node.crash();
    assert!(!has_finding(&node));

    expect(&node, "orders", "billing", billing());
    expect(&node, "orders", "done", NONE);
    expect(&node, "orders", "mail", NONE);
    node.http().post_ok("/channel/unpause?topic=orders&channel=mail", "");
    expect(&node, "orders", "mail", 0..30);
    expect(&node, "clicks", "first", 0..10);
    expect(&node, "held", "c", 0..3);
    node.http().post_ok("/topic/unpause?topic=held", "");
    expect(&node, "held", "c", 3..7);

    node.restart();
    node.client().publish("orders", "orders 30");
    for channel in ["billing", "done", "mail"] {
        expect(&node, "orders", channel, 30..31);
    }
}

#[test]
fn what_a_killed_nsqd_has_written_beyond_its_indexes_is_delivered() {
    let dir = left_by_nsqd("killed");
    let clicks = dir.path().join("clicks.diskqueue.000000.dat");
    let whole = fs::read(&clicks).unwrap();
    fs::write(&clicks, [&whole[..], &whole[..10]].concat()).unwrap();

    let node = Options::new().data_path(dir.path()).start();
    // The topic's index does not say that it has passed the last ones on.
    expect(&node, "orders", "billing", (0..15).chain(12..15));
    expect(&node, "clicks", "first", 0..4);
}

#[test]
fn a_damaged_file_stops_the_start_and_the_next_one_repeats_nothing() {
    let dir = left_by_nsqd("stopped");
    let options = || Options::new().data_path(dir.path());
    // All other queues are stored before this one is read.
    let name = "orders:mail.diskqueue.000001.dat";
    let (file, whole) = (dir.path().join(name), fs::read(dir.path().join(name)).unwrap());
    for content in [Some(&whole[..50]), Some(&[0xff; 390][..]), None] {
        content.map_or_else(|| fs::remove_file(&file), |content| fs::write(&file, content)).unwrap();
        let (status, log) = options().start_refused();
        assert!(!status.success() && log.contains(name) && log.contains("move the files"), "{log}");
    }
    fs::write(&file, whole).unwrap();
    let (_, log) = options().arg("--max-msg-size=8").start_refused();
    assert!(log.contains("more than --max-msg-size"), "{log}");
    let (_, log) = options().arg("--min-free-disk=1000000TiB").start_refused();
    assert!(log.contains("free some space"), "{log}");

    let node = options().start();
    expect(&node, "orders", "billing", billing());
    expect(&node, "clicks", "first", 0..10);
}

#[test]
fn a_replica_gives_each_channel_its_own_backlog() {
    accept_alone();
    let dir = left_by_nsqd("stopped");
    let replica = Node::start();
    let mut node = Options::new().data_path(dir.path()).join(&replica).start();
    replica.wait_for_channel_name("orders", "billing");
    wait::until("it has a replica", || copies(&node)["holders"][0]["complete"] == true);
    wait_until_safe(&node);
    node.kill();

    expect(&replica, "orders", "billing", billing());
    expect(&replica, "orders", "done", NONE);
}

#[test]
fn a_directory_that_a_node_has_used_gets_a_finding_until_the_files_are_moved() {
    let mut node = Node::start();
    node.client().publish("own", "own 0");
    node.terminate();
    unpack("stopped", node.data_path());
    node.start_again();
    assert_eq!(node.topic_stats("orders"), None);
    let said = asked(&node, &["doctor", "-o", "json"]).stdout;
    assert!(said.contains("nsqd_backlog") && said.contains("held:c, orders:billing, orders:mail."), "{said}");

    let other = tempfile::tempdir().unwrap();
    for file in fs::read_dir(node.data_path()).unwrap().map(Result::unwrap) {
        if file.file_name().to_string_lossy().contains(".diskqueue.") {
            fs::rename(file.path(), other.path().join(file.file_name())).unwrap();
        }
    }
    wait::until("the finding ends", || !has_finding(&node));
    expect(&node, "own", "c", 0..1);
    expect(&Options::new().data_path(other.path()).start(), "orders", "billing", billing());
}

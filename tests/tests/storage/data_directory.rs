//! A node with a data directory that is taken, unusable, full or damaged.

use std::{
    collections::BTreeSet,
    fs::{self, OpenOptions},
    io::Write,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use bruit_tests::{
    FrameKind, Node, Options, command,
    command::{asked, bruit},
    data_directory::{damage, data_files, flip, segments, written_offset},
    events, load,
    needs::skip,
    sidecars::beside,
    texts, tree, wait,
};

/// A separate file system in memory, unmounted when dropped.
struct Mount {
    directory: tempfile::TempDir,
}

impl Mount {
    /// Mount a file system with these options, or report why that is not possible here.
    fn new(options: &str) -> Option<Self> {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().to_str().expect("a path of plain characters");
        let output = Command::new("mount").args(["-t", "tmpfs", "-o", options, "bruit-test", path]).output();
        let why = match output {
            Ok(output) if output.status.success() => return Some(Self { directory }),
            Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
            Err(error) => error.to_string(),
        };
        skip(&format!("it needs root to mount a file system: {}", why.lines().next().unwrap_or_default()));
        None
    }

    fn path(&self) -> &Path {
        self.directory.path()
    }

    fn remount(&self, options: &str) {
        let status =
            Command::new("mount").args(["-o", &format!("remount,{options}")]).arg(self.path()).status();
        assert!(status.expect("mount can be started").success(), "cannot remount with {options}");
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let status = Command::new("umount").arg("--lazy").arg(self.path()).status();
        assert!(status.is_ok_and(|status| status.success()), "cannot unmount {}", self.path().display());
    }
}

#[test]
fn a_second_node_on_the_same_directory_is_refused() {
    let mut node = Node::start();
    let (status, said) = Options::new().data_path(node.data_path()).start_refused();
    assert_eq!(status.code(), Some(1), "{said}");
    assert!(said.contains(node.data_path().to_str().expect("plain characters")), "{said}");
    assert!(said.contains("another") || said.contains("lock"), "{said}");
    node.client().publish("t", "the first goes on");
    node.kill();
    let second = Options::new().data_path(node.data_path()).start();
    assert!(second.topic_stats("t").is_some(), "the lock outlived its owner");
}

#[test]
fn a_directory_that_cannot_be_used_is_named() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let path = directory.path().join("a-file");
    fs::write(&path, "not a directory").expect("a file can be written");
    let (status, said) = Options::new().data_path(&path).start_refused();
    assert_eq!(status.code(), Some(1), "{said}");
    assert!(said.contains("a-file"), "{said}");
    assert!(!said.contains("panicked"), "{said}");
}

#[test]
fn a_read_only_directory_is_refused() {
    let Some(mount) = Mount::new("ro,size=16m") else { return };
    let (status, said) = Options::new().data_path(mount.path().join("data")).start_refused();
    assert_eq!(status.code(), Some(1), "{said}");
    assert!(said.contains(mount.path().to_str().expect("plain characters")), "{said}");
}

#[test]
fn a_directory_that_turns_read_only_refuses_publishes() {
    let Some(mount) = Mount::new("size=32m") else { return };
    let mut node = Options::new().data_path(mount.path().join("data")).start();
    node.client().publish("t", "before");
    node.kill();
    mount.remount("ro");
    let (status, said) = Options::new().data_path(node.data_path()).start_refused();
    assert_eq!(status.code(), Some(1), "{said}");
    mount.remount("rw");
    node.start_again();
    assert_eq!(node.consumer("t", "c", 1).message().text(), "before");
}

#[test]
fn a_node_starts_and_delivers_on_a_disk_without_a_free_byte() {
    let Some(mount) = Mount::new("size=16m") else { return };
    let mut node = Options::new().data_path(mount.path().join("data")).start();
    node.http().post_ok("/topic/create?topic=t", "");
    node.http().post_ok("/channel/create?topic=t&channel=c", "");
    node.client().publish("t", "before");
    node.kill();
    let filler = mount.path().join("filler");
    assert!(fs::write(&filler, vec![1; 16 << 20]).is_err(), "the disk is not full");

    node.start_again();
    assert_eq!(node.consumer("t", "c", 1).message().text(), "before");
    assert_eq!(node.http().post("/pub?topic=t", "refused").status, 503);
    fs::remove_file(filler).expect("the file can be removed");
    wait::until("publishes are taken", || node.http().post("/pub?topic=t", "after").status == 200);
}

#[test]
fn a_full_disk_refuses_publishes_and_recovers_by_itself() {
    let Some(mount) = Mount::new("size=24m") else { return };
    let options = Options::new().arg("--min-free-disk=4MiB").arg("--segment-size=1MiB");
    let mut node = options.data_path(mount.path().join("data")).start();
    let mut consumer = node.consumer("t", "c", 0);
    let acknowledged = fill(&node);
    assert!(acknowledged > 5, "only {acknowledged} messages found room");
    let reply = node.http().post("/pub?topic=t", "x");
    let why = "disk full: ";
    assert!(reply.status == 503 && reply.outcome().1.contains(why), "{reply:?}");
    let (status, health) = node.http().get("/ping").outcome();
    assert!(status == 500 && health.contains(why) && health.contains("4 MiB are to stay free"), "{health}");
    assert!(
        node.http().get("/stats?format=json").json()["health"]
            .as_str()
            .is_some_and(|text| text.contains(why))
    );
    assert!(node.is_running());
    // Deliveries and FINs go on, and free the space.
    consumer.ready(10);
    consumer.finish_messages(acknowledged);
    wait::until("there is room again", || node.http().post("/pub?topic=t", "after").status == 200);
    assert_eq!(node.http().get("/ping").outcome(), (200, "OK".to_owned()));
    assert_eq!(consumer.message().text(), "after");
    node.crash();
    assert_eq!(node.consumer("t", "c", 1).message().text(), "after");
}

#[test]
fn a_buffer_on_a_full_disk_refuses_publishes_and_recovers_by_itself() {
    let Some(mount) = Mount::new("size=60m") else { return };
    let node = Node::start();
    let sidecar = beside(&node).arg(format!("--buffer={}", mount.path().display())).start();
    let publish = |body| sidecar.http().post("/pub?topic=t", body).outcome();
    wait::until("it is not ready", || sidecar.http().get("/health/ready").status == 503);
    let (status, why) = publish("refused");
    assert!(status == 503 && why.contains("the disk of this sidecar's buffer is full"), "{why}");

    mount.remount("size=256m");
    wait::until("there is room", || publish("after").0 == 200);
    assert_eq!(node.consumer("t", "c", 1).message().text(), "after");
}

#[test]
fn a_policy_applies_on_a_completely_full_disk_and_is_saved_later() {
    let Some(mount) = Mount::new("size=16m") else { return };
    let mut node = Options::new().data_path(mount.path().join("data")).start();
    let ballast = mount.path().join("ballast");
    let mut file =
        OpenOptions::new().create_new(true).write(true).open(&ballast).expect("a file can be created");
    // The node may free some space after the disk was filled.
    wait::until("the command warns", || {
        while file.write_all(&[1; 4096]).is_ok() {}
        let set = asked(&node, &["policy", "set", "t", "keep=1h"]);
        assert_eq!(set.code, Some(0), "{set:?}");
        set.stderr.contains("not saved on this node yet")
    });
    events::wait_for(&node, "keep");
    file.set_len(0).expect("the file can be emptied");
    wait::until("it is saved", || {
        let saved = fs::read(node.data_path().join("catalogue")).unwrap_or_default();
        saved.windows(4).any(|bytes| bytes == b"keep")
    });
    node.crash();
    assert_eq!(node.http().get("/policies").json()["policies"][0]["value"], "1h");
}

#[test]
fn a_file_system_without_inodes_is_called_that_and_one_without_a_size_is_not_full() {
    let Some(mount) = Mount::new("size=0,nr_inodes=100") else { return };
    let node = Options::new().data_path(mount.path().join("data")).start();
    node.client().publish("t", "x");
    let files = || (0..100).map(|at| mount.path().join(at.to_string()));
    assert!(files().any(|file| fs::write(file, "").is_err()), "more than 100 files found room");
    fill(&node);
    // The failed commit gives the cause. Upkeep adds the directory when it next tries to make a file.
    wait::until("the node says why it is ill", || {
        let (status, health) = node.http().get("/ping").outcome();
        status == 500 && health.contains("no inodes left in ")
    });
    files().for_each(|file| drop(fs::remove_file(file)));
    wait::until("it is well again", || node.http().get("/ping").status == 200);
}

/// Publish messages of 200 kB until the node refuses one, and return how many were acknowledged.
fn fill(node: &Node) -> usize {
    let mut producer = node.client();
    let body = vec![b'x'; 200_000];
    for acknowledged in 0..1000 {
        producer.send(command("PUB t", &body));
        let frame = producer.frame();
        if frame.kind == FrameKind::Error {
            let text = String::from_utf8_lossy(&frame.body).into_owned();
            assert!(text.starts_with("E_PUB_FAILED PUB failed "), "{text}");
            return acknowledged;
        }
    }
    panic!("200 MB found room on a disk of 24 MB");
}

#[test]
fn damage_costs_only_what_it_hit() {
    let mut node = Options::new().arg("--segment-size=64KiB").start();
    node.consumer("t", "c", 0).settle();
    let mut producer = node.client();
    for i in 0..500 {
        producer.publish("t", load::body(&format!("m-{i}")));
    }
    node.kill();
    let flips = damage(&node);
    node.start_again();
    let delivered = load::drain(&mut node.consumer("t", "c", 2500), Duration::from_secs(1));
    // A flip costs the record that it hits, and one commit of a busy publisher may hold several messages.
    let lost = 500 - delivered.len();
    assert!(lost as u64 <= flips * 2, "{flips} flipped bits cost {lost} messages");
    assert!(!node.log().contains("panicked"), "{}", node.log());
}

#[test]
fn a_channel_whose_own_record_is_damaged_keeps_its_backlog() {
    let position = |path: &Path| fs::read(path).ok()?.windows(7).position(|bytes| bytes == b"billing");
    let mut node = Node::start();
    let mut audit = node.consumer("t", "audit", 10);
    node.http().post_ok("/channel/create?topic=t&channel=billing", "");
    node.client().publish_all("t", &["1", "2", "3"]);
    audit.finish_messages(3);
    wait::until("the catalogue has the channel", || position(&node.data_path().join("catalogue")).is_some());
    node.kill();

    let segment = &segments(&node)[0];
    flip(segment, position(segment).expect("the record that creates the channel") as u64);
    node.start_again();
    assert!(node.log().contains("journal damaged"), "{}", node.log());
    node.consumer("t", "billing", 10).collect(1..=3);
}

#[test]
fn no_flipped_bit_anywhere_keeps_a_node_from_starting_or_makes_it_panic() {
    let mut node = Options::new().arg("--segment-size=64KiB").start();
    node.consumer("t", "c", 0).settle();
    let mut producer = node.client();
    for i in 0..200 {
        producer.publish("t", load::body(&format!("m-{i}")));
    }
    node.restart();
    node.kill();
    let originals: Vec<(PathBuf, Vec<u8>)> = data_files(&node)
        .into_iter()
        .map(|path| (path.clone(), fs::read(&path).expect("readable")))
        .collect();
    for round in 0..40_u64 {
        for (path, bytes) in &originals {
            fs::write(path, bytes).expect("the file can be put back");
        }
        let (path, bytes) = &originals[(round % originals.len() as u64) as usize];
        // Even rounds damage the headers at the beginning, odd rounds any byte.
        let offset = if round % 2 == 0 { round * 3 } else { round * 2_654_435_761 } % bytes.len() as u64;
        flip(path, offset);
        let shown = format!("byte {offset} of {}", path.display());
        match node.try_start_again() {
            Ok(()) => {
                let delivered = load::drain(&mut node.consumer("t", "c", 2500), Duration::from_millis(200));
                assert!(delivered.keys().all(|key| key.starts_with("m-")), "{shown}: {delivered:?}");
                node.kill();
            }
            // Refusing is right where going on would lose undamaged data, but the node must name the damaged file.
            Err(said) => {
                assert!(said.contains(path.file_name().and_then(|n| n.to_str()).unwrap_or("?")), "{said}")
            }
        }
        assert!(!node.log().contains("panicked"), "{shown}: {}", node.log());
    }
}

#[test]
fn a_directory_of_a_later_version_is_refused_and_left_alone() {
    let mut node = Node::start();
    node.client().publish("t", "x");
    node.kill();
    let segment = segments(&node).pop().expect("a segment");
    let good = fs::read(&segment).expect("readable");
    let mut later = good.clone();
    later[8..12].copy_from_slice(&3_u32.to_le_bytes());
    let checksum = crc32(&later[..32]);
    later[32..36].copy_from_slice(&checksum.to_le_bytes());
    fs::write(&segment, &later).expect("the file can be written");
    let said = node.try_start_again().expect_err("a later format was read as if it were known");
    assert!(said.contains("format 3") && said.contains(".segment"), "{said}");
    assert!(fs::read(&segment).expect("readable") == later, "the file was changed");
    fs::write(&segment, &good).expect("the file can be written");
    node.start_again();
    assert_eq!(node.consumer("t", "c", 1).message().text(), "x");
}

/// A copy of the data directory that the first version of bruit left behind when it was killed.
fn first_version() -> tempfile::TempDir {
    let directory = tempfile::tempdir().expect("a temporary directory");
    for entry in fs::read_dir(tree::root().join("node/core/journal/golden/format-1")).expect("golden files") {
        let path = entry.expect("the golden files can be listed").path();
        let mut bytes = fs::read(&path).expect("readable");
        if path.extension().is_some_and(|extension| extension == "segment") {
            // The golden files are stored without the zeros at the end.
            bytes.resize(64 * 1024, 0);
        }
        let copy = directory.path().join(path.file_name().expect("a file"));
        fs::write(copy, bytes).expect("the file can be written");
    }
    directory
}

#[test]
fn a_directory_of_the_first_version_is_taken_over_whole() {
    let directory = first_version();
    let node = Options::new().data_path(directory.path()).start();
    assert_eq!(node.http().get("/stats?format=json").json()["mesh"]["node"], "47a7aa9190158b17");
    let topics = node.http().get("/topics").json();
    assert_eq!(topics["topics"], serde_json::json!(["emptied", "orders", "paused", "waiting"]));
    let is_paused = |stats: Option<serde_json::Value>| stats.is_some_and(|stats| stats["paused"] == true);
    assert!(is_paused(node.topic_stats("paused")) && is_paused(node.channel_stats("orders", "audit")));
    assert_eq!(texts(&node.consumer("waiting", "late", 3).finish_messages(3)), ["first", "second", "third"]);
    // Whether the other messages are due depends on the date of the test run.
    let mut left = BTreeSet::from([7, 8, 9, 10, 12, 13].map(|order| format!("order {order}")));
    let mut billing = node.consumer("orders", "billing", 1);
    while !left.is_empty() {
        let message = billing.message();
        left.remove(&message.text());
        billing.finish(&message.id);
    }
}

#[test]
fn a_record_of_a_later_version_is_left_out_only_where_that_loses_nothing() {
    let directory = first_version();
    let last = directory.path().join("00000000000000000002.segment");
    let good = fs::read(&last).expect("readable");
    // The last record.
    let (from, end) = (4552, 4552 + 88);
    let write_kind = |kind: u8| {
        let mut later = good.clone();
        later[from + 16] = kind;
        let checksum = crc32(&later[from + 8..end]);
        later[from + 4..from + 8].copy_from_slice(&checksum.to_le_bytes());
        fs::write(&last, later).expect("the file can be written");
    };
    write_kind(63);
    let (status, said) = Options::new().data_path(directory.path()).start_refused();
    assert_eq!(status.code(), Some(1), "{said}");
    assert!(
        said.contains("a record of kind 63") && said.contains("start the version that wrote it"),
        "{said}"
    );
    let path = directory.path().to_str().expect("plain characters");
    let dumped = bruit(&["journal", "dump", path]);
    assert_eq!(dumped.code, Some(0), "{dumped:?}");
    assert!(dumped.stdout.contains(":4552 unknown kind=63 change=0\n"), "{dumped:?}");
    let verified = bruit(&["journal", "verify", path]);
    assert!(verified.code == Some(0) && verified.stdout.contains("newer version"), "{verified:?}");
    write_kind(63 | 64);
    let node = Options::new().data_path(directory.path()).start();
    assert_eq!(node.channel_stats("orders", "billing").expect("it is there")["message_count"], 12);
}

#[test]
fn a_part_of_a_later_checkpoint_is_refused_where_leaving_it_out_would_lose_something() {
    let directory = first_version();
    let newest = directory.path().join("00000000000000000002.checkpoint");
    let mut later = fs::read(&newest).expect("readable");
    later.extend(b"\x3f\x06\0\0\0owners");
    later[8] = 2;
    let len = later.len() as u64 - 24;
    later[16..24].copy_from_slice(&len.to_le_bytes());
    let checksum = crc32(&[&later[..12], &later[16..]].concat());
    later[12..16].copy_from_slice(&checksum.to_le_bytes());
    fs::write(&newest, later).expect("the file can be written");
    let (status, said) = Options::new().data_path(directory.path()).start_refused();
    assert_eq!(status.code(), Some(1), "{said}");
    assert!(said.contains("2.checkpoint has a part of kind 63, which this version of bruit"), "{said}");
    let dumped = bruit(&["journal", "dump", directory.path().to_str().expect("plain characters")]);
    assert_eq!(dumped.code, Some(0), "{dumped:?}");
    assert!(dumped.stdout.contains("2.checkpoint checkpoint unknown part kind=63\n"), "{dumped:?}");
}

/// Checksum of a record, or of a segment's front block.
fn crc32(bytes: &[u8]) -> u32 {
    let update = |crc: u32, byte: &u8| {
        (0..8).fold(
            crc ^ u32::from(*byte),
            |crc, _| if crc & 1 == 1 { crc >> 1 ^ 0xEDB8_8320 } else { crc >> 1 },
        )
    };
    !bytes.iter().fold(u32::MAX, update)
}

#[test]
fn a_torn_tail_is_cut_at_the_last_whole_record() {
    let mut node = Options::new().arg("--segment-size=256KiB").start();
    node.consumer("t", "c", 0).settle();
    let mut producer = node.client();
    for i in 0..50 {
        producer.publish("t", load::body(&format!("m-{i}")));
    }
    node.kill();
    // Noise after the last record, as a torn write leaves it.
    let segment = segments(&node).pop().expect("a segment");
    let bytes = fs::read(&segment).expect("readable");
    let end = bytes.iter().rposition(|&byte| byte != 0).map_or(0, |at| at + 1) as u64;
    let file = OpenOptions::new().write(true).open(&segment).expect("the file can be opened");
    file.write_all_at(&[0xA5; 700], end.next_multiple_of(8)).expect("the file can be written");
    node.start_again();
    let delivered = load::drain(&mut node.consumer("t", "c", 2500), Duration::from_secs(1));
    assert_eq!(delivered.len(), 50);
    node.client().publish("t", load::body("m-50"));
    node.crash();
    let delivered = load::drain(&mut node.consumer("t", "c", 2500), Duration::from_secs(1));
    assert!(delivered.contains_key("m-50"), "{delivered:?}");
}

#[test]
fn journal_verify_tells_a_good_directory_from_a_damaged_one() {
    let mut node = Options::new().arg("--segment-size=64KiB").start();
    let mut producer = node.client();
    for i in 0..300 {
        producer.publish("t", load::body(&format!("m-{i}")));
    }
    node.kill();
    let path = node.data_path().to_str().expect("plain characters").to_owned();
    let ended = bruit(&["journal", "verify", &path]);
    assert_eq!(ended.code, Some(0), "{ended:?}");
    let segment = segments(&node).swap_remove(0);
    flip(&segment, written_offset(&segment, 5).expect("the first segment is full"));
    let ended = bruit(&["journal", "verify", &path]);
    assert!(matches!(ended.code, Some(1 | 4 | 5)), "damage was not reported: {ended:?}");
    let said = ended.stdout + &ended.stderr;
    let name = segment.file_name().and_then(|name| name.to_str()).expect("plain characters");
    assert!(said.contains(name), "the damaged file is not named: {said}");
    let ended = bruit(&["journal", "verify", "/nonexistent"]);
    assert_ne!(ended.code, Some(0), "{ended:?}");
}

#[test]
fn a_new_directory_is_small_and_grows_with_use() {
    const MIB: u64 = 1 << 20;
    let sizes =
        |files: Vec<PathBuf>| Vec::from_iter(files.iter().flat_map(fs::metadata).map(|file| file.len()));
    let mut node = Options::new().arg("--segment-size=64MiB").start();
    node.client().publish("t", "first");
    node.restart();
    let taken: u64 = sizes(data_files(&node)).iter().sum();
    assert!(taken < 7 * MIB, "{taken}");

    // Each batch is larger than the first segments.
    let (mut publisher, body) = (node.client(), "x".repeat(1_000_000));
    (0..8).for_each(|_| publisher.publish_all("t", &[body.as_str(); 4]));
    let grown = sizes(segments(&node));
    assert!(grown.iter().any(|size| *size >= 8 * MIB), "{grown:?}");
    node.crash();
    let received = node.consumer("t", "c", 100).finish_messages(33);
    assert!(received[1..].iter().all(|message| message.body == body.as_bytes()));
}

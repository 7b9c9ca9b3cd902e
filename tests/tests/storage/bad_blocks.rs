//! Real nodes and commands on a disk that cannot read one block.

use std::{collections::BTreeSet, fs, os::unix::fs::MetadataExt, path::Path, process::Command};

use bruit_tests::{
    Mesh, Node, Options, buffers,
    command::{self, Ended, bruit_with},
    data_directory::flip,
    health::doctor_says,
    sidecars::{beside, ready},
    wait,
};

/// A block in the middle of such a message has no part of another.
const SIZE: usize = 10_000;
const NAMES: [&str; 3] = ["before", "spoilt", "after"];

/// A library that makes reads fail, and the file that tells it which.
struct BadDisk(tempfile::TempDir);

impl BadDisk {
    fn new() -> Self {
        let disk = Self(tempfile::tempdir().unwrap());
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-Wall", "-Werror", "-xc", "-", "-o", &disk.path("library.so")]);
        let compiled = command::run(compiler, include_bytes!("bad_blocks.c"));
        assert_eq!(compiled.code, Some(0), "{compiled:?}");
        disk
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).to_str().unwrap().to_owned()
    }

    fn options(&self) -> Options {
        self.under(Options::new().arg("--cache-size=0"))
    }

    fn under(&self, options: Options) -> Options {
        options.variable("LD_PRELOAD", self.path("library.so")).variable("BAD_BLOCK", self.path("block"))
    }

    fn run(&self, args: &[&str]) -> Ended {
        bruit_with(args, &[("LD_PRELOAD", &self.path("library.so")), ("BAD_BLOCK", &self.path("block"))], b"")
    }

    /// Spoil the block that lies so many bytes behind a text, in a file whose name ends like this.
    fn spoil_at(&self, node: &Node, file: &str, text: &str, behind: usize) {
        self.spoil_in(node.data_path(), file, text, behind);
    }

    fn spoil_in(&self, dir: &Path, file: &str, text: &str, behind: usize) {
        let paths = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
        let place = paths.filter(|path| path.to_str().unwrap().ends_with(file)).find_map(|path| {
            let at = fs::read(&path).ok()?.windows(text.len()).position(|it| it == text.as_bytes())?;
            Some(format!("{} {}", fs::metadata(path).ok()?.ino(), (at + behind) / 4096 * 4096))
        });
        fs::write(self.path("block"), place.expect("the text is stored")).unwrap();
    }

    fn spoil(&self, node: &Node) {
        self.spoil_at(node, ".segment", "spoilt.", SIZE / 2);
    }

    fn heal(&self) {
        fs::remove_file(self.path("block")).unwrap();
    }
}

fn fill(node: &Node) {
    node.http().post_ok("/topic/create?topic=t", "");
    node.http().post_ok("/channel/create?topic=t&channel=c", "");
    for name in NAMES {
        node.client().publish("t", format!("{name:.<SIZE$}"));
    }
    wait::until("the mesh is safe", || is_safe(node));
}

fn is_safe(node: &Node) -> bool {
    node.http().get("/health/safe").status == 200
}

fn expect(node: &Node, channel: &str, names: &[&str]) {
    let came = node.consumer("t", channel, 10).finish_messages(names.len());
    let came = BTreeSet::from_iter(came.iter().map(|it| it.text().trim_end_matches('.').to_owned()));
    assert_eq!(came, names.iter().map(|name| (*name).to_owned()).collect());
}

#[test]
fn a_bad_block_of_an_owner_is_repaired_and_reported() {
    let disk = BadDisk::new();
    let mesh = Mesh::start_with(2, &disk.options());
    fill(&mesh[0]);
    disk.spoil(&mesh[0]);
    expect(&mesh[0], "c", &NAMES);

    let node = mesh[1].http_address().to_string();
    wait::until("doctor reports it", || {
        disk.run(&["doctor", "--node", &node]).stdout.contains("has found 1 damaged")
    });
    wait::until("the mesh is safe again", || is_safe(&mesh[0]));
}

#[test]
fn a_bad_block_of_a_replica_is_repaired_before_anybody_needs_it() {
    let disk = BadDisk::new();
    let mut mesh = Mesh::start_with(2, &disk.options());
    fill(&mesh[0]);
    disk.spoil(&mesh[1]);
    wait::until("the scrub finds it", || mesh[1].log().contains("are left out"));
    wait::until("the mesh is safe again", || is_safe(&mesh[1]));
    mesh[0].kill();
    expect(&mesh[1], "c", &NAMES);
}

#[test]
fn a_drain_leaves_no_bad_block_in_the_last_copy() {
    let disk = BadDisk::new();
    let mut mesh = Mesh::start_with(2, &disk.options());
    fill(&mesh[0]);
    disk.spoil(&mesh[1]);
    mesh[0].signal("USR2");
    assert!(mesh[0].wait_for_exit().success());
    expect(&mesh[1], "c", &NAMES);
}

#[test]
fn without_another_copy_a_bad_block_is_unsafe_until_it_works_again() {
    let disk = BadDisk::new();
    let mut node = disk.options().start();
    fill(&node);
    disk.spoil(&node);
    expect(&node, "c", &["before", "after"]);
    wait::until("the node is not safe", || !is_safe(&node));
    doctor_says(&node, 5, "Dismissing this gives them up");

    node.restart();
    wait::until("it finds the block again", || node.log().contains("are left out") && !is_safe(&node));
    disk.heal();
    expect(&node, "c", &["spoilt"]);
    wait::until("the node is safe again", || is_safe(&node));
}

#[test]
fn a_drain_waits_for_a_bad_block_until_its_finding_is_dismissed() {
    let disk = BadDisk::new();
    let mut node = disk.options().start();
    fill(&node);
    disk.spoil(&node);
    expect(&node, "c", &["before", "after"]);
    node.signal("USR2");
    wait::until("the drain says why it waits", || {
        node.log().contains("waiting for messages in unreadable blocks")
    });
    node.http().post(&format!("/mesh/dismiss?node={}", node.id()), "");
    assert!(node.wait_for_exit().success());
}

#[test]
fn commands_and_a_start_go_on_past_a_bad_block_and_name_it() {
    let disk = BadDisk::new();
    let mut node = disk.options().start();
    fill(&node);
    node.kill();
    disk.spoil(&node);
    let (data, named) = (node.data_path().to_str().unwrap(), "the disk cannot read 4096 bytes");

    let verified = disk.run(&["journal", "verify", data]);
    assert!(verified.code == Some(5) && verified.stdout.contains(named), "{verified:?}");
    let dumped = disk.run(&["journal", "dump", data, "--bodies"]);
    assert!(dumped.code == Some(4) && dumped.stderr.contains(named), "{}", dumped.stderr);
    assert_eq!(dumped.stdout.replace('.', ""), "before\nafter\n");

    let (backup, restored) = (disk.path("backup"), disk.path("restored"));
    let backed_up = disk.run(&["backup", &backup, "--data-path", data]);
    assert!(backed_up.code == Some(5) && backed_up.stdout.contains(named), "{backed_up:?}");
    assert_eq!(disk.run(&["restore", &backup, "--data-path", &restored]).code, Some(0));
    expect(&Options::new().data_path(restored).start(), "c", &["before", "after"]);

    node.start_again();
    assert!(node.log().contains(named) && !is_safe(&node), "{}", node.log());
    expect(&node, "c", &["before", "after"]);
}

#[test]
fn a_node_starts_with_a_bad_block_in_its_catalogue() {
    let disk = BadDisk::new();
    let mut node = disk.options().start();
    fill(&node);
    node.terminate();
    disk.spoil_at(&node, "catalogue", "bruit-names", 0);
    node.start_again();
    disk.heal();
    expect(&node, "c", &NAMES);
}

#[test]
fn dead_letters_outlive_a_flipped_bit_in_the_record_of_their_move() {
    let mut mesh = Mesh::start(2);
    fill(&mesh[0]);
    mesh[0].http().post_ok("/policies/set?pattern=t/c&key=expire&value=1ms%20dead", "");
    mesh[0].wait_for("t", "c.dead", "depth", 3);
    mesh[0].wait_until_done("t", "c");
    mesh[0].client().publish("other", "synced on both nodes");
    wait::until("the mesh is safe", || is_safe(&mesh[0]));
    mesh[0].kill();

    let data = mesh[0].data_path();
    let dump = command::bruit(&["journal", "dump", data.to_str().unwrap(), "--topic", "t"]).stdout;
    let (place, _) = dump.lines().find_map(|line| line.split_once(" given ")).expect("the move is recorded");
    let (file, offset) = place.split_once(':').unwrap();
    flip(&data.join(file), offset.parse::<u64>().unwrap() + 40);
    mesh[0].start_again();
    mesh[0].wait_for("t", "c.dead", "depth", 3);
    expect(&mesh[0], "c.dead", &NAMES);
}

/// Two nodes with nothing but history.
fn with_history(disk: &BadDisk) -> Mesh {
    let mesh = Mesh::start_with(2, &disk.options());
    mesh[0].http().post_ok("/policies/set?pattern=t&key=keep&value=1d", "");
    fill(&mesh[0]);
    mesh[0].http().post_ok("/channel/empty?topic=t&channel=c", "");
    mesh[0].client().publish("other", "synced on both nodes");
    mesh[0].http().post_ok("/topic/delete?topic=other", "");
    mesh
}

fn wait_for_history(node: &Node, count: usize) {
    wait::until("the history can be read", || {
        let read = node.http().post("/read?topic=t&from=first&wait=0s", "").json();
        read["messages"].as_array().is_some_and(|messages| messages.len() == count)
    });
}

fn drain_beside_spoilt_history(leaves: usize, stays: usize) {
    let disk = BadDisk::new();
    let mut mesh = with_history(&disk);
    disk.spoil(&mesh[stays]);
    mesh[leaves].signal("USR2");
    assert!(mesh[leaves].wait_for_exit().success());
    wait_for_history(&mesh[stays], NAMES.len());
}

#[test]
fn a_drain_leaves_no_bad_block_in_the_history_of_the_last_replica() {
    drain_beside_spoilt_history(0, 1);
}

#[test]
fn a_drain_of_the_last_replica_leaves_no_bad_block_in_the_history_of_the_owner() {
    drain_beside_spoilt_history(1, 0);
}

#[test]
fn the_history_of_an_absent_owner_comes_back_with_its_block() {
    let disk = BadDisk::new();
    let mut mesh = with_history(&disk);
    mesh[0].kill();
    wait_for_history(&mesh[1], NAMES.len());
    disk.spoil(&mesh[1]);
    wait::until("the scrub finds it", || mesh[1].log().contains("are left out"));
    wait_for_history(&mesh[1], NAMES.len() - 1);
    disk.heal();
    wait_for_history(&mesh[1], NAMES.len());
}

/// The files that have a text.
fn files_with(node: &Node, text: &str) -> usize {
    let paths = fs::read_dir(node.data_path()).unwrap().map(|entry| entry.unwrap().path());
    let segments = paths.filter(|path| path.extension().is_some_and(|it| it == "segment"));
    segments
        .filter_map(|path| fs::read(path).ok())
        .filter(|it| String::from_utf8_lossy(it).contains(text))
        .count()
}

fn copies(node: &Node) -> serde_json::Value {
    node.http().get("/mesh/copies?nodes=here").json()
}

/// Start one of two nodes with a bad block, and have it reclaim later segments. Return whether it has messages at risk then.
fn start_and_reclaim(disk: &BadDisk, mesh: &mut Mesh, hit: usize) -> bool {
    let join = format!("--join={}", mesh[1 - hit].gossip_address());
    let node = &mut mesh[hit];
    disk.spoil(node);
    node.start_again_with(join);
    expect(node, "c", &["before", "after"]);
    wait::until("its replica is heard", || copies(node)["have"] == 2);

    node.client().publish("busy", "soon reclaimed");
    wait::until("a later segment is reclaimed", || {
        node.client().publish("busy", "x".repeat(60_000));
        node.http().post_ok("/topic/empty?topic=busy", "");
        files_with(node, "soon reclaimed") == 0
    });
    copies(node)["at_risk"] != 0
}

fn expect_after_healing(disk: &BadDisk, node: &mut Node) {
    assert!(files_with(node, "spoilt.") > 0, "the segment is gone");
    disk.heal();
    node.restart();
    expect(node, "c", &["spoilt"]);
}

#[test]
fn a_start_keeps_a_bad_block_of_an_unreplicated_topic_although_its_replica_is_heard() {
    let disk = BadDisk::new();
    let mut mesh = Mesh::start_with(2, &disk.options().arg("--segment-size=64KiB"));
    mesh[0].http().post_ok("/policies/set?pattern=t&key=copies&value=1", "");
    fill(&mesh[0]);
    mesh[0].kill();
    let was_at_risk = start_and_reclaim(&disk, &mut mesh, 0);
    expect_after_healing(&disk, &mut mesh[0]);
    assert!(was_at_risk);
}

#[test]
fn a_start_keeps_a_bad_block_with_the_only_copy_of_an_absent_owner() {
    let disk = BadDisk::new();
    let options = disk.options().arg("--segment-size=64KiB");
    let mut mesh = Mesh::start_with(2, &options);
    // These two are each other's replicas, so neither waits for the owner at a start.
    mesh.iter().for_each(|node| wait::until("it has a replica", || copies(node)["have"] == 2));
    let mut owner = options.join(&mesh[0]).start();
    wait::until("the owner has a replica", || copies(&owner)["have"] == 2);
    fill(&owner);
    let replica = usize::from(files_with(&mesh[1], "spoilt.") > 0);
    // Otherwise the survivor would copy the messages to the third node.
    owner.signal("STOP");
    mesh[replica].kill();
    owner.kill();
    let was_at_risk = start_and_reclaim(&disk, &mut mesh, replica);
    expect_after_healing(&disk, &mut mesh[replica]);
    assert!(was_at_risk);
}

#[test]
fn a_start_with_a_bad_block_is_safe_again_once_the_other_node_has_sent_its_copies() {
    for hit in [0, 1] {
        let disk = BadDisk::new();
        let mut mesh = Mesh::start_with(2, &disk.options());
        fill(&mesh[0]);
        mesh[hit].kill();
        disk.spoil(&mesh[hit]);
        mesh[hit].start_again();
        wait::until("the mesh is safe again", || is_safe(&mesh[hit]));
        expect(&mesh[hit], "c", &NAMES);
    }
}

#[test]
fn a_buffer_forwards_past_a_bad_block_and_then_what_it_can_read_again() {
    let (disk, dir, node) = (BadDisk::new(), tempfile::tempdir().unwrap(), Node::start());
    let mut sidecar = ready(buffers::cut_off(&dir));
    for name in NAMES {
        sidecar.client().publish("t", format!("{name:.<SIZE$}"));
    }
    sidecar.terminate();
    disk.spoil_in(&dir.path().join("buffer"), ".segment", "spoilt.", SIZE / 2);

    let mut sidecar = ready(disk.under(buffers::buffered(beside(&node), &dir)));
    buffers::wait_for(&sidecar, "/messages", 0);
    sidecar.restart();
    buffers::wait_for(&sidecar, "/messages", 0);
    assert_eq!(sidecar.http().get("/health/empty").json()["reasons"][0]["code"], "damaged");
    disk.heal();
    expect(&node, "c", &NAMES);

    sidecar.kill();
    disk.spoil_in(&dir.path().join("buffer"), "node", "bruit-identity", 0);
    sidecar.start_again();
}

//! A node starts from a backup, or a copy of it is started by mistake.

use std::{collections::BTreeSet, path::PathBuf};

use bruit_tests::{
    Mesh, Node, Options, accept_alone,
    command::bruit,
    copies::{bring_back, copies, copying, destroy, wait_until_safe},
    events::events,
    health::{doctor_says, stop_once_known},
    messages::{fill, finish_all},
    wait,
};
use tempfile::TempDir;

struct Backup(TempDir);

impl Backup {
    fn of(node: &Node) -> Self {
        let backup = Self(tempfile::tempdir().unwrap());
        backup.run("backup", node.data_path().to_owned());
        backup
    }

    fn run(&self, command: &str, data: PathBuf) {
        let ended = bruit(&[command, self.0.path().to_str().unwrap(), "--data-path", data.to_str().unwrap()]);
        assert_eq!(ended.code, Some(0), "{ended:?}");
    }

    /// Replace the disk of a node, which stays stopped.
    fn restore(&self, node: &mut Node) {
        destroy(node);
        self.run("restore", node.data_path().to_owned());
    }
}

/// Publish to the first node, and return the bodies.
fn publish(mesh: &Mesh, prefix: &str) -> BTreeSet<String> {
    let bodies: Vec<String> = (0..50).map(|number| format!("{prefix} {number}")).collect();
    mesh[0].client().publish_all("t", &bodies);
    bodies.into_iter().collect()
}

fn bring_back_replica(mesh: &mut Mesh) {
    let seed = mesh[0].gossip_address();
    mesh[1].start_again_with(format!("--join={seed}"));
}

#[test]
fn a_node_that_is_restored_while_its_replica_is_down_reuses_no_number_however_often_it_restarts() {
    accept_alone();
    let mut mesh = copying(2, &Options::new());
    let mut bodies = fill(&mesh[0], "t", 10);
    let backup = Backup::of(&mesh[0]);
    bodies.extend(publish(&mesh, "after the backup"));
    wait_until_safe(&mesh[0]);
    mesh[1].terminate();
    backup.restore(&mut mesh[0]);
    mesh[0].start_again();
    bodies.extend(publish(&mesh, "after the restore"));
    mesh[0].restart();
    bring_back_replica(&mut mesh);
    mesh[0].wait_for("t", "c", "depth", 110);
    finish_all(&mut mesh[0].consumer("t", "c", 20), bodies);
}

#[test]
fn doctor_misses_what_a_backup_lacks_until_a_replica_has_brought_it_back() {
    let mut mesh = copying(2, &Options::new());
    let witness = Options::new().arg("--hold-copies=false").arg("--warn-after=0s").join(&mesh[0]).start();
    wait::until("it knows both", || witness.alive().len() == 3);
    let backup = Backup::of(&mesh[0]);
    fill(&mesh[0], "t", 50);
    wait_until_safe(&mesh[0]);
    mesh[1].terminate();
    stop_once_known(&mesh[0], &witness, "last had 50 unfinished messages");

    backup.restore(&mut mesh[0]);
    mesh[0].start_again_with(format!("--join={}", witness.gossip_address()));
    doctor_says(&witness, 5, "has come back without its newest messages of t");
    bring_back_replica(&mut mesh);
    // The finding about the stopped replica may end first.
    wait::until("the finding ends", || {
        let ended = events(&witness, "finding_ended");
        ended.iter().any(|event| event["text"].as_str().unwrap().ends_with("have turned up"))
    });
}

#[test]
fn a_topic_that_is_newer_than_the_backup_keeps_its_messages_when_it_is_published_to_again() {
    accept_alone();
    let mut mesh = copying(2, &Options::new());
    let backup = Backup::of(&mesh[0]);
    let mut bodies = fill(&mesh[0], "t", 50);
    wait_until_safe(&mesh[0]);
    mesh[1].terminate();
    backup.restore(&mut mesh[0]);
    mesh[0].start_again();
    bodies.extend(publish(&mesh, "after the restore"));
    bring_back_replica(&mut mesh);
    finish_all(&mut mesh[0].consumer("t", "c", 20), bodies);
}

#[test]
fn a_node_is_let_in_although_the_mesh_has_seen_many_starts_since_its_backup() {
    let mut mesh = copying(2, &Options::new());
    let backup = Backup::of(&mesh[0]);
    for _ in 0..6 {
        mesh[0].terminate();
        bring_back(&mut mesh);
        mesh.wait_until_whole();
    }
    backup.restore(&mut mesh[0]);
    bring_back(&mut mesh);
    mesh.wait_until_whole();
    wait::until("it has a replica", || copies(&mesh[0])["holders"][0]["complete"] == true);
}

#[test]
fn a_node_that_is_restored_twice_does_not_go_on_answering_for_a_retired_one() {
    let mut mesh = copying(2, &Options::new().arg("--events=false"));
    let backup = Backup::of(&mesh[0]);
    backup.restore(&mut mesh[0]);
    bring_back(&mut mesh);
    mesh.wait_until_whole();

    // Which of the two serves a sidecar depends on its id.
    let mut waiting = 0;
    while !mesh[0].log().contains("this node serves") {
        let flags = Options::new().arg("--hold-copies=false").arg("--drain-on-stop").arg("--events=false");
        let mut sidecar = flags.join(&mesh[1]).start();
        wait::until("it knows both", || sidecar.alive().len() == 3);
        waiting += fill(&sidecar, "t", 5).len();
        assert!(sidecar.terminate().success());
    }
    let shown = |node: &Node| {
        node.http().get("/mesh/queues?topic=t").json()["topics"][0]["channels"][0]["depth"].clone()
    };
    wait::until("the backlog is shown", || shown(&mesh[1]) == waiting);
    mesh.iter().for_each(wait_until_safe);

    backup.restore(&mut mesh[0]);
    bring_back(&mut mesh);
    mesh.wait_until_whole();
    wait::until("the backlog is shown again", || shown(&mesh[1]) == waiting);
}

#[test]
fn a_clone_of_a_running_node_is_refused_and_both_say_so() {
    let mesh = copying(2, &Options::new());
    let address = format!("self {}", mesh[0].gossip_address());
    wait::until("the node has saved its address", || {
        std::fs::read_to_string(mesh[0].data_path().join("peers")).is_ok_and(|text| text.contains(&address))
    });
    let clone = tempfile::tempdir().unwrap();
    Backup::of(&mesh[0]).run("restore", clone.path().to_owned());
    let (status, said) = Options::new().data_path(clone.path()).join(&mesh[1]).start_refused();
    assert!(!status.success() && said.contains("is a copy of its data directory"), "{said}");
    wait::until("the original says so", || mesh[0].log().contains("runs under this node's id"));
    assert!(mesh[0].dropped("same-node") > 0);
    doctor_says(&mesh[1], 5, "has a clone that refuses to start");
    fill(&mesh[0], "t", 5);
    wait_until_safe(&mesh[0]);
}

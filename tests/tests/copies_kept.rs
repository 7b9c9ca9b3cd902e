//! Replicas come and go, and none gives up a copy that no other node has.

use std::{collections::BTreeSet, fs, os::unix::fs::FileExt};

use bruit_tests::{Node, Options, wait};

use crate::copies::{copies, copying, destroy, fill, finish_all, wait_until_safe};

/// Wait until `replica` has everything of `node`, and is its only replica.
fn wait_for_replica(node: &Node, replica: &Node) {
    let id = replica.id();
    wait::until("the node has this replica and no other", || {
        let holders = &copies(node)["holders"];
        holders[0]["node"] == id && holders[0]["complete"] == true && holders[1].is_null()
    });
}

/// How many unfinished messages of `owner` a node keeps.
fn kept(node: &Node, owner: &str) -> u64 {
    let owners = copies(node)["owners"].as_array().cloned().unwrap_or_default();
    owners.iter().filter(|one| one["node"] == owner).filter_map(|one| one["messages"].as_u64()).sum()
}

/// Flip a bit of the message with this body, on the disk of a running node.
fn rot(node: &Node, body: &str) {
    let paths = fs::read_dir(node.data_path()).unwrap().map(|entry| entry.unwrap().path());
    for path in paths.filter(|path| path.extension().is_some_and(|extension| extension == "segment")) {
        let bytes = fs::read(&path).unwrap();
        if let Some(at) = bytes.windows(body.len()).position(|bytes| bytes == body.as_bytes()) {
            let file = fs::OpenOptions::new().write(true).open(path).unwrap();
            file.write_all_at(&[bytes[at] ^ 1], at as u64).unwrap();
            return file.sync_all().unwrap();
        }
    }
    panic!("{body} is in no segment");
}

#[test]
fn a_replica_that_returns_is_not_released_before_it_has_given_back_what_is_damaged() {
    let mut mesh = copying(2, &Options::new().arg("--cache-size=64KiB"));
    mesh.push(Options::new().join(&mesh[0]).start());
    mesh.wait_until_whole();
    let mut bodies: BTreeSet<String> = fill(&mesh[0], "t", 10);
    for body in ["rotten".to_owned(), "x".repeat(100_000)] {
        mesh[0].client().publish("t", &body);
        bodies.insert(body);
    }
    wait_until_safe(&mesh[0]);
    let owner = mesh[0].id();
    let has_one_replica = |one: &Node, other: &Node| kept(one, &owner) == 12 && kept(other, &owner) == 0;
    // On a busy machine, the other node may have stood in already.
    let mut replica = None;
    wait::until("one node has the copies", || {
        replica = [1, 2].into_iter().find(|one| has_one_replica(&mesh[*one], &mesh[3 - one]));
        replica.is_some()
    });
    let replica = replica.unwrap();
    rot(&mesh[0], "rotten");
    mesh[replica].terminate();
    wait_for_replica(&mesh[0], &mesh[3 - replica]);
    mesh[replica].start_again();
    wait::until("one is released, and the other has everything", || {
        has_one_replica(&mesh[1], &mesh[2]) || has_one_replica(&mesh[2], &mesh[1])
    });
    finish_all(&mut mesh[0].consumer("t", "c", 5), bodies);
}

/// Start a node whose id repeats one digit. Ids decide which replicas a node prefers.
fn node_with_id(digit: char, seed: Option<&Node>) -> Node {
    let mut node = Options::new().arg("--events=false").start();
    let (drawn, file) = (node.id(), node.data_path().join("node"));
    node.terminate();
    let identity = fs::read_to_string(&file).unwrap().replace(&drawn, &digit.to_string().repeat(16));
    fs::write(file, identity).unwrap();
    match seed {
        Some(seed) => node.start_again_with(format!("--join={}", seed.gossip_address())),
        None => node.start_again(),
    }
    node
}

#[test]
fn what_a_replica_fetches_after_a_failover_reaches_its_own_replica() {
    // The owner prefers `first`, then `stand_in`. `first` prefers `last`.
    let first = node_with_id('2', None);
    let last = node_with_id('4', Some(&first));
    wait_for_replica(&first, &last);
    let stand_in = node_with_id('5', Some(&first));
    let mut owner = node_with_id('1', Some(&first));
    let id = owner.id();
    wait::until("the owner could choose any node", || {
        owner.member_rows().iter().filter(|row| row["tcp_port"].as_u64() > Some(0)).count() == 4
    });
    fill(&owner, "t", 10);
    wait_until_safe(&owner);
    first.signal("STOP");
    owner.client().publish("t", "unconfirmed");
    wait::until("another node stands in", || kept(&stand_in, &id).max(kept(&last, &id)) == 11);
    fill(&owner, "t", 100);
    wait_until_safe(&owner);
    destroy(&mut owner);
    first.signal("CONT");
    wait::until("two nodes have all messages, and the third has none", || {
        let mut counts = [&first, &stand_in, &last].map(|node| kept(node, &id));
        counts.sort_unstable();
        counts == [0, 111, 111]
    });
}

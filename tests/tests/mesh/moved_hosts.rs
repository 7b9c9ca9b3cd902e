//! Nodes that start with another cluster name or secret than before: moved to another mesh, or in one that has changed them.

use std::{collections::BTreeSet, fs};

use bruit_tests::{Mesh, Node, Options, command::asked, health::doctor_says, mesh::secret_file, wait};

const EXPIRE: &str = "/policies/set?pattern=*/*&key=expire&value=1h";
const REFUSAL: &str = "does not join";

fn named(name: &str) -> Options {
    Options::new().arg(format!("--cluster-name={name}"))
}

/// A mesh with the channel `t/c`, after these requests.
fn staging(count: usize, requests: &[&str]) -> Mesh {
    let mesh = Mesh::start_with(count, &named("staging"));
    for target in ["/topic/create?topic=t", "/channel/create?topic=t&channel=c"].iter().chain(requests) {
        mesh[0].http().post_ok(target, "");
    }
    mesh.agreement("/policies");
    mesh
}

/// Start a node's directory with nothing but these settings.
fn restarted(node: &mut Node, options: Options) -> Node {
    if node.is_running() {
        node.terminate();
    }
    options.data_path(node.data_path()).start()
}

fn policies(node: &Node) -> usize {
    node.http().get("/policies").json()["policies"].as_array().unwrap().len()
}

fn expect_together(nodes: &[&Node]) {
    let all: BTreeSet<String> = nodes.iter().map(|node| node.id()).collect();
    wait::until("each sees the others", || nodes.iter().all(|node| node.alive() == all));
}

fn expect_apart(moved: &Node, production: &Node) {
    wait::wait_for_log(moved, REFUSAL);
    let received = || production.mesh_stats()["packets_in"].as_u64().unwrap();
    let before = received();
    wait::until("it has called again", || received() > before + 2);
    assert_eq!((production.members().len(), policies(production)), (1, 0));
}

#[test]
fn a_moved_host_serves_its_own_clients_until_a_user_confirms() {
    let (mut staging, production) = (staging(2, &[EXPIRE]), named("production").start());
    let mut moved = restarted(&mut staging[0], named("production").join(&production));
    doctor_says(&moved, 5, "whose policies would apply to all nodes");
    assert!(moved.http().get("/ui/data").text().contains("other_mesh"));
    moved.client().publish("t", "here");
    assert_eq!(moved.consumer("t", "c", 1).message().text(), "here");
    moved.crash();
    expect_apart(&moved, &production);

    moved.http().post_ok(&format!("/mesh/join?peer={}", production.gossip_address()), "");
    moved.restart();
    wait::until("production has the policy", || policies(&production) == 1);
    assert!(!moved.log().contains(REFUSAL));
}

#[test]
fn a_host_with_another_secret_turns_callers_away_and_can_go_back() {
    let (_folder, secret) = secret_file('1');
    let mut staging = staging(2, &[EXPIRE]);
    let mut moved = restarted(&mut staging[0], named("staging").secret(&secret));
    let production = named("staging").secret(&secret).join(&moved).start();
    doctor_says(&moved, 5, REFUSAL);
    assert_eq!((production.members().len(), policies(&production)), (1, 0));

    // It needs no former member for that.
    staging[1].kill();
    let back = restarted(&mut moved, named("staging"));
    expect_together(&[&back, &named("staging").join(&back).start()]);
}

#[test]
fn pauses_deletions_and_unset_policies_keep_a_host_out_too() {
    let production = named("production").start();
    let cases: [(&[&str], &str); 3] = [
        (&["/channel/pause?topic=t&channel=c"], "pauses"),
        (&["/channel/delete?topic=t&channel=c"], "deletions"),
        (&[EXPIRE, "/policies/unset?pattern=*/*&key=expire"], "policies"),
    ];
    for (requests, kind) in cases {
        let mut staging = staging(2, requests);
        let moved = restarted(&mut staging[0], named("production").join(&production));
        wait::wait_for_log(&moved, &format!("whose {kind} would"));
    }
    assert_eq!(production.members().len(), 1);
}

#[test]
fn hosts_that_are_moved_together_do_not_vouch_for_each_other() {
    let (mut staging, production) = (staging(2, &[EXPIRE]), named("production").start());
    // A silent seed says nothing about its mesh.
    production.signal("STOP");
    let first = restarted(&mut staging[0], named("production").join(&production));
    let second = restarted(&mut staging[1], named("production").join(&production).join(&first));
    expect_together(&[&first, &second]);
    production.signal("CONT");
    expect_apart(&second, &production);

    first.http().post_ok(&format!("/mesh/join?peer={}", production.gossip_address()), "");
    expect_together(&[&first, &second, &production]);
}

#[test]
fn a_moved_host_that_brings_only_queues_joins() {
    let (mut staging, production) = (staging(2, &[]), named("production").start());
    let moved = restarted(&mut staging[0], named("production").join(&production));
    expect_together(&[&moved, &production]);
}

#[test]
fn a_renamed_mesh_comes_together_and_takes_new_nodes() {
    for is_at_once in [false, true] {
        let mut mesh = staging(3, &[EXPIRE]);
        if is_at_once {
            (0..3).for_each(|place| mesh[place].kill());
        }
        let first = restarted(&mut mesh[0], named("renamed"));
        let second = restarted(&mut mesh[1], named("renamed").join(&first));
        let new = named("renamed").join(&second).start();
        expect_together(&[&first, &second, &new]);
        let third = restarted(&mut mesh[2], named("renamed").join(&first));
        expect_together(&[&first, &second, &third, &new]);
    }
}

#[test]
fn a_renamed_seed_takes_new_nodes_unless_it_had_other_seeds_before() {
    for was_seed in [true, false] {
        let mut mesh = staging(2, &[EXPIRE]);
        let (own, other) = (mesh[0].gossip_address(), mesh[1].gossip_address());
        let in_place = |name| named(name).arg(format!("--gossip-address={own}"));
        let seed = if was_seed { own } else { other };
        let mut server = restarted(&mut mesh[0], in_place("staging").join_address(seed));
        expect_together(&[&server, &mesh[1]]);

        // The other node stands for the sidecars, which come back with empty directories.
        let server = restarted(&mut server, in_place("renamed").join_address(own));
        let new = named("renamed").join(&server).start();
        if was_seed {
            expect_together(&[&server, &new]);
        } else {
            doctor_says(&server, 5, REFUSAL);
            assert_eq!((new.members().len(), policies(&new)), (1, 0));
        }
    }
}

#[test]
fn a_host_stays_out_if_its_unchanged_seed_leads_to_another_mesh() {
    let mut staging = staging(2, &[EXPIRE]);
    let seed = staging[0].gossip_address();
    staging[0].terminate();
    let production = named("production").arg(format!("--gossip-address={seed}")).start();
    let moved = restarted(&mut staging[1], named("production").join_address(seed));
    expect_apart(&moved, &production);
}

#[test]
fn a_node_that_has_missed_a_rotation_joins_with_the_new_secret() {
    let [(_old_folder, old), (_new_folder, new)] = ['1', '2'].map(secret_file);
    let mut mesh = Mesh::start_with(2, &Options::new().secret(&old));
    mesh[1].http().post_ok(EXPIRE, "");
    mesh[1].terminate();
    let login = format!("--cluster-secret-file={}", old.display());
    let key = |words: &[&str]| asked(&mesh[0], &[&["key"], words, &[&login, "-o", "json"]].concat()).stdout;
    let installed = key(&["install", fs::read_to_string(&new).unwrap().trim()]);
    let installed: serde_json::Value = serde_json::from_str(&installed).unwrap();
    key(&["use", installed["fingerprint"].as_str().unwrap(), "--force"]);

    // Its only seed has joined meanwhile.
    let seed = Options::new().secret(&new).join(&mesh[0]).start();
    expect_together(&[&mesh[0], &seed]);
    let late = restarted(&mut mesh[1], Options::new().secret(&new).join(&seed));
    expect_together(&[&mesh[0], &seed, &late]);
}

#[test]
fn a_lone_node_gets_a_secret_and_its_first_peer() {
    let (_folder, secret) = secret_file('1');
    let (mut lone, peer) = (staging(1, &[EXPIRE]), named("production").secret(&secret).start());
    let _grown = restarted(&mut lone[0], named("production").secret(&secret).join(&peer));
    wait::until("the peer has the policy", || policies(&peer) == 1);
}

#[test]
fn a_directory_of_an_earlier_release_joins_nodes_that_it_has_never_met() {
    let mut mesh = staging(2, &[EXPIRE]);
    mesh[0].terminate();
    mesh[1].kill();
    let path = mesh[0].data_path().join("peers");
    let peers = fs::read_to_string(&path).unwrap();
    fs::write(&path, String::from_iter(peers.split_inclusive('\n').filter(|it| !it.starts_with("cluster "))))
        .unwrap();

    let successor = named("staging").start();
    expect_together(&[&restarted(&mut mesh[0], named("staging").join(&successor)), &successor]);
}

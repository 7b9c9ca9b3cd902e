//! Nodes that start with another cluster name or secret than before: moved to another mesh, or in one that has changed them.

use std::{collections::BTreeSet, fs, time::Duration};

use bruit_tests::{
    Mesh, Node, Options, accept_alone,
    command::asked,
    health::{self, doctor_says},
    mesh::secret_file,
    wait,
};

const EXPIRE: &str = "/policies/set?pattern=*/*&key=expire&value=1h";
const REFUSAL: &str = "does not join";
/// More time than a probation takes to give up on a defunct seed.
const GIVEN_UP: Duration = Duration::from_secs(4);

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

/// Make a stopped node's list of peers look as that of a release which lacks a line.
fn remove_line(node: &Node, start: &str) {
    let path = node.data_path().join("peers");
    let peers = fs::read_to_string(&path).unwrap();
    fs::write(&path, String::from_iter(peers.split_inclusive('\n').filter(|it| !it.starts_with(start))))
        .unwrap();
}

/// An address at which nothing responds, and the flag that makes it a seed.
#[expect(clippy::disallowed_types, reason = "a seed is outside of the node: its socket is real")]
fn dead_seed() -> (std::net::UdpSocket, String) {
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let flag = format!("--join={}", socket.local_addr().unwrap());
    (socket, flag)
}

/// Two nodes with a policy and this further seed, after both have stopped.
fn stopped_pair(seed: &str) -> Mesh {
    let mut mesh = Mesh::start_with(2, &Options::new().arg(seed));
    mesh[0].http().post_ok(EXPIRE, "");
    mesh.agreement("/policies");
    let has_saved = |node: &Node| {
        fs::read_to_string(node.data_path().join("peers")).is_ok_and(|it| it.contains("seeds "))
    };
    wait::until("they have saved their seeds", || mesh.iter().all(has_saved));
    (0..2).for_each(|place| _ = mesh[place].terminate());
    mesh
}

/// Start both nodes again at their addresses, with these further flags.
fn start_pair(mesh: &mut Mesh, flags: &[&str]) {
    for place in 0..2 {
        let address = format!("--gossip-address={}", mesh[place].gossip_address());
        mesh[place].start_again_with_all(&[flags, &[&address]].concat());
    }
    expect_together(&[&mesh[0], &mesh[1]]);
}

#[test]
fn a_moved_host_serves_its_own_clients_until_a_user_confirms() {
    accept_alone();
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
    remove_line(&mesh[0], "cluster ");

    let successor = named("staging").start();
    expect_together(&[&restarted(&mut mesh[0], named("staging").join(&successor)), &successor]);
}

#[test]
fn a_seed_that_was_dead_before_does_not_close_a_mesh_with_a_new_secret() {
    let ((_socket, seed), (_folder, secret)) = (dead_seed(), secret_file('1'));
    let mut mesh = stopped_pair(&seed);
    start_pair(&mut mesh, &[&format!("--cluster-secret-file={}", secret.display())]);
    expect_together(&[&mesh[0], &mesh[1], &Options::new().secret(&secret).join(&mesh[0]).start()]);
}

#[test]
fn a_seed_that_had_no_address_before_does_not_close_a_renamed_mesh() {
    // The label is too long for DNS, so no server is asked.
    let mut mesh = stopped_pair(&format!("--join={}.invalid", "x".repeat(64)));
    start_pair(&mut mesh, &["--cluster-name=renamed"]);
    expect_together(&[&mesh[0], &mesh[1], &named("renamed").join(&mesh[0]).start()]);
}

#[test]
fn dead_seeds_do_not_close_a_mesh_whose_directories_are_from_0_6_0() {
    let (_socket, dead) = dead_seed();
    for seed in [dead, format!("--join={}.invalid", "x".repeat(64))] {
        let mut mesh = stopped_pair(&seed);
        mesh.iter().for_each(|node| remove_line(node, "silent "));
        start_pair(&mut mesh, &["--cluster-name=renamed"]);
        expect_together(&[&mesh[0], &mesh[1], &named("renamed").join(&mesh[0]).start()]);
    }
}

#[test]
fn a_seed_that_was_silent_before_keeps_hosts_out_if_it_is_another_mesh() {
    let production = named("production").start();
    let mut mesh = stopped_pair(&format!("--join={}", production.gossip_address()));
    start_pair(&mut mesh, &["--cluster-name=production"]);
    wait::pause(GIVEN_UP);
    expect_apart(&mesh[0], &production);
}

#[test]
fn moved_hosts_stay_out_while_their_new_seed_is_down_even_if_they_got_it_first() {
    let (_socket, seed) = dead_seed();
    let (mut mesh, production) = (stopped_pair(&seed), named("production").start());
    production.signal("STOP");
    start_pair(&mut mesh, &[&format!("--join={}", production.gossip_address())]);
    (0..2).for_each(|place| _ = mesh[place].terminate());
    start_pair(&mut mesh, &["--cluster-name=production"]);
    wait::pause(GIVEN_UP);
    production.signal("CONT");
    expect_apart(&mesh[0], &production);
}

#[test]
fn the_last_node_takes_new_ones_after_its_seed_has_retired() {
    let mut mesh = staging(2, &[EXPIRE]);
    let seed = mesh[0].gossip_address();
    mesh[0].signal("USR2");
    mesh[0].wait_for_exit();
    let last = restarted(&mut mesh[1], named("renamed").join_address(seed));
    expect_together(&[&last, &named("renamed").join(&last).start()]);
}

#[test]
fn a_probation_is_reported_from_its_start_and_on_both_sides_until_its_command_ends_it() {
    let [(_old_socket, old_seed), (_new_socket, new_seed)] = [dead_seed(), dead_seed()];
    let mut mesh = stopped_pair(&old_seed);
    start_pair(&mut mesh, &["--cluster-name=renamed", &new_seed, "--warn-after=30m"]);
    wait::wait_for_log(&mesh[0], "is on probation");

    // At first, it fails no script.
    let peer = mesh[1].gossip_address().to_string();
    let command = format!("`bruit join {peer}`");
    doctor_says(&mesh[0], 0, &command);
    mesh[0].terminate();
    mesh[0].start_again_with("--warn-after=0s");
    wait::until("it is a finding", || asked(&mesh[0], &["doctor", "-o", "json"]).stdout.contains(&command));
    doctor_says(&mesh[0], 5, &command);
    health::wait_for(&mesh[0], "safe", &[]);

    let turned_away = format!("is turned away by {}, which is on probation", mesh[0].gossip_address());
    let new = named("renamed").arg("--warn-after=0s").join(&mesh[0]).start();
    wait::wait_for_log(&new, &turned_away);
    doctor_says(&new, 5, &turned_away);
    // New nodes that have found each other do not take themselves for the mesh.
    let second = named("renamed").arg("--warn-after=0s").join(&new).start();
    expect_together(&[&new, &second]);
    doctor_says(&second, 5, &turned_away);

    assert_eq!(asked(&mesh[0], &["join", &peer]).code, Some(0));
    expect_together(&[&mesh[0], &mesh[1], &new, &second]);
    wait::until("it is over", || !asked(&new, &["doctor", "-o", "table"]).stdout.contains("probation"));
}

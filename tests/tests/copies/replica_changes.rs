//! Replicas come and go, and none gives up a copy that no other node has.

use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use bruit_tests::{
    Node, Options, accept_alone,
    command::asked,
    copies::{copies, copying, destroy, kept, wait_until_safe},
    events,
    messages::{fill, finish_all},
    wait,
};

/// Wait until `replica` has everything of `node`, and is its only replica.
fn wait_for_replica(node: &Node, replica: &Node) {
    let id = replica.id();
    wait::until("the node has this replica and no other", || {
        let holders = &copies(node)["holders"];
        holders[0]["node"] == id && holders[0]["complete"] == true && holders[1].is_null()
    });
}

/// The segment that has a message with this body, and where.
fn place_of(node: &Node, body: &str) -> Option<(PathBuf, usize)> {
    let paths = fs::read_dir(node.data_path()).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.extension().is_some_and(|extension| extension == "segment")).find_map(|path| {
        let at = fs::read(&path).ok()?.windows(body.len()).position(|bytes| bytes == body.as_bytes())?;
        Some((path, at))
    })
}

/// Flip a bit of the message with this body, on the disk of a running node.
fn rot(node: &Node, body: &str) {
    let (path, at) = place_of(node, body).unwrap();
    let file = fs::OpenOptions::new().write(true).open(path).unwrap();
    file.write_all_at(&[body.as_bytes()[0] ^ 1], at as u64).unwrap();
    file.sync_all().unwrap();
}

/// Publish 12 messages, of which "rotten" is in no block that will be written again, and wait until they are copied.
fn fill_around_rotten(node: &Node) -> BTreeSet<String> {
    let mut bodies = fill(node, "t", 10);
    for body in ["rotten".to_owned(), "x".repeat(100_000)] {
        node.client().publish("t", &body);
        bodies.insert(body);
    }
    wait_until_safe(node);
    bodies
}

#[test]
fn a_replica_that_returns_is_not_released_before_it_has_given_back_what_is_damaged() {
    let mut mesh = copying(2, &Options::new().arg("--cache-size=64KiB"));
    mesh.push(Options::new().join(&mesh[0]).start());
    mesh.wait_until_whole();
    let bodies = fill_around_rotten(&mesh[0]);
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

#[test]
fn the_last_replica_retires_only_once_it_has_given_back_what_is_damaged() {
    let mut mesh = copying(2, &Options::new());
    // Let the first pass over the disk go by. The next one comes ten seconds later.
    wait::pause(Duration::from_secs(3));
    let bodies = fill_around_rotten(&mesh[0]);
    rot(&mesh[0], "rotten");

    let ended = asked(&mesh[1], &["drain", "--wait"]);
    assert_eq!(ended.code, Some(0), "{ended:?}");
    destroy(&mut mesh[1]);
    mesh[0].restart();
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

#[test]
fn a_damaged_copy_is_replaced_before_it_is_needed() {
    let mut mesh = copying(2, &Options::new().arg("--events=false"));
    let mut bodies = fill(&mesh[0], "t", 10);
    for body in ["rotten".to_owned(), "x".repeat(100_000)] {
        mesh[0].client().publish("t", &body);
        bodies.insert(body);
    }
    wait_until_safe(&mesh[0]);
    rot(&mesh[1], "rotten");
    wait::until("the replica has the message again", || place_of(&mesh[1], "rotten").is_some());
    wait_until_safe(&mesh[0]);
    destroy(&mut mesh[0]);
    finish_all(&mut mesh[1].consumer("t", "c", 5), bodies);
}

fn free_kib(path: &Path) -> u64 {
    let listing = Command::new("df").arg("-Pk").arg(path).output().expect("df is installed").stdout;
    let listing = String::from_utf8_lossy(&listing);
    let available = listing.lines().nth(1).and_then(|line| line.split_whitespace().nth(3));
    available.and_then(|kib| kib.parse().ok()).expect("df lists the free space")
}

#[test]
fn a_replica_without_room_takes_no_messages_but_learns_what_is_finished() {
    accept_alone();
    let mut mesh = copying(2, &Options::new());
    let id = mesh[0].id();
    let bodies = fill(&mesh[0], "t", 50);
    wait_until_safe(&mesh[0]);
    // Copies need twice this much room, and its own publishers need it once.
    let floor = free_kib(mesh[1].data_path()) / 10 * 7;
    mesh[1].terminate();
    mesh[1].start_again_with(format!("--min-free-disk={floor}KiB"));
    wait::until("the owner has a stream to it", || copies(&mesh[0])["holders"][0].is_object());
    mesh[1].client().publish("own", "taken");

    mesh[0].client().publish("t", "on one disk");
    assert_eq!(kept(&mesh[1], &id), 50);
    finish_all(&mut mesh[0].consumer("t", "c", 1), bodies);
    wait::until("it has let go of its copies", || kept(&mesh[1], &id) == 0);
    assert_eq!(copies(&mesh[0])["at_risk"], 1);
}

#[test]
fn messages_are_at_risk_whichever_channel_waits_for_them() {
    let node = Node::start();
    let mut consumers = ["one", "other"].map(|channel| node.consumer("t", channel, 2));
    node.client().publish_all("t", &["first", "second"]);
    for (finished, consumer) in consumers.iter_mut().enumerate() {
        let messages = [consumer.message(), consumer.message()];
        consumer.finish(&messages[finished].id);
    }
    ["one", "other"].into_iter().for_each(|channel| node.wait_for("t", channel, "in_flight_count", 1));
    assert_eq!(node.http().get("/mesh/copies?nodes=here").json()["at_risk"], 2);
}

#[test]
fn copies_return_to_the_other_zone_after_its_restart() {
    let zone = |name: &str| Options::new().arg(format!("--topology-zone={name}"));
    let owner = zone("a").start();
    let neighbour = zone("a").join(&owner).start();
    wait_for_replica(&owner, &neighbour);
    let mut far = zone("b").join(&owner).start();
    wait_for_replica(&owner, &far);
    far.terminate();
    wait_for_replica(&owner, &neighbour);
    far.start_again();
    wait_for_replica(&owner, &far);
}

#[test]
fn a_drain_does_not_end_before_a_replica_that_was_away_has_what_it_missed() {
    let mut stale = Options::new().arg("--topology-zone=b").start();
    let mut owner = Options::new().join(&stale).start();
    let mut server = Options::new().join(&owner).start();
    let mut bodies = fill(&owner, "t", 10);
    wait_for_replica(&owner, &stale);
    stale.terminate();
    bodies.extend(fill(&owner, "t", 100));
    wait_for_replica(&owner, &server);
    wait_until_safe(&owner);
    destroy(&mut owner);
    wait::until("the failover begins", || server.log().contains("this node serves"));
    server.signal("USR2");
    stale.start_again_with(format!("--join={}", server.gossip_address()));
    assert!(server.wait_for_exit().success());
    finish_all(&mut stale.consumer("t", "c", 20), bodies);
}

#[test]
fn a_retired_sidecar_leaves_nothing_to_serve() {
    let mesh = copying(2, &Options::new().arg("--events=false"));
    let flags = Options::new().arg("--hold-copies=false").arg("--drain-on-stop").arg("--events=false");
    let mut sidecar = flags.join(&mesh[0]).start();
    let (id, bodies) = (sidecar.id(), fill(&sidecar, "t", 5));
    wait::until("it has a replica", || copies(&sidecar)["holders"][0]["complete"] == true);
    assert!(sidecar.terminate().success());
    finish_all(&mut mesh[0].consumer("t", "c", 5), bodies);
    for node in mesh.iter() {
        wait::until("it is not listed", || !copies(node)["owners"].to_string().contains(&id));
        assert!(!node.http().get("/metrics").text().contains(&format!("owner=\"{id}")));
    }
}

#[test]
fn a_send_to_sqs_on_one_disk_is_said_like_any_other_publish() {
    accept_alone();
    let mesh = copying(2, &Options::new());
    let http = mesh[0].http();
    http.post_ok("/", "Action=CreateQueue&QueueName=q");
    http.post_ok(
        "/",
        "Action=CreateQueue&QueueName=q.fifo&Attribute.1.Name=FifoQueue&Attribute.1.Value=true",
    );
    let copies_said = |send| http.post("/", send).header("x-bruit-copies").map(str::to_owned);
    let sends = [
        "Action=SendMessage&QueueUrl=q&MessageBody=x",
        "Action=SendMessageBatch&QueueUrl=q&SendMessageBatchRequestEntry.1.Id=a&SendMessageBatchRequestEntry.1.MessageBody=x",
        "Action=SendMessage&QueueUrl=q.fifo&MessageBody=x&MessageGroupId=g&MessageDeduplicationId=1",
    ];
    wait::until("an ordinary answer says nothing", || copies_said(sends[0]).is_none());
    mesh[1].signal("STOP");
    for send in sends {
        assert_eq!(copies_said(send).as_deref(), Some("1"), "{send}");
    }
    mesh[1].signal("CONT");
}

#[test]
fn an_ok_on_one_disk_is_said_counted_and_recorded() {
    accept_alone();
    let mesh = copying(2, &Options::new());
    let copies_said = || mesh[0].http().post("/pub?topic=t", "x").header("x-bruit-copies").map(str::to_owned);
    wait::until("an ordinary OK says nothing", || copies_said().is_none());
    let before = copies(&mesh[0])["lone_oks"].as_u64().unwrap();
    mesh[1].signal("STOP");
    assert_eq!(copies_said().as_deref(), Some("1"));
    wait::until("it is counted", || copies(&mesh[0])["lone_oks"].as_u64() > Some(before));
    mesh[1].signal("CONT");
    assert_eq!(events::wait_for(&mesh[0], "lone_oks")["level"], "warning");
}

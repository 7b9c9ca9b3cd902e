//! `/read` and `bruit read`: each message once, from a position that the client keeps.

use std::fs;

use bruit_tests::{
    Mesh, Node, Options, accept_alone, backup,
    command::{asked, said},
    copies::{copying, destroy, start_again, wait_until_safe},
    data_directory::copy_files,
    messages::numbers,
    wait,
};
use serde_json::Value;

/// A reader of the topic `t`, and all that it has got.
struct Reader {
    position: String,
    bodies: Vec<String>,
    gone: usize,
}

impl Reader {
    fn at(position: &str) -> Self {
        Self { position: position.to_owned(), bodies: Vec::new(), gone: 0 }
    }

    /// Ask once, and return the answer.
    fn ask(&mut self, node: &Node, parameters: &str) -> Value {
        let reply = node.http().post(&format!("/read?topic=t&from={}&{parameters}", self.position), "");
        assert_eq!(reply.status, 200, "{reply:?}");
        let (page, text) = (reply.json(), |value: &Value| value.as_str().expect("a text").to_owned());
        self.position = text(&page["position"]);
        self.bodies.extend(page["messages"].as_array().into_iter().flatten().map(|it| text(&it["body"])));
        self.gone += page["gone"].as_array().map_or(0, Vec::len);
        page
    }

    /// Until then, the messages of other nodes would pass those of the absent one.
    fn wait_for_failover(&self, node: &Node) {
        wait::until("no node is missing", || {
            Self::at(&self.position).ask(node, "wait=0")["missing"][0].is_null()
        });
    }

    /// Read until it has these messages in all, and see that there are no others.
    fn reads(&mut self, node: &Node, expected: &[String]) {
        wait::until("all are read", || {
            let page = self.ask(node, "n=70&wait=0");
            self.bodies.len() >= expected.len()
                && page["messages"][0].is_null()
                && page["missing"][0].is_null()
        });
        assert_eq!((&self.bodies[..], self.gone), (expected, 0));
    }
}

fn keeping(mesh: Mesh) -> Mesh {
    said(&mesh[0], &["topic", "create", "t"]);
    said(&mesh[0], &["policy", "set", "t", "keep=1h"]);
    mesh
}

#[test]
fn a_position_goes_on_at_any_node_through_a_restart_a_failover_and_a_lost_disk() {
    let mut mesh = keeping(copying(3, &Options::new()));
    let (all, mut reader) = (numbers(0..600), Reader::at("first"));
    (0..3).for_each(|place| mesh[place].client().publish_all("t", &all[100 * place..][..100]));
    // A node asks only those of which gossip has said that they have the topic.
    mesh.wait_for_producers("t", &[0, 1, 2]);
    (0..3).for_each(|place| drop(reader.ask(&mesh[place], "n=33")));

    mesh.iter().for_each(wait_until_safe);
    mesh[1].kill();
    reader.wait_for_failover(&mesh[2]);
    reader.reads(&mesh[2], &all[..300]);
    start_again(&mut mesh, 1);
    mesh[1].client().publish_all("t", &all[300..400]);
    reader.reads(&mesh[0], &all[..400]);

    mesh[2].client().publish_all("t", &all[400..500]);
    destroy(&mut mesh[2]);
    mesh[0].client().publish_all("t", &all[500..]);
    reader.wait_for_failover(&mesh[1]);
    reader.reads(&mesh[1], &all);
    Reader::at("first").reads(&mesh[0], &all);
}

#[test]
fn a_node_that_is_away_is_named_and_its_messages_come_when_it_is_back() {
    let mut mesh = keeping(Mesh::without_failover(2));
    mesh[0].client().publish("t", "0");
    let mut reader = Reader::at("first");
    mesh[1].client().publish("t", "1");
    reader.reads(&mesh[0], &numbers(0..2));

    let away = mesh[1].id();
    mesh[1].client().publish("t", "3");
    mesh[1].terminate();
    mesh[0].client().publish("t", "2");
    assert_eq!(reader.ask(&mesh[0], "wait=0")["missing"][0]["node"], away);
    assert_eq!(asked(&mesh[0], &["read", "t"]).code, Some(4));
    mesh[1].start_again();
    mesh[0].http().post_ok(&format!("/mesh/join?peer={}", mesh[1].gossip_address()), "");
    reader.reads(&mesh[0], &numbers(0..4));
}

#[test]
fn messages_that_a_replica_gives_back_are_read_although_later_ones_were() {
    accept_alone();
    let mut mesh = keeping(copying(2, &Options::new()));
    let (mut reader, backup) = (Reader::at("first"), tempfile::tempdir().unwrap());
    mesh[0].client().publish("t", "0");
    mesh[0].terminate();
    copy_files(mesh[0].data_path(), backup.path());
    start_again(&mut mesh, 0);
    mesh[0].client().publish("t", "2");
    wait_until_safe(&mesh[0]);

    mesh[1].terminate();
    mesh[0].terminate();
    fs::remove_dir_all(mesh[0].data_path()).unwrap();
    fs::create_dir(mesh[0].data_path()).unwrap();
    copy_files(backup.path(), mesh[0].data_path());
    mesh[0].start_again();
    mesh[0].client().publish("t", "1");
    wait::until("it reads what the node has", || {
        reader.ask(&mesh[0], "wait=0")["messages"][1]["body"] == "1"
    });

    start_again(&mut mesh, 1);
    reader.reads(&mesh[0], &numbers(0..3));
}

#[test]
fn a_topic_with_a_home_is_read_in_one_order_while_that_moves() {
    let mut mesh = keeping(copying(3, &Options::new()));
    said(&mesh[0], &["policy", "set", "t", "home=one"]);
    let (all, mut reader) = (numbers(0..90), Reader::at("first"));
    for (place, bodies) in all.chunks(30).enumerate() {
        bodies.iter().enumerate().for_each(|(at, body)| mesh[at % 3].client().publish("t", body));
        mesh.iter().for_each(wait_until_safe);
        mesh[place].terminate();
        reader.ask(&mesh[(place + 1) % 3], "n=20&wait=0");
        start_again(&mut mesh, place);
    }
    reader.reads(&mesh[1], &all);
}

#[test]
fn a_reader_begins_at_a_time_waits_for_more_and_hears_of_what_is_gone() {
    let node = Node::start();
    node.client().publish("t", "before");
    let stamp = node.http().get("/messages?topic=t").json()["messages"][0]["timestamp"].as_u64().unwrap();
    let mut reader = Reader::at(&(stamp / 1_000_000 + 1).to_string());
    assert!(reader.ask(&node, "wait=10ms")["messages"][0].is_null());
    std::thread::scope(|scope| {
        scope.spawn(|| reader.ask(&node, "wait=30s"));
        node.client().publish("t", "0");
    });

    node.client().publish_all("t", &["emptied"; 3]);
    node.http().post_ok("/topic/empty?topic=t", "");
    node.client().publish("t", "1");
    (0..2).for_each(|_| drop(reader.ask(&node, "wait=0")));
    assert_eq!((&reader.bodies, reader.gone), (&numbers(0..2), 1));

    said(&node, &["topic", "delete", "t", "--yes"]);
    node.client().publish("t", "2");
    reader.ask(&node, "wait=0");
    assert_eq!(reader.bodies, numbers(0..3), "a topic that is made again");
}

#[test]
fn a_reader_hears_of_what_is_gone_at_a_node_that_it_has_never_read_from() {
    let (mesh, mut reader) = (Mesh::start(2), Reader::at("first"));
    mesh[0].client().publish("t", "0");
    reader.reads(&mesh[0], &numbers(0..1));
    mesh[1].client().publish("t", "unread");
    said(&mesh[0], &["topic", "empty", "t", "--yes"]);
    wait::until("it is told", || reader.ask(&mesh[0], "wait=0")["gone"][0]["node"] == mesh[1].id());
    reader.ask(&mesh[1], "wait=0");
    assert_eq!((reader.bodies.len(), reader.gone), (1, 1));
}

#[test]
fn the_command_keeps_its_position_in_a_file_and_a_wrong_one_is_refused() {
    let (node, dir) = (Node::start(), tempfile::tempdir().unwrap());
    let file = dir.path().join("position").display().to_string();
    node.client().publish_all("t", &["a", "b", "c"]);
    node.client().publish("u", "other");
    let read = |more: &[&str]| said(&node, &[&["read", "t", "--position-file", &file], more].concat());
    assert_eq!([read(&["-n", "2"]), read(&[]), read(&[])], ["a\nb\n", "c\n", ""]);
    assert!(said(&node, &["read", "t", "--from", "-1h", "--json", "-n", "1"]).contains(r#""body":"a""#));

    let position = fs::read_to_string(&file).unwrap();
    for (topic, from, says) in [
        ("u", position.trim(), "of another topic"),
        ("t", &position[..position.len() - 5], "cut off"),
        ("t", "17", "is not a time"),
        ("t", "2099-01-01", "in the future"),
        ("t#ephemeral", "first", "no history"),
    ] {
        let ended = asked(&node, &["read", topic, "--from", from]);
        assert!(ended.code == Some(1) && ended.stderr.contains(says), "{from}: {ended:?}");
    }
    assert_eq!(asked(&node, &["read", "unknown"]).code, Some(3));
    assert!(node.http().post("/read?topic=t&from=", "").text().contains("write first"));
}

#[test]
fn a_reader_hears_once_of_what_has_gone_with_a_retired_node() {
    let mut mesh = keeping(copying(2, &Options::new()));
    let [mut stranger, mut behind, mut ahead] = ["first"; 3].map(Reader::at);
    mesh[0].client().publish("t", "0");
    stranger.reads(&mesh[0], &numbers(0..1));
    mesh[1].client().publish("t", "1");
    behind.reads(&mesh[0], &numbers(0..2));
    mesh[1].client().publish("t", "2");
    ahead.reads(&mesh[0], &numbers(0..3));

    let retired = mesh[1].id();
    said(&mesh[0], &["topic", "empty", "t", "--yes"]);
    said(&mesh[1], &["drain", "--wait"]);
    mesh[1].terminate();
    for reader in [&mut stranger, &mut behind] {
        wait::until("it is told", || reader.ask(&mesh[0], "wait=0")["gone"][0]["node"] == retired);
        reader.ask(&mesh[0], "wait=0");
        assert_eq!(reader.gone, 1);
    }
    ahead.reads(&mesh[0], &numbers(0..3));
}

#[test]
fn a_later_home_waits_for_the_copies_of_a_forgotten_one() {
    let mut mesh = keeping(copying(3, &Options::new()));
    said(&mesh[0], &["policy", "set", "t", "home=one"]);
    mesh[0].client().publish("t", "0");
    let is_home = |node: &Node| node.topic_stats("t").is_some_and(|stats| stats["message_count"] == 1);
    let first = mesh.iter().position(is_home).unwrap();
    said(&mesh[first], &["drain", "--wait"]);
    mesh[first].terminate();
    let [one, other] = [1, 2].map(|step| (first + step) % 3);
    mesh[one].client().publish("t", "1");

    // Both start with copies that nobody serves yet.
    for place in [one, other] {
        wait_until_safe(&mesh[place]);
    }
    [one, other].into_iter().for_each(|place| mesh[place].kill());
    [one, other].into_iter().for_each(|place| mesh[place].start_again());
    mesh[one].http().post_ok(&format!("/mesh/join?peer={}", mesh[other].gossip_address()), "");
    Reader::at("first").reads(&mesh[one], &numbers(0..2));
}

#[test]
fn a_reader_goes_on_after_a_lone_node_is_restored_and_is_told_if_files_were_copied_back() {
    for is_restored in [true, false] {
        let mut node = Node::start();
        let mut reader = Reader::at("first");
        let saved = tempfile::tempdir().unwrap();
        node.client().publish("t", "0");
        assert_eq!(backup::run("backup", saved.path(), node.data_path()).code, Some(0));
        node.client().publish_all("t", &["1", "2"]);
        reader.reads(&node, &numbers(0..3));

        node.kill();
        fs::remove_dir_all(node.data_path()).unwrap();
        assert_eq!(backup::run("restore", saved.path(), node.data_path()).code, Some(0));
        if !is_restored {
            fs::remove_file(node.data_path().join("restored")).unwrap();
        }
        node.start_again();
        if !is_restored {
            assert_eq!(reader.ask(&node, "wait=0")["gone"][0]["node"], node.id());
            reader.gone = 0;
        }
        node.client().publish("t", "3");
        reader.reads(&node, &numbers(0..4));
    }
}

#[test]
fn a_position_can_be_the_body() {
    let node = Node::start();
    node.client().publish_all("t", &["0", "1"]);
    let page = node.http().post("/read?topic=t&n=1", "first").json();
    let position = page["position"].as_str().unwrap();
    assert_eq!(node.http().post("/read?topic=t", format!("{position}\n")).json()["messages"][0]["body"], "1");
    assert_eq!(node.http().post("/read?topic=t&from=first", position).status, 400);
    assert!(node.http().post("/read?topic=t", "{}").text().contains("from is missing"));
}

#[test]
fn a_new_reader_hears_of_a_gap_within_its_first_response() {
    let node = Node::start();
    node.http().post_ok("/topic/create?topic=t", "");
    node.http().post_ok("/channel/create?topic=t&channel=c", "");
    node.client().publish("t", "0");
    node.http().post_ok("/topic/pause?topic=t", "");
    node.client().publish("t", "emptied");
    node.http().post_ok("/topic/empty?topic=t", "");
    node.client().publish("t", "1");

    let mut reader = Reader::at("first");
    reader.ask(&node, "wait=0");
    assert_eq!((&reader.bodies, reader.gone), (&numbers(0..2), 1));
}

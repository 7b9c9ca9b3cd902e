//! AMQP's queues, exchanges and bindings in commands, metrics and the page's data. Most are declared as policies here.

use std::{
    io::{Read, Write},
    net::TcpStream,
    time::Duration,
};

use bruit_tests::{
    Mesh, Node, Options,
    command::{asked, bruit_with, said},
    health::doctor_says,
    teams::{ask, guarded},
    wait,
};
use serde_json::json;

/// It has what would harm a terminal, a label of Prometheus and a page.
const NAME: &str = "w1@host/\"<b>\u{1b}\n";
const ESCAPED: &str = "w1@host/%22%3Cb%3E%1B%0A";
const SHOWN: &str = "w1@host/\"<b>";
const TOPIC: &str = "w1_host___b___.f6614cef58f2b6ecb2a0";

fn import(node: &Node, file: &str, more: &[&str]) -> String {
    let address = node.http_address().to_string();
    let ended = bruit_with(&[&["import", "-", "--node", &address], more].concat(), &[], file.as_bytes());
    assert_eq!(ended.code, Some(0), "{ended:?}");
    ended.stdout
}

/// The queues [`NAME`] and `replies`, both bound to the exchange `logs`, as are the exclusive queues of the node.
fn declare(node: &Node) {
    let id = node.http().get("/info").json()["node_id"].as_str().unwrap().to_owned();
    let exclusive = format!("amq.n.{id}.x");
    let file = format!(
        r#"[topics]
        "{TOPIC}" = {{ channels = ["amqp"] }}
        "amq.t.replies" = {{ channels = ["amqp"] }}
        "amq.x.logs" = {{}}
        [policies]
        "{TOPIC}/amqp" = {{ amqp-queue = "name={ESCAPED}" }}
        "amq.t.replies/amqp" = {{ amqp-queue = "name=replies" }}
        [policies."amq.x.logs"]
        amqp-exchange = "name=logs"
        store = "off"
        "route:{TOPIC}:1" = "bound pattern=order.#"
        "route:amq.t.replies:2" = "bound key=a%20b"
        "route:{exclusive}:3" = "bound key=never"
        "#
    );
    import(node, &file, &[]);
}

fn publish(node: &Node, key: &str) {
    said(node, &["pub", "logs (exchange)", "hello", "-H", &format!("amqp.routing-key: {key}")]);
}

fn table(node: &Node, words: &[&str]) -> String {
    said(node, &[words, &["-o", "table"]].concat())
}

#[test]
fn queues_and_exchanges_are_shown_under_their_names_at_every_node() {
    let mesh = Mesh::start(2);
    declare(&mesh[0]);
    publish(&mesh[0], "order.paid");
    let node = &mesh[1];

    for (words, shown) in [
        (&["topics"][..], "\nlogs (exchange) "),
        (&["topics"], "\nreplies (auto-delete) "),
        (&["channels"], &format!("\n{SHOWN}/amqp ")),
        (&["find", "*", "hello"], &format!("{SHOWN} ")),
        (&["route", "ls"], &format!("logs (exchange)  {SHOWN} ")),
        (&["route", "ls"], "binding pattern=order.#"),
        (&["route", "ls"], "  exclusive queues at "),
        (&["route", "explain", "logs", "-H", "amqp.routing-key: a b"], "replies (auto-delete)  yes"),
    ] {
        let text = table(node, words);
        assert!(text.contains(shown) && !text.contains('\u{1b}'), "{words:?}: {text}");
    }
    let row = &node.http().get(&format!("/mesh/queues?topic={TOPIC}")).json()["topics"][0];
    assert_eq!(row["amqp_name"], NAME);
    let screen = node.http().get("/ui/data?rows=10&find=1%40host&fresh=1&again=1").json();
    assert_eq!(screen["amqp_labels"], json!({ TOPIC: NAME }));

    let series = format!("bruit_topic_amqp_info{{topic=\"{TOPIC}\",name=\"w1@host/\\\"<b>\u{1b}\\n\"}} 1\n");
    assert!(mesh[0].http().get("/metrics").text().contains(&series));
}

#[test]
fn commands_take_the_names() {
    let node = Node::start();
    declare(&node);
    said(&node, &["pub", NAME, "hello"]);
    said(&node, &["pub", "replies (auto-delete)", "hello"]);
    for name in [NAME, "replies"] {
        for words in [&["peek", name][..], &["find", name, "hello"], &["peek", &format!("{name}/amqp")]] {
            assert!(said(&node, words).contains("hello"), "{words:?}");
        }
        assert_eq!(table(&node, &["channels", name]).lines().count(), 2);
        assert_eq!(table(&node, &["dead", name]), "no dead letters\n");
    }
    assert!(table(&node, &["route", "ls", "logs"]).contains("binding key=a%20b"));
    said(&node, &["channel", "empty", NAME, "--yes"]);
    node.wait_for(TOPIC, "amqp", "depth", 0);

    // A name that nothing has is refused as ever, and a bare name deletes no exchange.
    assert_eq!(asked(&node, &["pub", "w2@host", "hello"]).code, Some(2));
    let ended = asked(&node, &["topic", "delete", "logs", "--yes"]);
    assert!(ended.code == Some(3) && ended.stderr.contains("did you mean 'logs (exchange)'?"), "{ended:?}");
    // A topic comes before a queue of the same name.
    said(&node, &["topic", "create", "replies"]);
    said(&node, &["topic", "delete", "replies", "--yes"]);
    node.wait_for("amq.t.replies", "amqp", "depth", 1);
}

#[test]
fn doctor_names_a_queue_in_trouble_and_finds_nothing_wrong_with_an_exchange() {
    let node = Options::new().arg("--warn-unread=1s").arg("--warn-after=1s").start();
    declare(&node);
    publish(&node, "unrouted");
    publish(&node, "a b");
    doctor_says(&node, 5, "replies (auto-delete) / amqp");

    let pulled = node.http().post("/pull?topic=amq.t.replies&channel=amqp&wait=20s", "").json();
    let receipt = pulled["messages"][0]["receipt"].as_str().unwrap();
    node.http().post_ok(&format!("/nack?topic=amq.t.replies&channel=amqp&dead=true&receipt={receipt}"), "");
    wait::until("the dead letter is listed", || {
        table(&node, &["dead"]).contains("replies (auto-delete)/amqp.dead")
    });
    said(&node, &["dead", "purge", "replies", "--yes"]);
    doctor_says(&node, 0, "");
}

#[test]
fn declarations_are_exported_and_imported_without_the_routes_to_exclusive_queues() {
    let (from, to) = (Node::start(), Node::start());
    declare(&from);
    // It leaves no room for an author.
    let (pattern, key) = ("amq.x.logs", "route:amq.t.replies:4");
    let value =
        format!("bound pattern=*.{}", "a".repeat(220 - pattern.len() - key.len() - "bound pattern=*.".len()));
    import(&from, &format!("policies.'{pattern}'.'{key}' = '{value}'"), &[]);

    let file = said(&from, &["export"]);
    assert!(file.contains(ESCAPED) && file.contains(&value) && !file.contains("amq.n."), "{file}");
    import(&to, &file, &[]);
    assert_eq!(said(&to, &["export"]), file);
    assert_eq!(import(&from, &file, &["--prune"]), "the mesh has all of it already\n");
}

#[test]
fn only_an_administrator_changes_what_amqp_has_declared() {
    let (options, _folder) = guarded(Options::new());
    let node = options.start();
    let status = |token, request: &str| ask(node.http(), token, &format!("POST {request}"), "", "").status;
    for (policy, value) in [
        ("pattern=shop.a/amqp&key=amqp-queue", "name%3Da"),
        ("pattern=shop.a/amqp&key=amqp-dead-letters-2", "exchange%3Dx"),
        ("pattern=shop.a&key=amqp-exchange", "name%3Da"),
        ("pattern=shop.a&key=route:shop.b:1", "+bound+key%3Da"),
    ] {
        let (set, unset) =
            (format!("/policies/set?{policy}&value={value}"), format!("/policies/unset?{policy}"));
        assert_eq!(
            [status("shop", &set), status("root", &set), status("shop", &unset)],
            [403, 200, 403],
            "{policy}"
        );
    }
    assert_eq!(status("shop", "/policies/set?pattern=shop.a&key=route:shop.b:1&value=all"), 403);
    assert_eq!(status("shop", "/routes/remove?source=shop.a&target=shop.b"), 400);
    // A plain route beside the binding is the team's own.
    for verb in ["add", "remove"] {
        assert_eq!(status("shop", &format!("/routes/{verb}?source=shop.a&target=shop.b")), 200);
    }
    assert_eq!(status("root", "/policies/unset?pattern=shop.a&key=route:shop.b:1"), 200);
    assert_eq!(
        status("nosy", "/policies/set?pattern=pay.a/amqp&key=amqp-dead-letters&value=exchange%3Dx"),
        403
    );
}

/// Just enough of an AMQP client to declare and consume, on channel 1.
#[expect(clippy::disallowed_types, reason = "a client is outside of the node")]
struct Amqp(TcpStream);

impl Amqp {
    #[expect(clippy::disallowed_types, reason = "the same")]
    fn connect(node: &Node) -> Self {
        let mut client = Self(TcpStream::connect(node.tcp_address()).unwrap());
        client.0.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        client.0.write_all(b"AMQP\0\0\x09\x01").unwrap();
        client.expect(10, 10);
        client.send(0, 10, 11, b"\0\0\0\0\x05PLAIN\0\0\0\x0c\0guest\0guest\x05en_US");
        client.expect(10, 30);
        client.send(0, 10, 31, b"\0\x01\0\x02\0\0\0\0");
        client.send(0, 10, 40, b"\x01/\0\0");
        client.expect(10, 41);
        client.send(1, 20, 10, b"\0");
        client.expect(20, 11);
        client
    }

    /// Call a method whose arguments are a ticket, these names, flags and an empty table.
    fn call(&mut self, (class, method): (u8, u8), names: &[&str], flags: u8) {
        let names = names.iter().flat_map(|name| [name.len() as u8].into_iter().chain(name.bytes()));
        self.send(
            1,
            class,
            method,
            &Vec::from_iter([0, 0].into_iter().chain(names).chain([flags, 0, 0, 0, 0])),
        );
        self.expect(class, method + 1);
    }

    fn send(&mut self, channel: u8, class: u8, method: u8, arguments: &[u8]) {
        let len = (arguments.len() as u32 + 4).to_be_bytes();
        self.0
            .write_all(&[&[1, 0, channel][..], &len, &[0, class, 0, method], arguments, &[0xce]].concat())
            .unwrap();
    }

    fn expect(&mut self, class: u8, method: u8) {
        let mut head = [0; 7];
        self.0.read_exact(&mut head).unwrap();
        let mut frame = vec![0; u32::from_be_bytes(head[3..].try_into().unwrap()) as usize + 1];
        self.0.read_exact(&mut frame).unwrap();
        assert_eq!(frame[..4], [0, class, 0, method], "{}", String::from_utf8_lossy(&frame));
    }
}

#[test]
fn other_nodes_show_an_exclusive_queue_and_count_consumers_while_their_connection_lasts() {
    const DECLARE_EXCHANGE: (u8, u8) = (40, 10);
    const DECLARE: (u8, u8) = (50, 10);
    const BIND: (u8, u8) = (50, 20);
    const CONSUME: (u8, u8) = (60, 20);
    const EXCLUSIVE: u8 = 4;

    let mesh = Mesh::start_with(2, &Options::new().arg("--warn-after=1s"));
    let (node, mut client) = (&mesh[1], Amqp::connect(&mesh[0]));
    client.call(DECLARE_EXCHANGE, &["logs", "fanout"], 0);
    client.call(DECLARE, &["me@here"], EXCLUSIVE);
    client.call(BIND, &["me@here", "logs", ""], 0);
    client.call(DECLARE, &["work"], 0);
    for tag in ["a", "b", "c"] {
        client.call(CONSUME, &["work", tag], 0);
    }
    said(node, &["pub", "amq.x.logs", "hello"]);

    let consumers =
        || node.http().get("/mesh/queues?topic=work").json()["topics"][0]["channels"][0]["consumers"].clone();
    assert_eq!(consumers(), 3);
    let screen = node.http().get("/ui/data?rows=10&clients=1&fresh=1&again=1").json();
    assert_eq!(screen["clients"].as_array().unwrap().iter().filter(|it| it["topic"] == "work").count(), 3);
    assert!(screen["amqp_labels"].to_string().contains("me@here (exclusive)"), "{screen}");
    assert!(table(node, &["channels"]).contains("\nme@here (exclusive)/amqp  1 "));
    assert!(table(node, &["find", "me@here", "hello"]).starts_with("me@here (exclusive) "));
    assert!(table(node, &["route", "ls"]).contains("binding kept at that host"));
    assert!(!said(node, &["export"]).contains("me_here"));
    doctor_says(node, 0, "");

    drop(client);
    wait::until("the consumers have gone", || consumers() == 0);
    wait::until("the queue has gone", || !table(node, &["channels"]).contains("me@here"));
}

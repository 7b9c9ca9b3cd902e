//! `dedupe` after a deploy has changed its key, and an old instance has restarted.

use bruit_tests::{
    Node, Options,
    command::{bruit_with, said},
    copies::{copying, destroy, start_again, wait_until_safe},
    homes::{home, homed, ids},
    sidecars::{beside, ready},
    sqs::sqs,
    wait,
};
use serde_json::{Value, json};

const OLD: &str = "dedupe=1h+by+json:/id";
const NEW: &str = "dedupe=1h+by+json:/key";
const BOTH: &str = "both 1h by json:/key && 1h by json:/id";
const FIRST: &str = r#"{"id":1,"key":"a"}"#;

fn declare(node: &Node, parameters: &str) -> Value {
    let reply = node.http().post(&format!("/declare?topic=t&{parameters}"), "");
    assert_eq!(reply.status, 200, "{parameters}: {}", reply.text());
    reply.json()
}

fn deploy(node: &Node) {
    for version in [OLD, NEW, OLD, NEW] {
        declare(node, version);
    }
}

fn is_stored(node: &Node, body: &str) -> bool {
    let reply = node.http().post("/publish?topic=t", body);
    assert_eq!(reply.status, 200, "{}", reply.text());
    reply.json()["duplicate"] != true
}

/// After [`FIRST`]. No key of the `round` has been seen before.
fn drops_only_what_both_versions_drop(node: &Node, round: usize) {
    assert!(!is_stored(node, FIRST));
    assert!(!is_stored(node, r#"{"key":"a","id":1,"sent":"again"}"#));
    for wanted_by_one in [json!({ "id": 1, "key": round }), json!({ "id": round + 100, "key": "a" })] {
        assert_eq!([(); 2].map(|()| is_stored(node, &wanted_by_one.to_string())), [true, false]);
    }
    for lacking in [r#"{"id":1}"#, r#"{"key":"a"}"#] {
        assert!(is_stored(node, lacking), "{lacking}");
    }
}

#[test]
fn a_repeat_under_both_keys_is_dropped_also_after_a_crash() {
    let mut node = Node::start();
    deploy(&node);
    assert!(is_stored(&node, FIRST));
    drops_only_what_both_versions_drop(&node, 1);

    node.kill();
    node.start_again();
    // Further starts of either version change nothing, and so forget no key.
    deploy(&node);
    drops_only_what_both_versions_drop(&node, 2);
}

#[test]
fn a_new_home_inherits_both_keys() {
    let mut mesh = homed(copying(3, &Options::new()), &[]);
    let ids = ids(&mesh);
    deploy(&mesh[0]);
    assert!(is_stored(&mesh[1], FIRST));
    drops_only_what_both_versions_drop(&mesh[2], 1);

    let first = home(&mesh, &ids, 0, "t");
    mesh.iter().for_each(wait_until_safe);
    destroy(&mut mesh[first]);
    drops_only_what_both_versions_drop(&mesh[(first + 1) % 3], 2);
}

#[test]
fn sqs_and_a_buffer_go_by_both_keys() {
    let (node, folder) = (Node::start(), tempfile::tempdir().unwrap());
    deploy(&node);
    declare(&node, "channel=c");
    let sidecar = ready(beside(&node).arg(format!("--buffer={}", folder.path().display())));
    let url = "http://localhost/000000000000/t/c";
    for body in [FIRST, r#"{"id":1,"key":"b"}"#, FIRST] {
        sqs(&node, "SendMessage", &json!({ "QueueUrl": url, "MessageBody": body }));
    }
    sidecar.http().post_ok("/mpub?topic=t", [FIRST, r#"{"id":2,"key":"a"}"#, FIRST].join("\n"));
    wait::until("all are forwarded", || sidecar.http().get("/buffer").json()["forwarded"] == 3);
    let stats = node.topic_stats("t").unwrap();
    assert_eq!([&stats["message_count"], &stats["repeat_count"]], [3, 3]);
}

#[test]
fn an_old_instance_at_a_node_that_has_missed_the_deploy_adds_its_key() {
    let mut mesh = copying(2, &Options::new());
    declare(&mesh[0], OLD);
    mesh[1].terminate();
    declare(&mesh[0], NEW);
    mesh[0].terminate();
    mesh[1].start_again();
    declare(&mesh[1], OLD);
    start_again(&mut mesh, 0);

    wait::until("both nodes have both keys", || {
        mesh.iter().all(|node| node.http().get("/policies").json()["policies"][0]["value"] == BOTH)
    });
    declare(&mesh[0], NEW);
    assert!(is_stored(&mesh[0], FIRST));
    drops_only_what_both_versions_drop(&mesh[0], 1);
}

#[test]
fn force_or_a_new_value_leaves_one_key() {
    for last in [&format!("{NEW}&force=true"), "dedupe=2h+by+json:/key"] {
        let node = Node::start();
        deploy(&node);
        assert!(declare(&node, last)["kept"].is_null());
        assert_eq!([FIRST, r#"{"key":"a"}"#].map(|body| is_stored(&node, body)), [true, false]);
    }
}

#[test]
fn both_keys_are_exported_and_imported() {
    let (node, other) = (Node::start(), Node::start());
    deploy(&node);
    let address = format!("--node={}", other.http_address());
    let imported = bruit_with(&["import", "-", &address], &[], said(&node, &["export"]).as_bytes());
    assert!(imported.code == Some(0) && !imported.stderr.contains("doubtful"), "{imported:?}");

    // This node knows no earlier values.
    let answer = declare(&other, OLD);
    assert_eq!(answer["kept"]["dedupe"], BOTH);
    assert!(answer["warnings"][0].as_str().unwrap().contains("lacks one of these keys"), "{answer}");
}

/// It would refuse to start if a declaration without policies told it of another `dedupe`.
#[test]
fn a_cron_worker_can_take_its_topic_back_from_an_old_instance() {
    let node = Node::start();
    deploy(&node);
    assert!(declare(&node, "")["inherited"].is_null());
    assert_eq!(declare(&node, "home=one")["inherited"]["dedupe"], BOTH);
}

//! Declared defaults through deploys, deletions and absences.

use std::thread;

use bruit_tests::{
    Mesh, Node, Options, accept_alone,
    command::said,
    copies::{copying, start_again},
    pull::{answer, pull, pull_one},
    sqs::sqs,
    wait,
};
use serde_json::{Value, json};

const NARROW: &str = "channel=c&only=body+%3D+a";
const WIDE: &str = "channel=c&only=body+%3D+a,b";

fn declare(node: &Node, parameters: &str) -> Value {
    let reply = node.http().post(&format!("/declare?topic=t&{parameters}"), "");
    assert_eq!(reply.status, 200, "{parameters}: {}", reply.text());
    reply.json()
}

/// All policies, as `PATTERN KEY=VALUE`.
fn policies(node: &Node) -> Vec<String> {
    let line = |it: &Value| format!("{} {}={}", it["pattern"], it["key"], it["value"]).replace('"', "");
    node.http().get("/policies").json()["policies"].as_array().unwrap().iter().map(line).collect()
}

fn wait_for_policies(mesh: &Mesh, expected: &[&str]) {
    wait::until("all nodes have the policies", || mesh.iter().all(|node| policies(node) == expected));
}

/// Have each of two nodes do something of which the other does not hear, and bring them together again.
fn apart(mesh: &mut Mesh, first: impl FnOnce(&Node), second: impl FnOnce(&Node)) {
    mesh[1].terminate();
    first(&mesh[0]);
    mesh[0].terminate();
    mesh[1].start_again();
    second(&mesh[1]);
    start_again(mesh, 0);
}

#[test]
fn an_old_instance_does_not_narrow_the_filter_again() {
    let mut mesh = copying(2, &Options::new());
    declare(&mesh[0], NARROW);
    declare(&mesh[1], WIDE);
    mesh[0].http().post_ok("/pub?topic=t", "b");
    mesh[0].terminate();
    start_again(&mut mesh, 0);

    let old = declare(&mesh[0], &format!("{NARROW}&lease=1m"));
    assert_eq!(old["kept"], json!({ "only": "body = a,b" }));
    assert!(old["warnings"][0].as_str().unwrap().contains("force"), "{old}");
    assert_eq!(pull_one(&mesh[1], "")["body"], "b");

    assert_eq!(declare(&mesh[0], &format!("{NARROW}&force=true"))["inherited"], json!({ "lease": "1m" }));
    assert_eq!(policies(&mesh[1]), ["t/c default:lease=1m", "t/c default:only=body = a"]);
    assert!(declare(&mesh[1], NARROW)["warnings"].is_null());
}

#[test]
fn only_a_return_to_a_value_that_loses_more_is_withheld() {
    let node = Node::start();
    for (policy, old, new, is_withheld) in [
        ("channel=c&only", "body+%3D+a", "", true),
        ("channel=c&expire", "1m", "1h", true),
        ("channel=c&expire", "1h", "1m", false),
        ("channel=c&max-depth", "9+drop", "9+refuse", true),
        ("channel=c&max-attempts", "3+drop", "3", true),
        ("channel=c&max-attempts", "3", "9", false),
        ("channel=c&rate", "1/s", "9/s", false),
        ("keep", "1h", "7d", true),
        ("keep", "", "7d", true),
        ("keep", "7d", "", false),
        ("dedupe", "1h+by+body", "", true),
        ("dedupe", "", "1h+by+body", false),
        ("dedupe", "1h+by+body", "1m+by+body", true),
        ("dedupe", "1m+by+body", "1h+by+body", false),
    ] {
        declare(&node, &format!("{policy}={old}"));
        assert_eq!(declare(&node, &format!("{policy}={new}"))["changed"], true, "{policy}={new}");
        let newer = policies(&node);
        let is_warned = declare(&node, &format!("{policy}={old}"))["warnings"].is_array();
        assert_eq!([is_warned, policies(&node) == newer], [is_withheld; 2], "{policy}={old}");
        node.http().post_ok("/topic/delete?topic=t", "");
    }
}

#[test]
fn a_return_to_a_value_that_loses_other_messages_keeps_those_of_both_versions() {
    let node = Node::start();
    for (queue, key, old, new, both) in [
        ("channel=c&", "only", "body+%3D+a", "header:x+~+a*", "either header:x ~ a* || body = a"),
        (
            "",
            "dedupe",
            "1h+by+json:/id",
            "1h+by+json:/customer",
            "both 1h by json:/customer && 1h by json:/id",
        ),
        ("", "keep", "1d+2GiB", "2d+1GiB", "2d 2GiB"),
        ("", "keep", "1d", "1GiB", "3650d"),
    ] {
        let start = |value: &str| declare(&node, &format!("{queue}{key}={value}"));
        start(old);
        let at_first = policies(&node);
        start(new);
        for (value, is_change) in [(old, true), (new, false), (old, false)] {
            let answer = start(value);
            assert_eq!([&answer["kept"][key], &answer["changed"]], [&json!(both), &json!(is_change)]);
        }
        start(&format!("{old}&force=true"));
        assert_eq!(policies(&node), at_first);
        node.http().post_ok("/topic/delete?topic=t", "");
    }
}

#[test]
fn a_rollback_at_a_node_that_has_missed_the_deploy_passes_what_either_filter_wants() {
    let mut mesh = copying(2, &Options::new());
    declare(&mesh[0], NARROW);
    apart(
        &mut mesh,
        |node| drop(declare(node, "channel=c&only=upto:-+%3D+b")),
        |node| drop(declare(node, NARROW)),
    );
    let both = "default:only=either upto:- = b || body = a";
    wait_for_policies(&mesh, &[&format!("t/c {both}")]);
    mesh[0].terminate();
    start_again(&mut mesh, 0);

    mesh[0].http().post_ok("/mpub?topic=t", "unwanted\na\nb-1");
    for body in ["a", "b-1"] {
        assert_eq!(pull_one(&mesh[0], "")["body"], body);
    }
    // As an import of an export does.
    said(&mesh[0], &["policy", "set", "t/d", both]);
}

#[test]
fn an_earlier_filter_is_known_in_any_order_and_a_new_stricter_one_warns() {
    let node = Node::start();
    for values in ["a,b", "a,b,c"] {
        assert!(declare(&node, &format!("channel=c&only=body+%3D+{values}"))["warnings"].is_null());
    }
    assert_eq!(declare(&node, "channel=c&only=body+%3D+b,a")["kept"], json!({ "only": "body = a,b,c" }));

    assert!(declare(&node, NARROW)["warnings"].to_string().contains("only is stricter now"));
    assert_eq!(policies(&node), ["t/c default:only=body = a"]);
}

#[test]
fn overlapping_declarations_do_not_mix() {
    let mesh = copying(2, &Options::new());
    for round in 0..20 {
        // Each version changes one value, and repeats the other.
        declare(&mesh[0], "channel=c&backoff=1s&lease=1m");
        thread::scope(|scope| {
            for (node, version) in mesh.iter().zip(["backoff=9s&lease=1m", "backoff=1s&lease=9m"]) {
                let http = node.http();
                scope.spawn(move || http.post(&format!("/declare?topic=t&channel=c&{version}"), ""));
            }
        });
        wait::until("the nodes agree", || policies(&mesh[0]) == policies(&mesh[1]));
        assert_eq!(policies(&mesh[0]).concat().matches('9').count(), 1, "round {round}");
    }
}

#[test]
fn a_declaration_outlives_a_deletion_that_its_node_has_missed_in_either_order() {
    accept_alone();
    let delete: fn(&Node) =
        |node| assert_eq!(node.http().post("/channel/delete?topic=t&channel=c", "").status, 200);
    let repeat: fn(&Node) = |node| {
        assert_eq!(declare(node, NARROW)["changed"], false);
        node.http().post_ok("/pub?topic=t", "a");
    };
    for [first, second] in [[delete, repeat], [repeat, delete]] {
        let mut mesh = copying(2, &Options::new());
        declare(&mesh[0], "channel=other");
        declare(&mesh[0], &format!("{NARROW}&expire=1h"));
        apart(&mut mesh, first, second);
        mesh.iter().for_each(|node| node.wait_for_channel_name("t", "c"));
        wait_for_policies(&mesh, &["t/c default:only=body = a"]);
    }
}

#[test]
fn a_value_that_a_cut_off_node_repeats_wins_unless_it_drops_more() {
    let mut mesh = copying(2, &Options::new());
    let old = format!("{NARROW}&expire=2h");
    declare(&mesh[0], &old);
    let away = mesh[1].id();
    let deploy =
        |node: &Node| assert_eq!(declare(node, &format!("{WIDE}&expire=1m"))["missing"][0]["node"], away);
    apart(&mut mesh, deploy, |node| drop(declare(node, &old)));
    wait_for_policies(&mesh, &["t/c default:expire=2h", "t/c default:only=body = a,b"]);
}

#[test]
fn create_queue_keeps_its_attributes_through_a_deletion_that_its_node_has_missed() {
    let mut mesh = copying(2, &Options::new());
    let queue = json!({ "QueueName": "t", "Attributes": { "VisibilityTimeout": "77" } });
    let url = sqs(&mesh[0], "CreateQueue", &queue);
    let before = policies(&mesh[0]);
    apart(
        &mut mesh,
        |node| drop(sqs(node, "DeleteQueue", &url)),
        |node| drop(sqs(node, "CreateQueue", &queue)),
    );
    wait::until("the attributes are back", || mesh.iter().all(|node| policies(node) == before));
}

#[test]
fn defaults_go_with_their_queue_by_every_protocol() {
    let mesh = copying(2, &Options::new().arg("--lookupd-http-address=127.0.0.1:0"));
    let declare_all = || ["keep=1h", "channel=sqs&expire=1h"].map(|it| declare(&mesh[0], it));
    mesh[0].http().post_ok("/policies/set?pattern=t&key=copies&value=2", "");
    for http in [mesh[1].http(), mesh[1].lookupd()] {
        declare_all();
        assert_eq!(http.post("/channel/delete?topic=t&channel=sqs", "").status, 200);
        wait_for_policies(&mesh, &["t copies=2", "t default:keep=1h"]);
        declare_all();
        assert_eq!(http.post("/topic/delete?topic=t", "").status, 200);
        wait_for_policies(&mesh, &["t copies=2"]);
    }
    declare_all();
    sqs(&mesh[1], "DeleteQueue", &sqs(&mesh[1], "GetQueueUrl", &json!({ "QueueName": "t" })));
    wait_for_policies(&mesh, &["t copies=2"]);

    // A script may clean up what has gone with its queue.
    said(&mesh[0], &["policy", "unset", "t/sqs", "default:expire"]);
}

#[test]
fn a_node_that_was_away_loses_the_deleted_defaults_and_gets_the_later_ones() {
    let mut mesh = copying(2, &Options::new());
    declare(&mesh[0], &format!("{NARROW}&lease=1m"));
    mesh[1].terminate();
    mesh[0].http().post("/topic/delete?topic=t", "");
    declare(&mesh[0], "channel=c&lease=1m");
    start_again(&mut mesh, 1);
    wait_for_policies(&mesh, &["t/c default:lease=1m"]);
    mesh[1].http().post_ok("/pub?topic=t", "b");
    assert_eq!(pull_one(&mesh[1], "")["body"], "b");
}

#[test]
fn a_new_dedupe_window_keeps_its_keys() {
    let node = Node::start();
    for window in ["10m", "20m", "5m"] {
        assert_eq!(declare(&node, &format!("dedupe={window}+by+body"))["changed"], true);
        node.http().post_ok("/pub?topic=t", "a");
    }
    assert_eq!(node.topic_stats("t").unwrap()["depth"], 1);
}

#[test]
fn an_operator_sees_what_a_default_drops_and_unsets_it_by_its_plain_name() {
    let mesh = copying(2, &Options::new());
    declare(&mesh[0], &format!("{NARROW}&lease=1m"));
    for node in mesh.iter() {
        node.http().post_ok("/mpub?topic=t", "b\nb\na");
        answer(node, "/ack", &[pull_one(node, "")]);
    }
    let channels = || said(&mesh[1], &["channels", "-o", "table"]);
    // A node that has just started sets unwanted messages aside, and drops them at a later pull.
    wait::until("both nodes' drops are shown", || {
        mesh.iter().all(|node| pull(node, "").is_empty()) && channels().contains("4 dropped by policy only")
    });
    wait::until("the page has them", || {
        let data = mesh[1].http().get("/ui/data?topic=t&channel=c").json();
        data["topics"][0]["channels"][0]["dropped_by"]["only"] == 4
    });

    said(&mesh[1], &["policy", "set", "t/c", "only=body = z"]);
    for left in [2, 1] {
        said(&mesh[1], &["policy", "unset", "t/c", "only"]);
        assert_eq!(policies(&mesh[1]).iter().filter(|it| it.contains("default:")).count(), left);
    }
    wait::until("the filter is not shown", || !channels().contains("policy only"));
    assert_eq!(declare(&mesh[0], NARROW)["kept"], json!({ "only": "" }));
}

#[test]
fn each_limit_has_its_own_count_of_drops() {
    let node = Node::start();
    let dropped =
        || node.http().get("/mesh/queues?topic=t").json()["topics"][0]["channels"][0]["dropped_by"].clone();
    declare(&node, "channel=c&max-attempts=1+drop&max-depth=3+drop");
    node.http().post_ok("/mpub?topic=t", "a\nb\nc\nd\ne\nf");
    node.wait_for("t", "c", "depth", 3);
    answer(&node, "/nack", &[pull_one(&node, "")]);
    declare(&node, "channel=c&expire=1ms");
    wait::until("all are counted", || dropped() == json!({ "max-depth": 3, "max-attempts": 1, "expire": 2 }));
}

#[test]
fn a_policy_has_at_most_220_bytes() {
    let node = Node::start();
    let room = 220 - 40 - "t/cdefault:onlybody = a".len();
    let status =
        |more| node.http().post(&format!("/declare?topic=t&{NARROW}{}", "a".repeat(more)), "").status;
    assert_eq!([room, room + 1].map(status), [200, 400]);
}

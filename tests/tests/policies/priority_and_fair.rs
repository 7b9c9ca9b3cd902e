//! The policies `priority` and `fair`: one pool of consumers, and a backlog that is not served in the order of its arrival.

use bruit_tests::{
    Client, Mesh, Node, Options,
    command::{asked, bruit_with, said},
    copies::{copying, destroy, wait_until_safe},
    pull::{answer, pull},
    texts, wait,
};

fn with_policy(node: &Node, policy: &str) {
    said(node, &["channel", "create", "t", "c"]);
    said(node, &["policy", "set", "t/c", policy]);
}

/// The bodies of the next messages, in their order.
fn next(consumer: &mut Client, count: usize) -> Vec<String> {
    consumer.finish_messages(count).iter().map(|message| message.text()).collect()
}

#[test]
fn a_backlog_on_disk_is_delivered_by_priority_and_no_message_is_left_out() {
    let mut node = Node::start();
    said(&node, &["channel", "create", "t", "c"]);
    node.client().publish_all("t", &["-1|a", "no key", "high|b", "2|c", "10|d", "2|e", "0.5|f"]);
    node.client().publish_deferred("t", 1, "3|g");
    node.wait_for("t", "c", "depth", 8);
    node.restart();
    said(&node, &["policy", "set", "t/c", "priority=by upto:|"]);

    let first = pull(&node, "wait=30s");
    assert_eq!(first[0]["body"], "10|d");
    answer(&node, "/ack", &first);
    node.restart();
    assert_eq!(
        next(&mut node.consumer("t", "c", 1), 7),
        ["3|g", "2|c", "2|e", "0.5|f", "no key", "high|b", "-1|a"]
    );
}

#[test]
fn a_small_tenant_does_not_wait_for_a_large_one_even_after_a_failover() {
    let mut mesh = copying(2, &Options::new());
    with_policy(&mesh[0], "fair=by json:/tenant");
    let (large, small) = (r#"{"tenant":"large"}"#, r#"{"tenant":"small"}"#);
    (0..20).for_each(|_| mesh[0].client().publish_all("t", &[large; 1000]));
    mesh[0].client().publish_all("t", &[small; 3]);
    wait_until_safe(&mesh[0]);
    destroy(&mut mesh[0]);

    let came = next(&mut mesh[1].consumer("t", "c", 1), 50);
    assert_eq!(came.iter().filter(|body| *body == small).count(), 3, "{came:?}");
}

#[test]
fn urgent_messages_at_one_owner_pass_the_backlogs_of_the_others() {
    let mesh = Mesh::start(3);
    with_policy(&mesh[0], "priority=by upto:|");
    mesh.iter().for_each(|node| node.client().publish_all("t", &["1|low"; 2000]));
    let mut consumer = mesh[0].consumer("t", "c", 5);
    mesh[0].wait_for_links("t", "c", 2);

    for owner in [1, 0, 2] {
        mesh[owner].client().publish_all("t", &["9|urgent"; 100]);
        // News of them takes a moment. Once the first has come, only what was on its way may come between them.
        while next(&mut consumer, 1) != ["9|urgent"] {}
        let (mut urgent, mut low) = (1, 0);
        while urgent < 100 {
            *if next(&mut consumer, 1) == ["9|urgent"] { &mut urgent } else { &mut low } += 1;
        }
        assert!(low <= 15, "{low} came between those of node {owner}");
    }
}

#[test]
fn a_limit_goes_to_the_owner_with_the_urgent_messages() {
    for limit in ["rate=100/s", "concurrency=1"] {
        let mesh = Mesh::start(3);
        with_policy(&mesh[0], "priority=by upto:|");
        said(&mesh[0], &["policy", "set", "t/c", limit]);
        mesh.iter().for_each(|node| node.client().publish_all("t", &["1|low"; 1000]));
        mesh[1].client().publish_all("t", &["9|urgent"; 300]);

        // The other owners may be quicker to ask for their shares.
        let mut consumer = mesh[0].consumer("t", "c", 1);
        while next(&mut consumer, 1) != ["9|urgent"] {}
        let low = next(&mut consumer, 299).iter().filter(|body| *body == "1|low").count();
        assert!(low <= 50, "{limit}: {low}");

        // A retry is as urgent as ever.
        mesh[2].client().publish("t", "9|again");
        let mut attempts = 0;
        for _ in 0..1000 {
            let message = consumer.message();
            attempts += u32::from(message.text() == "9|again");
            match (message.text() == "9|again", attempts) {
                (true, 3) => break,
                (true, _) => consumer.requeue(&message.id, 0),
                (false, _) => consumer.finish(&message.id),
            }
        }
        assert_eq!(attempts, 3, "{limit}");
    }
}

#[test]
fn a_sorted_channel_still_filters_skips_and_bounds() {
    let node = Node::start();
    with_policy(&node, "priority=by json:/p");
    said(&node, &["policy", "set", "t/c", "only=json:/k = a,b"]);
    let body = |priority: u32, key: &str| format!(r#"{{"p":{priority},"k":"{key}"}}"#);
    node.client().publish_all("t", &[body(9, "a"), body(1, "a"), body(8, "b"), body(7, "x"), body(5, "a")]);
    node.http().post_ok("/messages/finish?topic=t&channel=c&contains=%22b%22", "");
    said(&node, &["policy", "set", "t/c", "max-depth=3 drop", "--yes"]);
    node.wait_for("t", "c", "depth", 3);

    let mut came = Vec::new();
    wait::until("both have come", || {
        came.extend(
            pull(&node, "n=5&wait=1s")
                .iter()
                .map(|message| message["body"].as_str().unwrap_or_default().to_owned()),
        );
        came.len() >= 2
    });
    assert_eq!(came, [body(5, "a"), body(1, "a")]);

    said(&node, &["policy", "unset", "t/c", "priority"]);
    node.client().publish_all("t", &[body(1, "b"), body(2, "b")]);
    assert_eq!(texts(&node.consumer("t", "c", 1).finish_messages(1)), [body(1, "b")]);
}

#[test]
fn policies_that_exclude_each_other_are_refused_with_what_to_do() {
    let node = Node::start();
    with_policy(&node, "priority=by header:priority");
    let unset = format!("first run bruit policy unset --node {} 't/c' priority", node.http_address());
    for (pattern, policy, says) in [
        ("t/c", "fair=by body", unset.as_str()),
        ("*/*", "order=all", "t/c has the policy priority"),
        ("t/d", "priority=5", "such as \"by header:priority\""),
        ("t/d", "priority=by json:/p desc", "always comes first"),
        ("t/d", "fair=by json:/a && json:/b", "fair looks at only one"),
        ("t", "dedupe=1h by json:/a && json:/b", "as in \"both 1h by json:/a && 1h by json:/b\""),
        ("t/d", "fair=tenant", "such as \"by json:/tenant\""),
    ] {
        let ended = asked(&node, &["policy", "set", pattern, policy]);
        assert!(ended.code == Some(1) && ended.stderr.contains(says), "{ended:?}");
    }
    said(&node, &["policy", "set", "t/d", "fair=by body"]);

    let (swapped, address) =
        (said(&node, &["export"]).replace("priority =", "fair ="), node.http_address().to_string());
    let ended = bruit_with(&["import", "-", "--prune", "--node", &address], &[], swapped.as_bytes());
    assert_eq!((ended.code, said(&node, &["export"])), (Some(0), swapped), "{ended:?}");
}

//! Topics with a home: one order, one memory of repeats and one depth for the whole mesh, whatever happens to that node.

use std::{fs, time::Duration};

use bruit_tests::{
    FrameKind, Mesh, Node, Options, accept_alone, command,
    command::{asked, said},
    copies::{copying, destroy, start_again, wait_until_safe},
    health::doctor_says,
    homes::{home, home_row, homed, ids},
    messages::{first_deliveries, numbers, publish_once},
    sqs::sqs,
    texts, wait,
};
use serde_json::{Value, json};

#[test]
fn publishes_of_every_protocol_at_every_node_come_in_one_order() {
    let mesh = homed(Mesh::start(3), &[("t/*", "order=all")]);
    let url = "http://localhost/000000000000/t/c";
    for (number, body) in numbers(0..60).iter().enumerate() {
        let node = &mesh[number % 3];
        match number % 5 {
            0 => node.client().publish("t", body),
            1 => node.client().publish_all("t", &[body]),
            2 => node.http().post_ok("/pub?topic=t", body),
            3 => assert!(publish_once(node, body)["id"].is_string()),
            _ => drop(sqs(node, "SendMessage", &json!({ "QueueUrl": url, "MessageBody": body }))),
        }
    }
    let home = home(&mesh, &ids(&mesh), 0, "t");
    let elsewhere = &mesh[(home + 1) % 3];
    let pipelined: Vec<u8> =
        numbers(60..2000).iter().flat_map(|it| command("PUB t", it.as_bytes())).collect();
    let mut publisher = elsewhere.client();
    publisher.send(pipelined);
    (60..2000).for_each(|_| publisher.expect_ok());
    elsewhere.client().publish_deferred("t", 3_000_000, "later");

    mesh[home].wait_for("t", "c", "depth", 2000);
    mesh[home].wait_for("t", "c", "deferred_count", 1);
    assert_eq!(first_deliveries(&mut mesh[home].consumer("t", "c", 10), 2000), numbers(0..2000));
    let explained = said(elsewhere, &["policy", "explain", "t", "-o", "table"]);
    assert!(explained.contains("the home is") && explained.contains(&mesh[home].id()), "{explained}");
}

#[test]
fn a_repeat_is_recognised_at_any_node_and_after_the_home_has_moved_twice() {
    let mut mesh = homed(copying(4, &Options::new()), &[("t", "dedupe=1h by header:Idempotency-Key")]);
    let (ids, keys) = (ids(&mesh), numbers(0..8));
    assert!(keys.iter().enumerate().all(|(at, key)| publish_once(&mesh[at % 4], key)["id"].is_string()));
    mesh[0].consumer("t", "c", 8).collect(&keys);

    for _ in 0..2 {
        let before = home(&mesh, &ids, 0, "t");
        mesh.iter().for_each(wait_until_safe);
        mesh[before].terminate();
        start_again(&mut mesh, before);
        assert_ne!(home(&mesh, &ids, 0, "t"), before);
    }
    for (at, key) in keys.iter().rev().enumerate() {
        assert_eq!(publish_once(&mesh[at % 4], key), json!({ "duplicate": true }));
    }
    assert!(publish_once(&mesh[1], "new")["id"].is_string());
}

#[test]
fn the_order_outlasts_a_restart_a_drain_and_the_loss_of_the_home() {
    let mut mesh = homed(copying(5, &Options::new()), &[("t/*", "order=all"), ("t", "dedupe=1h by body")]);
    let (ids, bodies, mut gone) = (ids(&mesh), numbers(0..40), Vec::new());
    let publish = |mesh: &Mesh, gone: &[usize], bodies: &[String]| {
        let nodes = Vec::from_iter((0..5).filter(|place| !gone.contains(place)));
        bodies.iter().zip(nodes.iter().cycle()).for_each(|(body, at)| mesh[*at].client().publish("t", body));
        nodes.iter().for_each(|at| wait_until_safe(&mesh[*at]));
        nodes[0]
    };

    publish(&mesh, &gone, &bodies[..10]);
    let first = home(&mesh, &ids, 0, "t");
    mesh[first].terminate();
    publish(&mesh, &[first], &bodies[5..20]);
    start_again(&mut mesh, first);

    gone.push(home(&mesh, &ids, first, "t"));
    mesh[gone[0]].http().post_ok("/mesh/drain", "");
    let witness = publish(&mesh, &gone, &bodies[15..30]);

    gone.push(home(&mesh, &ids, witness, "t"));
    assert_ne!(gone[0], gone[1]);
    destroy(&mut mesh[gone[1]]);
    let witness = publish(&mesh, &gone, &bodies[25..]);

    let mut consumer = mesh[witness].consumer("t", "c", 5);
    assert_eq!(first_deliveries(&mut consumer, 40), bodies);
    consumer.expect_silence();
}

#[test]
fn a_publisher_that_does_not_wait_for_answers_gets_them_all_when_the_home_stops() {
    let mut mesh = homed(copying(3, &Options::new()), &[("t/*", "order=all")]);
    mesh[0].client().publish("t", "0");
    let home = home(&mesh, &ids(&mesh), 0, "t");
    let other = (home + 1) % 3;
    wait_until_safe(&mesh[home]);

    let (mut publisher, mut sent) = (mesh[other].client(), 1);
    mesh[home].signal("TERM");
    while mesh[home].is_running() || sent < 50 {
        publisher.send(command("PUB t", sent.to_string().as_bytes()));
        sent += 1;
        wait::pause(Duration::from_millis(2));
    }
    (1..sent).for_each(|_| publisher.expect_ok());
    assert_eq!(first_deliveries(&mut mesh[other].consumer("t", "c", 1), sent), numbers(0..sent));
}

#[test]
fn each_channel_waits_only_for_its_own_older_messages_and_not_for_scheduled_ones() {
    let mesh = Mesh::start(3);
    for channel in ["c", "unread", "loose"] {
        said(&mesh[0], &["channel", "create", "t", channel]);
    }
    for node in mesh.iter() {
        node.client().publish("t", "old");
        node.client().publish_deferred("t", 3_000_000, "much later");
    }
    let mesh = homed(mesh, &[("t/c", "order=all"), ("t/unread", "order=all")]);
    mesh[0].client().publish("t", "new");
    assert_eq!(texts(&mesh[1].consumer("t", "loose", 4).finish_messages(4)), ["new", "old", "old", "old"]);

    let mut consumer = mesh[1].consumer("t", "c", 10);
    let old = [(); 3].map(|()| consumer.message());
    assert_eq!(texts(&old), ["old"; 3]);
    old[1..].iter().for_each(|message| consumer.finish(&message.id));
    consumer.expect_silence();
    assert_eq!(home_row(&mesh[2], "t")["waiting"], json!(["c", "unread"]));

    consumer.finish(&old[0].id);
    consumer.collect(["new"]);
    wait::until("one channel waits", || home_row(&mesh[2], "t")["waiting"] == json!(["unread"]));
}

#[test]
fn the_limit_on_depth_counts_what_waits_at_an_earlier_home() {
    let mut mesh = homed(copying(3, &Options::new()), &[("t/c", "max-depth=10 refuse")]);
    let is_full = |node: &Node| node.http().post("/pub?topic=t", "x").text().contains("channel c is full");
    (0..10).for_each(|number| mesh[number % 3].client().publish("t", "x"));
    assert!(mesh.iter().all(is_full));

    let ids = ids(&mesh);
    let first = home(&mesh, &ids, 0, "t");
    wait_until_safe(&mesh[first]);
    mesh[first].terminate();
    start_again(&mut mesh, first);
    let second = home(&mesh, &ids, first, "t");
    wait::until("the new home knows", || {
        mesh[second].channel_stats("t", "c").is_some_and(|it| it["full"] == true)
    });
    assert!(mesh.iter().all(is_full));

    // A refusal ends the connection, and nothing behind it is stored.
    let mut publisher = mesh[first].client();
    publisher.send([command("PUB t", b"refused"), command("DPUB t 1", b"behind it")].concat());
    publisher.expect_fatal("E_PUB_FAILED PUB failed channel c is full");
    let mut consumer = mesh[first].consumer("t", "c", 10);
    assert_eq!(texts(&consumer.finish_messages(10)), ["x"; 10]);
    consumer.expect_silence();
    wait::until("there is room", || !is_full(&mesh[first]));
}

#[test]
fn without_a_replica_publishes_are_refused_until_the_home_is_back_and_doctor_says_why() {
    let mut mesh = homed(Mesh::start_with(2, &Options::new().arg("--copies=1").arg("--warn-after=1s")), &[]);
    mesh[0].client().publish("t", "first");
    let home = home(&mesh, &ids(&mesh), 0, "t");
    wait::until("the other node knows who has the topic", || {
        mesh[1 - home].producers("t").is_some_and(|ports| ports.contains(&mesh[home].tcp_address().port()))
    });
    mesh[home].terminate();

    let mut publisher = mesh[1 - home].client();
    publisher.send(command("PUB t", b"refused"));
    let answer = publisher.frame();
    let text = String::from_utf8_lossy(&answer.body);
    assert!(answer.kind == FrameKind::Error && text.contains("no replica has taken over"), "{text}");
    doctor_says(&mesh[1 - home], 5, "is the home of t");
    mesh[1 - home].client().publish("other", "needs no home");

    mesh[home].start_again();
    mesh[1 - home].http().post_ok(&format!("/mesh/join?peer={}", mesh[home].gossip_address()), "");
    mesh[1 - home].client().publish("t", "second");
    mesh[home].consumer("t", "c", 5).collect(["first", "second"]);
}

#[test]
fn publishes_that_wait_for_a_home_are_bounded() {
    let mut mesh = homed(Mesh::without_failover(2), &[]);
    mesh[0].client().publish("t", "first");
    let home = home(&mesh, &ids(&mesh), 0, "t");
    mesh[home].terminate();

    // Each would go on for ever. The last ones find the node's room used up.
    let publish = command("PUB t", &vec![b'x'; 1_000_000]);
    let mut publishers = [(); 12].map(|()| mesh[1 - home].client());
    let sent = publishers.each_mut().map(|it| it.flood(&publish, 100_000_000, Duration::from_millis(200)));
    assert!(sent.iter().all(|sent| *sent < 50_000_000), "{sent:?}");
    mesh[1 - home].client().publish("other", "is not held up");
}

#[test]
fn a_topic_can_give_up_its_home_and_get_one_again() {
    let mesh = homed(Mesh::start(2), &[("t/*", "order=all")]);
    mesh[0].client().publish("t", "old");
    let other = &mesh[1 - home(&mesh, &ids(&mesh), 0, "t")];
    said(other, &["policy", "set", "t", "home=any"]);
    other.client().publish("t", "old");
    other.wait_for("t", "c", "depth", 1);
    assert_eq!(home_row(other, "t"), Value::Null);

    said(other, &["policy", "unset", "t", "home"]);
    other.client().publish("t", "new");
    let mut consumer = other.consumer("t", "c", 5);
    // If the first home had not yet found the other node empty, its message waits until the other node's is finished.
    let first = consumer.message();
    consumer.finish(&first.id);
    let second = consumer.message();
    consumer.expect_silence();
    consumer.finish(&second.id);
    assert_eq!(texts(&[first, second]), ["old"; 2]);
    consumer.collect(["new"]);
}

#[test]
fn order_and_dedupe_without_a_home_say_what_that_means() {
    let node = Node::start();
    let hint = |policy: [&str; 2]| asked(&node, &["policy", "set", policy[0], policy[1]]).stderr;
    assert!(!hint(["t/*", "order=by body"]).contains("home"));
    hint(["t", "home=any"]);
    assert!(
        hint(["t/*", "order=all"])
            .contains("no order, unless the topic has a home: bruit policy set --node ")
    );
    assert!(hint(["t", "dedupe=5m by body"]).contains("stored again, unless the topic has a home"));
    assert!(hint(["t", "home=yes"]).contains("write one to have a single node"));
    assert!(hint(["t/c", "home=one"]).contains("home is for topics"));
    hint(["t", "home=one"]);
    assert!(!hint(["t/*", "order=by body"]).contains("home"));
    assert!(said(&node, &["export"]).contains("home = \"one\""));
}

#[test]
fn no_import_or_policy_sets_the_home_of_a_fifo_queue_back() {
    accept_alone();
    let mut mesh = copying(2, &Options::new());
    let queue = json!({ "QueueName": "q.fifo", "Attributes": { "FifoQueue": "true" } });
    let url = sqs(&mesh[0], "CreateQueue", &queue)["QueueUrl"].clone();
    let send = |node: &Node, body: &str| {
        let request = json!({ "QueueUrl": url, "MessageBody": body, "MessageGroupId": "g", "MessageDeduplicationId": body });
        sqs(node, "SendMessage", &request)["SequenceNumber"]
            .as_str()
            .expect("a FIFO queue numbers")
            .to_owned()
    };
    let mut sent = vec![send(&mesh[1], "m1")];
    let exported = said(&mesh[0], &["export"]);
    assert!(!exported.contains("sqs-home"), "{exported}");
    let (stale, section) = (format!("{} 1", mesh[0].id()), "[policies.\"q.fifo/sqs\"]\n");
    assert!(exported.contains(section), "{exported}");
    let folder = tempfile::tempdir().expect("there is a place for files");
    let file = folder.path().join("with-a-stale-home.toml");
    fs::write(&file, exported.replace(section, &format!("{section}sqs-home = \"{stale}\"\n")))
        .expect("it can be written");

    wait_until_safe(&mesh[0]);
    mesh[0].kill();
    sent.extend(["m2", "m3"].map(|body| send(&mesh[1], body)));
    start_again(&mut mesh, 0);
    said(&mesh[0], &["import", file.to_str().expect("it is text")]);
    said(&mesh[0], &["policy", "set", "q.fifo/sqs", &format!("sqs-home={stale}")]);
    assert_eq!(asked(&mesh[0], &["policy", "set", "q.fifo/sqs", "sqs-home=banana"]).code, Some(1));

    sent.push(send(&mesh[0], "m4"));
    assert!(
        sent.is_sorted() && [send(&mesh[0], "m1"), send(&mesh[0], "m3")] == [&*sent[0], &*sent[2]],
        "{sent:?}"
    );
    let mut consumer = mesh[0].consumer("q.fifo", "sqs", 5);
    assert_eq!(first_deliveries(&mut consumer, 4), ["m1", "m2", "m3", "m4"]);
    consumer.expect_silence();

    // In another mesh the same file gives the queue a new home.
    let fresh = Node::start();
    said(&fresh, &["import", file.to_str().expect("it is text")]);
    send(&fresh, "m1");
    assert_eq!(home_row(&fresh, "q.fifo")["node"], fresh.id());
}

#[test]
fn a_repeat_is_recognised_although_the_last_home_does_not_answer() {
    let mut mesh = homed(copying(3, &Options::new()), &[("t", "dedupe=1h by header:Idempotency-Key")]);
    let ids = ids(&mesh);
    assert!(publish_once(&mesh[0], "key")["id"].is_string());
    let last = home(&mesh, &ids, 0, "t");
    mesh.iter().for_each(wait_until_safe);
    mesh[last].terminate();
    start_again(&mut mesh, last);

    // The next home collects the keys with its first publish.
    mesh[last].signal("STOP");
    assert_eq!(publish_once(&mesh[(last + 1) % 3], "key")["duplicate"], true);
    mesh[last].signal("CONT");
}

#[test]
fn a_new_mesh_does_not_blame_a_policy_for_the_history_of_another_topic() {
    let mesh = Mesh::start(2);
    mesh[1].client().publish_all("other", &["x"; 7]);
    mesh[1].consumer("other", "c", 7).finish_messages(7);
    mesh[1].wait_until_done("other", "c");
    said(&mesh[0], &["policy", "set", "t", "home=one"]);
}

#[test]
fn a_fifo_queue_that_is_created_again_in_a_shared_topic_has_forgotten_its_ids() {
    let node = Node::start();
    said(&node, &["channel", "create", "q.fifo", "audit"]);
    for body in ["first", "second", "third"] {
        let queue = sqs(
            &node,
            "CreateQueue",
            &json!({ "QueueName": "q.fifo", "Attributes": { "FifoQueue": "true" } }),
        );
        let url = &queue["QueueUrl"];
        let send = json!({ "QueueUrl": url, "MessageBody": body, "MessageGroupId": "g", "MessageDeduplicationId": "d" });
        let [sent, repeated] = [(); 2].map(|()| sqs(&node, "SendMessage", &send));
        assert_eq!(sent["MessageId"], repeated["MessageId"]);

        let receive = json!({ "QueueUrl": url, "WaitTimeSeconds": 5, "AttributeNames": ["All"] });
        let message = &sqs(&node, "ReceiveMessage", &receive)["Messages"][0];
        assert_eq!([&message["Body"], &message["Attributes"]["MessageDeduplicationId"]], [body, "d"]);
        sqs(&node, "DeleteQueue", &queue);
    }
}

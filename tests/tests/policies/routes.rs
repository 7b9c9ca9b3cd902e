//! Routes, topics that only route, and dead letters that move on.

use bruit_tests::{
    FrameKind, Mesh, Node, Options, accept_alone, command,
    command::{asked, bruit_with, said},
    copies::{copying, destroy},
    messages::numbers,
    sqs::sqs,
    texts, wait,
};
use serde_json::{Value, json};

/// The messages that a topic stores in the whole mesh.
fn stored(node: &Node, topic: &str) -> Vec<Value> {
    let page = node.http().get(&format!("/messages?topic={topic}&n=1000")).json();
    page["messages"].as_array().cloned().unwrap_or_default()
}

/// Their bodies, sorted.
fn bodies(node: &Node, topic: &str) -> Vec<String> {
    let mut bodies = Vec::from_iter(
        stored(node, topic).iter().map(|it| it["body"].as_str().unwrap_or_default().to_owned()),
    );
    bodies.sort();
    bodies
}

fn route(node: &Node, words: &[&str]) -> String {
    said(node, &[&["route"], words].concat())
}

#[test]
fn every_protocol_is_routed_and_ok_means_that_the_copies_outlast_the_node() {
    let mut mesh = copying(3, &Options::new());
    said(&mesh[1], &["channel", "create", "shop.eu", "c"]);
    said(&mesh[1], &["policy", "set", "ledger", "home=one"]);
    route(&mesh[1], &["add", "shop.*", "audit"]);
    route(&mesh[1], &["add", "audit", "ledger"]);

    let (node, all) = (&mesh[0], numbers(0..600));
    let mut publisher = node.client();
    publisher.publish("shop.eu", &all[0]);
    publisher.publish_all("shop.us", &all[1..3]);
    publisher.publish_deferred("shop.us", 1, &all[3]);
    node.http().post_ok("/pub?topic=shop.eu", &all[4]);
    node.http().post_ok("/mpub?topic=shop.eu", all[5..7].join("\n"));
    assert_eq!(node.http().post("/publish?topic=shop.us", &all[7]).json()["routed"], 2);
    sqs(
        node,
        "SendMessage",
        &json!({ "QueueUrl": "http://localhost/000000000000/shop.eu/c", "MessageBody": all[8] }),
    );
    publisher.send(Vec::from_iter(all[9..].iter().flat_map(|it| command("PUB shop.us", it.as_bytes()))));
    all[9..].iter().for_each(|_| publisher.expect_ok());
    publisher.publish("shopping", "not routed");
    publisher.expect_silence();

    destroy(&mut mesh[0]);
    for topic in ["audit", "ledger"] {
        wait::until("a replica serves it", || bodies(&mesh[1], topic).len() == all.len());
        mesh[2].consumer(topic, "c", 100).collect(&all);
    }
}

#[test]
fn an_exchange_sorts_by_conditions_and_counts_what_it_drops() {
    let node = Node::start();
    route(
        &node,
        &["add", "events", "billing", "--only", "json:/type ~ invoice.*", "--only", "json:/land == \"de\""],
    );
    route(&node, &["add", "events", "billing", "--only", "header:urgent = yes"]);
    said(&node, &["policy", "set", "events", "store=off"]);
    let [paid, foreign] =
        [r#"{"type":"invoice.paid","land":"de"}"#, r#"{"type":"invoice.paid","land":"fr"}"#];

    let explained = route(&node, &["explain", "events", foreign, "-H", "Urgent: yes", "-o", "table"]);
    assert!(explained.contains("billing") && explained.contains("header:urgent = yes"), "{explained}");
    assert!(route(&node, &["explain", "events", foreign, "-o", "table"]).contains("no topic would store"));
    node.client().publish_all("events", &[paid, foreign]);
    node.client().publish("events", "nobody wants it");
    assert_eq!(node.http().post("/publish?topic=events", foreign).json(), json!({ "routed": 0 }));
    assert_eq!(node.topic_stats("events").expect("it exists")["unrouted_count"], 3);

    route(&node, &["add", "events", "strays", "--otherwise"]);
    node.client().publish_all("events", &[paid, foreign]);
    assert_eq!(
        [bodies(&node, "billing"), bodies(&node, "strays"), bodies(&node, "events")],
        [&[paid; 2][..], &[foreign], &[]]
    );

    // A consumer of the exchange itself is not left waiting.
    let mut consumer = node.consumer("events", "late", 1);
    node.client().publish("events", "x");
    assert_eq!(texts(&consumer.finish_messages(1)), ["x"]);
}

#[test]
fn routes_are_listed_exported_imported_and_removed_and_a_new_node_knows_them_at_once() {
    let (first, other) = (Node::start(), Node::start());
    route(&first, &["add", "a", "b"]);
    route(&first, &["add", "b", "a"]);
    route(&first, &["add", "b", "c", "--only", "body = x"]);
    route(&first, &["add", "b", "c", "--only", "body = y"]);
    assert_eq!(said(&first, &["policy", "ls", "-o", "table"]), "no policies\n");

    let (export, address) = (said(&first, &["export"]), other.http_address().to_string());
    assert_eq!(bruit_with(&["import", "-", "--node", &address], &[], export.as_bytes()).code, Some(0));
    assert_eq!(said(&other, &["export"]), export);

    let new = Options::new().join(&other).start();
    new.client().publish("a", "x");
    assert_eq!(["a", "b", "c"].map(|topic| bodies(&new, topic)), [["x"]; 3], "once each, despite the ring");

    assert!(asked(&new, &["route", "rm", "b", "c"]).stderr.contains("say which one"));
    route(&new, &["rm", "b", "c", "--only", "body==x"]);
    assert!(route(&other, &["ls", "c", "-o", "table"]).contains("body = y"));
    route(&new, &["rm", "b", "c"]);
    assert_eq!(asked(&new, &["route", "rm", "b", "c"]).code, Some(3));
    other.client().publish("a", "y");
    assert_eq!(bodies(&other, "c"), ["x"]);
}

#[test]
fn a_full_target_refuses_the_publish_before_any_topic_has_it() {
    let node = Node::start();
    said(&node, &["channel", "create", "slow", "c"]);
    said(&node, &["policy", "set", "slow/c", "max-depth=1 refuse"]);
    route(&node, &["add", "t", "fast"]);
    route(&node, &["add", "t", "slow"]);
    node.client().publish_all("t", &["1", "2"]);
    wait::until("it is full", || node.channel_stats("slow", "c").is_some_and(|it| it["full"] == true));

    let mut publisher = node.client();
    publisher.send(command("PUB t", b"3"));
    let frame = publisher.frame();
    assert!(
        frame.kind == FrameKind::Error && format!("{frame:?}").contains("in the topic slow"),
        "{frame:?}"
    );
    assert_eq!(node.http().post("/pub?topic=t", "4").status, 503);
    assert_eq!(["t", "fast"].map(|topic| bodies(&node, topic)), [["1", "2"]; 2]);
}

#[test]
fn a_publish_that_would_be_copied_too_often_is_refused() {
    let node = Node::start();
    (0..60).for_each(|number| node.http().post_ok(&format!("/routes/add?source=t&target=t{number}"), ""));
    let refused = node.http().post("/mpub?topic=t", vec!["x".repeat(1_000_000); 5].join("\n"));
    assert!(refused.status == 503 && refused.text().contains("more than 256 MiB"), "{refused:?}");
    node.client().publish("t", "small");
    assert_eq!(bodies(&node, "t59"), ["small"]);
}

#[test]
fn what_could_never_work_is_refused_with_what_to_write() {
    let node = Node::start();
    said(&node, &["channel", "create", "t", "c"]);
    let deletion = format!("bruit channel delete --node {} t c", node.http_address());
    for (words, says) in [
        (&["route", "add", "shop.#", "audit"][..], "as in shop.*"),
        (&["route", "add", "t", "t"], "another topic"),
        (&["route", "add", "t/c", "u"], "its topic alone"),
        (&["route", "add", "t", "u", "--only", "header:key ~ order.#"], "write *"),
        (&["route", "add", "t", "u", "--only", "body = a", "--only", "body = b"], "each by itself"),
        (&["policy", "set", "t", "store=off"], deletion.as_str()),
        (&["policy", "set", "t/c", "dead-to=t"], "name another topic"),
        (&["policy", "set", "t/c", "dead-to=u/c"], "not the name of a topic"),
    ] {
        let ended = asked(&node, words);
        assert!(ended.code == Some(1) && ended.stderr.contains(says), "{words:?}: {ended:?}");
    }
    assert_eq!(route(&node, &["ls", "-o", "table"]), "no routes\n");
}

#[test]
fn dead_letters_move_on_once_their_target_exists_and_a_ring_of_them_ends() {
    let mesh = Mesh::start(2);
    said(&mesh[0], &["channel", "create", "t", "c"]);
    said(&mesh[0], &["policy", "set", "t/c", "max-attempts=1", "dead-to=failures"]);
    mesh[0].client().publish("t", "bad");
    let mut consumer = mesh[1].consumer("t", "c", 1);
    let first = consumer.message();
    consumer.requeue(&first.id, 0);
    mesh[0].wait_for("t", "c.dead", "depth", 1);

    route(&mesh[1], &["add", "failures", "t"]);
    for _ in 0..10 {
        let again = consumer.message();
        consumer.requeue(&again.id, 0);
    }
    mesh[0].wait_for("t", "c.dead", "deferred_count", 1);
    let moved = stored(&mesh[1], "failures");
    assert_eq!(
        moved[0]["headers"],
        json!({ "bruit.dead-from": "t/c", "bruit.dead-id": first.id, "bruit.dead-moves": "1" })
    );
    assert_eq!((moved.len(), &moved[9]["body"]), (10, &json!("bad")));
}

#[test]
fn a_full_topic_with_a_home_leaves_no_copy_in_the_others() {
    let mesh = Mesh::start(2);
    said(&mesh[0], &["policy", "set", "homed.*", "home=one"]);
    said(&mesh[0], &["channel", "create", "homed.full", "c"]);
    said(&mesh[0], &["policy", "set", "homed.full/c", "max-depth=1 refuse"]);
    wait::until("it is full", || mesh[0].http().post("/pub?topic=homed.full", "x").status == 503);
    for (source, target) in [("homed.full", "plain"), ("t", "homed.free"), ("t", "homed.full")] {
        route(&mesh[0], &["add", source, target]);
    }

    for node in mesh.iter() {
        assert_eq!(node.http().post("/publish?topic=homed.full", "refused").status, 503);
        let mut publisher = node.client();
        publisher.send(command("PUB t", b"refused"));
        let frame = format!("{:?}", publisher.frame());
        assert!(frame.contains("in the topic homed.full"), "{frame}");
    }
    route(&mesh[0], &["rm", "t", "homed.full"]);
    mesh[0].client().publish("t", "taken");
    assert_eq!(
        ["t", "homed.free", "plain"].map(|topic| bodies(&mesh[0], topic)),
        [&["taken"][..], &["taken"], &[]]
    );
}

#[test]
fn a_publish_that_waits_for_a_home_is_not_overtaken_by_the_next_ones_of_its_connection() {
    let node = Node::start();
    said(&node, &["policy", "set", "homed", "home=one"]);
    route(&node, &["add", "homed", "all"]);
    route(&node, &["add", "plain", "all"]);

    let sent = numbers(0..300);
    let commands = ["PUB homed", "PUB plain", "PUB all"].into_iter().cycle().zip(&sent);
    let mut publisher = node.client();
    publisher.send(Vec::from_iter(commands.flat_map(|(line, body)| command(line, body.as_bytes()))));
    sent.iter().for_each(|_| publisher.expect_ok());
    let mut consumer = node.consumer("all", "c", 300);
    sent.iter().for_each(|body| assert_eq!(consumer.message().body, body.as_bytes()));
}

#[test]
fn the_copies_of_a_publish_have_to_fit_into_the_memory() {
    let node = Options::new().arg("--max-memory=64MiB").start();
    (0..20).for_each(|number| node.http().post_ok(&format!("/routes/add?source=t&target=t{number}"), ""));
    let refused = node.http().post("/pub?topic=t", "x".repeat(1_000_000));
    assert!(refused.status == 503 && refused.text().contains("more than 16 MiB"), "{refused:?}");
}

/// Make dead letters of what a channel has now. Return how many that were.
fn reject(node: &Node, topic: &str, channel: &str) -> usize {
    let queue = format!("topic={topic}&channel={channel}");
    let pulled = node.http().post(&format!("/pull?{queue}&n=100&wait=100ms"), "").json();
    let messages = pulled["messages"].as_array().expect("a list");
    for receipt in messages.iter().filter_map(|it| it["receipt"].as_str()) {
        node.http().post_ok(&format!("/nack?{queue}&receipt={receipt}&dead=true&error=no%0Astock"), "");
    }
    messages.len()
}

#[test]
fn dedupe_drops_neither_moved_letters_nor_messages_with_an_empty_key() {
    let node = Node::start();
    said(&node, &["policy", "set", "orders*", "dedupe=5m by json:/id"]);
    said(&node, &["policy", "set", "orders.homed", "home=one"]);
    said(&node, &["policy", "set", "orders/*", "dead-to=orders.failed"]);
    route(&node, &["add", "orders.failed", "orders.homed"]);
    for channel in ["mail", "billing"] {
        said(&node, &["channel", "create", "orders", channel]);
    }

    node.client().publish_all("orders", &[r#"{"id":1}"#; 2]);
    for channel in ["mail", "billing"] {
        wait::until("it has failed", || reject(&node, "orders", channel) == 1);
    }
    for topic in ["orders.homed", "orders.failed"] {
        wait::until("both letters have arrived", || bodies(&node, topic).len() == 2);
        node.client().publish_all(topic, &[r#"{"id":""}"#; 3]);
        assert_eq!(bodies(&node, topic).len(), 5);
    }
}

#[test]
fn a_message_that_fails_in_two_channels_of_a_ring_does_not_multiply_and_keeps_its_error() {
    let mesh = Mesh::start(2);
    let channels = ["one", "two"];
    for channel in channels {
        said(&mesh[0], &["channel", "create", "audit", channel]);
    }
    route(&mesh[0], &["add", "shop.*", "audit"]);
    let warning = asked(&mesh[0], &["policy", "set", "audit/*", "dead-to=shop.failed"]).stderr;
    assert!(warning.contains("a ring (shop.failed -> audit -> shop.failed)"), "{warning}");

    // Each of the two letters is moved ten times, and both channels get it each time.
    mesh[0].client().publish("shop.eu", "bad");
    let mut failures = 0;
    while failures < 2 + 2 * 10 * 2 {
        let before = failures;
        wait::until("it comes again", || {
            failures += channels.iter().map(|channel| reject(&mesh[1], "audit", channel)).sum::<usize>();
            failures > before
        });
    }
    for channel in channels {
        mesh[0].wait_for("audit", &format!("{channel}.dead"), "deferred_count", 11);
    }
    let moved = stored(&mesh[0], "shop.failed");
    assert_eq!((moved.len(), &moved[19]["headers"]["bruit.dead-error"]), (20, &json!("no stock")));
}

#[test]
fn an_import_that_moves_messages_to_another_route_drops_none() {
    let node = Node::start();
    let import = |a: &str, b: &str| {
        let file = format!(
            "[policies.t]\nstore = 'off'\n'route:a' = 'only body = {a}'\n'route:b' = 'only body = {b}'"
        );
        let address = node.http_address().to_string();
        assert_eq!(bruit_with(&["import", "-", "--node", &address], &[], file.as_bytes()).code, Some(0));
    };
    import("x", "y");
    std::thread::scope(|scope| {
        let imports =
            scope.spawn(|| [("y", "x"), ("x", "y")].repeat(3).into_iter().for_each(|(a, b)| import(a, b)));
        let mut publisher = node.client();
        publisher.publish("t", "x");
        while !imports.is_finished() {
            publisher.publish_all("t", &["x", "y"]);
        }
    });
    assert_eq!(node.topic_stats("t").expect("it exists")["unrouted_count"].as_u64().unwrap_or(0), 0);
    assert_eq!(node.http().get("/routes").json()["routes"].as_array().map(Vec::len), Some(2));
}

#[test]
fn cancel_takes_the_routed_copies_and_nothing_else_in_their_topics() {
    let mesh = Mesh::start(2);
    said(&mesh[0], &["policy", "set", "mail", "home=one"]);
    for topic in ["reminders", "outbox", "mail"] {
        said(&mesh[0], &["channel", "create", topic, "c"]);
    }
    route(&mesh[0], &["add", "reminders", "outbox"]);
    route(&mesh[0], &["add", "outbox", "mail"]);
    let schedule =
        |topic, body| mesh[0].http().post(&format!("/publish?topic={topic}&delay=1h"), body).json();
    let first = schedule("reminders", "a");
    for (topic, body) in [("reminders", "a"), ("reminders", "b"), ("outbox", "b")] {
        schedule(topic, body);
    }

    for selection in [["--id", first["id"].as_str().expect("an id")], ["--only", "body = b"], ["--to", "now"]]
    {
        let report = said(&mesh[1], &[&["cancel", "reminders", "--yes"], &selection[..]].concat());
        assert_eq!(report, "cancelled 1 message of reminders and routed copies (1 in mail, 1 in outbox)\n");
    }
    for topic in ["outbox", "mail"] {
        let left = mesh[1].http().get(&format!("/messages?topic={topic}&channel=c&state=deferred")).json();
        assert_eq!(left["messages"].as_array().map(Vec::len), Some(1), "{left}");
    }
}

#[test]
fn a_new_node_routes_what_it_has_taken_before_it_found_its_mesh_and_only_then_retires() {
    accept_alone();
    let seed = Node::start();
    said(&seed, &["channel", "create", "billing", "c"]);
    route(&seed, &["add", "events", "billing"]);
    said(&seed, &["policy", "set", "events", "store=off"]);

    seed.signal("STOP");
    let mut new = Options::new().join(&seed).start();
    let all = numbers(0..50);
    new.client().publish_all("events", &all);
    new.crash();
    new.http().post_ok("/mesh/drain", "");
    seed.signal("CONT");

    wait::until("it has joined", || seed.alive().len() == 2);
    wait::until("it has handed all over", || new.http().get("/mesh/drain").json()["left"] == 0);
    assert_eq!(new.topic_stats("events").expect("it exists")["depth"], 0);
    destroy(&mut new);
    seed.consumer("billing", "c", 100).collect(&all);
}

#[test]
fn a_node_without_a_seed_routes_what_it_took_before_a_restart_and_those_copies_can_be_cancelled() {
    let other = Node::start();
    for topic in ["events", "billing"] {
        said(&other, &["channel", "create", topic, "c"]);
    }
    route(&other, &["add", "events", "billing"]);

    let mut first = Node::start();
    let scheduled = first.http().post("/publish?topic=events&delay=1h", "x").json();
    first.restart();
    said(&other, &["join", &first.gossip_address().to_string()]);
    wait::until("it is routed", || bodies(&other, "billing") == ["x"]);

    let report =
        said(&other, &["cancel", "events", "--yes", "--id", scheduled["id"].as_str().expect("an id")]);
    assert!(report.contains("(1 in billing)"), "{report}");
}

#[test]
fn a_route_that_two_sides_have_added_counts_from_the_earlier_time() {
    let [early, late] = [Node::start(), Node::start()];
    for node in [&early, &late] {
        said(node, &["channel", "create", "billing", "c"]);
    }
    route(&early, &["add", "events", "billing"]);
    late.client().publish_all("events", &numbers(0..3));
    // Longer than clocks may differ.
    wait::pause(std::time::Duration::from_secs(3));
    route(&late, &["add", "events", "billing"]);

    said(&early, &["join", &late.gossip_address().to_string()]);
    early.consumer("billing", "c", 100).collect(numbers(0..3));
}

#[test]
fn a_node_that_stops_leaves_no_letter_half_moved() {
    let mut node = Node::start();
    said(&node, &["channel", "create", "t", "c"]);
    said(&node, &["topic", "create", "failures"]);
    said(&node, &["policy", "set", "t/c", "max-depth=1 dead", "dead-to=failures"]);
    node.client().publish_all("t", &numbers(0..20_001));
    let moved = |node: &Node| node.topic_stats("failures").and_then(|it| it["depth"].as_u64());
    wait::until("they are moving", || moved(&node) > Some(0));

    node.restart();
    for state in ["depth", "deferred_count", "in_flight_count"] {
        node.wait_for("t", "c.dead", state, 0);
    }
    assert_eq!(moved(&node), Some(20_000));
    assert_eq!(node.channel_stats("t", "c.dead").expect("it exists")["timeout_count"], 0);
}

#[test]
#[ignore = "long: tests/run all runs it"]
fn a_topic_that_only_routes_keeps_its_messages_although_no_member_is_missed() {
    let mesh = Mesh::start(2);
    said(&mesh[0], &["policy", "set", "events", "store=off"]);
    // A node that has just started keeps everything.
    wait::pause(std::time::Duration::from_secs(20));

    let apart = Node::start();
    said(&apart, &["channel", "create", "billing", "c"]);
    route(&apart, &["add", "events", "billing"]);
    let all = numbers(0..50);
    mesh[0].client().publish_all("events", &all);
    said(&apart, &["join", &mesh[0].gossip_address().to_string()]);
    apart.consumer("billing", "c", 100).collect(&all);
}

#[test]
fn a_node_that_is_lost_before_it_hears_of_a_route_is_reported() {
    let mut mesh = copying(2, &Options::new());
    said(&mesh[0], &["channel", "create", "events", "c"]);
    mesh[1].client().publish("events", "x");
    wait::until("its topic is known", || {
        mesh[0].producers("events").is_some_and(|it| it.contains(&mesh[1].tcp_address().port()))
    });
    let id = mesh[1].id();
    destroy(&mut mesh[1]);
    route(&mesh[0], &["add", "events", "billing"]);
    route(&mesh[0], &["add", "other", "audit"]);

    mesh[0].wait_for_state(&id, "down");
    said(&mesh[0], &["members", "--forget", &id, "--yes"]);
    let event = bruit_tests::events::wait_for(&mesh[0], "routes_missed").to_string();
    assert!(event.contains("events route:billing") && !event.contains("audit"), "{event}");
}

#[test]
fn a_backlog_from_before_a_topic_only_routes_stays_and_does_not_grow() {
    let mesh = Mesh::start(2);
    mesh[0].client().publish_all("events", &numbers(0..5));
    said(&mesh[0], &["policy", "set", "events", "store=off"]);
    mesh[0].client().publish_all("events", &numbers(5..50));
    wait::until("only the backlog waits", || {
        mesh[0].topic_stats("events").is_some_and(|it| it["depth"] == 5)
    });

    let mut consumer = mesh[0].consumer("events", "c", 1);
    assert_eq!(texts(&consumer.finish_messages(5)), numbers(0..5));
    mesh[0].client().publish("events", "new");
    assert_eq!(texts(&consumer.finish_messages(1)), ["new"]);
}

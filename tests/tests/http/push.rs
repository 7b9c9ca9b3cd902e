//! Push: the node posts messages to an application.

#![expect(clippy::disallowed_types, reason = "the application listens for a real node")]

use std::{
    collections::{BTreeMap, BTreeSet},
    net::TcpListener,
};

use bruit_tests::{
    Node, Options,
    command::asked,
    copies::{copying, destroy, wait_until_safe},
    messages::{fill, publish},
    push::{App, accepts, status},
    wait,
};

#[test]
fn a_message_of_another_node_arrives_with_its_headers_and_forges_none() {
    let (app, owner) = (App::start(accepts), Node::start());
    let pusher = Options::new().arg(format!("--push=t/c=http://me:secret@{}/hook?key=a,hidden", app.address));
    let pusher = pusher.join(&owner).start();
    let headers = ["traceparent: 00-ab-cd-01", "ce-type: paid", "Bruit-Header-Authorization: forged"];
    let id = publish(&owner, "", &headers, "hello").json()["id"].clone();
    let request = app.wait_for(1).remove(0);
    for (name, value) in [
        ("path", "/hook?key=a,hidden"),
        ("body", "hello"),
        ("bruit-id", id.as_str().unwrap()),
        ("bruit-topic", "t"),
        ("bruit-channel", "c"),
        ("bruit-attempts", "1"),
        ("traceparent", "00-ab-cd-01"),
        ("ce-type", "paid"),
        ("bruit-header-authorization", "forged"),
        ("authorization", "Basic bWU6c2VjcmV0"),
    ] {
        assert_eq!(request[name], value, "{name}");
    }
    owner.wait_until_done("t", "c");
    let settings = pusher.http().get("/mesh/settings").json().to_string();
    assert!(
        settings.contains("t/c=http://") && !settings.contains("me:secret") && !settings.contains("hidden\""),
        "{settings}"
    );
}

#[test]
fn each_answer_decides_about_its_own_message_alone() {
    let app = App::start(|request| match (&*request["body"], &*request["bruit-attempts"]) {
        ("invalid", _) => status(422),
        ("dropped", _) => (200, "", r#"{"status":"drop"}"#.to_owned()),
        ("broken", _) => status(500),
        ("moved", "1") => (307, "Location: /elsewhere\r\n", String::new()),
        ("again", "1") => (200, "", r#"{"Status":"Retry"}"#.to_owned()),
        ("later", _) => (500, "Retry-After: 3000\r\n", String::new()),
        _ => (200, "", "x".repeat(200_000)),
    });
    let node = app.options("t/c").arg("--policy=t/c: backoff=10ms,t/c: max-attempts=3").start();
    for (body, requests) in
        [("invalid", 1), ("dropped", 1), ("broken", 3), ("moved", 2), ("again", 2), ("later", 1)]
    {
        // Different messages that failed in a row would speak against the application.
        for (body, requests) in [("good", 1), (body, requests)] {
            let before = app.all("body").len();
            node.client().publish("t", body);
            app.wait_for(before + requests);
            node.wait_for("t", "c", "in_flight_count", 0);
            assert_eq!(app.all("body")[before..], vec![body; requests]);
        }
    }
    node.wait_for("t", "c.dead", "depth", 3);
    for (key, count) in [("depth", 0), ("deferred_count", 1)] {
        node.wait_for("t", "c", key, count);
    }
    assert!(app.all("path").iter().all(|path| path == "/hook?a=1,2"));
}

#[test]
fn json_gets_its_type_unless_the_message_or_the_entry_names_one() {
    let app = App::start(accepts);
    let push = format!("--push=t/c=http://{0}/,typed/c=http://{0}/ content-type=text/csv", app.address);
    let node = Options::new().arg(push).start();
    node.client().publish_all("t", &[r#"{"id":17}"#, "{no json"]);
    node.client().publish("typed", "[1]");
    publish(&node, "", &["Content-Type: text/plain", "Content-Encoding: gzip"], "{}");
    let requests = BTreeMap::from_iter(app.wait_for(4).into_iter().map(|it| (it["body"].clone(), it)));
    for (body, expected) in [
        (r#"{"id":17}"#, Some("application/json")),
        ("{no json", None),
        ("[1]", Some("text/csv")),
        ("{}", Some("text/plain")),
    ] {
        assert_eq!(requests[body].get("content-type").map(String::as_str), expected, "{body}");
    }
    assert_eq!(requests["{}"]["content-encoding"], "gzip");
}

#[test]
fn a_cloud_event_needs_no_data_and_keeps_attributes_beyond_ascii() {
    let (app, mut owner) = (App::start(accepts), Node::start());
    assert_eq!(publish(&owner, "", &["ce-id: 1"], "").status, 400);
    assert_eq!(publish(&owner, "", &["ce-specversion: 1.0", "ce-subject: größe"], "").status, 200);
    owner.crash();
    let _pusher = app.options("t/c").join(&owner).start();
    let request = app.wait_for(1).remove(0);
    assert_eq!([&request["ce-subject"], &request["content-length"]], ["gr%C3%B6%C3%9Fe", "0"]);
}

#[test]
fn no_connection_is_used_for_long_so_that_a_server_can_shut_down() {
    let app = App::start(|request| {
        wait::pause(std::time::Duration::from_millis(50));
        accepts(request)
    });
    let node = Options::new().arg(format!("--push=t/c=http://{}/ concurrency=1", app.address)).start();
    node.client().publish_all("t", &["x"; 50]);
    app.wait_for(50);
    assert!(BTreeSet::from_iter(app.all("peer")).len() > 1);
}

#[test]
fn an_application_that_is_down_is_reported_and_makes_no_dead_letters() {
    // No other test listens on this address, so its port stays free.
    let address = TcpListener::bind("127.0.0.34:0").unwrap().local_addr().unwrap().to_string();
    let options =
        Options::new().arg(format!("--push=t/c=http://{address}/")).arg("--policy=t/c: max-attempts=1");
    let node = options.arg("--warn-after=1s").start();
    node.client().publish_all("t", &["a", "b", "c"]);
    let says = format!("cannot push t/c to http://{address}: cannot connect");
    wait::until("doctor says so", || asked(&node, &["doctor"]).stdout.contains(&says));

    let app = App::start_at(&address, accepts);
    app.wait_for(3);
    assert_eq!(app.all("bruit-attempts"), ["1"; 3]);
    node.wait_until_done("t", "c");
    assert_eq!(node.channel_stats("t", "c.dead"), None);
    wait::until("doctor is content", || !asked(&node, &["doctor"]).stdout.contains("cannot push"));
}

#[test]
fn a_request_that_takes_longer_than_the_lease_is_retried_and_concurrency_holds() {
    let app = App::start(|request| {
        if request["bruit-attempts"] == "1" {
            loop {
                std::thread::park();
            }
        }
        accepts(request)
    });
    let push = format!("--push=t/c=http://{}/ concurrency=2", app.address);
    let node = Options::new().arg(&push).arg("--policy=t/c: lease=1h").start();
    node.client().publish_all("t", &["a", "b", "c"]);
    app.wait_for(2);
    node.wait_for("t", "c", "in_flight_count", 2);
    node.wait_for("t", "c", "depth", 1);

    let node = Options::new().arg(push).arg("--policy=t/c: lease=500ms,t/c: backoff=1ms").start();
    node.client().publish("t", "slow");
    wait::until("it is retried", || app.all("bruit-attempts").contains(&"2".to_owned()));
    node.wait_until_done("t", "c");
}

#[test]
fn a_pattern_follows_topics_as_they_come_and_go() {
    let (app, owner) = (App::start(accepts), Node::start());
    let pusher = app.options("shop.*/audit").join(&owner).start();
    for topic in ["shop.a", "other", "shop.b"] {
        owner.client().publish(topic, topic);
    }
    app.wait_for(2);
    assert_eq!(
        BTreeSet::from_iter(app.all("bruit-topic")),
        ["shop.a".to_owned(), "shop.b".to_owned()].into()
    );

    owner.http().post_ok("/topic/delete?topic=shop.a", "");
    pusher.wait_until_unknown("shop.a");
    owner.client().publish("shop.b", "again");
    app.wait_for(3);
    assert_eq!(pusher.topic_stats("shop.a"), None);
}

#[test]
fn a_node_that_dies_while_it_pushes_loses_nothing() {
    let app = App::start(|request| {
        wait::pause(std::time::Duration::from_millis(50));
        accepts(request)
    });
    let mut mesh = copying(2, &app.options("t/c"));
    mesh[0].http().post_ok("/channel/pause?topic=t&channel=c", "");
    let bodies = fill(&mesh[0], "t", 500);
    wait_until_safe(&mesh[0]);
    mesh[0].http().post_ok("/channel/unpause?topic=t&channel=c", "");
    app.wait_for(50);
    destroy(&mut mesh[0]);
    wait::until("every message has come", || BTreeSet::from_iter(app.all("body")) == bodies);
}

#[test]
fn a_settings_file_names_applications_and_a_bad_entry_stops_the_start() {
    let (app, directory) = (App::start(accepts), tempfile::tempdir().unwrap());
    let file = directory.path().join("bruit.toml");
    std::fs::write(
        &file,
        format!("[push]\n\"t/c\" = {{ url = \"http://{}/a\", concurrency = 4 }}\n", app.address),
    )
    .unwrap();
    let node = Options::new().arg(format!("--config={}", file.display())).start();
    node.client().publish("t", "x");
    assert_eq!(app.wait_for(1)[0]["path"], "/a");

    for (entry, says) in [
        ("t=http://127.0.0.1:1/", "TOPIC/CHANNEL=URL"),
        ("t/c=127.0.0.1:1", "begin it with http://"),
        ("t/*=http://127.0.0.1:1/", "one channel, without *"),
        ("t/c=http://127.0.0.1:1/ concurrency=0", "from 1 to 1000"),
        ("t/c=http://127.0.0.1:1/ concurrency=1001", "from 1 to 1000"),
        ("t/c=http://127.0.0.1:1/ health=ready", "a path such as /ready"),
        ("t/c=http://127.0.0.1:1/ content-type=json", "such as application/json"),
        ("t/c=http://127.0.0.1:1/ retries=3", "may have only"),
        ("t/c=http://127.0.0.1:1/,t/c=http://127.0.0.1:2/", "twice"),
    ] {
        let (status, log) = Options::new()
            .data_path(directory.path().join("data"))
            .arg(format!("--push={entry}"))
            .start_refused();
        assert!(!status.success() && log.contains(says), "{entry}: {log}");
    }
}

#[test]
fn a_pattern_gets_the_topics_that_appear_while_its_node_is_away_until_its_setting_goes() {
    let (mut node, app) = (Node::start(), App::start(accepts));
    let mut pusher = app.options("shop.*/audit").join(&node).start();
    node.client().publish("shop.0", "while it runs");
    app.wait_for(1);
    pusher.terminate();

    // The pattern is on every node's disk.
    node.http().post_ok("/topic/create?topic=other", "");
    node.restart();
    for topic in ["shop.1", "shop.2#ephemeral", "stock"] {
        drop(node.consumer(topic, "billing", 0));
        assert_eq!(node.channel_stats(topic, "audit").is_some(), topic == "shop.1");
    }
    pusher.start_again();
    node.http().post_ok(&format!("/mesh/join?peer={}", pusher.gossip_address()), "");
    node.client().publish("shop.1", "first");
    wait::until("it is pushed", || app.all("body").contains(&"first".to_owned()));

    pusher.terminate();
    let _without = Options::new().data_path(pusher.data_path()).join(&node).start();
    let mut topics = (3..).map(|number| format!("shop.{number}"));
    wait::until("new topics begin without the channel", || {
        let topic = topics.next().unwrap();
        node.client().publish(&topic, "x");
        node.channel_stats(&topic, "audit").is_none()
    });
}

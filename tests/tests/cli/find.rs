//! `bruit find`, `--only` in every command that selects messages, and cancelling scheduled ones.

use bruit_tests::{
    Mesh, Node, Options,
    command::{asked, said},
    copies::{copying, destroy, wait_until_safe},
    find::{bodies, found},
    teams::{ask, guarded},
    wait,
};
use serde_json::{Value, json};

const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

/// What a channel says of the first message that was found.
fn in_channel(found: &Value, channel: &str) -> Value {
    let channels = found["messages"][0]["channels"].as_array().cloned().unwrap_or_default();
    channels.into_iter().find(|it| it["channel"] == channel).unwrap_or_default()
}

fn create(node: &Node, topic: &str, channels: &[&str]) {
    for channel in channels {
        said(node, &["channel", "create", &format!("{topic}/{channel}")]);
    }
}

/// Pull a message of `orders` as `worker`, and return the query that answers for it.
fn take(node: &Node, channel: &str, worker: &str) -> String {
    let queue = format!("topic=orders&channel={channel}");
    let pulled = ask(
        node.http(),
        "",
        &format!("POST /pull?{queue}&lease=10m"),
        &format!("Bruit-Client: {worker}\r\n"),
        "",
    );
    format!(
        "{queue}&receipt={}",
        pulled.json()["messages"][0]["receipt"].as_str().expect("there is a message")
    )
}

#[test]
fn a_message_is_found_at_any_node_with_its_place_in_each_channel() {
    let mesh = copying(3, &Options::new().arg("--policy=orders/eu: only=json:/country = de"));
    create(&mesh[0], "orders", &["billing", "done", "eu", "mail", "nsq", "retry"]);
    mesh[0].client().publish("orders", r#"{"id": 4711, "country": "ch"}"#);
    let mut consumer = mesh[1].client();
    consumer.identify(r#"{"client_id":"nsq-worker"}"#);
    consumer.subscribe("orders", "nsq");
    consumer.ready(1);
    consumer.message();
    take(&mesh[1], "mail", "mailer-2");
    for (channel, verb) in
        [("billing", "nack?dead=true&error=no+vat&"), ("retry", "nack?delay=10m&"), ("done", "ack?")]
    {
        assert_eq!(mesh[1].http().post(&format!("/{verb}{}", take(&mesh[1], channel, "w")), "").status, 200);
    }
    mesh[0].client().publish_all("orders", &[r#"{"id":14711,"country":"de"}"#, r#"{"id":5,"country":"de"}"#]);

    let story = || found(&mesh[2], &["orders", "json:/id = 4711"]);
    wait::until("the error has come", || in_channel(&story(), "billing")["error"] == "no vat");
    let story = story();
    assert_eq!(bodies(&story), [r#"{"id": 4711, "country": "ch"}"#]);
    let message = &story["messages"][0];
    assert_eq!(
        (&message["owner"]["node"], message["stored"].as_array().map(Vec::len)),
        (&json!(mesh[0].id()), Some(2))
    );
    assert_eq!((&story["searched"], &story["missing"]), (&json!(3), &json!([])));
    assert_eq!(
        in_channel(&story, "done"),
        json!({ "channel": "done", "state": "finished" }),
        "no attempts are made up"
    );
    assert_eq!(in_channel(&story, "eu")["state"], "filtered");
    let [mail, nsq, retry] = ["mail", "nsq", "retry"].map(|channel| in_channel(&story, channel));
    assert_eq!(
        (&mail["state"], &mail["client"], &mail["attempts"]),
        (&json!("in-flight"), &json!("mailer-2"), &json!(1))
    );
    assert!(
        nsq["client"].as_str().is_some_and(|it| it.starts_with("nsq-worker (")) && nsq["since_ms"].is_u64(),
        "{nsq}"
    );
    assert!(retry["state"] == "retrying" && retry["due_ms"].is_u64(), "{retry}");

    let last = found(&mesh[1], &["orders", "id = 5"]);
    assert_eq!(
        (&in_channel(&last, "done")["behind"], &in_channel(&last, "done")["state"]),
        (&json!(1), &json!("waiting"))
    );
    let by_id = said(&mesh[1], &["find", "orders", message["id"].as_str().expect("an id"), "-o", "table"]);
    assert!(by_id.contains(": no vat\n") && by_id.contains("in flight at mailer-2 since"), "{by_id}");
    assert_eq!(bodies(&found(&mesh[1], &["orders", "4711"])).len(), 2, "a text is found inside others too");

    let nothing = asked(&mesh[1], &["find", "orders", "json:/id = 6"]);
    assert!(
        nothing.code == Some(3) && nothing.stderr.contains("searched 3 messages for json:/id = 6"),
        "{nothing:?}"
    );
    for (words, code) in
        [(["oders", "x"], 3), (["no*", "x"], 3), (["orders", "json:/id != 1,2"], 1), (["a/b", "x"], 1)]
    {
        assert_eq!(asked(&mesh[1], &[&["find"], &words[..]].concat()).code, Some(code), "{words:?}");
    }
}

#[test]
fn a_trace_is_followed_through_more_topics_than_one_request_takes() {
    let mesh = Mesh::start(2);
    let mut client = mesh[0].client();
    (0..230).for_each(|number| client.publish(&format!("t{number:03}"), "other"));
    for (node, topic) in [(1, "t229"), (0, "t000"), (1, "t199")] {
        let header = format!("traceparent: 00-{TRACE}-00f067aa0ba902b7-01");
        said(&mesh[node], &["pub", topic, topic, "-H", &header]);
    }
    wait::until("the topics are known", || mesh[1].topic_names().len() >= 230);
    let trace = found(&mesh[1], &["t*", TRACE]);
    assert_eq!((bodies(&trace), &trace["searched"]), (vec!["t229", "t000", "t199"], &json!(233)));

    let many = asked(&mesh[1], &["find", "*", "other", "-n", "3"]);
    assert!(many.code == Some(0) && many.stderr.contains("more than these 3 match"), "{many:?}");
    assert_eq!(mesh[0].http().get("/messages/find?pattern=t*&after=x").status, 400);
}

#[test]
fn a_search_goes_through_more_than_a_node_reads_at_once_and_meets_each_message_once() {
    let mut node = Node::start();
    let mut client = node.client();
    let padding = "x".repeat(100_000);
    (0..400).for_each(|number| {
        client.publish("t", format!(r#"{{"tenth":{},"pad":"{padding}"}}"#, number % 10 == 0))
    });
    node.client().publish_all("m#ephemeral", &["a", "b", "a"]);
    assert_eq!(bodies(&found(&node, &["m#ephemeral", "a"])), ["a", "a"]);

    node.restart();
    assert!(node.http().get("/messages/find?pattern=t&q=nothing").json()["after"].is_string());
    let tenths = found(&node, &["t", "json:/tenth = true", "-n", "100"]);
    assert_eq!(
        (bodies(&tenths).len(), &tenths["searched"], &tenths["more"]),
        (40, &json!(400), &json!(false))
    );
}

#[test]
fn what_is_out_of_reach_is_said_and_a_replica_answers_for_a_lost_node() {
    let mut mesh = copying(2, &Options::new());
    create(&mesh[0], "orders", &["c"]);
    said(&mesh[0], &["topic", "pause", "orders"]);
    mesh[0].client().publish("orders", "a");
    assert_eq!(in_channel(&found(&mesh[1], &["orders", "a"]), "c")["state"], "unreached");
    said(&mesh[0], &["topic", "unpause", "orders"]);
    wait_until_safe(&mesh[0]);

    let owner = mesh[0].id();
    destroy(&mut mesh[0]);
    wait::until("the replica serves it", || {
        let ended = asked(&mesh[1], &["find", "orders", "a"]);
        assert_ne!(ended.code, Some(3), "it must not say that there is no such message: {ended:?}");
        ended.code == Some(0)
    });
    let story = found(&mesh[1], &["orders", "a"]);
    assert_eq!(
        (&story["messages"][0]["owner"]["node"], &in_channel(&story, "c")["state"]),
        (&json!(owner), &json!("waiting"))
    );
}

#[test]
fn a_token_finds_and_cancels_only_what_is_its_own() {
    let (options, _folder) = guarded(Options::new());
    let node = options.start();
    let status = |token, request: &str| ask(node.http(), token, request, "", "").status;
    for topic in ["shop.a", "pay.a"] {
        assert_eq!(status("root", &format!("POST /topic/create?topic={topic}")), 200);
        for channel in ["work", "mail"] {
            assert_eq!(status("root", &format!("POST /channel/create?topic={topic}&channel={channel}")), 200);
        }
        assert_eq!(
            ask(node.http(), "root", &format!("POST /publish?topic={topic}&delay=1h"), "", topic).status,
            200
        );
    }
    let find = |token| ask(node.http(), token, "GET /messages/find?pattern=*&topics=pay.a", "", "").json();
    assert_eq!((bodies(&find("shop")), &find("shop")["searched"]), (vec!["shop.a"], &json!(1)));
    let of_mail = &find("mail")["messages"][0];
    assert_eq!(
        (of_mail["channels"].as_array().map(Vec::len), &of_mail["has_hidden_channels"]),
        (Some(1), &json!(true))
    );
    for (token, request, expected) in [
        ("shop", "GET /messages/find?pattern=pay.a", 403),
        ("shop", "GET /messages/find?pattern=pay.*", 404),
        ("nobody", "GET /messages/find?pattern=*", 401),
        ("shop", "POST /messages/cancel?topic=pay.a&to=now", 403),
        ("mail", "POST /messages/cancel?topic=pay.a&to=now", 403),
        ("shop", "POST /messages/cancel?topic=shop.a&to=now", 200),
    ] {
        assert_eq!(status(token, request), expected, "{token}: {request}");
    }
}

#[test]
fn every_command_selects_by_the_same_conditions() {
    let mesh = Mesh::start_with(2, &Options::new().arg("--policy=orders: keep=1h"));
    create(&mesh[0], "orders", &["c"]);
    for (node, body) in [(0, r#"{"id": 4711}"#), (0, r#"{"id":14711}"#), (1, r#"{"id":4711}"#), (1, "4711")] {
        mesh[node].client().publish("orders", body);
    }
    mesh.wait_for_producers("orders", &[0, 1]);
    let only = |words: &[&str]| said(&mesh[0], &[words, &["--only", "json:/id = 4711"]].concat());
    let peeked = || serde_json::from_str::<Value>(&only(&["peek", "orders/c", "-o", "json"])).expect("JSON");
    assert_eq!(bodies(&peeked()), [r#"{"id": 4711}"#, r#"{"id":4711}"#]);
    assert_eq!(only(&["tail", "orders", "-n", "5"]), "{\"id\": 4711}\n{\"id\":4711}\n");

    assert_eq!(only(&["skip", "orders/c", "--yes"]), "skipped 2 messages of orders/c\n");
    assert_eq!(bodies(&peeked()), [""; 0]);
    mesh.iter().for_each(|node| node.wait_for("orders", "c", "depth", 1));
    assert_eq!(only(&["replay", "orders/c"]), "delivering 2 messages of orders/c\n");

    for _ in 0..4 {
        assert_eq!(
            mesh[0].http().post(&format!("/nack?dead=true&{}", take(&mesh[0], "c", "w")), "").status,
            200
        );
    }
    mesh.iter().for_each(|node| {
        wait::until("they die", || node.channel_stats("orders", "c.dead").is_some_and(|it| it["depth"] == 2))
    });
    assert_eq!(only(&["dead", "redrive", "orders/c"]), "delivering 2 messages of orders/c\n");
    for wrong in ["", "4711", "json:/id > 1 or 2"] {
        let ended = asked(&mesh[0], &["dead", "purge", "orders/c", "--yes", "--only", wrong]);
        assert_eq!(ended.code, Some(1), "{wrong:?}: {ended:?}");
    }
    mesh.iter().for_each(|node| node.wait_for("orders", "c.dead", "depth", 1));
}

#[test]
fn a_schedule_is_cancelled_in_all_channels_for_good_and_nothing_else_is() {
    let mut mesh = Mesh::without_failover(2);
    said(&mesh[0], &["pub", "orders", "early", "--at", "+2d"]);
    mesh[1].wait_for_producers("orders", &[mesh[0].tcp_address().port()].into());
    let early = asked(&mesh[1], &["cancel", "orders", "--contains", "early", "--yes"]);
    assert!(early.code == Some(4) && early.stderr.contains("reached no channel"), "{early:?}");

    create(&mesh[0], "orders", &["a", "b"]);
    let ids =
        said(&mesh[0], &["pub", "orders", "one", "two", "--at", "tomorrow 9:00", "-H", "kind: reminder"]);
    let one = ids.lines().next().expect("it prints the ids");
    mesh[0].client().publish("orders", "now");
    assert_eq!(in_channel(&found(&mesh[1], &["orders", one]), "b")["state"], "scheduled");
    for (words, code) in [(&["--yes"][..], 1), (&["--id", one], 2), (&["--contains", "now", "--yes"], 3)] {
        assert_eq!(asked(&mesh[1], &[&["cancel", "orders"], words].concat()).code, Some(code), "{words:?}");
    }
    assert_eq!(
        said(&mesh[1], &["cancel", "orders", "--id", one, "--yes"]),
        "cancelled 1 message of orders\n"
    );

    mesh[0].crash();
    let states = |text| {
        ["a", "b"].map(|channel| {
            in_channel(&found(&mesh[0], &["orders", "--contains", text]), channel)["state"].clone()
        })
    };
    assert!(states("one").iter().all(|state| state == "finished" || state.is_null()), "{:?}", states("one"));
    assert_eq!(
        (states("two"), states("now")),
        ([json!("scheduled"), json!("scheduled")], [json!("waiting"), json!("waiting")])
    );
    assert_eq!(
        said(&mesh[0], &["cancel", "orders", "--only", "header:kind = reminder", "--yes"]),
        "cancelled 1 message of orders\n"
    );
    assert!(asked(&mesh[0], &["pub", "orders", "x", "--at", "2020-01-01"]).stderr.contains("has passed"));
}

#[test]
fn every_command_reads_a_condition_the_same_way() {
    let mesh = copying(2, &Options::new());
    create(&mesh[0], "orders", &["c"]);
    let meant = r#"{"items":10,"to":{"city":"Lyon"}}"#;
    let others =
        [r#"{"items":2,"to":{"city":"Lyon"}}"#, r#"{"items":null}"#, r#"{"items":5,"to":{"city":"Rome"}}"#];
    mesh[0].client().publish_all("orders", &[&others[..], &[meant]].concat());

    let only = "items > 3 && to.city = Lyon";
    assert_eq!(bodies(&found(&mesh[1], &["orders", only])), [meant]);
    let peeked = |words: &[&str]| -> Value {
        serde_json::from_str(&said(&mesh[1], &[&["peek", "orders/c", "-o", "json"], words].concat())).unwrap()
    };
    assert_eq!(bodies(&peeked(&["--only", only])), [meant]);
    wait::until("the tail shows it", || {
        asked(&mesh[1], &["tail", "orders", "-n", "5", "--only", only]).stdout.trim() == meant
    });
    said(&mesh[1], &["skip", "orders/c", "--only", only, "--yes"]);
    assert_eq!(bodies(&peeked(&[])), others);

    for (only, advice) in
        [("to.city = Lyon", "write json:/to/city = Lyon"), ("json:/items > 3", "cannot compare with >")]
    {
        let policy = format!("only={only}");
        for words in
            [&["route", "add", "orders", "x", "--only", only][..], &["policy", "set", "orders/c", &policy]]
        {
            let refused = asked(&mesh[1], words);
            assert!(refused.stderr.contains(advice), "{refused:?}");
        }
    }
}

#[test]
fn what_looks_like_an_id_or_a_comparison_is_also_sought_as_a_text() {
    let mesh = copying(2, &Options::new());
    for sought in ["4111111111111111", TRACE, "retries > 3", "Home > Shoes"] {
        let body = format!("order {sought}");
        mesh[0].client().publish("orders", &body);
        assert_eq!(bodies(&found(&mesh[1], &["orders", sought])), [body]);
    }
}

#[test]
fn a_route_or_priority_that_matches_no_recent_message_says_so() {
    let node = Node::start();
    create(&node, "orders", &["c"]);
    node.client().publish("orders", r#"{"to":{"city":"Lyon"},"gift":true}"#);
    for (only, says) in [
        ("json:/to.city = Lyon", "for a nested field, write json:/to/city"),
        ("json:/gift = True", "for a boolean, write true"),
        ("json:/to/city = Rome", "none of the last 1 message would take this route"),
    ] {
        let added = asked(&node, &["route", "add", "orders", "x", "--only", only]);
        assert!(added.stderr.contains(says) && added.stdout.contains("is added"), "{added:?}");
    }
    assert_eq!(asked(&node, &["route", "add", "orders", "x", "--only", "json:/gift = true"]).stderr, "");

    let set = asked(&node, &["policy", "set", "orders/c", "priority=by json:/to/city"]);
    assert!(set.stderr.contains("priority finds a number in none of"), "{set:?}");
}

#[test]
fn the_errors_of_dead_letters_name_an_owner_that_is_away() {
    let mut mesh = Mesh::without_failover(2);
    create(&mesh[1], "orders", &["c"]);
    mesh[1].client().publish("orders", "x");
    mesh[1].http().post(&format!("/nack?dead=true&error=boom&{}", take(&mesh[1], "c", "w")), "");
    wait::until("gossip has told of the dead letters", || {
        mesh[0].http().get("/lookup?topic=orders").json()["channels"] == json!(["c", "c.dead"])
    });

    let away = mesh[1].id();
    mesh[1].terminate();
    wait::until("it has gone", || !mesh[0].alive().contains(&away));
    let errors = mesh[0].http().get("/messages/errors?topic=orders&channel=c.dead").json();
    assert_eq!(errors["missing"][0]["node"], json!(away));
}

#[test]
fn a_message_is_found_by_its_whole_key() {
    let mesh = Mesh::start(2);
    let keyed = [("order-95", "a"), ("order-9", "b"), (TRACE, "c"), (&TRACE[..16], "d")];
    for (key, body) in keyed {
        ask(mesh[0].http(), "", "POST /publish?topic=orders", &format!("Idempotency-Key: {key}\r\n"), body);
    }
    for (key, body) in keyed {
        assert_eq!(bodies(&found(&mesh[1], &["orders", key])), [body]);
    }
}

#[test]
fn skip_says_why_it_leaves_a_running_job() {
    let node = Node::start();
    node.client().publish_all("orders", &["hung", "waiting"]);
    take(&node, "c", "worker");
    for (text, is_left) in [("hung", true), ("waiting", false)] {
        let ended = asked(&node, &["skip", "orders/c", "--contains", text, "--yes"]);
        assert_eq!(
            (ended.code, ended.stderr.contains("in flight are not skipped")),
            (Some(0), is_left),
            "{ended:?}"
        );
    }
}

//! Two teams with a token each on one mesh: what the permission `manage` opens, and what no way round it does.

use std::io::Write;

use bruit_tests::{
    Node, Options, Reply,
    command::bruit_with,
    read_reply,
    sqs::sqs_as,
    teams::{TOKENS, ask, guarded},
    wait,
};
use serde_json::{Value, json};

struct Teams {
    node: Node,
    folder: tempfile::TempDir,
}

impl Teams {
    /// Each team has a topic with the channels `work` and `mail`, and a message.
    fn start() -> Self {
        let (options, folder) = guarded(Options::new());
        let teams = Self { node: options.start(), folder };
        for team in ["shop", "pay"] {
            assert_eq!(teams.status(team, &format!("POST /topic/create?topic={team}.a")), 200);
            for channel in ["work", "mail"] {
                assert_eq!(
                    teams.status(team, &format!("POST /channel/create?topic={team}.a&channel={channel}")),
                    200
                );
            }
            assert_eq!(
                ask(teams.node.http(), team, &format!("POST /pub?topic={team}.a"), "", "x").status,
                200
            );
        }
        teams
    }

    fn ask(&self, token: &str, request: &str) -> Reply {
        ask(self.node.http(), token, request, "", "")
    }

    fn status(&self, token: &str, request: &str) -> u16 {
        self.ask(token, request).status
    }

    fn sqs(&self, token: &str, action: &str, parameters: &Value) -> Reply {
        sqs_as(self.node.http(), token, action, parameters)
    }

    /// Make the first message of a team's channel `work` a dead letter.
    fn reject(&self, team: &str, error: &str) {
        let queue = format!("topic={team}.a&channel=work");
        let pulled = self.ask(team, &format!("POST /pull?{queue}")).json();
        let receipt = pulled["messages"][0]["receipt"].as_str().expect("there is a message");
        assert_eq!(
            self.status(team, &format!("POST /nack?{queue}&dead=true&error={error}&receipt={receipt}")),
            200
        );
    }
}

#[test]
fn a_team_changes_its_own_names_and_no_others() {
    let teams = Teams::start();
    let tokens = ["pay", "user", "mail", "shop"];
    let (of_topic, of_mail) = ([403, 403, 403, 200], [403, 403, 200, 200]);
    for (request, expected) in [
        ("POST /topic/pause?topic=shop.a", of_topic),
        ("POST /topic/unpause?topic=shop.a&channel=mail", of_topic),
        ("POST /channel/pause?topic=shop.a&channel=work", of_topic),
        ("POST /channel/pause?topic=shop.a&channel=mail", of_mail),
        ("POST /channel/empty?topic=shop.a&channel=mail", of_mail),
        ("POST /messages/finish?topic=shop.a&channel=mail&to=now", of_mail),
        ("POST /messages/promote?topic=shop.a&channel=mail", of_mail),
        ("POST /messages/promote?topic=shop.a", of_topic),
        ("POST /declare?topic=shop.a&channel=mail&lease=1m", of_mail),
        ("POST /declare?topic=shop.a&keep=1h", of_topic),
        ("POST /declare?topic=shop.a&channel=mail&unused=1h", of_mail),
        ("POST /declare?topic=shop.a&unclaimed=1h", of_topic),
        ("POST /policies/set?pattern=shop.a/*&key=unused&value=1h", of_topic),
        ("POST /messages/give?topic=shop.a&channel=mail&from=-1h", of_mail),
        ("POST /messages/give?topic=shop.a&channel=mail&out_of=mail.dead", of_mail),
        ("POST /messages/give?topic=shop.a&channel=mail&out_of=work", of_topic),
        ("POST /policies/set?pattern=shop.*&key=keep&value=1h", of_topic),
        ("POST /policies/set?pattern=shop.a/mail&key=max-attempts&value=3", of_mail),
        ("POST /policies/set?pattern=shop.a/mail*&key=max-attempts&value=3", of_topic),
        ("POST /policies/set?pattern=shop*&key=keep&value=1h", [403; 4]),
        ("POST /policies/set?pattern=*&key=keep&value=1h", [403; 4]),
        ("POST /routes/add?source=shop.a&target=shop.b", of_topic),
        ("POST /routes/add?source=shop.a&target=pay.a", [403; 4]),
        ("POST /policies/set?pattern=shop.a&key=route:pay.a&value=all", [403; 4]),
        ("POST /policies/set?pattern=shop.a/work&key=dead-to&value=pay.a", [403; 4]),
        ("POST /policies/set?pattern=shop.a/work&key=sqs-redrive&value=pay.a", [403; 4]),
        ("GET /mesh/queues?topic=shop.a", of_mail),
        ("GET /mesh/queues?topic=shop.a&nodes=here", [403; 4]),
        ("GET /ui/data?topic=shop.a", of_mail),
        ("GET /stats", [403; 4]),
        ("GET /events", [200, 403, 200, 200]),
        ("GET /events?nodes=here", [403; 4]),
        ("GET /metrics", [200, 403, 200, 200]),
        ("GET /metrics?topic=shop.a", of_mail),
        ("GET /ui/data?nodes=here&wish=%7B%7D", [403; 4]),
        ("GET /health/safe", [403; 4]),
        ("GET /mesh/unauthorized", [403; 4]),
        ("POST /mesh/dismiss?node=x", [403; 4]),
        ("POST /mesh/drain", [403; 4]),
        ("POST /topic/delete?topic=shop.a&channel=mail", of_topic),
    ] {
        assert_eq!(tokens.map(|token| teams.status(token, request)), expected, "{request}");
    }
    assert_eq!(teams.status("root", "POST /routes/add?source=shop.c&target=pay.a"), 200);
    assert_eq!(teams.status("shop", "POST /routes/remove?source=shop.c&target=pay.a"), 403);
    let refusal = teams.ask("shop", "POST /topic/delete?topic=pay.a");
    assert_eq!(refusal.header("x-bruit-hint"), Some("the token lacks the permission manage for pay.a"));
    let refusal = teams.ask("shop", "POST /publish?topic=%20shop%0A.b");
    assert_eq!(refusal.status, 403);
    assert_eq!(refusal.header("x-bruit-hint"), Some(r#"the name " shop\n.b" is invalid"#));
}

#[test]
fn the_routes_for_jobs_read_and_change_nothing_of_another_team() {
    let teams = Teams::start();
    let queue = "topic=shop.a&channel=work";
    let send = |token, request: &str| {
        let body = if request.contains("/batch") { r#"{"messages":[{"body":"x"}]}"# } else { "" };
        ask(teams.node.http(), token, request, "", body).status
    };
    assert_eq!(
        ask(teams.node.http(), "shop", "POST /publish?topic=shop.a&delay=50m", "", "later").status,
        200
    );
    let pulled = teams.ask("shop", &format!("POST /pull?{queue}&lease=50m")).json();
    let receipt = pulled["messages"][0]["receipt"].as_str().expect("there is a message");
    let state = || {
        let stats = teams.ask("root", "GET /stats?format=json&topic=shop.a").json();
        let channels = stats["topics"][0]["channels"].as_array().expect("the channels").iter();
        let counts =
            channels.map(|it| ["depth", "in_flight_count", "deferred_count"].map(|key| it[key].clone()));
        (Vec::from_iter(counts), teams.ask("root", "GET /policies").text())
    };
    wait::until("the later message is set aside", || state().0[1] == [0, 1, 1]);
    let before = state();

    let requests = [
        "POST /declare?topic=shop.a&channel=new&max-attempts=1".to_owned(),
        "POST /declare?topic=shop.a&keep=1h".to_owned(),
        "POST /publish/batch?topic=shop.a".to_owned(),
        format!("POST /messages/promote?{queue}&dry=true"),
        format!("POST /messages/promote?{queue}"),
        format!("GET /messages/errors?{queue}"),
        format!("POST /pull?{queue}&wait=0s&ack={receipt}"),
        format!("POST /nack?{queue}&backoff=true&receipt={receipt}"),
    ];
    for request in &requests {
        assert_eq!(["nobody", "pay", "mail"].map(|token| send(token, request)), [401, 403, 403], "{request}");
    }
    // Nor does it help to name a queue of its own.
    for request in [
        format!("POST /pull?topic=pay.a&channel=work&wait=0s&ack={receipt}"),
        "POST /declare?topic=pay.a&channel=work&dead-to=shop.a".to_owned(),
        "POST /publish/batch?topic=pay.a&topic=shop.a".to_owned(),
    ] {
        assert!([400, 403].contains(&send("pay", &request)), "{request}");
    }
    assert_eq!(state(), before);
    for request in &requests {
        assert_eq!(send("shop", request), 200, "{request}");
    }
}

#[test]
fn moved_dead_letters_go_back_only_for_a_token_that_may_publish_there() {
    let teams = Teams::start();
    assert_eq!(teams.status("root", "POST /policies/set?pattern=shop.a/work&key=dead-to&value=pay.a"), 200);
    teams.reject("shop", "failed");
    let redrive = "POST /messages/give?topic=pay.a&channel=work&out_of=work";
    let count = |request: &str| teams.ask("root", request).json()["done"][0]["messages"].clone();
    wait::until("it has moved", || count(&format!("{redrive}&dry=true")) == 1);
    assert_eq!(["pay", "shop"].map(|token| teams.status(token, redrive)), [403; 2]);
    let node = format!("--node={}", teams.node.http_address());
    let listed = bruit_with(&["dead", "shop.a/work", &node], &[("BRUIT_TOKEN", "shop")], b"");
    assert!(listed.code == Some(4) && listed.stderr.contains("in pay.a/work are left out"), "{listed:?}");
    assert_eq!(count(redrive), 1);
}

#[test]
fn a_team_sees_its_own_names_and_no_others() {
    let teams = Teams::start();
    for team in ["shop", "pay"] {
        teams.reject(team, "failed");
        assert_eq!(
            teams.status(team, &format!("POST /policies/set?pattern={team}.*&key=keep&value=1h")),
            200
        );
        assert_eq!(teams.status(team, &format!("POST /routes/add?source={team}.a&target={team}.b")), 200);
    }
    assert_eq!(teams.status("root", "POST /routes/add?source=pay.a&target=shop.a"), 200);
    let page = "/ui/data?rows=5&sort=both&clients=1&activity=1&events=1";
    // An administrator's screen must not be reused for the team.
    wait::until("the page has the dead letters", || {
        teams.ask("root", &format!("GET {page}")).json()["letters"][1].is_object()
    });
    for target in ["/topics", "/mesh/queues", "/policies", "/routes", "/routes?topic=shop.a", "/usage", page]
    {
        let shown = teams.ask("shop", &format!("GET {target}")).text();
        // It may know what is routed into its topics.
        let shown = shown.replace(r#""source":"pay.a","target":"shop.a""#, "");
        assert!(shown.contains("shop.") && !shown.contains("pay."), "{target}: {shown}");
    }
    assert_eq!(teams.ask("user", "GET /topics?channel=work").json(), json!({ "topics": ["shop.a"] }));
}

#[test]
fn a_team_redrives_its_dead_letters_with_the_commands() {
    let teams = Teams::start();
    teams.reject("shop", "failed");
    let node = format!("--node={}", teams.node.http_address());
    let run = |words: &str| {
        bruit_with(&Vec::from_iter(words.split(' ').chain([&*node])), &[("BRUIT_TOKEN", "shop")], b"")
    };
    wait::until("it is dead", || run("peek shop.a/work.dead").stdout.contains("failed"));
    for words in [
        "dead redrive shop.a/work --yes",
        "policy set shop.* keep=1h",
        "channel pause shop.a work",
        "topics",
        "route ls",
        "events",
        "top",
    ] {
        let ended = run(words);
        assert_eq!(ended.code, Some(0), "{words}: {ended:?}");
    }
    assert!(run("topic pause pay.a").stderr.contains("lacks the permission manage for pay.a"));
    assert!(run("pub pay.a x").stderr.contains("; the token lacks the permission publish for pay.a"));
    let address = format!("--nsqd-tcp-address={}", teams.node.tcp_address());
    let ended = bruit_with(&["pub", "pay.a", "x", &address], &[("BRUIT_TOKEN", "typo")], b"");
    assert!(ended.stderr.contains("is unknown, or lacks the permission publish for pay.a"), "{ended:?}");
}

#[test]
fn error_texts_stay_with_their_channel() {
    let teams = Teams::start();
    teams.reject("pay", "PRIVATE");
    let has_it = |token, target: &str| teams.ask(token, &format!("GET {target}")).text().contains("PRIVATE");
    wait::until("the text is stored", || has_it("root", "/messages?topic=bruit.errors"));
    for target in [
        "/messages/errors?topic=pay.a&channel=work.dead",
        "/messages?topic=bruit.errors",
        "/mesh/messages?topic=bruit.errors&last=5",
    ] {
        assert!(!has_it("mail", target) && !has_it("shop", target), "{target}");
    }
    assert_eq!(teams.status("mail", "POST /pull?topic=bruit.errors&channel=mail&wait=0s"), 403);
}

#[test]
fn no_move_of_sqs_takes_messages_beyond_a_token() {
    let teams = Teams::start();
    let arn = |name: &str| format!("arn:aws:sqs:local:000000000000:{name}");
    let redrive = |token, queue: &str, target: &str| {
        let policy = json!({ "deadLetterTargetArn": arn(target), "maxReceiveCount": 5 }).to_string();
        let parameters = json!({ "QueueUrl": format!("/000000000000/{queue}"), "Attributes": { "RedrivePolicy": policy } });
        teams.sqs(token, "SetQueueAttributes", &parameters).status
    };
    let start = |token, source: &str, target: &str| {
        teams
            .sqs(
                token,
                "StartMessageMoveTask",
                &json!({ "SourceArn": arn(source), "DestinationArn": arn(target) }),
            )
            .status
    };
    for (token, queue, status) in
        [("shop", "shop-q", 200), ("shop", "shop-dead", 200), ("shop", "pay-q", 403), ("pay", "pay-q", 200)]
    {
        assert_eq!(
            teams.sqs(token, "CreateQueue", &json!({ "QueueName": queue })).status,
            status,
            "{token} {queue}"
        );
    }

    assert_eq!([redrive("shop", "shop-q", "pay-q"), redrive("nosy", "pay-q", "shop-q")], [403; 2]);
    assert_eq!([redrive("shop", "shop-q", "shop-dead"), start("shop", "shop-dead", "pay-q")], [200, 403]);
    assert_eq!(start("shop", "shop-dead", "shop-q"), 200);
    // An administrator may send messages where it cannot read them, but not fetch others from there.
    assert_eq!([redrive("nosy", "shop-q", "pay-q"), start("nosy", "pay-q", "shop-q")], [200, 403]);
}

#[test]
fn a_publisher_cannot_choose_what_sqs_vouches_for() {
    let teams = Teams::start();
    let url = teams.sqs("shop", "CreateQueue", &json!({ "QueueName": "shop-q" })).json()["QueueUrl"].clone();
    let headers = "Bruit-Header-aws.sender: pay\r\nBruit-Header-AWS.id: chosen\r\nBruit-Header-kept: yes\r\n";
    assert_eq!(ask(teams.node.http(), "user", "POST /publish?topic=shop-q", headers, "by HTTP").status, 200);
    let node = format!("--node={}", teams.node.http_address());
    let words = [
        "pub",
        "shop-q",
        "by NSQ",
        "-H",
        "aws.sender: pay",
        "-H",
        "aws.id: chosen",
        "-H",
        "kept: yes",
        &node,
    ];
    assert_eq!(bruit_with(&words, &[("BRUIT_TOKEN", "user")], b"").code, Some(0));

    let wanted = json!({ "QueueUrl": url, "AttributeNames": ["All"], "MessageAttributeNames": ["All"], "WaitTimeSeconds": 20 });
    for _ in 0..2 {
        let message = teams.sqs("shop", "ReceiveMessage", &wanted).json()["Messages"][0].clone();
        assert!(message["Attributes"]["SenderId"] != "pay" && message["MessageId"] != "chosen", "{message}");
        assert_eq!(message["MessageAttributes"]["kept"]["StringValue"], "yes");
    }
}

#[test]
fn a_revoked_token_ends_its_waiting_pulls() {
    let teams = Teams::start();
    let url = teams.sqs("shop", "CreateQueue", &json!({ "QueueName": "shop-q" })).json()["QueueUrl"].clone();
    let receive = json!({ "QueueUrl": url, "WaitTimeSeconds": 20 }).to_string();
    let head = "HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer user\r\n";
    let requests = [
        format!("POST /pull?topic=shop-q&channel=sqs&wait=50s {head}\r\n"),
        format!(
            "POST / {head}X-Amz-Target: AmazonSQS.ReceiveMessage\r\nContent-Length: {}\r\n\r\n{receive}",
            receive.len()
        ),
    ];
    let waiting = requests.map(|request| {
        let mut stream = teams.node.http().connect();
        stream.write_all(request.as_bytes()).unwrap();
        stream
    });
    let ready = || {
        teams.ask("root", "GET /stats?format=json&topic=shop-q").json()["topics"][0]["channels"][0]["clients"]
            [0]["ready_count"]
            .clone()
    };
    wait::until("both wait", || ready() == 2);

    let without = Vec::from_iter(TOKENS.lines().filter(|line| !line.contains("\"user\""))).join("\n");
    std::fs::write(teams.folder.path().join("tokens.toml"), without).unwrap();
    for (mut stream, status) in waiting.into_iter().zip([401, 403]) {
        let reply = read_reply(&mut stream);
        assert_eq!(reply.status, status, "{}", reply.text());
    }
}

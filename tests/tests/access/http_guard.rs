//! The guarded HTTP API: which token opens which path, and the answers to all others.

use std::collections::{BTreeMap, BTreeSet};

use bruit_tests::{Answer, AuthServer, Http, Node, Options, Reply, command::bruit_with, wait};
use serde_json::{Value, json};

const TOKENS: &str = r#"
[[tokens]]
token = "producer"
[[tokens.authorizations]]
topic = "^orders$"
permissions = ["publish"]

[[tokens]]
token = "consumer"
[[tokens.authorizations]]
topic = "^orders$"
permissions = ["subscribe"]

[[tokens]]
token = "europe"
[[tokens.authorizations]]
topic = "^orders$"
channels = ["^europe$"]
permissions = ["subscribe"]

[[tokens]]
token = "reader"
scopes = ["read"]

[[tokens]]
token = "admin"
scopes = ["admin"]

[[tokens]]
token = "shop"
scopes = ["admin"]
[[tokens.authorizations]]
topic = "^(orders|shop[.].*)$"
permissions = ["subscribe"]
"#;

struct Guarded {
    node: Node,
    dir: tempfile::TempDir,
}

impl Guarded {
    fn start(what: &str) -> Self {
        Self::start_with(what, Options::new())
    }

    fn start_with(what: &str, options: Options) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("tokens.toml");
        std::fs::write(&path, TOKENS).expect("a temporary file can be written");
        let options = options.shared_secret().arg(format!("--auth-tokens-file={}", path.display()));
        Self { node: options.arg(format!("--http-auth={what}")).start(), dir }
    }

    /// Give `orders` the channels `billing` and `europe`, and the message `x`.
    fn fill(&self) {
        assert_eq!(self.ask("admin", "POST", "/topic/create?topic=orders"), 200);
        for channel in ["billing", "europe"] {
            assert_eq!(
                self.ask("admin", "POST", &format!("/channel/create?topic=orders&channel={channel}")),
                200
            );
        }
        assert_eq!(self.ask("producer", "POST", "/pub?topic=orders"), 200);
    }

    /// The status of the answer.
    fn ask(&self, token: &str, method: &str, target: &str) -> u16 {
        ask(self.node.http(), token, method, target).status
    }

    /// HTTP ports of the nodes that hold the topic `orders`, and whether a tombstone hides them.
    fn listed(&self) -> BTreeMap<u64, bool> {
        let nodes = ask(self.node.http(), "admin", "GET", "/nodes").json();
        let holds = |row: &&Value| row["topics"] == json!(["orders"]);
        let rows = nodes["producers"].as_array().expect("a list of nodes").iter().filter(holds);
        let row = |row: &Value| (row["http_port"].as_u64(), row["tombstones"][0].as_bool());
        rows.map(row).map(|(port, hidden)| (port.expect("a port"), hidden.expect("a flag"))).collect()
    }

    /// The HTTP ports that a lookup of the topic `orders` names.
    fn found(&self) -> BTreeSet<u64> {
        let found = ask(self.node.http(), "admin", "GET", "/lookup?topic=orders").json();
        let rows = found["producers"].as_array().expect("a list of producers").iter();
        rows.map(|row| row["http_port"].as_u64().expect("a port")).collect()
    }
}

fn ask(http: Http, token: &str, method: &str, target: &str) -> Reply {
    let authorization =
        if token.is_empty() { String::new() } else { format!("Authorization: Bearer {token}\r\n") };
    let request = format!(
        "{method} {target} HTTP/1.1\r\nHost: x\r\n{authorization}Connection: close\r\nContent-Length: 1\r\n\r\nx"
    );
    http.exchange(request.as_bytes())
}

#[test]
fn each_path_opens_to_the_tokens_that_may() {
    let guarded = Guarded::start("all");
    let tokens = ["", "wrong", "producer", "consumer", "reader", "admin"];
    for (method, target, expected) in [
        ("GET", "/ping", [200; 6]),
        ("GET", "/info", [401, 401, 200, 200, 200, 200]),
        ("POST", "/topic/create?topic=orders", [401, 401, 403, 403, 403, 200]),
        ("POST", "/pub?topic=orders", [401, 401, 200, 403, 403, 403]),
        ("POST", "/mpub?topic=orders", [401, 401, 200, 403, 403, 403]),
        ("POST", "/pub?topic=other", [401, 401, 403, 403, 403, 403]),
        ("POST", "/pub", [401, 401, 400, 400, 400, 400]),
        ("GET", "/stats", [401, 401, 403, 403, 200, 200]),
        ("GET", "/metrics", [401, 401, 403, 403, 200, 200]),
        ("GET", "/lookup?topic=orders", [401, 401, 403, 200, 200, 200]),
        ("GET", "/config/log_level", [401, 401, 403, 403, 200, 200]),
        ("GET", "/mesh/members", [401, 401, 403, 403, 200, 200]),
        ("POST", "/channel/create?topic=orders&channel=c", [401, 401, 403, 403, 403, 200]),
        ("GET", "/no/such/path", [404; 6]),
    ] {
        for (token, expected) in tokens.iter().zip(expected) {
            assert_eq!(guarded.ask(token, method, target), expected, "{method} {target} with {token:?}");
        }
    }
    let refused = ask(guarded.node.http(), "", "GET", "/stats");
    assert_eq!(refused.text(), r#"{"message":"UNAUTHORIZED"}"#);
    assert_eq!(refused.header("www-authenticate"), Some("Bearer"));
    let refused = ask(guarded.node.http(), "producer", "GET", "/stats");
    assert_eq!(refused.text(), r#"{"message":"FORBIDDEN"}"#);
    // Of each kind of publish, only the allowed one has happened.
    let stats = ask(guarded.node.http(), "admin", "GET", "/stats?format=json").json();
    assert_eq!(stats["topics"].as_array().map(Vec::len), Some(1));
    assert_eq!(stats["topics"][0]["message_count"], 2);
}

#[test]
fn with_a_guard_of_changes_everybody_may_look() {
    let guarded = Guarded::start("changes");
    assert_eq!(guarded.ask("", "GET", "/stats"), 200);
    assert_eq!(guarded.ask("", "GET", "/lookup?topic=x"), 404);
    assert_eq!(guarded.ask("", "POST", "/pub?topic=orders"), 401);
    assert_eq!(guarded.ask("reader", "PUT", "/config/log_level"), 403);
    assert_eq!(guarded.ask("producer", "POST", "/pub?topic=orders"), 200);
}

#[test]
fn servers_decide_for_http_too_and_are_not_asked_each_time() {
    let reply = r#"{"ttl":3600,"scopes":["read"],"authorizations":[{"topic":"^t$","channels":[".*"],"permissions":["publish"]}]}"#;
    let server = AuthServer::start(Answer::Json(reply.to_owned()));
    let node = Options::new()
        .arg(format!("--auth-http-address={}", server.address()))
        .arg("--http-auth=all")
        .start();
    for (method, target, expected) in
        [("POST", "/pub?topic=t", 200), ("POST", "/pub?topic=u", 403), ("GET", "/stats", 200)]
    {
        assert_eq!(ask(node.http(), "secret", method, target).status, expected, "{target}");
    }
    assert_eq!(server.requests().len(), 1);
    server.answer(Answer::Status(500, String::new()));
    assert_eq!(ask(node.http(), "secret", "GET", "/stats").status, 200);
    let refused = ask(node.http(), "other", "GET", "/stats");
    assert_eq!(refused.outcome(), (503, r#"{"message":"AUTH_FAILED"}"#.to_owned()));
}

#[test]
fn commands_show_the_token_of_a_file_or_of_the_environment() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let guarded = Guarded::start("all");
    let http = format!("--http-address={}", guarded.node.http_address());
    let file = dir.path().join("token");
    std::fs::write(&file, "reader\n").expect("a temporary file can be written");
    let file = format!("--token-file={}", file.display());
    let run = |args: &[&str], token: Option<&str>| {
        let mut command = std::process::Command::new(bruit_tests::binary::bruit());
        command.args(args).env_remove("BRUIT_TOKEN").stdin(std::process::Stdio::null());
        if let Some(token) = token {
            command.env("BRUIT_TOKEN", token);
        }
        let output = command.output().expect("the binary can be started");
        (output.status.success(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    assert!(run(&["members", &http, &file], None).0);
    assert!(run(&["topics", &http], Some("admin")).0);
    let (succeeded, said) = run(&["members", &http], None);
    assert!(!succeeded && said.contains("401 UNAUTHORIZED") && said.contains("--token-file"), "{said}");
    let (succeeded, said) = run(&["members", &http], Some("producer"));
    assert!(!succeeded && said.contains("does not allow this"), "{said}");

    let tcp = format!("--nsqd-tcp-address={}", guarded.node.tcp_address());
    let (succeeded, said) = run(&["pub", "orders", &tcp], None);
    assert!(!succeeded && said.contains("wants a token"), "{said}");
    let (succeeded, said) = run(&["pub", "orders", &tcp], Some("wrong"));
    assert!(!succeeded && said.contains("does not take the token: E_UNAUTHORIZED"), "{said}");
    assert!(run(&["pub", "orders", &tcp], Some("producer")).0);
    wait::until("the node is still there", || guarded.ask("", "GET", "/ping") == 200);
}

#[test]
fn an_administrator_hides_a_producer_through_another_node() {
    for what in ["changes", "all"] {
        let first = Guarded::start(what);
        let second = Guarded::start_with(what, Options::new().join(&first.node));
        let ports = [&first, &second].map(|guarded| u64::from(guarded.node.http_address().port()));
        for guarded in [&first, &second] {
            assert_eq!(guarded.ask("producer", "POST", "/pub?topic=orders"), 200);
        }
        let nobody_hidden = BTreeMap::from(ports.map(|port| (port, false)));
        for guarded in [&first, &second] {
            wait::until("both are found", || guarded.listed() == nobody_hidden);
        }
        let target = format!("/topic/tombstone?topic=orders&node={}", second.node.http_address());
        for guarded in [&first, &second] {
            for (token, expected) in
                [("", 401), ("wrong", 401), ("producer", 403), ("consumer", 403), ("reader", 403)]
            {
                assert_eq!(guarded.ask(token, "POST", &target), expected, "{what} with {token:?}");
            }
        }
        assert_eq!((first.listed(), second.listed()), (nobody_hidden.clone(), nobody_hidden));

        assert_eq!(first.ask("admin", "POST", &target), 200);
        // Both nodes know at once: the one that was asked has told the other.
        for guarded in [&first, &second] {
            assert_eq!(guarded.listed(), BTreeMap::from([(ports[0], false), (ports[1], true)]));
            assert_eq!(guarded.found(), BTreeSet::from([ports[0]]));
        }
        // nsqadmin's next step therefore affects only that node.
        assert_eq!(second.ask("admin", "POST", "/topic/delete?topic=orders"), 200);
        for (guarded, left) in [(&first, 1), (&second, 0)] {
            let stats = ask(guarded.node.http(), "admin", "GET", "/stats?format=json").json();
            assert_eq!(stats["topics"].as_array().map(Vec::len), Some(left), "{stats}");
        }
    }
}

#[test]
fn naming_a_channel_takes_the_right_to_it_and_a_refusal_names_the_right() {
    let guarded = Guarded::start("all");
    guarded.fill();
    for (query, expected) in [
        ("", 200),
        ("&channel=europe", 200),
        ("&channel=billing", 403),
        ("&channel=europe.dead", 403),
        ("&channel=billing&channel=europe", 403),
        ("&%63hannel=billing&_=1", 403),
        ("&channel=billing&x=;", 403),
    ] {
        assert_eq!(
            guarded.ask("europe", "GET", &format!("/messages?topic=orders{query}")),
            expected,
            "{query}"
        );
    }
    // What is ignored must not hide the topic from the guard.
    assert_eq!(guarded.ask("reader", "GET", "/messages?topic=orders&x=;"), 403);
    assert_eq!(guarded.ask("reader", "GET", "/mesh/messages?topic=orders&last=1&x=;"), 403);
    for (method, target, hint) in [
        ("GET", "/messages?topic=orders&channel=billing", "the permission subscribe for orders/billing"),
        ("POST", "/pub?topic=orders", "the permission publish for orders"),
        ("GET", "/stats", "the scope read"),
        ("POST", "/topic/delete?topic=orders", "the scope admin, or the permission manage for this queue"),
    ] {
        let refused = ask(guarded.node.http(), "europe", method, target);
        assert_eq!(refused.header("x-bruit-hint"), Some(format!("the token lacks {hint}").as_str()));
    }
    let node = format!("--node={}", guarded.node.http_address());
    let peeked = bruit_with(&["peek", "orders/billing", &node], &[("BRUIT_TOKEN", "europe")], b"");
    assert!(peeked.stderr.contains("subscribe for orders/billing"), "{peeked:?}");
}

#[test]
fn guesses_about_bodies_are_confirmed_only_to_those_who_may_read_them() {
    let holder = Guarded::start("changes");
    let other = Guarded::start_with("changes", Options::new().join(&holder.node));
    holder.fill();
    other.node.wait_for_channel_name("orders", "europe");
    for guarded in [&holder, &other] {
        let losses = |token, query: &str| {
            ask(guarded.node.http(), token, "GET", &format!("/policies/losses?{query}")).json()
        };
        let only = |pattern| format!("pattern={pattern}&key=only&value=json:/a%3Db");
        let dedupe = "pattern=orders&key=dedupe&value=5m+by+json:/a";
        for (token, query) in [
            ("", only("orders/*")),
            ("", only("orders/*") + "&nodes=here"),
            ("reader", only("orders/*")),
            ("admin", only("orders/*")),
            ("europe", only("*/*")),
            ("producer", dedupe.to_owned()),
        ] {
            let told = losses(token, &query);
            assert!(
                ["only", "keyed", "filtered"].iter().all(|key| told.get(key).is_none()),
                "{token}: {told}"
            );
            let notes = told["notes"].to_string();
            assert!(notes.contains("was not tried") && !notes.contains("finds its key"), "{told}");
        }
        for (token, pattern, channels) in
            [("shop", "orders/*", 2), ("consumer", "orders/*", 2), ("europe", "orders/*", 1)]
        {
            let told = losses(token, &only(pattern));
            assert_eq!(
                (told["filtered"].as_array().unwrap().len(), &told["only"]["fit"]),
                (channels, &json!(0))
            );
        }
        assert_eq!(losses("consumer", dedupe)["keyed"]["messages"], 1);
    }
    let node = format!("--node={}", holder.node.http_address());
    let skip = ["skip", "orders/billing", "--contains=x", "--yes", &node];
    assert_eq!(bruit_with(&skip, &[("BRUIT_TOKEN", "shop")], b"").code, Some(0));
    wait::until("the audit trail has the count without the text", || {
        holder
            .node
            .http()
            .get("/events")
            .text()
            .contains("skipped 1 message of orders/billing containing a given text")
    });
}

#[test]
fn nsqlookupd_reads_the_files_that_it_is_given() {
    let node = Guarded::start("all");
    node.fill();
    let seeds = node.dir.path().join("seeds");
    std::fs::write(&seeds, node.node.gossip_address().to_string()).expect("a temporary file can be written");
    let addresses = ["tcp", "http", "gossip", "mesh"].map(|kind| format!("--{kind}-address=127.0.0.1:0"));
    let options = addresses.into_iter().fold(Options::new().program("nsqlookupd"), Options::arg);
    let options =
        options.arg("--broadcast-address=127.0.0.1").arg(format!("--join=file:{}", seeds.display()));
    let lookupd = Guarded::start_with("all", options);
    wait::until("it has joined", || lookupd.ask("consumer", "GET", "/lookup?topic=orders") == 200);
    for (token, expected) in [("", 401), ("reader", 403), ("admin", 200)] {
        assert_eq!(lookupd.ask(token, "POST", "/topic/delete?topic=orders"), expected);
    }
}

#[test]
fn no_answer_and_no_log_has_more_of_a_url_than_its_host() {
    let server = AuthServer::start(Answer::Status(500, String::new()));
    let url = format!("http://me:S3CRET@{}/S3CRET?key=S3CRET", server.address());
    let options = Options::new().arg(format!("--notification-http-endpoint={url},S3CRET"));
    let guarded = Guarded::start_with("changes", options.arg(format!("--auth-http-address={url}")));
    assert_eq!(guarded.ask("admin", "POST", "/topic/create?topic=t"), 200);
    assert_eq!(guarded.ask("unknown", "POST", "/topic/create?topic=t"), 503);
    let shown = || {
        ["/mesh/log", "/mesh/settings", "/config/auth_http_addresses"]
            .map(|it| guarded.node.http().get(it).text())
    };
    wait::until("both failures are logged", || {
        ["a notification", "failed: it responded with"].iter().all(|it| shown()[0].contains(it))
    });
    for text in shown() {
        assert!(text.contains(&server.address()) && !text.contains("S3CRET"), "{text}");
    }
    assert!(server.requests().iter().all(|request| request.contains("/S3CRET?key=S3CRET")));
}

#[test]
fn passing_messages_on_needs_the_right_to_read_them() {
    let guarded = Guarded::start("all");
    for (target, allowed) in [
        ("/routes/add?source=orders&target=mine", true),
        ("/routes/add?source=shop.*&target=mine", true),
        ("/policies/set?pattern=orders/*&key=dead-to&value=mine", true),
        ("/routes/add?source=orders*&target=mine", false),
        ("/routes/add?source=wages&target=mine", false),
        ("/policies/set?pattern=wages&key=route:mine&value=all", false),
        ("/policies/set?pattern=*/*&key=dead-to&value=mine", false),
    ] {
        let statuses = ["consumer", "admin", "shop"].map(|token| {
            let head = format!("POST {target} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nAuthorization: Bearer {token}\r\n\r\n");
            guarded.node.http().exchange(head.as_bytes()).status
        });
        assert_eq!(statuses, [403, 403, if allowed { 200 } else { 403 }], "{target}");
    }
    assert_eq!(guarded.ask("producer", "POST", "/pub?topic=orders"), 200);
    assert_eq!(
        ask(guarded.node.http(), "admin", "GET", "/stats?format=json&topic=mine").json()["topics"][0]["depth"],
        1
    );
}

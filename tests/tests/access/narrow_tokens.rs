//! A token reads only what it names: not what its channel's filter withholds, and nothing through a count.

use bruit_tests::{Node, Options, Reply, command::bruit, mesh::secret_file, sqs::sqs_as, teams::ask, wait};
use serde_json::json;
use tempfile::TempDir;

const TOKENS: &str = r"tokens = [
{ token = 'root', scopes = ['admin'], authorizations = [{ topic = '.*', permissions = ['publish', 'subscribe'] }] },
{ token = 'eu', authorizations = [{ topic = '^orders$', channels = ['^eu$'], permissions = ['subscribe'] }] },
{ token = 'dead', authorizations = [{ topic = '^orders$', channels = ['^eu\.dead$'], permissions = ['subscribe'] }] },
{ token = 'long', authorizations = [{ topic = '^orders$', channels = ['^c{50}-184a09fd\.dead$'], permissions = ['subscribe'] }] },
{ token = 'later', authorizations = [{ topic = '^orders$', channels = ['^asia-'], permissions = ['subscribe'] }] },
{ token = 'billing', authorizations = [{ topic = '^orders$', channels = ['^billing$'], permissions = ['subscribe'] }] },
{ token = 'all', authorizations = [{ topic = '^orders$', permissions = ['subscribe'] }] },
{ token = 'admin', scopes = ['admin'] },
{ token = 'manager', authorizations = [{ topic = '^orders$', permissions = ['manage'] }] },
{ token = 'owner', authorizations = [{ topic = '^orders$', permissions = ['manage', 'subscribe'] }] },
{ token = 'eu-admin', scopes = ['admin'], authorizations = [
    { topic = '^orders$', channels = ['^eu(\.dead)?$'], permissions = ['subscribe'] },
    { topic = '^mine$', permissions = ['subscribe'] }] },
]";
const WITHHELD: &str = "4111";

/// Two nodes, so that each request is also answered for a peer. The first has the messages.
struct Shop {
    nodes: [Node; 2],
    _folder: TempDir,
}

impl Shop {
    /// `orders/eu` wants one of the two messages, and `orders/billing` has no filter.
    fn start() -> Self {
        let (folder, secret) = secret_file('a');
        let path = folder.path().join("tokens.toml");
        std::fs::write(&path, TOKENS).expect("a temporary file can be written");
        let options = || {
            Options::new()
                .secret(&secret)
                .arg(format!("--auth-tokens-file={}", path.display()))
                .arg("--http-auth=changes")
        };
        let first = options().start();
        let second = options().join(&first).start();
        let shop = Self { nodes: [first, second], _folder: folder };

        for request in [
            "/declare?topic=orders&keep=1h",
            "/declare?topic=orders&channel=billing",
            "/declare?topic=orders&channel=eu&only=json:/country%3Dde",
            "/channel/create?topic=orders&channel=eu.dead",
            "/policies/set?pattern=ord*/*-jp&key=only&value=json:/country%3Djp",
        ] {
            shop.set_up(request, "");
        }
        shop.set_up("/pub?topic=orders", &json!({ "country": "us", "card": WITHHELD }).to_string());
        shop.set_up("/pub?topic=orders", r#"{"country":"de","note":"for-eu"}"#);
        wait::until("the second node knows the messages and the policies", || {
            shop.ask(1, "root", "GET /messages?topic=orders&channel=eu").text().contains(WITHHELD)
                && shop.ask(1, "root", "GET /policies").json()["policies"].as_array().map(Vec::len) == Some(3)
        });
        shop
    }

    fn set_up(&self, target: &str, body: &str) {
        let reply = ask(self.nodes[0].http(), "root", &format!("POST {target}"), "", body);
        assert_eq!(reply.status, 200, "{target}: {reply:?}");
    }

    fn ask(&self, node: usize, token: &str, request: &str) -> Reply {
        ask(self.nodes[node].http(), token, request, "", "")
    }
}

#[test]
fn the_whole_topic_is_closed_to_a_token_whose_channel_has_a_filter() {
    let shop = Shop::start();
    for request in [
        "GET /messages?topic=orders",
        "GET /messages?topic=orders&channel=",
        "GET /mesh/messages?topic=orders&last=5",
        "POST /read?topic=orders&from=-1h",
        "GET /messages/find?pattern=orders&contains=card",
    ] {
        for (node, more) in [(0, ""), (0, "&nodes=here"), (1, "")] {
            let request = format!("{request}{more}");
            // The channels of `later` do not exist yet.
            for token in ["eu", "dead", "later"] {
                let reply = shop.ask(node, token, &request);
                let hint = reply.header("x-bruit-hint").unwrap_or_default();
                assert!(
                    reply.status == 403 && hint.contains("subscribe for orders/*"),
                    "{token} {request}: {reply:?}"
                );
            }
            for token in ["billing", "all"] {
                assert!(shop.ask(node, token, &request).text().contains(WITHHELD), "{token} {request}");
            }
        }
    }
    let search = "GET /messages/find?pattern=*&contains=card";
    assert_eq!(
        ["eu", "billing"].map(|token| shop.ask(1, token, search).text().contains(WITHHELD)),
        [false, true]
    );
}

#[test]
fn such_a_token_sees_its_channel_through_the_filter() {
    let shop = Shop::start();
    let expect_filtered = |token, query: &str| {
        for node in 0..2 {
            let shown = |token, more| {
                shop.ask(node, token, &format!("GET /messages?topic=orders&{query}{more}")).text()
            };
            wait::until("the node shows both messages", || {
                ["for-eu", WITHHELD].map(|it| shown("all", "").contains(it)) == [true; 2]
            });
            for more in ["", "&n=1", "&filter=json:/country%3Dus", "&filtered_in=orders"] {
                let shown = shown(token, more);
                assert!(
                    shown.contains("for-eu") && !shown.contains(WITHHELD),
                    "{token} {query}{more}: {shown}"
                );
            }
        }
    };
    expect_filtered("eu", "channel=eu");
    expect_filtered("dead", "channel=eu.dead&state=done");

    let pulled = shop.ask(1, "eu", "POST /pull?topic=orders&channel=eu&wait=30s");
    assert!(pulled.text().contains("for-eu"), "{pulled:?}");
    let receipt = pulled.json()["messages"][0]["receipt"].as_str().unwrap().to_owned();
    assert_eq!(
        shop.ask(1, "eu", &format!("POST /ack?topic=orders&channel=eu&receipt={receipt}")).status,
        200
    );
    expect_filtered("eu", "channel=eu&state=done");
}

#[test]
fn its_dead_letters_have_only_what_the_filter_lets_through() {
    let shop = Shop::start();
    shop.set_up("/policies/set?pattern=orders/eu&key=expire&value=1ms+dead", "");
    let shown = |query: &str| shop.ask(1, "dead", &format!("GET /messages?topic=orders&{query}")).text();
    wait::until("the wanted message has expired", || shown("channel=eu.dead").contains("for-eu"));
    assert!(!shown("channel=eu.dead").contains(WITHHELD));
}

#[test]
fn a_filter_also_binds_dead_letters_whose_name_was_cut_short() {
    let (long, dead) = (format!("{}a", "c".repeat(63)), format!("{}-184a09fd.dead", "c".repeat(50)));
    for channels in [&long, "c*ca"] {
        let shop = Shop::start();
        shop.set_up(
            &format!("/policies/set?pattern=orders/{channels}&key=only&value=json:/country%3Dde"),
            "",
        );
        shop.set_up(&format!("/channel/create?topic=orders&channel={dead}"), "");
        assert_eq!(shop.ask(0, "long", "GET /messages?topic=orders").status, 403, "{channels}");
        let done =
            shop.ask(0, "long", &format!("GET /messages?topic=orders&channel={dead}&state=done")).text();
        assert!(done.contains("for-eu") && !done.contains(WITHHELD), "{done}");
    }
}

#[test]
fn it_cannot_have_the_rest_brought_to_a_queue_of_its_own() {
    let shop = Shop::start();
    for (request, expected) in [
        ("/routes/add?source=orders&target=mine", 403),
        ("/policies/set?pattern=orders&key=route:mine&value=all", 403),
        ("/policies/set?pattern=orders/billing&key=dead-to&value=mine", 403),
        ("/policies/set?pattern=orders/*&key=dead-to&value=mine", 403),
        ("/messages/give?topic=orders&channel=eu.dead&from=first", 403),
        ("/messages/give?topic=orders&channel=eu.dead&out_of=eu", 403),
        ("/messages/give?topic=orders&channel=eu&from=first", 200),
        ("/messages/give?topic=orders&channel=eu&out_of=eu.dead&contains=x", 200),
        ("/policies/set?pattern=orders/eu&key=dead-to&value=mine", 200),
    ] {
        let reply = shop.ask(0, "eu-admin", &format!("POST {request}"));
        assert_eq!(reply.status, expected, "{request}: {reply:?}");
    }

    let arn = "arn:aws:sqs:local:000000000000:mine";
    let policy = json!({ "deadLetterTargetArn": arn, "maxReceiveCount": 5 }).to_string();
    let redrive = json!({ "QueueUrl": "/000000000000/orders", "Attributes": { "RedrivePolicy": policy } });
    let sqs = |token, action, parameters| sqs_as(shop.nodes[0].http(), token, action, &parameters).status;
    assert_eq!(
        ["mine", "orders"].map(|name| sqs("root", "CreateQueue", json!({ "QueueName": name }))),
        [200; 2]
    );
    assert_eq!(
        ["eu-admin", "root"].map(|token| sqs(token, "SetQueueAttributes", redrive.clone())),
        [403, 200]
    );
}

#[test]
fn selecting_by_content_needs_subscribe_and_plain_counts_do_not() {
    let shop = Shop::start();
    let tokens = ["admin", "manager", "eu-admin", "owner"];
    for target in [
        "finish?topic=orders&channel=billing",
        "finish?topic=orders&channel=eu",
        "promote?topic=orders&channel=billing",
        "promote?topic=orders&retrying=true",
        "cancel?topic=orders",
        "give?topic=orders&channel=billing",
        "give?topic=orders&channel=new&create=true",
        "give?topic=orders&channel=eu&out_of=billing",
    ] {
        let statuses = |more: &str| {
            tokens.map(|token| shop.ask(1, token, &format!("POST /messages/{target}&from=-1h&{more}")).status)
        };
        for selection in ["dry=true&contains=4111", "dry=true&only=json:/card%3D4111", "contains=nowhere"] {
            assert_eq!(statuses(selection), [403, 403, 403, 200], "{target}&{selection}");
        }
        assert_eq!(statuses("dry=true"), [200; 4], "{target}");
    }
    let refused = shop.ask(0, "admin", "POST /messages/finish?topic=orders&channel=billing&contains=x");
    assert!(refused.header("x-bruit-hint").unwrap().contains("subscribe for orders/billing"), "{refused:?}");

    for (policy, count) in [
        ("orders/billing&key=only&value=json:/card%3D4111", "only"),
        ("orders&key=dedupe&value=5m+by+json:/card", "keyed"),
    ] {
        let fit = |token| {
            shop.ask(0, token, &format!("GET /policies/losses?pattern={policy}")).json()[count]["fit"]
                .as_u64()
        };
        assert_eq!(tokens.map(fit), [None, None, None, Some(1)], "{policy}");
    }
}

#[test]
fn a_topic_that_matches_anywhere_is_refused_with_all_other_mistakes() {
    let folder = tempfile::tempdir().unwrap();
    let (path, draft) = (folder.path().join("tokens.toml"), folder.path().join("draft"));
    let write =
        |text: &str| std::fs::write(&draft, text).and_then(|()| std::fs::rename(&draft, &path)).unwrap();
    let flag = format!("--auth-tokens-file={}", path.display());
    let loose = r"tokens = [
        { token = 'a', authorizations = [{ topic = 'orders', permissions = ['publish'] }] },
        { token = 'b', authorizations = [{ topic = '^jobs$|orders', permissions = ['publish'] }] },
        { subject = 'sa:{ns}', authorizations = [{ topic = '\.{ns}\.', permissions = ['publish'] }] },
        { subject = 'sa:{ns}', authorizations = [{ topic = '^{ns}[._]', permissions = ['publish'] }] },
        { subject = 'repo:{name}', authorizations = [{ topic = '^ci\.{name}$', permissions = ['publish'] }] },
    ]";
    write(loose);
    let checked = bruit(&["config", "check", &flag]);
    assert_eq!(checked.code, Some(1), "{checked:?}");
    for (verdict, text) in [
        ("error", "tokens.toml:2: the topic 'orders' matches anywhere in a name: write '^orders$'"),
        ("error", "tokens.toml:3: the topic '^jobs$|orders'"),
        ("error", r"tokens.toml:4: '\.{ns}\.' would give one queue to two names"),
        ("warn", "'^{ns}[._]' in the entry of line 5 gives nothing to a name"),
    ] {
        assert!(
            checked.stdout.lines().any(|it| it.starts_with(verdict) && it.contains(text)),
            "{text}: {checked:?}"
        );
    }
    let options = || Options::new().arg(&flag).arg("--http-auth=changes");
    let (status, said) = options().data_path(folder.path().join("data")).start_refused();
    assert!(
        !status.success() && (2..=4).all(|line| said.contains(&format!("tokens.toml:{line}:"))),
        "{said}"
    );

    // A running node keeps the tokens that it has.
    write("tokens = [{ token = 'a', authorizations = [{ topic = '^orders$', permissions = ['publish'] }] }]");
    let node = options().start();
    let publish = |topic| ask(node.http(), "a", &format!("POST /pub?topic={topic}"), "", "x").status;
    write(loose);
    wait::wait_for_log(&node, "(and 2 more, which `bruit config check` lists); keeping the previous tokens");
    assert_eq!(["orders", "hr.orders.private"].map(publish), [200, 403]);
    write("tokens = [{ token = 'a', authorizations = [{ topic = '.*orders', permissions = ['publish'] }] }]");
    wait::until("the wide pattern counts where it is meant", || publish("hr.orders.private") == 200);
}

//! One team cannot stop another: not by taking all places, and not by a policy.

use std::io::{Read, Write};

use bruit_tests::{
    Client, Node, Options, command, read_reply,
    teams::{ask, guarded},
    wait,
};

/// Send a request on a connection that stays open.
fn begin(node: &Node, token: &str, request: &str) -> impl Read + use<> {
    let mut stream = node.http().connect();
    let head = format!("{request} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\n\r\n");
    stream.write_all(head.as_bytes()).expect("the node reads");
    stream
}

#[test]
fn idle_pulls_give_way_to_another_token_and_a_waiting_message_needs_no_place() {
    let (options, _folder) = guarded(Options::new().arg("--max-http-connections=8"));
    let node = options.start();
    let post = |token, target: &str, body| ask(node.http(), token, &format!("POST {target}"), "", body);
    let _idle =
        Vec::from_iter((0..6).map(|_| begin(&node, "pay", "POST /pull?topic=pay.idle&channel=c&wait=60s")));
    wait::until("all of them wait", || {
        ask(node.http(), "root", "GET /stats?format=json", "", "").text().contains("\"ready_count\":6")
    });
    assert_eq!(post("pay", "/pull?topic=pay.a&channel=c&wait=10ms", "").status, 503);

    assert_eq!(post("pay", "/pub?topic=pay.a", "x").status, 200);
    assert!(post("pay", "/pull?topic=pay.a&channel=c", "").text().contains("receipt"));
    assert_eq!(post("shop", "/pull?topic=shop.a&channel=c&wait=10ms", "").status, 200);
    wait::until("one has given way", || {
        ask(node.http(), "root", "GET /stats?format=json", "", "").text().contains("\"ready_count\":5")
    });
}

#[test]
fn http_connections_give_way_to_another_token() {
    let (options, _folder) = guarded(Options::new().arg("--max-http-connections=6"));
    let node = options.start();
    let grab = |token: &str| {
        let connect = || {
            let mut stream = begin(&node, token, &format!("POST /pull?topic={token}.a&channel=c&wait=0s"));
            (read_reply(&mut stream).status == 200).then_some(stream)
        };
        Vec::from_iter(std::iter::from_fn(connect).take(10))
    };
    let mut held = [grab("pay"), grab("shop"), grab("pay")];
    assert_eq!(held.each_ref().map(Vec::len), [6, 3, 0]);
    assert_eq!(held[0][5].read(&mut [0]).ok(), Some(0), "the newest is closed");
}

#[test]
fn nsq_connections_give_way_to_another_token() {
    let (options, _folder) = guarded(Options::new().arg("--max-connections=4"));
    let node = options.start();
    let grab = |token: &str| -> Vec<Client> {
        let connect = || {
            let mut client = node.client();
            client.send(command("AUTH", token.as_bytes()));
            String::from_utf8_lossy(&client.frame().body).contains("identity").then_some(client)
        };
        std::iter::from_fn(connect).take(10).collect()
    };
    let [mut pay, mut shop] = [grab("pay"), grab("shop")];
    assert_eq!([pay.len(), shop.len()], [4, 2]);
    pay[3].expect_end();
    pay[0].publish("pay.a", "x");
    node.client().expect_end();
    shop[1].publish("shop.a", "x");
}

#[test]
fn a_team_can_refuse_only_its_own_publishes_and_changes_no_quota() {
    let (options, _folder) = guarded(Options::new());
    let node = options.start();
    for (token, target, expected) in [
        ("root", "/policies/set?pattern=shop.*&key=quota&value=1GiB", 200),
        ("shop", "/policies/set?pattern=shop.*&key=quota&value=9GiB", 403),
        ("shop", "/policies/unset?pattern=shop.*&key=quota", 403),
        ("shop", "/routes/add?source=shop-in&target=shop.raw", 403),
        ("shop", "/routes/add?source=shop.in*&target=shop.raw", 200),
        ("shop", "/policies/set?pattern=shop.a&key=default:quota&value=9GiB", 400),
        ("mail", "/policies/set?pattern=shop.a/mail&key=max-depth&value=5+refuse", 403),
        ("mail", "/policies/set?pattern=shop.a/mail&key=default:max-depth&value=5+refuse&force=true", 403),
        ("mail", "/declare?topic=shop.a&channel=mail&max-depth=5+refuse", 403),
        ("mail", "/policies/set?pattern=shop.a/mail&key=max-depth&value=5+drop", 200),
        ("shop", "/policies/set?pattern=shop.a/work&key=max-depth&value=5+refuse", 200),
        ("root", "/routes/add?source=shop.a&target=pay.in", 200),
        ("pay", "/routes/add?source=pay.in&target=pay.next", 200),
        ("pay", "/policies/set?pattern=pay.in/c&key=max-depth&value=5+refuse", 403),
        ("pay", "/policies/set?pattern=pay.n*/*&key=max-depth&value=5+refuse", 403),
        ("pay", "/policies/set?pattern=pay.own/c&key=max-depth&value=5+refuse", 200),
        ("pay", "/routes/add?source=pay.next&target=pay.own", 403),
    ] {
        let reply = ask(node.http(), token, &format!("POST {target}"), "", "");
        assert_eq!(reply.status, expected, "{token} {target}: {}", reply.text());
    }

    let sees = |token, target: &str, text| {
        ask(node.http(), token, &format!("GET {target}"), "", "").text().contains(text)
    };
    let trial = "/policies/losses?pattern=shop.*&key=keep&value=1h";
    assert!(
        sees("root", trial, "shop*") && sees("shop", trial, "nothing yet") && !sees("shop", trial, "shop*")
    );
    assert!(sees("pay", "/routes", "shop.a"));
    for target in ["/usage", "/metrics"] {
        wait::until(target, || sees("shop", target, "shop.*"));
        assert!(!sees("pay", target, "shop.*"));
    }
}

#[test]
fn a_guest_can_order_its_channel_only_where_that_gives_the_topic_no_new_home() {
    let (options, _folder) = guarded(Options::new());
    let node = options.start();
    let order = "/policies/set?pattern=shop.a/mail&key=order&value=all";
    for (token, target, expected) in [
        ("mail", order, 403),
        ("mail", "/declare?topic=shop.a&channel=mail&order=all", 403),
        ("shop", "/declare?topic=shop.a&channel=work&order=all", 200),
        ("mail", order, 200),
    ] {
        let reply = ask(node.http(), token, &format!("POST {target}"), "", "");
        assert_eq!(reply.status, expected, "{token} {target}: {}", reply.text());
    }
}

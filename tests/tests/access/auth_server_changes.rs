//! An authorisation server fails, or denies what it has allowed.

use bruit_tests::{
    Answer, AuthServer, Client, Node, Options, allowing, command, command::asked, metrics::figure,
    teams::ask, wait,
};

const SUBSCRIBE: &str = r#""subscribe""#;

fn node_asking(server: &AuthServer, flags: &[&str]) -> Node {
    let options = Options::new().arg(format!("--auth-http-address={}", server.address()));
    let options = options.arg("--http-auth=changes");
    flags.iter().copied().fold(options, Options::arg).start()
}

fn subscribed(node: &Node, server: &AuthServer) -> Client {
    // It waits until the client is ready, by when the server may allow nobody to publish.
    server.answer(Answer::Json(allowing(1, r#""publish""#)));
    assert_eq!(ask(node.http(), "publisher", "POST /pub?topic=t", "", "m").status, 200);

    server.answer(Answer::Json(allowing(1, SUBSCRIBE)));
    let mut client = node.client();
    client.identify(r#"{"heartbeat_interval":3000}"#);
    client.send(command("AUTH", b"secret"));
    client.frame();
    client.subscribe("t", "c");
    client
}

fn expect_service_after_heartbeats(client: &mut Client) {
    for _ in 0..2 {
        assert_eq!(client.raw_frame().body, b"_heartbeat_");
        client.send("NOP\n");
    }
    client.ready(1);
    client.collect(["m"]);
}

#[test]
fn by_default_a_subscription_is_not_checked_again() {
    let server = AuthServer::allowing(SUBSCRIBE);
    let node = node_asking(&server, &[]);
    let mut client = subscribed(&node, &server);
    server.answer(Answer::Json(allowing(1, "")));
    expect_service_after_heartbeats(&mut client);
}

#[test]
fn with_rechecks_a_denial_ends_a_subscription_and_an_outage_does_not() {
    let server = AuthServer::allowing(SUBSCRIBE);
    let node = node_asking(&server, &["--auth-recheck-subscriptions"]);
    for (outage, denial) in [
        (Answer::Hang, Answer::Json(allowing(1, ""))),
        (Answer::Status(500, String::new()), Answer::Status(403, String::new())),
    ] {
        let mut client = subscribed(&node, &server);
        server.answer(outage);
        expect_service_after_heartbeats(&mut client);
        server.answer(denial);
        assert!(client.frame().body.starts_with(br#"E_UNAUTHORIZED AUTH failed for SUB on "t" "c""#));
        client.expect_end();
    }
}

#[test]
fn an_outage_is_reported_and_a_denial_is_none() {
    let server = AuthServer::start(Answer::Status(500, String::new()));
    let node = node_asking(&server, &["--http-auth=changes", "--warn-after=1s"]);
    let observe = || {
        assert_eq!(ask(node.http(), "secret", "POST /pub?topic=t", "", "m").status, 503);
        let is_found = asked(&node, &["doctor", "-o", "json"]).stdout.contains("auth_server_down");
        (figure(&node, r#"bruit_auth_source_up{source="server"}"#), is_found)
    };
    wait::until("it is reported", || observe() == (0, true));
    server.answer(Answer::Status(403, String::new()));
    wait::until("it is over", || observe() == (1, false));
}

#[test]
fn a_waiting_pull_goes_by_the_remembered_decision() {
    let server = AuthServer::allowing(SUBSCRIBE);
    let node = node_asking(&server, &["--http-auth=changes"]);
    assert_eq!(ask(node.http(), "secret", "POST /pull?topic=t&channel=c&wait=2s", "", "").status, 200);
    assert_eq!(server.requests().len(), 1);
}

//! A sidecar's token, authorities and certificate change while it runs.

use std::{
    fs,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
};

use bruit_tests::{
    Node, Options,
    certificates::Authority,
    push::{App, status},
    sidecars::{ready, sidecar_of, token_file},
    sqs::sqs_as,
    teams::{TOKENS, ask, guarded},
    wait::{self, wait_for_log},
};
use tempfile::TempDir;

/// Give the team `shop` the token `renewed` in place of its old one.
fn replace_token(node: &Node, folder: &TempDir) {
    let tokens = TOKENS.replace(r#"token = "shop""#, r#"token = "renewed""#);
    fs::write(folder.path().join("tokens.toml"), tokens).expect("a temporary file can be written");
    node.signal("HUP");
    wait::until("the old one is revoked", || ask(node.http(), "shop", "GET /info", "", "").status == 401);
}

#[test]
fn open_connections_get_a_new_token_once_the_node_knows_it() {
    let (options, folder) = guarded(Options::new());
    let node = options.start();
    let sidecar = ready(sidecar_of(&node.http_address().to_string()).arg(token_file(&folder, "shop")));
    let (mut publisher, mut consumer) = (sidecar.client(), sidecar.consumer("shop.a", "c", 5));
    token_file(&folder, "renewed");
    wait_for_log(&sidecar, "does not know the one in --token-file");
    sidecar.http().post_ok("/pub?topic=shop.a", "too early");

    publisher.send(b"PUB shop.a\n\0\0\0\x06hal");
    token_file(&folder, "user");
    wait_for_log(&sidecar, "read the token again");
    publisher.send("ves");
    publisher.expect_ok();
    replace_token(&node, &folder);
    publisher.publish("shop.a", "after");
    consumer.collect(["too early", "halves", "after"]);

    // A subscription does not pass to a token that lacks the right.
    token_file(&folder, "pay");
    assert!(consumer.frame().body.starts_with(b"E_UNAUTHORIZED"));
}

#[test]
fn a_waiting_receive_goes_on_with_the_new_token() {
    // The sidecar waits only seconds for it, which a busy machine can miss.
    wait::until("a receive outlasts a rotation", || receive_through_a_rotation().contains("\"job\""));
}

fn receive_through_a_rotation() -> String {
    let (options, folder) = guarded(Options::new());
    let node = options.start();
    let sidecar = ready(sidecar_of(&node.http_address().to_string()).arg(token_file(&folder, "shop")));
    sidecar.http().post_ok("/declare?topic=shop-q&channel=sqs", "");
    let is_waiting =
        || ask(node.http(), "root", "GET /stats?format=json", "", "").text().contains("\"ready_count\":1");

    std::thread::scope(|scope| {
        let http = sidecar.http();
        let receive =
            serde_json::json!({ "QueueUrl": "http://localhost/000000000000/shop-q", "WaitTimeSeconds": 20 });
        let received = scope.spawn(move || sqs_as(http, "", "ReceiveMessage", &receive).text());
        wait::until("it waits", is_waiting);
        replace_token(&node, &folder);
        wait::until("the node has ended it", || !is_waiting());
        token_file(&folder, "renewed");
        ask(node.http(), "root", "POST /pub?topic=shop-q", "", "job");
        received.join().expect("it does not panic")
    })
}

#[test]
fn an_ack_waits_for_the_new_token() {
    static IS_OVER: AtomicBool = AtomicBool::new(false);
    let app = App::start(|_| {
        wait::until("the job is over", || IS_OVER.load(SeqCst));
        status(200)
    });
    let (options, folder) = guarded(Options::new());
    let node = options.start();
    let options = sidecar_of(&node.http_address().to_string()).arg(token_file(&folder, "shop"));
    let sidecar = ready(options.arg(format!("--push=shop.a/c=http://{}/", app.address)));
    sidecar.http().post_ok("/pub?topic=shop.a", "job");
    app.wait_for(1);

    replace_token(&node, &folder);
    IS_OVER.store(true, SeqCst);
    token_file(&folder, "renewed");
    wait::until("it is finished", || {
        let stats = ask(node.http(), "root", "GET /stats?format=json&topic=shop.a&channel=c", "", "").json();
        ["depth", "in_flight_count"].iter().all(|key| stats["topics"][0]["channels"][0][key] == 0)
    });
    assert_eq!(app.all("body"), ["job"]);
}

#[test]
fn authorities_and_its_own_certificate_are_read_again_unless_they_are_unusable() {
    let (old, new) = (Authority::new("old"), Authority::new("new"));
    let options = new.options().arg("--tls-client-auth-policy=require-verify");
    let node = options.arg(format!("--tls-root-ca-file={}", new.file().display())).start();
    let (own, renewed) = (old.certify("pod"), new.certify("pod"));
    let sidecar = sidecar_of(&format!("https://{}", node.https_address()))
        .arg(format!("--tls-ca-file={}", old.file().display()))
        .arg(format!("--tls-cert-file={}", own.cert_file.display()))
        .arg(format!("--tls-key-file={}", own.key_file.display()))
        .start();
    wait_for_log(&sidecar, "not ready");

    for (from, to) in [
        (new.file(), old.file()),
        (renewed.cert_file, own.cert_file.clone()),
        (renewed.key_file, own.key_file.clone()),
    ] {
        fs::copy(from, to).unwrap();
    }
    wait_for_log(&sidecar, "ready: connected");

    let expired = new.certify_expired("expired");
    fs::copy(expired.cert_file, own.cert_file).unwrap();
    fs::copy(expired.key_file, own.key_file).unwrap();
    wait_for_log(&sidecar, "it has expired");
    assert!(sidecar.http().get("/metrics").text().contains(r#"rejected{file="tls"} 1"#));
    sidecar.client().publish("t", "over a new connection");
}

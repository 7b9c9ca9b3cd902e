//! `bruit debug bundle`.

use std::fs;

use bruit_tests::{Node, Options, accept_alone, command::asked, mesh::secret_file, wait};
use serde_json::Value;

#[test]
fn a_bundle_describes_the_node_without_bodies_or_secrets() {
    accept_alone();
    let (directory, secret) = secret_file('7');
    // It answers the notifications with 404, which is logged.
    let webhook = Node::start();
    let node = Options::new()
        .secret(&secret)
        .arg("--log-level=debug")
        .arg("--join=exec:false --token private-argument")
        .arg(format!("--notification-http-endpoint=http://{}/private-path", webhook.http_address()))
        .start();
    node.http().post_ok("/topic/create?topic=orders", "");
    let mut client = node.client();
    client.publish("orders", "private-body");
    client.send("private-body-out-of-frame\n");
    assert!(client.frame().body.starts_with(b"E_INVALID"));
    wait::until("the webhook is logged", || node.log().contains("responds to a notification"));

    let file = directory.path().join("bundle.json");
    let write = || asked(&node, &["debug", "bundle", file.to_str().unwrap()]);
    let ended = write();
    assert_eq!(ended.code, Some(0), "{ended:?}");
    let text = fs::read_to_string(&file).unwrap();
    let leaks: Vec<_> =
        text.lines().filter(|line| line.contains("private-") || line.contains(&"7".repeat(32))).collect();
    assert!(leaks.is_empty(), "{leaks:?}");
    let bundle: Value = serde_json::from_str(&text).unwrap();
    assert_eq!(bundle["stats"]["topics"][0]["depth"], 1);
    assert_eq!(bundle["settings"]["log-level"]["value"], "debug");
    assert!(bundle["log"].to_string().contains("404"), "{}", bundle["log"]);
    assert_eq!(write().code, Some(1), "an existing file is kept");
}

#[test]
fn a_dash_sends_the_bundle_to_standard_output() {
    let ended = asked(&Node::start(), &["debug", "bundle", "-"]);
    let bundle: Value = serde_json::from_str(&ended.stdout).expect("nothing but JSON");
    assert!(ended.code == Some(0) && bundle["settings"].is_object(), "{ended:?}");
}

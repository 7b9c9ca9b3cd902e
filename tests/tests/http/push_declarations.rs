//! Push entries with policies, at nodes and sidecars, and pushes that the mesh refuses.

use bruit_tests::{
    Mesh, Node, Options,
    push::{App, accepts, status},
    sidecars::{beside, ready, token_file},
    teams::{ask, guarded},
    wait::{self, wait_for_log},
};

/// One at a time, so that a message which slips past the filter arrives before the one that a test waits for.
const POLICIES: &str = r#"concurrency=1 only="json:/land = de,at" max-attempts=3 channel-concurrency=7"#;

fn entry(queue: &str, app: &App, more: &str) -> String {
    format!("--push={queue}=http://{}/ {more}", app.address)
}

fn order(land: &str) -> String {
    format!(r#"{{"land":"{land}"}}"#)
}

fn publish(node: &Node, lands: [&str; 2]) {
    node.http().post_ok("/mpub?topic=orders", lands.map(order).join("\n"));
}

/// `start` gets the node with the messages, and the flag for what pushes them.
fn it_is_filtered_from_the_start_and_after_deletions(topic: &str, start: impl Fn(&Node, String) -> Node) {
    let (mesh, app) = (Mesh::start(1), App::start(accepts));
    let node = &mesh[0];
    publish(node, ["fr", "de"]);
    let _pusher = start(node, entry(&format!("{topic}/billing"), &app, POLICIES));
    app.wait_for(1);

    for (done, deletion) in
        ["/channel/delete?topic=orders&channel=billing", "/topic/delete?topic=orders"].iter().enumerate()
    {
        // An ack that meets the deletion may be lost with it.
        node.wait_for("orders", "billing", "in_flight_count", 0);
        node.http().post_ok(deletion, "");
        publish(node, ["fr", "at"]);
        app.wait_for(done + 2);
    }
    assert_eq!(app.all("body"), ["de", "at", "at"].map(order));
    let policies = node.http().get("/policies").text();
    assert!(
        policies.contains("default:max-attempts") && policies.contains("default:concurrency"),
        "{policies}"
    );
}

#[test]
fn a_member_declares_before_it_takes_a_message() {
    for topic in ["orders", "ord*"] {
        it_is_filtered_from_the_start_and_after_deletions(topic, |node, flag| {
            Options::new().join(node).arg("--hold-copies=false").arg(flag).start()
        });
    }
}

#[test]
fn a_sidecar_declares_before_it_takes_a_message() {
    for topic in ["orders", "ord*"] {
        it_is_filtered_from_the_start_and_after_deletions(topic, |node, flag| beside(node).arg(flag).start());
    }
}

#[test]
fn going_back_to_a_stricter_value_takes_force() {
    let (node, app) = (Node::start(), App::start(accepts));
    for expire in ["7m", "9h"] {
        node.http().post_ok(&format!("/declare?topic=t&channel=c&expire={expire}"), "");
    }
    let old = beside(&node).arg(entry("t/c", &app, "expire=7m")).start();
    wait_for_log(&old, "the default for expire stays '9h'");
    let _forced = beside(&node).arg(entry("t/c", &app, "expire=7m force=true")).start();
    wait::until("it applies", || node.http().get("/policies").text().contains("\"7m\""));
}

#[test]
fn a_forbidden_push_shows_in_a_metric_until_it_is_allowed() {
    let (options, folder) = guarded(Options::new());
    let (node, app, unwell) = (options.start(), App::start(accepts), App::start(|_| status(503)));
    for topic in ["shop.allowed", "pay.a", "shop.declared"] {
        assert_eq!(ask(node.http(), "root", &format!("POST /pub?topic={topic}"), "", topic).status, 200);
    }
    // This token may subscribe to the shop's topics, and declare nothing.
    let sidecar = ready(
        beside(&node)
            .arg(token_file(&folder, "user"))
            .arg(entry("shop.allowed/c", &app, ""))
            .arg(entry("pay.a/c", &app, ""))
            .arg(entry("shop.declared/c", &app, "max-attempts=3"))
            .arg(entry("shop.unwell/c", &unwell, "max-attempts=3 health=/")),
    );
    let shows = |value: u8, topics: &[&str]| {
        let metrics = sidecar.http().get("/metrics").text();
        let line = |topic| format!("bruit_sidecar_push_refused{{topic=\"{topic}\",channel=\"c\"}} {value}\n");
        topics.iter().all(|topic| metrics.contains(&line(topic)))
    };

    let forbidden = ["pay.a", "shop.declared", "shop.unwell"];
    wait::until("the refusals show", || shows(1, &forbidden) && shows(0, &["shop.allowed"]));
    app.wait_for(1);
    assert_eq!(app.all("body"), ["shop.allowed"]);
    assert_eq!(sidecar.http().get("/health/ready").status, 200);

    token_file(&folder, "root");
    assert_eq!(ask(node.http(), "root", "POST /pub?topic=shop.unwell", "", "x").status, 200);
    app.wait_for(3);
    wait::until("they are over", || shows(0, &forbidden));
    assert!(unwell.all("body").is_empty());
}

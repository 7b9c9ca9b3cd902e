//! A sidecar behind gateways that respond in a node's place, or that strip its headers.

use std::sync::atomic::{AtomicU16, Ordering::Relaxed};

use bruit_tests::{
    Node, Options,
    buffers::{bodies, buffered, wait_for},
    push::App,
    sidecars::{ready, sidecar_of},
    wait::{self, wait_for_log},
};

/// In the place of a status: the gateway passes requests on.
const OPEN: u16 = 0;

/// It responds with a page where `status` says so for a path. Of a node's headers, it keeps only the type.
fn gateway(node: &Node, status: impl Fn(&str) -> u16 + Send + Sync + 'static) -> App {
    let node = node.http();
    App::start(move |request| match status(&request["path"]) {
        OPEN => {
            let method = if request.contains_key("content-length") { "POST" } else { "GET" };
            let reply = node.request(method, &request["path"], request["body"].as_bytes());
            let is_json = reply.header("content-type").is_some_and(|it| it.contains("json"));
            let header = if is_json { "Content-Type: application/json; charset=utf-8\r\n" } else { "" };
            (reply.status, header, reply.text())
        }
        status => (status, "Content-Type: text/html\r\n", "<html>No</html>".to_owned()),
    })
}

fn refusing_publishes(node: &Node, status: u16) -> App {
    gateway(
        node,
        move |path| if path.starts_with("/pub") && path.contains("topic=t") { status } else { OPEN },
    )
}

fn behind(first: &App, second: &App) -> Options {
    sidecar_of(&format!("{},{}", first.address, second.address)).arg("--spread=false")
}

fn node_with_channel() -> Node {
    let node = Options::new().arg("--max-msg-size=200").start();
    node.http().post_ok("/declare?topic=t&channel=c", "");
    node
}

#[test]
fn any_page_but_a_413_leads_to_the_next_address() {
    let node = node_with_channel();
    let open = gateway(&node, |_| OPEN);
    for status in [200, 302, 401, 403, 413, 429, 500, 521] {
        let sidecar = ready(behind(&refusing_publishes(&node, status), &open));
        let reply = sidecar.http().post("/pub?topic=t", status.to_string());
        assert_eq!(reply.status, if status == 413 { 413 } else { 200 }, "{status}");
    }
    assert_eq!(bodies(&node), ["200", "302", "401", "403", "429", "500", "521"]);
}

#[test]
fn a_buffer_forwards_past_a_page_and_needs_no_header_of_the_node() {
    let node = node_with_channel();
    for status in [302, 403, 429, 500, 521] {
        let dir = tempfile::tempdir().unwrap();
        let sidecar =
            buffered(behind(&gateway(&node, move |_| status), &gateway(&node, |_| OPEN)), &dir).start();
        sidecar.http().post_ok("/pub?topic=t", "x");
        wait_for(&sidecar, "/messages", 0);
        assert_eq!(bodies(&node), ["x"], "{status}");
    }
}

#[test]
fn an_idle_sidecar_leaves_an_address_with_a_page_until_a_node_responds_there() {
    static STATUS: AtomicU16 = AtomicU16::new(403);
    static PROBES: AtomicU16 = AtomicU16::new(0);
    let node = Node::start();
    let first = gateway(&node, |path| {
        PROBES.fetch_add((path == "/health/ready").into(), Relaxed);
        STATUS.load(Relaxed)
    });
    let second = gateway(&node, |_| OPEN);
    let sidecar = ready(behind(&first, &second));
    let uses =
        |gateway: &App| sidecar.http().get("/metrics").text().contains(&format!("{}\"", gateway.address));
    let leaving = format!("{}: a proxy responds with 403", first.address);
    wait_for_log(&sidecar, &leaving);

    wait::until("it has probed twice", || PROBES.load(Relaxed) >= 2);
    assert_eq!(sidecar.log().matches(&leaving).count(), 1, "{}", sidecar.log());

    STATUS.store(OPEN, Relaxed);
    wait::until("it has returned", || uses(&first));
}

#[test]
fn what_all_gateways_refuse_is_passed_on_and_fails_none_of_them() {
    let node = node_with_channel();
    for (status, passed_on) in [(403, 403), (200, 503)] {
        let gateways = [refusing_publishes(&node, status), refusing_publishes(&node, status)];
        let sidecar = ready(behind(&gateways[0], &gateways[1]));
        let tries = |path| gateways.iter().flat_map(|it| it.all("path")).filter(|it| it == path).count();

        assert_eq!(sidecar.http().post("/pub?topic=t", "x").status, passed_on);
        assert_eq!(tries("/pub?topic=t"), 2);
        assert!(!sidecar.log().contains("a proxy responds"), "{}", sidecar.log());

        // A node's own refusal is final, also without its headers.
        assert_eq!(sidecar.http().post("/pub?topic=empty", "").status, 400);
        assert_eq!(tries("/pub?topic=empty"), 1);
    }
}

#[test]
fn a_page_is_passed_on_after_one_round_while_another_address_is_down() {
    let node = node_with_channel();
    let (refusing, down) = (refusing_publishes(&node, 403), gateway(&node, |_| 502));
    let sidecar = ready(behind(&refusing, &down));

    assert_eq!(sidecar.http().post("/pub?topic=t", "x").status, 403);
    assert_eq!(refusing.all("path").iter().filter(|it| *it == "/pub?topic=t").count(), 1);
}

#[test]
fn a_sidecar_passes_the_fields_of_a_refusal_on_and_has_its_own() {
    let node = node_with_channel();
    let sidecar = ready(sidecar_of(&node.http_address().to_string()));
    let reply = sidecar.http().post("/mpub?topic=t", format!("a\n{}", "x".repeat(201)));
    assert_eq!(reply.outcome(), (413, r#"{"message":"MSG_TOO_BIG"}"#.to_owned()));
    assert_eq!(
        ["error", "error-index", "error-limit", "refused"]
            .map(|name| reply.header(&format!("x-bruit-{name}"))),
        [Some("message_too_large"), Some("1"), Some("200"), None]
    );
    assert_eq!(sidecar.http().get("/stats").header("x-bruit-error"), Some("node_required"));
}

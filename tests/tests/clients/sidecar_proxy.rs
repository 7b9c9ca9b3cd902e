//! How `bruit sidecar` is told its way to the mesh: `--proxy`, and its variables.

#![expect(clippy::disallowed_types, clippy::disallowed_methods, reason = "a proxy beside the node")]

use std::{
    collections::BTreeSet,
    io::{self, BufRead, BufReader, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
};

use bruit_tests::{
    Node, Options,
    certificates::Authority,
    command::bruit,
    push::{App, accepts},
    sidecars::{beside, ready, sidecar_of, token_file},
    teams::guarded,
    wait::{self, wait_for_log},
};

/// Only the proxy knows this name, and it allows no other.
const HUB: &str = "hub.invalid";
const LOGIN: &str = "mara:s%40fe@";
const ENCODED_LOGIN: &str = "bWFyYTpzQGZl";

struct Proxy {
    address: SocketAddr,
    /// All that it was asked to connect to.
    targets: Mutex<BTreeSet<String>>,
}

impl Proxy {
    fn start() -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let proxy = Arc::new(Self { address: listener.local_addr().unwrap(), targets: Mutex::default() });
        let serving = Arc::clone(&proxy);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let serving = Arc::clone(&serving);
                thread::spawn(move || serving.serve(&client));
            }
        });
        proxy
    }

    fn url(&self, login: &str) -> String {
        format!("http://{login}{}", self.address)
    }

    fn serve(&self, mut client: &TcpStream) -> Option<()> {
        let lines = BufReader::new(client).lines().map_while(Result::ok);
        let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
        let target = head.first()?.split(' ').nth(1)?;
        self.targets.lock().unwrap().insert(target.to_owned());
        if !head.contains(&format!("Proxy-Authorization: Basic {ENCODED_LOGIN}")) {
            return client.write_all(b"HTTP/1.1 407 Who\r\n\r\n").ok();
        }
        let Some((HUB, port)) = target.split_once(':') else {
            // Error pages quote the request.
            return client.write_all(format!("HTTP/1.1 403 {head:?}\r\n\r\n{head:?}").as_bytes()).ok();
        };

        let server = TcpStream::connect(format!("127.0.0.1:{port}")).ok()?;
        client.write_all(b"HTTP/1.1 200 Connection established\r\n\r\n").ok()?;
        let pass = |mut from: &TcpStream, mut to: &TcpStream| {
            let _ = io::copy(&mut from, &mut to);
            let _ = to.shutdown(Shutdown::Both);
        };
        thread::scope(|scope| {
            scope.spawn(|| pass(client, &server));
            pass(&server, client);
        });
        Some(())
    }
}

fn assert_no_password(text: &str) {
    assert!(!["s%40fe", "s@fe", ENCODED_LOGIN].iter().any(|secret| text.contains(secret)), "{text}");
}

#[test]
fn every_protocol_goes_through_the_proxy_and_pushes_do_not() {
    let authority = Authority::new("authority");
    let (options, folder) = guarded(authority.certify_for("node", &[HUB]).options());
    let (node, proxy, app) = (options.start(), Proxy::start(), App::start(accepts));
    let sidecar = ready(
        sidecar_of(&format!("https://{HUB}:{}", node.https_address().port()))
            .arg(format!("--tls-ca-file={}", authority.file().display()))
            .arg(token_file(&folder, "shop"))
            .arg(format!("--push=shop.a/c=http://{}/", app.address))
            .variable("BRUIT_PROXY", proxy.url(LOGIN)),
    );

    sidecar.client().publish("shop.a", "by NSQ");
    sidecar.http().post_ok("/pub?topic=shop.a", "by HTTP");
    app.wait_for(2);
    let targets = proxy.targets.lock().unwrap().clone();
    assert!(targets.contains(&format!("{HUB}:{}", node.tcp_address().port())), "{targets:?}");
    assert!(!targets.contains(&app.address.to_string()), "{targets:?}");
    assert_no_password(&(sidecar.log() + &sidecar.http().get("/metrics").text()));
}

#[test]
fn a_buffer_forwards_through_the_proxy_past_a_node_that_it_forbids() {
    let (node, proxy, folder) = (Node::start(), Proxy::start(), tempfile::tempdir().unwrap());
    let sidecar = sidecar_of(&format!("other.invalid,{HUB}:{}", node.http_address().port()))
        .arg(format!("--buffer={}", folder.path().display()))
        .arg(format!("--proxy={}", proxy.url(LOGIN)))
        .start();
    sidecar.http().post_ok("/pub?topic=t", "sale");
    node.consumer("t", "c", 1).collect(["sale"]);
}

#[test]
fn a_refusal_is_explained_without_the_password_and_is_not_bypassed() {
    let (node, proxy) = (Node::start(), Proxy::start());
    for (login, why) in [
        ("", "407, and wants a login"),
        ("nora:s%40fe@", "407: the user or password is wrong"),
        (LOGIN, "403: have it allow CONNECT"),
    ] {
        let sidecar = beside(&node).arg(format!("--proxy={}", proxy.url(login))).start();
        wait::until(why, || sidecar.http().get("/health/ready").text().contains(why));
        wait_for_log(&sidecar, &format!("the proxy at {} responds with {why}", proxy.address));
        assert_no_password(&sidecar.log());
    }

    let (named, socks) =
        (format!("--node={}", node.http_address()), proxy.url(LOGIN).replace("http", "socks5"));
    let refused = bruit(&["sidecar", &named, "--proxy", &socks]);
    assert!(refused.code == Some(2) && refused.stderr.contains("--proxy should be http://"), "{refused:?}");
    assert_no_password(&refused.stderr);
}

#[test]
fn the_usual_variables_change_nothing_and_are_named() {
    let (node, proxy) = (Node::start(), Proxy::start());
    let names = ["HTTPS_PROXY", "http_proxy", "BRUIT_BUFFER_SIZE"];
    let sidecar =
        ready(names.iter().fold(beside(&node), |options, name| options.variable(name, proxy.url(LOGIN))));
    for name in names {
        wait_for_log(&sidecar, &format!("{name} has no effect"));
    }
    assert!(proxy.targets.lock().unwrap().is_empty());
    assert_no_password(&sidecar.log());
}

#[test]
fn the_variable_takes_a_list_of_nodes() {
    let (node, proxy) = (Node::start(), Proxy::start());
    let sidecar = ready(
        Options::new()
            .program("bruit")
            .arg("sidecar")
            .arg("--tcp-address=127.0.0.1:0")
            .arg("--http-address=127.0.0.1:0")
            .variable(
                "BRUIT_NODE",
                format!("http://other.invalid,http://{HUB}:{}", node.http_address().port()),
            )
            .variable("BRUIT_PROXY", proxy.url(LOGIN))
            .variable("BRUIT_TOKEN", "any".to_owned()),
    );
    sidecar.http().post_ok("/pub?topic=t", "x");
    node.consumer("t", "c", 1).collect(["x"]);
}

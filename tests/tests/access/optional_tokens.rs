//! Turning tokens on while clients keep working, by the steps of the manual.

#![expect(clippy::disallowed_types, reason = "these clients outlive nodes, and their sockets are real")]

use std::{
    collections::BTreeSet,
    io::{self, Read, Write},
    net::{SocketAddr, TcpStream},
    path::PathBuf,
    sync::{
        Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bruit_tests::{
    Answer, AuthServer, Mesh, Node, Options, command,
    command::{asked, bruit_with},
    wait,
};
use serde_json::{Value, json};

const TOKENS: &str = r#"
[[tokens]]
token = "shop"
identity = "shop"
[[tokens.authorizations]]
topic = "^orders$"
permissions = ["publish", "subscribe"]
"#;

fn tokens() -> (tempfile::TempDir, PathBuf, String) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("tokens.toml");
    std::fs::write(&path, TOKENS).unwrap();
    let flag = format!("--auth-tokens-file={}", path.display());
    (directory, path, flag)
}

/// Who would be refused, as `request: why`, with the number of open connections.
fn listed(node: &Node) -> BTreeSet<(String, u64)> {
    let document = node.http().get("/mesh/unauthorized").json();
    let clients =
        document["nodes"].as_array().unwrap().iter().flat_map(|it| it["clients"].as_array().unwrap());
    let line = |client: &Value| {
        format!("{}: {}", client["request"].as_str().unwrap(), client["why"].as_str().unwrap())
    };
    clients.map(|client| (line(client), client["connected"].as_u64().unwrap())).collect()
}

/// Programs that behave like go-nsq, and go to another node when theirs is gone.
#[derive(Default)]
struct Shop {
    /// The TCP and HTTP address of the node to use next.
    node: Mutex<Option<(SocketAddr, SocketAddr)>>,
    has_token: AtomicBool,
    is_over: AtomicBool,
    stops_publishing: AtomicBool,
    next: AtomicU64,
    /// Bodies by how they were published.
    acknowledged: [Mutex<BTreeSet<Vec<u8>>>; 2],
    received: Mutex<BTreeSet<Vec<u8>>>,
    refusals: Mutex<Vec<String>>,
}

impl Shop {
    fn keep(&self, session: impl Fn(&Self, bool) -> io::Result<()>) {
        while !self.is_over.load(Relaxed) {
            drop(session(self, self.has_token.load(Relaxed)));
            wait::pause(Duration::from_millis(10));
        }
    }

    /// Whether a program that was started with or without a token still runs like that.
    fn goes_on(&self, has_token: bool) -> bool {
        !self.is_over.load(Relaxed) && self.has_token.load(Relaxed) == has_token
    }

    fn refused(&self, why: String) -> io::Error {
        self.refusals.lock().unwrap().push(why);
        io::ErrorKind::PermissionDenied.into()
    }

    fn frame(&self, stream: &mut TcpStream) -> io::Result<(u8, Vec<u8>)> {
        let mut head = [0; 8];
        stream.read_exact(&mut head)?;
        let mut body = vec![0; u32::from_be_bytes(head[..4].try_into().unwrap()) as usize - 4];
        stream.read_exact(&mut body)?;
        let text = String::from_utf8_lossy(&body).into_owned();
        if head[7] == 1 && text.contains("AUTH") { Err(self.refused(text)) } else { Ok((head[7], body)) }
    }

    fn connect(&self, has_token: bool) -> io::Result<TcpStream> {
        let mut stream = TcpStream::connect(self.node.lock().unwrap().unwrap().0)?;
        let agent = if has_token { "go-nsq/1.1.0 +auth" } else { "go-nsq/1.1.0" };
        let identify =
            json!({ "feature_negotiation": true, "user_agent": agent, "heartbeat_interval": 1000 });
        stream.write_all(&[b"  V2", &command("IDENTIFY", identify.to_string().as_bytes())[..]].concat())?;
        let granted: Value = serde_json::from_slice(&self.frame(&mut stream)?.1)?;
        match (granted["auth_required"] == true, has_token) {
            (true, true) => stream
                .write_all(&command("AUTH", b"shop"))
                .and_then(|()| self.frame(&mut stream))
                .map(drop)?,
            (true, false) => return Err(self.refused("asked for a token".to_owned())),
            (false, _) => {}
        }
        Ok(stream)
    }

    fn body(&self) -> Option<Vec<u8>> {
        (!self.stops_publishing.load(Relaxed))
            .then(|| format!("{:09}", self.next.fetch_add(1, Relaxed)).into())
    }

    fn publish(&self, has_token: bool) -> io::Result<()> {
        let mut stream = self.connect(has_token)?;
        while let Some(body) = self.body().filter(|_| self.goes_on(has_token)) {
            stream.write_all(&command("PUB orders", &body))?;
            let mut answer = self.frame(&mut stream)?.1;
            while answer == b"_heartbeat_" {
                answer = self.frame(&mut stream)?.1;
            }
            self.acknowledged[0].lock().unwrap().extend((answer == b"OK").then_some(body));
            wait::pause(Duration::from_millis(5));
        }
        Ok(())
    }

    fn post(&self, has_token: bool) -> io::Result<()> {
        let Some(body) = self.body() else { return Ok(()) };
        let mut stream = TcpStream::connect(self.node.lock().unwrap().unwrap().1)?;
        let token = if has_token { "Authorization: Bearer shop\r\n" } else { "" };
        let head = format!("POST /pub?topic=orders HTTP/1.0\r\n{token}Content-Length: 9\r\n\r\n");
        stream.write_all(&[head.as_bytes(), &body].concat())?;
        let answer = io::read_to_string(stream)?;
        match answer.split(' ').nth(1) {
            Some("200") => drop(self.acknowledged[1].lock().unwrap().insert(body)),
            Some("401" | "403") => return Err(self.refused(answer)),
            _ => {}
        }
        Ok(())
    }

    fn consume(&self, has_token: bool) -> io::Result<()> {
        let mut stream = self.connect(has_token)?;
        stream.write_all(b"SUB orders billing\nRDY 50\n")?;
        while self.goes_on(has_token) {
            match self.frame(&mut stream)? {
                (2, message) => {
                    self.received.lock().unwrap().insert(message[26..].to_vec());
                    stream.write_all(&[b"FIN ", &message[10..26], b"\n"].concat())?;
                }
                _ => stream.write_all(b"NOP\n")?,
            }
        }
        Ok(())
    }

    /// Wait until each program has done some more.
    fn works(&self) {
        let sets = [&self.acknowledged[0], &self.acknowledged[1], &self.received];
        let counts = || sets.map(|set| set.lock().unwrap().len());
        let before = counts();
        wait::until("all programs work", || {
            counts().iter().zip(before).all(|(now, before)| *now > before + 5)
        });
    }

    fn go_to(&self, node: &Node) {
        *self.node.lock().unwrap() = Some((node.tcp_address(), node.http_address()));
    }

    /// Restart one node after the other with more flags.
    fn roll(&self, mesh: &mut Mesh, flags: &[&str]) {
        for (place, other) in [(0, 1), (1, 0)] {
            self.go_to(&mesh[other]);
            mesh[place].terminate();
            mesh[place].start_again_with_all(flags);
            mesh.wait_until_whole();
            self.works();
        }
    }
}

/// Ends the programs, also when the test fails.
struct Closing<'a>(&'a Shop);

impl Drop for Closing<'_> {
    fn drop(&mut self) {
        self.0.is_over.store(true, Relaxed);
    }
}

#[test]
fn tokens_are_turned_on_under_load_and_nobody_is_refused() {
    let (_directory, _, file) = tokens();
    let (mut mesh, shop) = (Mesh::start_with(2, &Options::new().shared_secret()), &Shop::default());
    assert_eq!(asked(&mesh[0], &["channel", "create", "orders", "billing"]).code, Some(0));
    mesh[1].wait_for_channel_name("orders", "billing");
    shop.go_to(&mesh[0]);
    std::thread::scope(|scope| {
        let _closing = Closing(shop);
        for program in [Shop::publish, Shop::post, Shop::consume] {
            scope.spawn(move || shop.keep(program));
        }
        shop.works();
        let blind = asked(&mesh[0], &["unauthorized"]);
        assert!(blind.code == Some(4) && blind.stderr.contains("checks no tokens"), "{blind:?}");

        shop.roll(&mut mesh, &[&file, "--http-auth=changes", "--trust=localhost"]);
        let named = asked(&mesh[1], &["unauthorized", "-o", "table"]);
        assert_eq!(named.code, Some(5), "{named:?}");
        for words in ["PUB orders", "SUB orders billing", "POST /pub", "go-nsq/1.1.0", "no token was shown"] {
            assert!(named.stdout.contains(words), "{words}: {named:?}");
        }

        shop.has_token.store(true, Relaxed);
        wait::until("all have a token", || asked(&mesh[1], &["unauthorized", "--within=1s"]).code == Some(0));

        shop.roll(&mut mesh, &["--trust="]);
        shop.stops_publishing.store(true, Relaxed);
        wait::until("every message has arrived", || {
            let received = shop.received.lock().unwrap();
            shop.acknowledged.iter().all(|bodies| bodies.lock().unwrap().is_subset(&received))
        });
    });
    assert_eq!(*shop.refusals.lock().unwrap(), Vec::<String>::new());
    for node in mesh.iter() {
        assert_eq!(node.http().post("/pub?topic=orders", "x").status, 401);
        let mut bare = node.client();
        bare.send("SUB orders billing\n");
        bare.expect_no_token("E_AUTH_FIRST AUTH required before SUB");
    }
}

#[test]
fn a_token_that_is_wrong_or_too_weak_is_listed_and_stops_nothing() {
    let (_directory, path, file) = tokens();
    let node = Options::new().arg(file).arg("--http-auth=changes").arg("--trust=any").start();
    let with = |secret: &[u8]| {
        let mut client = node.client();
        client.send(command("AUTH", secret));
        assert!(client.frame().body.starts_with(b"{"));
        client
    };
    let (mut wrong, mut long, mut weak) = (with(b"typo"), with(&vec![b'x'; 40_000]), with(b"shop"));
    wrong.publish("orders", vec![b'x'; 100_000]);
    long.publish("orders", "x");
    weak.publish("orders", "x");
    weak.subscribe("other", "c");
    let unknown = ("AUTH: the token is unknown, or allows nothing".to_owned(), 2);
    let lacking =
        |open| ("SUB other c: the token lacks the permission subscribe for other/c".to_owned(), open);
    assert_eq!(listed(&node), [unknown.clone(), lacking(1)].into());
    assert!(node.http().get("/metrics").text().contains("\nbruit_auth_tolerated_total 3\n"));

    std::fs::write(path.with_extension("new"), TOKENS.replace("^orders$", ".*")).unwrap();
    std::fs::rename(path.with_extension("new"), path).unwrap();
    wait::until("a mended token counts for an open connection", || {
        weak.publish("orders", "x");
        listed(&node) == [unknown.clone(), lacking(0)].into()
    });
    let address = format!("--node={}", node.http_address());
    assert_eq!(bruit_with(&["pub", "orders", "x", &address], &[("BRUIT_TOKEN", "shop")], b"").code, Some(0));
    assert!(
        listed(&node).iter().all(|(line, _)| !line.starts_with("PUB")),
        "commands show their token unasked"
    );
    let young = asked(&node, &["unauthorized", "--within=1h"]);
    assert!(young.stderr.contains("has been running for only"), "{young:?}");
}

#[test]
fn only_libraries_that_can_take_it_are_asked_and_a_silent_server_stops_nobody() {
    let server = AuthServer::start(Answer::Status(500, String::new()));
    let options = Options::new().arg(format!("--auth-http-address={}", server.address()));
    let node = options.arg("--http-auth=changes").arg("--trust=localhost").start();
    for (agent, is_asked) in
        [("pynsq/0.9.1", true), ("gnsq/1.0.2", true), ("go-nsq/1.1.0", false), ("a+auth", true)]
    {
        let answer =
            node.client().identify(&json!({ "feature_negotiation": true, "user_agent": agent }).to_string());
        assert!(answer.contains(&format!(r#""auth_required":{is_asked}"#)), "{agent}: {answer}");
    }
    let mut client = node.client();
    client.send(command("AUTH", b"any"));
    client.expect_response(r#"{"identity":"","identity_url":"","permission_count":0}"#);
    client.publish("t", "x");
    assert_eq!(listed(&node), [("AUTH: no authorisation server has responded".to_owned(), 1)].into());
}

#[test]
fn at_a_trusted_address_a_valid_token_is_still_held_to_its_permissions() {
    let (_directory, _, file) = tokens();
    let node = Options::new().arg(file).arg("--trust=localhost").start();
    let post = |topic: &str, token: &str| {
        let head =
            format!("POST /pub?topic={topic} HTTP/1.0\r\nAuthorization: Bearer {token}\r\nContent-Length: 1");
        node.http().exchange(format!("{head}\r\n\r\nx").as_bytes()).status
    };
    assert_eq!([post("orders", "shop"), post("other", "shop"), post("other", "typo")], [200, 403, 200]);
    assert!(listed(&node).contains(&("POST /pub: the token is unknown, or allows nothing".to_owned(), 0)));

    node.client().publish("other", "x");
    let mut weak = node.client();
    weak.send(command("AUTH", b"shop"));
    assert!(weak.frame().body.starts_with(b"{"));
    weak.send(command("PUB other", b"x"));
    weak.expect_fatal(r#"E_UNAUTHORIZED AUTH failed for PUB on "other" """#);
}

//! Tokens close the whole mesh: neither a node without them nor a local user's node is a way in.

use std::{fs, io::Write, path::PathBuf};

use bruit_tests::{
    Node, Options, Reply, command,
    command::{Ended, bruit_with},
    health::wait_for,
    mesh::secret_file,
    read_reply, wait,
};

const TOKENS: &str = r#"[[tokens]]
token = "owner"
scopes = ["admin"]
authorizations = [{ topic = ".*", permissions = ["publish", "subscribe"] }]
"#;

/// The files of a mesh.
struct Files {
    directory: tempfile::TempDir,
    secret: PathBuf,
}

impl Files {
    fn new() -> Self {
        let (directory, secret) = secret_file('a');
        fs::write(directory.path().join("tokens.toml"), TOKENS).unwrap();
        Self { directory, secret }
    }

    fn tokens(&self) -> String {
        format!("--auth-tokens-file={}", self.directory.path().join("tokens.toml").display())
    }

    fn plain(&self) -> Options {
        Options::new().secret(&self.secret)
    }

    fn guarded(&self) -> Options {
        self.plain().arg(self.tokens())
    }
}

fn as_owner(node: &Node, words: &[&str]) -> Ended {
    let address = format!("--node={}", node.http_address());
    bruit_with(&[words, &[&address]].concat(), &[("BRUIT_TOKEN", "owner")], b"")
}

fn read(node: &Node) -> Reply {
    node.http().get("/messages?topic=orders")
}

fn assert_closed(node: &Node) {
    for reply in [read(node), node.http().post("/pub?topic=orders", "x")] {
        assert_eq!(reply.status, 403, "{}", reply.text());
        assert!(
            reply
                .text()
                .contains("requires them. Give it the same tokens, or start it with --trust localhost")
        );
    }
    let mut client = node.client();
    assert!(client.frame().body.starts_with(b"E_UNAUTHORIZED untrusted client 127.0.0.1"));
}

#[test]
fn a_node_without_tokens_serves_nobody_until_the_member_that_requires_them_says_otherwise() {
    let files = Files::new();
    let mut guarded = files.guarded().start();
    assert_eq!(as_owner(&guarded, &["pub", "orders", "card"]).code, Some(0));
    let mut plain = files.plain().join(&guarded).start();
    wait_for(&plain, "ready", &["no_tokens"]);
    assert_closed(&plain);
    wait::until("a rollout stops", || {
        let safe = as_owner(&guarded, &["health", "safe"]);
        safe.code == Some(5) && (safe.stdout + &safe.stderr).contains("serves no client")
    });

    // Silence says nothing, and neither does a goodbye.
    wait::until("the file names the member", || {
        fs::read_to_string(plain.data_path().join("admission")).unwrap().contains("tokens=")
    });
    guarded.terminate();
    for _ in 0..2 {
        plain.terminate();
        plain.start_again();
        assert_closed(&plain);
        wait::until("it has given up looking", || plain.http().get("/health/startup").status == 200);
        assert_closed(&plain);
    }

    guarded.start_again_with_all(&["--trust=localhost", &format!("--join={}", plain.gossip_address())]);
    wait::until("it serves again", || read(&plain).status == 200);
    plain.terminate();
    plain.start_again();
    plain.client().publish("orders", "x");
}

#[test]
fn clients_that_came_before_the_tokens_get_nothing_more() {
    let files = Files::new();
    let plain = files.plain().start();
    let mut consumer = plain.consumer("orders", "billing", 10);
    let mut pull = plain.http().connect();
    pull.write_all(b"POST /pull?topic=orders&channel=audit&wait=20s HTTP/1.1\r\nHost: localhost\r\n\r\n")
        .unwrap();
    wait::until("the pull waits", || plain.channel_names("orders").contains("audit"));

    let guarded = files.guarded().join(&plain).start();
    wait_for(&plain, "ready", &["no_tokens"]);
    assert_eq!(as_owner(&guarded, &["pub", "orders", "card"]).code, Some(0));
    consumer.send("NOP\n");
    assert!(consumer.frame().body.starts_with(b"E_UNAUTHORIZED"));
    assert_eq!(read_reply(&mut pull).status, 403);
}

#[test]
fn a_written_trust_stands_and_the_doctor_names_it() {
    let files = Files::new();
    let guarded = files.guarded().start();
    let plain = files.plain().join(&guarded).arg("--trust=localhost").start();
    assert_eq!(as_owner(&guarded, &["pub", "orders", "card"]).code, Some(0));
    wait::until("the doctor names it", || {
        let doctor = as_owner(&guarded, &["doctor", "-o", "table"]);
        doctor.code == Some(5) && doctor.stdout.contains("publish and consume by --trust localhost, while")
    });
    wait::until("it reads", || read(&plain).text().contains("card"));
    plain.client().publish("orders", "x");
}

#[test]
fn tokens_come_and_go_node_by_node_while_programs_on_the_hosts_are_served() {
    let files = Files::new();
    let first = files.plain().start();
    let second = files.plain().join(&first).start();
    let mut nodes = [first, second];
    let tokens = files.tokens();
    let steps: [(&[&str], bool); 5] = [
        (&[&tokens, "--trust=localhost"], false),
        (&["--trust="], true),
        (&["--trust=localhost"], true),
        (&["--auth-tokens-file="], false),
        (&["--trust="], false),
    ];
    for (flags, has_token) in steps {
        for place in 0..2 {
            nodes[place].terminate();
            nodes[place].start_again_with_all(flags);
            wait::until("the mesh is whole", || as_owner(&nodes[place], &["health", "safe"]).code == Some(0));
            for node in &nodes {
                let mut client = node.client();
                if has_token {
                    client.send(command("AUTH", b"owner"));
                    assert!(client.frame().body.starts_with(b"{"));
                }
                client.publish("orders", "x");
                assert!(!node.log().contains("serves no client"), "{flags:?}");
            }
        }
    }
}

#[test]
fn without_a_secret_a_node_that_keeps_local_users_out_opens_no_gossip_port() {
    let files = Files::new();
    let socket = format!("--tcp-address={}", files.directory.path().join("nsq").display());
    let has_udp_port = |node: &Node| {
        let table = fs::read_to_string("/proc/net/udp").unwrap();
        let descriptors = fs::read_dir(format!("/proc/{}/fd", node.pid())).unwrap();
        let mut links = descriptors.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
        links.any(|link| {
            let inode = link.to_str().and_then(|link| link.strip_prefix("socket:[")?.strip_suffix(']'));
            table.lines().any(|line| line.split_whitespace().nth(9) == inode)
        })
    };
    let plain = Node::start();
    assert!(has_udp_port(&plain) && has_udp_port(&files.guarded().start()));
    assert!(!has_udp_port(&Options::new().arg(files.tokens()).start()));

    let joining = Options::new().join(&plain).data_path(files.directory.path().join("data"));
    let (_, log) = joining.clone().arg(files.tokens()).start_refused();
    assert!(log.contains("--cluster-secret-file"), "{log}");

    // Without tokens, it goes on serving its host.
    let private = joining.arg(socket).start();
    assert!(!has_udp_port(&private));
    private.http().post_ok("/pub?topic=orders", "x");
    wait_for(&private, "safe", &["unprepared"]);
}

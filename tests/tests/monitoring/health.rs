//! What a node tells probes and systemd about itself.

use std::{
    fs,
    os::{
        linux::net::SocketAddrExt,
        unix::net::{SocketAddr, UnixDatagram},
    },
};

use bruit_tests::{Node, Options, command::asked, health::wait_for, wait};

#[test]
fn a_node_is_ready_once_it_has_joined_and_until_it_is_drained() {
    let seed = Node::start();
    wait_for(&seed, "ready", &[]);
    seed.signal("STOP");
    let node = Options::new().join(&seed).start();
    wait_for(&node, "startup", &["joining"]);
    wait_for(&node, "ready", &["joining"]);
    wait_for(&node, "live", &[]);
    seed.signal("CONT");
    wait_for(&node, "ready", &[]);
    node.http().post_ok("/mesh/drain", "");
    wait_for(&node, "ready", &["draining"]);
    assert_eq!(asked(&node, &["drain", "--wait"]).code, Some(0));
    wait_for(&node, "ready", &["retired"]);
    wait_for(&node, "startup", &[]);
}

#[test]
fn the_first_message_of_a_node_that_is_ready_reaches_every_channel() {
    let seed = Node::start();
    let channels = ["audit", "work"];
    for channel in channels {
        seed.consumer("t", channel, 0).settle();
    }
    for _ in 0..5 {
        // The publisher is connected by the time that the seed answers.
        seed.signal("STOP");
        let mut node = Options::new().join(&seed).start();
        let mut publisher = node.client();
        seed.signal("CONT");
        // Without pauses, to see the first moment.
        wait::until("the node is ready", || (0..100).any(|_| node.http().get("/health/ready").status == 200));
        publisher.publish("t", "first");
        for channel in channels {
            wait::until("the node has the channel", || node.channel_stats("t", channel).is_some());
            assert_eq!(node.channel_stats("t", channel).unwrap()["depth"], 1, "{channel}");
        }
        node.terminate();
    }
}

#[test]
fn a_full_disk_is_not_ready_and_not_dead() {
    let node = Options::new().arg("--min-free-disk=1000000GiB").start();
    wait_for(&node, "ready", &["refusing"]);
    let ready = asked(&node, &["health"]);
    assert!(ready.code == Some(5) && ready.stdout.starts_with("disk full"), "{ready:?}");
    let live = asked(&node, &["health", "live"]);
    assert_eq!((live.code, live.stdout.as_str()), (Some(0), "ok\n"));
}

#[test]
fn probes_need_neither_a_token_nor_tls() {
    let directory = tempfile::tempdir().unwrap();
    let flag = |name: &str, content: &str| {
        let path = directory.path().join(name);
        fs::write(&path, content).unwrap();
        format!("--{name}={}", path.display())
    };
    let own = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let node = Options::new()
        .arg(flag("auth-tokens-file", "[[tokens]]\ntoken = \"x\"\nscopes = [\"admin\"]\n"))
        .arg(flag("tls-cert", &own.cert.pem()))
        .arg(flag("tls-key", &own.signing_key.serialize_pem()))
        .arg("--https-address=127.0.0.1:0")
        .arg("--tls-required=true")
        .arg("--http-auth=all")
        .start();
    wait_for(&node, "ready", &[]);
    assert_eq!(node.http().get("/health/../stats").status, 403);
}

/// A service manager's socket.
struct Systemd {
    socket: UnixDatagram,
    name: String,
    _directory: tempfile::TempDir,
}

impl Systemd {
    fn listen(is_abstract: bool) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notify").display().to_string();
        let (address, name) = match is_abstract {
            true => (SocketAddr::from_abstract_name(&path), format!("@{path}")),
            false => (SocketAddr::from_pathname(&path), path),
        };
        let socket = UnixDatagram::bind_addr(&address.unwrap()).unwrap();
        socket.set_read_timeout(Some(wait::TIMEOUT)).unwrap();
        Self { socket, name, _directory: directory }
    }

    fn options(&self) -> Options {
        Options::new().variable("NOTIFY_SOCKET", self.name.clone())
    }

    fn next(&self) -> String {
        let mut message = [0; 512];
        let len = self.socket.recv(&mut message).expect("a notification");
        String::from_utf8_lossy(&message[..len]).into_owned()
    }

    fn hears(&self, start: &str) {
        wait::until(start, || self.next().starts_with(start));
    }
}

#[test]
fn systemd_hears_of_readiness_status_and_shutdown() {
    for is_abstract in [false, true] {
        let systemd = Systemd::listen(is_abstract);
        let node = systemd.options().start();
        systemd.hears("READY=1\n");
        systemd.hears("WATCHDOG=1\nSTATUS=ready; 1 of 1 nodes alive\n");
        node.http().post_ok("/mesh/drain", "");
        systemd.hears("WATCHDOG=1\nSTATUS=not ready: this node is being drained");
        node.signal("TERM");
        systemd.hears("STOPPING=1\n");
    }
}

#[test]
fn a_node_serves_while_systemd_does_not_read_and_tells_it_later_that_it_is_ready() {
    let systemd = Systemd::listen(false);
    // A sender may reach its own limit first, so the queue is full only once a new one is refused.
    let fills = || {
        let sender = UnixDatagram::unbound().unwrap();
        sender.set_nonblocking(true).unwrap();
        sender.send_to(b"x", &systemd.name).is_ok()
    };
    while fills() {}
    let node = systemd.options().start();
    assert_eq!(node.http().get("/ping").status, 200);
    node.client().publish("t", "served");
    wait::until("it says that it is ready", || (0..100).any(|_| systemd.next().starts_with("READY=1\n")));
}

#[test]
fn systemd_is_asked_to_wait_for_a_drain_only_while_that_makes_progress() {
    let systemd = Systemd::listen(false);
    let options = systemd.options().variable("WATCHDOG_USEC", "150000".to_owned());
    let node = options.arg("--drain-on-stop").arg("--events=false").start();
    node.client().publish_all("t", &["one", "two"]);
    node.signal("TERM");
    systemd.hears("EXTEND_TIMEOUT_USEC=");
    for _ in 0..10 {
        assert!(!systemd.next().contains("EXTEND"), "no other node takes the messages");
    }
    let mut consumer = node.consumer("t", "c", 1);
    consumer.finish_messages(1);
    systemd.hears("EXTEND_TIMEOUT_USEC=");
}

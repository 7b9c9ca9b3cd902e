//! HTTPS, and what plain HTTP does when TLS is required (protocol.md, "TLS and compression").

#![expect(clippy::disallowed_types, reason = "a client is outside of the node: its sockets are real")]

use std::{
    io::{Read, Write},
    net::TcpStream,
    sync::Arc,
};

use bruit_tests::{
    AuthServer, Node, Packing, Reply, certificates::Authority, command::bruit, read_reply, wait::TIMEOUT,
};
use rustls::{ClientConfig, ClientConnection, StreamOwned, pki_types::ServerName};

type Secure = StreamOwned<ClientConnection, TcpStream>;

fn connect(node: &Node, config: &Arc<ClientConfig>) -> Secure {
    let name = ServerName::try_from("127.0.0.1").expect("an address is a name");
    let tls = ClientConnection::new(Arc::clone(config), name).expect("a sound configuration");
    let stream = TcpStream::connect(node.https_address()).expect("the node listens");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a socket option");
    StreamOwned::new(tls, stream)
}

fn request(stream: &mut Secure, method: &str, target: &str, body: &[u8]) -> Reply {
    let head = format!("{method} {target} HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n", body.len());
    stream.write_all(&[head.as_bytes(), body].concat()).expect("the node takes a request");
    read_reply(stream)
}

#[test]
fn the_banner_and_the_list_of_clients_know_of_tls() {
    let authority = Authority::new("authority");
    let node = authority.options().arg("--tls-required=true").start();
    let mut stream = connect(&node, &authority.client(None));
    assert_eq!(request(&mut stream, "POST", "/pub?topic=t", b"x").status, 200);
    let client = &request(&mut stream, "GET", "/ui/data?clients=1", b"").json()["clients"][0];
    assert!(client["via"] == "HTTP" && client["tls"] == true, "{client}");
    let banner = format!("web UI: https://{}/", node.https_address());
    bruit_tests::wait::until("the banner leads to HTTPS", || node.log().contains(&banner));
    assert!(!node.log().contains("web UI: http:"));
}

#[test]
fn the_whole_api_is_served_inside_of_tls() {
    let authority = Authority::new("authority");
    let node = authority.options().start();
    for version in [&rustls::version::TLS12, &rustls::version::TLS13] {
        let mut stream = connect(&node, &authority.client_of(&[version], None));
        assert_eq!(request(&mut stream, "GET", "/ping", b"").outcome(), (200, "OK".to_owned()));
        let large = vec![b'x'; 1 << 20];
        assert_eq!(request(&mut stream, "POST", "/pub?topic=t", &large).outcome(), (200, "OK".to_owned()));
        assert_eq!(request(&mut stream, "GET", "/nothing", b"").status, 404);
        let refused = request(&mut stream, "POST", "/pub?topic=t", &[b'x'; (1 << 20) + 1]);
        assert_eq!(refused.outcome(), (413, r#"{"message":"MSG_TOO_BIG"}"#.to_owned()));
    }
    // Plain HTTP is served as well, unless TLS is required.
    assert_eq!(node.topic_stats("t").expect("the topic exists")["message_count"], 2);
    let mut consumer = node.consumer("t", "c", 10);
    assert_eq!(consumer.finish_messages(2)[1].body.len(), 1 << 20);
}

#[test]
fn what_is_no_handshake_is_cut_off() {
    let authority = Authority::new("authority");
    let node = authority.options().start();
    let mut plain = TcpStream::connect(node.https_address()).expect("the node listens");
    plain.set_read_timeout(Some(TIMEOUT)).expect("a socket option");
    plain.write_all(b"GET /ping HTTP/1.1\r\nHost: x\r\n\r\n").expect("the node reads");
    let mut answer = Vec::new();
    // The node may also end the connection with a reset.
    let _ = plain.read_to_end(&mut answer);
    assert!(!answer.starts_with(b"HTTP"), "{}", String::from_utf8_lossy(&answer));
    // A handshake that begins and then stalls.
    let mut stalled = TcpStream::connect(node.https_address()).expect("the node listens");
    stalled.set_read_timeout(Some(TIMEOUT)).expect("a socket option");
    stalled.write_all(b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc").expect("the node reads");
    if let Err(error) = stalled.read_to_end(&mut Vec::new()) {
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset, "the node has to give it up");
    }
    let mut stream = connect(&node, &authority.client(None));
    assert_eq!(request(&mut stream, "GET", "/ping", b"").outcome(), (200, "OK".to_owned()));
}

#[test]
fn plain_http_names_the_port_of_https_where_tls_is_required() {
    let authority = Authority::new("authority");
    let node = authority.options().arg("--tls-required=true").start();
    let port = node.https_address().port();
    let expected = (403, format!(r#"{{"message": "TLS_REQUIRED", "https_port": {port}}}"#));
    for target in ["/ping", "/stats?format=json", "/nothing", "/lookup?topic=t"] {
        let reply = node.http().get(target);
        assert_eq!(reply.outcome(), expected, "{target}");
        assert_eq!(reply.header("x-nsq-content-type"), Some("nsq; version=1.0"));
    }
    assert_eq!(node.http().post("/pub?topic=t", "x").outcome(), expected);
    let mut stream = connect(&node, &authority.client(None));
    assert_eq!(request(&mut stream, "GET", "/ping", b"").outcome(), (200, "OK".to_owned()));
    // Commands follow. Their certificates may have been saved on Windows.
    let pem = std::fs::read_to_string(authority.file()).expect("the authority has a file");
    let file = authority.file().with_extension("txt");
    std::fs::write(&file, format!("\u{feff}{}", pem.replace('\n', "\r\n"))).expect("a file can be written");
    let (address, file) = (node.http_address().to_string(), file.display().to_string());
    let published = bruit(&["pub", "t", "hello", "--node", &address, "--tls", "--tls-ca-file", &file]);
    assert_eq!(published.stdout, "1 acknowledged\n", "{}", published.stderr);
}

#[test]
fn plain_http_stays_open_where_only_tcp_needs_tls() {
    let authority = Authority::new("authority");
    let node = authority.options().arg("--tls-required=tcp-https").start();
    node.http().post_ok("/pub?topic=t", "by plain HTTP");
    let mut plain = node.client();
    plain.send("SUB t c\n");
    plain.expect_fatal("E_INVALID cannot SUB in current state (TLS required)");
    let mut consumer = node.client();
    consumer.negotiate(Some(&authority.client(None)), Packing::None);
    consumer.subscribe("t", "c");
    consumer.ready(1);
    assert_eq!(consumer.message().text(), "by plain HTTP");
}

#[test]
fn certificates_of_clients_are_asked_for_over_https_as_well() {
    let authority = Authority::new("authority");
    let options = authority.options().arg("--tls-client-auth-policy=require-verify");
    let node = options.arg(format!("--tls-root-ca-file={}", authority.file().display())).start();
    let mut known = connect(&node, &authority.client(Some(&authority.certify("client"))));
    assert_eq!(request(&mut known, "GET", "/ping", b"").outcome(), (200, "OK".to_owned()));
    let mut unknown = connect(&node, &authority.client(None));
    // The client learns of the refusal only when it reads.
    let _ = unknown.write_all(b"GET /ping HTTP/1.1\r\nHost: x\r\n\r\n");
    assert!(unknown.read(&mut [0; 64]).is_err());
}

#[test]
fn a_guarded_api_tells_the_authorisation_server_that_it_was_asked_by_tls() {
    let authority = Authority::new("authority");
    let server = AuthServer::allowing(r#""publish","subscribe""#);
    let options = authority.options().arg("--http-auth=all");
    let node = options.arg(format!("--auth-http-address={}", server.address())).start();
    let mut stream = connect(&node, &authority.client(Some(&authority.certify("billing"))));
    let head =
        "POST /pub?topic=t HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer secret\r\nContent-Length: 1\r\n\r\nx";
    stream.write_all(head.as_bytes()).expect("the node takes a request");
    assert_eq!(read_reply(&mut stream).outcome(), (200, "OK".to_owned()));
    let asked = server.requests().concat();
    // No certificate was asked for, so none was shown.
    assert!(asked.contains("common_name=&remote_ip=127.0.0.1&secret=secret&tls=true "), "{asked}");
}

#[test]
fn the_port_for_lookups_changes_nothing_where_tls_is_required() {
    let authority = Authority::new("authority");
    let node =
        authority.options().arg("--tls-required=true").arg("--lookupd-http-address=127.0.0.1:0").start();
    let mut secure = connect(&node, &authority.client(None));
    assert_eq!(request(&mut secure, "POST", "/pub?topic=t", b"x").status, 200);
    let refusal = format!(r#"{{"message": "TLS_REQUIRED", "https_port": {}}}"#, node.https_address().port());
    bruit_tests::wait::until("the port is named", || node.log().contains("nsqlookupd's HTTP on"));
    for path in ["topic/delete", "topic/create", "topic/tombstone", "channel/create", "channel/delete"] {
        let reply = node.lookupd().post(&format!("/{path}?topic=t&channel=c&node=a:1"), "");
        assert_eq!(reply.outcome(), (403, refusal.clone()), "{path}");
    }
    assert_eq!(node.lookupd().get("/lookup?topic=t").json()["producers"].as_array().map(Vec::len), Some(1));
}

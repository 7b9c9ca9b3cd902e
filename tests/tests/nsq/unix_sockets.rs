//! Unix sockets in place of the ports for clients and HTTP.

use std::{collections::BTreeSet, fs, io::Write, os::unix::net::UnixStream, path::Path};

use bruit_tests::{Options, command::bruit, read_reply, wait};

fn at_sockets(directory: &Path) -> Options {
    let directory = directory.display();
    Options::new()
        .arg(format!("--tcp-address={directory}/nsq.sock"))
        .arg(format!("--http-address={directory}/http.sock"))
}

fn ask(directory: &Path, words: &[&str]) -> String {
    let ended = bruit(&[words, &["--node", &format!("{}/http.sock", directory.display())]].concat());
    assert_eq!(ended.code, Some(0), "{ended:?}");
    ended.stdout
}

#[test]
fn clients_and_commands_use_sockets_also_after_a_crash() {
    let temporary = tempfile::tempdir().unwrap();
    let directory = temporary.path();
    let mut node = at_sockets(directory).start();
    ask(directory, &["pub", "t", "hello"]);
    node.crash();
    assert_eq!(ask(directory, &["tail", "t", "--channel", "c", "-n", "1"]), "hello\n");
    let mut http = UnixStream::connect(directory.join("http.sock")).unwrap();
    http.write_all(b"GET /info HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").unwrap();
    let info = read_reply(&mut http).json();
    assert!(info["tcp_port"] == -1 && info["http_port"] == -1, "{info}");
    assert!(node.terminate().success());
    assert_eq!(fs::read_dir(directory).unwrap().count(), 0, "the sockets are removed");
}

#[test]
fn neither_a_live_socket_nor_a_file_is_replaced() {
    let temporary = tempfile::tempdir().unwrap();
    let directory = temporary.path();
    let refused = || at_sockets(directory).data_path(directory.join("data")).start_refused().1;
    let mut node = at_sockets(directory).start();
    assert!(refused().contains("is another node running there?"));
    ask(directory, &["pub", "t", "still here"]);
    node.terminate();
    fs::write(directory.join("nsq.sock"), "precious").unwrap();
    assert!(refused().contains("cannot listen on"));
    assert_eq!(fs::read_to_string(directory.join("nsq.sock")).unwrap(), "precious");
}

#[test]
fn a_node_without_a_port_keeps_copies_and_is_consumed_through_others() {
    let directory = tempfile::tempdir().unwrap();
    let other = Options::new().shared_secret().start();
    let _node = at_sockets(directory.path()).shared_secret().join(&other).start();
    wait::until("it keeps copies", || {
        other.http().get("/stats?format=json").json()["copies"]["holders"][0]["complete"] == true
    });
    ask(directory.path(), &["pub", "t", "hello"]);
    other.wait_for_producers("t", &BTreeSet::from([other.tcp_address().port()]));
    other.consumer("t", "c", 1).collect(["hello"]);
}

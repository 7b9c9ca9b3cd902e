//! `--join` with a list of nodes: SRV records, a file, or a program.

#![expect(clippy::disallowed_types, reason = "the test is the name server")]

use std::{
    fs,
    io::{Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket},
    path::Path,
};

use bruit_tests::{
    Node, Options,
    command::bruit,
    health,
    wait::{self, wait_for_log},
};
use simple_dns::{
    CLASS, Name, Packet, PacketFlag, ResourceRecord,
    rdata::{RData, SRV},
};

#[test]
fn a_file_of_seeds_is_watched() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("seeds");
    let node = Options::new().arg(format!("--join=file://{}", file.display())).start();
    wait_for_log(&node, "No such file");
    health::wait_for(&node, "ready", &["joining"]);
    let others = [Node::start(), Node::start()];
    for other in &others {
        fs::write(
            &file,
            format!("\u{feff}# saved on Windows\r\n\r\n{}, # rack 1\r\n", other.gossip_address()),
        )
        .unwrap();
        node.wait_for_state(&other.id(), "alive");
    }
    fs::write(&file, "\n<html>\n").unwrap();
    wait_for_log(&node, "line 2 is not a valid address");
}

#[test]
fn a_program_is_asked_until_it_lists_a_node() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("seeds");
    let node = Options::new().arg(format!("--join=exec:cat {}", file.display())).start();
    wait_for_log(&node, "exec:cat ...: exit status: 1");
    let other = Node::start();
    fs::write(&file, other.gossip_address().to_string()).unwrap();
    node.wait_for_state(&other.id(), "alive");
}

#[test]
fn a_program_that_hangs_or_never_stops_printing_is_killed() {
    let directory = tempfile::tempdir().unwrap();
    let script = directory.path().join("hang");
    fs::write(&script, "echo $$ > $0.pid; exec sleep 600").unwrap();
    let mut node =
        Options::new().arg("--join=exec:yes").arg(format!("--join=exec:sh {}", script.display())).start();
    wait_for_log(&node, "it prints more than");
    let pid = || fs::read_to_string(script.with_extension("pid")).unwrap_or_default();
    wait::until("the script runs", || pid().ends_with('\n'));
    assert!(node.terminate().success());
    assert!(!Path::new("/proc").join(pid().trim()).exists());
}

/// Answer an SRV query with `port` on this machine, or say that the answer needs TCP.
fn reply(query: &[u8], port: Option<u16>) -> Vec<u8> {
    let mut reply = Packet::parse(query).unwrap().into_reply();
    let (name, target) = (reply.questions[0].qname.clone(), Name::new("node.test").unwrap());
    assert_eq!(name.to_string(), "_gossip._udp.bruit.test");
    match port {
        None => reply.set_flags(PacketFlag::TRUNCATION),
        Some(port) => {
            let address = RData::A(Ipv4Addr::LOCALHOST.into());
            reply.additional_records.push(ResourceRecord::new(target.clone(), CLASS::IN, 0, address));
            let service = RData::SRV(SRV { priority: 0, weight: 0, port, target });
            reply.answers.push(ResourceRecord::new(name, CLASS::IN, 0, service));
        }
    }
    reply.build_bytes_vec_compressed().unwrap()
}

#[test]
fn srv_records_are_read_over_udp_and_over_tcp() {
    for is_long in [false, true] {
        let bind = |_| {
            let tcp = TcpListener::bind("127.0.0.1:0").ok()?;
            Some((UdpSocket::bind(tcp.local_addr().ok()?).ok()?, tcp))
        };
        let (udp, tcp) = (0..100).find_map(bind).expect("a port that is free for both");
        udp.set_nonblocking(true).and(tcp.set_nonblocking(true)).unwrap();
        let other = Node::start();
        let port = Some(other.gossip_address().port());
        let source = format!("--join=dns+srv://{}/_gossip._udp.bruit.test", udp.local_addr().unwrap());
        let node = Options::new().arg(source).start();
        wait::until("the nodes have met", || {
            let mut query = [0; 512];
            if let Ok((len, from)) = udp.recv_from(&mut query) {
                udp.send_to(&query[..3], from).expect("noise can be sent");
                udp.send_to(&reply(&query[..len], port.filter(|_| !is_long)), from).unwrap();
            }
            if let Ok((mut stream, _)) = tcp.accept()
                && let Ok(len @ 3..) = stream.read(&mut query)
            {
                let reply = reply(&query[2..len], port);
                let len = u16::try_from(reply.len()).unwrap().to_be_bytes();
                drop(stream.write_all(&[&len[..], &reply].concat()));
            }
            node.alive().len() == 2
        });
    }
}

#[test]
fn a_mistyped_source_says_what_to_write() {
    for (typed, advice) in [
        ("/etc/bruit/seeds", "put file: before it"),
        ("dns+srv://", "write dns+srv://NAME"),
        ("exec:", "names no program"),
        ("exec:hosts | head", "put the command into a script"),
    ] {
        let ended = bruit(&["config", "show", "--join", typed]);
        assert!(ended.code == Some(2) && ended.stderr.contains(advice), "{ended:?}");
    }
}

/// A gossip address at which nobody answers.
struct Silent(UdpSocket);

impl Silent {
    fn at(address: SocketAddr) -> Self {
        let socket = UdpSocket::bind(address).expect("the port is free");
        socket.set_nonblocking(true).expect("a socket option");
        Self(socket)
    }

    /// Have `node` join a new one.
    fn joined_by(node: &Node) -> Self {
        let silent = Self::at((Ipv4Addr::LOCALHOST, 0).into());
        node.http().post_ok(&format!("/mesh/join?peer={}", silent.0.local_addr().expect("it is bound")), "");
        silent
    }

    /// Count the datagrams since the last call.
    fn calls(&self) -> usize {
        std::iter::from_fn(|| self.0.recv(&mut [0; 2048]).ok()).count()
    }
}

#[test]
fn a_remembered_address_is_called_no_more_once_its_node_is_alive_elsewhere() {
    // The node calls these for as long as it runs, so they outlive it.
    let mut witnesses = Vec::new();
    let mut node = Node::start();
    let mut mover = Options::new().join(&node).start();
    let (old, peers) = (mover.gossip_address(), node.data_path().join("peers"));
    wait::until("the address is saved", || {
        fs::read_to_string(&peers).is_ok_and(|text| text.contains(&old.to_string()))
    });
    node.kill();
    mover.kill();
    let freed = Silent::at(old);
    node.start_again();
    wait::until("the remembered address is called", || freed.calls() > 0);

    mover.start_again();
    mover.http().post_ok(&format!("/mesh/join?peer={}", node.gossip_address()), "");
    node.wait_for_state(&mover.id(), "alive");
    // A join has the node call all that it misses. Earlier calls are repeated a few times.
    let is_left_out = (0..20).any(|_| {
        let (witness, mut calls) = (Silent::joined_by(&node), 0);
        wait::until("a new seed is called again and again", || {
            calls += witness.calls();
            calls >= 3
        });
        witnesses.push(witness);
        freed.calls() == 0
    });
    assert!(is_left_out);
}

#[test]
fn many_silent_seeds_keep_no_other_from_being_called() {
    let silent: Vec<Silent> = (0..100).map(|_| Silent::at((Ipv4Addr::LOCALHOST, 0).into())).collect();
    let seeds = silent.iter().map(|seed| seed.0.local_addr().expect("it is bound"));
    let _node = seeds.fold(Options::new(), Options::join_address).start();
    for seed in &silent {
        wait::until("each seed is called", || seed.calls() > 0);
    }
}

#[test]
fn only_a_listed_seed_that_stays_silent_is_warned_of() {
    let (seed, folder) = (Node::start(), tempfile::tempdir().unwrap());
    let dead = UdpSocket::bind("127.0.0.1:0").unwrap();
    let joining = |name: &str, address: SocketAddr| {
        let list = folder.path().join(name);
        fs::write(&list, address.to_string()).unwrap();
        Options::new().arg(format!("--join=file:{}", list.display())).start()
    };
    let joined = joining("live", seed.gossip_address());
    wait::until("it has joined", || joined.alive().len() == 2);

    wait_for_log(&joining("dead", dead.local_addr().unwrap()), "no response yet from");
    assert!(!joined.log().contains("no response yet"), "{}", joined.log());
}

//! A shop's own turmoil simulation, with bruit nodes among its hosts.

mod with_client;

use std::{
    cell::RefCell,
    collections::BTreeSet,
    rc::Rc,
    time::{Duration, UNIX_EPOCH},
};

use bruit_turmoil::{HTTP_PORT, Mesh, Nodes, TCP_PORT};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::{sleep, timeout},
};
use turmoil::{
    Builder, IpVersion, Result, Sim,
    net::{TcpStream, UdpSocket},
};

const NAMES: [&str; 3] = ["n1", "n2", "n3"];
/// With this, `OK` means that two disks have the message.
const TWO_DISKS: &str = r#"when_alone = "refuse""#;
const TIMEOUT: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(200);

/// A simulation with turmoil's default network, where a packet takes up to 100 ms.
fn simulation(seed: u64) -> Sim<'static> {
    let epoch = UNIX_EPOCH + Duration::from_secs(1_800_000_000);
    Builder::new().rng_seed(seed).epoch(epoch).simulation_duration(Duration::from_secs(300)).build()
}

/// Run a new client to its end, and return its result.
fn client<T: 'static>(sim: &mut Sim<'_>, name: &str, work: impl Future<Output = Result<T>> + 'static) -> T {
    let result = Rc::new(RefCell::new(None));
    let slot = result.clone();
    sim.client(name, async move {
        slot.replace(Some(work.await?));
        Ok(())
    });
    sim.run().unwrap();
    result.take().unwrap()
}

async fn http(node: &str, request: &str, body: &str) -> Result<String> {
    let mut stream = TcpStream::connect((node, HTTP_PORT)).await?;
    let headers = format!("Host: {node}\r\nConnection: close\r\nContent-Length: {}", body.len());
    stream.write_all(format!("{request} HTTP/1.1\r\n{headers}\r\n\r\n{body}").as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer)
}

/// Return the type and the payload of the next NSQ frame.
async fn frame(stream: &mut TcpStream) -> Result<(u32, Vec<u8>)> {
    let (size, kind) = (stream.read_u32().await?, stream.read_u32().await?);
    let mut payload = vec![0; size as usize - 4];
    stream.read_exact(&mut payload).await?;
    Ok((kind, payload))
}

/// Publish one order, and return the node's answer.
async fn publish(node: &str, order: &str) -> Result<String> {
    let mut stream = TcpStream::connect((node, TCP_PORT)).await?;
    let size = (order.len() as u32).to_be_bytes();
    stream.write_all(&[b"  V2PUB orders\n", &size[..], order.as_bytes()].concat()).await?;
    Ok(String::from_utf8(frame(&mut stream).await?.1)?)
}

/// Publish orders until each has had its `OK`.
async fn place_orders(node: &str, count: usize) -> Result {
    for number in 0..count {
        while publish(node, &format!("order {number}")).await? != "OK" {
            sleep(PAUSE).await;
        }
    }
    Ok(())
}

/// Consume until `count` different orders have come. Return each delivery, with its time stamp and its id.
async fn bill(node: &str, count: usize) -> Result<Vec<Vec<u8>>> {
    let mut stream = TcpStream::connect((node, TCP_PORT)).await?;
    stream.write_all(b"  V2SUB orders billing\nRDY 5\n").await?;
    let (mut orders, mut deliveries) = (BTreeSet::new(), Vec::new());
    while orders.len() < count {
        match frame(&mut stream).await? {
            (2, message) => {
                stream.write_all(&[b"FIN ", &message[10..26], b"\n"].concat()).await?;
                orders.insert(message[26..].to_vec());
                deliveries.push(message);
            }
            _ => stream.write_all(b"NOP\n").await?,
        }
    }
    Ok(deliveries)
}

fn three_nodes(sim: &mut Sim<'_>) -> Nodes {
    let nodes = Mesh::new(NAMES).settings(TWO_DISKS).add_to(sim).unwrap();
    let all = nodes.clone();
    client(sim, "operator", async move {
        all.serving().await;
        http("n1", "POST /topic/create?topic=orders", "").await?;
        http("n1", "POST /channel/create?topic=orders&channel=billing", "").await
    });
    nodes
}

#[test]
fn orders_outlive_a_crash_of_all_nodes_and_a_seed_repeats_the_run() {
    let run = |seed| {
        let mut sim = simulation(seed);
        let nodes = three_nodes(&mut sim);
        client(&mut sim, "shop", place_orders("n1", 20));
        NAMES.into_iter().for_each(|name| sim.bounce(name));
        let deliveries = client(&mut sim, "billing", async move {
            nodes.serving().await;
            bill("n3", 20).await
        });
        (deliveries, sim.elapsed())
    };
    let first = run(1);
    assert_eq!(first, run(1));
    assert_ne!(first, run(2));
}

#[test]
fn another_node_serves_the_orders_of_one_that_has_crashed_or_lost_its_disk() {
    for loses_disk in [false, true] {
        let mut sim = simulation(1);
        let nodes = three_nodes(&mut sim);
        client(&mut sim, "shop", place_orders("n1", 20));
        if loses_disk {
            nodes.destroy(&mut sim, "n1");
            sim.bounce("n1");
        } else {
            sim.crash("n1");
        }
        assert!(client(&mut sim, "billing", bill("n2", 20)).len() >= 20);
    }
}

#[test]
fn a_node_that_is_cut_off_gives_no_ok_until_it_is_back() {
    type Fault = fn(&str, &str);
    let partition: [Fault; 2] = [|a, b| turmoil::partition(a, b), |a, b| turmoil::repair(a, b)];
    let hold: [Fault; 2] = [|a, b| turmoil::hold(a, b), |a, b| turmoil::release(a, b)];

    for [begin, end] in [partition, hold] {
        let mut sim = simulation(1);
        three_nodes(&mut sim);
        client(&mut sim, "shop", async move {
            place_orders("n1", 1).await?;
            NAMES[1..].iter().for_each(|other| begin("n1", other));
            sleep(TIMEOUT).await;
            assert!(publish("n1", "too early").await?.starts_with("E_PUB_FAILED"));

            NAMES[1..].iter().for_each(|other| end("n1", other));
            place_orders("n1", 5).await?;
            bill("n2", 5).await
        });
    }
}

/// How many of 30 acknowledged orders a single node has after `fault`.
fn orders_left(seed: u64, settings: &str, fault: fn(&mut Sim<'_>, &Nodes)) -> usize {
    let mut sim = simulation(seed);
    sim.set_max_message_latency(Duration::from_millis(1));
    let nodes = Mesh::new(["n1"]).seed(seed).settings(settings).add_to(&mut sim).unwrap();
    let all = nodes.clone();
    client(&mut sim, "shop", async move {
        all.serving().await;
        place_orders("n1", 30).await
    });

    fault(&mut sim, &nodes);
    sim.bounce("n1");
    let stats = client(&mut sim, "operator", async move {
        nodes.serving().await;
        http("n1", "GET /stats?format=json&topic=orders", "").await
    });
    let Some((_, rest)) = stats.split_once(r#""depth":"#) else { return 0 };
    rest.split(',').next().unwrap().parse().unwrap()
}

#[test]
fn a_disk_keeps_what_was_synced_and_may_forget_the_rest() {
    assert_eq!(orders_left(1, "", |sim, _| sim.crash("n1")), 30);
    // The seed decides which of the unsynced sectors had reached the disk.
    assert!((1..=20).any(|seed| orders_left(seed, r#"durability = "os""#, |sim, _| sim.crash("n1")) < 30));
    assert_eq!(orders_left(1, "", |sim, nodes| nodes.destroy(sim, "n1")), 0);
}

#[test]
fn nodes_take_their_settings_and_reach_the_other_hosts_by_name() -> Result {
    let mut sim = simulation(1);
    let nodes = Mesh::new(["n1", "n2"])
        .settings("data_path = \"/var/lib/bruit\"\ntcp_address = \"10.0.0.7:5000\"\nmax_msg_size = 100")
        .settings_of("n2", "max_msg_size = 5\nstatsd_address = \"metrics:8125\"\nstatsd_interval = \"1s\"")
        .add_to(&mut sim)?;

    sim.client("metrics", async move {
        nodes.serving().await;
        assert!(http("n1", "POST /pub?topic=orders", "order 1").await?.ends_with("OK"));
        assert!(http("n2", "POST /pub?topic=orders", "order 2").await?.contains("MSG_TOO_BIG"));
        assert_eq!(publish("n2", "small").await?, "OK");

        let socket = UdpSocket::bind(("0.0.0.0", 8125)).await?;
        let (_, sender) = timeout(TIMEOUT, socket.recv_from(&mut [0; 1500])).await??;
        assert_eq!(sender.ip(), turmoil::lookup("n2"));
        Ok(())
    });
    sim.run()
}

#[test]
fn mistakes_are_named() {
    let refusal = |mesh: Mesh| mesh.add_to(&mut simulation(1)).unwrap_err().to_string();
    let mistakes = [
        (Mesh::new([""; 0]), "at least one node"),
        (Mesh::new(["n1", "n1"]), "two nodes are called n1"),
        (Mesh::new(["n 1"]), "cannot name a node"),
        (Mesh::new(NAMES).settings("copeis = 2"), "settings:1: copeis is not a setting"),
        (Mesh::new(NAMES).settings_of("n2", "copies = 99"), "n2: "),
        (Mesh::new(NAMES).settings_of("n4", ""), "no such node"),
    ];
    for (mesh, words) in mistakes {
        let said = refusal(mesh);
        assert!(said.contains(words), "{said}");
    }

    let mut sim = Builder::new().ip_version(IpVersion::V6).build();
    assert!(Mesh::new(NAMES).add_to(&mut sim).unwrap_err().to_string().contains("IPv4"));
}

//! Every host has a Celery worker, and each is probed every 30 s as by `celery inspect ping`. A probe makes an exclusive queue.
//!
//! `PROBES=100x60` probes 100 hosts for 60 minutes. With `--nocapture`, the test prints the figures of each minute.

use std::{cell::RefCell, env, rc::Rc, time::Duration};

use anyhow::Result;
use bruit_chaos::amqp_client::Life;
use bruit_simulate::{Net, command::simulate_adjusted};
use tokio::time::{Instant, sleep_until, timeout};

use crate::doubts::User;

const REQUESTS: &str = "celery.pidbox";
const REPLIES: &str = "reply.celery.pidbox";
/// How Celery declares the queues of both.
const TEMPORARY: Life = Life::Exclusive(&[("x-expires", 10_000), ("x-message-ttl", 300_000)]);

const INTERVAL: Duration = Duration::from_secs(30);
/// How long `inspect` waits for replies.
const PATIENCE: Duration = Duration::from_secs(1);
/// The seconds in which the workers start, before the first probe.
const START: u64 = 10;
/// The catalogue's size wavers with what nodes say of themselves. A note of each probe would take far more bytes than this.
const BYTES_PER_PROBE_MAX: u64 = 8;

#[derive(Default)]
struct Figures {
    probes: u64,
    answered: u64,
    /// The longest time from connecting to `close-ok`.
    slowest: Duration,
    errors: Vec<String>,
    /// After each minute: the bytes of the largest catalogue among three nodes.
    catalogue: Vec<u64>,
}

/// How many hosts there are, and for how many minutes they are probed.
fn size() -> (u64, u64) {
    let size = env::var("PROBES").unwrap_or_else(|_| "4x4".to_owned());
    let (hosts, minutes) = size.split_once('x').expect("PROBES is like 100x60");
    (hosts.parse().unwrap(), minutes.parse().unwrap())
}

fn node(host: u64) -> String {
    format!("n{}", host % size().0 + 1)
}

/// Reply to the requests that name this host. A request is that name and the routing key for the reply.
async fn work(net: &Net, node: &str) -> Result<()> {
    let (mut connection, queue) = (net.connect_amqp(node, 60).await?, format!("celery@{node}.{REQUESTS}"));
    connection.declare_exchange(REQUESTS, "fanout").await?;
    connection.declare_queue(&queue, TEMPORARY).await?;
    connection.bind(&queue, REQUESTS, "").await?;
    connection.consume(&queue, None).await?;
    loop {
        let request = String::from_utf8(connection.delivery().await?.1.body)?;
        if let Some((_, reply_to)) = request.split_once(' ').filter(|(addressee, _)| *addressee == node) {
            connection.declare_exchange(REPLIES, "direct").await?;
            connection.publish(REPLIES, reply_to, node.as_bytes())?;
        }
    }
}

/// Ask the worker of a node from some node, and return whether it has replied in time.
async fn probe(net: &Net, worker: &str, from: &str, uuid: &str) -> Result<bool> {
    let (mut connection, queue) = (net.connect_amqp(from, 0).await?, format!("{uuid}.{REPLIES}"));
    connection.declare_exchange(REPLIES, "direct").await?;
    connection.declare_queue(&queue, TEMPORARY).await?;
    connection.bind(&queue, REPLIES, uuid).await?;
    connection.consume(&queue, None).await?;
    connection.declare_exchange(REQUESTS, "fanout").await?;
    connection.publish(REQUESTS, "", format!("{worker} {uuid}").as_bytes())?;

    let reply = timeout(PATIENCE, connection.delivery()).await.ok().transpose()?;
    connection.cancel(&queue).await?;
    connection.close().await?;
    Ok(reply.is_some_and(|(_, reply)| reply.body == worker.as_bytes()))
}

/// Every other probe comes from another host than the worker's own.
async fn keep_probing(net: &Net, host: u64, figures: &RefCell<Figures>) {
    let (hosts, minutes) = size();
    let first = Instant::now() + Duration::from_secs(START) + INTERVAL * host as u32 / hosts as u32;
    for round in 0..2 * minutes {
        sleep_until(first + INTERVAL * round as u32).await;
        let (began, uuid) = (Instant::now(), format!("{host:08x}-0000-3000-8000-{round:012x}"));
        let outcome = probe(net, &node(host), &node(host + round % 2 * round), &uuid).await;

        let mut figures = figures.borrow_mut();
        figures.probes += 1;
        figures.slowest = figures.slowest.max(began.elapsed());
        match outcome {
            Ok(is_answered) => figures.answered += u64::from(is_answered),
            Err(error) => figures.errors.push(format!("a probe of {}: {error:#}", node(host))),
        }
    }
}

async fn measure(user: &User, figures: &RefCell<Figures>) {
    let (hosts, minutes) = size();
    for minute in 1..=minutes {
        let mut largest = 0;
        for host in [0, hosts / 2, hosts - 1] {
            let page = user.at(START + 60 * minute).await.response_to(&node(host), "GET /metrics", "").await;
            let line = page.lines().find(|line| line.starts_with("bruit_mesh_catalogue_bytes")).unwrap();
            largest = largest.max(line.rsplit(' ').next().unwrap().parse().unwrap());
        }
        let Figures { probes, answered, slowest, catalogue, .. } = &mut *figures.borrow_mut();
        catalogue.push(largest);
        println!(
            "minute {minute}: {answered} of {probes} probes answered within 1 s ({:.2} %); the slowest took {slowest:?} in all; \
             catalogue {largest} bytes",
            100.0 * *answered as f64 / *probes as f64
        );
    }
}

#[test]
fn probes_are_answered_in_time_and_the_catalogue_stops_growing() {
    let (hosts, minutes) = size();
    let load = "topics.other = {}\nproducers.other = { topic = 'other', rate = '1/m' }";
    let settings = "audit = 'clients'\nsettings.segment_size = '64KiB'";
    let plan = format!("length = '{}s'\nnodes = {hosts}\n{settings}\n{load}", 2 * START + 60 * minutes);
    let path = format!("{}/probes.toml", env!("CARGO_TARGET_TMPDIR"));
    std::fs::write(&path, plan).unwrap();

    // They are judged after the run, since a run that fails is repeated and shrunk.
    let figures = Rc::new(RefCell::new(Figures::default()));
    simulate_adjusted(
        path.as_ref(),
        |_| {},
        1,
        |mesh| {
            for host in 0..hosts {
                let (of_worker, of_prober) = (Rc::clone(&figures), Rc::clone(&figures));
                mesh.host("worker", move |net| {
                    let figures = Rc::clone(&of_worker);
                    async move {
                        let error = work(&net, &node(host)).await.unwrap_err();
                        figures.borrow_mut().errors.push(format!("the worker of {}: {error:#}", node(host)));
                    }
                });
                mesh.host("prober", move |net| {
                    let figures = Rc::clone(&of_prober);
                    async move { keep_probing(&net, host, &figures).await }
                });
            }
            let figures = Rc::clone(&figures);
            mesh.host("operator", move |net| {
                let figures = Rc::clone(&figures);
                async move { measure(&User::new(net), &figures).await }
            });
            async move { mesh.settled().await }
        },
    );

    let Figures { probes, answered, errors, catalogue, .. } = figures.take();
    assert!(errors.is_empty(), "{} errors, the first of {}", errors.len(), errors[0]);
    assert_eq!(probes, 2 * hosts * minutes);
    assert!(100 * answered >= 99 * probes, "{answered} of {probes} probes are answered in time");

    let (early, late) = catalogue.split_at(catalogue.len() / 2);
    let allowed = early.iter().max().unwrap() + BYTES_PER_PROBE_MAX * 2 * hosts * late.len() as u64;
    assert!(late.iter().all(|bytes| *bytes <= allowed), "the catalogue keeps growing: {catalogue:?}");
}

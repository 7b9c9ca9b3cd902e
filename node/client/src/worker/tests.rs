//! Workers against a stand-in for a node, with a paused clock.

use std::{collections::BTreeSet, future::ready, io, sync::Arc, time::Duration};

use bruit_env::real;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, DuplexStream, duplex},
    runtime::Handle,
    time::{Instant, sleep},
};

use crate::{Builder, Client, ErrorKind, Failure, Job};

/// It gives out messages whose id and receipt are their body, and has no more once those are gone.
struct StandIn {
    began: Instant,
    messages: Mutex<Vec<&'static str>>,
    /// Each request with its time in milliseconds, but without the parameters that never change.
    requests: Mutex<Vec<String>>,
}

impl StandIn {
    async fn with(messages: &[&'static str]) -> (Arc<Self>, Client) {
        let node = Arc::new(Self {
            began: Instant::now(),
            messages: messages.to_vec().into(),
            requests: Mutex::default(),
        });
        let (serving, spawn) = (Arc::clone(&node), real::env(Handle::current(), Handle::current()).spawn);
        let builder = Builder::new("node").connect_with(move |_, _| {
            let (near, far) = duplex(4096);
            spawn.spawn(Box::pin(Arc::clone(&serving).serve(far)));
            ready(io::Result::Ok(near))
        });
        (node, builder.connect().await.unwrap())
    }

    async fn serve(self: Arc<Self>, stream: DuplexStream) {
        let (mut stream, mut head) = (BufReader::new(stream), String::new());
        while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).await.unwrap() > 0 {}
        let body = self.respond(head.split(' ').nth(1).unwrap_or_default()).await;
        let response =
            format!("HTTP/1.1 200 OK\r\nX-NSQ-Content-Type: nsq\r\nConnection: close\r\n\r\n{body}");
        let _ = stream.write_all(response.as_bytes()).await;
    }

    async fn respond(&self, target: &str) -> Value {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        if path.starts_with("/mesh") || path.starts_with("/health") {
            return json!({});
        }
        let is_constant =
            |it: &&str| ["topic=", "channel=", "wait=", "lease="].iter().any(|key| it.starts_with(key));
        let parameters = Vec::from_iter(query.split('&').filter(|it| !is_constant(it)));
        let ms = self.began.elapsed().as_millis();
        self.requests.lock().push(format!("{ms} {path} {}", parameters.join(" ")).trim_end().to_owned());
        if path != "/pull" {
            return json!({ "done": 1 });
        }

        let count = parameters[0].strip_prefix("n=").unwrap().parse::<usize>().unwrap();
        let count = count.min(self.messages.lock().len());
        let messages = Vec::from_iter(self.messages.lock().drain(..count).map(|it| {
            json!({ "id": it, "receipt": it, "body": it, "attempts": 2, "unanswered": it.starts_with("suspect") })
        }));
        if messages.is_empty() {
            sleep(Duration::from_secs(2)).await;
        }
        json!({ "messages": messages, "bookmark": "here" })
    }
}

/// A body names the outcome, and after a dash the milliseconds that the job takes.
async fn handle(job: Job) -> Result<(), Failure> {
    let (outcome, ms) = job.id().split_once('-').unwrap_or((job.id(), "0"));
    if ms != "0" {
        sleep(Duration::from_millis(ms.parse().unwrap())).await;
    }
    match outcome {
        "fails" => Err("no".into()),
        "rejects" => Err(Failure::reject("no")),
        _ => Ok(()),
    }
}

fn after_ms(ms: u64) -> impl Future<Output = ()> {
    sleep(Duration::from_millis(ms))
}

/// Programs spawn their workers.
fn sendable<F: Send>(run: F) -> F {
    run
}

#[tokio::test(start_paused = true)]
async fn a_worker_pulls_for_its_free_slots_and_a_stop_waits_for_its_jobs() {
    let (node, client) = StandIn::with(&["a-100", "b-1500", "fails-200", "c-9000", "unpulled"]).await;
    let worker = client.worker("t", "c").concurrency(2).lease(Duration::from_secs(3));
    sendable(worker.timeout(Duration::from_millis(1600)).run_until(after_ms(400), handle)).await.unwrap();

    let expected = [
        "0 /pull n=2",
        "100 /ack receipt=a-100",
        "100 /pull n=1",
        "300 /nack backoff=true error=no receipt=fails-200",
        "300 /pull n=1",
        "1000 /extend receipt=b-1500",
        "1300 /extend receipt=c-9000",
        "1500 /ack receipt=b-1500",
        "1900 /nack backoff=true error=the+handler+has+timed+out+after+1.6s receipt=c-9000",
    ];
    assert_eq!(*node.requests.lock(), expected);
}

#[tokio::test(start_paused = true)]
async fn a_suspect_without_room_goes_back_before_any_job_starts() {
    let (node, client) = StandIn::with(&["suspect-50", "suspect-60", "a-10"]).await;
    client.worker("t", "c").concurrency(3).run_until(after_ms(20), handle).await.unwrap();

    let expected = [
        "0 /pull n=3",
        "0 /nack unseen=true delay=100ms receipt=suspect-60",
        "0 /pull n=1",
        "10 /ack receipt=a-10",
        "50 /ack receipt=suspect-50",
    ];
    assert_eq!(*node.requests.lock(), expected);
}

#[tokio::test(start_paused = true)]
async fn what_the_last_pull_brings_goes_back() {
    let (node, client) = StandIn::with(&["a"]).await;
    client.worker("t", "c").run_until(ready(()), handle).await.unwrap();

    let expected = ["0 /pull n=1", "0 /nack unseen=true delay=0ms receipt=a"];
    assert_eq!(*node.requests.lock(), expected);
}

#[tokio::test(start_paused = true)]
async fn a_broadcast_tends_its_batch_while_a_slow_job_runs() {
    let messages = ["a", "b", "c", "d", "rejects", "fails", "e", "slow-1500", "f", "g", "h"];
    let (node, client) = StandIn::with(&messages).await;
    sendable(client.broadcast("t").run_until(after_ms(1200), handle)).await.unwrap();

    let expected = [
        "0 /pull n=1",
        "0 /ack receipt=a",
        "0 /pull n=1",
        "0 /ack receipt=b",
        "0 /pull n=1",
        "0 /ack receipt=c",
        "0 /pull n=2",
        "0 /ack receipt=d",
        "0 /ack receipt=rejects",
        "0 /pull n=4",
        "0 /nack backoff=true error=no receipt=fails",
        "1000 /ack receipt=e",
        "1000 /extend receipt=f",
        "1200 /nack unseen=true delay=0ms receipt=f",
        "1500 /ack receipt=slow-1500",
        "1500 /unsubscribe",
    ];
    assert_eq!(*node.requests.lock(), expected);
}

#[tokio::test(start_paused = true)]
async fn an_invalid_name_fails_a_worker_unless_it_is_stopped_already() {
    let (node, client) = StandIn::with(&[]).await;
    for worker in [client.worker("t", "no name"), client.broadcast("no name")] {
        assert_eq!(worker.clone().run(handle).await.unwrap_err().kind(), ErrorKind::Invalid);
        assert_eq!(worker.run_until(ready(()), handle).await, Ok(()));
    }
    assert!(node.requests.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn jobs_that_end_together_share_an_ack_if_one_node_stores_their_messages() {
    let (node, client) = StandIn::with(&["0001a-100", "0002b-100", "0001c-100", "0001d-150"]).await;
    client.worker("t", "c").concurrency(4).run_until(after_ms(200), handle).await.unwrap();

    let mut acks = Vec::from_iter(node.requests.lock().iter().filter(|it| it.contains("/ack")).cloned());
    acks.sort();
    let shared = acks[0].strip_prefix("100 /ack receipt=").unwrap();
    assert_eq!(BTreeSet::from_iter(shared.split(',')), ["0001a-100", "0001c-100"].into());
    assert_eq!(acks[1..], ["100 /ack receipt=0002b-100", "150 /ack receipt=0001d-150"]);
}

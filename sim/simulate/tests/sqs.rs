//! The SQS API under faults. Clients send and receive at all nodes, and the test checks what they saw.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use bruit_simulate::{Mesh, Net, simulate};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::{Instant, sleep, timeout},
};

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const GROUPS: [&str; 3] = ["a", "b", "c"];
/// Senders go on for as long as the faults.
const SENDING: Duration = Duration::from_secs(60);

/// A group, and the number of a message in it.
type Key = (String, u64);

#[derive(Default)]
struct History {
    /// The answers to each message's send and to its repeat.
    sent: RefCell<BTreeMap<Key, Vec<Value>>>,
    /// Every delivery, in the order of time.
    received: RefCell<Vec<(Key, Value)>>,
    senders_done: Cell<usize>,
}

/// Call an action. `None` if it fails in a way that SDKs retry.
pub(crate) async fn call(net: &Net, node: &str, action: &str, parameters: &Value) -> Option<Value> {
    let body = parameters.to_string();
    let request = format!(
        "POST / HTTP/1.1\r\nHost: x\r\nConnection: close\r\nX-Amz-Target: AmazonSQS.{action}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let exchange = async {
        let (mut conn, mut answer) = (net.connect_http(node).await.ok()?, String::new());
        conn.write_all(request.as_bytes()).await.ok()?;
        conn.read_to_string(&mut answer).await.ok()?;
        let (head, body) = answer.split_once("\r\n\r\n")?;
        let is_expected =
            head.contains(" 200 ") || head.contains(" 503 ") || body.contains("handle has expired");
        assert!(is_expected, "{action} at {node}: {answer}");
        serde_json::from_str(body).ok().filter(|_| head.contains(" 200 "))
    };
    timeout(Duration::from_secs(12), exchange).await.ok()?
}

/// Try one node after the other, beginning with the `first`.
async fn insist(net: &Net, first: usize, action: &str, parameters: &Value) -> Value {
    for node in NODES.iter().cycle().skip(first).take(100) {
        if let Some(answer) = call(net, node, action, parameters).await {
            return answer;
        }
        sleep(Duration::from_millis(100)).await;
    }
    panic!("no node takes {action}");
}

/// Send the messages of a group one after the other. In a FIFO queue, repeat each after the next one.
async fn send(net: Net, queue: &str, group: &str, history: &History) {
    let (began, is_fifo) = (Instant::now(), queue.ends_with(".fifo"));
    let attributes = if is_fifo { json!({ "FifoQueue": "true" }) } else { json!({}) };
    insist(&net, 0, "CreateQueue", &json!({ "QueueName": queue, "Attributes": attributes })).await;
    for newest in (0_u64..).take_while(|_| began.elapsed() < SENDING) {
        for (first, number) in
            [newest].into_iter().chain(newest.checked_sub(1).filter(|_| is_fifo)).enumerate()
        {
            let body = format!("{group}-{number}");
            let id = is_fifo.then_some(&body);
            let message = json!({ "QueueUrl": queue, "MessageBody": body, "MessageGroupId": group, "MessageDeduplicationId": id });
            let answer = insist(&net, first + newest as usize, "SendMessage", &message).await;
            history.sent.borrow_mut().entry((group.to_owned(), number)).or_default().push(answer);
        }
        sleep(Duration::from_millis(150)).await;
    }
    history.senders_done.set(history.senders_done.get() + 1);
}

/// Work slowly enough that there is a backlog when a node fails.
async fn work(net: Net, queue: &str, node: usize, history: &History) {
    let receive = json!({
        "QueueUrl": queue, "MaxNumberOfMessages": 3, "WaitTimeSeconds": 2, "VisibilityTimeout": 3, "AttributeNames": ["All"],
    });
    loop {
        sleep(Duration::from_millis(400)).await;
        if history.sent.borrow().is_empty() {
            continue;
        }
        let answer = call(&net, NODES[node], "ReceiveMessage", &receive).await.unwrap_or_default();
        let messages = answer["Messages"].as_array().cloned().unwrap_or_default();
        for message in &messages {
            let (group, number) = message["Body"].as_str().unwrap().split_once('-').unwrap();
            history
                .received
                .borrow_mut()
                .push(((group.to_owned(), number.parse().unwrap()), message.clone()));
        }
        for (offset, message) in messages.iter().enumerate() {
            let delete = json!({ "QueueUrl": queue, "ReceiptHandle": message["ReceiptHandle"] });
            if call(&net, NODES[(node + offset) % NODES.len()], "DeleteMessage", &delete).await.is_none() {
                break;
            }
        }
    }
}

/// Run senders and workers until every acknowledged message has been received.
async fn exercise(mesh: Mesh, queue: &'static str) -> Rc<History> {
    let history = Rc::new(History::default());
    for (node, group) in GROUPS.into_iter().enumerate() {
        let shared = Rc::clone(&history);
        mesh.host(group, move |net| {
            let history = Rc::clone(&shared);
            async move {
                tokio::join!(biased; send(net.clone(), queue, group, &history), work(net, queue, node, &history));
            }
        });
    }

    mesh.settled().await;
    let deadline = Instant::now() + Duration::from_secs(600);
    loop {
        let received = BTreeSet::from_iter(history.received.borrow().iter().map(|(key, _)| key.clone()));
        let missing = history.sent.borrow().keys().find(|key| !received.contains(key)).cloned();
        if missing.is_none() && history.senders_done.get() == GROUPS.len() {
            assert!(received.len() > 100, "only {} messages were sent", received.len());
            return history;
        }
        assert!(Instant::now() < deadline, "{missing:?} was acknowledged and never received");
        sleep(Duration::from_secs(1)).await;
    }
}

fn seeds() -> u64 {
    std::env::var("SEEDS").map_or(bruit_sweep::short_or_long(1, 3), |seeds| seeds.parse().unwrap())
}

#[test]
fn a_standard_queue_loses_nothing_in_crashes_and_partitions() {
    simulate("tests/rough.toml", seeds(), async |mesh: Mesh| {
        mesh.publish("orders", "for the report").await;
        exercise(mesh, "jobs").await;
    });
}

#[test]
#[ignore = "long: tests/run all runs it"]
fn a_fifo_queue_loses_nothing_and_stays_alive_in_partitions() {
    simulate("tests/rough.toml", seeds(), async |mesh: Mesh| {
        mesh.publish("orders", "for the report").await;
        exercise(mesh, "jobs.fifo").await;
    });
}

#[test]
fn a_fifo_queue_keeps_its_order_and_recognises_repeats_when_nodes_fail() {
    simulate("tests/sqs.toml", bruit_sweep::short_or_long(1, 2) * seeds(), async |mesh: Mesh| {
        let history = exercise(mesh, "jobs.fifo").await;
        let sent = history.sent.borrow();
        for (key, answers) in sent.iter() {
            assert!(
                answers.iter().all(|answer| *answer == answers[0]),
                "{key:?} was stored twice: {answers:?}"
            );
        }

        let mut next: BTreeMap<String, u64> = BTreeMap::new();
        for (key @ (group, number), message) in history.received.borrow().iter() {
            let next = next.entry(group.clone()).or_default();
            assert!(number <= next, "{key:?} has overtaken {next}");
            *next = (number + 1).max(*next);

            // Only a former home can have a second one: a send that it stored, and never copied or answered.
            let [received, answered] =
                [&message["Attributes"], &sent[key][0]].map(|it| it["SequenceNumber"].as_str().unwrap());
            assert!(
                received == answered || received[..5] < answered[..5],
                "{key:?} is there as {received} and {answered}"
            );
        }
    });
}

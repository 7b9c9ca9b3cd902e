//! The producers, consumers and operators of a plan that speak SQS's API. They use the fault proxies, whose taps record it all.

use std::{sync::Arc, time::Duration};

use anyhow::{Context, Result, ensure};
use bruit_env::Conn;
use bruit_plans::json::list;
use http::Response;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::{
    answering::{self, Batch},
    board::Board,
    fault_proxy::FaultProxy,
    idle::Idling,
    message::Message,
    operations::{ANSWER_TIMEOUT_MS, OPERATOR, Verb},
    plan::{Consumer, Producer, SQS_CHANNEL, TIMEOUT, is_fifo},
    posting::ask,
    refusals::Refused,
    sqs::tap::Received,
};

/// Most messages in one receive.
const BATCH_MAX: u64 = 10;
/// How many groups a producer's messages form in a FIFO queue.
const GROUPS: usize = 4;
/// A send to a FIFO queue waits for up to ten seconds while its home changes.
const SEND_TIMEOUT: Duration = Duration::from_secs(15);

/// A connection to one node, for one queue.
struct Client {
    conn: Conn,
    url: String,
    patience: Duration,
}

impl Client {
    fn new(conn: Conn, queue: &str, patience: Duration) -> Self {
        Self { conn, url: format!("http://localhost/000000000000/{queue}"), patience }
    }

    async fn ask(&mut self, action: &str, mut parameters: Value) -> Result<Response<Vec<u8>>> {
        parameters["QueueUrl"] = self.url.as_str().into();
        let body = parameters.to_string();
        let request = format!(
            "POST / HTTP/1.1\r\nHost: localhost\r\nX-Amz-Target: AmazonSQS.{action}\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        timeout(self.patience, ask(&mut self.conn, request.as_bytes())).await?
    }

    async fn send(&mut self, number: usize, message: Value) -> Result<()> {
        let answer = self.ask("SendMessage", message).await?;
        ensure!(answer.status().is_success(), Refused::of_response(answer, number));
        Ok(())
    }

    async fn call(&mut self, action: &str, parameters: Value) -> Result<Value> {
        let answer = self.ask(action, parameters).await?;
        ensure!(answer.status().is_success(), "{action}: {}", String::from_utf8_lossy(answer.body()));
        Ok(serde_json::from_slice(answer.body()).unwrap_or_default())
    }

    async fn create(&mut self, topic: &str) -> Result<Value> {
        let attributes = if is_fifo(topic) { json!({ "FifoQueue": "true" }) } else { json!({}) };
        self.call("CreateQueue", json!({ "QueueName": topic, "Attributes": attributes })).await
    }
}

/// Give the plan's FIFO queues their homes. That goes past the fault proxies, since the first client there starts the clock.
pub(crate) async fn prepare(board: &Board) -> Result<()> {
    let topics = board.plan.channels.iter().filter(|queue| board.plan.begins_with(queue));
    let topics = topics.filter_map(|queue| queue.split_once('/'));
    for (topic, _) in topics.filter(|(topic, channel)| is_fifo(topic) && *channel == SQS_CHANNEL) {
        if board.plan.sends_over_sqs(topic) {
            let node = board.now.lock().running.values().next().context("no node is running")?.http;
            Client::new(board.env.net.connect(node).await?, topic, SEND_TIMEOUT).create(topic).await?;
        }
    }
    Ok(())
}

/// Create, purge or delete the queue of a topic.
pub(crate) async fn operate(board: &Arc<Board>, node: usize, verb: Verb, topic: &str) -> Result<()> {
    let conn = FaultProxy::connect_http(board, node, OPERATOR)?;
    let mut client = Client::new(conn, topic, Duration::from_millis(ANSWER_TIMEOUT_MS));
    match verb {
        Verb::Create => client.create(topic).await?,
        Verb::Delete => client.call("DeleteQueue", json!({})).await?,
        _ => client.call("PurgeQueue", json!({})).await?,
    };
    Ok(())
}

/// Send the messages with these `numbers` at a node, one after the other.
pub(crate) async fn send_all(
    board: &Arc<Board>,
    producer: &Producer,
    node: usize,
    numbers: &[usize],
    bodies: &[Vec<u8>],
) -> Result<()> {
    let mut client =
        Client::new(FaultProxy::connect_http(board, node, &producer.name)?, &producer.topic, SEND_TIMEOUT);
    for (number, body) in numbers.iter().zip(bodies) {
        let mut message = json!({ "MessageBody": String::from_utf8_lossy(body) });
        if is_fifo(&producer.topic) {
            message["MessageGroupId"] = format!("{}-{}", producer.name, number % GROUPS).into();
            message["MessageDeduplicationId"] = format!("{}-{number}", producer.name).into();
        } else if !producer.defer.is_zero() {
            message["DelaySeconds"] = producer.defer.as_secs().into();
        }
        board.publishing(producer, std::slice::from_ref(body), client.send(*number, message)).await?;
    }
    Ok(())
}

/// Receive at a node until that fails, do the `work` of one message at a time, and answer for each batch.
pub(crate) async fn receive_at<F: Future<Output = ()>>(
    board: &Arc<Board>,
    consumer: &Consumer,
    node: usize,
    work: &mut impl FnMut(Message) -> F,
) -> Result<()> {
    let mut client =
        Client::new(FaultProxy::connect_http(board, node, &consumer.name)?, &consumer.queue, TIMEOUT);
    let receive = json!({
        "MaxNumberOfMessages": consumer.ready.min(BATCH_MAX),
        "WaitTimeSeconds": 3,
        "VisibilityTimeout": board.plan.config.limits.msg_timeout.as_secs().max(1),
        "AttributeNames": ["ApproximateReceiveCount", "SentTimestamp"],
    });
    let mut idling = None;
    loop {
        idling = idling.or_else(|| Idling::begin(board, consumer, Some(node)));
        let answer = client.call("ReceiveMessage", receive.clone()).await?;
        let received = board.clock();
        let mut done = Vec::new();
        let mut failed = Vec::new();
        for (place, received) in list(&answer["Messages"]).iter().filter_map(Received::of).enumerate() {
            idling = None;
            let message = Message::of(&received.view());
            let mut entry = json!({ "Id": place.to_string(), "ReceiptHandle": received.receipt });
            if message.fails(consumer) {
                entry["VisibilityTimeout"] = 0.into();
                failed.push((message.id, entry));
            } else {
                done.push((message.id, entry));
            }

            let now = board.clock();
            board.ledger.lock().begun(&consumer.queue, &message.id, now);
            work(message).await;
        }

        for (action, entries) in [("DeleteMessageBatch", done), ("ChangeMessageVisibilityBatch", failed)] {
            let (ids, entries): (Vec<_>, Vec<_>) = entries.into_iter().unzip();
            let entries = &entries;
            let ask = |node| async move {
                let conn = FaultProxy::connect_http(board, node, &consumer.name)?;
                let mut client = Client::new(conn, &consumer.queue, answering::TIMEOUT);
                let answer = client.call(action, json!({ "Entries": entries })).await?;
                let successes = list(&answer["Successful"]);
                Ok(Vec::from_iter(
                    entries.iter().map(|entry| successes.iter().any(|it| it["Id"] == entry["Id"])),
                ))
            };
            Batch { consumer, ids, received, is_ack: action == "DeleteMessageBatch" }
                .answer(board, node, ask)
                .await?;
        }
    }
}

//! A consumer of a plan that pulls over HTTP.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use bruit_access::http_client::escaped;
use http::Method;
use tokio::time::timeout;

use crate::{
    answering::{self, Batch},
    board::Board,
    idle::Idling,
    json::list,
    leased::Leased,
    ledger::Party,
    message::{Message, TIMEOUT, requeue_ms},
    observer::Observer,
    operations::Subscription,
    plan::Consumer,
};

/// Most messages in one pull.
const BATCH_MAX: u64 = 100;

/// Pull at a node until that fails, do the `work` of one message at a time, and answer for each batch.
pub(crate) async fn pull_at<F: Future<Output = ()>>(
    board: &Arc<Board>,
    consumer: &Consumer,
    node: usize,
    work: &mut impl FnMut(Message) -> F,
) -> Result<()> {
    let (topic, channel) = consumer.queue.split_once('/').unwrap_or_default();
    let queue = format!("topic={}&channel={}", escaped(topic), escaped(channel));
    let party = Arc::new(Party { client: consumer.name.clone(), node: board.plan.nodes[node].0.clone() });
    let observer = Observer::new(board);
    let post = &async |node: usize, path: &str, parameters: String, patience| {
        let address = board.now.lock().running.get(&node).context("the node is down")?.http;
        timeout(patience, observer.ask(Method::POST, address, &format!("{path}?{queue}&{parameters}")))
            .await?
    };
    board.ledger.lock().channel(&consumer.queue);

    let mut idling = None;
    loop {
        idling = idling.or_else(|| Idling::begin(board, consumer, Some(node)));
        let sent = board.clock();
        let pulled =
            post(node, "/pull", format!("n={}&wait=3s", consumer.ready.min(BATCH_MAX)), TIMEOUT).await?;
        let messages = Leased::pulled(&pulled).context("/pull responds with something else")?;
        let now = board.clock();
        board.ledger.lock().subscribed(
            &board.plan,
            &consumer.queue,
            Subscription { node, sent, answered: now },
        );
        messages.iter().for_each(|it| it.record(&mut board.ledger.lock(), &consumer.queue, &party, now));

        let received = now;
        let (mut done, mut failed) = (Vec::new(), Vec::new());
        for leased in &messages {
            idling = None;
            let (message, receipt) = (Message::of(&leased.view()), leased.receipt.as_str());
            let (id, fails, now) = (message.id, message.fails(consumer), board.clock());
            board.ledger.lock().begun(&consumer.queue, &id, now);
            work(message).await;
            if fails { &mut failed } else { &mut done }.push((id, receipt));
        }

        // Like a FIN, an ack counts once it is sent.
        let now = board.clock();
        done.iter().for_each(|(id, _)| board.ledger.lock().finished(&consumer.queue, id, &party, now));
        let delay = match requeue_ms(&board.plan, consumer) {
            0 => String::new(),
            ms => format!("&delay={ms}ms"),
        };
        for (path, answered, more) in [("/ack", done, ""), ("/nack", failed, &delay)] {
            let receipts = Vec::from_iter(answered.iter().map(|(_, receipt)| *receipt)).join(",");
            let (answered, receipts) = (&answered, &receipts);
            let ask = |node| async move {
                let answer =
                    post(node, path, format!("receipt={receipts}{more}"), answering::TIMEOUT).await?;
                ensure!(answer["done"].is_u64(), "{path} answers {answer}");
                let expired = list(&answer["expired"]);
                Ok(Vec::from_iter(answered.iter().map(|(_, receipt)| expired.iter().all(|it| it != receipt))))
            };
            let ids = answered.iter().map(|(id, _)| *id).collect();
            Batch { consumer, ids, received, is_ack: path == "/ack" }.answer(board, node, ask).await?;
        }
    }
}

//! A consumer of a plan that pulls over HTTP.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use bruit_fetch::escaped;
use bruit_plans::json::list;
use bytes::Bytes;
use http::Request;
use tokio::time::timeout;

use crate::{
    answering::{self, Batch},
    board::Board,
    idle::Idling,
    leased::Leased,
    ledger::Party,
    message::{Message, requeue_ms},
    observer::Observer,
    operations::Subscription,
    plan::{Consumer, TIMEOUT},
    staying::Staying,
};

/// Most messages in one pull.
const BATCH_MAX: u64 = 100;

/// Pull at a node until that fails, do the `work` of one message at a time, and answer for each batch.
pub(crate) async fn pull_at<'a, F: Future<Output = ()>>(
    board: &'a Arc<Board>,
    consumer: &'a Consumer,
    node: usize,
    staying: &mut Option<Staying<'a>>,
    work: &mut impl FnMut(Message) -> F,
) -> Result<()> {
    let (topic, channel) = consumer.queue.split_once('/').unwrap_or_default();
    let queue = format!("topic={}&channel={}", escaped(topic), escaped(channel));
    let party = Arc::new(Party { client: consumer.name.clone(), node: board.plan.nodes[node].0.clone() });
    let observer = Observer::new(board);
    let post = &async |node: usize, path: &str, parameters: String, bookmark: Option<String>, patience| {
        let address = board.now.lock().running.get(&node).context("the node is down")?.http;
        let mut request = Request::post(format!("{path}?{queue}&{parameters}"));
        if let Some(bookmark) = bookmark {
            request = request.header("bruit-bookmark", bookmark);
        }
        timeout(patience, observer.send(address, request.body(Bytes::new())?)).await?
    };
    board.ledger.lock().channel(&consumer.queue);

    *staying = staying.take().or_else(|| Staying::begin(board, consumer));
    let mut idling = None;
    loop {
        idling = idling.or_else(|| Idling::begin(board, consumer, Some(node)));
        let sent = board.clock();
        let parameters = format!("n={}&wait=3s", consumer.ready.min(BATCH_MAX));
        let bookmark = staying.as_ref().map(|it| it.bookmark.clone());
        let pulled = post(node, "/pull", parameters, bookmark, TIMEOUT).await?;
        let messages = Leased::pulled(&pulled).context("/pull responds with something else")?;
        if let Some(staying) = staying {
            staying.confirm(node);
            pulled["bookmark"].as_str().inspect(|latest| staying.bookmark = (*latest).to_owned());
        }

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
                    post(node, path, format!("receipt={receipts}{more}"), None, answering::TIMEOUT).await?;
                ensure!(answer["done"].is_u64(), "{path} answers {answer}");
                let expired = list(&answer["expired"]);
                Ok(Vec::from_iter(answered.iter().map(|(_, receipt)| expired.iter().all(|it| it != receipt))))
            };
            let ids = answered.iter().map(|(id, _)| *id).collect();
            Batch { consumer, ids, received, is_ack: path == "/ack" }.answer(board, node, ask).await?;
        }
    }
}

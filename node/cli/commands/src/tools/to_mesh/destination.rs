//! A node to publish to. A lost connection is made again.

use std::collections::VecDeque;

use bruit_env::Backoff;
use bruit_wire::{
    Endpoint, TopicName,
    nsq::{self, Content, Headers},
};
use bytes::Bytes;
use tokio::{
    runtime::Handle,
    select,
    sync::{mpsc, oneshot},
    time::sleep,
};

use crate::client::{Connection, Introduction, Reply};

/// How long to wait before reconnecting, at first and at most.
const BACKOFF: Backoff = Backoff::millis(100, 10_000);
/// Once this many bytes are unsent, no more messages are taken.
const UNSENT_MAX: usize = 4 << 20;

/// A message, and the channel for its outcome.
struct Request {
    topic: TopicName,
    headers: Bytes,
    body: Bytes,
    done: oneshot::Sender<Result<(), String>>,
}

/// See the module.
pub(super) struct Destination(mpsc::UnboundedSender<Request>);

impl Destination {
    /// Connect to the node at `address`. Call this on a runtime.
    pub(super) fn start(address: &Endpoint, introduction: &Introduction) -> Self {
        let (sender, requests) = mpsc::unbounded_channel();
        Handle::current().spawn(keep(address.clone(), introduction.clone(), requests));
        Self(sender)
    }

    /// Publish a message, and return once the node has acknowledged it.
    ///
    /// # Errors
    /// Why the message was not acknowledged.
    pub(super) async fn publish(&self, topic: TopicName, headers: Bytes, body: Bytes) -> Result<(), String> {
        let (done, outcome) = oneshot::channel();
        if self.0.send(Request { topic, headers, body, done }).is_err() {
            return Err("the command ends".to_owned());
        }
        outcome.await.unwrap_or_else(|_| Err("the connection was lost before the response".to_owned()))
    }
}

/// Keep a connection until the [`Destination`] is dropped. While there is no connection, messages are refused.
async fn keep(address: Endpoint, introduction: Introduction, mut requests: mpsc::UnboundedReceiver<Request>) {
    let mut delay = BACKOFF.first;
    loop {
        let why = match introduction.connect(&address).await {
            Ok(client) => {
                delay = BACKOFF.first;
                match publish(client, &mut requests).await {
                    Ok(()) => return,
                    Err(error) => error.to_string(),
                }
            }
            Err(error) => error.to_string(),
        };
        let over = sleep(delay);
        delay = BACKOFF.after(delay);
        tokio::pin!(over);
        loop {
            select! {
                biased;
                () = &mut over => break,
                request = requests.recv() => match request {
                    // The receiver is gone if the command is ending.
                    Some(request) => drop(request.done.send(Err(why.clone()))),
                    None => return,
                },
            }
        }
    }
}

/// Publish the wanted messages in order, until the [`Destination`] is dropped.
async fn publish(
    mut client: Connection,
    requests: &mut mpsc::UnboundedReceiver<Request>,
) -> anyhow::Result<()> {
    let mut waiting: VecDeque<oneshot::Sender<Result<(), String>>> = VecDeque::new();
    let mut has_warned = false;
    loop {
        while let Some(reply) = client.take()? {
            let outcome = match reply {
                Reply::Ok => Ok(()),
                Reply::Error(text) => Err(text),
                other => anyhow::bail!("the node responds to a publish with {other:?}"),
            };
            let refused = outcome.clone().err();
            if let Some(done) = waiting.pop_front() {
                let _ = done.send(outcome);
            }
            // Every publish error ends the connection.
            if let Some(text) = refused {
                anyhow::bail!("the node refuses: {text}");
            }
        }
        let has_room = client.unsent() < UNSENT_MAX;
        select! {
            biased;
            request = requests.recv(), if has_room => match request {
                Some(Request { topic, headers, body, done }) => {
                    let content = Content { headers: Headers::stored(&headers), body: &body };
                    if client.has_headers {
                        nsq::put_publish(client.out(), topic.as_str(), &content.to_published());
                    } else {
                        if !content.headers.is_empty() && !std::mem::replace(&mut has_warned, true) {
                            remark!("bruit: a destination is an nsqd or an earlier release, and gets messages without their headers");
                        }
                        nsq::put_publish(client.out(), topic.as_str(), &body);
                    }
                    waiting.push_back(done);
                }
                None => return Ok(()),
            },
            moved = client.progress() => moved?,
        }
    }
}

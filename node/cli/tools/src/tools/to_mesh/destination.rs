//! A topic at a node to publish to. It has a connection of its own, since a node ends one with every refusal. A lost connection is
//! made again.

use std::collections::VecDeque;

use bruit_client::connection::{Connection, Reply};
use bruit_env::Backoff;
use bruit_wire::{
    TopicName,
    nsq::{self, Content, Headers},
    refusal::{Code, Refusal},
};
use bytes::Bytes;
use tokio::{
    runtime::Handle,
    select,
    sync::{mpsc, oneshot},
    time::timeout,
};

use crate::client::{Introduction, TcpAddress, Unusable};

/// How long to wait before reconnecting, at first and at most.
const BACKOFF: Backoff = Backoff::millis(100, 10_000);
/// Once this many bytes are unsent, no more messages are written.
const UNSENT_MAX: usize = 4 << 20;

/// Why a message was not acknowledged.
pub(super) enum Failure {
    /// This node will never take it.
    Invalid(String),
    /// Nothing says that the message is at fault.
    Other(String),
}

/// A message, and the channel for its outcome.
struct Request {
    headers: Bytes,
    body: Bytes,
    done: oneshot::Sender<Result<(), Failure>>,
}

/// See the module.
pub(super) struct Destination(mpsc::UnboundedSender<Request>);

/// The task behind a [`Destination`].
struct Sender {
    topic: TopicName,
    requests: mpsc::UnboundedReceiver<Request>,
    /// Those that are taken and have no response yet, oldest first.
    open: VecDeque<Request>,
    has_warned: bool,
    /// Gets the error if the node is [`Unusable`].
    unusable: Option<mpsc::Sender<anyhow::Error>>,
}

impl Destination {
    /// Connect to the node at `address`. Call this on a runtime.
    pub(super) fn start(
        address: &TcpAddress,
        topic: &TopicName,
        introduction: &Introduction,
        unusable: Option<mpsc::Sender<anyhow::Error>>,
    ) -> Self {
        let (queue, requests) = mpsc::unbounded_channel();
        let sender =
            Sender { topic: topic.clone(), requests, open: VecDeque::new(), has_warned: false, unusable };
        Handle::current().spawn(sender.keep(address.clone(), introduction.clone()));
        Self(queue)
    }

    /// Publish a message, and return once the node has acknowledged it.
    pub(super) async fn publish(&self, headers: Bytes, body: Bytes) -> Result<(), Failure> {
        let (done, outcome) = oneshot::channel();
        drop(self.0.send(Request { headers, body, done }));
        outcome.await.unwrap_or_else(|_| Err(Failure::Other("the command ends".to_owned())))
    }
}

impl Request {
    fn end(self, outcome: Result<(), Failure>) {
        // The receiver is gone if the command is ending.
        drop(self.done.send(outcome));
    }
}

impl Sender {
    /// Keep a connection until the [`Destination`] is dropped. While none can be made, messages are refused.
    async fn keep(mut self, address: TcpAddress, introduction: Introduction) {
        let mut delay = BACKOFF.first;
        while !self.requests.is_closed() {
            let ended = match introduction.connect(&address).await {
                Ok(client) => {
                    delay = BACKOFF.first;
                    self.publish(client).await
                }
                Err(error) => Err(error),
            };
            if let Err(error) = ended {
                let why = error.to_string();
                if let Some(unusable) = self.unusable.as_ref().filter(|_| error.is::<Unusable>()) {
                    // One error is enough to end the command.
                    drop(unusable.try_send(error));
                }
                let _ = timeout(delay, self.refuse(&why)).await;
                delay = BACKOFF.after(delay);
            }
        }
    }

    async fn refuse(&mut self, why: &str) {
        let refuse = |request: Request| request.end(Err(Failure::Other(why.to_owned())));
        self.open.drain(..).for_each(refuse);
        while let Some(request) = self.requests.recv().await {
            refuse(request);
        }
    }

    /// Publish in order, until the [`Destination`] is dropped or a message is invalid. The node has read nothing behind such a
    /// message, so the rest stays open for the next connection.
    async fn publish(&mut self, mut client: Connection) -> anyhow::Result<()> {
        let mut sent = 0;
        loop {
            while let Some(reply) = client.take()? {
                let outcome = match reply {
                    Reply::Ok if sent > 0 => Ok(()),
                    Reply::Error(text) if sent > 0 && is_about_message(&text) => Err(Failure::Invalid(text)),
                    Reply::Error(text) => {
                        return Err(Unusable::or_refusal(format!("the node refuses: {text}")));
                    }
                    other => anyhow::bail!("the node responds to a publish with {other:?}"),
                };
                let is_closed = outcome.is_err();
                self.open.pop_front().expect("what was sent is open").end(outcome);
                sent -= 1;
                if is_closed {
                    return Ok(());
                }
            }
            while sent < self.open.len() && client.unsent() < UNSENT_MAX {
                self.put(sent, &mut client);
                sent += 1;
            }
            select! {
                biased;
                request = self.requests.recv() => match request {
                    Some(request) => self.open.push_back(request),
                    None => return Ok(()),
                },
                moved = client.progress() => moved?,
            }
        }
    }

    /// Write the open request at `place`.
    fn put(&mut self, place: usize, client: &mut Connection) {
        let Request { headers, body, .. } = &self.open[place];
        let content = Content { headers: Headers::stored(headers), body };
        if client.has_headers {
            return nsq::put_publish(client.out(), self.topic.as_str(), &content.to_published());
        }
        if !content.headers.is_empty() && !std::mem::replace(&mut self.has_warned, true) {
            remark!("bruit: a destination is an nsqd, and gets messages without their headers");
        }
        nsq::put_publish(client.out(), self.topic.as_str(), body);
    }
}

/// Whether an error blames the message itself. One that was too slow to arrive gets the same code.
fn is_about_message(error: &str) -> bool {
    error.starts_with("E_BAD_MESSAGE ") && Refusal::of_frame(error).code != Code::Timeout
}

//! Consuming a channel: a stream for the program, and a task that keeps a connection to some node.

use std::{
    future::poll_fn,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use bruit_wire::{ChannelName, TopicName, nsq};
use futures_util::Stream;
use tokio::{
    select,
    sync::{mpsc, oneshot},
    time::{Instant, sleep, timeout},
};

use crate::{
    connection::{Connection, Introduction, Reply},
    delivery::{Delivery, Leases},
    error::{Error, ErrorKind, Result},
    nodes::{Node, Nodes},
};

/// The pause before a subscription is made again.
const PAUSE: Duration = Duration::from_millis(200);
/// How long a node may take to confirm a subscription, or its end.
const CONFIRMATION: Duration = Duration::from_secs(10);

/// The messages of a channel, from the whole mesh. It moves to another node by itself, and waits while there is none.
///
/// It ends only after an error that waiting cannot mend, such as a revoked token. Messages that are still unanswered when it is
/// dropped come again.
#[derive(Debug)]
pub struct Subscription {
    batches: mpsc::UnboundedReceiver<Result<Vec<Delivery>>>,
    batch: std::vec::IntoIter<Delivery>,
    /// Dropping this asks the task to end, and sending asks it to drain first. It answers with `ended`.
    keeps: Option<oneshot::Sender<()>>,
    ended: oneshot::Receiver<Result<()>>,
}

/// What a subscription is made with, each time.
pub(crate) struct Subscriber {
    pub(crate) nodes: Nodes,
    pub(crate) introduction: Introduction,
    pub(crate) topic: TopicName,
    pub(crate) channel: ChannelName,
    pub(crate) in_flight: u64,
}

type Batches = mpsc::UnboundedSender<Result<Vec<Delivery>>>;

impl Subscription {
    /// Wait for the next message. Safe to cancel.
    pub async fn next(&mut self) -> Option<std::result::Result<Delivery, Error>> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }

    /// Take no more messages, and wait until the node has seen all answers so far. Messages that the program has not taken yet
    /// use no attempt. Those that it still has come again, even if it acknowledges them later.
    ///
    /// # Errors
    /// The node has not confirmed that. Messages that were acknowledged last may come again.
    pub async fn close(mut self) -> std::result::Result<(), Error> {
        self.give_back();
        self.keeps = None;
        (&mut self.ended).await.unwrap_or(Ok(()))
    }

    /// Like [`close`](Self::close), but first wait until the program has answered for all its deliveries. So the caller must hold none.
    ///
    /// # Errors
    /// As [`close`](Self::close).
    pub async fn drain(mut self) -> std::result::Result<(), Error> {
        self.give_back();
        self.keeps.take().map(|keeps| keeps.send(()));
        self.close().await
    }

    /// Drop the deliveries that the program has not taken, and all that are yet to come.
    fn give_back(&mut self) {
        self.batches.close();
        self.batch = Vec::new().into_iter();
        while self.batches.try_recv().is_ok() {}
    }
}

impl Stream for Subscription {
    type Item = std::result::Result<Delivery, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(delivery) = self.batch.find_map(Delivery::hand_over) {
                return Poll::Ready(Some(Ok(delivery)));
            }
            match ready!(self.batches.poll_recv(cx)) {
                Some(Ok(batch)) => self.batch = batch.into_iter(),
                Some(Err(error)) => return Poll::Ready(Some(Err(error))),
                None => return Poll::Ready(None),
            }
        }
    }
}

impl Subscriber {
    /// Return once a node has confirmed the subscription. The channel then collects every later message.
    pub(crate) async fn start(self) -> Result<Subscription> {
        let first = self.subscribe().await?;
        let ((sender, batches), (keeps, kept), (end, ended)) =
            (mpsc::unbounded_channel(), oneshot::channel(), oneshot::channel());
        self.nodes
            .clone()
            .spawn(Box::pin(async move { drop(end.send(self.run(first, &sender, kept).await)) }));
        Ok(Subscription { batches, batch: Vec::new().into_iter(), keeps: Some(keeps), ended })
    }

    async fn run(
        &self,
        first: (Connection, Arc<Node>),
        batches: &Batches,
        mut kept: oneshot::Receiver<()>,
    ) -> Result<()> {
        let (mut connection, mut node) = first;
        loop {
            let leases = Arc::new(Leases::default());
            let most = connection.granted["max_rdy_count"].as_u64().unwrap_or(u64::MAX);
            nsq::put_ready(connection.out(), self.in_flight.min(most));
            let ending = select! {
                biased;
                asked = &mut kept => Ok(asked.is_ok()),
                Err(why) = self.consume(&mut connection, &node, &leases, batches, false) => Err(why),
            };
            let why = match ending {
                Ok(drains) => return self.end(connection, &node, &leases, batches, drains).await,
                Err(why) => why,
            };
            leases.end();

            // Before the next subscription, so that the node gives these messages back.
            drop(connection);
            tracing::warn!("subscribing to {}/{} again: {why}", self.topic, self.channel);
            (connection, node) = select! {
                biased;
                _ = &mut kept => return Err(why),
                again = self.subscribe_again() => again.inspect_err(|why| drop(batches.send(Err(why.clone()))))?,
            };
        }
    }

    async fn end(
        &self,
        mut connection: Connection,
        node: &Node,
        leases: &Arc<Leases>,
        batches: &Batches,
        drains: bool,
    ) -> Result<()> {
        // First of all, or what is given back would come right again.
        nsq::put_ready(connection.out(), 0);
        let drained = match drains {
            true => {
                leases.extend(connection.out());
                self.consume(&mut connection, node, leases, batches, true).await
            }
            false => Ok(()),
        };
        leases.end();
        drained?;

        leases.take_answers(connection.out());
        let unconfirmed = Error::new(ErrorKind::Lost, "the node does not confirm the last acks");
        timeout(CONFIRMATION, connection.close()).await.unwrap_or(Err(unconfirmed))
    }

    async fn subscribe_again(&self) -> Result<(Connection, Arc<Node>)> {
        loop {
            sleep(PAUSE).await;
            match self.subscribe().await {
                Err(why)
                    if why.kind() != ErrorKind::WrongToken
                        && why.answer().is_none_or(|it| !it.starts_with("E_UNAUTHORIZED")) => {}
                outcome => return outcome,
            }
        }
    }

    async fn subscribe(&self) -> Result<(Connection, Arc<Node>)> {
        let deadline = Instant::now() + self.nodes.patience();
        loop {
            let (mut connection, node) = self.nodes.connect(&self.introduction, deadline).await?;
            nsq::put_subscribe(connection.out(), self.topic.as_str(), self.channel.as_str());
            let what = format!("the node at {} refuses the subscription", node.server());
            let why = match timeout(CONFIRMATION, connection.next()).await {
                Ok(Ok(Reply::Ok)) => return Ok((connection, node)),
                Ok(Ok(Reply::Error(text))) => Error::of_node(ErrorKind::Refused, &what, text.as_bytes()),
                Ok(Err(why)) => why,
                _ => Error::new(
                    ErrorKind::Lost,
                    format!("the node at {} does not confirm the subscription", node.server()),
                ),
            };
            let is_ready = self.nodes.is_ready(&node).await;
            if (is_ready && !why.is_transient()) || Instant::now() >= deadline {
                return Err(why);
            }
            sleep(PAUSE).await;
        }
    }

    /// Pass messages and answers on until the connection ends, or if it `drains`, until all deliveries are answered for.
    async fn consume(
        &self,
        connection: &mut Connection,
        node: &Node,
        leases: &Arc<Leases>,
        batches: &Batches,
        drains: bool,
    ) -> Result<()> {
        let longest = connection.granted["max_msg_timeout"].as_u64().unwrap_or(u64::MAX).min(u32::MAX.into());
        let longest = Duration::from_millis(longest).max(connection.msg_timeout);
        let (every, mut received) = (connection.msg_timeout / 3, Vec::new());
        let (mut silent, mut due) = (pin!(self.nodes.until_silent(node)), pin!(sleep(every)));
        loop {
            while let Some(reply) = connection.take()? {
                match reply {
                    Reply::Message(message) => received.push(message),
                    // The message has timed out, or was removed.
                    Reply::Error(text)
                        if ["E_FIN_FAILED", "E_REQ_FAILED", "E_TOUCH_FAILED"]
                            .iter()
                            .any(|it| text.starts_with(it)) => {}
                    Reply::Error(text) => {
                        return Err(Error::of_node(
                            ErrorKind::Refused,
                            "the node ends the subscription",
                            text.as_bytes(),
                        ));
                    }
                    Reply::Ok | Reply::CloseWait => {}
                }
            }
            if !received.is_empty() {
                // The subscription may have been dropped a moment ago.
                let _ = batches.send(Ok(leases.hold(received.drain(..), Instant::now() + longest)));
            }
            leases.take_answers(connection.out());
            if drains && leases.are_all_answered() {
                return Ok(());
            }

            select! {
                biased;
                () = &mut due => {
                    connection.renew_token(self.nodes.token());
                    leases.extend(connection.out());
                    due.as_mut().reset(Instant::now() + every);
                }
                moved = connection.progress() => moved?,
                () = leases.answered.notified() => {}
                why = &mut silent => return Err(why),
            }
            node.hear_since(connection.heard());
        }
    }
}

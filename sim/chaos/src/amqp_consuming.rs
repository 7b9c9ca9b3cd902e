//! A consumer of a plan that speaks AMQP. It declares its queue on each connection, as frameworks do.

use std::{collections::VecDeque, pin::pin, sync::Arc, time::Duration};

use amq_protocol::types::AMQPValue;
use anyhow::Result;
use tokio::{
    select,
    time::{sleep, timeout},
};

use crate::{
    amqp_client::{Connection, Life},
    board::{Board, Client},
    fault_proxy::FaultProxy,
    holding::Holding,
    idle::Idling,
    leased::{CHECK_HEADER, check_value},
    ledger::{Party, fingerprint},
    message::{Message, REQUEUE_MS},
    operations::Subscription,
    plan::{Consumer, topic_of},
};

/// It gives up a node after as long a silence as the consumers of other protocols.
pub(crate) const HEARTBEAT_S: u16 = 2;

/// One connection of a consumer.
struct Consuming<'a> {
    board: &'a Board,
    queue: &'a str,
    node: usize,
    party: Arc<Party>,
    connection: Connection,
    /// The messages that it has yet to answer for, with their delivery tags.
    held: VecDeque<(u64, Message)>,
    holding: Holding,
}

/// Consume at a node until that fails. Do the `work` of one message at a time, and then ack or nack it.
pub(crate) async fn subscribe_at<F: Future<Output = ()>>(
    board: &Arc<Board>,
    consumer: &Consumer,
    node: usize,
    work: &mut impl FnMut(Message) -> F,
) -> Result<()> {
    let mut consuming = Consuming::begin(board, consumer, node).await?;
    loop {
        let idling = consuming.held.is_empty().then(|| Idling::begin(board, consumer, Some(node)));
        let (tag, message) = loop {
            match consuming.held.front() {
                Some(first) => break first.clone(),
                None => consuming.receive().await?,
            }
        };
        drop(idling);

        let (id, fails, now) = (message.id, message.fails(consumer), board.clock());
        board.ledger.lock().begun(&consumer.queue, &id, now);
        // A nack has no delay, so a message that keeps failing would come at once, for ever.
        let pause = (fails && message.attempts() > 1).then_some(Duration::from_millis(REQUEUE_MS));
        consuming.read_during(work(message)).await?;
        if let Some(pause) = pause {
            consuming.read_during(sleep(pause)).await?;
        }

        consuming.held.pop_front();
        let (now, mut ledger) = (board.clock(), board.ledger.lock());
        consuming.holding.answer(&mut ledger, &id, 0, now);
        if fails {
            ledger.give_back(&consumer.queue, &id);
            consuming.connection.requeue(tag)?;
        } else {
            ledger.finished(&consumer.queue, &id, &consuming.party, now);
            consuming.connection.ack(tag)?;
        }
    }
}

impl<'a> Consuming<'a> {
    async fn begin(board: &'a Arc<Board>, consumer: &'a Consumer, node: usize) -> Result<Self> {
        let Consumer { name, queue, ready, .. } = consumer;
        let describe = |client: &mut Client| client.consumes = Some(queue.clone());
        let mut connection =
            Connection::open(FaultProxy::connect_amqp(board, node, name, describe)?, HEARTBEAT_S).await?;
        board.ledger.lock().channel(queue);

        let sent = board.clock();
        connection.declare_queue(topic_of(queue), Life::Lasting).await?;
        let subscription = Subscription { node, sent, answered: board.clock() };
        board.ledger.lock().subscribed(&board.plan, queue, subscription);
        connection.consume(topic_of(queue), Some(*ready as u16)).await?;

        let mut holding = Holding::default();
        holding.allow(*ready);
        let party = Arc::new(Party { client: name.clone(), node: board.plan.nodes[node].0.clone() });
        Ok(Self { board, queue, node, party, connection, held: VecDeque::new(), holding })
    }

    /// The `work` goes on without a connection, as it does with real libraries.
    async fn read_during(&mut self, work: impl Future<Output = ()>) -> Result<()> {
        let mut work = pin!(work);
        loop {
            select! {
                biased;
                received = self.receive() => if let Err(error) = received {
                    work.await;
                    return Err(error);
                },
                () = &mut work => return Ok(()),
            }
        }
    }

    /// Record what the node sends within a heartbeat: one delivery, or only that it is there.
    async fn receive(&mut self) -> Result<()> {
        let Self { board, queue, node, .. } = *self;
        let received = timeout(Duration::from_secs(HEARTBEAT_S.into()), self.connection.delivery()).await;
        let (now, mut ledger) = (board.clock(), board.ledger.lock());
        let silent_ms = self.connection.last_read().elapsed().as_millis() as u64;
        ledger.uses.note_sign(queue, node, now.saturating_sub(silent_ms));
        let Ok(received) = received else { return Ok(()) };

        let (deliver, event) = received?;
        let identity = ledger.identify(queue, &event.body, deliver.redelivered, now);
        let view = identity.view(&event.body);
        ledger.delivered(queue, &view, &self.party, now);
        let timeout_ms = board.plan.config_of(node).limits.msg_timeout.as_millis() as u64;
        self.holding.take(&mut ledger, queue, view.id, timeout_ms, now);

        let check = event.properties.headers().as_ref().and_then(|all| all.inner().get(CHECK_HEADER));
        let expected = AMQPValue::LongString(check_value(&event.body).into());
        if ledger.with_header.contains(&fingerprint(&event.body)) && check != Some(&expected) {
            ledger.stripped.entry(queue.to_owned()).or_default().insert(identity.id);
        }
        self.held.push_back((deliver.delivery_tag, Message::of(&view)));
        Ok(())
    }
}

impl Drop for Consuming<'_> {
    fn drop(&mut self) {
        let mut ledger = self.board.ledger.lock();
        self.held.iter().for_each(|(_, message)| ledger.give_back(self.queue, &message.id));
    }
}

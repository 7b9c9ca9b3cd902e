//! A producer of a plan that publishes over AMQP, and waits for confirms. Each message gets a header, as over HTTP.

use std::{collections::BTreeMap, sync::Arc};

use amq_protocol::{
    protocol::{AMQPClass, basic, connection},
    types::AMQPValue,
};
use anyhow::{Context, Result, anyhow};
use bruit_wire::{
    amqp::CHANNEL,
    nsq::{Content, HeaderBlock},
};
use tokio::time::timeout;

use crate::{
    amqp_client::{Closed, Connection, Life, short, table},
    board::{Board, Client},
    evidence::{NACK, Unanswered},
    fault_proxy::FaultProxy,
    leased::{CHECK_HEADER, check_value},
    ledger::{Ledger, Party, Publish, fingerprint},
    operations::Verb,
    outside::KEY_HEADER,
    plan::{Producer, Protocol, publish_timeout},
    refusals::Refused,
};

/// The code with which a node that stops closes its connections.
const CONNECTION_FORCED: u16 = 320;

/// Declare the queues that the plan begins with. That goes past the fault proxies, since the first client there starts the clock.
pub(crate) async fn prepare(board: &Board) -> Result<()> {
    let plan = &board.plan;
    for queue in plan.channels.iter().filter(|queue| plan.begins_with(queue)) {
        let Some((topic, CHANNEL)) = queue.split_once('/') else { continue };
        if plan.producers.iter().any(|it| it.topic == topic && it.protocol == Protocol::Amqp) {
            let node = *board.now.lock().listening.values().next().context("no node is running")?;
            let mut connection = Connection::open(board.env.net.connect(node).await?, 0).await?;
            connection.declare_queue(topic, Life::Lasting).await?;
            connection.close().await?;
        }
    }
    Ok(())
}

/// Publishes at one node, and keeps the connection for as long as that works.
pub(crate) struct AmqpPublisher<'a> {
    board: &'a Arc<Board>,
    producer: &'a Producer,
    node: usize,
    link: Option<Link>,
}

struct Link {
    connection: Connection,
    party: Arc<Party>,
    /// The delivery tag of the latest publish.
    tag: u64,
}

/// The publishes that await their confirms, by delivery tag. Those that are left when this is dropped have had no answer.
struct Unconfirmed<'a> {
    board: &'a Board,
    publishes: BTreeMap<u64, Publish>,
}

impl<'a> AmqpPublisher<'a> {
    pub(crate) const fn new(board: &'a Arc<Board>, producer: &'a Producer, node: usize) -> Self {
        Self { board, producer, node, link: None }
    }

    /// It has no heartbeats, since nothing reads from it between two publishes.
    async fn connect(&self) -> Result<Link> {
        let Self { board, producer: Producer { name, topic, via, .. }, node, .. } = *self;
        let describe = |client: &mut Client| client.publishes.extend([topic.clone()]);
        let mut connection =
            Connection::open(FaultProxy::connect_amqp(board, node, name, describe)?, 0).await?;
        connection.select_confirms().await?;
        // A binding goes with its queue, and a new node may know none.
        if via != topic {
            connection.declare_exchange(via, "direct").await?;
            connection.bind(topic, via, topic).await?;
        }
        let party = Party { client: name.clone(), node: board.plan.nodes[node].0.clone() };
        Ok(Link { connection, party: Arc::new(party), tag: 0 })
    }

    /// Send all messages, and then wait for all confirms.
    pub(crate) async fn publish(
        &mut self,
        numbers: &[usize],
        bodies: &[Vec<u8>],
        key_prefix: Option<&str>,
    ) -> Result<()> {
        self.link.take_if(|link| link.connection.has_news());
        let mut link = match self.link.take() {
            Some(link) => link,
            None => self.connect().await?,
        };
        let mut unconfirmed = Unconfirmed { board: self.board, publishes: BTreeMap::new() };
        for (number, body) in numbers.iter().zip(bodies) {
            let publish = self.send(&mut link, body, key_prefix.map(|prefix| format!("{prefix}{number}")))?;
            unconfirmed.publishes.insert(link.tag, publish);
        }
        self.await_confirms(&mut link.connection, &mut unconfirmed.publishes).await?;
        self.link = Some(link);
        Ok(())
    }

    fn send(&self, link: &mut Link, body: &[u8], key: Option<String>) -> Result<Publish> {
        let Self { board, producer: Producer { topic, via, bodies, .. }, .. } = *self;
        let headers = [(CHECK_HEADER, check_value(body))].into_iter().chain(key.map(|key| (KEY_HEADER, key)));
        let mut block = HeaderBlock::default();
        let headers = table(headers.map(|(name, value)| {
            block.add_unchecked(name, value.as_bytes());
            (name, AMQPValue::LongString(value.into()))
        }));
        let exchange = short(if via == topic { "" } else { via });
        let publish =
            basic::Publish { exchange, routing_key: short(topic), mandatory: true, immediate: false };
        let properties = basic::AMQPProperties::default().with_delivery_mode(2).with_headers(headers);
        link.connection.publish_with(publish, properties, body)?;
        link.tag += 1;

        let (sent, mut ledger) = (board.clock(), board.ledger.lock());
        let print = ledger.attempts_at(&board.plan, topic).add(
            Content { headers: block.headers(), body },
            None,
            sent,
            0,
        );
        // Another producer may publish the same line of a file without the header.
        ledger.with_header.extend(bodies.is_empty().then_some(print));
        Ok(Publish { party: Arc::clone(&link.party), sent, answered: 0, defer: 0, bodies: vec![print] })
    }

    async fn await_confirms(
        &self,
        connection: &mut Connection,
        open: &mut BTreeMap<u64, Publish>,
    ) -> Result<()> {
        let Self { board, producer: Producer { topic, .. }, .. } = *self;
        let (mut returned, mut refusal) = (Vec::new(), None);
        while !open.is_empty() {
            let event = match timeout(publish_timeout(&board.plan, topic), connection.next()).await? {
                Ok(event) => event,
                Err(error) => {
                    match error.downcast_ref::<Closed>().filter(|it| it.code != CONNECTION_FORCED) {
                        Some(closed) => return Err(self.refuse(&closed.text)),
                        None => return Err(error),
                    }
                }
            };
            let (tag, multiple, is_ack) = match event.method {
                AMQPClass::Basic(basic::AMQPMethod::Ack(it)) => (it.delivery_tag, it.multiple, true),
                AMQPClass::Basic(basic::AMQPMethod::Nack(it)) => (it.delivery_tag, it.multiple, false),
                AMQPClass::Basic(basic::AMQPMethod::Return(_)) => {
                    returned.push(fingerprint(&event.body));
                    continue;
                }
                AMQPClass::Connection(connection::AMQPMethod::Blocked(it)) => {
                    return Err(self.refuse(it.reason.as_str()));
                }
                _ => continue,
            };
            for (_, publish) in open.extract_if(if multiple { 0 } else { tag }..=tag, |_, _| true) {
                if !is_ack {
                    refusal = Some(self.refuse(NACK));
                } else if returned.contains(&publish.bodies[0]) {
                    refusal = Some(self.refuse("basic.return: there is no such queue"));
                } else {
                    let answered = board.clock();
                    board.ledger.lock().acknowledge(topic.clone(), Publish { answered, ..publish });
                }
            }
        }
        refusal.map_or(Ok(()), Err)
    }

    /// Record a refusal, unless the queue may be missing. As over SQS, that is the client's mistake.
    fn refuse(&self, error: &str) -> anyhow::Error {
        let Self { board, producer: Producer { topic, .. }, node, .. } = *self;
        let (now, mut ledger) = (board.clock(), board.ledger.lock());
        let is_about_queue =
            error == NACK || error.starts_with("basic.return") || error.starts_with("NOT_FOUND");
        if is_about_queue && self.may_lack_queue(&ledger) {
            return anyhow!("{error}");
        }
        ledger.refuse(&board.plan.nodes[node].0, Some(topic.clone()), error, now);
        // A plan may be about a queue that is full from the start, and a nack does not say.
        if error == NACK { anyhow!(NACK) } else { Refused::of_frame(error.as_bytes()).into() }
    }

    fn may_lack_queue(&self, ledger: &Ledger) -> bool {
        let (plan, topic) = (&self.board.plan, &self.producer.topic);
        let queue = format!("{topic}/{CHANNEL}");
        let mut deletions =
            ledger.operations.iter().filter(|it| it.verb == Verb::Delete && it.topic == *topic);
        !plan.begins_with(&queue)
            || plan.policy(&queue, "unused").is_some()
            || deletions.any(|it| it.channel.as_ref().is_none_or(|channel| channel == CHANNEL))
    }
}

impl Drop for Unconfirmed<'_> {
    fn drop(&mut self) {
        let at = self.board.clock();
        if let Some(evidence) = &mut self.board.ledger.lock().evidence {
            let publishes = std::mem::take(&mut self.publishes).into_values();
            evidence.unanswered.extend(publishes.map(|it| Unanswered {
                node: it.party.node.clone(),
                at,
                bodies: it.bodies,
            }));
        }
    }
}

//! The methods by which a client gets messages and answers for them.

use std::{sync::Arc, time::Duration};

use amq_protocol::protocol::{
    AMQPClass,
    basic::{self, AMQPMethod},
};
use bruit_pull::{Pull, PullError, Via};
use tokio::time::Instant;

use super::{
    Channel, Command,
    consumer::{Consumer, Listing},
    deliveries::Taker,
    not_from_client,
    source::{Place, Source, Verdict},
};
use crate::{
    access::Right,
    arguments::{Settings, consumer_timeout},
    codec::{Code, Incoming, Result, frames::short, message::DIRECT_REPLY},
    name::{self, channel_in},
    server::{census::Among, failure},
};

/// For how long a get tries to take one of the messages that wait. A pause, a policy or other consumers may keep them from it.
const GET_PATIENCE: Duration = Duration::from_secs(2);
/// How long it waits before it counts again.
const GET_WAIT: Duration = Duration::from_millis(100);

/// What applies to the consumers that are yet to come.
#[derive(Default)]
pub(super) struct Consuming {
    prefetch: u16,
}

/// The tag, whether it stands for all up to it, and what the client says.
const fn verdict_in(method: &AMQPMethod) -> Option<(u64, bool, Verdict)> {
    let (tag, multiple, requeue) = match method {
        AMQPMethod::Ack(it) => return Some((it.delivery_tag, it.multiple, Verdict::Ack)),
        AMQPMethod::Nack(it) => (it.delivery_tag, it.multiple, it.requeue),
        AMQPMethod::Reject(it) => (it.delivery_tag, false, it.requeue),
        _ => return None,
    };
    Some((tag, multiple, if requeue { Verdict::Requeue } else { Verdict::Discard }))
}

fn verdict_of(command: &Command) -> Option<(u64, bool, Verdict)> {
    let Command::Client(Incoming::Method(method)) = command else { return None };
    if let AMQPClass::Basic(method) = &**method { verdict_in(method) } else { None }
}

impl Channel {
    /// Act on an ack, nack or reject, together with those like it that stand right behind it.
    pub(super) fn answer(&mut self, method: &AMQPMethod) -> Result {
        let Some((tag, multiple, verdict)) = verdict_in(method) else { return Ok(()) };
        let mut taken = Vec::new();
        let mut outcome = self.deliveries.take(tag, multiple, &mut taken);
        while outcome.is_ok()
            && let Some(next) = self.receive_if(|it| verdict_of(it).is_some_and(|(.., its)| its == verdict))
            && let Some((tag, multiple, _)) = verdict_of(&next)
        {
            outcome = self.deliveries.take(tag, multiple, &mut taken);
        }
        self.deliveries.settle(&taken, verdict);
        outcome
    }

    pub(super) async fn execute_basic(&mut self, method: AMQPMethod) -> Result {
        let (nowait, response) = match method {
            AMQPMethod::Consume(consume) => return self.consume(consume).await,
            AMQPMethod::Get(get) => return self.get(&get).await,
            AMQPMethod::Qos(basic::Qos { global: true, prefetch_count: 1.. }) => {
                return Err(Code::NotImplemented
                    .because("a global prefetch is not supported: set one for each consumer"));
            }
            // No limit for the channel is what holds anyway.
            AMQPMethod::Qos(basic::Qos { global: true, .. }) => (false, AMQPMethod::QosOk(basic::QosOk {})),
            AMQPMethod::Qos(basic::Qos { prefetch_count, .. }) => {
                self.consuming.prefetch = prefetch_count;
                if self.session.terms.changes_prefetch {
                    self.deliveries.set_prefetch(prefetch_count);
                }
                (false, AMQPMethod::QosOk(basic::QosOk {}))
            }
            AMQPMethod::Cancel(basic::Cancel { consumer_tag, nowait }) => {
                if let Some(consumer) = self.deliveries.remove(consumer_tag.as_str()) {
                    self.after_consumer(&consumer.source).await;
                }
                (nowait, AMQPMethod::CancelOk(basic::CancelOk { consumer_tag }))
            }
            // Some clients answer the node's `basic.cancel`.
            AMQPMethod::CancelOk(_) => return Ok(()),
            AMQPMethod::Recover(basic::Recover { requeue })
            | AMQPMethod::RecoverAsync(basic::RecoverAsync { requeue }) => {
                if !requeue {
                    return Err(Code::NotImplemented.because("requeue=false: recover with requeue"));
                }
                self.deliveries.requeue_all();
                (matches!(method, AMQPMethod::RecoverAsync(_)), AMQPMethod::RecoverOk(basic::RecoverOk {}))
            }
            _ => return Err(not_from_client()),
        };
        self.reply(nowait, AMQPClass::Basic(response));
        Ok(())
    }

    async fn consume(&mut self, consume: basic::Consume) -> Result {
        let session = Arc::clone(&self.session);
        let server = &session.server;
        let tag = match consume.consumer_tag.is_empty() {
            true => short(&format!("amq.ctag-{:032x}", server.random())),
            false => consume.consumer_tag,
        };
        if self.deliveries.has_consumer(tag.as_str()) {
            return Err(Code::NotAllowed.because(format!("attempt to reuse consumer tag '{tag}'")));
        }
        let timeout = consumer_timeout(&consume.arguments)?;
        let takes_replies = consume.queue.as_str() == DIRECT_REPLY;
        let (name, place) = match takes_replies {
            true => self.reply_queue(consume.no_ack).await?,
            false => self.find_queue(consume.queue.as_str(), Right::Consume).await?,
        };

        let source = Source::new(server, name, place, timeout);
        let listing = Listing::new(&session, &source, tag.as_str(), consume.exclusive)?;
        if let Place::Shared(topic) = &source.place {
            server.admit_consumer(topic, &source.name, consume.exclusive, &session.author).await?;
        }
        if !source.exists(server, &server.node().mesh.view()) {
            return Err(source.name.not_found());
        }
        let hold = match server.node().pulls.subscribe_existing(&source.queue, Via::Amqp) {
            Ok(hold) => Some(hold),
            // The consumer finds out what becomes of the deletion.
            Err(PullError::Deleted) => None,
            Err(why) => return Err(failure(why)),
        };

        let consumer =
            Consumer::new(tag.clone(), listing, self.consuming.prefetch, (consume.no_ack, takes_replies));
        self.deliveries.add(&consumer);
        self.reply(
            consume.nowait,
            AMQPClass::Basic(AMQPMethod::ConsumeOk(basic::ConsumeOk { consumer_tag: tag })),
        );
        server.node().env.spawn.spawn(Box::pin(consumer.run(
            Arc::clone(&self.deliveries),
            self.own_commands.clone(),
            hold,
        )));
        Ok(())
    }

    /// Make the queue for direct replies. Each consumer has its own, so that a late reply is not taken for the next request's.
    async fn reply_queue(&self, no_ack: bool) -> Result<(name::Name, Place)> {
        if !no_ack {
            return Err(Code::PreconditionFailed.because("reply consumer cannot acknowledge: set no_ack"));
        }
        if self.deliveries.reply_address().is_some() {
            return Err(Code::PreconditionFailed.because("reply consumer already set: a channel has one"));
        }
        self.session.access.require(Right::Replies)?;
        let server = &self.session.server;
        let name = self.session.queue_name(&name::for_replies(server.node().mesh.node_id(), server.random()));
        let queue = self.session.declare_exclusive(name.clone(), Settings::of_reply_queue()).await?;
        Ok((name, Place::Own(queue)))
    }

    /// Delete a consumer's queue if that is auto-delete, and has no other. Celery declares the same name again at once.
    async fn after_consumer(&self, source: &Source) {
        let (session, server) = (&self.session, &self.session.server);
        match &source.place {
            Place::Own(queue)
                if queue.settings.is_auto_delete() && server.consumers.count(&queue.topic) == 0 =>
            {
                session.delete_exclusive(queue).await;
            }
            Place::Own(queue) => queue.note_use(),
            // The client of a node that leaves is about to come back, and should find its messages.
            Place::Shared(_)
                if server.why_leaving().is_some() || !source.exists(server, &server.node().mesh.view()) => {}
            Place::Shared(topic) => server.delete_if_abandoned(topic, &source.name, &session.author).await,
        }
    }

    /// The channel has ended, and has requeued what it held: remove its consumers.
    pub(super) async fn release(&self) {
        self.deliveries.flush().await;
        for consumer in self.deliveries.consumers() {
            self.deliveries.remove(consumer.tag.as_str());
            self.after_consumer(&consumer.source).await;
        }
    }

    /// A get says that a queue is empty only after all nodes have counted nothing.
    async fn get(&mut self, get: &basic::Get) -> Result {
        self.catch_up().await?;
        let (name, place) = self.find_queue(get.queue.as_str(), Right::Consume).await?;
        let server = &self.session.server;
        self.note_use(&place);
        let source = Source::new(server, name, place, None);
        let (topic, until) = (&source.queue.topic, Instant::now() + GET_PATIENCE);
        loop {
            let mut census = server.census(topic, Among::Holders).await;
            if census.waiting == 0 {
                census = server.census(topic, Among::All).await;
            }
            if !source.exists(server, &server.node().mesh.view()) {
                return Err(source.name.not_found());
            }

            // A message in flight may be on its way back from a link.
            let wait = if census.waiting > 0 { GET_WAIT } else { Duration::ZERO };
            let pull = Pull { messages: 1, bytes: 1, wait, lease: source.lease(), whole_keys: false };
            let leased = match census.waiting + census.in_flight {
                0 => Ok(Vec::new()),
                _ => server.node().pulls.pull(&source.queue, Via::Amqp, pull).await,
            };
            match leased {
                Ok(leased) if !leased.is_empty() => {
                    let left = u32::try_from(census.waiting.saturating_sub(1)).unwrap_or(u32::MAX);
                    let outgoing = self.deliveries.prepare(leased).await;
                    self.deliveries.deliver(&source, Taker::Get { no_ack: get.no_ack, left }, outgoing).await;
                    return Ok(());
                }
                Ok(_) => {}
                Err(PullError::Deleted) => tokio::time::sleep(GET_WAIT).await,
                Err(why) => return Err(failure(why)),
            }
            if census.waiting == 0 || Instant::now() >= until {
                self.send(AMQPClass::Basic(AMQPMethod::GetEmpty(basic::GetEmpty {})));
                return Ok(());
            }
        }
    }

    /// Have a queue's `x-expires` begin anew.
    pub(super) fn note_use(&self, place: &Place) {
        match place {
            Place::Own(queue) => queue.note_use(),
            Place::Shared(topic) => {
                self.session.server.node().mesh.names().admit_consumer(&channel_in(topic));
            }
        }
    }
}

//! Consumers without a socket: a worker asks for messages, gets each with a lease, and answers with its [`receipt`].
//!
//! A node has one [`consumer`] for each channel that is used this way. To the broker and the relay that is a consumer like
//! any other, so it gets the messages of the whole mesh and every policy applies. A lease is a message in flight, and its end
//! an ordinary timeout. [`answer`] takes a receipt to wherever its lease is. HTTP pull and push are thin layers over this crate.
//!
//! **Invariants:** no message is taken before a request wants it. A receipt answers for one delivery, never for a later
//! one that another worker has. Nothing here is stored but the [`errors`] of dead letters.

mod answer;
mod consumer;
mod error_text;
mod errors;
mod overlap;
mod receipt;
mod resume;

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock, atomic::Ordering::Relaxed},
    time::Duration,
};

use bruit_broker::{Broker, Ticket, millis};
use bruit_cluster::MeshHandle;
use bruit_config::Config;
use bruit_delivery::{proximity::Location, queue::leases::Outcome};
use bruit_env::{BoxFut, Env, exit::Exiting};
use bruit_gossip::NodeId;
use bruit_journal::admission::Refused;
use bruit_policy::LEASE_MAX;
use bruit_relay::{Bookmark, NotSubscribed, Reach, Relays};
use bruit_wire::{ChannelName, TopicName, amqp};
use bytes::Bytes;
use parking_lot::Mutex;

use self::consumer::PullConsumer;

pub use self::{
    answer::{Answer, Answered, Fate, PATIENCE, Settled, Unreached},
    consumer::Hold,
    error_text::headline,
    errors::{ErrorLog, Failure},
    overlap::HeadStart,
    receipt::{InvalidReceipt, Receipt},
    resume::{InvalidProgress, Progress, Resumed},
};

/// Most consumers of this kind on a node.
const CONSUMERS_MAX: usize = 10_000;
/// A consumer leaves its channel after this long without a request and without a message in flight.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// The same for AMQP, whose `x-expires` waits for that. It only has to bridge the time between two gets.
const AMQP_IDLE_MAX: Duration = Duration::from_millis(500);

/// How long a consumer of AMQP has for a message unless a policy says otherwise, in ms. It is RabbitMQ's default.
pub const AMQP_TIMEOUT: u32 = 1_800_000;
/// Its lease is this much longer, so that the node closes its AMQP channel before another consumer gets the message.
pub const AMQP_MARGIN: u32 = 5_000;
/// How long its lease lasts once that is detached, as when the message's owner restarts, unless it is extended. No link then tells
/// the owner if the consumer's node dies.
pub const AMQP_DETACHED: u32 = 90_000;

/// A channel of a topic.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("{topic}/{channel}")]
pub struct Queue {
    pub topic: TopicName,
    pub channel: ChannelName,
}

/// How messages reach their workers. Each way has a consumer of its own, so that figures tell them apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
pub enum Via {
    #[display("pull")]
    Pull,
    #[display("push")]
    Push,
    /// Its consumers create nothing, and say when they go.
    #[display("amqp")]
    Amqp,
}

/// A request for messages.
#[derive(Debug, Clone, Copy)]
pub struct Pull {
    /// Most messages; at least 1.
    pub messages: u64,
    /// No further message is added once they have this many bytes.
    pub bytes: usize,
    /// How long to wait for the first one.
    pub wait: Duration,
    /// How long the worker has for each, in ms.
    pub lease: u32,
    /// Whether the worker goes through them in order, and so may get several with the same key.
    pub whole_keys: bool,
}

/// A message that a worker has to answer for.
#[derive(Debug, Clone)]
pub struct Leased {
    /// The message as it is stored.
    pub frame: Bytes,
    pub receipt: Receipt,
}

/// Why a pull is refused.
#[derive(Debug, thiserror::Error)]
pub enum PullError {
    #[error(transparent)]
    Refused(#[from] Refused),
    #[error(
        "this node already serves {CONSUMERS_MAX} channels over HTTP and AMQP: use another node, or an NSQ client"
    )]
    TooManyChannels,
    #[error("the channel has as many consumers as --max-channel-consumers allows")]
    TooManyConsumers,
    #[error("the channel is being deleted: try again")]
    Deleted,
}

/// This start of this node, as receipts name it.
#[derive(Clone)]
struct Issuer {
    broker: Arc<Broker>,
    node: NodeId,
    start: u32,
}

impl Issuer {
    fn has_issued(&self, receipt: &Receipt) -> bool {
        (receipt.issuer, receipt.start) == (self.node, self.start)
    }
}

/// A node's consumers without a socket.
#[derive(derive_more::Debug)]
#[debug("Pulls {{ .. }}")]
pub struct Pulls {
    pub errors: Arc<ErrorLog>,
    env: Env,
    issuer: Issuer,
    relays: Arc<Relays>,
    mesh: MeshHandle,
    host: String,
    place: Location,
    /// `--msg-timeout`, in ms.
    usual_lease: u32,
    /// `None` once the node stops.
    consumers: Mutex<Option<Consumers>>,
    barrier: OnceLock<Barrier>,
    observer: OnceLock<Observer>,
}

/// Returns what a pull has to wait for before it subscribes, if anything.
pub type Barrier = Box<dyn Fn(&Queue) -> Option<BoxFut<'static, Result<(), Refused>>> + Send + Sync>;

/// Hears each answer of a pulling worker that reaches this node, directly or through another. It may hear one several times.
pub type Observer = Box<dyn Fn(&Queue, &[Receipt], Outcome) + Send + Sync>;

type Consumers = BTreeMap<(Queue, Via), Arc<PullConsumer>>;

impl Pulls {
    pub fn start(
        config: &Config,
        env: &Env,
        broker: &Arc<Broker>,
        relays: &Arc<Relays>,
        node: NodeId,
        exit: &Exiting,
    ) -> Arc<Self> {
        let errors = ErrorLog::new(broker);
        env.spawn_until(exit, Arc::clone(&errors).run());
        Arc::new(Self {
            errors,
            env: env.clone(),
            // The lowest bits of the time differ from start to start, even if the data directory was restored.
            issuer: Issuer { broker: Arc::clone(broker), node, start: broker.clock().wall() as u32 },
            relays: Arc::clone(relays),
            mesh: relays.mesh().clone(),
            host: config.hostname.clone(),
            place: Location { region: config.topology_region.clone(), zone: config.topology_zone.clone() },
            usual_lease: millis(config.limits.msg_timeout).min(LEASE_MAX) as u32,
            consumers: Mutex::new(Some(Consumers::new())),
            barrier: OnceLock::new(),
            observer: OnceLock::new(),
        })
    }

    /// Have all further pulls wait for `barrier`. A node has one; another is ignored.
    pub fn wait_for(&self, barrier: Barrier) {
        drop(self.barrier.set(barrier));
    }

    /// Tell `observer` of all further answers. A node has one; another is ignored.
    pub fn observe(&self, observer: Observer) {
        drop(self.observer.set(observer));
    }

    /// The lease of a channel's messages unless a worker names one, in ms.
    pub fn lease(&self, queue: &Queue) -> u32 {
        let policies = self.issuer.broker.policies();
        policies.lease(queue.topic.as_str(), queue.channel.as_str()).unwrap_or(self.usual_lease)
    }

    /// Take messages of a channel, and create it if it is missing. Safe to cancel.
    ///
    /// # Errors
    /// This node cannot consume the channel now.
    pub async fn pull(
        self: &Arc<Self>,
        queue: &Queue,
        via: Via,
        pull: Pull,
    ) -> Result<Vec<Leased>, PullError> {
        debug_assert!(pull.messages > 0 && pull.bytes > 0, "it would wait in vain");
        if let Some(barrier) = self.barrier.get().and_then(|barrier| barrier(queue)) {
            if via == Via::Amqp {
                return Err(PullError::Deleted);
            }
            barrier.await?;
        }
        let (request, created) = self.with_consumer((queue.clone(), via), None, |it| it.request(pull))?;
        if let Some(created) = created {
            // An answer, even an empty one, means that the channel survives a restart.
            self.issuer.broker.settled(created).await?;
        }
        Ok(request.messages().await)
    }

    /// Have a channel's consumer here for another minute, as after a pull, and take no message.
    ///
    /// # Errors
    /// This node cannot consume the channel now.
    pub fn renew(self: &Arc<Self>, queue: &Queue) -> Result<(), PullError> {
        self.with_consumer((queue.clone(), Via::Pull), None, PullConsumer::renewed).map(drop)
    }

    /// Subscribe to a channel that exists, and take no message.
    ///
    /// # Errors
    /// This node cannot consume the channel now.
    pub fn subscribe_existing(self: &Arc<Self>, queue: &Queue, via: Via) -> Result<Hold, PullError> {
        if self.barrier.get().is_some_and(|barrier| barrier(queue).is_some()) {
            return Err(PullError::Deleted);
        }
        self.with_consumer((queue.clone(), via), None, PullConsumer::hold).map(|(hold, _)| hold)
    }

    /// Use a consumer, which may have to be made first. `enter` returns `None` for one that has left.
    fn with_consumer<T>(
        self: &Arc<Self>,
        key: (Queue, Via),
        bookmark: Option<&Bookmark>,
        enter: impl Fn(&Arc<PullConsumer>) -> Option<T>,
    ) -> Result<(T, Option<Ticket>), PullError> {
        let mut consumers = self.consumers.lock();
        let consumers = consumers.as_mut().ok_or(Refused::Exiting)?;
        if let Some(entered) = consumers.get(&key).and_then(&enter) {
            return Ok((entered, None));
        }
        if consumers.len() >= CONSUMERS_MAX && !consumers.contains_key(&key) {
            return Err(PullError::TooManyChannels);
        }
        let (consumer, created) = self.subscribe(&key.0, key.1, bookmark)?;
        consumers.insert(key.clone(), Arc::clone(&consumer));

        let (pulls, running) = (Arc::clone(self), Arc::clone(&consumer));
        // On the thread of the requests, so that passing a call on to them wakes no other thread.
        let (thread, idle_max) = match key.1 {
            Via::Pull => (self.env.requests(), IDLE_MAX),
            Via::Push => (Arc::clone(&self.env.background), IDLE_MAX),
            Via::Amqp => (Arc::clone(&self.env.spawn), AMQP_IDLE_MAX),
        };
        thread.spawn(Box::pin(async move {
            running.run(idle_max).await;
            pulls.forget(&key, &running);
        }));
        Ok((enter(&consumer).ok_or(PullError::Deleted)?, created))
    }

    fn subscribe(
        &self,
        queue: &Queue,
        via: Via,
        bookmark: Option<&Bookmark>,
    ) -> Result<(Arc<PullConsumer>, Option<Ticket>), PullError> {
        let broker = &self.issuer.broker;
        let client =
            broker.connections().connect(format!("{via}:{queue}"), self.host.clone(), self.env.wall.now());
        client.stands_for(&via.to_string(), &self.host, &self.place.region, &self.place.zone);
        client.locate(&self.place, &self.place.region, &self.place.zone, false);
        let lease = if via == Via::Amqp { AMQP_TIMEOUT + AMQP_MARGIN } else { self.usual_lease };
        client.msg_timeout.store(lease, Relaxed);
        client.gives_receipts.store(true, Relaxed);
        if via == Via::Amqp {
            client.detached_max.store(AMQP_DETACHED, Relaxed);
        }
        let reach = if amqp::is_exclusive(queue.topic.as_str()) { Reach::ThisNode } else { Reach::Mesh };
        let subscribed = self.relays.resume(&client, (&queue.topic, &queue.channel), reach, bookmark);
        let (subscription, created) = subscribed.map_err(|why| {
            broker.connections().disconnect(&client);
            match why {
                NotSubscribed::Refused(why) => PullError::Refused(why),
                NotSubscribed::TooManyConsumers => PullError::TooManyConsumers,
                NotSubscribed::Deleted => PullError::Deleted,
            }
        })?;
        Ok((PullConsumer::new(self.issuer.clone(), client, subscription), created))
    }

    /// Forget a consumer that has left, unless another one has taken its place.
    fn forget(&self, key: &(Queue, Via), left: &Arc<PullConsumer>) {
        if let Some(consumers) = &mut *self.consumers.lock()
            && consumers.get(key).is_some_and(|consumer| Arc::ptr_eq(consumer, left))
        {
            consumers.remove(key);
        }
    }

    /// Answer for messages as far as this node can, without waiting for other nodes. Return the receipts for which it could do
    /// nothing. Whoever has to know that an answer has counted calls [`answer`](Self::answer) instead.
    pub fn settle(&self, queue: &Queue, via: Via, receipts: &[Receipt], outcome: Outcome) -> Vec<Receipt> {
        let fates = self.act(Answer::new(queue, via, outcome), receipts);
        let left = receipts.iter().zip(fates).filter(|(_, fate)| !matches!(fate, Fate::Done | Fate::Sent));
        left.map(|(receipt, _)| *receipt).collect()
    }

    /// Whether a receipt's lease holds at this node.
    pub fn holds(&self, queue: &Queue, via: Via, receipt: &Receipt) -> bool {
        self.consumer(queue, via).is_some_and(|consumer| consumer.holds(receipt))
    }

    /// Whether the last attempt at a message that was just pulled has ended without an answer.
    pub fn follows_unanswered(&self, queue: &Queue, receipt: &Receipt) -> bool {
        receipt.attempts > 1
            && self.consumer(queue, Via::Pull).is_some_and(|it| it.follows_unanswered(receipt))
    }

    /// Whether this node has issued a receipt since it started. Otherwise its lease may have ended before its time.
    pub fn has_issued(&self, receipt: &Receipt) -> bool {
        self.issuer.has_issued(receipt)
    }

    fn consumer(&self, queue: &Queue, via: Via) -> Option<Arc<PullConsumer>> {
        self.consumers.lock().as_ref()?.get(&(queue.clone(), via)).cloned()
    }

    /// Leave all leases with the nodes that serve their messages, so that their receipts work without this node.
    pub fn detach(&self) {
        let consumers = Vec::from_iter(self.consumers.lock().iter().flat_map(|all| all.values().cloned()));
        consumers.iter().for_each(|consumer| consumer.detach());
    }

    /// End all waiting pulls without messages, refuse further ones, and [detach](Self::detach) the leases. Call this while
    /// links and journal still work.
    pub fn stop(&self) {
        let consumers = self.consumers.lock().take().unwrap_or_default();
        consumers.values().for_each(|consumer| consumer.stop());
    }
}

//! The way of every publish: which topics get it, at which node, and in which order.
//!
//! ```text
//!             plan                          store
//!  publish --------> one part per topic ---+--> staged here, where the broker applies dedupe and limits
//!                                          +--> forwarded to the topic's home, whose broker does
//! ```
//!
//! Every publish passes the [`check`]. [`plan`] follows the routes, and asks every local topic whether it would take its part. Most publishes are then stored at
//! once. But only a home can tell whether its topic is full, so a publish that goes to a home and elsewhere takes [`steps`].
//!
//! AMQP's [`exclusive`] queues exist at one node each. What may be for them goes there by a [`handover`].
//!
//! A node that is new or out of touch may not know all routes, and makes up for those that come [`late`].
//!
//! A copy is an ordinary message of its target, with an id of its own. Only NSQ's publishes to a topic without routes or home go
//! past this module, straight to the broker.
//!
//! **Invariants:**
//! - The response waits for every part.
//! - No part is stored before every topic has said that it has room. A crash, a stop or a failed write can still end a publish
//!   half way, and so can one of several homes that fills up just after it was asked, or an exclusive queue at its limit.
//! - The publishes of one [`Pipeline`] reach each topic in the order in which they came.

mod check;
mod exclusive;
mod handover;
mod kept;
mod late;
mod marks;
mod owned;
mod pending;
mod plan;
mod steps;

use std::{sync::Arc, time::Duration};

use bruit_broker::{Admit, Broker, Charge, Limits, Numbered, Staging, Topic};
use bruit_cluster::MeshHandle;
use bruit_delivery::Signal;
use bruit_env::Env;
use bruit_gossip::NodeId;
use bruit_homes::{Batch, Forwarded, Homes, Mode, Place, Sequence, Stored};
use bruit_journal::admission::Refused;
use bruit_policy::TARGETS_MAX;
use bruit_wire::{TopicName, amqp, nsq::Content};

use self::{
    exclusive::{Age, Links},
    handover::Handovers,
    late::LateWork,
    marks::Marks,
    plan::{Part, Role},
    steps::Turn,
};

pub use self::{
    check::{PublishCheck, SizeLimit},
    exclusive::{Link, OnGap},
    handover::HANDOVER_PATH,
    kept::kept_between,
    marks::ORIGIN,
    pending::{Accepted, Pending},
    plan::stores,
};

/// A message with its delay.
pub type Message<'a> = (Content<'a>, Duration);

/// What a publisher expects of the topic that it names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PublishKind {
    /// The messages have the same delay, and a crash keeps all of them or none. Nobody asks where they are.
    Batch,
    /// The response says where each message is.
    Numbered,
    /// The same for a queue of SQS, which stores them whatever the policy `store` says.
    Queue,
    /// The same for a FIFO queue, which only its home may store, and which a publish does not create.
    FifoQueue,
    /// Like a batch, for a publisher who is told which messages are [unrouted](Accepted::unrouted).
    Returnable,
    /// Dead letters, which must end up somewhere: a topic that only routes stores those that no route takes.
    Moved,
}

/// How a publish is to be treated. A [`PublishKind`] alone stands for a client's, which gets every check.
#[derive(Debug, Clone, Copy)]
pub struct PublishTerms {
    pub(crate) kind: PublishKind,
    /// How quotas treat the messages. Those that are only moved pass no check: they were acknowledged long ago.
    pub(crate) charge: Charge,
    /// See [`Publisher::measured`](crate::Publisher::measured).
    pub(crate) is_measured: bool,
}

/// A publisher that does not wait for one response before its next publish.
pub struct Pipeline {
    /// Woken when a commit is settled.
    signal: Arc<Signal>,
    sequence: Sequence,
    /// Its latest publish that has taken steps.
    latest: Option<Turn>,
}

/// See the [module](self).
pub struct PublishRouter {
    env: Env,
    broker: Arc<Broker>,
    mesh: MeshHandle,
    homes: Arc<Homes>,
    /// Most bytes in all copies of one publish.
    max_routed: usize,
    size_limit: SizeLimit,
    late: LateWork,
    links: Links,
    handovers: Handovers,
    /// Tells this start of the node from others.
    start: u64,
}

/// Where a topic takes publishes.
enum Destination {
    Here(Arc<Topic>),
    Home(TopicName),
}

/// What all parts of a publish have in common.
#[derive(Clone, Copy)]
struct Context<'a> {
    timestamp: i64,
    admit: Admit,
    charge: Charge,
    signal: Option<&'a Arc<Signal>>,
    sequence: Option<&'a Sequence>,
}

impl PublishRouter {
    pub fn new(
        env: &Env,
        broker: &Arc<Broker>,
        mesh: &MeshHandle,
        homes: &Arc<Homes>,
        limits: &Limits,
    ) -> Arc<Self> {
        Arc::new(Self {
            env: env.clone(),
            broker: Arc::clone(broker),
            mesh: mesh.clone(),
            homes: Arc::clone(homes),
            max_routed: limits.max_routed,
            size_limit: SizeLimit::new(limits.max_msg_size),
            late: LateWork::default(),
            links: Links::default(),
            handovers: Handovers::default(),
            start: broker.clock().timestamp().unsigned_abs(),
        })
    }

    /// Separate publishes of up to so many bytes can be routed as one, since they stay within the limit wherever they go.
    pub const fn group_max(&self) -> usize {
        self.max_routed / TARGETS_MAX
    }

    /// Whether so much is on its way to homes that publishers should wait for their responses before they send more.
    pub fn is_crowded(&self) -> bool {
        self.homes.is_crowded()
    }

    /// Begin to store messages in a topic, and in the targets of its routes. Topics that are missing are created.
    ///
    /// # Errors
    /// One of the topics refuses them, or there would be too many copies.
    pub fn publish<'m>(
        self: &Arc<Self>,
        topic: &TopicName,
        PublishTerms { kind, charge, is_measured }: PublishTerms,
        messages: impl Iterator<Item = Message<'m>> + Clone,
        pipeline: Option<&mut Pipeline>,
    ) -> Result<Pending, Refused> {
        // Before any policy is read: the timestamp has to tell later which routes the publish may have missed.
        let timestamp = self.broker.clock().timestamp();
        if charge == Charge::Publish {
            let check = if is_measured { self.check(topic).of_any_size() } else { self.check(topic) };
            check.messages(messages.clone().map(|(content, _)| content))?;
        }
        if let Some(node) = amqp::node_of(topic.as_str()) {
            return Ok(self.publish_at(NodeId::new(node), topic, kind, &Vec::from_iter(messages), pipeline));
        }
        let own = match kind {
            PublishKind::FifoQueue => Destination::Home(topic.clone()),
            _ => self.destination(topic, charge)?,
        };
        let needs_plan = match &own {
            Destination::Here(topic) => topic.is_routed(),
            Destination::Home(_) => {
                self.broker.policies().is_routed(topic.as_str()) || self.broker.is_unsure()
            }
        };
        if needs_plan || pipeline.as_deref().is_some_and(Pipeline::is_busy) {
            return self.publish_in_parts(
                own,
                (kind, charge),
                &Vec::from_iter(messages),
                timestamp,
                pipeline,
            );
        }

        let context = Context { charge, ..Context::new(timestamp, Admit::Client, pipeline.as_deref()) };
        let mut pending = Pending::default();
        self.store(&own, kind.mode(), messages, context, &mut pending)?;
        Ok(pending)
    }

    /// Publish to an exclusive queue of a node.
    fn publish_at(
        self: &Arc<Self>,
        node: NodeId,
        queue: &TopicName,
        kind: PublishKind,
        messages: &[Message<'_>],
        pipeline: Option<&mut Pipeline>,
    ) -> Pending {
        let all = Vec::from_iter(0..messages.len());
        let mut pending = Pending { needs_taker: kind != PublishKind::Returnable, ..Pending::default() };
        pending.published.unrouted.clone_from(&all);
        if self.has_room_for(node) {
            let parts = [(node, vec![(queue.clone(), all)])].into();
            self.hand_over(
                parts,
                (messages, Age::exactly(Duration::ZERO)),
                pipeline.as_deref().map(|it| &it.signal),
                &mut pending,
            );
        }
        pending
    }

    /// A publish whose outcome follows from its `tickets` and what is `forwarded`, for a protocol that looks at nothing else.
    pub fn plain(self: &Arc<Self>, pending: Pending) -> Pending {
        if pending.is_plain() {
            return pending;
        }
        let (bytes, router, (respond, response)) = (pending.bytes(), Arc::clone(self), Forwarded::channel());
        self.env.spawn.spawn(Box::pin(async move {
            // The publisher may have hung up.
            let _ = respond.send(pending.durable(&router.broker).await.map(Stored::from));
        }));
        Pending { forwarded: Some((response, bytes)), ..Pending::default() }
    }

    fn publish_in_parts(
        self: &Arc<Self>,
        own: Destination,
        (kind, charge): (PublishKind, Charge),
        messages: &[Message<'_>],
        timestamp: i64,
        pipeline: Option<&mut Pipeline>,
    ) -> Result<Pending, Refused> {
        let origins = self.mark_origins(own.name(), messages);
        let marked = origins.as_ref().map(|origins| origins.on(messages));
        let messages = marked.as_deref().unwrap_or(messages);

        let mut plan = self.plan(own, kind, charge, messages)?;
        let mut pending = Pending::default();
        pending.published.targets = plan.targets;
        pending.has_one_target = plan.targets == Some(plan.for_nodes.len() + 1);
        pending.published.unrouted = std::mem::take(&mut plan.unrouted);
        let signal = pipeline.as_deref().map(|it| &it.signal);
        self.hand_over(
            std::mem::take(&mut plan.for_nodes),
            (messages, Age::exactly(Duration::ZERO)),
            signal,
            &mut pending,
        );

        if plan.parts.iter().any(Part::has_home) || pipeline.as_deref().is_some_and(Pipeline::is_busy) {
            pending.forwarded = Some(self.spawn_steps(plan, messages, timestamp, pipeline));
        } else {
            let context = Context::new(timestamp, Admit::Checked, pipeline.as_deref());
            plan.parts.iter().try_for_each(|part| self.store_part(part, messages, context, &mut pending))?;
        }
        Ok(pending)
    }

    fn destination(&self, name: &TopicName, charge: Charge) -> Result<Destination, Refused> {
        let topic = self.broker.topic_for_publish(name, charge)?;
        Ok(if topic.has_home() { Destination::Home(name.clone()) } else { Destination::Here(topic) })
    }

    fn store_part(
        &self,
        part: &Part,
        all: &[Message<'_>],
        context: Context<'_>,
        pending: &mut Pending,
    ) -> Result<(), Refused> {
        let messages = part.indexes.iter().map(|index| all[*index]);
        let context = Context { charge: part.charge, ..context };
        let own_places = pending.published.places.len();
        let stored = if part.role == Role::Kept {
            let messages = Vec::from_iter(messages);
            let marks = Marks::kept(&messages);
            let stored =
                self.store(&part.destination, part.mode, marks.on(&messages).into_iter(), context, pending);
            self.late.note_kept(part.destination.name());
            stored
        } else {
            self.store(&part.destination, part.mode, messages, context, pending)
        };
        if part.role != Role::Own {
            pending.published.places.truncate(own_places);
        }
        stored.map_err(|why| part.explain(why))
    }

    /// Stage messages in one topic or send them to its home, and add what to wait for to `pending`.
    fn store<'m>(
        &self,
        destination: &Destination,
        mode: Mode,
        messages: impl Iterator<Item = Message<'m>> + Clone,
        Context { timestamp, admit, charge, signal, sequence }: Context<'_>,
        pending: &mut Pending,
    ) -> Result<(), Refused> {
        match destination {
            Destination::Home(topic) => {
                debug_assert!(pending.forwarded.is_none(), "the response of another home would be dropped");
                let mut batch = Batch::of(mode, messages);
                if charge != Charge::Publish && self.broker.policies().quotas().next().is_some() {
                    batch.set_charge(charge);
                }
                let bytes = batch.bytes();
                pending.forwarded = Some((self.homes.forward(topic, batch, sequence)?, bytes));
            }
            Destination::Here(topic) => {
                debug_assert!(mode != Mode::Fifo, "only its home stores a FIFO queue");
                let staging = Staging { timestamp, admit, charge, signal, is_unit: mode == Mode::Together };
                let (tickets, numbered) = topic.stage(messages, staging)?;
                for ticket in tickets {
                    if !pending.tickets.contains(&ticket) {
                        pending.tickets.push(ticket);
                    }
                }

                let owner = self.mesh.node_id();
                let place = |Numbered { sequence, is_repeat }| Place { owner, term: 1, sequence, is_repeat };
                pending.published.places.extend(numbered.into_iter().map(place));
            }
        }
        Ok(())
    }
}

impl PublishTerms {
    /// For messages that have passed the [`SizeLimit`] as their protocol counts it, or that are only moved.
    pub const fn measured(kind: PublishKind, charge: Charge) -> Self {
        Self { kind, charge, is_measured: true }
    }
}

impl From<PublishKind> for PublishTerms {
    fn from(kind: PublishKind) -> Self {
        Self { kind, charge: Charge::Publish, is_measured: false }
    }
}

impl PublishKind {
    const fn mode(self) -> Mode {
        match self {
            Self::Batch | Self::Returnable | Self::Moved => Mode::Together,
            Self::Numbered | Self::Queue => Mode::Each,
            Self::FifoQueue => Mode::Fifo,
        }
    }
}

impl Destination {
    fn name(&self) -> &TopicName {
        match self {
            Self::Here(topic) => topic.name(),
            Self::Home(name) => name,
        }
    }
}

impl<'a> Context<'a> {
    fn new(timestamp: i64, admit: Admit, pipeline: Option<&'a Pipeline>) -> Self {
        Self {
            timestamp,
            admit,
            charge: Charge::Publish,
            signal: pipeline.map(|it| &it.signal),
            sequence: pipeline.map(|it| &it.sequence),
        }
    }
}

impl Pipeline {
    pub fn new(signal: &Arc<Signal>) -> Self {
        Self { signal: Arc::clone(signal), sequence: Sequence::default(), latest: None }
    }

    /// Whether a publish that was stored at once could overtake an earlier one.
    pub fn is_busy(&self) -> bool {
        self.latest.as_ref().is_some_and(|turn| !turn.is_over())
    }
}

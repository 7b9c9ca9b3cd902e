//! Hands a channel's publishes to the router, and confirms them in order.
//!
//! Publishes with the same exchange and routing key that have been read together are routed as one batch.
//!
//! | the node | with confirms | without |
//! |---|---|---|
//! | has stored it as `OK` promises, or knows no queue that wants it | `ack`, after a `return` if it is mandatory | |
//! | has a full disk or quota | holds it, and says `connection.blocked` | the same |
//! | is refused by a full queue, which has kept it from no other | `nack` | drops it, as RabbitMQ does |
//! | fails otherwise | `nack` | closes the connection |

use std::{
    collections::VecDeque,
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use amq_protocol::protocol::{AMQPClass, basic};
use bruit_broker::Charge;
use bruit_delivery::Signal;
use bruit_journal::admission::Refused;
use bruit_policy::{MESSAGE_OVERHEAD, Policies};
use bruit_queues::{Accepted, Pending, Pipeline, PublishKind, PublishTerms};
use bruit_wire::{
    TopicName,
    amqp::{PROPERTIES, USER_ID},
    refusal,
};
use tokio::{
    select,
    time::{sleep, timeout},
};

use super::{Channel, Command};
use crate::{
    access::Right,
    codec::{
        Code, Incoming, Publish, Result,
        frames::{put_content, put_method, short},
        message::Delivered,
    },
    name::Name,
    server::{
        failure,
        lookup::{Found, Purpose},
    },
    session::Session,
};

/// No further publish is taken while so many wait for their outcome, or hold so many bytes.
const UNSETTLED_MAX: u64 = 64 * 1024;
const UNSETTLED_BYTES_MAX: usize = 8 << 20;
/// Most bytes in a batch.
const BATCH_BYTES_MAX: usize = 256 * 1024;
/// How often a publish that is held is tried again.
const RETRY: Duration = Duration::from_millis(250);
/// How long a channel whose connection has ended waits for a node that cannot store its publishes.
const ABANDONED_AFTER: Duration = Duration::from_secs(30);
/// The same while the node stops. The channel still has to give back its deliveries.
const STOP_WAIT: Duration = Duration::from_secs(2);
const NO_ROUTE: u16 = 312;

pub(super) struct Publisher {
    pub(super) confirms: bool,
    /// Whether the connection is about to close, so that no further confirm would reach the client.
    pub(super) is_ending: bool,
    signal: Arc<Signal>,
    pipeline: Pipeline,
    unsettled: VecDeque<Batch>,
    /// The messages and bytes of those.
    held: (u64, usize),
    /// The delivery tag of the last confirm.
    confirmed: u64,
    last_exchange: Option<Exchange>,
}

/// Publishes that wait for their outcome.
struct Batch {
    count: u64,
    bytes: usize,
    state: State,
    /// Each of its publishes that is mandatory, with its place.
    returnable: Vec<(usize, Publish)>,
    /// Whether it can reach only one queue, exclusive ones aside.
    has_one_target: bool,
}

enum State {
    Storing(Box<Pending>),
    Ended(Result<Accepted, Refused>),
}

/// Where a batch goes.
enum Destination {
    Topic { topic: TopicName, may_be_full: bool, has_one_target: bool },
    Nowhere { is_certain: bool },
}

/// What a channel remembers of an exchange for as long as the policies stay the same.
struct Exchange {
    name: Name,
    policies: Arc<Policies>,
    may_be_full: bool,
}

/// Whether a queue has refused a publish because of its length. A home sends nothing but the sentence to tell that from a quota.
fn is_queue_full(why: &Refused) -> bool {
    why.is_full()
        && why
            .to_string()
            .split_once("channel ")
            .is_some_and(|(_, rest)| rest.split(' ').nth(1) == Some("is"))
}

fn is_worth_holding(why: &Refused) -> bool {
    why.refusal().code == refusal::Code::DiskFull || (why.is_full() && !is_queue_full(why))
}

impl Publisher {
    pub(super) fn new() -> Self {
        let signal = Arc::default();
        Self {
            confirms: false,
            is_ending: false,
            pipeline: Pipeline::new(&signal),
            signal,
            unsettled: VecDeque::new(),
            held: (0, 0),
            confirmed: 0,
            last_exchange: None,
        }
    }

    /// Tell the client of the publishes that have ended. Ready once all have.
    pub(super) fn poll_confirms(
        &mut self,
        cx: &mut Context<'_>,
        session: &Session,
        channel: u16,
    ) -> Poll<Result> {
        self.signal.register(cx);
        // Batches that end together share one `ack`.
        let mut acked = 0;
        let polled = loop {
            let Some(batch) = self.unsettled.front_mut() else { break Poll::Ready(Ok(())) };
            let outcome = match &mut batch.state {
                State::Ended(outcome) => std::mem::replace(outcome, Ok(Accepted::default())),
                State::Storing(pending) => match pending.poll(cx, &session.server.node().broker) {
                    Poll::Ready(outcome) => outcome,
                    Poll::Pending => break Poll::Pending,
                },
            };
            let Some(batch) = self.unsettled.pop_front() else { continue };
            self.held = (self.held.0 - batch.count, self.held.1 - batch.bytes);
            match outcome {
                Ok(accepted) => {
                    give_back(session, channel, batch.returnable, &accepted.unrouted);
                    acked += batch.count;
                }
                Err(why) => {
                    self.confirm(session, channel, std::mem::take(&mut acked), true);
                    if let Err(why) = self.refuse(session, channel, &batch, why) {
                        break Poll::Ready(Err(why));
                    }
                }
            }
        };
        self.confirm(session, channel, acked, true);
        polled
    }

    fn confirm(&mut self, session: &Session, channel: u16, count: u64, is_stored: bool) {
        if count == 0 || !self.confirms {
            return;
        }
        self.confirmed += count;
        let (delivery_tag, multiple) = (self.confirmed, count > 1);
        let method = match is_stored {
            true => basic::AMQPMethod::Ack(basic::Ack { delivery_tag, multiple }),
            false => basic::AMQPMethod::Nack(basic::Nack { delivery_tag, multiple, requeue: false }),
        };
        session.outbox.send(channel, AMQPClass::Basic(method));
    }

    fn refuse(&mut self, session: &Session, channel: u16, batch: &Batch, why: Refused) -> Result {
        // Whatever follows a failure in a pipeline fails too.
        self.pipeline = Pipeline::new(&self.signal);
        let is_expected = is_queue_full(&why) || why.refusal().code == refusal::Code::Leaving;
        if let Some(count) = (!is_expected).then(|| session.server.failures.due()).flatten() {
            tracing::warn!(count, "publishes over AMQP are refused: {why}");
        }
        let others_have_it =
            batch.has_one_target || matches!(&batch.state, State::Storing(it) if it.is_stored());
        if !self.confirms && !(is_queue_full(&why) && others_have_it) {
            let lost = || Code::ResourceError.because(format!("a publish is not stored: {why}"));
            return Err(if why.refusal().code == refusal::Code::Leaving { failure(why) } else { lost() });
        }
        self.confirm(session, channel, batch.count, false);
        Ok(())
    }

    fn push(&mut self, publishes: Vec<Publish>, state: State, has_one_target: bool) {
        let count = publishes.len() as u64;
        let returnable = Vec::from_iter(publishes.into_iter().enumerate().filter(|(_, it)| it.is_mandatory));
        let elsewhere = if let State::Storing(pending) = &state { pending.bytes() } else { 0 };
        let bytes = elsewhere + returnable.iter().map(|(_, it)| it.bytes()).sum::<usize>();
        self.held = (self.held.0 + count, self.held.1 + bytes);
        self.unsettled.push_back(Batch { count, bytes, state, returnable, has_one_target });
    }
}

/// Wait until a connection that has ended has waited long enough for its publishes.
async fn abandoned(session: &Session) {
    session.ending.told().await;
    let _ = timeout(ABANDONED_AFTER, session.server.stopping.told()).await;
    sleep(STOP_WAIT).await;
}

/// Return those of some mandatory publishes that no queue has taken.
fn give_back(session: &Session, channel: u16, returnable: Vec<(usize, Publish)>, unrouted: &[usize]) {
    for (_, publish) in returnable.iter().filter(|(place, _)| unrouted.binary_search(place).is_ok()) {
        let (exchange, routing_key) = (short(&publish.exchange), short(&publish.routing_key));
        let method =
            basic::Return { reply_code: NO_ROUTE, reply_text: short("NO_ROUTE"), exchange, routing_key };
        let properties = publish.headers.headers().get(PROPERTIES).unwrap_or_default();
        session.outbox.put(|out| {
            put_method(out, channel, AMQPClass::Basic(basic::AMQPMethod::Return(method)));
            put_content(out, channel, session.terms.frame_max, (properties, &publish.body));
        });
    }
}

impl Channel {
    /// Wait until every publish has its outcome.
    pub(super) async fn settle_publishes(&mut self) -> Result {
        self.confirming_until(|publisher| publisher.unsettled.is_empty()).await
    }

    /// Go on confirming until something `holds`. That takes for ever if the node lacks a replica, unless the client has gone.
    async fn confirming_until(&mut self, holds: impl Fn(&Publisher) -> bool) -> Result {
        let Self { publisher, session, number, .. } = self;
        if holds(publisher) {
            return Ok(());
        }
        let confirming = poll_fn(|cx| {
            let polled = publisher.poll_confirms(cx, session, *number)?;
            if !holds(publisher) {
                ready!(polled);
            }
            Poll::Ready(Ok(()))
        });
        select! {
            biased;
            outcome = confirming => return outcome,
            () = abandoned(session) => {}
        }
        (publisher.unsettled, publisher.held) = Default::default();
        Err(Code::ResourceError
            .because("some publishes are not safe on enough nodes yet, but may still be delivered"))
    }

    /// Publish a message, with those like it that stand right behind it.
    pub(super) async fn publish(&mut self, first: Publish) -> Result {
        if self.publisher.is_ending && self.publisher.confirms {
            return Ok(());
        }
        let destination = self.destination(&first).await?;
        let (publishes, refusal) = self.batch_from(first);
        match destination {
            _ if publishes.is_empty() => {}
            Destination::Topic { topic, may_be_full, has_one_target } => {
                let state = self.store(&topic, &publishes).await?;
                self.session.server.node().watch.callers.note_publish(&self.session.caller, publishes.len());
                let has_one_target =
                    has_one_target || matches!(&state, State::Storing(it) if it.has_one_target());
                self.publisher.push(publishes, state, has_one_target);
                if may_be_full {
                    // Its refusal would fail the batches behind it, for another reason.
                    self.settle_publishes().await?;
                }
            }
            Destination::Nowhere { is_certain } => {
                // A publisher that hears nothing else must not take an `ack` for a promise.
                let is_promise = self.publisher.confirms && publishes.iter().any(|it| !it.is_mandatory);
                let outcome = match is_promise && !is_certain {
                    true => Err(Refused::Failed(
                        "their queue is unknown, but a member that is down may have it".into(),
                    )),
                    false => Ok(Accepted { unrouted: (0..publishes.len()).collect(), ..Accepted::default() }),
                };
                self.publisher.push(publishes, State::Ended(outcome), true);
            }
        }
        refusal
    }

    /// The publishes of a batch, up to the first that closes the channel.
    fn batch_from(&mut self, first: Publish) -> (Vec<Publish>, Result) {
        let most = self.session.server.queues.router.group_max().min(BATCH_BYTES_MAX);
        let (mut publishes, mut bytes, mut next) = (Vec::new(), 0, first);
        loop {
            if let Err(why) = self.complete(&mut next) {
                return (publishes, Err(why));
            }
            bytes += next.bytes() + MESSAGE_OVERHEAD;
            let is_alike = |it: &Publish| {
                (&it.exchange, &it.routing_key) == (&next.exchange, &next.routing_key)
                    && bytes + it.bytes() <= most
            };
            let following =
                self.receive_if(|it| matches!(it, Command::Client(Incoming::Publish(it)) if is_alike(it)));
            publishes.push(next);
            match following {
                Some(Command::Client(Incoming::Publish(following))) => next = following,
                _ => return (publishes, Ok(())),
            }
        }
    }

    /// Check what a publish says of its sender, and give it the address for its direct reply.
    fn complete(&self, publish: &mut Publish) -> Result {
        if let Some(user) = publish.headers.headers().get(USER_ID) {
            self.session.access.check_user_id(user)?;
        }
        if publish.wants_reply {
            let why =
                "fast reply consumer does not exist: consume amq.rabbitmq.reply-to on this channel first";
            let address =
                self.deliveries.reply_address().ok_or_else(|| Code::PreconditionFailed.because(why))?;
            let mut message = Delivered::of(publish.headers.headers(), "");
            message.change(|properties| properties.with_reply_to(short(&address)));
            publish.headers = message.to_headers();
        }
        Ok(())
    }

    async fn destination(&mut self, publish: &Publish) -> Result<Destination> {
        if !publish.exchange.is_empty() {
            return self.through_exchange(&publish.exchange).await;
        }
        let (server, name) = (&self.session.server, self.session.queue_name(&publish.routing_key));
        // Whoever knows a generated name was told it for this purpose.
        if let Some(node) = name.node() {
            self.session.access.require(Right::Replies)?;
            return Ok(Destination::Topic {
                topic: name.topic_at(node),
                may_be_full: false,
                has_one_target: true,
            });
        }
        if name.text.is_empty() {
            return Ok(Destination::Nowhere { is_certain: true });
        }

        self.session.access.require(Right::Publish(name.topic.clone()))?;
        let topic = match server.find(&name, Purpose::Publish).await {
            Ok(Found::Shared(topic)) => topic,
            Ok(Found::Exclusive(node)) => name.topic_at(node),
            Ok(Found::Missing { is_certain }) => return Ok(Destination::Nowhere { is_certain }),
            Err(_) if self.publisher.confirms && !publish.is_mandatory => {
                return Ok(Destination::Nowhere { is_certain: false });
            }
            Err(why) => return Err(why),
        };
        let policies = server.node().broker.policies();
        let may_be_full = policies.have_bounds() && policies.may_be_full(topic.as_str());
        Ok(Destination::Topic { has_one_target: !policies.is_routed(topic.as_str()), topic, may_be_full })
    }

    async fn through_exchange(&mut self, text: &str) -> Result<Destination> {
        let server = &self.session.server;
        let policies = server.node().broker.policies();
        let is_current = |it: &Exchange| it.name.text == text && Arc::ptr_eq(&it.policies, &policies);
        let known = self.publisher.last_exchange.take().filter(is_current);
        let name = known.as_ref().map_or_else(|| self.session.exchange_name(text), |it| it.name.clone());
        self.session.access.require(Right::Publish(name.topic.clone()))?;

        let exchange = match known {
            Some(known) => known,
            None => {
                server.find(&name, Purpose::Publish).await?;
                if server.exchange_settings(&name).ok_or_else(|| name.not_found())?.is_internal() {
                    return Err(Code::AccessRefused.because(format!("cannot publish to internal {name}")));
                }
                let may_be_full = policies.have_bounds()
                    && policies.downstream_of(&name.topic).iter().any(|it| policies.may_be_full(it.as_str()));
                Exchange { name, policies, may_be_full }
            }
        };
        let (topic, may_be_full) = (exchange.name.topic.clone(), exchange.may_be_full);
        self.publisher.last_exchange = Some(exchange);
        Ok(Destination::Topic { topic, may_be_full, has_one_target: false })
    }

    /// Begin to store a batch, once the node has room for it.
    async fn store(&mut self, topic: &TopicName, publishes: &[Publish]) -> Result<State> {
        let session = Arc::clone(&self.session);
        let (router, broker) = (&session.server.queues.router, &session.server.node().broker);
        let mut blocked = None;
        loop {
            let has_room = |it: &Publisher| {
                it.held.0 < UNSETTLED_MAX
                    && it.held.1 < UNSETTLED_BYTES_MAX
                    && (it.held.1 == 0 || !router.is_crowded())
            };
            self.confirming_until(has_room).await?;
            self.until_admitted().await?;

            let messages = publishes.iter().map(|it| (it.content(), Duration::ZERO));
            let terms = PublishTerms::measured(PublishKind::Returnable, Charge::Publish);
            match router.publish(topic, terms, messages, Some(&mut self.publisher.pipeline)) {
                Ok(pending) => return Ok(State::Storing(Box::new(pending))),
                Err(why)
                    if is_worth_holding(&why)
                        && !session.ending.is_told()
                        && !broker.intake().is_draining() =>
                {
                    self.settle_publishes().await?;
                    blocked.get_or_insert_with(|| session.block(&why.to_string()));
                    sleep(RETRY).await;
                }
                Err(why) => return Ok(State::Ended(Err(why))),
            }
        }
    }

    /// Wait while too much waits for the disk or for replicas, or a new node lacks the policies of its mesh.
    async fn until_admitted(&mut self) -> Result {
        let Self { publisher, session, number, .. } = self;
        let commits = session.server.node().broker.commits();
        let admitted = poll_fn(|cx| {
            let _ = publisher.poll_confirms(cx, session, *number)?;
            let is_held = commits.for_policies.holds(&publisher.signal)
                || commits.throttle_publisher(&publisher.signal);
            if is_held { Poll::Pending } else { Poll::Ready(Ok(())) }
        });
        select! {
            biased;
            outcome = admitted => outcome,
            () = abandoned(session) => Err(Code::ResourceError.because("this node takes no publishes now: see bruit doctor")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_consumer_cannot_mend_by_itself_is_held() {
        let full = |why: &str| Refused::coded(refusal::Code::Full.into(), why);
        assert!(!is_worth_holding(&full("channel amqp is full")));
        assert!(!is_worth_holding(&full("channel amqp is full, in the topic t to which a route leads")));
        assert!(is_worth_holding(&full("the quota of team.* is full")));
        assert!(
            is_worth_holding(&Refused::DiskFull("no room".into())) && !is_worth_holding(&Refused::Alone(2))
        );
    }
}

//! A channel's consumers and unacknowledged messages. A delivery tag stands for a receipt.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use amq_protocol::{
    protocol::{AMQPClass, basic},
    types::{AMQPValue, ShortString},
};
use bruit_delivery::queue::leases::Outcome;
use bruit_gossip::NodeId;
use bruit_pull::{AMQP_DETACHED, Answer, Leased, Queue, Receipt, Via};
use bruit_wire::{
    amqp::{CHANNEL, is_exclusive},
    nsq::MessageView,
};
use parking_lot::Mutex;
use tokio::{
    select,
    sync::{RwLock, mpsc},
    time::{Instant, sleep, timeout},
};

use super::{
    consumer::Consumer,
    source::{Source, Verdict},
};
use crate::{
    codec::{
        Code, Result,
        frames::{put_content, put_method, short},
        message::Delivered,
    },
    session::Session,
};

/// How long a connection that ends has to write the messages that need no ack.
const LAST_WRITE: Duration = Duration::from_secs(1);
/// How often detached leases are extended. Several tries fit into one lease.
const RENEWAL: Duration = Duration::from_secs(20);
/// How long a method waits for answers that have to look for the node with their message.
const FLUSH_WAIT: Duration = Duration::from_secs(2);
/// How often such an answer is sent. Each time, it waits for a replica to take over.
const ATTEMPTS: usize = 4;

pub(super) struct Deliveries {
    pub(super) session: Arc<Session>,
    channel: u16,
    state: Mutex<State>,
    /// Each answer that is on its way in a task holds this for reading.
    searching: Arc<RwLock<()>>,
    /// The connection lasts until its consumers have given back what they hold.
    _task: mpsc::Sender<Infallible>,
}

#[derive(Default)]
struct State {
    /// The last delivery tag.
    count: u64,
    unacked: BTreeMap<u64, Unacked>,
    /// No deadline among them is earlier.
    earliest: Option<Instant>,
    renewed_at: Option<Instant>,
    consumers: BTreeMap<String, Arc<Consumer>>,
    is_stopped: bool,
    /// For each link that has carried answers since the last flush, one of those.
    unconfirmed: BTreeMap<(Queue, NodeId), Receipt>,
}

pub(super) struct Unacked {
    source: Arc<Source>,
    receipt: Receipt,
    /// `None` for a get.
    consumer: Option<Arc<Consumer>>,
    deadline: Instant,
}

/// To whom messages go.
#[derive(Clone, Copy)]
pub(super) enum Taker<'a> {
    Consumer(&'a Arc<Consumer>),
    /// With the number of messages that are left in the queue.
    Get {
        no_ack: bool,
        left: u32,
    },
}

/// A message with what [`Deliveries::deliver`] has to know of it.
pub(super) struct Outgoing {
    leased: Leased,
    /// Messages of its owner from before this timestamp may have been delivered without a record.
    doubtful_before: i64,
}

impl Deliveries {
    pub(super) fn new(session: &Arc<Session>, channel: u16, task: mpsc::Sender<Infallible>) -> Self {
        Self {
            session: Arc::clone(session),
            channel,
            state: Mutex::default(),
            searching: Arc::default(),
            _task: task,
        }
    }

    pub(super) fn is_in_use(&self) -> bool {
        let state = self.state.lock();
        !state.consumers.is_empty() || !state.unacked.is_empty()
    }

    /// Deliver nothing more.
    pub(super) fn stop(&self) {
        let mut state = self.state.lock();
        state.is_stopped = true;
        state.consumers.values().for_each(|consumer| consumer.stop());
    }

    pub(super) fn consumers(&self) -> Vec<Arc<Consumer>> {
        self.state.lock().consumers.values().cloned().collect()
    }

    pub(super) fn has_consumer(&self, tag: &str) -> bool {
        self.state.lock().consumers.contains_key(tag)
    }

    pub(super) fn add(&self, consumer: &Arc<Consumer>) {
        self.state.lock().consumers.insert(consumer.tag.to_string(), Arc::clone(consumer));
    }

    /// Stop a consumer. Nothing is delivered to it after this.
    pub(super) fn remove(&self, tag: &str) -> Option<Arc<Consumer>> {
        self.state.lock().consumers.remove(tag).inspect(|consumer| consumer.stop())
    }

    /// The name of the queue for the channel's direct replies.
    pub(super) fn reply_address(&self) -> Option<String> {
        self.state.lock().consumers.values().find(|it| it.takes_replies).map(|it| it.source.name.text.clone())
    }

    /// Stop a consumer whose queue has gone, and tell its client.
    pub(super) fn cancel(&self, consumer: &Arc<Consumer>) {
        let mut state = self.state.lock();
        if state.consumers.get(consumer.tag.as_str()).is_some_and(|it| Arc::ptr_eq(it, consumer)) {
            state.consumers.remove(consumer.tag.as_str());
            consumer.stop();
            if self.session.terms.hears_cancel {
                let cancel = basic::Cancel { consumer_tag: consumer.tag.clone(), nowait: true };
                self.session.outbox.send(self.channel, AMQPClass::Basic(basic::AMQPMethod::Cancel(cancel)));
            }
        }
    }

    /// Cancel the consumers whose queues have gone. One without room for a message would not notice.
    ///
    /// # Errors
    /// The client has taken too long for a message.
    pub(super) fn review(&self) -> Result {
        let (server, now) = (&self.session.server, Instant::now());
        let view = server.node().mesh.view();
        self.consumers().iter().filter(|it| !it.source.exists(server, &view)).for_each(|it| self.cancel(it));

        let mut state = self.state.lock();
        if *state.renewed_at.get_or_insert(now) + RENEWAL <= now {
            state.renewed_at = Some(now);
            self.renew(&state);
        }
        if state.earliest.is_none_or(|earliest| now < earliest) {
            return Ok(());
        }
        state.earliest = state.unacked.values().map(|it| it.deadline).min();
        let Some(Unacked { source, .. }) = state.unacked.values().find(|it| it.deadline <= now) else {
            return Ok(());
        };
        let why = format!(
            "delivery acknowledgement on channel {} timed out after {} ms: raise x-consumer-timeout or the policy lease of the {}",
            self.channel, source.timeout, source.name
        );
        Err(Code::PreconditionFailed.because(why))
    }

    /// Extend the leases that the client still has, and that have left their link.
    fn renew(&self, state: &State) {
        let pulls = &self.session.server.node().pulls;
        let detached = Vec::from_iter(
            state.unacked.values().filter(|it| !pulls.holds(&it.source.queue, Via::Amqp, &it.receipt)),
        );
        for alike in detached.chunk_by(|one, next| one.source.queue == next.source.queue) {
            let (source, receipts) = (&alike[0].source, alike.iter().map(|it| it.receipt).collect());
            self.search(source, receipts, Outcome::Extend { lease: AMQP_DETACHED.min(source.lease()) });
        }
    }

    /// Find out what it takes to say whether these messages may have been delivered before.
    pub(super) async fn prepare(&self, leased: Vec<Leased>) -> Vec<Outgoing> {
        let server = &self.session.server;
        let (mut outgoing, mut last) = (Vec::with_capacity(leased.len()), None);
        for leased in leased {
            let owner = leased.receipt.owner;
            let doubtful_before = match last {
                Some((known, started)) if known == owner => started,
                _ => last.insert((owner, server.starts.of(server, owner).await)).1,
            };
            outgoing.push(Outgoing { leased, doubtful_before });
        }
        outgoing
    }

    /// Send messages to the client, or give them back if it takes no more. Those that need no ack are finished once they are written.
    pub(super) async fn deliver(&self, source: &Arc<Source>, taker: Taker<'_>, outgoing: Vec<Outgoing>) {
        let (consumer, no_ack) = match taker {
            Taker::Consumer(consumer) => (Some(consumer), consumer.no_ack),
            Taker::Get { no_ack, .. } => (None, no_ack),
        };
        let receipts = Vec::from_iter(outgoing.iter().map(|it| it.leased.receipt));
        let end = {
            let mut state = self.state.lock();
            let is_wanted = !state.is_stopped && consumer.is_none_or(|it| !it.is_stopped());
            let first = state.count + 1;
            let put = |out: &mut Vec<u8>| {
                (first..).zip(&outgoing).for_each(|(tag, it)| self.put(out, source, taker, tag, it))
            };
            let end = is_wanted.then(|| self.session.outbox.put(put)).flatten();
            if end.is_some() {
                state.count += receipts.len() as u64;
                consumer.inspect(|it| it.note_delivered(receipts.len()));
            }
            if end.is_some() && !no_ack {
                let deadline = Instant::now() + Duration::from_millis(source.timeout.into());
                let unacked = |receipt: &Receipt| Unacked {
                    source: Arc::clone(source),
                    receipt: *receipt,
                    consumer: consumer.cloned(),
                    deadline,
                };
                state.unacked.extend((first..).zip(receipts.iter().map(unacked)));
                state.earliest = Some(state.earliest.map_or(deadline, |it| it.min(deadline)));
                return;
            }
            end
        };
        drop(outgoing);

        let verdict = match end {
            None => Verdict::Unseen,
            Some(end) if self.is_written(end).await => Verdict::Ack,
            Some(_) => Verdict::Requeue,
        };
        self.act(source, &receipts, verdict);
        consumer.filter(|_| end.is_some()).inspect(|it| it.note_answered(receipts.len(), verdict));
    }

    /// Whether the socket takes all bytes up to an `end`. A client that does not read must not outlast its connection.
    async fn is_written(&self, end: u64) -> bool {
        let given_up = async {
            self.session.ending.told().await;
            sleep(LAST_WRITE).await;
        };
        select! {
            biased;
            is_written = self.session.outbox.has_written(end) => is_written,
            () = given_up => false,
        }
    }

    fn put(
        &self,
        out: &mut Vec<u8>,
        source: &Source,
        taker: Taker<'_>,
        delivery_tag: u64,
        outgoing: &Outgoing,
    ) {
        let Outgoing { leased: Leased { frame, receipt }, doubtful_before } = outgoing;
        let view = MessageView::parse_frame(frame);
        let redelivered =
            receipt.attempts > 1 || view.as_ref().is_some_and(|it| it.timestamp < *doubtful_before);
        let content = view.map(|it| it.content()).unwrap_or_default();
        let mut message = Delivered::of(content.headers, &source.name.text);
        if source.counts_deliveries && receipt.attempts > 1 {
            message
                .set_headers([("x-delivery-count", AMQPValue::LongLongInt(i64::from(receipt.attempts) - 1))]);
        }

        let (exchange, routing_key): (ShortString, _) =
            (short(&message.exchange), short(&message.routing_key));
        let method = match taker {
            Taker::Consumer(consumer) => {
                let consumer_tag = consumer.tag.clone();
                basic::AMQPMethod::Deliver(basic::Deliver {
                    consumer_tag,
                    delivery_tag,
                    redelivered,
                    exchange,
                    routing_key,
                })
            }
            Taker::Get { left: message_count, .. } => basic::AMQPMethod::GetOk(basic::GetOk {
                delivery_tag,
                redelivered,
                exchange,
                routing_key,
                message_count,
            }),
        };
        put_method(out, self.channel, AMQPClass::Basic(method));
        put_content(out, self.channel, self.session.terms.frame_max, (&message.encoded(), content.body));
    }

    /// Take the deliveries that a tag names, and add them to `taken`. With `multiple`, 0 names all.
    pub(super) fn take(&self, tag: u64, multiple: bool, taken: &mut Vec<Unacked>) -> Result {
        let unacked = &mut self.state.lock().unacked;
        let is_all = multiple && tag == 0;
        if !is_all && !unacked.contains_key(&tag) {
            return Err(Code::PreconditionFailed.because(format!(
                "unknown delivery tag {tag}: it was answered before, or is of another channel"
            )));
        }
        match multiple {
            true => {
                let later = tag
                    .checked_add(1)
                    .filter(|_| !is_all)
                    .map(|it| unacked.split_off(&it))
                    .unwrap_or_default();
                taken.extend(std::mem::replace(unacked, later).into_values());
            }
            false => taken.extend(unacked.remove(&tag)),
        }
        Ok(())
    }

    pub(super) fn requeue_all(&self) {
        let all = Vec::from_iter(std::mem::take(&mut self.state.lock().unacked).into_values());
        self.settle(&all, Verdict::Requeue);
    }

    /// Act on a verdict. Only then do the consumers get room, so that a requeued message is the next one.
    pub(super) fn settle(&self, taken: &[Unacked], verdict: Verdict) {
        for alike in taken.chunk_by(|one, next| Arc::ptr_eq(&one.source, &next.source)) {
            let Unacked { source, consumer, .. } = &alike[0];
            self.act(source, &Vec::from_iter(alike.iter().map(|it| it.receipt)), verdict);
            consumer.as_ref().inspect(|it| it.note_answered(alike.len(), verdict));
        }
    }

    fn act(&self, source: &Arc<Source>, receipts: &[Receipt], verdict: Verdict) {
        // A queue that was deleted and made again keeps its later messages at a node that hears of both late. So even a consumer that
        // was cancelled has to answer. A receipt fits no other delivery.
        let node = self.session.server.node();
        let (policies, topic) = (node.broker.policies(), source.queue.topic.as_str());
        let may_be_elsewhere = || !is_exclusive(topic) && node.mesh.view().knows_channel(topic, CHANNEL);
        let outcome = |receipt| source.outcome(verdict, receipt, &policies);
        for alike in receipts.chunk_by(|one, next| one.owner == next.owner && one.attempts == next.attempts) {
            let (first, outcome) = (alike[0], outcome(&alike[0]));
            let left = node.pulls.settle(&source.queue, Via::Amqp, alike, outcome);
            if first.owner != node.mesh.node_id() {
                self.state.lock().unconfirmed.insert((source.queue.clone(), first.owner), first);
            }
            if !left.is_empty() && may_be_elsewhere() {
                self.search(source, left, outcome);
            }
        }
    }

    /// Take an answer to the leases that are no longer here, as after an orderly stop of their messages' owner.
    fn search(&self, source: &Arc<Source>, mut receipts: Vec<Receipt>, outcome: Outcome) {
        let (server, source) = (Arc::clone(&self.session.server), Arc::clone(source));
        let searching = Arc::clone(&self.searching).try_read_owned();
        self.session.server.node().env.spawn.spawn(Box::pin(async move {
            for _ in 0..ATTEMPTS {
                let fates = server
                    .node()
                    .pulls
                    .answer(Answer::new(&source.queue, Via::Amqp, outcome), &receipts)
                    .await
                    .fates;
                receipts = receipts
                    .into_iter()
                    .zip(fates)
                    .filter(|(_, fate)| !fate.is_final())
                    .map(|(it, _)| it)
                    .collect();
                if receipts.is_empty() {
                    break;
                }
            }
            drop(searching);
        }));
    }

    /// Wait until the nodes with the messages have had all answers so far, as far as they respond.
    pub(super) async fn flush(&self) {
        let unconfirmed = std::mem::take(&mut self.state.lock().unconfirmed);
        let pulls = &self.session.server.node().pulls;
        for ((queue, _), receipt) in unconfirmed {
            pulls.flush(&queue, Via::Amqp, &[receipt]).await;
        }
        let _ = timeout(FLUSH_WAIT, self.searching.write()).await;
    }

    /// Give all consumers another prefetch.
    pub(super) fn set_prefetch(&self, prefetch: u16) {
        for consumer in self.state.lock().consumers.values() {
            consumer.prefetch.store(prefetch, Relaxed);
            consumer.note_room();
        }
    }
}

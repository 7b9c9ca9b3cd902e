//! The record of a run: what clients published, received and finished, and what happened to the nodes. Times are
//! milliseconds since the plan began. Pure.

mod amqp_use;
mod nameless;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    sync::Arc,
};

use bruit_policy::Policy;
use bruit_wire::nsq::MessageView;
use http::HeaderMap;
use serde::Serialize;

pub use self::amqp_use::AmqpUse;
pub use self::nameless::Identity;
use self::nameless::Nameless;
pub(crate) use self::nameless::is_made_up;
pub use crate::attempts::fingerprint;
pub use crate::id::Id;
use crate::{
    aliases::Aliases,
    attempts::Attempts,
    buffered::Buffered,
    conduct::{Conduct, OUTSIDER},
    evidence::{Evidence, News, Refusal},
    fault::{Fault, Kind},
    operations::{Operation, PolicyChange, REJOIN_MS, Subscription, Verb},
    outside::{Outside, key_of},
    plan::{Plan, Producer, is_fifo, topic_of},
    uses::Uses,
};

/// Most repeated messages that are listed, and the bytes of each body that are kept. The rest are only counted.
const LISTED_MAX: usize = 100_000;
const BODY_MAX: usize = 4096;
/// Most deliveries and FINs of one message that are remembered.
pub(crate) const STEPS_MAX: usize = 32;

pub(crate) type Messages = BTreeMap<Id, Delivered>;

#[derive(Default)]
pub struct Ledger {
    /// When the plan began, in milliseconds since 1970.
    pub began: Option<u64>,
    /// When its policies were about to be set, by the same clock.
    pub prepared: Option<u64>,
    /// When its faults and producers ended.
    pub ended: Option<u64>,
    /// When the nodes last said what they have left.
    pub settled: u64,
    /// All messages that were sent, by topic.
    pub attempts: BTreeMap<String, Attempts>,
    /// The publishes that got `OK`, by topic.
    pub(crate) acknowledged: BTreeMap<String, Vec<Publish>>,
    /// The positions among those of the publishes whose `OK` said that only one disk had them.
    pub(crate) lone_oks: BTreeMap<String, Vec<usize>>,
    /// What buffers have told their producers, by the names of those.
    pub buffers: BTreeMap<String, Buffered>,
    /// Publish commands that got an error.
    pub refused: u64,
    /// The nodes whose last answer to a publish was an error.
    refusing: BTreeSet<String>,
    /// The longest time that one of the plan's producers needed to get a message accepted, with all retries.
    pub slowest_publish: u64,
    /// The messages of each `topic/channel` that has had a consumer.
    pub channels: BTreeMap<String, Messages>,
    /// Messages whose id a later message of the channel had too.
    pub(crate) displaced: BTreeMap<String, Vec<Delivered>>,
    pub(crate) aliases: Aliases,
    nameless: Nameless,
    /// How many deliveries there have been.
    pub deliveries: u64,
    pub(crate) repeats: Vec<Repeat>,
    /// The messages that the user's program has pulled and not acknowledged, by receipt.
    pub receipts: BTreeMap<String, Id>,
    /// The bodies that the plan has published with a header, and by channel the messages that arrived without it.
    pub with_header: BTreeSet<u64>,
    pub stripped: BTreeMap<String, BTreeSet<Id>>,
    /// The last time that two consumers were known to work on one message: its channel, its id and who they were.
    pub overlap: Option<(String, Id, Event)>,
    /// The faults that have begun, by position, each with the time at which it really struck, and with its end.
    pub faults: BTreeMap<usize, (Fault, u64)>,
    pub outages: Vec<Outage>,
    pub shutdowns: Vec<Shutdown>,
    /// The requests about topics and channels, in the order in which they were sent.
    pub operations: Vec<Operation>,
    /// By `topic/channel`: those that may have made it.
    pub(crate) subscriptions: BTreeMap<String, Vec<Subscription>>,
    pub policies: Vec<PolicyChange>,
    pub uses: Uses,
    pub conduct: Conduct,
    pub outside: Outside,
    pub amqp: AmqpUse,
    /// How many messages each of the plan's producers has taken up, by its name.
    pub produced: BTreeMap<String, usize>,
    pub(crate) events: Vec<Event>,
    /// The nodes that have begun to refuse publishes for a full disk, by the position of that event.
    pub(crate) full_disks: BTreeMap<usize, String>,
    /// Times, and how many unfinished messages were on one disk only.
    pub on_one_disk: Vec<(u64, u64)>,
    /// What the nodes said of each `topic/channel` at the end.
    pub backlogs: Option<BTreeMap<String, Backlog>>,
    /// Whether a running node was missing from that answer.
    pub is_partial: bool,
    /// The messages of those backlogs, where they were needed and could be listed.
    pub held: BTreeMap<String, Held>,
    /// What only an audit needs. `None` unless the plan asks for one.
    pub evidence: Option<Evidence>,
}

/// The two ends of a connection, by name.
pub struct Party {
    pub client: String,
    pub node: String,
}

pub struct Publish {
    pub party: Arc<Party>,
    pub sent: u64,
    pub answered: u64,
    /// For how long its messages are deferred.
    pub defer: u64,
    /// Their fingerprints.
    pub bodies: Vec<u64>,
}

#[derive(Default)]
pub struct Delivered {
    pub id: Id,
    pub body: u64,
    pub published: u64,
    /// When it was first delivered.
    pub(crate) first: u64,
    /// When a consumer in this process first took it out of its buffer. Other programs do not tell.
    begun: Option<u64>,
    /// The attempt of its last delivery.
    pub attempts: u16,
    pub(crate) repeated: bool,
    /// The time and the attempt at which a consumer first sent FIN, whether or not that reached the node.
    pub finished: Option<(u64, u16)>,
    /// Whether an AMQP consumer has rejected it without a requeue. That takes it out of its queue.
    pub(crate) is_discarded: bool,
    pub steps: Vec<Step>,
    /// Its idempotency key, if a consumer was shown one.
    pub key: Option<String>,
    /// When and why deliveries to the user's program have not finished it.
    pub setbacks: Vec<(u64, Setback)>,
}

/// `delay_ms` is 0 unless a nack has named one.
pub enum Setback {
    LostAck,
    Failed {
        error: String,
        delay_ms: u64,
    },
    /// The program has made it a dead letter on purpose.
    Rejected(String),
    /// It went back without using an attempt.
    Returned {
        delay_ms: u64,
    },
}

/// A delivery, or without an attempt, a FIN.
pub struct Step {
    pub at: u64,
    pub party: Arc<Party>,
    pub attempt: Option<u16>,
    /// How many deliveries the run had seen by then. It orders those of one millisecond.
    pub(crate) place: u64,
}

/// A message that was delivered more than once.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Repeat {
    pub(crate) channel: String,
    pub(crate) id: String,
    pub(crate) body: String,
}

#[derive(Debug, Clone, Serialize)]
pub struct Event {
    pub at_ms: u64,
    pub text: String,
}

/// A time during which a node was down.
#[derive(Debug, Clone, Serialize)]
pub struct Outage {
    pub node: String,
    /// The fault that took it down.
    #[serde(skip)]
    pub kind: Kind,
    pub from_ms: u64,
    /// When another node took over its messages.
    pub failover_ms: Option<u64>,
    pub until_ms: Option<u64>,
}

/// The last moments of a host that `replace` has hit.
pub struct Shutdown {
    /// The positions of the fault and of the node.
    pub fault: usize,
    pub node: usize,
    /// From SIGTERM until its disk went.
    pub took: RangeInclusive<u64>,
}

#[derive(Debug, Clone, Copy, Default)]
pub struct Backlog {
    /// Messages that are not finished.
    pub left: u64,
    /// Whether some of those were published before the faults ended.
    pub is_behind: bool,
    pub is_paused: bool,
    /// Whether some of them wait in the topic.
    pub is_held_back: bool,
    /// Whether the policy `rate` holds them back.
    pub is_at_rate: bool,
    /// How many of them are due too late for the run to wait.
    pub scheduled: u64,
    pub dead: u64,
    pub consumers: u64,
}

/// The id and the fingerprint of each message that the nodes have in a channel.
#[derive(Debug)]
pub struct Held {
    pub waiting: Vec<(Id, u64)>,
    pub dead: Vec<(Id, u64)>,
}

impl Ledger {
    /// Convert from milliseconds since 1970.
    pub fn clock(&self, wall_ms: u64) -> u64 {
        self.began.map_or(0, |began| wall_ms.saturating_sub(began))
    }

    pub fn note(&mut self, at_ms: u64, text: String) {
        self.events.push(Event { at_ms, text });
    }

    /// The outage that a node is in.
    pub fn outage(&mut self, node: &str) -> Option<&mut Outage> {
        self.outages.iter_mut().rfind(|outage| outage.node == node && outage.until_ms.is_none())
    }

    pub fn channel(&mut self, queue: &str) -> &mut Messages {
        self.channels.entry(queue.to_owned()).or_default()
    }

    /// Record a request, and return its position.
    pub fn ask(&mut self, operation: Operation) -> usize {
        self.operations.push(operation);
        self.operations.len() - 1
    }

    pub fn subscribed(&mut self, plan: &Plan, queue: &str, subscription: Subscription) {
        self.uses.note_sign(queue, subscription.node, subscription.answered);
        let deletions = self.operations.iter().filter(|it| it.verb == Verb::Delete && it.is_about(queue));
        let deleted = deletions.map(Operation::over).max();
        let is_current = |it: &Subscription| deleted.is_none_or(|deleted| it.sent > deleted);

        // Workers pull all the time, and only the first pull at a process says anything new.
        let is_at_same_process = |it: &Subscription| {
            it.node == subscription.node
                && self.next_stop(plan, it).is_none_or(|stop| stop > subscription.sent)
        };
        let mut known = self.subscriptions.get(queue).into_iter().flatten();
        if is_current(&subscription) && !known.any(|it| is_current(it) && is_at_same_process(it)) {
            self.subscriptions.entry(queue.to_owned()).or_default().push(subscription);
        }
    }

    /// When the process that took a subscription has ended, if it has.
    pub(crate) fn next_stop(&self, plan: &Plan, subscription: &Subscription) -> Option<u64> {
        let (node, _) = plan.nodes.get(subscription.node)?;
        // A node goes on serving while it stops.
        let is_over = |it: &Outage| {
            it.from_ms < subscription.sent && it.until_ms.is_some_and(|back| back <= subscription.answered)
        };
        let outages = self.outages.iter().filter(|it| it.node == *node && !is_over(it));
        outages.map(|it| it.from_ms.max(subscription.sent)).min()
    }

    /// When all nodes can have heard of a request: at its answer in a whole mesh, or else once the faults have let them.
    pub(crate) fn heard_by(&self, request: &Operation) -> u64 {
        let is_complete = request.missing.is_empty();
        let hinders = |it: &Fault| !it.nodes().is_empty() && (it.kind != Kind::Clock || !is_complete);
        let faults = self.faults.values().filter(|(it, _)| hinders(it));
        let troubles = BTreeSet::from_iter(
            faults.map(|(it, end)| (it.at.as_millis() as u64, end.saturating_add(REJOIN_MS))),
        );

        let earliest = request.over().saturating_add(if is_complete { 0 } else { REJOIN_MS });
        troubles
            .into_iter()
            .fold(earliest, |heard, (from, until)| if from <= heard { heard.max(until) } else { heard })
    }

    /// Whether all nodes had heard of a request by its answer.
    pub(crate) fn is_prompt(&self, request: &Operation) -> bool {
        request.answered == Some(self.heard_by(request))
    }

    /// The policies about a `topic/channel` that were set during the run.
    pub fn policies_of(&self, queue: &str) -> impl Iterator<Item = &PolicyChange> {
        let (topic, channel) = queue.split_once('/').unwrap_or_default();
        self.policies.iter().filter(move |it| it.policy.is_about(topic, Some(channel)))
    }

    /// Whether the plan or the program has given a `topic/channel` a policy.
    pub fn has_policy(&self, plan: &Plan, queue: &str, key: &str) -> bool {
        plan.policy(queue, key).is_some() || self.policies_of(queue).any(|it| it.policy.key == key)
    }

    pub fn is_ordered(&self, plan: &Plan, queue: &str) -> bool {
        is_fifo(topic_of(queue)) || self.has_policy(plan, queue, "order")
    }

    /// The channels of a topic that have had a consumer.
    pub fn channels_of(&self, topic: &str) -> impl Iterator<Item = &String> {
        self.channels.keys().filter(move |queue| topic_of(queue) == topic)
    }

    /// Every policy that the plan or a client has asked for.
    pub(crate) fn all_policies<'a>(&'a self, plan: &'a Plan) -> impl Iterator<Item = &'a Policy> {
        plan.policies.iter().chain(plan.changes()).chain(self.policies.iter().map(|it| &it.policy))
    }

    pub fn attempts_at(&mut self, plan: &Plan, topic: &str) -> &mut Attempts {
        self.attempts.entry(topic.to_owned()).or_insert_with(|| {
            let mut attempts = Attempts::new(topic, plan);
            self.policies.iter().for_each(|it| attempts.adopt(topic, &it.policy));
            attempts
        })
    }

    /// Record a policy that a client has set or declared.
    pub fn note_policy(&mut self, policy: Policy, sent: u64) {
        for (topic, attempts) in &mut self.attempts {
            attempts.adopt(topic, &policy);
        }
        self.policies.push(PolicyChange::new(policy, sent));
    }

    pub fn note_key(&mut self, queue: &str, id: &Id, key: &[u8]) {
        let id = &self.aliases.first(queue, id);
        if let Some(message) = self.channel(queue).get_mut(id) {
            message.key = Some(String::from_utf8_lossy(key).into_owned());
        }
    }

    pub fn note_setback(&mut self, queue: &str, id: &Id, setback: Setback, now: u64) {
        let id = &self.aliases.first(queue, id);
        if let Some(message) = self.channel(queue).get_mut(id).filter(|it| it.setbacks.len() < STEPS_MAX) {
            message.setbacks.push((now, setback));
        }
    }

    pub fn discard(&mut self, queue: &str, id: &Id, now: u64) {
        self.note_setback(queue, id, Setback::Rejected(String::new()), now);
        let id = self.aliases.first(queue, id);
        self.channel(queue).entry(id).and_modify(|message| message.is_discarded = true);
    }

    pub fn acknowledge(&mut self, topic: String, publish: Publish) {
        if let Some(attempts) = self.attempts.get_mut(&topic) {
            attempts.answer(&publish.bodies, publish.sent, publish.answered);
        }
        if publish.party.client == OUTSIDER {
            self.outside.note_ok(&topic, &publish.bodies);
        }
        if self.refusing.remove(&publish.party.node) {
            self.note(publish.answered, format!("{} takes publishes again", publish.party.node));
        }
        let index = self.acknowledged.get(&topic).map_or(0, Vec::len);
        self.tell(|| News::Acknowledged(topic.clone(), index));
        self.acknowledged.entry(topic).or_default().push(publish);
    }

    /// Record an `OK` whose `headers` say how many disks have the publish, if those are too few.
    pub fn acknowledge_over_http(&mut self, topic: &str, publish: Publish, headers: &HeaderMap) {
        if headers.get("x-bruit-copies").is_some_and(|copies| copies == "1") {
            let position = self.publishes(topic).len();
            self.lone_oks.entry(topic.to_owned()).or_default().push(position);
        }
        self.acknowledge(topic.to_owned(), publish);
    }

    pub fn refuse(&mut self, node: &str, topic: Option<String>, error: &str, now: u64) {
        self.refused += 1;
        if let Some(evidence) = &mut self.evidence {
            evidence.refusals.push(Refusal {
                node: node.to_owned(),
                topic,
                at: now,
                error: error.to_owned(),
            });
        }
        if self.refusing.insert(node.to_owned()) {
            let why = error.split_once(" failed ").map_or(error, |(_, why)| why);
            // NSQ's frames and SQS's errors have no field that says so.
            if why.starts_with("disk full") {
                self.full_disks.insert(self.events.len(), node.to_owned());
            }
            self.note(now, format!("{node} refuses publishes: {why}"));
        }
    }

    pub fn delivered(&mut self, queue: &str, message: &MessageView<'_>, party: &Arc<Party>, now: u64) {
        let MessageView { timestamp, attempts, id, body, .. } = *message;
        let published = self.clock(timestamp.unsigned_abs() / 1_000_000).min(now);
        let print = fingerprint(body);
        if self.evidence.is_some() && !is_made_up(id) {
            self.note_named(queue, id, print);
            self.aliases.note(queue, id, print, timestamp / 1_000_000);
        }
        let id = &self.aliases.first(queue, id);
        if self.channel(queue).get(id).is_some_and(|known| known.body != print) {
            let earlier = self.channel(queue).remove(id);
            self.displaced.entry(queue.to_owned()).or_default().extend(earlier);
        }
        self.tell(|| News::Delivered(queue.to_owned(), print));
        self.deliveries += 1;
        let step =
            Step { at: now, party: Arc::clone(party), attempt: Some(attempts), place: self.deliveries };
        let new = || Delivered { id: *id, body: print, published, first: now, ..Delivered::default() };
        let known = self.channel(queue).entry(*id).or_insert_with(new);
        let is_first = known.steps.is_empty();
        let is_first_repeat = !is_first && !std::mem::replace(&mut known.repeated, true);
        known.attempts = attempts;
        known.step(step);
        if party.client == OUTSIDER {
            self.outside.begin_job(queue, id, print, is_first, now);
        }
        if let Some(key) = key_of(message.headers) {
            self.note_key(queue, id, key);
        }
        if is_first_repeat && self.repeats.len() < LISTED_MAX {
            let text =
                |bytes: &[u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(BODY_MAX)]).into_owned();
            self.repeats.push(Repeat { channel: queue.to_owned(), id: text(id), body: text(body) });
        }
    }

    pub fn begun(&mut self, queue: &str, id: &Id, at: u64) {
        let id = &self.aliases.first(queue, id);
        if let Some(message) = self.channel(queue).get_mut(id) {
            message.begun.get_or_insert(at);
        }
    }

    pub fn finished(&mut self, queue: &str, id: &Id, party: &Arc<Party>, now: u64) {
        let place = self.deliveries;
        let id = &self.aliases.first(queue, id);
        if party.client == OUTSIDER {
            self.outside.finish_job(queue, id, now);
        }
        if let Some(message) = self.channel(queue).get_mut(id) {
            message.finished.get_or_insert((now, message.attempts));
            message.step(Step { at: now, party: Arc::clone(party), attempt: None, place });
            let body = message.body;
            self.tell(|| News::Finished(queue.to_owned(), body));
        }
    }

    /// Like a FIN, an ack counts once it is sent.
    pub fn acked(&mut self, queue: &str, receipt: &str, party: &Arc<Party>, now: u64) {
        if let Some(id) = self.receipts.remove(receipt) {
            self.finished(queue, &id, party, now);
        }
    }

    /// Pass news on to the audit of the disks, if one is running.
    fn tell(&self, news: impl FnOnce() -> News) {
        if let Some(listener) = self.evidence.as_ref().and_then(|evidence| evidence.listener.as_ref()) {
            // It stops listening when the run is over.
            let _ = listener.send(news());
        }
    }

    pub fn message(&self, queue: &str, id: &Id) -> Option<&Delivered> {
        self.channels.get(queue)?.get(&self.aliases.first(queue, id))
    }

    /// The messages that a channel has delivered.
    pub fn messages(&self, queue: &str) -> impl Iterator<Item = &Delivered> + use<'_> {
        let displaced = self.displaced.get(queue).into_iter().flatten();
        self.channels.get(queue).into_iter().flat_map(BTreeMap::values).chain(displaced)
    }

    /// Each body for which a node has given `OK` to a producer's buffer, and when, in that order.
    pub(crate) fn forwarded(&self, producer: &Producer) -> impl Iterator<Item = (u64, u64)> {
        let own = self.publishes(&producer.topic).iter().filter(|it| it.party.client == producer.name);
        own.flat_map(|it| it.bodies.iter().map(|body| (*body, it.answered)))
    }

    /// The channels that have had a consumer and have messages left which they do not owe, each with their number.
    pub fn unfinished_follow_ups(&self) -> impl Iterator<Item = (&String, u64)> {
        let consumed = self.backlogs.iter().flatten().filter(|(queue, _)| self.channels.contains_key(*queue));
        let flowing = consumed.filter(|(_, it)| !it.is_behind && !it.is_paused && it.left > it.scheduled);
        flowing.map(|(queue, it)| (queue, it.left - it.scheduled))
    }

    /// The publishes to the topic of a `topic/channel`.
    pub fn publishes(&self, queue: &str) -> &[Publish] {
        self.acknowledged.get(topic_of(queue)).map_or(&[], Vec::as_slice)
    }
}

impl Party {
    /// The position of its node.
    pub fn position(&self, plan: &Plan) -> usize {
        plan.nodes.iter().position(|(name, _)| *name == self.node).unwrap_or_default()
    }
}

impl Delivered {
    /// When its wait ended: when work on it began, as far as that is known.
    pub(crate) fn waited_until(&self) -> u64 {
        self.begun.unwrap_or(0).max(self.first)
    }

    /// The place of its first delivery among all of the run.
    pub fn place(&self) -> u64 {
        self.steps.first().map_or(0, |step| step.place)
    }

    /// Whether the user's program has asked to get it again only after the time that a plan has to settle.
    pub fn is_put_off(&self, plan: &Plan) -> bool {
        matches!(
            self.setbacks.last(),
            Some((_, Setback::Failed { delay_ms, .. } | Setback::Returned { delay_ms }))
                if u128::from(*delay_ms) >= plan.settle.as_millis().max(1)
        )
    }

    fn step(&mut self, step: Step) {
        if self.steps.len() < STEPS_MAX {
            self.steps.push(step);
        }
    }
}

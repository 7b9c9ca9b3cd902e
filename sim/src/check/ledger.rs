//! The history of all nodes, sorted into messages, deliveries, connections, and the lives of the nodes. A message
//! belongs to its owner, which is the node where it was published, and is delivered wherever a consumer is.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bruit_plans::fault::{Detail, Fault};
use bruit_wire::MessageId;

use super::life::{Life, RETURNING};
use crate::{
    body::Key,
    history::{Conn, Event, Op, Record},
    plan::{Durability, Place, Plan, faults::Cut},
    record::Hit,
};

/// How long after a cut was healed links may still be lost because of it: a node that was declared dead must be
/// heard of again first.
const AFTERMATH: Duration = Duration::from_secs(10);
/// Others serve the messages of a node that is merely cut off no sooner than this.
const FAILOVER_AFTER_CUT: Duration = Duration::from_secs(4);

/// Datagrams lost per thousand, from which on nodes may take each other for dead.
const HEAVY_LOSS: u64 = 100;

/// How long other nodes may not know yet that a message is finished.
const COPIED: Duration = Duration::from_millis(100);

/// How long an answer, and the delivery that crosses with it, may be on their way.
const CROSSING: Duration = Duration::from_millis(6);

/// A history, prepared for the checkers.
#[derive(Debug)]
pub struct Ledger<'p> {
    /// The plan of the run.
    pub plan: &'p Plan,
    /// Every publishing command.
    pub ops: BTreeMap<Op, Operation>,
    /// The command that published each message.
    pub op_of: BTreeMap<Key, Op>,
    /// Every delivery, in order of arrival.
    pub deliveries: Vec<Delivery>,
    /// Indices of the deliveries of one message on one channel, in order of arrival.
    pub by_message: BTreeMap<(Place, Key), Vec<usize>>,
    /// Every consumer's connection.
    pub conns: BTreeMap<Conn, Consumer>,
    /// The life of every node.
    pub lives: Vec<Life>,
    /// Messages whose record had a bit flipped.
    pub suspects: BTreeSet<Key>,
    /// When consumers began to take everything that was left.
    pub draining_since: Option<Duration>,
    /// Nodes that did not stop, and drains that did not finish.
    pub stuck: Vec<String>,
    cuts: Vec<Cut>,
}

/// A publishing command.
#[derive(Debug)]
pub struct Operation {
    /// The node that owns its messages.
    pub owner: usize,
    /// The owner's process at that time.
    pub incarnation: u32,
    /// Index of the topic.
    pub topic: usize,
    /// The delay that DPUB asked for.
    pub delay: Option<Duration>,
    /// Its messages.
    pub keys: Vec<Key>,
    /// When it was sent.
    pub sent_at: Duration,
    /// How it ended.
    pub outcome: Outcome,
    /// When the outcome was known.
    pub ended_at: Option<Duration>,
}

/// How a publishing command ended.
#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The run or the connection ended first.
    Unanswered,
    /// OK, from this process of the node.
    Published(u32),
    /// An error.
    Refused(String),
}

/// A consumer's connection.
#[derive(Debug)]
pub struct Consumer {
    /// The node that it uses.
    pub node: usize,
    /// That node's process.
    pub incarnation: u32,
    /// The channel that it subscribed to.
    pub place: Place,
    /// When it subscribed.
    pub since: Duration,
    /// The message timeout that the node granted.
    pub msg_timeout: Duration,
    /// When the connection ended.
    pub left_at: Option<Duration>,
    /// The values of RDY, and when each was sent.
    pub ready: Vec<(Duration, u64)>,
}

/// A message that arrived at a consumer.
#[derive(Debug)]
pub struct Delivery {
    /// When it arrived.
    pub at: Duration,
    /// The message's owner, or the consumer's node if the message was never published.
    pub owner: usize,
    /// The consumer's node.
    pub node: usize,
    /// That node's process.
    pub incarnation: u32,
    /// The consumer's connection.
    pub conn: Conn,
    /// The consumer's channel.
    pub place: Place,
    /// The message's id.
    pub id: MessageId,
    /// Its delivery count.
    pub attempts: u16,
    /// Its time stamp.
    pub timestamp: i64,
    /// The key in its body, `None` if the body is damaged.
    pub key: Option<Key>,
    /// The consumer's answers, oldest first.
    pub answers: Vec<Answer>,
}

/// A consumer's answer to a delivery.
#[derive(Debug)]
pub struct Answer {
    /// When it was sent.
    pub at: Duration,
    /// The node's process at that time.
    pub incarnation: u32,
    /// Its kind.
    pub kind: AnswerKind,
    /// Whether the node refused it.
    pub refused: bool,
}

/// The kinds of answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AnswerKind {
    /// FIN.
    Finish,
    /// REQ with its delay.
    Requeue(Duration),
    /// TOUCH.
    Touch,
}

/// Whether replicas may serve an owner's messages at `time` because of `cut`.
fn fails_over(cut: &Cut, time: Duration) -> bool {
    (cut.since + FAILOVER_AFTER_CUT..cut.until + RETURNING).contains(&time)
}

impl<'p> Ledger<'p> {
    /// Sort `records`, which are in order of time.
    pub fn new(plan: &'p Plan, records: &[Record]) -> Self {
        let mut ledger = Self {
            plan,
            ops: BTreeMap::new(),
            op_of: BTreeMap::new(),
            deliveries: Vec::new(),
            by_message: BTreeMap::new(),
            conns: BTreeMap::new(),
            lives: plan.nodes.names().iter().map(|_| Life::default()).collect(),
            suspects: BTreeSet::new(),
            draining_since: None,
            stuck: Vec::new(),
            cuts: plan.faults.cuts(&plan.nodes),
        };
        let mut latest = BTreeMap::new();
        for record in records {
            ledger.lives[record.node].enter(plan, record);
            ledger.enter(record, &mut latest);
        }
        for operation in ledger.ops.values() {
            let synced = plan.topic(operation.topic).durability == Durability::Fsync;
            if synced && operation.outcome == Outcome::Published(operation.incarnation) {
                ledger.lives[operation.owner].witness(operation.incarnation, operation.sent_at);
            }
        }
        ledger
    }

    /// Return the command that published `key`, if any did.
    pub fn published_by(&self, key: Key) -> Option<&Operation> {
        self.ops.get(self.op_of.get(&key)?)
    }

    /// Return the set of messages that were delivered on each channel.
    pub fn delivered_keys(&self) -> BTreeMap<Place, BTreeSet<Key>> {
        let mut keys: BTreeMap<Place, BTreeSet<Key>> = BTreeMap::new();
        for delivery in &self.deliveries {
            keys.entry(delivery.place).or_default().extend(delivery.key);
        }
        keys
    }

    /// Whether a channel existed for the messages of `operation`.
    pub fn exists(&self, place: Place, operation: &Operation) -> bool {
        self.lives[operation.owner].knows(place, operation.incarnation, operation.sent_at)
    }

    /// Whether nothing can have broken the link between two nodes from `from` to `until`. If they are the same
    /// node, whether it lived throughout.
    pub fn held_together(&self, one: usize, other: usize, from: Duration, until: Duration) -> bool {
        self.lives[one].lived(from, until)
            && self.lives[other].lived(from, until)
            && (one == other || !self.was_cut(from, until))
    }

    /// Whether any two nodes may have lost touch from `from` to `until`.
    pub fn was_cut(&self, from: Duration, until: Duration) -> bool {
        self.cuts.iter().any(|cut| cut.since <= until && cut.until + AFTERMATH >= from)
    }

    /// Whether the link between just these two nodes held from `from` to `until`. Unlike
    /// [`held_together`](Self::held_together), this ignores cuts between others, which may only make a third node take over.
    pub fn stayed_linked(&self, one: usize, other: usize, from: Duration, until: Duration) -> bool {
        let parts = |fault: &Fault| match fault.detail {
            Detail::Datagrams { lost, damaged, .. } => lost + damaged >= HEAVY_LOSS,
            _ => fault.separates(one, other) || fault.separates(other, one),
        };
        let mut meanwhile = self
            .plan
            .faults
            .of_network()
            .filter(|fault| fault.at <= until && fault.end() + AFTERMATH >= from);
        self.lives[one].lived(from, until) && self.lives[other].lived(from, until) && !meanwhile.any(parts)
    }

    /// Whether a delivery came from a node that kept copies for its owner, and nothing can have happened to that node, or
    /// to the consumer's, until `until`.
    pub fn has_failed_over(&self, delivery: &Delivery, until: Duration) -> bool {
        let mut others = (0..self.lives.len()).filter(|node| *node != delivery.owner);
        self.lives[delivery.owner].was_away(delivery.at)
            && others.all(|node| self.held_together(node, delivery.node, delivery.at, until))
            && !self.was_cut(delivery.at, until)
    }

    /// Whether nothing can have broken the path of `delivery` from its arrival until `until`. A consumer at the
    /// owner depends on the owner's process alone. A consumer elsewhere also depends on its own node, and on the
    /// link. Those who serve the messages of a lost disk may take them back at any time, to serve more. And the
    /// owner may hear from another node that consumers have finished the message before.
    pub fn lasted(&self, delivery: &Delivery, until: Duration) -> bool {
        if self.lives.len() > 1 && self.was_finished(delivery) {
            return false;
        }
        let owner = &self.lives[delivery.owner];
        let process =
            delivery.key.and_then(|key| self.published_by(key)).map(|operation| operation.incarnation);
        let has_burnt = |(at, last): &(Duration, u32)| {
            process.is_some_and(|process| process <= *last) && *at <= delivery.at
        };
        if owner.may_be_failed_over(delivery.at) || owner.burnt.iter().any(has_burnt) {
            return false;
        }
        if delivery.owner == delivery.node {
            return self.lives[delivery.node].lasted(delivery.incarnation, until);
        }
        self.held_together(delivery.owner, delivery.node, delivery.at, until)
    }

    /// Whether consumers of the channel had finished the message before this delivery.
    fn was_finished(&self, delivery: &Delivery) -> bool {
        self.finishes(delivery).any(|(other, _)| other.at < delivery.at)
    }

    /// Return the deliveries of the same message on the same channel that were finished, and when.
    pub fn finishes(&self, delivery: &Delivery) -> impl Iterator<Item = (&Delivery, Duration)> {
        let all =
            delivery.key.and_then(|key| self.by_message.get(&(delivery.place, key))).into_iter().flatten();
        all.map(|index| &self.deliveries[*index]).filter_map(|other| {
            let finish =
                other.answers.iter().find(|answer| answer.kind == AnswerKind::Finish && !answer.refused)?;
            Some((other, finish.at))
        })
    }

    /// Whether `again` may be a copy that was on its way before `first`: the link was lost or time was up, and the
    /// owner gave the message to another consumer before the relay noticed. The owner has counted one more attempt
    /// since.
    pub fn is_stale(&self, first: &Delivery, again: &Delivery) -> bool {
        again.attempts < first.attempts
            && again.node != first.owner
            && !self.held_together(first.owner, again.node, first.at, again.at)
    }

    /// Whether `again` may come from a node that was cut off from the owner for so long that it serves the owner's messages,
    /// since before it heard that this one was finished `at` that time.
    pub fn missed_a_finish(&self, at: Duration, again: &Delivery) -> bool {
        again.node != again.owner
            && self
                .cuts
                .iter()
                .any(|cut| cut.since < at + COPIED && at < cut.until && fails_over(cut, again.at))
    }

    /// Whether a replica may have served a message that was published at `sent_at`.
    pub fn may_come_from_replica(&self, delivery: &Delivery, sent_at: Duration) -> bool {
        let owner = &self.lives[delivery.owner];
        owner.may_be_failed_over(delivery.at)
            || owner.burnt.iter().any(|(at, _)| (sent_at..=delivery.at).contains(at))
            || self.cuts.iter().any(|cut| fails_over(cut, delivery.at))
    }

    /// Return each delivery of a message on a channel, paired with the next one.
    pub fn pairs(&self) -> impl Iterator<Item = (&Delivery, &Delivery)> {
        let pairs = self.by_message.values().flat_map(|indices| indices.windows(2));
        pairs.map(|pair| (&self.deliveries[pair[0]], &self.deliveries[pair[1]]))
    }

    fn enter(&mut self, record: &Record, latest: &mut BTreeMap<(Conn, MessageId), usize>) {
        let (at, node, incarnation) = (record.at, record.node, record.incarnation);
        match &record.event {
            Event::Publish { op, topic, delay, keys } => {
                self.op_of.extend(keys.iter().map(|key| (*key, *op)));
                let operation = Operation {
                    owner: node,
                    incarnation,
                    topic: *topic,
                    delay: *delay,
                    keys: keys.clone(),
                    sent_at: at,
                    outcome: Outcome::Unanswered,
                    ended_at: None,
                };
                self.ops.insert(*op, operation);
            }
            Event::Published(op) => self.end(*op, Outcome::Published(incarnation), at),
            Event::Refused(op, why) => self.end(*op, Outcome::Refused(why.clone()), at),
            Event::Subscribed { conn, place, msg_timeout } => {
                let (place, msg_timeout, ready) = (*place, *msg_timeout, Vec::new());
                let consumer =
                    Consumer { node, incarnation, place, since: at, msg_timeout, left_at: None, ready };
                self.conns.insert(*conn, consumer);
            }
            Event::Ready(conn, count) => {
                self.conns.entry(*conn).and_modify(|consumer| consumer.ready.push((at, *count)));
            }
            Event::Left(conn) => {
                self.conns.entry(*conn).and_modify(|consumer| {
                    consumer.left_at.get_or_insert(at);
                });
            }
            Event::Delivered { .. } => self.deliver(record, latest),
            Event::Finish(conn, id) => self.answer(record, latest.get(&(*conn, *id)), AnswerKind::Finish),
            Event::Requeue(conn, id, delay) => {
                self.answer(record, latest.get(&(*conn, *id)), AnswerKind::Requeue(*delay));
            }
            Event::Touch(conn, id) => self.answer(record, latest.get(&(*conn, *id)), AnswerKind::Touch),
            Event::Complaint(conn, text) => self.complain(*conn, text),
            Event::Flipped(Hit::Messages(keys)) => self.suspects.extend(keys),
            Event::Draining => self.draining_since = Some(at),
            Event::Stuck(why) => self.stuck.push(why.clone()),
            _ => {}
        }
    }

    fn deliver(&mut self, record: &Record, latest: &mut BTreeMap<(Conn, MessageId), usize>) {
        let Event::Delivered { conn, id, attempts, timestamp, key } = record.event else { return };
        let Some(place) = self.conns.get(&conn).map(|consumer| consumer.place) else { return };
        let index = self.deliveries.len();
        let answers = latest.insert((conn, id), index).and_then(|before| self.crossed(before, record.at));
        if let Some(key) = key {
            self.by_message.entry((place, key)).or_default().push(index);
        }
        self.deliveries.push(Delivery {
            at: record.at,
            owner: key.and_then(|key| self.published_by(key)).map_or(record.node, |op| op.owner),
            node: record.node,
            incarnation: record.incarnation,
            conn,
            place,
            id,
            attempts,
            timestamp,
            key,
            answers: answers.into_iter().collect(),
        });
    }

    /// Take back a late answer to the delivery at `index` that crossed with the next delivery, at `at`. The node
    /// had taken the message back and sent it to the same consumer again, so it counts the answer for the new
    /// delivery.
    fn crossed(&mut self, index: usize, at: Duration) -> Option<Answer> {
        let delivery = &mut self.deliveries[index];
        let time_out = delivery.at + self.conns.get(&delivery.conn)?.msg_timeout;
        let crosses = |answer: &mut Answer| {
            answer.kind != AnswerKind::Touch && answer.at > time_out && answer.at + CROSSING >= at
        };
        delivery.answers.pop_if(crosses)
    }

    fn answer(&mut self, record: &Record, delivery: Option<&usize>, kind: AnswerKind) {
        if let Some(delivery) = delivery.and_then(|index| self.deliveries.get_mut(*index)) {
            let (at, incarnation) = (record.at, record.incarnation);
            delivery.answers.push(Answer { at, incarnation, kind, refused: false });
        }
    }

    fn end(&mut self, op: Op, outcome: Outcome, at: Duration) {
        self.ops.entry(op).and_modify(|operation| {
            operation.outcome = outcome;
            operation.ended_at = Some(at);
        });
    }

    /// Mark the answer that a complaint such as `E_FIN_FAILED FIN <id> failed ...` is about: the latest one of its
    /// kind on this connection that is not marked yet.
    fn complain(&mut self, conn: Conn, text: &str) {
        let mut words = text.split(' ').skip(1);
        let (Some(command), Some(id)) = (words.next(), words.next()) else { return };
        let id = id.as_bytes().first_chunk::<16>().and_then(MessageId::from_hex);
        let about = |answer: &Answer| match answer.kind {
            AnswerKind::Finish => command == "FIN",
            AnswerKind::Requeue(_) => command == "REQ",
            AnswerKind::Touch => command == "TOUCH",
        };
        let of_conn = self.deliveries.iter_mut().filter(|d| d.conn == conn && Some(d.id) == id);
        let answers = of_conn.flat_map(|delivery| &mut delivery.answers);
        if let Some(answer) = answers.filter(|answer| about(answer) && !answer.refused).last() {
            answer.refused = true;
        }
    }
}

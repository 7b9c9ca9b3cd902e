//! Hand-made histories for the tests of the checkers.

use std::time::Duration;

use bruit_machine::dice::Dice;
use bruit_sweep::Finding;
use bruit_wire::MessageId;

use super::Ledger;
use crate::{
    body::Key,
    history::{Conn, Down, Event, Op, Record},
    plan::{Channel, Durability, Place, Plan, Setting, Topic},
};

/// A lasting channel of a topic that is synced.
pub(super) const ORDERS: Place = Place { topic: 0, channel: 0 };

/// An ephemeral channel of the same topic.
pub(super) const TAIL: Place = Place { topic: 0, channel: 1 };

/// A channel of a topic that is synced and has no ephemeral channel.
pub(super) const FIRST: Place = Place { topic: 1, channel: 0 };

/// The other channel of that topic.
pub(super) const SECOND: Place = Place { topic: 1, channel: 1 };

/// The channel of a topic that is only written.
pub(super) const WRITTEN: Place = Place { topic: 2, channel: 0 };

const NODES: usize = 3;

/// A history in the making, of three nodes. Message `key` has the id `key`, with its owner as the tag.
pub(super) struct Scene {
    pub(super) plan: Plan,
    records: Vec<Record>,
    processes: [u32; NODES],
    conns: Vec<(Conn, usize)>,
    owners: Vec<(Key, usize)>,
    now: Duration,
    ops: Op,
}

impl Scene {
    pub(super) fn new() -> Self {
        let mut plan = Plan::new(Setting::Relay, &mut Dice::new(1));
        let channel = |name: &str| Channel { name: name.to_owned(), ephemeral: name.ends_with("#ephemeral") };
        let topic = |name: &str, durability, channels: &[&str]| Topic {
            name: name.to_owned(),
            durability,
            channels: channels.iter().map(|name| channel(name)).collect(),
        };
        plan.nodes.members = NODES;
        plan.topics = vec![
            topic("orders", Durability::Fsync, &["archive", "tail#ephemeral"]),
            topic("others", Durability::Fsync, &["first", "second"]),
            topic("clicks", Durability::Os, &["archive"]),
        ];
        plan.clients.trouble_per_mille = 0;
        plan.faults.end = Duration::from_secs(60);
        let mut scene = Self {
            plan,
            records: Vec::new(),
            processes: [0; NODES],
            conns: Vec::new(),
            owners: Vec::new(),
            now: Duration::from_secs(1),
            ops: 0,
        };
        (0..NODES).for_each(|node| scene.start(node));
        scene
    }

    pub(super) fn found(&self, check: fn(&Ledger<'_>) -> Vec<Finding>) -> Vec<&'static str> {
        check(&Ledger::new(&self.plan, &self.records)).iter().map(|finding| finding.invariant).collect()
    }

    pub(super) fn event(&mut self, node: usize, event: Event) {
        let incarnation = self.processes[node];
        self.records.push(Record { at: self.now, node, incarnation, event });
    }

    pub(super) fn wait(&mut self, millis: u64) {
        self.now += Duration::from_millis(millis);
    }

    /// Cut nodes 0 and 1 off from each other during this time, in milliseconds.
    pub(super) fn cut(&mut self, since: u64, until: u64) {
        let line = format!("partition node0 from node1 for {}ms", until - since);
        self.plan.faults.list.clear();
        self.plan.faults.add(Duration::from_millis(since), &line);
    }

    /// Record that `node` holds a channel.
    pub(super) fn known(&mut self, node: usize, place: Place) {
        self.event(node, Event::Known { place, held: true });
    }

    /// Let `owner` acknowledge messages of the first topic.
    pub(super) fn ok(&mut self, owner: usize, keys: &[Key]) {
        self.ok_to(owner, ORDERS, keys);
    }

    /// Let `owner` acknowledge messages of the topic of `place`.
    pub(super) fn ok_to(&mut self, owner: usize, place: Place, keys: &[Key]) {
        let op = self.publish(owner, place, keys);
        self.event(owner, Event::Published(op));
    }

    pub(super) fn publish(&mut self, owner: usize, place: Place, keys: &[Key]) -> Op {
        self.send(owner, place.topic, keys, None)
    }

    pub(super) fn defer(&mut self, owner: usize, key: Key, millis: u64) -> Op {
        self.send(owner, 0, &[key], Some(Duration::from_millis(millis)))
    }

    pub(super) fn subscribe(&mut self, node: usize, place: Place) -> Conn {
        let conn = Conn::try_from(self.conns.len()).unwrap_or(0) + 1;
        self.conns.push((conn, node));
        self.event(node, Event::Subscribed { conn, place, msg_timeout: Duration::from_secs(1) });
        self.event(node, Event::Ready(conn, 100));
        conn
    }

    pub(super) fn deliver(&mut self, conn: Conn, key: Key, attempts: u16) {
        let id = self.id(key);
        self.of_conn(conn, Event::Delivered { conn, id, attempts, timestamp: 0, key: Some(key) });
    }

    pub(super) fn finish(&mut self, conn: Conn, key: Key) {
        self.of_conn(conn, Event::Finish(conn, self.id(key)));
    }

    pub(super) fn requeue(&mut self, conn: Conn, key: Key, millis: u64) {
        self.of_conn(conn, Event::Requeue(conn, self.id(key), Duration::from_millis(millis)));
    }

    pub(super) fn touch(&mut self, conn: Conn, key: Key) {
        self.of_conn(conn, Event::Touch(conn, self.id(key)));
    }

    pub(super) fn complain(&mut self, conn: Conn, command: &str, key: Key) {
        let id = self.id(key).to_hex();
        let id = String::from_utf8_lossy(&id);
        let text = format!("E_{command}_FAILED {command} {id} failed ID not in flight");
        self.of_conn(conn, Event::Complaint(conn, text));
    }

    /// Take `node` down, and its connections with it, and start it again.
    pub(super) fn down(&mut self, node: usize, down: Down) {
        self.event(node, Event::Down(down));
        for (conn, at) in self.conns.clone() {
            if at == node {
                self.event(node, Event::Left(conn));
            }
        }
        self.wait(30);
        self.start(node);
    }

    /// Destroy `node` with its disk, and start an empty one in its place.
    pub(super) fn burn(&mut self, node: usize) {
        self.event(node, Event::Down(Down::Power));
        self.event(node, Event::Burnt);
        self.wait(30);
        self.start(node);
    }

    fn start(&mut self, node: usize) {
        self.processes[node] += 1;
        self.event(node, Event::Started);
    }

    fn id(&self, key: Key) -> MessageId {
        let owner = self.owners.iter().find(|(other, _)| *other == key).map_or(0, |(_, owner)| *owner);
        MessageId::new(u16::try_from(owner).unwrap_or(0), key)
    }

    fn of_conn(&mut self, conn: Conn, event: Event) {
        let node = self.conns.iter().find(|(other, _)| *other == conn).map_or(0, |(_, node)| *node);
        self.event(node, event);
    }

    fn send(&mut self, owner: usize, topic: usize, keys: &[Key], delay: Option<Duration>) -> Op {
        self.ops += 1;
        self.owners.extend(keys.iter().map(|key| (*key, owner)));
        self.event(owner, Event::Publish { op: self.ops, topic, delay, keys: keys.to_vec() });
        self.ops
    }
}

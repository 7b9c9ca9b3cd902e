//! What all parts of a run share: the plan, the faults in force, where the nodes are, and who is connected.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    ops::RangeInclusive,
    sync::Weak,
    time::Duration,
};

use bruit_env::Env;
use bruit_plans::fault::{Detail, Fault, Kind, Target};
use parking_lot::Mutex;
use rustix::process::Pid;
use tokio::{
    sync::{Notify, mpsc, oneshot},
    time::Instant,
};

use crate::{
    amqp,
    bit_rate::BitRate,
    conduct::Manner,
    cpu_share::CpuShare,
    ledger::{Id, Ledger, fingerprint},
    line::{Direction, Lines},
    message::Message,
    plan::{Plan, Producer, topic_of},
    sidecars::Sidecars,
    traffic::Meter,
};

/// Simulated nodes and their clones begin with lower ports.
const SPARE_PORTS: RangeInclusive<u16> = 30_000..=u16::MAX;

pub(crate) struct Board {
    pub(crate) plan: Plan,
    /// The world outside the nodes. No fault applies to it.
    pub(crate) env: Env,
    pub(crate) now: Mutex<Conditions>,
    pub(crate) ledger: Mutex<Ledger>,
    pub(crate) amqp: Mutex<amqp::Shared>,
    pub(crate) sidecars: Mutex<Sidecars>,
    pub(crate) lines: Mutex<Lines>,
    pub(crate) meter: Mutex<Meter>,
    changed: Notify,
}

#[derive(Default)]
pub(crate) struct Conditions {
    /// The faults in force, by their positions in the schedule.
    pub(crate) faults: BTreeMap<usize, Fault>,
    /// The addresses of the nodes that are running. They change with each start.
    pub(crate) running: BTreeMap<usize, Addresses>,
    /// Where each node that has ever run listened for gossip last.
    pub(crate) last_gossip: BTreeMap<usize, SocketAddr>,
    /// The nodes that the plan has yet to add.
    pub(crate) absent: BTreeSet<usize>,
    /// When a failing disk last gave each node an error.
    pub(crate) disk_errors: BTreeMap<usize, Instant>,
    /// The nodes that have exited because of that, and what they said.
    pub(crate) exited: BTreeMap<usize, String>,
    /// The free bytes that each node has last found on its disk.
    pub(crate) free_bytes: BTreeMap<usize, u64>,
    /// The node whose disk is being copied.
    pub(crate) frozen: Option<usize>,
    /// The nodes that run from another binary: their processes, and all ids that they have had.
    pub(crate) children: BTreeMap<usize, Pid>,
    pub(crate) ids: BTreeMap<String, usize>,
    /// The node that has each UDP port.
    pub(crate) udp_ports: BTreeMap<u16, usize>,
    /// How many spare ports simulated nodes have got.
    spare_ports_taken: usize,
    /// The node that announces each TCP port.
    pub(crate) tcp_ports: BTreeMap<u16, usize>,
    /// The same for HTTP.
    pub(crate) http_ports: BTreeMap<u16, usize>,
    /// Where each node really accepts NSQ connections.
    pub(crate) listening: BTreeMap<usize, SocketAddr>,
    /// Open connections, by number.
    pub(crate) clients: BTreeMap<u64, Client>,
    /// How many connections there have been.
    pub(crate) connections: u64,
    /// When each node last got one.
    pub(crate) connected_at: BTreeMap<usize, Instant>,
    /// The faults that have met a client, by position.
    pub(crate) met: BTreeSet<usize>,
    /// The channels whose next ack over HTTP a `disconnect` is waiting for.
    pub(crate) acks_to_drop: BTreeSet<String>,
    /// The plan's consumers that are pushed to, by `topic/channel`.
    pub(crate) applications: BTreeMap<String, Application>,
    /// How often they have failed at a message, by channel, id and attempt.
    pub(crate) failed_pushes: BTreeMap<(String, Id, u16), u8>,
}

/// Both ends of the line in which calls wait. The consumers share the second one, so it closes when the last of them stops.
pub(crate) type Application =
    (mpsc::UnboundedSender<Call>, Weak<tokio::sync::Mutex<mpsc::UnboundedReceiver<Call>>>);

/// A pushed message, and where to say whether its work has succeeded.
pub(crate) struct Call {
    pub(crate) message: Message,
    pub(crate) reply: oneshot::Sender<bool>,
}

/// Where one process of a node is reached.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Addresses {
    pub(crate) http: SocketAddr,
    pub(crate) gossip: SocketAddr,
    /// When it became ready.
    pub(crate) since: Instant,
}

/// A connection through a fault proxy.
#[derive(Default)]
pub(crate) struct Client {
    pub(crate) node: usize,
    /// The producer whose buffer has opened it.
    pub(crate) buffer: Option<String>,
    /// Its `topic/channel`.
    pub(crate) consumes: Option<String>,
    /// Any others. Only AMQP has several consumers on one connection.
    pub(crate) consumes_too: BTreeSet<String>,
    pub(crate) publishes: BTreeSet<String>,
    /// The moment for which a `disconnect` is waiting to close it.
    pub(crate) cut: Option<Cut>,
    pub(crate) manner: Manner,
}

/// The two worst moments for a consumer to lose its connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cut {
    /// The work is done, and the node never hears of it.
    AtFin,
    /// The work has just begun, and another consumer gets the same message.
    AtDelivery,
}

impl Board {
    pub(crate) fn new(plan: Plan, env: Env) -> Self {
        let mut ledger = Ledger::default();
        ledger.evidence = plan.is_audited.then(Default::default);
        Self {
            plan,
            env,
            now: Mutex::default(),
            ledger: ledger.into(),
            amqp: Mutex::default(),
            sidecars: Mutex::default(),
            lines: Mutex::default(),
            meter: Mutex::default(),
            changed: Notify::new(),
        }
    }

    /// Start a task that outlives the nodes' processes.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.env.spawn.spawn(Box::pin(task));
    }

    /// Milliseconds since the plan began.
    pub(crate) fn clock(&self) -> u64 {
        self.ledger.lock().clock(self.env.wall_ms())
    }

    /// Await a producer's `publish` of these bodies. No tap sees one that goes to a buffer, so that is recorded here.
    pub(crate) async fn publishing<T, E>(
        &self,
        producer: &Producer,
        bodies: &[Vec<u8>],
        publish: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        if producer.buffer.is_none() {
            return publish.await;
        }
        let (name, bodies) = (&producer.name, Vec::from_iter(bodies.iter().map(|body| fingerprint(body))));
        let sent = self.clock();
        self.ledger.lock().buffers.entry(name.clone()).or_default().note_sent(&bodies, sent);

        let outcome = publish.await;
        if outcome.is_ok() {
            let now = self.clock();
            self.ledger.lock().buffers.entry(name.clone()).or_default().note_accepted(&bodies, now);
        } else if self.sidecars.lock().buffer_of(name).is_some_and(|it| it.obstacle().is_some()) {
            self.ledger.lock().refused += 1;
        }
        outcome
    }

    /// How long a packet between two nodes takes now.
    pub(crate) fn transit(&self, from: usize, to: usize) -> Duration {
        let delay = self.now.lock().delays_of(from).map(|fault| fault.by).find(|by| !by.is_zero());
        // A clone is in the zone of its original.
        let nodes = self.plan.nodes.len();
        self.plan.latency(from % nodes, to % nodes) + delay.unwrap_or_default()
    }

    /// The lines that limit the packets from one node to another now.
    pub(crate) fn path(&self, from: usize, to: usize) -> Vec<(Direction, BitRate)> {
        let now = self.now.lock();
        let rate = |node: usize| {
            let throttled = now.delays_of(node).filter_map(|fault| fault.link_rate);
            throttled.chain(self.plan.link_rate_of(node % self.plan.nodes.len())).min()
        };
        let ends = [(Direction::From(from), rate(from)), (Direction::To(to), rate(to))];
        ends.into_iter()
            .filter(|_| from != to)
            .filter_map(|(direction, rate)| Some((direction, rate?)))
            .collect()
    }

    /// How long the lines between two nodes hold up a packet that is sent now, unless they drop it.
    pub(crate) fn try_send(&self, from: usize, to: usize, bytes: usize) -> Option<Duration> {
        let path = self.path(from, to);
        self.lines.lock().try_send(&path, bytes, Instant::now())
    }

    /// Whether the next datagram from a node is lost.
    pub(crate) fn loses_datagram(&self, from: usize) -> bool {
        let percent = self.now.lock().delays_of(from).map(|fault| fault.losing).max().unwrap_or(0);
        percent > 0 && u32::from_le_bytes(self.env.random()) % 100 < percent.into()
    }

    /// What arrives of a datagram from a node, if a clause `with` loses, doubles or damages some.
    pub(crate) fn garble(&self, from: usize, datagram: &[u8]) -> Vec<Vec<u8>> {
        let below = |bound: u64| u64::from_le_bytes(self.env.random()) % bound;
        let mut arriving = vec![datagram.to_vec()];
        for fault in self.now.lock().delays_of(from) {
            let Detail::Datagrams { lost, doubled, damaged, longest } = fault.detail else { continue };
            if below(1000) < lost || !(1..=longest).contains(&(datagram.len() as u64)) {
                return Vec::new();
            }
            if below(1000) < damaged {
                arriving[0][below(datagram.len() as u64) as usize] ^= 1 << below(8);
            }
            if below(1000) < doubled {
                arriving.push(datagram.to_vec());
            }
        }
        arriving
    }

    /// The position of a node's clone. It is beyond those of the plan, so no fault names it.
    pub(crate) fn clone_of(&self, node: usize) -> usize {
        self.plan.nodes.len() + node
    }

    /// A simulated port that no node has had. They come round again after some 17,000 new hosts.
    pub(crate) fn spare_port(&self) -> u16 {
        let taken = &mut self.now.lock().spare_ports_taken;
        *taken += 1;
        SPARE_PORTS.start() + (*taken % SPARE_PORTS.len()) as u16
    }

    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut Conditions) -> T) -> T {
        let result = change(&mut self.now.lock());
        self.changed.notify_waiters();
        result
    }

    pub(crate) async fn until(&self, holds: impl Fn(&Conditions) -> bool) {
        loop {
            let changed = self.changed.notified();
            if holds(&self.now.lock()) {
                return;
            }
            changed.await;
        }
    }
}

impl Conditions {
    /// The fault of this kind that a node suffers from.
    pub(crate) fn on_node(&self, node: usize, kind: Kind) -> Option<&Fault> {
        self.faults.values().find(|fault| fault.kind == kind && fault.nodes().contains(&node))
    }

    /// The same, unless it has a clause `with`, which the disk itself carries out.
    pub(crate) fn plain_on_node(&self, node: usize, kind: Kind) -> Option<&Fault> {
        self.faults
            .values()
            .find(|it| it.kind == kind && it.nodes().contains(&node) && it.detail == Detail::Plain)
    }

    /// Whether a partition of QUIC alone stops the datagrams from a node to a port of another.
    pub(crate) fn cuts_quic(&self, from: usize, to: usize, port: u16) -> bool {
        self.faults.values().any(|fault| fault.detail == Detail::QuicOnly && fault.separates(from, to))
            && self.last_gossip.get(&to).is_some_and(|gossip| gossip.port() != port)
    }

    fn delays_of(&self, node: usize) -> impl Iterator<Item = &Fault> {
        self.faults.values().filter(move |fault| fault.kind.delays() && fault.nodes().contains(&node))
    }

    /// What each thread of a node gets, if its host is slow.
    pub(crate) fn cpu_share(&self, node: usize) -> Option<CpuShare> {
        self.delays_of(node).filter_map(|fault| fault.cpu_share).min()
    }

    /// Whether a node's host has stopped answering.
    pub(crate) fn is_dark(&self, node: usize) -> bool {
        self.faults.values().any(|fault| fault.cuts_power() && fault.nodes().contains(&node))
    }

    /// Whether packets pass from one node to another.
    pub(crate) fn connects(&self, from: usize, to: usize) -> bool {
        let is_cut = self.faults.values().any(|fault| {
            fault.kind == Kind::Partition && fault.detail == Detail::Plain && fault.separates(from, to)
        });
        !is_cut && !self.is_dark(from) && !self.is_dark(to)
    }

    /// Whether the buffer of a producer reaches no node.
    pub(crate) fn cuts_off_buffer(&self, producer: &str) -> bool {
        self.faults.values().any(|fault| fault.kind == Kind::Partition && fault.hits_buffer_of(producer))
    }

    /// Whether nothing passes on a connection. Clients stay on the side of their node when nodes are partitioned.
    pub(crate) fn is_blocked(&self, connection: u64) -> bool {
        self.on_client(connection).any(|fault| match fault.kind {
            Kind::Partition => fault.nodes().is_empty(),
            // A buffer runs on until the disk operation that its power cut is aimed at.
            _ => fault.cuts_power() && !fault.nodes().is_empty(),
        })
    }

    /// How late the node's answers are on a connection.
    pub(crate) fn delay(&self, connection: u64) -> Duration {
        self.on_client(connection).filter(|fault| fault.kind.delays()).map(|fault| fault.by).sum()
    }

    fn on_client(&self, connection: u64) -> impl Iterator<Item = &Fault> {
        let client = self.clients.get(&connection);
        self.faults.values().filter(move |fault| client.is_some_and(|client| client.is_hit_by(fault)))
    }
}

impl Client {
    pub(crate) fn add_queue(&mut self, queue: &str) {
        if self.consumes.get_or_insert_with(|| queue.to_owned()) != queue {
            self.consumes_too.insert(queue.to_owned());
        }
    }

    /// Each `topic/channel` that it consumes.
    pub(crate) fn queues(&self) -> impl Iterator<Item = &String> {
        self.consumes.iter().chain(&self.consumes_too)
    }

    pub(crate) fn is_hit_by(&self, fault: &Fault) -> bool {
        match &fault.target {
            Target::Consumers(_) => self.queues().any(|queue| fault.hits_consumers_of(queue)),
            Target::Producers(topic) => {
                self.publishes.iter().any(|it| topic.as_ref().is_none_or(|topic| it == topic))
            }
            Target::Buffer(producer) => self.buffer.as_ref() == Some(producer),
            Target::Queue(queue) => match (&self.consumes, &queue.channel) {
                (Some(_), Some(_)) => self.queues().any(|it| *it == fault.name),
                (Some(_), None) => self.queues().any(|it| topic_of(it) == queue.topic),
                (None, channel) => channel.is_none() && self.publishes.contains(&queue.topic),
            },
            _ => fault.nodes().contains(&self.node),
        }
    }
}

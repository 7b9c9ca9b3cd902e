//! The plan: a mesh, its load, what fails when, and what the user expects.

mod bindings;
mod bodies;
mod broadcast;
mod buffers;
mod changes;
mod features;
mod homes;
mod keys;
mod network;
mod nodes;
mod push;
mod rate;
mod reader;
mod scale;
mod settings;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bruit_config::{Config, Options};
use bruit_fetch::escaped;
use bruit_policy::{Policies, Policy, bounds::Bounds};
use bruit_wire::show_duration;

pub use self::{
    bindings::{Bindings, ExchangeKind},
    bodies::Oversized,
    keys::MessageKey,
    nodes::Binary,
    push::Down,
};
pub use crate::fault::SQS_CHANNEL;
use crate::{
    fault::{Fault, Kind, Queue},
    figure::Figure,
};

/// The keys that a plan has besides `topics` and `policies`, separated by spaces.
pub const KEYS: &str = "length settle seed faults expect audit recovery nodes regions round_trips hosts settings producers consumers readers bindings";

/// A node that is silent for this long is given up.
pub const TIMEOUT: Duration = Duration::from_secs(5);
/// How long a node has to be up before others can be expected to know and use it.
pub(crate) const KNOWN_AFTER_MS: u64 = 5000;
/// How long nodes may take to find and use each other again after a fault. They try their seeds every 15 s.
pub(crate) const HEAL_MS: u64 = 20_000;
/// How long a publish waits at a node while its topic has no home.
pub(crate) const HOME_WAIT: Duration = Duration::from_secs(10);
/// How long an AMQP consumer may hold a message, unless the policy `lease` says otherwise.
pub(crate) const AMQP_LEASE_MS: u64 = 30 * 60_000;
/// The bytes that a key adds to a message at most, besides the name of its producer.
pub const KEY_BYTES: usize = 80;

/// A checked plan.
#[derive(Debug, Clone, Default)]
pub struct Plan {
    /// The path of its file.
    pub name: String,
    /// How long faults and the plan's producers go on.
    pub length: Duration,
    /// How long consumers then have to finish what is left.
    pub settle: Duration,
    /// Whether that is the user's word, and not the default.
    pub names_settle: bool,
    /// Whether its nodes may [run for a while](Self::warm_up) before it begins.
    pub(crate) may_warm_up: bool,
    /// The seed to use if the user names none.
    pub seed: Option<u64>,
    /// The name and the zone of each node.
    pub nodes: Vec<(String, String)>,
    /// The settings that all nodes share.
    pub config: Config,
    options: Options,
    /// The size of each simulated disk.
    pub disk: Option<u64>,
    /// What differs on some nodes, by position.
    own: BTreeMap<usize, nodes::Own>,
    /// How long a sync takes, and a packet from one zone to another.
    pub sync: Duration,
    pub(crate) distance: Duration,
    network: network::Network,
    pub(crate) mode: Mode,
    /// Whether the mesh itself is checked, and not only what clients get.
    pub is_audited: bool,
    /// Whether that audit also reads the disks and asks `bruit doctor`, every few seconds.
    pub is_inspected: bool,
    /// Whether that audit has the check `recovery`. It is off unless the plan asks for it.
    pub judges_recovery: bool,
    /// The topics that exist from the start.
    pub(crate) topics: Vec<String>,
    /// Its channels, as `topic/channel`. They exist from the start, unless a fault is to create them.
    pub channels: Vec<String>,
    /// The requests that create its policies, topics and channels.
    pub setup: Vec<String>,
    pub(crate) policies: Vec<Policy>,
    pub faults: Vec<Fault>,
    pub random: Option<Intensity>,
    pub producers: Vec<Producer>,
    pub consumers: Vec<Consumer>,
    /// The topics that a client reads from a position.
    pub readers: Vec<String>,
    pub bindings: Vec<Bindings>,
    /// The worst figures that still pass, and the lines that say so.
    pub(crate) expect: BTreeMap<Figure, (u64, usize)>,
    /// Its text without `length`, `seed` and `faults`.
    rest: String,
}

/// How a plan is run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Mode {
    /// By `bruit dev --chaos`, with this many `nodes` unless the plan names them.
    Real { nodes: usize, has_program: bool },
    /// By `bruit simulate`.
    #[default]
    Simulation,
    /// Simulated in a Rust test, which brings its own clients.
    Test,
}

/// Which faults the seed draws, and how often.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Intensity {
    Mild,
    Rough,
    /// One round of all that a job and a publish have to survive.
    Jobs,
}

/// How a client and a node talk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Protocol {
    #[default]
    Nsq,
    /// The client publishes or pulls over HTTP.
    Http,
    /// The node posts messages to the client.
    Push,
    Sqs,
    Amqp,
}

#[derive(Debug, Clone)]
pub struct Producer {
    pub name: String,
    pub protocol: Protocol,
    pub topic: String,
    /// The topic that it names in its publishes. Routes lead from there to `topic`, if that is another one.
    /// Over AMQP that other one is an exchange.
    pub via: String,
    pub per_second: f64,
    pub size: usize,
    /// How many messages it collects before it publishes them.
    pub batch: usize,
    /// Bodies to publish in turn. If there are none, bodies are numbered.
    pub bodies: Arc<[String]>,
    file: Option<bodies::BodyFile>,
    /// The line of its table in the plan.
    pub line: usize,
    pub keys: Vec<MessageKey>,
    /// For how long each message is deferred.
    pub defer: Duration,
    /// How many of a hundred messages it publishes again after their `OK`.
    pub repeats: u64,
    /// The nodes that it runs beside. `None` if it uses all nodes from afar.
    pub beside: Option<Vec<usize>>,
    /// Whether it reaches the nodes through sidecars.
    pub(crate) has_sidecar: bool,
    /// The size of its buffer, if it has one sidecar that buffers.
    pub buffer: Option<u64>,
}

#[derive(Debug, Clone, Default)]
pub struct Consumer {
    pub name: String,
    /// `topic/channel`. In a group with [`broadcast`], a star stands for what differs among its processes.
    pub queue: String,
    pub count: u64,
    /// The nodes that it tries before all others.
    pub preferred: Vec<usize>,
    pub takes: Duration,
    pub ready: u64,
    pub reconnect: Duration,
    /// After how many messages another process takes its place.
    pub replaced_after: Option<u64>,
    /// How many of a hundred deliveries it requeues.
    pub fails: u64,
    /// How many of a hundred messages it requeues each time.
    pub poison: u64,
    /// Whether the nodes that push to it can ask if it is well.
    pub has_health: bool,
    pub protocol: Protocol,
    pub down: Down,
    /// Whether each of its processes has an ephemeral channel of its own.
    pub is_broadcast: bool,
    /// Whether it reaches the nodes through sidecars.
    pub has_sidecar: bool,
}

impl Consumer {
    /// One consumer with the default settings.
    pub fn new(name: &str, queue: &str) -> Self {
        let (name, queue) = (name.to_owned(), queue.to_owned());
        Self { name, queue, count: 1, ready: 25, reconnect: Duration::from_secs(1), ..Self::default() }
    }
}

impl Plan {
    /// Whether the client of this name has a sidecar. A consumer's name ends with its number in its group.
    pub fn has_sidecar(&self, client: &str) -> bool {
        let group = client.rsplit_once(' ').map_or(client, |(group, _)| group);
        self.producers.iter().any(|it| it.has_sidecar && it.name == client)
            || self.consumers.iter().any(|it| it.has_sidecar && it.name == group)
    }

    /// Whether the plan destroys a data directory, or some of what is in it.
    pub fn destroys_data(&self) -> bool {
        let harms = |kind: Kind| {
            kind.harms_disk()
                || matches!(kind, Kind::Clone | Kind::Empty | Kind::Delete | Kind::Skip | Kind::Cancel)
        };
        self.changes().next().is_some()
            || self
                .faults
                .iter()
                .flat_map(Fault::steps)
                .any(|fault| harms(fault.kind) || fault.original().is_some())
    }

    /// When a fault creates a `topic/channel` that does not exist until then. One that is deleted first is only made again.
    pub fn created_at(&self, queue: &str) -> Option<Duration> {
        let steps = self.faults.iter().flat_map(|fault| fault.steps().map(|step| (fault.at, step)));
        let about = steps.filter(|(_, it)| it.name == queue && (it.creates() || it.kind == Kind::Delete));
        about.min_by_key(|(at, _)| *at).filter(|(_, first)| first.creates()).map(|(at, _)| at)
    }

    /// Whether a `topic/channel` exists from the start.
    pub fn begins_with(&self, queue: &str) -> bool {
        self.channels.iter().any(|it| it == queue) && self.created_at(queue).is_none()
    }

    /// The requests that create what exists from the start.
    pub fn first_requests(&self) -> Vec<&String> {
        let late = self.channels.iter().filter(|queue| !self.begins_with(queue));
        let late = Vec::from_iter(late.map(|queue| format!("?{}", Queue::named(queue).query())));
        self.setup.iter().filter(|target| !late.iter().any(|query| target.ends_with(query))).collect()
    }

    /// Whether one of its producers sends to a topic through SQS's API.
    pub fn sends_over_sqs(&self, topic: &str) -> bool {
        self.producers.iter().any(|it| it.topic == topic && it.protocol == Protocol::Sqs)
    }

    /// The topic in which a publish counts that names this one.
    pub fn destination<'a>(&'a self, named: &'a str) -> &'a str {
        self.producers.iter().find(|it| it.via == named).map_or(named, |it| &it.topic)
    }

    /// The topics from which routes lead the plan's messages to this one.
    pub(crate) fn sources(&self, topic: &str) -> impl Iterator<Item = &str> {
        self.producers.iter().filter(move |it| it.topic == topic && it.via != topic).map(|it| it.via.as_str())
    }

    /// Whether the plan brings producers of its own.
    pub fn has_producers(&self) -> bool {
        !self.producers.is_empty()
    }

    /// Whether the plan brings consumers of its own.
    pub fn has_consumers(&self) -> bool {
        !self.consumers.is_empty()
    }

    /// Whether a `topic/channel` has consumers of the plan, and is not paused.
    pub(crate) fn keeps_consuming(&self, queue: &str) -> bool {
        let pauses = format!("/pause?topic={}", escaped(topic_of(queue)));
        self.consumers.iter().any(|it| it.queue == queue) && !self.setup.iter().any(|it| it.contains(&pauses))
    }

    /// How many messages its producers publish.
    pub fn messages(&self) -> u64 {
        self.producers.iter().map(|producer| self.messages_of(producer)).sum()
    }

    fn messages_of(&self, producer: &Producer) -> u64 {
        (producer.per_second * self.length.as_millis() as f64 / 1000.0) as u64
    }

    /// `jobs` may overrun. A file that has lines for the plan's length must not begin again for that.
    pub fn most_messages_of(&self, producer: &Producer) -> usize {
        let lines = producer.bodies.len();
        let may_overrun = self.random == Some(Intensity::Jobs) && !self.is_simulated();
        if may_overrun && lines > 0 && lines as u64 >= self.messages_of(producer) {
            lines
        } else {
            usize::MAX
        }
    }

    /// How many deliveries a run makes, if each message is delivered once to each channel of its topic.
    pub fn deliveries(&self) -> u64 {
        let channels = |topic: &str| {
            self.channels.iter().filter(|queue| topic_of(queue) == topic).count()
                + self.broadcast_channels(topic)
        };
        let each = self.producers.iter().map(|it| self.messages_of(it) * channels(&it.topic).max(1) as u64);
        each.fold(0, u64::saturating_add) / self.bundle()
    }

    /// The same plan with exactly these faults, except for restores that have lost their backup.
    #[must_use]
    pub fn with_faults(&self, faults: Vec<Fault>) -> Self {
        let faults = faults.iter().filter(|fault| !fault.lacks_backup(&faults)).cloned().collect();
        Self { faults, random: None, ..self.clone() }
    }

    /// The text of a plan that repeats the run of `seed`.
    pub fn to_toml(&self, seed: u64) -> String {
        let faults: String = self.schedule(seed).iter().map(|it| format!("    {:?},\n", it.line())).collect();
        format!(
            "seed = {seed}\nlength = {:?}\nfaults = [\n{faults}]\n{}",
            show_duration(self.length),
            self.rest
        )
    }

    pub const fn is_simulated(&self) -> bool {
        !matches!(self.mode, Mode::Real { .. })
    }

    /// Whether the run is about a program of the user, which may also be started by hand.
    pub fn tests_program(&self) -> bool {
        matches!(self.mode, Mode::Real { has_program, .. } if has_program || self.consumers.is_empty())
    }

    /// Whether the user's program meets the faults of `jobs`.
    pub fn aims_at_jobs(&self) -> bool {
        self.tests_program() && self.random == Some(Intensity::Jobs)
    }

    /// Whether a producer gives each message an idempotency key, as bruit's clients do. Only the user's program reads it.
    pub fn sends_keys(&self, producer: &Producer) -> bool {
        let longest = producer.bodies.iter().map(String::len).max().unwrap_or(producer.size);
        let needed = longest + producer.name.len() + KEY_BYTES;
        self.tests_program()
            && !producer.keys.iter().any(MessageKey::is_idempotency_key)
            && (0..self.nodes.len()).all(|node| needed <= self.config_of(node).limits.max_msg_size)
    }

    /// The policies that decide for a `topic/channel`, one for each key.
    pub(crate) fn policies_of(&self, queue: &str) -> Vec<Policy> {
        let all = Policies::new(self.policies.iter().cloned());
        let mut deciding = all.about(topic_of(queue), queue.split_once('/').map(|(_, channel)| channel));
        deciding.dedup_by_key(|policy| &policy.key);
        deciding.into_iter().cloned().collect()
    }

    /// The value of the policy with this key that decides for a `topic/channel`.
    pub fn policy(&self, queue: &str, key: &str) -> Option<String> {
        // Most plans have no such policy, and matching them all takes time.
        self.policies.iter().find(|it| it.key == key)?;
        self.policies_of(queue).into_iter().find(|it| it.key == key).map(|it| it.value)
    }

    /// The `expire` and `max-depth` of a `topic/channel`, without declared defaults.
    pub(crate) fn bounds(&self, queue: &str) -> Bounds {
        let (topic, channel) = queue.split_once('/').unwrap_or_default();
        self.policies_named(&["expire", "max-depth"]).bounds(topic, channel)
    }

    /// Whether the `max-attempts` of a `topic/channel` drops what has failed too often.
    pub(crate) fn drops_at_last_attempt(&self, queue: &str) -> bool {
        let (topic, channel) = queue.split_once('/').unwrap_or_default();
        self.policies_named(&["max-attempts"]).max_attempts(topic, channel).drop
    }

    fn policies_named(&self, keys: &[&str]) -> Policies {
        Policies::new(self.policies.iter().filter(|it| keys.contains(&it.key.as_str())).cloned())
    }

    /// The most copies that any policy asks for.
    pub fn most_copies(&self) -> usize {
        let policies = self.policies.iter().filter(|policy| policy.key == "copies");
        policies.filter_map(|policy| policy.value.parse().ok()).max().unwrap_or(0)
    }

    /// The nodes in the order in which the client with this `number` tries them. Clients are dealt to the zones in
    /// turn, and prefer their own.
    pub fn nearest(&self, number: usize) -> Vec<usize> {
        let all = Vec::from_iter(0..self.nodes.len());
        let zones = Vec::from_iter(all.chunk_by(|one, next| self.nodes[*one].1 == self.nodes[*next].1));
        let turns = zones.iter().cycle().skip(number % zones.len()).take(zones.len());
        turns
            .flat_map(|zone| zone.iter().cycle().skip(number / zones.len()).take(zone.len()))
            .copied()
            .collect()
    }
}

/// Whether the SQS queue of a topic is a FIFO queue.
pub fn is_fifo(topic: &str) -> bool {
    topic.ends_with(".fifo")
}

/// How long a producer waits for the answer to a publish.
pub fn publish_timeout(plan: &Plan, topic: &str) -> Duration {
    if plan.has_home(plan.destination(topic)) { HOME_WAIT + TIMEOUT } else { TIMEOUT }
}

/// How often the nodes are asked about their replicas. An audit of the clients alone is meant to be cheap.
pub const fn sample_ms(plan: &Plan) -> u64 {
    if plan.is_audited && !plan.is_inspected { 3000 } else { 500 }
}

/// The topic of a `topic/channel`.
pub fn topic_of(queue: &str) -> &str {
    queue.split('/').next().unwrap_or_default()
}

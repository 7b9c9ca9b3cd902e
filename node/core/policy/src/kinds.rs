//! The table of all policies. Every list of them derives from it. Pure.
//!
//! A new policy is a row of [`KINDS`], a [`Value`], and a method of [`Policies`] that reads it. Gossip, commands and
//! HTTP carry it as text.

use std::sync::Arc;

use bruit_journal::Durability;
use bruit_wire::TopicName;

use self::{
    Scope::{Channel, Topic},
    Strictness::{Filter, History, Keeps, Limit},
    Trait::{Declarable, DropsAtOnce, GoesByClock, ReadsMessages, WaitsForTrust},
};
use super::{
    Backoff, DEAD_TO, Dedupe, HOME, Keep, MaxAttempts, Only, Order, Policies, QUOTA, Rate, SIZES, STORE,
    Sort, TIME_MAX, UNCLAIMED, UNUSED,
    bounds::{self, Then},
    plain_key, retries, routes, scaled, span, throttle, unattended, written,
};

/// Most copies that a policy may ask for.
pub(super) const COPIES_MAX: usize = 7;

/// In the order in which the help lists them.
#[rustfmt::skip]
pub(super) const KINDS: &[Kind] = &[
    kind("backoff", Channel, (retries::backoff, written::range), Keeps, &[Declarable],
        "how long a failed message waits: \"1s 10m\" for a second at first, then twice as long each time up to ten \
         minutes, or 30s for always the same"),
    kind("concurrency", Channel, (throttle::concurrency, written::unchanged), Keeps, &[Declarable],
        "how many messages of a channel may be in flight in the whole mesh, such as 5"),
    kind("copies", Topic, (copies, written::unchanged), Keeps, &[],
        "1 to keep messages only on the node that takes them, up to 7 for at least that many nodes, or \
         default for as many nodes as --copies says"),
    kind(DEAD_TO, Channel, (dead_to, written::unchanged), Keeps, &[],
        "the topic to which dead letters move on, such as failures"),
    kind("dedupe", Topic, (dedupe, written::time_and_key), Filter, &[Declarable, ReadsMessages],
        "for how long a publish with the same key as an earlier one adds nothing, such as \"5m by json:/id\""),
    kind("durability", Topic, (durability, written::unchanged), Keeps, &[],
        "what OK promises: fsync, or os to leave it to the operating system when messages reach the disk"),
    kind("expire", Channel, (bounds::expire, written::limit), Limit,
        &[Declarable, DropsAtOnce, WaitsForTrust, GoesByClock],
        "how old a message may be: 10m to drop what is older, or \"10m dead\" to make dead letters of it"),
    kind("fair", Channel, (|it| Sort::parse(Sort::Fair, it), written::unchanged), Keeps,
        &[Declarable, ReadsMessages],
        "the key whose values take turns, so that none waits for another's backlog, such as \"by json:/tenant\""),
    kind(HOME, Topic, (|it| either(it, "one", "any").map(Value::Home), written::unchanged), Keeps,
        &[Declarable],
        "one to have a single node store all publishes, so that order, dedupe and max-depth apply in the whole mesh, or any \
         to store each at the node that takes it. order and dedupe imply one"),
    kind("keep", Topic, (keep, written::times_or_sizes), History, &[Declarable, DropsAtOnce, WaitsForTrust, GoesByClock],
        "how long or how much to keep of what everybody is done with: 7d, 50GiB, or \"7d 50GiB\""),
    kind("lease", Channel, (retries::lease, written::time), Keeps, &[Declarable],
        "how long a worker that consumes over HTTP has for a message, such as 5m, up to 12h"),
    kind("max-attempts", Channel, (max_attempts, written::limit), Limit, &[Declarable, WaitsForTrust],
        "after how many failed deliveries a message is a dead letter, such as 5, or \"5 drop\" to drop it"),
    kind("max-depth", Channel, (bounds::max_depth, written::limit), Limit, &[Declarable, DropsAtOnce, WaitsForTrust],
        "how many messages may wait: \"100000 refuse\" to refuse publishes then, \"100000 drop\" to drop the oldest, or \
         \"100000 dead\" to make dead letters of them"),
    kind("only", Channel, (only, written::unchanged), Filter, &[Declarable, DropsAtOnce, WaitsForTrust, ReadsMessages],
        "which messages a channel gets, such as \"json:/country = de,at\" or \"header:type ~ order.*\": the others are finished unseen"),
    kind("order", Channel, (order, written::unchanged), Keeps, &[Declarable, ReadsMessages],
        "which messages to deliver one after the other: all, or those with the same key, such as \"by json:/customer\""),
    kind("priority", Channel, (|it| Sort::parse(Sort::Priority, it), written::unchanged), Keeps,
        &[Declarable, ReadsMessages],
        "where a message has a number, of which the highest is delivered first, such as \"by header:priority\""),
    kind(QUOTA, Topic, (|it| bytes(it).map(Value::Quota), written::one_size), Keeps, &[],
        "how much all matching topics together may store on a node before their publishes are refused, such as 10GiB"),
    kind("rate", Channel, (throttle::rate, throttle::written_rate), Keeps, &[Declarable],
        "how many deliveries a channel may make in the whole mesh, with a unit of time, such as 100/s, 30/m or 5/10s"),
    kind("start", Channel, (start, written::time_ago), Keeps, &[Declarable],
        "where a new channel begins: first, or -1h for what was published in the last hour"),
    kind(STORE, Topic, (|it| either(it, "on", "off").map(Value::Store), written::unchanged), Keeps, &[],
        "off for a topic that only passes its messages on by routes, or on"),
    kind(UNCLAIMED, Topic, (|it| unattended::limit(Value::Unclaimed, it), written::time), Limit,
        &[Declarable, DropsAtOnce, WaitsForTrust, GoesByClock],
        "how long messages wait for a first channel while their topic has none, such as 10m (at least 1s), or off"),
    kind(UNUSED, Channel, (|it| unattended::limit(Value::Unused, it), written::time), Limit,
        &[Declarable, DropsAtOnce],
        "after how long without a consumer a channel is deleted with its messages, such as 1h (at least 1s), or off"),
];

/// One row of the table.
#[derive(Debug)]
pub struct Kind {
    pub(super) key: &'static str,
    pub(super) scope: Scope,
    pub(super) parse: Parse,
    pub(super) write: Write,
    pub(super) strictness: Strictness,
    traits: &'static [Trait],
    /// What to write as its value.
    pub(super) help: &'static str,
}

/// Reads a value as it is stored.
type Parse = fn(&str) -> Option<Value>;
/// Turns a value as people type it into one that [`Parse`] reads. What it does not understand stays as it is.
type Write = fn(&str) -> String;

/// What a policy's pattern names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Topic,
    Channel,
}

/// Which of two values loses what the other keeps. A declaration must not tighten a policy unnoticed.
#[derive(Debug, Clone, Copy)]
pub(super) enum Strictness {
    /// Neither: the policy never drops or deletes.
    Keeps,
    /// The one with the lower [`Value::dropping_limit`].
    Limit,
    /// The one that lets fewer messages through. Any is stricter than none.
    Filter,
    /// The one that retains less. None is stricter than any.
    History,
}

/// What other parts of the node ask about a policy.
#[derive(Debug, Clone, Copy)]
pub enum Trait {
    /// An application may declare it. The others decide where messages are stored, which is left to operators.
    Declarable,
    /// Setting it can remove messages that are stored already, so a preview counts those.
    DropsAtOnce,
    /// It does not act while the node is [unsure](super::standing) of its policies.
    WaitsForTrust,
    /// Nor while the node's clock disagrees with its peers'.
    GoesByClock,
    /// It looks into messages, so a preview tries it on some.
    ReadsMessages,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Value {
    Backoff(Backoff),
    /// Its text is for somebody else to read.
    Carried,
    Concurrency(u64),
    /// How many nodes keep each message; `None` for as many as `--copies` says.
    Copies(Option<usize>),
    DeadTo(TopicName),
    Dedupe(Arc<Dedupe>),
    Durability(Durability),
    /// In ms.
    Expire(u64, Then),
    /// Whether the topic has one.
    Home(bool),
    Keep(Keep),
    /// In ms.
    Lease(u32),
    MaxAttempts(MaxAttempts),
    MaxDepth(u64, Then),
    Only(Arc<Only>),
    Order(Arc<Order>),
    /// In bytes.
    Quota(u64),
    Rate(Rate),
    Sort(Arc<Sort>),
    /// How long ago, in ms.
    Start(u64),
    Store(bool),
    /// In ms, like the next. `None` if it is off.
    Unclaimed(Option<u64>),
    Unused(Option<u64>),
}

impl Value {
    /// The age, depth or attempt at which messages leave their queue, and what becomes of them.
    pub(super) fn dropping_limit(&self) -> Option<(u64, Then)> {
        use Value::*;
        match self {
            Expire(limit, then) | MaxDepth(limit, then) => Some((*limit, *then)),
            Unclaimed(limit) | Unused(limit) => limit.map(|limit| (limit, Then::Drop)),
            MaxAttempts(max) => Some((max.attempts.into(), if max.drop { Then::Drop } else { Then::Dead })),
            Backoff(_) | Carried | Concurrency(_) | Copies(_) | DeadTo(_) | Dedupe(_) | Durability(_)
            | Home(_) => None,
            Keep(_) | Lease(_) | Only(_) | Order(_) | Quota(_) | Rate(_) | Sort(_) | Start(_) | Store(_) => {
                None
            }
        }
    }
}

const fn kind(
    key: &'static str,
    scope: Scope,
    (parse, write): (Parse, Write),
    strictness: Strictness,
    traits: &'static [Trait],
    help: &'static str,
) -> Kind {
    Kind { key, scope, parse, write, strictness, traits, help }
}

impl Kind {
    /// The row of a key, which may be that of a default.
    pub fn of(key: &str) -> Option<&'static Self> {
        Self::named(plain_key(key))
    }

    pub(super) fn named(key: &str) -> Option<&'static Self> {
        KINDS.iter().find(|kind| kind.key == key)
    }

    pub fn is_for_topics(&self) -> bool {
        self.scope == Topic
    }

    pub const fn has(&self, wanted: Trait) -> bool {
        let mut rest = self.traits;
        while let [first, others @ ..] = rest {
            if *first as u8 == wanted as u8 {
                return true;
            }
            rest = others;
        }
        false
    }
}

impl Trait {
    /// Whether the policy with this key has it, also as a default.
    pub fn is_of(self, key: &str) -> bool {
        Kind::of(key).is_some_and(|kind| kind.has(self))
    }
}

/// All keys with their help.
pub(super) const fn keys() -> [(&'static str, &'static str); KINDS.len()] {
    let (mut keys, mut at) = ([("", ""); KINDS.len()], 0);
    while at < KINDS.len() {
        keys[at] = (KINDS[at].key, KINDS[at].help);
        at += 1;
    }
    keys
}

pub(super) const fn declarable_count() -> usize {
    let (mut count, mut rest) = (0, KINDS);
    while let [kind, others @ ..] = rest {
        (count, rest) = (count + kind.has(Declarable) as usize, others);
    }
    count
}

pub(super) const fn declarable() -> [&'static str; declarable_count()] {
    let (mut keys, mut count, mut rest) = ([""; declarable_count()], 0, KINDS);
    while let [kind, others @ ..] = rest {
        if kind.has(Declarable) {
            keys[count] = kind.key;
            count += 1;
        }
        rest = others;
    }
    keys
}

impl Policies {
    /// The value that decides for a topic, or for one of its channels, among those that `pick` takes.
    pub(super) fn decided<'a, T>(
        &'a self,
        topic: &str,
        channel: Option<&str>,
        pick: impl Fn(&'a Value) -> Option<T>,
    ) -> Option<T> {
        self.index
            .candidates(topic, channel.into())
            .find_map(|(policy, value)| pick(value).filter(|_| policy.is_about(topic, channel)))
    }

    pub fn durability(&self, topic: &str) -> Option<Durability> {
        self.decided(topic, None, |it| {
            if let Value::Durability(durability) = it { Some(*durability) } else { None }
        })
    }

    /// How far back a new channel begins, in ms.
    pub fn start(&self, topic: &str, channel: &str) -> Option<u64> {
        self.decided(topic, Some(channel), |it| if let Value::Start(ago) = it { Some(*ago) } else { None })
    }

    pub fn max_attempts(&self, topic: &str, channel: &str) -> MaxAttempts {
        let found = self.decided(topic, Some(channel), |it| {
            if let Value::MaxAttempts(max) = it { Some(*max) } else { None }
        });
        found.unwrap_or_default()
    }
}

fn either(value: &str, yes: &str, no: &str) -> Option<bool> {
    [yes, no].contains(&value).then_some(value == yes)
}

fn bytes(value: &str) -> Option<u64> {
    scaled(value, &SIZES).filter(|bytes| *bytes > 0)
}

fn copies(value: &str) -> Option<Value> {
    let copies = value.parse().ok().filter(|copies| (1..=COPIES_MAX).contains(copies));
    (copies.is_some() || value == "default").then_some(Value::Copies(copies))
}

fn dead_to(value: &str) -> Option<Value> {
    routes::target_of(value).ok().map(Value::DeadTo)
}

fn dedupe(value: &str) -> Option<Value> {
    Dedupe::parse(value).map(|dedupe| Value::Dedupe(Arc::new(dedupe)))
}

fn durability(value: &str) -> Option<Value> {
    either(value, "fsync", "os")
        .map(|syncs| Value::Durability(if syncs { Durability::Fsync } else { Durability::Os }))
}

fn only(value: &str) -> Option<Value> {
    Only::parse_filter(value).map(|only| Value::Only(Arc::new(only)))
}

fn order(value: &str) -> Option<Value> {
    Order::parse(value).map(|order| Value::Order(Arc::new(order)))
}

fn max_attempts(value: &str) -> Option<Value> {
    let (attempts, then) = value.split_once(' ').unwrap_or((value, "dead"));
    let attempts = attempts.parse().ok().filter(|attempts| *attempts > 0)?;
    let drop = match then {
        "dead" => false,
        "drop" => true,
        _ => return None,
    };
    Some(Value::MaxAttempts(MaxAttempts { attempts, drop }))
}

fn start(value: &str) -> Option<Value> {
    let ago = if value == "first" { Some(u64::MAX) } else { span(value.strip_prefix('-')?) };
    ago.filter(|ago| *ago > 0).map(Value::Start)
}

fn keep(value: &str) -> Option<Value> {
    let mut keep = Keep::default();
    for part in value.split(' ') {
        match (span(part).filter(|age| (1..=TIME_MAX).contains(age)), bytes(part)) {
            (Some(age), _) if keep.age.is_none() => keep.age = Some(age),
            (_, Some(bytes)) if keep.bytes.is_none() => keep.bytes = Some(bytes),
            _ => return None,
        }
    }
    Some(Value::Keep(keep))
}

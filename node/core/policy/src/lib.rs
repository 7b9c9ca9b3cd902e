//! What users want of all topics or channels whose names match a pattern. Pure.
//!
//! A policy is a pattern, a key and a value, such as `orders/*`, `max-attempts` and `5`. Each key is decided alone: by the
//! pattern whose topic has most characters that are not `*`, then by its channel, then by the alphabet. So a policy for one
//! queue covers one for many, and two policies never mix. Only a [`Quota`] applies beside all others that match.

pub mod amqp;
pub mod bounds;
mod carried;
mod clearance;
mod comparison;
mod conditions;
mod date;
mod declared;
mod deduplication;
mod doubts;
mod home;
mod index;
mod key;
mod keyed;
mod kinds;
pub mod moves;
mod patterns;
mod quota;
mod retries;
mod routes;
mod sort;
pub mod standing;
mod strictness;
mod throttle;
mod touched;
mod trial;
mod unattended;
mod written;

use std::{
    cmp::Reverse,
    sync::{Arc, OnceLock},
};

use bruit_journal::{matches, replay::DEAD_SUFFIX};
use bruit_wire::SharedMap;

use self::{
    bounds::Then,
    index::Index,
    kinds::{COPIES_MAX, KINDS, Value},
    patterns::Channels,
};

pub use self::{
    carried::AMQP_DEAD_LETTERS,
    clearance::Clearance,
    comparison::Comparison,
    conditions::Conditions,
    declared::{DECLARABLE, default_key, plain_key},
    deduplication::Dedupe,
    home::{Gate, Gates, HOME, HomeRule, Implied, SQS_DEDUPE, SQS_GROUP, SQS_HOME},
    index::{group_of, named_topic},
    key::{Key, Keyed, Pointer, json_at},
    keyed::{Only, Order},
    kinds::{Kind, Trait},
    quota::{QUOTA, Quota},
    retries::{Backoff, LEASE_MAX},
    routes::{
        AND, DEAD_ID, DEAD_TO, MESSAGE_OVERHEAD, Reached, Route, STORE, TARGETS_MAX, TooWide, When, is_route,
        is_source,
    },
    sort::{ARRANGEMENTS, Sort},
    strictness::{is_part_of, is_stricter, widened},
    throttle::{Rate, Throttle},
    touched::Touched,
    trial::Trial,
    unattended::{UNCLAIMED, UNUSED},
};

/// What a policy may decide, with what is to be written.
pub const KEYS: [(&str, &str); KINDS.len()] = kinds::keys();
/// Longest time that a policy may name: ten years, in ms.
const TIME_MAX: u64 = 3650 * 86_400_000;
/// Units of time in ms, and of size in bytes.
const TIMES: [(&str, u64); 6] =
    [("ms", 1), ("s", 1000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000), ("w", 604_800_000)];
const SIZES: [(&str, u64); 5] =
    [("B", 1), ("KiB", 1 << 10), ("MiB", 1 << 20), ("GiB", 1 << 30), ("TiB", 1 << 40)];

/// A policy as users write it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Policy {
    /// A topic, or a topic and a channel, as the key demands, with `*` for any run of characters.
    pub pattern: String,
    /// What it decides.
    pub key: String,
    /// How.
    pub value: String,
}

/// How often a channel delivers a message that fails.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MaxAttempts {
    /// The last delivery; 0 for no end.
    pub attempts: u16,
    /// Whether the message is dropped then, and not a dead letter.
    pub drop: bool,
}

/// What a topic keeps of the messages that all its channels are done with.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Keep {
    /// Those published within this time, in ms.
    pub age: Option<u64>,
    /// The newest ones that take this many bytes.
    pub bytes: Option<u64>,
}

/// All policies.
#[derive(Debug, Default)]
pub struct Policies {
    index: Index,
    keeps_all: bool,
    most_copies: usize,
    have_bounds: bool,
    /// Shared with the policies that these were [made from](Self::with_groups), unless what replicas keep has changed.
    copying: Arc<()>,
    /// By topic. They are the mesh's state, and no user's wish.
    gates: SharedMap<Arc<str>, Arc<Gates>>,
    /// The topics of which the mesh has a channel that [implies a home](Self::orders_any).
    ordered: SharedMap<Arc<str>, ()>,
    home_rule: Arc<HomeRule>,
    /// Made when it is first asked for.
    dead_letter_exchanges: OnceLock<amqp::dead_letters::Upstream>,
}

impl Policy {
    /// Parse the value.
    ///
    /// # Errors
    /// Something is wrong with the policy. The error says what to write.
    pub fn check(&self) -> Result<(), String> {
        self.parse().map(drop)
    }

    fn parse(&self) -> Result<Value, String> {
        let Self { pattern, key, value } = self;
        if is_route(key) {
            return Route::of(self).map(|_| Value::Carried);
        }
        if self.is_default() && !pattern.contains('*') {
            let plain = self.plain();
            return match (Kind::of(key).is_some_and(Kind::is_for_topics), pattern.contains('/')) {
                (true, true) => Err(format!("{} is for topics: declare it without a channel", plain.key)),
                (false, false) => Err(format!("{} is for channels: name one", plain.key)),
                _ => plain.parse(),
            };
        }
        let allowed = |c: char| c.is_ascii_alphanumeric() || "._-#*/".contains(c);
        let slashes = pattern.matches('/').count();
        if pattern.is_empty() || slashes > 1 || !pattern.chars().all(allowed) {
            let example = glob_for(pattern).map(|glob| format!(", as in {glob}")).unwrap_or_default();
            return Err(format!(
                "{pattern:?} is not a pattern: write the name of a topic, or TOPIC/CHANNEL, with * for any \
                 characters{example}"
            ));
        }
        let kind = Kind::named(key);
        let Some(what) =
            kind.map(|it| it.help).or(carried::is_carried(key).then_some("what SQS or AMQP has written"))
        else {
            let names = KEYS.map(|(name, _)| name);
            return Err(format!("there is no policy {key:?}: there are {}", names.join(", ")));
        };
        let is_for_topics = kind.is_some_and(Kind::is_for_topics) || amqp::is_part(key, amqp::EXCHANGE);
        if is_for_topics != (slashes == 0) {
            let (of, example) = if is_for_topics { ("topics", "orders") } else { ("channels", "orders/*") };
            return Err(format!("{key} is for {of}: write a pattern such as {example}"));
        }
        if key == DEAD_TO {
            check_dead_to(pattern, value)?;
        }
        let parsed = kind.map_or((!value.is_empty()).then_some(Value::Carried), |kind| (kind.parse)(value));
        parsed.ok_or_else(|| format!("{key} cannot be {value:?}: write {what}"))
    }

    /// How early the policy decides.
    fn rank(&self) -> impl Ord {
        let weight = |part: &str| Reverse(part.chars().filter(|c| *c != '*').count());
        let (topic, channel) = self.pattern.split_once('/').unwrap_or((&self.pattern, ""));
        (weight(topic), weight(channel), self.pattern.as_str())
    }

    /// Whether its pattern matches a topic, or channels that the topic may have.
    pub fn matches_topic(&self, topic: &str) -> bool {
        matches(self.pattern.split_once('/').map_or(&self.pattern, |(topics, _)| topics), topic)
    }

    /// Whether it makes dead letters.
    pub fn makes_dead_letters(&self) -> bool {
        self.parse().is_ok_and(|value| matches!(value.dropping_limit(), Some((_, Then::Dead))))
    }

    /// Whether it makes a full channel refuse the publishes of its topic.
    pub fn refuses_publishes(&self) -> bool {
        matches!(self.parse(), Ok(Value::MaxDepth(_, Then::Refuse)))
    }

    /// Whether it decides for a topic or channel, unless another one does.
    pub fn is_about(&self, topic: &str, channel: Option<&str>) -> bool {
        match (self.pattern.split_once('/'), channel) {
            (None, _) => matches(&self.pattern, topic),
            (Some((topics, channels)), Some(channel)) => {
                // `orders/*` speaks of channels, not of their dead letters.
                let is_meant = !channel.ends_with(DEAD_SUFFIX) || channels.ends_with(DEAD_SUFFIX);
                is_meant && matches(topics, topic) && matches(channels, channel)
            }
            (Some(_), None) => false,
        }
    }
}

/// The topic in which nodes record the events of the mesh.
pub const EVENTS: &str = bruit_wire::auth::EVENTS;
/// The topic in which nodes record what applications have said about dead letters.
pub const ERRORS: &str = bruit_wire::auth::ERRORS;
/// What each node keeps of either, unless a policy names that very topic.
const EVENTS_KEEP: Keep = Keep { age: Some(30 * 86_400_000), bytes: Some(16 << 20) };

impl Policies {
    /// Those of `policies` that this version understands.
    pub fn new(policies: impl Iterator<Item = Policy>) -> Self {
        Self::summed_up(Index::new(policies), false, Arc::default())
    }

    /// The same policies, with new ones in the place of all of these [groups](group_of). This parses no others again.
    #[must_use]
    pub fn with_groups<'a>(&self, changed: impl Iterator<Item = (&'a str, Vec<Policy>)>) -> Self {
        fn about_copies<'a>(index: &'a Index, group: &str) -> impl Iterator<Item = &'a Value> {
            index.group(group).map(|(_, value)| value).filter(|value| {
                matches!(value, Value::Keep(_) | Value::Copies(_) | Value::Home(_) | Value::Dedupe(_))
            })
        }
        let (mut index, mut copying) = (self.index.clone(), Arc::clone(&self.copying));
        for (group, policies) in changed {
            index.replace(group, policies);
            if !about_copies(&index, group).eq(about_copies(&self.index, group)) {
                copying = Arc::default();
            }
        }
        self.with_index(index, copying)
    }

    /// The same policies, with these routes set or removed. Each is given as its source, and its policy's key and value.
    #[must_use]
    pub fn with_routes<'a>(
        &self,
        changed: impl Iterator<Item = (&'a str, &'a str, Option<&'a str>)>,
    ) -> Self {
        let mut index = self.index.clone();
        changed.for_each(|(source, key, value)| index.routes.set(source, key, value));
        self.with_index(index, Arc::clone(&self.copying))
    }

    fn with_index(&self, index: Index, copying: Arc<()>) -> Self {
        let (gates, ordered, home_rule) = (self.gates.clone(), self.ordered.clone(), self.home_rule());
        Self { gates, ordered, home_rule, ..Self::summed_up(index, self.keeps_all, copying) }
    }

    fn summed_up(index: Index, keeps_all: bool, copying: Arc<()>) -> Self {
        let (most_copies, have_bounds) = (index.most_copies(), index.has_bounds());
        Self { index, keeps_all, most_copies, have_bounds, copying, ..Self::default() }
    }

    /// Whether replicas have to have the same under other policies. May say no although they do.
    pub fn copy_like(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.copying, &other.copying) && self.keeps_all == other.keeps_all
    }

    /// The policies whose pattern names this very topic, without routes and defaults.
    pub fn naming(&self, topic: &str) -> impl Iterator<Item = &Policy> + use<'_> {
        self.index.naming(topic).iter().map(|(policy, _)| policy)
    }

    /// The same policies, but if `keeps_all`, every topic of users retains all its history.
    #[must_use]
    pub fn keeping_all(self, keeps_all: bool) -> Self {
        Self { keeps_all, ..self }
    }

    /// Whether [all history is retained](Self::keeping_all).
    pub const fn keeps_all(&self) -> bool {
        self.keeps_all
    }

    /// The policies about a topic, or also about one of its channels, by key. The first of each key decides, and covers the
    /// others.
    pub fn about(&self, topic: &str, channel: Option<&str>) -> Vec<&Policy> {
        let about = self
            .index
            .candidates(topic, channel.into())
            .map(|(policy, _)| policy)
            .filter(|policy| policy.is_about(topic, channel));
        let mut about: Vec<&Policy> = about.collect();
        about.sort_by_key(|policy| policy.key.clone());
        about
    }

    /// What is retained of a topic, on its owner and on replicas: what `keep` says, or else the messages whose repeats the next
    /// home has to recognise.
    pub fn history(&self, topic: &str) -> Option<Keep> {
        let is_bruits = topic == EVENTS || topic == ERRORS;
        if self.keeps_all && !is_bruits {
            return Some(Keep::default());
        }
        let keep = self.written_keep(topic);
        keep.or(is_bruits.then_some(EVENTS_KEEP))
            .or_else(|| self.kept_for_dedupe(topic).filter(|_| self.has_home(topic)))
    }

    /// What an owner retains: the topic's history, or else the messages from which `dedupe` recovers after a restart.
    pub fn keep(&self, topic: &str) -> Option<Keep> {
        self.history(topic).or_else(|| self.kept_for_dedupe(topic))
    }

    /// The topic's policy `keep`, whatever is retained beyond it.
    pub fn written_keep(&self, topic: &str) -> Option<Keep> {
        self.index.candidates(topic, Channels::None).find_map(|(policy, value)| match value {
            Value::Keep(_) if topic == EVENTS && policy.pattern != EVENTS => None,
            Value::Keep(keep) if policy.is_about(topic, None) => Some(*keep),
            _ => None,
        })
    }

    /// The messages from which `dedupe` recovers its keys. They are retained even if `keep` asks for less.
    pub fn kept_for_dedupe(&self, topic: &str) -> Option<Keep> {
        Some(Keep { age: Some(self.dedupe(topic)?.within), bytes: None })
    }

    /// How many nodes keep a topic's messages, if a policy says so. `default` is the value of `--copies`.
    pub fn copies(&self, topic: &str, default: usize) -> Option<usize> {
        self.decided(topic, None, |it| {
            if let Value::Copies(copies) = it { Some(copies.unwrap_or(default)) } else { None }
        })
    }

    /// The most copies that any policy asks for.
    pub const fn most_copies(&self) -> usize {
        self.most_copies
    }
}

impl MaxAttempts {
    /// Whether a message that has failed so often is not delivered again.
    pub const fn is_reached(self, attempts: u16) -> bool {
        self.attempts > 0 && attempts >= self.attempts
    }
}

/// The mistakes in a value of `dead-to` that have words of their own.
fn check_dead_to(pattern: &str, target: &str) -> Result<(), String> {
    if named_topic(pattern) == Some(target) {
        return Err(format!(
            "every channel of {target} would get those dead letters again: name another topic, or run bruit dead redrive"
        ));
    }
    routes::target_of(target).map(drop)
}

/// The pattern that was probably meant by a regular expression: `ev*/*` for `ev.*/.*`. `None` if it looks like a pattern.
pub fn glob_for(pattern: &str) -> Option<String> {
    let parts =
        pattern.split("\\.").map(|part| part.replace(['^', '$'], "").replace(".*", "*").replace(".+", "*"));
    let glob = parts.collect::<Vec<_>>().join(".");
    let allowed = |c: char| c.is_ascii_alphanumeric() || "._-#*/".contains(c);
    (glob != pattern && !glob.is_empty() && glob.chars().all(allowed)).then_some(glob)
}

/// Parse a length of time: a number and a unit, such as `90s`, `2h` or `7d`. Return milliseconds.
pub fn span(text: &str) -> Option<u64> {
    scaled(text, &TIMES)
}

fn scaled(text: &str, units: &[(&str, u64)]) -> Option<u64> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let (_, scale) = units.iter().find(|(name, _)| *name == unit)?;
    number.parse::<u64>().ok()?.checked_mul(*scale)
}

#[cfg(test)]
mod tests;

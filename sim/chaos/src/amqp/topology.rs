//! The queues, exchanges and bindings of one virtual host, as far as its clients were told. Pure.
//!
//! It shares no code with the nodes' routes, so that it can find their mistakes.
//!
//! **Invariant:** a message is routed only to queues that it has to reach. In doubt, a queue is left out.

use std::collections::{BTreeMap, BTreeSet};

use amq_protocol::types::FieldTable;
use bruit_wire::{
    amqp::{EXCHANGE, ROUTING_KEY},
    nsq::Headers,
};

use super::tables;

#[derive(Default)]
pub(crate) struct Topology {
    /// Whether each queue that is known to exist is exclusive or auto-delete.
    queues: BTreeMap<String, bool>,
    exchanges: BTreeMap<String, Exchange>,
}

#[derive(Default)]
struct Exchange {
    /// Its type, if it was declared during the run.
    kind: Option<String>,
    alternate: Option<String>,
    bindings: BTreeMap<Binding, State>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Binding {
    target: Target,
    key: String,
    /// `None` stands for a value that is no text.
    arguments: BTreeMap<String, Option<String>>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Target {
    Queue(String),
    Exchange(String),
}

/// Only a confirmed binding is sure to route, but any may keep a message from the alternate exchange.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Asked,
    /// The time of its latest `bind-ok`.
    Confirmed(u64),
    Removed,
}

impl Binding {
    pub(crate) fn new(target: Target, key: &str, arguments: &FieldTable) -> Self {
        let arguments = arguments.into_iter().map(|(name, value)| (name.to_string(), tables::text(value)));
        Self { target, key: key.to_owned(), arguments: arguments.collect() }
    }

    /// `None` if that is not known.
    fn matches(&self, kind: &str, message: Headers<'_>) -> Option<bool> {
        let key = header(message, ROUTING_KEY);
        match kind {
            "fanout" => Some(true),
            "direct" => Some(self.key == key),
            "topic" => Some(matches_words(&self.key, key)),
            "headers" => self.matches_headers(message),
            _ => None,
        }
    }

    fn matches_headers(&self, message: Headers<'_>) -> Option<bool> {
        let mode = self.arguments.get("x-match").and_then(Option::as_deref).unwrap_or("all");
        let counts = |name: &str| name != "x-match" && (mode.ends_with("-with-x") || !name.starts_with("x-"));
        let conditions = self.arguments.iter().filter(|(name, _)| counts(name));
        let met = conditions.map(|(name, value)| Some(message.get(name) == Some(value.as_ref()?.as_bytes())));
        let met: Vec<bool> = met.collect::<Option<_>>()?;
        Some(if mode.starts_with("any") { met.contains(&true) } else { !met.contains(&false) })
    }
}

impl Topology {
    /// Nodes name exclusive queues and direct replies with `amq.`.
    pub(crate) fn is_temporary(&self, queue: &str) -> bool {
        self.queues.get(queue).copied().unwrap_or_else(|| queue.starts_with("amq."))
    }

    pub(crate) fn has_queue(&self, queue: &str) -> bool {
        self.queues.contains_key(queue)
    }

    /// A passive declaration does not say whether the queue `is_temporary`.
    pub(crate) fn declare_queue(&mut self, queue: &str, is_temporary: Option<bool>) {
        self.queues.insert(queue.to_owned(), is_temporary.unwrap_or_else(|| self.is_temporary(queue)));
    }

    pub(crate) fn declare_exchange(&mut self, name: &str, kind: String, alternate: Option<String>) {
        let exchange = self.exchanges.entry(name.to_owned()).or_default();
        (exchange.kind, exchange.alternate) = (Some(kind), alternate);
    }

    /// The bindings from it and to it go with it.
    pub(crate) fn delete(&mut self, target: &Target) {
        for (name, exchange) in &mut self.exchanges {
            let is_source = matches!(target, Target::Exchange(deleted) if deleted == name);
            let bindings = exchange.bindings.iter_mut().filter(|(it, _)| is_source || it.target == *target);
            bindings.for_each(|(_, state)| *state = State::Removed);
        }
    }

    pub(crate) fn bind(&mut self, exchange: &str, binding: Binding) {
        let state = self.state(exchange, binding);
        if *state == State::Removed {
            *state = State::Asked;
        }
    }

    /// A removal that was asked for in between may have come after the binding.
    pub(crate) fn confirm(&mut self, exchange: &str, binding: Binding, now: u64) {
        let state = self.state(exchange, binding);
        if *state != State::Removed {
            *state = State::Confirmed(now);
        }
    }

    pub(crate) fn unbind(&mut self, exchange: &str, binding: Binding) {
        *self.state(exchange, binding) = State::Removed;
    }

    fn state(&mut self, exchange: &str, binding: Binding) -> &mut State {
        self.exchanges
            .entry(exchange.to_owned())
            .or_default()
            .bindings
            .entry(binding)
            .or_insert(State::Removed)
    }

    /// The lasting queues that a message has to reach through its exchange, each with the time at which it was last bound.
    pub(crate) fn route(&self, message: Headers<'_>) -> BTreeMap<String, u64> {
        let (mut queues, mut seen) = (BTreeMap::new(), BTreeSet::new());
        let mut ahead = vec![header(message, EXCHANGE)];
        while let Some(name) = ahead.pop() {
            let Some(exchange) = self.exchanges.get(name).filter(|_| seen.insert(name)) else { continue };
            let kind = exchange.kind.as_deref().unwrap_or_else(|| predeclared(name));
            let mut may_be_routed = false;
            for (binding, state) in &exchange.bindings {
                let matches = binding.matches(kind, message);
                may_be_routed |= matches != Some(false);
                let (Some(true), State::Confirmed(at)) = (matches, *state) else { continue };
                match &binding.target {
                    Target::Exchange(next) => ahead.push(next),
                    Target::Queue(queue) if self.is_temporary(queue) => {}
                    Target::Queue(queue) => {
                        let latest = queues.entry(queue.clone()).or_default();
                        *latest = at.max(*latest);
                    }
                }
            }
            ahead.extend(exchange.alternate.as_deref().filter(|_| !may_be_routed));
        }
        queues
    }
}

/// The type of an exchange that needs no declaration.
fn predeclared(exchange: &str) -> &str {
    match exchange.strip_prefix("amq.") {
        Some("match") => "headers",
        kind => kind.unwrap_or_default(),
    }
}

fn header<'a>(message: Headers<'a>, name: &str) -> &'a str {
    message.get(name).and_then(|value| str::from_utf8(value).ok()).unwrap_or_default()
}

/// Whether a routing key matches a pattern, in which `*` is one word and `#` any number of them.
fn matches_words(pattern: &str, key: &str) -> bool {
    let words = Vec::from_iter(key.split('.').filter(|_| !key.is_empty()));
    // The numbers of words that the pattern so far can have taken.
    let mut taken = BTreeSet::from([0]);
    for part in pattern.split('.').filter(|_| !pattern.is_empty()) {
        let fits = |count: &usize| words.get(*count).is_some_and(|word| part == "*" || part == *word);
        taken = match (part, taken.first().copied()) {
            ("#", Some(fewest)) => (fewest..=words.len()).collect(),
            _ => taken.into_iter().filter(fits).map(|count| count + 1).collect(),
        };
    }
    taken.contains(&words.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_is_one_word_and_a_hash_any_number() {
        for (pattern, fitting, others) in [
            ("a.*", &["a.b", "a."][..], &["a", "a.b.c", "b.b"][..]),
            ("a.#", &["a", "a.b.c"], &["ab", ""]),
            ("#.b.#.c", &["b.c", "b.b.x.c"], &["b.c.d"]),
            ("*", &["a"], &[""]),
            ("#", &["", "a.b"], &[]),
            ("", &[""], &["a"]),
        ] {
            assert!(fitting.iter().all(|key| matches_words(pattern, key)), "{pattern}");
            assert!(!others.iter().any(|key| matches_words(pattern, key)), "{pattern}");
        }
    }
}

//! Reads one line of a plan's `faults`. Pure.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bruit_wire::show_duration;

use super::{Beyond, Detail, Fault, KINDS, Kind, Queue, Rate, Side, Target, time, unknown};

/// The words with which a clause begins.
const CLAUSES: [&str; 7] = ["for", "by", "from", "to", "at", "when", "with"];

/// What the faults of a plan can refer to.
pub(crate) struct Scope<'a> {
    pub(crate) names: &'a BTreeMap<String, Target>,
    /// Topics have names of their own, so one may be called like a node or a channel.
    pub(crate) topics: &'a [String],
    /// As `topic/channel`.
    pub(crate) channels: &'a [String],
    pub(crate) length: Duration,
}

impl Fault {
    /// Read a fault of the `nodes`, without a plan. One that does not say how long it lasts goes on for a day.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn among(nodes: &[String], text: &str) -> Result<Self, String> {
        let each = nodes.iter().enumerate().map(|(position, name)| (name.clone(), vec![position]));
        let all = ("all".to_owned(), Vec::from_iter(0..nodes.len()));
        let names = each.chain([all]).map(|(name, nodes)| (name, Target::Nodes(nodes))).collect();
        Self::parse(
            text,
            &Scope { names: &names, topics: &[], channels: &[], length: Duration::from_secs(86_400) },
        )
    }

    pub(crate) fn parse(text: &str, scope: &Scope<'_>) -> Result<Self, String> {
        let words: Vec<&str> = text.split_whitespace().collect();
        let (at, words) = beginning(&words)?;
        let [verb, name, clauses @ ..] = words else {
            return Err("write when, what and whom, such as \"10s kill n1 for 5s\"".to_owned());
        };
        let kind = KINDS.iter().find(|(known, _)| known == verb).map(|(_, kind)| *kind);
        let kind = kind.ok_or_else(|| unknown("fault", verb, KINDS.iter().map(|(known, _)| *known)))?;
        let left = scope.length.checked_sub(at).filter(|left| !left.is_zero());
        let left = left.ok_or_else(|| format!("the plan ends after {}", show_duration(scope.length)))?;

        let target = if kind.is_of_queues() { scope.queue(name)? } else { scope.targets(name)? };
        if !kind.applies_to(&target) {
            return Err(format!("{verb} does not apply to {name}"));
        }

        let mut fault = Self::new(at, kind, name, target);
        fault.lasts = if kind.is_brief() { Duration::ZERO } else { left };
        if kind == Kind::Partition && scope.names.get("all") == Some(&fault.target) {
            fault.beyond = Beyond::EachOther;
        }
        for (word, value) in split(clauses) {
            if !fault.take_clause(word, &value, scope)? {
                return Err(format!("{verb} {name} does not take {:?}", format!("{word} {value}").trim()));
            }
        }
        fault.lasts = fault.lasts.min(left);

        let is_weather = matches!(fault.detail, Detail::Datagrams { .. });
        if kind.takes_by() && fault.by.is_zero() && !is_weather {
            let example = if kind == Kind::Clock { "-9s" } else { "80ms" };
            return Err(format!("say by how much, such as \"{verb} {name} by {example}\""));
        }
        Ok(fault)
    }

    /// Apply a clause. Return false if this fault takes no such clause.
    fn take_clause(&mut self, word: &str, value: &str, scope: &Scope<'_>) -> Result<bool, String> {
        let is_of_nodes = matches!(self.target, Target::Nodes(_) | Target::AnyNode);
        match (word, value) {
            (_, "") => return Ok(false),
            ("for", lasts) if self.kind.takes_for() => self.lasts = time(lasts)?,
            ("by", by) if self.kind.takes_by() => {
                let back = by.strip_prefix('-').filter(|_| self.kind == Kind::Clock);
                (self.by, self.is_backwards) = (time(back.unwrap_or(by))?, back.is_some());
            }
            ("from" | "to", other) if self.kind == Kind::Partition && !self.nodes().is_empty() => {
                let side = scope.side(other)?;
                if side.nodes.len() == 1 && side.nodes == self.nodes() {
                    return Err("both sides are the same node, so this cuts nothing".to_owned());
                }
                self.beyond = if word == "to" { Beyond::To(side) } else { Beyond::From(side) };
            }
            ("at", node) if self.kind.is_of_queues() => {
                let asked = scope.side(node).ok().filter(|side| side.nodes.len() == 1);
                self.asked = Some(asked.ok_or_else(|| format!("{node} is not one of the plan's nodes"))?);
            }
            ("when", "safe") if is_of_nodes => self.when_safe = true,
            ("with", words) if is_of_nodes => {
                let Some(detail) = Detail::parse(self.kind, words) else { return Ok(false) };
                if matches!(detail, Detail::Failing(_, Rate::Once)) {
                    self.lasts = Duration::ZERO;
                }
                self.detail = detail;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
}

impl Scope<'_> {
    fn target(&self, name: &str) -> Result<&Target, String> {
        let known = self.names.keys().map(String::as_str);
        self.names.get(name).ok_or_else(|| unknown("node or client", name, known))
    }

    /// What a name stands for, or a list of nodes such as `n1,n3`.
    fn targets(&self, names: &str) -> Result<Target, String> {
        if !names.contains(',') {
            return self.target(names).cloned();
        }
        let mut nodes = BTreeSet::new();
        for name in names.split(',') {
            nodes.extend(self.side(name)?.nodes);
        }
        Ok(Target::Nodes(nodes.into_iter().collect()))
    }

    fn side(&self, name: &str) -> Result<Side, String> {
        match self.targets(name)? {
            Target::Nodes(nodes) => Ok(Side { name: name.to_owned(), nodes }),
            _ => Err(format!("{name} is not a node or a zone")),
        }
    }

    fn queue(&self, name: &str) -> Result<Target, String> {
        let known = || self.topics.iter().chain(self.channels).map(String::as_str);
        if self.topics.is_empty() {
            return Err("the plan has no [topics]".to_owned());
        }
        if !known().any(|queue| queue == name) {
            return Err(unknown("topic or topic/channel", name, known()));
        }
        Ok(Target::Queue(Queue::named(name)))
    }
}

/// The time at which a line begins, and its other words. A space may come before the unit.
fn beginning<'a>(words: &'a [&'a str]) -> Result<(Duration, &'a [&'a str]), String> {
    let is_number = |word: &str| word.starts_with(|c: char| c.is_ascii_digit());
    match words {
        [number, unit, rest @ ..] if is_number(number) => match time(&format!("{number} {unit}")) {
            Ok(at) => Ok((at, rest)),
            Err(_) => Ok((time(number)?, &words[1..])),
        },
        words => Ok((Duration::ZERO, words)),
    }
}

/// Split words into clauses: the first word of each, and the rest. A node may be called `to`, so the second word never
/// begins another clause.
fn split<'a>(mut words: &[&'a str]) -> Vec<(&'a str, String)> {
    let mut clauses = Vec::new();
    while let [word, rest @ ..] = words {
        let next = rest.iter().skip(1).position(|word| CLAUSES.contains(word));
        let value;
        (value, words) = rest.split_at(next.map_or(rest.len(), |next| next + 1));
        clauses.push((*word, value.join(" ")));
    }
    clauses
}

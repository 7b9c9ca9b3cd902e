//! The vocabulary of faults: `TIME FAULT WHOM [from WHOM] [by TIME] [for TIME]`. Pure.

use std::{collections::BTreeMap, fmt, time::Duration};

use bruit_wire::{parse_duration, show_duration};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Restart,
    Kill,
    PowerOff,
    Destroy,
    Partition,
    Disconnect,
    Delay,
    SlowDisk,
    FillDisk,
}

const KINDS: [(&str, Kind); 9] = [
    ("restart", Kind::Restart),
    ("kill", Kind::Kill),
    ("power-off", Kind::PowerOff),
    ("destroy", Kind::Destroy),
    ("partition", Kind::Partition),
    ("disconnect", Kind::Disconnect),
    ("delay", Kind::Delay),
    ("slow-disk", Kind::SlowDisk),
    ("fill-disk", Kind::FillDisk),
];

/// What a name in a plan stands for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Target {
    /// Nodes, by their positions in the plan.
    Nodes(Vec<usize>),
    /// A node that the seed has yet to choose.
    AnyNode,
    /// The consumers of a `channel` or `topic/channel`, or all consumers.
    Consumers(Option<String>),
    /// The producers of a topic, or all producers.
    Producers(Option<String>),
    /// The user's program.
    Program,
}

/// One line of a plan's `faults`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// When it begins.
    pub at: Duration,
    pub(crate) kind: Kind,
    /// The target as it was written.
    pub(crate) name: String,
    pub(crate) target: Target,
    /// The other side of a partition. `None` means all other nodes.
    pub(crate) from: Option<(String, Vec<usize>)>,
    pub(crate) by: Duration,
    /// How long it lasts.
    pub lasts: Duration,
}

impl Kind {
    /// Whether the fault ends a process.
    pub(crate) const fn stops(self) -> bool {
        matches!(self, Self::Restart | Self::Kill | Self::PowerOff | Self::Destroy)
    }

    pub(crate) const fn slows(self) -> bool {
        matches!(self, Self::Delay | Self::SlowDisk)
    }

    /// Whether the fault is over at once, unless it says otherwise.
    const fn is_brief(self) -> bool {
        matches!(self, Self::Restart | Self::Kill | Self::Disconnect)
    }

    const fn applies_to(self, target: &Target) -> bool {
        match target {
            Target::Nodes(_) | Target::AnyNode => true,
            Target::Program => matches!(self, Self::Restart | Self::Kill),
            Target::Consumers(_) if self.is_brief() => true,
            Target::Consumers(_) | Target::Producers(_) => {
                matches!(self, Self::Partition | Self::Disconnect | Self::Delay)
            }
        }
    }
}

impl Fault {
    /// Parse a line of a plan that is `length` long.
    pub(crate) fn parse(
        text: &str,
        names: &BTreeMap<String, Target>,
        length: Duration,
    ) -> Result<Self, String> {
        let words: Vec<&str> = text.split_whitespace().collect();
        let (at, words) = match words.as_slice() {
            [first, rest @ ..] if first.starts_with(|c: char| c.is_ascii_digit()) => (time(first)?, rest),
            words => (Duration::ZERO, words),
        };
        let [verb, name, clauses @ ..] = words else {
            return Err("write when, what and whom, such as \"10s kill n1 for 5s\"".to_owned());
        };
        let kind = KINDS.iter().find(|(known, _)| known == verb).map(|(_, kind)| *kind);
        let kind = kind.ok_or_else(|| unknown("fault", verb, KINDS.iter().map(|(known, _)| *known)))?;
        let find = |name: &str| {
            names.get(name).ok_or_else(|| unknown("node or client", name, names.keys().map(String::as_str)))
        };
        let left = length.checked_sub(at).filter(|left| !left.is_zero());
        let left = left.ok_or_else(|| format!("the plan ends after {}", show_duration(length)))?;
        let (target, lasts) = (find(name)?.clone(), if kind.is_brief() { Duration::ZERO } else { left });
        if !kind.applies_to(&target) {
            return Err(format!("{verb} does not apply to {name}"));
        }
        let mut fault =
            Self { at, kind, name: (*name).to_owned(), target, from: None, by: Duration::ZERO, lasts };
        for clause in clauses.chunks(2) {
            match *clause {
                ["for", lasts] if kind != Kind::Disconnect => fault.lasts = time(lasts)?.min(left),
                ["by", by] if kind.slows() => fault.by = time(by)?,
                ["from", other] if kind == Kind::Partition && !fault.nodes().is_empty() => match find(other)?
                {
                    Target::Nodes(nodes) => fault.from = Some((other.to_owned(), nodes.clone())),
                    _ => return Err(format!("{other} is not a node or a zone")),
                },
                _ => return Err(format!("{verb} {name} does not take {:?}", clause.join(" "))),
            }
        }
        if kind.slows() && fault.by.is_zero() {
            return Err(format!("say by how much, such as \"{verb} {name} by 80ms\""));
        }
        Ok(fault)
    }

    pub(crate) fn nodes(&self) -> &[usize] {
        if let Target::Nodes(nodes) = &self.target { nodes } else { &[] }
    }

    /// The fault with its time, as a plan has it.
    pub fn line(&self) -> String {
        format!("{} {self}", show_duration(self.at))
    }

    /// Whether the fault is aimed at the consumers of a `topic/channel`.
    pub(crate) fn hits_consumers_of(&self, queue: &str) -> bool {
        let Target::Consumers(name) = &self.target else { return false };
        name.as_ref().is_none_or(|name| queue == name || queue.rsplit('/').next() == Some(name))
    }

    /// The fault as the end of a sentence: "b loses power".
    pub(crate) fn clause(&self) -> String {
        let what = match self.kind {
            Kind::Restart => "restarts",
            Kind::Kill => "is killed",
            Kind::PowerOff => "loses power",
            Kind::Destroy => "is destroyed",
            Kind::Partition => "is cut off",
            Kind::Disconnect => "is disconnected",
            Kind::Delay => "answers late",
            Kind::SlowDisk => "has a slow disk",
            Kind::FillDisk => "has a full disk",
        };
        match self.name.as_str() {
            "all" => format!("every node {what}"),
            "consumers" | "producers" => format!("every {} {what}", self.name.trim_end_matches('s')),
            zone if self.nodes().len() > 1 => format!("zone {zone} {what}"),
            name => format!("{name} {what}"),
        }
    }

    /// Whether both faults stop the same process at the same time.
    pub(crate) fn clashes_with(&self, other: &Self) -> bool {
        let is_same = self.nodes().iter().any(|node| other.nodes().contains(node))
            || (self.target == Target::Program && other.target == Target::Program);
        is_same
            && self.kind.stops()
            && other.kind.stops()
            && self.at < other.at + other.lasts
            && other.at < self.at + self.lasts
    }

    /// Whether the fault lies between two nodes.
    pub(crate) fn separates(&self, one: usize, other: usize) -> bool {
        let is_beyond =
            |node| self.from.as_ref().map_or(!self.nodes().contains(&node), |(_, far)| far.contains(&node));
        [(one, other), (other, one)]
            .into_iter()
            .any(|(near, far)| self.nodes().contains(&near) && is_beyond(far))
    }

    /// What a client should do about it.
    pub(crate) const fn advice(&self) -> &'static str {
        match (self.kind, &self.target) {
            (Kind::Restart | Kind::Kill, Target::Program | Target::Consumers(_)) => {
                "Finish a message only after its work is done."
            }
            (Kind::Restart, _) => "Reconnect within a second.",
            (Kind::Kill, _) => "Reconnect, and publish again whatever had no OK. Expect duplicates.",
            (Kind::PowerOff | Kind::Destroy, _) => {
                "Nobody closes the connection: give up after two missed heartbeats."
            }
            (Kind::Partition, Target::Nodes(_)) => {
                "Both sides may deliver a message. Make doing the work twice harmless."
            }
            (Kind::Partition, _) => "Messages time out and are delivered again. Ignore E_FIN_FAILED.",
            (Kind::Disconnect, _) => {
                "Messages that were just finished come again. Remember what is done, by id."
            }
            (Kind::Delay, _) => "Raise RDY, and wait longer than a round trip.",
            (Kind::SlowDisk, _) => "OK is late. Allow 5 s for a publish.",
            (Kind::FillDisk, _) => "Publishes are refused. Retry later, or use another node.",
        }
    }
}

/// The fault without its time.
impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = KINDS.iter().find(|(_, kind)| *kind == self.kind).map_or("", |(verb, _)| verb);
        write!(f, "{verb} {}", self.name)?;
        if let Some((other, _)) = &self.from {
            write!(f, " from {other}")?;
        }
        if !self.by.is_zero() {
            write!(f, " by {}", show_duration(self.by))?;
        }
        if !(self.lasts.is_zero() && self.kind.is_brief()) {
            write!(f, " for {}", show_duration(self.lasts))?;
        }
        Ok(())
    }
}

/// Parse a duration of up to a day.
pub(crate) fn time(text: &str) -> Result<Duration, String> {
    let time = parse_duration(text).ok().filter(|time| time.as_secs() <= 86_400);
    time.ok_or_else(|| format!("{text} is not a time of up to 24h with a unit, such as 30s"))
}

/// Say that `word` is not among `known`, and suggest the closest.
pub(crate) fn unknown<'a>(what: &str, word: &str, known: impl Iterator<Item = &'a str>) -> String {
    let known: Vec<&str> = known.collect();
    match known.iter().find(|known| word.len() > 3 && strsim::damerau_levenshtein(known, word) <= 1) {
        Some(meant) => format!("no {what} is called {word}; did you mean {meant}?"),
        None => format!("no {what} is called {word}; there are {}", known.join(", ")),
    }
}

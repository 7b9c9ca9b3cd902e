//! The plan file: a mesh, its load, what fails when, and what the user expects. Pure.

use std::{collections::BTreeMap, ops::RangeInclusive, time::Duration};

use bruit_wire::{is_valid_name, parse_size};
use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

use crate::fault::{Fault, Target, time, unknown};

const NODES_MAX: usize = 32;
const FAULTS_MAX: usize = 1000;

type Value<'a> = Spanned<DeValue<'a>>;
type Table<'a> = BTreeMap<&'a str, &'a Value<'a>>;

/// A checked plan.
#[derive(Debug, Default)]
pub struct Plan {
    /// How long faults and the plan's producers go on.
    pub length: Duration,
    /// How long consumers then have to finish what is left.
    pub settle: Duration,
    /// The name and the zone of each node.
    pub nodes: Vec<(String, String)>,
    /// Settings of the nodes, by their names in `bruit.toml`.
    pub settings: BTreeMap<String, String>,
    /// The channels that exist from the start, as `topic/channel`.
    pub(crate) channels: Vec<String>,
    pub(crate) has_policies: bool,
    pub(crate) faults: Vec<Fault>,
    pub(crate) random: Option<Intensity>,
    pub(crate) producers: Vec<Producer>,
    pub(crate) consumers: Vec<Consumer>,
    pub(crate) expect: Expectations,
}

/// What a plan depends on outside of its file.
pub struct Surroundings<'a> {
    /// The number of nodes, unless the plan names them.
    pub nodes: usize,
    /// Whether the user has given a program to run.
    pub has_program: bool,
    /// Reads a text file that the plan names.
    pub read: &'a dyn Fn(&str) -> std::io::Result<String>,
    /// Returns what is wrong with the settings.
    pub check: &'a dyn Fn(&BTreeMap<String, String>) -> Vec<String>,
}

/// Which faults the seed draws, and how often.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Intensity {
    Mild,
    Rough,
}

#[derive(Debug, Clone)]
pub(crate) struct Producer {
    pub(crate) name: String,
    pub(crate) topic: String,
    pub(crate) per_second: u64,
    pub(crate) size: usize,
    /// Bodies to publish in turn. If there are none, bodies are numbered.
    pub(crate) bodies: Vec<String>,
}

#[derive(Debug, Clone)]
pub(crate) struct Consumer {
    /// `topic/channel`.
    pub(crate) queue: String,
    pub(crate) count: u64,
    pub(crate) takes: Duration,
    pub(crate) ready: u64,
    pub(crate) reconnect: Duration,
}

/// The worst figures that still pass.
#[derive(Debug, Default)]
pub(crate) struct Expectations {
    pub(crate) refused: Option<u64>,
    pub(crate) repeated: Option<u64>,
    pub(crate) longest_wait: Option<Duration>,
}

/// Builds a plan, and collects its problems instead of stopping at the first.
struct Reader<'a> {
    text: &'a str,
    plan: Plan,
    names: BTreeMap<String, Target>,
    /// Each with its offset in the text.
    problems: Vec<(usize, String)>,
}

impl Plan {
    /// Read a plan.
    ///
    /// # Errors
    /// All its problems, each with its line.
    pub fn parse(text: &str, around: &Surroundings<'_>) -> Result<Self, Vec<(usize, String)>> {
        let line = |offset: usize| text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1;
        let root = DeTable::parse(text).map_err(|error| {
            vec![(
                line(error.span().unwrap_or_default().start),
                format!("this is not TOML: {}", error.message()),
            )]
        })?;
        let root = Spanned::new(0..0, DeValue::Table(root.into_inner()));
        let names = [
            ("any", Target::AnyNode),
            ("consumers", Target::Consumers(None)),
            ("producers", Target::Producers(None)),
        ];
        let names = names.into_iter().chain(around.has_program.then_some(("program", Target::Program)));
        let names = names.map(|(name, target)| (name.to_owned(), target)).collect();
        let mut reader = Reader { text, plan: Self::default(), names, problems: Vec::new() };
        reader.read(&root, around);
        reader.problems.sort();
        let problems =
            Vec::from_iter(reader.problems.into_iter().take(100).map(|(at, problem)| (line(at), problem)));
        if problems.is_empty() { Ok(reader.plan) } else { Err(problems) }
    }

    /// Whether the plan destroys a data directory.
    pub fn destroys_data(&self) -> bool {
        self.faults.iter().any(|fault| fault.kind == crate::fault::Kind::Destroy)
    }

    /// Whether the plan brings consumers of its own.
    pub fn has_consumers(&self) -> bool {
        !self.consumers.is_empty()
    }
}

impl<'a> Reader<'a> {
    fn read(&mut self, root: &'a Value<'a>, around: &Surroundings<'_>) {
        let top = self.table(
            Some(root),
            "length settle faults expect nodes settings topics policies producers consumers",
        );
        let part = |key| top.get(key).copied();
        self.plan.length = self.field(&top, "length", time).unwrap_or(Duration::from_secs(60));
        self.plan.settle = self.field(&top, "settle", time).unwrap_or(Duration::from_secs(30));
        self.plan.has_policies = !self.table(part("policies"), "").is_empty();
        self.nodes(part("nodes"), around.nodes);
        self.settings(part("settings"), around);
        let topics = self.table(part("topics"), "");
        topics.iter().for_each(|(name, topic)| self.topic(name, topic));
        for (name, producer) in self.table(part("producers"), "") {
            self.producer(name, producer, &topics, around);
        }
        for (name, consumer) in self.table(part("consumers"), "") {
            self.consumer(name, consumer);
        }
        part("faults").into_iter().flat_map(items).for_each(|fault| self.fault(fault));
        let expect = self.table(part("expect"), "lost refused repeated longest_wait");
        self.field(&expect, "lost", number(0..=0));
        self.plan.expect = Expectations {
            refused: self.field(&expect, "refused", number(0..=u32::MAX.into())),
            repeated: self.field(&expect, "repeated", number(0..=u32::MAX.into())),
            longest_wait: self.field(&expect, "longest_wait", time),
        };
    }

    fn nodes(&mut self, zones: Option<&'a Value<'a>>, by_default: usize) {
        for (zone, nodes) in self.table(zones, "") {
            let first = self.plan.nodes.len();
            for node in items(nodes) {
                let (name, position) = (self.text_of(node), self.plan.nodes.len());
                if position == NODES_MAX {
                    self.complain(node, format!("a plan has at most {NODES_MAX} nodes"));
                }
                self.name(node, name, Target::Nodes(vec![position]));
                self.plan.nodes.push((name.to_owned(), zone.to_owned()));
            }
            self.name(nodes, zone, Target::Nodes((first..self.plan.nodes.len()).collect()));
        }
        if self.plan.nodes.is_empty() {
            self.plan.nodes = (1..=by_default).map(|n| (format!("n{n}"), String::new())).collect();
            self.names.extend((0..by_default).map(|at| (format!("n{}", at + 1), Target::Nodes(vec![at]))));
        }
        self.names.insert("all".to_owned(), Target::Nodes((0..self.plan.nodes.len()).collect()));
    }

    fn settings(&mut self, table: Option<&'a Value<'a>>, around: &Surroundings<'_>) {
        let settings = self.table(table, "");
        self.plan.settings = settings
            .iter()
            .map(|(name, value)| (name.replace('-', "_"), self.text_of(value).to_owned()))
            .collect();
        for problem in (around.check)(&self.plan.settings) {
            let plain = |text: &str| text.to_lowercase().replace('-', "_");
            let named = settings.iter().find(|(name, _)| plain(&problem).contains(&plain(name)));
            let at = named.map(|(_, value)| *value).or(table).map_or(0, |value| value.span().start);
            self.problems.push((at, problem));
        }
    }

    fn topic(&mut self, topic: &str, value: &'a Value<'a>) {
        if !is_valid_name(topic.as_bytes()) {
            self.complain(value, format!("{topic:?} is not a valid name"));
        }
        let table = self.table(Some(value), "channels paused paused_channels");
        for channel in table.get("channels").copied().into_iter().flat_map(items) {
            let name = self.text_of(channel);
            let queue = format!("{topic}/{name}");
            self.name(channel, name, Target::Consumers(Some(name.to_owned())));
            self.names.insert(queue.clone(), Target::Consumers(Some(queue.clone())));
            self.plan.channels.push(queue);
        }
    }

    fn producer(&mut self, name: &str, value: &'a Value<'a>, topics: &Table<'a>, around: &Surroundings<'_>) {
        let table = self.table(Some(value), "topic rate size file");
        let topic = table.get("topic").map_or("", |topic| self.text_of(topic)).to_owned();
        if !topics.contains_key(topic.as_str()) {
            self.complain(value, format!("{name} needs a topic that the plan has under [topics]"));
        }
        self.name(value, name, Target::Producers(Some(topic.clone())));
        let rate = |text: &str| number(1..=100_000)(text.trim_end_matches("/s"));
        let size = |text: &str| {
            parse_size(text)
                .ok()
                .filter(|size| *size <= 1 << 20)
                .ok_or_else(|| "write a size of up to 1MiB".to_owned())
        };
        let lines = |path: &str| {
            let text = (around.read)(path).map_err(|error| format!("cannot read {path}: {error}"))?;
            let lines = Vec::from_iter(text.lines().filter(|line| !line.is_empty()).map(str::to_owned));
            if lines.is_empty() { Err(format!("{path} is empty")) } else { Ok(lines) }
        };
        let per_second = self.field(&table, "rate", rate).unwrap_or(100);
        let size = self.field(&table, "size", size).unwrap_or_default() as usize;
        let bodies = self.field(&table, "file", lines).unwrap_or_default();
        self.plan.producers.push(Producer { name: name.to_owned(), topic, per_second, size, bodies });
    }

    fn consumer(&mut self, name: &str, value: &'a Value<'a>) {
        let table = self.table(Some(value), "channel count takes ready reconnect");
        let queue = table.get("channel").map_or("", |channel| self.text_of(channel)).to_owned();
        if !self.plan.channels.contains(&queue) {
            self.complain(
                value,
                format!("{name} needs a channel that the plan has under [topics], as \"topic/channel\""),
            );
        } else if !queue.ends_with(&format!("/{name}")) {
            self.name(value, name, Target::Consumers(Some(queue.clone())));
        }
        let consumer = Consumer {
            queue,
            count: self.field(&table, "count", number(1..=1000)).unwrap_or(1),
            takes: self.field(&table, "takes", time).unwrap_or_default(),
            ready: self.field(&table, "ready", number(1..=2500)).unwrap_or(25),
            reconnect: self.field(&table, "reconnect", time).unwrap_or(Duration::from_secs(1)),
        };
        self.plan.consumers.push(consumer);
    }

    fn fault(&mut self, value: &'a Value<'a>) {
        let (text, plan) = (self.text_of(value), &mut self.plan);
        let parsed = match text {
            "mild" => return plan.random = Some(Intensity::Mild),
            "rough" => return plan.random = Some(Intensity::Rough),
            _ if plan.faults.len() == FAULTS_MAX => Err(format!("a plan has at most {FAULTS_MAX} faults")),
            _ => Fault::parse(text, &self.names, plan.length),
        };
        let checked =
            parsed.and_then(|fault| match plan.faults.iter().find(|other| fault.clashes_with(other)) {
                Some(other) => Err(format!("it overlaps with \"{other}\"")),
                None => Ok(fault),
            });
        match checked {
            Ok(fault) => plan.faults.push(fault),
            Err(problem) => self.complain(value, format!("{text:?}: {problem}")),
        }
    }

    /// Make `name` stand for `target` in faults.
    fn name(&mut self, value: &Value<'_>, name: &str, target: Target) {
        if !is_valid_name(name.as_bytes()) {
            self.complain(value, format!("{name:?} is not a valid name"));
        } else if *self.names.entry(name.to_owned()).or_insert_with(|| target.clone()) != target {
            self.complain(value, format!("the name {name} already means something else"));
        }
    }

    /// The entries of a table. Unless `known` is empty, it lists the keys that are allowed.
    fn table(&mut self, value: Option<&'a Value<'a>>, known: &str) -> Table<'a> {
        let Some(value) = value else { return Table::new() };
        let Some(table) = value.get_ref().as_table() else {
            self.complain(value, format!("{} should be a table", self.text_of(value)));
            return Table::new();
        };
        for key in
            table.keys().filter(|key| !known.is_empty() && !known.split(' ').any(|it| it == key.get_ref()))
        {
            self.problems.push((key.span().start, unknown("key", key.get_ref(), known.split(' '))));
        }
        table.iter().map(|(key, value)| (key.get_ref().as_ref(), value)).collect()
    }

    fn field<T>(
        &mut self,
        table: &Table<'a>,
        key: &str,
        parse: impl Fn(&str) -> Result<T, String>,
    ) -> Option<T> {
        let value = table.get(key)?;
        parse(self.text_of(value)).map_err(|problem| self.complain(value, format!("{key}: {problem}"))).ok()
    }

    /// The content of a string, or any other value as it was written.
    fn text_of(&self, value: &'a Value<'a>) -> &'a str {
        value.get_ref().as_str().or_else(|| self.text.get(value.span())).unwrap_or_default()
    }

    fn complain(&mut self, value: &Value<'_>, problem: String) {
        self.problems.push((value.span().start, problem));
    }
}

/// The items of an array. Any other value is one item.
fn items<'a>(value: &'a Value<'a>) -> &'a [Value<'a>] {
    value.get_ref().as_array().map_or(std::slice::from_ref(value), |array| array)
}

fn number(range: RangeInclusive<u64>) -> impl Fn(&str) -> Result<u64, String> {
    move |text| {
        let number = text.replace('_', "").parse().ok().filter(|number| range.contains(number));
        number.ok_or_else(|| format!("write a whole number from {} to {}", range.start(), range.end()))
    }
}

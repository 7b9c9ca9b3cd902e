//! Reads a plan's file, and finds all that is wrong with it.

mod clients;
mod faults;
mod network;
mod own;

use std::{collections::BTreeMap, ops::RangeInclusive, path::Path, time::Duration};

use bruit_fetch::escaped;
use bruit_policy::Policy;
use bruit_settings::{SettingsError, text};
use bruit_wire::{
    human::count,
    is_valid_name,
    mistake::{Mistake, line_at},
    parse_size, show_size,
};
use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

use super::{KEYS, Mode, Plan, settings};
use crate::{
    fault::{Target, time, unknown},
    figure::Figure,
};

const PLAN_MAX: u64 = 1 << 20;
/// Largest file of message bodies.
const BODIES_MAX: u64 = 1 << 30;
const REAL_NODES_MAX: usize = 32;
const SIMULATED_NODES_MAX: usize = 100;
const SQS_DELAY_MAX: Duration = Duration::from_secs(900);
const FAULTS_MAX: usize = 1000;
/// A simulation keeps all its consumers, and a record of each delivery, in memory.
const SIMULATED_CONSUMERS_MAX: u64 = 10_000;
const DELIVERIES_MAX: u64 = 5_000_000;
/// The largest segment on a simulated disk.
const SEGMENT_MAX: u64 = 1 << 20;

type Value<'a> = Spanned<DeValue<'a>>;
type Table<'a> = BTreeMap<&'a str, &'a Value<'a>>;

/// Builds a plan, and collects its problems instead of stopping at the first.
struct Reader<'a> {
    text: &'a str,
    path: &'a Path,
    plan: Plan,
    names: BTreeMap<String, Target>,
    /// Each with its offset in the text.
    problems: Vec<(usize, String)>,
}

impl Plan {
    /// Read the plan at `path`. `mild`, `rough`, `jobs` and `demo` are built in.
    ///
    /// # Errors
    /// All its problems, each with its line.
    pub fn load(path: &Path, mode: Mode) -> Result<Self, SettingsError> {
        let text = match path.to_str() {
            Some(built_in @ ("mild" | "rough")) => Ok(format!("faults = {built_in:?}")),
            // A file of that name comes first.
            Some("jobs") => text::read(path, PLAN_MAX).or_else(|_| Ok("faults = \"jobs\"".to_owned())),
            Some("demo") => text::read(path, PLAN_MAX).or_else(|_| Ok(include_str!("demo.toml").to_owned())),
            _ => text::read(path, PLAN_MAX),
        };
        let hint = if mode == Mode::Simulation { "" } else { "; name a plan file, mild, rough or jobs" };
        let unreadable =
            |error| SettingsError(vec![format!("cannot read {}: {error}{hint}", path.display())]);
        Self::parse(&text.map_err(unreadable)?, path, mode)
    }

    /// As [`load`](Self::load), with the file's `text`.
    ///
    /// # Errors
    /// All its problems, each with its line.
    pub fn parse(text: &str, path: &Path, mode: Mode) -> Result<Self, SettingsError> {
        let name = path.display().to_string();
        let locate = |(at, problem)| format!("{name}:{}: {problem}", line_at(text, at));
        let root = DeTable::parse(text).map_err(|error| {
            SettingsError(vec![format!("{name}:{}", Mistake::not_toml(text, error.span(), error.message()))])
        })?;
        let plan = Self { name: name.clone(), mode, rest: rest(text, root.get_ref()), ..Self::default() };
        let root = Spanned::new(0..0, DeValue::Table(root.into_inner()));
        let names = [
            ("any", Target::AnyNode),
            ("consumers", Target::Consumers(None)),
            ("producers", Target::Producers(None)),
        ];
        let has_program = matches!(mode, Mode::Real { has_program: true, .. } | Mode::Test);
        let names = names.into_iter().chain(has_program.then_some(("program", Target::Program)));
        let names = names.map(|(name, target)| (name.to_owned(), target)).collect();
        let mut reader = Reader { text, path, plan, names, problems: Vec::new() };
        reader.read(&root);
        reader.problems.sort();
        let problems = Vec::from_iter(reader.problems.into_iter().take(100).map(locate));
        if problems.is_empty() { Ok(reader.plan) } else { Err(SettingsError(problems)) }
    }
}

impl<'a> Reader<'a> {
    fn read(&mut self, root: &'a Value<'a>) {
        let top = self.table(Some(root), &format!("{KEYS} topics policies"));
        let part = |key| top.get(key).copied();
        // `jobs` ends with a kill, after which a lease of 30 s may have to run out.
        let is_of_jobs =
            part("faults").map_or(&[][..], items).iter().any(|it| it.get_ref().as_str() == Some("jobs"));
        let (length, settle) = if is_of_jobs { (30, 60) } else { (60, 30) };
        self.plan.length = self.field(&top, "length", time).unwrap_or(Duration::from_secs(length));
        self.plan.settle = self.field(&top, "settle", time).unwrap_or(Duration::from_secs(settle));
        self.plan.names_settle = top.contains_key("settle");
        self.plan.seed = self.field(&top, "seed", number(0..=u64::MAX));
        (self.plan.is_audited, self.plan.is_inspected) = self.field(&top, "audit", audit).unwrap_or_default();
        self.plan.judges_recovery = self.field(&top, "recovery", switch).unwrap_or_default();
        if self.plan.judges_recovery && !self.plan.is_audited {
            self.complain(top["recovery"], "the check of recovery needs audit = true".to_owned());
        }
        self.nodes(part("nodes"));
        self.regions(part("regions"));
        self.round_trips(part("round_trips"));
        self.hosts(part("hosts"));
        self.own_hosts(part("hosts"));
        self.settings(part("settings"));
        self.own_settings(part("settings"));
        self.check_network(&top);
        // Some policies are about the beginning of a channel, so they come first.
        self.policies(part("policies"));
        let topics = self.table(part("topics"), "");
        topics.iter().for_each(|(name, topic)| self.topic(name, topic));
        for (name, producer) in self.table(part("producers"), "") {
            self.producer(name, producer, &topics);
            self.check_first_message(producer);
        }
        for (name, consumer) in self.table(part("consumers"), "") {
            self.consumer(name, consumer);
        }
        for reader in part("readers").map_or(&[][..], items) {
            let topic = self.text_of(reader);
            if !self.plan.is_audited || !topics.contains_key(topic) {
                self.complain(
                    reader,
                    "a reader needs audit = true, and a topic that the plan has under [topics]".to_owned(),
                );
            }
            self.plan.readers.push(topic.to_owned());
        }
        for (exchange, bindings) in self.table(part("bindings"), "") {
            self.bindings(exchange, bindings);
        }
        self.faults(part("faults").map_or(&[], items));
        self.expectations(part("expect"));
        if self.plan.is_simulated() {
            self.check_load(part("producers").unwrap_or(root), part("consumers").unwrap_or(root));
            self.check_disk(part("hosts").and_then(|hosts| hosts.get_ref().get("disk")));
        }
    }

    /// A node with too little free space creates no topic, so the run could not begin.
    fn check_disk(&mut self, written: Option<&Value<'_>>) {
        let reserved = self.plan.config.journal.min_free_bytes;
        let least = reserved.saturating_add(self.plan.config.journal.segment_size.min(SEGMENT_MAX));
        let is_too_small = self.plan.disk.is_some_and(|disk| disk <= least) && !self.plan.setup.is_empty();
        if let Some(written) = written.filter(|_| is_too_small) {
            let problem = format!(
                "disk: a node keeps {} free and needs a few MiB more, so this one is full from the start: write a \
                 larger size, or a smaller min_free_disk under [settings]",
                show_size(reserved)
            );
            self.complain(written, problem);
        }
    }

    fn check_load(&mut self, producers: &Value<'_>, consumers: &Value<'_>) {
        if self.plan.mode == Mode::Simulation && self.plan.producers.is_empty() {
            self.complain(
                producers,
                "nothing is published: add [producers] (bruit help simulating)".to_owned(),
            );
        }
        if self.plan.deliveries() > DELIVERIES_MAX {
            let (needed, limit) = (count(self.plan.deliveries()), count(DELIVERIES_MAX));
            let problem = format!(
                "this takes {needed} simulated deliveries, and the limit is {limit}: shorten the plan"
            );
            self.complain(producers, problem);
        }
        if self.plan.consumers.iter().map(|it| it.count).sum::<u64>() > SIMULATED_CONSUMERS_MAX {
            self.complain(consumers, format!("a simulation has at most {SIMULATED_CONSUMERS_MAX} consumers"));
        }
    }

    fn expectations(&mut self, table: Option<&'a Value<'a>>) {
        let table = self.table(table, &Figure::ALL.map(Figure::key).join(" "));
        for figure in Figure::ALL {
            let worst = self.field(&table, figure.key(), |text| match figure {
                Figure::Lost => number(0..=0)(text).map_err(|_| "it is always 0".to_owned()),
                _ if figure.is_time() => time(text).map(|time| time.as_millis() as u64),
                _ => number(0..=u32::MAX.into())(text),
            });
            if let Some(worst) = worst {
                self.plan
                    .expect
                    .insert(figure, (worst, line_at(self.text, table[figure.key()].span().start)));
            }
        }
    }

    fn hosts(&mut self, table: Option<&'a Value<'a>>) {
        let table = self.shared(table, "disk sync distance link_rate");
        self.link_rate(&table, 0..self.plan.nodes.len());
        let size = |text: &str| parse_size(text).map_err(|_| "write a size, such as 20GiB".to_owned());
        let brief = |text: &str| {
            let time = time(text).ok().filter(|time| *time <= Duration::from_secs(1));
            time.ok_or_else(|| "write a time of up to 1s, such as 2ms".to_owned())
        };
        let usual = Duration::from_millis(self.plan.is_simulated().into());
        self.plan.disk = self.field(&table, "disk", size);
        self.plan.sync = self.field(&table, "sync", brief).unwrap_or(usual);
        self.plan.distance = self.field(&table, "distance", brief).unwrap_or(usual);
    }

    fn policies(&mut self, table: Option<&'a Value<'a>>) {
        for (pattern, keys) in self.table(table, "") {
            for (key, written) in self.table(Some(keys), "") {
                let value = self.text_of(written);
                let policy = Policy { pattern: pattern.into(), key: key.into(), value: value.into() };
                let policy = policy.clone().typed().unwrap_or_else(|problem| {
                    self.complain(written, problem);
                    policy
                });
                let [pattern, key, value] = [pattern, key, value].map(escaped);
                self.plan.setup.push(format!("/policies/set?pattern={pattern}&key={key}&value={value}"));
                self.plan.policies.push(policy);
            }
        }
    }

    fn nodes(&mut self, zones: Option<&'a Value<'a>>) {
        let (by_default, limit) = match self.plan.mode {
            Mode::Real { nodes, .. } => (nodes, REAL_NODES_MAX),
            _ => (3, SIMULATED_NODES_MAX),
        };
        // `nodes = 5` is a mesh without zones.
        let count = zones.filter(|value| value.get_ref().is_integer() || value.get_ref().is_str());
        let unnamed = count.and_then(|count| self.node_count(count, limit));
        for (zone, nodes) in self.table(zones.filter(|_| count.is_none()), "") {
            let first = self.plan.nodes.len();
            for (written, name) in self.node_names(zone, nodes, limit) {
                let position = self.plan.nodes.len();
                if position == limit {
                    self.complain(written, format!("a plan has at most {limit} nodes"));
                }
                self.name(written, &name, Target::Nodes(vec![position]));
                self.plan.nodes.push((name, zone.to_owned()));
            }
            self.name(nodes, zone, Target::Nodes((first..self.plan.nodes.len()).collect()));
        }
        if self.plan.nodes.is_empty() {
            let count = unnamed.unwrap_or(by_default);
            self.plan.nodes = (1..=count).map(|n| (format!("n{n}"), String::new())).collect();
            self.names.extend((0..count).map(|at| (format!("n{}", at + 1), Target::Nodes(vec![at]))));
        }
        self.names.insert("all".to_owned(), Target::Nodes((0..self.plan.nodes.len()).collect()));
    }

    /// The nodes of a zone, each with the value that names it. `a = 2` stands for `a = ["a1", "a2"]`.
    fn node_names(&mut self, zone: &str, nodes: &'a Value<'a>, limit: usize) -> Vec<(&'a Value<'a>, String)> {
        if !nodes.get_ref().is_integer() {
            return items(nodes).iter().map(|node| (node, self.text_of(node).to_owned())).collect();
        }
        let stem = match zone {
            "all" => "n".to_owned(),
            _ if zone.ends_with(|c: char| c.is_ascii_digit()) => format!("{zone}-"),
            _ => zone.to_owned(),
        };
        let count = self.node_count(nodes, limit).unwrap_or(1);
        (1..=count).map(|number| (nodes, format!("{stem}{number}"))).collect()
    }

    fn node_count(&mut self, count: &'a Value<'a>, limit: usize) -> Option<usize> {
        let parsed = number(1..=limit as u64)(self.text_of(count));
        let parsed = parsed.map_err(|problem| self.complain(count, format!("nodes: {problem}")));
        parsed.ok().map(|count| count as usize)
    }

    fn settings(&mut self, table: Option<&'a Value<'a>>) {
        let settings = self.shared(table, "");
        let texts = settings.iter().map(|(name, value)| (name.replace('-', "_"), self.text_of(value)));
        let problems = match settings::resolve(&texts.collect(), &self.plan) {
            Ok((config, options)) => {
                self.plan.policies.extend(config.policies.iter().cloned());
                (self.plan.config, self.plan.options) = (config, options);
                return;
            }
            Err(problems) => problems,
        };
        for problem in problems {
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
        self.plan.topics.push(topic.to_owned());
        let query = format!("topic={}", escaped(topic));
        self.plan.setup.push(format!("/topic/create?{query}"));
        if self.field(&table, "paused", switch) == Some(true) {
            self.plan.setup.push(format!("/topic/pause?{query}"));
        }
        for (key, verbs) in [("channels", &["create"][..]), ("paused_channels", &["create", "pause"])] {
            for channel in table.get(key).copied().into_iter().flat_map(items) {
                let name = self.text_of(channel);
                let queue = format!("{topic}/{name}");
                // Faults reach a channel with such a name as `topic/channel`.
                if !["all", "any", "consumers", "producers", "program"].contains(&name) {
                    self.name(channel, name, Target::Consumers(Some(name.to_owned())));
                }
                let request = |verb| format!("/channel/{verb}?{query}&channel={}", escaped(name));
                self.plan.setup.extend(verbs.iter().map(request));
                if self.names.insert(queue.clone(), Target::Consumers(Some(queue.clone()))).is_none() {
                    self.plan.channels.push(queue);
                }
            }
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
            let written = self.text.get(value.span()).unwrap_or_default();
            self.complain(value, format!("write a table, such as {{ KEY = VALUE }}, in place of {written}"));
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

/// A plan's text without its opening comment, and without the lines that shrinking rewrites.
fn rest(text: &str, root: &DeTable<'_>) -> String {
    let rewritten =
        root.iter().filter(|(key, _)| ["length", "seed", "faults"].contains(&key.get_ref().as_ref()));
    let rewritten = Vec::from_iter(
        rewritten.map(|(key, value)| line_at(text, key.span().start)..=line_at(text, value.span().end)),
    );
    let kept =
        text.split_inclusive('\n').zip(1..).filter(|(_, at)| !rewritten.iter().any(|it| it.contains(at)));
    kept.map(|(line, _)| line).skip_while(|line| line.starts_with('#') || line.trim().is_empty()).collect()
}

/// The items of an array. Any other value is one item.
fn items<'a>(value: &'a Value<'a>) -> &'a [Value<'a>] {
    value.get_ref().as_array().map_or(std::slice::from_ref(value), |array| array)
}

fn switch(text: &str) -> Result<bool, String> {
    text.parse().map_err(|_| "write true or false".to_owned())
}

/// Whether there is an audit, and whether it goes beyond what clients see.
fn audit(text: &str) -> Result<(bool, bool), String> {
    match text {
        "clients" => Ok((true, false)),
        _ => switch(text).map(|is_on| (is_on, is_on)).map_err(|problem| problem + ", or \"clients\""),
    }
}

/// Parse a percentage.
fn share(text: &str) -> Result<u64, String> {
    let percent = text.strip_suffix('%').and_then(|percent| number(0..=100)(percent.trim_end()).ok());
    percent.ok_or_else(|| "write a whole percentage, such as \"5%\"".to_owned())
}

fn number(range: RangeInclusive<u64>) -> impl Fn(&str) -> Result<u64, String> {
    move |text| {
        let number = text.replace('_', "").parse().ok().filter(|number| range.contains(number));
        number.ok_or_else(|| format!("write a whole number from {} to {}", range.start(), range.end()))
    }
}

//! Draws the nodes, settings, topics and clients of a plan.

mod lost_disk;

use std::path::Path;

use anyhow::Result;
use bruit_chaos::{Mode, Plan};
use bruit_machine::dice::Dice;
use clap::ValueEnum;

pub(crate) use crate::faults::Size;
use crate::{
    buffers,
    changes::Changes,
    clones, combined, cpus, damaged,
    faults::{self, Focus, Targets},
    links, narrow, outage, pub_sub, replacements, stalls, stand_in, storage,
};

/// What a plan is drawn for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Hosts {
    Simulated,
    /// Real time passes, so the plan is short.
    Real,
}

/// What is to be slow or unsteady in every plan, and not only in those whose seeds choose it.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Slow {
    pub(crate) links: bool,
    pub(crate) cpus: bool,
    pub(crate) stalls: bool,
    pub(crate) replacements: bool,
}

/// The node that runs an older release, in plans that have one.
pub(crate) const OLDER: &str = "n1";

/// Among this many nodes, gossip takes several rounds, so a client can be quicker.
const LARGE: usize = 10;

/// The text of a plan while it is being drawn. Each line is a dotted key, so their order does not matter.
struct Draft {
    dice: Dice,
    hosts: Hosts,
    size: Size,
    /// Whether one node runs an older release. The plan then leaves out what released versions are known to get wrong.
    is_mixed: bool,
    lines: Vec<String>,
    targets: Targets,
    /// The channels whose consumers are pushed to.
    pushed: Vec<String>,
}

/// The plan of a seed, for the simulation.
pub(crate) fn plan_on(seed: u64, size: Size, slow: Slow) -> Result<Plan> {
    let name = format!("wide-{seed}.toml");
    Ok(Plan::parse(&draw_on(seed, size, Hosts::Simulated, slow)?, name.as_ref(), Mode::Simulation)?)
}

#[cfg(test)]
pub(crate) fn plan(seed: u64, size: Size) -> Result<Plan> {
    plan_on(seed, size, Slow::default())
}

/// The text of a seed's plan, with every check on.
pub(crate) fn draw_on(seed: u64, size: Size, hosts: Hosts, slow: Slow) -> Result<String> {
    Ok(format!("recovery = true\n{}", draw_with_trouble(seed, size, hosts, slow)?))
}

/// Every fifth long plan is simulated on slow links anyway, every seventh with slow CPUs, every fourth
/// with stalls, and every eleventh with replacements. Of eight narrow ones, one is only about stalls and one about replacements.
fn draw_with_trouble(seed: u64, size: Size, hosts: Hosts, slow: Slow) -> Result<String> {
    if size == Size::Narrow && (slow.replacements || (seed % 8 == 4 && !slow.stalls)) {
        return Ok(replacements::draw(seed));
    }
    if size == Size::Narrow && (slow.stalls || seed.is_multiple_of(8)) {
        return Ok(stalls::draw(seed));
    }
    let mut text = draw(seed, size, hosts, None);
    let is_drawn = |every: u64| size == Size::Full && hosts == Hosts::Simulated && seed.is_multiple_of(every);
    if slow.links || is_drawn(5) {
        text = links::slow_down(&text, seed)?;
    }
    if slow.cpus || is_drawn(7) {
        text = cpus::slow_down(&text, seed)?;
    }
    if slow.stalls || is_drawn(4) {
        text = stalls::add(&text, seed)?;
    }
    if slow.replacements || is_drawn(11) {
        text = replacements::add(&text, seed)?;
    }
    Ok(text)
}

/// The text of a seed's plan on quick links. Only real hosts can run the binary of an `older` release.
pub(crate) fn draw(seed: u64, size: Size, hosts: Hosts, older: Option<&Path>) -> String {
    if size == Size::Narrow {
        return narrow::draw(seed);
    }
    if size == Size::NarrowLostDisk {
        return stand_in::draw(seed);
    }
    if size == Size::NarrowPubSub {
        return pub_sub::draw(seed);
    }
    if size == Size::LostDisk {
        return lost_disk::draw(seed, hosts);
    }
    if size == Size::Buffers {
        return buffers::draw(seed);
    }
    if size == Size::Storage {
        return match seed % 4 {
            0 => clones::draw(seed),
            1 => storage::draw(seed),
            _ => damaged::draw(seed),
        };
    }
    let (dice, is_mixed) = (Dice::new(seed), older.is_some());
    if !is_mixed && size == Size::Full && seed % 60 == 59 {
        return outage::draw(seed);
    }
    if !is_mixed && seed.is_multiple_of(3) {
        return combined::draw(seed);
    }
    let mut draft = Draft { is_mixed, ..Draft::new(dice.fork(1), hosts, size) };
    if let Some(binary) = older {
        draft.set(&format!("hosts.{OLDER}.binary"), binary);
    }
    let mut focusing = dice.fork(3);
    if !is_mixed && focusing.chance(if size == Size::Short { 400 } else { 200 }) {
        draft.targets.focus =
            Some([Focus::Create, Focus::Empty, Focus::Delete, Focus::Expire][focusing.index(4)]);
    }
    draft.nodes();
    let length_s = draft.length_s();
    draft.settings();
    let first = if !is_mixed && draft.dice.chance(150) { "orders.fifo" } else { "orders" };
    draft.topic(first);
    if size == Size::Full && !draft.is_large() && draft.dice.chance(250) {
        draft.topic("clicks");
    }
    if !is_mixed {
        draft.over_http();
        draft.over_sqs();
        draft.homes(&mut dice.fork(6));
        draft.long_jobs(&mut dice.fork(5));
        draft.routes_and_sorting(&mut dice.fork(7));
        draft.throttled(&mut dice.fork(8));
        draft.sidecars(&mut dice.fork(9));
        if hosts == Hosts::Simulated && length_s == 60 {
            draft.busy_link(&mut dice.fork(17));
        }
        if dice.fork(12).chance(300) {
            draft.set(&format!("producers.'{first}-web'.batch"), 3);
        }
    }

    let mut faults = faults::draw(&draft.targets, length_s * 1000, size, is_mixed, dice.fork(2));
    faults.extend(draft.sick_applications(length_s * 1000));
    if hosts == Hosts::Simulated {
        faults::add_details(&mut faults, &mut dice.fork(10));
    }
    if !is_mixed {
        faults.extend(draft.changes(first, length_s * 1000, &faults, dice.fork(11)));
    }
    let mut text = draft.text(seed, length_s, &faults);
    if size == Size::Full && !is_mixed && dice.fork(18).chance(400) {
        text = pub_sub::add(&text, seed, length_s * 1000, draft.targets.nodes());
    }
    let has_buffers = size == Size::Full && !is_mixed && !draft.is_large() && dice.fork(15).chance(150);
    if has_buffers { buffers::add(&text, seed, length_s * 1000) } else { text }
}

impl Draft {
    fn new(dice: Dice, hosts: Hosts, size: Size) -> Self {
        let (lines, pushed, targets) = Default::default();
        Self { dice, hosts, size, is_mixed: false, lines, pushed, targets }
    }

    fn text(&self, seed: u64, length_s: u64, faults: &[String]) -> String {
        let faults = String::from_iter(faults.iter().map(|line| format!("    {line:?},\n")));
        let (rest, audit) = (self.lines.join("\n"), !self.is_mixed);
        format!(
            "seed = {seed}\nlength = \"{length_s}s\"\nfaults = [\n{faults}]\nsettle = \"10m\"\naudit = {audit}\n{rest}\n"
        )
    }

    fn one_of<T: Copy, const N: usize>(&mut self, choices: [T; N]) -> T {
        choices[self.dice.index(N)]
    }

    fn set(&mut self, key: &str, value: impl std::fmt::Debug) {
        self.lines.push(format!("{key} = {value:?}"));
    }

    fn is_drawn(&self, key: &str) -> bool {
        self.lines.iter().any(|line| line.split(" = ").next() == Some(key))
    }

    fn set_unless_drawn(&mut self, key: &str, value: &str) {
        if !self.is_drawn(key) {
            self.set(key, value);
        }
    }

    fn choose<const N: usize>(&mut self, key: &str, values: [&str; N]) {
        let value = self.one_of(values);
        self.set(key, value);
    }

    /// How long the faults go on. A run costs about its length times its nodes, and only a long one outlasts their slowest timers.
    fn length_s(&mut self) -> u64 {
        match (self.size, self.is_large()) {
            (Size::LostDisk | Size::NarrowLostDisk, _) => 45,
            (Size::Short | Size::Storage | Size::Narrow | Size::NarrowPubSub | Size::Buffers, true) => 10,
            (Size::Short | Size::Storage | Size::Narrow | Size::NarrowPubSub | Size::Buffers, false) => 30,
            _ if self.hosts == Hosts::Real => 150,
            (Size::Full, true) => 40,
            _ if self.targets.focus.is_some() => 60,
            _ if self.dice.chance(30) => 600,
            (Size::Full, false) => self.one_of([60, 60, 60, 100, 150, 200]),
        }
    }

    /// Whether to use a feature: always if the plan's `focus` needs it, and otherwise in so many of a thousand plans.
    fn uses(&mut self, focus: Focus, per_mille: u64) -> bool {
        self.dice.chance(per_mille) || self.targets.focus == Some(focus)
    }

    fn is_large(&self) -> bool {
        self.targets.nodes().len() == LARGE
    }

    /// Servers keep copies. Sidecars keep none, and have a producer beside them.
    fn nodes(&mut self) {
        let is_short = self.size == Size::Short;
        let sidecars = if is_short || self.size == Size::LostDisk {
            self.one_of([0, 0, 1])
        } else {
            self.one_of([0, 0, 0, 1, 2, 3])
        };
        let servers = if self.size == Size::LostDisk {
            self.one_of([2, 3, 3, 3, 4, 4])
        } else if self.hosts == Hosts::Simulated && self.dice.chance(if is_short { 200 } else { 120 }) {
            LARGE - sidecars
        } else if is_short {
            self.one_of([2, 3, 3, 4])
        } else {
            self.one_of([2, 3, 3, 3, 4, 4, 5])
        };
        self.targets.servers = (1..=servers).map(|number| format!("n{number}")).collect();
        self.targets.sidecars = (1..=sidecars).map(|number| format!("s{number}")).collect();

        let zones = &["a", "b", "c"][..self.one_of([1, 1, 2, 2, 3])];
        let all = self.targets.nodes();
        for (index, zone) in zones.iter().enumerate() {
            let members = Vec::from_iter(all.iter().skip(index).step_by(zones.len()));
            if !members.is_empty() {
                self.set(&format!("nodes.{zone}"), members);
                self.targets.zones.push((*zone).to_owned());
            }
        }
        for sidecar in self.targets.sidecars.clone() {
            self.set(&format!("settings.{sidecar}.hold_copies"), false);
        }
    }

    fn settings(&mut self) {
        let copies = if self.targets.servers.len() > 2 { self.one_of([2, 2, 2, 3]) } else { 2 };
        self.set("settings.copies", copies);
        self.choose("settings.when_alone", ["wait", "accept", "refuse"]);
        self.choose("settings.mesh_tcp", ["true", "true", "true", "false"]);
        self.choose("settings.cache_size", ["0", "16KiB", "16MiB"]);
        // Small segments make checkpoints and reclaiming frequent.
        self.set("settings.segment_size", "64KiB");
        self.set("settings.min_free_disk", "256KiB");
        self.set("settings.msg_timeout", "10s");
        self.set("settings.gossip_profile", "lan");
        if self.hosts == Hosts::Simulated {
            self.choose("hosts.sync", ["1ms", "1ms", "5ms", "20ms"]);
            self.choose("hosts.distance", ["1ms", "1ms", "10ms"]);
            if self.dice.chance(120) {
                self.set("hosts.n2.disk", "4MiB");
                // A producer's batch has up to 1 MiB, and has to fit into what stays free.
                self.set("settings.n2.min_free_disk", "1280KiB");
            }
        }
    }

    fn topic(&mut self, topic: &str) {
        let mut channels = ["billing", "mail", "audit"][..self.one_of([1, 1, 2, 3])].to_vec();
        let has_filter = self.dice.chance(200);
        if has_filter {
            channels.push("filtered");
            self.set(&format!("policies.'{topic}/filtered'.only"), format!("json:/producer = {topic}-web"));
        }
        if !self.is_mixed {
            let late = match self.targets.focus {
                None => self.one_of([0, 1, 1, 2]),
                Some(Focus::Create) => 3,
                Some(_) => 0,
            };
            for channel in &["late", "later", "latest"][..late] {
                channels.push(channel);
                self.targets.late.push(format!("{topic}/{channel}"));
            }
            if topic.ends_with(".fifo") || self.uses(Focus::Delete, 350) {
                channels.push("sqs");
            }
            if !topic.ends_with(".fifo") && self.dice.chance(100) {
                self.set(&format!("policies.'{topic}'.dedupe"), "20s by json:/number");
            }
        }
        self.set(&format!("topics.'{topic}'.channels"), &channels);
        // A FIFO queue would set it by itself, and the audit has to know.
        if topic.ends_with(".fifo") || self.dice.chance(300) {
            self.choose(&format!("policies.'{topic}'.keep"), ["1m", "1h"]);
        }
        for channel in channels {
            self.channel(&format!("{topic}/{channel}"));
        }

        self.producer(topic, "web", ["1/s", "2/s", "5/s"]);
        // Released versions can lose deferred messages of a channel that has dead letters.
        if self.dice.chance(500) && !self.is_mixed {
            let key = self.producer(topic, "later", ["20/m", "1/s"]);
            self.defer(&key);
        }
        for node in self.targets.nodes() {
            if self.targets.sidecars.contains(&node) || self.dice.chance(200) {
                let key = self.producer(topic, &node, ["30/m", "2/s"]);
                self.set(&format!("{key}.at"), node);
            }
        }
    }

    /// Return the producer's key.
    fn producer<const N: usize>(&mut self, topic: &str, name: &str, rates: [&str; N]) -> String {
        let key = format!("producers.'{topic}-{name}'");
        self.set(&format!("{key}.topic"), topic);
        self.choose(&format!("{key}.rate"), rates);
        self.choose(&format!("{key}.size"), ["60", "60", "400", "2000"]);
        key
    }

    fn channel(&mut self, queue: &str) {
        let key = consumer_of(queue);
        self.set(&format!("{key}.channel"), queue);
        self.choose(&format!("{key}.count"), ["1", "1", "2", "3"]);
        self.choose(&format!("{key}.takes"), ["1ms", "5ms"]);
        self.choose(&format!("{key}.ready"), ["1", "25", "200"]);
        let has_dead_letters = self.uses(Focus::Empty, 350);
        if has_dead_letters {
            let attempts = self.one_of([1, 2]);
            self.set(&format!("policies.'{queue}'.max-attempts"), attempts);
            self.targets.with_dead_letters.push(queue.to_owned());
        }
        if has_dead_letters || self.dice.chance(200) {
            self.choose(&format!("{key}.fails"), ["10%", "25%"]);
        }
        // What is too old by the end of the run is excused, which would blur any other focus.
        let usual = if self.targets.focus.is_none() { 300 } else { 0 };
        if !self.is_mixed && self.uses(Focus::Expire, usual) {
            self.choose(&format!("policies.'{queue}'.expire"), ["8s", "8s", "15s", "2m"]);
            self.targets.expiring.push(queue.to_owned());
        }
        if !queue.ends_with(".fifo/sqs") && self.dice.chance(200) {
            self.set(&format!("policies.'{queue}'.order"), "by json:/producer");
        }
        self.targets.channels.push(queue.to_owned());
    }

    /// What the first release lacks: publishes with headers and schedules, pull, push and backoff.
    fn over_http(&mut self) {
        for queue in self.targets.channels.clone() {
            // Each topic has this channel.
            if let Some(topic) = queue.strip_suffix("/billing").filter(|_| self.dice.chance(500)) {
                let key = self.producer(topic, "http", ["1/s", "3/s"]);
                self.set(&format!("{key}.protocol"), "http");
                if self.dice.chance(400) {
                    self.defer(&key);
                }
            }
            // Nodes that push to a channel make it when they start.
            if !queue.ends_with("/sqs") && !self.targets.late.contains(&queue) && self.dice.chance(450) {
                let protocol = self.one_of(["http", "push"]);
                self.set(&format!("{}.protocol", consumer_of(&queue)), protocol);
                self.pushed.extend((protocol == "push").then(|| queue.clone()));
            }
            if self.dice.chance(200) {
                self.choose(&format!("policies.'{queue}'.backoff"), ["10ms 100ms", "100ms 1s"]);
            }
        }
    }

    fn over_sqs(&mut self) {
        for queue in self.targets.channels.clone() {
            let Some(topic) = queue.strip_suffix("/sqs") else { continue };
            self.set(&format!("{}.protocol", consumer_of(&queue)), "sqs");
            let key = self.producer(topic, "sender", ["1/s", "2/s"]);
            if topic.ends_with(".fifo") {
                self.set(&format!("{key}.repeats"), "20%");
            }
            self.set(&format!("{key}.protocol"), "sqs");
            if !topic.ends_with(".fifo") && self.dice.chance(200) {
                self.defer(&key);
            }
        }
    }

    /// Give a third of the topics a home, and more of what needs one. With their own `dice`, these choices leave the rest of
    /// a seed's plan as it is.
    fn homes(&mut self, dice: &mut Dice) {
        let channels = self.targets.channels.clone();
        let mut homed = Vec::new();
        // Each topic has this channel.
        for topic in channels.iter().filter_map(|queue| queue.strip_suffix("/billing")) {
            if !dice.chance(333) {
                continue;
            }
            homed.push(topic);

            // A FIFO queue has its own policies.
            let is_orderable = |queue: &&String| queue.starts_with(topic) && !queue.ends_with(".fifo/sqs");
            for queue in channels.iter().filter(is_orderable) {
                if dice.chance(600) {
                    let order = ["by json:/producer", "by json:/producer", "all"][dice.index(3)];
                    self.set_unless_drawn(&format!("policies.'{queue}'.order"), order);
                }
            }
            if !topic.ends_with(".fifo") && dice.chance(600) {
                self.set_unless_drawn(&format!("policies.'{topic}'.dedupe"), "20s by json:/number");
                // Like each producer without `at`, this one takes the nodes in turn.
                self.set(&format!("producers.'{topic}-web'.repeats"), ["10%", "30%"][dice.index(2)]);
            }
        }
        // The others get theirs from `order` and `dedupe`.
        for topic in homed.into_iter().filter(|_| dice.chance(500)) {
            self.set(&format!("policies.'{topic}'.home"), "one");
        }
    }

    /// Choose what answers for applications that are down, and return faults that take some of them down.
    fn sick_applications(&mut self, length: u64) -> Vec<String> {
        let mut faults = Vec::new();
        for queue in self.pushed.clone() {
            let key = format!("{}.down", consumer_of(&queue));
            self.choose(&key, ["refuses", "hangs up", "429", "500", "502", "502", "503"]);
            if self.dice.chance(700) {
                let (at, lasts) = (self.dice.between(1000, length / 2), self.dice.between(100, length));
                faults.push(format!("{at}ms kill {queue} for {lasts}ms"));
            }
        }
        faults
    }

    /// A topic whose jobs take half of their leases, so that faults meet some.
    fn long_jobs(&mut self, dice: &mut Dice) {
        if self.is_large() || !dice.chance(300) {
            return;
        }
        let protocol = ["nsq", "http", "push", "sqs"][dice.index(4)];
        self.set("topics.jobs.channels", [protocol]);
        self.lines.push("producers.jobs-web = { topic = \"jobs\", rate = \"20/m\" }".to_owned());
        self.lines.push(format!(
            "consumers.jobs-worker = {{ channel = \"jobs/{protocol}\", protocol = {protocol:?}, count = 3, takes = \"5s\", ready = 1 }}"
        ));
    }

    /// Have some producers reach their topic by a route, and sort some of the channels that have no order.
    fn routes_and_sorting(&mut self, dice: &mut Dice) {
        let channels = self.targets.channels.clone();
        if let Some(topic) = channels[0].strip_suffix("/billing").filter(|_| dice.chance(250)) {
            // In the settings, since a new node that is cut off from its start would know no route.
            self.set(
                "settings.policy",
                format!("in: store=off,in: route:{topic}=only json:/producer ~ {topic}-*"),
            );
            for key in ["web", "later", "http"].map(|name| format!("producers.'{topic}-{name}'")) {
                if self.is_drawn(&format!("{key}.topic")) {
                    self.set(&format!("{key}.via"), "in");
                }
            }
        }
        for queue in channels.iter().filter(|queue| !queue.ends_with(".fifo/sqs")) {
            if !self.is_drawn(&format!("policies.'{queue}'.order")) && dice.chance(250) {
                self.set(&format!("policies.'{queue}'.fair"), "by json:/producer");
            }
        }
    }

    /// A topic that gets more than its channels may deliver, so that priorities matter. A reader follows it too.
    fn throttled(&mut self, dice: &mut Dice) {
        if self.is_large() || !dice.chance(300) {
            return;
        }
        self.set("topics.mails.channels", ["send"]);
        self.set("policies.mails.keep", "1h");
        self.set("readers", ["mails"]);
        self.lines.push("producers.mails-web = { topic = \"mails\", rate = \"3/s\" }".to_owned());
        if dice.index(2) == 0 {
            self.set("policies.'mails/send'.rate", "2/s");
        } else {
            self.set("policies.'mails/send'.concurrency", 2);
        }
        if dice.chance(600) {
            self.set("policies.'mails/send'.priority", "by json:/number");
        }
        if dice.chance(300) {
            self.set("policies.mails.home", "one");
        }
        let protocol = ["nsq", "http", "push"][dice.index(3)];
        self.lines.push(format!(
            "consumers.mails-worker = {{ channel = \"mails/send\", protocol = {protocol:?}, count = 4, takes = \"800ms\", ready = 1 }}"
        ));
    }

    /// A topic whose clients reach the mesh through sidecars.
    fn sidecars(&mut self, dice: &mut Dice) {
        if self.is_large() || !dice.chance(300) {
            return;
        }
        let protocol = ["nsq", "http"][dice.index(2)];
        self.set("topics.pods.channels", ["work"]);
        self.lines.push(format!("producers.pods-web = {{ topic = \"pods\", rate = \"2/s\", protocol = {protocol:?}, sidecar = true }}"));
        self.lines.push("consumers.pods-worker = { channel = \"pods/work\", count = 2, takes = \"20ms\", sidecar = true }".to_owned());
    }

    /// A topic with enough bytes for its link to move from QUIC to a trunk. A node that keeps the other's copies has one already.
    fn busy_link(&mut self, dice: &mut Dice) {
        if self.targets.servers.len() < 3 || self.is_drawn("hosts.n2.disk") || !dice.chance(400) {
            return;
        }
        self.set("topics.films.channels", ["cut"]);
        self.lines.push(
            "producers.films-web = { topic = 'films', rate = '1/s', size = 150000, at = 'n1' }".to_owned(),
        );
        self.lines.push("consumers.films-worker = { channel = 'films/cut', at = 'n3' }".to_owned());
    }

    /// Faults that change the policies of a `topic` and of its first channel.
    fn changes(&self, topic: &str, length_ms: u64, faults: &[String], dice: Dice) -> Vec<String> {
        let changes = Changes {
            length_ms,
            nodes: self.targets.nodes(),
            channel: &format!("{topic}/billing"),
            producer: &format!("{topic}-web"),
            dedupe_key: self.is_drawn(&format!("policies.'{topic}'.dedupe")).then_some("json:/number"),
            is_rough: faults.iter().any(|it| it.contains(" partition ") || it.contains(" clock ")),
        };
        changes.draw(dice)
    }

    /// The run goes on until the last of these messages is due.
    fn defer(&mut self, producer: &str) {
        let is_brief = self.size == Size::Short || self.is_large();
        let times = if is_brief { ["1s", "2s", "2s", "4s"] } else { ["2s", "2s", "20s", "60s"] };
        self.choose(&format!("{producer}.defer"), times);
    }
}

/// The key of a channel's consumers.
fn consumer_of(queue: &str) -> String {
    format!("consumers.'{}-worker'", queue.replace('/', "-"))
}

#[cfg(test)]
mod tests;

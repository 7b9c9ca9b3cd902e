//! Draws the nodes, settings, topics and clients of a plan.

pub(crate) mod lost_disk;

use std::path::Path;

use bruit_machine::dice::Dice;
use bruit_plans::fault::Kind;
use clap::ValueEnum;

use crate::{
    buffers,
    changes::Changes,
    draft::{Draft, Fault},
    faults::{self, Focus, Size, Targets},
    pub_sub,
};

/// What a plan is drawn for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Hosts {
    Simulated,
    /// Real time passes, so the plan is short.
    Real,
}

/// The node that runs another binary, in plans that have one.
pub(crate) const OLDER: &str = "n1";

/// Among this many nodes, gossip takes several rounds, so a client can be quicker.
const LARGE: usize = 10;

/// Draws a mesh and its clients.
struct Mesh {
    draft: Draft,
    dice: Dice,
    hosts: Hosts,
    size: Size,
    /// Whether one node runs another binary. No audit sees into that one, so the plan keeps to what clients alone can judge.
    is_mixed: bool,
    targets: Targets,
    /// The channels whose consumers are pushed to.
    pushed: Vec<String>,
}

/// A long or short plan. Only real hosts can run an `older` binary.
pub(crate) fn draw(seed: u64, size: Size, hosts: Hosts, older: Option<&Path>) -> Draft {
    let (dice, is_mixed) = (Dice::new(seed), older.is_some());
    let mut mesh = Mesh { is_mixed, ..Mesh::new(seed, hosts, size) };
    if let Some(binary) = older {
        mesh.draft.set(&format!("hosts.{OLDER}.binary"), binary);
        mesh.draft.set("audit", false);
    }
    let mut focusing = dice.fork(3);
    if !is_mixed && focusing.chance(if size == Size::Short { 400 } else { 200 }) {
        mesh.targets.focus =
            Some([Focus::Create, Focus::Empty, Focus::Delete, Focus::Expire][focusing.index(4)]);
    }
    mesh.nodes();
    let length_ms = mesh.length_s() * 1000;
    mesh.settings();
    let first = if !is_mixed && mesh.dice.chance(150) { "orders.fifo" } else { "orders" };
    mesh.topic(first);
    if size == Size::Full && !mesh.is_large() && mesh.dice.chance(250) {
        mesh.topic("clicks");
    }
    if !is_mixed {
        mesh.over_http();
        mesh.over_sqs();
        mesh.homes(&mut dice.fork(6));
        mesh.long_jobs(&mut dice.fork(5));
        mesh.routes_and_sorting(&mut dice.fork(7));
        mesh.throttled(&mut dice.fork(8));
        mesh.sidecars(&mut dice.fork(9));
        if hosts == Hosts::Simulated && length_ms == 60_000 {
            mesh.busy_link(&mut dice.fork(17));
        }
        if dice.fork(12).chance(300) {
            mesh.draft.set(&format!("producers.'{first}-web'.batch"), 3);
        }
    }

    let mut faults = faults::draw(&mesh.targets, length_ms, size, is_mixed, dice.fork(2));
    faults.extend(mesh.sick_applications(length_ms));
    if hosts == Hosts::Simulated {
        faults::add_details(&mut faults, &mut dice.fork(10));
    }
    if !is_mixed {
        faults.extend(mesh.changes(first, length_ms, &faults, dice.fork(11)));
    }
    (mesh.draft.length_ms, mesh.draft.faults) = (length_ms, faults);

    if size == Size::Full && !is_mixed && dice.fork(18).chance(400) {
        pub_sub::add(&mut mesh.draft, mesh.targets.nodes());
    }
    if size == Size::Full && !is_mixed && !mesh.is_large() && dice.fork(15).chance(150) {
        buffers::add(&mut mesh.draft);
    }
    mesh.draft
}

impl Mesh {
    fn new(seed: u64, hosts: Hosts, size: Size) -> Self {
        let (pushed, targets) = Default::default();
        Self {
            draft: Draft::wide(seed, 0),
            dice: Dice::new(seed).fork(1),
            hosts,
            size,
            is_mixed: false,
            pushed,
            targets,
        }
    }

    fn choose<const N: usize>(&mut self, key: &str, values: [&str; N]) {
        let value = self.dice.one_of(&values);
        self.draft.set(key, value);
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
            (Size::Full, false) => self.dice.one_of(&[60, 60, 60, 100, 150, 200]),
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
            self.dice.one_of(&[0, 0, 1])
        } else {
            self.dice.one_of(&[0, 0, 0, 1, 2, 3])
        };
        let servers = if self.size == Size::LostDisk {
            self.dice.one_of(&[2, 3, 3, 3, 4, 4])
        } else if self.hosts == Hosts::Simulated && self.dice.chance(if is_short { 200 } else { 120 }) {
            LARGE - sidecars
        } else if is_short {
            self.dice.one_of(&[2, 3, 3, 4])
        } else {
            self.dice.one_of(&[2, 3, 3, 3, 4, 4, 5])
        };
        self.targets.servers = (1..=servers).map(|number| format!("n{number}")).collect();
        self.targets.sidecars = (1..=sidecars).map(|number| format!("s{number}")).collect();

        let zones = &["a", "b", "c"][..self.dice.one_of(&[1, 1, 2, 2, 3])];
        let all = self.targets.nodes();
        for (index, zone) in zones.iter().enumerate() {
            let members = Vec::from_iter(all.iter().skip(index).step_by(zones.len()));
            if !members.is_empty() {
                self.draft.set(&format!("nodes.{zone}"), members);
                self.targets.zones.push((*zone).to_owned());
            }
        }
        for sidecar in self.targets.sidecars.clone() {
            self.draft.set(&format!("settings.{sidecar}.hold_copies"), false);
        }
    }

    fn settings(&mut self) {
        let copies = if self.targets.servers.len() > 2 { self.dice.one_of(&[2, 2, 2, 3]) } else { 2 };
        self.draft.set("settings.copies", copies);
        self.choose("settings.when_alone", ["wait", "accept", "refuse"]);
        self.choose("settings.mesh_tcp", ["true", "true", "true", "false"]);
        self.choose("settings.cache_size", ["0", "16KiB", "16MiB"]);
        // Small segments make checkpoints and reclaiming frequent.
        self.draft.set("settings.segment_size", "64KiB");
        self.draft.set("settings.min_free_disk", "256KiB");
        self.draft.set("settings.msg_timeout", "10s");
        self.draft.set("settings.gossip_profile", "lan");
        if self.hosts == Hosts::Simulated {
            self.choose("hosts.sync", ["1ms", "1ms", "5ms", "20ms"]);
            self.choose("hosts.distance", ["1ms", "1ms", "10ms"]);
            if self.dice.chance(120) {
                self.draft.set("hosts.n2.disk", "4MiB");
                // A producer's batch has up to 1 MiB, and has to fit into what stays free.
                self.draft.set("settings.n2.min_free_disk", "1280KiB");
            }
        }
    }

    fn topic(&mut self, topic: &str) {
        let mut channels = ["billing", "mail", "audit"][..self.dice.one_of(&[1, 1, 2, 3])].to_vec();
        let has_filter = self.dice.chance(200);
        if has_filter {
            channels.push("filtered");
            self.draft
                .set(&format!("policies.'{topic}/filtered'.only"), format!("json:/producer = {topic}-web"));
        }
        if !self.is_mixed {
            let late = match self.targets.focus {
                None => self.dice.one_of(&[0, 1, 1, 2]),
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
                self.draft.set(&format!("policies.'{topic}'.dedupe"), "20s by json:/number");
            }
        }
        self.draft.set(&format!("topics.'{topic}'.channels"), &channels);
        // A FIFO queue would set it by itself, and the audit has to know.
        if topic.ends_with(".fifo") || self.dice.chance(300) {
            self.choose(&format!("policies.'{topic}'.keep"), ["1m", "1h"]);
        }
        for channel in channels {
            self.channel(&format!("{topic}/{channel}"));
        }

        self.producer(topic, "web", ["1/s", "2/s", "5/s"]);
        if self.dice.chance(500) && !self.is_mixed {
            let key = self.producer(topic, "later", ["20/m", "1/s"]);
            self.defer(&key);
        }
        for node in self.targets.nodes() {
            if self.targets.sidecars.contains(&node) || self.dice.chance(200) {
                let key = self.producer(topic, &node, ["30/m", "2/s"]);
                self.draft.set(&format!("{key}.at"), node);
            }
        }
    }

    /// Return the producer's key.
    fn producer<const N: usize>(&mut self, topic: &str, name: &str, rates: [&str; N]) -> String {
        let key = format!("producers.'{topic}-{name}'");
        self.draft.set(&format!("{key}.topic"), topic);
        self.choose(&format!("{key}.rate"), rates);
        self.choose(&format!("{key}.size"), ["60", "60", "400", "2000"]);
        key
    }

    fn channel(&mut self, queue: &str) {
        let key = consumer_of(queue);
        self.draft.set(&format!("{key}.channel"), queue);
        self.choose(&format!("{key}.count"), ["1", "1", "2", "3"]);
        self.choose(&format!("{key}.takes"), ["1ms", "5ms"]);
        self.choose(&format!("{key}.ready"), ["1", "25", "200"]);
        let has_dead_letters = self.uses(Focus::Empty, 350);
        if has_dead_letters {
            let attempts = self.dice.one_of(&[1, 2]);
            self.draft.set(&format!("policies.'{queue}'.max-attempts"), attempts);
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
            self.draft.set(&format!("policies.'{queue}'.order"), "by json:/producer");
        }
        self.targets.channels.push(queue.to_owned());
    }

    /// Publishes with headers and schedules, pull, push and backoff.
    fn over_http(&mut self) {
        for queue in self.targets.channels.clone() {
            // Each topic has this channel.
            if let Some(topic) = queue.strip_suffix("/billing").filter(|_| self.dice.chance(500)) {
                let key = self.producer(topic, "http", ["1/s", "3/s"]);
                self.draft.set(&format!("{key}.protocol"), "http");
                if self.dice.chance(400) {
                    self.defer(&key);
                }
            }
            // Nodes that push to a channel make it when they start.
            if !queue.ends_with("/sqs") && !self.targets.late.contains(&queue) && self.dice.chance(450) {
                let protocol = self.dice.one_of(&["http", "push"]);
                self.draft.set(&format!("{}.protocol", consumer_of(&queue)), protocol);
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
            self.draft.set(&format!("{}.protocol", consumer_of(&queue)), "sqs");
            let key = self.producer(topic, "sender", ["1/s", "2/s"]);
            if topic.ends_with(".fifo") {
                self.draft.set(&format!("{key}.repeats"), "20%");
            }
            self.draft.set(&format!("{key}.protocol"), "sqs");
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
                    self.draft.set_unless_drawn(&format!("policies.'{queue}'.order"), order);
                }
            }
            if !topic.ends_with(".fifo") && dice.chance(600) {
                self.draft.set_unless_drawn(&format!("policies.'{topic}'.dedupe"), "20s by json:/number");
                // Like each producer without `at`, this one takes the nodes in turn.
                self.draft.set(&format!("producers.'{topic}-web'.repeats"), ["10%", "30%"][dice.index(2)]);
            }
        }
        // The others get theirs from `order` and `dedupe`.
        for topic in homed.into_iter().filter(|_| dice.chance(500)) {
            self.draft.set(&format!("policies.'{topic}'.home"), "one");
        }
    }

    /// Choose what answers for applications that are down, and return faults that take some of them down.
    fn sick_applications(&mut self, length: u64) -> Vec<Fault> {
        let mut faults = Vec::new();
        for queue in self.pushed.clone() {
            let key = format!("{}.down", consumer_of(&queue));
            self.choose(&key, ["refuses", "hangs up", "429", "500", "502", "502", "503"]);
            if self.dice.chance(700) {
                let (at, lasts) = (self.dice.between(1000, length / 2), self.dice.between(100, length));
                faults.push(Fault::new(at, format!("kill {queue} for {lasts}ms")));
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
        self.draft.set("topics.jobs.channels", [protocol]);
        self.draft.table("producers.jobs-web", "topic = \"jobs\", rate = \"20/m\"");
        self.draft.table(
            "consumers.jobs-worker",
            &format!(
                "channel = \"jobs/{protocol}\", protocol = {protocol:?}, count = 3, takes = \"5s\", ready = 1"
            ),
        );
    }

    /// Have some producers reach their topic by a route, and sort some of the channels that have no order.
    fn routes_and_sorting(&mut self, dice: &mut Dice) {
        let channels = self.targets.channels.clone();
        if let Some(topic) = channels[0].strip_suffix("/billing").filter(|_| dice.chance(250)) {
            // In the settings, since a new node that is cut off from its start would know no route.
            self.draft.set(
                "settings.policy",
                format!("in: store=off,in: route:{topic}=only json:/producer ~ {topic}-*"),
            );
            for key in ["web", "later", "http"].map(|name| format!("producers.'{topic}-{name}'")) {
                if self.draft.has(&format!("{key}.topic")) {
                    self.draft.set(&format!("{key}.via"), "in");
                }
            }
        }
        for queue in channels.iter().filter(|queue| !queue.ends_with(".fifo/sqs")) {
            if !self.draft.has(&format!("policies.'{queue}'.order")) && dice.chance(250) {
                self.draft.set(&format!("policies.'{queue}'.fair"), "by json:/producer");
            }
        }
    }

    /// A topic that gets more than its channels may deliver, so that priorities matter. A reader follows it too.
    fn throttled(&mut self, dice: &mut Dice) {
        if self.is_large() || !dice.chance(300) {
            return;
        }
        self.draft.set("topics.mails.channels", ["send"]);
        self.draft.set("policies.mails.keep", "1h");
        self.draft.set("readers", ["mails"]);
        self.draft.table("producers.mails-web", "topic = \"mails\", rate = \"3/s\"");
        if dice.index(2) == 0 {
            self.draft.set("policies.'mails/send'.rate", "2/s");
        } else {
            self.draft.set("policies.'mails/send'.concurrency", 2);
        }
        if dice.chance(600) {
            self.draft.set("policies.'mails/send'.priority", "by json:/number");
        }
        if dice.chance(300) {
            self.draft.set("policies.mails.home", "one");
        }
        let protocol = ["nsq", "http", "push"][dice.index(3)];
        self.draft.table(
            "consumers.mails-worker",
            &format!(
                "channel = \"mails/send\", protocol = {protocol:?}, count = 4, takes = \"800ms\", ready = 1"
            ),
        );
    }

    /// A topic whose clients reach the mesh through sidecars.
    fn sidecars(&mut self, dice: &mut Dice) {
        if self.is_large() || !dice.chance(300) {
            return;
        }
        let protocol = ["nsq", "http"][dice.index(2)];
        self.draft.set("topics.pods.channels", ["work"]);
        self.draft.table(
            "producers.pods-web",
            &format!("topic = \"pods\", rate = \"2/s\", protocol = {protocol:?}, sidecar = true"),
        );
        self.draft.table(
            "consumers.pods-worker",
            "channel = \"pods/work\", count = 2, takes = \"20ms\", sidecar = true",
        );
    }

    /// A topic with enough bytes for its link to move from QUIC to a trunk. A node that keeps the other's copies has one already.
    fn busy_link(&mut self, dice: &mut Dice) {
        if self.targets.servers.len() < 3 || self.draft.has("hosts.n2.disk") || !dice.chance(400) {
            return;
        }
        self.draft.set("topics.films.channels", ["cut"]);
        self.draft.table("producers.films-web", "topic = 'films', rate = '1/s', size = 150000, at = 'n1'");
        self.draft.table("consumers.films-worker", "channel = 'films/cut', at = 'n3'");
    }

    /// Faults that change the policies of a `topic` and of its first channel.
    fn changes(&self, topic: &str, length_ms: u64, faults: &[Fault], dice: Dice) -> Vec<Fault> {
        let changes = Changes {
            length_ms,
            nodes: self.targets.nodes(),
            channel: &format!("{topic}/billing"),
            producer: &format!("{topic}-web"),
            dedupe_key: self.draft.has(&format!("policies.'{topic}'.dedupe")).then_some("json:/number"),
            is_rough: faults.iter().any(|it| it.is(Kind::Partition) || it.is(Kind::Clock)),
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

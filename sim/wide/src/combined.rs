//! Draws plans in which any policies, routes, protocols and commands meet in one topic.
//!
//! Each is drawn by itself, so that all [pairs](crate::pairs) come up. Nodes and faults are few: a queue that stands still shows
//! only while nothing else is wrong.

use std::collections::BTreeMap;

use bruit_machine::dice::Dice;
use bruit_policy::SQS_DEDUPE;

use crate::{changes::Changes, faults};

/// In how many of a thousand plans a feature is used, unless it says otherwise.
const USUAL: u64 = 250;

/// A policy, in how many of a thousand plans it is set, and its values.
type Choice = (&'static str, u64, &'static [&'static str]);

const OF_TOPICS: [Choice; 5] = [
    ("copies", USUAL, &["1", "3", "default"]),
    // Producers count at different speeds, so the slower ones repeat old numbers.
    ("dedupe", 450, &["20s by body", "1h by body", "1h by json:/number", "1h by json:/number"]),
    ("durability", USUAL, &["os", "fsync"]),
    ("home", 500, &["one", "any"]),
    ("keep", USUAL, &["1h", "1h 10MiB"]),
];

/// From what a few messages fill to what only history or a long pause does.
const QUOTA: Choice = ("quota", USUAL, &["2KiB", "8KiB", "32KiB"]);

/// Consumers stay away for up to 15 s, and a deleted channel for 2 s.
const UNUSED: Choice = ("unused", USUAL, &["8s", "1h"]);
const UNCLAIMED: Choice = ("unclaimed", USUAL, &["1s", "1h"]);

const OF_CHANNELS: [Choice; 10] = [
    ("backoff", 400, &["100ms 1s", "25s"]),
    ("concurrency", USUAL, &["2", "50"]),
    ("dead-to", 350, &["orders.failed"]),
    ("expire", USUAL, &["15s", "8s dead", "1h"]),
    ("lease", USUAL, &["12s", "20s"]),
    ("max-attempts", USUAL, &["1", "2", "3"]),
    ("max-depth", USUAL, &["5 refuse", "5 dead", "5 drop"]),
    ("only", USUAL, &["json:/producer = p1,p2"]),
    ("rate", USUAL, &["2/s", "100/s"]),
    ("start", USUAL, &["first", "-1h"]),
];

/// A channel can have one of these. The first that is drawn counts.
const ARRANGEMENTS: [Choice; 3] = [
    ("order", 400, &["by json:/producer", "by json:/producer", "by json:/producer", "all"]),
    ("priority", 350, &["by json:/number"]),
    ("fair", 500, &["by json:/producer"]),
];

/// Each command in its forms.
const COMMANDS: [&[&str]; 11] = [
    &["cancel TOPIC"],
    &["delete CHANNEL for 2s", "delete CHANNEL then create CHANNEL"],
    &["delete TOPIC"],
    &["empty CHANNEL", "empty TOPIC"],
    &["expire CHANNEL after 1h"],
    &["import TOPIC"],
    &["pause CHANNEL for 6s", "pause TOPIC for 6s"],
    &["publish TOPIC"],
    &["redrive CHANNEL"],
    &["replay CHANNEL"],
    &["skip CHANNEL"],
];

struct Draft {
    dice: Dice,
    topic: &'static str,
    /// As `topic/channel`.
    channels: Vec<String>,
    /// Whether a job takes seconds.
    has_long_jobs: bool,
    /// Values in TOML, by their dotted keys.
    entries: BTreeMap<String, String>,
    faults: Vec<String>,
}

/// The text of a seed's plan.
pub(crate) fn draw(seed: u64) -> String {
    let mut dice = Dice::new(seed);
    let mut draft = Draft {
        topic: if dice.chance(200) { "orders.fifo" } else { "orders" },
        has_long_jobs: dice.chance(400),
        dice,
        channels: Vec::new(),
        entries: BTreeMap::new(),
        faults: Vec::new(),
    };
    draft.topic();
    draft.commands();
    let length_s = draft.nodes();
    faults::add_details(&mut draft.faults, &mut draft.dice);
    draft.policy("orders*", QUOTA);
    draft.policy("orders*", UNCLAIMED);
    draft.policy(&format!("{}/*", draft.topic), UNUSED);
    draft.changes(length_s * 1000, Dice::new(seed).fork(1));

    let faults = String::from_iter(draft.faults.iter().map(|line| format!("    {line:?},\n")));
    let rest = String::from_iter(draft.entries.iter().map(|(key, value)| format!("{key} = {value}\n")));
    format!(
        "seed = {seed}\nlength = \"{length_s}s\"\nfaults = [\n{faults}]\nsettle = \"10m\"\naudit = true\n{rest}"
    )
}

impl Draft {
    fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.dice.index(choices.len())]
    }

    fn set(&mut self, key: &str, value: impl std::fmt::Debug) {
        self.entries.insert(key.to_owned(), format!("{value:?}"));
    }

    fn choose(&mut self, key: &str, values: &[&str]) {
        let value = self.one_of(values);
        self.set(key, value);
    }

    fn has(&self, policy: &str) -> bool {
        self.entries.keys().any(|key| key.starts_with("policies.") && key.rsplit('.').next() == Some(policy))
    }

    /// Return whether the policy was drawn.
    fn policy(&mut self, pattern: &str, (key, per_mille, values): Choice) -> bool {
        let is_drawn = self.dice.chance(per_mille);
        if is_drawn {
            self.choose(&format!("policies.'{pattern}'.{key}"), values);
        }
        is_drawn
    }

    fn topic(&mut self) {
        let topic = self.topic;
        // As users write them, these patterns cover the topic of dead letters too.
        for choice in OF_TOPICS {
            self.policy("orders*", choice);
        }
        for choice in OF_CHANNELS {
            self.policy(&format!("{topic}/*"), choice);
        }
        let arranged = if topic.ends_with(".fifo") { "billing" } else { "*" };
        ARRANGEMENTS.into_iter().any(|choice| self.policy(&format!("{topic}/{arranged}"), choice));

        // A FIFO queue would set these by itself, and the audit has to know.
        if self.has("dedupe") && topic.ends_with(".fifo") {
            self.set(&format!("policies.'{topic}'.dedupe"), format!("5m by header:{SQS_DEDUPE}"));
        }
        let has_reader = self.dice.chance(USUAL);
        if has_reader || topic.ends_with(".fifo") {
            self.set(&format!("policies.'{topic}'.keep"), "1h");
        }
        if has_reader {
            self.set("readers", [topic]);
        }
        if self.has("dead-to") {
            self.set("topics.'orders.failed'.channels", ["log"]);
            self.set("consumers.log.channel", "orders.failed/log");
        }
        // Without a last attempt, a message that always fails would keep the run from ending.
        if !self.has("max-attempts") && (self.has("dead-to") || self.has("backoff")) {
            self.set(&format!("policies.'{topic}/*'.max-attempts"), 2);
        }

        let has_queue = topic.ends_with(".fifo") || self.dice.chance(500);
        let channels = if has_queue { &["billing", "sqs"][..] } else { &["billing"] };
        self.set(&format!("topics.'{topic}'.channels"), channels);
        channels.iter().for_each(|channel| self.consumers(channel));
        self.producers(has_queue);
    }

    /// Each producer's name is a key, and the first is the busiest.
    fn producers(&mut self, has_queue: bool) {
        let topic = self.topic;
        let is_routed = self.dice.chance(400);
        if is_routed {
            self.choose(&format!("policies.in.'route:{topic}'"), &["all", "only json:/producer ~ p*"]);
            self.policy("in", ("store", 700, &["off"]));
        }

        let rates = if self.has_long_jobs { ["30/m", "10/m", "6/m"] } else { ["90/m", "40/m", "20/m"] };
        for (number, rate) in (1..).zip(rates) {
            let key = format!("producers.p{number}");
            let protocol = match has_queue {
                true if number == 1 && topic.ends_with(".fifo") => "sqs",
                true => self.one_of(&["nsq", "http", "sqs"]),
                false => self.one_of(&["nsq", "http"]),
            };
            self.set(&format!("{key}.topic"), topic);
            self.set(&format!("{key}.rate"), rate);
            self.set(&format!("{key}.protocol"), protocol);
            if is_routed && protocol != "sqs" {
                self.set(&format!("{key}.via"), "in");
            }
            if number == 3 && protocol != "sqs" && self.dice.chance(350) {
                self.choose(&format!("{key}.defer"), &["2s", "8s"]);
            }
            if self.has("dedupe") && self.dice.chance(USUAL) {
                self.set(&format!("{key}.repeats"), "20%");
            }
        }
    }

    fn consumers(&mut self, channel: &str) {
        let queue = format!("{}/{channel}", self.topic);
        let has_poison = self.has("max-attempts") && self.dice.chance(800);
        // A second protocol that is the same draws its settings anew.
        for _ in 0..self.one_of(&[1, 1, 2]) {
            let protocol = self.one_of(&["nsq", "nsq", "http", "push", "sqs"]);
            let key = format!("consumers.{channel}-{protocol}");
            self.entries.retain(|drawn, _| !drawn.starts_with(&key));
            self.set(&format!("{key}.channel"), &queue);
            self.set(&format!("{key}.protocol"), protocol);

            // What a consumer takes at once has to be done within a lease.
            if self.has_long_jobs {
                self.set(&format!("{key}.takes"), "4s");
                self.choose(&format!("{key}.count"), &["3", "4"]);
                self.choose(&format!("{key}.ready"), &["1", "1", "2"]);
            } else {
                self.choose(&format!("{key}.takes"), &["1ms", "100ms"]);
                self.choose(&format!("{key}.count"), &["1", "2", "4"]);
                self.choose(&format!("{key}.ready"), &["1", "10"]);
            }
            // Then all messages of the other nodes are relayed.
            if self.dice.chance(400) {
                self.set(&format!("{key}.at"), "n1");
            }
            if protocol == "nsq" && self.dice.chance(USUAL) {
                self.set(&format!("{key}.ready"), 1);
                self.choose(&format!("{key}.replaced_after"), &["1", "3"]);
                self.choose(&format!("{key}.reconnect"), &["20ms", "3s"]);
            }
            if has_poison {
                self.set(&format!("{key}.poison"), "8%");
            }
            // Otherwise nodes take minutes to tell a last bad message from an outage.
            if has_poison && protocol == "push" {
                self.set(&format!("{key}.health"), true);
                self.set("settings.push_grace_period", "0s");
            }
        }

        if self.dice.chance(USUAL) {
            let at = self.dice.between(0, 20_000);
            self.faults.push(format!("{at}ms kill {queue} for {}ms", self.dice.between(1, 15_000)));
        }
        self.channels.push(queue);
    }

    /// A removal excuses what came before it, so commands leave the last part of a plan alone.
    fn commands(&mut self) {
        let channel = self.channels[self.dice.index(self.channels.len())].clone();
        let per_mille = self.one_of(&[50, 200, 500]);
        for forms in COMMANDS {
            if self.dice.chance(per_mille) {
                let command = self.one_of(forms).replace("TOPIC", self.topic).replace("CHANNEL", &channel);
                self.faults.push(format!("{}ms {command}", self.dice.between(2000, 28_000)));
            }
        }
    }

    fn changes(&mut self, length_ms: u64, mut dice: Dice) {
        let dedupe = self.entries.get("policies.'orders*'.dedupe");
        let nodes: usize = self.entries["nodes"].parse().unwrap_or_default();
        let changes = Changes {
            length_ms,
            nodes: (1..=nodes).map(|number| format!("n{number}")).collect(),
            channel: &self.channels[dice.index(self.channels.len())],
            producer: "p1",
            dedupe_key: dedupe.and_then(|value| value.trim_matches('"').rsplit(' ').next()),
            is_rough: dice.chance(500),
        };
        self.faults.extend(changes.draw(dice));
    }

    /// Draw the mesh, and what happens to it. Return the plan's length in seconds.
    fn nodes(&mut self) -> u64 {
        let mut staying = self.one_of(&[2, 3]);
        self.set("nodes", staying);
        self.set("settings.segment_size", "64KiB");
        self.set("settings.msg_timeout", "10s");
        self.set("settings.gossip_profile", "lan");

        let change = self.one_of(&[None, None, Some("add"), Some("drain")]);
        let mut now = self.dice.between(3000, if change.is_some() { 10_000 } else { 20_000 });
        if let Some(verb) = change {
            self.faults.push(format!("{now}ms {verb} n{staying}"));
            if verb == "add" && self.dice.chance(500) {
                // A host comes up before its network does.
                self.faults
                    .push(format!("{now}ms partition n{staying} for {}ms", self.dice.between(500, 8000)));
            }
            staying -= 1;
            now += 8000;
        }

        let verb = match self.one_of(&[
            "restart",
            "restart",
            "restart",
            "restart",
            "kill",
            "power-off",
            "fail-disk",
        ]) {
            // An `OK` may promise no sync.
            "power-off" | "fail-disk" if self.has("durability") => "kill",
            verb => verb,
        };
        for node in 1..=staying {
            if self.dice.chance(750) {
                let lasts = self.one_of(&[100, 1000, 7000]);
                self.faults.push(format!("{now}ms {verb} n{node} for {lasts}ms"));
                now += lasts + 6000;
            }
        }
        // A node that is left alone waits longest before it goes on.
        let rest_s = if change == Some("drain") && staying == 1 { 42 } else { 12 };
        (now / 1000 + rest_s).max(40)
    }
}

//! Draws plans in which any policies, routes, protocols and commands meet in one topic.
//!
//! Each is drawn by itself, so that all [pairs](crate::pairs) come up. Nodes and faults are few: a queue that stands still shows
//! only while nothing else is wrong.

use bruit_machine::dice::Dice;
use bruit_policy::SQS_DEDUPE;

use crate::{changes::Changes, draft::Draft, faults};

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
fn commands(topic: &str, channel: &str) -> [Vec<String>; 11] {
    [
        vec![format!("cancel {topic}")],
        vec![format!("delete {channel} for 2s"), format!("delete {channel} then create {channel}")],
        vec![format!("delete {topic}")],
        vec![format!("empty {channel}"), format!("empty {topic}")],
        vec![format!("expire {channel} after 1h")],
        vec![format!("import {topic}")],
        vec![format!("pause {channel} for 6s"), format!("pause {topic} for 6s")],
        vec![format!("publish {topic}")],
        vec![format!("redrive {channel}")],
        vec![format!("replay {channel}")],
        vec![format!("skip {channel}")],
    ]
}

struct Combined {
    draft: Draft,
    dice: Dice,
    topic: &'static str,
    /// As `topic/channel`.
    channels: Vec<String>,
    /// Whether a job takes seconds.
    has_long_jobs: bool,
}

pub(crate) fn draw(seed: u64) -> Draft {
    let mut dice = Dice::new(seed);
    let mut combined = Combined {
        draft: Draft::wide(seed, 0),
        topic: if dice.chance(200) { "orders.fifo" } else { "orders" },
        has_long_jobs: dice.chance(400),
        dice,
        channels: Vec::new(),
    };
    combined.topic();
    combined.commands();
    let nodes = combined.nodes();
    faults::add_details(&mut combined.draft.faults, &mut combined.dice);
    combined.policy("orders*", QUOTA);
    combined.policy("orders*", UNCLAIMED);
    combined.policy(&format!("{}/*", combined.topic), UNUSED);
    combined.changes(nodes, Dice::new(seed).fork(1));
    combined.draft.sort_entries();
    combined.draft
}

impl Combined {
    fn choose(&mut self, key: &str, values: &[&str]) {
        let value = self.dice.one_of(values);
        self.draft.set(key, value);
    }

    fn has(&self, policy: &str) -> bool {
        self.draft.policies(policy).next().is_some()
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
            self.draft.set(&format!("policies.'{topic}'.dedupe"), format!("5m by header:{SQS_DEDUPE}"));
        }
        let has_reader = self.dice.chance(USUAL);
        if has_reader || topic.ends_with(".fifo") {
            self.draft.set(&format!("policies.'{topic}'.keep"), "1h");
        }
        if has_reader {
            self.draft.set("readers", [topic]);
        }
        if self.has("dead-to") {
            self.draft.set("topics.'orders.failed'.channels", ["log"]);
            self.draft.set("consumers.log.channel", "orders.failed/log");
        }
        // Without a last attempt, a message that always fails would keep the run from ending.
        if !self.has("max-attempts") && (self.has("dead-to") || self.has("backoff")) {
            self.draft.set(&format!("policies.'{topic}/*'.max-attempts"), 2);
        }

        let has_queue = topic.ends_with(".fifo") || self.dice.chance(500);
        let channels = if has_queue { &["billing", "sqs"][..] } else { &["billing"] };
        self.draft.set(&format!("topics.'{topic}'.channels"), channels);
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
                true => self.dice.one_of(&["nsq", "http", "sqs"]),
                false => self.dice.one_of(&["nsq", "http"]),
            };
            self.draft.set(&format!("{key}.topic"), topic);
            self.draft.set(&format!("{key}.rate"), rate);
            self.draft.set(&format!("{key}.protocol"), protocol);
            if is_routed && protocol != "sqs" {
                self.draft.set(&format!("{key}.via"), "in");
            }
            if number == 3 && protocol != "sqs" && self.dice.chance(350) {
                self.choose(&format!("{key}.defer"), &["2s", "8s"]);
            }
            if self.has("dedupe") && self.dice.chance(USUAL) {
                self.draft.set(&format!("{key}.repeats"), "20%");
            }
        }
    }

    fn consumers(&mut self, channel: &str) {
        let queue = format!("{}/{channel}", self.topic);
        let has_poison = self.has("max-attempts") && self.dice.chance(800);
        // A second protocol that is the same draws its settings anew.
        for _ in 0..self.dice.one_of(&[1, 1, 2]) {
            let protocol = self.dice.one_of(&["nsq", "nsq", "http", "push", "sqs"]);
            let key = format!("consumers.{channel}-{protocol}");
            self.draft.remove_below(&key);
            self.draft.set(&format!("{key}.channel"), &queue);
            self.draft.set(&format!("{key}.protocol"), protocol);

            // What a consumer takes at once has to be done within a lease.
            if self.has_long_jobs {
                self.draft.set(&format!("{key}.takes"), "4s");
                self.choose(&format!("{key}.count"), &["3", "4"]);
                self.choose(&format!("{key}.ready"), &["1", "1", "2"]);
            } else {
                self.choose(&format!("{key}.takes"), &["1ms", "100ms"]);
                self.choose(&format!("{key}.count"), &["1", "2", "4"]);
                self.choose(&format!("{key}.ready"), &["1", "10"]);
            }
            // Then all messages of the other nodes are relayed.
            if self.dice.chance(400) {
                self.draft.set(&format!("{key}.at"), "n1");
            }
            if protocol == "nsq" && self.dice.chance(USUAL) {
                self.draft.set(&format!("{key}.ready"), 1);
                self.choose(&format!("{key}.replaced_after"), &["1", "3"]);
                self.choose(&format!("{key}.reconnect"), &["20ms", "3s"]);
            }
            if has_poison {
                self.draft.set(&format!("{key}.poison"), "8%");
            }
            // Otherwise nodes take minutes to tell a last bad message from an outage.
            if has_poison && protocol == "push" {
                self.draft.set(&format!("{key}.health"), true);
                self.draft.set("settings.push_grace_period", "0s");
            }
        }

        if self.dice.chance(USUAL) {
            let at = self.dice.between(0, 20_000);
            self.draft.fault_for(at, &format!("kill {queue}"), self.dice.between(1, 15_000));
        }
        self.channels.push(queue);
    }

    /// A removal excuses what came before it, so commands leave the last part of a plan alone.
    fn commands(&mut self) {
        let channel = self.channels[self.dice.index(self.channels.len())].clone();
        let per_mille = self.dice.one_of(&[50, 200, 500]);
        for forms in commands(self.topic, &channel) {
            if self.dice.chance(per_mille) {
                let command = self.dice.one_of(&forms);
                self.draft.fault(self.dice.between(2000, 28_000), command);
            }
        }
    }

    fn changes(&mut self, nodes: usize, mut dice: Dice) {
        let dedupe = self.draft.get("policies.'orders*'.dedupe");
        let changes = Changes {
            length_ms: self.draft.length_ms,
            nodes: (1..=nodes).map(|number| format!("n{number}")).collect(),
            channel: &self.channels[dice.index(self.channels.len())],
            producer: "p1",
            dedupe_key: dedupe.and_then(|value| value.rsplit(' ').next()),
            is_rough: dice.chance(500),
        };
        let faults = changes.draw(dice);
        self.draft.faults.extend(faults);
    }

    /// Draw the mesh, what happens to it, and for how long. Return how many nodes it has.
    fn nodes(&mut self) -> usize {
        let nodes = self.dice.one_of(&[2, 3]);
        let mut staying = nodes;
        self.draft.set("nodes", nodes);
        self.draft.set("settings.segment_size", "64KiB");
        self.draft.set("settings.msg_timeout", "10s");
        self.draft.set("settings.gossip_profile", "lan");

        let change = self.dice.one_of(&[None, None, Some("add"), Some("drain")]);
        let mut now = self.dice.between(3000, if change.is_some() { 10_000 } else { 20_000 });
        if let Some(verb) = change {
            self.draft.fault(now, format!("{verb} n{staying}"));
            if verb == "add" && self.dice.chance(500) {
                // A host comes up before its network does.
                self.draft.fault(now, format!("partition n{staying} for {}ms", self.dice.between(500, 8000)));
            }
            staying -= 1;
            now += 8000;
        }

        let verb = match self.dice.one_of(&[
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
                let lasts = self.dice.one_of(&[100, 1000, 7000]);
                self.draft.fault(now, format!("{verb} n{node} for {lasts}ms"));
                now += lasts + 6000;
            }
        }
        // A node that is left alone waits longest before it goes on.
        let rest_s = if change == Some("drain") && staying == 1 { 42 } else { 12 };
        self.draft.length_ms = (now / 1000 + rest_s).max(40) * 1000;
        nodes
    }
}

//! Draws the nodes, settings, topics and clients of a plan.

use std::path::Path;

use anyhow::Result;
use bruit_chaos::{Mode, Plan};
use bruit_machine::dice::Dice;
use clap::ValueEnum;

use crate::faults::{self, Targets};

/// What a plan is drawn for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Hosts {
    Simulated,
    /// Real time passes, so the plan is short.
    Real,
}

/// The node that runs an older release, in plans that have one.
const OLDER: &str = "n1";

/// The text of a plan while it is being drawn. Each line is a dotted key, so their order does not matter.
struct Draft {
    dice: Dice,
    hosts: Hosts,
    /// Whether one node runs an older release. The plan then leaves out what released versions are known to get wrong.
    is_mixed: bool,
    lines: Vec<String>,
    targets: Targets,
}

/// The plan of a seed, for the simulation.
pub(crate) fn plan(seed: u64) -> Result<Plan> {
    let name = format!("wide-{seed}.toml");
    Ok(Plan::parse(&draw(seed, Hosts::Simulated, None), name.as_ref(), Mode::Simulation)?)
}

/// The text of a seed's plan. Only real hosts can run the binary of an `older` release.
pub(crate) fn draw(seed: u64, hosts: Hosts, older: Option<&Path>) -> String {
    let (dice, is_mixed) = (Dice::new(seed), older.is_some());
    let mut draft =
        Draft { dice: dice.fork(1), hosts, is_mixed, lines: Vec::new(), targets: Targets::default() };
    if let Some(binary) = older {
        draft.set(&format!("hosts.{OLDER}.binary"), binary);
    }
    // Short runs are cheap, and long ones outlast the nodes' slowest timers.
    let length_s = if hosts == Hosts::Real { 150 } else { draft.one_of([150, 150, 150, 300, 300, 900]) };
    draft.nodes();
    draft.settings();
    for topic in ["orders", "clicks"].into_iter().take(draft.one_of([1, 1, 2])) {
        draft.topic(topic);
    }
    if !is_mixed {
        draft.over_http();
    }

    let faults = faults::draw(&draft.targets, length_s * 1000, is_mixed, dice.fork(2));
    let faults = String::from_iter(faults.iter().map(|line| format!("    {line:?},\n")));
    let rest = draft.lines.join("\n");
    let audit = !is_mixed;
    format!(
        "seed = {seed}\nlength = \"{length_s}s\"\nfaults = [\n{faults}]\nsettle = \"10m\"\naudit = {audit}\n{rest}\n"
    )
}

impl Draft {
    fn one_of<T: Copy, const N: usize>(&mut self, choices: [T; N]) -> T {
        choices[self.dice.index(N)]
    }

    fn set(&mut self, key: &str, value: impl std::fmt::Debug) {
        self.lines.push(format!("{key} = {value:?}"));
    }

    fn choose<const N: usize>(&mut self, key: &str, values: [&str; N]) {
        let value = self.one_of(values);
        self.set(key, value);
    }

    /// Servers keep copies. Sidecars keep none, and have a producer beside them.
    fn nodes(&mut self) {
        let servers = (1..=self.one_of([2, 3, 3, 3, 4, 4, 5])).map(|number| format!("n{number}"));
        let sidecars = (1..=self.one_of([0, 0, 0, 1, 2, 3])).map(|number| format!("s{number}"));
        (self.targets.servers, self.targets.sidecars) = (servers.collect(), sidecars.collect());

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
        self.choose("settings.when_alone", ["accept", "refuse"]);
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
        let mut channels = ["billing", "mail", "audit"][..self.one_of([1, 2, 2, 3])].to_vec();
        let has_filter = self.dice.chance(200);
        if has_filter {
            channels.push("filtered");
            self.set(&format!("policies.'{topic}/filtered'.only"), format!("json:/producer = {topic}-web"));
        }
        self.set(&format!("topics.{topic}.channels"), &channels);
        if self.dice.chance(300) {
            self.choose(&format!("policies.{topic}.keep"), ["1m", "1h"]);
        }
        for channel in channels {
            self.channel(&format!("{topic}/{channel}"));
        }

        self.producer(topic, "web", ["1/s", "3/s", "8/s"]);
        // Released versions can lose deferred messages of a channel that has dead letters.
        if self.dice.chance(500) && !self.is_mixed {
            let key = self.producer(topic, "later", ["20/m", "1/s"]);
            self.choose(&format!("{key}.defer"), ["2s", "20s", "90s"]);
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
        let key = format!("producers.{topic}-{name}");
        self.set(&format!("{key}.topic"), topic);
        self.choose(&format!("{key}.rate"), rates);
        self.choose(&format!("{key}.size"), ["60", "60", "400", "2000"]);
        key
    }

    fn channel(&mut self, queue: &str) {
        let key = format!("consumers.{}", queue.replace('/', "-"));
        self.set(&format!("{key}.channel"), queue);
        self.choose(&format!("{key}.count"), ["1", "1", "2", "3"]);
        self.choose(&format!("{key}.takes"), ["1ms", "5ms"]);
        self.choose(&format!("{key}.ready"), ["1", "25", "200"]);
        let has_dead_letters = self.dice.chance(350);
        if has_dead_letters {
            self.set(&format!("policies.'{queue}'.max-attempts"), 2);
        }
        if has_dead_letters || self.dice.chance(200) {
            self.choose(&format!("{key}.fails"), ["10%", "25%"]);
        }
        if self.dice.chance(200) {
            self.set(&format!("policies.'{queue}'.order"), "by json:/producer");
        }
        self.targets.channels.push(queue.to_owned());
    }

    /// What no release has yet: publishes with headers, pull, push and backoff.
    fn over_http(&mut self) {
        for queue in self.targets.channels.clone() {
            // Each topic has this channel.
            if let Some(topic) = queue.strip_suffix("/billing").filter(|_| self.dice.chance(500)) {
                let key = self.producer(topic, "http", ["1/s", "3/s"]);
                self.set(&format!("{key}.protocol"), "http");
            }
            if self.dice.chance(450) {
                self.choose(&format!("consumers.{}.protocol", queue.replace('/', "-")), ["http", "push"]);
            }
            if self.dice.chance(200) {
                self.choose(&format!("policies.'{queue}'.backoff"), ["10ms 100ms", "100ms 1s"]);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_seed_draws_a_valid_plan_in_which_no_message_stands_for_several() {
        for seed in 0..300 {
            assert_eq!(plan(seed).unwrap().disk_scale(), 1, "seed {seed}");
            let real = Mode::Real { nodes: 3, has_program: false };
            Plan::parse(&draw(seed, Hosts::Real, None), "plan".as_ref(), real).unwrap();
        }
    }

    #[test]
    fn a_plan_with_an_older_release_is_valid_and_takes_no_disk() {
        let binary = std::env::current_exe().unwrap();
        for seed in 0..100 {
            let text = draw(seed, Hosts::Real, Some(&binary));
            Plan::parse(&text, "plan".as_ref(), Mode::Real { nodes: 3, has_program: false }).unwrap();
            assert!(text.contains("hosts.n1.binary") && !text.contains("when safe"), "{text}");
        }
    }

    #[test]
    fn features_meet_on_one_topic() {
        let features =
            ["orders-later.defer", "max-attempts", "orders.keep", "'.order", "hold_copies", "\"accept\""];
        let has_all =
            |seed| features.iter().all(|feature| draw(seed, Hosts::Simulated, None).contains(feature));
        assert!((0..300).any(has_all));
    }
}

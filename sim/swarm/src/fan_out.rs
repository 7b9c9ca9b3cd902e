//! Pub/sub as NSQ's users do it: every node has one topic, and consumes it on a channel of its own.
//!
//! Each node then has every channel. The usual [`check`](super::check) would compare a billion names for 1,000 nodes, so this has
//! its own.

use std::{fmt, time::Duration};

use bruit_gossip::{ChannelHash, Input, Interest, Name, Seniority, Storage};
use bruit_machine::dice::Dice;
use bruit_sweep::{Finding, Outcome, write_findings};

use super::{
    host::{Host, Request},
    net::{HostId, Weather},
    release::Versions,
    scenario::name,
    world::World,
};

const TOPIC: &str = "events";
/// A node lists the topic, and the channel that it has made itself.
const ITEMS_PER_NODE: u64 = 2;
/// How long each step may take until all nodes agree.
const LONGEST: Duration = Duration::from_secs(60);
pub(super) const DISK: Storage = Storage {
    holds_copies: true,
    has_failed: false,
    is_full: false,
    is_transient: false,
    seniority: Seniority::Established,
};

/// The result of a run.
#[derive(Debug)]
pub struct FanOut {
    seed: u64,
    nodes: usize,
    findings: Vec<Finding>,
    /// From the subscriptions until all nodes know of all.
    took: Duration,
    /// The most that any catalogue holds then.
    items: u64,
    bytes: u64,
}

/// Let all nodes subscribe at once, and then delete the last one's channel. With `print`, every event goes to standard output.
pub fn run(seed: u64, nodes: usize, print: bool) -> FanOut {
    let mut world: World<Versions> = World::new(&Dice::new(seed), nodes, Weather::CALM, print);
    for host in 0..nodes {
        world.start(host);
        world.tell(host, Input::Storage(DISK));
    }
    until_all(&mut world, "does not know every member", |_, host| {
        host.process.as_ref().is_some_and(|process| process.view.members().len() == nodes)
    });

    for host in 0..nodes {
        world.tell(host, Input::Interest(Interest::new(0, [ChannelHash::of(TOPIC, &channel(host))])));
        world.request(host, Request::Use(channel_name(host)));
    }
    let took = until_all(&mut world, "misses a channel, a holder or a consumer", |world, host| {
        has_channels(world, host, nodes)
    });

    let stats = (0..nodes).filter_map(|host| world.with_mesh(host, |mesh, now| mesh.stats(now)));
    let (items, bytes) = stats.map(|it| (it.fact_items, it.catalogue_bytes)).max().unwrap_or_default();
    if items > ITEMS_PER_NODE * nodes as u64 {
        world.found("SIZE", format!("a catalogue has {items} items"));
    }

    world.request(0, Request::Delete(channel_name(nodes - 1)));
    until_all(&mut world, "has not followed the deletion", |world, host| {
        has_channels(world, host, nodes - 1)
    });
    FanOut { seed, nodes, findings: world.guard.findings, took, items, bytes }
}

fn channel(host: HostId) -> String {
    format!("host-{host}")
}

fn channel_name(host: HostId) -> Name {
    name(TOPIC, Some(&channel(host)))
}

/// Whether a host has the channels of the first `count` hosts, and knows of each node that it has them and consumes its own.
/// Each host looks at one channel on all nodes, and at all channels on one node.
fn has_channels(world: &World<Versions>, host: &Host<Versions>, count: usize) -> bool {
    let Some(view) = host.process.as_ref().map(|process| &process.view) else { return false };
    let (own, next) = (channel(host.id), &world.hosts[(host.id + 1) % world.hosts.len()]);
    let is_known = |other: &Host<Versions>| {
        view.holds_channel(other.node, TOPIC, &own) == (host.id < count)
            && view
                .interest(other.node)
                .is_some_and(|it| it.covers(ChannelHash::of(TOPIC, &channel(other.id))))
    };
    host.holds.len() == 1 + count
        && view.channels(TOPIC).len() == count
        && view.holdings(next.node).first().is_some_and(|it| it.channels.len() == count)
        && world.hosts.iter().all(is_known)
}

/// Run until every host `is_good`, and return how long that took.
fn until_all(
    world: &mut World<Versions>,
    otherwise: &str,
    is_good: impl Fn(&World<Versions>, &Host<Versions>) -> bool,
) -> Duration {
    let began = world.now();
    while let Some(host) = world.hosts.iter().position(|host| !is_good(world, host)) {
        if world.now() > began + LONGEST {
            world.found("I13", format!("host {host} {otherwise}"));
            break;
        }
        world.run_for(Duration::from_millis(500));
    }
    world.now() - began
}

impl Outcome for FanOut {
    fn is_good(&self) -> bool {
        self.findings.is_empty()
    }

    fn figures(&self) -> Vec<(f64, &'static str)> {
        vec![(self.nodes as f64, "nodes")]
    }
}

impl fmt::Display for FanOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, nodes, findings, took, items, bytes } = self;
        writeln!(
            f,
            "swarm seed {seed}, {nodes} nodes with a channel each: {}; known to all in {:.1} s; \
             the largest catalogue has {items} items and {} kB",
            if self.is_good() { "ok" } else { "FAILED" },
            took.as_secs_f64(),
            bytes / 1000,
        )?;
        write_findings(f, findings, &format!("swarm --fan-out --seed {seed} --nodes {nodes}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_channel_for_each_node_takes_two_items_for_each() {
        let outcome = run(1, 30, false);
        assert!(outcome.is_good(), "{outcome}");
    }
}

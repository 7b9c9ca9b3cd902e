//! A fleet that keeps replacing its hosts: new nodes have to be heard, and a node must not grow.
//!
//! Some notes say only that a host is gone, and expire after a week. A node's size is therefore steady only once the fleet has
//! been replaced at one pace for longer than that. So the first tenth of the replacements takes [`TENTH`], and the size then is
//! what the last one is held to. With 10,000 among 50 nodes, that is 100 a day.
//!
//! Hosts go in rounds of a fifth of the fleet. The swarm runs until all agree again, and then skips the hours until the next round.

use std::{fmt, time::Duration};

use bruit_gossip::{Input, Name, NodeId};
use bruit_machine::dice::Dice;
use bruit_sweep::{Finding, Outcome, write_findings};

use super::{
    check::{Truth, disagreement},
    fan_out::DISK,
    host::Request,
    net::{HostId, Weather, gossip_address},
    release::Versions,
    scenario::name,
    world::World,
};

const TENTH: Duration = Duration::from_secs(10 * 24 * 3600);
/// How much larger a node may be in the end.
const GROWTH_MAX: f64 = 1.2;
/// What half of the hosts announce, as in an autoscaled group. The others keep the default.
const FORGET_AFTER: Duration = Duration::from_secs(15 * 60);
/// How long the nodes may take to agree after a round.
const LONGEST: Duration = Duration::from_secs(60);
/// How long they rest before they are measured, and for how long their bytes are counted.
const REST: Duration = Duration::from_secs(300);
const IDLE: Duration = Duration::from_secs(60);

/// What the mean node has and sends.
#[derive(Debug, Clone, Copy)]
struct Size {
    replaced: usize,
    members: f64,
    facts: f64,
    /// Mostly those of its notes.
    catalogue_bytes: f64,
    /// In a second.
    idle_bytes: f64,
}

/// The result of a run.
#[derive(Debug)]
pub struct Aged {
    seed: u64,
    nodes: usize,
    count: usize,
    findings: Vec<Finding>,
    sizes: Vec<Size>,
}

struct Fleet {
    world: World<Versions>,
    dice: Dice,
    /// The hosts that run.
    hosts: Vec<HostId>,
    replaced: usize,
}

/// Replace `count` hosts, or a few more to fill the last round. With `print`, every event goes to standard output.
pub fn run(seed: u64, nodes: usize, count: usize, print: bool) -> Aged {
    let (dice, nodes) = (Dice::new(seed), nodes.max(2));
    let world = World::new(&dice.fork(1), nodes, Weather::CALM, print);
    let mut fleet = Fleet { world, dice: dice.fork(2), hosts: Vec::from_iter(0..nodes), replaced: 0 };
    for host in 0..nodes {
        fleet.world.start(host);
        fleet.put_to_work(host);
    }
    fleet.await_agreement();

    let at_once = (nodes / 5).max(1);
    let rounds_in_tenth = count.div_ceil(10 * at_once).max(1);
    let mut sizes = Vec::new();
    for round in 1..=10 * rounds_in_tenth {
        fleet.replace(at_once);
        fleet.await_agreement();
        if !fleet.world.guard.findings.is_empty() {
            break;
        }
        fleet.world.skip(TENTH / rounds_in_tenth as u32);
        fleet.unlist_the_overdue();
        if round == rounds_in_tenth || round == 10 * rounds_in_tenth {
            sizes.push(fleet.measure());
        }
    }

    if let [early, late] = sizes[..] {
        for ((what, early), (_, late)) in early.parts().into_iter().zip(late.parts()) {
            if late > early * GROWTH_MAX {
                fleet.world.found("I60", format!("a node's {what} have grown from {early:.0} to {late:.0}"));
            }
        }
    }
    Aged { seed, nodes, count, findings: fleet.world.guard.findings, sizes }
}

fn channel() -> Name {
    name("events", Some("work"))
}

const fn is_autoscaled(node: NodeId) -> bool {
    node.bits().is_multiple_of(2)
}

impl Fleet {
    /// Have a node say what one says that has a disk, a topic, and the copies of a former host.
    fn put_to_work(&mut self, host: HostId) {
        let served = vec![NodeId::new(self.dice.roll())];
        self.world.tell(host, Input::Storage(DISK));
        self.world.tell(host, Input::FailedOver { served, others: Vec::new() });
        if is_autoscaled(self.world.hosts[host].node) {
            self.world.with_mesh(host, |software, now| software.mesh().set_forget_after(now, FORGET_AFTER));
        }
        self.world.request(host, Request::Use(channel()));
    }

    /// Half of the hosts stop and half vanish, and half of each leave their address to the next.
    fn replace(&mut self, count: usize) {
        let going =
            Vec::from_iter((0..count).map(|_| self.hosts.swap_remove(self.dice.index(self.hosts.len()))));
        for host in going {
            if self.replaced.is_multiple_of(2) {
                self.world.request(host, Request::Leave);
            }
            self.world.run_for(self.dice.millis(1, 200));
            let heir = self.world.replace(host, self.replaced % 4 < 2);
            self.put_to_work(heir);
            self.hosts.push(heir);
            self.replaced += 1;
        }

        // As a name in DNS would, the seeds follow the fleet.
        let seeds = Vec::from_iter(self.hosts.iter().take(3).map(|host| gossip_address(*host)));
        self.hosts.iter().for_each(|host| self.world.hosts[*host].seeds.clone_from(&seeds));
    }

    /// Run until every node shows exactly the live ones as alive, each with its channel.
    fn await_agreement(&mut self) {
        let deadline = self.world.now() + LONGEST;
        loop {
            self.world.run_for(Duration::from_secs(1));
            self.world.changed.clear();
            let truth = Truth::new(&self.world);
            let Some(wrong) = self.world.live().find_map(|host| disagreement(&truth, host)) else { return };
            if self.world.now() > deadline {
                return self
                    .world
                    .found(wrong.invariant, format!("after {} replacements, {}", self.replaced, wrong.text));
            }
        }
    }

    /// Do what a node's shell does about the members whose time is over, and that have left nothing.
    fn unlist_the_overdue(&mut self) {
        let host = self.hosts[0];
        let members = self.world.hosts[host].process.iter().flat_map(|process| process.view.members());
        let overdue = members.filter(|member| !member.is_live() && is_autoscaled(member.peer.id));
        for node in Vec::from_iter(overdue.map(|member| member.peer.id)) {
            self.world.with_mesh(host, |software, now| software.mesh().unlist(now, node, "host"));
        }
        self.world.run_for(Duration::from_secs(2));
    }

    fn measure(&mut self) -> Size {
        let sent =
            |fleet: &Self| fleet.hosts.iter().map(|host| fleet.world.net.sent(*host).bytes).sum::<u64>();
        self.world.run_for(REST);
        let before = sent(self);
        self.world.run_for(IDLE);
        let idle_bytes = (sent(self) - before) / IDLE.as_secs();

        let stats =
            self.hosts.iter().filter_map(|host| self.world.with_mesh(*host, |mesh, now| mesh.stats(now)));
        let stats = Vec::from_iter(stats);
        let mean = |total: u64| total as f64 / stats.len() as f64;
        Size {
            replaced: self.replaced,
            members: mean(stats.iter().map(|it| it.alive + it.suspect + it.down + it.left).sum()),
            facts: mean(stats.iter().map(|it| it.fact_owners).sum()),
            catalogue_bytes: mean(stats.iter().map(|it| it.catalogue_bytes).sum()),
            idle_bytes: mean(idle_bytes),
        }
    }
}

impl Size {
    const fn parts(self) -> [(&'static str, f64); 4] {
        [
            ("members", self.members),
            ("facts", self.facts),
            ("bytes of catalogue", self.catalogue_bytes),
            ("idle bytes a second", self.idle_bytes),
        ]
    }
}

impl Outcome for Aged {
    fn is_good(&self) -> bool {
        self.findings.is_empty()
    }

    fn figures(&self) -> Vec<(f64, &'static str)> {
        vec![(self.nodes as f64, "nodes")]
    }
}

impl fmt::Display for Aged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, nodes, count, findings, sizes } = self;
        let verdict = if self.is_good() { "ok" } else { "FAILED" };
        writeln!(f, "swarm seed {seed}, {count} replacements among {nodes} nodes: {verdict}")?;
        for size in sizes {
            let parts = size.parts().map(|(what, value)| format!("{value:.0} {what}"));
            writeln!(f, "  after {}: {}", size.replaced, parts.join(", "))?;
        }
        write_findings(f, findings, &format!("swarm --replacements {count} --seed {seed} --nodes {nodes}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_does_not_grow_with_the_hosts_that_have_gone() {
        let outcome = run(1, 10, bruit_sweep::short_or_long(200, 1000), false);
        assert!(outcome.is_good(), "{outcome}");
    }
}

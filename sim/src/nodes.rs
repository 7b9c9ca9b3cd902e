//! The nodes of a run: their machines and their configuration.

use std::{cell::Cell, future::pending, net::IpAddr, sync::Arc};

use bruit_gossip::{Profile, Secret};
use bruit_machine::{dice::Dice, disk::SimDisk};
use bruit_node::{Config, Durability, DurabilityRule, Relay, WhenAlone};
use bruit_turmoil::world::{Ether, GOSSIP_PORT, Machine, placed};
use bruit_wire::Endpoint;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::{
    gate::Gate,
    history::{Down, Event, Recorder},
    nemesis::Nemesis,
    plan::{Joining, Plan, Stranger},
    process::{Life, Process, host},
};

/// One node of a run. Cheap to clone; all clones are the same node.
#[derive(Debug, Clone)]
pub struct Node {
    /// Its machine.
    pub machine: Machine,
    /// Its address.
    pub address: IpAddr,
    /// What its host reports to the nemesis.
    pub(crate) status: Arc<Mutex<Status>>,
    /// Opens when the machine is thrown away.
    pub(crate) retired: Gate,
    /// Records what happens to it.
    pub recorder: Recorder,
}

/// The state of a node's current process, and the ways to end it.
#[derive(Debug, Default)]
pub(crate) struct Status {
    pub(crate) ended: bool,
    pub(crate) serving: bool,
    pub(crate) stop: Gate,
    pub(crate) kill: watch::Sender<Option<Down>>,
}

impl Node {
    /// Return turmoil's name for its host.
    pub fn name(&self) -> &str {
        self.machine.host()
    }

    /// Report that its process serves clients.
    pub fn serves(&self) {
        self.recorder.record(Event::Serving);
        self.status.lock().serving = true;
    }
}

/// Build the hosts of all nodes of `plan`, the stranger's last, each with its nemesis.
pub(crate) fn raise(
    sim: &mut turmoil::Sim<'_>,
    dice: &Dice,
    plan: &Plan,
    ether: &Ether,
    recorder: &Recorder,
    software: fn(Process) -> Life,
) -> Vec<Nemesis> {
    let names = plan.nodes.names();
    let addresses: Vec<IpAddr> = names.iter().map(|name| sim.lookup(name.as_str())).collect();
    for (name, address) in names.iter().zip(&addresses) {
        ether.add_host(*address);
        ether.name(name, vec![*address]);
    }
    ether.name("mesh", addresses.iter().take(plan.nodes.members).copied().collect());
    let mut nemeses = Vec::new();
    for ((name, address), at) in names.iter().zip(addresses).zip(0..) {
        let dice = dice.fork(at as u64);
        let config = config(plan, at, name);
        let disk = SimDisk::new(dice.fork(1), recorder.trace().clone(), &config.data_path);
        let mut machine = Machine::new(name, dice.fork(2), disk, ether.clone());
        if plan.nodes.namesakes {
            machine = machine.with_a_common_name();
        }
        let recorder = recorder.of(at, name);
        let node = Node { machine, address, status: Arc::default(), retired: Gate::default(), recorder };
        let start = host(software, config, node.clone());
        let starts_at = plan.nodes.starts.get(at).copied().unwrap_or_default();
        // turmoil runs a host as soon as it is added.
        let early = Cell::new(!starts_at.is_zero());
        sim.host(name.as_str(), move || if early.replace(false) { Box::pin(pending()) } else { start() });
        let mut nemesis = Nemesis::new(node, dice.fork(3), plan.faults.of_node(at), plan.faults.end);
        if !starts_at.is_zero() {
            nemesis.hold_back(sim, starts_at);
        }
        nemeses.push(nemesis);
    }
    nemeses
}

fn config(plan: &Plan, at: usize, name: &str) -> Config {
    let mut config = placed(name, Config::default());
    config.relay = if plan.nodes.relays { Relay::Auto } else { Relay::Off };
    if plan.nodes.refuses_alone {
        config.copies.when_alone = WhenAlone::Refuse;
    }
    config.journal.segment_size = plan.nodes.segment_size;
    config.journal.cache_bytes = plan.nodes.cache_bytes;
    config.journal.min_free_bytes = 128 * 1024;
    config.journal.rules = vec![DurabilityRule { pattern: "os-*".to_owned(), durability: Durability::Os }];
    config.mesh.gossip_address.take_if(|_| plan.nodes.members == 1);
    // One node takes messages over QUIC, so that faults hit both transports.
    config.mesh.tcp = at != 2;
    config.mesh.profile = Profile::Lan;
    let half = plan.nodes.half();
    let seed = match plan.nodes.joining {
        _ if at >= plan.nodes.members => "mesh".to_owned(),
        Joining::First => "node0".to_owned(),
        Joining::Everyone => "mesh".to_owned(),
        Joining::Next => format!("node{}", (at + 1) % plan.nodes.members),
        Joining::Halves if at < half => "node0".to_owned(),
        Joining::Halves => format!("node{half}"),
    };
    config.mesh.join = Endpoint::new(&seed, GOSSIP_PORT).into_iter().collect();
    if at >= plan.nodes.members {
        // The stranger is to take a message, although it never reaches the mesh that it was told to join.
        config.copies.when_alone = WhenAlone::Accept;
    }
    match plan.nodes.stranger.filter(|_| at >= plan.nodes.members) {
        None => {}
        Some(Stranger::OtherSecret) => config.mesh.secret = Some(Secret::new([2; 32])),
        Some(Stranger::OtherCluster) => config.mesh.cluster_name = "other".to_owned(),
    }
    config
}

//! A mesh of nodes in a user's simulation.

use std::{
    cell::Cell,
    collections::BTreeMap,
    future::pending,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bruit_machine::{
    dice::{Dice, digest},
    disk::SimDisk,
    trace::Trace,
};
use bruit_node::{Config, Options};
use bruit_settings::Settings;
use bruit_wire::Endpoint;
use tokio::{sync::oneshot, time::sleep};
use turmoil::Sim;

use crate::{
    ether::Ether,
    machine::{GOSSIP_PORT, Machine},
    place::placed,
};

/// The size of a segment unless the settings give one. Every segment lies in memory, twice.
const SEGMENT_SIZE: u64 = 1 << 20;

/// The nodes to add to a simulation. They all join each other.
#[derive(Debug, Clone)]
#[must_use = "a mesh does nothing until it is added to a simulation"]
pub struct Mesh {
    names: Vec<String>,
    /// Texts of settings files, each for one node or for all. A later one beats an earlier one.
    settings: Vec<(Option<String>, String)>,
    seed: u64,
}

/// The nodes of a [`Mesh`] in their simulation. All clones are the same nodes.
#[derive(Debug, Clone)]
pub struct Nodes(BTreeMap<String, Node>);

#[derive(Debug, Clone)]
struct Node {
    machine: Machine,
    address: IpAddr,
    is_serving: Arc<AtomicBool>,
}

impl Mesh {
    /// A mesh with one node for each of these host names, and the default settings.
    pub fn new(names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { names: names.into_iter().map(Into::into).collect(), settings: Vec::new(), seed: 0 }
    }

    /// Give all nodes these settings, written as in `bruit.toml`. Names, addresses, `join`, `data_path` and the secret
    /// are replaced. If two calls give the same setting, the later one counts.
    pub fn settings(mut self, toml: &str) -> Self {
        self.settings.push((None, toml.to_owned()));
        self
    }

    /// As [`settings`](Self::settings), for one node.
    pub fn settings_of(mut self, name: &str, toml: &str) -> Self {
        self.settings.push((Some(name.to_owned()), toml.to_owned()));
        self
    }

    /// Seed the nodes' own randomness: their ids, their timers, and what a disk forgets.
    pub const fn seed(mut self, seed: u64) -> Self {
        self.seed = seed;
        self
    }

    /// Add a host for each node to `sim`. The nodes start with its next step.
    ///
    /// # Errors
    /// A name or a setting is invalid, or the simulation uses IPv6. No host is added then.
    ///
    /// # Panics
    /// The simulation has a host of one of these names already.
    pub fn add_to(self, sim: &mut Sim<'_>) -> turmoil::Result<Nodes> {
        self.check_names(sim)?;
        let configs = self.names.iter().map(|name| self.config(name));
        let configs = configs.collect::<turmoil::Result<Vec<_>>>()?;

        let (ether, mut nodes) = (Ether::new(Trace::off()), BTreeMap::new());
        for (name, (config, options)) in self.names.into_iter().zip(configs) {
            let address = sim.lookup(name.as_str());
            // By address, so that the nodes of two meshes in one simulation differ.
            let dice = Dice::new(self.seed).fork(digest(address.to_string().as_bytes()));
            let disk = SimDisk::new(dice.fork(1), Trace::off(), &config.data_path);
            let machine = Machine::new(&name, dice.fork(2), disk, ether.clone()).into_guest();
            let node = Node { machine, address, is_serving: Arc::default() };

            let (host, starts) = (node.clone(), Cell::new(0));
            sim.host(name.as_str(), move || {
                host.clone().run(config.clone(), options.clone(), starts.replace(starts.get() + 1))
            });
            nodes.insert(name, node);
        }
        Ok(Nodes(nodes))
    }

    fn check_names(&self, sim: &Sim<'_>) -> turmoil::Result {
        let Some(first) = self.names.first() else { return Err("a mesh needs at least one node".into()) };
        if sim.lookup(first.as_str()).is_ipv6() {
            return Err("simulated nodes need IPv4, which is turmoil's default".into());
        }
        for (position, name) in self.names.iter().enumerate() {
            if self.names[..position].contains(name) {
                return Err(format!("two nodes are called {name}").into());
            }
        }
        match self.settings.iter().flat_map(|(name, _)| name).find(|name| !self.names.contains(name)) {
            Some(name) => Err(format!("there are settings for {name}, but the mesh has no such node").into()),
            None => Ok(()),
        }
    }

    fn config(&self, name: &str) -> turmoil::Result<(Config, Options)> {
        let mut defaults = placed(name, Config::default());
        defaults.journal.segment_size = SEGMENT_SIZE;
        defaults.auth.trust = None;
        // Settings are checked as those of a node without a secret, which listens on loopback.
        defaults.mesh = Config::default().mesh;

        let own = self.settings.iter().filter(|(node, _)| node.as_ref().is_none_or(|node| node == name));
        let files = Vec::from_iter(own.map(|(_, toml)| ("settings", toml.as_str())));
        let Settings { config, options, .. } =
            Settings::from_files(defaults, &files).map_err(|error| format!("{name}: {error}"))?;

        let mut config = placed(name, config);
        for other in &self.names {
            let peer = Endpoint::new(other, GOSSIP_PORT);
            config
                .mesh
                .join
                .push(peer.ok_or_else(|| format!("{other:?} cannot name a node: use a host name"))?);
        }
        Ok((config, options))
    }
}

impl Nodes {
    /// Wait until every node takes connections. They may need a moment longer to find each other.
    pub async fn serving(&self) {
        while !self.0.values().all(|node| node.is_serving.load(Ordering::Relaxed)) {
            // Not a notification: the hosts of a simulation must not wake each other.
            sleep(Duration::from_millis(1)).await;
        }
    }

    /// The settings of a `bruit_client::Client` on one of your hosts. It is given the node `name`, and finds the others.
    pub fn client(&self, name: &str) -> bruit_client::Builder {
        bruit_client::Builder::new(name)
            .connect_with(|host, port| async move { turmoil::net::TcpStream::connect((host, port)).await })
    }

    /// Crash a node, and give it an empty disk. [`Sim::bounce`] starts it again.
    ///
    /// # Panics
    /// The mesh has no such node.
    pub fn destroy(&self, sim: &mut Sim<'_>, name: &str) {
        let Some(node) = self.0.get(name) else { panic!("the mesh has no node {name}") };
        sim.crash(name);
        node.machine.disk().replace();
    }
}

impl Node {
    /// The software of its host: one process of the node.
    async fn run(self, config: Config, options: Options, incarnation: u32) -> turmoil::Result {
        let (env, name) = (self.machine.env(incarnation), config.hostname.clone());
        let (end, ended) = oneshot::channel();
        self.machine.ether().add_host(self.address);

        // A crash ends the oldest task first. So the power goes before anything else can touch the disk.
        let power = Power(self.clone());
        env.spawn.spawn(Box::pin(async move {
            let _power = power;
            pending::<()>().await;
        }));

        let is_serving = Arc::clone(&self.is_serving);
        env.spawn.clone().spawn(Box::pin(async move {
            let serves = |_: &_| is_serving.store(true, Ordering::Relaxed);
            drop(end.send(bruit_node::run_with(config, options, env, pending::<()>(), serves).await));
        }));

        let outcome = ended.await.map_err(|_| format!("node {name} has panicked"))?;
        // turmoil does not crash a host whose software has returned.
        self.machine.end_tasks();
        Ok(outcome.map_err(|error| format!("node {name} has stopped: {error}"))?)
    }
}

/// Dropped when the process of a node ends.
struct Power(Node);

impl Drop for Power {
    fn drop(&mut self) {
        let Node { machine, address, is_serving } = &self.0;
        machine.disk().lose_power();
        machine.ether().idle(*address);
        is_serving.store(false, Ordering::Relaxed);
    }
}

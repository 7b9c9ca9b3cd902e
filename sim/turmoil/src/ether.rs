//! The network between the hosts: names, connections cut in one direction, hosts without power, and the weather
//! for datagrams.
//!
//! turmoil drops what it is told to drop, but it cannot say which hosts are cut off from each other, takes an
//! unanswered SYN for a refused one, and loses datagrams only in bunches. So the state is kept here, and turmoil
//! is told of changes.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use bruit_machine::trace::Trace;
use parking_lot::Mutex;

/// The network of one run. Cheap to clone; all clones are the same network.
#[derive(Debug, Clone)]
pub struct Ether {
    trace: Trace,
    state: Arc<Mutex<Links>>,
}

#[derive(Debug, Default)]
struct Links {
    names: BTreeMap<String, Vec<IpAddr>>,
    cut: BTreeSet<(IpAddr, IpAddr)>,
    /// Senders and destinations between which datagrams are lost.
    mute: BTreeSet<(IpAddr, SocketAddr)>,
    /// The state of every host.
    hosts: BTreeMap<IpAddr, Host>,
    weather: Weather,
}

/// The state of a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Host {
    /// It runs its software.
    #[default]
    Up,
    /// Its software is not running: it refuses streams and drops datagrams.
    Idle,
    /// It has no power, and sends nothing at all.
    Dark,
}

/// What may happen to a datagram on its way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Weather {
    /// Datagrams lost, per thousand.
    pub lost_per_mille: u64,
    /// Datagrams that arrive twice, per thousand.
    pub doubled_per_mille: u64,
    /// Datagrams that arrive with a flipped bit, per thousand.
    pub damaged_per_mille: u64,
    /// Length of the longest datagram that gets through, in bytes without UDP's and IP's headers. Longer ones are
    /// lost.
    pub len_max: usize,
}

impl Weather {
    /// Nothing is lost, and packets are as long as on an Ethernet.
    pub const FAIR: Self =
        Self { lost_per_mille: 0, doubled_per_mille: 0, damaged_per_mille: 0, len_max: 1472 };
}

impl Default for Weather {
    fn default() -> Self {
        Self::FAIR
    }
}

impl Ether {
    /// Return a network without names in which every host reaches every other.
    #[must_use]
    pub fn new(trace: Trace) -> Self {
        Self { trace, state: Arc::default() }
    }

    /// Make `name` resolve to `addresses`, in this order.
    pub fn name(&self, name: &str, addresses: Vec<IpAddr>) {
        self.state.lock().names.insert(name.to_owned(), addresses);
    }

    /// Return the addresses of `name`, or none if it is unknown. An address resolves to itself.
    #[must_use]
    pub fn resolve(&self, name: &str) -> Vec<IpAddr> {
        match name.parse() {
            Ok(address) => vec![address],
            Err(_) => self.state.lock().names.get(name).cloned().unwrap_or_default(),
        }
    }

    /// Cut the connection from one host to another, but not back. Packets on their way are lost.
    pub fn cut(&self, sim: &turmoil::Sim<'_>, from: IpAddr, to: IpAddr) {
        self.trace.event(format_args!("net cut {from} {to}"));
        self.state.lock().cut.insert((from, to));
        sim.partition_oneway(from, to);
    }

    /// Heal the connection from one host to another.
    pub fn heal(&self, sim: &turmoil::Sim<'_>, from: IpAddr, to: IpAddr) {
        self.trace.event(format_args!("net heal {from} {to}"));
        let mut state = self.state.lock();
        state.cut.remove(&(from, to));
        if state.hosts.get(&from) != Some(&Host::Dark) && state.hosts.get(&to) != Some(&Host::Dark) {
            sim.repair_oneway(from, to);
        }
    }

    /// Heal everything that was cut or muted.
    pub fn heal_all(&self, sim: &turmoil::Sim<'_>) {
        let mut state = self.state.lock();
        let cut = state.cut.clone();
        state.mute.clear();
        drop(state);
        for (from, to) in cut {
            self.heal(sim, from, to);
        }
    }

    /// Add a host that runs its software.
    pub fn add_host(&self, host: IpAddr) {
        self.state.lock().hosts.insert(host, Host::Up);
    }

    /// Have `host` refuse streams and drop datagrams, until it is added again.
    pub(crate) fn idle(&self, host: IpAddr) {
        self.state.lock().hosts.insert(host, Host::Idle);
    }

    /// Take the power from `host` before its software is torn down, so that no other host hears it go. Call this
    /// on that host, while the simulation runs.
    pub fn darken(&self, host: IpAddr) {
        let mut state = self.state.lock();
        state.hosts.insert(host, Host::Dark);
        for other in state.hosts.keys().filter(|other| **other != host) {
            turmoil::partition(host, *other);
        }
    }

    /// Give `host` power, and set whether its software runs.
    pub fn lighten(&self, sim: &turmoil::Sim<'_>, host: IpAddr, what: Host) {
        let mut state = self.state.lock();
        if state.hosts.insert(host, what) != Some(Host::Dark) {
            return;
        }
        let others = state.hosts.iter().filter(|(other, what)| **other != host && **what != Host::Dark);
        for (&other, _) in others {
            for (from, to) in [(host, other), (other, host)] {
                if !state.cut.contains(&(from, to)) {
                    sim.repair_oneway(from, to);
                }
            }
        }
    }

    /// Return the state of the host at `address`.
    #[must_use]
    pub fn host(&self, address: IpAddr) -> Host {
        self.state.lock().hosts.get(&address).copied().unwrap_or_default()
    }

    /// Lose the datagrams of a host to one address. Those to other ports still arrive.
    pub fn mute(&self, from: IpAddr, to: SocketAddr) {
        self.trace.event(format_args!("net mute {from} {to}"));
        self.state.lock().mute.insert((from, to));
    }

    /// Whether packets from `from` reach `to`.
    #[must_use]
    pub fn reaches(&self, from: IpAddr, to: IpAddr) -> bool {
        let state = self.state.lock();
        let dark = |host| state.hosts.get(&host) == Some(&Host::Dark);
        !state.cut.contains(&(from, to)) && !dark(from) && !dark(to)
    }

    /// Whether datagrams from `from` reach `to`.
    #[must_use]
    pub fn carries(&self, from: IpAddr, to: SocketAddr) -> bool {
        self.reaches(from, to.ip()) && !self.state.lock().mute.contains(&(from, to))
    }

    /// Return the weather.
    #[must_use]
    pub fn weather(&self) -> Weather {
        self.state.lock().weather
    }

    /// Change the weather.
    pub fn set_weather(&self, weather: Weather) {
        self.trace.event(format_args!("{weather:?}"));
        self.state.lock().weather = weather;
    }

    pub(crate) fn trace(&self) -> &Trace {
        &self.trace
    }
}

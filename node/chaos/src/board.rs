//! What all parts of a run share: the faults in force, where the nodes are, and who is connected.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::{
    fault::{Fault, Kind, Target},
    ledger::Ledger,
};

#[derive(Default)]
pub(crate) struct Board {
    pub(crate) now: Mutex<Conditions>,
    pub(crate) ledger: Mutex<Ledger>,
    changed: Notify,
}

#[derive(Default)]
pub(crate) struct Conditions {
    /// The faults in force, by their positions in the schedule.
    pub(crate) faults: BTreeMap<usize, Fault>,
    /// The addresses of the nodes that are running. They change with each start.
    pub(crate) running: BTreeMap<usize, Addresses>,
    /// The node that has each UDP port.
    pub(crate) udp_ports: BTreeMap<u16, usize>,
    /// Open connections, by number.
    pub(crate) clients: BTreeMap<u64, Client>,
    /// How many connections there have been.
    pub(crate) connections: u64,
    /// The faults that have met a client, by position.
    pub(crate) met: BTreeSet<usize>,
}

#[derive(Clone, Copy)]
pub(crate) struct Addresses {
    pub(crate) tcp: SocketAddr,
    pub(crate) http: SocketAddr,
    pub(crate) gossip: SocketAddr,
}

/// A connection through a valve.
#[derive(Default)]
pub(crate) struct Client {
    pub(crate) node: usize,
    /// Its `topic/channel`.
    pub(crate) consumes: Option<String>,
    pub(crate) publishes: BTreeSet<String>,
    /// Whether a `disconnect` is waiting for the worst moment to close it.
    pub(crate) doomed: bool,
}

impl Board {
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut Conditions) -> T) -> T {
        let result = change(&mut self.now.lock());
        self.changed.notify_waiters();
        result
    }

    pub(crate) async fn until(&self, holds: impl Fn(&Conditions) -> bool) {
        loop {
            let changed = self.changed.notified();
            if holds(&self.now.lock()) {
                return;
            }
            changed.await;
        }
    }
}

impl Conditions {
    /// The fault of this kind that a node suffers from.
    pub(crate) fn on_node(&self, node: usize, kind: Kind) -> Option<&Fault> {
        self.faults.values().find(|fault| fault.kind == kind && fault.nodes().contains(&node))
    }

    /// Whether a node's host has stopped answering.
    pub(crate) fn is_dark(&self, node: usize) -> bool {
        self.on_node(node, Kind::PowerOff).or(self.on_node(node, Kind::Destroy)).is_some()
    }

    /// How long a datagram between two nodes takes. `None` if it is lost.
    pub(crate) fn transit(&self, from: usize, to: usize) -> Option<Duration> {
        let is_cut =
            self.faults.values().any(|fault| fault.kind == Kind::Partition && fault.separates(from, to));
        (!is_cut && !self.is_dark(from))
            .then(|| self.on_node(from, Kind::Delay).map_or(Duration::ZERO, |fault| fault.by))
    }

    /// Whether nothing passes on a connection. Clients stay on the side of their node when nodes are partitioned.
    pub(crate) fn is_blocked(&self, connection: u64) -> bool {
        self.on_client(connection).any(|fault| match fault.kind {
            Kind::Partition => fault.nodes().is_empty(),
            kind => matches!(kind, Kind::PowerOff | Kind::Destroy),
        })
    }

    /// How late the node's answers are on a connection.
    pub(crate) fn delay(&self, connection: u64) -> Duration {
        self.on_client(connection).filter(|fault| fault.kind == Kind::Delay).map(|fault| fault.by).sum()
    }

    fn on_client(&self, connection: u64) -> impl Iterator<Item = &Fault> {
        let client = self.clients.get(&connection);
        self.faults.values().filter(move |fault| client.is_some_and(|client| client.is_hit_by(fault)))
    }
}

impl Client {
    pub(crate) fn is_hit_by(&self, fault: &Fault) -> bool {
        match &fault.target {
            Target::Consumers(name) => self.consumes.as_ref().is_some_and(|queue| {
                name.as_ref().is_none_or(|name| queue == name || queue.rsplit('/').next() == Some(name))
            }),
            Target::Producers(topic) => {
                self.publishes.iter().any(|it| topic.as_ref().is_none_or(|topic| it == topic))
            }
            _ => fault.nodes().contains(&self.node),
        }
    }
}

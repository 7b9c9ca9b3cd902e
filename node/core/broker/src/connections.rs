//! The connections of clients, and the memory that they hold together.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::{Duration, SystemTime},
};

use bruit_delivery::client::{Client, ClientStats};
use parking_lot::Mutex;

use crate::config::Limits;

/// Bytes of an unfinished command that a connection may always hold, whatever the others do.
const UNFINISHED_FREE: usize = 64 * 1024;

/// All connections of a node.
#[derive(derive_more::Debug)]
#[debug("Connections({})", self.count())]
pub struct Connections {
    clients: Mutex<BTreeMap<u64, Arc<Client>>>,
    pub(crate) next_client: AtomicU64,
    /// Bytes of partly received commands, over all connections.
    unfinished: AtomicUsize,
    unfinished_max: usize,
    /// Output bytes that wait for clients, over all connections.
    waiting_output: AtomicUsize,
    waiting_output_max: usize,
}

impl Connections {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self {
            clients: Mutex::default(),
            next_client: AtomicU64::new(1),
            unfinished: AtomicUsize::new(0),
            unfinished_max: limits.max_unfinished_input,
            waiting_output: AtomicUsize::new(0),
            waiting_output_max: limits.max_waiting_output,
        }
    }

    /// Register a connection.
    pub fn connect(&self, remote_address: String, remote_ip: String, connected: SystemTime) -> Arc<Client> {
        let id = self.next_client.fetch_add(1, Ordering::Relaxed);
        let client = Arc::new(Client::new(id, remote_address, remote_ip, connected));
        self.clients.lock().insert(id, Arc::clone(&client));
        client
    }

    /// Record that a connection holds `now` bytes of an unfinished command, instead of `before`. Return whether
    /// that is too much.
    pub fn track_unfinished_input(&self, before: usize, now: usize) -> bool {
        if now <= before {
            self.unfinished.fetch_sub(before - now, Ordering::Relaxed);
            return false;
        }
        let total = self.unfinished.fetch_add(now - before, Ordering::Relaxed) + now - before;
        total > self.unfinished_max && now > UNFINISHED_FREE
    }

    /// Bytes of partly received commands, over all connections.
    pub fn unfinished_input(&self) -> usize {
        self.unfinished.load(Ordering::Relaxed)
    }

    /// Record that `now` bytes wait for a client, instead of `before`.
    pub fn track_output(&self, before: usize, now: usize) {
        if now >= before {
            self.waiting_output.fetch_add(now - before, Ordering::Relaxed);
        } else {
            self.waiting_output.fetch_sub(before - now, Ordering::Relaxed);
        }
    }

    /// Output bytes that wait for clients, over all connections.
    pub fn waiting_output(&self) -> usize {
        self.waiting_output.load(Ordering::Relaxed)
    }

    /// Whether so many bytes wait that clients should get no more than they read.
    pub fn is_output_tight(&self) -> bool {
        self.waiting_output() >= self.waiting_output_max
    }

    /// Remove a connection.
    pub fn disconnect(&self, client: &Client) {
        self.clients.lock().remove(&client.id);
    }

    /// Number of connections.
    pub fn count(&self) -> usize {
        self.clients.lock().len()
    }

    /// Ask all connections to close.
    pub fn close_all(&self) {
        self.clients.lock().values().for_each(|client| client.close());
    }

    /// Ask the connection of the client at `address` to close. Return whether there is one.
    pub fn close(&self, address: &str) -> bool {
        let clients = self.clients.lock();
        let found = clients.values().find(|client| client.has_address(address));
        found.inspect(|client| client.close()).is_some()
    }

    /// Wait until no connection is left.
    pub async fn drained(&self) {
        while self.count() > 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// The connections that have published, and those of sidecars.
    pub fn producers(&self) -> Vec<ClientStats> {
        let clients = self.clients.lock();
        let stats = clients.values().map(|client| client.stats());
        stats
            .filter(|client| {
                !client.pub_counts.is_empty() || client.user_agent.starts_with(bruit_wire::SIDECAR_AGENT)
            })
            .collect()
    }
}

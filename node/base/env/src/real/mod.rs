//! The operating system's sockets, files, clocks and randomness.
//!
//! **Invariant:** no other module of the node touches them. Everything else goes through the traits of [`super`],
//! so that a simulation sees every byte and every tick.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the one place where the node meets the operating system"
)]

mod budget;
mod cgroup;
mod disk;
mod movable;
mod net;
mod pace;
mod platform;
mod pool;
mod program;
mod srv;
mod unix;

use std::{sync::Arc, time::SystemTime};

use tokio::runtime::Handle;

pub use self::{
    cgroup::memory_limit,
    net::KEEP_ALIVE,
    platform::{HeldPort, Platform, Usage, WriteWatch},
};
use super::{BoxFut, Entropy, Env, Net, Spawn, WallClock};

/// The environment of a production node.
///
/// `data_plane` runs the client connections and the commit loop. `background` runs slow tasks and provides the
/// blocking threads for file operations, so it must outlive the node. Sockets belong to the runtime on which they
/// are bound: bind each where it will be served.
#[must_use]
pub fn env(data_plane: Handle, background: Handle) -> Env {
    Env {
        net: net(None),
        disk: Arc::new(disk::RealDisk::new(background.clone(), Platform::NATIVE)),
        entropy: Arc::new(SystemEntropy(Platform::NATIVE)),
        crypto: Arc::new(crypto()),
        wall: Arc::new(SystemClock),
        spawn: spawn(data_plane),
        background: spawn(background),
        requests: None,
        gossip: None,
        queries: None,
        client_threads: None,
    }
}

/// Sockets whose listeners together keep at most `accepted_max` connections open, and close further ones on arrival.
#[must_use]
pub fn net(accepted_max: Option<usize>) -> Arc<dyn Net> {
    Arc::new(net::RealNet(accepted_max.map(budget::Budget::new)))
}

/// Starts tasks on `runtime`.
#[must_use]
pub fn spawn(runtime: Handle) -> Arc<dyn Spawn> {
    Arc::new(TokioSpawn { runtime })
}

struct SystemEntropy(Platform);

impl Entropy for SystemEntropy {
    fn fill(&self, bytes: &mut [u8]) {
        self.0.fill_randomly(bytes);
    }
}

struct SystemClock;

impl WallClock for SystemClock {
    fn now(&self) -> SystemTime {
        SystemTime::now()
    }
}

#[derive(Debug)]
struct TokioSpawn {
    runtime: Handle,
}

impl Spawn for TokioSpawn {
    fn spawn(&self, task: BoxFut<'static, ()>) {
        self.runtime.spawn(task);
    }
}

/// The cryptography of all TLS and QUIC.
#[expect(
    deprecated,
    reason = "ring lacks post-quantum key exchange, and is the one library for all cryptography here"
)]
pub fn crypto() -> rustls::crypto::CryptoProvider {
    rustls::crypto::ring::default_provider()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entropy_fills_all_bytes_and_never_the_same_way() {
        for entropy in Platform::ALL.iter().copied().map(SystemEntropy) {
            let (mut first, mut second) = ([0; 1000], [0; 1000]);
            entropy.fill(&mut first);
            entropy.fill(&mut second);
            assert_ne!(first, second);
            assert_ne!(first[900..], [0; 100], "the end is filled too");
            entropy.fill(&mut []);
        }
    }

    #[tokio::test]
    async fn spawned_tasks_run_on_the_runtime_they_were_meant_for() {
        let background = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
        let env = env(Handle::current(), background.handle().clone());
        let (sender, receiver) = tokio::sync::oneshot::channel();
        env.background.spawn(Box::pin(async move {
            let _ = sender.send(std::thread::current().id());
        }));
        assert_ne!(receiver.await.unwrap(), std::thread::current().id());
        let (sender, receiver) = tokio::sync::oneshot::channel();
        env.spawn.spawn(Box::pin(async move {
            let _ = sender.send(std::thread::current().id());
        }));
        assert_eq!(receiver.await.unwrap(), std::thread::current().id());
        background.shutdown_background();
    }
}

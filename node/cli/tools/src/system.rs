//! What commands need from the operating system: its name, its clock, randomness and signals.

use std::{
    hash::{BuildHasher, RandomState},
    io::{self, IsTerminal},
    time::UNIX_EPOCH,
};

use anyhow::Context;
use bruit_env::Reload;
use tokio::{
    runtime::Handle,
    signal::unix::{Signal, SignalKind, signal},
};

/// What a daemon logs at SIGHUP.
pub const RELOADING: &str = "SIGHUP: reading again what can be read again";

pub fn hostname() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Milliseconds since 1970.
pub(super) fn wall_ms() -> u64 {
    bruit_broker::millis(UNIX_EPOCH.elapsed().unwrap_or_default())
}

/// A random number from 0 up to 1. Not for secrets.
pub(super) fn random_fraction() -> f64 {
    (RandomState::new().hash_one(()) >> 11) as f64 / (1_u64 << 53) as f64
}

/// Handle a signal from now on. Call this on a runtime.
pub(super) fn listen_for(kind: SignalKind) -> anyhow::Result<Signal> {
    signal(kind).context("cannot listen to signals")
}

/// Turn each signal of a kind into a request, and log the `answer`. Without this the signal would end the process. Call this on
/// a runtime.
pub fn pass_on(kind: SignalKind, request: Reload, answer: &'static str) -> anyhow::Result<()> {
    let mut signals = listen_for(kind)?;
    Handle::current().spawn(async move {
        while signals.recv().await.is_some() {
            tracing::info!("{answer}");
            request.ask();
        }
    });
    Ok(())
}

/// Whether this process belongs to a terminal, which sends SIGHUP when it closes. `nohup` redirects all three.
pub fn has_terminal() -> bool {
    io::stdin().is_terminal() || io::stdout().is_terminal() || io::stderr().is_terminal()
}

/// SIGTERM and SIGINT.
pub struct StopSignals(Signal, Signal);

impl StopSignals {
    pub fn listen() -> anyhow::Result<Self> {
        Ok(Self(listen_for(SignalKind::terminate())?, listen_for(SignalKind::interrupt())?))
    }

    /// Wait for the next one. Return the exit code that a shell would give it: 128 plus its number.
    pub async fn next(&mut self) -> i32 {
        tokio::select! {
            biased;
            _ = self.0.recv() => 143,
            _ = self.1.recv() => 130,
        }
    }
}

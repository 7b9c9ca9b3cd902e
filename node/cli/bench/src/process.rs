//! CPU time and memory that processes use during a run.

use anyhow::Result;
use bruit_env::real::{Platform, Usage};
use serde::Serialize;

/// What a process used during a run.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub(super) struct Used {
    /// CPU time, seconds.
    pub(super) cpu_seconds: f64,
    /// Resident memory before, bytes.
    pub(super) rss_before: u64,
    /// Resident memory after, bytes.
    pub(super) rss_after: u64,
}

impl Used {
    fn plus(self, other: Self) -> Self {
        Self {
            cpu_seconds: self.cpu_seconds + other.cpu_seconds,
            rss_before: self.rss_before + other.rss_before,
            rss_after: self.rss_after + other.rss_after,
        }
    }
}

/// Measures the servers whose process ids are known, and this process.
#[derive(Debug)]
pub(super) struct Meter {
    servers: Vec<(u32, Usage)>,
    client: Usage,
}

impl Meter {
    /// Start measuring.
    ///
    /// # Errors
    /// As [`Platform::usage`].
    pub(super) fn start(servers: &[u32]) -> Result<Self> {
        let servers = servers
            .iter()
            .map(|&pid| Ok((pid, Platform::NATIVE.usage(Some(pid))?)))
            .collect::<Result<_>>()?;
        Ok(Self { servers, client: Platform::NATIVE.usage(None)? })
    }

    /// Return what the servers together and this process have used since the start.
    ///
    /// # Errors
    /// As [`Platform::usage`]; most likely a server has died.
    pub(super) fn stop(&self) -> Result<(Option<Used>, Used)> {
        let used = |before: Usage, after: Usage| Used {
            cpu_seconds: after.cpu.saturating_sub(before.cpu).as_secs_f64(),
            rss_before: before.rss,
            rss_after: after.rss,
        };
        let mut servers: Option<Used> = None;
        for &(pid, before) in &self.servers {
            let one = used(before, Platform::NATIVE.usage(Some(pid))?);
            servers = Some(servers.map_or(one, |sum| sum.plus(one)));
        }
        Ok((servers, used(self.client, Platform::NATIVE.usage(None)?)))
    }
}

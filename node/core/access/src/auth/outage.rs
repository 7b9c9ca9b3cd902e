//! Whether the authorisation servers, or the source of an issuer's keys, are failing.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Something outside the node that its decisions depend on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    Server,
    Issuer,
}

/// The attempts that have failed in a row.
pub(super) struct Outage {
    /// How long a failure counts if no attempt follows it.
    memory: Duration,
    failures: Mutex<Option<Failures>>,
}

#[derive(Clone, Copy)]
struct Failures {
    first: Instant,
    last: Instant,
}

impl Source {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Issuer => "issuer",
        }
    }
}

impl Outage {
    pub(super) const fn new(memory: Duration) -> Self {
        Self { memory, failures: Mutex::new(None) }
    }

    pub(super) fn note_failure(&self) {
        let last = Instant::now();
        let first = self.current().map_or(last, |failures| failures.first);
        *self.failures.lock() = Some(Failures { first, last });
    }

    pub(super) fn note_success(&self) {
        *self.failures.lock() = None;
    }

    /// The time from the first failure to the latest. `None` if there is no outage.
    pub(super) fn length(&self) -> Option<Duration> {
        self.current().map(|Failures { first, last }| last - first)
    }

    fn current(&self) -> Option<Failures> {
        self.failures.lock().filter(|failures| failures.last.elapsed() < self.memory)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_outage_lasts_only_while_attempts_fail() {
        let (outage, pause) = (Outage::new(Duration::from_secs(60)), Duration::from_secs(40));
        outage.note_failure();
        sleep(pause).await;
        assert_eq!(outage.length(), Some(Duration::ZERO));
        outage.note_failure();
        sleep(pause).await;
        assert_eq!(outage.length(), Some(pause));
        sleep(pause).await;
        assert_eq!(outage.length(), None);
    }
}

//! What `bruit doctor`, the web UI and the metrics are told about pushes.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::verdict::Status;

/// How long a failure is reported that nothing has followed.
const FAILURE_SHOWN: Duration = Duration::from_secs(60);

/// A channel whose application does not take its messages.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TroubledPush {
    pub topic: String,
    pub channel: String,
    /// The application's scheme, host and port.
    pub server: String,
    pub for_ms: u64,
    /// The last answer: its status, or why there was none.
    pub error: String,
}

/// The figures of one entry of `--push`, over all its topics.
#[derive(Debug, Clone, Default)]
pub struct PushFigures {
    /// A topic, or a pattern.
    pub topic: String,
    pub channel: String,
    /// Requests that have ended.
    pub requests: BTreeMap<Status, u64>,
    pub open: usize,
    /// The lowest limit on requests at a time that any of its topics has now.
    pub concurrency: usize,
    /// How many of its topics wait for the application.
    pub paused: usize,
}

/// What a pusher shows of itself.
#[derive(Debug, Default)]
pub(crate) struct PushStatus {
    /// Since when it waits for its application, and until when that is worth saying.
    pub(crate) outage: Option<(Instant, Instant)>,
    /// The first and the last failure since the last success.
    failing: Option<(Instant, Instant)>,
    /// The summary of the last failure.
    pub(crate) error: String,
    pub(crate) limit: usize,
    pub(crate) open: usize,
}

impl PushStatus {
    pub(crate) const fn succeeded(&mut self) {
        self.failing = None;
    }

    pub(crate) fn failed(&mut self, summary: &str, now: Instant) {
        self.failing = Some((self.failures(now).map_or(now, |(first, _)| first), now));
        summary.clone_into(&mut self.error);
    }

    /// The first and the last failure since the last success, unless that is long ago.
    pub(crate) fn failures(&self, now: Instant) -> Option<(Instant, Instant)> {
        self.failing.filter(|(_, last)| now < *last + FAILURE_SHOWN)
    }
}

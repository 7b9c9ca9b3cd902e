//! Tells a running node to do something, such as reading its files again.

use std::sync::Arc;

use crate::Rising;

/// Requests to a running node, as made by a signal: SIGHUP has certificates, tokens and other files read again. All
/// clones share one counter.
#[derive(Debug, Clone, Default)]
pub struct Reload(Arc<Rising>);

impl Reload {
    pub fn ask(&self) {
        self.0.raise(self.0.now() + 1);
    }

    /// The number of requests so far.
    pub fn asked(&self) -> u64 {
        self.0.now()
    }

    /// Wait for a request after the first `seen` ones.
    pub async fn asked_beyond(&self, seen: u64) {
        self.0.reaches(seen + 1).await;
    }
}

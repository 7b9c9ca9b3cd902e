//! Lets a search share its thread with `/metrics` and other requests, however many conditions it has.
//!
//! Messages in memory are read without a pause. A pause is also where a request ends whose client has gone.

use bruit_policy::Conditions;

/// Bytes that conditions go through in one turn.
const TURN: usize = 256 * 1024;

/// Counts the work of one search.
#[derive(Debug)]
pub struct Turns {
    passes: usize,
    bytes: usize,
}

impl Turns {
    pub fn new(conditions: Option<&Conditions>) -> Self {
        Self { passes: conditions.map_or(1, Conditions::passes), bytes: 0 }
    }

    /// Count a message of this length, and let other tasks run if the turn is over.
    pub async fn count(&mut self, length: usize) {
        self.bytes = self.bytes.saturating_add(length.saturating_mul(self.passes));
        if self.bytes >= TURN {
            self.bytes = 0;
            tokio::task::yield_now().await;
        }
    }
}

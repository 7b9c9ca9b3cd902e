//! How often work is repeated that walks over every scheduled message, retry and dead letter.
//!
//! Changes bring such work about. A timer repeats it in case one was missed, the more rarely the more it costs.

use std::time::Duration;

/// Several hundred times what a walk takes for one entry.
const PER_ENTRY: Duration = Duration::from_micros(500);
/// After a walk over so many entries, other tasks get this much time.
const LONG_WALK: usize = 50_000;
const TURN: Duration = Duration::from_millis(2);

/// How long to rest after a walk over so many runs and ranges.
pub(crate) fn after(entries: usize) -> Duration {
    PER_ENTRY.saturating_mul(u32::try_from(entries).unwrap_or(u32::MAX))
}

/// Give the other tasks of this thread a turn if such a walk was long. Peers give up on a node that is silent for seconds.
pub(crate) async fn yield_after(entries: usize) {
    if entries >= LONG_WALK {
        // Unlike a yield, this lets a task finish an exchange of several steps.
        tokio::time::sleep(TURN).await;
    }
}

//! How often work is repeated that walks over every scheduled message, retry and dead letter. Pure.
//!
//! Changes bring such work about. A timer repeats it in case one was missed, the more rarely the more it costs.

use std::time::Duration;

/// Several hundred times what a walk takes for one entry.
const PER_ENTRY: Duration = Duration::from_micros(500);

/// How long to rest after a walk over so many runs and ranges.
pub(crate) fn after(entries: usize) -> Duration {
    PER_ENTRY.saturating_mul(u32::try_from(entries).unwrap_or(u32::MAX))
}

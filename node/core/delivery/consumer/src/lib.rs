//! The parts of [`bruit_delivery`] under the name that they were released with.

pub use bruit_delivery::{Signal, client, latency, proximity, timeouts, tracks, wait_queue, window};

//! What monitoring systems get from a node.
//!
//! [`figures`] formats its stats, which [`statsd`] also sends. [`health`] says whether it is ready.

pub mod figures;
pub mod health;
pub mod json_parts;
pub mod statsd;

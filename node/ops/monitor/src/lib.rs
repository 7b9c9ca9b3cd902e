//! What a node knows about itself and its mesh, whichever protocol asks.
//!
//! [`figures`] collects this node's numbers, which [`statsd`] also sends. [`watch`] measures rates and decides what is wrong.
//! [`events`] records what happens, and [`health`] says whether the node is ready.

pub mod events;
pub mod figures;
pub mod health;
pub mod json_parts;
pub mod statsd;
pub mod watch;

//! What a node knows about itself and its mesh, whichever protocol asks.
//!
//! [`watch`] measures rates and decides what is wrong. [`events`] records what happens.

pub mod events;
mod namesakes;
pub mod watch;

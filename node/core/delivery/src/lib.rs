//! Delivery: which message of a channel goes next, to whom, and what becomes of it. No IO.
//!
//! A topic's committed messages are its [`tail`]. Each channel has a [`queue`] over it, which collects what the journal has to
//! be told as [`pending`]. A consumer is a [`client`], and the [`wait_queue`] decides which one is served. The broker has the
//! locks, tasks and files around all of this.

pub mod changes;
pub mod client;
pub mod dead_letters;
pub mod key_cache;
pub mod latency;
pub mod meter;
pub mod pending;
mod picks;
mod pieces;
pub mod proximity;
pub mod queue;
pub mod queued_at;
pub mod read_cache;
mod signal;
pub mod tail;
pub mod timeouts;
pub mod tracks;
pub mod wait_queue;
pub mod window;

pub use self::signal::Signal;

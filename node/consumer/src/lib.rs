//! Consumers: what the broker knows about a connection, who gets which message next, and which are in flight.

pub mod client;
pub mod latency;
pub mod proximity;
mod signal;
pub mod timeouts;
pub mod tracks;
pub mod wait_queue;
pub mod window;

pub use self::signal::Signal;

//! Consumers: what the broker knows about a connection, and which consumer gets the next message.

pub mod client;
pub mod proximity;
mod signal;
pub mod tracks;
pub mod wait_queue;

pub use self::signal::Signal;

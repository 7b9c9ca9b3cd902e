//! Consumers: what the broker knows about a connection, and which consumer gets the next message.

pub(crate) mod client;
pub(crate) mod proximity;
pub(crate) mod wait_queue;

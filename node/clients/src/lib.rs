//! Clients of the NSQ protocol over TCP.
//!
//! [`session`] holds the state of a connection and what it has negotiated (pure). [`connection`] is its one task,
//! which reads, delivers and writes. [`subscription`] is its channel, here and on other nodes. [`outbox`] holds
//! its output, [`deadlines`] says when to give it up, and [`listener`] accepts it.

mod connection;
mod deadlines;
mod listener;
mod outbox;
mod session;
mod subscription;

pub use self::{listener::serve, session::ServerFacts};

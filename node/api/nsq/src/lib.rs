//! Clients of the NSQ protocol over TCP.
//!
//! [`session`] holds the state of a connection and what it has negotiated (pure). [`connection`] is its one task,
//! which reads, delivers and writes. [`outbox`] holds its output, [`deadlines`] says when to give it up, and
//! [`listener`] accepts it.

mod connection;
pub mod deadlines;
mod listener;
mod outbox;
mod session;

pub use self::session::{Identified, Session};
pub use self::{
    connection::{Parts, ServeAmqp},
    listener::serve,
    session::ServerFacts,
};

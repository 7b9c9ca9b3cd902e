//! Looks at the messages that the mesh stores, and changes them.
//!
//! | operation | takes | in |
//! |---|---|---|
//! | peek; skip, cancel, replay and redrive | a [`selection`] of one queue | [`peek`]; [`change`] |
//! | find | a selection of many topics | [`find`] |
//! | read | a position that the client keeps | [`read`] |
//! | tail | a cursor and a [`filter`] | [`tail`] |
//! | why dead letters died | their channel | [`errors`] |
//!
//! Each does this node's part, sends a typed request to the other nodes, and joins the responses. There the request arrives through
//! the HTTP API, which calls the same operation with [`Reach::Peer`].

pub mod change;
pub mod errors;
mod filter;
pub mod find;
pub mod message;
pub mod peek;
mod reach;
pub mod read;
pub mod selection;
pub mod tail;
pub mod target;
pub mod time;

pub use self::reach::{MessagesError, Reach};

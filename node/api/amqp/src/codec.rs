//! The glue between `amq-protocol` and a node. Pure, and every byte that comes in is hostile.
//!
//! [`Decoder`] reads a client's frames, and [`frames`] writes the node's. [`message`] says how a message is stored and delivered,
//! [`deaths`] what a dead letter remembers, and [`Exception`] what a client has done wrong.

pub mod deaths;
mod decoder;
mod exception;
pub mod frames;
pub mod message;

pub use self::{
    decoder::{Decoder, Incoming, Publish},
    exception::{Code, Exception, Result},
};

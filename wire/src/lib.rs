//! The bytes that cross a socket, and nothing that moves them.
//!
//! This crate turns bytes into commands and frames, and back. It does no IO, keeps no time, spawns nothing, and
//! holds no connection's state: all of that belongs to the owner of the socket. Every byte that comes in is
//! treated as hostile: lengths are capped before anything waits for them, and no input causes a panic.
//!
//! In reading order:
//!
//! - [`TopicName`], [`ChannelName`]: types that hold only valid names.
//! - [`MessageId`]: 64 bits in memory, 16 hex characters on the wire.
//! - [`Endpoint`], [`Listening`]: a host and its port, as people write them.
//! - [`NodeMs`], [`WallMs`], [`MeshMs`]: times by each of a node's clocks.
//! - [`parse_duration`], [`parse_size`]: `1h30m` and `64KiB`.
//! - [`human`]: counts, rates, durations and sizes, formatted for people.
//! - [`decode_text`]: the content of a text file, however it was saved.
//! - `mistake`: how the readers of such files report what is wrong.
//! - [`go_quote`]: Go's `%q`, which NSQ's error texts use.
//! - [`SharedMap`]: a map of names of which snapshots are cheap.
//! - [`nsq`]: the V2 protocol between a node and its clients.
//! - [`amqp`]: the topics and headers that AMQP's queues and messages have.
//! - [`compress`]: snappy and deflate around that protocol.
//! - `refusal`: the code, index and limit of an error.
//! - `capabilities`: what a node says that it can do.
//! - [`peer`]: how a stream between two nodes begins.
//! - [`relay`], [`invitation`]: how one node consumes a channel of another, and is asked to.
//! - [`replication`]: how one node keeps copies of another's messages.
//! - [`auth`]: what a secret allows, according to an authorisation server.
//! - [`trust`]: the addresses that need no secret.
//! - [`TlsSession`]: the result of a handshake, as `/stats` shows it.
//! - [`lookup`]: how nsqlookupd's HTTP API describes a node.
//! - [`registration`]: protocol V1, in which a classic nsqd tells an nsqlookupd what it holds.

#![cfg_attr(
    not(test),
    deny(clippy::indexing_slicing, clippy::unwrap_used, clippy::panic, clippy::expect_used)
)]

pub mod amqp;
pub mod auth;
mod capabilities;
pub mod compress;
mod duration;
mod endpoint;
mod go_json;
pub mod human;
mod id;
pub mod invitation;
pub mod lookup;
pub mod mistake;
mod name;
pub mod nsq;
pub mod peer;
mod quantity;
mod quote;
pub mod refusal;
pub mod registration;
pub mod relay;
pub mod replication;
mod shared_map;
mod size;
mod text;
mod time;
mod tls;
mod topic_key;
pub mod trunk;
pub mod trust;

pub use capabilities::{Capabilities, Capability};
pub use duration::{InvalidDuration, parse_duration, show_duration};
pub use endpoint::{Endpoint, InvalidEndpoint, InvalidListening, Listening};
pub use id::MessageId;
pub use name::{ChannelName, InvalidName, TopicName, is_valid_name};
pub use quote::go_quote;
pub use shared_map::SharedMap;
pub use size::{InvalidSize, parse_size, show_size};
pub use text::{NotText, decode_text};
pub use time::{MeshMs, NodeMs, WallMs};
pub use tls::TlsSession;
pub use topic_key::TopicKey;

/// Begins the user agent of the connection by which a sidecar shows itself among a node's clients.
pub const SIDECAR_AGENT: &str = "bruit-sidecar/";

//! Tools for the black-box tests: the real binary as a child process, and clients that share no code with bruit.
//! They implement the protocol themselves, so that a mistake in `bruit-wire` cannot hide at both ends at once.
//!
//! - [`binary`]: finds the binary, and builds it if needed.
//! - [`command`](mod@command): runs the binary as a command that ends.
//! - [`Node`]: a running node with free ports and its own directory; killed when dropped.
//! - [`Client`]: a send/expect script over one TCP connection.
//! - [`Packing`] and [`certificates`]: compression and TLS for a client.
//! - [`Http`]: requests whose exact status, headers and body are checked.
//! - [`wait`]: time limits, and waiting for a condition instead of a fixed time.
//! - [`auth_server`]: an authorisation server that answers as the test wants.
//! - [`load`]: publishers that record which messages were acknowledged, and the check that they all arrive.
//! - [`Mesh`]: several nodes that know each other, and queries to each of them.
//! - [`datagrams`]: datagrams from outside the mesh.
//! - [`classic`]: stand-ins for NSQ's nsqd and nsqlookupd.
//! - [`mod@libraries`]: third-party client libraries.
//! - [`needs`]: skipping a test for lack of a program or a right.
//! - [`script`]: runs a test that is written in Python.
//! - [`imports`]: which modules import which.
//! - [`target`]: cargo, and what the processes of one run share.
//! - [`tree`]: the repository as files, for the tests that guard its structure.
//!
//! The other modules hold the steps that tests of one feature share, such as [`copies`] and [`pull`].
//!
//! Everything here panics on failure: a panic is how a test fails.

pub mod auth_server;
pub mod backup;
pub mod binary;
pub mod buffers;
pub mod certificates;
pub mod classic;
mod client;
pub mod command;
pub mod copies;
pub mod data_directory;
pub mod datagrams;
pub mod events;
pub mod find;
mod halves;
pub mod health;
pub mod homes;
mod http;
pub mod imports;
pub mod jwt;
mod layers;
mod libraries;
pub mod load;
pub mod mesh;
pub mod messages;
pub mod metrics;
pub mod needs;
mod node;
pub mod pull;
pub mod push;
pub mod releases;
pub mod script;
pub mod sidecars;
pub mod sqs;
pub mod target;
pub mod teams;
pub mod tree;
pub mod wait;
pub mod worker;

pub use auth_server::{Answer, AuthServer, allowing};
pub use client::{Client, Frame, FrameKind, Message, command, frame_bytes, multi_publish, texts};
pub use http::{Http, Reply, read_reply};
pub use layers::{Packing, SNAPPY_IDENTIFIER};
pub use libraries::{deploy_tools, libraries};
pub use mesh::Mesh;
pub use node::{Node, Options, accept_alone};

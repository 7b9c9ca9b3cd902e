//! The whole node, sockets, disk and clock included, in one deterministic process.
//!
//! A [`scenario`] draws a [`plan`]: the nodes, their faults and their clients. [`run`] carries it out: [`nodes`]
//! builds the machines, each with a [`disk`](bruit_machine::disk) that forgets and fails, in a [`world`](bruit_turmoil::world) of turmoil's network, a clock
//! and randomness; [`nemesis`] and [`cables`] inject the faults; [`clients`] use the nodes and record what they
//! see in one [`history`]; [`mod@check`] judges it. [`bruit_swarm`] simulates the gossip of many nodes, without the rest
//! of the nodes.
//!
//! **Invariant:** only this crate and [`bruit_turmoil`] name turmoil, and the seed makes every decision in them.

pub mod body;
pub mod cables;
pub mod check;
pub mod cli;
pub mod client;
pub mod clients;
pub mod explain;
pub mod files;
pub mod gate;
pub mod history;
pub mod nemesis;
pub mod nodes;
pub mod plan;
pub mod process;
pub mod record;
pub mod run;
pub mod scenario;
mod verdict;

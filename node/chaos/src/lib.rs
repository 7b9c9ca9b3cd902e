//! Chaos testing of users' own clients against real nodes, behind `bruit dev --chaos`.
//!
//! A [`plan`] lists [`fault`]s, and [`schedule`] draws more from a seed. The [`nemesis`] carries them out: it stops a
//! [`host`] or the user's [`program`], or posts the fault on the [`board`]. Two things obey the board: the [`faulty`]
//! disk and network of each node, and the [`valve`] through which clients reach it. The valve's [`tap`] reads NSQ's
//! frames into the [`ledger`], from which the [`report`] is made. [`load`] is the plan's own clients.
//!
//! **Invariant:** faults reach only what this process has started, on loopback.
#![expect(clippy::disallowed_types, reason = "this crate stands outside the nodes and uses real sockets")]

mod board;
mod fault;
mod faulty;
mod host;
mod ledger;
mod load;
mod nemesis;
mod plan;
mod program;
mod report;
mod schedule;
mod tap;
mod valve;

pub use self::{
    nemesis::Nemesis,
    plan::{Plan, Surroundings},
    program::Program,
    report::{Backlog, ChannelReport, Report},
};

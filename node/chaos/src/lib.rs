//! Chaos testing for users. `bruit dev --chaos` runs this on [`real`] hosts, and `bruit simulate` on simulated ones.
//!
//! A [`plan`] lists [`fault`]s, and [`schedule`] draws more from a seed. The [`nemesis`] carries them out: it stops a
//! node on its [`host`] or the user's [`program`], or posts the fault on the [`board`]. Three things obey the board: the
//! [`faulty`] disk and network of each node, the [`link`]s between nodes, and the [`valve`] through which clients reach
//! a node. [`load`] is the plan's own clients.
//!
//! The valve's [`tap`] reads NSQ's frames into the [`ledger`], and the [`observer`] adds what the nodes say. [`judge`]
//! turns that into a [`report`], with a [`story`] for notable messages, and [`render`] writes it out.
//!
//! **Invariants:** faults reach only what this process has started. During a run, only [`real`] and [`program`] touch
//! the operating system.

mod board;
mod fault;
mod faulty;
mod figure;
mod host;
pub mod json;
mod judge;
mod ledger;
mod link;
mod load;
mod nemesis;
mod observer;
mod plan;
mod program;
mod real;
mod render;
mod report;
mod schedule;
mod story;
mod tap;
mod valve;
mod waits;

pub use self::{
    fault::Fault,
    host::{Host, Software},
    link::pipe,
    load::Message,
    nemesis::Nemesis,
    plan::{KEYS, Mode, Plan},
    program::Program,
    real::{Ports, start},
    render::annotations,
    report::{ChannelReport, Report, Summary},
};

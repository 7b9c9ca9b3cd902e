//! The gossip of hundreds of nodes, and nothing else of them, on a network of its own.
//!
//! turmoil's cost grows with the cube of the number of hosts, so it is for whole nodes, and few of them. Here only
//! the pure [`Mesh`](bruit_gossip::Mesh) runs: one queue of events, one thread, no tasks.
//!
//! Read in this order: [`run`] is one run; [`scenario`] plans what happens in it; [`world`] holds the hosts and
//! the time, [`mod@host`] is one of the hosts, [`carry`] does the shell's work for a mesh, [`net`] is the network,
//! and [`release`] runs a later version beside this one; [`guard`] watches all the time, and [`mod@check`] judges
//! at the end. `trials` are faults with time limits, and [`replacements`] ages a fleet. [`figures`] and [`report`] measure instead of judging.

mod carry;
pub mod check;
pub mod cli;
pub mod fan_out;
pub mod figures;
pub mod first;
pub mod guard;
pub mod host;
pub mod net;
pub mod poison;
pub mod regressions;
pub mod release;
pub mod replacements;
pub mod report;
pub mod run;
pub mod scenario;
pub mod software;
mod trials;
pub mod world;

//! The tests of the simulation itself, in one program: each would link the whole node.

mod determinism;
mod forgetful;
mod out;
mod processes;
mod quic;
mod swarm;

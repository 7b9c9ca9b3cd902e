//! The parts of a simulated machine that do not depend on a network: a [`disk`] that forgets and fails, [`tasks`] that end
//! with their process, and [`dice`] that also drive its [`crypto`]. A [`trace`] and a watch for [`panics`] observe it,
//! and [`shrink`] finds the faults that a failure needs.
//!
//! **Invariant:** the seed makes every decision here.

pub mod crypto;
pub mod dice;
pub mod disk;
pub mod panics;
pub mod shrink;
pub mod tasks;
pub mod trace;

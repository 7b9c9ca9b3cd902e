//! Commands that work on the files of a data directory, and need no node.

pub(crate) mod backup;
mod bodies;
mod disk;
pub(crate) mod journal;

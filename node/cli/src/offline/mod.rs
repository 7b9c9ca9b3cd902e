//! Commands that work on the files of a data directory, and need no node.

pub(crate) mod backup;
pub(crate) mod journal;

//! The entrance to the command line.
//!
//! The commands are in [`bruit_commands`], so that they can be optimised for size: this package's level is also that of
//! link-time optimisation, and so of the whole node.

use std::{ffi::OsString, process::ExitCode};

/// Run the command line `argv`, program name included. The binary was built from `commit`, made `seconds` after 1970.
pub fn main(
    argv: impl Iterator<Item = OsString>,
    commit: Option<&'static str>,
    seconds: Option<&'static str>,
) -> ExitCode {
    bruit_commands::main(argv.collect(), commit, seconds)
}

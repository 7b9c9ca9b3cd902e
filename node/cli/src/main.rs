//! The `bruit` binary. Only this file knows the commit, so that a new one rebuilds nothing else.
//!
//! The commands are in [`bruit_commands`], so that they can be optimised for size: this package's level is also that of
//! link-time optimisation, and so of the whole node.

use std::process::ExitCode;

fn main() -> ExitCode {
    let commit = option_env!("BRUIT_COMMIT").or(bruit_commit::checked_out!());
    bruit_commands::main(std::env::args_os().collect(), commit, option_env!("SOURCE_DATE_EPOCH"))
}

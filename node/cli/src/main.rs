//! The `bruit` binary. Only this file knows the commit, so that a new one rebuilds nothing else.

use std::process::ExitCode;

fn main() -> ExitCode {
    let commit = option_env!("BRUIT_COMMIT").or(bruit_commit::checked_out!());
    bruit_cli::main(std::env::args_os(), commit, option_env!("SOURCE_DATE_EPOCH"))
}

//! Exit codes, and ending a command with one.

use std::process::ExitCode;

/// Exit code of a failed command.
pub const FAILED: u8 = 1;
/// Exit code for wrong usage or settings.
pub const USAGE: u8 = 2;
/// Exit code when the requested item does not exist.
pub const NOT_FOUND: u8 = 3;
/// Exit code of a command that was only partly done.
pub const IN_PART: u8 = 4;
/// Exit code when something was checked and is unhealthy.
pub const UNHEALTHY: u8 = 5;

/// Ends a command with this exit code. The command has already said why.
#[derive(Debug, PartialEq, thiserror::Error)]
#[error("the command stopped early")]
pub struct Stop(pub ExitCode);

/// Say why a command cannot go on, and return the error that ends it with `code`.
pub(crate) fn stop(code: u8, why: impl std::fmt::Display) -> anyhow::Error {
    remark!("bruit: {why}");
    Stop(code.into()).into()
}

/// Success, or "partly done" if any node is missing.
pub(crate) fn exit_code(missing: impl IntoIterator) -> ExitCode {
    if missing.into_iter().next().is_none() { ExitCode::SUCCESS } else { ExitCode::from(IN_PART) }
}

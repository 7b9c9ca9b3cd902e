//! Flags of tools that can hold a password, and have neither a variable nor a file of settings. Every user of a host sees a command
//! line, so their value may stand in a file, as with curl: `--header @FILE`.

use std::path::Path;

use clap::{Arg, Command};

use crate::text;

/// Longest value in a file, in bytes.
const VALUE_MAX: u64 = 64 * 1024;

/// Whether a flag of this command is one of them. None of their values can begin with `@` otherwise.
fn may_hold_secret(command: &str, flag: &str) -> bool {
    matches!((command, flag), ("to-http", "post" | "get" | "header") | (_, "consumer-opt" | "producer-opt"))
}

/// Have those flags of a subcommand take `@FILE`.
pub(crate) fn from_files(command: Command) -> Command {
    let name = command.get_name().to_owned();
    command.mut_args(|flag| match flag.get_long() {
        Some(long) if may_hold_secret(&name, long) => from_file(flag),
        _ => flag,
    })
}

fn from_file(flag: Arg) -> Arg {
    let help = flag.get_help().map(ToString::to_string).unwrap_or_default();
    flag.help(format!("{help}. @FILE reads it from a file")).value_parser(value)
}

fn value(given: &str) -> Result<String, String> {
    let Some(path) = given.strip_prefix('@') else { return Ok(given.to_owned()) };
    let content =
        text::read(Path::new(path), VALUE_MAX).map_err(|error| format!("cannot read {path}: {error}"))?;
    match content.trim().lines().count() {
        1 => Ok(content.trim().to_owned()),
        count => Err(format!("{path} has {count} lines: write one value, and repeat the flag for another")),
    }
}

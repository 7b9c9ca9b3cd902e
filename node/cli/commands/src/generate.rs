//! `bruit generate`: shell completions and man pages, made from the definition of the command line.

use std::{fs, path::PathBuf, process::ExitCode};

use anyhow::Context;
use clap::{Args, Subcommand};
use clap_complete::Shell;

use super::terminal::table;

/// Arguments of `bruit generate`.
#[derive(Debug, Args)]
pub(super) struct GenerateArgs {
    #[command(subcommand)]
    what: What,
}

#[derive(Debug, Subcommand)]
enum What {
    /// Print the completions for a shell
    Completions {
        /// The shell
        shell: Shell,
    },
    /// Write a man page for each command
    Man {
        /// The directory, such as /usr/local/share/man/man1
        dir: PathBuf,
    },
}

/// Generate files for the command line `root`.
///
/// # Errors
/// They cannot be written.
pub(super) fn run(args: &GenerateArgs, mut root: clap::Command) -> anyhow::Result<ExitCode> {
    match &args.what {
        What::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut root, "bruit", &mut script);
            table::print(&String::from_utf8(script)?)?;
            Ok(ExitCode::SUCCESS)
        }
        What::Man { dir } => {
            let written =
                fs::create_dir_all(dir).and_then(|()| clap_mangen::generate_to(with_all_help(root), dir));
            written.with_context(|| format!("cannot write to {}", dir.display()))?;
            Ok(ExitCode::SUCCESS)
        }
    }
}

/// `clap_mangen` leaves out the text of an option that `-h` hides, unless it has a second paragraph.
fn with_all_help(command: clap::Command) -> clap::Command {
    command.mut_args(|arg| arg.hide_short_help(false)).mut_subcommands(with_all_help)
}

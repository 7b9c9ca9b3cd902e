//! Asks for confirmation before a command drops messages.

use std::{
    io::{self, IsTerminal},
    process::ExitCode,
};

use super::{FAILED, USAGE};

/// Say what a command is about to do, and ask whether to go on. `yes` answers in advance; without it and without a
/// terminal, the command is refused. Return the exit code of a command that must not go on.
///
/// # Errors
/// The answer cannot be read.
pub(super) fn refusal(consequence: &str, yes: bool) -> io::Result<Option<ExitCode>> {
    if yes {
        eprintln!("bruit: {consequence}");
        return Ok(None);
    }
    if !can_ask() {
        eprintln!("bruit: {consequence}. There is no terminal to ask on: add --yes to go on");
        return Ok(Some(ExitCode::from(USAGE)));
    }
    eprint!("{consequence}.\nGo on? [y/N] ");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    if is_yes(&answer) {
        return Ok(None);
    }
    eprintln!("nothing was changed");
    Ok(Some(ExitCode::from(FAILED)))
}

/// Whether there is a terminal to ask on.
pub(super) fn can_ask() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

fn is_yes(answer: &str) -> bool {
    ["y", "yes"].iter().any(|yes| answer.trim().eq_ignore_ascii_case(yes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_yes_is_a_yes() {
        assert!(["y\n", "Y", " yes \r\n"].into_iter().all(is_yes));
        assert!(!["", "\n", "n", "no", "yesterday", "--yes"].into_iter().any(is_yes));
    }

    #[test]
    fn a_yes_in_advance_needs_no_terminal() {
        assert_eq!(refusal("3 messages will be lost", true).unwrap(), None);
    }
}

//! Asks for confirmation before a command drops messages.

use std::io::{self, IsTerminal};

use super::exit::{FAILED, Stop, USAGE, stop};

/// Say what a command is about to do, and ask whether to go on. `yes` answers in advance; without it and without a
/// terminal, the command is refused.
///
/// # Errors
/// The command must not go on, or the answer cannot be read.
pub(crate) fn obtain(consequence: &str, yes: bool) -> anyhow::Result<()> {
    if yes {
        remark!("bruit: {consequence}");
        return Ok(());
    }
    if !can_ask() {
        return Err(stop(
            USAGE,
            format!("{consequence}. There is no terminal to ask on: add --yes to go on"),
        ));
    }
    begin_remark!("{consequence}.\nGo on? [y/N] ");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    if is_yes(&answer) {
        return Ok(());
    }
    remark!("nothing was changed");
    Err(Stop(FAILED.into()).into())
}

/// Whether there is a terminal to ask on.
pub(crate) fn can_ask() -> bool {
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
        obtain("3 messages will be lost", true).unwrap();
    }
}

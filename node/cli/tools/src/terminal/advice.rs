//! Makes the commands that bruit suggests fit to paste.
//!
//! Nodes write such commands into findings and errors, and cannot know how the user reaches them. So every text names its
//! command plainly, and [`pastable`] completes it on the way to the user. Remarks and errors pass through it by themselves.

use std::sync::OnceLock;

use clap::{Arg, Command};

/// What follows a command that is meant for another node than the one that was asked.
const ELSEWHERE: [&str; 3] = ["` on that host", "` on its host", "` to run there"];

/// Makes the command line, which is too large to keep. Only clients of nodes have it.
static COMMAND_LINE: OnceLock<fn() -> Command> = OnceLock::new();
/// The flags that lead to the node that was asked first, each with a space before it.
static FLAGS: OnceLock<String> = OnceLock::new();
/// Those that lead to the node that the user has named. They count until one is asked.
static NAMED_FLAGS: OnceLock<String> = OnceLock::new();

/// From now on, complete the commands of this `command_line`: with the user's `flags`, as long as no node has been asked.
pub fn recognise(command_line: fn() -> Command, flags: &[String]) {
    COMMAND_LINE.get_or_init(|| command_line);
    NAMED_FLAGS.get_or_init(|| joined(flags));
}

/// Have commands go where these `flags` lead, unless a node has been asked before.
pub(crate) fn aim(flags: impl FnOnce() -> Vec<String>) {
    FLAGS.get_or_init(|| joined(&flags()));
}

fn joined(flags: &[String]) -> String {
    flags.iter().map(|word| format!(" {}", quoted(word))).collect()
}

/// `text`, in which each command goes to the node that was asked, and no name passes for a flag. Not for JSON or for messages.
pub fn pastable(text: &str) -> String {
    match COMMAND_LINE.get().filter(|_| text.contains("bruit ")) {
        Some(command_line) => completed(
            text,
            &command_line(),
            FLAGS.get().or_else(|| NAMED_FLAGS.get()).map_or("", String::as_str),
        ),
        None => text.to_owned(),
    }
}

/// `word` in a form that any shell passes on as it is.
pub(crate) fn quoted(word: &str) -> String {
    let is_plain = !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "-_./:".contains(c));
    if is_plain { word.to_owned() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

fn completed(text: &str, root: &Command, flags: &str) -> String {
    let (mut result, mut copied) = (String::new(), 0);
    for (start, program) in text.match_indices("bruit ") {
        let (before, after) = (text[..start].chars().next_back(), start + program.trim_end().len());
        if start < copied || before.is_some_and(|c| !c.is_whitespace() && c != '`') {
            continue;
        }
        if let Some((at, added)) = addition(&text[after..], before == Some('`'), root, flags) {
            result += &text[copied..after + at];
            result += &added;
            copied = after + at;
        }
    }
    result + &text[copied..]
}

/// What to add to the `text` behind `bruit`, and where. Only backticks tell where a command ends.
fn addition(text: &str, is_in_backticks: bool, root: &Command, flags: &str) -> Option<(usize, String)> {
    let (name_end, known) = name(text, root);
    if !known.iter().any(|flag| flag.get_long() == Some("node")) {
        return None;
    }
    let end = text.find(['`', '\n']).unwrap_or(text.len());
    if ELSEWHERE.iter().any(|words| is_in_backticks && text[end..].starts_with(words)) {
        return None;
    }

    let words = Vec::from_iter(text[name_end..end].split_whitespace());
    let is_flag = |word: &str| match word.strip_prefix("--") {
        Some(long) => long.is_empty() || known.iter().any(|flag| flag.get_long() == Some(long)),
        None => known.iter().filter_map(|flag| flag.get_short()).any(|short| word == format!("-{short}")),
    };
    // Nothing behind `--` is a flag, so a text names its switches first. A topic and a channel follow, at most.
    let is_switch = |word: &str| {
        let long = word.strip_prefix("--");
        known
            .iter()
            .any(|flag| long.is_some() && flag.get_long() == long && !flag.get_action().takes_values())
    };
    let (switches, rest) = words.split_at(words.iter().take_while(|word| is_switch(word)).count());
    let mut names = rest.iter().take(2).take_while(|word| !is_flag(word));
    if names.any(|name| name.trim_start_matches('\'').starts_with('-')) {
        let length: usize = switches.iter().map(|word| 1 + word.len()).sum();
        return Some((name_end + length, format!("{flags} --")));
    }
    // The last word may be a flag whose value the user has to add.
    let fits_behind =
        is_in_backticks && !words.contains(&"--") && !words.last().is_some_and(|it| is_flag(it));
    Some((if fits_behind { end } else { name_end }, flags.to_owned()))
}

/// Where the name of a command ends in `text`, as in ` policy set` or ` channel delete`, and the arguments of that command.
fn name<'a>(text: &str, root: &'a Command) -> (usize, Vec<&'a Arg>) {
    let (mut command, mut end, mut known) = (root, 0, Vec::new());
    while let Some(rest) = text[end..].strip_prefix(' ') {
        let word = rest.split([' ', '\n', '`']).next().unwrap_or_default();
        let word = word.trim_end_matches(['.', ',', ';', ':', ')']);
        let Some(inner) = command.get_subcommands().find(|it| it.get_name() == word) else {
            let actions = command.get_positionals().next().map(Arg::get_possible_values).unwrap_or_default();
            if actions.iter().any(|action| action.get_name() == word) {
                end += 1 + word.len();
            }
            break;
        };
        known.extend(command.get_arguments().filter(|it| it.is_global_set()));
        (command, end) = (inner, end + 1 + word.len());
    }
    known.extend(command.get_arguments());
    (end, known)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command_line() -> Command {
        let flag = |name: &'static str| Arg::new(name).long(name);
        let client = |name: &'static str| Command::new(name).arg(flag("node"));
        Command::new("bruit").subcommands([
            Command::new("serve"),
            client("doctor").arg(flag("verbose").short('v')),
            client("route").arg(flag("otherwise").action(clap::ArgAction::SetTrue)),
            client("members").arg(flag("forget")),
            client("channel").arg(Arg::new("action").value_parser(["delete"])),
            Command::new("key").subcommands([Command::new("generate"), client("list")]),
            Command::new("policy").arg(flag("node").global(true)).subcommand(Command::new("set")),
        ])
    }

    #[test]
    fn each_command_goes_to_the_node_that_was_asked() {
        for (text, expected) in [
            ("run `bruit members --forget a`.", "run `bruit members --forget a --node n`."),
            ("or `bruit members --forget` it", "or `bruit members --node n --forget` it"),
            ("bruit doctor -v lists them", "bruit doctor --node n -v lists them"),
            (
                "see bruit doctor. Or `bruit key list`",
                "see bruit doctor --node n. Or `bruit key list --node n`",
            ),
            ("so: bruit policy set 't' home=one\n", "so: bruit policy set --node n 't' home=one\n"),
            ("  bruit channel delete t c", "  bruit channel delete --node n t c"),
            ("`bruit channel delete -- -t c`", "`bruit channel delete --node n -- -t c`"),
        ] {
            assert_eq!(completed(text, &command_line(), " --node n"), expected);
        }
    }

    #[test]
    fn other_words_stay_and_so_do_commands_for_no_node_or_another() {
        for text in [
            "start it with `bruit serve`, or see `bruit key generate > secret`",
            "unless `bruit doctor` on that host says so",
            "bruit doctors, unbruit doctor, a node of bruit é, bruit ",
        ] {
            assert_eq!(completed(text, &command_line(), " --node n"), text);
        }
    }

    #[test]
    fn no_name_passes_for_a_flag() {
        for (text, expected) in [
            ("`bruit channel delete -t/c`", "`bruit channel delete -- -t/c`"),
            ("bruit route --otherwise '-t' TOPIC", "bruit route --otherwise -- '-t' TOPIC"),
            ("bruit channel delete t --c", "bruit channel delete -- t --c"),
            ("bruit policy set '-t' home=one", "bruit policy set -- '-t' home=one"),
        ] {
            assert_eq!(completed(text, &command_line(), ""), expected);
        }
    }

    #[test]
    fn only_what_a_shell_would_change_is_quoted() {
        let words = ["https://a-1.b:4152", "[::1]:4151", "it's $x", ""];
        assert_eq!(words.map(quoted), ["https://a-1.b:4152", "'[::1]:4151'", r"'it'\''s $x'", "''"]);
    }
}

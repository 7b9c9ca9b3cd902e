//! Rewrites the command line before clap parses it, so that NSQ habits keep working.
//!
//! Go accepts flags with one dash or two, and `nsqd` starts a node without naming a command. Both work here too.

use std::{collections::BTreeSet, ffi::OsString};

use clap::{ArgAction, Command};

use crate::client::queue_name::QueueName;

/// What word processors turn a hyphen into: Unicode's hyphens, dashes and minus.
const DASHES: [char; 7] =
    ['\u{2010}', '\u{2011}', '\u{2012}', '\u{2013}', '\u{2014}', '\u{2015}', '\u{2212}'];

/// Rewrite `argv`, program name included: `-tcp-address=x` becomes `--tcp-address=x`, and a command line without a
/// command gets `serve`. Real short flags and everything after `--` stay.
pub(super) fn rewrite(argv: impl Iterator<Item = OsString>, command: &Command) -> Vec<OsString> {
    let (mut long, mut short) = (BTreeSet::from(["help".to_owned(), "version".to_owned()]), BTreeSet::new());
    collect_flags(command, &mut long, &mut short);

    let mut rewritten = Vec::new();
    let mut verbatim = false;
    for (position, argument) in argv.enumerate() {
        verbatim |= argument == "--";
        let doubled =
            argument.to_str().filter(|text| !verbatim && position > 0 && is_long(text, &long, &short));
        rewritten.push(match doubled {
            Some(text) => OsString::from(format!("-{text}")),
            None => argument,
        });
    }
    if serves(&rewritten) {
        rewritten.insert(1.min(rewritten.len()), "serve".into());
    }
    split_queue(&mut rewritten, command);
    match rewritten.get(1).and_then(|name| command.find_subcommand(name)) {
        Some(command) => with_go_values(rewritten, command),
        None => rewritten,
    }
}

/// Let the commands that take a channel as a flag take `TOPIC/CHANNEL` too, as all others do.
fn split_queue(argv: &mut Vec<OsString>, root: &Command) {
    let command = argv.get(1).and_then(|name| root.find_subcommand(name));
    let Some(command) =
        command.filter(|it| ["tail", "stat", "to-file", "to-http", "to-mesh"].contains(&it.get_name()))
    else {
        return;
    };
    let takes_value = |word: &OsString| {
        let mut flags = command.get_arguments().chain(root.get_arguments());
        let name = word.to_str().and_then(|word| word.strip_prefix("--"));
        name.is_some()
            && !flags.any(|it| it.get_long() == name && !it.get_action().takes_values())
            && !name.is_some_and(|it| it.contains('='))
    };
    let queue = (2..argv.len()).filter(|at| !takes_value(&argv[at - 1])).find_map(|at| {
        let QueueName { topic, channel } = argv[at].to_str()?.parse().ok()?;
        Some((at, [format!("--topic={topic}"), format!("--channel={}", channel?)]))
    });
    if let Some((at, flags)) = queue {
        argv.splice(at..=at, flags.map(OsString::from));
    }
}

/// Rewrite the other forms that Go accepts: `--gzip=true` and `--gzip=false` for a switch, and `--n=5` for `-n=5`.
fn with_go_values(argv: Vec<OsString>, command: &Command) -> Vec<OsString> {
    let is_short = |name: &str| {
        command.get_arguments().any(|arg| arg.get_short().is_some_and(|short| name.chars().eq([short])))
    };
    let is_switch = |name: &str| {
        command
            .get_arguments()
            .any(|arg| arg.get_long() == Some(name) && matches!(arg.get_action(), ArgAction::SetTrue))
    };
    let mut verbatim = false;
    let rewrite = |argument: OsString| {
        verbatim |= argument == "--";
        let flag = argument.to_str().and_then(|text| text.strip_prefix("--")).filter(|_| !verbatim);
        let Some(flag) = flag else { return Some(argument) };
        let (name, value) = flag.split_once('=').unwrap_or((flag, ""));
        match value.to_ascii_lowercase().as_str() {
            _ if is_short(name) => Some(format!("-{flag}").into()),
            "true" | "t" | "1" if is_switch(name) => Some(format!("--{name}").into()),
            "false" | "f" | "0" if is_switch(name) => None,
            _ => Some(argument),
        }
    };
    argv.into_iter().filter_map(rewrite).collect()
}

/// Return what to type in place of an argument that begins with a dash from a chat or a word processor, if there is one.
/// Text with white space is not a flag.
pub(super) fn refusal(argv: &[OsString]) -> Option<String> {
    let typed =
        argv.iter().skip(1).take_while(|argument| *argument != "--").filter_map(|argument| argument.to_str());
    typed.into_iter().find_map(|text| {
        let (flag, value) = text.find('=').map_or((text, ""), |at| text.split_at(at));
        let name = flag.trim_start_matches(|c| c == '-' || DASHES.contains(&c));
        let dashes = flag.strip_suffix(name)?;
        if !dashes.contains(DASHES) || name.contains(char::is_whitespace) {
            return None;
        }
        let dashes = if name.chars().nth(1).is_some() { "--" } else { "-" };
        let name = name.replace(DASHES, "-");
        Some(format!(
            "{text:?} begins with a dash that is not the one on the keyboard: write {dashes}{name}{value}, or put -- before \
             it if it is not a flag"
        ))
    })
}

pub(super) fn collect_flags(command: &Command, long: &mut BTreeSet<String>, short: &mut BTreeSet<char>) {
    for arg in command.get_arguments() {
        long.extend(arg.get_long().map(str::to_owned));
        short.extend(arg.get_short());
    }
    for inner in command.get_subcommands() {
        collect_flags(inner, long, short);
    }
}

/// Whether `text` is a long flag behind a single dash: either a known flag, or one that cannot be a short flag, so
/// that clap can suggest the right spelling.
fn is_long(text: &str, long: &BTreeSet<String>, short: &BTreeSet<char>) -> bool {
    let Some(name) = text.strip_prefix('-').filter(|name| !name.starts_with('-')) else { return false };
    let name = name.split_once('=').map_or(name, |(name, _)| name);
    let Some(first) = name.chars().next() else { return false };
    name.len() > 1 && (long.contains(name) || (first.is_ascii_alphabetic() && !short.contains(&first)))
}

/// Whether `argv` names no command: it is empty, or starts with a flag of a node.
fn serves(argv: &[OsString]) -> bool {
    let Some(first) = argv.get(1) else { return true };
    let asks_for_help = ["-h", "--help", "-V", "--version"].iter().any(|flag| first == flag);
    first.to_string_lossy().starts_with('-') && !asks_for_help
}

#[cfg(test)]
mod tests {
    use clap::Arg;

    use super::*;

    fn rewritten(argv: &[&str]) -> Vec<String> {
        let tail = Command::new("tail").arg(Arg::new("n").short('n').long("count"));
        let serve = Command::new("serve").arg(Arg::new("tcp-address").long("tcp-address"));
        let serve = serve.arg(Arg::new("node-id").long("node-id"));
        let command = Command::new("bruit").subcommand(serve).subcommand(tail);
        let argv = ["bruit"].iter().chain(argv).map(OsString::from);
        let rewritten = rewrite(argv, &command);
        rewritten.into_iter().skip(1).map(|argument| argument.into_string().unwrap()).collect()
    }

    #[test]
    fn a_command_line_without_a_command_serves() {
        assert_eq!(rewritten(&[]), ["serve"]);
        assert_eq!(rewritten(&["--tcp-address=:1"]), ["serve", "--tcp-address=:1"]);
        assert_eq!(rewritten(&["-tcp-address", ":1"]), ["serve", "--tcp-address", ":1"]);
        for ask in ["-h", "--help", "-V", "--version"] {
            assert_eq!(rewritten(&[ask]), [ask]);
        }
        assert_eq!(rewritten(&["-version"]), ["--version"]);
        assert_eq!(rewritten(&["tial"]), ["tial"]);
    }

    #[test]
    fn one_dash_is_as_good_as_two_but_short_flags_stay_short() {
        assert_eq!(rewritten(&["tail", "-n", "5"]), ["tail", "-n", "5"]);
        assert_eq!(rewritten(&["tail", "-n5"]), ["tail", "-n5"]);
        assert_eq!(rewritten(&["serve", "-node-id=5"]), ["serve", "--node-id=5"]);
        assert_eq!(rewritten(&["serve", "-tcp-adress=:1"]), ["serve", "--tcp-adress=:1"]);
        assert_eq!(rewritten(&["tail", "-h"]), ["tail", "-h"]);
    }

    #[test]
    fn a_flag_with_a_typographic_dash_is_refused_with_the_right_one() {
        let refused = |argv: &[&str]| {
            let argv: Vec<OsString> = ["bruit"].iter().chain(argv).map(OsString::from).collect();
            refusal(&argv)
                .map(|text| text.split("write ").nth(1).unwrap().split(", or").next().unwrap().to_owned())
        };
        for (typed, right) in [
            ("–file", "--file"),
            ("—file=a–b", "--file=a–b"),
            ("-–tls–cert", "--tls-cert"),
            ("–n", "-n"),
            ("–", "-"),
        ] {
            assert_eq!(refused(&["pub", "orders", typed]).as_deref(), Some(right), "{typed}");
        }
        for fine in [
            &["pub", "t", "– a point"][..],
            &["pub", "t", "--", "–x"],
            &["pub", "t", "a–b", "--file=–x", "-"],
        ] {
            assert_eq!(refused(fine), None, "{fine:?}");
        }
    }

    #[test]
    fn values_and_what_follows_two_dashes_stay() {
        assert_eq!(rewritten(&["pub", "t", "-"]), ["pub", "t", "-"]);
        assert_eq!(rewritten(&["pub", "-5"]), ["pub", "-5"]);
        assert_eq!(rewritten(&["pub", "--", "-tcp-address"]), ["pub", "--", "-tcp-address"]);
    }
}

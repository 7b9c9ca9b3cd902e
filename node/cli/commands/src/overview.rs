//! The list of commands in `bruit -h` and `bruit --help`, grouped by task.
//!
//! clap lists commands under a single heading. So its list is hidden, and ours is put into the template of the help. A hidden
//! command parses and is suggested like any other, but man pages leave it out: those are made from the plain command line.

use clap::{
    Command,
    error::{ContextKind, ContextValue},
};

/// The commands for one task, in the order in which they are listed.
struct Group {
    task: &'static str,
    commands: &'static [&'static str],
}

/// Every command is in exactly one group. What is used most comes first.
const GROUPS: [Group; 8] = [
    Group {
        task: "Everyday",
        commands: &["serve", "sidecar", "dev", "pub", "tail", "top", "doctor", "help"],
    },
    Group {
        task: "Manage topics and channels",
        commands: &["topics", "channels", "topic", "channel", "policy", "route", "export", "import"],
    },
    Group {
        task: "Inspect, replay and forward messages",
        commands: &[
            "find", "peek", "read", "skip", "cancel", "promote", "replay", "dead", "to-file", "to-http",
            "to-mesh",
        ],
    },
    Group {
        task: "Watch and troubleshoot",
        commands: &["members", "health", "events", "stat", "usage", "lookup", "debug"],
    },
    Group {
        task: "Set up, secure and retire nodes",
        commands: &["config", "join", "key", "unauthorized", "drain", "pre-stop", "leave", "generate"],
    },
    Group { task: "Back up and check data", commands: &["backup", "restore", "journal"] },
    Group { task: "Test and measure", commands: &["simulate", "bench"] },
    Group { task: "Replace NSQ's programs", commands: &["nsqd", "nsqlookupd", "nsqadmin"] },
];

/// What people try first, and the commands that they mean. `stat` is only spelled like `status`.
const MEANT: [(&str, &[&str]); 2] = [("status", &["doctor", "top"]), ("nodes", &["members"])];

/// Have the error for a command that does not exist name the one that does the job.
pub(super) fn point_to_command(error: &mut clap::Error) {
    let Some(ContextValue::String(typed)) = error.get(ContextKind::InvalidSubcommand) else { return };
    if let Some((_, meant)) = MEANT.iter().find(|(word, _)| word == typed) {
        let meant = Vec::from_iter(meant.iter().map(ToString::to_string));
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(meant));
    }
}

/// Have the help of `root` fit one screen. It describes the everyday commands, and only names the others.
pub(super) fn short(root: Command) -> Command {
    let style = root.get_styles().get_header();
    let everyday = list(&root, &GROUPS[..1]);
    let others = String::from_iter(
        GROUPS[1..]
            .iter()
            .map(|Group { task, commands }| format!("{style}{task}:{style:#}\n  {}\n", commands.join(", "))),
    );
    let more = "`bruit --help` describes every command, `bruit COMMAND -h` one of them.\n\
        `bruit help QUESTION` searches the manual.";
    root.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n{everyday}\n{others}\n{more}"
    ))
}

/// Have the help of `root` list its commands by task. The help of each command stays as it is.
pub(super) fn grouped(root: Command) -> Command {
    let list = list(&root, &GROUPS);
    let template =
        format!("{{about-with-newline}}\n{{usage-heading}} {{usage}}\n{list}\n{{all-args}}{{after-help}}");
    root.help_template(template).mut_subcommands(|command| command.hide(true))
}

/// The commands of `root`, with an empty line and a heading before each group.
fn list(root: &Command, groups: &[Group]) -> String {
    let style = root.get_styles().get_header();
    let rows = rows(root, groups);
    let mut lines = rows.lines().peekable();

    let mut list = String::new();
    for Group { task, commands } in groups {
        list += &format!("\n{style}{task}:{style:#}\n");
        for _ in *commands {
            let mut line = lines.next();
            while let Some(text) = line {
                list.extend([text, "\n"]);
                // A row is indented by two spaces, and the lines that continue it by more.
                line = lines.next_if(|next| next.starts_with("   "));
            }
        }
    }
    list
}

/// A row for each command, in the order of the groups. clap lays them out together, so they share one column, and have the
/// terminal's width and the styles of all other help.
fn rows(root: &Command, groups: &[Group]) -> String {
    let row = |name: &&'static str| {
        let about = root.find_subcommand(name).and_then(Command::get_about);
        Command::new(*name).about(about.cloned().unwrap_or_default())
    };
    let mut all = Command::new("bruit")
        .disable_help_subcommand(true)
        .help_template("{subcommands}")
        .subcommands(groups.iter().flat_map(|group| group.commands).map(row));
    all.render_help().ansi().to_string()
}

#[cfg(test)]
mod tests {
    use clap::error::ErrorKind;

    use super::*;
    use crate::command_line;

    fn words(text: &str) -> String {
        Vec::from_iter(text.split_whitespace()).join(" ")
    }

    #[test]
    fn every_command_is_in_exactly_one_group() {
        let root = command_line();
        let listed = Vec::from_iter(GROUPS.iter().flat_map(|group| group.commands).copied());
        for name in root.get_subcommands().map(Command::get_name) {
            let groups = listed.iter().filter(|listed| **listed == name).count();
            assert_eq!(groups, 1, "`{name}` is in {groups} groups: name it once in GROUPS");
        }
        for name in listed {
            assert!(root.find_subcommand(name).is_some(), "GROUPS names `{name}`, which is no command");
        }
    }

    #[test]
    fn the_help_describes_each_command_under_its_task_and_nowhere_else() {
        let root = command_line();
        let mut expected = "Usage: bruit [COMMAND] [OPTIONS]".to_owned();
        for Group { task, commands } in &GROUPS {
            expected += &format!(" {task}:");
            for name in *commands {
                expected += &format!(" {name} {}", root.find_subcommand(name).unwrap().get_about().unwrap());
            }
        }
        expected += " Options:";

        let help = grouped(command_line()).try_get_matches_from(["bruit", "--help"]).unwrap_err();
        assert_eq!((help.kind(), help.exit_code()), (ErrorKind::DisplayHelp, 0));
        assert!(words(&help.to_string()).contains(&expected), "{help}");
    }

    #[test]
    fn grouping_changes_neither_the_help_of_commands_nor_the_answer_to_a_mistake() {
        for argv in [&["bruit", "tail", "--help"][..], &["bruit", "key", "-h"], &["bruit", "tial"]] {
            let [plain, grouped] = [command_line(), grouped(command_line())]
                .map(|root| root.try_get_matches_from(argv).unwrap_err().to_string());
            assert_eq!(plain, grouped);
        }
    }
}

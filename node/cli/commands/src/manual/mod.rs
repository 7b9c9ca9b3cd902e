//! `bruit help`: the help of a command, a page of the manual, or the sections that answer a question.
//!
//! The pages are the Markdown files of `node/manual` and the changelog, compiled in so that the manual matches the binary. On a
//! terminal they are laid out and paged; elsewhere they are printed unchanged.

mod index;
mod layout;
mod pages;
mod search;
mod sections;
mod vocabulary;

use std::{
    env,
    io::{self, IsTerminal, Write},
    process::{Command, ExitCode, Stdio},
};

use anyhow::anyhow;
use clap::Args;

pub(super) use self::pages::contents;
use self::{
    index::Index,
    pages::{NAME_WIDTH, page_named},
    search::{Found, Hit},
    sections::Section,
};
use super::terminal::{exit::USAGE, table};

/// Widest layout; longer lines are hard to read.
const WIDTH_MAX: usize = 100;
/// Width of a terminal that does not report one.
const WIDTH: usize = 80;
/// Exit code of a shell that does not find a command.
const NO_SUCH_COMMAND: i32 = 127;

/// Arguments of `bruit help`.
#[derive(Debug, Args)]
pub(super) struct HelpArgs {
    /// A command, a page of the manual, a page and one of its headings, or a question; without any, a list of commands and pages
    #[arg(value_name = "COMMAND|PAGE|QUESTION", allow_hyphen_values = true)]
    words: Vec<String>,
}

/// Show the help of a command below `root`, or a page.
///
/// # Errors
/// Standard output cannot be written.
pub(super) fn run(args: &HelpArgs, mut root: clap::Command) -> anyhow::Result<ExitCode> {
    if let [name] = args.words.as_slice()
        && let Some(page) = page_named(name)
    {
        return show(page.text);
    }
    root.build();
    let mut command = &mut root;
    for word in &args.words {
        let Some(inner) = command.find_subcommand_mut(word) else {
            return find(&args.words.join(" "));
        };
        command = inner;
    }
    match command.print_long_help() {
        // A broken pipe only means that the reader has stopped reading.
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(ExitCode::SUCCESS),
    }
}

/// The text of the section that `PAGE HEADING` or `PAGE#ANCHOR` names.
fn section_named(words: &str) -> Option<String> {
    let (page, heading) = words.split_once([' ', '#'])?;
    let page = page_named(page)?;
    sections::under_heading(page, heading).or_else(|| {
        // Scripts and alerts still name a section by its guide after it has moved to the reference.
        let mut elsewhere = pages::references_of(page).flat_map(sections::sections);
        let moved = elsewhere.find(|section| section.level > 1 && section.is_named(heading))?;
        sections::under_heading(moved.page, heading)
    })
}

/// Show the page or section that some words name, or list the sections that match them best.
fn find(words: &str) -> anyhow::Result<ExitCode> {
    let page = search::page_about(words).map(|page| page.text.to_owned());
    if let Some(text) = page.or_else(|| section_named(words)) {
        return show(&text);
    }
    let Found { hits, unknown } = search::search(&Index::new(), words);
    if hits.is_empty() {
        if let Some(page) = search::overview_for(words) {
            return show(page.text);
        }
        remark!(
            "bruit: {words:?} is neither a command nor in the manual; `bruit help` lists commands and pages"
        );
        return Ok(ExitCode::from(USAGE));
    }
    if !unknown.is_empty() {
        remark!("bruit: searched without these words, which the manual lacks: {}", unknown.join(", "));
    }
    let entry =
        |hit: &Hit| format!("{}\n{}", command_for(&hit.section), layout::excerpt(&hit.excerpt, width()));
    table::print(&String::from_iter(hits.iter().map(entry)))?;
    Ok(ExitCode::SUCCESS)
}

/// The command that shows a section. It has nothing that a shell would interpret, so it can be pasted.
fn command_for(section: &Section) -> String {
    let mut heading = section.heading.replace('\'', "’");
    heading.retain(|c| c.is_alphanumeric() || " ’-_,.:/=".contains(c));
    format!("bruit help {:<NAME_WIDTH$} {heading}", section.page.name)
}

fn width() -> usize {
    let columns = rustix::termios::tcgetwinsize(io::stdout()).map_or(0, |size| usize::from(size.ws_col));
    if columns == 0 { WIDTH } else { columns.min(WIDTH_MAX) }
}

fn show(markdown: &str) -> anyhow::Result<ExitCode> {
    if !io::stdout().is_terminal() {
        return table::print(markdown).map(|()| ExitCode::SUCCESS);
    }
    let plain = env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    let text = layout::lay_out(markdown, width(), !plain);
    if page(&text)? { Ok(ExitCode::SUCCESS) } else { table::print(&text).map(|()| ExitCode::SUCCESS) }
}

/// Pass `text` to the user's pager, or to `less`. Returns false if there is none.
fn page(text: &str) -> anyhow::Result<bool> {
    let chosen = env::var("PAGER").ok().filter(|pager| !pager.trim().is_empty());
    let mut pager = Command::new("sh");
    pager.arg("-c").arg(chosen.as_deref().unwrap_or("less")).stdin(Stdio::piped());
    if env::var_os("LESS").is_none() {
        // Exit at once if everything fits on the screen, keep colours, and do not clear the screen at the end.
        pager.env("LESS", "FRX");
    }
    let Ok(mut pager) = pager.spawn() else { return Ok(false) };
    let mut input = pager.stdin.take().ok_or_else(|| anyhow!("the pager has no standard input"))?;
    match input.write_all(text.as_bytes()) {
        // A broken pipe only means that the reader has stopped reading.
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => return Err(error.into()),
        _ => drop(input),
    }
    Ok(pager.wait()?.code() != Some(NO_SUCH_COMMAND))
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, ffi::OsString, fs, path::Path};

    use clap::CommandFactory;

    use super::{pages::PAGES, *};
    use crate::{Cli, argv};

    const README: &str = include_str!("../../../../../README.md");

    /// The lines of the shell code blocks.
    fn shell_lines(markdown: &str) -> impl Iterator<Item = &str> {
        let blocks = markdown.split("```sh\n").skip(1);
        blocks.flat_map(|block| block.split("```").next().unwrap_or_default().lines())
    }

    /// Split a line into commands, each as its words, without redirections, variables and comments.
    fn commands(line: &str) -> Vec<Vec<String>> {
        let mut commands = vec![Vec::new()];
        let mut is_quoted = false;
        let ends_word = |c: char| {
            is_quoted ^= c == '\'';
            c.is_whitespace() && !is_quoted
        };
        let mut words = line.split(ends_word).filter(|word| !word.is_empty());
        while let Some(word) = words.next() {
            match word {
                "#" => break,
                "|" | "&&" | "&" => commands.push(Vec::new()),
                "<" | ">" | "2>" => drop(words.next()),
                _ => commands.last_mut().unwrap().push(word.trim_matches(['\'', '"']).to_owned()),
            }
        }
        commands.iter_mut().for_each(|command| command.retain(|word| !word.starts_with("BRUIT_")));
        commands
    }

    #[test]
    fn every_command_that_readme_and_manual_show_is_valid() {
        let mut seen = 0;
        for text in PAGES.iter().map(|page| page.text).chain([README]) {
            for command in shell_lines(text)
                .flat_map(commands)
                .filter(|words| words.first().is_some_and(|word| word == "bruit"))
            {
                // The manual's placeholder for a fingerprint.
                let words = command.iter().map(|word| word.replace("FINGERPRINT", "0123abcd"));
                let argv = argv::rewrite(words.map(OsString::from), &Cli::command());
                if let Err(error) = Cli::command().try_get_matches_from(argv)
                    && error.kind() != clap::error::ErrorKind::DisplayVersion
                {
                    panic!("`{}` is not valid: {error}", command.join(" "));
                }
                seen += 1;
            }
        }
        assert!(seen > 40, "only {seen} commands found");
    }

    #[test]
    fn every_flag_that_readme_and_manual_name_exists() {
        // These flags belong to other programs.
        let foreign = "cacert cascade data-urlencode endpoint-url from-file git health-cmd keep-directory-symlink locked \
                       message-body no-overwrite-dir now open path print-architecture profile queue-name queue-url reuse-values set \
                       omit pack-destination save-dev save-optional strip-components backend concurrency no-tasks queue worker \
                       workers preload nocapture raw namespace values audience hosts \
                       http master processes module lazy-apps enable-threads harakiri max-requests \
                       cheap cheaper idle mount single-interpreter reset-then-reuse-values \
                       http-socket hook-master-start gevent drain-priority-config";
        let mut flags: BTreeSet<String> = foreign.split(' ').map(str::to_owned).collect();
        // clap adds these when it parses.
        flags.extend(["help", "version"].map(str::to_owned));
        let mut short = BTreeSet::new();
        argv::collect_flags(&Cli::command(), &mut flags, &mut short);
        for text in PAGES.iter().map(|page| page.text).chain([README]) {
            for rest in text.split([' ', '`', '(']).filter_map(|word| word.strip_prefix("--")) {
                let name =
                    rest.split(|c: char| !c.is_ascii_alphanumeric() && c != '-').next().unwrap_or_default();
                // A `--` by itself separates arguments, and more dashes are a line in a picture.
                assert!(
                    name.trim_matches('-').is_empty() || flags.contains(name),
                    "there is no flag --{name}"
                );
            }
        }
    }

    #[test]
    fn the_command_that_a_search_prints_shows_that_section() {
        for section in PAGES.iter().flat_map(sections::sections) {
            let command = command_for(&section);
            let text = section_named(command.strip_prefix("bruit help ").unwrap());
            assert!(text.is_some_and(|text| text.starts_with(section.text)), "{command}");
        }
    }

    #[test]
    fn every_page_is_in_the_binary_and_hides_no_command() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../manual");
        let files = fs::read_dir(folder).unwrap().map(|file| file.unwrap().file_name());
        let files = files.map(|name| name.into_string().unwrap());
        let files: BTreeSet<String> =
            files.filter(|name| name.ends_with(".md") && name != "README.md").collect();
        let own = PAGES.iter().filter(|page| page.name != pages::CHANGELOG.name);
        assert_eq!(files, own.map(|page| format!("{}.md", page.name)).collect());
        let cli = Cli::command();
        for page in PAGES {
            assert!(
                cli.get_subcommands().all(|it| it.get_name() != page.name),
                "{} is a command, too",
                page.name
            );
        }
    }
}

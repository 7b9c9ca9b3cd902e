//! The command line: read arguments, call the library, report the result.
//!
//! A node is `bruit serve`, or plain `bruit`. Commands are grouped by what they work on: [`daemon`], [`tools`], [`operate`] and
//! [`offline`]. They share [`client`] to reach nodes, and [`terminal`] to reach the user. The help groups them by task
//! instead: see [`overview`].

#![warn(clippy::print_stdout, clippy::print_stderr)]

#[macro_use]
extern crate bruit_tools;

mod amqp_names;
mod argv;
mod classic;
mod daemon;
mod generate;
mod manual;
mod offline;
mod overview;
mod runtime;
mod secret_flags;

use std::{ffi::OsString, io, process::ExitCode};

use bruit_log as log;
use bruit_settings as settings;
use bruit_settings::text;
use bruit_tools::{client, operate, system, terminal, tools, version};
use clap::{Arg, ArgMatches, Args, CommandFactory, FromArgMatches, Parser, Subcommand, error::ErrorKind};

use self::{
    client::{Access, AccessArgs, amqp_names::AmqpName, node, reload},
    daemon::{config, dev, nsqadmin, serve, sidecar, simulate},
    offline::{backup, journal},
    operate::{
        change, dead, debug, definitions, doctor, drain, events, find, health, history, join, key, lookup,
        members, policy, pre_stop, route, topics, unauthorized, usage,
    },
    runtime::{block_on, block_on_with_worker},
    settings::Persona,
    terminal::{
        advice, escapes,
        exit::{FAILED, Stop, USAGE},
    },
    tools::{publish, read, stat, tail, to_file, to_http, to_mesh},
};

/// A message queue like NSQ, without a lookup service or a leader. Its nodes find each other by gossip, keep each message on two
/// disks, and are tested in simulation. Try `bruit dev`, or read `bruit help how-it-works`
#[derive(Debug, Parser)]
#[command(
    name = "bruit",
    version,
    long_version = version::long(),
    propagate_version = true,
    override_usage = "bruit [COMMAND] [OPTIONS]",
    disable_help_subcommand = true,
    after_help = format!(
        "{}\n\
        Without a command, `bruit` is `bruit serve` and takes its flags, which `bruit serve --help` lists.\n\n\
        Exit codes: 0 done, 1 failed, 2 wrong usage or settings, 3 not found, 4 partly done, 5 unhealthy; \
        130 or 143 after a second SIGINT or SIGTERM.",
        manual::contents()
    )
)]
struct Cli {
    #[command(flatten)]
    access: AccessArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a node
    Serve(serve::ServeArgs),
    /// Serve an application on loopback, with a token and an optional buffer
    Sidecar(sidecar::SidecarArgs),
    /// Run a node with nsqd's command line, as a link named nsqd does
    Nsqd(serve::ServeArgs),
    /// Serve lookups only, with nsqlookupd's command line, as a link named nsqlookupd does
    Nsqlookupd(serve::ServeArgs),
    /// Serve the web UI of a mesh elsewhere, with nsqadmin's command line, as a link named nsqadmin does
    Nsqadmin(nsqadmin::AdminArgs),
    /// Run a mesh of several nodes in one process, to try bruit or test a program
    Dev(dev::DevArgs),
    /// Predict what faults do to a mesh, on simulated hosts
    Simulate(simulate::SimulateArgs),
    /// Publish messages, or the lines of a file or of standard input
    #[command(aliases = ["publish", "send", "produce"])]
    Pub(publish::PublishArgs),
    /// Show the messages of a topic, or consume a channel
    #[command(aliases = ["sub", "subscribe", "pull", "consume"])]
    Tail(tail::TailArgs),
    /// Write the messages of topics to files
    ToFile(to_file::ToFileArgs),
    /// Send the messages of topics to HTTP servers
    ToHttp(to_http::ToHttpArgs),
    /// Publish the messages of topics to other nodes
    ToMesh(to_mesh::ToMeshArgs),
    /// Show the rates and depths of a channel, line by line
    Stat(stat::StatArgs),
    /// Say what is wrong in the mesh
    Doctor(doctor::DoctorArgs),
    /// Show a live overview of the mesh
    Top(doctor::TopArgs),
    /// Check whether one node is alive, or ready for publishes
    Health(health::HealthArgs),
    /// Show what happened in the mesh, and who changed what
    Events(events::EventsArgs),
    /// Show the nodes of the mesh
    Members(members::MembersArgs),
    /// Show topics and what waits in them, the most urgent first
    Topics(topics::TopicsArgs),
    /// Show channels and what waits in them, the most urgent first
    Channels(topics::ChannelsArgs),
    /// Create, pause, empty, delete or show a topic on all nodes
    Topic(change::TopicArgs),
    /// Create, pause, empty, delete or show a channel on all nodes
    Channel(change::ChannelArgs),
    /// Search for messages, and show what has become of them in each channel
    Find(find::FindArgs),
    /// Show messages of a topic or channel without consuming them
    Peek(history::PeekArgs),
    /// Print a topic's messages from a position that a file keeps
    Read(read::ReadArgs),
    /// Skip messages in a channel
    Skip(history::SkipArgs),
    /// Cancel scheduled messages in all channels
    Cancel(history::CancelArgs),
    /// Deliver scheduled messages and retries now
    Promote(history::PromoteArgs),
    /// Deliver a channel's messages again
    Replay(history::ReplayArgs),
    /// List messages that failed too often, try them again, or drop them
    #[command(alias = "dlq")]
    Dead(dead::DeadArgs),
    /// Say what to do with topics and channels whose names match a pattern
    Policy(policy::PolicyArgs),
    /// Have topics pass copies of their messages on to others
    Route(route::RouteArgs),
    /// Write the topics, channels, pauses, policies and routes of the mesh as TOML
    Export(definitions::ExportArgs),
    /// Make the mesh have the topics, channels, pauses, policies and routes of a file
    Import(definitions::ImportArgs),
    /// Show what takes up disk space
    Usage(usage::UsageArgs),
    /// Show which nodes have a topic
    Lookup(lookup::LookupArgs),
    /// Join a running node to the mesh of another
    Join(join::JoinArgs),
    /// Empty a node before it is retired
    Drain(drain::DrainArgs),
    /// Drain a node if its StatefulSet is scaled down: a hook for Kubernetes
    PreStop(pre_stop::PreStopArgs),
    /// Take a running node out of its mesh; it keeps running on its own
    Leave(join::LeaveArgs),
    /// Make a cluster secret, or change that of a running mesh
    Key(key::KeyArgs),
    /// Show the clients that are let in only because tokens are optional
    Unauthorized(unauthorized::UnauthorizedArgs),
    /// Show the settings of a node, or check them with their tokens and certificates
    Config(config::ConfigArgs),
    /// Copy the data directory of a running node
    Backup(backup::BackupArgs),
    /// Fill an empty data directory from a backup
    Restore(backup::BackupArgs),
    /// Check or print a data directory
    Journal(journal::JournalArgs),
    /// Collect what a bug report needs
    Debug(debug::DebugArgs),
    /// Measure a server, or what this machine itself allows
    Bench(bruit_bench::BenchArgs),
    /// Make shell completions or man pages
    Generate(generate::GenerateArgs),
    /// Show the help of a command, or a page of the manual
    Help(manual::HelpArgs),
}

/// The command line. Commands that connect to no node do not show the flags for that.
fn command_line() -> clap::Command {
    fn hide(command: clap::Command) -> clap::Command {
        if asks_nodes(&command) {
            return command.mut_subcommands(hide);
        }
        let access = AccessArgs::augment_args(clap::Command::new("access"));
        let access: Vec<Arg> = access.get_arguments().map(|flag| flag.clone().hide(true)).collect();
        command.args(access)
    }
    Cli::command().mut_subcommands(hide).mut_subcommands(secret_flags::from_files)
}

/// Whether `command`, or one below it, is an ordinary client of nodes: these take `--node`.
fn asks_nodes(command: &clap::Command) -> bool {
    command.get_arguments().any(|flag| flag.get_long() == Some("node"))
        || command.get_subcommands().any(asks_nodes)
}

/// Run the command line `argv`, program name included. The binary was built from `commit`, made `seconds` after 1970.
pub fn main(argv: Vec<OsString>, commit: Option<&'static str>, seconds: Option<&'static str>) -> ExitCode {
    version::built_from(commit, seconds);
    let argv = classic::without_entry_point(argv);
    let command = classic::name_usage(overview::grouped(command_line()), &argv);
    if let Some(refusal) = classic::refusal(&argv).or_else(|| argv::refusal(&argv)) {
        remark!("bruit: {refusal}");
        return ExitCode::from(USAGE);
    }
    let (argv, version) = classic::unfold(argv);
    if let Some(version) = version {
        say!("{version}");
        return ExitCode::SUCCESS;
    }
    let mut outcome = attempt(&argv, command);
    let fails_for_name = |error: &anyhow::Error| {
        error.is::<AmqpName>()
            || error.downcast_ref().is_some_and(|it: &clap::Error| it.kind() == ErrorKind::ValueValidation)
    };
    if outcome.as_ref().is_err_and(fails_for_name) {
        outcome = match amqp_names::replaced(&argv, command_line()) {
            Ok(Some(argv)) => attempt(&argv, command_line()),
            Ok(None) => outcome,
            Err(error) => Err(error),
        };
    }
    let code = outcome.unwrap_or_else(report);
    log::flush();
    code
}

/// Parse a command line, and run it.
fn attempt(argv: &[OsString], mut command: clap::Command) -> anyhow::Result<ExitCode> {
    let argv = argv::rewrite(argv.iter().cloned(), &command);
    if argv.get(1).is_some_and(|first| first == "-h") {
        command = overview::short(command);
    }
    let parsed = command.try_get_matches_from_mut(argv).and_then(|matches| {
        let asks =
            matches.subcommand_name().and_then(|name| command.find_subcommand(name)).is_some_and(asks_nodes);
        Ok((Cli::from_arg_matches(&matches)?, asks.then_some(matches)))
    });
    // It takes more than a megabyte, which a node would keep for as long as it runs.
    drop(command);
    let (cli, of_client) = parsed?;
    start(cli, of_client.as_ref())
}

/// Say why a command has failed, unless it has done so, and return its exit code.
fn report(mut error: anyhow::Error) -> ExitCode {
    if let Some(error) = error.downcast_mut::<clap::Error>() {
        overview::point_to_command(error);
        // Help goes to standard output with code 0, a mistake to standard error with code 2. If printing
        // fails, there is no way left to report it.
        let _ = error.print();
        return u8::try_from(error.exit_code()).map_or(ExitCode::from(USAGE), ExitCode::from);
    }
    if let Some(Stop(code)) = error.downcast_ref() {
        return *code;
    }
    for line in advice::pastable(&format!("{error:#}")).lines() {
        log::complain(line);
    }
    ExitCode::from(if error.is::<settings::SettingsError>() { USAGE } else { FAILED })
}

/// Run a command. Only a client of nodes comes with its arguments.
fn start(cli: Cli, of_client: Option<&ArgMatches>) -> anyhow::Result<ExitCode> {
    let fits = match &cli.command {
        Command::Bench(args) => cli.access.is_empty() || (args.may_encrypt() && cli.access.is_tls_alone()),
        _ => cli.access.is_empty() || of_client.is_some(),
    };
    if !fits {
        anyhow::bail!(
            "--token-file, --tls, --compress and the like are for commands that connect to a node; a node itself takes \
             --auth-tokens-file, --tls-cert and --tls-key"
        );
    }
    if let Some(file) = std::env::var_os("SSL_CERT_FILE") {
        bruit_layers::certificates::EXTRA_AUTHORITIES.get_or_init(|| file.into());
    }
    cli.access.choose()?;
    // A sidecar takes a list there.
    if let Some(arguments) = of_client.filter(|_| !matches!(cli.command, Command::Sidecar(_))) {
        node::read_variable()?;
        advice::recognise(command_line, &node::flags_among(amqp_names::innermost(arguments)));
    } else if matches!(cli.command, Command::Config(_)) {
        // It finds its node in the settings.
        advice::recognise(command_line, &[]);
    }
    run(cli.command)
}

fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Serve(args) => serve::run(Persona::Bruit, &args),
        Command::Sidecar(args) => block_on(sidecar::run(&args)),
        Command::Nsqd(args) => serve::run(Persona::Nsqd, &args),
        Command::Nsqadmin(args) => nsqadmin::run(&args),
        Command::Nsqlookupd(args) => serve::run(Persona::Nsqlookupd, &args),
        Command::Dev(args) => dev::run(&args),
        Command::Simulate(args) => simulate::run(&args),
        Command::Pub(args) => block_on(publish::run(&args)),
        Command::Tail(args) => block_on_with_worker(tail::tail(&args, &mut escapes::guarded(io::stdout()))),
        Command::ToFile(args) => run_as_service(to_file::run(&args)),
        Command::ToHttp(args) => run_as_service(to_http::run(&args)),
        Command::ToMesh(args) => run_as_service(to_mesh::run(&args)),
        Command::Stat(args) => block_on(stat::watch(&args, &mut io::stdout())),
        Command::Doctor(args) => block_on(doctor::doctor(&args)),
        Command::Top(args) => block_on(doctor::top(&args)),
        Command::Events(args) => block_on(events::run(&args)),
        Command::Members(args) => block_on(members::run(&args)),
        Command::Topics(args) => block_on(topics::topics(&args)),
        Command::Channels(args) => block_on(topics::channels(&args)),
        Command::Topic(args) => block_on(change::topic(&args)),
        Command::Channel(args) => block_on(change::channel(&args)),
        Command::Read(args) => block_on(read::read(&args, &mut escapes::guarded(io::stdout()))),
        Command::Find(args) => block_on(find::run(&args)),
        Command::Cancel(args) => block_on(history::cancel(&args)),
        Command::Promote(args) => block_on(history::promote(&args)),
        Command::Peek(args) => block_on(history::peek(&args)),
        Command::Skip(args) => block_on(history::skip(&args)),
        Command::Replay(args) => block_on(history::replay(&args)),
        Command::Dead(args) => block_on(dead::run(&args)),
        Command::Policy(args) => block_on(policy::run(&args)),
        Command::Route(args) => block_on(route::run(&args)),
        Command::Export(args) => block_on(definitions::export(&args)),
        Command::Import(args) => block_on(definitions::import(&args)),
        Command::Usage(args) => block_on(usage::run(&args)),
        Command::Lookup(args) => block_on(lookup::run(&args)),
        Command::Join(args) => block_on(join::join(&args)),
        Command::Drain(args) => block_on(drain::run(&args)),
        Command::PreStop(args) => block_on(pre_stop::run(&args)),
        Command::Leave(args) => block_on(join::leave(&args)),
        Command::Key(args) => block_on(key::run(&args)),
        Command::Unauthorized(args) => block_on(unauthorized::run(&args)),
        Command::Config(args) => config::run(&args),
        Command::Journal(args) => journal::run(&args),
        Command::Health(args) => block_on(health::run(&args)),
        Command::Backup(args) => backup::backup(&args),
        Command::Restore(args) => backup::restore(&args),
        Command::Debug(args) => block_on(debug::run(&args)),
        Command::Generate(args) => generate::run(&args, command_line()),
        Command::Bench(args) => bruit_bench::run(args),
        Command::Help(args) => manual::run(&args, overview::grouped(command_line())),
    }
}

/// Run a client that a supervisor keeps going. Unlike the commands for a terminal, it does not end at SIGHUP.
fn run_as_service(work: impl Future<Output = anyhow::Result<ExitCode>>) -> anyhow::Result<ExitCode> {
    block_on_with_worker(async {
        reload::at_hangup(Access::chosen().trust)?;
        work.await
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_one_that_clap_finds_sound() {
        command_line().debug_assert();
    }

    /// Scripts may use any command or flag that `tests/releases` has recorded.
    #[test]
    fn recorded_commands_and_flags_are_known() {
        let recorded = include_str!("../../../../tests/releases/00aabd7/accepts.txt");
        let mut root = command_line();
        root.build();
        let mut missing = Vec::new();
        let breaks = include_str!("../../../../tests/releases/breaks.txt");
        let marked = |mark| Vec::from_iter(breaks.lines().filter_map(|line| line.strip_prefix(mark)));
        let (dropped, added) = (marked("- "), marked("+ "));
        let kept = recorded.lines().filter(|line| !dropped.contains(line));
        for line in kept.chain(added) {
            let mut words = line.split(' ');
            let Some(kind @ ("command" | "flag")) = words.next() else { continue };
            let words: Vec<&str> = words.collect();
            let mut path = words.iter().filter(|word| !word.starts_with("--"));
            let command = path.try_fold(&root, |command, word| command.find_subcommand(word));
            let flag = words.last().and_then(|word| word.strip_prefix("--"));
            let is_known = |command: &clap::Command| {
                kind == "command"
                    || command.get_arguments().any(|argument| {
                        let aliases = argument.get_all_aliases().unwrap_or_default();
                        flag.is_some_and(|flag| argument.get_long() == Some(flag) || aliases.contains(&flag))
                    })
            };
            if !command.is_some_and(is_known) {
                missing.push(line);
            }
        }
        assert!(missing.is_empty(), "{missing:?}");
    }

    #[test]
    fn flags_for_connecting_are_shown_by_the_long_help_of_commands_that_connect() {
        let mut root = command_line();
        root.build();
        let mut help = |words: &[&str], is_long: bool| {
            let mut command = &mut root;
            for word in words {
                command = command.find_subcommand_mut(word).unwrap();
            }
            if is_long { command.render_long_help().to_string() } else { command.render_help().to_string() }
        };
        for words in [&["tail"][..], &["members"], &["stat"], &["key", "list"]] {
            assert!(help(words, true).contains("--tls-ca-file"), "{words:?}");
            let short = help(words, false);
            assert!(short.contains("--node") && !short.contains("Connecting to nodes"), "{words:?}: {short}");
        }
        for words in
            [&["serve"][..], &["journal", "dump"], &["key", "generate"], &["bench", "sub"], &["help"]]
        {
            assert!(!help(words, true).contains("--token-file"), "{words:?}");
        }
    }
}

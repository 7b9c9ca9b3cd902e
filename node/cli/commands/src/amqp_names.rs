//! Lets every command that takes a topic or a channel take the name of one of AMQP's queues.
//!
//! Such a name may have any characters, and only the mesh knows its topic. So a command line is first taken as it is. If it fails for
//! a name, and has done nothing, the topic is put in that name's place, and the command runs again.

use std::{ffi::OsString, process::ExitCode};

use bruit_wire::{ChannelName, TopicName, amqp::CHANNEL};
use clap::{ArgMatches, Command, FromArgMatches, parser::ValueSource};

use crate::{
    argv, asks_nodes,
    client::{AccessArgs, amqp_names::AmqpNames, node, queue_name::QueueName},
    runtime::block_on,
};

/// Tries out whether a word is taken as a topic.
const PROBE: &str = "bruit.probe";

/// A word of the command line that names a queue.
struct Place<'a> {
    at: usize,
    /// What stands before the name: `--topic=`, or nothing.
    flag: &'a str,
    name: &'a str,
    needs_channel: bool,
    /// The command line, parsed with [`PROBE`] in that place.
    matches: ArgMatches,
}

/// The command line with topics in the place of AMQP's names. `None` if it has no such name, or no node says so.
///
/// # Errors
/// Several queues have a name.
pub(super) fn replaced(argv: &[OsString], mut command: Command) -> anyhow::Result<Option<Vec<OsString>>> {
    // A sidecar's --node is a list, and other commands have no node to ask.
    let own = argv.get(1).filter(|name| *name != "sidecar").and_then(|name| command.find_subcommand(name));
    if !own.is_some_and(asks_nodes) {
        return Ok(None);
    }
    let places = Vec::from_iter((2..argv.len()).filter_map(|at| place(argv, at, &mut command)));
    let Some(Place { matches, .. }) =
        places.first().filter(|it| !names_other_servers(innermost(&it.matches)))
    else {
        return Ok(None);
    };
    // The mistake in the name is the one to report.
    if AccessArgs::from_arg_matches(matches)?.choose().and_then(|()| node::read_variable()).is_err() {
        return Ok(None);
    }

    let mut replaced = argv.to_vec();
    let _: ExitCode = block_on(async {
        let names = AmqpNames::fetch(innermost(matches)).await;
        for Place { at, flag, name, needs_channel, .. } in &places {
            let Some(queue) = names.resolve(name, argv[1] == "route")? else { continue };
            let channel =
                if *needs_channel && queue.channel.is_none() { format!("/{CHANNEL}") } else { String::new() };
            replaced[*at] = format!("{flag}{queue}{channel}").into();
        }
        Ok(ExitCode::SUCCESS)
    })?;
    Ok(Some(replaced).filter(|it| it != argv))
}

fn place<'a>(argv: &'a [OsString], at: usize, command: &mut Command) -> Option<Place<'a>> {
    let word = argv[at].to_str()?;
    let (flag, name) = word.split_at(if word.starts_with('-') { word.find('=')? + 1 } else { 0 });
    [PROBE.to_owned(), format!("{PROBE}/{CHANNEL}")].into_iter().find_map(|probe| {
        let mut tried = argv.to_vec();
        tried[at] = format!("{flag}{probe}").into();
        let tried = argv::rewrite(tried.into_iter(), command);
        let matches = command.try_get_matches_from_mut(tried).ok()?;
        let own = innermost(&matches);
        let is_topic = values::<TopicName>(own)
            .chain(values::<QueueName>(own).map(|it| &it.topic))
            .any(|it| it.as_str() == PROBE);
        let needs_channel =
            probe != PROBE || (argv[1] == "channel" && values::<ChannelName>(own).next().is_none());
        is_topic.then_some(Place { at, flag, name, needs_channel, matches })
    })
}

/// The arguments of the last subcommand.
pub(super) fn innermost(matches: &ArgMatches) -> &ArgMatches {
    matches.subcommand().map_or(matches, |(_, inner)| innermost(inner))
}

/// The values of all arguments of one type.
fn values<T: Clone + Send + Sync + 'static>(matches: &ArgMatches) -> impl Iterator<Item = &T> {
    matches.ids().filter_map(|id| matches.try_get_many(id.as_str()).ok()?).flatten()
}

/// Whether a command is given NSQ's addresses. The node that it would ask by default may then be of another mesh.
fn names_other_servers(matches: &ArgMatches) -> bool {
    let mut given = matches
        .ids()
        .map(clap::Id::as_str)
        .filter(|id| matches.value_source(id) == Some(ValueSource::CommandLine));
    given.any(|id| id.contains("nsqd") || id.contains("lookup"))
}

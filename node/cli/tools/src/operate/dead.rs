//! `bruit dead`: messages that failed too often, on all nodes of the mesh.

mod moved;

use std::process::ExitCode;

use anyhow::Context;
use bruit_cluster::ask::Missing;
use bruit_delivery::dead_letters::{dead_letter_channel, is_dead_letter_channel, source_channel};
use bruit_fetch::escaped;
use bruit_queues::messages::{
    errors::{ErrorGroups, error_kind},
    selection::Selection,
};
use bruit_wire::{
    ChannelName, MessageId,
    human::{age, grouped},
};
use clap::{Args, Subcommand};
use serde_json::{Map, Value, json};

use self::moved::Places;
use super::{
    history::{self, SelectorArgs},
    policy::Confirmation,
};
use crate::{
    client::{
        buffer::BufferArgs,
        http::{self, Http},
        node::NodeArgs,
        queue_name::QueueName,
        queues::{self, Queues},
        show::ShowArgs,
    },
    terminal::{
        exit::IN_PART,
        table::{self, Table},
    },
};

/// Most ids in one request: its URL has a limit.
const IDS_AT_ONCE: usize = 1000;

/// Arguments of `bruit dead`.
#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "Dead letters of CHANNEL are in the channel CHANNEL.dead, which \
    `bruit peek TOPIC/CHANNEL.dead` shows and any client can consume. `redrive` and `purge` take \
    either name. The policy max-attempts makes them: see `bruit policy`. Letters that dead-to, a RedrivePolicy or a \
    dead-letter exchange has moved are listed under the queue that has them, and `redrive` and `purge` take that name too."
)]
pub struct DeadArgs {
    #[command(subcommand)]
    action: Option<Action>,
    /// Group the dead letters of this channel by their application's error: TOPIC/CHANNEL
    #[arg(value_parser = QueueName::parse_channel)]
    channel: Option<QueueName>,
    /// Group the latest errors of its messages that are still being retried instead
    #[arg(long, requires = "channel")]
    retrying: bool,
    #[command(flatten)]
    buffer: BufferArgs,
    #[command(flatten)]
    show: ShowArgs,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Deliver them again, in their original channel or in another
    #[command(visible_alias = "retry", aliases = ["requeue", "replay"])]
    Redrive {
        /// The channel in which they failed: TOPIC/CHANNEL
        #[arg(value_parser = QueueName::parse_channel)]
        channel: QueueName,
        #[command(flatten)]
        selector: SelectorArgs,
        /// Only the group with this error, as `bruit dead TOPIC/CHANNEL` shows it, or with a part of it
        #[arg(long, value_name = "TEXT", conflicts_with = "id")]
        error: Option<String>,
        /// Deliver at most this many a second on each node, such as 50/s
        #[arg(long, value_name = "N", value_parser = history::rate)]
        rate: Option<u64>,
        /// Deliver them to this channel of the topic instead, to try a fixed consumer
        #[arg(long, value_name = "CHANNEL")]
        into: Option<ChannelName>,
        /// Only count the messages
        #[arg(long)]
        dry_run: bool,
        /// Do not ask if other channels get moved letters too
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Drop them
    Purge {
        /// The channel in which they failed: TOPIC/CHANNEL
        #[arg(value_parser = QueueName::parse_channel)]
        channel: QueueName,
        #[command(flatten)]
        selector: SelectorArgs,
        /// Only count the messages
        #[arg(long)]
        dry_run: bool,
        /// Drop them without asking
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        node: NodeArgs,
    },
}

/// List dead letters, deliver them again, or drop them.
///
/// # Errors
/// The node cannot be reached, or refuses.
pub async fn run(args: &DeadArgs) -> anyhow::Result<ExitCode> {
    match &args.action {
        None => match &args.channel {
            Some(channel) => list_errors(args, channel).await,
            None => list(args).await,
        },
        Some(Action::Redrive { channel, selector, error, rate, into, dry_run, yes, node }) => {
            let (http, selection) = (args.buffer.http(node).await?, selector.read()?);
            let (own, dead) = both(&http, channel).await?;
            let places = Places::of(&http, channel, &dead, &selection).await?;
            let mut code = places.code;
            if let Some(moved) = places.only_moved()? {
                if error.is_none() && into.is_none() {
                    let careful = Confirmation { dry_run: *dry_run, yes: *yes };
                    code = worse(code, moved.redrive(&http, *rate, careful).await?);
                } else {
                    let why = format!("--error and --into do not apply to the letters in {}", moved.queue);
                    anyhow::ensure!(places.is_dead_meant, "{why}: select them with --only");
                    remark!("bruit: {why}, so those stay");
                }
            }
            if !places.is_dead_meant {
                return Ok(code);
            }

            let target = QueueName::new(&channel.topic, into.as_ref().or(Some(&own)));
            let more = format!("&create=true&out_of={}", escaped(dead.as_str()));
            let (mut parts, mut found) = (vec![selection.clone()], ErrorGroups::default());
            if let Some(error) = error {
                (_, found) = error_groups(&http, &QueueName::new(&channel.topic, Some(&dead))).await?;
                let part = |ids: &[MessageId]| Selection { ids: Some(ids.to_vec()), ..selection.clone() };
                parts = Vec::from_iter(ids_with(&found, error, channel)?.chunks(IDS_AT_ONCE).map(part));
            }
            code = worse(code, history::redeliver(&http, &target, &parts, *rate, *dry_run, &more).await?);
            if places.lacks(into.as_ref().unwrap_or(&own)) {
                let created = if *dry_run { "would create" } else { "created" };
                remark!(
                    "bruit: {created} the channel {target}, which gets every new message of the topic too"
                );
            }
            Ok(tell_missing(&found).unwrap_or(code))
        }
        Some(Action::Purge { channel, selector, dry_run, yes, node }) => {
            let (http, selection) = (args.buffer.http(node).await?, selector.read()?);
            let (_, dead) = both(&http, channel).await?;
            let places = Places::of(&http, channel, &dead, &selection).await?;
            let dead = QueueName::new(&channel.topic, Some(&dead));
            let moved = places.only_moved()?.map(|it| (&it.queue, &it.selection));
            let mut code = places.code;
            for (queue, selection) in
                places.is_dead_meant.then_some((&dead, &selection)).into_iter().chain(moved)
            {
                code = worse(code, history::drop_selected(&http, queue, selection, *dry_run, *yes).await?);
            }
            Ok(code)
        }
    }
}

fn worse(one: ExitCode, other: ExitCode) -> ExitCode {
    if one == ExitCode::SUCCESS { other } else { one }
}

/// The original channel and its dead-letter channel, given the name of either.
async fn both(http: &Http, named: &QueueName) -> anyhow::Result<(ChannelName, ChannelName)> {
    let (topic, channel) = (&named.topic, named.channel.as_ref().context("name a channel too")?);
    if !is_dead_letter_channel(channel) {
        let dead = dead_letter_channel(topic, channel)
            .ok_or_else(|| anyhow::anyhow!("{named} is ephemeral, so it has no dead letters"))?;
        return Ok((channel.clone(), dead));
    }
    let known = match queues::document_of(http, topic).await? {
        Some(document) => Queues::read(&document)?,
        None => Queues::default(),
    };
    let channels = known.channels().filter_map(|(_, channel)| ChannelName::new(&channel.channel).ok());
    let channels: Vec<ChannelName> = channels.collect();
    let own = source_channel(channel, &channels).unwrap_or(channel.as_str());
    Ok((ChannelName::new(own)?, channel.clone()))
}

/// The dead letters of a dead-letter channel by their errors, as the node sent them and parsed.
async fn error_groups(http: &Http, dead: &QueueName) -> anyhow::Result<(Value, ErrorGroups)> {
    let document = http.json_if_known(&format!("/messages/errors?{}", dead.query())).await?;
    let document = queues::known(http, dead, document).await?;
    let groups = http::read(&document, "groups its dead letters")?;
    Ok((document, groups))
}

/// The ids of the group that `error` names, or else of all whose text contains it.
fn ids_with(found: &ErrorGroups, error: &str, channel: &QueueName) -> anyhow::Result<Vec<MessageId>> {
    anyhow::ensure!(!error.trim().is_empty(), "--error is empty: leave it out to redrive all dead letters");
    let with = |is_meant: &dyn Fn(&str) -> bool| {
        let ids = found.groups.iter().filter(|group| is_meant(&group.error)).flat_map(|group| &group.ids);
        Vec::from_iter(ids.filter_map(|id| MessageId::from_hex(id.as_bytes().try_into().ok()?)))
    };
    let candidates =
        [with(&|text| error_kind(text) == error_kind(error)), with(&|text| text.contains(error))];
    let ids = candidates.into_iter().find(|ids| !ids.is_empty());
    ids.with_context(|| format!("no dead letter has the error {error:?}: `bruit dead {channel}` lists them"))
}

/// Name the nodes that did not answer, and return the exit code if there are any.
fn tell_missing(found: &ErrorGroups) -> Option<ExitCode> {
    for Missing { at, why } in &found.missing {
        remark!("bruit: {at} {why}, so its dead letters and errors are missing");
    }
    (!found.missing.is_empty()).then(|| ExitCode::from(IN_PART))
}

async fn list_errors(args: &DeadArgs, channel: &QueueName) -> anyhow::Result<ExitCode> {
    let http = args.buffer.http(&args.show.node).await?;
    let (own, dead) = both(&http, channel).await?;
    let (shown, none) =
        if args.retrying { (&own, "no errors of retries\n") } else { (&dead, "no dead letters\n") };
    let (mut document, found) = error_groups(&http, &QueueName::new(&channel.topic, Some(shown))).await?;
    let (mut moved, mut code) = (Vec::new(), ExitCode::SUCCESS);
    if !args.retrying {
        let places = Places::of(&http, channel, &dead, &Selection::default()).await?;
        code = places.code;
        for it in places.moved {
            document["moved"][it.queue.to_string()] = it.count.into();
            let (groups, place) = (it.errors(&http).await, format!("(moved to {})", it.queue));
            document["moved_errors"][it.queue.to_string()] = json!(groups);
            moved.extend(groups.iter().map(|group| (group.messages, format!("{} {place}", group.error))));
            moved.push((it.count.saturating_sub(groups.iter().map(|group| group.messages).sum()), place));
        }
    }
    // A misspelt name must not look like a channel without dead letters.
    if found.groups.is_empty() && found.unexplained == 0 {
        let own = QueueName::new(&channel.topic, Some(&own));
        queues::known(&http, &own, http.json_if_known(&format!("/messages?{}&n=0", own.query())).await?)
            .await?;
    }
    args.show.print(&document, |_| {
        let explained = found.groups.iter().map(|group| (group.messages, group.error.as_str()));
        let others = moved.iter().map(|(count, place)| (*count, place.as_str()));
        let rows = explained.chain([(found.unexplained, "(no error text)")]).chain(others);
        let rows = Vec::from_iter(rows.filter(|(count, _)| *count > 0));
        let Some(most) = rows.iter().map(|(count, _)| *count).max() else {
            return none.to_owned();
        };
        let width = most.to_string().len();
        rows.iter().map(|(count, error)| format!("{count:>width$}  {}\n", table::printable(error))).collect()
    })?;
    Ok(tell_missing(&found).unwrap_or(code))
}

async fn list(args: &DeadArgs) -> anyhow::Result<ExitCode> {
    let mut queues = queues::all(&args.buffer.http(&args.show.node).await?).await?;
    queues.retain(|_, row| row.is_some_and(|row| row.unfinished() > 0 && row.holds_letters()));
    args.show.print(&json(&queues), |_| shown(&queues))?;
    Ok(queues.exit_code())
}

fn json(queues: &Queues) -> Value {
    let mut document = Map::new();
    for (queue, messages) in queues.unread().iter() {
        document.insert(queue.to_owned(), json!({ "messages": messages }));
    }
    for (topic, channel) in queues.channels() {
        if let Some(row) = document.get_mut(&format!("{}/{}", topic.topic, channel.channel)) {
            row["why"] = json!(channel.died);
            row["dead_ms"] = json!(channel.dead_for_ms());
            if let Some(name) = &topic.amqp_name {
                row["amqp_name"] = json!(name);
            }
        }
    }
    document.into()
}

fn shown(queues: &Queues) -> String {
    if !queues.has_channels() {
        return "no dead letters\n".to_owned();
    }
    let mut table = Table::new(&["CHANNEL", "DEAD", "SINCE", "WHY", "NODES", "CONSUMERS"]);
    for (topic, channel) in queues.channels() {
        let why: Vec<&str> = channel.died.iter().map(String::as_str).collect();
        table.row([
            format!("{}/{}", topic.label(), channel.channel),
            grouped(channel.unfinished() as f64),
            channel.dead_for_ms().map(age).unwrap_or_default(),
            if channel.gets_letters.is_some() { "moved here".to_owned() } else { why.join(", ") },
            channel.nodes.len().to_string(),
            channel.consumers.to_string(),
        ]);
    }
    let missing = queues.missing.iter().map(|missing| format!("{missing}\n"));
    std::iter::once(table.render()).chain(missing).collect()
}

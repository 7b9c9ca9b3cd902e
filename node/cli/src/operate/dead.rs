//! `bruit dead`: messages that failed too often, on all nodes of the mesh.

use std::process::ExitCode;

use anyhow::Context;
use bruit_access::http_client::escaped;
use bruit_broker::{dead_letter_channel, is_dead_letter_channel, source_channel};
use bruit_wire::{
    ChannelName,
    human::{age, grouped},
};
use clap::{Args, Subcommand};
use serde_json::{Map, Value, json};

use super::history::{self, SelectorArgs};
use crate::{
    client::{
        http::Http,
        node::NodeArgs,
        queue_name::QueueName,
        queues::{self, Queues},
        show::ShowArgs,
    },
    terminal::table::Table,
};

/// Arguments of `bruit dead`.
#[derive(Debug, Args)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "Dead letters of CHANNEL are in the channel CHANNEL.dead, which \
    `bruit peek TOPIC/CHANNEL.dead` shows and any client can consume. `redrive` and `purge` take \
    either name. The policy max-attempts makes them: see `bruit policy`."
)]
pub(crate) struct DeadArgs {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    show: ShowArgs,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Deliver them again, in their original channel or in another
    Redrive {
        /// The channel in which they failed: TOPIC/CHANNEL
        #[arg(value_parser = QueueName::parse_channel)]
        channel: QueueName,
        #[command(flatten)]
        selector: SelectorArgs,
        /// Deliver at most this many a second on each node, such as 50/s
        #[arg(long, value_name = "N", value_parser = history::rate)]
        rate: Option<u64>,
        /// Deliver them to this channel of the topic instead, to try a fixed consumer
        #[arg(long, value_name = "CHANNEL")]
        into: Option<ChannelName>,
        /// Only count the messages
        #[arg(long)]
        dry_run: bool,
        /// Accepted as `purge` takes it; nothing is asked here
        #[arg(long = "yes", hide_short_help = true)]
        _yes: bool,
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
pub(crate) async fn run(args: &DeadArgs) -> anyhow::Result<ExitCode> {
    match &args.action {
        None => list(args).await,
        Some(Action::Redrive { channel, selector, rate, into, dry_run, node, .. }) => {
            let (http, selection) = (node.http(), selector.read()?);
            let (own, dead) = both(&http, channel).await?;
            let target = QueueName::new(&channel.topic, into.as_ref().or(Some(&own)));
            let more = format!("&create=true&out_of={}", escaped(dead.as_str()));
            history::redeliver(&http, &target, &selection, *rate, *dry_run, &more).await
        }
        Some(Action::Purge { channel, selector, dry_run, yes, node }) => {
            let (http, selection) = (node.http(), selector.read()?);
            let (_, dead) = both(&http, channel).await?;
            let dead = QueueName::new(&channel.topic, Some(&dead));
            history::drop_selected(&http, &dead, &selection, *dry_run, *yes).await
        }
    }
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

async fn list(args: &DeadArgs) -> anyhow::Result<ExitCode> {
    let mut queues = queues::all(&args.show.node.http()).await?;
    queues
        .retain(|_, row| row.is_some_and(|row| row.unfinished() > 0 && is_dead_letter_channel(&row.channel)));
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
            row["dead_ms"] = json!(channel.dead_ms);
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
            format!("{}/{}", topic.topic, channel.channel),
            grouped(channel.unfinished() as f64),
            channel.dead_ms.map(age).unwrap_or_default(),
            why.join(", "),
            channel.nodes.len().to_string(),
            channel.consumers.to_string(),
        ]);
    }
    let missing = queues.missing.iter().map(|missing| format!("{missing}\n"));
    std::iter::once(table.render()).chain(missing).collect()
}

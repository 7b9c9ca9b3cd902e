//! `bruit topics` and `bruit channels`: show the queues of the mesh, those that need attention first.

use std::{cmp::Reverse, io::stdout, process::ExitCode};

use bruit_cluster::ask::At;
use bruit_delivery::dead_letters::is_dead_letter_channel;
use bruit_watch::watch::rows::{ChannelRow, Reason, TopicRow, Trouble, Wait};
use bruit_wire::{
    TopicName,
    human::{age, grouped},
};
use clap::{Args, ValueEnum};

use super::members;
use crate::{
    client::{
        node::NodeArgs,
        queue_name::QueueName,
        queues::{self, Queues},
    },
    terminal::{
        escapes::guarded,
        table::{self, Output, Table},
    },
};

const COLUMNS: &str = "INFLT counts messages that consumers are working on, DEF those that are delayed. IN/S and \
    OUT/S are messages per second, OLDEST is the age of the oldest unread message. The last column ends with the \
    reason why messages wait, if it is known, and with what the policies of a channel have dropped since \
    the nodes started.\nNodes that do not respond are listed below the table, with the messages \
    that they were last known to have; the exit code is then 4.";

/// Arguments of `bruit topics`.
#[derive(Debug, Args)]
#[command(after_help = format!(
    "Prints a table on a terminal and JSON otherwise. The row of a topic is the sum over its channels, each of which \
     gets every message; `bruit channels TOPIC` shows them.\n{COLUMNS}"
))]
pub struct TopicsArgs {
    #[command(flatten)]
    list: ListArgs,
}

/// Arguments of `bruit channels`.
#[derive(Debug, Args)]
#[command(after_help = format!(
    "Prints a table on a terminal and JSON otherwise.\n{COLUMNS} It is 3 if the mesh does not know the topic."
))]
pub struct ChannelsArgs {
    /// Show only the channels of this topic
    topic: Option<TopicName>,
    #[command(flatten)]
    list: ListArgs,
}

#[derive(Debug, Args)]
struct ListArgs {
    /// Order of the rows
    #[arg(long, value_enum, default_value_t = Order::Attention)]
    sort: Order,
    /// Output format
    #[arg(short, long, value_enum)]
    output: Option<Output>,
    /// Repeat every second until Ctrl-C; as JSON, print one line each time
    #[arg(long)]
    watch: bool,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Order {
    /// Queues whose messages reach no consumer, then those with the oldest messages, then the longest
    Attention,
    /// By name
    Name,
}

/// What a row stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rows {
    Topics,
    Channels,
}

/// A queue as the table shows it.
#[derive(Debug)]
struct Row {
    name: String,
    load: ChannelRow,
    /// Messages per second in and out. Nothing goes out of a topic without channels.
    rates: [Option<f64>; 2],
    /// Why messages wait; empty if nothing is known to hold them up.
    why: String,
    /// Whether there are messages that reach no consumer.
    is_stuck: bool,
    /// The age of the oldest and the number of the messages that wait for a consumer.
    backlog: (Option<u64>, u64),
}

/// Show the topics of the mesh.
///
/// # Errors
/// The node cannot be reached, or gives an invalid answer.
pub async fn topics(args: &TopicsArgs) -> anyhow::Result<ExitCode> {
    list(Rows::Topics, None, &args.list).await
}

/// Show the channels of the mesh, or those of one topic.
///
/// # Errors
/// As [`topics`].
pub async fn channels(args: &ChannelsArgs) -> anyhow::Result<ExitCode> {
    list(Rows::Channels, args.topic.as_ref(), &args.list).await
}

async fn list(rows: Rows, topic: Option<&TopicName>, args: &ListArgs) -> anyhow::Result<ExitCode> {
    let http = args.node.http();
    let output = Output::or_suitable(args.output);
    loop {
        let document = match topic {
            None => http.json("/mesh/queues").await?,
            Some(topic) => {
                queues::known(&http, &QueueName::new(topic, None), queues::document_of(&http, topic).await?)
                    .await?
            }
        };
        let mut queues = Queues::read(&document)?;
        if let Some(topic) = topic {
            queues.keep(topic.as_str(), None);
        }
        if output == Output::Table {
            queues.topics.iter_mut().for_each(TopicRow::fold_broadcasts);
        }
        let table = || shown(&queues, rows, args.sort, output == Output::Wide);
        let is_read = match (output, args.watch) {
            (Output::Json, true) => table::write(&mut guarded(stdout()), format!("{document}\n"))?,
            (Output::Json, false) => table::write(&mut guarded(stdout()), format!("{document:#}\n"))?,
            (_, true) => members::repaint(&table())?,
            (_, false) => table::write(&mut guarded(stdout()), table())?,
        };
        if !args.watch || !is_read {
            return Ok(queues.exit_code());
        }
        tokio::time::sleep(members::WATCH).await;
    }
}

/// Write the table, and a line for each node that is missing from it.
pub(crate) fn shown(queues: &Queues, of: Rows, order: Order, wide: bool) -> String {
    let mut rows: Vec<Row> = match of {
        Rows::Topics => queues.topics.iter().map(Row::of_topic).collect(),
        Rows::Channels => queues.channels().map(|(topic, channel)| Row::of_channel(topic, channel)).collect(),
    };
    rows.sort_by(|one, other| one.name.cmp(&other.name));
    if order == Order::Attention {
        rows.sort_by_key(|row| Reverse((row.is_stuck, row.backlog)));
    }
    let mut text = match (rows.is_empty(), queues.missing.is_empty()) {
        (false, _) => table(of, &rows, wide),
        (true, true) => format!("no {}\n", of.name()),
        (true, false) => format!("no {} on the nodes that respond\n", of.name()),
    };
    for missing in &queues.missing {
        text.push_str(&format!("{missing}\n"));
    }
    text
}

fn table(of: Rows, rows: &[Row], wide: bool) -> String {
    let heading = if of == Rows::Topics { "TOPIC" } else { "CHANNEL" };
    let mut table =
        Table::new(&[heading, "DEPTH", "INFLT", "DEF", "IN/S", "OUT/S", "OLDEST", "NODES", "CONSUMERS"]);
    for row in rows {
        table.row(cells(row.name.clone(), &row.load, row.rates, row.load.nodes.len().to_string(), &row.why));
        for At { at, value: load } in row.load.nodes.iter().filter(|_| wide) {
            let why = if load.paused { "paused" } else { "" };
            table.row(cells(format!("  {at}"), load, Default::default(), String::new(), why));
        }
    }
    table.render()
}

fn cells(name: String, load: &ChannelRow, rates: [Option<f64>; 2], nodes: String, why: &str) -> [String; 9] {
    let [in_rate, out_rate] = rates.map(rate);
    let [depth, in_flight, deferred] =
        [load.depth, load.in_flight, load.deferred].map(|count| grouped(count as f64));
    let oldest = load.oldest_ms.map(age).unwrap_or_default();
    // The reason has no column of its own, which keeps the table narrow.
    let consumers = format!("{:<2} {why}", load.consumers).trim_end().to_owned();
    [name, depth, in_flight, deferred, in_rate, out_rate, oldest, nodes, consumers]
}

/// Write a rate with one decimal place if it is low, and nothing if it is unknown.
fn rate(per_second: Option<f64>) -> String {
    match per_second {
        None => String::new(),
        Some(slow) if slow > 0.0 && slow < 9.95 => format!("{slow:.1}"),
        Some(fast) => grouped(fast),
    }
}

impl Rows {
    const fn name(self) -> &'static str {
        match self {
            Self::Topics => "topics",
            Self::Channels => "channels",
        }
    }
}

impl Row {
    fn of_channel(topic: &TopicRow, channel: &ChannelRow) -> Self {
        let mut reasons = obstacles(topic, channel);
        let is_stuck = has_waiting(channel) && !reasons.is_empty();
        reasons.extend(wait(topic, channel, &[Reason::Rate, Reason::Concurrency, Reason::OwnKey]));
        reasons.extend(channel.is_full.then(|| "full: refuses publishes".to_owned()));
        reasons.extend(channel.is_beyond_sorting.then(|| "too scattered to sort".to_owned()));
        reasons.extend(
            channel
                .dropped_by()
                .map(|(key, count)| format!("{} dropped by policy {key}", grouped(*count as f64))),
        );
        reasons.extend(trouble(channel));
        reasons.extend(pause(&topic.outside_channels()).map(|pause| format!("topic {pause}")));
        Self {
            name: format!("{}/{}", topic.label(), channel.channel),
            load: channel.clone(),
            rates: [channel.in_per_s.or(Some(topic.in_per_s)), Some(channel.out_per_s)],
            why: reasons.join(", "),
            is_stuck,
            backlog: backlog([channel].into_iter()),
        }
    }

    /// Sum up a topic and its channels.
    fn of_topic(topic: &TopicRow) -> Self {
        let mut reasons: Vec<String> = pause(&topic.outside_channels()).into_iter().collect();
        if topic.depth > 0 && topic.channels.is_empty() {
            reasons.push("no channel".to_owned());
        }
        let mut is_stuck = topic.depth > 0 && !reasons.is_empty();
        let stuck: Vec<&ChannelRow> = topic
            .channels
            .iter()
            .filter(|channel| has_waiting(channel) && !obstacles(topic, channel).is_empty())
            .collect();
        if let Some(worst) = stuck.iter().max_by_key(|channel| channel.depth) {
            let others = if stuck.len() > 1 { format!(" (+{})", stuck.len() - 1) } else { String::new() };
            reasons.push(format!("{}: {}{others}", worst.channel, obstacles(topic, worst).join(", ")));
            is_stuck = true;
        }
        let troubled = topic.channels.iter().filter(|channel| channel.trouble.is_some());
        reasons.extend(
            troubled
                .filter_map(|channel| Some(format!("{}: {}", channel.channel, trouble(channel)?)))
                .take(1),
        );
        let load = sum(topic);
        let rates = [Some(topic.in_per_s), (!topic.channels.is_empty()).then_some(load.out_per_s)];
        let backlog = backlog(topic.channels.iter().chain([&topic.outside_channels()]));
        Self { name: topic.label().into_owned(), load, rates, why: reasons.join(", "), is_stuck, backlog }
    }
}

/// See [`Row::backlog`].
fn backlog<'a>(channels: impl Iterator<Item = &'a ChannelRow>) -> (Option<u64>, u64) {
    let read = channels.filter(|channel| !channel.is_passage());
    read.fold((None, 0), |(oldest_ms, depth), it| (oldest_ms.max(it.oldest_ms), depth + it.depth))
}

/// A dead letter that could not be moved waits as a deferred message.
fn has_waiting(channel: &ChannelRow) -> bool {
    channel.depth > 0 || (channel.deferred > 0 && is_dead_letter_channel(&channel.channel))
}

/// Sum up a topic and its channels, in all and for each node. A node's part is paused only if the topic is paused there.
fn sum(topic: &TopicRow) -> ChannelRow {
    let mut sum = topic.outside_channels();
    for mut channel in topic.channels.iter().cloned() {
        for mut part in channel.nodes.drain(..) {
            let Some(own) = sum.nodes.iter_mut().find(|own| own.at.node == part.at.node) else { continue };
            part.value.paused = false;
            own.value.add(part.value);
        }
        sum.add(channel);
    }
    sum
}

/// What is wrong with the consumers of a channel.
fn trouble(channel: &ChannelRow) -> Option<String> {
    let ChannelRow { failed_lately: failed, finished_lately: finished, .. } = channel;
    match channel.trouble {
        Some(Trouble::Behind) => Some("falls behind".to_owned()),
        Some(Trouble::Failing) => Some(format!("fails {} %", failed * 100 / (failed + finished).max(1))),
        // That nobody reads it is an obstacle already.
        _ => channel.unsettled.then(|| "trend not known yet".to_owned()),
    }
}

/// What keeps the messages of a channel from consumers.
fn obstacles(topic: &TopicRow, channel: &ChannelRow) -> Vec<String> {
    let nobody = has_waiting(channel) && channel.consumers == 0 && !channel.is_passage();
    // Nobody has to read dead letters.
    let nobody =
        nobody.then(|| if channel.holds_letters() { "dead letters" } else { "no consumer" }.to_owned());
    let stall = wait(topic, channel, &[Reason::Push, Reason::EarlierHome, Reason::Unknown]);
    pause(channel).into_iter().chain(nobody).chain(stall).collect()
}

/// Why messages wait, if it is for one of these reasons.
fn wait(topic: &TopicRow, channel: &ChannelRow, reasons: &[Reason]) -> Option<String> {
    Wait::of(topic, channel).filter(|wait| reasons.contains(&wait.reason)).map(|wait| wait.says)
}

/// Say that a queue is paused, and where if that is not on all nodes.
fn pause(row: &ChannelRow) -> Option<String> {
    let paused: Vec<String> =
        row.nodes.iter().filter(|part| part.value.paused).map(|part| part.at.to_string()).collect();
    if paused.is_empty() || paused.len() == row.nodes.len() {
        return (row.paused || !paused.is_empty()).then(|| "paused".to_owned());
    }
    Some(format!("paused on {}", paused.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(topics: &serde_json::Value) -> Queues {
        Queues::read(&serde_json::json!({ "topics": topics })).unwrap()
    }

    /// The names in the first column, without the heading.
    fn names(text: &str) -> Vec<&str> {
        text.lines().skip(1).filter_map(|line| line.split_whitespace().next()).collect()
    }

    #[test]
    fn a_channel_is_a_row_that_fits_a_narrow_terminal() {
        let mut queues = Queues::read(&queues::example()).unwrap();
        let text = shown(&queues, Rows::Channels, Order::Attention, false);
        assert_eq!(
            text,
            "CHANNEL         DEPTH  INFLT  DEF  IN/S  OUT/S  OLDEST  NODES  CONSUMERS\n\
             orders/billing  1,099  3      0    13    10     2 min   2      2\n\
             h4, down for 2 min: 499 messages of invoices/bill\n"
        );
        let wide = shown(&queues, Rows::Topics, Order::Attention, true);
        let lines: Vec<Vec<&str>> = wide.lines().map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(lines[1], ["orders", "1,099", "3", "0", "13", "10", "2", "min", "2", "2"]);
        assert_eq!(lines[2], ["h1", "1,090", "3", "0", "-", "-", "2", "min", "-", "2"]);
        queues.topics.clear();
        let text = shown(&queues, Rows::Topics, Order::Attention, false);
        assert!(text.starts_with("no topics on the nodes that respond\nh4, down"), "{text}");
        assert_eq!(shown(&Queues::default(), Rows::Channels, Order::Name, false), "no channels\n");
    }

    #[test]
    fn queues_that_nobody_reads_come_first_then_the_oldest_messages_then_the_longest_queue() {
        let queues = read(&serde_json::json!([{ "topic": "t", "channels": [
            { "channel": "idle", "consumers": 0 },
            { "channel": "long", "depth": 9000, "consumers": 1, "oldest_ms": 1000 },
            { "channel": "longer", "depth": 9001, "consumers": 1, "oldest_ms": 1000 },
            { "channel": "nobody", "depth": 1, "consumers": 0, "oldest_ms": 10 },
            { "channel": "old", "depth": 5, "consumers": 1, "oldest_ms": 2000 },
            { "channel": "paused", "depth": 2, "consumers": 1, "paused": true, "oldest_ms": 10 },
            { "channel": "rest", "consumers": 0, "paused": true },
        ]}]));
        let text = shown(&queues, Rows::Channels, Order::Attention, false);
        let expected = ["t/paused", "t/nobody", "t/old", "t/longer", "t/long", "t/idle", "t/rest"];
        assert_eq!(names(&text), expected, "{text}");
        let ends: Vec<&str> = text.lines().map(|line| line.rsplit("  ").next().unwrap_or_default()).collect();
        assert_eq!(ends[1..4], ["paused", "no consumer", "1"]);
        let mut sorted = expected;
        sorted.sort_unstable();
        assert_eq!(names(&shown(&queues, Rows::Channels, Order::Name, false)), sorted);
    }

    #[test]
    fn what_a_node_finds_wrong_with_a_channel_is_in_its_row() {
        let queues = read(&serde_json::json!([{ "topic": "t", "in_per_s": 500, "channels": [
            { "channel": "a", "depth": 9, "consumers": 1, "trouble": "behind" },
            { "channel": "b", "depth": 9, "consumers": 1, "trouble": "failing", "failed_lately": 1, "finished_lately": 3 },
            { "channel": "c", "depth": 9, "trouble": "unread" },
            { "channel": "c.dead", "depth": 9, "in_per_s": 0.5 },
        ]}]));
        let text = shown(&queues, Rows::Channels, Order::Name, false);
        let ends: Vec<&str> = text.lines().skip(1).map(|line| line.split("  ").last().unwrap()).collect();
        assert_eq!(ends, ["falls behind", "fails 25 %", "no consumer", "dead letters"], "{text}");
        assert!(text.lines().last().unwrap().contains("  0.5  "), "{text}");
    }

    #[test]
    fn a_topic_says_which_of_its_channels_is_stuck() {
        let queues = read(&serde_json::json!([
            { "topic": "a", "depth": 0, "channels": [
                { "channel": "c", "depth": 3, "consumers": 1, "out_per_s": 0.5 },
                { "channel": "d", "depth": 5, "out_per_s": 2 },
                { "channel": "e", "depth": 4 }] },
            { "topic": "b", "depth": 7, "channels": [] },
            { "topic": "c", "depth": 2, "paused": true, "channels": [{ "channel": "c", "consumers": 1 }],
              "nodes": [
                { "node": "000000000000000a", "host": "h1", "paused": true },
                { "node": "000000000000000b", "host": "h2", "paused": false }] },
        ]));
        let text = shown(&queues, Rows::Topics, Order::Name, false);
        let lines: Vec<&str> = text.lines().collect();
        assert!(lines[1].starts_with("a      12 ") && lines[1].contains("  2.5  "), "{text}");
        assert!(lines[1].ends_with("1  d: no consumer (+1)"), "{text}");
        assert!(lines[2].ends_with("0  no channel"), "{text}");
        assert!(lines[3].ends_with("1  paused on h1"), "{text}");
        let channels = shown(&queues, Rows::Channels, Order::Name, false);
        assert!(channels.ends_with("1  topic paused on h1\n"), "{channels}");
    }
}

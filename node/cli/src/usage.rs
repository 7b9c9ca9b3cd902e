//! `bruit usage`: who needs the disk, on all nodes of the mesh.

use std::{cmp::Reverse, collections::BTreeMap, process::ExitCode};

use anyhow::Context;
use bruit_wire::TopicName;
use clap::Args;
use jiff::{Timestamp, tz::TimeZone};
use serde::Deserialize;

use super::{
    IN_PART,
    http::encoded,
    node::NodeArgs,
    queues::NodeName,
    table::{self, Output, Table},
};

/// Units of sizes, each 1,024 times the one before.
const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];

/// Arguments of `bruit usage`.
#[derive(Debug, Args)]
#[command(
    after_help = "`history` is what everybody is done with: the policy `keep` says how much of it stays. Channels that \
    need the same messages share their bytes, so the sum may be less. `replicas on NODE` is what that node keeps \
    for the others.\n\nExit codes: 0 done, 4 some nodes did not respond."
)]
pub(super) struct UsageArgs {
    /// Only this topic
    topic: Option<TopicName>,
    /// Output format
    #[arg(short, long, value_enum)]
    output: Option<Output>,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Document {
    usage: Vec<Row>,
    replicas: Vec<Row>,
    missing: Vec<NodeName>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Row {
    #[serde(flatten)]
    at: NodeName,
    topic: String,
    why: String,
    channel: Option<String>,
    bytes: u64,
    since_ms: Option<i64>,
}

/// Show who needs the disk.
///
/// # Errors
/// The node cannot be reached, or refuses.
pub(super) async fn run(args: &UsageArgs) -> anyhow::Result<ExitCode> {
    let http = args.node.http();
    let topic = args.topic.as_ref().map_or_else(String::new, |topic| encoded(topic.as_str()));
    let document = http.json(&format!("/usage?topic={topic}")).await?;
    let found: Document = Document::deserialize(&document)
        .context("the node shows its disk in a form that this version cannot read")?;
    table::print(&match Output::or_suitable(args.output) {
        Output::Json => format!("{document:#}\n"),
        Output::Table | Output::Wide => {
            rendered(&found.usage.into_iter().chain(found.replicas).collect::<Vec<_>>())
        }
    })?;
    Ok(if found.missing.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(IN_PART) })
}

/// The sum of all nodes, the largest first.
fn rendered(rows: &[Row]) -> String {
    let mut sums: BTreeMap<(&str, String), (u64, Option<i64>)> = BTreeMap::new();
    for row in rows {
        let why = match &row.channel {
            Some(channel) => format!("channel {channel}"),
            None if row.why == "replica" => format!("replicas on {}", row.at),
            None => row.why.clone(),
        };
        let (bytes, since) = sums.entry((&row.topic, why)).or_default();
        *bytes += row.bytes;
        *since = since.iter().copied().chain(row.since_ms).min();
    }
    let mut sums: Vec<_> = sums.into_iter().collect();
    sums.sort_by_key(|(_, (bytes, _))| Reverse(*bytes));
    let mut table = Table::new(&["TOPIC", "NEEDED BY", "SIZE", "SINCE"]);
    for ((topic, why), (bytes, since)) in sums {
        let since = since.and_then(|ms| Timestamp::from_millisecond(ms).ok());
        let since =
            since.map(|since| since.to_zoned(TimeZone::system()).strftime("%Y-%m-%d %H:%M").to_string());
        table.row([topic.to_owned(), why, size(bytes), since.unwrap_or_default()]);
    }
    table.render()
}

fn size(bytes: u64) -> String {
    let (mut size, mut unit) = (bytes as f64, 0);
    while size >= 1024.0 && unit + 1 < UNITS.len() {
        (size, unit) = (size / 1024.0, unit + 1);
    }
    let digits = usize::from(unit > 0 && size < 10.0);
    format!("{size:.digits$} {}", UNITS[unit])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_add_up_and_the_largest_comes_first() {
        let row = |why: &str, channel: Option<&str>, bytes, since_ms| Row {
            at: NodeName::default(),
            topic: "t".to_owned(),
            why: why.to_owned(),
            channel: channel.map(str::to_owned),
            bytes,
            since_ms: Some(since_ms),
        };
        let text = rendered(&[
            row("history", None, 2000, 9),
            row("channel", Some("c"), 3 << 30, 70_000_000_000),
            row("channel", Some("c"), 3 << 30, 60_000_000_000),
        ]);
        let rows: Vec<&str> = text.lines().skip(1).collect();
        assert!(rows[0].starts_with("t      channel c  6.0 GiB  1971-11-2"), "{text}");
        assert!(rows[1].starts_with("t      history    2.0 KiB  19"), "{text}");
    }
}

//! `bruit usage`: what takes up disk space, on all nodes of the mesh.

use std::{cmp::Reverse, collections::BTreeMap, process::ExitCode};

use bruit_broker::QuotaUsage;
use bruit_cluster::ask::At;
use bruit_fetch::escaped;
use bruit_rest::http::{DiskUsage, UsageRow};
use bruit_wire::TopicName;
use clap::Args;
use serde::Deserialize;

use crate::{
    client::{http, show::ShowArgs},
    terminal::{
        exit::exit_code,
        table::{Table, local_time},
    },
};

/// Units of sizes, each 1,024 times the one before.
const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];

/// Arguments of `bruit usage`.
#[derive(Debug, Args)]
#[command(
    after_help = "`history` is what all channels have finished: the policy `keep` says how much of it stays. Channels that \
    need the same messages share their bytes, so the sum may be less. `replicas on NODE` is what that node keeps \
    for the others.\n\nExit codes: 0 done, 4 some nodes did not respond."
)]
pub struct UsageArgs {
    /// Only this topic
    topic: Option<TopicName>,
    #[command(flatten)]
    show: ShowArgs,
}

#[derive(Deserialize)]
struct Quotas {
    #[serde(default)]
    quotas: Vec<At<QuotaUsage>>,
}

/// Show what takes up disk space.
///
/// # Errors
/// The node cannot be reached, or refuses.
pub async fn run(args: &UsageArgs) -> anyhow::Result<ExitCode> {
    let http = args.show.node.http();
    let topic = args.topic.as_ref().map_or_else(String::new, |topic| escaped(topic.as_str()));
    let document = http.json(&format!("/usage?topic={topic}")).await?;
    let found: DiskUsage = http::read(&document, "shows its disk")?;
    let Quotas { quotas } = http::read(&document, "shows its quotas")?;
    let rows = Vec::from_iter(found.usage.into_iter().chain(found.replicas));
    args.show.print(&document, |_| rendered(&rows) + &rendered_quotas(quotas))?;
    Ok(exit_code(&found.missing))
}

/// The sum of all nodes, the largest first.
fn rendered(rows: &[At<UsageRow>]) -> String {
    let mut sums: BTreeMap<(&str, String), (u64, Option<u64>)> = BTreeMap::new();
    for At { at, value: row } in rows {
        let why = match &row.channel {
            Some(channel) => format!("channel {channel}"),
            None if row.why == "replica" => format!("replicas on {at}"),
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
        table.row([topic.to_owned(), why, size(bytes), since.map(local_time).unwrap_or_default()]);
    }
    table.render()
}

/// Each quota on each node, the fullest first.
fn rendered_quotas(mut quotas: Vec<At<QuotaUsage>>) -> String {
    if quotas.is_empty() {
        return String::new();
    }
    quotas.sort_by_key(|quota| Reverse(quota.value.percent()));
    let mut table = Table::new(&["QUOTA", "NODE", "USED", "LIMIT", "STATE"]);
    for At { at, value: quota } in quotas {
        let state = match quota.refusing {
            true => "refuses publishes",
            false if quota.is_nearly_full() => "nearly full",
            false => "ok",
        };
        let used = format!("{} ({}%)", size(quota.bytes), quota.percent());
        table.row([
            quota.pattern,
            format!("{} ({})", at.host, at.node),
            used,
            size(quota.limit),
            state.to_owned(),
        ]);
    }
    format!("\n{}", table.render())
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
    use bruit_cluster::ask::NodeName;
    use bruit_gossip::NodeId;

    use super::*;

    #[test]
    fn nodes_add_up_and_the_largest_comes_first() {
        let row = |why: &str, channel: Option<&str>, bytes, since_ms| At {
            at: NodeName { node: NodeId::new(1), host: "h1".to_owned() },
            value: UsageRow {
                owner: None,
                topic: "t".to_owned(),
                why: why.to_owned(),
                channel: channel.map(str::to_owned),
                bytes,
                since_ms: Some(since_ms),
            },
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

//! `bruit doctor` and `bruit top`: what the web UI's overview shows, in a terminal. The nodes do the diagnosing;
//! these commands only print it.

use std::process::ExitCode;

use bruit_admin::watch::{
    report::Sums,
    rows::{ChannelRow, TopicRow},
    snapshot::{NodeRow, Severity, Snapshot},
};
use bruit_wire::human::{count, counted, rate, span};
use clap::Args;
use serde_json::Value;

use super::{
    UNHEALTHY,
    http::{self, Http},
    members,
    node::NodeArgs,
    table::{self, Output, Table, printable},
};

/// Maximum number of rows in each table.
const ROWS_MAX: usize = 10;

/// Arguments of `bruit doctor`.
#[derive(Debug, Args)]
#[command(
    after_help = "Prints a sentence for each thing that somebody should look at, the worst first, as the web UI \
    does.\n\nExit codes: 0 nothing is wrong, 5 something is."
)]
pub(super) struct DoctorArgs {
    /// Output format
    #[arg(short, long, value_enum)]
    output: Option<Output>,
    #[command(flatten)]
    node: NodeArgs,
}

/// Arguments of `bruit top`.
#[derive(Debug, Args)]
#[command(
    after_help = "Shows the whole mesh, refreshed every second until Ctrl-C. Into a pipe it prints once."
)]
pub(super) struct TopArgs {
    #[command(flatten)]
    node: NodeArgs,
}

/// Print the findings, and exit with [`UNHEALTHY`] if there are any or a node is missing.
///
/// # Errors
/// The node cannot be reached, or gives an invalid answer.
pub(super) async fn doctor(args: &DoctorArgs) -> anyhow::Result<ExitCode> {
    let http = args.node.http();
    let document = fetch(&http).await?;
    let mesh = parse(&document)?;
    match Output::or_suitable(args.output) {
        Output::Json => {
            // An empty list looks like "all is well", so say on stderr if nodes are missing or too new to judge.
            if mesh.findings.is_empty() && !(is_healthy(&mesh) && mesh.unsettled.is_empty()) {
                eprint!("{}", diagnosis(&mesh));
            }
            table::print(&format!("{:#}\n", document["findings"]))?
        }
        Output::Table | Output::Wide => table::print(&diagnosis(&mesh))?,
    };
    Ok(if is_healthy(&mesh) { ExitCode::SUCCESS } else { ExitCode::from(UNHEALTHY) })
}

/// Show the mesh until Ctrl-C.
///
/// # Errors
/// As [`doctor`].
pub(super) async fn top(args: &TopArgs) -> anyhow::Result<ExitCode> {
    let http = args.node.http();
    loop {
        let mesh = parse(&fetch(&http).await?)?;
        members::repaint(&screen(&mesh))?;
        if !std::io::IsTerminal::is_terminal(&std::io::stdout()) {
            return Ok(ExitCode::SUCCESS);
        }
        tokio::time::sleep(members::WATCH).await;
    }
}

async fn fetch(http: &Http) -> anyhow::Result<Value> {
    http.json("/ui/data?rows=10&sort=both&again=1").await
}

fn parse(document: &Value) -> anyhow::Result<Snapshot> {
    http::read(document, "describes its mesh")
}

fn missing_nodes(mesh: &Snapshot) -> impl Iterator<Item = &NodeRow> {
    mesh.nodes.iter().filter(|node| !node.why.is_empty())
}

fn is_healthy(mesh: &Snapshot) -> bool {
    mesh.findings.is_empty() && missing_nodes(mesh).next().is_none()
}

fn diagnosis(mesh: &Snapshot) -> String {
    let (so_far, unknown) = match printable(&mesh.unsettled.join(", ")).as_str() {
        "" => ("", String::new()),
        new => (
            " so far",
            format!("Whether messages are read in time is not known yet: {new} started just now.\n"),
        ),
    };
    if is_healthy(mesh) {
        let (nodes, topics) = (counted(mesh.nodes.len() as u64, "node"), counted(mesh.topic_count, "topic"));
        return format!("Nothing is wrong{so_far}: {nodes}, {topics}.\n{unknown}");
    }
    let findings = mesh.findings.iter().map(|finding| {
        let since = finding.for_ms.map(|ms| format!(" ({})", span(ms))).unwrap_or_default();
        let mark = if finding.severity == Severity::Bad { '!' } else { '-' };
        printable(&format!("{mark} {} {}{since}", finding.what, finding.says)) + "\n"
    });
    // Nodes that are down already have a finding.
    let silent = missing_nodes(mesh).filter(|node| node.why != "is down");
    let silent = silent.map(|node| printable(&format!("- {} {}", node.host, node.why)) + "\n");
    findings.chain(silent).collect()
}

fn screen(mesh: &Snapshot) -> String {
    let Sums { published_per_s, finished_per_s, waiting, in_flight, connections, .. } = &mesh.sums;
    let answered = mesh.nodes.len() - missing_nodes(mesh).count();
    let mut text = format!(
        "{answered} of {}, {}, {}\n{} published/s, {} finished/s, {} waiting, {} in flight\n\n",
        counted(mesh.nodes.len() as u64, "node"),
        counted(mesh.topic_count, "topic"),
        counted(*connections, "connection"),
        rate(*published_per_s),
        rate(*finished_per_s),
        count(*waiting),
        count(*in_flight),
    );
    text.push_str(&diagnosis(mesh));
    let mut busiest: Vec<&TopicRow> = mesh.topics.iter().collect();
    busiest.sort_by(|one, other| other.published_per_s.total_cmp(&one.published_per_s));
    let mut topics = Table::new(&["TOPIC", "IN/S", "WAITING"]);
    for topic in busiest.iter().take(ROWS_MAX) {
        let name = format!("{}{}", topic.topic, if topic.paused { " (paused)" } else { "" });
        topics.row([name, rate(topic.published_per_s), count(topic.waiting)]);
    }
    let channels = mesh.topics.iter().flat_map(|topic| topic.channels.iter().map(move |one| (topic, one)));
    let mut deepest: Vec<(&TopicRow, &ChannelRow)> = channels.collect();
    deepest.sort_by_key(|(_, channel)| std::cmp::Reverse(channel.depth));
    let mut waiting = Table::new(&["CHANNEL", "WAITING", "OLDEST", "IN FLIGHT", "OUT/S", "CONSUMERS"]);
    for (topic, channel) in deepest.iter().take(ROWS_MAX) {
        let paused = if channel.paused { " (paused)" } else { "" };
        waiting.row([
            format!("{}/{}{paused}", topic.topic, channel.channel),
            count(channel.depth),
            channel.oldest_ms.map(span).unwrap_or_default(),
            count(channel.in_flight),
            rate(channel.out_per_s),
            count(channel.consumers),
        ]);
    }
    format!("{text}\n{}\n{}", topics.render(), waiting.render())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn findings_show_their_age_and_a_healthy_mesh_says_so() {
        let healthy = parse(&json!({"nodes": [{"host": "h1"}], "topic_count": 7})).unwrap();
        assert_eq!(diagnosis(&healthy), "Nothing is wrong: 1 node, 7 topics.\n");
        let young =
            parse(&json!({"nodes": [{"host": "h1"}], "topic_count": 7, "unsettled": ["h1"]})).unwrap();
        let text = diagnosis(&young);
        assert!(
            is_healthy(&young) && text.starts_with("Nothing is wrong so far: 1 node, 7 topics.\n"),
            "{text}"
        );
        assert!(text.ends_with("is not known yet: h1 started just now.\n"), "{text}");
        let unhealthy = parse(&json!({
            "nodes": [{"host": "h1"}, {"host": "h2", "why": "is down"}, {"host": "h3", "why": "did not answer"}],
            "findings": [{"gravity": "bad", "what": "h2", "says": "is down.", "for_ms": 61_000}],
            "topics": [{"topic": "t", "published_per_s": 4.2, "channels": [{"channel": "c", "depth": 12_345}]}],
        }));
        let unhealthy = unhealthy.unwrap();
        assert_eq!(diagnosis(&unhealthy), "! h2 is down. (1 min 1 s)\n- h3 did not answer\n");
        let screen = screen(&unhealthy);
        assert!(screen.starts_with("1 of 3 nodes") && screen.contains("t/c      12.3 k"), "{screen}");
    }
}

//! `bruit doctor` and `bruit top`: what the web UI's overview shows, in a terminal. The nodes do the diagnosing;
//! these commands only print it.

use std::process::ExitCode;

use bruit_delivery::dead_letters::is_dead_letter_channel;
use bruit_fetch::escaped;
use bruit_rest::http::Dismissed;
use bruit_watch::watch::{
    findings::{Finding, Severity, State},
    report::Sums,
    rows::{ChannelRow, TopicRow},
    snapshot::{NodeRow, Snapshot},
};
use bruit_wire::human::{count, counted, rate, span};
use clap::Args;
use serde_json::{Value, json};

use super::members;
use crate::{
    client::{
        http::{self, Http},
        node::NodeArgs,
    },
    terminal::{
        advice::{pastable, quoted},
        exit::{IN_PART, NOT_FOUND, UNHEALTHY, stop},
        table::{self, Output, Table, printable},
    },
};

/// Maximum number of rows in each table.
const ROWS_MAX: usize = 10;
const OVERVIEW: &str = "/ui/data?rows=10&sort=both&again=1";

/// Arguments of `bruit doctor`.
#[derive(Debug, Args)]
#[command(
    after_help = "Asks all nodes, and checks a list of conditions, which -v shows. Prints a sentence for each thing \
    that somebody should look at, the worst first, as the web UI does.\n\n\
    Exit codes: 0 nothing is wrong; 4 a node has not responded, or something has been amiss for less than --warn-after; \
    5 something is wrong."
)]
pub struct DoctorArgs {
    /// Output format
    #[arg(short, long, value_enum)]
    output: Option<Output>,
    /// Also list every condition, and whether it passes
    #[arg(short, long)]
    verbose: bool,
    /// End the finding about lost messages or damaged records of this node, by name or id. That gives up its messages in
    /// unreadable blocks. It also takes the id of a buffering sidecar that is gone for good. At a sidecar, `buffer`
    /// dismisses the damage in its buffer
    #[arg(long, value_name = "NODE", conflicts_with_all = ["verbose", "output"])]
    dismiss: Option<String>,
    #[command(flatten)]
    node: NodeArgs,
}

/// Arguments of `bruit top`.
#[derive(Debug, Args)]
#[command(
    after_help = "Shows the whole mesh, refreshed every second until Ctrl-C. Into a pipe it prints once."
)]
pub struct TopArgs {
    #[command(flatten)]
    node: NodeArgs,
}

/// Print the findings. Exit with [`UNHEALTHY`] if there are any, and with [`IN_PART`] if that is not certain.
///
/// # Errors
/// The node cannot be reached, or gives an invalid answer.
pub async fn doctor(args: &DoctorArgs) -> anyhow::Result<ExitCode> {
    let http = args.node.http();
    if let Some(node) = &args.dismiss {
        return dismiss(&http, node).await;
    }
    let document = http.json(&format!("{OVERVIEW}&fresh=1")).await?;
    let mesh = parse(&document)?;
    match Output::or_suitable(args.output) {
        Output::Json => {
            // An empty list looks like "all is well", and any list like all that there is.
            begin_remark!("{}{}", doubts(&mesh), notes(&mesh));
            let parts = ["conditions", "findings", "pending", "unanswered"];
            let mut all =
                json!(serde_json::Map::from_iter(parts.map(|key| (key.to_owned(), document[key].clone()))));
            all["notes"] = json!(Vec::from_iter(node_notes(&mesh)));
            table::print(&format!("{:#}\n", if args.verbose { &all } else { &document["findings"] }))?
        }
        _ if args.verbose => table::print(&pastable(&format!("{}\n{}", checklist(&mesh), diagnosis(&mesh))))?,
        Output::Table | Output::Wide => table::print(&pastable(&diagnosis(&mesh)))?,
    };
    if document["who"]["team"] == true {
        remark!("bruit: this covers the queues that the token manages; the whole mesh needs the scope read");
    }
    Ok(ExitCode::from(exit_code(&mesh)))
}

async fn dismiss(http: &Http, node: &str) -> anyhow::Result<ExitCode> {
    let answer = http.post(&format!("/mesh/dismiss?node={}", escaped(node)), b"").await?;
    if answer.message() == "FINDING_NOT_FOUND" {
        return Err(stop(
            NOT_FOUND,
            format!("there is nothing to dismiss about {node:?}: bruit doctor names what there is"),
        ));
    }
    let Dismissed { dismissed, missing } = http::read(&answer.json()?, "says what was dismissed")?;
    if dismissed > 0 {
        table::print(&format!("dismissed the findings about {}\n", printable(node)))?;
    }
    for node in &missing {
        remark!("bruit: {} may go on reporting them, since it {}", node.at, printable(&node.why));
    }
    Ok(ExitCode::from(if missing.is_empty() { 0 } else { IN_PART }))
}

/// Show the mesh until Ctrl-C.
///
/// # Errors
/// As [`doctor`].
pub async fn top(args: &TopArgs) -> anyhow::Result<ExitCode> {
    let http = args.node.http();
    loop {
        let mesh = parse(&http.json(OVERVIEW).await?)?;
        members::repaint(&pastable(&screen(&mesh)))?;
        if !std::io::IsTerminal::is_terminal(&std::io::stdout()) {
            return Ok(ExitCode::SUCCESS);
        }
        tokio::time::sleep(members::WATCH).await;
    }
}

fn parse(document: &Value) -> anyhow::Result<Snapshot> {
    let mut mesh: Snapshot = http::read(document, "describes its mesh")?;
    // Dead letters wait for no consumer.
    mesh.sums.waiting = document["backlog"]["waiting"].as_u64().unwrap_or(mesh.sums.waiting);
    Ok(mesh)
}

fn missing_nodes(mesh: &Snapshot) -> impl Iterator<Item = &NodeRow> {
    mesh.nodes.iter().filter(|node| !node.why.is_empty())
}

fn exit_code(mesh: &Snapshot) -> u8 {
    match (mesh.findings.is_empty(), mesh.pending.is_empty() && mesh.unanswered.is_empty()) {
        (false, _) => UNHEALTHY,
        (true, false) => IN_PART,
        (true, true) => 0,
    }
}

fn sentence(mark: char, finding: &Finding) -> String {
    let since = finding.for_ms.map(|ms| format!(" ({})", span(ms))).unwrap_or_default();
    let mut text = printable(&format!("{mark} {} {}{since}", finding.what, finding.says)) + "\n";
    if let Some(id) = finding.at.last().filter(|_| finding.dismissible) {
        let when =
            if finding.condition == "buffers" { "If it is gone for good," } else { "This stays until you" };
        text += &format!("  {when} run: bruit doctor --dismiss {}\n", quoted(&printable(id)));
    }
    text
}

/// What keeps the list of findings from being the whole truth.
fn doubts(mesh: &Snapshot) -> String {
    let mut text: String = mesh.pending.iter().map(|finding| sentence('?', finding)).collect();
    let unanswered = &mesh.unanswered;
    text.extend(unanswered.iter().map(|sentence| printable(&format!("? {sentence}")) + "\n"));
    if !unanswered.is_empty() {
        let silent = counted(unanswered.len() as u64, "node");
        text += &format!("This response is partial: {silent} of {} did not respond.\n", mesh.nodes.len());
    } else if !mesh.pending.is_empty() && mesh.findings.is_empty() {
        text += "That may pass by itself, as after a restart. It counts as wrong once it has lasted for --warn-after.\n";
    }
    if exit_code(mesh) != 0 {
        return text;
    }
    if !mesh.unsettled.is_empty() {
        let new = printable(&mesh.unsettled.join(", "));
        text += &format!("Whether messages are read in time is not known yet: {new} started just now.\n");
    }
    for condition in
        mesh.conditions.iter().filter(|it| it.state == State::Unsettled && it.name != "consumers")
    {
        let notes = condition.notes.join("; ");
        text += &(printable(&format!("Whether {} is not known: {notes}.", condition.says)) + "\n");
    }
    text
}

fn node_notes(mesh: &Snapshot) -> impl Iterator<Item = &Finding> {
    mesh.nodes.iter().flat_map(|node| &node.notes)
}

/// The notes on nodes, and why messages wait in the channels with which nothing is wrong. For the others, their findings say so.
fn notes(mesh: &Snapshot) -> String {
    let mut lines =
        node_notes(mesh).map(|note| printable(&format!("Note: {} {}", note.what, note.says)) + "\n");
    let mut text: String = lines.by_ref().take(ROWS_MAX).collect();
    if let more @ 1.. = lines.count() {
        text += &format!("bruit doctor -v -o json lists these notes and {more} more.\n");
    }

    for topic in &mesh.topics {
        for row in topic.channels.iter().filter(|row| row.trouble.is_none()) {
            if let Some(explanation) = row.explanation() {
                text += &(printable(&format!("Note on {} / {}: {explanation}", topic.label(), row.channel))
                    + "\n");
            }
        }
    }
    text
}

fn diagnosis(mesh: &Snapshot) -> String {
    let doubts = doubts(mesh);
    if exit_code(mesh) == 0 {
        let (nodes, topics) = (counted(mesh.nodes.len() as u64, "node"), counted(mesh.topic_count, "topic"));
        let so_far = if doubts.is_empty() { "" } else { " so far" };
        return format!("Nothing is wrong{so_far}: {nodes}, {topics}.\n{doubts}{}", notes(mesh));
    }
    let mark = |finding: &Finding| if finding.severity == Severity::Bad { '!' } else { '-' };
    mesh.findings
        .iter()
        .map(|finding| sentence(mark(finding), finding))
        .chain([doubts, notes(mesh)])
        .collect()
}

fn checklist(mesh: &Snapshot) -> String {
    let mut table = Table::new(&["CONDITION", "STATE", "MEANS"]);
    for condition in &mesh.conditions {
        let state = match condition.state {
            State::Holds => "holds",
            State::Unsettled => "unsettled",
            State::Pending => "pending",
            State::Fails => "FAILS",
            State::Unknown => "unknown",
        };
        table.row([condition.name.clone(), state.to_owned(), condition.says.clone()]);
    }
    table.render()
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
        let name = format!("{}{}", topic.label(), if topic.paused { " (paused)" } else { "" });
        let dead =
            topic.channels.iter().filter(|it| is_dead_letter_channel(&it.channel)).map(|it| it.depth).sum();
        topics.row([name, rate(topic.published_per_s), count(topic.waiting.saturating_sub(dead))]);
    }
    let channels = mesh.topics.iter().flat_map(|topic| topic.channels.iter().map(move |one| (topic, one)));
    let mut deepest: Vec<(&TopicRow, &ChannelRow)> = channels.collect();
    deepest.sort_by_key(|(_, channel)| std::cmp::Reverse(channel.depth));
    let mut waiting = Table::new(&["CHANNEL", "WAITING", "OLDEST", "IN FLIGHT", "OUT/S", "CONSUMERS"]);
    for (topic, channel) in deepest.iter().take(ROWS_MAX) {
        let paused = if channel.paused { " (paused)" } else { "" };
        waiting.row([
            format!("{}/{}{paused}", topic.label(), channel.channel),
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
    use super::*;

    #[test]
    fn findings_show_their_age_and_a_healthy_mesh_says_so() {
        let healthy = parse(&json!({"nodes": [{"host": "h1"}], "topic_count": 7})).unwrap();
        assert_eq!(diagnosis(&healthy), "Nothing is wrong: 1 node, 7 topics.\n");
        let young =
            parse(&json!({"nodes": [{"host": "h1"}], "topic_count": 7, "unsettled": ["h1"]})).unwrap();
        let text = diagnosis(&young);
        assert!(
            exit_code(&young) == 0 && text.starts_with("Nothing is wrong so far: 1 node, 7 topics.\n"),
            "{text}"
        );
        assert!(text.ends_with("is not known yet: h1 started just now.\n"), "{text}");
        let unhealthy = parse(&json!({
            "nodes": [{"host": "h1"}, {"host": "h2", "state": "down", "why": "is down"}, {"host": "h3", "why": "did not respond"}],
            "unanswered": ["h3 did not respond."],
            "findings": [{"gravity": "bad", "what": "h2", "says": "is down.", "for_ms": 61_000}],
            "topics": [{"topic": "t", "published_per_s": 4.2, "channels": [{"channel": "c", "depth": 12_345}]}],
        }));
        let unhealthy = unhealthy.unwrap();
        assert_eq!(
            diagnosis(&unhealthy),
            "! h2 is down. (1 min 1 s)\n? h3 did not respond.\nThis response is partial: 1 node of 3 did not respond.\n"
        );
        let screen = screen(&unhealthy);
        assert!(screen.starts_with("1 of 3 nodes") && screen.contains("t/c      12.3 k"), "{screen}");
    }
}

//! `bruit unauthorized`: who is let in only because of `--trust`, although there are tokens.

use std::{process::ExitCode, time::Duration};

use bruit_access::auth::Visits;
use bruit_broker::millis;
use bruit_cluster::ask::{At, Missing};
use bruit_rest::http::{Checking, Unauthorized};
use bruit_wire::{
    human::{grouped, span},
    parse_duration,
};
use clap::Args;
use serde::Deserialize;

use crate::{
    client::{http, show::ShowArgs},
    terminal::{
        exit::{UNHEALTHY, exit_code},
        table::{Table, printable},
    },
};

/// Arguments of `bruit unauthorized`.
#[derive(Debug, Args)]
#[command(
    after_help = "Nodes take notes while they have both tokens and --trust: see `bruit help security`. JSON has all \
    their notes, whatever --within says.\n\n\
    Exit codes: 0 nobody would be refused, 4 some nodes cannot tell, 5 somebody would be refused."
)]
pub struct UnauthorizedArgs {
    /// Only those who were there within this time, such as 1h; nodes must have been running for as long
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    within: Option<Duration>,
    #[command(flatten)]
    show: ShowArgs,
}

#[derive(Deserialize)]
struct Document {
    nodes: Vec<At<Unauthorized>>,
    missing: Vec<Missing>,
}

/// List the clients.
///
/// # Errors
/// The node cannot be reached, or refuses.
pub async fn run(args: &UnauthorizedArgs) -> anyhow::Result<ExitCode> {
    let document = args.show.node.http().json("/mesh/unauthorized").await?;
    let Document { nodes, missing } = http::read(&document, "lists its clients")?;
    let within = args.within.map(millis);
    let is_recent = |ago_ms: u64| within.is_none_or(|within| ago_ms <= within);
    let mut doubts =
        Vec::from_iter(missing.iter().map(|Missing { at, why }| format!("{at} cannot tell: {why}")));
    let mut table =
        Table::new(&["FROM", "HOST", "PROGRAM", "IDENTITY", "REQUEST", "WHY", "TIMES", "LAST", "NODE"]);
    let mut is_anybody = false;
    for At { at, value: node } in &nodes {
        doubts.extend(doubt(node, within).map(|doubt| format!("{at} {doubt}")));
        if node.tolerated.unlisted_ago_ms.is_some_and(is_recent) {
            is_anybody = true;
            doubts.push(format!("{at} has let in more clients than it can list"));
        }
        for visits in node.tolerated.clients.iter().filter(|visits| is_recent(visits.ago_ms)) {
            is_anybody = true;
            table.row(cells(visits).into_iter().chain([at.to_string()]));
        }
    }
    args.show.print(&document, |_| match (is_anybody, doubts.is_empty()) {
        (true, _) => table.render(),
        (false, true) => "nobody would be refused\n".to_owned(),
        (false, false) => "nobody is known who would be refused\n".to_owned(),
    })?;
    doubts.iter().for_each(|doubt| remark!("bruit: {}", printable(doubt)));
    Ok(if is_anybody { UNHEALTHY.into() } else { exit_code(&doubts) })
}

/// Why a node's list may lack somebody, as the rest of a sentence.
fn doubt(node: &Unauthorized, within: Option<u64>) -> Option<String> {
    let takes_notes = [node.tcp, Some(node.http)].contains(&Some(Checking::Optional));
    if node.tcp.unwrap_or(node.http) == Checking::Off {
        return Some("cannot tell: it checks no tokens".to_owned());
    }
    let is_young = takes_notes && within.is_some_and(|within| node.uptime_ms < within);
    is_young.then(|| format!("has been running for only {}", span(node.uptime_ms)))
}

fn cells(Visits { caller, count, connected, ago_ms }: &Visits) -> [String; 8] {
    let last = if *connected > 0 { "connected".to_owned() } else { format!("{} ago", span(*ago_ms)) };
    let texts = [&caller.host, &caller.user_agent, &caller.identity, &caller.request, &caller.why];
    let [host, program, identity, request, why] = texts.map(String::clone);
    [caller.ip.to_string(), host, program, identity, request, why, grouped(*count as f64), last]
}

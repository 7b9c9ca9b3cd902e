//! `bruit members`: show the members of the mesh, as one of its nodes sees them.

use std::{
    io::{self, IsTerminal, stdout},
    net::Ipv6Addr,
    process::ExitCode,
    time::Duration,
};

use bruit_fetch::escaped;
use bruit_wire::human::age;
use clap::Args;
use serde_json::Value;

use crate::{
    client::{
        copies::{self, Copies},
        http::Http,
        node::NodeArgs,
        queues,
    },
    system::wall_ms,
    terminal::{
        consent,
        escapes::guarded,
        exit::{NOT_FOUND, stop},
        table::{self, Output, Table},
    },
};

/// How often `--watch` asks again.
pub(crate) const WATCH: Duration = Duration::from_secs(1);
/// Moves the cursor to the top and clears the terminal.
const CLEAR: &str = "\x1b[H\x1b[2J\x1b[3J";

/// Arguments of `bruit members`.
#[derive(Debug, Args)]
#[command(
    after_help = "Prints a table on a terminal and JSON otherwise. * marks the node that responds.\nStates: \
    alive; suspect: does not respond, and will be declared down soon; down; left: stopped or left in order.\n\
    SINCE is the time since the last change of state, RTT the round trip of a packet, COPIES how many nodes keep \
    each message of the node, or who serves its messages while it is away.\nNodes that do not respond follow \
    below the table if they were last known to have unread messages of which nobody has copies."
)]
pub struct MembersArgs {
    /// Output format
    #[arg(short, long, value_enum)]
    output: Option<Output>,
    /// Repeat every second until Ctrl-C; as JSON, print a line for each change
    #[arg(long)]
    watch: bool,
    /// Have all nodes forget one that is down and will not come back, by its id, host or HOST:HTTP_PORT
    #[arg(long, value_name = "NODE", conflicts_with = "watch")]
    forget: Option<String>,
    /// Forget it without asking
    #[arg(long, requires = "forget")]
    yes: bool,
    #[command(flatten)]
    node: NodeArgs,
}

/// Show the members.
///
/// # Errors
/// The node cannot be reached, or gives an invalid answer.
pub async fn run(args: &MembersArgs) -> anyhow::Result<ExitCode> {
    let output = Output::or_suitable(args.output);
    let http = args.node.http();
    if let Some(node) = &args.forget {
        return forget(&http, node, args).await;
    }
    if args.watch {
        return watch(&http, output).await;
    }
    table::print(&text(&http, &members(&http).await?, output).await)?;
    Ok(ExitCode::SUCCESS)
}

async fn forget(http: &Http, node: &str, args: &MembersArgs) -> anyhow::Result<ExitCode> {
    let queues = queues::all(http).await.unwrap_or_default();
    let listed = members(http).await.unwrap_or_default();
    let http_port = |id: String| {
        let member = listed["members"].as_array()?.iter().find(|member| member["id"] == id)?;
        u16::try_from(member["http_port"].as_u64()?).ok()
    };
    let held = queues.missing.iter().find(|it| it.at.is_called(node, http_port(it.at.node.to_string())));
    if let Some(held) = held.filter(|held| !held.unread().is_empty()) {
        let warning = format!(
            "{held}, when it last reported. They are lost unless that node comes back, or a replica is about to take over"
        );
        consent::obtain(&warning, args.yes)?;
    }
    let answer = http.post(&format!("/mesh/forget?node={}", escaped(node)), b"").await?;
    match answer.status {
        200 => {}
        404 => return Err(stop(NOT_FOUND, answer.message())),
        _ => return Err(answer.refusal()),
    }

    let left = answer.json()?;
    // Only on request: a pipe gets the sentence too.
    if args.output == Some(Output::Json) {
        return table::print(&format!("{left:#}\n")).map(|()| ExitCode::SUCCESS);
    }
    say!("{} is forgotten", table::printable(node));
    if let Some(advice) = left["advice"].as_str() {
        remark!("These channels are called after it. {}", table::printable(advice));
        for channel in left["channels"].as_array().into_iter().flatten() {
            remark!("  {}", table::printable(channel["command"].as_str().unwrap_or_default()));
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// The members that the node at `http` knows.
///
/// # Errors
/// As [`Http::json`].
pub async fn members(http: &Http) -> anyhow::Result<Value> {
    http.json("/mesh/members").await
}

async fn watch(http: &Http, output: Output) -> anyhow::Result<ExitCode> {
    let mut last = None;
    loop {
        let members = members(http).await?;
        let is_read = if output == Output::Json {
            // Round trips are measured all the time; a line for each would hide the changes.
            let lasting = without_rtt(&members);
            last.replace(lasting.clone()) == Some(lasting)
                || table::write(&mut guarded(stdout()), format!("{members}\n"))?
        } else {
            repaint(&text(http, &members, output).await)?
        };
        if !is_read {
            return Ok(ExitCode::SUCCESS);
        }
        tokio::time::sleep(WATCH).await;
    }
}

/// Print `text` in place of what the terminal shows. Return `false` if the reader has stopped reading.
pub(crate) fn repaint(text: &str) -> io::Result<bool> {
    let clear = if stdout().is_terminal() { CLEAR } else { "" };
    table::write(&mut stdout(), format!("{clear}{}", bruit_log::escape_directions(text)))
}

/// The members, and what those that do not answer were last known to hold.
async fn text(http: &Http, members: &Value, output: Output) -> String {
    // The members are worth showing even if the node cannot tell of copies.
    let copies =
        if output == Output::Json { Copies::default() } else { copies::all(http).await.unwrap_or_default() };
    let mut text = shown(members, &copies, output, wall_ms());
    let mut members = members["members"].as_array().into_iter().flatten();
    if output != Output::Json && members.any(|member| member["state"] != "alive") {
        // The members are worth showing even if the node cannot list its queues.
        let queues = queues::all(http).await.unwrap_or_default();
        for missing in queues.missing.iter().filter(|missing| !missing.unread().is_empty()) {
            text.push_str(&format!("{missing}\n"));
        }
    }
    text
}

fn without_rtt(members: &Value) -> Value {
    let mut lasting = members.clone();
    for member in lasting["members"].as_array_mut().into_iter().flatten() {
        member["rtt_us"] = Value::Null;
    }
    lasting
}

fn shown(members: &Value, copies: &Copies, output: Output, now_ms: u64) -> String {
    if output == Output::Json {
        return format!("{members:#}\n");
    }
    let mut heading = vec!["NODE", "STATE", "ADDRESS", "HOST", "ZONE", "VERSION", "RTT", "SINCE", "COPIES"];
    if output == Output::Wide {
        heading.extend(["CLIENTS", "HTTP", "QUIC", "REGION", "STARTS"]);
    }
    let mut table = Table::new(&heading);
    let copies = copies.by_node();
    let members: Vec<&Value> = members["members"].as_array().into_iter().flatten().collect();
    for member in &members {
        let copies =
            member["id"].as_str().and_then(|id| copies.get(&id.parse().ok()?)).cloned().unwrap_or_default();
        table.row(row(member, copies, output == Output::Wide, now_ms));
    }
    let alive = members.iter().filter(|member| member["state"] == "alive").count();
    format!("{}{alive} alive of {}\n", table.render(), members.len())
}

fn row(member: &Value, copies: String, wide: bool, now_ms: u64) -> Vec<String> {
    let text = |key: &str| member[key].as_str().unwrap_or_default().to_owned();
    let mark = if member["self"] == true { "*" } else { "" };
    let draining = if member["draining"] == true { ", draining" } else { "" };
    let since = member["since_ms"].as_u64().map(|since| now_ms.saturating_sub(since));
    let mut row = vec![
        text("id") + mark,
        text("state") + draining,
        text("gossip_address"),
        text("hostname"),
        text("topology_zone"),
        text("version"),
        member["rtt_us"].as_f64().map(|micros| format!("{:.1} ms", micros / 1000.0)).unwrap_or_default(),
        since.map(age).unwrap_or_default(),
        copies,
    ];
    if wide {
        let told = member["broadcast_addresses"][0].as_str().unwrap_or_default();
        let at = |port: &str| match member[port].as_u64() {
            Some(port @ 1..) if told.parse::<Ipv6Addr>().is_ok() => format!("[{told}]:{port}"),
            Some(port @ 1..) if !told.is_empty() => format!("{told}:{port}"),
            _ => String::new(),
        };
        let starts = member["generation"].as_u64().map(|count| count.to_string()).unwrap_or_default();
        row.extend([at("tcp_port"), at("http_port"), text("mesh_address"), text("topology_region"), starts]);
    }
    row
}

#[cfg(test)]
mod tests {
    use super::*;

    fn two() -> Value {
        serde_json::json!({ "node": "0a", "members": [
            { "id": "0a", "state": "alive", "gossip_address": "10.0.0.1:4160", "mesh_address": "10.0.0.1:4161",
              "broadcast_addresses": ["a.example", "10.0.0.1"], "hostname": "a", "tcp_port": 4150,
              "http_port": 0, "version": "1.2.3", "topology_zone": "z", "topology_region": "",
              "draining": false, "rtt_us": null, "since_ms": 1000, "generation": 3, "self": true },
            { "id": "0b", "state": "suspect", "gossip_address": "10.0.0.2:4160", "draining": true,
              "rtt_us": 1540, "since_ms": 999_000_000, "self": false },
        ]})
    }

    #[test]
    fn an_ipv6_address_is_shown_in_brackets() {
        let mut members = two();
        members["members"][0]["broadcast_addresses"][0] = "fd00::1".into();
        assert!(shown(&members, &Copies::default(), Output::Wide, 0).contains(" [fd00::1]:4150 "));
    }

    #[test]
    fn the_table_has_a_line_for_each_member_even_if_little_is_known_of_it() {
        let shown_lines = shown(&two(), &Copies::default(), Output::Table, 8_000_000);
        let lines: Vec<Vec<&str>> = shown_lines
            .lines()
            .map(|line| line.split("  ").filter(|c| !c.is_empty()).map(str::trim).collect())
            .collect();
        assert_eq!(
            lines[0],
            ["NODE", "STATE", "ADDRESS", "HOST", "ZONE", "VERSION", "RTT", "SINCE", "COPIES"]
        );
        assert_eq!(lines[1], ["0a*", "alive", "10.0.0.1:4160", "a", "z", "1.2.3", "-", "2 h", "-"]);
        assert_eq!(
            lines[2],
            ["0b", "suspect, draining", "10.0.0.2:4160", "-", "-", "-", "1.5 ms", "0 s", "-"]
        );
        assert_eq!(lines[3], ["1 alive of 2"]);
        let wide = shown(&two(), &Copies::default(), Output::Wide, 0);
        assert!(wide.contains("a.example:4150  -     10.0.0.1:4161  -       3"), "{wide}");
    }

    #[test]
    fn a_new_round_trip_is_no_change() {
        let (mut one, mut other) = (two(), two());
        other["members"][1]["rtt_us"] = 7.into();
        assert_eq!(without_rtt(&one), without_rtt(&other));
        one["members"][1]["state"] = "down".into();
        assert_ne!(without_rtt(&one), without_rtt(&other));
    }
}

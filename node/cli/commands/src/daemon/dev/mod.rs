//! `bruit dev`: run a mesh of several nodes in one process on loopback, to try bruit or to test a program.

mod chaos;
mod check;
mod command;
mod demonstration;
mod nodes;
mod work_log;

use std::{ffi::OsString, io::Write as _, net::SocketAddr, path::PathBuf, process::ExitCode};

use anyhow::{Context, anyhow};
use bruit_node::{LogControl, Ready};
use clap::Args;
use tokio::{runtime::Builder, select};

use self::nodes::{DataRoot, Nodes};
use super::serve;
use crate::{
    log,
    terminal::{exit::FAILED, table::Table},
};

/// Arguments of `bruit dev`.
#[derive(Debug, Args)]
#[command(
    after_help = "The nodes are complete: each has its own journal and talks to the others by gossip and \
    QUIC, on free ports of 127.0.0.1.\nFirst, a message is published on the first node and found through the \
    last one, with the time each step took."
)]
pub(crate) struct DevArgs {
    /// Number of nodes, 1 to 32
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=32))]
    nodes: u16,
    /// Directory for messages; by default a temporary one that is deleted at the end
    #[arg(long, value_name = "DIR")]
    data_path: Option<PathBuf>,
    /// Stop after the demonstration, with exit code 1 if it failed; with --chaos, stop after the plan
    #[arg(long)]
    once: bool,
    /// Log level of the nodes [default: warn; error with a command, fatal with --chaos]
    #[arg(long, value_name = "LEVEL", value_parser = ["debug", "info", "warn", "error", "fatal"])]
    log_level: Option<String>,
    /// TCP port of the first node; its HTTP port and those of the other nodes follow
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=65_000))]
    port: Option<u16>,
    /// Run this against the nodes, and exit with its code. It finds them in BRUIT_NODE, AMQP_URL, NSQD_TCP_ADDRESS and more: bruit help chaos
    #[arg(last = true)]
    command: Vec<OsString>,
    #[command(flatten)]
    chaos: chaos::ChaosArgs,
}

/// Run a mesh until a signal stops it.
///
/// # Errors
/// A node cannot start or has died, or the demonstration has failed with `--once`.
pub(crate) fn run(args: &DevArgs) -> anyhow::Result<ExitCode> {
    // Faults make the nodes warn and complain all the time.
    let usual = if args.chaos.plan.is_some() {
        "fatal"
    } else if args.command.is_empty() {
        "warn"
    } else {
        "error"
    };
    let set_level = log::start(&LogControl {
        level: args.log_level.as_deref().unwrap_or(usual).to_owned(),
        ..LogControl::default()
    })?;
    let mut budget = bruit_node::Config::default();
    let net = crate::daemon::descriptors::reserve(&mut budget);
    let mut limits = budget.limits;
    limits.max_connections = (limits.max_connections / usize::from(args.nodes)).max(1);
    let background = serve::background()?;
    let stopping = serve::watch_signals(&background)?;

    let root = DataRoot::new(args.data_path.as_deref())?;
    let runtime = Builder::new_current_thread().enable_all().build().context("cannot start the runtime")?;
    let outcome = runtime.block_on(async {
        if let Some(plan) = &args.chaos.plan {
            return chaos::run(args, plan, &root, stopping).await;
        }
        let mut nodes =
            Nodes::start(args.nodes, args.port, &root, limits, &net, &set_level, background.handle().clone())
                .await?;
        let ready = nodes.ready().to_vec();
        let outcome = select! {
            biased;
            // Stop as well if the sender is gone: no signal could stop the nodes any more.
            _ = stopping, if args.command.is_empty() => Ok(ExitCode::SUCCESS),
            died = nodes.died() => Err(died),
            shown = show(args, &ready, &root), if args.command.is_empty() => shown,
            code = command::run(&args.command, &ready), if !args.command.is_empty() => code,
        };
        if args.data_path.is_none() && args.log_level.is_none() {
            // The nodes would warn of unfinished messages, and ask to keep disks that are about to be deleted.
            set_level("error");
        }
        nodes.stop().await;
        outcome
    });
    background.shutdown_timeout(serve::LAST_OPERATIONS);
    outcome
}

/// Show the nodes and what they can do, then wait for a signal unless `--once` was given.
async fn show(args: &DevArgs, nodes: &[Ready], root: &DataRoot) -> anyhow::Result<ExitCode> {
    let count = args.nodes;
    say!("{count} nodes in one process, {root}\n\n{}", addresses(nodes)?);
    let outcome = demonstration::run(nodes).await;
    if args.once {
        return outcome.map(|()| ExitCode::SUCCESS);
    }
    if let Err(error) = outcome {
        // The running nodes may help to find out why.
        remark!("bruit: the demonstration failed: {error:#}");
    }
    crate::terminal::table::print(&ideas(nodes)?)?;
    // A reader of the output must not wait for the buffer to fill.
    if std::io::stdout().flush().is_err() {
        return Ok(ExitCode::from(FAILED));
    }
    std::future::pending().await
}

fn addresses(nodes: &[Ready]) -> anyhow::Result<String> {
    let mut table = Table::new(&["NODE", "ID", "TCP", "HTTP", "GOSSIP (UDP)", "QUIC (UDP)"]);
    for (number, ready) in (1..).zip(nodes) {
        let http = ready.http_address.ok_or_else(nothing_there)?;
        let mesh = ready.mesh.as_ref().ok_or_else(nothing_there)?;
        table.row([
            number.to_string(),
            ready.node_id.to_string(),
            ready.tcp_address.to_string(),
            http.to_string(),
            mesh.gossip.to_string(),
            mesh.mesh.to_string(),
        ]);
    }
    Ok(table.render())
}

/// Commands for the user to try.
fn ideas(nodes: &[Ready]) -> anyhow::Result<String> {
    let (Some(first), Some(last)) = (nodes.first(), nodes.last()) else {
        return Err(nothing_there());
    };
    let amqp = command::amqp_url(first.tcp_address);
    let [first, http] = [first, last].map(|node| node.http_address.ok_or_else(nothing_there));
    let (first, http, topic) = (first?, http?, demonstration::TOPIC);
    Ok(format!(
        "\nOpen http://{first}/ in a browser to see the mesh and publish, or try, in another terminal:\n\
        \x20 bruit members --node {http}\n\
        \x20 seq 1000 | bruit pub {topic} --node {first}\n\
        \x20 bruit lookup {topic} --node {http}\n\
        \x20 bruit tail {topic} -n 5 --node {http}\n\
        \x20 curl 'http://{http}/lookup?topic={topic}'\n\
         or give {http} to any NSQ consumer as its lookupd address, or {amqp} to any AMQP client. Ctrl-C ends the mesh.\n{}\n",
        map_at(first)
    ))
}

fn map_at(address: SocketAddr) -> String {
    format!("The map of the mesh is at http://{address}/ui/#/mesh")
}

fn nothing_there() -> anyhow::Error {
    anyhow!("a node runs without the addresses that it was told to take, which only a bug makes it do")
}

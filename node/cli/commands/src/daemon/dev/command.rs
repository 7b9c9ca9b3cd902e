//! `bruit dev -- COMMAND`: run the user's command against throw-away nodes.

use std::{
    ffi::OsString,
    io::{self, IsTerminal},
    net::SocketAddr,
    os::unix::process::ExitStatusExt,
    process::{Child, Command, ExitCode, ExitStatus},
    time::Duration,
};

use anyhow::{Context, Result};
use bruit_chaos::Ports;
use bruit_node::Ready;
use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    select,
    signal::unix::{SignalKind, signal},
    time::sleep,
};

use super::demonstration;
use crate::terminal::exit::FAILED;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A command that must not outlive its nodes.
struct Running(Child);

/// The command `words`, with the nodes' addresses in its environment. `None` if there are no words.
pub(super) fn with_addresses(words: &[OsString], nodes: &[Ports]) -> Option<Command> {
    let (name, arguments) = words.split_first()?;
    let all = |address: fn(&Ports) -> SocketAddr| {
        Vec::from_iter(nodes.iter().map(|it| address(it).to_string())).join(",")
    };
    let Ports { tcp, http } = nodes.first()?;

    let mut command = Command::new(name);
    command.args(arguments).envs([
        ("NSQD_TCP_ADDRESS", tcp.to_string()),
        ("NSQD_TCP_ADDRESSES", all(|node| node.tcp)),
        ("NSQD_HTTP_ADDRESS", http.to_string()),
        ("NSQLOOKUPD_HTTP_ADDRESS", http.to_string()),
        // Otherwise its clients would reach whatever the developer's own environment names.
        ("BRUIT_NODE", http.to_string()),
        ("BRUIT_NODES", all(|node| node.http)),
        ("AWS_ENDPOINT_URL_SQS", format!("http://{http}")),
        ("AMQP_URL", amqp_url(*tcp)),
        ("AMQP_URLS", Vec::from_iter(nodes.iter().map(|it| amqp_url(it.tcp))).join(",")),
    ]);
    Some(command)
}

/// It has no path, since some clients take a lone `/` for a virtual host with an empty name.
pub(super) fn amqp_url(tcp: SocketAddr) -> String {
    format!("amqp://{tcp}")
}

/// The exit code as a shell reports it.
pub(super) fn exit_code(status: ExitStatus) -> Option<u8> {
    u8::try_from(status.code().or(status.signal().map(|signal| 128 + signal))?).ok()
}

/// Run a command once the nodes know each other, and return its exit code. It keeps the terminal, so debuggers work.
///
/// # Errors
/// The nodes do not find each other, or the command cannot be started.
pub(super) async fn run(words: &[OsString], nodes: &[Ready]) -> Result<ExitCode> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    demonstration::until_joined(nodes).await?;
    let ports = Vec::from_iter(
        nodes.iter().filter_map(|it| Some(Ports { tcp: it.tcp_address, http: it.http_address? })),
    );
    let mut command = with_addresses(words, &ports).context("name a command")?;
    let child =
        command.spawn().with_context(|| format!("cannot start {}", command.get_program().display()))?;

    let mut running = Running(child);
    loop {
        if let Some(status) = running.0.try_wait()? {
            return Ok(exit_code(status).unwrap_or(FAILED).into());
        }
        // The nodes stay until the command has ended, so that a worker can finish its jobs.
        let passed_on = select! {
            biased;
            _ = terminate.recv() => Signal::TERM,
            // A terminal sends Ctrl-C to both processes.
            _ = interrupt.recv(), if !io::stdin().is_terminal() => Signal::INT,
            () = sleep(POLL_INTERVAL) => continue,
        };
        kill_process(Pid::from_child(&running.0), passed_on)?;
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // There is nothing to do about a command that cannot be killed.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

//! A node that runs from another bruit binary, as a child process. Its sockets and its disk are its own, so only
//! signals reach it.

use std::{
    collections::BTreeMap,
    io::{BufRead, BufReader},
    net::{Ipv4Addr, SocketAddr},
    os::unix::process::CommandExt,
    process::{Child, ChildStderr, Command, ExitStatus, Stdio},
    thread,
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use bruit_env::{exit::Exiting, real::Platform};
use bruit_node::Config;
use bruit_plans::fault::Kind;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::{
    select,
    sync::mpsc,
    time::{sleep, timeout},
};

use crate::{
    board::{Board, Conditions},
    plan::Binary,
};

/// The node listens at this address, on the port that its fault proxy has on 127.0.0.1. So it announces the port of its
/// fault proxy without knowing of it, and other nodes use that port as they do in production.
const INSIDE: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a node that has exited may take to close its log.
const LOG_TIMEOUT: Duration = Duration::from_secs(1);

/// A child process. Dropping it kills it.
struct Process<'a> {
    child: Child,
    board: &'a Board,
    node: usize,
}

/// What a node prints when it starts.
#[derive(Default)]
struct Greeting {
    id: String,
    /// By protocol.
    addresses: BTreeMap<String, SocketAddr>,
    last_line: String,
}

/// Run the node at position `node` until it is told to stop, as `bruit_node::run_with` does. `ready` gets its addresses for
/// HTTP and for gossip.
pub(crate) async fn run(
    (binary, config): (&Binary, &Config),
    board: &Board,
    node: usize,
    terminating: &Exiting,
    ready: impl FnOnce(SocketAddr, SocketAddr),
) -> Result<()> {
    let path = binary.path.display();
    Platform::NATIVE.hold_port((INSIDE, 0).into()).with_context(|| {
        format!("{path} needs the address {INSIDE}; on macOS, add it with `sudo ifconfig lo0 alias {INSIDE}`")
    })?;
    let mut child = command(binary, config).spawn().with_context(|| format!("cannot start {path}"))?;
    let (log, pid) = (child.stderr.take(), Pid::from_child(&child));
    let mut process = Process { child, board, node };
    board.now.lock().children.insert(node, pid);
    let mut lines = follow(log.context("it has no log")?)?;

    let mut greeting = Greeting::default();
    let life = async {
        let [tcp, http, gossip, quic] = loop {
            if let Some(addresses) = greeting.addresses() {
                break addresses;
            }
            let Some(line) = lines.recv().await else { return std::future::pending().await };
            greeting.read(line);
        };
        board.change(|now| {
            now.udp_ports.extend([(gossip.port(), node), (quic.port(), node)]);
            now.listening.insert(node, tcp);
            now.ids.insert(greeting.id.clone(), node);
        });
        ready(http, gossip);
        terminating.told().await;
        signal(&board.now.lock(), node, Signal::TERM);
        std::future::pending().await
    };
    let exit = async { anyhow::Ok((process.exited().await?, terminating.is_told())) };
    let (status, was_told) = select! {
        biased;
        exit = exit => exit?,
        never = life => never,
        never = follow_stalls(board, node) => never,
    };

    if !was_told {
        while let Ok(Some(line)) = timeout(LOG_TIMEOUT, lines.recv()).await {
            greeting.read(line);
        }
        bail!("{path} has ended by itself ({status}). {}", greeting.last_line);
    }
    ensure!(status.success(), "{path} did not stop in order ({status})");
    Ok(())
}

fn command(binary: &Binary, config: &Config) -> Command {
    let free = SocketAddr::from((INSIDE, 0));
    let gossip = SocketAddr::from((INSIDE, config.mesh.gossip_address.map_or(0, |address| address.port())));
    let flags = [
        ("tcp-address", SocketAddr::from((INSIDE, config.tcp_address.port())).to_string()),
        ("http-address", free.to_string()),
        ("gossip-address", gossip.to_string()),
        ("mesh-address", free.to_string()),
        ("broadcast-address", Ipv4Addr::LOCALHOST.to_string()),
        ("broadcast-http-port", config.broadcast_http_port.unwrap_or_default().to_string()),
        ("cluster-name", config.mesh.cluster_name.clone()),
        ("topology-zone", config.topology_zone.clone()),
        ("segment-size", config.journal.segment_size.to_string()),
        ("min-free-disk", config.journal.min_free_bytes.to_string()),
        ("log-level", "info".to_owned()),
        ("log-format", "text".to_owned()),
    ];
    let join = config.mesh.join.iter().map(|peer| ("join", peer.to_string()));

    let mut command = Command::new(&binary.path);
    command.args(flags.into_iter().chain(join).map(|(name, value)| format!("--{name}={value}")));
    command.arg("--data-path").arg(&config.data_path);
    // The user's own variables could make it join another mesh.
    command.env_clear().envs(binary.variables.iter().cloned());
    // Ctrl-C is for the run, which then stops its nodes.
    command.process_group(0).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    command
}

/// Read a log on a thread of its own. Errors are shown, as those of other nodes are, and other entries are dropped.
/// Return the lines that are no entries.
fn follow(log: ChildStderr) -> Result<mpsc::Receiver<String>> {
    let (sender, lines) = mpsc::channel(64);
    thread::Builder::new().name("log".to_owned()).spawn(move || {
        for line in BufReader::new(log).lines().map_while(Result::ok) {
            match line.split_whitespace().nth(1) {
                Some("ERROR") => eprintln!("{line}"),
                Some("WARN" | "INFO") => {}
                _ => drop(sender.try_send(line)),
            }
        }
    })?;
    Ok(lines)
}

impl Greeting {
    fn read(&mut self, line: String) {
        let words = Vec::from_iter(line.split_whitespace());
        match words.as_slice() {
            [protocol, "listening", "on", address, ..] => {
                self.addresses.extend(address.parse().map(|address| ((*protocol).to_owned(), address)));
            }
            [.., "node", id, "ready", "in", _, _] => self.id = (*id).to_owned(),
            _ => {}
        }
        self.last_line = line;
    }

    fn addresses(&self) -> Option<[SocketAddr; 4]> {
        let of = |protocol| self.addresses.get(protocol).copied();
        Some([of("TCP:")?, of("HTTP:")?, of("gossip:")?, of("QUIC:")?])
    }
}

impl Process<'_> {
    async fn exited(&mut self) -> Result<ExitStatus> {
        loop {
            {
                // Its number may go to another process at once, so no signal is sent in between.
                let mut now = self.board.now.lock();
                if let Some(status) = self.child.try_wait()? {
                    now.children.remove(&self.node);
                    return Ok(status);
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl Drop for Process<'_> {
    fn drop(&mut self) {
        self.board.change(|now| {
            now.children.remove(&self.node);
            now.listening.remove(&self.node);
        });
        // Both fail only if it is gone already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

async fn follow_stalls<Never>(board: &Board, node: usize) -> Never {
    let mut was_stalled = false;
    loop {
        board.until(|now| now.on_node(node, Kind::Stall).is_some() != was_stalled).await;
        let now = board.now.lock();
        was_stalled = now.on_node(node, Kind::Stall).is_some();
        stop_or_continue(&now, node);
    }
}

/// Stop the child process of a node, if it has one, while it stalls or its disk is copied. Otherwise let it go on.
pub(crate) fn stop_or_continue(now: &Conditions, node: usize) {
    let is_stopped = now.frozen == Some(node) || now.on_node(node, Kind::Stall).is_some();
    signal(now, node, if is_stopped { Signal::STOP } else { Signal::CONT });
}

fn signal(now: &Conditions, node: usize, signal: Signal) {
    if let Some(pid) = now.children.get(&node) {
        // It fails if the process has just exited.
        let _ = kill_process(*pid, signal);
    }
}

/// A child process calls itself by the name of this machine. Put the plan's names into an answer of a node.
pub(crate) fn rename_hosts(board: &Board, answer: &mut Value) {
    if board.now.lock().ids.is_empty() {
        return;
    }
    match answer {
        Value::Array(items) => items.iter_mut().for_each(|item| rename_hosts(board, item)),
        Value::Object(fields) => {
            let node = fields.get("node").and_then(|id| board.now.lock().ids.get(id.as_str()?).copied());
            if let Some((node, host)) = node.zip(fields.get_mut("host")) {
                *host = board.plan.nodes[node].0.as_str().into();
            }
            fields.values_mut().for_each(|field| rename_hosts(board, field));
        }
        _ => {}
    }
}

//! `bruit drain`: empty a node before it is retired.

use std::{
    fmt::{self, Display},
    io::{IsTerminal, Write, stderr},
    process::ExitCode,
    time::Duration,
};

use bruit_wire::{
    human::{self, counted},
    parse_duration,
};
use clap::Args;
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use crate::{
    client::{
        http::Http,
        node::NodeArgs,
        queues::{self, Queues, Unread},
    },
    terminal::exit::IN_PART,
};

/// How often `--wait` looks at what is left.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The status with which a node refuses to leave.
const CONFLICT: u16 = 409;
/// How often it says so where there is no terminal.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// Arguments of `bruit drain`.
#[derive(Debug, Args)]
#[command(
    after_help = "The node refuses publishes from now on, delivers its backlog to consumers on any node, and gives \
    the rest, history included, to other nodes. With --wait, the command shows what is left, and takes the node out of the mesh \
    as soon as nothing would be lost with its disk: it can be stopped then, and its disk thrown away. Messages that no \
    other node keeps (--copies 1, --topic-copies) stay until somebody reads them or empties their channel.\n\n\
    Exit codes: 0 done, 1 the node does not respond, 4 messages were left after --timeout."
)]
pub struct DrainArgs {
    /// Wait until its disk can go, then take it out of the mesh
    #[arg(long)]
    wait: bool,
    /// Wait no longer than this
    #[arg(long, value_name = "TIME", value_parser = parse_duration, requires = "wait")]
    timeout: Option<Duration>,
    /// Take publishes again
    #[arg(long, conflicts_with = "wait")]
    cancel: bool,
    #[command(flatten)]
    node: NodeArgs,
}

/// What would be lost with the node's disk, as it says itself.
#[derive(Debug, Default, Clone, Deserialize)]
#[serde(default)]
struct Handover {
    /// Messages, and how many of them are history.
    left: u64,
    history: u64,
    /// Bytes still to send.
    bytes_left: u64,
    /// Whether replicas have yet to confirm the history.
    auditing: bool,
    /// How many replicas have caught up, and how many are needed.
    complete: u64,
    wanted: u64,
    /// What the drain waits for, if it is not the transfer.
    waits_for: Option<String>,
    /// Whether `left` stands for no message.
    only_changes: bool,
}

/// Drain a node.
///
/// # Errors
/// The node cannot be reached, or refuses.
pub async fn run(args: &DrainArgs) -> anyhow::Result<ExitCode> {
    let http = args.node.http();
    http.post(if args.cancel { "/mesh/drain?cancel=1" } else { "/mesh/drain" }, b"")
        .await?
        .ensure_success()?;
    if args.cancel {
        say!("the node at {} takes publishes again", http.address());
        return Ok(ExitCode::SUCCESS);
    }
    if !args.wait {
        say!("the node at {} refuses publishes; {}", http.address(), left(&queues::all(&http).await?));
        return Ok(ExitCode::SUCCESS);
    }
    leave_when_safe(&http, args.timeout).await
}

/// Take a node that is being drained out of the mesh, once its disk can go.
async fn leave_when_safe(http: &Http, timeout: Option<Duration>) -> anyhow::Result<ExitCode> {
    let began = Instant::now();
    let (done, is_empty) = loop {
        let Some(done) = wait(http, began, timeout).await? else { return Ok(ExitCode::from(IN_PART)) };
        let is_empty = queues::all(http).await?.unread_here().is_empty();
        // A replica may have gone since the last answer.
        let answer = http.post("/mesh/leave?for_good=1&if_safe=1", b"").await?;
        if answer.status != CONFLICT {
            answer.ensure_success()?;
            break (done, is_empty);
        }
    };
    let state = match (is_empty, done.complete) {
        (true, _) => "is empty".to_owned(),
        (false, complete) => format!("has handed over everything to {}", counted(complete, "node")),
    };
    say!("the node at {} {state} and has left the mesh: stop it, and its disk can go", http.address());
    Ok(ExitCode::SUCCESS)
}

/// Do what `bruit drain --wait` does.
///
/// # Errors
/// As [`run`].
pub(crate) async fn retire(http: &Http) -> anyhow::Result<ExitCode> {
    http.post("/mesh/drain", b"").await?.ensure_success()?;
    leave_when_safe(http, None).await
}

/// Wait until nothing would be lost with the node's disk. Return `None` once `timeout` has passed since the wait `began`.
async fn wait(http: &Http, began: Instant, timeout: Option<Duration>) -> anyhow::Result<Option<Handover>> {
    let mut transfer = Transfer::default();
    let (is_terminal, mut said) = (stderr().is_terminal(), None);
    loop {
        let handover = Handover::deserialize(http.json("/mesh/drain").await?)?;
        let is_empty = handover.left == 0;
        let is_for_consumers =
            handover.wanted == 0 && handover.left > handover.history && handover.waits_for.is_none();
        let left = if !is_for_consumers {
            format!("{handover}{}", transfer.progress(began.elapsed(), handover.bytes_left))
        } else {
            left(&queues::all(http).await?)
        };
        let is_late = timeout.is_some_and(|timeout| began.elapsed() >= timeout);
        if is_terminal {
            begin_remark!("\r\x1b[K{left}");
            stderr().flush()?;
        } else if !is_empty && said.is_none_or(|at: Instant| is_late || at.elapsed() >= REPORT_INTERVAL) {
            remark!("{left}");
            said = Some(Instant::now());
        }
        if is_terminal && (is_empty || is_late) {
            remark!("");
        }
        if is_empty || is_late {
            return Ok(is_empty.then_some(handover));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Estimates how long a transfer will take.
#[derive(Default)]
struct Transfer {
    /// When it was first seen, and its size then.
    start: (Duration, u64),
    last: u64,
}

impl Transfer {
    /// Record that `bytes` are left at `now`, and describe the progress.
    fn progress(&mut self, now: Duration, bytes: u64) -> String {
        if bytes > std::mem::replace(&mut self.last, bytes) {
            self.start = (now, bytes);
        }
        let (since, total) = self.start;
        match total - bytes {
            _ if bytes == 0 => String::new(),
            0 => format!("; {} to send", human::bytes(bytes)),
            sent => {
                let left = (now - since).as_millis() as f64 * bytes as f64 / sent as f64;
                format!(
                    "; {} to send, about {} left",
                    human::bytes(bytes),
                    human::age((left as u64).max(1000))
                )
            }
        }
    }
}

impl Display for Handover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { left, history, bytes_left, auditing, complete, wanted, .. } = *self;
        if let Some(what) = &self.waits_for {
            let left = if self.only_changes { 0 } else { left };
            return write!(f, "{} left; waiting for {what}", counted(left, "message"));
        }
        match (left, complete < wanted) {
            (0, _) => f.write_str("no messages are left that only this node has"),
            (_, true) => {
                let left = counted(left, "message");
                write!(f, "{left} to hand over; {complete} of {wanted} other nodes have everything")
            }
            (_, false) if bytes_left > 0 || (auditing && left == history) => {
                write!(f, "{} of history to hand over", counted(history, "message"))
            }
            (_, false) if left == history => write!(
                f,
                "{} of history left that no other node has yet: it needs a replica with room, or a shorter `keep`",
                counted(history, "message")
            ),
            (_, false) => write!(f, "{} left of which no other node keeps copies", counted(left, "message")),
        }
    }
}

/// Say what the node still holds, and which of it nobody consumes.
fn left(queues: &Queues) -> String {
    let (here, stuck): (Unread, Unread) = (queues.unread_here(), queues.unread_of_nobody());
    match (here.is_empty(), stuck.is_empty()) {
        (true, _) => "no messages are left".to_owned(),
        (false, true) => format!("{} left", here.list("message")),
        (false, false) => format!("{} left; nobody consumes {}", here.list("message"), stuck.list("message")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_left_names_queues_without_consumers() {
        let mut document = queues::example();
        let text = |document: &serde_json::Value| left(&Queues::read(document).unwrap());
        assert_eq!(text(&document), "1,093 messages of orders/billing left");
        document["topics"][0]["channels"][0]["consumers"] = 0.into();
        let expected =
            "1,093 messages of orders/billing left; nobody consumes 1,093 messages of orders/billing";
        assert_eq!(text(&document), expected);
        assert_eq!(left(&Queues::default()), "no messages are left");
    }

    #[test]
    fn the_time_left_follows_from_the_rate_so_far() {
        let mut transfer = Transfer::default();
        let mut at = |seconds, bytes| transfer.progress(Duration::from_secs(seconds), bytes);
        assert_eq!(at(0, 0), "");
        assert_eq!(at(1, 500_000_000), "; 500 MB to send");
        assert_eq!(at(3, 400_000_000), "; 400 MB to send, about 8 s left");
        assert_eq!(at(4, 900_000_000), "; 900 MB to send");
    }
}

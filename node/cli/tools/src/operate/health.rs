//! `bruit health`: ask one of a node's probes, where there is no curl, or wait until it succeeds.

use std::{process::ExitCode, time::Duration};

use bruit_wire::parse_duration;
use clap::Args;
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use crate::{
    client::{http::Http, node::NodeArgs},
    terminal::{
        advice::pastable,
        exit::{UNHEALTHY, USAGE, stop},
        table,
    },
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How often a wait says what it is waiting for.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

/// Arguments of `bruit health`.
#[derive(Debug, Args)]
#[command(after_help = "Exit codes: 0 healthy, 1 the node does not respond, 5 the probe fails.")]
pub struct HealthArgs {
    /// live: the process responds; startup: it has found its mesh; ready: it also takes publishes; safe: any one node of the
    /// mesh can be stopped or lost now; empty: a sidecar's buffer holds nothing, so its disk can go
    #[arg(default_value = "ready", value_parser = ["live", "startup", "ready", "safe", "empty"])]
    probe: String,
    /// Ask again until the probe succeeds, also while the node does not respond
    #[arg(long)]
    wait: bool,
    /// Wait no longer than this
    #[arg(long, value_name = "TIME", value_parser = parse_duration, requires = "wait")]
    timeout: Option<Duration>,
    /// With safe: do not wait for nodes that have been away for this long. The others' copies of their messages still count
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    ignore_away: Option<Duration>,
    #[command(flatten)]
    node: NodeArgs,
}

/// Why a probe fails.
#[derive(Deserialize)]
pub(crate) struct Reason {
    pub(crate) code: String,
    pub(crate) message: String,
}

/// Why a probe has given no verdict.
pub(crate) enum Failure {
    /// Asking again may help.
    Unreachable(anyhow::Error),
    Refused(anyhow::Error),
}

type Outcome = Result<Vec<Reason>, Failure>;

/// Print `ok`, or why the probe fails.
///
/// # Errors
/// The node cannot be reached, or has no such probe.
pub async fn run(args: &HealthArgs) -> anyhow::Result<ExitCode> {
    let timeout = if args.wait { args.timeout } else { Some(Duration::ZERO) };
    let probe = match args.ignore_away {
        Some(away) if args.probe == "safe" => format!("safe?ignore_away={}ms", away.as_millis()),
        Some(_) => return Err(stop(USAGE, "--ignore-away goes only with the probe safe")),
        None => args.probe.clone(),
    };
    let http = args.node.http();
    let reasons = wait(timeout, async || ask(&http, &probe).await).await?;
    if reasons.is_empty() {
        return table::print("ok\n").map(|()| ExitCode::SUCCESS);
    }
    for reason in reasons {
        table::print(&format!("{}\n", pastable(&table::printable(&reason.message))))?;
    }
    Ok(ExitCode::from(UNHEALTHY))
}

/// Why a probe fails.
///
/// # Errors
/// The node cannot be reached, or refuses the question.
pub(crate) async fn ask(http: &Http, probe: &str) -> Outcome {
    #[derive(Deserialize)]
    struct Verdict {
        reasons: Vec<Reason>,
    }
    let answer = http.get(&format!("/health/{probe}")).await.map_err(Failure::Unreachable)?;
    let verdict: Verdict =
        serde_json::from_slice(&answer.body).map_err(|_| Failure::Refused(answer.refusal()))?;
    Ok(verdict.reasons)
}

/// Ask until there is no reason, and return those that are left after `timeout`.
///
/// # Errors
/// The node refuses the question, or cannot be reached in the end.
pub(crate) async fn wait(
    timeout: Option<Duration>,
    ask: impl AsyncFn() -> Outcome,
) -> anyhow::Result<Vec<Reason>> {
    let (began, mut reported) = (Instant::now(), Instant::now());
    loop {
        let outcome = match ask().await {
            Ok(reasons) => Ok(reasons),
            Err(Failure::Unreachable(error)) => Err(error),
            Err(Failure::Refused(error)) => return Err(error),
        };
        let awaited = match &outcome {
            Ok(reasons) => reasons.first().map(|reason| reason.message.clone()),
            Err(error) => Some(error.to_string()),
        };
        let Some(awaited) = awaited.filter(|_| timeout.is_none_or(|timeout| began.elapsed() < timeout))
        else {
            return outcome;
        };
        if reported.elapsed() >= REPORT_INTERVAL {
            remark!("waiting: {}", table::printable(&awaited));
            reported = Instant::now();
        }
        sleep(POLL_INTERVAL).await;
    }
}

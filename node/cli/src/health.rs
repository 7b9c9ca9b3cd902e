//! `bruit health`: ask one of a node's probes, where there is no curl.

use std::process::ExitCode;

use clap::Args;
use serde_json::Value;

use super::{UNHEALTHY, node::NodeArgs, table};

/// Arguments of `bruit health`.
#[derive(Debug, Args)]
#[command(after_help = "Exit codes: 0 healthy, 1 the node does not answer, 5 the probe fails.")]
pub(super) struct HealthArgs {
    /// live: the process answers; startup: it has found its mesh; ready: it also takes publishes
    #[arg(default_value = "ready", value_parser = ["live", "startup", "ready"])]
    probe: String,
    #[command(flatten)]
    node: NodeArgs,
}

/// Print `ok`, or why the probe fails.
///
/// # Errors
/// The node cannot be reached, or has no probes.
pub(super) async fn run(args: &HealthArgs) -> anyhow::Result<ExitCode> {
    let http = args.node.http();
    let answer = http.get(&format!("/health/{}", args.probe)).await?;
    let verdict: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
    let reasons = verdict["reasons"].as_array().ok_or_else(|| answer.refusal())?;
    if reasons.is_empty() {
        return table::print("ok\n");
    }
    for reason in reasons {
        table::print(&format!("{}\n", table::printable(reason["message"].as_str().unwrap_or_default())))?;
    }
    Ok(ExitCode::from(UNHEALTHY))
}

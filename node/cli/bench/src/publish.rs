//! `bruit bench pub`.

use std::time::Duration;

use anyhow::Result;
use clap::Args;

use super::{
    ServerArgs, clock,
    dialect::Protocol,
    process::Meter,
    publisher::{Pace, PublishArgs},
    report::Report,
};

/// Publishes as fast as acknowledgements come, or at a rate.
#[derive(Debug, Args)]
pub(super) struct PubArgs {
    #[command(flatten)]
    pub(super) server: ServerArgs,
    #[command(flatten)]
    publish: PublishArgs,
    /// Topic, or stream, to publish to
    #[arg(long, default_value = "bench")]
    topic: String,
    /// Messages to publish, rounded up to whole commands
    #[arg(long, default_value_t = 1_000_000, value_name = "N")]
    count: u64,
    /// Publishes for this long instead
    #[arg(long, conflicts_with = "count", value_name = "TIME", value_parser = bruit_wire::parse_duration)]
    duration: Option<Duration>,
    /// Messages a second over all connections, sent when due however slow the server is (--pipeline then does
    /// not apply); latencies count from the due time
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    rate: Option<u64>,
    /// What the server speaks
    #[arg(long, value_enum, default_value_t = Protocol::Nsq)]
    protocol: Protocol,
}

/// Run the benchmark and report the result.
///
/// # Errors
/// The server cannot be reached, refuses a message, or goes away.
pub(super) fn measure(args: &PubArgs) -> Result<Report> {
    let address = &args.server.nsqd_tcp_address;
    let mut publishers = args.publish.open(address, args.protocol, &args.topic, clock::run_id())?;
    // Protocols that can tell are asked before and after: every acknowledged message must be there.
    let held_before = publishers[0].held()?;
    let meter = Meter::start(&args.server.pid)?;
    let start = clock::now();
    let (count, pace) = match (args.rate, args.duration) {
        (Some(rate), duration) => {
            let count = duration.map_or(args.count, |duration| (duration.as_secs_f64() * rate as f64) as u64);
            (count, Pace::Scheduled { rate, start, answer_pause: Duration::ZERO })
        }
        (None, Some(duration)) => (args.count, Pace::Until(start + duration)),
        (None, None) => (args.count, Pace::Pipelined),
    };
    let published = args.publish.run(publishers, count, pace)?;
    let seconds = published.last.saturating_duration_since(start).as_secs_f64();
    let mut report = Report::new("pub", describe(args), (published.messages, "message"), seconds, &meter)?;
    report.latency = published.latencies.summary();
    report.latency_is =
        if args.rate.is_some() { "due time to acknowledgement" } else { "command to acknowledgement" };
    report.lateness = published.lateness.summary();
    if let Some(before) = held_before {
        let one = PublishArgs { connections: 1, ..args.publish };
        let mut asking = one.open(address, args.protocol, &args.topic, 0)?;
        let after = asking[0].held()?.unwrap_or_default();
        let expected = before + published.messages;
        if after != expected {
            report.faults.push(format!("the server has {after} messages where {expected} are due"));
        }
    }
    Ok(report)
}

fn describe(args: &PubArgs) -> String {
    let PublishArgs { size, connections, batch, pipeline, write_each, tls } = &args.publish;
    let command = match (args.protocol, batch) {
        (Protocol::Nsq, 1) => "PUB".to_owned(),
        (Protocol::Nsq, _) => format!("MPUB x{batch}"),
        (Protocol::Http, 1) => "/pub".to_owned(),
        (Protocol::Http, _) => format!("/mpub x{batch}"),
        (Protocol::Redis, _) => "XADD".to_owned(),
        (Protocol::Nats, _) => "JetStream PUB".to_owned(),
    };
    let pace =
        args.rate.map_or_else(|| format!("{pipeline} in flight each"), |rate| format!("{rate} a second"));
    let writes = if *write_each { ", one write each" } else { "" };
    let tls = if *tls { ", TLS" } else { "" };
    format!("{command}, {size} B, {connections} connections, {pace}{writes}{tls}")
}

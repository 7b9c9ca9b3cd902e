//! `bruit bench flow`.

use std::time::Duration;

use anyhow::Result;
use clap::Args;

use super::{
    ServerArgs, clock,
    consumer::{Channel, ConsumerProtocol, drain_during},
    process::Meter,
    publisher::{Pace, PublishArgs},
    report::Report,
};

/// Publishes and consumes at once until all has arrived everywhere. Figures are per published message,
/// however many channels deliver it.
#[derive(Debug, Args)]
pub(super) struct FlowArgs {
    #[command(flatten)]
    pub(super) server: ServerArgs,
    /// Where the consumers connect, if not where messages are published: another node of the mesh
    #[arg(long, value_name = "HOST:PORT")]
    consume_from: Option<String>,
    #[command(flatten)]
    publish: PublishArgs,
    /// Topic; a new one unless it is given
    #[arg(long)]
    topic: Option<String>,
    /// Channels, each of which receives every message
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1000))]
    channels: u32,
    /// Connections that consume each channel
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1000))]
    consumers: u32,
    /// Messages that may be in flight to each consumer
    #[arg(long, default_value_t = 2500, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    rdy: u64,
    /// Messages to publish, rounded up to whole commands
    #[arg(long, default_value_t = 1_000_000, value_name = "N")]
    count: u64,
    /// How long nothing may come before the rest counts as missing
    #[arg(long, default_value = "10s", value_name = "TIME", value_parser = bruit_wire::parse_duration)]
    idle_timeout: Duration,
    /// What the server speaks
    #[arg(long, value_enum, default_value_t = ConsumerProtocol::Nsq)]
    protocol: ConsumerProtocol,
}

/// Run the benchmark and report the result.
///
/// # Errors
/// The server cannot be reached, refuses, or goes away.
pub(super) fn measure(args: &FlowArgs) -> Result<Report> {
    let run = clock::run_id();
    let topic = args.topic.clone().unwrap_or_else(|| format!("bench-{run:08x}"));
    let messages = args.publish.shares(args.count).iter().sum::<u64>() * u64::from(args.publish.batch);
    let channels = open_channels(args, &topic, run, messages)?;
    let publishers = args.publish.open(&args.server.nsqd_tcp_address, args.protocol.into(), &topic, run)?;
    let meter = Meter::start(&args.server.pid)?;
    let start = clock::now();
    let publish = || args.publish.run(publishers, args.count, Pace::Pipelined);
    let (published, consumed) = drain_during(channels, None, publish)?;
    let last = consumed.iter().filter_map(|consumed| consumed.last).max().unwrap_or(start);
    let seconds = last.saturating_duration_since(start).as_secs_f64();
    let mut report = Report::new("flow", describe(args), (messages, "message"), seconds, &meter)?;
    report.latency = published.latencies.summary();
    report.latency_is = "command to acknowledgement";
    for consumed in consumed {
        report.add_channel(consumed.tally.verdict(Some(messages)));
    }
    Ok(report)
}

/// Subscribe to every channel before anything is published, so that each channel receives everything.
fn open_channels(args: &FlowArgs, topic: &str, run: u32, messages: u64) -> Result<Vec<Channel>> {
    let address = args.consume_from.as_ref().unwrap_or(&args.server.nsqd_tcp_address);
    let open = |number| {
        let mut channel = Channel::new(messages, args.idle_timeout);
        for _ in 0..args.consumers {
            channel.subscribe(
                address,
                args.protocol,
                (topic, &format!("bench-{number}")),
                args.rdy,
                Some(run),
            )?;
        }
        Ok(channel)
    };
    (0..args.channels).map(open).collect()
}

fn describe(args: &FlowArgs) -> String {
    let PublishArgs { size, connections, batch, pipeline, .. } = &args.publish;
    let command = if *batch == 1 { "PUB".to_owned() } else { format!("MPUB x{batch}") };
    let (channels, consumers, rdy) = (args.channels, args.consumers, args.rdy);
    format!(
        "{command}, {size} B, {connections} publishers with {pipeline} in flight each, to {channels} channels \
         with {consumers} consumers of RDY {rdy} each"
    )
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::{
        super::fake_broker::{FakeBroker, Fault},
        *,
    };

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: FlowArgs,
    }

    fn flow(fault: Fault, line: &str) -> Report {
        let broker = FakeBroker::start(fault);
        let fixed = ["flow", "--nsqd-tcp-address", &broker.address, "--idle-timeout", "300ms"];
        measure(&Line::parse_from(fixed.into_iter().chain(line.split(' '))).args).unwrap()
    }

    #[test]
    fn an_honest_broker_passes_on_every_channel() {
        for line in ["--count 1000 --channels 3", "--count 1000 --batch 7 --pipeline 2 --write-each"] {
            let report = flow(Fault::None, line);
            assert_eq!(report.faults, [""; 0], "{line}");
            assert!(report.count >= 1000 && report.per_second > 0.0);
            for channel in &report.channels {
                assert_eq!((channel.distinct, channel.received), (report.count, report.count));
                assert_eq!(channel.publishers.len(), 2);
            }
        }
    }

    #[test]
    fn a_broker_that_breaks_its_promise_is_found_out() {
        for (fault, missing, repeated, damaged, shared_ids) in [
            (Fault::Lose, 10, 0, 0, 0),
            (Fault::Repeat, 0, 10, 0, 0),
            (Fault::Damage, 10, 0, 10, 0),
            (Fault::SameId, 0, 0, 0, 10),
        ] {
            let report = flow(fault, "--count 100 --batch 10 --connections 1");
            let channel = &report.channels[0];
            assert_eq!(
                (channel.missing, channel.repeated, channel.damaged, channel.shared_ids),
                (missing, repeated, damaged, shared_ids),
                "{fault:?}"
            );
            assert_eq!(report.faults.len(), 1, "{fault:?}");
        }
    }
}

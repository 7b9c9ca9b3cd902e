//! `bruit bench e2e`: latency from publish to delivery, at a fixed rate.

use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;

use super::{
    ServerArgs, clock,
    consumer::{Channel, ConsumerProtocol, Timing, drain_during},
    join_all,
    process::Meter,
    publisher::{Pace, PublishArgs},
    report::Report,
};

/// How often to look for acknowledgements, which are not timed here.
const ANSWER_PAUSE: Duration = Duration::from_millis(2);

/// Publishes at a rate and measures from the time at which each message was due until it arrives, so that a
/// server (or a generator) that falls behind is not flattered.
#[derive(Debug, Args)]
pub(super) struct E2eArgs {
    #[command(flatten)]
    pub(super) server: ServerArgs,
    /// Where the consumers connect, if not where messages are published: another node of the mesh
    #[arg(long, value_name = "HOST:PORT")]
    consume_from: Option<String>,
    /// Topic; a new one unless it is given
    #[arg(long)]
    topic: Option<String>,
    /// Messages a second
    #[arg(long, default_value_t = 1000, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    rate: u64,
    /// How long to measure
    #[arg(long, default_value = "10s", value_name = "TIME", value_parser = bruit_wire::parse_duration)]
    duration: Duration,
    /// How long to run before measuring
    #[arg(long, default_value = "2s", value_name = "TIME", value_parser = bruit_wire::parse_duration)]
    warm_up: Duration,
    /// Size of a message's body, 32 bytes or more
    #[arg(long, default_value = "200", value_name = "SIZE", value_parser = crate::size)]
    size: usize,
    /// Connections that publish, in turn
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=64))]
    connections: u32,
    /// Messages that may be in flight to the consumer
    #[arg(long, default_value_t = 2500, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    rdy: u64,
    /// Count the remaining messages as missing after this long without one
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
pub(super) fn measure(args: &E2eArgs) -> Result<Report> {
    let run = clock::run_id();
    let topic = args.topic.clone().unwrap_or_else(|| format!("bench-{run:08x}"));
    let total = ((args.warm_up + args.duration).as_secs_f64() * args.rate as f64) as u64;
    let measured = (args.duration.as_secs_f64() * args.rate as f64) as u64;
    ensure!(measured > 0, "--rate and --duration leave no message to measure");
    let publish = PublishArgs {
        size: args.size,
        connections: args.connections,
        batch: 1,
        pipeline: 1000,
        write_each: false,
        tls: false,
    };
    let address = &args.server.nsqd_tcp_address;
    let mut channel = Channel::new(total, args.idle_timeout);
    let consume_from = args.consume_from.as_ref().unwrap_or(address);
    channel.subscribe(consume_from, args.protocol, (&topic, "bench"), args.rdy, Some(run))?;
    let publishers = publish.open(address, args.protocol.into(), &topic, run)?;
    // The threads need a moment to start; without it the first messages would be late.
    let start = clock::now() + Duration::from_millis(50);
    let measured_from = start + args.warm_up;
    let pace = Pace::Scheduled { rate: args.rate, start, answer_pause: ANSWER_PAUSE };
    let timing = Some(Timing { start, measured_from });
    let ((published, meter), mut consumed) = drain_during(vec![channel], timing, || {
        std::thread::scope(|scope| {
            let publishing = scope.spawn(|| publish.run(publishers, total, pace));
            clock::sleep_until(measured_from, false);
            let meter = Meter::start(&args.server.pid);
            Ok((join_all(vec![publishing])?.remove(0), meter?))
        })
    })?;
    let consumed = consumed.remove(0);

    let E2eArgs { rate, size, rdy, warm_up, .. } = args;
    let what = format!("PUB, {size} B, {rate} a second, RDY {rdy}, after a warm-up of {warm_up:?}");
    let seconds = consumed.last.map_or(Duration::ZERO, |last| last.saturating_duration_since(measured_from));
    let mut report = Report::new("e2e", what, (measured, "message"), seconds.as_secs_f64(), &meter)?;
    report.latency = consumed.latencies.summary();
    report.latency_is = "due time to arrival";
    report.lateness = published.lateness.summary();
    report.add_channel(consumed.tally.verdict(Some(total)));
    Ok(report)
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
        args: E2eArgs,
    }

    fn measured(fault: Fault) -> Report {
        let broker = FakeBroker::start(fault);
        let line = "e2e --rate 2000 --duration 200ms --warm-up 100ms --idle-timeout 300ms --connections 2";
        let address = ["--nsqd-tcp-address", &broker.address];
        measure(&Line::parse_from(line.split(' ').chain(address)).args).unwrap()
    }

    #[test]
    fn every_message_after_the_warm_up_is_timed() {
        let report = measured(Fault::None);
        assert_eq!(report.faults, [""; 0]);
        assert_eq!((report.count, report.channels[0].distinct), (400, 600));
        let latency = report.latency.unwrap();
        assert_eq!(latency.count, 400);
        assert!(latency.p50_us <= latency.p99_us && latency.p99_us <= latency.max_us, "{latency}");
        assert_eq!(report.lateness.unwrap().count, 600);
    }

    #[test]
    fn lost_messages_are_told() {
        assert_eq!(measured(Fault::Lose).channels[0].missing, 60);
    }
}

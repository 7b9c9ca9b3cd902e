//! `/stats` as text, in the columns that existing scripts expect.

use std::{
    fmt::{self, Display, Write},
    iter,
    time::{Duration, SystemTime},
};

use bruit_config::{BRUIT_VERSION, NSQ_VERSION};
use bruit_delivery::client::ClientStats;
use bruit_parts::stats::Figures;
use bruit_relay::LinkReport;
use bruit_watch::watch::rows::{ChannelRow, Latency, TopicRow};
use futures_util::{Stream, stream};
use jiff::Timestamp;

use super::{GO_MEMORY, NodeFigures, unix_seconds};

/// The parts of the answer, with the names of Go's memory figures if `memory` is set.
pub fn render(
    figures: Figures<impl IntoIterator<Item = TopicRow>>,
    memory: bool,
) -> impl Stream<Item = Vec<u8>> {
    let Figures { node, topics, producers } = figures;
    let mut topics = topics.into_iter().flatten().peekable();
    let head = part(|out| write_head(out, &node, memory, topics.peek().is_some()));
    let tail = part(|out| write_tail(out, &node, &producers));
    let topics = topics.map(move |topic| part(|out| write_topic(out, &topic, node.now)));
    stream::iter(iter::once(head).chain(topics).chain([tail]))
}

fn part(write: impl FnOnce(&mut String) -> fmt::Result) -> Vec<u8> {
    let mut out = String::new();
    // Writing to a string cannot fail.
    let _ = write(&mut out);
    out.into_bytes()
}

fn write_head(out: &mut String, node: &NodeFigures, memory: bool, has_topics: bool) -> fmt::Result {
    writeln!(out, "nsqd v{NSQ_VERSION} (built w/bruit-{BRUIT_VERSION})")?;
    writeln!(out, "start_time {}", rfc3339(node.started))?;
    writeln!(out, "uptime {}", GoDuration(node.uptime))?;
    writeln!(out, "\nHealth: {}", node.health())?;
    if memory {
        writeln!(out, "\nMemory:")?;
        for name in GO_MEMORY.iter().chain(&["gc_total_runs"]) {
            writeln!(out, "   {name:<25}\t0")?;
        }
    }
    out.write_str(if has_topics { "\nTopics:" } else { "\nTopics: None\n" })
}

fn write_tail(out: &mut String, node: &NodeFigures, producers: &[ClientStats]) -> fmt::Result {
    match producers {
        [] => writeln!(out, "\nProducers: None")?,
        producers => {
            writeln!(out, "\nProducers:")?;
            producers.iter().try_for_each(|client| write_producer(out, client, node.now))?;
        }
    }
    if node.copies.is_empty() { Ok(()) } else { writeln!(out, "\nCopies: {}", node.copies) }
}

fn write_topic(out: &mut String, topic: &TopicRow, now: SystemTime) -> fmt::Result {
    let stats = &topic.local.stats;
    writeln!(
        out,
        "\n{}[{:<15}] depth: {:<5} be-depth: {:<5} msgs: {:<8} e2e%: {}",
        if stats.paused { "*P " } else { "   " },
        topic.topic,
        topic.depth,
        stats.backend_depth,
        stats.message_count,
        percentiles(topic.local.latency.as_ref()),
    )?;
    topic.channels.iter().try_for_each(|channel| write_channel(out, channel, now))
}

fn write_channel(out: &mut String, channel: &ChannelRow, now: SystemTime) -> fmt::Result {
    let stats = &channel.local.stats;
    writeln!(
        out,
        "{}[{:<25}] depth: {:<5} be-depth: {:<5} inflt: {:<4} def: {:<4} re-q: {:<5} timeout: {:<5} \
         msgs: {:<8} e2e%: {}",
        if stats.paused { "   *P " } else { "      " },
        channel.channel,
        channel.depth,
        stats.backend_depth,
        channel.in_flight,
        channel.deferred,
        stats.requeue_count,
        stats.timeout_count,
        stats.message_count,
        percentiles(channel.local.latency.as_ref()),
    )?;
    let elsewhere = channel.waiting_elsewhere();
    if elsewhere > 0 {
        writeln!(out, "        {elsewhere} more messages wait on other nodes; bruit channels adds them up")?;
    }
    let mut clients = channel.local.clients.iter().flatten();
    clients.try_for_each(|client| write_consumer(out, "V2", client, now))?;
    channel.local.relay_clients.iter().try_for_each(|client| write_consumer(out, "relay to", client, now))?;
    channel.local.links.iter().try_for_each(|link| write_link(out, link))
}

/// The latencies of the quantiles, formatted like nsqd's.
fn percentiles(latency: Option<&Latency>) -> String {
    let shown = latency.into_iter().flat_map(|latency| &latency.quantiles).map(|(_, value)| {
        let (mut value, mut unit) = (*value as f64, "ns");
        for larger in ["us", "ms", "s"] {
            if value > 1000.0 {
                (value, unit) = (value / 1000.0, larger);
            }
        }
        format!("{value:.1}{unit}")
    });
    shown.collect::<Vec<_>>().join(", ")
}

fn write_consumer(out: &mut String, kind: &str, client: &ClientStats, now: SystemTime) -> fmt::Result {
    writeln!(
        out,
        "        [{kind} {:<21}] state: {} inflt: {:<4} rdy: {:<4} fin: {:<8} re-q: {:<8} msgs: {:<8} connected: {}",
        identity(client),
        client.state,
        client.in_flight_count,
        client.ready_count,
        client.finish_count,
        client.requeue_count,
        client.message_count,
        connected(client, now),
    )
}

/// Write a link to another node, in the columns of a consumer.
fn write_link(out: &mut String, link: &LinkReport) -> fmt::Result {
    writeln!(
        out,
        "        [relay {:<18}] state: {} inflt: {:<4} credit: {:<4} fin: {:<8} waiting: {:<8} msgs: {:<8} \
         rtt: {} node: {}",
        link.address,
        link.state,
        link.in_flight,
        link.credit,
        link.finished,
        link.waiting,
        link.received,
        link.rtt.map_or_else(|| "-".to_owned(), |rtt| GoDuration(rtt).to_string()),
        link.node,
    )
}

fn write_producer(out: &mut String, client: &ClientStats, now: SystemTime) -> fmt::Result {
    let total: u64 = client.pub_counts.iter().map(|(_, count)| count).sum();
    let topics: Vec<_> = client.pub_counts.iter().map(|(topic, count)| format!("{topic}={count}")).collect();
    writeln!(
        out,
        "   [V2 {:<21}] msgs: {total:<8} topics: {} connected: {}",
        identity(client),
        topics.join(","),
        connected(client, now),
    )
}

/// Host, port and user agent, without control characters. The client chooses host and user agent, and the reader's
/// terminal would obey control characters in them.
fn identity(client: &ClientStats) -> String {
    let port = client.remote_address.rsplit_once(':').map_or("", |(_, port)| port);
    let said = format!("{}:{port} {}", client.hostname, client.user_agent);
    let sets_direction = |c| matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    said.replace(|c: char| c.is_control() || sets_direction(c), "\u{fffd}")
}

fn connected(client: &ClientStats, now: SystemTime) -> GoDuration {
    let since = now.duration_since(client.connected).unwrap_or_default();
    GoDuration(Duration::from_secs(since.as_secs()))
}

/// A duration in Go's format: `7m8.766760254s`, `1.5ms`, `0s`.
struct GoDuration(Duration);

impl Display for GoDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.0.as_secs();
        let nanos = self.0.subsec_nanos();
        if seconds == 0 {
            return match nanos {
                0 => f.write_str("0s"),
                1..1_000 => write!(f, "{nanos}ns"),
                1_000..1_000_000 => write!(f, "{}µs", decimal(u64::from(nanos), 3)),
                _ => write!(f, "{}ms", decimal(u64::from(nanos), 6)),
            };
        }
        if seconds >= 3600 {
            write!(f, "{}h", seconds / 3600)?;
        }
        if seconds >= 60 {
            write!(f, "{}m", seconds / 60 % 60)?;
        }
        write!(f, "{}s", decimal(seconds % 60 * 1_000_000_000 + u64::from(nanos), 9))
    }
}

/// `value / 10^places`, without trailing zeros.
fn decimal(value: u64, places: u32) -> String {
    let scale = 10_u64.pow(places);
    let fraction = format!("{:0width$}", value % scale, width = places as usize);
    let text = format!("{}.{fraction}", value / scale);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// A time in UTC, to the second.
fn rfc3339(time: SystemTime) -> String {
    Timestamp::from_second(unix_seconds(time) as i64).unwrap_or_default().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::figures::example;
    use bruit_replication::ReplicationReport;

    fn render(figures: &example::Example, memory: bool) -> String {
        example::joined(super::render(figures.clone(), memory))
    }

    #[test]
    fn latencies_have_the_unit_that_suits_them() {
        let quantiles = vec![(1.0, 2_500_000_000), (0.99, 3_440_000), (0.95, 1_500), (0.5, 0)];
        assert_eq!(percentiles(Some(&Latency { count: 9, quantiles })), "2.5s, 3.4ms, 1.5us, 0.0ns");
        assert_eq!(percentiles(None), "");
    }

    #[test]
    fn the_whole_text_is_as_nsqd_prints_it() {
        let expected = "\
nsqd v1.3.0 (built w/bruit-VERSION)
start_time 2026-11-21T06:26:44Z
uptime 7m8.766760254s

Health: OK

Memory:
   heap_objects             \t0
   heap_idle_bytes          \t0
   heap_in_use_bytes        \t0
   heap_released_bytes      \t0
   gc_pause_usec_100        \t0
   gc_pause_usec_99         \t0
   gc_pause_usec_95         \t0
   next_gc_bytes            \t0
   gc_total_runs            \t0

Topics:
   [t              ] depth: 0     be-depth: 0     msgs: 1001     e2e%: 
   *P [s                        ] depth: 7     be-depth: 0     inflt: 216  def: 0    re-q: 0     timeout: 0     msgs: 1001     e2e%: 
        [V2 h2:46524 u/2         ] state: 3 inflt: 1    rdy: 1    fin: 0        re-q: 0        msgs: 1        connected: 1m1s

Producers:
   [V2 h1:46508 u/1         ] msgs: 3        topics: t=3 connected: 1m1s
";
        let shown = render(&example::figures(), true);
        assert_eq!(shown, expected.replace("VERSION", BRUIT_VERSION));
    }

    #[test]
    fn a_link_is_a_line_below_the_consumers() {
        let mut figures = example::figures();
        let mut unmeasured = example::link();
        unmeasured.rtt = None;
        figures.topics.as_mut().unwrap()[0].channels[0].local.links = vec![example::link(), unmeasured];
        let shown = render(&figures, true);
        let lines: Vec<&str> = shown.lines().skip_while(|line| !line.contains("[V2 h2:")).collect();
        assert_eq!(
            lines[1],
            "        [relay 127.0.0.1:4161    ] state: open inflt: 3    credit: 50   fin: 17       waiting: 4        \
             msgs: 20       rtt: 180µs node: 0000000000000002"
        );
        assert!(lines[2].contains(" rtt: - node: "), "{}", lines[2]);
    }

    #[test]
    fn copies_are_a_line_at_the_end() {
        let mut figures = example::figures();
        figures.node.copies =
            ReplicationReport { wanted: 2, have: 1, at_risk: 9, ..ReplicationReport::default() };
        let shown = render(&figures, true);
        assert!(shown.ends_with("\n\nCopies: 1 of 2, 9 messages at risk\n"), "{shown}");
    }

    #[test]
    fn empty_sections_say_none() {
        let mut figures = example::figures();
        figures.topics = None;
        figures.producers.clear();
        let shown = render(&figures, false);
        assert!(shown.ends_with("\nHealth: OK\n\nTopics: None\n\nProducers: None\n"), "{shown}");
    }

    #[test]
    fn what_clients_say_of_themselves_cannot_steer_a_terminal() {
        let mut figures = example::figures();
        figures.producers[0].user_agent = "\x1b[2J\nx".to_owned();
        assert!(render(&figures, true).contains("[V2 h1:46508 \u{fffd}[2J\u{fffd}x"));
    }

    #[test]
    fn durations_are_printed_as_go_prints_them() {
        for (nanos, expected) in [
            (0, "0s"),
            (1, "1ns"),
            (1_500, "1.5µs"),
            (1_000_000, "1ms"),
            (999_999_999, "999.999999ms"),
            (1_000_000_000, "1s"),
            (10_050_000_000, "10.05s"),
            (60_000_000_000, "1m0s"),
            (3_600_000_000_001, "1h0m0.000000001s"),
            (90_061_000_000_000, "25h1m1s"),
        ] {
            assert_eq!(GoDuration(Duration::from_nanos(nanos)).to_string(), expected);
        }
    }
}

//! The lines sent to statsd (protocol.md, "statsd"), and the datagrams that hold them. Pure.

use std::{collections::BTreeMap, fmt::Write};

use bruit_push::PushFigures;
use bruit_watch::watch::rows::{Latency, TopicRow};

use crate::figures::{
    GO_MEMORY,
    exposition::Kind,
    latency_name,
    series::{CHANNEL, Figure, TOPIC, has_kind},
};

/// The values of each queue at the last pass, to compute differences. Queues that are gone are forgotten at the next.
pub(super) type Counters = BTreeMap<(String, String), Vec<u64>>;

/// The datagrams of one pass: whole lines, at most `size` bytes in total, unless a single line is longer.
pub(super) fn datagrams(
    prefix: &str,
    size: usize,
    (rows, pushes): (&[TopicRow], &[PushFigures]),
    memory: bool,
    counters: &mut Counters,
) -> Vec<String> {
    let mut packer = Packer { prefix, size, datagrams: Vec::new(), line: String::new() };
    let before = std::mem::take(counters);
    for row in rows {
        let (name, key) = (format!("topic.{}", row.topic), (row.topic.clone(), String::new()));
        let values = packer.figures(&name, &TOPIC, row, before.get(&key));
        counters.insert(key, values);
        packer.latency(&name, row.local.latency.as_ref());
        for channel in &row.channels {
            let name = format!("{name}.channel.{}", without_stars(&channel.channel));
            let key = (row.topic.clone(), channel.channel.clone());
            let figures =
                Vec::from_iter(CHANNEL.into_iter().filter(|(_, kind, ..)| has_kind(channel, *kind)));
            let values = packer.figures(&name, &figures, channel, before.get(&key));
            counters.insert(key, values);
            packer.latency(&name, channel.local.latency.as_ref());
        }
    }
    for PushFigures { topic, channel, requests, .. } in pushes {
        let name = format!("topic.{}.channel.{channel}.push", without_stars(topic));
        for (status, count) in requests {
            // No channel's name has a blank.
            let key = (topic.clone(), format!("{channel} {status}"));
            let before = before.get(&key).and_then(|values| values.first().copied()).unwrap_or_default();
            packer.line(&name, &status.to_string(), count.saturating_sub(before), 'c');
            counters.insert(key, vec![*count]);
        }
    }
    if memory {
        GO_MEMORY.iter().for_each(|name| packer.line("mem", name, 0, 'g'));
        packer.line("mem", "gc_runs", 0, 'c');
    }
    packer.datagrams
}

/// Graphite would take a `*` for a pattern of its own.
fn without_stars(name: &str) -> String {
    name.replace('*', "_")
}

/// The prefix of all lines. `%s` in `pattern` stands for the node's address, with `_` for the characters that
/// graphite takes for separators.
pub(super) fn prefix(pattern: &str, address: &str, port: u16) -> String {
    let node: String = format!("{address}:{port}").replace(['.', ':'], "_");
    let mut prefix = pattern.replace("%s", &node);
    if !prefix.is_empty() && !prefix.ends_with('.') {
        prefix.push('.');
    }
    prefix
}

struct Packer<'a> {
    prefix: &'a str,
    size: usize,
    datagrams: Vec<String>,
    line: String,
}

impl Packer<'_> {
    /// Add a line for each figure of a queue, and return their values.
    fn figures<S>(&mut self, name: &str, all: &[Figure<S>], row: &S, before: Option<&Vec<u64>>) -> Vec<u64> {
        for (at, (metric, kind, _, value)) in all.iter().enumerate() {
            let (now, before) = (value(row), before.map_or(0, |before| before[at]));
            match kind {
                // A queue that was deleted and created again starts from zero.
                Kind::Counter => self.line(name, metric, now.checked_sub(before).unwrap_or(now), 'c'),
                Kind::Gauge => self.line(name, metric, now, 'g'),
            }
        }
        all.iter().map(|(.., value)| value(row)).collect()
    }

    fn latency(&mut self, name: &str, latency: Option<&Latency>) {
        for (quantile, value) in latency.into_iter().flat_map(|latency| &latency.quantiles) {
            self.line(name, &latency_name(*quantile), *value, 'g');
        }
    }

    fn line(&mut self, name: &str, metric: &str, value: u64, kind: char) {
        self.line.clear();
        // Writing to a string cannot fail.
        let _ = writeln!(self.line, "{}{name}.{metric}:{value}|{kind}", self.prefix);
        match self.datagrams.last_mut() {
            Some(last) if last.len() + self.line.len() <= self.size => last.push_str(&self.line),
            _ => self.datagrams.push(self.line.clone()),
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use bruit_broker::{ChannelStats, TopicStats};
    use bruit_watch::watch::rows::{ChannelRow, LocalChannel, LocalTopic};

    fn row() -> TopicRow {
        let latency = |quantiles| Some(Latency { count: 1, quantiles });
        let stats = ChannelStats { message_count: 5, requeue_count: 1, ..ChannelStats::default() };
        let local =
            LocalChannel { stats, latency: latency(vec![(1.0, 7), (0.99, 6)]), ..LocalChannel::default() };
        let channels =
            vec![ChannelRow { channel: "c".to_owned(), consumers: 2, local, ..ChannelRow::default() }];
        let stats = TopicStats { message_count: 10, message_bytes: 100, ..TopicStats::default() };
        let local = LocalTopic { stats, durability: "fsync", latency: latency(vec![(0.5, 9)]) };
        TopicRow { topic: "a.b".to_owned(), depth: 3, channels, local, ..TopicRow::default() }
    }

    #[test]
    fn lines_are_those_of_nsqd() {
        let mut counters = Counters::default();
        let first = datagrams("nsq.h_1.", 10_000, (&[row()], &[]), true, &mut counters).concat();
        let expected = "nsq.h_1.topic.a.b.message_count:10|c\n\
            nsq.h_1.topic.a.b.message_bytes:100|c\n\
            nsq.h_1.topic.a.b.depth:3|g\n\
            nsq.h_1.topic.a.b.backend_depth:0|g\n\
            nsq.h_1.topic.a.b.e2e_processing_latency_50:9|g\n\
            nsq.h_1.topic.a.b.channel.c.message_count:5|c\n\
            nsq.h_1.topic.a.b.channel.c.depth:0|g\n\
            nsq.h_1.topic.a.b.channel.c.backend_depth:0|g\n\
            nsq.h_1.topic.a.b.channel.c.in_flight_count:0|g\n\
            nsq.h_1.topic.a.b.channel.c.deferred_count:0|g\n\
            nsq.h_1.topic.a.b.channel.c.requeue_count:1|c\n\
            nsq.h_1.topic.a.b.channel.c.timeout_count:0|c\n\
            nsq.h_1.topic.a.b.channel.c.clients:2|g\n\
            nsq.h_1.topic.a.b.channel.c.e2e_processing_latency_100:7|g\n\
            nsq.h_1.topic.a.b.channel.c.e2e_processing_latency_99:6|g\n\
            nsq.h_1.mem.heap_objects:0|g\n";
        assert!(first.starts_with(expected), "{first}");
        assert!(first.ends_with("nsq.h_1.mem.next_gc_bytes:0|g\nnsq.h_1.mem.gc_runs:0|c\n"), "{first}");
    }

    #[test]
    fn counters_are_differences_and_start_anew_with_a_name() {
        let mut counters = Counters::default();
        let mut told = |rows: &[TopicRow]| datagrams("", 10_000, (rows, &[]), false, &mut counters).concat();
        told(&[row()]);
        let mut more = row();
        more.local.stats.message_count = 12;
        more.channels[0].local.stats.requeue_count = 4;
        let second = told(&[more]);
        assert!(second.contains("topic.a.b.message_count:2|c\n"), "{second}");
        assert!(
            second.contains(".c.requeue_count:3|c\n") && second.contains(".c.message_count:0|c\n"),
            "{second}"
        );
        let mut anew = row();
        anew.local.stats.message_count = 4;
        assert!(told(&[anew]).contains("topic.a.b.message_count:4|c\n"));
        assert_eq!(told(&[]), "");
        assert!(told(&[row()]).contains("topic.a.b.message_count:10|c\n"));
    }

    #[test]
    fn no_line_is_split_and_no_datagram_is_too_large() {
        let whole = datagrams("p.", usize::MAX, (&[row()], &[]), true, &mut Counters::default()).concat();
        let datagrams = datagrams("p.", 90, (&[row()], &[]), true, &mut Counters::default());
        assert!(datagrams.len() > 5 && datagrams.iter().all(|datagram| datagram.len() <= 90));
        assert!(datagrams.iter().all(|datagram| datagram.ends_with('\n')));
        assert_eq!(datagrams.concat(), whole);
    }

    #[test]
    fn the_prefix_names_the_node() {
        assert_eq!(prefix("nsq.%s", "127.0.0.1", 4151), "nsq.127_0_0_1_4151.");
        assert_eq!(prefix("x.", "h", 1), "x.");
        assert_eq!(prefix("", "h", 1), "");
    }
}

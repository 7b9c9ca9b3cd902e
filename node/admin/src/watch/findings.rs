//! Current problems as sentences, for the web UI, `bruit doctor` and events.

use std::collections::BTreeMap;

use bruit_config::Alarms;
use bruit_wire::human::{bytes, count, rate, span};

use super::{
    report::DeadLetters,
    rows::{ChannelRow, ClientRow, TopicRow, Trouble},
    snapshot::{Finding, NodeRow, Severity, Snapshot},
};

/// A consumer is slow if it holds a message for longer than this, and ten times longer than the others.
const SLOW_MS: u64 = 1_000;
/// Clocks may be this far apart; an answer takes up to a second.
const SKEW_MS: u64 = 2_000;
/// Two versions are usual while a mesh is upgraded.
const UPGRADE_MS: u64 = 86_400_000;

impl Snapshot {
    /// Find what is wrong, and name the nodes that have not run long enough to know.
    pub(crate) fn diagnose(&mut self, alarms: &Alarms) {
        self.topics.iter_mut().for_each(|topic| topic.diagnose(alarms));
        self.findings = findings(self);
        let answered = self.nodes.iter().filter(|node| node.has_answered());
        let unsettled = answered.filter(|node| node.figures.uptime_s < alarms.settled.as_secs());
        self.unsettled = unsettled.map(|node| node.host.clone()).collect();
        if self.unsettled.is_empty() {
            for topic in &self.topics {
                let new = topic.channels.iter().filter(|row| row.unsettled);
                self.unsettled
                    .extend(new.map(|row| format!("the consumers of {}/{}", topic.topic, row.channel)));
            }
        }
    }
}

/// The worst first, then the newest.
fn findings(mesh: &Snapshot) -> Vec<Finding> {
    let mut found: Vec<Finding> = mesh.nodes.iter().flat_map(|node| of_node(mesh, node)).collect();
    found.extend(other_versions(mesh));
    found.extend(mesh.topics.iter().flat_map(of_topic));
    found.extend(mesh.letters.iter().filter(|dead| dead.count > dead.before).map(of_dead_letters));
    found.sort_by_key(|finding| (finding.severity, finding.for_ms.unwrap_or(u64::MAX)));
    found
}

fn of_node(mesh: &Snapshot, node: &NodeRow) -> Vec<Finding> {
    let finding = |severity, kind: &str, says: String, for_ms| Finding {
        severity,
        kind: kind.to_owned(),
        trouble: None,
        at: vec!["mesh".to_owned(), node.id.clone()],
        what: node.host.clone(),
        says,
        for_ms,
    };
    if node.state == "down" {
        let mut says = "is down.".to_owned();
        if let Some((host, messages)) = serving(mesh, &node.id) {
            says.push_str(&format!(" {host} hands out its {} unread messages.", count(messages)));
        }
        if node.lost > 0 {
            says.push_str(&format!(" At least {} unread messages come back with it.", count(node.lost)));
        }
        return vec![finding(Severity::Bad, "down", says, Some(mesh.now_ms.saturating_sub(node.since_ms)))];
    }
    if !node.has_answered() {
        return Vec::new();
    }
    let mut found = Vec::new();
    let figures = &node.figures;
    if let Some(why) = &figures.refusing {
        found.push(finding(Severity::Bad, "refusing", format!("refuses publishes: {why}."), None));
    } else if let Some(free) = figures.free_bytes.filter(|free| *free < 2 * figures.min_free_bytes) {
        let least = bytes(figures.min_free_bytes);
        let says = format!("has {} left on its disk. It refuses publishes below {least}.", bytes(free));
        found.push(finding(Severity::Warn, "disk_low", says, None));
    }
    let apart = mesh.now_ms.abs_diff(figures.now_ms);
    if figures.now_ms > 0 && apart > SKEW_MS {
        let way = if figures.now_ms > mesh.now_ms { "ahead of" } else { "behind" };
        let says =
            format!("has a clock {} {way} this node's. Delayed messages come early or late.", span(apart));
        found.push(finding(Severity::Warn, "clock", says, None));
    }
    found
}

/// The replica that serves an absent node, and how many messages it has. If there are several, the one with most.
fn serving<'a>(mesh: &'a Snapshot, id: &str) -> Option<(&'a str, u64)> {
    let owners = mesh.nodes.iter().flat_map(|node| node.copies.owners.iter().map(move |owner| (node, owner)));
    let served = owners.filter(|(_, owner)| owner.handed_out && owner.messages > 0);
    let served = served.filter(|(_, owner)| owner.node.to_string() == id);
    served.map(|(node, owner)| (node.host.as_str(), owner.messages)).max_by_key(|(_, messages)| *messages)
}

/// Nodes that were left out of an upgrade.
fn other_versions(mesh: &Snapshot) -> Option<Finding> {
    let mut versions: BTreeMap<&str, Vec<&NodeRow>> = BTreeMap::new();
    for node in mesh.nodes.iter().filter(|node| node.has_answered() && !node.version.is_empty()) {
        versions.entry(&node.version).or_default().push(node);
    }
    let usual = versions.iter().max_by_key(|(_, nodes)| nodes.len()).map(|(version, _)| *version)?;
    let (version, nodes) = versions.iter().find(|(version, _)| **version != usual)?;
    let node = nodes.first()?;
    let youngest = mesh.nodes.iter().map(|node| mesh.now_ms.saturating_sub(node.since_ms)).min()?;
    (youngest > UPGRADE_MS).then(|| Finding {
        severity: Severity::Warn,
        kind: "version".to_owned(),
        trouble: None,
        at: vec!["mesh".to_owned(), node.id.clone()],
        what: node.host.clone(),
        says: format!("runs version {version}, most others {usual}."),
        for_ms: Some(youngest),
    })
}

/// Only dead letters from the last hour are a finding.
fn of_dead_letters(dead: &DeadLetters) -> Finding {
    let DeadLetters { topic, channel, count: all, before, .. } = dead;
    let noun = if *all == 1 { "dead letter" } else { "dead letters" };
    let new = if *before > 0 { format!(", {} of them new", count(all - before)) } else { String::new() };
    Finding {
        severity: Severity::Warn,
        kind: "dead_letters".to_owned(),
        trouble: None,
        at: vec!["letters".to_owned(), topic.clone(), channel.clone()],
        what: format!("{topic} / {channel}"),
        says: format!("has {} {noun}{new}.", count(*all)),
        for_ms: None,
    }
}

fn of_topic(topic: &TopicRow) -> Vec<Finding> {
    let finding = |channel: Option<&str>, trouble, says, for_ms| Finding {
        severity: Severity::Warn,
        kind: Trouble::name(trouble).to_owned(),
        trouble: Some(trouble),
        at: ["topics", &topic.topic].into_iter().chain(channel).map(str::to_owned).collect(),
        what: [&*topic.topic].into_iter().chain(channel).collect::<Vec<_>>().join(" / "),
        says,
        for_ms,
    };
    let TopicRow { trouble: outside, depth, oldest_ms, .. } = *topic;
    let outside = outside
        .map(|trouble| finding(None, trouble, format!("has no channel. {}", waiting(depth)), oldest_ms));
    let inside = topic.channels.iter().filter_map(|row| {
        let trouble = row.trouble?;
        let (says, for_ms) = match trouble {
            Trouble::Unread => {
                (format!("has no consumer. {}", waiting(row.depth)), row.idle_ms.or(row.oldest_ms))
            }
            Trouble::Failing => (failing(row), row.oldest_ms),
            Trouble::Behind => (behind(topic, row), row.oldest_ms),
        };
        Some(finding(Some(&row.channel), trouble, says, for_ms))
    });
    outside.into_iter().chain(inside).collect()
}

fn failing(row: &ChannelRow) -> String {
    let culprit = row.clients().iter().find(|client| client.fails).map(ClientRow::name);
    if row.finished_lately == 0 {
        let who = culprit.map_or_else(
            || "Its consumers fail every message".to_owned(),
            |name| format!("{name} requeues every message"),
        );
        return format!("falls behind. {who} and finishes none.");
    }
    let share = row.failed_lately * 100 / (row.failed_lately + row.finished_lately);
    let deferred = match row.deferred {
        0 => String::new(),
        1 => " 1 message is deferred.".to_owned(),
        deferred => format!(" {} messages are deferred.", count(deferred)),
    };
    format!("gets {share} % of its messages back from {}.{deferred}", culprit.unwrap_or("its consumers"))
}

fn behind(topic: &TopicRow, channel: &ChannelRow) -> String {
    let why = culprit(channel.clients()).unwrap_or_else(|| match channel.out_per_s {
        0.0 => "Its consumers finish nothing.".to_owned(),
        out => format!("{} messages come and {} go each second.", rate(topic.published_per_s), rate(out)),
    });
    format!("falls behind. {why}")
}

impl ClientRow {
    /// The client id, or else the address.
    fn name(&self) -> &str {
        if self.id.is_empty() { &self.address } else { &self.id }
    }
}

/// The consumer that holds a channel up.
fn culprit(clients: &[ClientRow]) -> Option<String> {
    let takes = |client: &ClientRow| client.takes_ms.unwrap_or(u64::MAX);
    let slowest = clients.iter().max_by_key(|client| takes(client)).filter(|client| client.in_flight > 0)?;
    let name = slowest.name();
    let Some(slow) = slowest.takes_ms else {
        let held = match slowest.in_flight {
            1 => "a message".to_owned(),
            held => format!("{} messages", count(held)),
        };
        return Some(format!("{name} holds {held} and finishes none."));
    };
    let others = clients.iter().filter(|client| !std::ptr::eq(*client, slowest)).map(takes).max();
    match others {
        Some(others) if slow > SLOW_MS && slow > 10 * others.max(1) => {
            Some(format!("{name} takes {} for a message, the others up to {}.", span(slow), span(others)))
        }
        None if slow > SLOW_MS => Some(format!("{name} takes {} for a message.", span(slow))),
        _ => None,
    }
}

fn waiting(messages: u64) -> String {
    if messages == 1 { "1 message waits.".to_owned() } else { format!("{} messages wait.", count(messages)) }
}

#[cfg(test)]
mod tests {
    use bruit_gossip::NodeId;

    use super::{super::rows::ChannelDetail, *};
    use bruit_replication::{Owner, ReplicationReport};

    fn told(snapshot: &Snapshot) -> Vec<String> {
        let mut snapshot = snapshot.clone();
        snapshot.diagnose(&Alarms::default());
        snapshot.findings.into_iter().map(|finding| format!("{} {}", finding.what, finding.says)).collect()
    }

    fn falling() -> ChannelRow {
        ChannelRow {
            channel: "invoices".into(),
            depth: 5_000,
            in_flight: 10,
            out_per_s: 20.0,
            oldest_ms: Some(90_000),
            idle_ms: Some(0),
            served_ms: Some(90_000),
            change_per_s: Some(25.0),
            finished_lately: 6_000,
            ..ChannelRow::default()
        }
    }

    fn consumed(row: ChannelRow, clients: Vec<ClientRow>) -> ChannelRow {
        ChannelRow { detail: Some(ChannelDetail { clients, ..ChannelDetail::default() }), ..row }
    }

    fn with(channel: ChannelRow) -> Snapshot {
        let topic = TopicRow {
            topic: "orders".into(),
            published_per_s: 45.0,
            channel_count: 1,
            channels: vec![channel],
            ..TopicRow::default()
        };
        Snapshot { topics: vec![topic], now_ms: 2 * UPGRADE_MS, ..Snapshot::default() }
    }

    #[test]
    fn a_mesh_that_is_well_has_no_findings() {
        assert!(told(&Snapshot::default()).is_empty());
        assert!(told(&with(ChannelRow::default())).is_empty());
        let mut paused = falling();
        paused.paused = true;
        assert!(told(&with(paused)).is_empty());
    }

    #[test]
    fn a_channel_that_falls_behind_names_the_consumer_that_holds_it_up() {
        assert_eq!(
            told(&with(falling())),
            ["orders / invoices falls behind. 45 messages come and 20 go each second."]
        );
        let client =
            |id: &str, takes_ms| ClientRow { id: id.into(), in_flight: 5, takes_ms, ..ClientRow::default() };
        let clients = vec![client("a", Some(67)), client("b", Some(8_100))];
        let slow = told(&with(consumed(falling(), clients)));
        assert_eq!(
            slow,
            ["orders / invoices falls behind. b takes 8.1 s for a message, the others up to 67 ms."]
        );
        let stuck = told(&with(consumed(falling(), vec![client("a", None)])));
        assert_eq!(stuck, ["orders / invoices falls behind. a holds 5 messages and finishes none."]);
    }

    #[test]
    fn consumers_that_fail_are_named_with_the_part_that_comes_back() {
        let failing = |finished_lately, deferred, clients: &[&str]| {
            let row = ChannelRow { failed_lately: 792, finished_lately, deferred, ..falling() };
            let client = |id: &&str| ClientRow { id: (*id).to_owned(), fails: true, ..ClientRow::default() };
            told(&with(consumed(row, clients.iter().map(client).collect())))
        };
        for (told, says) in [
            (
                failing(2_376, 792, &["a"]),
                "gets 25 % of its messages back from a. 792 messages are deferred.",
            ),
            (failing(2_376, 0, &[]), "gets 25 % of its messages back from its consumers."),
            (failing(0, 1, &["a"]), "falls behind. a requeues every message and finishes none."),
        ] {
            assert_eq!(told, [format!("orders / invoices {says}")]);
        }
    }

    #[test]
    fn queues_that_nobody_reads_are_named_with_what_waits() {
        let row = ChannelRow { idle_ms: None, oldest_ms: Some(1_200_000), ..falling() };
        let mut mesh = with(row);
        assert_eq!(told(&mesh), ["orders / invoices has no consumer. 5,000 messages wait."]);
        let topic = &mut mesh.topics[0];
        topic.channels.clear();
        (topic.channel_count, topic.depth, topic.oldest_ms) = (0, 1, Some(1_200_000));
        assert_eq!(told(&mesh), ["orders has no channel. 1 message waits."]);
    }

    #[test]
    fn nodes_that_have_just_started_are_named_as_not_knowing_yet() {
        let mut mesh =
            Snapshot { nodes: vec![NodeRow::default(), NodeRow::default()], ..Snapshot::default() };
        mesh.nodes[0].figures.uptime_s = 60;
        mesh.nodes[1].host = "h2".into();
        mesh.diagnose(&Alarms::default());
        assert_eq!((mesh.findings.len(), mesh.unsettled), (0, vec!["h2".to_owned()]));
    }

    #[test]
    fn dead_letters_are_told_while_they_are_new() {
        let letters = |count, before| DeadLetters {
            topic: "orders".into(),
            channel: "mail".into(),
            count,
            before,
            ..DeadLetters::default()
        };
        let told = |letters| told(&Snapshot { letters: vec![letters], ..Snapshot::default() });
        assert_eq!(told(letters(312, 0)), ["orders / mail has 312 dead letters."]);
        assert_eq!(told(letters(2, 1)), ["orders / mail has 2 dead letters, 1 of them new."]);
        assert!(told(letters(312, 312)).is_empty());
    }

    #[test]
    fn a_node_that_is_down_is_named_with_who_serves_its_messages() {
        let id = NodeId::new(3);
        let owner = |messages| Owner { node: id, host: "h3".into(), messages, handed_out: true };
        let server = |host: &str, messages| {
            let copies = ReplicationReport { owners: vec![owner(messages)], ..ReplicationReport::default() };
            NodeRow { host: host.into(), state: "alive".into(), copies, ..NodeRow::default() }
        };
        let down =
            NodeRow { id: id.to_string(), host: "h3".into(), state: "down".into(), ..NodeRow::default() };
        let mesh =
            Snapshot { nodes: vec![server("h1", 5), server("h2", 4_113), down], ..Snapshot::default() };
        assert_eq!(told(&mesh), ["h3 is down. h2 hands out its 4,113 unread messages."]);
    }

    #[test]
    fn nodes_that_are_down_come_first() {
        let mut mesh = with(falling());
        let down = NodeRow { host: "h3".into(), state: "down".into(), lost: 1_204, ..NodeRow::default() };
        let mut full = NodeRow { host: "h1".into(), state: "alive".into(), ..NodeRow::default() };
        full.figures.free_bytes = Some(900_000_000);
        full.figures.min_free_bytes = 512_000_000;
        mesh.nodes = vec![full, down];
        let told = told(&mesh);
        assert_eq!(told[0], "h3 is down. At least 1,204 unread messages come back with it.");
        assert_eq!(told[2], "h1 has 900 MB left on its disk. It refuses publishes below 512 MB.");
    }
}

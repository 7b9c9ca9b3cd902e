//! The conditions that are about queues: they are read in time, and have no new dead letters.

use bruit_config::Alarms;
use bruit_push::TroubledPush;
use bruit_wire::human::{count, rate, span};

use super::Outcome;
use crate::watch::{
    broadcast::{is_broadcast, shown_name},
    findings::{Finding, Severity},
    report::DeadLetters,
    rows::{ChannelRow, ClientRow, Reason, TopicRow, Trouble},
    snapshot::Snapshot,
};

/// A consumer is slow if it holds a message for longer than this, and ten times longer than the others.
const SLOW_MS: u64 = 1_000;

/// The nodes that have not run long enough to know whether queues are read in time, or else such consumers.
pub(super) fn unsettled(mesh: &Snapshot, alarms: &Alarms) -> Vec<String> {
    let young = mesh.answering().filter(|node| node.figures.uptime_s < alarms.settled.as_secs());
    let mut unsettled: Vec<String> = young.map(|node| node.host.clone()).collect();
    if unsettled.is_empty() {
        for topic in &mesh.topics {
            let new = topic.channels.iter().filter(|row| row.unsettled);
            unsettled.extend(new.map(|row| format!("the consumers of {}/{}", topic.label(), row.channel)));
        }
    }
    unsettled
}

pub(super) fn consumed(mesh: &Snapshot, outcome: &mut Outcome) {
    outcome.findings.extend(mesh.topics.iter().flat_map(of_topic));
    for node in mesh.answering() {
        if let Some((first, queues)) = longest(&node.figures.paused_pushes) {
            let says = format!("cannot push {queues} to {}: {}.", first.server, first.error);
            outcome.lapse(node.finding(Severity::Warn, "push_paused", says, Some(first.for_ms)));
        }
        if let Some((first, queues)) = longest(&node.figures.failing_pushes) {
            let says = format!("has failed to push {queues} to {}: {}.", first.server, first.error);
            outcome.lapse(node.finding(Severity::Warn, "push_failing", says, Some(first.for_ms)));
        }
    }
    if !mesh.unsettled.is_empty() {
        outcome.unsettled.push(format!("{} started just now", mesh.unsettled.join(", ")));
    }
}

/// The push that has been in trouble for longest, and words for all. A pattern may match thousands of topics.
fn longest(pushes: &[TroubledPush]) -> Option<(&TroubledPush, String)> {
    let first = pushes.iter().max_by_key(|push| push.for_ms)?;
    let others = if pushes.len() > 1 { format!(" and {} more", pushes.len() - 1) } else { String::new() };
    Some((first, format!("{}/{}{others}", first.topic, first.channel)))
}

pub(super) fn dead_letters(mesh: &Snapshot, outcome: &mut Outcome) {
    outcome.findings.extend(mesh.letters.iter().filter(|dead| dead.count > dead.before).map(of_dead_letters));
}

/// Only dead letters from the last hour are a finding.
fn of_dead_letters(dead: &DeadLetters) -> Finding {
    let DeadLetters { topic, channel, count: all, before, .. } = dead;
    let noun = if *all == 1 { "dead letter" } else { "dead letters" };
    let new = if *before > 0 { format!(", {} of them new", count(all - before)) } else { String::new() };
    Finding {
        severity: Severity::Warn,
        kind: "dead_letters".to_owned(),
        at: vec!["letters".to_owned(), topic.clone(), channel.clone()],
        what: format!("{topic} / {channel}"),
        says: format!("has {} {noun}{new}.", count(*all)),
        ..Finding::default()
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
        ..Finding::default()
    };
    let TopicRow { trouble: outside, depth, oldest_ms, .. } = *topic;
    let outside = outside.map(|trouble| {
        let says =
            format!("has no channel. {} If it needs no channel, set the policy unclaimed.", waiting(depth));
        finding(None, trouble, says, oldest_ms)
    });
    let inside = topic.troubled_channels().map(|(row, trouble)| {
        let (says, for_ms) = match trouble {
            Trouble::Unread => {
                (format!("has no consumer. {}", waiting(row.depth)), row.idle_ms.or(row.oldest_ms))
            }
            Trouble::Failing if row.reason() == Some(Reason::EarlierHome) => (gated(row), row.oldest_ms),
            Trouble::Failing => (joined(failing(row), row.explanation()), row.oldest_ms),
            Trouble::Behind => (behind(topic, row), row.oldest_ms),
        };
        finding(Some(shown_name(&row.channel)), trouble, joined(says, which_broadcast(topic, row)), for_ms)
    });
    outside.into_iter().chain(inside).collect()
}

/// Name the broadcast channel that a finding describes. Nodes report only a few of them, so the others cannot be counted.
fn which_broadcast(topic: &TopicRow, row: &ChannelRow) -> Option<String> {
    is_broadcast(&row.channel).then(|| {
        let alike = topic.channels.iter().filter(|it| it.trouble == row.trouble && is_broadcast(&it.channel));
        let others = if alike.count() > 1 { ", and others have the same trouble" } else { "" };
        format!("That is {}{others}.", row.channel)
    })
}

/// Behind a gate, sound consumers get little else than the few messages that keep it closed.
fn gated(row: &ChannelRow) -> String {
    format!("{} Some messages fail and are retried.", joined("falls behind.".to_owned(), row.explanation()))
}

fn failing(row: &ChannelRow) -> String {
    let named = Vec::from_iter(suspects(row.clients()).filter(|client| client.fails).map(ClientRow::name));
    let failing = row.screen().map_or(0, |detail| detail.failing);
    // To name one of several would send people after the wrong cause.
    let culprits = match &named[..] {
        [name] if failing == 1 => name.clone(),
        _ if failing < 2 => "its consumers".to_owned(),
        _ if failing >= row.consumers => format!("all {failing} consumers"),
        _ => format!("{failing} of its {} consumers", row.consumers),
    };
    if row.finished_lately == 0 {
        return match named.first().filter(|_| failing == 1) {
            Some(name) if row.timeout_count > row.requeue_count => {
                format!("falls behind. {name} lets its messages time out and finishes none.")
            }
            Some(name) => format!("falls behind. {name} requeues every message and finishes none."),
            None => "falls behind. Its consumers fail every message and finish none.".to_owned(),
        };
    }
    let share = row.failed_lately * 100 / (row.failed_lately + row.finished_lately);
    let deferred = match row.deferred {
        0 => String::new(),
        1 => " 1 message is deferred.".to_owned(),
        deferred => format!(" {} messages are deferred.", count(deferred)),
    };
    format!("gets {share} % of its messages back from {culprits}.{deferred}")
}

fn behind(topic: &TopicRow, channel: &ChannelRow) -> String {
    if let Some(explanation) = channel.explanation() {
        // Whoever holds the older message of a key is worth naming. A limit is no consumer's fault.
        let holder = culprit(channel.clients()).filter(|_| channel.reason() == Some(Reason::OwnKey));
        return joined(format!("falls behind. {explanation}"), holder);
    }
    let why = culprit(channel.clients()).unwrap_or_else(|| match channel.out_per_s {
        0.0 => "Its consumers finish nothing.".to_owned(),
        out => format!("{} messages come and {} go each second.", rate(topic.published_per_s), rate(out)),
    });
    let unsorted = if channel.is_beyond_sorting {
        " Its backlog is too scattered to sort, so old messages come first."
    } else {
        ""
    };
    format!("falls behind. {why}{unsorted}")
}

impl ClientRow {
    /// The client id, or else the address. A worker chooses its own name, so its token's identity follows.
    fn name(&self) -> String {
        let Self { id, host, address, identity, via, .. } = self;
        if address.starts_with("push:") {
            format!("{host}'s application")
        } else if !via.is_empty() && !identity.is_empty() && id == host {
            format!("{id} ({identity})")
        } else {
            if id.is_empty() { address } else { id }.clone()
        }
    }
}

/// The clients that a finding may name.
fn suspects(clients: &[ClientRow]) -> impl Iterator<Item = &ClientRow> {
    clients.iter().filter(|client| !client.is_for_workers())
}

/// The consumer that holds a channel up.
fn culprit(clients: &[ClientRow]) -> Option<String> {
    let takes = |client: &ClientRow| client.takes_ms.unwrap_or(u64::MAX);
    let slowest =
        suspects(clients).filter(|client| client.in_flight > 0).max_by_key(|client| takes(client))?;
    let name = slowest.name();
    let Some(slow) = slowest.takes_ms else { return stuck(clients) };
    let others = suspects(clients).filter(|client| !std::ptr::eq(*client, slowest)).map(takes).max();
    match others {
        Some(others) if slow > SLOW_MS && slow > 10 * others.max(1) => {
            Some(format!("{name} takes {} for a message, the others up to {}.", span(slow), span(others)))
        }
        None if slow > SLOW_MS => Some(format!("{name} takes {} for a message.", span(slow))),
        _ => None,
    }
}

/// All consumers that hold messages and finish none. To name one of several would send people after the wrong cause.
fn stuck(clients: &[ClientRow]) -> Option<String> {
    let stuck = Vec::from_iter(suspects(clients).filter(|it| it.in_flight > 0 && it.takes_ms.is_none()));
    let held = match stuck.iter().map(|client| client.in_flight).sum::<u64>() {
        1 => "a message".to_owned(),
        held => format!("{} messages", count(held)),
    };
    Some(match stuck[..] {
        [] => return None,
        [one] => format!("{} holds {held} and finishes none.", one.name()),
        [one, other] => format!("{} and {} hold {held} and finish none.", one.name(), other.name()),
        // Nodes list only so many clients, so there may be more than these.
        [one, other, ..] => {
            format!("{}, {} and others hold messages and finish none.", one.name(), other.name())
        }
    })
}

fn joined(sentence: String, next: Option<String>) -> String {
    next.into_iter().fold(sentence, |text, next| format!("{text} {next}"))
}

fn waiting(messages: u64) -> String {
    if messages == 1 { "1 message waits.".to_owned() } else { format!("{} messages wait.", count(messages)) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::watch::{
        rows::{ChannelDetail, ChannelScreen},
        snapshot::NodeRow,
    };

    fn told(snapshot: &Snapshot) -> Vec<String> {
        let mut snapshot = snapshot.clone();
        snapshot.diagnose(&Alarms::default(), &Default::default());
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

    fn read_by(row: ChannelRow, clients: Vec<ClientRow>) -> ChannelRow {
        let failing = clients.iter().filter(|it| it.fails && !it.is_for_workers()).count() as u64;
        let screen = Some(ChannelScreen { clients, failing, ..ChannelScreen::default() });
        ChannelRow { detail: Some(ChannelDetail { screen, ..ChannelDetail::default() }), ..row }
    }

    fn with(channel: ChannelRow) -> Snapshot {
        let topic = TopicRow {
            topic: "orders".into(),
            published_per_s: 45.0,
            channel_count: 1,
            channels: vec![channel],
            ..TopicRow::default()
        };
        Snapshot { topics: vec![topic], ..Snapshot::default() }
    }

    #[test]
    fn broadcast_channels_share_a_finding_and_sound_ones_do_not_hide_it() {
        let worker = |pid: u64| ChannelRow {
            channel: format!("broadcast.web.{pid}.0000000a#ephemeral"),
            depth: 1,
            idle_ms: Some(0),
            served_ms: Some(1),
            finished_lately: if pid < 98 { 1000 } else { 0 },
            failed_lately: if pid < 98 { 0 } else { 9 },
            ..ChannelRow::default()
        };
        let mut topic =
            TopicRow { topic: "t".into(), channels: (0..100).map(worker).collect(), ..TopicRow::default() };
        topic.diagnose(&Alarms::default(), &Default::default());
        let [finding] = &of_topic(&topic)[..] else { panic!("there is not just one") };
        assert_eq!(finding.what, "t / broadcast.*#ephemeral");
        assert!(finding.says.ends_with("web.98.0000000a#ephemeral, and others have the same trouble."));
        assert_eq!(Vec::from_iter(topic.troubles()), [("broadcast.*#ephemeral", Trouble::Failing)]);
        assert!(topic.channels.iter().all(|row| !row.unsettled));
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
        let slow = told(&with(read_by(falling(), clients)));
        assert_eq!(
            slow,
            ["orders / invoices falls behind. b takes 8.1 s for a message, the others up to 67 ms."]
        );
        let stuck = told(&with(read_by(falling(), vec![client("a", None)])));
        assert_eq!(stuck, ["orders / invoices falls behind. a holds 5 messages and finishes none."]);
        let clients = vec![client("a", None), client("b", None), client("c", Some(67))];
        assert_eq!(
            told(&with(read_by(falling(), clients))),
            ["orders / invoices falls behind. a and b hold 10 messages and finish none."]
        );
    }

    #[test]
    fn consumers_that_fail_are_named_with_the_part_that_comes_back() {
        let failing = |finished_lately, deferred, clients: &[&str]| {
            let row = ChannelRow { failed_lately: 792, finished_lately, deferred, ..falling() };
            let client = |id: &&str| ClientRow { id: (*id).to_owned(), fails: true, ..ClientRow::default() };
            told(&with(read_by(row, clients.iter().map(client).collect())))
        };
        for (told, says) in [
            (
                failing(2_376, 792, &["a"]),
                "gets 25 % of its messages back from a. 792 messages are deferred.",
            ),
            (failing(2_376, 0, &["a", "b", "c"]), "gets 25 % of its messages back from all 3 consumers."),
            (failing(2_376, 0, &[]), "gets 25 % of its messages back from its consumers."),
            (failing(0, 1, &["a"]), "falls behind. a requeues every message and finishes none."),
            (failing(0, 1, &[]), "falls behind. Its consumers fail every message and finish none."),
        ] {
            assert_eq!(told, [format!("orders / invoices {says}")]);
        }
    }

    #[test]
    fn neither_a_node_nor_the_consumers_of_a_gated_channel_are_blamed() {
        let says = |address: &str, is_gated| {
            let client =
                ClientRow { id: "q1".into(), address: address.into(), fails: true, ..ClientRow::default() };
            let row = ChannelRow { failed_lately: 9, finished_lately: 0, is_gated, ..falling() };
            told(&with(read_by(row, vec![client]))).concat()
        };
        assert!(says("10.0.0.7:5000", false).contains("q1 requeues"));
        assert!(!says("pull:orders/invoices", false).contains("q1"));
        let gated = says("10.0.0.7:5000", true);
        assert!(gated.contains("earlier home") && !gated.contains("q1") && !gated.contains("consumers"));
    }

    #[test]
    fn queues_that_nobody_reads_are_named_with_what_waits() {
        let row = ChannelRow { idle_ms: None, oldest_ms: Some(1_200_000), ..falling() };
        let mut mesh = with(row);
        assert_eq!(told(&mesh), ["orders / invoices has no consumer. 5,000 messages wait."]);
        let topic = &mut mesh.topics[0];
        topic.channels.clear();
        (topic.channel_count, topic.depth, topic.oldest_ms) = (0, 1, Some(1_200_000));
        assert_eq!(
            told(&mesh),
            ["orders has no channel. 1 message waits. If it needs no channel, set the policy unclaimed."]
        );
    }

    #[test]
    fn nodes_that_have_just_started_are_named_as_not_knowing_yet() {
        let mut mesh =
            Snapshot { nodes: vec![NodeRow::default(), NodeRow::default()], ..Snapshot::default() };
        mesh.nodes[0].figures.uptime_s = 60;
        mesh.nodes[1].host = "h2".into();
        mesh.diagnose(&Alarms::default(), &Default::default());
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
    fn a_young_node_adds_doubt_about_its_own_part_only() {
        let young = ChannelRow { depth: 1, idle_ms: Some(3_000), is_young: true, ..ChannelRow::default() };
        let unread = ChannelRow { idle_ms: None, oldest_ms: Some(1_200_000), ..falling() };
        let sum = |parts: &[&ChannelRow]| {
            let mut sum = ChannelRow { channel: "invoices".into(), ..parts[0].clone() };
            parts[1..].iter().for_each(|part| sum.add((*part).clone()));
            told(&with(sum)).concat()
        };
        let empty = ChannelRow::default();
        for parts in [[&young, &empty, &unread], [&unread, &young, &empty], [&empty, &young, &unread]] {
            assert!(sum(&parts).contains("has no consumer. 5,001 messages wait"));
        }
        let restarted = ChannelRow { oldest_ms: Some(1_200_000), ..young.clone() };
        assert_eq!(sum(&[&empty, &restarted]), "", "its consumers may be reconnecting");
        assert!(sum(&[&young, &falling()]).contains("falls behind"));
    }
}

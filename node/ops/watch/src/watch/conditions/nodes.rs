//! The conditions that are about nodes.

use std::collections::BTreeMap;

use bruit_wire::human::{bytes, counted, span};

use super::{Outcome, messages::incidents};
use crate::watch::{
    findings::{Finding, Severity},
    incidents::Class,
    report::{LimitReached, Unreachable},
    snapshot::{NodeRow, Snapshot},
};

/// Clocks may be this far apart; an answer takes up to a second.
const SKEW_MS: u64 = 2_000;
/// How long after its `--forget-after` the mesh may take to forget a host.
const FORGETTING_MS: u64 = 60_000;
/// Two versions are usual while a mesh is upgraded.
pub(super) const UPGRADE_MS: u64 = 86_400_000;

/// A sentence for each live node without figures.
pub(super) fn unanswered(mesh: &Snapshot) -> Vec<String> {
    let silent = mesh.nodes.iter().filter(|node| !node.has_answered() && node.state != "down");
    let walled_in = mesh.answering().find(|node| is_walled_in(mesh, node));
    let sentence = |node: &NodeRow| {
        let NodeRow { host, why, quic, .. } = node;
        // Gossip and questions take different ports, and a firewall may know only the first.
        match node.state == "alive" && node.is_silent && walled_in.is_none() {
            true => format!("{host} {why}. If it runs, check that UDP {quic} (--mesh-address) is open."),
            false => format!("{host} {why}."),
        }
    };
    silent.map(sentence).collect()
}

/// Whether a node has several live peers, and reaches none. Then its own port is the likely cause.
fn is_walled_in(mesh: &Snapshot, node: &NodeRow) -> bool {
    let peers = mesh.nodes.iter().filter(|it| it.state == "alive" && it.id != node.id).count();
    peers > 1 && node.figures.unreachable.as_ref().is_some_and(|it| it.others >= peers - 1)
}

pub(super) fn present(mesh: &Snapshot, outcome: &mut Outcome) {
    for node in mesh.absent() {
        let served = serving(mesh, &node.id).map(|(host, messages)| {
            format!(" {host} serves its {}.", counted(messages, "unfinished message"))
        });
        let (served, age) = (served.unwrap_or_default(), Some(mesh.age(node)));
        let is_going = node.temporary_ms.filter(|limit| mesh.age(node) < limit + FORGETTING_MS);
        if let Some(why) = bruit_gossip::too_old(&node.version).filter(|_| node.state == "down") {
            // It may well be running, so neither starting it again nor forgetting it would help.
            let says = format!("is down or turned away: it {why}.{served}");
            outcome.findings.push(node.finding(Severity::Bad, "down", says, age));
        } else if let Some(limit_ms) = is_going {
            // Such hosts go all the time. Other conditions fail if their messages are in danger.
            let (kind, how) =
                if node.state == "down" { ("down", "is down") } else { ("stopped", "has left") };
            let says =
                format!("{how}.{served} It is forgotten once it has been away for {}.", span(limit_ms));
            outcome.pending.push(node.finding(Severity::Warn, kind, says, age));
        } else if node.state == "down" {
            let says = format!("is down.{served} {}", how_to_forget(mesh, node));
            outcome.findings.push(node.finding(Severity::Bad, "down", says, age));
        } else {
            let mut finding =
                node.finding(Severity::Warn, "stopped", format!("has left and not returned.{served}"), age);
            // Until then it is probably restarting.
            if !finding.is_brief(outcome.patience_ms) {
                finding.says += &format!(" {}", how_to_forget(mesh, node));
            }
            outcome.lapse(finding);
        }
    }
    for node in mesh.answering() {
        let figures = &node.figures;
        if let Some(says) = &figures.refusal_to_join {
            outcome.findings.push(node.finding(Severity::Bad, "other_mesh", says.clone(), None));
            continue;
        }
        outcome.findings.extend(probation(node).filter(|it| !it.is_brief(outcome.patience_ms)));
        if !figures.is_seeking && figures.obstacle.is_none() {
            continue;
        }
        let unknown =
            "Its log names them. If they run, check that they have the same secret and --cluster-name.";
        let (known_ms, why) = figures.obstacle.as_ref().map_or((0, unknown), |(ms, why)| (*ms, why.as_str()));
        let says = format!("reaches none of the nodes that it is to join. {why}");
        let for_ms = if figures.is_seeking { figures.uptime_s * 1000 } else { known_ms };
        outcome.lapse(node.finding(Severity::Bad, "no_seed", says, Some(for_ms)));
    }
    for node in mesh.answering() {
        if let Some((for_ms, says)) = node.figures.wrong_address.clone() {
            outcome.lapse(node.finding(Severity::Bad, "unreachable", says, Some(for_ms)));
            continue;
        }
        let Some(Unreachable { host, quic, for_ms, others }) = &node.figures.unreachable else { continue };
        let which =
            if *others == 0 { ", which is".to_owned() } else { format!(" and {others} more, which are") };
        let advice = match is_walled_in(mesh, node) {
            true => {
                format!("It reaches no node, so check that its own UDP {} is open, in and out.", node.quic)
            }
            false => format!("Check the network, and that UDP {quic} is open."),
        };
        let says = format!("cannot reach {host}{which} alive. No messages pass between them. {advice}");
        outcome.lapse(node.finding(Severity::Bad, "unreachable", says, Some(*for_ms)));
    }
    for node in mesh.answering().filter(|node| node.figures.unsure_ms.is_some()) {
        let says = "suspends expiry and other policies that drop messages: it is out of touch with half of the mesh or more, where \
                    they may have changed. If nodes are gone for good, run `bruit members --forget NODE`.";
        outcome.lapse(node.finding(Severity::Warn, "policies_held", says.to_owned(), node.figures.unsure_ms));
    }
    outcome.findings.extend(incidents(mesh, Class::Clone));
}

/// The command names a node by its id if its host would not do: several absent nodes have it, or a shell would misread it.
fn how_to_forget(mesh: &Snapshot, node: &NodeRow) -> String {
    let is_plain = node.host.starts_with(char::is_alphanumeric)
        && node.host.chars().all(|it| it.is_ascii_alphanumeric() || "-_.:".contains(it));
    let is_unique = mesh.absent().all(|other| other.host != node.host || other.id == node.id);
    let name = if is_plain && is_unique { &node.host } else { &node.id };
    format!("Start it again, or, only if it is gone for good, run `bruit members --forget {name}`.")
}

/// While this is brief, it is only a note, and not even pending: every change of a mesh's secret begins with one.
pub(super) fn probation(node: &NodeRow) -> Option<Finding> {
    let (for_ms, says) = node.figures.probation.clone().filter(|_| node.figures.refusal_to_join.is_none())?;
    Some(node.finding(Severity::Warn, "probation", says, Some(for_ms)))
}

/// This is only a note: anybody can send packets, and that must not fail a healthy mesh.
pub(super) fn foreign_packets(node: &NodeRow) -> Option<Finding> {
    let sender = node.figures.foreign_sender.as_ref()?;
    let says = format!(
        "gets packets from {sender} with another secret or --cluster-name. If a node there is to join, give it those of this mesh."
    );
    Some(node.finding(Severity::Warn, "foreign_packets", says, None))
}

/// The replica that serves an absent node, and how many messages it has. If there are several, the one with most.
fn serving<'a>(mesh: &'a Snapshot, id: &str) -> Option<(&'a str, u64)> {
    let owners = mesh.nodes.iter().flat_map(|node| node.copies.owners.iter().map(move |owner| (node, owner)));
    let served = owners.filter(|(_, owner)| owner.handed_out && owner.messages > 0);
    let served = served.filter(|(_, owner)| owner.node.to_string() == id);
    served.map(|(node, owner)| (node.host.as_str(), owner.messages)).max_by_key(|(_, messages)| *messages)
}

pub(super) fn disks(mesh: &Snapshot, outcome: &mut Outcome) {
    for node in mesh.answering() {
        if let Some(why) = &node.figures.disk_fault {
            let says = format!("cannot write: {why}.");
            outcome.findings.push(node.finding(Severity::Bad, "disk_stuck", says, None));
        }
    }
}

pub(super) fn accepting(mesh: &Snapshot, outcome: &mut Outcome) {
    for node in mesh.absent() {
        if let Some((first, others)) = node.homeless.split_first() {
            let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
            let says = format!(
                "is the home of {first}{more}, and no replica has taken over. Publishes fail until it is back or forgotten."
            );
            outcome.lapse(node.finding(Severity::Bad, "no_home", says, Some(mesh.age(node))));
        }
    }
    for node in mesh.answering() {
        let figures = &node.figures;
        if let Some((waited_ms, why)) = &figures.stuck_routes {
            let says = format!("cannot catch up: {why}.");
            outcome.lapse(node.finding(Severity::Warn, "route_stuck", says, Some(*waited_ms)));
        }
        if let Some((for_ms, says)) = &figures.waiting {
            outcome.findings.push(node.finding(Severity::Bad, "waiting", format!("{says}."), Some(*for_ms)));
        }
        if let Some(why) = &figures.refusing {
            let says = format!("refuses publishes: {why}.");
            outcome.findings.push(node.finding(Severity::Bad, "refusing", says, None));
        } else if let Some(free) = figures.free_bytes.filter(|free| *free / 2 < figures.min_free_bytes) {
            let least = bytes(figures.min_free_bytes);
            let says = format!("has {} left on its disk. It refuses publishes below {least}.", bytes(free));
            outcome.findings.push(node.finding(Severity::Warn, "disk_low", says, None));
        }
    }
}

pub(super) fn limits(mesh: &Snapshot, outcome: &mut Outcome) {
    for node in mesh.answering() {
        for LimitReached { kind, says, for_ms } in &node.figures.limits {
            outcome.lapse(node.finding(Severity::Warn, kind, says.clone(), Some(*for_ms)));
        }
    }
}

/// The time by which clocks are judged, and whose it is. The node that was asked may be the wrong one itself.
fn reference_time(mesh: &Snapshot) -> (u64, &'static str) {
    let mut times = Vec::from_iter(mesh.answering().map(|node| node.figures.now_ms).filter(|time| *time > 0));
    times.sort_unstable();
    let has_majority =
        |time: u64| 2 * times.iter().filter(|it| it.abs_diff(time) <= SKEW_MS).count() > times.len();
    match times.get(times.len() / 2) {
        Some(&median) if has_majority(median) && !has_majority(mesh.now_ms) => (median, "most nodes'"),
        _ => (mesh.now_ms, "this node's"),
    }
}

pub(super) fn clocks(mesh: &Snapshot, outcome: &mut Outcome) {
    let (reference_ms, whose) = reference_time(mesh);
    for node in mesh.answering() {
        let apart = reference_ms.abs_diff(node.figures.now_ms);
        if node.figures.now_ms > 0 && apart > SKEW_MS {
            let way = if node.figures.now_ms > reference_ms { "ahead of" } else { "behind" };
            let says =
                format!("has a clock {} {way} {whose}. Delayed messages come early or late.", span(apart));
            outcome.findings.push(node.finding(Severity::Warn, "clock", says, None));
        }
        if let Some(ahead) = node.figures.held_by_clock_ms {
            let way = if ahead > 0 { "ahead of" } else { "behind" };
            let says = format!(
                "suspends expiry: its clock is {} {way} its peers'. Synchronise the clocks.",
                span(ahead.unsigned_abs())
            );
            outcome.findings.push(node.finding(Severity::Warn, "expiry_held", says, None));
        }
    }
}

pub(super) fn versions(mesh: &Snapshot, outcome: &mut Outcome) {
    for node in mesh.nodes.iter().filter(|node| node.lacks_amqp) {
        let says = format!(
            "runs version {}, which has no AMQP: what is published there follows no binding, and clients cannot declare or bind. \
             Upgrade it.",
            node.version
        );
        outcome.findings.push(node.finding(Severity::Warn, "no_amqp", says, None));
    }

    let mut versions: BTreeMap<&str, Vec<&NodeRow>> = BTreeMap::new();
    for node in mesh.answering().filter(|node| !node.version.is_empty()) {
        versions.entry(&node.version).or_default().push(node);
    }
    let Some((usual, _)) = versions.iter().max_by_key(|(_, nodes)| nodes.len()) else { return };
    let odd = versions.values().flatten().find(|node| node.version != *usual);
    let youngest = mesh.nodes.iter().map(|node| mesh.age(node)).min().filter(|age| *age > UPGRADE_MS);
    if let Some(node) = odd.filter(|_| youngest.is_some()) {
        let says = format!("runs version {}, most others {usual}.", node.version);
        outcome.findings.push(node.finding(Severity::Warn, "version", says, youngest));
    }
}

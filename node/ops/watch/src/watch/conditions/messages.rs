//! The conditions that are about messages: none is lost, out of reach or short of a copy.

use std::collections::BTreeSet;

use bruit_wire::human::counted;

use super::Outcome;
use crate::watch::{
    findings::{Finding, Severity},
    incidents::Class,
    report::Lapse,
    snapshot::{NodeRow, Snapshot},
};

pub(super) fn accounted(mesh: &Snapshot, outcome: &mut Outcome) {
    outcome.findings.extend(incidents(mesh, Class::Loss));
    let mut seen = BTreeSet::from_iter(outcome.findings.iter().map(|finding| finding.at.clone()));
    let sought = mesh.nodes.iter().filter_map(|node| node.lapses.as_ref()).flat_map(|it| &it.sought);
    outcome.pending.extend(sought.filter(|finding| seen.insert(finding.at.clone())).cloned());
}

pub(super) fn intact(mesh: &Snapshot, outcome: &mut Outcome) {
    outcome.findings.extend(incidents(mesh, Class::Damage));
}

/// What has not been dismissed, each once. Several nodes may know of it.
pub(super) fn incidents(mesh: &Snapshot, class: Class) -> impl Iterator<Item = Finding> {
    let mut seen = BTreeSet::new();
    let all = mesh.nodes.iter().filter_map(|node| node.lapses.as_ref()).flat_map(|it| &it.incidents);
    all.filter(move |finding| Class::of(&finding.kind) == class && seen.insert(&finding.at)).cloned()
}

pub(super) fn served(mesh: &Snapshot, outcome: &mut Outcome) {
    let mut named = BTreeSet::new();
    for node in mesh.absent().filter(|node| node.is_unserved || node.lost > 0) {
        let says = match node.lost {
            0 => "is away, and no node serves the messages that it may have.".to_owned(),
            lost => format!("last had {} that no node serves.", counted(lost, "unfinished message")),
        };
        outcome.lapse(node.finding(Severity::Bad, "unserved", says, Some(mesh.age(node))));
        named.insert(&node.id);
    }
    for node in mesh.answering() {
        let left = node.figures.nsqd_backlog.clone();
        outcome.findings.extend(left.map(|says| node.finding(Severity::Warn, "nsqd_backlog", says, None)));
        let idle = node.lapses.iter().flat_map(|lapses| &lapses.unserved);
        for copies in idle.filter(|copies| !named.contains(&copies.owner)) {
            let messages = counted(copies.lapse.messages, "unfinished message");
            let says = format!("keeps {messages} of {} that no node serves.", copies.host);
            outcome.lapse(node.finding(Severity::Bad, "unserved", says, Some(copies.lapse.for_ms)));
        }
    }
}

/// The owners with unfinished messages at a replica, of which no replica serves any. If such an owner is away, nobody counts
/// the copies.
pub(super) fn awaiting_failover(mesh: &Snapshot) -> BTreeSet<String> {
    let kept = || mesh.answering().flat_map(|node| &node.copies.owners).filter(|it| it.messages > 0);
    let served = BTreeSet::from_iter(kept().filter(|it| it.handed_out).map(|it| it.node));
    kept().filter(|it| !served.contains(&it.node)).map(|it| it.node.to_string()).collect()
}

pub(super) fn copied(mesh: &Snapshot, outcome: &mut Outcome) {
    for node in mesh.answering() {
        if let Some(Lapse { messages, for_ms }) = node.lapses.as_ref().and_then(|lapses| lapses.at_risk) {
            let why = confinement(mesh, node).map(|why| format!(" It {why}")).unwrap_or_default();
            let says = format!("has {} with too few copies.{why}", counted(messages, "unfinished message"));
            let finding = node.finding(Severity::Warn, "at_risk", says, Some(for_ms));
            outcome.lapse(Finding { messages: Some(messages), ..finding });
        }
    }
}

/// The rest of a sentence about a node, if only `--copies-within-region` keeps it from having a replica.
fn confinement(mesh: &Snapshot, node: &NodeRow) -> Option<String> {
    let keepers = || mesh.nodes.iter().filter(|other| other.keeps_copies && other.id != node.id);
    let are_all_outside = keepers().next().is_some() && keepers().all(|other| other.region != node.region);
    (node.is_confined() && node.copies.wanted > 1 && are_all_outside).then(|| {
        format!("has --copies-within-region, and no other node in region {} can keep copies.", node.region)
    })
}

pub(super) fn spread(mesh: &Snapshot, outcome: &mut Outcome) {
    for node in mesh.answering() {
        if let Some(lapse) = node.lapses.as_ref().and_then(|lapses| lapses.one_zone) {
            let messages = counted(lapse.messages, "unfinished message");
            let says = format!("has {messages} whose copies are all in zone {}.", node.zone);
            outcome.lapse(node.finding(Severity::Warn, "one_zone", says, Some(lapse.for_ms)));
        }
    }
}

/// The nodes that lack a replica which they could have. Nothing is wrong with that while they have no messages, but they may
/// get some at any moment.
pub(super) fn unprotected(mesh: &Snapshot) -> Vec<Finding> {
    let answering = BTreeSet::from_iter(mesh.answering().map(|node| node.id.as_str()));
    let keepers = mesh.answering().filter(|node| node.keeps_copies).count();
    // If the node went now, such a witness would report a loss.
    let lapses = mesh.answering().filter_map(|node| node.lapses.as_ref());
    let doubted = BTreeSet::from_iter(lapses.flat_map(|lapses| &lapses.doubted));
    let with_unknown_copies = with_unknown_copies(mesh);
    let lacks = |node: &&NodeRow| {
        let in_region = mesh.answering().filter(|other| other.keeps_copies && other.region == node.region);
        let keepers = if node.is_confined() { in_region.count() } else { keepers };
        let wanted = node.copies.wanted.saturating_sub(1).min(keepers - usize::from(node.keeps_copies));
        let complete = node.copies.holders.iter().filter(|replica| replica.complete);
        complete.filter(|replica| answering.contains(&*replica.node.to_string())).count() < wanted
            || doubted.contains(&node.id)
            || with_unknown_copies.contains(&node.id)
    };
    let lacking = mesh.answering().filter(|node| node.takes_messages && !node.draining).filter(lacks);
    let says =
        |node| confinement(mesh, node).unwrap_or_else(|| "waits for a replica to catch up.".to_owned());
    lacking.map(|node| node.finding(Severity::Warn, "unprotected", says(node), None)).collect()
}

/// The nodes of which another has unfinished messages, and is not named as a replica. After a restore, those may be the only copy.
///
/// Neither node can tell this alone: their reports are from different moments, and the owner may ask for the copies in between.
fn with_unknown_copies(mesh: &Snapshot) -> BTreeSet<String> {
    let mut named = BTreeSet::new();
    for owner in mesh.answering() {
        let replicas = owner.copies.holders.iter().chain(&owner.copies.extra_holders);
        named.extend(replicas.map(|replica| (owner.id.clone(), replica.node.to_string())));
    }
    let kept = mesh.answering().flat_map(|keeper| {
        let owners = keeper.copies.owners.iter().filter(|it| it.messages > 0 && !it.handed_out);
        owners.map(|owner| (owner.node.to_string(), keeper.id.clone()))
    });
    kept.filter(|pair| !named.contains(pair)).map(|(owner, _)| owner).collect()
}

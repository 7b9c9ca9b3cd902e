//! The condition on who gets in.

use super::Outcome;
use crate::watch::{
    findings::{Finding, Severity},
    report::Guards,
    snapshot::{NodeRow, Snapshot},
};

/// Whether a node asks for a token on one way in, and what it lets clients do otherwise.
type Way = (fn(Guards) -> Option<bool>, &'static str);

const WAYS: [Way; 3] = [
    (|guards| guards.clients, "publish and consume"),
    (|guards| guards.changes, "change the mesh over HTTP"),
    (|guards| guards.reads, "read the mesh's stats over HTTP"),
];

pub(super) fn agree(mesh: &Snapshot, outcome: &mut Outcome) {
    for node in mesh.answering() {
        let admission = &node.figures.admission;
        if let Some(why) = &admission.closed {
            outcome.findings.push(node.finding(Severity::Bad, "no_tokens", format!("{why}."), None));
        }
        for says in &admission.unprepared {
            outcome.findings.push(node.finding(Severity::Warn, "unprepared", format!("{says}."), None));
        }
    }

    // Any node reaches the whole mesh, so one that is open undoes the guards of all others.
    let has = |node: &NodeRow, (guard, _): &Way| node.figures.guards.and_then(guard);
    let guarded = WAYS.map(|way| Some((way, mesh.answering().find(|node| has(node, &way) == Some(true))?)));
    for node in mesh.answering() {
        let open = guarded.iter().flatten().find(|(way, _)| has(node, way) == Some(false));
        let Some(((_, deed), other)) = open else { continue };
        let admission = &node.figures.admission;
        let says = match admission.trust.as_str() {
            trust if !admission.has_tokens && !trust.is_empty() => {
                format!("lets clients {deed} by --trust {trust}, while {} asks for a token.", other.host)
            }
            _ => format!("lets anybody {deed}, while {} asks for a token.", other.host),
        };
        outcome.findings.push(node.finding(Severity::Warn, "unguarded", says, None));
    }
}

/// These are only notes. An operator has chosen the one, and anybody can cause the other, which must not fail a healthy mesh.
pub(super) fn notes(node: &NodeRow) -> Vec<Finding> {
    let admission = &node.figures.admission;
    let mut notes = Vec::new();
    if admission.has_tokens && !admission.trust.is_empty() {
        let says = format!(
            "needs no token from --trust {}. `bruit unauthorized` lists who uses that.",
            admission.trust
        );
        notes.push(node.finding(Severity::Warn, "trust", says, None));
    }
    if !admission.refused.is_empty() && admission.closed.is_none() {
        let addresses = Vec::from_iter(admission.refused.iter().map(ToString::to_string)).join(", ");
        let says = format!(
            "has refused clients without a valid token in the last hour, from {addresses}. If they are yours, give them tokens, or \
             add them to --trust."
        );
        notes.push(node.finding(Severity::Warn, "refused_clients", says, None));
    }
    notes
}

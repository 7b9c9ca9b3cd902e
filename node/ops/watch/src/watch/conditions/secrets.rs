//! The condition on tokens and certificates.

use bruit_wire::human::span;

use super::Outcome;
use crate::watch::{
    findings::Severity,
    snapshot::{NodeRow, Snapshot},
};

/// So long before a certificate expires, its renewal is overdue, unless more than a fifth of its life is left.
const EXPIRY_WARNING_MS: i64 = 14 * 86_400_000;

pub(super) fn current(mesh: &Snapshot, outcome: &mut Outcome) {
    for node in mesh.answering() {
        for flag in &node.figures.secrets.rejected {
            let says = format!(
                "has rejected the new files for --{flag}, and goes on with the old ones until it restarts. \
                 Its log and `bruit config check` say why."
            );
            outcome.findings.push(node.finding(Severity::Warn, "file_rejected", says, None));
        }
        for (flag, valid_s) in &node.figures.secrets.validities {
            let life_ms = valid_s.end.saturating_sub(valid_s.start).saturating_mul(1000);
            let left_ms = valid_s.end.saturating_mul(1000).saturating_sub_unsigned(mesh.now_ms);
            let time = span(left_ms.unsigned_abs());
            let (severity, kind, when) = match left_ms {
                ..0 => (Severity::Bad, "certificate_expired", format!("expired {time} ago")),
                0..EXPIRY_WARNING_MS if left_ms < life_ms / 5 => {
                    (Severity::Warn, "certificate_expiring", format!("expires in {time}"))
                }
                _ => continue,
            };
            let says = format!("has a certificate that {when}. Replace the file of --{flag}.");
            outcome.findings.push(node.finding(severity, kind, says, None));
        }
    }
    same_tokens(mesh, outcome);
    mutual_trust(mesh, outcome);
    outages(mesh, outcome);
}

fn outages(mesh: &Snapshot, outcome: &mut Outcome) {
    for node in mesh.answering() {
        if let for_ms @ Some(_) = node.figures.secrets.server_outage_ms {
            let says = "gets no valid response from any authorisation server, and refuses their clients. Its log says why.";
            outcome.lapse(node.finding(Severity::Bad, "auth_server_down", says.to_owned(), for_ms));
        }
        if let for_ms @ Some(_) = node.figures.secrets.issuer_outage_ms {
            let says = "cannot fetch the keys of --auth-jwt-issuer, and accepts only those that it knows. Its log says why.";
            outcome.lapse(node.finding(Severity::Warn, "issuer_down", says.to_owned(), for_ms));
        }
        if let Some((why, for_ms)) = &node.figures.secrets.unverifiable {
            let says = format!("can verify nobody's token: {why}.");
            outcome.lapse(node.finding(Severity::Bad, "tokens_unverifiable", says, *for_ms));
        }
    }
}

/// Open connections outlast a change of certificates. So a wrong one would show only at the next restart.
fn mutual_trust(mesh: &Snapshot, outcome: &mut Outcome) {
    let nodes = || mesh.answering().filter(|node| !node.figures.secrets.signers.is_empty());
    for node in nodes() {
        let accepts = |other: &NodeRow| {
            node.figures.secrets.signers.iter().any(|it| other.figures.secrets.trusted.contains(it))
        };
        if let Some(other) = nodes().find(|other| !accepts(other)) {
            let says = format!(
                "has a mesh certificate that {} would refuse. Add its CA to every --mesh-ca-file.",
                other.host
            );
            outcome.findings.push(node.finding(Severity::Bad, "certificate_untrusted", says, None));
        }
    }
}

/// Name the nodes whose tokens are not those of most.
fn same_tokens(mesh: &Snapshot, outcome: &mut Outcome) {
    let nodes = Vec::from_iter(mesh.answering().filter(|node| !node.figures.secrets.tokens.is_empty()));
    let agree = |one: &NodeRow, other: &NodeRow| {
        one.figures.secrets.tokens.iter().any(|it| other.figures.secrets.tokens.contains(it))
    };
    let usual = nodes.iter().max_by_key(|node| nodes.iter().filter(|other| agree(node, other)).count());
    let Some(usual) = usual else { return };
    for node in nodes.iter().filter(|node| !agree(node, usual)) {
        let says =
            format!("has other tokens than {}. Give all nodes the same --auth-tokens-file.", usual.host);
        // They differ for a moment in every rotation.
        let for_ms = node.figures.secrets.tokens_age_ms.min(usual.figures.secrets.tokens_age_ms);
        outcome.lapse(node.finding(Severity::Warn, "tokens_differ", says, Some(for_ms)));
    }
}

//! What "nothing is wrong" means: a list of conditions, each of which was checked and holds.
//!
//! `bruit doctor`, the web UI and `/health/safe` check the list against the reports of all nodes. Events and `/metrics` check
//! it against [what one node knows](super::Watch::here). None of them has a rule of its own.

mod buffers;
mod guards;
mod messages;
mod nodes;
mod notes;
mod queues;
mod room;
mod secrets;

use std::{collections::BTreeSet, time::Duration};

use bruit_broker::millis;
use bruit_config::Alarms;
use bruit_policy::Policies;

use super::{
    findings::{Condition, Finding, Severity, State},
    snapshot::{NodeRow, Snapshot},
};

type Check = fn(&Snapshot, &mut Outcome);

/// Each condition's name, what it promises, and its check. The names are in metrics and JSON, so they stay.
const CONDITIONS: [(&str, &str, Check); 17] = [
    ("nodes", "every node is there and responds", nodes::present),
    ("accounted", "every node that has held messages is accounted for", messages::accounted),
    ("served", "every unfinished message is served by a node", messages::served),
    ("copies", "every unfinished message is on as many disks as asked", messages::copied),
    ("zones", "copies are in two zones where there are two", messages::spread),
    ("disks", "every disk carries out its writes", nodes::disks),
    ("records", "no node has found damaged records", messages::intact),
    ("publishes", "every node takes publishes and has room for more", nodes::accepting),
    ("limits", "no node has run out of links, connections or room for owners", nodes::limits),
    ("consumers", "every queue is read in time", queues::consumed),
    ("dead_letters", "there are no new dead letters", queues::dead_letters),
    ("clocks", "the nodes' clocks agree", nodes::clocks),
    ("versions", "no node was left out of an upgrade", nodes::versions),
    (
        "guards",
        "all nodes ask for tokens or none does, and none lacks a setting for who gets in",
        guards::agree,
    ),
    ("secrets", "tokens and certificates are current, and all nodes have the same tokens", secrets::current),
    ("room", "no quota is nearly used up, and no full channel stops its topic", room::left),
    ("buffers", "every buffering sidecar reports, and forwards its messages in time", buffers::forwarding),
];

/// The kinds of finding during which no further node should be stopped.
const UNSAFE: [&str; 17] = [
    "down",
    "stopped",
    "no_seed",
    "other_mesh",
    "lost",
    "missing",
    "left_behind",
    "unserved",
    "at_risk",
    "one_zone",
    "disk_stuck",
    "unprotected",
    "file_rejected",
    "certificate_untrusted",
    "tokens_unverifiable",
    "no_tokens",
    "unprepared",
];

/// Those of them that say no more than that a node is away, with what only its own disk has.
const ABSENCE: [&str; 4] = ["down", "stopped", "unserved", "left_behind"];

/// What a check has found.
struct Outcome {
    /// How long a lapse may last before it is a finding, ms.
    patience_ms: u64,
    findings: Vec<Finding>,
    pending: Vec<Finding>,
    unsettled: Vec<String>,
}

impl Outcome {
    /// Add something that restarts and failovers cause for a moment. If its age is not known, it counts at once.
    fn lapse(&mut self, finding: Finding) {
        if finding.is_brief(self.patience_ms) { &mut self.pending } else { &mut self.findings }.push(finding);
    }
}

impl Finding {
    fn is_brief(&self, patience_ms: u64) -> bool {
        self.for_ms.is_some_and(|lasted| lasted < patience_ms)
    }
}

impl NodeRow {
    fn finding(&self, severity: Severity, kind: &str, says: String, for_ms: Option<u64>) -> Finding {
        let (at, what) = (vec!["mesh".to_owned(), self.id.clone()], self.host.clone());
        Finding { severity, kind: kind.to_owned(), at, what, says, for_ms, ..Finding::default() }
    }
}

impl Snapshot {
    /// Name a node's full line where messages wait for no other reason. Merged rows do not say which node has them.
    fn name_full_line(&mut self) {
        let is_full = |node: &&NodeRow| node.figures.placement.as_ref().is_some_and(|it| it.line_full);
        let Some(node) = self.nodes.iter().find(is_full) else { return };
        for channel in self.topics.iter_mut().flat_map(|topic| &mut topic.channels) {
            channel.suspect_line_of(&node.host);
        }
    }

    /// Check every condition. Some `policies` make a backlog harmless.
    pub fn diagnose(&mut self, alarms: &Alarms, policies: &Policies) {
        self.topics.iter_mut().for_each(|topic| topic.diagnose(alarms, policies));
        self.name_full_line();
        self.unsettled = queues::unsettled(self, alarms);
        self.unanswered = nodes::unanswered(self);
        let (mut findings, mut pending, mut conditions) = (Vec::new(), Vec::new(), Vec::new());
        for (name, says, check) in CONDITIONS {
            let (found, brief, unsettled) = Default::default();
            let patience_ms = millis(alarms.settled);
            let mut outcome = Outcome { patience_ms, findings: found, pending: brief, unsettled };
            check(self, &mut outcome);
            let (fails, is_pending) = (!outcome.findings.is_empty(), !outcome.pending.is_empty());
            let state = State::of(fails, is_pending, &self.unanswered, &outcome.unsettled);
            let named = |finding| Finding { condition: name.to_owned(), ..finding };
            findings.extend(outcome.findings.into_iter().map(named));
            pending.extend(outcome.pending.into_iter().map(named));
            conditions.push(Condition {
                name: name.to_owned(),
                says: says.to_owned(),
                state,
                notes: outcome.unsettled,
            });
        }
        // The worst first, then the newest.
        findings.sort_by_key(|finding| (finding.severity, finding.for_ms.unwrap_or(u64::MAX)));
        (self.findings, self.pending, self.conditions) = (findings, pending, conditions);

        let notes = Vec::from_iter(self.nodes.iter().map(|node| {
            let probation = nodes::probation(node).filter(|it| it.is_brief(millis(alarms.settled)));
            let of_mesh = probation.into_iter().chain(nodes::foreign_packets(node));
            Vec::from_iter(of_mesh.chain(guards::notes(node)).chain(notes::of(self, node)))
        }));
        self.nodes.iter_mut().zip(notes).for_each(|(node, notes)| node.notes = notes);
    }

    /// Why no further node should be stopped now, each as a code and a sentence. A lapse counts however brief it is.
    pub fn hazards(&self) -> Vec<(&'static str, String)> {
        self.hazards_without(&BTreeSet::new())
    }

    /// The same for a rollout that does not wait for nodes that have been `away` for so long. What the others have of their
    /// messages still counts: it is at risk until it has all its copies among those.
    pub fn hazards_ignoring(&self, away: Duration) -> Vec<(&'static str, String)> {
        let awaited = messages::awaiting_failover(self);
        let ignored =
            self.absent().filter(|node| self.age(node) >= millis(away) && !awaited.contains(&node.id));
        self.hazards_without(&ignored.map(|node| node.id.as_str()).collect())
    }

    fn hazards_without(&self, absent: &BTreeSet<&str>) -> Vec<(&'static str, String)> {
        let is_ignored = |it: &Finding| {
            ABSENCE.contains(&it.kind.as_str()) && it.at.last().is_some_and(|id| absent.contains(id.as_str()))
        };
        let unprotected = messages::unprotected(self);
        let all = self.findings.iter().chain(&self.pending).chain(&unprotected);
        let found = all.filter(|it| !is_ignored(it)).filter_map(|finding| {
            let code = UNSAFE.into_iter().find(|kind| *kind == finding.kind)?;
            Some((code, format!("{} {}", finding.what, finding.says)))
        });
        let unanswered = self.unanswered.iter().map(|sentence| ("unanswered", sentence.clone()));
        let mut hazards = Vec::from_iter(found.chain(unanswered));

        // A broken link may be their cause. By itself it endangers no message.
        if !hazards.is_empty() {
            let links = self.findings.iter().chain(&self.pending).filter(|it| it.kind == "unreachable");
            hazards.extend(links.map(|it| ("unreachable", format!("{} {}", it.what, it.says))));
        }
        hazards
    }

    /// The nodes whose figures are here.
    fn answering(&self) -> impl Iterator<Item = &NodeRow> {
        self.nodes.iter().filter(|node| node.has_answered())
    }

    /// The members that are down or stopped.
    fn absent(&self) -> impl Iterator<Item = &NodeRow> {
        self.nodes.iter().filter(|node| node.state == "down").chain(&self.stopped)
    }

    fn age(&self, node: &NodeRow) -> u64 {
        self.now_ms.saturating_sub(node.since_ms)
    }
}

#[cfg(test)]
mod tests;

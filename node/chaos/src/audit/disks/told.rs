//! Compares what `bruit doctor` says with what the disks hold: a message that is lost, at risk or out of reach for longer than
//! `--warn-after` has to break a condition.

use bruit_wire::human::span;

use super::{INTERVAL_MS, NOTICE_MS, Sighting};
use crate::{
    audit::{Check, schedule::before},
    evidence::Verdict,
    fault::{Fault, Kind},
};

/// How old the figures may be that a node has of its neighbour.
const KNOWN_MS: u64 = 12_000;
/// The conditions of which at least one breaks when something is wrong with a node or its messages.
const OF_NODES: [&str; 7] = ["nodes", "accounted", "served", "copies", "disks", "records", "publishes"];

impl Sighting<'_> {
    /// What the mesh has to say about the message if things stay as they are.
    pub(super) fn to_tell(&self) -> Option<Check> {
        let is_up = |node: &usize| self.schedule.is_up(*node, &(self.now..=self.now));
        if self.holders.is_empty() {
            Some(Check::ToldLost)
        } else if !self.holders.iter().any(is_up) {
            Some(Check::ToldUnserved)
        } else {
            // Whether damage is found in time is a check of its own.
            self.lacks_copies().filter(|(check, _)| *check == Check::Copies).map(|_| Check::ToldAtRisk)
        }
    }

    /// The end of a sentence, if the latest verdict passes over what has been so `since` then.
    pub(super) fn is_untold(&self, check: Check, since: u64) -> Option<String> {
        let schedule = self.schedule;
        let verdict = schedule.evidence.verdicts.last().filter(|it| it.at + 2 * INTERVAL_MS > self.now)?;
        let patience = schedule.plan.config_of(verdict.node).alarms.settled.as_millis() as u64 + NOTICE_MS;
        let period = before(verdict.at, patience);
        if verdict.at < since + patience + self.read_back_ms() || verdict.is_partial {
            return None;
        }
        let (conditions, truth): (&[&str], _) = match check {
            Check::ToldLost if self.is_loss_unknowable(since) => return None,
            // Until its node is replaced, nobody knows that the disk is gone.
            Check::ToldLost => (&["accounted", "served", "records"], "on no disk"),
            Check::ToldAtRisk if self.is_hidden_from(verdict) => return None,
            Check::ToldAtRisk => (&["copies"], "on too few disks"),
            _ if self.is_unknown_to_neighbours(since) => (&["nodes"], "only on nodes that are down"),
            _ => (&["served"], "only on nodes that are down"),
        };

        // A node that does not reach the others can tell only that. A restart sets back the age of a lapse.
        let confuses = |fault: &Fault| {
            use Kind::{Clone, Delay, FailDisk, FillDisk, HangDisk, Partition, Stall};
            matches!(fault.kind, Partition | Stall | Delay | Clone | FailDisk | FillDisk | HangDisk)
        };
        let is_told = match schedule.any(&period, confuses) || schedule.has_turnover(&period) {
            true => OF_NODES.iter().any(|name| verdict.doubts(name)),
            false => conditions.iter().any(|name| verdict.failing.contains_key(*name)),
        };
        let asked = schedule.name(verdict.node);
        (!is_told && schedule.is_up(verdict.node, &before(verdict.at, NOTICE_MS))).then(|| {
            let failing = Vec::from_iter(verdict.failing.keys());
            format!(
                "has been {truth} for {}, and the conditions that fail at {asked} are {failing:?}",
                span(self.now - since)
            )
        })
    }

    /// Whether the message came so shortly before its node went, or was cut off, that no other may have heard of it.
    fn is_unknown_to_neighbours(&self, since: u64) -> bool {
        let (schedule, sent) = (self.schedule, self.message.sent);
        let hides = |fault: &Fault| matches!(fault.kind, Kind::Partition | Kind::Stall | Kind::Delay);
        let owner = schedule.position(&self.message.owner);
        // Nodes keep the figures in memory.
        let has_witness = self.nodes().any(|node| schedule.is_up(node, &(sent..=self.now)));
        !has_witness
            || !owner.is_some_and(|owner| schedule.is_up(owner, &(sent..=sent + KNOWN_MS)))
            || schedule.any(&(sent..=since), hides)
    }

    /// Whether the message is only on a new node that the one which was asked has had no time to meet.
    fn is_hidden_from(&self, verdict: &Verdict) -> bool {
        let lately = verdict.at.saturating_sub(NOTICE_MS);
        self.holders.iter().all(|node| *node != verdict.node && self.schedule.is_stranger(*node, lately))
    }

    fn is_loss_unknowable(&self, since: u64) -> bool {
        // A restore is an event. What the backup lacks, the node cannot know.
        let is_restored =
            self.schedule.any(&(self.message.sent..=since), |fault| fault.kind == Kind::Restore);
        is_restored || self.is_unknown_to_neighbours(since)
    }
}

impl Verdict {
    fn doubts(&self, condition: &str) -> bool {
        self.failing.contains_key(condition) || self.pending.contains_key(condition)
    }
}

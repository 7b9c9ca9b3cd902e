//! Compares what `bruit doctor` says with what the disks hold: a message that is lost, at risk or out of reach for longer than
//! `--warn-after` has to break a condition.

use bruit_wire::human::span;

use super::{INTERVAL_MS, NOTICE_MS, Sighting, Suspicion};
use crate::{
    audit::{Check, Violations, schedule::before},
    evidence::Verdict,
    excuse::first_excuse,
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
            matches!(self.lacks_copies(), Some((Check::Copies, Suspicion::Wrong(_))))
                .then_some(Check::ToldAtRisk)
        }
    }

    /// Judge whether the latest verdict names what has been so `since` then.
    pub(super) fn judge_verdict(&self, check: Check, since: u64, found: &mut Violations) {
        let schedule = self.schedule;
        let latest = schedule.evidence.verdicts.last();
        let Some(verdict) = latest.filter(|it| it.at + 2 * INTERVAL_MS > self.now) else { return };
        let warn_after = schedule.plan.config_of(verdict.node).alarms.settled.as_millis() as u64;
        if verdict.at < since + warn_after + self.time_to_notice() {
            return;
        }

        found.judge(check, 1);
        let (conditions, truth): (&[&str], _) = match check {
            // Until its node is replaced, nobody knows that the disk is gone.
            Check::ToldLost => (&["accounted", "served", "records"], "on no disk"),
            Check::ToldAtRisk => (&["copies"], "on too few disks"),
            _ => (&["served"], "only on nodes that are down"),
        };
        if conditions.iter().any(|name| verdict.failing.contains_key(*name)) {
            return;
        }

        // A node that does not reach the others can tell only that. A restart sets back the age of a lapse.
        let confuses = |fault: &Fault| {
            use Kind::{Clone, FailDisk, FillDisk, HangDisk, Partition, Stall};
            fault.kind.delays()
                || matches!(fault.kind, Partition | Stall | Clone | FailDisk | FillDisk | HangDisk)
        };
        let period = before(verdict.at, warn_after + NOTICE_MS);
        let is_confused = schedule.any(&period, confuses) || schedule.has_turnover(&period);
        // Whoever has not heard of the message still has to say that its node is down.
        let needs_witness = check == Check::ToldLost
            || (check == Check::ToldUnserved && verdict.failing.contains_key("nodes"));
        let excuse = first_excuse! {
            verdict.is_partial => PartialVerdict,
            is_confused && OF_NODES.iter().any(|name| verdict.doubts(name)) => OtherFinding,
            !schedule.is_up(verdict.node, &before(verdict.at, NOTICE_MS)) => NodeUnwell,
            needs_witness && self.is_unknown_to_neighbours(since) => Unwitnessed,
            check == Check::ToldAtRisk && self.is_hidden_from(verdict) => Stranger,
        };
        found.accuse(check, self.now, excuse, || {
            format!(
                "{} has been {truth} for {}, and the conditions that fail at {} are {:?}",
                self.subject(),
                span(self.now - since),
                schedule.name(verdict.node),
                Vec::from_iter(verdict.failing.keys())
            )
        });
    }

    /// Whether the message came so shortly before its node went, or was cut off, that no other may have heard of it.
    fn is_unknown_to_neighbours(&self, since: u64) -> bool {
        let (schedule, sent) = (self.schedule, self.message.sent);
        let hides = |fault: &Fault| {
            matches!(fault.kind, Kind::Partition | Kind::Stall | Kind::Delay | Kind::Throttle | Kind::SlowCpu)
        };
        let until_known = sent..=self.message.taken + KNOWN_MS;
        // Nodes keep the figures in memory.
        let has_witness = self.nodes().any(|node| schedule.is_up(node, &(sent..=self.now)));
        // A node that gets SIGTERM says itself what it leaves behind.
        let is_announced = schedule.ledger.outages.iter().all(|it| schedule.shutdown_of(it).is_some());
        !has_witness
            || !(is_announced || self.message.owners.iter().all(|owner| schedule.is_up(*owner, &until_known)))
            || schedule.any(&(sent..=since), hides)
    }

    /// Whether the message is only on a new node that the one which was asked has had no time to meet.
    fn is_hidden_from(&self, verdict: &Verdict) -> bool {
        let lately = verdict.at.saturating_sub(NOTICE_MS);
        self.holders.iter().all(|node| *node != verdict.node && self.schedule.is_stranger(*node, lately))
    }
}

impl Verdict {
    fn doubts(&self, condition: &str) -> bool {
        self.failing.contains_key(condition) || self.pending.contains_key(condition)
    }
}

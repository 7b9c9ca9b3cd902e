//! What a node tells of its copies: `/stats`, `/metrics` and `/mesh/copies` show it.

use std::{
    fmt::{self, Display},
    sync::Arc,
};

use bruit_broker::Topic;
use bruit_control::Share;
use bruit_gossip::{NodeId, View};
use serde::{Deserialize, Serialize};

use super::{Replication, steering::State};

/// The copies of this node's messages, and those that it keeps.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicationReport {
    /// Nodes that should keep each message, this one included.
    pub wanted: usize,
    /// Nodes that keep each new message now, this one included.
    pub have: usize,
    /// Messages that are not finished and may lie on fewer nodes than wanted.
    pub at_risk: u64,
    /// Messages retained by the policy `keep` that a replica lacked at its last audit.
    pub history_at_risk: u64,
    /// Messages that were acknowledged on fewer disks than `--copies-synced`, since the node started.
    pub lone_oks: u64,
    /// Further nodes that keep only the topics for which a policy wants more copies.
    pub extra_holders: Vec<ReplicaReport>,
    /// The other nodes that keep copies.
    pub holders: Vec<ReplicaReport>,
    /// Nodes whose messages this one keeps.
    pub owners: Vec<Owner>,
}

/// A node that keeps copies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaReport {
    pub node: NodeId,
    pub host: String,
    /// Whether it has everything.
    pub complete: bool,
}

/// A node whose messages are kept here.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    pub node: NodeId,
    pub host: String,
    /// Its messages that some channel has not finished.
    pub messages: u64,
    /// Whether it is away, and this node serves its messages.
    pub handed_out: bool,
}

impl Replication {
    /// Look at every topic: ask this in the background.
    pub fn report(&self) -> ReplicationReport {
        self.report_with(|| self.broker.outgoing().unfinished())
    }

    /// Like [`Self::report`], for somebody who knows how many messages of this node to copy are not finished.
    pub fn report_with(&self, unfinished_replicated: impl FnOnce() -> u64) -> ReplicationReport {
        let (outbox, view) = (&self.broker.commits().outbox, self.mesh.view());
        let (own_risk, history_at_risk, owners) = {
            let control = &self.state.lock().control;
            // What an owner that is away has on its disk may be lost, so it does not count.
            let risk = |owner| control.is_served(owner).then(|| control.at_risk(owner));
            let owners: Vec<_> = control
                .notable_owners()
                .into_iter()
                .map(|owner| (owner, risk(owner), control.is_unclaimed(owner) || control.is_unfetched(owner)))
                .collect();
            let lacking =
                control.served().into_iter().chain([view.me()]).filter_map(|owner| control.safety(owner));
            let own_risk = control.own_at_risk(|stream| outbox.unconfirmed_messages(stream.0));
            (own_risk, lacking.map(|safety| safety.history_lacking).sum(), owners)
        };

        let mut at_risk = match own_risk {
            Some(0) => 0,
            // Channels that this node has yet to hear of may wait for any of its messages.
            None if !self.mesh.members().has_settled() && self.broker.late_news().awaits_channels() => {
                self.broker.outgoing().stored()
            }
            lacking => unfinished_replicated().min(lacking.unwrap_or(u64::MAX)),
        };
        at_risk = at_risk.max(self.short_of_extra_copies(view.me(), self.broker.topics()));
        // The same holds for what it has finished without a replica, until the last channel has come.
        if self.broker.late_news().awaits_channels() && !self.broker.policies().keeps_all() {
            at_risk = at_risk.max(outbox.lone_messages().min(self.broker.outgoing().stored()));
        }
        let mut shown = Vec::new();
        for (node, risk, may_be_only_here) in owners {
            let keys = || self.broker.replicas().keys_of(node.bits());
            if keys().all(|key| self.broker.replicas().is_hidden(&key)) {
                continue;
            }
            let messages: u64 = keys().map(|key| self.broker.replicas().unfinished(&key)).sum();
            at_risk += match risk {
                Some(lacking) => {
                    let short =
                        self.short_of_extra_copies(node, self.broker.failovers().served_for(node.bits()));
                    messages.min(lacking.unwrap_or(u64::MAX).max(short))
                }
                None if may_be_only_here => messages,
                None => 0,
            };
            shown.push(Owner { node, host: self.host(node), messages, handed_out: risk.is_some() });
        }

        ReplicationReport {
            wanted: outbox.config().copies,
            have: 1 + outbox.counted().min(outbox.config().others()),
            // These have left the backlogs.
            at_risk: at_risk + self.broker.repairs().unreadable_messages(),
            history_at_risk: self.history_by_policy(history_at_risk),
            lone_oks: outbox.lone_messages(),
            extra_holders: self.replicas_that(true),
            holders: self.replicas(),
            owners: shown,
        }
    }

    /// How much of the history that replicas are `lacking` can be retained by a policy. New nodes retain all topics for a while,
    /// for channels that they have yet to hear of.
    fn history_by_policy(&self, lacking: u64) -> u64 {
        let policies = self.broker.policies();
        if lacking == 0 || !policies.keeps_all() {
            return lacking;
        }
        let policies = policies.with_groups(std::iter::empty()).keeping_all(false);
        let topics =
            self.broker.topics().filter(|it| !it.is_private()).chain(self.broker.failovers().topics());
        let kept = topics.filter(|it| !it.is_reserved() && policies.history(it.name().as_str()).is_some());
        lacking.min(kept.map(|topic| topic.positions().stored(u64::MAX).count()).sum())
    }

    /// How many unfinished messages in an owner's `topics` may lack a copy that a policy wants beyond `--copies`.
    fn short_of_extra_copies(&self, owner: NodeId, topics: impl Iterator<Item = Arc<Topic>>) -> u64 {
        let policies = self.broker.policies();
        let usual = self.broker.commits().outbox.config().copies;
        let lacking = |copies: usize| self.state.lock().control.short_of_extra(owner, copies - usual);
        // Usually no topic has to be looked at.
        if policies.most_copies() <= usual || lacking(policies.most_copies()) == Some(0) {
            return 0;
        }
        let each = topics.filter(|topic| topic.is_replicated() && !topic.is_hidden()).filter_map(|topic| {
            let copies = policies.copies(topic.name().as_str(), usual).filter(|copies| *copies > usual)?;
            Some(topic.replication().backlog_count().min(lacking(copies).unwrap_or(u64::MAX)))
        });
        each.sum()
    }

    /// The other nodes that keep this one's messages.
    pub fn replicas(&self) -> Vec<ReplicaReport> {
        self.replicas_that(false)
    }

    fn replicas_that(&self, are_extra: bool) -> Vec<ReplicaReport> {
        let (view, control) = (self.mesh.view(), &self.state.lock().control);
        let streams = control.streams().values();
        let own =
            streams.filter(|it| it.owner == view.me() && matches!(it.share, Share::Extra(_)) == are_extra);
        let reports = own.map(|stream| ReplicaReport {
            node: stream.peer.id,
            host: self.host(stream.peer.id),
            complete: control.is_complete(stream),
        });
        let mut reports: Vec<ReplicaReport> = reports.collect();
        reports.sort_by_key(|report| report.node);
        reports
    }

    fn host(&self, node: NodeId) -> String {
        self.mesh.members().host(node).unwrap_or_default()
    }

    /// Whether another node has everything that this one has taken.
    pub fn is_fully_replicated(&self) -> bool {
        self.state.lock().control.complete_replicas(self.mesh.node_id()) > 0
    }

    /// The nodes that may have copies of this node's messages, also if they are replicas no more.
    pub fn holders(&self) -> std::collections::BTreeSet<NodeId> {
        self.state.lock().control.own_holders().clone()
    }

    /// Whether this node has taken over for an absent owner.
    pub fn serves(&self, owner: NodeId) -> bool {
        self.state.lock().control.is_served(owner)
    }

    /// Whether this node knows of no other one that could keep copies.
    pub fn is_alone(&self) -> bool {
        self.state.lock().control.own_holders().is_empty() && self.mesh.view().members().len() < 2
    }

    /// Whether this node is expected to keep its messages on one disk: it has no company, and has had none for a week.
    pub fn is_standalone(&self) -> bool {
        self.is_alone() && !self.mesh.departures().remembers_departures()
    }

    /// Whether this node reports on a topic and carries out replays in it. For a moment several nodes may serve the same
    /// absent owner. Only the preferred one answers for it, so that each message counts once.
    pub fn answers_for(&self, topic: &Topic) -> bool {
        self.mesh.names().answers_for(topic)
    }

    /// Say in the log when messages come to be at risk, and when they no longer are.
    pub(super) fn tell_risk(&self, state: &mut State, view: &View) {
        let config = self.broker.commits().outbox.config();
        // A node that is being drained gives its messages away, and then has no replicas.
        if config.others() == 0 || self.is_draining() {
            return;
        }
        let complete = 1 + state.control.complete_replicas(view.me());
        if std::mem::replace(&mut state.is_safe, complete >= config.copies) == state.is_safe {
            return;
        }
        if complete >= config.copies {
            tracing::info!("copies: {complete} nodes have every message that this one has taken");
        } else {
            let (wanted, at_risk) = (config.copies, self.broker.outgoing().unfinished());
            tracing::warn!(
                "copies: {complete} of {wanted} nodes have every message that this one has taken; at risk: {at_risk} \
                 messages"
            );
        }
    }
}

impl ReplicationReport {
    /// Whether there is nothing to tell: no copies are wanted, and none are kept.
    pub fn is_empty(&self) -> bool {
        self.wanted <= 1 && self.owners.is_empty()
    }
}

impl Display for ReplicationReport {
    /// Writes a line such as `2 of 2, also at b; kept for others: 4113 messages of c, served here`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.have, self.wanted)?;
        for (place, replica) in self.holders.iter().enumerate() {
            let joint = if place == 0 { ", also at" } else { " and" };
            let still = if replica.complete { "" } else { " (not everything yet)" };
            write!(f, "{joint} {}{still}", name(&replica.host, replica.node))?;
        }
        if self.at_risk > 0 {
            write!(f, ", {} messages at risk", self.at_risk)?;
        }
        if self.history_at_risk > 0 {
            write!(f, ", {} messages of history at risk", self.history_at_risk)?;
        }
        for (place, owner) in self.owners.iter().enumerate() {
            let joint = if place == 0 { "; kept for others:" } else { "," };
            let out = if owner.handed_out { ", served here" } else { "" };
            write!(f, "{joint} {} messages of {}{out}", owner.messages, name(&owner.host, owner.node))?;
        }
        Ok(())
    }
}

fn name(host: &str, node: NodeId) -> String {
    if host.is_empty() { node.to_string() } else { host.replace(char::is_control, "\u{fffd}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_says_who_keeps_what() {
        let mut report =
            ReplicationReport { wanted: 2, have: 1, at_risk: 812, ..ReplicationReport::default() };
        assert_eq!(report.to_string(), "1 of 2, 812 messages at risk");
        report.have = 2;
        report.at_risk = 0;
        report.holders = vec![ReplicaReport { node: NodeId::new(2), host: "b".into(), complete: true }];
        let owner = |id, host: &str, messages, handed_out| Owner {
            node: NodeId::new(id),
            host: host.into(),
            messages,
            handed_out,
        };
        report.owners = vec![owner(3, "c", 4113, true), owner(4, "", 7, false)];
        let expected = "2 of 2, also at b; kept for others: 4113 messages of c, served here, 7 messages of \
                        0000000000000004";
        assert_eq!(report.to_string(), expected);
    }
}

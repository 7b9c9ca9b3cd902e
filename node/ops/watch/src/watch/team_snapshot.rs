//! Cuts the reports of all nodes, and the snapshot that they make, down to what a [`Team`] may see. Pure.

use std::{collections::BTreeSet, mem::take};

use bruit_config::Alarms;
use bruit_policy::{Policies, Policy};

use super::{
    findings::{Finding, Severity, State},
    report::{Backlog, NodeReport, Sums},
    rows::TopicRow,
    snapshot::Snapshot,
    team::Team,
};

/// The conditions that are listed for a team also while it has no finding about them.
const CONDITIONS: [&str; 7] = ["nodes", "disks", "publishes", "consumers", "dead_letters", "room", "buffers"];

impl NodeReport {
    /// Leave only the team's queues, clients and events. [`Snapshot::diagnose_for`] removes what is about the node.
    pub fn restrict(&mut self, team: &Team) {
        self.topics = take(&mut self.topics).into_iter().filter_map(|row| team.topic(row)).collect();
        self.letters.retain(|it| team.owns(&it.topic, &it.channel));
        self.clients.retain(|client| team.has_client(client));
        self.activity.retain(|it| {
            it.change.as_ref().is_some_and(|change| team.has_change(&it.topic, &it.channel, change))
        });
        self.events = self.events.iter().filter_map(|event| team.event(event)).collect();
        if !self.is_for_team {
            self.sum_own_topics();
        }
    }

    /// A node sends the sums of all queues if the team has too many patterns to be [named](Team::query). Those would tell it of
    /// other teams, so the topics on the screen are all that there is to go by.
    fn sum_own_topics(&mut self) {
        (self.pasts, self.tiles) = Default::default();
        (self.sums, self.host.charted_ms, self.host.is_new) = (Sums::default(), Some(0), false);
        self.topics.iter().for_each(|row| self.sums.add(&sums_of(row)));

        let dead: u64 = self.letters.iter().map(|queue| queue.count).sum();
        let waiting = self.sums.waiting.saturating_sub(dead);
        self.backlog = Some(Backlog { waiting, change_per_s: self.sums.change_per_s, waited: Vec::new() });
    }
}

fn sums_of(topic: &TopicRow) -> Sums {
    let channels = || topic.channels.iter();
    Sums {
        published_per_s: topic.published_per_s,
        finished_per_s: channels().map(|it| it.finished_per_s.unwrap_or(it.out_per_s)).sum(),
        waiting: topic.waiting,
        in_flight: channels().map(|it| it.in_flight).sum(),
        deferred: channels().map(|it| it.deferred).sum(),
        connections: channels().map(|it| it.consumers).sum(),
        published: topic.published.clone(),
        ..Sums::default()
    }
}

impl Snapshot {
    /// Check the conditions for a team's queues, and leave out what it may not see. The reports have to be
    /// [restricted](NodeReport::restrict) before they are summed.
    pub fn diagnose_for(&mut self, team: &Team, alarms: &Alarms, policies: &Policies) {
        let refusals = self.refusals_by_shared_quotas(team);
        let owner = team.owner();
        for node in self.nodes.iter_mut().chain(&mut self.stopped) {
            node.buffers.retain(|row| row.owner == owner);
            node.figures.tight_quotas.retain(|quota| team.owns(&quota.pattern, ""));
            node.figures
                .tight_keys
                .take_if(|it| !it.largest.as_ref().is_some_and(|it| team.owns(it.as_str(), "")));
            node.figures.nsqd_backlog = None;
            node.figures.foreign_sender = None;
            node.figures.admission = Default::default();
            node.homeless.retain(|topic| team.sees(topic));
            for pushes in [&mut node.figures.paused_pushes, &mut node.figures.failing_pushes] {
                pushes.retain(|push| team.owns(&push.topic, &push.channel));
            }
        }
        self.diagnose(alarms, policies);
        self.findings.splice(..0, refusals);

        let [findings, pending] = [&mut self.findings, &mut self.pending]
            .map(|all| Vec::from_iter(take(all).into_iter().filter_map(|finding| team.finding(finding))));
        let mut conditions = take(&mut self.conditions);
        conditions.retain_mut(|condition| {
            let has = |all: &[Finding]| all.iter().any(|finding| finding.condition == condition.name);
            let (fails, is_pending) = (has(&findings), has(&pending));
            condition.state = State::of(fails, is_pending, &self.unanswered, &condition.notes);
            fails || is_pending || CONDITIONS.contains(&condition.name.as_str())
        });

        let (sums, clients, unsettled) =
            (take(&mut self.sums), take(&mut self.clients), take(&mut self.unsettled));
        let (activity, events) = (take(&mut self.activity), take(&mut self.events));
        self.keep_topics(|topic| team.sees(topic));
        *self =
            Self { sums, clients, activity, events, conditions, findings, pending, unsettled, ..take(self) };
    }

    /// A quota that covers other teams too counts their bytes. So a team hears of it only once it refuses, and without numbers.
    fn refusals_by_shared_quotas(&self, team: &Team) -> Vec<Finding> {
        let full = self.nodes.iter().flat_map(|node| &node.figures.tight_quotas).filter(|it| it.refusing);
        let patterns = BTreeSet::from_iter(full.map(|quota| &quota.pattern));
        let finding = |pattern: &String| {
            let policy = Policy { pattern: pattern.clone(), key: String::new(), value: String::new() };
            let row =
                self.topics.iter().find(|it| policy.is_about(&it.topic, None) && team.owns(&it.topic, ""))?;
            Some(Finding {
                severity: Severity::Bad,
                kind: "quota_full".to_owned(),
                condition: "room".to_owned(),
                at: vec!["topics".to_owned(), row.topic.clone()],
                what: row.topic.clone(),
                says: format!("refuses publishes: the shared quota {pattern} is full."),
                ..Finding::default()
            })
        };
        patterns.into_iter().filter(|pattern| !team.owns(pattern, "")).filter_map(finding).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_team_gets_its_own_totals_also_from_a_node_that_has_summed_all_queues() {
        let grant = json!({ "ttl": 60, "authorizations": [{ "topic": "^shop", "channels": [".*"], "permissions": ["manage"] }] });
        let team = Team::parse(&grant.to_string()).unwrap();
        let totals = |is_for_team| {
            let topic = |name, waiting| json!({ "topic": name, "waiting": waiting, "channels": [{ "channel": "c", "waiting": waiting }] });
            let topics = [topic("shop", 7), topic("hr", 90)];
            let report = json!({
                "is_for_team": is_for_team, "topics": topics, "sums": { "waiting": 97 }, "backlog": { "waiting": 97 },
            });
            let mut report: NodeReport = serde_json::from_value(report).unwrap();
            report.restrict(&team);
            (report.sums.waiting, report.backlog.map(|it| it.waiting))
        };
        assert_eq!(totals(false), (7, Some(7)));
        assert_eq!(totals(true), (97, Some(97)), "a team's own sums may cover more than the screen");
    }
}

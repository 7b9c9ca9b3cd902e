//! Which topics of a plan have a home.

use std::sync::Arc;

use bruit_broker::WhenAlone;
use bruit_policy::{HomeRule, Implied, Policies, Policy, plain_key};
use bruit_wire::ChannelName;

use super::{Plan, is_fifo};
use crate::fault::{Fault, Kind};

impl Plan {
    /// Whether one node may store the publishes of a topic, whichever node answers them.
    pub(crate) fn has_home(&self, topic: &str) -> bool {
        // Each change may be the one that gives the topic a home.
        let changes = self.changes().filter(|it| gives_home(it) && it.matches_topic(topic));
        let mut stages = changes.map(Some).chain([None]);
        is_fifo(topic)
            || stages.any(|change| {
                let others = self.policies.iter().filter(|it| change.is_none_or(|new| !replaces(new, it)));
                let policies = Vec::from_iter(others.chain(change).cloned());
                self.homes_by_node(topic, &policies).contains(&true)
            })
    }

    /// Whether `order` and `dedupe` have to hold across nodes in a topic, throughout the run.
    pub(crate) fn promises_home(&self, topic: &str) -> bool {
        if self.policy(topic, "home").is_some_and(|value| value == "one") {
            return true;
        }
        // A deletion takes a channel's order and a topic's defaults with it, until they are made again.
        let may_delete = self.faults.iter().flat_map(Fault::steps).any(|it| it.kind == Kind::Delete)
            || self.policies.iter().any(|it| plain_key(&it.key) == "unused");
        let is_lasting = |it: &&Policy| !may_delete || it.key != "order" && !it.is_default();
        let lasting = Vec::from_iter(self.policies.iter().filter(is_lasting).cloned());
        let is_changed = |it: &Policy| {
            it.matches_topic(topic) && ["copies", "dedupe", "home", "order"].contains(&plain_key(&it.key))
        };
        // Another binary may lack the capability `ImpliedHomes`.
        self.binaries().next().is_none()
            && !self.changes().any(is_changed)
            && !self.homes_by_node(topic, &lasting).contains(&false)
    }

    /// Whether only one side of a partition may have a topic's home.
    pub(crate) fn votes_on_homes(&self) -> bool {
        let accepts = |node| self.config_of(node).copies.when_alone == WhenAlone::Accept;
        // Another binary may lack the capability `ImpliedHomes`.
        self.binaries().next().is_none() && !(0..self.nodes.len()).any(accepts)
    }

    /// For each node, whether these policies make it send a topic's publishes to a home.
    fn homes_by_node(&self, topic: &str, policies: &[Policy]) -> Vec<bool> {
        let configs = Vec::from_iter((0..self.nodes.len()).map(|node| &self.config_of(node).copies));
        let is_mesh = configs.len() > 1 && configs.iter().any(|it| it.hold);
        let implied = if is_mesh { Implied::Always } else { Implied::Never };
        let own = self.channels.iter().filter_map(|it| it.split_once('/')).filter(|(its, _)| *its == topic);
        let channels = Vec::from_iter(own.filter_map(|(_, channel)| ChannelName::new(channel).ok()));

        // Most plans have no such policy, and matching them all takes time.
        if !policies.iter().any(gives_home) {
            return vec![false];
        }
        let all = Policies::new(policies.iter().cloned()).with_channels([(topic, channels)].into_iter());
        let has_home = |config: &&bruit_broker::ReplicationConfig| {
            let rule = HomeRule { implied, copies: config.copies, uncopied: config.uncopied.clone() };
            all.with_groups(std::iter::empty()).with_home_rule(Arc::new(rule)).has_home(topic)
        };
        configs.iter().map(has_home).collect()
    }
}

fn gives_home(policy: &Policy) -> bool {
    ["dedupe", "home", "order"].contains(&plain_key(&policy.key))
}

fn replaces(new: &Policy, old: &Policy) -> bool {
    (&new.pattern, &new.key) == (&old.pattern, &old.key)
}

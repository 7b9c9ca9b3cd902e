//! What is checked at each change of a node's view.

use std::{collections::BTreeMap, time::Duration};

use bruit_gossip::{MemberState, Name, NodeId, View};
use bruit_sweep::Finding;

use super::{net::HostId, software::Software, world::World};

/// The violations and false alarms seen so far.
#[derive(Debug, Default)]
pub struct Guard {
    /// What was wrong.
    pub findings: Vec<Finding>,
    /// Nodes that were declared dead although nothing was ever done to them and the network was whole: by which
    /// host, which node, and when first.
    pub false_deaths: BTreeMap<(HostId, NodeId), Duration>,
    /// Each time that the node of one host has logged that of another as down. A view may never show that.
    pub(super) called_down: Vec<(HostId, HostId)>,
    deletions: BTreeMap<Name, NodeId>,
}

impl Guard {
    /// Note that a user deleted a name at this node. The name will not be used again.
    pub(super) fn deleted(&mut self, node: NodeId, name: Name) {
        self.deletions.entry(name).or_insert(node);
    }

    /// Return all deleted names, each with the node at which it was deleted.
    pub fn deletions(&self) -> impl Iterator<Item = (&Name, NodeId)> {
        self.deletions.iter().map(|(name, node)| (name, *node))
    }
}

/// Whether a view knows that this name was deleted.
pub fn was_deleted(view: &View, name: &Name) -> bool {
    match &name.channel {
        None => view.was_deleted(name.topic.as_str()),
        Some(channel) => view.channel_was_deleted(name.topic.as_str(), channel.as_str()),
    }
}

impl<S: Software> World<S> {
    /// Check a node's view after it has changed.
    pub(super) fn watch(&mut self, id: HostId) {
        self.watch_deaths(id);
        self.watch_deleted_names(id);
    }

    fn watch_deaths(&mut self, id: HostId) {
        let Some(process) = &self.hosts[id].process else { return };
        if self.net.is_cut() || process.has_left || self.hosts[id].poison.is_some() {
            return;
        }
        let gone = |state| matches!(state, MemberState::Down | MemberState::Left);
        let dead =
            process.view.members().iter().filter(|member| gone(member.state)).map(|member| member.peer.id);
        let healthy =
            |node: &NodeId| self.host_with(*node).is_some_and(|host| host.is_member() && !host.was_hurt);
        for node in dead.filter(healthy).collect::<Vec<_>>() {
            let at = self.now();
            self.guard.false_deaths.entry((id, node)).or_insert_with(|| {
                self.trace.event(format_args!("{id} takes {node} for dead"));
                at
            });
        }
    }

    /// I11: check that a node never again shows a name that it knew to be deleted.
    fn watch_deleted_names(&mut self, id: HostId) {
        let Some(process) = &mut self.hosts[id].process else { return };
        let mut risen = Vec::new();
        for (name, _) in self.guard.deletions() {
            let is_known = process.view.knows_name(name);
            if is_known && process.deleted.remove(name) {
                risen.push(name.clone());
            } else if !is_known && was_deleted(&process.view, name) {
                process.deleted.insert(name.clone());
            }
        }
        for name in risen {
            self.found("I11", format!("host {id} shows the deleted {name:?} again"));
        }
    }
}

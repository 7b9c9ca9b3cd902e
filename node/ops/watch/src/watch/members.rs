//! What gossip tells about the members, as rows for a snapshot.

use bruit_broker::millis;
use bruit_cluster::ask::NodeName;
use bruit_gossip::{Member, MemberState, NodeId, Peer, View};
use bruit_wire::{Capability, TopicName, amqp::is_exclusive};

use super::{Watch, report::Unreachable, snapshot::NodeRow};

impl Watch {
    /// All members that have not retired, without figures.
    pub fn member_rows(&self, view: &View) -> Vec<NodeRow> {
        let has_amqp = self.broker.policies().have_amqp();
        let rows = view.members().iter().filter_map(|member| {
            let (id, row) = (member.peer.id, NodeRow::of(member));
            let why = match member.state {
                _ if id == view.me() => "",
                MemberState::Left if self.mesh.departures().was_written_off(id) && row.draining => {
                    return None;
                }
                MemberState::Left => "has left",
                MemberState::Down => "is down",
                MemberState::Alive | MemberState::Suspect => "",
            };
            let is_unserved = !why.is_empty() && {
                let has_replica = self.is_taken_over(view, id);
                self.topics_of(view, id)
                    .iter()
                    .any(|name| !(has_replica && self.broker.outgoing().replicates(name.as_str())))
            };
            Some(NodeRow {
                why: why.to_owned(),
                is_silent: self.mesh.questions().is_silent(id),
                is_unserved,
                lacks_amqp: has_amqp && member.is_live() && view.lacks(id, Capability::Amqp),
                keeps_copies: keeps_copies(view, member),
                temporary_ms: view.is_temporary(id).then(|| millis(view.forget_after(id))),
                homeless: if why.is_empty() { Vec::new() } else { self.homes_of(view, id) },
                buffers: if id == view.me() { self.troubled_buffers() } else { Vec::new() },
                ..row
            })
        });
        rows.collect()
    }

    /// Whether a replica answers for an absent owner, or has done so until nothing was left.
    pub(super) fn is_taken_over(&self, view: &View, owner: NodeId) -> bool {
        view.orphaned_replicas(owner).next().is_some() || self.are_copies_finished(view, owner)
    }

    /// Whether a replica of an absent member, or of one that has just vanished, has said that nothing is left.
    pub(super) fn are_copies_finished(&self, view: &View, owner: NodeId) -> bool {
        self.last_life(view, owner).is_some_and(|life| self.mesh.notes().are_copies_finished(&life))
    }

    /// Whether such a member has said as it stopped that it had no unfinished messages.
    pub(super) fn has_left_nothing(&self, view: &View, owner: NodeId) -> bool {
        self.last_life(view, owner).is_some_and(|life| self.mesh.departures().has_left_nothing(&life))
    }

    fn last_life(&self, view: &View, id: NodeId) -> Option<Peer> {
        view.member(id).map(|it| it.peer).or_else(|| self.vanished.lock().life_of(id))
    }

    /// Tell the mesh if this node stops without unfinished messages. Its replica may be about to go too, and could not say it.
    pub fn note_stop(&self) {
        let topics = Vec::from_iter(self.broker.topics().filter(|it| self.is_promised(it.name().as_str())));
        let is_empty = topics.iter().all(|topic| topic.unfinished() == 0)
            && self.broker.repairs().unreadable_messages() == 0;
        if is_empty
            && !topics.is_empty()
            && !self.mesh.members().is_alone()
            && !self.mesh.members().has_left()
        {
            self.mesh.departures().note_left_nothing();
        }
    }

    /// The live members that this node cannot reach, if there are any.
    pub(super) fn unreachable(&self) -> Option<Unreachable> {
        let view = self.mesh.view();
        let all = view
            .members()
            .iter()
            .filter_map(|it| Some((it, self.mesh.transport().unreachable_for(it.peer.id)?)));
        let all = Vec::from_iter(all);
        let (member, lasted) = all.iter().max_by_key(|(_, lasted)| *lasted)?;
        Some(Unreachable {
            host: NodeName::of(member).to_string(),
            quic: member.peer.mesh().to_string(),
            for_ms: millis(*lasted),
            others: all.len() - 1,
        })
    }

    /// Why this node is alone. Once it has joined, that is news only if the network may be at fault.
    pub(super) fn obstacle(&self) -> Option<(u64, String)> {
        let obstacle = self
            .mesh
            .members()
            .obstacle()
            .filter(|it| it.blames_network || !self.mesh.members().has_settled())?;
        Some((millis(obstacle.since.elapsed()), obstacle.says))
    }

    /// The topics whose home a member is.
    fn homes_of(&self, view: &View, id: NodeId) -> Vec<String> {
        let policies = self.broker.policies();
        let its = view.homes().filter(|(_, home)| home.current().is_some_and(|term| term.node == id));
        let topics = its.map(|(topic, _)| topic.to_string());
        topics.filter(|topic| policies.has_home(topic) && view.knows(topic)).collect()
    }

    /// The topics in which a member was last known to keep messages of users.
    pub(super) fn topics_of(&self, view: &View, id: NodeId) -> Vec<TopicName> {
        let mut topics = match view.member(id).is_some_and(Member::is_live) {
            true => view.held_topics(id).into_iter().map(|holding| holding.topic).collect(),
            false if self.has_left_nothing(view, id) => Vec::new(),
            false => Vec::from_iter(view.topics().into_iter().filter(|name| view.missed(id, name.as_str()))),
        };
        topics.retain(|name| self.is_promised(name.as_str()));
        topics
    }

    /// Whether a topic has messages of users that are meant to outlast their node's process.
    pub(super) fn is_promised(&self, topic: &str) -> bool {
        !topic.ends_with("#ephemeral") && !is_exclusive(topic) && !self.broker.is_reserved(topic)
    }
}

/// Whether a member is willing and able to be a replica.
pub(super) fn keeps_copies(view: &View, member: &Member) -> bool {
    member.is_live()
        && member.about.as_ref().is_some_and(|about| about.tcp_port != 0 && !about.draining)
        && view.storage(member.peer.id).is_none_or(|disk| disk.holds_copies && !disk.has_failed)
}

//! What a node owes its mesh before its disk may go. A [stop](crate::stop) and a [drain](crate::handover) work on the same list.
//!
//! | duty | is done when |
//! |---|---|
//! | messages | nodes that stay have them. A stop needs one with the unfinished messages, and a drain all copies, with history |
//! | homes | a replica has begun the next term, and has the copies by which it answers for the earlier ones |
//! | late routes and drops | the messages have taken the routes, or are back in their channels |
//! | late channels | the node has heard of all that may be owed its messages |
//! | changes | another node has its catalogue |

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    fmt::{self, Display},
};

use bruit_broker::Topic;
use bruit_control::{Control, Extent, Fate};
use bruit_gossip::{NodeId, View};
use bruit_wire::{
    TopicName,
    human::{counted, grouped},
};

use super::Replication;

/// How many topics of one duty are named.
const NAMED_MAX: usize = 3;

/// One kind of thing that would be lost with the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Duty {
    /// Unfinished messages of one owner.
    Messages,
    /// The same in topics that are to have no copy. Passing them on would make every restart move them.
    Unreplicated,
    /// A term of a home that this node has, or may be about to get.
    Term,
    /// The copies of a present or former home. Without them, nobody knows whether it has left messages or keys.
    CopiesOfHome,
    LateRoutes,
    LateDrops,
    /// Messages, also finished ones, that the channels of its mesh may need, of which a new node has yet to hear.
    ChannelsOfMesh,
    /// The same for the channels of members that are silent.
    ChannelsOfAbsent,
    /// Changes of topics, channels and policies that no other node has followed.
    Changes,
}

impl Duty {
    /// What the node waits for.
    pub(super) const fn awaited(self) -> &'static str {
        match self {
            Self::Messages => "a node that stays to have its unfinished messages",
            Self::Unreplicated => "consumers of the messages that are not replicated",
            Self::Term => "a replica to become the home of its topics",
            Self::CopiesOfHome => "a node that stays to have the copies of a home",
            Self::LateRoutes => "messages to take the routes that this node has heard of late",
            Self::LateDrops => "messages to come back that an outdated policy has dropped",
            Self::ChannelsOfMesh => "the channels of its mesh, which this new node has yet to hear of",
            Self::ChannelsOfAbsent => {
                "unreachable members, whose new channels may need its messages. If one is gone for good: bruit members --forget NODE"
            }
            Self::Changes => {
                "another node to hear of the topics, channels and policies that were changed here"
            }
        }
    }

    /// Whether it takes a node that still routes, delivers and follows policies.
    pub(super) const fn needs_running_node(self) -> bool {
        matches!(self, Self::Term | Self::LateRoutes | Self::LateDrops) || self.is_for_late_channels()
    }

    pub(super) const fn is_for_late_channels(self) -> bool {
        matches!(self, Self::ChannelsOfMesh | Self::ChannelsOfAbsent)
    }
}

/// An entry of the list.
#[derive(Debug, Clone)]
pub struct Owed {
    pub duty: Duty,
    /// Whose messages or home it is about.
    pub owner: NodeId,
    /// The messages of each topic, the fullest first. Empty if the duty has no count.
    pub topics: Vec<(TopicName, u64)>,
    /// The other nodes that have copies of them, each with whether it has all.
    pub replicas: Vec<(NodeId, bool)>,
    /// Never [`Fate::Safe`].
    pub(super) fate: Fate,
}

impl Owed {
    fn new(
        duty: Duty,
        owner: NodeId,
        fate: Fate,
        topics: impl IntoIterator<Item = (TopicName, u64)>,
    ) -> Self {
        let mut topics = Vec::from_iter(topics.into_iter().filter(|(_, count)| *count > 0));
        topics.sort_by_key(|(_, count)| Reverse(*count));
        Self { duty, owner, topics, replicas: Vec::new(), fate }
    }

    pub fn messages(&self) -> u64 {
        self.topics.iter().map(|(_, count)| count).sum()
    }

    /// Whether waiting may help.
    pub fn is_pending(&self) -> bool {
        self.fate == Fate::Pending
    }
}

impl Display for Owed {
    /// For a stop that has ended. Writes `(5,000 in orders, 3 in mail): no node that stays could take them`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = self.topics.iter().take(NAMED_MAX);
        let mut parts =
            Vec::from_iter(named.map(|(topic, count)| format!("{} in {topic}", grouped(*count as f64))));
        if self.topics.len() > NAMED_MAX {
            parts.push(counted((self.topics.len() - NAMED_MAX) as u64, "more topic"));
        }
        // The counts of other duties include finished messages.
        if !parts.is_empty() && matches!(self.duty, Duty::Messages | Duty::Unreplicated | Duty::LateRoutes) {
            write!(f, "({}): ", parts.join(", "))?;
        }
        match self.duty {
            Duty::Unreplicated => f.write_str("they are not replicated"),
            _ if !self.is_pending() => f.write_str("no node that stays could take them"),
            Duty::Messages => f.write_str("--stop-timeout ran out before another node had them all"),
            duty => write!(f, "--stop-timeout ran out while it waited for {}", duty.awaited()),
        }
    }
}

/// How a node goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Departure {
    /// It has no time to wait until news can no longer be late, so it asks a node that stays. This says whether it has.
    Stop {
        has_asked: bool,
    },
    Drain,
}

const fn pending_if(may_be_done: bool) -> Fate {
    if may_be_done { Fate::Pending } else { Fate::Stranded }
}

impl Replication {
    /// All duties but for messages and the copies of homes. Looks at every topic.
    pub(super) async fn duties(&self, departure: Departure) -> Vec<Owed> {
        if self.mesh.members().has_left() {
            return Vec::new();
        }
        let (me, view) = (self.mesh.node_id(), self.mesh.view());
        let (company, heir, term) = {
            let control = &self.state.lock().control;
            let term = self.fate_of_terms(control, &view, departure);
            (pending_if(control.may_have_company()), pending_if(control.may_get_heir(me)), term)
        };
        let has_asked = departure == Departure::Stop { has_asked: true };

        let mut owed = Vec::new();
        if !has_asked {
            let unheard = [
                Owed::new(Duty::ChannelsOfMesh, me, heir, self.kept_for_own_mesh()),
                Owed::new(Duty::ChannelsOfAbsent, me, heir, self.kept_for_absent(departure).await),
            ];
            owed.extend(unheard.into_iter().filter(|it| it.messages() > 0));
        }
        if self.mesh.policies().has_late_routes() {
            owed.push(Owed::new(Duty::LateRoutes, me, company, self.mesh.policies().unrouted()));
        }
        owed.extend(
            self.mesh.policies().has_late_drops().then(|| Owed::new(Duty::LateDrops, me, company, [])),
        );
        owed.extend((term != Fate::Safe).then(|| Owed::new(Duty::Term, me, term, [])));
        owed.extend(
            self.mesh.members().has_unshared_changes().then(|| Owed::new(Duty::Changes, me, company, [])),
        );
        owed
    }

    /// The rest of the list for a stop: what no node that stays is known to have of each owner.
    pub(super) fn copies_owed(&self, control: &Control) -> Vec<Owed> {
        let (broker, me, homes) = (&self.broker, self.mesh.node_id(), self.homes(&self.mesh.view()));
        let mut owed = Vec::new();
        for owner in [me].into_iter().chain(broker.replicas().owners().into_iter().map(NodeId::new)) {
            let fate = control.fate(owner, Extent::Backlog);
            if fate != Fate::Safe {
                let messages = Owed::new(Duty::Messages, owner, fate, self.backlog_of(owner));
                owed.extend(
                    (messages.messages() > 0)
                        .then(|| Owed { replicas: control.holders_of(owner), ..messages }),
                );
            }
            let fate = homes.get(&owner).map_or(Fate::Safe, |extent| control.fate(owner, *extent));
            owed.extend((fate != Fate::Safe).then(|| Owed::new(Duty::CopiesOfHome, owner, fate, [])));
        }
        owed
    }

    /// The messages that are to have no copy.
    pub(super) fn unreplicated(&self) -> Option<Owed> {
        let topics = self.broker.topics().filter(|it| !it.is_replicated() && outlasts_process(it));
        let counts = topics.map(|topic| (topic.name().clone(), topic.replication().backlog_count()));
        Some(Owed::new(Duty::Unreplicated, self.mesh.node_id(), Fate::Stranded, counts))
            .filter(|it| it.messages() > 0)
    }

    fn backlog_of(&self, owner: NodeId) -> Vec<(TopicName, u64)> {
        let broker = &self.broker;
        if owner == self.mesh.node_id() {
            let topics = broker.topics().filter(|topic| topic.is_replicated());
            return topics.map(|it| (it.name().clone(), it.replication().backlog_count())).collect();
        }
        broker
            .replicas()
            .keys_of(owner.bits())
            .map(|it| (it.name().clone(), broker.replicas().unfinished(&it)))
            .collect()
    }

    /// Whether a topic has a home that a replica can follow.
    pub fn has_movable_home(&self, view: &View, topic: &TopicName) -> bool {
        let name = topic.as_str();
        self.broker.policies().has_home(name) && self.broker.outgoing().replicates(name) && view.knows(name)
    }

    /// How much of a home's messages the next one needs. It learns the keys of `dedupe` from the history.
    pub fn extent_for_next_home(&self, topic: &TopicName) -> Extent {
        if self.broker.policies().dedupe(topic.as_str()).is_some() {
            Extent::History
        } else {
            Extent::Backlog
        }
    }

    /// The nodes that stay, and have so much of this one's messages.
    pub fn heirs(&self, extent: Extent) -> Vec<NodeId> {
        self.state.lock().control.heirs(self.mesh.node_id(), extent).collect()
    }

    fn fate_of_terms(&self, control: &Control, view: &View, departure: Departure) -> Fate {
        let (me, mut fate) = (view.me(), Fate::Safe);
        for (topic, home) in view.homes().filter(|(topic, _)| self.has_movable_home(view, topic)) {
            let Some(node) = home.current().map(|term| term.node) else { continue };
            let is_pending = match departure {
                // The mesh appoints the successor of a home that has retired, so only a replica that is there is awaited.
                Departure::Drain => {
                    node == me && control.has_heir(me) && control.heirs(me, Extent::History).count() > 0
                }
                Departure::Stop { .. } if node == me => {
                    fate = Fate::Stranded;
                    control.may_get_heir(me)
                        || control.heirs(me, self.extent_for_next_home(topic)).count() > 0
                }
                // Until a home has confirmed that it knows of this stop, it may choose this node to follow it.
                Departure::Stop { .. } => control.awaits_relief(node),
            };
            if is_pending {
                return Fate::Pending;
            }
        }
        fate
    }

    /// The owners that have a term of some home, or the keys of one that has ended.
    pub(super) fn homes(&self, view: &View) -> BTreeMap<NodeId, Extent> {
        let mut homes = BTreeMap::new();
        for (_, home) in view.homes().filter(|(topic, _)| self.has_movable_home(view, topic)) {
            homes.extend(home.terms.iter().map(|term| (term.node, Extent::Backlog)));
        }
        if homes.is_empty() {
            return homes;
        }

        let has_keys = |topic: &TopicName| {
            self.extent_for_next_home(topic) == Extent::History && self.has_movable_home(view, topic)
        };
        if self.broker.topics().any(|topic| has_keys(topic.name()) && !topic.positions().is_bare()) {
            homes.insert(view.me(), Extent::History);
        }
        for owner in self.broker.replicas().owners() {
            if self
                .broker
                .replicas()
                .keys_of(owner)
                .any(|key| has_keys(key.name()) && self.broker.replicas().messages(&key) > 0)
            {
                homes.insert(NodeId::new(owner), Extent::History);
            }
        }
        homes
    }

    /// The messages that channels may wait for, of which a new node has yet to hear. Once it has met its mesh, they take a moment to
    /// come and to get those messages. Among new nodes that wait for a seed, all messages are history, and the replicas keep them
    /// for those channels.
    fn kept_for_own_mesh(&self) -> Vec<(TopicName, u64)> {
        let is_unsettled = !self.mesh.members().has_settled();
        let left_unsettled = {
            let mut state = self.state.lock();
            state.left_unsettled |= is_unsettled;
            state.left_unsettled
        };
        if !left_unsettled || !self.broker.late_news().awaits_channels() || self.broker.policies().keeps_all()
        {
            return Vec::new();
        }
        let topics = self.broker.topics().filter(|topic| topic.is_replicated() && !topic.is_hidden());
        topics.map(|topic| (topic.name().clone(), topic.positions().stored(u64::MAX).count())).collect()
    }

    /// The messages that channels beyond a partition may be owed. A drain leaves them to a replica, if it has one.
    async fn kept_for_absent(&self, departure: Departure) -> Vec<(TopicName, u64)> {
        let Some(partition) = self.mesh.members().partition() else { return Vec::new() };
        let own = self.state.lock().control.safety(self.mesh.node_id()).unwrap_or_default();
        // A replica that is wanted and missing may be one more member whose silence has yet to be noticed.
        let is_cut_off = own.complete == 0 && (partition.is_cut_off || own.wanted > 0);
        if departure == Departure::Drain && !is_cut_off {
            return Vec::new();
        }

        let mut kept = Vec::new();
        for topic in self.broker.topics().filter(|it| !it.is_reserved() && outlasts_process(it)) {
            let first = topic.positions().first_within(partition.age_ms).await;
            kept.push((
                topic.name().clone(),
                topic.positions().stored(u64::MAX).count_within(first, u64::MAX),
            ));
        }
        // Nodes that have retired on this side have left theirs here.
        for topic in self.broker.failovers().topics() {
            if topic
                .key()
                .owner()
                .is_some_and(|owner| self.mesh.departures().was_written_off(NodeId::new(owner)))
            {
                kept.push((
                    topic.name().clone(),
                    self.broker.late_news().owed_to_unheard(&topic).await.count(),
                ));
            }
        }
        kept
    }
}

/// Whether anybody expects a topic's messages to be there after this node has stopped.
fn outlasts_process(topic: &Topic) -> bool {
    !topic.name().is_ephemeral() && !topic.is_private()
}

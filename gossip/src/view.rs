//! The mesh as one node knows it at one moment: its members, what they hold, and which names exist.
//!
//! A view shares names and facts with the catalogue, so making one costs a pointer per node and per bucket of
//! names. There is no index from topics to nodes: a lookup searches each node's sorted items.

mod choice;
mod holdings;
mod implied_homes;
mod private;
mod pushes;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bruit_wire::{Capabilities, Capability, ChannelName, TopicName, WallMs, amqp};
use serde::{Deserialize, Serialize};

use crate::{
    About, ChannelHash, Interest, Name, NodeId, Peer,
    catalogue::{
        FailoverNodes, Hide, Histories, Home, Homes, Policies, Policy, PolicyHistory, Statement, Storage,
        differing, history_at, naming, policy_at,
    },
    fact::{Items, holds},
    names::{Handle, Mark, Table},
    stamp::Stamp,
};

/// A node of the mesh.
#[derive(Clone, Debug)]
pub struct Member {
    /// The node's identity and address.
    pub peer: Peer,
    /// The state that the node is believed to be in.
    pub state: MemberState,
    /// What the node says about itself; `None` until that has arrived.
    pub about: Option<Arc<About>>,
    /// Round-trip time of a datagram; `None` for this node, and until one was measured.
    pub rtt: Option<Duration>,
    /// When the node entered this state, in milliseconds since 1970 by this node's wall clock.
    pub since_ms: WallMs,
}

impl Member {
    /// Whether the node counts as present, so that what it holds is shown.
    #[must_use]
    pub const fn is_live(&self) -> bool {
        matches!(self.state, MemberState::Alive | MemberState::Suspect)
    }
}

/// The state that a node is believed to be in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberState {
    /// It answers.
    Alive,
    /// It did not answer lately, but may still prove that it is alive.
    Suspect,
    /// It is gone without having left.
    Down,
    /// It said that it was leaving.
    Left,
}

/// A live node that holds a topic.
#[derive(Clone, Copy, Debug)]
pub struct Producer<'a> {
    /// The node.
    pub member: &'a Member,
    /// Whether a user currently hides the node from lookups of this topic.
    pub tombstoned: bool,
}

/// A topic that a node holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holding {
    /// The topic.
    pub topic: TopicName,
    /// The topic's channels on the node, by name.
    pub channels: Vec<ChannelName>,
    /// Whether a user currently hides the node from lookups of this topic.
    pub tombstoned: bool,
}

/// Which producers of which topics are hidden from lookups.
pub(crate) type Hidden = BTreeMap<(TopicName, NodeId), Hide>;

/// An immutable snapshot of the mesh.
#[derive(Clone, Debug, Default)]
pub struct View {
    me: NodeId,
    members: Vec<Member>,
    /// What each member holds; nothing for members that are not live.
    held: Vec<Items>,
    /// What each member was last known to hold, if it is not live.
    missed: Vec<Items>,
    /// The members whose items have all their channels. For the others, a topic implies its durable channels.
    complete: BTreeSet<NodeId>,
    /// Classic nsqds registered at a live member, by id, each with what it holds.
    registrants: Vec<(Member, Items)>,
    names: Table,
    hidden: Arc<Hidden>,
    policies: Arc<Policies>,
    policy_histories: Arc<Histories>,
    homes: Arc<Homes>,
    pushers: Arc<crate::catalogue::Pushers>,
    failover_nodes: FailoverNodes,
    storages: BTreeMap<NodeId, Statement>,
}

impl View {
    /// Return the view of a node that knows nothing yet, not even itself.
    #[must_use]
    pub fn empty(me: NodeId) -> Self {
        Self { me, ..Self::default() }
    }

    /// Create a view. `members` are sorted by id, each with what it holds if it is live; `registrants` are those
    /// of live members.
    pub(crate) fn new(
        me: NodeId,
        members: Vec<(Member, Items, Items)>,
        mut registrants: Vec<(Member, Items)>,
        names: Table,
        hidden: Arc<Hidden>,
        failover_nodes: FailoverNodes,
        complete: BTreeSet<NodeId>,
    ) -> Self {
        let (mut held, mut missed) = (Vec::new(), Vec::new());
        let members: Vec<Member> = members
            .into_iter()
            .map(|(member, holds, held_last)| {
                held.push(holds);
                missed.push(held_last);
                member
            })
            .collect();
        if !registrants.is_empty() {
            registrants.sort_unstable_by_key(|(registrant, _)| registrant.peer.id);
            registrants.dedup_by_key(|(registrant, _)| registrant.peer.id);
            // A node may also register at others as a classic nsqd. Once it is known as a member, only the member
            // is shown.
            let known = endpoints(&members);
            registrants.retain(|(registrant, _)| {
                let mut own = registrant.about.iter().flat_map(|about| about.endpoints());
                !own.any(|endpoint| known.contains(&endpoint))
            });
        }
        let (policies, policy_histories, homes, pushers, storages) = Default::default();
        Self {
            pushers,
            me,
            members,
            held,
            missed,
            complete,
            registrants,
            names,
            hidden,
            failover_nodes,
            policies,
            policy_histories,
            homes,
            storages,
        }
    }

    pub(crate) fn with_notes(
        self,
        policies: &Arc<Policies>,
        histories: &Arc<Histories>,
        homes: &Arc<Homes>,
        storages: BTreeMap<NodeId, Statement>,
    ) -> Self {
        Self {
            policies: Arc::clone(policies),
            policy_histories: Arc::clone(histories),
            homes: Arc::clone(homes),
            storages,
            ..self
        }
    }

    /// Return what a member says about its disk. `None` until that has arrived.
    #[must_use]
    pub fn storage(&self, id: NodeId) -> Option<Storage> {
        self.storages.get(&id).map(|said| said.storage)
    }

    /// Return how long a member has asked to be awaited once it is gone.
    #[must_use]
    pub fn forget_after(&self, id: NodeId) -> Duration {
        self.storages.get(&id).map_or(crate::REMEMBERED, |said| said.forget_after)
    }

    /// Whether a member has said that its host does not come back, by asking to be awaited for less than a day.
    #[must_use]
    pub fn is_temporary(&self, id: NodeId) -> bool {
        self.forget_after(id) < crate::REMEMBERED
    }

    /// Return whom a member serves. `None` until it has said so, which not every member does.
    #[must_use]
    pub fn admission(&self, id: NodeId) -> Option<&bruit_wire::trust::Admission> {
        self.storages.get(&id)?.admission.as_ref()
    }

    /// Whether a member says that it has been told to stop.
    #[must_use]
    pub fn is_stopping(&self, id: NodeId) -> bool {
        self.storages.get(&id).is_some_and(|said| said.is_stopping)
    }

    /// Return what a member can do, or could when it last ran. `None` until its status has come.
    fn capabilities(&self, node: NodeId) -> Option<Capabilities> {
        if node == self.me {
            return Some(Capabilities::OWN);
        }
        self.storages.get(&node).map(|said| said.capabilities)
    }

    /// Whether a member is known to have a capability.
    #[must_use]
    pub fn can(&self, node: NodeId, capability: Capability) -> bool {
        self.capabilities(node).is_some_and(|known| known.has(capability))
    }

    /// Whether a member is known to lack a capability. For one that has only just appeared, neither is known.
    #[must_use]
    pub fn lacks(&self, node: NodeId, capability: Capability) -> bool {
        self.capabilities(node).is_some_and(|known| !known.has(capability))
    }

    /// Whether a node delivers its own messages: it is live, and its disk works.
    #[must_use]
    pub fn serves_itself(&self, id: NodeId) -> bool {
        self.member(id).is_some_and(Member::is_live) && !self.storage(id).is_some_and(|disk| disk.has_failed)
    }

    /// Return the policies that hold in the whole mesh, by pattern and key.
    pub fn policies(&self) -> impl ExactSizeIterator<Item = &Policy> {
        self.policies.values().map(|policy| &**policy)
    }

    /// Return the policies whose pattern names this very topic.
    pub fn policies_naming(&self, topic: &str) -> impl Iterator<Item = &Policy> + use<'_> {
        naming(&self.policies, topic)
    }

    /// Return the policy with this very pattern and key.
    #[must_use]
    pub fn policy(&self, pattern: &str, key: &str) -> Option<&Policy> {
        policy_at(&self.policies, pattern, key)
    }

    /// Return when a policy has changed, whether it is set now or not.
    #[must_use]
    pub fn policy_history(&self, pattern: &str, key: &str) -> PolicyHistory {
        let set_once = || Some(PolicyHistory::at(self.policy(pattern, key)?.set_ms));
        history_at(&self.policy_histories, pattern, key).cloned().or_else(set_once).unwrap_or_default()
    }

    /// Return the policies that were set, changed or unset between this view and another. Some may come twice.
    #[must_use]
    pub fn policies_differing<'a>(&'a self, other: &'a Self) -> Vec<&'a Policy> {
        differing(&self.policies, &other.policies)
    }

    /// Whether another view has the same policies. May say no although they are equal.
    #[must_use]
    pub fn has_policies_of(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.policies, &other.policies)
    }

    /// Return what is known of a topic's homes. That stays for a while after it has ceased to need one.
    #[must_use]
    pub fn home(&self, topic: &str) -> Option<&Home> {
        self.homes.get(topic).map(|home| &**home)
    }

    /// Return the same for all topics, by name.
    pub fn homes(&self) -> impl Iterator<Item = (&TopicName, &Home)> {
        self.homes.iter().map(|(topic, home)| (topic, &**home))
    }

    /// Return the topics whose homes differ between this view and another. Some may come twice.
    pub fn homes_differing<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a TopicName> {
        let (one, other) = (&*self.homes, &*other.homes);
        let unshared = one.unshared(other).chain(other.unshared(one)).map(|(topic, _)| topic);
        unshared.filter(|topic| one.get(*topic) != other.get(*topic))
    }

    /// Return the node whose view this is.
    #[must_use]
    pub const fn me(&self) -> NodeId {
        self.me
    }

    /// Return all nodes by id, including this one and those that went not long ago.
    #[must_use]
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// Return one member.
    #[must_use]
    pub fn member(&self, id: NodeId) -> Option<&Member> {
        self.members.get(self.place(id)?)
    }

    /// Return the topics that the mesh knows, by name: those that were made and not deleted since, whether or not
    /// a node holds them, and those that live nodes hold.
    #[must_use]
    pub fn topics(&self) -> Vec<TopicName> {
        let names = self.names.iter().filter(|(_, name, _)| name.channel.is_none());
        let known = names.filter(|&(handle, _, mark)| self.is_known(handle, mark));
        let mut topics: Vec<TopicName> = known.map(|(_, name, _)| name.topic.clone()).collect();
        topics.sort_unstable();
        topics
    }

    /// Return the channels of a topic that the mesh knows, by name. Ephemeral ones count while a live node holds
    /// them.
    #[must_use]
    pub fn channels(&self, topic: &str) -> Vec<ChannelName> {
        if self.private_owner(topic).is_some() {
            return Vec::from_iter(ChannelName::new(amqp::CHANNEL));
        }
        if self.was_deleted(topic) {
            return Vec::new();
        }
        let channels = self.names.channels(topic);
        let known = channels.filter(|&(handle, _, mark)| self.is_known(handle, mark));
        known.map(|(_, channel, _)| channel.clone()).collect()
    }

    /// Return the channels with which a topic begins on a node that has not held it, by name: those that were made
    /// and not deleted since, without ephemeral ones.
    ///
    /// A node may be known to hold a channel before it is known that the channel was made. Such a channel counts
    /// too, unless the topic was deleted: the node may not have heard of the delete.
    #[must_use]
    pub fn lasting_channels(&self, topic: &str) -> Vec<ChannelName> {
        let never_deleted = self.names.mark_of(topic, None).gone == Stamp::NEVER;
        let lasting = self.names.channels(topic).filter(|&(handle, channel, mark)| {
            let known = mark.is_live() || (never_deleted && self.is_known(handle, mark));
            known && !channel.is_ephemeral()
        });
        lasting.map(|(_, channel, _)| channel.clone()).collect()
    }

    /// Whether a member has an `#ephemeral` channel of this topic, or had one when it went.
    #[must_use]
    pub fn has_ephemeral_channels(&self, topic: &str) -> bool {
        self.names.channels(topic).any(|(_, channel, mark)| channel.is_ephemeral() && !mark.is_dead())
    }

    /// Whether the mesh knows this topic. A private one counts while its node is live, since only that can tell.
    #[must_use]
    pub fn knows(&self, topic: &str) -> bool {
        self.names.find(topic, None).is_some_and(|handle| self.is_known(handle, self.names.mark(handle)))
            || self.private_owner(topic).is_some()
    }

    /// Whether the topic was deleted not long ago and not made since.
    #[must_use]
    pub fn was_deleted(&self, topic: &str) -> bool {
        self.names.mark_of(topic, None).is_dead()
    }

    /// Whether the mesh knows this channel.
    #[must_use]
    pub fn knows_channel(&self, topic: &str, channel: &str) -> bool {
        let handle = self.names.find(topic, Some(channel)).filter(|_| !self.was_deleted(topic));
        handle.is_some_and(|handle| self.is_known(handle, self.names.mark(handle)))
            || self.private_channel_owner(topic, channel).is_some()
    }

    /// Whether the mesh knows this topic or channel.
    #[must_use]
    pub fn knows_name(&self, name: &Name) -> bool {
        match &name.channel {
            None => self.knows(name.topic.as_str()),
            Some(channel) => self.knows_channel(name.topic.as_str(), channel.as_str()),
        }
    }

    /// Whether the name was made and not deleted since. A node may hold a name for a moment before and after that.
    #[must_use]
    pub fn was_made(&self, name: &Name) -> bool {
        self.names.mark_of(name.topic.as_str(), name.channel.as_ref().map(ChannelName::as_str)).is_live()
    }

    /// The last deletion of a name or of its topic.
    #[must_use]
    pub fn last_deletion(&self, name: &Name) -> crate::Deletion {
        crate::Deletion(self.names.deleted_at(name))
    }

    /// Whether the channel, or its topic, was deleted not long ago and not made since.
    #[must_use]
    pub fn channel_was_deleted(&self, topic: &str, channel: &str) -> bool {
        let mark = self.names.mark_of(topic, Some(channel));
        mark.is_dead() || (!mark.is_live() && self.was_deleted(topic))
    }

    /// Whether this node has heard neither that the channel was made, nor that it or its topic was deleted.
    #[must_use]
    pub fn is_unheard_of(&self, topic: &str, channel: &str) -> bool {
        self.names.mark_of(topic, Some(channel)) == Mark::NONE
            && self.names.mark_of(topic, None).gone == Stamp::NEVER
    }

    /// Return the live nodes that hold a topic, by id. A deleted topic has none, whatever the nodes say.
    #[must_use]
    pub fn producers(&self, topic: &str) -> Vec<Producer<'_>> {
        if let Some(member) = self.private_owner(topic) {
            return vec![Producer { member, tombstoned: false }];
        }
        let Some(handle) = self.names.find(topic, None) else { return Vec::new() };
        if self.names.mark(handle).is_dead() {
            return Vec::new();
        }
        let members = self.members.iter().zip(&self.held);
        let holders = members.filter(|(_, held)| holds(held, handle));
        holders
            .map(|(member, _)| Producer { member, tombstoned: self.is_tombstoned(topic, member.peer.id) })
            .collect()
    }

    /// Return which channels a member consumes. `None` until it has said so.
    #[must_use]
    pub fn interest(&self, id: NodeId) -> Option<&Interest> {
        self.storages.get(&id).map(|said| &said.interest)
    }

    /// Return the live nodes that may have consumers of a channel, by id.
    #[must_use]
    pub fn consumers(&self, topic: &str, channel: &str) -> Vec<&Member> {
        let hash = ChannelHash::of(topic, channel);
        let holders = self.producers(topic).into_iter().map(|producer| producer.member);
        holders.filter(|member| self.interest(member.peer.id).is_some_and(|it| it.covers(hash))).collect()
    }

    /// Return the nodes that may be among the [consumers](Self::consumers) of more channels than in an `earlier` view, or want to
    /// be invited again.
    pub fn new_consumers<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = (NodeId, &'a Interest)> {
        self.members.iter().zip(&self.held).filter_map(move |(member, held)| {
            let id = member.peer.id;
            let interest = self.interest(id).filter(|interest| member.is_live() && !interest.is_empty())?;
            let is_known = earlier.interest(id) == Some(interest)
                && earlier.held_by(id).is_some_and(|before| Arc::ptr_eq(before, held));
            (!is_known).then_some((id, interest))
        })
    }

    /// Whether a node that is not live was last known to hold the topic. Nobody knows what a forgotten node held, so
    /// that counts as yes.
    #[must_use]
    pub fn missed(&self, id: NodeId, topic: &str) -> bool {
        let handle = self.names.find(topic, None);
        let missed = self.place(id).and_then(|place| self.missed.get(place));
        missed.is_none_or(|missed| handle.is_some_and(|handle| holds(missed, handle)))
    }

    /// Return the live nodes that have copies of a node's messages and hear nothing of it.
    pub fn orphaned_replicas(&self, owner: NodeId) -> impl Iterator<Item = &Member> {
        self.failover_nodes.get(&owner).into_iter().flatten().filter_map(|(node, _)| self.member(*node))
    }

    /// Return each owner together with each of its [orphaned replicas](Self::orphaned_replicas).
    pub fn all_orphaned_replicas(&self) -> impl Iterator<Item = (NodeId, NodeId)> {
        self.failover_nodes.iter().flat_map(|(owner, nodes)| nodes.iter().map(|(node, _)| (*owner, *node)))
    }

    /// Return those of them that serve messages of the node while it is away. The preferred one comes first.
    pub fn failover_nodes(&self, owner: NodeId) -> impl Iterator<Item = &Member> {
        let nodes = self.failover_nodes.get(&owner).into_iter().flatten().filter(|(_, serves)| *serves);
        nodes.filter_map(|(node, _)| self.member(*node))
    }

    /// Return the nodes that are away and have left messages of this topic, as far as is known, which others serve.
    pub fn failed_over(&self, topic: &str) -> impl Iterator<Item = NodeId> {
        // Nobody keeps copies of ephemeral or private topics.
        let is_kept =
            !topic.ends_with("#ephemeral") && !amqp::is_exclusive(topic) && !self.was_deleted(topic);
        let owners = self.failover_nodes.keys().copied().filter(move |_| is_kept);
        // The owner may have died before this node heard of the topic. Whoever serves it holds a topic of that name.
        let handle = self.names.find(topic, None);
        let has_topic = move |node: &Member| {
            let held = self.place(node.peer.id).and_then(|place| self.held.get(place));
            held.zip(handle).is_some_and(|(held, handle)| holds(held, handle))
        };
        owners.filter(move |owner| {
            !self.serves_itself(*owner)
                && (self.missed(*owner, topic) || self.failover_nodes(*owner).any(has_topic))
        })
    }

    /// Return the nodes that serve messages of this topic for others that are away, each once.
    #[must_use]
    pub fn failover_nodes_of(&self, topic: &str) -> Vec<&Member> {
        let mut failover_nodes: Vec<&Member> =
            self.failed_over(topic).flat_map(|owner| self.failover_nodes(owner)).collect();
        failover_nodes.sort_unstable_by_key(|member| member.peer.id);
        failover_nodes.dedup_by_key(|member| member.peer.id);
        failover_nodes
    }

    /// Return the classic nsqds registered at a live node, by id. [`Peer::gossip`] is the address from which they
    /// registered; they speak no gossip. One that registered at several nodes appears once for each.
    pub fn registrants(&self) -> impl Iterator<Item = &Member> {
        self.registrants.iter().map(|(registrant, _)| registrant)
    }

    /// Return the classic nsqds that hold a topic, by id. A deleted topic has none, whatever they say.
    #[must_use]
    pub fn registered_producers(&self, topic: &str) -> Vec<Producer<'_>> {
        let Some(handle) = self.names.find(topic, None) else { return Vec::new() };
        if self.names.mark(handle).is_dead() {
            return Vec::new();
        }
        let holders = self.registrants.iter().filter(|(_, held)| holds(held, handle));
        holders
            .map(|(member, _)| Producer { member, tombstoned: self.is_tombstoned(topic, member.peer.id) })
            .collect()
    }

    /// Whether a user currently hides this node from lookups of this topic.
    #[must_use]
    pub fn is_tombstoned(&self, topic: &str, node: NodeId) -> bool {
        self.hide(topic, node).is_some_and(Hide::is_on)
    }

    /// Whether a user has hidden this node from lookups of this topic in the last 45 seconds. The node may have
    /// lost the topic since.
    #[must_use]
    pub fn was_tombstoned(&self, topic: &str, node: NodeId) -> bool {
        self.hide(topic, node).is_some_and(Hide::is_fresh)
    }

    fn hide(&self, topic: &str, node: NodeId) -> Option<&Hide> {
        // Usually nothing is hidden, so a scan is cheap.
        let mut hidden = self.hidden.iter();
        hidden
            .find(|((hidden, producer), _)| *producer == node && hidden.as_str() == topic)
            .map(|(_, hide)| hide)
    }

    fn held_by(&self, id: NodeId) -> Option<&Items> {
        if let Some(place) = self.place(id) {
            return self.held.get(place);
        }
        let place = self.registrants.binary_search_by_key(&id, |(registrant, _)| registrant.peer.id).ok()?;
        self.registrants.get(place).map(|(_, held)| held)
    }

    fn place(&self, id: NodeId) -> Option<usize> {
        self.members.binary_search_by_key(&id, |member| member.peer.id).ok()
    }

    /// Whether a name is known: it was made, or a live node holds it and it was not deleted. An ephemeral name
    /// must be held.
    fn is_known(&self, handle: Handle, mark: Mark) -> bool {
        let is_ephemeral = || self.names.name(handle).is_none_or(Name::is_ephemeral);
        match mark.is_live() {
            true if !is_ephemeral() => true,
            _ => {
                let registered = self.registrants.iter().map(|(_, held)| held);
                !mark.is_dead() && self.held.iter().chain(registered).any(|held| holds(held, handle))
            }
        }
    }
}

/// Return where clients reach the live ones of these nodes.
fn endpoints(members: &[Member]) -> BTreeSet<(&str, u16)> {
    let live = members.iter().filter(|member| member.is_live());
    live.filter_map(|member| member.about.as_deref()).flat_map(About::endpoints).collect()
}

//! The replica's side: when it follows an owner's [stream](crate::inbound), and when it serves the owner itself.
//!
//! ```text
//!              away for long enough                     removals applied
//! Following -------------------------> TakingOver -------------------------> Serving
//!     ^                                                                         |
//!     +--------- the owner or a server of higher rank opens a stream -----------+
//!     +--------- nothing is left, and the owner is no member: a tombstone ------+
//! ```
//!
//! A tombstone is the record of what was finished, without messages. It has no stream, and nobody is told of it. It wakes up
//! if a stale replica appears, which would otherwise deliver those messages again. It also wakes up in a drain, which hands
//! it on like a backlog.

use std::{cmp::Reverse, collections::BTreeSet, time::Duration};

use bruit_gossip::{MemberState, NodeId, Peer, rank};

use crate::{Action, Control, Facts, Lane, Node, Time};

/// How long an owner is away before its messages are served by another node. Most restarts are faster.
pub(crate) const FAILOVER_DELAY: Duration = Duration::from_secs(5);
/// The delay if its process is known to be dead. A paused or unreachable one gets the full delay.
const KILLED_DELAY: Duration = Duration::from_millis(1500);
/// How much longer a replica waits if it knows of one that comes first. That one will open a stream to it.
const SECOND_IN_LINE: Duration = Duration::from_secs(2);
/// How long after its start a node waits to hear whether somebody serves an owner already.
const SETTLING: Duration = Duration::from_secs(1);
/// How long tombstones have to answer the announcement of a takeover.
const WAKING: Duration = Duration::from_secs(1);
/// How long an absent owner with nothing left keeps its replicas, unless it has retired.
const LINGERING: Duration = Duration::from_secs(60);
/// How often to look at what is left of an owner that had no messages last time.
const SURVEY: Duration = Duration::from_secs(60);
/// How long a tombstone stays while no member is down, and while one is. That one may be a stale replica.
const TOMBSTONE: Duration = Duration::from_secs(10 * 60);
const TOMBSTONE_MAX: Duration = Duration::from_secs(24 * 3600);
/// How long a drain waits for another node to take a tombstone. Without it messages may be repeated, but none is lost.
const HANDING_ON: Duration = Duration::from_secs(10);

/// The most valuable thing that is stored here of an owner.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Left {
    /// Not even a topic.
    NoCopies,
    /// Topics without messages.
    Nothing,
    /// The owner's events, and the finished messages that it has handed over for nodes that have yet to join.
    Events,
    /// Finished messages that the policy `keep` retains.
    History,
    /// Unfinished messages. This is assumed until somebody has looked.
    #[default]
    Backlog,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Role {
    #[default]
    Following,
    TakingOver,
    Serving,
}

/// Another node whose messages are stored here.
#[derive(Debug, Default)]
pub(crate) struct Owner {
    role: Role,
    left: Left,
    /// Whether it has had a backlog or history since its last stream ended.
    had_messages: bool,
    /// When `left` was found out.
    pub(crate) surveyed: Option<Time>,
    /// Since when no stream has carried its messages.
    silent_since: Option<Time>,
    /// Since when it has, besides, not been serving them itself.
    away_since: Option<Time>,
    /// When this node last took it over.
    taken_over: Time,
    /// Whether its host has said that the process is dead. `None` until the host is asked.
    is_dead: Option<bool>,
    /// Whether it is known to have been a member. If it is none now, it has retired.
    pub(crate) was_member: bool,
    /// Its identity when it was last a member.
    life: Option<Peer>,
    /// The node from which its copies came last, in which generation.
    server: Option<(NodeId, u64)>,
    /// The other replicas of that server.
    pub(crate) peers: BTreeSet<NodeId>,
}

impl Owner {
    /// One whose copies begin to come from a server, in one of its generations.
    pub(crate) fn followed_from(server: (NodeId, u64), was_member: bool) -> Self {
        Self { was_member, server: Some(server), ..Self::default() }
    }

    pub(crate) fn is_served(&self) -> bool {
        self.role == Role::Serving
    }

    /// Note that more may be stored of it than was found last time.
    pub(crate) const fn has_grown(&mut self) {
        (self.left, self.surveyed) = (Left::Backlog, None);
    }

    pub(crate) fn is_due_soon(&self, now: Time) -> bool {
        let is_recent =
            |since: Option<Time>| since.is_some_and(|since| now < since + FAILOVER_DELAY + SECOND_IN_LINE);
        self.role == Role::Following && (is_recent(self.silent_since) || is_recent(self.away_since))
    }

    /// Whether it is not worth waiting for: it has left during a drain, or the mesh has dropped it.
    fn is_on_its_way_out(&self, id: NodeId, facts: &Facts) -> bool {
        facts
            .nodes
            .get(&id)
            .map_or(self.was_member, |node| node.state == MemberState::Left && node.is_draining())
    }

    /// Whether it is away and has no messages of users here, for long enough or for good.
    fn is_idle(&self, id: NodeId, facts: &Facts) -> bool {
        // A node that has retired is no member. One that stops during its drain still is, and asks what was finished.
        let is_over = |since| facts.now >= since + LINGERING || !facts.nodes.contains_key(&id);
        self.left <= Left::Events && self.away_since.is_some_and(is_over)
    }

    /// Whether this node, which serves it, has to copy it to others. What an idle owner has left is not worth a stream, but
    /// a drain hands it on, and so does a stop for a home.
    pub(crate) fn needs_replicas(&self, id: NodeId, has_holders: bool, facts: &Facts) -> bool {
        // Nothing was finished in its absence, so a further node would learn nothing that the owner has to be told.
        let is_as_it_was_left = self.left <= Left::Events
            && !self.had_messages
            && self.server.is_some_and(|(server, _)| server == id);
        let is_handed_on = facts.is_draining() || facts.homes.contains(&id);
        is_handed_on || (!self.is_idle(id, facts) && (has_holders || !is_as_it_was_left))
    }

    /// Whether nobody has a use for it. Commands still ask who serves a member that is down.
    fn is_tombstone(&self, id: NodeId, facts: &Facts) -> bool {
        self.left <= Left::Nothing
            && !facts.nodes.contains_key(&id)
            && facts.announcers(id).next().is_none()
            && !facts.is_draining()
            && !facts.homes.contains(&id)
    }

    /// How long the record of what was finished stays, once the owner is gone.
    fn remembered_for(&self, facts: &Facts) -> Duration {
        let is_whole = self.was_member && facts.nodes.values().all(|node| node.is_live());
        if is_whole { TOMBSTONE } else { TOMBSTONE_MAX }
    }

    /// Whether it has started again, and has not asked for these copies. If its disk was set back, it does not know of them,
    /// and they may be the only ones.
    fn is_unclaimed(&self, id: NodeId, facts: &Facts) -> bool {
        let is_back = |node: &Node| self.server.is_some_and(|server| server != (id, node.peer.generation));
        self.role == Role::Following && self.silent_since.is_some() && facts.working(id).is_some_and(is_back)
    }

    /// Whether its backlog is served from copies that date from before this node's start, and another node may be about to
    /// say that it is finished. Nobody hears of a tombstone until a takeover has woken it.
    pub(crate) fn may_be_stale(&self, id: NodeId, facts: &Facts) -> bool {
        self.is_served()
            && facts.now < self.taken_over + WAKING
            && self.left == Left::Backlog
            && self.server.is_none()
            && !facts.nodes.contains_key(&id)
            && facts.nodes.values().any(|node| node.peer.id != facts.me && node.is_live())
    }

    /// When to take over, if the owner is away and stays so. `is_urgent` says that this node stops, and has to pass the messages on.
    fn due(&self, id: NodeId, facts: &Facts, is_urgent: bool) -> Option<Time> {
        let (silent_since, away_since) = self.silent_since.zip(self.away_since)?;
        let has_failed = facts.nodes.get(&id).is_some_and(|node| node.is_live());
        let is_gone = has_failed || self.is_on_its_way_out(id, facts) || self.is_dead == Some(true);
        let mut due = away_since + if is_gone || is_urgent { Duration::ZERO } else { FAILOVER_DELAY };

        // A server restarts its streams now and then. Taking over in such a gap would only repeat messages.
        let is_there =
            |(server, generation)| facts.working(server).is_some_and(|it| it.peer.generation == generation);
        if self.server.is_some_and(is_there) || facts.announcers(id).next().is_some() {
            due = due.max(silent_since + FAILOVER_DELAY);
        }
        if !facts.has_settled {
            due = due.max(SETTLING);
        }
        if is_urgent {
            return Some(due);
        }
        // A full replica has missed the latest messages, and could not fetch them.
        let claim = |node: NodeId| (!facts.is_full(node), rank(id, node));
        let comes_first = |peer: &NodeId| claim(*peer) > claim(facts.me) && facts.working(*peer).is_some();
        // Nor does it know its peers, since its streams fail before it is told. Any node with room may be one.
        let leaves_it = facts.is_full(facts.me) && facts.keepers().any(|node| !facts.is_full(node.peer.id));
        Some(
            due + if leaves_it || self.peers.iter().any(comes_first) {
                SECOND_IN_LINE
            } else {
                Duration::ZERO
            },
        )
    }
}

impl Control {
    /// Take over the owners that have been away for long enough, and let go of those that have nothing left.
    pub(crate) fn tend_owners(&mut self) -> Vec<Action> {
        self.end_dead_inbound();
        if !self.facts.is_draining() {
            self.forget_read_backs();
        }
        let (mut actions, fed) = (Vec::new(), self.fed());
        for id in self.owners.keys().copied().collect::<Vec<_>>() {
            self.note_silence(id, !fed.contains(&id));
            match self.owners[&id].role {
                Role::Following => actions.extend(self.tend_followed(id)),
                Role::TakingOver | Role::Serving if self.should_step_down(id) => {
                    self.step_down(id);
                    actions.push(Action::StepDown(id));
                }
                Role::Serving if self.should_trim(id) => actions.push(Action::Trim(id)),
                Role::TakingOver | Role::Serving => {}
            }
        }
        actions
    }

    fn note_silence(&mut self, id: NodeId, is_silent: bool) {
        let Self { facts, owners, .. } = self;
        let Some(owner) = owners.get_mut(&id) else { return };
        owner.was_member |= facts.nodes.contains_key(&id);
        owner.life = facts.nodes.get(&id).map(|node| node.peer).or(owner.life);
        owner.silent_since = is_silent.then(|| owner.silent_since.unwrap_or(facts.now));
        let is_away = is_silent && facts.working(id).is_none();
        owner.away_since = is_away.then(|| owner.away_since.unwrap_or(facts.now));
        owner.is_dead = owner.is_dead.filter(|_| is_away);
    }

    fn tend_followed(&mut self, id: NodeId) -> Option<Action> {
        let has_backlog = |owner: &Owner| owner.left == Left::Backlog && owner.surveyed.is_some();
        let is_owed = has_backlog(self.owners.get(&id)?) || self.facts.homes.contains(&id);
        let is_urgent = self.is_stopping() && is_owed && self.has_heir(id);
        let (facts, owner) = (&self.facts, self.owners.get_mut(&id)?);
        let silent_for = facts.now.saturating_sub(owner.silent_since?);
        if owner.left == Left::NoCopies {
            self.owners.remove(&id);
            return None;
        }

        // If it has other replicas, one node has to release them first.
        if owner.is_tombstone(id, facts) && owner.peers.is_empty() {
            let is_over = silent_for >= owner.remembered_for(facts);
            return is_over.then(|| self.owners.remove(&id)).map(|_| Action::Purge(id));
        }

        if owner.due(id, facts, is_urgent)? <= facts.now && !facts.has_failed {
            owner.role = Role::TakingOver;
            return None;
        }
        let is_down = facts.nodes.get(&id).is_some_and(|node| node.state == MemberState::Down);
        let is_probed = is_down && owner.is_dead.is_none() && facts.now >= owner.away_since? + KILLED_DELAY;
        is_probed.then(|| owner.is_dead = Some(false)).map(|()| Action::Probe(id))
    }

    fn should_step_down(&self, id: NodeId) -> bool {
        let owner = &self.owners[&id];
        let has_replicas = |lane: &Lane| lane.holders.iter().any(|node| self.facts.working(*node).is_some());
        let is_over = owner.is_tombstone(id, &self.facts)
            && self.lanes.get(&id).is_some_and(|lane| !has_replicas(lane));
        is_over || self.facts.has_failed
    }

    /// Events stay for weeks, and must not keep the tombstones of their owner's other topics. This is decided once per survey.
    fn should_trim(&self, id: NodeId) -> bool {
        let (facts, owner) = (&self.facts, &self.owners[&id]);
        let has_only_events = owner.left == Left::Events && owner.surveyed == Some(facts.now);
        has_only_events
            && !facts.nodes.contains_key(&id)
            && facts.announcers(id).next().is_none()
            && self.streams_of(id).next().is_none()
            && owner.silent_since.is_some_and(|since| facts.now >= since + owner.remembered_for(facts))
    }

    pub(crate) fn step_down(&mut self, id: NodeId) {
        self.lanes.remove(&id);
        self.streams.retain(|_, stream| stream.owner != id);
        self.owners.entry(id).and_modify(|owner| owner.role = Role::Following);
    }

    /// The owners whose takeover the shell has to prepare.
    pub fn taking_over(&self) -> impl Iterator<Item = NodeId> {
        let due = self.owners.iter().filter(|(_, owner)| owner.role == Role::TakingOver);
        due.map(|(id, _)| *id)
    }

    /// The owners that are away, have left messages here and are not due yet.
    pub fn awaiting_takeover(&self) -> impl Iterator<Item = NodeId> {
        let is_awaited = |owner: &Owner| {
            owner.role == Role::Following && owner.away_since.is_some() && owner.left >= Left::History
        };
        let awaited =
            self.owners.iter().filter(move |(_, owner)| is_awaited(owner) && !self.facts.has_failed);
        awaited.map(|(id, _)| *id)
    }

    /// Since when no stream has carried an owner's messages to this node.
    pub fn silent_since(&self, owner: NodeId) -> Option<Time> {
        self.owners.get(&owner)?.silent_since
    }

    /// Note that a takeover is prepared. Return whether it is still wanted; the caller then serves the owner at once.
    pub fn take_over(&mut self, id: NodeId) -> bool {
        let Some(owner) = self.owners.get_mut(&id).filter(|owner| owner.role == Role::TakingOver) else {
            return false;
        };
        (owner.role, owner.taken_over) = (Role::Serving, self.facts.now);
        owner.has_grown();
        self.lanes.insert(id, Lane { holders: std::mem::take(&mut owner.peers), ..Lane::default() });
        true
    }

    /// Note that an absent owner's host has said that the process is dead.
    pub fn probed(&mut self, id: NodeId) {
        self.owners.entry(id).and_modify(|owner| owner.is_dead = owner.is_dead.map(|_| true));
    }

    /// Have the next survey look at an owner, even if it had no backlog last time.
    pub fn survey_again(&mut self, id: NodeId) {
        self.owners.entry(id).and_modify(|owner| owner.surveyed = None);
    }

    /// Find out what is left of the silent owners, as far as that may have changed. `look` also says whether the mesh has
    /// written the owner off.
    pub fn survey(&mut self, now: Time, mut look: impl FnMut(NodeId) -> (Left, bool)) {
        let fed = self.fed();
        for (id, owner) in self.owners.iter_mut().filter(|(id, _)| !fed.contains(id)) {
            if owner.left > Left::Events
                || owner.is_due_soon(now)
                || owner.surveyed.is_none_or(|at| now >= at + SURVEY)
            {
                let (left, is_written_off) = look(*id);
                (owner.left, owner.surveyed) = (left, Some(now));
                owner.had_messages |= left > Left::Events;
                owner.was_member |= is_written_off;
            }
        }
    }

    /// Whether this node serves an absent owner's messages.
    pub fn is_served(&self, owner: NodeId) -> bool {
        self.owners.get(&owner).is_some_and(Owner::is_served)
    }

    /// Whether an owner has started again and may not know of its copies here, so that they are at risk.
    pub fn is_unclaimed(&self, id: NodeId) -> bool {
        self.owners.get(&id).is_some_and(|owner| owner.is_unclaimed(id, &self.facts))
    }

    /// Whether an owner is away, and no server is known to have fetched its copies from here. They may be the only ones.
    pub fn is_unfetched(&self, id: NodeId) -> bool {
        self.facts.working(id).is_none() && !self.feeder(id).is_some_and(|stream| stream.has_merged)
    }

    /// The absent owners whose messages this node serves.
    pub fn served(&self) -> Vec<NodeId> {
        self.owners.iter().filter(|(_, owner)| owner.is_served()).map(|(id, _)| *id).collect()
    }

    /// The owners whose messages are stored here, without those that are idle.
    pub fn notable_owners(&self) -> Vec<NodeId> {
        self.owners
            .iter()
            .filter(|(id, owner)| !owner.is_idle(**id, &self.facts))
            .map(|(id, _)| *id)
            .collect()
    }

    /// Whether a drain has to wait, because no other node is known to have this one's record of what is finished of an owner.
    pub fn awaits_heir(&self, id: NodeId) -> bool {
        let Some((owner, began)) = self.owners.get(&id).zip(self.draining_since) else { return false };
        let is_awaited = match (self.feeder(id), self.safety(id)) {
            (Some(stream), _) => !stream.has_merged,
            (None, Some(safety)) => safety.complete == 0 && safety.wanted > 0,
            // It is about to be taken over.
            (None, None) => owner.away_since.is_some() && self.facts.keepers().next().is_some(),
        };
        // A long drain may see an owner go. But owners that come and go must not hold it up for ever.
        let since = owner.away_since.map_or(began, |away| away.clamp(began, began + LINGERING));
        is_awaited && !self.facts.has_left && self.facts.now < since + HANDING_ON
    }

    /// The owners that are away and have left no messages of users, neither here nor at another replica in reach.
    ///
    /// Finished messages count only if an owner `has_history` that users can replay. Others are kept just because a member is out
    /// of reach, and an owner that has vanished is one.
    pub fn finished_owners(&self, has_history: impl Fn(NodeId) -> bool) -> Vec<Peer> {
        let has_heard_all = |id: NodeId, owner: &Owner| match self.lanes.get(&id) {
            None => owner.server.is_some() && owner.peers.is_empty(),
            Some(lane) => {
                let is_heard =
                    |node: &NodeId| self.stream_to(id, *node).is_some_and(|(_, it)| it.heard().is_some());
                let mut in_reach = lane.holders.iter().filter(|node| self.facts.working(**node).is_some());
                !lane.is_unloaded && in_reach.all(is_heard)
            }
        };
        let finished = self.owners.iter().filter(|(id, owner)| {
            let is_empty =
                || owner.left <= Left::Events || (owner.left == Left::History && !has_history(**id));
            owner.silent_since.is_some() && is_empty() && has_heard_all(**id, owner)
        });
        let is_away = |(id, owner): &(&NodeId, &Owner)| match self.facts.nodes.get(id) {
            Some(node) => !node.is_live(),
            // Its address has just been reused, and the mesh has yet to account for it.
            None => owner.silent_since.is_some_and(|since| self.facts.now < since + LINGERING),
        };
        finished.filter(is_away).filter_map(|(_, owner)| owner.life).collect()
    }

    /// What to tell the mesh: the owners whose backlog this node serves, and the others of which it hears nothing.
    ///
    /// Consumers link only to the first kind. History needs no links until it is replayed.
    pub fn announcement(&self) -> (Vec<NodeId>, Vec<NodeId>) {
        let facts = &self.facts;
        let (mut with_backlog, mut others) = (Vec::new(), Vec::new());
        for (id, owner) in &self.owners {
            let Some(silent_since) = owner.silent_since else { continue };
            // Commands take an announced owner for served, so the wait is cut short only if somebody does serve it,
            // as the owner does once it is back.
            let is_orphaned = facts.now >= silent_since + FAILOVER_DELAY
                || facts.announcers(*id).next().is_some()
                || owner.is_unclaimed(*id, facts);
            match owner.role {
                Role::Serving if owner.left == Left::Backlog => with_backlog.push(*id),
                Role::Serving => others.push((Reverse(silent_since), *id)),
                _ if is_orphaned && !facts.has_failed && !owner.is_tombstone(*id, facts) => {
                    others.push((Reverse(Time::MAX), *id));
                }
                _ => {}
            }
        }
        // Gossip carries a limited number of owners. The latest ones matter most.
        others.sort_unstable();
        (with_backlog, others.into_iter().map(|(_, id)| id).collect())
    }
}

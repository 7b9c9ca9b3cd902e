//! Invites nodes that have consumers to open links, while messages wait that no consumer takes.
//!
//! The broker names a channel once, and again only after this module has found nothing untaken in it. In between the channel is
//! a *case* here. So a channel costs nothing for each message, also while there is nobody to invite.
//!
//! ```text
//!                      nobody to invite
//!  broker --names--> due ---------------> resting
//!    ^               | ^ ^                   |
//!    +--nothing is --+ | +-- a new consumer, +
//!       untaken        |     or a link ends
//!                invites, twice as many each round
//! ```

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};

use bruit_broker::Channel;
use bruit_cluster::pacing::Delay;
use bruit_gossip::{ChannelHash, Member, NodeId, Peer, View, rank};
use bruit_wire::invitation::Invitation;
use tokio::time::Instant;

use super::{FEW, Relays, guests::Busy};

/// How long invited nodes have to take the messages, before more are invited. In an overload, they get longer.
const ROUND: Duration = Duration::from_millis(100);
/// Most nodes that are invited to a channel at once.
const WAVE_MAX: usize = 64;
/// When a node is invited again that has not come.
const REPEAT_AFTER: Duration = Duration::from_secs(60);
/// How often resting cases are looked at, and how soon the served topics after a change in the mesh.
const REVIEW_EVERY: Duration = Duration::from_secs(10);
const ADOPT_WITHIN: Duration = Duration::from_millis(250);

pub(super) struct Inviter {
    /// By the number of their channel.
    cases: BTreeMap<u64, Case>,
    /// When to look at which of them.
    agenda: BTreeMap<u64, Instant>,
    /// The view of the last look.
    view: Arc<View>,
    review_at: Instant,
    adopt_at: Option<Instant>,
    /// Counts the times that a busy channel was widened.
    draws: u64,
}

/// A channel that may have untaken messages.
struct Case {
    channel: Weak<Channel>,
    hash: ChannelHash,
    /// How many nodes were invited in the last round.
    wave: u8,
    /// The time that they have to take the messages, until it is over.
    round: Option<Delay>,
    /// The nodes that were invited and have not come, each with when.
    invited: BTreeMap<NodeId, Instant>,
}

/// The invitations of one look, by node. Each comes with the number of its channel.
#[derive(Default)]
struct Mail(BTreeMap<NodeId, (Peer, Vec<u64>, Vec<Invitation>)>);

impl Inviter {
    pub(super) fn new(relays: &Relays) -> Self {
        let (view, now) = (Arc::new(View::empty(relays.mesh.node_id())), Instant::now());
        let (cases, agenda) = Default::default();
        Self { cases, agenda, view, review_at: now + REVIEW_EVERY, adopt_at: None, draws: 0 }
    }

    /// Invite nodes to the channels that are due. Return when to look again.
    pub(super) fn look(&mut self, relays: &Arc<Relays>, view: &Arc<View>) -> Option<Instant> {
        let now = Instant::now();
        self.follow_consumers(relays, view, now);
        if self.adopt_at.take_if(|at| *at <= now).is_some() {
            adopt_first_channels(relays, view);
        }
        self.follow_channels(relays, now);

        let mut mail = Mail::default();
        let due = Vec::from_iter(self.agenda.iter().filter(|(_, at)| **at <= now).map(|(number, _)| *number));
        for number in due {
            self.agenda.remove(&number);
            self.look_at(relays, number, now, &mut mail);
        }
        mail.send(relays);
        self.agenda.values().copied().chain(self.adopt_at).min()
    }

    /// Invite more nodes to busy channels, so that workers get a share although others keep up.
    pub(super) fn widen(&mut self, relays: &Arc<Relays>, view: &View, busy: Vec<Busy>) {
        let mut mail = Mail::default();
        for Busy { channel, invitations, farthest } in busy {
            self.draws += 1;
            let mut nodes = candidates(relays, view, &channel, NodeId::new(self.draws));
            nodes.retain(|member| proximity(relays, member) <= farthest);
            nodes.iter().take(invitations.min(WAVE_MAX)).for_each(|member| mail.add(view, member, &channel));
        }
        mail.send(relays);
    }

    /// Take up the cases that a node may have become a consumer of.
    fn follow_consumers(&mut self, relays: &Relays, view: &Arc<View>, now: Instant) {
        let has_new_feed = relays.feeds.lock().take_news();
        let earlier = std::mem::replace(&mut self.view, Arc::clone(view));
        if Arc::ptr_eq(&earlier, view) && !has_new_feed {
            return;
        }
        self.adopt_at.get_or_insert(now + ADOPT_WITHIN);

        let others = Vec::from_iter(view.new_consumers(&earlier).filter(|(node, _)| *node != view.me()));
        for (node, interest) in others {
            for (number, case) in self.cases.iter_mut().filter(|(_, case)| interest.covers(case.hash)) {
                case.invited.remove(&node);
                self.agenda.entry(*number).or_insert(now);
            }
        }
        // Consumers here get what this node serves for others over links, too.
        for topic in relays.broker.failovers().topics().take(if has_new_feed { usize::MAX } else { 0 }) {
            for number in topic.channels().iter().map(|channel| channel.number()) {
                self.take_up(number, view.me(), now);
            }
        }
    }

    /// Take up the channels that the broker names or that have lost a link, and now and then those that wait for a node to come.
    fn follow_channels(&mut self, relays: &Relays, now: Instant) {
        for channel in relays.broker.unclaimed_channels() {
            let hash = ChannelHash::of(channel.topic_key().name().as_str(), channel.name().as_str());
            let case = Case {
                channel: Arc::downgrade(&channel),
                hash,
                wave: 0,
                round: None,
                invited: BTreeMap::new(),
            };
            self.cases.entry(channel.number()).or_insert(case);
            self.agenda.insert(channel.number(), now);
        }
        let again = std::mem::take(&mut *relays.to_invite_again.lock());
        again.into_iter().for_each(|(number, node)| self.take_up(number, node, now));

        if now >= self.review_at {
            self.review_at = now + REVIEW_EVERY;
            self.cases.retain(|_, case| case.channel.strong_count() > 0);
            let waiting = self.cases.iter().filter(|(_, case)| !case.invited.is_empty());
            self.agenda.extend(waiting.map(|(number, _)| (*number, now)));
        }
    }

    /// Have a case looked at, as if `node` had not been invited.
    fn take_up(&mut self, number: u64, node: NodeId, now: Instant) {
        if let Some(case) = self.cases.get_mut(&number) {
            case.invited.remove(&node);
            self.agenda.entry(number).or_insert(now);
        }
    }

    fn look_at(&mut self, relays: &Relays, number: u64, now: Instant, mail: &mut Mail) {
        let Some(case) = self.cases.get_mut(&number) else { return };
        if let Some(at) = case.round.and_then(|round| relays.mesh.transport().recheck_at(round)) {
            self.agenda.insert(number, at);
            return;
        }
        case.round = None;

        let Some(channel) = case.channel.upgrade() else { return };
        // The same order for all channels, so that they share their connections.
        let mut nodes = candidates(relays, &self.view, &channel, self.view.me());
        let absent = BTreeSet::from_iter(nodes.iter().map(|member| member.peer.id));
        case.invited.retain(|node, at| absent.contains(node) && now < *at + REPEAT_AFTER);
        nodes.retain(|member| !case.invited.contains_key(&member.peer.id));
        if nodes.is_empty() {
            case.wave = 0;
            return;
        }

        let untaken = usize::try_from(channel.unclaimed()).unwrap_or(usize::MAX);
        if untaken == 0 {
            case.wave = 0;
            // Those that did not come must not be asked again at every burst.
            if case.invited.is_empty() {
                self.cases.remove(&number);
            }
            return;
        }
        let linked = relays.guests.lock().nodes_of(number).count();
        let wave = untaken.max(FEW.saturating_sub(linked)).max(2 * usize::from(case.wave)).min(WAVE_MAX);
        case.wave = wave as u8;
        for member in nodes.into_iter().take(wave) {
            case.invited.insert(member.peer.id, now);
            mail.add(&self.view, member, &channel);
        }
        case.round = Some(Delay::of(ROUND));
        self.agenda.insert(number, now + ROUND);
    }
}

/// The nodes that may have consumers of a channel and have no link to it: the nearest first, then in an order that `seed` decides.
fn candidates<'v>(relays: &Relays, view: &'v View, channel: &Channel, seed: NodeId) -> Vec<&'v Member> {
    let (topic, name) = (channel.topic_key(), channel.name());
    let mut nodes = view.consumers(topic.name().as_str(), name.as_str());
    nodes.retain(|member| member.peer.id != view.me());
    if topic.is_replica() && relays.feeds.lock().has(&(topic.name().clone(), name.clone())) {
        nodes.extend(view.member(view.me()));
    }
    if !nodes.is_empty() {
        let linked = BTreeSet::from_iter(relays.guests.lock().nodes_of(channel.number()));
        nodes.retain(|member| !linked.contains(&(member.peer.id, member.peer.generation)));
        nodes.sort_by_cached_key(|it| {
            let is_far = !relays.mesh.transport().distance(it.peer.id).is_zero();
            (is_far, proximity(relays, it), it.peer.id != view.me(), rank(seed, it.peer.id))
        });
    }
    nodes
}

fn proximity(relays: &Relays, member: &Member) -> u8 {
    let place = member.about.as_deref().map(|about| (&*about.topology_region, &*about.topology_zone));
    let (region, zone) = place.unwrap_or_default();
    relays.place.proximity(region, zone) as u8
}

/// Give each served topic that has no channel the first one with consumers. It would otherwise invite nobody.
fn adopt_first_channels(relays: &Relays, view: &View) {
    for topic in relays.broker.failovers().topics().filter(|topic| topic.channels().is_empty()) {
        let is_consumed = |channel: &bruit_wire::ChannelName| {
            !view.consumers(topic.name().as_str(), channel.as_str()).is_empty()
                || relays.feeds.lock().has(&(topic.name().clone(), channel.clone()))
        };
        if let Some(channel) = view.lasting_channels(topic.name().as_str()).into_iter().find(is_consumed) {
            topic.channel_for_relay(&channel, || true);
        }
    }
}

impl Mail {
    fn add(&mut self, view: &View, to: &Member, channel: &Channel) {
        let (_, numbers, invitations) = self.0.entry(to.peer.id).or_insert((to.peer, Vec::new(), Vec::new()));
        let key = channel.topic_key();
        let owner = key.owner().unwrap_or(view.me().bits());
        numbers.push(channel.number());
        invitations.push(Invitation { owner, topic: key.name().clone(), channel: channel.name().clone() });
    }

    fn send(self, relays: &Arc<Relays>) {
        for (node, (peer, numbers, invitations)) in self.0 {
            if node == relays.mesh.node_id() {
                relays.accept(node, invitations);
                continue;
            }
            let (mesh, weak) = (relays.mesh.clone(), Arc::downgrade(relays));
            relays.env.background.spawn(Box::pin(async move {
                let Err(error) = mesh.transport().invite(&peer, &invitations).await else { return };
                tracing::debug!("cannot invite node {} to open links: {error}", mesh.members().label(node));
                // The mesh delays the next invitation of this node.
                if let Some(relays) = weak.upgrade() {
                    numbers.into_iter().for_each(|number| relays.invite_again(number, node));
                }
            }));
        }
    }
}

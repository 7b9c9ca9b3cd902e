//! Which links this node has. It compares the wanted ones with those that exist, so a later look repairs a missed event.
//!
//! | a link is wanted | until |
//! |---|---|
//! | to a server that has invited this node | it is open |
//! | to the first [`FEW`] holders of a new feed's topic, which saves the wait for gossip | it is ended as idle |
//! | for an ephemeral channel, since no invitation would come | always |
//! | to an owner for which consumers have parked deliveries | they are answered |
//!
//! An open link stays until one of its ends finds it idle.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bruit_cluster::{MeshLimit, pacing::Delay};
use bruit_delivery::client::Client;
use bruit_env::Backoff;
use bruit_gossip::{ChannelHash, Interest, NodeId, View, rank};
use bruit_wire::{ChannelName, TopicName, invitation::Invitation};
use tokio::time::Instant;

use super::{
    FEW, Origin, Relays, TICK,
    feed::Feed,
    link::{self, Ended, Stop},
    resume::history::History,
    room::{Counts, Kind},
};

/// Shortest and longest delay before a failed or lost link is tried again.
const BACKOFF: Backoff = Backoff::millis(50, 2_000);
/// How often all feeds are looked at although nothing has happened, and the interest loses the channels that have none.
const REVIEW_EVERY: Duration = Duration::from_secs(30);
/// How long an invitation holds. An inviter repeats it sooner.
const INVITATION_HOLDS: Duration = Duration::from_secs(120);
/// Most invitations that a feed keeps.
const INVITATIONS_MAX: usize = 8_192;
/// How long the servers may take to hear of a new feed and to invite it.
const NEWS_TAKES: Duration = Duration::from_millis(500);
/// How long a link is safe from giving way, so that its first messages arrive.
const YOUNG: Duration = Duration::from_millis(500);

type QueueName = (TopicName, ChannelName);
type Origins = BTreeMap<NodeId, Origin>;

/// The channels with consumers here.
#[derive(Default)]
pub(super) struct Feeds {
    channels: BTreeMap<QueueName, Fed>,
    /// The count of views and whether the node handed over, at the last look at all of them.
    reviewed: (u64, bool),
    review_at: Option<Instant>,
    /// What the ephemeral feeds of each topic go by. Nothing else in a view concerns them, and each of thousands makes a new view.
    origins: BTreeMap<TopicName, Origins>,
    /// The serial of this node's interest.
    serial: u8,
    /// Whether an invitation has come to nothing since that was last raised.
    has_declined: bool,
    /// Whether a feed was added since [`Self::take_news`].
    has_grown: bool,
}

/// A channel with consumers here.
struct Fed {
    feed: Arc<Feed>,
    kind: Kind,
    /// What it adds to this node's interest.
    hash: Option<ChannelHash>,
    links: BTreeMap<NodeId, Attempt>,
    /// By owner and server, each with until when it holds.
    invitations: BTreeMap<(NodeId, NodeId), Instant>,
    /// The holders, in their generation, to which a link has been ended as idle.
    idle: BTreeSet<(NodeId, u64)>,
    began: Instant,
    /// When to look at it next, unless something happens.
    due: Option<Instant>,
    /// Whether deliveries or answers waited for a link at the last look.
    has_parked: bool,
    /// How many links there was no room for then.
    missing: usize,
    /// Whether it had all the links that it wanted then.
    is_settled: bool,
}

/// A link to an owner, or an attempt to open one.
pub(super) struct Attempt {
    pub(super) origin: Origin,
    pub(super) stop: Arc<Stop>,
    pub(super) state: LinkState,
    backoff: Duration,
    /// When it was opened.
    since: Instant,
    /// Whether an invitation would bring it back.
    may_give_way: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LinkState {
    Opening,
    Open,
    /// To be tried again, after a delay if it has failed.
    Waiting(Option<Delay>),
}

/// Why a link is wanted, the weakest reason first.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reason {
    IsOpen,
    IsAmongFirst,
    Invited,
    Standing,
}

/// What one look at the feeds goes by.
struct Look<'a> {
    view: &'a View,
    shown: u64,
    now: Instant,
    /// The links and attempts of all feeds.
    counts: Counts,
}

impl Feeds {
    /// All links, each with its feed and its key there.
    pub(super) fn links(&self) -> impl Iterator<Item = (&Feed, NodeId, &Attempt)> {
        self.channels.values().flat_map(Fed::links)
    }

    /// The same for one channel.
    pub(super) fn links_of(&self, name: &QueueName) -> impl Iterator<Item = (&Feed, NodeId, &Attempt)> {
        self.channels.get(name).into_iter().flat_map(Fed::links)
    }

    pub(super) fn has(&self, name: &QueueName) -> bool {
        self.channels.contains_key(name)
    }

    /// Whether a feed was added since the last call.
    pub(super) fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.has_grown)
    }

    /// Count the links, and find the topics whose origins are needed. Each comes with whether an ephemeral feed needs them.
    fn survey(
        &mut self,
        now: Instant,
        is_new_view: bool,
        is_review: bool,
    ) -> (Counts, Vec<(TopicName, bool)>) {
        let (mut counts, mut topics) = (Counts::default(), Vec::<(TopicName, bool)>::new());
        for ((topic, _), fed) in &mut self.channels {
            counts[fed.kind] += fed.links.len();
            let is_ephemeral = fed.kind == Kind::Ephemeral;
            if is_review || (is_new_view && !is_ephemeral) {
                fed.look_by(now);
            }
            if is_new_view || fed.missing > 0 || fed.is_due(now) {
                match topics.last_mut() {
                    Some((last, has_ephemeral)) if last == topic => *has_ephemeral |= is_ephemeral,
                    _ => topics.push((topic.clone(), is_ephemeral)),
                }
            }
        }
        (counts, topics)
    }

    /// Remember the origins of a topic with ephemeral feeds, and return whether they have changed.
    fn note_origins(&mut self, topic: &TopicName, origins: &Origins) -> bool {
        let have_changed = self.origins.get(topic) != Some(origins);
        if have_changed {
            self.origins.insert(topic.clone(), origins.clone());
        }
        have_changed
    }

    /// End up to `wanted` idle links, counting those that are ending already.
    fn make_room(&mut self, wanted: usize, now: Instant) {
        let durable = self.links().filter(|(feed, ..)| !feed.is_ephemeral());
        let ending = durable.filter(|(.., it)| it.state == LinkState::Open && it.stop.is_asked()).count();
        let mut wanted = wanted.saturating_sub(ending);
        for Fed { feed, links, invitations, idle, .. } in self.channels.values_mut() {
            for (key, Attempt { origin, stop, state, since, may_give_way, .. }) in links.iter() {
                if wanted == 0 {
                    return;
                }
                let is_settled = *state == LinkState::Open && now >= *since + YOUNG && !stop.is_asked();
                if *may_give_way && is_settled && feed.is_link_idle(*key) {
                    stop.stop();
                    invitations.remove(&(origin.owner, origin.at.id));
                    idle.insert((origin.at.id, origin.at.generation));
                    wanted -= 1;
                }
            }
        }
    }
}

impl Fed {
    fn links(&self) -> impl Iterator<Item = (&Feed, NodeId, &Attempt)> {
        self.links.iter().map(|(key, attempt)| (&*self.feed, *key, attempt))
    }

    fn is_due(&self, now: Instant) -> bool {
        self.due.is_some_and(|due| due <= now)
    }

    fn look_by(&mut self, time: Instant) {
        self.due = Some(self.due.map_or(time, |due| due.min(time)));
    }

    /// The holders to which it opens links without an invitation. Of many, those that consume the channel themselves are left out.
    fn first_holders(&self, view: &View, origins: &Origins) -> Vec<NodeId> {
        let holders = origins.values().filter(|origin| origin.owner == origin.at.id);
        let mut holders = Vec::from_iter(holders.map(|origin| origin.owner));
        if holders.len() > FEW {
            let consumes =
                |node| view.interest(node).zip(self.hash).is_some_and(|(it, hash)| it.covers(hash));
            holders.retain(|node| !consumes(*node));
            holders.sort_unstable_by_key(|node| rank(view.me(), *node));
            holders.truncate(FEW);
        }
        holders
    }

    /// The links that it should have, out of those to all `origins`.
    fn wanted(
        &self,
        view: &View,
        origins: &Origins,
        parked: &[NodeId],
    ) -> BTreeMap<NodeId, (Origin, Reason)> {
        let first = if self.kind == Kind::Durable { self.first_holders(view, origins) } else { Vec::new() };
        let has_consumers = !self.feed.is_idle();
        let reason = |key: &NodeId, origin @ Origin { owner, at }: &Origin| {
            let is_open =
                |attempt: &Attempt| attempt.state == LinkState::Open && attempt.origin.is_same(origin);
            // The last consumer may have left answers.
            if parked.contains(key) {
                Some(Reason::Standing)
            } else if !has_consumers {
                None
            } else if self.feed.is_ephemeral() {
                Some(Reason::Standing)
            } else if self.invitations.contains_key(&(*owner, at.id)) {
                Some(Reason::Invited)
            } else if first.contains(key) && !self.idle.contains(&(at.id, at.generation)) {
                Some(Reason::IsAmongFirst)
            } else {
                self.links.get(key).is_some_and(is_open).then_some(Reason::IsOpen)
            }
        };
        origins.iter().filter_map(|(key, origin)| Some((*key, (*origin, reason(key, origin)?)))).collect()
    }
}

impl Relays {
    /// Add a consumer to the feed of its channel. The first one of an ephemeral channel brings its `history`.
    pub(super) fn join(
        &self,
        (topic, channel): (&TopicName, &ChannelName),
        client: &Arc<Client>,
        history: History,
    ) -> Arc<Feed> {
        let (now, feeds) = (Instant::now(), &mut *self.feeds.lock());
        let fed = feeds.channels.entry((topic.clone(), channel.clone())).or_insert_with(|| {
            feeds.has_grown = true;
            // Whoever was turned down would otherwise wait long before it asks again.
            feeds.serial = feeds.serial.wrapping_add(std::mem::take(&mut feeds.has_declined).into());
            let feed = Arc::new(Feed::new(topic.clone(), channel.clone(), self.tag));
            let is_announced = self.opens_links && !feed.is_ephemeral();
            let hash = is_announced.then(|| ChannelHash::of(topic.as_str(), channel.as_str()));
            let (links, invitations, idle) = Default::default();
            Fed {
                feed,
                kind: Kind::of(topic, channel),
                hash,
                links,
                invitations,
                idle,
                began: now,
                due: None,
                has_parked: false,
                missing: 0,
                is_settled: false,
            }
        });
        if fed.feed.is_idle() {
            if let Some(earlier) = &fed.feed.history {
                *earlier.lock() = history;
            }
            fed.feed.set_settled(None);
            fed.look_by(now);
            self.woken.notify_one();
        }
        fed.feed.join(client);
        Arc::clone(&fed.feed)
    }

    /// Remove a consumer from its feed.
    pub(super) fn leave(&self, feed: &Feed, client: &Client) {
        if feed.leave(client) {
            self.change(&(feed.topic.clone(), feed.channel.clone()), |_| {});
        }
    }

    /// Take a server's invitations. One holds even if the view does not show that server's messages yet.
    pub(super) fn accept(&self, server: NodeId, invitations: Vec<Invitation>) {
        let (now, feeds) = (Instant::now(), &mut *self.feeds.lock());
        for Invitation { owner, topic, channel } in invitations {
            match feeds
                .channels
                .get_mut(&(topic, channel))
                .filter(|fed| fed.invitations.len() < INVITATIONS_MAX)
            {
                Some(fed) => {
                    fed.invitations.insert((NodeId::new(owner), server), now + INVITATION_HOLDS);
                    fed.feed.set_settled(None);
                    fed.look_by(now);
                }
                None => feeds.has_declined = true,
            }
        }
        self.woken.notify_one();
    }

    /// Open missing links and end unwanted ones. `shown` counts the views up to this one. Return when to look again.
    pub(super) fn reconcile(self: &Arc<Self>, view: &View, shown: u64) -> Option<Instant> {
        let (now, hands_over) = (Instant::now(), self.broker.leases().is_handing_over());
        let mut feeds = self.feeds.lock();
        let is_review = feeds.review_at.is_none_or(|at| at <= now);
        if is_review {
            feeds.review_at = Some(now + REVIEW_EVERY);
            feeds.origins.clear();
        }
        let is_new_view = std::mem::replace(&mut feeds.reviewed, (shown, hands_over)) != (shown, hands_over);
        let (counts, topics) = feeds.survey(now, is_new_view, is_review);
        drop(feeds);

        // Look up the owners without the lock: consumers that come and go wait for it.
        let origins_of =
            |topic: &TopicName| if hands_over { Origins::new() } else { self.owners(view, topic) };
        let origins = BTreeMap::from_iter(topics.iter().map(|(topic, _)| (topic, origins_of(topic))));

        let mut locked = self.feeds.lock();
        let feeds = &mut *locked;
        let ephemeral = topics.iter().filter(|(_, has_ephemeral)| *has_ephemeral).map(|(topic, _)| topic);
        let changed =
            BTreeSet::from_iter(ephemeral.filter(|topic| feeds.note_origins(topic, &origins[topic])));
        let mut look = Look { view, shown, now, counts };
        feeds.channels.retain(|name, fed| {
            let has_room = fed.missing > 0 && look.counts[fed.kind] < self.limits.max_links;
            if !(has_room || fed.is_due(now) || changed.contains(&name.0)) {
                // One that has a time has had news since its last look.
                if is_new_view && fed.is_settled && fed.due.is_none() {
                    fed.feed.set_settled(Some(shown));
                }
                return true;
            }

            // A feed that has become due meanwhile stays so.
            let Some(origins) = origins.get(&name.0) else { return true };
            self.reconcile_feed(name, fed, origins, &mut look);
            if is_review {
                self.review_history(fed, view, now);
            }
            let stays = !fed.links.is_empty() || !fed.feed.is_idle() || fed.has_parked;
            feeds.has_declined |= !stays && !fed.invitations.is_empty();
            stays
        });

        let mut missing = Counts::default();
        let waiting = feeds.channels.values().inspect(|fed| missing[fed.kind] += fed.missing);
        let next = waiting.filter_map(|fed| fed.due).min();
        self.note_missing(feeds, missing, now);
        let interest = self.new_interest(feeds, view, is_review);
        drop(locked);
        if let Some(interest) = interest {
            self.mesh.transport().announce_interest(interest);
        }
        next
    }

    /// Make room for the links that are `missing`, and say so.
    fn note_missing(&self, feeds: &mut Feeds, missing: Counts, now: Instant) {
        if missing[Kind::Durable] > 0 {
            feeds.make_room(missing[Kind::Durable], now);
        }
        if let Some(kind) = [Kind::Durable, Kind::Ephemeral].into_iter().find(|kind| missing[*kind] > 0)
            && self.mesh.transport().note_refusal(MeshLimit::Links)
        {
            let (most, missing, until) = (self.limits.max_links, missing[kind], kind.until_room());
            tracing::warn!("there are {most} links to other nodes: {missing} more wait {until}");
        }
    }

    fn review_history(&self, Fed { feed, links, .. }: &Fed, view: &View, now: Instant) {
        let Some(history) = &feed.history else { return };
        let is_known = |owner| view.member(owner).is_some() || links.contains_key(&owner);
        for (owner, count) in history.lock().review(now, is_known) {
            self.broker.gaps().note(
                &feed.topic,
                &feed.channel,
                count,
                format_args!("node {} has gone with them", self.mesh.members().label(owner)),
            );
        }
    }

    /// The interest to announce, if the view lacks some of it. Losing a channel is no hurry, and its consumers may soon be back.
    fn new_interest(&self, feeds: &Feeds, view: &View, is_review: bool) -> Option<Interest> {
        let announced = view.interest(view.me())?;
        let hashes = || feeds.channels.values().filter_map(|fed| fed.hash);
        let is_enough = announced.serial() == feeds.serial && hashes().all(|hash| announced.covers(hash));
        let interest = (is_review || !is_enough).then(|| Interest::new(feeds.serial, hashes()));
        interest.filter(|interest| interest != announced)
    }

    fn reconcile_feed(
        self: &Arc<Self>,
        name: &QueueName,
        fed: &mut Fed,
        origins: &Origins,
        look: &mut Look<'_>,
    ) {
        let Look { view, shown, now, .. } = *look;
        let parked = fed.feed.tend_parked(self.broker.clock().node_ms());
        (fed.has_parked, fed.missing) = (!parked.is_empty(), 0);
        fed.due = fed.has_parked.then_some(now + TICK);
        fed.invitations.retain(|_, until| now < *until);
        fed.idle
            .retain(|(node, generation)| origins.get(node).is_some_and(|it| it.at.generation == *generation));

        let wanted = fed.wanted(view, origins, &parked);
        for (key, attempt) in &fed.links {
            if wanted.get(key).is_none_or(|(origin, _)| !origin.is_same(&attempt.origin)) {
                attempt.stop.stop();
            }
        }
        look.counts[fed.kind] -= fed.links.len();
        fed.links.retain(|key, attempt| {
            !matches!(attempt.state, LinkState::Waiting(_)) || wanted.contains_key(key)
        });
        look.counts[fed.kind] += fed.links.len();

        // Links that nobody has asked for leave half of the room to the others.
        let room = |reason| self.limits.max_links / if reason == Reason::IsAmongFirst { 2 } else { 1 };
        let mut is_settled = true;
        for (&key, &(origin, reason)) in &wanted {
            let may_give_way = reason != Reason::Standing;
            let known = fed.links.get_mut(&key).map(|attempt| {
                attempt.may_give_way = may_give_way;
                (attempt.state, attempt.backoff)
            });
            if let Some((LinkState::Waiting(Some(delay)), _)) = known
                && let Some(at) = self.mesh.transport().recheck_at(delay)
            {
                fed.look_by(at);
                is_settled = false;
                continue;
            }
            match known {
                Some((LinkState::Open, _)) => continue,
                Some((LinkState::Opening, _)) => {}
                None if look.counts[fed.kind] >= room(reason) && reason == Reason::IsAmongFirst => continue,
                None if look.counts[fed.kind] >= room(reason) => fed.missing += 1,
                _ => {
                    look.counts[fed.kind] += usize::from(known.is_none());
                    let backoff = known.map_or(BACKOFF.first, |(_, backoff)| backoff);
                    let (stop, state) = (Arc::default(), LinkState::Opening);
                    let attempt = Attempt { origin, stop, state, backoff, since: now, may_give_way };
                    self.open(name.clone(), key, Arc::clone(&fed.feed), &attempt);
                    fed.links.insert(key, attempt);
                }
            }
            is_settled = false;
        }

        let is_news = fed.links.len() < origins.len() && now < fed.began + NEWS_TAKES;
        if is_news {
            fed.look_by(fed.began + NEWS_TAKES);
        }
        fed.is_settled = is_settled && !is_news;
        fed.feed.set_settled(fed.is_settled.then_some(shown));
    }

    /// Start the task of a link.
    fn open(self: &Arc<Self>, name: QueueName, key: NodeId, feed: Arc<Feed>, attempt: &Attempt) {
        let (relays, origin, stop) = (Arc::clone(self), attempt.origin, Arc::clone(&attempt.stop));
        // Run the link on the consumers' thread.
        self.env.spawn.spawn(Box::pin(async move {
            let to = || relays.mesh.members().label(origin.at.id);
            let stood = || {
                tracing::debug!("the link to {} for {}/{} is open", to(), name.0, name.1);
                relays.change(&name, |fed| {
                    fed.invitations.remove(&(origin.owner, origin.at.id));
                    if let Some(attempt) = fed.links.get_mut(&key) {
                        (attempt.state, attempt.backoff) = (LinkState::Open, BACKOFF.first);
                        attempt.since = Instant::now();
                    }
                });
            };
            let ended = link::run(&relays, &feed, (key, &origin), &stop, stood).await;
            if let Ended::Lost(error) = &ended {
                tracing::debug!("the link to {} for {}/{} is lost: {error}", to(), name.0, name.1);
            }

            relays.change(&name, |fed| {
                if stop.is_idle() && origin.owner == origin.at.id {
                    fed.idle.insert((origin.at.id, origin.at.generation));
                }
                if let Some(attempt) = fed.links.get_mut(&key) {
                    // Only a failure has to wait. An invitation may be here already.
                    let delay =
                        (!stop.is_idle()).then(|| relays.mesh.transport().retry_delay(attempt.backoff));
                    attempt.state = LinkState::Waiting(delay);
                    attempt.backoff = BACKOFF.after(attempt.backoff);
                }
            });
        }));
    }

    /// Change a feed, and have it looked at. A feed and its attempts stay for as long as their tasks run.
    fn change(&self, name: &QueueName, change: impl FnOnce(&mut Fed)) {
        if let Some(fed) = self.feeds.lock().channels.get_mut(name) {
            change(fed);
            fed.look_by(Instant::now());
        }
        self.woken.notify_one();
    }
}

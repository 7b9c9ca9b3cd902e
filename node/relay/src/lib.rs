//! Subscribe anywhere: a consumer connected here gets its channel's messages from every node of the mesh.
//!
//! A consumer has a [`subscription`]. A [`feed`] is one channel with consumers here. It has a [`link`] to every other
//! node that holds the topic. At the other end of a link, the [`owner`] treats this node as one more consumer.
//! [`inbound`] is what a link has brought, [`grant`] the credit that it has, [`credit`] how credit is divided,
//! [`keep_alive`] whether its connection still works, [`report`] what is shown of all this. This module keeps the
//! wanted links: it compares them with the existing ones whenever the view of the mesh changes, a consumer comes or
//! goes, or a backoff is over.
//!
//! **Invariants:** a message stays with its owner until the consumer's FIN has reached it. A relay creates no
//! topic, and creates a channel on another node only if the channel or its topic is `#ephemeral`. Consumers of
//! other nodes cause no links, so no message goes in circles. Nothing here is stored.

mod credit;
mod feed;
mod grant;
mod inbound;
mod keep_alive;
mod link;
mod owner;
mod report;
mod subscription;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, SystemTime},
};

use bruit_broker::{Broker, Client, Limits, Location};
use bruit_cluster::MeshHandle;
use bruit_config::{Config, Relay};
use bruit_env::{Backoff, Env, exit::Exiting};
use bruit_gossip::{NodeId, Peer, View, rank};
use bruit_wire::{ChannelName, TopicKey, TopicName, peer::Purpose};
use parking_lot::Mutex;
use tokio::{
    select,
    sync::Notify,
    time::{Instant, sleep, sleep_until},
};

use self::{
    feed::Feed,
    keep_alive::KeepAlives,
    link::{CLOSING, Ended, Stop},
    report::Totals,
};

pub use self::{
    feed::Confirmation,
    report::{LinkReport, PeerReport, RelayReport},
    subscription::{NotSubscribed, Prospect, Reach, Subscription},
};

/// Shortest and longest delay before a failed or lost link is tried again.
const BACKOFF: Backoff = Backoff::millis(50, 2_000);
/// Compare the wanted links with the existing ones at least this often.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How often to look whether links have closed. A comparison that takes longer than this is followed by as long a pause.
const STEP: Duration = Duration::from_millis(5);

type QueueName = (TopicName, ChannelName);

/// All relaying of a node, in both directions.
pub struct Relays {
    env: Env,
    broker: Arc<Broker>,
    mesh: MeshHandle,
    limits: Limits,
    place: Location,
    host: String,
    tag: u16,
    opens_links: bool,
    channels: Mutex<BTreeMap<QueueName, Fed>>,
    woken: Notify,
    /// Consumers here that stand for other nodes, by client id.
    guests: Mutex<BTreeMap<u64, RemoteConsumer>>,
    keep_alives: KeepAlives,
    /// Missing links for which there was no room at the last look.
    missing: AtomicUsize,
    totals: Mutex<BTreeMap<NodeId, Totals>>,
}

/// A consumer that stands for another node.
struct RemoteConsumer {
    node: NodeId,
    generation: u64,
    client: Arc<Client>,
    /// Whether it closes its link when it is asked to. Earlier releases do not.
    can_detach: bool,
}

/// A channel with consumers here.
struct Fed {
    feed: Arc<Feed>,
    links: BTreeMap<NodeId, Attempt>,
    /// Whether deliveries or answers waited for a link at the last look.
    has_parked: bool,
}

/// Whose messages a link brings, and the node that serves them: the owner itself, unless it is away.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Origin {
    owner: NodeId,
    at: Peer,
}

impl Origin {
    /// Whether both are the same node in the same life.
    fn is_same(&self, other: &Self) -> bool {
        (self.at.id, self.at.generation) == (other.at.id, other.at.generation)
    }

    /// The name under which the node that serves the messages has the topic.
    fn name_of(&self, topic: &TopicName) -> String {
        let key = TopicKey::from(topic.clone());
        key.translate(self.owner.bits(), self.at.id.bits()).unwrap_or(key).to_string()
    }
}

/// A link to an owner, or an attempt to open one.
struct Attempt {
    origin: Origin,
    stop: Arc<Stop>,
    state: LinkState,
    backoff: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LinkState {
    Opening,
    Open,
    /// To be tried again at this time.
    Waiting(Instant),
}

impl Relays {
    /// Begin to serve the links of other nodes, and to open links for consumers here unless that is off.
    pub fn start(
        config: &Config,
        env: &Env,
        broker: &Arc<Broker>,
        mesh: &MeshHandle,
        exit: Exiting,
    ) -> Arc<Self> {
        let place = Location { region: config.topology_region.clone(), zone: config.topology_zone.clone() };
        let relays = Arc::new(Self {
            env: env.clone(),
            broker: Arc::clone(broker),
            mesh: mesh.clone(),
            limits: config.limits.clone(),
            place,
            host: config.hostname.clone(),
            tag: broker.tag(),
            opens_links: config.relay == Relay::Auto,
            channels: Mutex::default(),
            woken: Notify::new(),
            guests: Mutex::default(),
            keep_alives: KeepAlives::default(),
            missing: AtomicUsize::new(0),
            totals: Mutex::default(),
        });
        // The relays keep the mesh alive, so the mesh must not keep them alive: a node that has ended releases its
        // sockets.
        let (serving, exiting) = (Arc::downgrade(&relays), exit.clone());
        relays.mesh.serve_bulk(
            Purpose::Relay,
            Arc::new(move |from, stream| {
                // A node that stops stays in the mesh for a moment, and takes no more consumers.
                let Some(relays) = serving.upgrade().filter(|_| !exiting.is_told()) else { return };
                // Serve the link on the channels' thread.
                let spawn = Arc::clone(&relays.env.spawn);
                spawn.spawn(Box::pin(async move {
                    if let Err(error) = owner::serve(&relays, from, stream).await {
                        tracing::debug!("a link of {from} has ended: {error}");
                    }
                }));
            }),
        );
        // In the background, because a look takes a while with many channels in a large mesh.
        relays.env.background.spawn(Box::pin(Arc::clone(&relays).run(exit)));
        relays
    }

    /// Wait until all links have detached their deliveries and ended, once the broker [hands over](Broker::set_handing_over). Return
    /// how many have not done so in time.
    pub async fn close_links(&self) -> usize {
        debug_assert!(self.broker.is_handing_over(), "or new links would open");
        self.woken.notify_one();
        let until = Instant::now() + CLOSING;
        loop {
            let guests = self.guests.lock().values().filter(|guest| guest.can_detach).count();
            let is_open = |attempt: &&Attempt| attempt.state == LinkState::Open;
            let open = guests
                + self.channels.lock().values().flat_map(|fed| fed.links.values()).filter(is_open).count();
            if open == 0 || Instant::now() >= until {
                return open;
            }
            sleep(STEP).await;
        }
    }

    pub const fn mesh(&self) -> &MeshHandle {
        &self.mesh
    }

    /// The node that a consumer here stands for, if any.
    pub fn node_of(&self, client: u64) -> Option<NodeId> {
        self.guests.lock().get(&client).map(|guest| guest.node)
    }

    /// Add a consumer to the feed of its channel.
    fn join(&self, topic: &TopicName, channel: &ChannelName, client: &Arc<Client>) -> Arc<Feed> {
        let mut channels = self.channels.lock();
        let fed = channels.entry((topic.clone(), channel.clone())).or_insert_with(|| Fed {
            feed: Arc::new(Feed::new(topic.clone(), channel.clone(), self.tag)),
            links: BTreeMap::new(),
            has_parked: false,
        });
        fed.feed.join(client);
        self.woken.notify_one();
        Arc::clone(&fed.feed)
    }

    /// Remove a consumer from its feed.
    fn leave(&self, feed: &Feed, client: &Client) {
        if feed.leave(client) {
            self.woken.notify_one();
        }
    }

    fn wall_now(&self) -> SystemTime {
        self.env.wall.now()
    }

    /// This node's generation, as the mesh knows it.
    fn generation(&self) -> u64 {
        let view = self.mesh.view();
        view.member(view.me()).map_or(0, |member| member.peer.generation)
    }

    async fn run(self: Arc<Self>, exit: Exiting) {
        loop {
            // Read the count before the view, so that no newer view is missed.
            let shown = self.mesh.views_shown();
            let (view, began) = (self.mesh.view(), Instant::now());
            let next = self.reconcile(&view);
            self.expel(&view);
            self.check_keep_alives(Instant::now());
            self.forget_strangers(&view);
            // Each new consumer asks for a look. With thousands of channels, looks alone would fill the thread.
            if began.elapsed() >= STEP {
                sleep(began.elapsed()).await;
            }
            select! {
                biased;
                () = exit.told() => break,
                () = self.mesh.view_after(shown) => {}
                () = self.woken.notified() => {}
                () = sleep_until(next) => {}
            }
        }
        let channels = self.channels.lock();
        channels.values().flat_map(|fed| fed.links.values()).for_each(|attempt| attempt.stop.stop());
    }

    /// Open missing links and end unwanted ones. Return when to look again.
    fn reconcile(self: &Arc<Self>, view: &View) -> Instant {
        let now = Instant::now();
        let (mut next, now_ms) = (now + LOOK_EVERY, self.broker.clock().now());
        // Look up the owners without the lock: consumers that come and go wait for it.
        let topics: BTreeSet<TopicName> =
            self.channels.lock().keys().map(|(topic, _)| topic.clone()).collect();
        let owners: BTreeMap<TopicName, BTreeMap<NodeId, Origin>> =
            topics.into_iter().map(|topic| (topic.clone(), self.owners(view, &topic))).collect();
        let mut channels = self.channels.lock();
        let mut count: usize = channels.values().map(|fed| fed.links.len()).sum();
        let (mut missing, hands_over) = (0, self.broker.is_handing_over());
        for (key, fed) in channels.iter_mut() {
            // A channel that was added meanwhile has asked for another look.
            let mut wanted = owners.get(&key.0).filter(|_| !hands_over).cloned().unwrap_or_default();
            let parked = fed.feed.tend_parked(now_ms);
            fed.has_parked = !parked.is_empty();
            if fed.feed.is_idle() {
                // The last consumer may have left answers.
                wanted.retain(|owner, _| parked.contains(owner));
            }
            for (owner, attempt) in &fed.links {
                if wanted.get(owner).is_none_or(|origin| !origin.is_same(&attempt.origin)) {
                    attempt.stop.stop();
                }
            }
            fed.links.retain(|owner, attempt| {
                !matches!(attempt.state, LinkState::Waiting(_)) || wanted.contains_key(owner)
            });
            for (owner, origin) in wanted {
                match fed.links.get(&owner).map(|attempt| attempt.state) {
                    Some(LinkState::Waiting(until)) if until > now => next = next.min(until),
                    Some(LinkState::Opening | LinkState::Open) => {}
                    None if count >= self.limits.max_links => missing += 1,
                    known => {
                        count += usize::from(known.is_none());
                        let backoff = fed.links.get(&owner).map_or(BACKOFF.first, |attempt| attempt.backoff);
                        let attempt =
                            Attempt { origin, stop: Arc::default(), state: LinkState::Opening, backoff };
                        self.open(key.clone(), owner, Arc::clone(&fed.feed), &attempt);
                        fed.links.insert(owner, attempt);
                    }
                }
            }
        }
        channels.retain(|_, fed| !fed.links.is_empty() || !fed.feed.is_idle() || fed.has_parked);
        if missing > 0 && self.missing.swap(missing, Ordering::Relaxed) == 0 {
            let most = self.limits.max_links;
            tracing::warn!(
                "there are {most} links to other nodes, and no more are opened: {missing} are missing"
            );
        } else if missing == 0 {
            self.missing.store(0, Ordering::Relaxed);
        }
        next
    }

    /// Start the task of a link.
    fn open(self: &Arc<Self>, key: QueueName, link: NodeId, feed: Arc<Feed>, attempt: &Attempt) {
        let (relays, origin, stop) = (Arc::clone(self), attempt.origin, Arc::clone(&attempt.stop));
        // Run the link on the consumers' thread.
        self.env.spawn.spawn(Box::pin(async move {
            let stood = || {
                relays.with_attempt(&key, &stop, |attempt| {
                    attempt.state = LinkState::Open;
                    attempt.backoff = BACKOFF.first;
                })
            };
            let ended = link::run(&relays, &feed, (link, &origin), &stop, stood).await;
            if let Ended::Lost(error) = &ended {
                tracing::debug!("the link to {} for {}/{} is lost: {error}", origin.at.id, key.0, key.1);
            }
            relays.with_attempt(&key, &stop, |attempt| {
                attempt.state = LinkState::Waiting(Instant::now() + attempt.backoff);
                attempt.backoff = BACKOFF.after(attempt.backoff);
            });
            relays.woken.notify_one();
        }));
    }

    /// Change the attempt with this `stop`, if it still exists.
    fn with_attempt(&self, key: &QueueName, stop: &Arc<Stop>, change: impl FnOnce(&mut Attempt)) {
        let mut channels = self.channels.lock();
        let attempts = channels.get_mut(key).into_iter().flat_map(|fed| fed.links.values_mut());
        if let Some(attempt) = attempts.into_iter().find(|attempt| Arc::ptr_eq(&attempt.stop, stop)) {
            change(attempt);
        }
    }

    /// The owners whose messages of a topic consumers here are to get, each with the node that serves them.
    fn owners(&self, view: &View, topic: &TopicName) -> BTreeMap<NodeId, Origin> {
        let producers = view.producers(topic.as_str());
        let others =
            producers.iter().map(|producer| producer.member.peer).filter(|peer| peer.id != view.me());
        let live = others.map(|peer| (peer.id, Origin { owner: peer.id, at: peer }));
        let failed_over = view.failed_over(topic.as_str()).flat_map(|owner| {
            let nodes = (0..).zip(view.failover_nodes(owner));
            nodes.map(move |(place, member)| {
                // Messages of the first one keep their ids. What a second one serves may be the same messages.
                let key = if place == 0 { owner } else { NodeId::new(rank(owner, member.peer.id)) };
                (key, Origin { owner, at: member.peer })
            })
        });
        // What this node has taken over belongs to its own messages.
        let wanted = live.chain(failed_over);
        wanted.filter(|(_, origin)| self.opens_links || origin.at.id == view.me()).collect()
    }

    /// End the links of nodes that are gone or have restarted. Their messages are delivered again.
    fn expel(&self, view: &View) {
        let guests = self.guests.lock();
        for RemoteConsumer { node, generation, client, .. } in guests.values() {
            let Some(member) = view.member(*node) else { continue };
            let known = member.peer.generation;
            if known > *generation || (known == *generation && !member.is_live()) {
                client.close();
            }
        }
    }
}

impl std::fmt::Debug for Relays {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Relays").field("opens_links", &self.opens_links).finish_non_exhaustive()
    }
}

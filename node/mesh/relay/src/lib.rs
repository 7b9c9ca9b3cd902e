//! Subscribe anywhere: a consumer connected here gets its channel's messages from every node of the mesh.
//!
//! A consumer has a [`subscription`]. A [`feed`] is one channel with consumers here. It has a [`link`] to each node whose
//! messages flow here, and [`reconcile`] decides which those are. [`inbound`] is what a link has brought, [`grant`] the credit that
//! it has, [`credit`] how credit is divided, and [`distance`] when a far owner gets less.
//!
//! At the other end of a link, the [`owner`] treats this node as one more consumer. [`inviter`] asks for more links while messages
//! wait, and [`guests`] ends those that are idle. [`report`] is what is shown of all this. An `#ephemeral` channel can [`resume`]
//! with each new link.
//!
//! **Invariants:** a message stays with its owner until the consumer's FIN has reached it. A relay creates no
//! topic, and creates a channel on another node only if the channel or its topic is `#ephemeral`. Consumers of
//! other nodes cause no links, so no message goes in circles. Nothing here is stored.

mod acks;
mod credit;
mod distance;
mod feed;
mod grant;
mod guests;
mod inbound;
mod inviter;
mod link;
mod owner;
mod reconcile;
mod report;
mod resume;
mod returned;
mod room;
mod subscription;
mod suspects;

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::{Duration, SystemTime},
};

use bruit_broker::{Broker, Limits};
use bruit_cluster::MeshHandle;
use bruit_config::{Config, Relay};
use bruit_delivery::proximity::Location;
use bruit_env::{Env, exit::Exiting};
use bruit_gossip::{NodeId, Peer, View, rank};
use bruit_wire::{TopicKey, TopicName, peer::Purpose};
use parking_lot::Mutex;
use tokio::{
    select,
    sync::Notify,
    time::{Instant, sleep, sleep_until, timeout},
};

use self::{
    guests::Guests,
    inviter::Inviter,
    link::{CLOSING, closing_timeout},
    reconcile::{Feeds, LinkState},
    report::Totals,
};

pub use self::{
    feed::Confirmation,
    report::{LinkReport, PeerReport, RelayReport},
    resume::bookmark::Bookmark,
    subscription::{NotSubscribed, Prospect, Reach, Subscription},
};

/// How many links a new feed opens without an invitation, and how many a channel keeps while nothing flows. Where so few nodes
/// share a channel, no message ever waits for a link.
const FEW: usize = 8;
/// How often guests are looked at.
const TICK: Duration = Duration::from_secs(1);
/// How often to look whether links have closed. A look that takes longer than this is followed by as long a pause.
const STEP: Duration = Duration::from_millis(5);

/// All relaying of a node, in both directions.
pub struct Relays {
    env: Env,
    broker: Arc<Broker>,
    mesh: MeshHandle,
    limits: Limits,
    finish_delay: Duration,
    place: Location,
    host: String,
    tag: u16,
    opens_links: bool,
    feeds: Mutex<Feeds>,
    /// Wakes the task that opens and ends links.
    woken: Notify,
    guests: Mutex<Guests>,
    /// Channels, by number, and nodes that may be invited to them once more.
    to_invite_again: Mutex<Vec<(u64, NodeId)>>,
    totals: Mutex<BTreeMap<NodeId, Totals>>,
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
            finish_delay: config.journal.finish_delay,
            place,
            host: config.hostname.clone(),
            tag: broker.tag(),
            opens_links: config.relay == Relay::Auto,
            feeds: Mutex::default(),
            woken: Notify::new(),
            guests: Mutex::default(),
            to_invite_again: Mutex::default(),
            totals: Mutex::default(),
        });
        // The relays keep the mesh alive, so the mesh must not keep them alive: a node that has ended releases its
        // sockets.
        let (serving, exiting) = (Arc::downgrade(&relays), exit.clone());
        relays.mesh.transport().serve_bulk(
            Purpose::Relay,
            Arc::new(move |from, stream| {
                // A node that stops stays in the mesh for a moment, and takes no more consumers.
                let Some(relays) = serving.upgrade().filter(|_| !exiting.is_told()) else { return };
                // Serve the link on the channels' thread.
                let spawn = Arc::clone(&relays.env.spawn);
                spawn.spawn(Box::pin(async move {
                    if let Err(error) = owner::serve(&relays, from, stream).await {
                        tracing::debug!("a link of {} has ended: {error}", relays.mesh.members().label(from));
                    }
                }));
            }),
        );
        let invited = Arc::downgrade(&relays);
        relays.mesh.transport().accept_invitations(move |from, invitations| {
            if let Some(relays) = Weak::upgrade(&invited) {
                relays.accept(from, invitations);
            }
        });
        // In the background, because a look takes a while with many channels in a large mesh.
        relays.env.background.spawn(Box::pin(Arc::clone(&relays).run(exit)));
        relays
    }

    /// Wait until all links have detached their deliveries and ended, once the broker [hands over](bruit_broker::Leases::set_handing_over). Return
    /// how many have not done so in time.
    pub async fn close_links(&self) -> usize {
        debug_assert!(self.broker.leases().is_handing_over(), "or new links would open");
        self.woken.notify_one();
        let mut overdue =
            std::pin::pin!(closing_timeout(self, self.mesh.transport().patience_with_all(CLOSING)));
        loop {
            let guests = self.guests.lock().count();
            let open =
                guests + self.feeds.lock().links().filter(|(.., it)| it.state == LinkState::Open).count();
            if open == 0 || timeout(STEP, &mut overdue).await.is_ok() {
                return open;
            }
        }
    }

    pub const fn mesh(&self) -> &MeshHandle {
        &self.mesh
    }

    /// The node that a consumer here stands for, if any.
    pub fn node_of(&self, client: u64) -> Option<NodeId> {
        self.guests.lock().node_of(client)
    }

    fn wall_now(&self) -> SystemTime {
        self.env.wall.now()
    }

    /// This node's generation, as the mesh knows it.
    fn generation(&self) -> u64 {
        let view = self.mesh.view();
        view.member(view.me()).map_or(0, |member| member.peer.generation)
    }

    /// Look at both ends of links whenever the mesh changes, a consumer or a link comes or goes, or nobody takes messages.
    async fn run(self: Arc<Self>, exit: Exiting) {
        let (mut inviter, mut tick, mut seen) = (Inviter::new(&self), Instant::now(), 0);
        loop {
            // Read the count before the view, so that no newer view is missed.
            let shown = self.mesh.views_shown();
            let (view, began) = (self.mesh.view(), Instant::now());
            if std::mem::replace(&mut seen, shown) != shown || began >= tick {
                self.guests.lock().expel(&view);
            }
            if began >= tick {
                tick = began + self.env.until_tick(TICK);
                let busy = self.guests.lock().tend(&view, began, self.limits.max_links);
                inviter.widen(&self, &view, busy);
                self.follow_distances();
                self.forget_strangers(&view);
            }
            let next = [self.reconcile(&view, shown), inviter.look(&self, &view)];

            // Each new consumer asks for a look. With thousands of channels, looks alone would fill the thread.
            if began.elapsed() >= STEP {
                sleep(began.elapsed()).await;
            }
            select! {
                biased;
                () = exit.told() => break,
                () = self.mesh.view_after(shown) => {}
                () = self.woken.notified() => {}
                () = self.broker.has_unclaimed_channels() => {}
                () = sleep_until(next.into_iter().flatten().fold(tick, Instant::min)) => {}
            }
        }
        self.feeds.lock().links().for_each(|(.., attempt)| attempt.stop.stop());
    }

    /// Tell the links in both directions how far their other ends are by now.
    fn follow_distances(&self) {
        let mut known = BTreeMap::new();
        let mut distance = |node| *known.entry(node).or_insert_with(|| self.mesh.transport().distance(node));
        for (feed, key, attempt) in self.feeds.lock().links() {
            feed.set_distance(key, distance(attempt.origin.at.id));
        }
        self.guests.lock().set_distances(distance);
    }

    /// Have a node invited to a channel once more if messages wait, because it has no link to it after all.
    fn invite_again(&self, channel: u64, node: NodeId) {
        self.to_invite_again.lock().push((channel, node));
        self.woken.notify_one();
    }

    /// The owners whose messages of a topic consumers here may get, each with the node that serves them.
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
}

impl std::fmt::Debug for Relays {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Relays").field("opens_links", &self.opens_links).finish_non_exhaustive()
    }
}

//! What all parts of this crate share, and the one place where terms begin.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bruit_broker::{Broker, Limits};
use bruit_cluster::MeshHandle;
use bruit_env::{Env, exit::Exiting};
use bruit_gossip::{Home, HomeChange, Member, MemberState, NodeId, Term, View};
use bruit_replication::Replication;
use bruit_wire::{ChannelName, TopicName};
use parking_lot::Mutex;
use tokio::{sync::RwLock, time::sleep};

use crate::scans::Scans;

/// With this many bytes on their way, publishers send nothing more before they have their answers. Twice as many are refused.
const UNANSWERED_MAX: usize = 64 * 1024 * 1024;
/// A batch has this many bytes at most for each that a client may send, since the smallest messages grow most. SQS's requests
/// have a limit of their own, which the second number covers.
const BATCH_GROWTH: (usize, usize) = (9, 8 * 1024 * 1024);
/// Most topics in one announcement.
const ANNOUNCED_MAX: usize = 10_000;

pub(crate) type Queue = (TopicName, ChannelName);

pub(crate) struct Node {
    pub(crate) env: Env,
    pub(crate) broker: Arc<Broker>,
    pub(crate) mesh: MeshHandle,
    pub(crate) replication: Arc<Replication>,
    pub(crate) exit: Exiting,
    /// Longest frame on a link, in bytes.
    pub(crate) frame_max: usize,
    pub(crate) max_body_size: usize,
    /// [`UNANSWERED_MAX`], or less under `--max-memory`.
    pub(crate) unanswered_max: usize,
    pub(crate) scans: Scans,
    /// The [replays](crate::replays) that this node runs now. A channel may have several.
    pub(crate) replays: Mutex<Vec<Queue>>,
    /// Whether the node is about to stop, and so becomes the home of nothing.
    is_leaving: AtomicBool,
    /// Shared by those who tell the others of new terms.
    announcing: RwLock<()>,
    /// Each task that owes answers holds a clone.
    busy: Arc<()>,
}

impl Node {
    pub(crate) fn new(
        limits: &Limits,
        env: &Env,
        broker: &Arc<Broker>,
        mesh: &MeshHandle,
        replication: &Arc<Replication>,
        exit: &Exiting,
    ) -> Self {
        let (env, broker, mesh, replication, exit) =
            (env.clone(), Arc::clone(broker), mesh.clone(), Arc::clone(replication), exit.clone());
        let largest = limits.max_body_size.max(limits.max_msg_size);
        let frame_max = largest.saturating_mul(BATCH_GROWTH.0).saturating_add(BATCH_GROWTH.1);
        let (is_leaving, announcing, busy) = Default::default();
        Self {
            env,
            broker,
            mesh,
            replication,
            exit,
            frame_max,
            max_body_size: limits.max_body_size,
            unanswered_max: UNANSWERED_MAX.min(limits.max_routed / 2),
            scans: Scans::default(),
            replays: Mutex::default(),
            is_leaving,
            announcing,
            busy,
        }
    }

    /// Have a node that stops wait until the result is dropped.
    pub(crate) fn busy(&self) -> Arc<()> {
        Arc::clone(&self.busy)
    }

    pub(crate) async fn until_idle(&self) {
        while Arc::strong_count(&self.busy) > 1 {
            sleep(Duration::from_millis(2)).await;
        }
    }

    /// Wait until `holds` is true of the view.
    pub(crate) async fn until_view(&self, holds: impl Fn(&View) -> bool) {
        loop {
            // Read the count before the view, so that no newer view is missed.
            let shown = self.mesh.views_shown();
            if holds(&self.mesh.view()) {
                return;
            }
            self.mesh.view_after(shown).await;
        }
    }

    pub(crate) fn begin_to_leave(&self) {
        self.is_leaving.store(true, Relaxed);
    }

    /// By how much this node's clock is ahead of its peers', if it disagrees with them.
    pub(crate) fn clock_ahead_ms(&self) -> u64 {
        self.broker.standing().clock_ahead.map_or(0, |ahead| ahead.max(0).unsigned_abs())
    }

    /// By how much the timestamps of new messages may be too late. A jump counts until peers have had the time to judge it.
    pub(crate) fn stamps_ahead_ms(&self) -> u64 {
        const JUDGED_AFTER_MS: u64 = 10_000;
        let jump_ms = self.broker.clock().set_forward_within(JUDGED_AFTER_MS);
        self.clock_ahead_ms().max(if jump_ms > bruit_policy::Dedupe::CLOCK_TOLERANCE { jump_ms } else { 0 })
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.is_leaving.load(Relaxed)
    }

    /// Whether an absent member has said as it stopped that it had no unfinished messages.
    pub(crate) fn has_left_nothing(&self, view: &View, node: NodeId) -> bool {
        view.member(node).is_some_and(|it| !it.is_live() && self.mesh.departures().has_left_nothing(&it.peer))
    }

    /// Make each node the home of its topic, and wait until the live nodes know. The view shows it before this first waits.
    pub(crate) async fn begin_terms(&self, homes: Vec<(TopicName, NodeId)>) {
        for homes in homes.chunks(ANNOUNCED_MAX) {
            let _announcing = self.announcing.read().await;
            let view = self.mesh.view();
            let begin = |(topic, node): &(TopicName, NodeId)| {
                let term = next_term(view.home(topic.as_str()), *node);
                tracing::info!(
                    "the home of the topic {topic} is {} from now on, in term {}",
                    self.mesh.members().label(*node),
                    term.number
                );
                (topic.clone(), HomeChange::Begin(term))
            };
            let news = self.mesh.notes().change_homes(&Vec::from_iter(homes.iter().map(begin)));
            self.mesh.notes().spread_homes(news).await;
        }
    }

    /// Wait until the terms that this node has begun so far are announced.
    pub(crate) async fn announced(&self) {
        drop(self.announcing.write().await);
    }
}

/// Whatever a topic has from before its first home counts as term 1.
pub(crate) fn next_term(home: Option<&Home>, node: NodeId) -> Term {
    Term { number: home.and_then(Home::current).map_or(1, |term| term.number).saturating_add(1), node }
}

/// The members that can store messages now, and are not about to retire, by id.
pub(crate) fn storing(view: &View) -> impl Iterator<Item = &Member> {
    view.members().iter().filter(|member| {
        let about = member.about.as_ref().filter(|about| about.tcp_port != 0);
        view.serves_itself(member.peer.id) && about.is_some_and(|about| !about.draining)
    })
}

/// Their ids. Each can be the home of any topic.
pub(crate) fn fit(view: &View) -> impl Iterator<Item = NodeId> {
    storing(view).map(|member| member.peer.id)
}

pub(crate) fn holds_copies(view: &View, node: NodeId) -> bool {
    view.storage(node).is_some_and(|disk| disk.holds_copies)
}

pub(crate) fn is_full(view: &View, node: NodeId) -> bool {
    view.storage(node).is_some_and(|disk| disk.is_full)
}

/// The other nodes to which a home with a full disk can go. A sidecar's disk is not meant for a whole topic.
pub(crate) fn with_room(view: &View) -> impl Iterator<Item = NodeId> {
    fit(view).filter(|node| *node != view.me() && can_store_topic(view, *node))
}

fn can_store_topic(view: &View, node: NodeId) -> bool {
    holds_copies(view, node) && !is_full(view, node) && !view.is_stopping(node)
}

/// The node that appoints a topic's first home. It is the same for all nodes that know the same of the members.
pub(crate) fn arbiter(view: &View, topic: &TopicName) -> Option<NodeId> {
    view.chosen_for(topic.as_str(), fit(view))
}

/// Whether this node is the [`arbiter`], whatever members that have just joined will say about themselves.
pub(crate) fn is_surely_arbiter(view: &View, topic: &TopicName) -> bool {
    let undescribed = view.members().iter().filter(|member| member.is_live() && member.about.is_none());
    let candidates = fit(view).chain(undescribed.map(|member| member.peer.id));
    view.chosen_for(topic.as_str(), candidates) == Some(view.me())
}

/// Whether two nodes are labelled with the same region.
pub(crate) fn share_region(view: &View, one: NodeId, other: NodeId) -> bool {
    let region = |node| Some(&view.member(node)?.about.as_ref()?.topology_region).filter(|it| !it.is_empty());
    region(one).is_some_and(|it| region(other) == Some(it))
}

/// The home for a topic in the region of `near`, if that has a label and a node that could store a whole topic now.
pub(crate) fn home_near(view: &View, topic: &TopicName, near: NodeId) -> Option<NodeId> {
    let is_alive = |node| view.member(node).is_some_and(|it| it.state == MemberState::Alive);
    let is_able = |node| is_alive(node) && can_store_topic(view, node);
    view.chosen_for(
        topic.as_str(),
        fit(view).filter(|node| share_region(view, near, *node) && is_able(*node)),
    )
}

/// Whether [`home_near`] finds no node only because members that have just joined have yet to describe themselves.
pub(crate) fn is_region_unknown(view: &View, topic: &TopicName, near: NodeId) -> bool {
    let is_new = |node| share_region(view, near, node) && view.storage(node).is_none();
    view.member(near).is_none_or(|it| it.about.is_none())
        || home_near(view, topic, near).is_none() && storing(view).any(|it| is_new(it.peer.id))
}

/// Whether this node looks after the notes of a home. That is the home itself, as long as it can.
pub(crate) fn is_steward(view: &View, home: &Home) -> bool {
    let node = home.current().map(|term| term.node);
    let able = node.filter(|node| view.serves_itself(*node));
    able.or_else(|| fit(view).next()) == Some(view.me())
}

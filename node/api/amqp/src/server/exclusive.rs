//! This node's exclusive queues. Each is a private topic, and ends with its connection.
//!
//! No other node hears of one unless it uses it, but for the registrar of a name that a client has chosen: see [`claims`](super::claims).

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use bruit_policy::amqp::Binding;
use bruit_queues::{Author, Link, OnGap};
use bruit_watch::watch::callers::Named;
use bruit_wire::{TopicName, amqp};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{
    Counted, Server,
    bindings::Wanted,
    claims::{Claimed, Holder, Registrar},
    failure,
    interests::{LINGER, RouteName},
};
use crate::{
    arguments::Settings,
    codec::{Code, Result},
    name::Name,
};

/// Most links of removed bindings that a queue keeps.
const ENDED_MAX: usize = 256;

/// By [`Name::topic`].
#[derive(Default)]
pub(crate) struct ExclusiveQueues(Mutex<BTreeMap<TopicName, Arc<ExclusiveQueue>>>);

pub(crate) struct ExclusiveQueue {
    pub(crate) name: Name,
    pub(crate) topic: TopicName,
    pub(crate) settings: Settings,
    /// The number of its connection.
    pub(crate) owner: u64,
    /// Closes that connection.
    pub(crate) on_gap: OnGap,
    holder: Holder,
    direct: Arc<Link>,
    state: Mutex<State>,
    _shown: Named,
    _counted: Counted,
}

struct State {
    /// By their exchange and their [identity](Wanted::identity).
    bindings: BTreeMap<(TopicName, String), Bound>,
    /// The links of removed bindings, for messages that other nodes have yet to hand over. The oldest first.
    ended: VecDeque<(Arc<Link>, Counted)>,
    registrar: Option<Registrar>,
    used_at: Instant,
    /// Whether its first claim is over. Until then, a rival is an answer to its declaration.
    is_declared: bool,
    is_deleted: bool,
}

struct Bound {
    link: Arc<Link>,
    route: RouteName,
    linger: Duration,
    /// Whether the route is in the catalogue by now.
    is_routed: bool,
    counted: Counted,
}

impl ExclusiveQueues {
    pub(crate) fn get(&self, name: &TopicName) -> Option<Arc<ExclusiveQueue>> {
        self.0.lock().get(name).cloned()
    }

    pub(crate) fn all(&self) -> Vec<Arc<ExclusiveQueue>> {
        self.0.lock().values().cloned().collect()
    }
}

impl ExclusiveQueue {
    pub(crate) fn is_deleted(&self) -> bool {
        self.state.lock().is_deleted
    }

    pub(crate) fn is_declared(&self) -> bool {
        let state = self.state.lock();
        state.is_declared && !state.is_deleted
    }

    pub(crate) fn note_use(&self) {
        self.state.lock().used_at = Instant::now();
    }

    pub(crate) fn is_claimed(&self) -> bool {
        self.name.node().is_some() || self.state.lock().registrar.is_some()
    }

    /// The routes on which its bindings rely.
    pub(crate) fn routes(&self, view: &bruit_gossip::View) -> Vec<RouteName> {
        let state = self.state.lock();
        state
            .bindings
            .values()
            .filter(|it| it.is_routed && it.link.holds(view))
            .map(|it| it.route.clone())
            .collect()
    }
}

impl Server {
    /// Make a queue for the connection with the number `owner`. It has to be [claimed](Self::confirm_claim) next.
    pub(crate) fn create_exclusive(
        &self,
        name: Name,
        settings: Settings,
        owner: u64,
        on_gap: OnGap,
    ) -> Result<Arc<ExclusiveQueue>> {
        let node = self.node().mesh.node_id();
        let mut all = self.exclusive.0.lock();
        if all.contains_key(&name.topic) {
            return Err(name.locked());
        }
        let (topic, _counted) = (name.topic_at(node), self.exclusive_queues.take()?);
        self.node()
            .broker
            .private()
            .create(&topic, settings.queue_policies(&name, &topic, true))
            .map_err(failure)?;
        let direct = Arc::new(Link::direct(&topic, Arc::clone(&on_gap)));
        self.queues.router.link(&direct);

        let state = State {
            bindings: BTreeMap::new(),
            ended: VecDeque::new(),
            registrar: None,
            used_at: Instant::now(),
            is_declared: false,
            is_deleted: false,
        };
        let holder = Holder { node, number: self.number() };
        let full_name = self.node().broker.policies().amqp_name(topic.as_str()).unwrap_or_default();
        let full_name = full_name.replacen(&name.text, &name.without_secret(), 1);
        let (state, _shown) = (Mutex::new(state), self.node().watch.callers.name_queue(&topic, full_name));
        let queue =
            ExclusiveQueue { name, topic, settings, owner, on_gap, holder, direct, state, _shown, _counted };
        let queue = Arc::new(queue);
        all.insert(queue.name.topic.clone(), Arc::clone(&queue));
        Ok(queue)
    }

    /// Make sure that the registrar of a queue's name knows it. Return false if another node has the name.
    pub(crate) async fn confirm_claim(&self, queue: &ExclusiveQueue) -> bool {
        let known = queue.state.lock().registrar;
        if queue.name.node().is_some() || (known.is_some() && known == self.registrar(&queue.name)) {
            return true;
        }
        let claimed = self.claim(&queue.name, queue.holder).await;
        let mut state = queue.state.lock();
        state.registrar = if let Claimed::At(registrar) = claimed { Some(registrar) } else { None };
        state.is_declared = !matches!(claimed, Claimed::Taken);
        state.is_declared || state.is_deleted
    }

    /// Whether a queue has been without a use for as long as its `x-expires` says.
    pub(crate) fn has_expired(&self, queue: &ExclusiveQueue) -> bool {
        let Some(limit) = queue.settings.expires() else { return false };
        if self.consumers.count(&queue.topic) > 0 {
            queue.note_use();
        }
        queue.state.lock().used_at.elapsed() >= Duration::from_millis(limit)
    }

    pub(crate) async fn delete_exclusive(self: &Arc<Self>, queue: &ExclusiveQueue, author: &Author) {
        if !self.outlast_dead_letters(&queue.topic).await {
            tracing::warn!(
                "the exclusive queue {} ends with dead letters that cannot move to their exchange",
                queue.topic
            );
        }
        let (bindings, registrar) = {
            let mut state = queue.state.lock();
            if std::mem::replace(&mut state.is_deleted, true) {
                return;
            }
            (std::mem::take(&mut state.bindings), state.registrar)
        };
        self.queues.router.unlink(&queue.direct);
        self.drop_ended_links(queue, Duration::ZERO);
        bindings.values().for_each(|bound| self.unlink(bound));
        // The topic goes first, since the next queue of that name gets the same one.
        self.node().broker.private().delete(&queue.topic);
        self.exclusive.0.lock().remove(&queue.name.topic);
        registrar.into_iter().for_each(|registrar| self.release(&queue.name, queue.holder, registrar));

        for bound in bindings.values() {
            self.after_unlinking(&bound.route, author).await;
        }
    }

    pub(crate) async fn bind_exclusive(
        &self,
        queue: &ExclusiveQueue,
        wanted: &Wanted,
        author: &Author,
    ) -> Result {
        let (view, exchange) = (self.node().mesh.view(), &wanted.source.topic);
        let target = amqp::bound_at(view.me().bits(), exchange);
        let (route, linger) = match wanted.has_alternate {
            true => (wanted.route(&target)?, Duration::ZERO),
            false => (
                Binding::Any
                    .route(exchange, &target, "")
                    .map_err(|why| Code::PreconditionFailed.because(why))?,
                LINGER,
            ),
        };
        let link = Arc::new(queue.direct.bound(&view, exchange, wanted.binding.clone()));
        let name = (exchange.clone(), route.key.clone());
        let bound = Bound { link, route: name, linger, is_routed: false, counted: self.links.take()? };

        let place = (exchange.clone(), wanted.identity.clone());
        {
            let mut state = queue.state.lock();
            if state.is_deleted {
                return Err(queue.name.not_found());
            }
            // An earlier link is owed older messages, unless its exchange has been deleted since.
            if !state.bindings.get(&place).is_some_and(|it| it.link.holds(&view)) {
                self.interests.add(&bound.route);
                self.queues.router.link(&bound.link);
                if let Some(earlier) = state.bindings.insert(place.clone(), bound) {
                    self.end_link(&mut state, earlier);
                }
            }
        }

        let did = format!("bound exclusive queues of this node to the {}", wanted.source);
        let mut shown = self.show_interest(exchange, &route, &did, author).await;
        if shown.is_ok() && !self.keeps_source(wanted).await {
            shown = Err(wanted.source.not_found());
        }
        let bindings = &mut queue.state.lock().bindings;
        match &shown {
            Ok(()) => bindings.get_mut(&place).into_iter().for_each(|it| it.is_routed = true),
            Err(_) if bindings.get(&place).is_some_and(|it| it.is_routed) => {}
            Err(_) => bindings.remove(&place).iter().for_each(|failed| self.unlink(failed)),
        }
        shown
    }

    pub(crate) async fn unbind_exclusive(&self, queue: &ExclusiveQueue, wanted: &Wanted, author: &Author) {
        let route = {
            let mut state = queue.state.lock();
            let place = (wanted.source.topic.clone(), wanted.identity.clone());
            let Some(bound) = state.bindings.remove(&place) else { return };
            self.end_link(&mut state, bound)
        };
        self.after_unlinking(&route, author).await;
    }

    /// Have a link take no later publishes, and return its route.
    fn end_link(&self, state: &mut State, Bound { link, route, linger, counted, .. }: Bound) -> RouteName {
        link.end();
        self.interests.remove(&route, linger);
        state.ended.push_back((link, counted));
        let is_full = state.ended.len() > ENDED_MAX;
        if let Some((oldest, _)) = state.ended.pop_front_if(|_| is_full) {
            self.queues.router.unlink(&oldest);
            if self.lacks_a_member() {
                self.report_missed("unbound an exclusive queue");
            }
        }
        route
    }

    /// Forget the links of a queue that have ended at least this long `ago`.
    pub(crate) fn drop_ended_links(&self, queue: &ExclusiveQueue, ago: Duration) {
        let mut state = queue.state.lock();
        while let Some((link, _)) = state.ended.pop_front_if(|(link, _)| link.ended() >= Some(ago)) {
            self.queues.router.unlink(&link);
        }
    }

    fn unlink(&self, bound: &Bound) {
        self.queues.router.unlink(&bound.link);
        self.interests.remove(&bound.route, bound.linger);
    }

    async fn after_unlinking(&self, route: &RouteName, author: &Author) {
        // The janitor tries again.
        let _ = self.end_interest(route, author).await;
        self.delete_unbound(vec![route.0.clone()], author).await;
    }
}

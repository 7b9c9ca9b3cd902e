//! Runs the [`Ledger`] of each channel for which this node is the one, with a task for the ledger and one for each keeper's link.

use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use bruit_broker::{Broker, millis};
use bruit_cluster::{
    MeshHandle,
    framed::{Framed, frame_of},
};
use bruit_env::{Env, exit::Exiting};
use bruit_gossip::{NodeId, View};
use bruit_policy::Throttle;
use bruit_wire::{ChannelName, NodeMs, TopicName, WallMs, peer::Purpose};
use parking_lot::Mutex;
use tokio::{
    select,
    sync::mpsc,
    time::{Instant, timeout, timeout_at},
};

use crate::{
    ledger::{HANDOVER, Ledger, ParticipantId, is_slow},
    messages::{Demand, FRAME_MAX, Grant, HEARTBEAT, Hello, SILENCE},
    roll_call::RollCall,
};

/// How long a new ledger waits for somebody to serve the messages of an owner that has gone, in ms. A replica needs up to 7 s.
const TAKEOVER: u64 = 8_000;
/// Events that may wait for a ledger, and grants for a link. A keeper that does not read so many is dropped.
const QUEUED_MAX: usize = 1024;

pub(crate) type Queue = (TopicName, ChannelName);

pub(crate) struct Coordinator {
    env: Env,
    pub(crate) broker: Arc<Broker>,
    pub(crate) mesh: MeshHandle,
    exit: Exiting,
    ledgers: Mutex<BTreeMap<Queue, mpsc::Sender<Event>>>,
    next_participant: AtomicU64,
    /// When the candidates last changed, or this node reached its mesh, in node time. Until then another node may have been a
    /// channel's coordinator, or this one before its start. It is 0 for a node that has always been alone.
    changed_at: AtomicU64,
}

enum Event {
    Join { participant: ParticipantId, owner: NodeId, demand: Demand, link: Link },
    Demand(ParticipantId, Demand),
    Leave(ParticipantId),
}

/// A keeper, as its ledger knows it.
struct Link {
    grants: mpsc::Sender<Grant>,
    /// The node that it comes from, which may only pass it on, and the owner of its messages.
    nodes: [NodeId; 2],
    /// The limits at its node.
    throttle: Option<Throttle>,
}

/// The nodes that can be coordinators. One that has yet to describe itself may not be ready, and all nodes have to choose alike.
fn candidates(view: &View) -> impl Iterator<Item = NodeId> {
    let live = view.members().iter().filter(|member| member.is_live());
    live.filter(|it| it.about.is_some() || it.peer.id == view.me()).map(|member| member.peer.id)
}

fn chosen(view: &View, (topic, channel): &Queue, among: impl Iterator<Item = NodeId>) -> NodeId {
    view.chosen_for(&format!("{topic}/{channel}"), among).unwrap_or(view.me())
}

impl Coordinator {
    pub(crate) fn new(env: &Env, broker: &Arc<Broker>, mesh: &MeshHandle, exit: &Exiting) -> Self {
        let (ledgers, next_participant, changed_at) = Default::default();
        let (env, broker, mesh, exit) = (env.clone(), Arc::clone(broker), mesh.clone(), exit.clone());
        Self { env, broker, mesh, exit, ledgers, next_participant, changed_at }
    }

    pub(crate) fn now(&self) -> NodeMs {
        self.broker.clock().node_ms()
    }

    /// Run a task on the thread of the channels, until the node exits.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let exit = self.exit.clone();
        self.env.spawn.spawn(Box::pin(async move {
            select! {
                biased;
                () = exit.told() => {}
                () = task => {}
            }
        }));
    }

    /// The coordinator of a channel. `None` while this node waits for its mesh.
    pub(crate) fn of(&self, queue: &Queue) -> Option<NodeId> {
        if self.mesh.members().has_left() {
            return Some(self.mesh.node_id());
        }
        let view = self.mesh.view();
        self.mesh.members().has_started().then(|| chosen(&view, queue, candidates(&view)))
    }

    pub(crate) fn reaches(&self, node: NodeId) -> bool {
        self.mesh.transport().unreachable_for(node).is_none()
    }

    /// The candidates that this node reaches.
    pub(crate) fn within_reach(&self) -> Vec<NodeId> {
        candidates(&self.mesh.view()).filter(|node| self.reaches(*node)).collect()
    }

    /// The node that would be a channel's coordinator if those out of reach were down.
    pub(crate) fn substitute(&self, queue: &Queue) -> NodeId {
        chosen(&self.mesh.view(), queue, self.within_reach().into_iter())
    }

    pub(crate) fn changed_at(&self) -> NodeMs {
        NodeMs(self.changed_at.load(Relaxed))
    }

    /// Open a link to a node, which may be this one.
    pub(crate) async fn open(self: &Arc<Self>, node: NodeId) -> io::Result<Framed> {
        if node == self.mesh.node_id() {
            let (ours, theirs) = Framed::pair();
            self.serve(node, theirs);
            return Ok(ours);
        }
        let peer = self.mesh.view().member(node).ok_or(io::ErrorKind::NotFound)?.peer;
        let patience = self.mesh.transport().patience(node, SILENCE);
        let stream = if self.mesh.transport().distance(node).is_zero() {
            patience.wait_for(self.mesh.transport().open_bulk(&peer, Purpose::Throttle)).await??
        } else {
            // A trunk takes six round trips to open, and on a thin line heartbeats would wait behind its messages.
            patience.wait_for(self.mesh.transport().open_over_quic(&peer, Purpose::Throttle)).await??
        };
        Ok(Framed::over(stream, FRAME_MAX))
    }

    /// Keep [`Self::changed_at`] up to date.
    pub(crate) async fn follow_members(self: Arc<Self>) {
        let mut last = vec![self.mesh.node_id()];
        loop {
            // Read the count before the view, so that no newer view is missed.
            let (shown, has_started) = (self.mesh.views_shown(), self.mesh.members().has_started());
            let now = Vec::from_iter(candidates(&self.mesh.view()));
            if has_started && !now.is_empty() && now != last {
                self.changed_at.store(self.now().0.max(1), Relaxed);
                last = now;
            }

            if has_started {
                self.mesh.view_after(shown).await;
            } else {
                let _ = timeout(HEARTBEAT, self.mesh.view_after(shown)).await;
            }
        }
    }

    /// When the handover to a new ledger has begun, if there is anybody to hand over.
    fn handover_began(&self) -> Option<NodeMs> {
        match self.changed_at() {
            NodeMs::ZERO if self.mesh.view().members().len() <= 1 => None,
            // The change has not been noted yet.
            NodeMs::ZERO => Some(self.now()),
            changed_at => Some(changed_at),
        }
    }

    /// Keep a ledger closed for the next moment, if the handover that `began` at some time goes on. Return whether it does.
    ///
    /// An overload prolongs a handover, but only for as long as it lasts.
    fn await_handover(&self, ledger: &mut Ledger, began: NodeMs, now: NodeMs) -> bool {
        let end = began
            .plus(millis(self.mesh.transport().patience_with_all(Duration::from_millis(HANDOVER)).limit()));
        if now < end {
            ledger.open_no_sooner(end.min(now.plus(HANDOVER / 4)));
        }
        now < end
    }

    /// Whether an owner has just gone, and nobody can say yet which of its messages are in flight.
    fn awaits_owner(&self, (topic, channel): &Queue) -> bool {
        let (view, now_ms) = (self.mesh.view(), WallMs(self.env.wall_ms()));
        self.mesh.questions().absent(&view, topic.as_str(), Some(channel.as_str())).iter().any(|owner| {
            now_ms.abs_diff(owner.since_ms) < TAKEOVER && view.failover_nodes(owner.peer.id).next().is_none()
        })
    }

    /// Keep the permits of jobs that nobody has reported until a roll call has found none, or has taken too long. It goes on from
    /// one step to the next in `roll`, with the time at which it began.
    fn await_reports(
        &self,
        (topic, channel): &Queue,
        ledger: &mut Ledger,
        links: &BTreeMap<ParticipantId, Link>,
        roll: &mut Option<(RollCall, NodeMs)>,
    ) {
        if !ledger.may_lack_reports() {
            return *roll = None;
        }
        let now = self.now();
        let (call, began) = roll.get_or_insert_with(|| {
            let (call, asking) = RollCall::begin(&self.mesh, topic, channel);
            self.spawn(asking);
            (call, now)
        });
        let has_reported = |node| links.values().any(|link| link.nodes.contains(&node));
        if now.since(*began) < TAKEOVER && !call.is_complete(has_reported) {
            ledger.await_reports(now);
        }
    }

    /// Serve a keeper.
    pub(crate) fn serve(self: &Arc<Self>, from: NodeId, mut link: Framed) {
        let coordinator = Arc::clone(self);
        self.spawn(async move {
            if let Err(error) = coordinator.talk(from, &mut link).await {
                tracing::debug!("the link of a throttled channel has ended: {error}");
            }
        });
    }

    async fn talk(self: &Arc<Self>, from: NodeId, link: &mut Framed) -> io::Result<()> {
        let mut hello: Hello = timeout(SILENCE, link.input.message()).await??;
        if let Some(coordinator) = hello.forward_to.take() {
            return self.forward(link, &hello, coordinator).await;
        }
        let Hello { topic, channel, owner, .. } = hello;
        let throttle = hello.throttle.and_then(Throttle::from_numbers);
        let demand = timeout(SILENCE, link.input.message()).await??;
        let (participant, (grants, mut granted)) =
            (self.next_participant.fetch_add(1, Relaxed), mpsc::channel(QUEUED_MAX));
        let ledger = self.ledger((topic, channel), throttle);
        let join =
            Event::Join { participant, owner, demand, link: Link { grants, nodes: [from, owner], throttle } };
        ledger.send(join).await.map_err(io::Error::other)?;

        let talking = async {
            let mut heard = Instant::now();
            loop {
                select! {
                    biased;
                    grant = granted.recv() => {
                        let Some(grant) = grant else { return Ok(()) };
                        timeout(SILENCE, link.output.send(vec![frame_of(&grant)])).await??;
                    }
                    demand = timeout_at(heard + SILENCE + HEARTBEAT, link.input.message()) => {
                        ledger.send(Event::Demand(participant, demand??)).await.map_err(io::Error::other)?;
                        heard = Instant::now();
                    }
                }
            }
        };
        let outcome = talking.await;
        // The ledger may have ended first.
        let _ = ledger.send(Event::Leave(participant)).await;
        outcome
    }

    /// Pass frames between a keeper and a coordinator that do not reach each other, until either ends the link.
    async fn forward(self: &Arc<Self>, keeper: &mut Framed, hello: &Hello, to: NodeId) -> io::Result<()> {
        if !self.reaches(to) {
            return Err(io::ErrorKind::HostUnreachable.into());
        }
        let mut coordinator = self.open(to).await?;
        timeout(SILENCE, coordinator.output.send(vec![frame_of(hello)])).await??;
        loop {
            let (frame, output) = select! {
                biased;
                grant = coordinator.input.frame() => (grant?, &mut keeper.output),
                demand = timeout(SILENCE + HEARTBEAT, keeper.input.frame()) => (demand??, &mut coordinator.output),
            };
            timeout(SILENCE, output.send(vec![frame])).await??;
        }
    }

    fn ledger(self: &Arc<Self>, queue: Queue, offered: Option<Throttle>) -> mpsc::Sender<Event> {
        let mut ledgers = self.ledgers.lock();
        let ledger = ledgers.entry(queue.clone()).or_insert_with(|| {
            let (coordinator, (ledger, mut events)) = (Arc::clone(self), mpsc::channel(QUEUED_MAX));
            self.spawn(async move {
                coordinator.keep_ledger(&queue, offered, &mut events).await;
                // A keeper that has just found this ledger loses its link, and tries again.
                coordinator.ledgers.lock().remove(&queue);
            });
            ledger
        });
        ledger.clone()
    }

    /// Return once the ledger has nothing to remember, or another node or another policy takes its place. That closes the links.
    ///
    /// Where this node knows no limits for the channel, those that the oldest keeper has `offered` apply.
    async fn keep_ledger(
        &self,
        queue: &Queue,
        mut offered: Option<Throttle>,
        events: &mut mpsc::Receiver<Event>,
    ) {
        let throttle = || self.broker.policies().throttle(queue.0.as_str(), queue.1.as_str());
        let mut handover = self.handover_began();
        let opens = handover.map_or(NodeMs::ZERO, |began| began.plus(HANDOVER));
        let Some(mut ledger) = throttle().or(offered).map(|it| Ledger::new(it, self.now(), opens)) else {
            return;
        };
        if ledger.throttle().concurrency.is_some() && self.awaits_owner(queue) {
            ledger.stay_closed(self.now());
        }
        // After a start, the mesh's word of the last delivery may still be on its way until the ledger opens.
        let mut recalls = is_slow(ledger.throttle());
        let (mut links, mut checked, mut chosen) = (BTreeMap::new(), None, None);
        let mut roll = None;
        loop {
            // Without keepers there is only the bucket to fill.
            let pause =
                if links.is_empty() { HANDOVER / 2 } else { ledger.next_step(self.now()).since(self.now()) };
            let first = timeout(Duration::from_millis(pause), events.recv()).await.ok().flatten();
            let now = self.now();
            handover = handover.filter(|began| self.await_handover(&mut ledger, *began, now));
            for event in first.into_iter().chain(std::iter::from_fn(|| events.try_recv().ok())) {
                match event {
                    Event::Join { participant, owner, demand, link } => {
                        links.insert(participant, link);
                        ledger.join(now, participant, owner, demand);
                    }
                    Event::Demand(participant, demand) => ledger.hear(now, participant, demand),
                    Event::Leave(participant) => {
                        links.remove(&participant);
                        ledger.leave(now, participant);
                        // Its jobs may be at another node now.
                        roll = None;
                    }
                }
            }

            if !links.is_empty() {
                offered = links.values().find_map(|link| link.throttle);
            }

            // Choosing takes a hash for each member.
            let (shown, me) = (Some(self.mesh.views_shown()), self.mesh.node_id());
            if std::mem::replace(&mut checked, shown) != shown {
                chosen = self.of(queue);
            }
            let is_in_charge = chosen.is_some_and(|chosen| chosen == me || self.substitute(queue) == me);
            if !is_in_charge || throttle().or(offered) != Some(ledger.throttle()) {
                return;
            }
            if ledger.is_unsure(now) && self.awaits_owner(queue) {
                ledger.stay_unsure(now);
            }
            self.await_reports(queue, &mut ledger, &links, &mut roll);
            if recalls && ledger.is_open(now) {
                recalls = false;
                if let Some(ago) = self.mesh.notes().since_delivery(&queue.0, &queue.1) {
                    ledger.follow_delivery(now, ago);
                }
            }
            for (participant, grant) in ledger.step(now) {
                if links.get(&participant).is_some_and(|link| link.grants.try_send(grant).is_err()) {
                    links.remove(&participant);
                }
            }
            if ledger.is_blank() {
                return;
            }
        }
    }
}

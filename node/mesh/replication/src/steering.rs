//! Runs the [`Control`]: gives it the facts, and makes streams, outbox, broker and gossip match what it has decided.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bruit_broker::{Overdue, millis};
use bruit_cluster::Unmet;
use bruit_control::{
    Action, Control, End, Facts, InboundId, Progress, ReleaseState, Share, Stream, StreamId, Time,
};
use bruit_env::exit::{self, Exit, Exiting};
use bruit_gossip::{Name, NodeId, REMEMBERED, Storage, View};
use bruit_policy::Policies;
use tokio::{select, time::sleep};

use super::{
    Replication,
    clocks::DiskWatch,
    extra_time::ExtraTime,
    frames::Ended,
    retirees::Retirees,
    send,
    task::{Orders, ReadBack, Route, Task, generation},
    waiting::Wait,
};

/// How often to step while something is about to become due, and to look for late replicas.
const SOON: Duration = Duration::from_millis(100);
/// How often to do so otherwise.
const IDLE: Duration = Duration::from_secs(1);

/// The control, and the tasks that carry out its decisions. Each task ends when its [`Exit`] is dropped.
pub(super) struct State {
    pub(super) control: Control,
    pub(super) outbound: BTreeMap<StreamId, (Arc<Task>, Exit)>,
    pub(super) inbound: BTreeMap<InboundId, Exit>,
    /// By owner, and by whether its takeover is due.
    takeovers: BTreeMap<(NodeId, bool), Exit>,
    /// Those that the streams follow.
    policies: Arc<Policies>,
    disk: DiskWatch,
    extra_time: ExtraTime,
    retirees: Retirees,
    has_failed: bool,
    /// What the mesh was last told of absent owners, and in which generation of this node.
    announced: (u64, (Vec<NodeId>, Vec<NodeId>)),
    /// Whether the log says last that enough nodes have every message.
    pub(super) is_safe: bool,
    /// The replicas of which the log has said that they are in another region.
    pub(super) outside_region: BTreeSet<NodeId>,
    /// Whether a stop or a drain has found the node without its mesh's names.
    pub(super) left_unsettled: bool,
    /// The nodes whose copies of this one's topics have been merged since the start. `None` once that is all of them.
    pub(super) merged: Option<BTreeSet<NodeId>>,
    pub(super) wait: Option<Wait>,
    has_exited: bool,
}

impl State {
    pub(super) fn new(control: Control, policies: Arc<Policies>) -> Self {
        let (outbound, inbound, takeovers, disk, announced) = Default::default();
        let (has_failed, is_safe, left_unsettled, has_exited) = Default::default();
        Self {
            control,
            outbound,
            inbound,
            takeovers,
            policies,
            disk,
            extra_time: ExtraTime::default(),
            retirees: Retirees::default(),
            has_failed,
            announced,
            is_safe,
            outside_region: BTreeSet::new(),
            left_unsettled,
            merged: Some(BTreeSet::new()),
            wait: None,
            has_exited,
        }
    }
}

impl Replication {
    /// Step whenever something has happened or time has passed, until the node exits.
    pub(super) async fn run(self: Arc<Self>, exit: Exiting) {
        loop {
            let shown = self.mesh.views_shown();
            self.step();
            let pause = if self.is_busy.load(Ordering::Relaxed) { SOON } else { self.env.until_tick(IDLE) };
            select! {
                biased;
                () = exit.told() => break,
                () = self.mesh.view_after(shown) => {}
                () = self.woken.notified() => {}
                () = sleep(pause) => {}
            }
        }

        // No confirmation comes any more, so no publisher may wait for one.
        let (mut state, outbox) = (self.state.lock(), &self.broker.commits().outbox);
        state.has_exited = true;
        state.takeovers.clear();
        outbox.close();
        outbox.count(&[], false);
        std::mem::take(&mut state.outbound).into_keys().for_each(|id| outbox.leave(id.0));
    }

    /// Tell the outbox the time, and give up replicas that are gone. This runs on the data plane, which reads their
    /// confirmations: while that stands still, so does the time.
    pub(super) async fn keep_time(self: Arc<Self>, exit: Exiting) {
        let outbox = &self.broker.commits().outbox;
        let mut was_overdue = false;
        while !exit.is_told() {
            let now = self.clock.now();
            // Only here, so that a replica is found late by the same timeout by which publishers are answered without it.
            outbox.extend_timeouts(millis(self.extra_time()));
            let overdue = outbox.tick(millis(now));
            // A step may hold the lock for a while, and clients must not wait for it each time.
            let is_overdue = overdue != Overdue::default();
            if std::mem::replace(&mut was_overdue, is_overdue) || is_overdue {
                self.note_overdue(now, overdue);
            }

            // Frequent ticks would be most of what the data plane of an idle node does.
            let may_rest = !is_overdue && !self.is_busy.load(Ordering::Relaxed);
            let pause = if may_rest && outbox.rest() { self.env.until_tick(IDLE) } else { SOON };
            self.clock.tick(pause);
            select! {
                biased;
                () = exit.told() => {}
                () = self.ticked.notified() => {}
                () = outbox.tick_wanted() => {}
                () = sleep(pause) => {}
            }
        }
    }

    fn note_overdue(&self, now: Time, Overdue { mut slow, mut late }: Overdue) {
        let outbox = &self.broker.commits().outbox;
        if !self.time_for_overload().is_zero() {
            // A new stream would begin with a description. So one that has left out no commit stays, for as long as its connection.
            slow.extend(late.extract_if(.., |id| outbox.unconfirmed_messages(*id).is_some()));
        }
        let slow = Vec::from_iter(slow.into_iter().map(StreamId));
        let behind = Vec::from_iter(slow.iter().copied().filter(|id| outbox.is_late(id.0)));
        let advancing = Vec::from_iter(slow.iter().copied().filter(|id| outbox.is_advancing(id.0)));

        let control = &mut self.state.lock().control;
        let mut is_news = control.note_slow(&slow);
        is_news |= control.note_late(&behind, &advancing);
        if is_news || !late.is_empty() {
            self.woken.notify_one();
        }
        for id in late.into_iter().map(StreamId) {
            if let Some(node) = control.streams().get(&id).map(|stream| stream.peer.id) {
                tracing::warn!(
                    "{} does not keep copies for this node now: it has not confirmed them in time",
                    self.mesh.members().label(node)
                );
                control.ended(now, id, End::Late);
            }
        }
    }

    /// Decide anew, and carry that out.
    pub(super) fn step(self: &Arc<Self>) {
        // Under the lock, or a step with an older view could follow one with a newer.
        let state = &mut *self.state.lock();
        if state.has_exited {
            return;
        }
        let (view, Unmet { is_new, unheard_of, misses_member, kept_no_copies }) =
            self.mesh.members().view_and_unmet();
        let facts = Facts { is_new, unheard_of, misses_member, kept_no_copies, ..self.gather(state, &view) };
        self.forget_holders(state, facts.now);
        for action in state.control.step(facts) {
            self.act(action);
        }

        self.steer_outbound(state);
        state.inbound.retain(|id, _| state.control.follows(*id));
        self.steer_takeovers(state);
        let is_busy = state.control.is_busy();
        if !self.is_busy.swap(is_busy, Ordering::Relaxed) && is_busy {
            self.ticked.notify_one();
        }

        let synced = self.broker.commits().outbox.config().synced;
        self.broker.outgoing().refuse_alone(state.control.refuses().then_some(synced));
        self.broker.failovers().hold_back(state.control.holds_back());
        self.broker.repairs().note_holders(!state.control.own_holders().is_empty());
        let has_heard_all = |merged: &mut BTreeSet<NodeId>| {
            self.mesh.members().has_settled() && state.control.own_holders().is_subset(merged)
        };
        if let Some(merged) = state.merged.take_if(has_heard_all) {
            self.broker.replicas().end_doubts(!merged.is_empty());
        }
        self.broker.failovers().start_served_channels();
        self.broker.failovers().complete_served_channels(|topic, channel| {
            let since = self.mesh.names().owed_since(&Name::channel(topic.clone(), channel.clone()))?;
            Some(since.as_wall_assuming_no_skew().0)
        });
        self.announce(state, &view);
        self.tell_risk(state, &view);
        self.tell_wait(&mut state.wait, &state.control, &view);
        state.tell_regions(&self.mesh);
        self.stepped.notify_one();
    }

    /// Tell the control what the broker has found since the last step, and return the facts for the next.
    fn gather(&self, state: &mut State, view: &View) -> Facts {
        let (now, control) = (self.clock.now(), &mut state.control);
        if let Some(extra) = state.extra_time.review(&self.broker, now) {
            *self.time_to_describe.lock() = extra;
        }
        control.extend_timeouts(self.extra_time());
        control.note_overload(self.time_for_overload());
        control.allow_for(view.members().iter().filter_map(|member| Some((member.peer.id, member.rtt?))));
        let others = view.members().iter().map(|member| member.peer).filter(|peer| peer.id != view.me());
        others.filter(|peer| view.is_stopping(peer.id)).for_each(|peer| control.note_stopping(peer));
        // A comparison that has come across damage asks for this before it reports, so no decision rests on it.
        for owner in self.broker.repairs().take_resync_requests() {
            control.resync(owner.map_or(view.me(), NodeId::new));
        }
        state.retirees.review(now, control, &self.broker, &self.mesh, view);
        if self.broker.repairs().take_backdated() {
            control.review_all();
        }
        let policies = self.broker.policies();
        if !policies.copy_like(&state.policies) {
            let before = std::mem::replace(&mut state.policies, Arc::clone(&policies));
            control.follow_policies();
            for owner in control.served() {
                // Fetched messages must wait for their removals. Their reload serves all topics, and restarts the streams.
                if !control.is_unloaded(owner) && self.serves_more(owner, &before, view) {
                    control.resync(owner);
                }
            }
        }
        control.survey(now, |owner| (self.left_of(owner), self.mesh.departures().was_written_off(owner)));
        control.rank_by_round_trips(view.members().iter().filter_map(|it| Some((it.peer.id, it.rtt?))));

        let has_failed = state.disk.has_failed(self.broker.commits().awaited_write());
        match (std::mem::replace(&mut state.has_failed, has_failed), has_failed) {
            (false, true) => {
                tracing::error!("the disk has stopped working: this node leaves its messages to its replicas")
            }
            (true, false) => tracing::info!("the disk works again: this node takes its messages back"),
            _ => {}
        }
        Facts {
            now,
            has_settled: self.mesh.members().has_settled(),
            has_left: self.mesh.members().has_left(),
            has_failed,
            homes: if control.is_stopping() {
                self.homes(view).into_keys().collect()
            } else {
                BTreeSet::new()
            },
            extra_copies: policies.most_copies().saturating_sub(self.broker.commits().outbox.config().copies),
            ..Facts::of(view)
        }
    }

    fn act(self: &Arc<Self>, action: Action) {
        let replication = Arc::clone(self);
        match action {
            Action::Probe(owner) => self.env.background.spawn(Box::pin(replication.probe(owner))),
            Action::Reload(owner) => {
                self.env.background.spawn(Box::pin(async move { replication.reload(owner).await }))
            }
            Action::StepDown(owner) => self.broker.failovers().step_down(owner.bits()),
            Action::Trim(owner) => self.broker.replicas().release_empty(owner.bits()),
            Action::Purge(owner) => drop(self.broker.replicas().release(owner.bits())),
        }
    }

    fn steer_outbound(self: &Arc<Self>, State { control, outbound, .. }: &mut State) {
        let outbox = &self.broker.commits().outbox;
        let allowances = control.streams().iter().map(|(id, it)| (id.0, millis(control.allowance(it))));
        outbox.allow_for_distance(millis(control.clients_allowance()), &Vec::from_iter(allowances));

        // First this, so that publishers wait for the next replica when one leaves.
        outbox.need(control.replicas_needed());
        outbox
            .count(&control.counting().iter().map(|id| id.0).collect::<Vec<_>>(), control.expects_replica());
        let is_wanted = |id: &StreamId| control.streams().contains_key(id);
        outbound.keys().filter(|id| !is_wanted(id)).for_each(|id| outbox.leave(id.0));
        outbound.retain(|id, _| is_wanted(id));

        for (id, stream) in control.streams() {
            let (task, _) = outbound.entry(*id).or_insert_with(|| self.open(*id, stream));
            let holders = control.full_replicas(stream.owner);
            let orders = Orders { holders, is_released: stream.standing == ReleaseState::Released };
            if std::mem::replace(&mut *task.orders.lock(), orders.clone()) != orders {
                outbox.wake(id.0);
            }
            let gets_no_messages = stream.share == Share::Progress;
            task.is_sidelined.store(gets_no_messages && control.is_line_full(), Ordering::Relaxed);
            if !self.broker.intake().is_draining() {
                *task.read_back.lock() = ReadBack::Unasked;
            }
            if control.wants_comparison(stream) {
                task.compare.notify_waiters();
            }
        }
    }

    fn open(self: &Arc<Self>, id: StreamId, stream: &Stream) -> (Arc<Task>, Exit) {
        let task = Arc::new(Task::new(id, Route::of(stream)));
        let ((stop, stopped), replication, running) = (exit::channel(), Arc::clone(self), Arc::clone(&task));
        let opened = self.clock.moment();
        self.env.background.spawn(Box::pin(async move {
            let ended = select! {
                biased;
                () = stopped.told() => return,
                ended = send::run(&replication, &running) => ended,
            };
            if replication.clock.has_stalled_since(opened) {
                replication.state.lock().control.note_stall(id);
            }
            replication.ended(&running, &ended).await;
        }));
        (task, stop)
    }

    /// Note that a stream to a replica has ended by itself.
    async fn ended(self: &Arc<Self>, task: &Task, ended: &Result<(), Ended>) {
        let end = ended.as_ref().map_or_else(Ended::kind, |()| End::Released);
        if !self.state.lock().control.ended(self.clock.now(), task.id, end) {
            return;
        }
        let (node, whom) = (self.mesh.members().label(task.route.peer.id), task.route.whom(&self.mesh));
        match ended {
            Ok(()) => tracing::info!("{node} keeps no more copies for {whom}"),
            Err(why) => tracing::info!("{node} does not keep copies for {whom} now: {why}"),
        }

        self.save_fewer_holders();
        self.step();
    }

    /// Forget the replicas that are no members any more. Each would hold up the deliveries after every start.
    ///
    /// One that has yet to be heard since the start may have what this disk has lost, so that takes a write-off, or a day. If
    /// one comes back after all, it announces its copies.
    fn forget_holders(self: &Arc<Self>, State { control, merged, .. }: &mut State, now: Time) {
        let before = control.own_holders().len();
        let is_heard = |node| merged.as_ref().is_none_or(|merged| merged.contains(&node));
        control.write_off_holders(|node| {
            is_heard(node) || now > REMEMBERED || self.mesh.departures().was_written_off(node)
        });
        if control.own_holders().len() < before {
            self.save_fewer_holders();
        }
    }

    /// In a task of its own, since a step may end the caller's.
    fn save_fewer_holders(self: &Arc<Self>) {
        let replication = Arc::clone(self);
        self.env.background.spawn(Box::pin(async move {
            if let Err(error) = replication.save_holders(None).await {
                tracing::warn!("cannot note that a node keeps no more copies: {error}");
            }
        }));
    }

    /// Tell the control how far a stream has got.
    pub(super) fn progressed(&self, id: StreamId, progress: Progress) {
        self.state.lock().control.progressed(self.clock.now(), id, progress);
        self.woken.notify_one();
    }

    fn steer_takeovers(self: &Arc<Self>, State { control, takeovers, .. }: &mut State) {
        let awaited = control.awaiting_takeover().map(|owner| (owner, false));
        let due = control.taking_over().map(|owner| (owner, true));
        let wanted: BTreeSet<_> = awaited.chain(due).collect();
        takeovers.retain(|key, _| wanted.contains(key));
        for (owner, is_due) in wanted {
            takeovers.entry((owner, is_due)).or_insert_with(|| {
                let ((stop, stopped), replication) = (exit::channel(), Arc::clone(self));
                match is_due {
                    false => self.env.spawn_until(&stopped, replication.follow_removals(owner)),
                    true => self.env.spawn_until(&stopped, replication.take_over(owner)),
                }
                stop
            });
        }
    }

    /// Tell the mesh of this node's disk, and of whose messages it has copies without hearing of them.
    fn announce(&self, state: &mut State, view: &View) {
        let storage = Storage {
            holds_copies: self.broker.commits().outbox.config().hold,
            has_failed: state.has_failed,
            is_full: self.broker.intake().is_disk_full(),
            is_transient: self.is_transient,
            seniority: self.mesh.names().seniority(),
        };
        if view.storage(view.me()) != Some(storage) && !self.mesh.members().has_left() {
            self.mesh.status().announce_storage(storage);
        }
        if view.is_stopping(view.me()) != state.control.is_stopping() && !self.mesh.members().has_left() {
            self.mesh.status().announce_stopping(state.control.is_stopping());
        }

        // This outlasts the replica, which may be replaced before the owner is forgotten.
        self.mesh
            .departures()
            .announce_copies_finished(state.control.finished_owners(|owner| self.has_history_of(owner)));

        let (mut served, mut others) = state.control.announcement();
        let with_broadcasts = BTreeSet::from_iter(self.broker.failovers().owners_with_broadcasts());
        served.extend(others.extract_if(.., |owner| with_broadcasts.contains(&owner.bits())));
        let announcement = (generation(view), (served, others));
        let is_nothing =
            |(served, others): &(Vec<NodeId>, Vec<NodeId>)| served.is_empty() && others.is_empty();
        let is_news = match is_nothing(&announcement.1) && is_nothing(&state.announced.1) {
            // A restored node can have the generation of an earlier life, whose announcement the mesh then takes for its own.
            true => view.all_orphaned_replicas().any(|(_, node)| node == view.me()),
            false => announcement != state.announced,
        };
        if is_news {
            state.announced = announcement.clone();
            let (_, (served, others)) = announcement;
            self.mesh.status().announce_failovers(served, others);
        }
    }

    /// Tell the mesh at once that a replay has given an absent owner a backlog again, and see that the replicas have it.
    pub fn announce_backlog(&self) {
        self.state.lock().control.review_all();
        self.woken.notify_one();
    }
}

//! Finds out whether this node has the mesh's policies and the mesh's time, and tells the broker its [`PolicyTrust`].
//!
//! Every few seconds the node asks two peers for the time, or one of them if nothing is in doubt.
//! While some peer answers and most of the mesh is live, gossip
//! brings every change of a policy, and the node stays sure. After a start, a freeze or a partition it may have missed one.
//! It then exchanges catalogues with a peer that is sure, or with all that it has asked if none is.

mod clocks;
mod lease;

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use bruit_broker::millis;
use bruit_env::exit::Exiting;
use bruit_gossip::{MemberState, MeshTime, NodeId, Peer, REMEMBERED, View};
use bruit_policy::standing::PolicyTrust;
use bruit_wire::{NodeMs, WallMs, peer::Purpose};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use self::{
    clocks::{Agreement, Reading},
    lease::Lease,
};
use crate::{
    changes::Changes,
    core::Core,
    membership::{
        Membership, ask, exchange,
        missing::{missing, outlive},
        outlived::Outlived,
        peers::Peers,
        recall,
    },
    transport::{fan_out::FanOut, pacing::Delay, quic::PeerStream},
};

/// Pause between two rounds of questions, and for a node that has just become unsure.
const INTERVAL: Duration = Duration::from_secs(2);
const HURRIED: Duration = Duration::from_millis(100);
/// How often the node notes that it is not frozen, and looks whether it is cut off.
const HEARTBEAT: Duration = Duration::from_millis(500);
/// For how long a node is sure after the beginning of a round that was answered, ms.
const SURE_FOR: u64 = 10_000;
/// Peers that are asked in each round, and at most if those leave a doubt.
const ASKED: usize = 2;
const ASKED_MAX: usize = 6;
/// With this many peers, the usual two are asked in turn. Among fewer, a single clock or failure can tip the majority.
const IN_TURN_FROM: usize = 5;
/// A node may know only one peer at its first round, and find a majority at the next. A mesh of two never has one.
const CHECKS_MAX: u32 = 2;
/// Longest answer, in bytes.
const ANSWER_MAX: usize = 1024;

/// What a peer has answered.
struct Answer {
    peer: Peer,
    reading: Reading,
    is_sure: bool,
    outlived: Vec<NodeId>,
}

/// Who is around this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Company {
    /// Nobody is there, and nobody is missed.
    Alone,
    /// Half of the mesh or more is out of reach, and users may be changing policies there.
    CutOff,
    Majority,
}

struct Inquiry {
    core: Arc<Core>,
    membership: Arc<Membership>,
    changes: Arc<Changes>,
    /// The members from before the start. Gossip shows those that stay away only after a while.
    recalled: Vec<NodeId>,
    /// See [`PolicyTrust::unsure_from`].
    lease: Arc<Mutex<Lease>>,
    /// The peers' clocks in the last round that anybody answered.
    readings: Vec<Reading>,
    /// See [`clocks::witnesses`].
    witnesses: Vec<Reading>,
    /// See [`clocks::slowest`].
    slowest: Option<Reading>,
    agreement: Option<Agreement>,
    /// Whether the log has last said that this node's clock disagrees.
    has_warned: bool,
}

/// Keep the broker told until `exit`. A node that knows of others begins unsure.
pub(crate) fn start(changes: &Arc<Changes>, saved: &Peers, exit: &Exiting) {
    let core = &changes.core;
    let knows_others = core.config.has_seeds() || !saved.members.is_empty() || !saved.awaited.is_empty();
    let now = core.broker.clock().node_ms();
    let mut inquiry = Inquiry {
        core: Arc::clone(core),
        membership: Arc::clone(&changes.membership),
        changes: Arc::clone(changes),
        recalled: saved.members.values().flatten().copied().collect(),
        lease: Arc::new(Mutex::new(Lease::new(now, knows_others.then_some(now)))),
        readings: Vec::new(),
        witnesses: Vec::new(),
        slowest: None,
        agreement: None,
        has_warned: false,
    };
    if core.pool.is_none() {
        return;
    }
    core.with_mesh(|mesh, now| mesh.set_time(now, MeshTime { start_ms: None, is_doubted: true }));
    inquiry.tell_broker();
    core.env.spawn_until(exit, beat(Arc::clone(&changes.membership), Arc::clone(&inquiry.lease)));
    core.env.spawn_until(exit, outlive(Arc::clone(&changes.membership)));
    core.env.spawn_until(exit, async move {
        let mut checks = 0;
        loop {
            inquiry.pause().await;
            checks += u32::from(is_clock_unchecked(&inquiry.core));
            inquiry.round().await;
            inquiry.tell_broker();
            if inquiry.agreement.is_some() || checks == CHECKS_MAX {
                inquiry.core.progress.clock_checked.raise(1);
            }
        }
    });
}

/// Whether the node has peers to compare its clock with, and is still finding out the mesh's time.
pub(crate) fn is_clock_unchecked(core: &Core) -> bool {
    let has_peer = |view: &View| view.members().iter().any(|it| it.is_live() && it.peer.id != view.me());
    core.progress.clock_checked.now() == 0 && has_peer(&core.view())
}

/// Wait for that. It takes a round trip, or seconds if a peer is silent or disagrees.
pub(crate) async fn until_clock_checked(core: &Core) {
    let _ = timeout(INTERVAL + ask::NORMAL, core.progress.clock_checked.reaches(1)).await;
}

async fn beat(membership: Arc<Membership>, lease: Arc<Mutex<Lease>>) {
    let core = &membership.core;
    let mut latest = Agreement::latest(None, core.now());
    loop {
        core.env.tick(HEARTBEAT).await;
        latest = Agreement::latest(Some(latest), core.now());
        notice_lag(core, latest);
        // A round would notice this seconds later, since it waits for the very peers that have gone.
        let view = core.view();
        let live = view.members().iter().filter(|it| it.is_live() || it.peer.id == view.me()).count();
        let is_cut_off = !membership.has_left() && missing(&membership, &view).len() >= live.max(1);

        let now = core.broker.clock().node_ms();
        let mut lease = lease.lock();
        lease.beat(now);
        if is_cut_off {
            lease.end_by(now);
        }
        core.broker.set_standing(PolicyTrust {
            unsure_from: lease.lapses_at().map(|it| it.0),
            pauses: lease.pauses(),
            ..core.broker.standing()
        });
    }
}

/// Note that the clock is behind, without waiting for a round. A node that is cut off hears of changes later, maybe after a
/// restart, and then has to know that some of its messages are younger than their stamps.
fn notice_lag(core: &Core, latest: Agreement) {
    let clock = core.broker.clock();
    let right_ms = if clock.is_compared() {
        clock.mesh_ms()
    } else if core.broker.is_unsure() {
        latest.time_ms(core.now())
    } else {
        return;
    };
    // It may have been set right since the last look.
    let shown_ms = WallMs(clock.wall()).minus(clock.set_forward_within(2 * millis(HEARTBEAT)));

    let known = core.state.lock().mesh.lags().get(&core.id()).copied();
    if let Some(lag) = clocks::lag_behind(known, shown_ms, right_ms).filter(|lag| Some(*lag) != known) {
        core.with_mesh(|mesh, now| mesh.set_lag(now, core.id(), Some(lag)));
        core.saves.ask();
    }
}

impl Inquiry {
    fn now(&self) -> NodeMs {
        self.core.broker.clock().node_ms()
    }

    fn unsure_for(&self) -> Option<u64> {
        self.now().checked_since(self.lease.lock().lapses_at()?)
    }

    /// Wait for the next round, which comes early while it could make the node sure.
    async fn pause(&self) {
        let end = Instant::now() + self.core.env.until_tick(INTERVAL);
        while Instant::now() < end && self.unsure_for().is_some_and(|lasted| lasted < SURE_FOR) {
            let _ = timeout_at(end, self.core.pacing.wait(Delay::of(HURRIED))).await;
            if self.readings.is_empty() || self.company() != Company::CutOff {
                return;
            }
        }
        sleep_until(end).await;
    }

    async fn round(&mut self) {
        let began = self.now();
        let (answers, spared) = self.ask_peers().await;
        self.revise_outlived(&answers);
        if answers.is_empty() {
            // A clock does not become right because its witnesses are away. Those that are gone for good have no say.
            let view = self.core.view();
            self.readings.retain(|it| view.member(it.node).is_some() && !self.core.was_written_off(it.node));
        } else {
            self.readings = answers.iter().map(|answer| answer.reading).chain(spared).collect();
        }

        self.witnesses = clocks::witnesses(&self.readings, &self.witnesses, self.core.now());
        self.witnesses.truncate(ASKED_MAX);
        let earlier = self.slowest.filter(|it| self.core.view().member(it.node).is_some());
        self.slowest = clocks::slowest(&self.readings, earlier, self.core.now());

        let ahead = clocks::disagreement(&self.readings, self.core.now());
        self.revise_time(!answers.is_empty());
        self.log_clock(ahead);
        // It refuses the changes of peers that are days ahead, and so may lack policies.
        let is_deaf = ahead.is_some_and(i64::is_negative) && !self.membership.far_clocks.lock().is_empty();
        match self.company() {
            Company::Alone => self.lease.lock().until = None,
            Company::CutOff => self.lease.lock().end_by(self.now()),
            Company::Majority if is_deaf => self.lease.lock().end_by(self.now()),
            Company::Majority if answers.is_empty() => self.lease.lock().end_by(began.plus(SURE_FOR)),
            Company::Majority => {
                if self.unsure_for().is_none() || self.catch_up(&answers).await {
                    self.lease.lock().until = Some(began.plus(SURE_FOR));
                }
            }
        }
        self.revise_lags();
    }

    /// Find the mesh's time, and have gossip and the broker go by it.
    fn revise_time(&mut self, is_answered: bool) {
        let core = &self.core;
        let now = core.now();
        let majority_ms = clocks::majority_ms(&self.witnesses, now);
        let peers = Vec::from_iter(self.witnesses.iter().copied().chain(self.slowest));
        self.agreement = Agreement::revised(self.agreement, majority_ms, &peers, now);
        let time_ms = self.agreement.map(|it| it.time_ms(now));
        core.broker.clock().set_mesh_ms(time_ms);

        // Where there is a majority, a peer corrects its clock by that.
        let is_far =
            |it: &&Reading| majority_ms.is_none() && it.ahead(now).unsigned_abs() > MeshTime::APART_MAX_MS;
        let far = self.readings.iter().filter(is_far);
        let far =
            BTreeMap::from_iter(far.map(|it| (it.node, clocks::described(it.ahead(now).saturating_neg()))));
        let time = MeshTime {
            start_ms: time_ms.map(|time| time.minus(millis(now.elapsed))),
            is_doubted: !far.is_empty() || !(is_answered || self.company() == Company::Alone),
        };
        *self.membership.far_clocks.lock() = far;
        core.with_mesh(|mesh, now| mesh.set_time(now, time));
    }

    fn log_clock(&mut self, ahead: Option<i64>) {
        if std::mem::replace(&mut self.has_warned, ahead.is_some()) == ahead.is_some() {
            return;
        }
        match ahead.map(clocks::described) {
            Some(how_far) => tracing::warn!(
                "this node's clock is {how_far} its peers': nothing expires here meanwhile. Synchronise the clocks"
            ),
            None => tracing::info!("this node's clock no longer disagrees with its peers'"),
        }
    }

    fn revise_outlived(&self, answers: &[Answer]) {
        let view = self.core.view();
        let named = answers.iter().flat_map(|it| &it.outlived).copied();
        let is_down = |node| view.member(node).is_some_and(|it| it.state == MemberState::Down);
        self.membership.outlived.lock().revise(named, is_down);
    }

    fn company(&self) -> Company {
        if self.membership.has_left() {
            return Company::Alone;
        }
        let view = self.core.view();
        let uptime = self.core.now().elapsed;
        let live = 1 + peers(&view).len();

        let is_early = uptime < recall::PATIENCE + INTERVAL;
        let unheard_of = self.recalled.iter().copied().filter(|id| is_early && view.member(*id).is_none());
        let missing = missing(&self.membership, &view).len()
            + unheard_of.filter(|id| !self.core.was_written_off(*id)).count();

        match live {
            _ if missing >= live => Company::CutOff,
            // A seed that never answers is waited for as long as a member that is down.
            1 if self.membership.has_settled() || uptime > REMEMBERED => Company::Alone,
            1 => Company::CutOff,
            _ => Company::Majority,
        }
    }

    /// The newer reading of the usual two peers, if it can stand for one more round. A step of this node's clock shows against it.
    fn spared_reading(&self, peers: &[Peer]) -> Option<Reading> {
        let is_usual = |it: &Reading| peers.iter().take(ASKED).any(|peer| peer.id == it.node);
        let is_calm = peers.len() >= IN_TURN_FROM
            && self.unsure_for().is_none()
            && self.readings.len() == ASKED
            && self.readings.iter().all(|it| is_usual(it) && it.agrees(self.core.now()));
        self.readings.iter().copied().max_by_key(|it| it.answered.elapsed).filter(|_| is_calm)
    }

    /// Return the answers, and the last reading of a peer that did not have to be asked.
    async fn ask_peers(&self) -> (Vec<Answer>, Option<Reading>) {
        let core = &self.core;
        let mut peers = if self.membership.has_left() { Vec::new() } else { peers(&core.view()) };
        let mut spared = self.spared_reading(&peers);
        peers.truncate(ASKED_MAX);
        peers.sort_by_key(|peer| spared.is_some_and(|it| it.node == peer.id));
        let first = ASKED - usize::from(spared.is_some());
        let mut answers = ask_all(core, peers.iter().take(first)).await;

        let agree = answers.iter().all(|answer| answer.reading.agrees(core.now()));
        let is_anybody_sure = self.unsure_for().is_none() || answers.iter().any(|answer| answer.is_sure);
        if answers.len() < first || !agree || !is_anybody_sure {
            answers.extend(ask_all(core, peers.iter().skip(first)).await);
            spared = None;
        }
        (answers, spared)
    }

    /// Fetch the policies that this node may have missed, and have the broker follow them. Return whether that has worked.
    async fn catch_up(&self, answers: &[Answer]) -> bool {
        let core = &self.core;
        let sure = answers.iter().find(|answer| answer.is_sure);
        for Answer { peer, .. } in sure.map_or(answers, std::slice::from_ref) {
            // If it has left something out, the next round brings more.
            if !exchange::lead(&self.membership, peer).await.is_ok_and(|bytes| bytes < exchange::WHOLE_BELOW)
            {
                return false;
            }
        }
        self.changes.show();
        core.progress.policies_followed.reaches(core.views_shown()).await;
        // The exchange may have brought news of members that are down.
        self.company() == Company::Majority
    }

    /// Tell the mesh if this node's clock is behind, and drop what it need no longer remember of any clock.
    fn revise_lags(&self) {
        if self.readings.is_empty() {
            return;
        }
        let core = &self.core;
        let now = core.now();
        let ahead = clocks::disagreement(&self.readings, now);
        let lags = core.state.lock().mesh.lags().clone();

        let known = lags.get(&core.id()).copied();
        let own =
            Some((core.id(), clocks::own_lag(known, ahead, now.wall_ms))).filter(|(_, lag)| *lag != known);
        let old = lags.iter().filter(|(_, lag)| ahead.is_none() && clocks::is_forgotten(**lag, now.wall_ms));
        for (node, lag) in old.map(|(node, _)| (*node, None)).chain(own) {
            core.with_mesh(|mesh, now| mesh.set_lag(now, node, lag));
            core.saves.ask();
        }
    }

    fn tell_broker(&self) {
        let core = &self.core;
        let now = core.now();
        let lags = core.state.lock().mesh.lags().clone();
        let slow_stamps = lags.into_iter().filter_map(|(node, lag)| {
            let owner = (node != core.id()).then_some(node.bits());
            Some((owner, clocks::slow_stamps(lag, now.wall_ms)?))
        });
        if !self.readings.is_empty() {
            core.broker.clock().set_compared();
        }
        core.broker.clock().set_lead(clocks::lead(&self.witnesses, now));
        core.broker.clock().set_greatest_lead(self.slowest.map(|it| it.ahead(now)));
        let lease = self.lease.lock();
        core.broker.set_standing(PolicyTrust {
            unsure_from: lease.lapses_at().map(|it| it.0),
            pauses: lease.pauses(),
            clock_ahead: clocks::disagreement(&self.readings, now),
            slow_stamps: slow_stamps.collect(),
        });
    }
}

/// The other live members in the order in which they are asked: by id from this node on, and suspects last. So each node is
/// asked by few, over connections that stay.
fn peers(view: &View) -> Vec<Peer> {
    let mut live = Vec::from_iter(view.members().iter().filter(|it| it.is_live() && it.peer.id != view.me()));
    live.sort_by_key(|member| (member.state, member.peer.id < view.me()));
    live.into_iter().map(|member| member.peer).collect()
}

async fn ask_all(core: &Arc<Core>, peers: impl Iterator<Item = &Peer>) -> Vec<Answer> {
    let jobs = peers.map(|&peer| {
        let core = Arc::clone(core);
        async move { ask_one(&core, peer).await }
    });
    let running = FanOut::start(|job| core.env.background.spawn(job), jobs);
    // This covers the two round trips of the farthest peer. With more, one dead peer would make two rounds outlast `SURE_FOR`.
    running.until(Instant::now() + ask::NORMAL).await.into_iter().flatten().collect()
}

async fn ask_one(core: &Core, peer: Peer) -> io::Result<Answer> {
    let asked = core.now();
    let answer = core.pool()?.open(&peer, Purpose::Clock).await?.recv(ANSWER_MAX).await?;
    let Some((time, [is_sure, outlived @ ..])) = answer.split_first_chunk() else {
        return Err(io::ErrorKind::InvalidData.into());
    };
    let reading =
        Reading { node: peer.id, wall_ms: WallMs::from_le_bytes(*time), asked, answered: core.now() };
    Ok(Answer { peer, reading, is_sure: *is_sure == 1, outlived: Outlived::decode(outlived) })
}

/// Tell a peer the time.
///
/// # Errors
/// The stream broke.
pub(crate) async fn serve(membership: &Membership, mut stream: PeerStream) -> io::Result<()> {
    let core = &membership.core;
    let is_sure = core.broker.standing().unsure_for(core.broker.clock().now()).is_none();
    let wall_ms = core.now().wall_ms;
    let outlived = membership.outlived.lock().encode(wall_ms.0);
    stream.send(&[&wall_ms.to_le_bytes()[..], &[is_sure.into()], &outlived].concat()).await?;
    stream.finish().await;
    Ok(())
}

//! What the two ends of a stream do, one step at a time. Anything may happen between two steps.

use std::{collections::VecDeque, time::Duration};

use bruit_control::{
    Comparison, End, InboundId, Offer, Progress, ReleaseState, Round, Share, StreamId, Time,
};
use bruit_gossip::{NodeId, Peer};

use crate::world::{Copies, Messages, Mistake, Process, World};

/// Most steps that a stream takes at a time.
const BURST: usize = 6;
/// After how long a stalled replica that owes a confirmation is slow, late, and given up.
const SLOW: Duration = Duration::from_millis(400);
const LATE: Duration = Duration::from_millis(900);
const GONE: Duration = Duration::from_secs(6);

/// A stream to a replica.
pub struct Task {
    peer: Peer,
    owner: NodeId,
    share: Share,
    /// What the replica calls it, once it has accepted it.
    inbound: Option<InboundId>,
    stage: Stage,
    /// Commits on their way: messages that are new, and those that are finished.
    commits: VecDeque<Copies>,
    /// Messages whose publishers have not waited for this replica, because it had stood down.
    unawaited: Messages,
    /// Since when a stall has held up commits, and whether publishers have been answered without them.
    owed_since: Option<Time>,
    is_late: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    Opening,
    /// The replica has said what it has.
    Greeted(Copies),
    Fetched,
    Heard,
    /// The next comparison is due.
    Described,
    Asked(Round),
    /// The replica has answered that it has these.
    Answered(Round, Messages),
    /// These are being sent.
    CatchingUp(Messages),
    Idle,
}

impl World {
    /// Begin the streams that the control wants, and end the others.
    pub fn follow_streams(&mut self, host: usize) {
        let Some(process) = &mut self.hosts[host].process else { return };
        let streams = process.control.streams();
        process.tasks.retain(|id, _| streams.contains_key(id));
        for (id, stream) in streams {
            let (peer, owner, share, commits) = (stream.peer, stream.owner, stream.share, VecDeque::new());
            process.tasks.entry(*id).or_insert(Task {
                peer,
                owner,
                share,
                inbound: None,
                stage: Stage::Opening,
                commits,
                unawaited: 0,
                owed_since: None,
                is_late: false,
            });
        }
    }

    /// Hand a commit of a server to its streams.
    pub fn commit(&mut self, host: usize, owner: NodeId, commit: Copies) {
        let copies = self.hosts[host].disk.copies.entry(owner).or_default();
        (copies.present, copies.finished) =
            (copies.present | commit.present, copies.finished | commit.finished);
        let Some(Process { control, tasks, .. }) = &mut self.hosts[host].process else { return };
        for (id, task) in tasks.iter_mut().filter(|(_, task)| task.owner == owner) {
            if control.streams().get(id).is_some_and(|stream| stream.standing != ReleaseState::Stays) {
                task.unawaited |= commit.present;
            }
            let present = if task.share == Share::Full { commit.present } else { 0 };
            if !matches!(task.stage, Stage::Opening | Stage::Greeted(_) | Stage::Fetched | Stage::Heard) {
                task.commits.push_back(Copies { present, ..commit });
            }
        }
    }

    /// Whether no commit is on its way anywhere, except to a late replica. The control has to know that those are at risk.
    pub fn is_flushed(&self) -> bool {
        let processes = self.hosts.iter().filter_map(|host| host.process.as_ref());
        processes
            .flat_map(|process| process.tasks.values())
            .all(|task| task.commits.is_empty() || task.is_late)
    }

    /// Do what the outbox does: tell the control which replicas keep publishers waiting.
    pub fn judge_streams(&mut self, host: usize) {
        let (now, hides) = (self.now, self.is(Mistake::HideLateness));
        let stalled = Vec::from_iter(self.hosts.iter().filter(|it| now < it.stalled_until).map(|it| it.id));
        let Some(Process { control, tasks, started, .. }) = &mut self.hosts[host].process else { return };
        let counting = control.counting();
        let [mut slow, mut late, mut advancing] = [const { Vec::new() }; 3];
        for (id, task) in tasks {
            let is_held_up = stalled.contains(&task.peer.id) && counting.contains(id);
            task.owed_since =
                task.owed_since.or(is_held_up.then_some(now)).filter(|_| !task.commits.is_empty());
            let owed_for = task.owed_since.map_or(Duration::ZERO, |since| now - since);
            task.is_late = owed_for >= LATE;
            // Every other stream is on a thin line, where bytes trickle.
            let trickles = id.0 % 2 == 0;
            slow.extend((owed_for >= SLOW).then_some(*id));
            late.extend((task.is_late && !hides).then_some(*id));
            advancing.extend((owed_for >= SLOW && trickles).then_some(*id));
            if owed_for >= GONE && !trickles {
                control.ended(now - *started, *id, End::Late);
            }
        }
        control.note_slow(&slow);
        control.note_late(&late, &advancing);
    }

    pub fn work_on_streams(&mut self, host: usize, eagerness: u64) {
        self.notice_closed_streams(host, eagerness);
        let ids: Vec<StreamId> =
            self.hosts[host].process.iter().flat_map(|it| it.tasks.keys().copied()).collect();
        for id in ids {
            for _ in 0..BURST {
                if !self.dice.chance(eagerness) || self.task(host, id).is_none() || !self.advance(host, id) {
                    break;
                }
                self.steer(host);
            }
        }
    }

    /// Have a replica find out that the other end of a stream is gone.
    fn notice_closed_streams(&mut self, host: usize, eagerness: u64) {
        let servers = (0..self.hosts.len()).filter(|server| self.reaches(*server, host));
        let tasks =
            servers.flat_map(|server| self.hosts[server].process.iter().flat_map(|it| it.tasks.values()));
        let me = (self.hosts[host].id, self.hosts[host].generation);
        let open: Vec<InboundId> = tasks
            .filter(|task| (task.peer.id, task.peer.generation) == me)
            .filter_map(|task| task.inbound)
            .collect();
        let closed: Vec<InboundId> = self.running(host).0.inbound().filter(|id| !open.contains(id)).collect();
        for id in closed {
            if self.dice.chance(eagerness) {
                self.running(host).0.inbound_ended(id);
            }
        }
    }

    fn task(&mut self, host: usize, id: StreamId) -> Option<&mut Task> {
        self.hosts[host].process.as_mut()?.tasks.get_mut(&id)
    }

    fn end(&mut self, host: usize, id: StreamId, end: End) -> bool {
        let (control, now) = self.running(host);
        control.ended(now, id, end)
    }

    fn report(&mut self, host: usize, id: StreamId, progress: Progress) {
        let (control, now) = self.running(host);
        control.progressed(now, id, progress);
    }

    /// Take a stream's next step. Return false if there is none.
    fn advance(&mut self, host: usize, id: StreamId) -> bool {
        let Some(&mut Task { peer, owner, inbound, stage, .. }) = self.task(host, id) else { return false };
        let is_open = |replica: &usize| {
            self.reaches(host, *replica)
                && self.hosts[*replica].generation == peer.generation
                && inbound.is_none_or(|id| self.control(*replica).is_some_and(|control| control.follows(id)))
        };
        let Some(replica) = self.host_of(peer.id).filter(is_open) else {
            return self.end(host, id, End::Lost);
        };
        if self.now < self.hosts[replica].stalled_until {
            return false;
        }

        if let Some(commit) = self.task(host, id).and_then(|task| task.commits.pop_front()) {
            let theirs = self.hosts[replica].disk.copies.entry(owner).or_default();
            (theirs.present, theirs.finished) =
                (theirs.present | commit.present, theirs.finished | commit.finished);
            return true;
        }
        if self.running(host).0.streams()[&id].standing == ReleaseState::Released {
            self.release(host, id, replica, owner);
            return self.end(host, id, End::Released);
        }

        let next = match stage {
            Stage::Opening => self.open(host, id, replica, owner),
            Stage::Greeted(_) | Stage::Fetched | Stage::Heard => {
                Some(self.shake_hands(host, id, replica, owner, stage))
            }
            _ => self.compare(host, id, replica, owner, stage),
        };
        self.task(host, id).zip(next).map(|(task, next)| task.stage = next).is_some()
    }

    fn open(&mut self, host: usize, id: StreamId, replica: usize, owner: NodeId) -> Option<Stage> {
        let offer = Offer {
            server: self.hosts[host].id,
            generation: self.hosts[host].generation,
            owners: vec![owner],
        };
        let accepted = self.running(replica).0.accept(offer);
        self.steer(replica);
        let Ok((inbound, _)) = accepted else {
            self.end(host, id, End::Declined);
            self.steer(host);
            return None;
        };
        self.task(host, id)?.inbound = Some(inbound);
        self.report(host, id, Progress::Answered { is_full: false });
        Some(Stage::Greeted(self.hosts[replica].disk.of(owner)))
    }

    fn shake_hands(
        &mut self,
        host: usize,
        id: StreamId,
        replica: usize,
        owner: NodeId,
        stage: Stage,
    ) -> Stage {
        match stage {
            Stage::Greeted(theirs) => {
                let ours = self.hosts[host].disk.of(owner);
                let missing = theirs.backlog() & !ours.present & !ours.finished;
                let missing = if self.is(Mistake::SkipFetch) { 0 } else { missing };
                // An owner commits what comes back. Copies are stored beside the commits.
                let is_own = owner == self.hosts[host].id;
                self.commit(
                    host,
                    owner,
                    Copies { present: if is_own { missing } else { 0 }, finished: theirs.finished },
                );
                self.hosts[host].disk.copies.entry(owner).or_default().present |= missing;
                if missing != 0 && !is_own && !self.is(Mistake::HideFetch) {
                    self.report(host, id, Progress::Fetching(owner));
                }
                Stage::Fetched
            }
            Stage::Fetched => {
                self.running(host).0.take_unloaded(owner);
                self.report(host, id, Progress::Heard);
                Stage::Heard
            }
            _ => {
                self.hosts[replica].disk.copies.entry(owner).or_default().finished =
                    self.hosts[host].disk.of(owner).finished;
                if let Some(inbound) = self.task(host, id).and_then(|task| task.inbound) {
                    self.running(replica).0.merged(inbound);
                }
                self.report(host, id, Progress::Described);
                Stage::Described
            }
        }
    }

    fn compare(
        &mut self,
        host: usize,
        id: StreamId,
        replica: usize,
        owner: NodeId,
        stage: Stage,
    ) -> Option<Stage> {
        let &mut Task { share, inbound, .. } = self.task(host, id)?;
        match stage {
            Stage::Asked(round) => {
                let peers = self.running(host).0.full_replicas(owner);
                self.running(replica).0.note_peers(inbound?, peers.into_iter());
                Some(Stage::Answered(round, self.hosts[replica].disk.of(owner).present))
            }
            Stage::Answered(round, present) => {
                // Commits that have arrived since the answer were behind the question.
                let lacking = self.hosts[host].disk.of(owner).backlog()
                    & !present
                    & !self.hosts[replica].disk.of(owner).present;
                let lacking = if self.is(Mistake::ClaimComplete) { 0 } else { lacking };
                let is_final = lacking == 0 || share != Share::Full;
                let comparison =
                    Comparison { round, backlog: lacking.count_ones().into(), history: 0, is_final };
                self.report(host, id, Progress::Compared(comparison));
                Some(if is_final { Stage::Idle } else { Stage::CatchingUp(lacking) })
            }
            Stage::CatchingUp(lacking) => {
                let is_eager = self.is(Mistake::CopyToStandIn);
                let (control, now) = self.running(host);
                let is_withheld = control.stands_in(id) && !is_eager;
                if is_withheld || !control.take_turn(now, id, false, lacking.count_ones().into()) {
                    return None;
                }
                self.caught_up |= lacking;
                let readable = lacking & self.hosts[host].disk.of(owner).present;
                self.hosts[replica].disk.copies.entry(owner).or_default().present |= readable;
                Some(Stage::Described)
            }
            // The node also compares every few seconds. No promise may rest on that.
            _ => {
                let (control, _) = self.running(host);
                control.end_turn(id);
                let is_due = stage == Stage::Described || control.wants_comparison(&control.streams()[&id]);
                is_due.then(|| Stage::Asked(control.begin_comparison(id).0))
            }
        }
    }

    fn release(&mut self, host: usize, id: StreamId, replica: usize, owner: NodeId) {
        let released = self.hosts[replica].disk.copies.remove(&owner).unwrap_or_default();
        self.tell(format!("host {host} releases host {replica} from {owner}"));
        let unawaited = self.task(host, id).map_or(0, |task| task.unawaited);
        self.check_release(owner, released.backlog() & !unawaited);
    }
}

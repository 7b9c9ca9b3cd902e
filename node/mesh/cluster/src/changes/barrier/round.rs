//! One barrier at the node that was asked: a conversation with each member, and the deadlines.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bruit_gossip::{Excerpt, Member, MemberState, NodeId};
use bruit_wire::peer::Purpose;
use bytes::Bytes;
use tokio::{
    select,
    sync::{mpsc, oneshot},
    time::{Instant, timeout_at},
};

use super::{ages, extension::Extension};
use crate::{
    changes::{
        Changes,
        barrier_messages::{Decision, Followed, Prepared, Reply, Request, encode, receive},
        cancellations::Cancelled,
        untold::Subject,
    },
    membership::{
        ask::{Missing, NodeName},
        port_check::is_refused,
    },
};

/// When the user gets an answer at the latest, if all nodes are near. nsqadmin waits for 5 s.
const ANSWERED_BY: Duration = Duration::from_secs(2);
/// When positions have to be here, so that there is time to act on them.
pub(super) const PREPARED_BY: Duration = Duration::from_millis(1500);
/// The round trips that each of these two steps gets on top: its own, and one for a handshake or a lost packet.
const TRIPS_PER_STEP: u32 = 2;
/// How long to wait for a node that is known not to answer. It must not slow down every command.
const BRIEFLY: Duration = Duration::from_millis(250);
/// How long after three round trips to ask the host of a node that has not answered whether its process is gone.
const PROBE_AFTER: Duration = Duration::from_millis(100);

/// How far a member has got.
#[derive(Debug)]
enum Progress {
    Asked,
    Prepared(Prepared),
    /// Its positions came in time, and it has been sent the decision.
    Told,
    Followed(Followed),
    /// Its host says that no process listens there.
    Ended,
    Failed(String),
}

struct Participant {
    member: Member,
    progress: Progress,
    /// Whether it is away, suspected, or has missed its last deadline.
    is_doubtful: bool,
    /// Zero if it is away.
    distance: Duration,
    decision: Option<oneshot::Sender<Bytes>>,
}

pub(super) struct Round {
    changes: Arc<Changes>,
    began: Instant,
    extension: Extension,
    request: Bytes,
    has_decision: bool,
    subject: Arc<Subject>,
    participants: BTreeMap<NodeId, Participant>,
    reporter: mpsc::UnboundedSender<(NodeId, Progress)>,
    reports: mpsc::UnboundedReceiver<(NodeId, Progress)>,
}

/// How a round has ended.
#[derive(Default)]
pub(super) struct Outcome {
    pub(super) followed: Vec<(NodeName, Followed)>,
    pub(super) missing: Vec<Missing>,
}

impl Round {
    /// Send a request to all live nodes, and look for the processes of those that are away and `concerned`. The deadlines count
    /// from when the user's request `began`.
    pub(super) fn open(
        changes: &Arc<Changes>,
        request: &Request,
        began: Instant,
        concerned: impl Fn(&Member) -> bool,
    ) -> Self {
        let mut round = Self::new(changes, request, began, Subject::default());
        round.invite(|member| member.is_live() || concerned(member));
        round
    }

    /// Bring news to some nodes. Nobody waits for that.
    pub(super) fn tell(changes: &Arc<Changes>, news: Excerpt, nodes: &[NodeId]) {
        let mut round = Self::new(changes, &Request::News(news), Instant::now(), Subject::default());
        round.invite(|member| member.is_live() && nodes.contains(&member.peer.id));
    }

    /// Bring policies to the `wanted` members, and tell them how old the changes are.
    pub(super) fn of_policies(
        changes: &Arc<Changes>,
        subject: Subject,
        wanted: impl Fn(&Member) -> bool,
    ) -> Self {
        let names = subject.names.iter().map(|(pattern, key)| (pattern.as_str(), key.as_str()));
        let news = changes.core.state.lock().mesh.excerpt_of_policies(names);
        let mut round = Self::new(changes, &Request::News(news), Instant::now(), subject);
        round.invite(wanted);
        round
    }

    /// Have the live nodes write their catalogues to disk, and wait for that as for any change.
    pub(super) async fn save_everywhere(changes: &Arc<Changes>) {
        let mut round = Self::new(changes, &Request::Save, Instant::now(), Subject::default());
        round.invite(Member::is_live);
        round.wait().await;
    }

    /// Tell the live nodes of cancelled messages.
    pub(super) fn of_cancelled(changes: &Arc<Changes>, cancelled: Cancelled) -> Self {
        Self::open(changes, &Request::Cancelled(cancelled), Instant::now(), |_| false)
    }

    /// Wait for the answers to a request that changes nothing in the catalogue.
    pub(super) async fn wait(mut self) {
        self.gather(ANSWERED_BY, TRIPS_PER_STEP).await;
    }

    fn new(changes: &Arc<Changes>, request: &Request, began: Instant, subject: Subject) -> Self {
        let (reporter, reports) = mpsc::unbounded_channel();
        Self {
            changes: Arc::clone(changes),
            began,
            extension: Extension::default(),
            request: encode(request).into(),
            has_decision: matches!(request, Request::Prepare { .. } | Request::PrepareUnused(_)),
            subject: Arc::new(subject),
            participants: BTreeMap::new(),
            reporter,
            reports,
        }
    }

    fn invite(&mut self, wanted: impl Fn(&Member) -> bool) {
        let changes = &self.changes;
        let core = &changes.core;
        let view = core.view();
        for member in view.members().iter().filter(|it| it.peer.id != core.id() && wanted(it)) {
            let id = member.peer.id;
            if self.participants.contains_key(&id) {
                continue;
            }
            let (decision, decided) = self.has_decision.then(oneshot::channel).unzip();
            let conversation = Conversation {
                changes: Arc::clone(changes),
                member: member.clone(),
                subject: Arc::clone(&self.subject),
                reporter: self.reporter.clone(),
                awaits_decision: AtomicBool::new(false),
            };
            core.env.background.spawn(Box::pin(conversation.run(self.request.clone(), decided)));

            let is_doubtful =
                member.state != MemberState::Alive || changes.membership.silent.lock().contains(&id);
            let distance = if member.is_live() { core.distance(id) } else { Duration::ZERO };
            self.participants.insert(
                id,
                Participant {
                    member: member.clone(),
                    progress: Progress::Asked,
                    is_doubtful,
                    distance,
                    decision,
                },
            );
        }
    }

    /// Wait for the positions, and return those that have come in time.
    pub(super) async fn prepared(&mut self) -> BTreeMap<NodeId, Prepared> {
        self.gather(PREPARED_BY, TRIPS_PER_STEP).await;

        // A node may have got the topic and gone before gossip told of that. Its copies do.
        let logs = self.participants.values().flat_map(|it| match &it.progress {
            Progress::Prepared(prepared) => &prepared.logs[..],
            _ => &[],
        });
        let owners = BTreeSet::from_iter(logs.map(|log| log.owner));
        self.invite(|member| owners.contains(&member.peer.id));
        self.gather(PREPARED_BY, TRIPS_PER_STEP).await;

        let mut prepared = BTreeMap::new();
        for (id, Participant { progress, .. }) in &mut self.participants {
            if let Progress::Prepared(positions) = progress {
                prepared.insert(*id, std::mem::take(positions));
                *progress = Progress::Told;
            }
        }
        prepared
    }

    /// The members whose positions have not come, each with its generation if that is known to have ended.
    pub(super) fn absent(&self) -> BTreeMap<NodeId, Option<u64>> {
        let absent = self.participants.iter().filter(|(_, it)| !matches!(it.progress, Progress::Told));
        absent
            .map(|(id, it)| {
                (*id, matches!(it.progress, Progress::Ended).then_some(it.member.peer.generation))
            })
            .collect()
    }

    pub(super) fn decide(&mut self, decision: &Decision) {
        let in_time = Bytes::from(encode(decision));
        let too_late = Bytes::from(encode(&Decision { id: None, ..decision.clone() }));
        for participant in self.participants.values_mut() {
            let bytes = if matches!(participant.progress, Progress::Told) { &in_time } else { &too_late };
            // The conversation may have failed.
            let _ = participant.decision.take().map(|decision| decision.send(bytes.clone()));
        }
    }

    /// Wait until the nodes follow.
    pub(super) async fn close(mut self) -> Outcome {
        self.gather(ANSWERED_BY, 2 * TRIPS_PER_STEP).await;
        let mut outcome = Outcome::default();
        for Participant { member, progress, .. } in self.participants.into_values() {
            let at = NodeName::of(&member);
            match progress {
                Progress::Followed(followed) => outcome.followed.push((at, followed)),
                _ if !member.is_live() => {
                    outcome.missing.push(Missing::away(&member, self.changes.core.now().wall_ms))
                }
                Progress::Failed(why) => outcome.missing.push(Missing { at, why }),
                _ => outcome.missing.push(Missing { at, why: "is not running".to_owned() }),
            }
        }
        if outcome.followed.is_empty() {
            self.changes.membership.exchanged.lock().note_unshared_change();
        }
        outcome
    }

    /// Take reports until every node has made its next step. Those that have not by `limit` and so many `round_trips` have failed.
    #[bruit_env::compiled_once]
    async fn gather(&mut self, limit: Duration, round_trips: u32) {
        // Near nodes get as long, since their decision has waited for the farthest one's positions.
        let farthest = self.participants.values().map(|it| it.distance).max().unwrap_or_default();
        let usual = self.began + limit + round_trips * farthest;
        let brief = Instant::now() + BRIEFLY;
        let deadline = |it: &Participant| match it.progress {
            Progress::Asked if it.is_doubtful => Some(usual.min(brief + TRIPS_PER_STEP * it.distance)),
            Progress::Asked | Progress::Told => Some(usual),
            _ => None,
        };
        while let Some(latest) = self.participants.values().filter_map(deadline).max() {
            let report = timeout_at(latest + self.extension.granted(), self.reports.recv()).await;
            let Ok(Some((id, progress))) = report else {
                if self.extension.extend(self.changes.core.pacing.extra_time(), latest.elapsed()) {
                    continue;
                }
                break;
            };
            if let Some(participant) = self.participants.get_mut(&id).filter(|it| deadline(it).is_some()) {
                participant.progress = progress;
            }
        }

        for (id, late) in self.participants.iter_mut().filter(|(_, it)| deadline(it).is_some()) {
            if late.member.is_live() && matches!(late.progress, Progress::Asked) {
                self.changes.membership.silent.lock().insert(*id);
            }
            late.progress = Progress::Failed("did not respond in time".to_owned());
        }
    }
}

/// It goes on after the deadlines, since a slow node should still get the news.
struct Conversation {
    changes: Arc<Changes>,
    member: Member,
    subject: Arc<Subject>,
    reporter: mpsc::UnboundedSender<(NodeId, Progress)>,
    /// Whether the member has answered, and waits for this node.
    awaits_decision: AtomicBool,
}

impl Conversation {
    #[bruit_env::compiled_once]
    async fn run(self, request: Bytes, decided: Option<oneshot::Receiver<Bytes>>) {
        if decided.is_none() && !self.member.is_live() {
            // Only positions depend on why it is away.
            return self.report(Progress::Failed("is away".to_owned()));
        }
        let ended = async {
            let limit = PROBE_AFTER + 3 * self.member.rtt.unwrap_or_default();
            let _ = self.changes.core.pacing.within(limit, pending::<()>()).await;
            if !self.has_ended().await {
                pending::<()>().await;
            }
        };
        let outcome = select! {
            biased;
            outcome = self.talk(&request, decided) => outcome,
            () = ended => return self.report(Progress::Ended),
        };
        self.report(match outcome {
            Ok(Reply::Followed(followed)) => self.unless_days_apart(followed),
            Ok(Reply::Refused) => Progress::Failed(
                "refuses the change until the clocks agree: it is dated days ahead".to_owned(),
            ),
            Err(_) if self.has_ended().await => Progress::Ended,
            Err(error) => Progress::Failed(format!("did not respond: {error}")),
        });
    }

    /// A peer that is days ahead takes a change for outdated if it has made one itself.
    fn unless_days_apart(&self, followed: Followed) -> Progress {
        match self.changes.membership.far_clocks.lock().get(&self.member.peer.id) {
            Some(how_far) => Progress::Failed(format!("may not follow: its clock is {how_far} this node's")),
            None => Progress::Followed(followed),
        }
    }

    async fn talk(&self, request: &[u8], decided: Option<oneshot::Receiver<Bytes>>) -> io::Result<Reply> {
        if !self.member.is_live() {
            return Err(io::ErrorKind::NotConnected.into());
        }
        let mut stream =
            self.changes.core.pool()?.open_with(&self.member.peer, Purpose::Barrier, Some(request)).await?;
        self.changes.membership.silent.lock().remove(&self.member.peer.id);
        if let Some(decided) = decided {
            self.report(Progress::Prepared(receive(&mut stream).await?));
            self.awaits_decision.store(true, Relaxed);
            // The command has been refused here. The end of the stream tells the other node.
            let Ok(decision) = decided.await else { return Ok(Reply::Followed(Followed::default())) };
            self.awaits_decision.store(false, Relaxed);
            stream.send(&decision).await?;
        }
        let reply = Reply::receive(&mut stream).await?;
        if matches!(reply, Reply::Followed(_)) {
            // The user is answered only after the round has ended.
            let in_time = !self.reporter.is_closed();
            ages::tell(&self.changes, self.member.peer, &mut stream, &self.subject, in_time).await;
        }
        Ok(reply)
    }

    /// Asking costs both hosts a connection, so that is done only while the round waits for this member.
    async fn has_ended(&self) -> bool {
        let is_awaited = !self.awaits_decision.load(Relaxed) && !self.reporter.is_closed();
        is_awaited && is_refused(&self.changes.core, self.member.peer).await == Some(true)
    }

    fn report(&self, progress: Progress) {
        // Nobody may be waiting any more.
        let _ = self.reporter.send((self.member.peer.id, progress));
    }
}

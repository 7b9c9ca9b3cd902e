//! Brings publishes to the home of their topic.
//!
//! Each topic has a *line* of batches, and a task for as long as that is in use. The task keeps one link to the home, sends
//! batches without waiting for answers, and opens another link when the home changes. It never has two, so no batch overtakes.

use std::{
    collections::{BTreeMap, VecDeque},
    future::pending,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bruit_cluster::framed::{Framed, Input, Output, frame_of};
use bruit_gossip::NodeId;
use bruit_journal::admission::Refused;
use bruit_wire::{TopicName, peer::Purpose};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    select,
    sync::{Notify, oneshot},
    time::{Instant, sleep, timeout},
};

use crate::{
    batch::{self, Batch, Mode},
    fifo_migration,
    home_term::HomeTerms,
    intake,
    messages::{Answer, HOME_WAIT, Request, Stored, Wanted},
    node::{Node, arbiter},
    outcome::Forwarded,
    votes,
};

/// How long a link stays without a publish.
const IDLE: Duration = Duration::from_secs(5);
/// How long a home that has gone may still answer.
const LAST_WORDS: Duration = Duration::from_secs(1);
/// How often to look whether the home is still the same, and the pause before another try.
const LOOK: Duration = Duration::from_millis(100);

/// The publishes of one connection. Once one has failed, those behind it are not sent: the client will repeat them all.
#[derive(Debug, Clone, Default)]
pub struct Sequence {
    is_broken: Arc<AtomicBool>,
}

pub(crate) struct Lines {
    home_terms: Arc<HomeTerms>,
    lines: Mutex<BTreeMap<TopicName, Arc<Line>>>,
    /// The bytes of all batches in them.
    unanswered: Arc<AtomicUsize>,
}

struct Line {
    topic: TopicName,
    jobs: Mutex<Jobs>,
    more: Notify,
}

/// The oldest come first, and all that are sent are older than all that are not.
#[derive(Default)]
struct Jobs {
    sent: VecDeque<Job>,
    unsent: VecDeque<Job>,
    /// Counts what the home has said, and the batches that were sent while none was owed.
    progress: u64,
}

struct Job {
    frame: Bytes,
    sequence: Option<Sequence>,
    /// When it is refused, unless it is with a home then.
    deadline: Instant,
    answer: oneshot::Sender<Result<Stored, Refused>>,
    _room: Room,
}

/// A share of [`Lines::unanswered`].
struct Room(Arc<AtomicUsize>, usize);

impl Drop for Room {
    fn drop(&mut self) {
        let before = self.0.fetch_sub(self.1, Relaxed);
        debug_assert!(before >= self.1, "a batch frees the room that it has taken");
    }
}

/// Where the publishes of a topic have to go now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Route {
    node: NodeId,
    wanted: Wanted,
}

/// Why a link has ended.
enum End {
    /// Nothing is owed, or the home has said that it has not looked at the rest. Try again at once.
    Clean,
    /// The same, but there is no use in trying at once, for this reason.
    Waiting(String),
    /// The home may have stored what it has not answered.
    Broken(String),
}

impl Lines {
    pub(crate) fn new(home_terms: Arc<HomeTerms>) -> Self {
        Self { home_terms, lines: Mutex::default(), unanswered: Arc::default() }
    }

    fn node(&self) -> &Node {
        &self.home_terms.node
    }

    pub(crate) fn is_crowded(&self) -> bool {
        self.unanswered.load(Relaxed) >= self.node().unanswered_max
    }

    pub(crate) fn add(
        self: &Arc<Self>,
        topic: &TopicName,
        batch: Batch,
        sequence: Option<&Sequence>,
    ) -> Result<Forwarded, Refused> {
        if self.node().exit.is_told() {
            return Err(Refused::Exiting);
        }
        let frame = batch.finish().filter(|_| self.unanswered.load(Relaxed) < 2 * self.node().unanswered_max);
        let frame = frame
            .ok_or_else(|| Refused::Failed("too many publishes wait for the homes of their topics".into()))?;
        self.unanswered.fetch_add(frame.len(), Relaxed);
        let _room = Room(Arc::clone(&self.unanswered), frame.len());
        let (answer, answered) = Forwarded::channel();
        let job =
            Job { frame, sequence: sequence.cloned(), deadline: Instant::now() + HOME_WAIT, answer, _room };

        // The task ends under the same lock, so it cannot miss this job.
        let mut lines = self.lines.lock();
        if !lines.contains_key(topic) {
            let line = Arc::new(Line { topic: topic.clone(), jobs: Mutex::default(), more: Notify::new() });
            self.node()
                .env
                .spawn
                .spawn(Box::pin(Arc::clone(self).run(Arc::clone(&line), self.node().busy())));
            lines.insert(topic.clone(), line);
        }
        let line = &lines[topic];
        line.jobs.lock().unsent.push_back(job);
        line.more.notify_one();
        Ok(answered)
    }

    async fn run(self: Arc<Self>, line: Arc<Line>, _busy: Arc<()>) {
        let node = self.node();
        while !self.end_if_empty(&line) {
            let shown = node.mesh.views_shown();
            let end = match route(node, &line.topic) {
                Ok(route) => self.use_link(&line, route).await,
                Err(why) => End::Waiting(why),
            };
            line.take_back(node, &end);

            if let End::Waiting(why) | End::Broken(why) = end {
                line.refuse_late(node, &why);
                let _ = timeout(LOOK, node.mesh.view_after(shown)).await;
            }
        }
    }

    fn end_if_empty(&self, line: &Line) -> bool {
        let mut lines = self.lines.lock();
        debug_assert!(line.jobs.lock().sent.is_empty(), "between two links no batch is on its way");
        let is_empty = line.jobs.lock().unsent.is_empty();
        if is_empty {
            lines.remove(&line.topic);
        }
        is_empty
    }

    async fn use_link(&self, line: &Line, route: Route) -> End {
        let talk = async {
            let Framed { mut input, mut output } = match self.open(line, route).await {
                Ok(link) => link,
                Err(error) => return End::Waiting(format!("{} cannot be reached: {error}", route.node)),
            };
            let ready = Notify::new();
            select! {
                biased;
                end = line.read_answers(&mut input, route, &ready) => end,
                never = line.write_batches(self.node(), &mut output, route, &ready) => never,
            }
        };
        select! {
            biased;
            end = talk => end,
            end = line.watch(self.node(), route) => end,
        }
    }

    async fn open(&self, line: &Line, Route { node: home, wanted }: Route) -> io::Result<Framed> {
        let node = self.node();
        let mut link = if home == node.mesh.node_id() {
            let (ours, theirs) = Framed::pair();
            intake::serve(Arc::clone(&self.home_terms), home, |_| theirs);
            ours
        } else {
            let peer = node.mesh.view().member(home).ok_or(io::ErrorKind::NotFound)?.peer;
            Framed::over(node.mesh.transport().open_bulk(&peer, Purpose::Home).await?, node.frame_max)
        };
        link.output.send(vec![frame_of(&Request::Publish { topic: line.topic.clone(), wanted })]).await?;
        Ok(link)
    }
}

/// # Errors
/// There is no way now, for this reason.
fn route(node: &Node, topic: &TopicName) -> Result<Route, String> {
    let plain = Route { node: node.mesh.node_id(), wanted: Wanted::Plain };
    if !node.broker.policies().has_home(topic.as_str()) {
        return Ok(plain);
    }
    // After a start, the saved term may be from before a failover.
    if !node.mesh.members().has_started() {
        return Err("this node has not reached its mesh yet".to_owned());
    }

    let view = fifo_migration::current_view(node, topic);
    let Some((home, term)) = view.home(topic.as_str()).and_then(|home| Some((home, home.current()?))) else {
        let arbiter = arbiter(&view, topic).ok_or("no node can be its home")?;
        return Ok(Route { node: arbiter, wanted: Wanted::First });
    };
    match term.node {
        other if !view.serves_itself(other) => {
            Err(format!("its home {other} is away, and no replica has taken over{}", votes::hint(node)))
        }
        _ if home.is_contested() => Err("two nodes have just become its home".to_owned()),
        node => Ok(Route { node, wanted: Wanted::Term(term.number) }),
    }
}

impl Line {
    async fn read_answers(&self, input: &mut Input, route: Route, ready: &Notify) -> End {
        loop {
            let outcome = match input.message().await {
                Ok(Answer::Ready) => {
                    self.jobs.lock().progress += 1;
                    ready.notify_one();
                    continue;
                }
                Ok(Answer::Stored(stored)) => Ok(stored),
                Ok(Answer::Refused(why, refusal)) => Err(Refused::of_home(refusal, &why)),
                Ok(Answer::Closed(why)) => return why.map_or(End::Clean, End::Waiting),
                Err(error) => {
                    return End::Broken(format!("the link to its home {} has broken: {error}", route.node));
                }
            };
            let mut jobs = self.jobs.lock();
            jobs.progress += 1;
            if let Some(job) = jobs.sent.pop_front() {
                job.answer(outcome);
            }
        }
    }

    /// This never returns: if the link fails, the answers that came before are still to be read.
    async fn write_batches(&self, node: &Node, output: &mut Output, used: Route, ready: &Notify) -> End {
        ready.notified().await;
        loop {
            // The way may be closed for a moment only, as when two nodes begin one term. If it stays so, the link is ended.
            while !still_leads_home(node, &self.topic, used) {
                sleep(LOOK / 10).await;
            }
            let frames = self.take_unsent(used);
            if frames.is_empty() {
                self.more.notified().await;
            } else if output.send(frames).await.is_err() {
                break;
            }
        }
        pending().await
    }

    fn take_unsent(&self, route: Route) -> Vec<Bytes> {
        let (mut jobs, mut frames) = (self.jobs.lock(), Vec::new());
        while let Some(job) = jobs.unsent.pop_front() {
            if job.sequence.as_ref().is_some_and(|sequence| sequence.is_broken.load(Relaxed)) {
                job.refuse(Refused::Failed("an earlier publish has failed".into()));
            } else if route.wanted == Wanted::Plain && batch::mode(&job.frame) == Some(Mode::Fifo) {
                job.refuse(Refused::Failed("the queue is moving to another node".into()));
            } else {
                jobs.progress += u64::from(jobs.sent.is_empty());
                frames.push(job.frame.clone());
                jobs.sent.push_back(job);
            }
        }
        frames
    }

    /// Return once a link is of no more use.
    async fn watch(&self, node: &Node, used: Route) -> End {
        let (mut progress, mut progressed) = (self.jobs.lock().progress, Instant::now());
        let patience = node.mesh.transport().patience(used.node, HOME_WAIT);
        let mut last_seen = Instant::now();
        let generation = || node.mesh.view().member(used.node).map(|member| member.peer.generation);
        let opened_to = generation();
        loop {
            if node.exit.is_told() {
                sleep(LOOK / 10).await;
            } else {
                let _ = timeout(LOOK, node.exit.told()).await;
            }
            // A home that has restarted is still the home, but nothing answers on a link to its last process.
            let is_same_process = generation() == opened_to;
            let is_right = is_same_process && still_leads_home(node, &self.topic, used);
            if is_same_process && node.mesh.view().serves_itself(used.node) {
                last_seen = Instant::now();
            }

            let jobs = self.jobs.lock();
            if std::mem::replace(&mut progress, jobs.progress) != jobs.progress {
                progressed = Instant::now();
                patience.renew();
            }
            let silent = || format!("its home {} does not respond", used.node);
            match (jobs.sent.is_empty(), jobs.unsent.front()) {
                (false, _) if last_seen.elapsed() >= LAST_WORDS || patience.has_run_out() => {
                    return End::Broken(silent());
                }
                (false, _) => {}
                (true, _) if !is_right => return End::Clean,
                (true, None) if progressed.elapsed() >= IDLE || node.exit.is_told() => return End::Clean,
                (true, Some(first)) if first.deadline <= Instant::now() => return End::Waiting(silent()),
                (true, _) => {}
            }
        }
    }

    /// Put what a link has left unanswered in front again, if sending it again cannot store it twice.
    fn take_back(&self, node: &Node, end: &End) {
        let dedupe = node.broker.policies().dedupe(self.topic.as_str());
        let is_recognised = |frame: &[u8]| {
            let all = dedupe.as_ref().zip(batch::messages(frame));
            all.is_some_and(|(dedupe, all)| all.iter().all(|(content, _)| dedupe.key_of(*content).is_some()))
        };
        let mut jobs = self.jobs.lock();
        while let Some(job) = jobs.sent.pop_back() {
            match end {
                End::Broken(why) if !is_recognised(&job.frame) => {
                    let why = format!("the message may or may not be stored in {}, since {why}", self.topic);
                    job.refuse(Refused::Failed(why.into()));
                }
                _ => jobs.unsent.push_front(job),
            }
        }
    }

    /// Refuse what cannot wait any longer.
    fn refuse_late(&self, node: &Node, why: &str) {
        let is_exiting = node.exit.is_told();
        let mut jobs = self.jobs.lock();
        let late = jobs.unsent.iter().take_while(|job| is_exiting || job.deadline <= Instant::now()).count();
        for job in jobs.unsent.drain(..late) {
            let refused =
                || Refused::Failed(format!("the topic {} takes no publishes now: {why}", self.topic).into());
            job.refuse(if is_exiting { Refused::Exiting } else { refused() });
        }
    }
}

/// Whether a link may still be used. An arbiter may have made itself the home by now.
fn still_leads_home(node: &Node, topic: &TopicName, used: Route) -> bool {
    route(node, topic).is_ok_and(|now| {
        now.node == used.node && (now.wanted == Wanted::Plain) == (used.wanted == Wanted::Plain)
    })
}

impl Job {
    fn refuse(self, why: Refused) {
        self.answer(Err(why));
    }

    fn answer(self, outcome: Result<Stored, Refused>) {
        if let Some(sequence) = self.sequence.filter(|_| outcome.is_err()) {
            sequence.is_broken.store(true, Relaxed);
        }
        // The publisher may have hung up.
        let _ = self.answer.send(outcome);
    }
}

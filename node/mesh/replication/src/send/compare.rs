//! Compares what a replica needs with what it says it has, and sends the difference. Again and again, so that any gap closes,
//! whatever has opened it.
//!
//! Commits keep a replica up to date, so the difference is normally empty. It is not if the replica is new, has found damage,
//! had dropped messages that are now replayed, was short of space for history, or heard of a `keep` late.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, atomic::Ordering},
};

use bruit_broker::{CatchUp, Topic};
use bruit_control::{Comparison, Progress};
use bruit_env::Backoff;
use bruit_journal::ranges::RangeSet;
use bruit_wire::{TopicKey, replication::Frame};
use tokio::{
    sync::mpsc::Receiver,
    task::yield_now,
    time::{Instant, timeout},
};

use super::{AT_A_TIME, Milestone, PER_TOPIC, Sender, catch_up::Lacking};
use crate::{
    frames::put,
    lists::{Changes, List},
};

/// Shortest and longest time between two comparisons. The interval doubles after each one, except during a drain.
const INTERVAL: Backoff = Backoff::millis(1_000, 20_000);

/// What a replica answers: how its [`Holdings`] have changed.
#[derive(Default)]
pub(super) struct Answer {
    pub(super) synced: Changes,
    pub(super) history: Changes,
    pub(super) room: u64,
}

/// What a replica has, by its answers so far.
#[derive(Default)]
struct Holdings {
    /// The topics that it was last asked about, and their messages.
    asked: BTreeSet<TopicKey>,
    synced: List,
    /// Those of all topics whose history it retains.
    history: List,
    /// Bytes of further history for which it has room.
    room: u64,
}

/// A topic that has something to compare.
struct Question {
    topic: Arc<Topic>,
    /// Messages from this number on may reach the replica after the question does.
    end: u64,
    /// [`Topic::moves`] before its backlog was looked at.
    moves: u64,
    has_backlog: bool,
    /// Whether this node is being drained. The replica then gets what is kept for unheard-of channels, even if it retains no history.
    is_handed_over: bool,
}

/// The topics whose backlog the replica has, and which is costly to list: by number, end and moves, until when that is believed.
type Resting = BTreeMap<(u64, u64, u64), Instant>;

/// What a replica lacks.
#[derive(Default)]
struct Difference {
    backlog: u64,
    history: u64,
    backlog_to_send: Vec<CatchUp>,
    /// The history that it would retain, and has room for.
    history_to_send: Vec<CatchUp>,
}

impl Sender {
    /// Compare until the stream ends.
    pub(super) async fn keep_comparing(&self, mut answers: Receiver<Answer>) -> io::Result<()> {
        // A replica with a shorter `keep` of its own would drop the same history again and again.
        let mut history_sent = BTreeSet::new();
        let (mut resting, mut holdings) = (Resting::new(), Holdings::default());
        let (mut interval, mut has_just_sent) = (INTERVAL.first, false);
        loop {
            let wanted_sooner = self.task.compare.notified();
            let (round, is_awaited) = self.replication.state.lock().control.begin_comparison(self.task.id);
            if is_awaited {
                (history_sent, interval) = (BTreeSet::new(), INTERVAL.first);
            }

            resting
                .retain(|_, until| Instant::now() < *until && !is_awaited && !self.replication.is_draining());
            let (questions, topics) = self.questions(&resting).await;
            self.ask(&questions, &mut holdings, &mut answers).await?;
            let Difference { backlog, history, mut backlog_to_send, mut history_to_send } =
                self.difference(questions, &holdings, &history_sent, &mut resting).await;

            let mut is_withheld = self.withhold(&mut backlog_to_send);
            is_withheld |= self.withhold(&mut history_to_send);

            // What is still lacking right after it was sent cannot be read here. That must not keep the stream busy.
            if has_just_sent {
                backlog_to_send.clear();
            }
            has_just_sent = !backlog_to_send.is_empty();
            let is_final = backlog_to_send.is_empty() && history_to_send.is_empty() && !is_withheld;
            self.replication.progressed(
                self.task.id,
                Progress::Compared(Comparison { round, backlog, history, is_final }),
            );

            if has_just_sent {
                // The backlog is safe before the history takes its time.
                let count = backlog_to_send.len();
                has_just_sent = self.catch_up(backlog_to_send, Lacking::Backlog).await?.len() == count;
            } else if !history_to_send.is_empty() {
                history_sent.extend(self.catch_up(history_to_send, Lacking::History).await?);
            } else {
                let _ = timeout(interval + PER_TOPIC * topics, wanted_sooner).await;
                let is_behind = backlog > 0 && !self.task.is_sidelined.load(Ordering::Relaxed);
                let is_urgent = is_behind || is_withheld || self.replication.is_draining();
                interval = if is_urgent { INTERVAL.first } else { INTERVAL.after(interval) };
            }
        }
    }

    /// The topics with a backlog or history, and how many topics there are in all.
    async fn questions(&self, resting: &Resting) -> (Vec<Question>, u32) {
        let mut questions = Vec::new();
        let mut count = 0;
        let is_handed_over = self.replication.is_draining();
        for topic in self.topics() {
            let (end, moves) = (topic.messages().end(), topic.moves());
            let rests = resting.contains_key(&(topic.number(), end, moves));
            // A needless question costs less than listing a large backlog twice.
            let is_large =
                || topic.replication().rest_after_listing() > INTERVAL.first && topic.unfinished() > 0;
            let has_backlog =
                !rests && !topic.is_hidden() && (is_large() || !topic.replication().backlog().is_empty());
            if has_backlog
                || (self.replication.broker.late_news().copies_finished(topic.key())
                    && !topic.positions().is_bare())
            {
                questions.push(Question { topic, end, moves, has_backlog, is_handed_over });
            }
            count += 1;
            if count % AT_A_TIME == 0 {
                yield_now().await;
            }
        }
        (questions, u32::try_from(count).unwrap_or(u32::MAX))
    }

    /// Ask the replica, and wait until it has synced everything before the question.
    async fn ask(
        &self,
        questions: &[Question],
        holdings: &mut Holdings,
        answers: &mut Receiver<Answer>,
    ) -> io::Result<()> {
        if !self.rechecks {
            *holdings = Holdings::default();
        }
        let asked = questions.iter().filter(|it| it.has_backlog || it.is_handed_over);
        let asked = BTreeSet::from_iter(asked.map(|it| it.topic.key().clone()));
        let withdrawn = holdings.asked.difference(&asked).map(|key| Frame::Unlist(key.to_string()));
        let new = asked.difference(&holdings.asked).map(|key| Frame::Ask(key.to_string()));
        let mut frames = Vec::from_iter(withdrawn.chain(new));
        holdings.asked = asked;
        if !questions.is_empty() || !frames.is_empty() {
            frames.push(if self.rechecks { Frame::Recheck } else { Frame::Audit });
        }
        let mut stream = self.flush().await?;
        frames.push(Frame::Mark(self.mark(Milestone::Answered)));
        put(&mut stream, &frames).await?;
        drop(stream);

        let Answer { synced, history, room } = answers.recv().await.ok_or(io::ErrorKind::BrokenPipe)?;
        holdings.synced.apply(synced, |key| self.replication.local_key(key));
        holdings.history.apply(history, |key| self.replication.local_key(key));
        holdings.room = room;
        Ok(())
    }

    /// What is needed *now* counts: a replica may have dropped what was finished since the question.
    async fn difference(
        &self,
        questions: Vec<Question>,
        holdings: &Holdings,
        history_sent: &BTreeSet<TopicKey>,
        resting: &mut Resting,
    ) -> Difference {
        let (mut difference, mut room) = (Difference::default(), holdings.room);
        for (count, Question { topic, end, moves, has_backlog, is_handed_over }) in (1..).zip(questions) {
            let key = topic.key();
            let (synced, retained) = (holdings.synced.get(key), holdings.history.get(key));
            let (synced, retained) = (synced.as_ref(), retained.as_ref());
            let lacking = |mut needed: RangeSet, has: Option<&RangeSet>| {
                needed.remove(end, u64::MAX);
                has.map_or_else(|| needed.clone(), |has| needed.difference(has))
            };

            let backlog = if has_backlog {
                lacking(topic.replication().backlog(), synced)
            } else {
                RangeSet::default()
            };
            difference.backlog += backlog.count();
            if has_backlog && backlog.is_empty() {
                resting.insert(
                    (topic.number(), end, moves),
                    Instant::now() + topic.replication().rest_after_listing(),
                );
            }
            tracing::debug!(
                "{} lacks {backlog:?} of {key}, which needs {:?}",
                self.replication.mesh.members().label(self.task.route.peer.id),
                topic.replication().backlog()
            );
            let mut history = lacking(topic.history().retained().await, retained);
            // Events go to replicas that take them, but their absence raises no alarm and holds up no drain.
            difference.history += if topic.is_reserved() { 0 } else { history.count() };
            if retained.is_none() {
                history = RangeSet::default();
            }
            if retained.is_some() || is_handed_over {
                let has = retained.or(synced);
                history.extend(
                    lacking(self.replication.broker.late_news().owed_to_unheard(&topic).await, has).iter(),
                );
            }

            if self.takes_messages(key) && !backlog.is_empty() {
                difference.backlog_to_send.push(CatchUp::new(Arc::clone(&topic), backlog));
            }
            if self.takes_messages(key) && !history.is_empty() && !history_sent.contains(key) {
                let history = CatchUp::new(Arc::clone(&topic), history);
                if let Some(left) = room.checked_sub(history.bytes().max(1)) {
                    room = left;
                    difference.history_to_send.push(history);
                }
            }
            if count % AT_A_TIME == 0 || topic.replication().rest_after_listing() > INTERVAL.first {
                yield_now().await;
            }
        }
        difference
    }
}

//! What waits in the buffer, and why.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bruit_broker::{Topic, Why, millis};
use bruit_wire::TopicName;
use serde::Serialize;
use tokio::time::sleep;

use super::{Buffer, CHANNEL, DEAD_CHANNEL, State, stamp::Stamp, verdict::Hold};

/// The pause between two surveys, and what each topic that had to be measured adds to it.
const INTERVAL: Duration = Duration::from_secs(1);
const REST: Duration = Duration::from_millis(2);

/// The buffer at one moment. Counts are exact. Bytes and ages are those of the last survey.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Status {
    /// The sum of all topics, with the hold that concerns them all.
    #[serde(flatten)]
    pub all: Backlog,
    /// `--buffer-size`.
    pub limit_bytes: u64,
    /// Why publishes are refused, unless the reserve takes them.
    pub refusing: Option<String>,
    /// Whether it has found damage on its disk that nobody has dismissed.
    pub damaged: bool,
    /// Messages that the mesh has taken since the start.
    pub forwarded: u64,
    /// How long ago it took the last of those.
    pub last_success_age_ms: Option<u64>,
    /// The topics with messages or dead letters.
    pub topics: BTreeMap<TopicName, Backlog>,
}

#[derive(Debug, Clone, Default, Serialize)]
pub struct Backlog {
    /// Messages that wait for the mesh.
    pub messages: u64,
    pub dead_letters: u64,
    /// What both take of the limit.
    pub bytes: u64,
    /// How long the oldest of `messages` has waited.
    pub oldest_age_ms: Option<u64>,
    pub hold: Option<Hold>,
}

/// The figures of a topic that may need the disk.
#[derive(Clone, Copy, Default)]
pub(super) struct Measured {
    /// They hold while [`Topic::moves`] stays at this.
    moves: u64,
    bytes: u64,
    oldest: Option<(u64, Stamp)>,
}

impl Buffer {
    /// Walks over the topics, and touches neither disk nor network.
    pub fn status(&self) -> Status {
        let mut topics =
            BTreeMap::from_iter(self.backlogs().map(|(topic, backlog)| (topic.name().clone(), backlog)));
        let refusing =
            self.obstacle().or_else(|| self.filler().map(|_| self.full())).map(|why| why.to_string());
        // After the counts, which damage lowers.
        let damaged = self.is_damaged();

        let (now, state) = (self.now(), self.state.lock());
        let mut all = Backlog { hold: state.hold.clone(), ..Backlog::default() };
        for (name, backlog) in &mut topics {
            let Measured { bytes, oldest, .. } = state.measured.get(name).copied().unwrap_or_default();
            backlog.bytes = bytes;
            if backlog.messages > 0 {
                backlog.oldest_age_ms = Some(oldest.map_or(0, |(_, stamp)| state.clock.age_ms(stamp, now)));
                backlog.hold = state.lanes.get(name).and_then(|lane| lane.hold.clone()).map(|(hold, _)| hold);
            }
            all.messages += backlog.messages;
            all.dead_letters += backlog.dead_letters;
            all.bytes += backlog.bytes;
            all.oldest_age_ms = all.oldest_age_ms.max(backlog.oldest_age_ms);
        }
        Status {
            all,
            limit_bytes: self.local.size,
            refusing,
            damaged,
            forwarded: state.forwarded,
            last_success_age_ms: state.last_success.map(|at| millis(at.elapsed())),
            topics,
        }
    }

    /// The topics that are not empty, with their counts.
    pub(super) fn backlogs(&self) -> impl Iterator<Item = (Arc<Topic>, Backlog)> {
        self.broker.topics().filter(|topic| Self::takes(topic.name())).filter_map(|topic| {
            let count = |name| topic.channel(name).map_or(0, |channel| channel.unfinished());
            let (messages, dead_letters) = (topic.stats().depth + count(CHANNEL), count(DEAD_CHANNEL));
            (messages + dead_letters > 0)
                .then(|| (topic, Backlog { messages, dead_letters, ..Backlog::default() }))
        })
    }

    fn note_backlogs(&self, backlogs: &[(Arc<Topic>, Backlog)]) {
        let is_full = self.filler().is_some();
        let State { lanes, with_dead_letters, reserve, .. } = &mut *self.state.lock();
        let rejected = backlogs.iter().filter(|(_, backlog)| backlog.dead_letters > 0);
        *with_dead_letters = rejected.map(|(topic, _)| topic.name().clone()).collect();
        // Commands and damage remove messages too.
        reserve.retain(|name| is_full && (lanes.contains_key(name) || with_dead_letters.contains(name)));
    }

    fn note_measured(&self, measured: BTreeMap<TopicName, Measured>) {
        let bytes = || measured.values().map(|it| it.bytes);
        let mut state = self.state.lock();
        state.reserve.note_stored(bytes().sum(), bytes().max().unwrap_or(0));
        state.measured = measured;
    }

    /// Measure the topics, for good. This also finds the messages that no publish announces: those from before the start, and
    /// redriven ones.
    pub(super) async fn survey(self: Arc<Self>) {
        loop {
            self.save_damage().await;
            let (mut measured, mut pause) = (BTreeMap::new(), INTERVAL);
            let backlogs = Vec::from_iter(self.backlogs());
            self.note_backlogs(&backlogs);
            for (topic, backlog) in backlogs {
                if backlog.messages > 0 {
                    self.wake(&topic, None);
                }
                let before = self.state.lock().measured.get(topic.name()).copied();
                let figures = match before {
                    Some(before) if before.moves == topic.moves() => before,
                    _ => {
                        pause += REST;
                        measure(&topic, before.unwrap_or_default()).await
                    }
                };
                measured.insert(topic.name().clone(), figures);
            }
            self.note_measured(measured);
            sleep(pause).await;
        }
    }
}

async fn measure(topic: &Arc<Topic>, before: Measured) -> Measured {
    let moves = topic.moves();
    let bytes = topic.usage().await.iter().filter(|it| it.why != Why::History).map(|it| it.bytes).sum();
    Measured { moves, bytes, oldest: oldest(topic, before.oldest).await }
}

/// The number and the stamp of the oldest message that waits.
async fn oldest(topic: &Topic, known: Option<(u64, Stamp)>) -> Option<(u64, Stamp)> {
    let sequence = topic.channel(CHANNEL)?.oldest()?;
    if known.is_some_and(|(known, _)| known == sequence) {
        return known;
    }
    let (_, frame) = topic.messages().browse(sequence, 1, 1).await.ok()?.messages.pop()?;
    Some((sequence, Stamp::of(&frame)?))
}

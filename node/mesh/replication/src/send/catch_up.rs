//! Sends a replica the messages that it lacks: in its turn, behind the commits, and no faster than it stores them.

use std::{io, sync::atomic::Ordering, time::Duration};

use bruit_broker::{CatchUp, Chunk, Topic};
use bruit_wire::TopicKey;
use tokio::time::{Instant, sleep_until, timeout};

use super::{Milestone, PER_TOPIC, Sender, relayed::Relayed, window::Window};
use crate::frames::put_records;

/// Bytes per second at which a replica catches up. New messages have no such limit.
const RATE: f64 = 50e6;
/// So many bytes cost about as much as a new connection, and are never put off.
const SMALL: u64 = 32 * 1024;
/// How often a stream asks for its turn, and for how long before its replica is compared anew.
const TURN_LOOK: Duration = Duration::from_millis(50);
const TURN_WAIT: Duration = Duration::from_secs(3);

/// What is being sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lacking {
    Backlog,
    History,
}

impl Sender {
    /// Take out the topics that the replica does not get while it only stands in. Return whether there were any.
    pub(super) fn withhold(&self, topics: &mut Vec<CatchUp>) -> bool {
        let count = topics.len();
        let stands_in = count > 0 && self.replication.state.lock().control.stands_in(self.task.id);
        if stands_in && topics.iter().map(CatchUp::bytes).sum::<u64>() > SMALL {
            topics.retain(|lacking| self.is_ordered(lacking.topic()));
        }
        topics.len() < count
    }

    /// Whether a replica that took over with only the later messages would break a promise of order or deduplication.
    fn is_ordered(&self, topic: &Topic) -> bool {
        let (policies, name) = (self.replication.broker.policies(), topic.name().as_str());
        policies.has_home(name)
            || topic.channels().iter().any(|channel| policies.order(name, channel.name().as_str()).is_some())
    }

    /// Send what the replica lacks. Return the topics that are done, which are all unless it has to wait for its turn.
    pub(super) async fn catch_up(
        &self,
        mut topics: Vec<CatchUp>,
        lacking: Lacking,
    ) -> io::Result<Vec<TopicKey>> {
        let mut left: u64 = topics.iter().map(CatchUp::bytes).sum();
        let may_wait = left > SMALL;
        let for_topics = PER_TOPIC * u32::try_from(topics.len()).unwrap_or(u32::MAX);
        let mut relayed =
            (may_wait && lacking == Lacking::Backlog).then(|| Relayed::new(&topics, for_topics));
        // The comparison has waited for all earlier pieces, and the line may have changed since.
        *self.window.lock() = Window::new();

        let (mut done, mut next) = (Vec::new(), Instant::now());
        while done.len() < topics.len() {
            self.task.bytes_left.store(left, Ordering::Relaxed);
            let room = self.room().await;
            if let Some(relayed) = &mut relayed {
                left = relayed.give_way(&mut topics, left).await;
            }
            if may_wait && !self.await_turn(lacking, left, TURN_WAIT + for_topics).await {
                return Ok(done);
            }

            let current = &mut topics[done.len()];
            let chunk = current.read_until(self.stamp, room).await?;
            let Some(chunk) = chunk.filter(|_| !current.topic().is_closed()) else {
                done.push(current.topic().key().clone());
                continue;
            };
            if next > Instant::now() {
                sleep_until(next).await;
            }
            left = left.saturating_sub(chunk.records.len() as u64);
            next = Instant::now() + Duration::from_secs_f64(chunk.records.len() as f64 / RATE);
            self.send_lacking(current.topic(), chunk).await?;
        }

        self.replication.state.lock().control.end_turn(self.task.id);
        self.replication.turn_ended.notify_waiters();
        self.task.bytes_left.store(0, Ordering::Relaxed);
        Ok(done)
    }

    /// Wait until the window has room, and return for how many bytes.
    async fn room(&self) -> u64 {
        loop {
            let room = self.window.lock().room();
            if room > 0 {
                return room;
            }
            self.stored.notified().await;
        }
    }

    /// Return whether the turn has come within `patience`.
    async fn await_turn(&self, lacking: Lacking, left: u64, patience: Duration) -> bool {
        let (replication, until) = (&self.replication, Instant::now() + patience);
        while Instant::now() < until {
            let (now, ended) = (replication.clock.now(), replication.turn_ended.notified());
            if replication.state.lock().control.take_turn(
                now,
                self.task.id,
                lacking == Lacking::History,
                left,
            ) {
                return true;
            }
            let _ = timeout(TURN_LOOK, ended).await;
        }
        false
    }

    async fn send_lacking(&self, topic: &Topic, chunk: Chunk) -> io::Result<()> {
        let mut stream = self.flush().await?;
        if topic.is_closed() {
            // The topic was deleted, and its messages would bring it back.
            return Ok(());
        }
        let ends_piece = self.window.lock().fill(chunk.records.len() as u64, Instant::now());
        put_records(&mut stream, [chunk], ends_piece.then(|| self.mark(Milestone::Stored))).await
    }
}

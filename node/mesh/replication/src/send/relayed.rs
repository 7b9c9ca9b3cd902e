//! A backlog that consumers on other nodes are finishing need not cross the line twice.
//!
//! A message ceases to be at risk when it is copied, or when it is finished. So catching up pauses while the consumers will be
//! done about as soon as the copy would, and then leaves out what they have finished.

use std::time::Duration;

use bruit_broker::{CatchUp, Topic};
use bruit_journal::ranges::RangeSet;
use tokio::{
    task::yield_now,
    time::{Instant, sleep},
};

use super::AT_A_TIME;

/// The time over which both speeds are measured.
const PERIOD: Duration = Duration::from_secs(2);
/// A backlog that needs a longer rest after it was listed is too costly to watch.
const REST_MAX: Duration = Duration::from_secs(60);
/// After a pause of so many periods, the speed of copying is measured anew.
const PAUSES_MAX: usize = 15;
/// How many times longer than the copy the consumers may need. They get faster once they have the line to themselves.
const SLACK: f64 = 2.0;

/// Watches the consumers during one catching up.
pub(super) struct Relayed {
    /// For each topic: what the replica lacked and is not known to be finished, and the mean size of those messages.
    unfinished: Vec<(RangeSet, u64)>,
    period: Duration,
    /// When copying last went on, and how many bytes were left then.
    resumed: Option<(Instant, u64)>,
}

/// In bytes: what consumers have yet to finish, what they have since the last look, and how much of that was still to be sent.
#[derive(Default)]
struct Look {
    unfinished: u64,
    finished: u64,
    spared: u64,
}

impl Relayed {
    /// It looks less often by `extra` time.
    pub(super) fn new(topics: &[CatchUp], extra: Duration) -> Self {
        let unfinished =
            topics.iter().map(|it| (it.wanted().clone(), it.bytes() / it.wanted().count().max(1)));
        Self { unfinished: unfinished.collect(), period: PERIOD + extra, resumed: None }
    }

    /// Wait for as long as the consumers do the work. Return how many of the bytes that were `left` to copy still are.
    pub(super) async fn give_way(&mut self, topics: &mut [CatchUp], mut left: u64) -> u64 {
        let (since, left_then) = *self.resumed.get_or_insert((Instant::now(), left));
        let mut elapsed = since.elapsed();
        if elapsed < self.period {
            return left;
        }
        let copy_rate = left_then.saturating_sub(left).max(1) as f64 / elapsed.as_secs_f64();

        for pauses in 0.. {
            let Look { unfinished, finished, spared } = self.look(topics).await;
            left = left.saturating_sub(spared);
            let consumers_need = elapsed.as_secs_f64() * unfinished as f64 / finished.max(1) as f64;
            let are_quick =
                finished > 0 && unfinished > 0 && consumers_need < SLACK * left as f64 / copy_rate;
            if !are_quick || pauses == PAUSES_MAX {
                break;
            }
            sleep(self.period).await;
            elapsed = self.period;
        }
        self.resumed = None;
        left
    }

    async fn look(&mut self, topics: &mut [CatchUp]) -> Look {
        let mut look = Look::default();
        for (count, (lacking, (unfinished, size))) in (1..).zip(topics.iter_mut().zip(&mut self.unfinished)) {
            if is_relayed(lacking.topic()) && lacking.topic().replication().rest_after_listing() <= REST_MAX {
                let (before, unsent) = (unfinished.count(), lacking.wanted().count());
                *unfinished = unfinished.intersection(&lacking.topic().replication().backlog());
                lacking.narrow(unfinished);
                look.finished += (before - unfinished.count()) * *size;
                look.spared += (unsent - lacking.wanted().count()) * *size;
            }
            look.unfinished += unfinished.count() * *size;
            if count % AT_A_TIME == 0 {
                yield_now().await;
            }
        }
        look
    }
}

fn is_relayed(topic: &Topic) -> bool {
    topic.channels().iter().any(|channel| channel.stats().relay_client_count > 0)
}

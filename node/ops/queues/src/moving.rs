//! Moves messages from a channel to a topic: dead letters under the policy `dead-to` or SQS's redrive policy, and back.
//!
//! A mover pulls a batch, stores it in the target, and only then finishes it. A crash can leave a message in both places, but never
//! in neither.

mod causes;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bruit_delivery::{dead_letters::dead_letter_channel, queue::leases::Outcome};
use bruit_env::{BoxFut, LogThrottle};
use bruit_policy::Policies;
use bruit_pull::{Answer, Leased, Pull, PullError, Queue, Via};
use tokio::time::{sleep, timeout};

use crate::queues::Queues;

/// How often a node looks for dead letters.
const INTERVAL: Duration = Duration::from_secs(1);
/// Most messages and bytes in a batch.
pub const MOVED_MAX: u64 = 100;
const BATCH_BYTES: usize = 1 << 20;
/// Longer than storing a batch can take, in ms.
const LEASE: u32 = 60_000;
/// How long a node that stops waits for a batch.
const STOP_WAIT: Duration = Duration::from_secs(3);
/// How long dead letters wait after their target has refused them, in ms.
const RETRY: u64 = 5000;

/// How long after a death the application's error has surely been recorded.
const ERROR_DELAY: Duration = Duration::from_millis(50);

/// Where dead letters go, and what they look like there.
pub trait Destination: Send + Sync {
    /// The key of the policy that asks for it.
    fn key(&self) -> &'static str;

    /// Whether the dead letters of a channel can move now.
    fn takes(&self, policies: &Policies, source: &Queue) -> bool;

    /// Store dead letters of `source`, and finish them in its channel of `dead` letters.
    ///
    /// # Errors
    /// They are to stay for a while, for this reason.
    fn carry<'a>(
        &'a self,
        source: &'a Queue,
        dead: &'a Queue,
        letters: &'a [Leased],
    ) -> BoxFut<'a, Result<(), String>>;
}

impl Queues {
    /// Move dead letters for as long as this is polled.
    #[bruit_env::compiled_once]
    pub async fn move_dead_letters(self: Arc<Self>, destination: Arc<dyn Destination>) {
        let failures = LogThrottle::default();
        loop {
            self.next_round(destination.key()).await;
            // One batch of each at a time, so that a large one does not hold up the others.
            let mut has_moved = true;
            while std::mem::take(&mut has_moved) {
                let waiting = self.with_dead_letters(&*destination);
                // Only those that have been counted are taken. The front of a backlog is old enough.
                if waiting.values().any(|count| *count <= MOVED_MAX) {
                    sleep(ERROR_DELAY).await;
                }
                for ((source, dead), count) in waiting {
                    match self.move_batch(&*destination, &source, &dead, count.min(MOVED_MAX)).await {
                        Ok(moved) => has_moved |= moved > 0,
                        Err(why) if failures.due().is_some() => {
                            tracing::warn!("the dead letters of {source} stay in {dead}: {why}")
                        }
                        Err(_) => {}
                    }
                }
            }
        }
    }

    /// Before the node stops: finish the batches that are moving, and begin no more. Their leases would outlast the stop, and keep
    /// the letters from every other node.
    pub async fn stop_moving(&self) {
        if let Ok(mut may_move) = timeout(STOP_WAIT, self.may_move.write()).await {
            *may_move = false;
        }
    }

    /// Pause, and then wait until any policy has this key.
    async fn next_round(&self, key: &str) {
        let (mesh, own) = (&self.node.mesh, &self.node.config.policies);
        loop {
            sleep(INTERVAL).await;
            // Read the count before the view, so that no newer view is missed.
            let shown = mesh.views_shown();
            if own.iter().any(|it| it.key == key) || mesh.view().policies().any(|it| it.key == key) {
                return;
            }
            mesh.view_after(shown).await;
        }
    }

    /// The channels whose dead letters wait at this node and can move, each with the channel that has them, and their number.
    fn with_dead_letters(&self, destination: &dyn Destination) -> BTreeMap<(Queue, Queue), u64> {
        let (broker, mut found) = (&self.node.broker, BTreeMap::new());
        let policies = broker.policies();
        for topic in broker.topics().chain(broker.failovers().topics()) {
            let channels = topic.channels();
            for channel in channels.iter().filter(|_| channels.len() > 1).map(|channel| channel.name()) {
                let queue = |channel| Queue { topic: topic.name().clone(), channel };
                let Some(dead) = dead_letter_channel(topic.name(), channel) else { continue };
                let count = topic.channel(dead.as_str()).map_or(0, |it| it.stats().depth);
                if count > 0 && destination.takes(&policies, &queue(channel.clone())) {
                    *found.entry((queue(channel.clone()), queue(dead))).or_default() += count;
                }
            }
        }
        found
    }

    async fn move_batch(
        &self,
        destination: &dyn Destination,
        source: &Queue,
        dead: &Queue,
        count: u64,
    ) -> Result<usize, String> {
        let may_move = self.may_move.read().await;
        // A node that retires could not store them. Whoever serves its messages next moves them.
        if !*may_move || self.node.broker.intake().is_draining() {
            return Ok(0);
        }
        let letters = self.take_to_move(dead, count, Duration::ZERO).await.map_err(|why| why.to_string())?;
        if !letters.is_empty()
            && let Err(why) = destination.carry(source, dead, &letters).await
        {
            self.answer_moved(dead, &letters, Outcome::Requeue { delay: RETRY }).await;
            return Err(why);
        }
        Ok(letters.len())
    }

    /// Take up to `count` messages to move, from the whole mesh.
    ///
    /// # Errors
    /// The node cannot consume the channel now.
    pub async fn take_to_move(
        &self,
        from: &Queue,
        count: u64,
        wait: Duration,
    ) -> Result<Vec<Leased>, PullError> {
        // A pull would create it again.
        if !self.node.mesh.view().knows_channel(from.topic.as_str(), from.channel.as_str()) {
            return Ok(Vec::new());
        }
        let pull = Pull { messages: count, bytes: BATCH_BYTES, wait, lease: LEASE, whole_keys: true };
        self.node.pulls.pull(from, Via::Pull, pull).await
    }

    /// Answer for messages that were [taken to move](Self::take_to_move), also if another node has their leases by now.
    #[bruit_env::compiled_once]
    pub async fn answer_moved(&self, queue: &Queue, leased: &[Leased], outcome: Outcome) {
        let receipts = Vec::from_iter(leased.iter().map(|it| it.receipt));
        // A lease that cannot be reached runs out.
        self.node.pulls.answer(Answer::new(queue, Via::Pull, outcome), &receipts).await;
    }
}

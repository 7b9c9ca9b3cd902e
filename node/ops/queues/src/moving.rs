//! Moves messages from a channel to a topic: dead letters under the policy `dead-to` or SQS's redrive policy, and back.
//!
//! A mover pulls a batch, stores it in the target, and only then finishes it. A crash can leave a message in both places, but never
//! in neither.

mod causes;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bruit_delivery::{dead_letters::source_channel, queue::leases::Outcome};
use bruit_env::{BoxFut, LogThrottle};
use bruit_policy::{DEAD_TO, Policies};
use bruit_pull::{Answer, Leased, Pull, PullError, Queue, Via};
use bruit_wire::{ChannelName, amqp};
use tokio::{
    select,
    time::{sleep, timeout},
};

use crate::queues::Queues;

/// How often a node looks again at dead letters that a policy asks to move, and that could not.
const INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a round in vain, for each channel in which letters wait. Thousands of those must not be looked at for each new letter.
const LOOK_PAUSE: Duration = Duration::from_micros(100);
/// The same after a failure. Letters that find no room to be put off are back at once.
const FAILURE_PAUSE: Duration = Duration::from_millis(100);
/// Most messages and bytes in a batch.
pub const MOVED_MAX: u64 = 100;
const BATCH_BYTES: usize = 1 << 20;
/// Longer than storing a batch can take, in ms.
const LEASE: u32 = 60_000;
/// How long a node that stops waits for a batch.
const STOP_WAIT: Duration = Duration::from_secs(3);
/// How long dead letters wait after their target has refused them, in ms.
const RETRY: u64 = 5000;

/// How long after a death the application's error has surely been recorded. Only `dead-to` passes it on.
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

/// The dead letters that wait at this node, as one destination sees them.
#[derive(Default)]
struct Waiting {
    /// The channels whose letters can move, each with the channel that has them, and their number.
    movable: BTreeMap<(Queue, Queue), u64>,
    /// Whether some have the destination's policy, even if they cannot move now.
    is_asked_for: bool,
    /// In how many channels any wait.
    channels: u32,
}

impl Queues {
    /// Move dead letters for as long as this is polled.
    #[bruit_env::compiled_once]
    pub async fn move_dead_letters(self: Arc<Self>, destination: Arc<dyn Destination>) {
        let (mesh, letters) = (&self.node.mesh, self.node.broker.dead_letters());
        let failures = LogThrottle::default();
        loop {
            // Read the counts first, so that no later change is missed.
            let (news, shown) = (letters.news(), mesh.views_shown());
            let Waiting { movable, is_asked_for, channels } = self.with_dead_letters(&*destination);
            // Only those that have been counted are taken. The front of a backlog is old enough.
            if destination.key() == DEAD_TO && movable.values().any(|count| *count <= MOVED_MAX) {
                sleep(ERROR_DELAY).await;
            }

            // One batch of each at a time, so that a large one does not hold up the others.
            let (mut has_moved, mut pause) = (false, LOOK_PAUSE * channels);
            for ((source, dead), count) in movable {
                match self.move_batch(&*destination, &source, &dead, count.min(MOVED_MAX)).await {
                    Ok(moved) => has_moved |= moved > 0,
                    Err(why) => {
                        pause = pause.max(FAILURE_PAUSE);
                        if failures.due().is_some() {
                            tracing::warn!("the dead letters of {source} stay in {dead}: {why}");
                        }
                    }
                }
            }
            if has_moved {
                continue;
            }

            if pause >= Duration::from_millis(1) {
                sleep(pause).await;
            }
            select! {
                biased;
                () = letters.news_after(news) => {}
                // The mesh has yet to hear of a new channel of dead letters, or of their target.
                () = mesh.view_after(shown), if is_asked_for => {}
                () = sleep(INTERVAL), if is_asked_for => {}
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

    fn with_dead_letters(&self, destination: &dyn Destination) -> Waiting {
        let (broker, mut found) = (&self.node.broker, Waiting::default());
        let policies = broker.policies();
        for (dead, count) in broker.dead_letters().waiting() {
            found.channels += 1;
            let topic = dead.topic_key().name();
            let channels = broker.topic_here(dead.topic_key().as_str()).map(|it| it.channels());
            let names = || channels.iter().flat_map(|all| all.iter()).map(|channel| channel.name());
            let Some(source) = source_channel(dead.name(), names()) else { continue };
            if policies.text(topic.as_str(), source, destination.key()).is_none() {
                continue;
            }

            found.is_asked_for = true;
            let queue = |channel: &ChannelName| Queue { topic: topic.clone(), channel: channel.clone() };
            let source = names().find(|name| name.as_str() == source).map(queue);
            if let Some(source) = source.filter(|source| destination.takes(&policies, source)) {
                *found.movable.entry((source, queue(dead.name()))).or_default() += count;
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
        // A pull would create it again. The view cannot tell whether an exclusive queue is still there.
        let (topic, channel) = (from.topic.as_str(), from.channel.as_str());
        let exists = match amqp::is_exclusive(topic) {
            true => self.node.broker.topic(topic).is_some_and(|it| it.channel(channel).is_some()),
            false => self.node.mesh.view().knows_channel(topic, channel),
        };
        if !exists {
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

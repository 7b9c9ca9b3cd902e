//! Moves messages from a channel to a topic: dead letters under the policy `dead-to` or SQS's redrive policy, and back.
//!
//! A mover pulls a batch, stores it in the target, and only then finishes it. A crash can leave a message in both places, but never
//! in neither.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bruit_broker::{DEAD_ID, DEAD_TO, Gate, Policies, dead_letter_channel};
use bruit_env::{BoxFut, LogThrottle};
use bruit_pull::{Leased, Outcome, Pull, PullError, Queue, Via};
use bruit_wire::nsq::{Content, HeaderBlock, Headers, MessageView};
use tokio::time::sleep;

use crate::{queues::Queues, router::PublishKind};

/// How often a node looks for dead letters.
const INTERVAL: Duration = Duration::from_secs(1);
/// Most messages and bytes in a batch.
pub const MOVED_MAX: u64 = 100;
const BATCH_BYTES: usize = 1 << 20;
/// Longer than storing a batch can take, in ms.
const LEASE: u32 = 60_000;
/// How long dead letters wait after their target has refused them, in ms.
const RETRY: u64 = 5000;

/// The headers that say in which channel a message has died, which id it had there, and how often it was moved.
const DEAD_FROM: &str = "bruit.dead-from";
const DEAD_MOVES: &str = "bruit.dead-moves";
/// A message that was moved so often goes round in a ring, and stays a dead letter. It is not looked at again for an hour.
const MOVES_MAX: u32 = 10;
const RING_REST: u64 = 3_600_000;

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

/// The topic that the policy `dead-to` names.
pub struct DeadTo(pub Arc<Queues>);

impl Queues {
    /// Move dead letters for as long as this is polled.
    pub async fn move_dead_letters(self: Arc<Self>, destination: Arc<dyn Destination>) {
        let failures = LogThrottle::default();
        loop {
            self.next_round(destination.key()).await;
            // One batch of each at a time, so that a large one does not hold up the others.
            let mut has_moved = true;
            while std::mem::take(&mut has_moved) {
                for (source, dead) in self.with_dead_letters(&*destination) {
                    match self.move_batch(&*destination, &source, &dead).await {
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

    /// The channels whose dead letters wait at this node and can move, each with the channel that has them.
    fn with_dead_letters(&self, destination: &dyn Destination) -> BTreeSet<(Queue, Queue)> {
        let (broker, mut found) = (&self.node.broker, BTreeSet::new());
        let policies = broker.policies();
        for topic in broker.topics().chain(broker.failover_topics()) {
            let channels = topic.channels();
            for channel in channels.iter().filter(|_| channels.len() > 1).map(|channel| channel.name()) {
                let queue = |channel| Queue { topic: topic.name().clone(), channel };
                let dead = dead_letter_channel(topic.name(), channel);
                let waiting =
                    dead.filter(|dead| topic.channel(dead.as_str()).is_some_and(|it| it.stats().depth > 0));
                let pair = waiting.map(|dead| (queue(channel.clone()), queue(dead)));
                found.extend(pair.filter(|(source, _)| destination.takes(&policies, source)));
            }
        }
        found
    }

    async fn move_batch(
        &self,
        destination: &dyn Destination,
        source: &Queue,
        dead: &Queue,
    ) -> Result<usize, String> {
        let letters =
            self.take_to_move(dead, MOVED_MAX, Duration::ZERO).await.map_err(|why| why.to_string())?;
        if !letters.is_empty() {
            let carried = destination.carry(source, dead, &letters).await;
            carried.inspect_err(|_| self.settle_moved(dead, &letters, Outcome::Requeue { delay: RETRY }))?;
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

    /// Answer for messages that were [taken to move](Self::take_to_move).
    pub fn settle_moved(&self, queue: &Queue, leased: &[Leased], outcome: Outcome) {
        self.node.pulls.settle(
            queue,
            Via::Pull,
            &Vec::from_iter(leased.iter().map(|it| it.receipt)),
            outcome,
        );
    }
}

impl Destination for DeadTo {
    fn key(&self) -> &'static str {
        DEAD_TO
    }

    /// A target that nobody has made may be a typing mistake. The letters then stay where `bruit doctor` reports them.
    fn takes(&self, policies: &Policies, source: &Queue) -> bool {
        let target = policies.dead_to(source.topic.as_str(), source.channel.as_str());
        target.is_some_and(|it| policies.is_routed(it.as_str()) || self.0.node.mesh.view().knows(it.as_str()))
    }

    fn carry<'a>(
        &'a self,
        source: &'a Queue,
        dead: &'a Queue,
        letters: &'a [Leased],
    ) -> BoxFut<'a, Result<(), String>> {
        Box::pin(async move {
            let target = self
                .0
                .node
                .broker
                .policies()
                .dead_to(source.topic.as_str(), source.channel.as_str())
                .cloned();
            let target = target.ok_or("its policy dead-to has gone")?;
            let (mut moving, mut marked, mut staying) = (Vec::new(), Vec::new(), Vec::new());
            for letter in letters {
                match MessageView::parse_frame(&letter.frame).filter(|it| moves(it.headers) < MOVES_MAX) {
                    Some(message) => {
                        marked.push((marks(&message, source), message.body));
                        moving.push(letter.clone());
                    }
                    None => staying.push(letter.clone()),
                }
            }

            let messages = Vec::from_iter(
                marked
                    .iter()
                    .map(|(block, body)| (Content { headers: block.headers(), body }, Duration::ZERO)),
            );
            if !messages.is_empty() {
                self.0.router.check_homes_keep_letters(&target, &messages).map_err(|why| why.to_string())?;
                let published =
                    self.0.publisher().await.publish(&target, PublishKind::Moved, messages.iter().copied());
                published.await.map_err(|why| why.to_string())?;
            }
            self.0.settle_moved(dead, &moving, Outcome::Finish);
            self.0.settle_moved(dead, &staying, Outcome::Requeue { delay: RING_REST });
            Ok(())
        })
    }
}

/// How often a message has been moved as a dead letter.
fn moves(headers: Headers<'_>) -> u32 {
    headers.get(DEAD_MOVES).and_then(|count| str::from_utf8(count).ok()?.parse().ok()).unwrap_or(0)
}

/// The headers of a dead letter in its new topic.
fn marks(message: &MessageView<'_>, source: &Queue) -> HeaderBlock {
    let is_replaced = |name: &str| {
        Gate::is_stamp(name)
            || [DEAD_FROM, DEAD_ID, DEAD_MOVES].iter().any(|it| it.eq_ignore_ascii_case(name))
    };
    let mut block = HeaderBlock::default();
    message
        .headers
        .iter()
        .filter(|(name, _)| !is_replaced(name))
        .for_each(|(name, value)| block.add_unchecked(name, value));
    block.add_unchecked(DEAD_FROM, source.to_string().as_bytes());
    block.add_unchecked(DEAD_ID, message.id);
    block.add_unchecked(DEAD_MOVES, (moves(message.headers) + 1).to_string().as_bytes());
    block
}

//! Moves messages from one queue to another: dead letters to their dead-letter queue, and those of a move task back.
//!
//! It pulls a batch, stores it in the target, and only then finishes it. A crash can leave a message in both queues, but never
//! in neither.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bruit_broker::{Gate, dead_letter_channel};
use bruit_env::LogThrottle;
use bruit_pull::{Leased, Outcome, Pull, Queue, Via};
use bruit_wire::nsq::{HeaderBlock, MessageView};

use crate::{
    api::Api,
    content::{DEDUPE, FIRST_ID, FIRST_SENT, RECEIVES, SOURCE, own},
    error::{Kind, Result},
    name::QueueName,
    receive::stored_id,
    settings::{REDRIVE, Redrive},
    store::{Outgoing, store},
};

/// How often a node looks for dead letters.
const INTERVAL: Duration = Duration::from_secs(1);
/// Most messages and bytes in a batch.
pub(crate) const BATCH_MAX: u64 = 100;
const BATCH_BYTES: usize = 1 << 20;
/// Longer than storing a batch can take, in ms.
const LEASE: u32 = 60_000;
/// How long dead letters wait after their target has refused them, in ms.
const RETRY: u64 = 5000;

/// Take dead letters to the queues that their RedrivePolicy names.
pub(crate) async fn redrive(api: Arc<Api>) {
    let failures = LogThrottle::default();
    loop {
        api.next_round(INTERVAL, REDRIVE).await;
        // One batch of each at a time, so that a large one does not hold up the others.
        loop {
            let mut has_moved = false;
            for (source, dead) in with_dead_letters(&api) {
                match redrive_batch(&api, &source, &dead).await {
                    Ok(moved) => has_moved |= moved > 0,
                    Err(error) if failures.due().is_some() => {
                        tracing::warn!("the dead letters of {source} stay in {dead}: {}", error.message)
                    }
                    Err(_) => {}
                }
            }
            if !has_moved {
                break;
            }
        }
    }
}

/// The queues with a RedrivePolicy whose dead letters wait at this node, each with the channel that has them.
fn with_dead_letters(api: &Api) -> Vec<(QueueName, Queue)> {
    let (broker, mut found) = (&api.node().broker, BTreeSet::new());
    let policies = broker.policies();
    for topic in broker.topics().chain(broker.failover_topics()) {
        let channels = topic.channels();
        for channel in channels.iter().filter(|_| channels.len() > 1).map(|channel| channel.name()) {
            let has_target = policies.text(topic.name().as_str(), channel.as_str(), REDRIVE).is_some();
            let dead = has_target.then(|| dead_letter_channel(topic.name(), channel)).flatten();
            let waiting =
                dead.filter(|dead| topic.channel(dead.as_str()).is_some_and(|it| it.stats().depth > 0));
            found.extend(
                waiting.map(|dead| (channel.clone(), Queue { topic: topic.name().clone(), channel: dead })),
            );
        }
    }
    found
        .into_iter()
        .filter_map(|(channel, dead)| Some((api.name_of(dead.topic.as_str(), channel.as_str())?, dead)))
        .collect()
}

async fn redrive_batch(api: &Api, source: &QueueName, dead: &Queue) -> Result<usize> {
    let redrive = Redrive::of(&api.node().broker.policies(), source.topic(), source.channel());
    // Without a target they stay, and `bruit doctor` reports them.
    let Some(Redrive { target, max_receives }) = redrive.filter(|it| api.knows(&it.target)) else {
        return Ok(0);
    };
    let leased = take(api, dead, BATCH_MAX, Duration::ZERO).await?;
    let marks = |message: &MessageView<'_>, id: &str| {
        let first = |header| own(message.headers, header).map(str::to_owned);
        let earlier = first(RECEIVES).and_then(|count| count.parse::<u64>().ok()).unwrap_or(0);
        vec![
            (SOURCE, source.to_string()),
            (FIRST_ID, first(FIRST_ID).unwrap_or_else(|| id.to_owned())),
            (FIRST_SENT, first(FIRST_SENT).unwrap_or_else(|| (message.timestamp / 1_000_000).to_string())),
            (RECEIVES, earlier.saturating_add(max_receives.into()).to_string()),
        ]
    };
    let moved = carry(api, dead, &leased, &target, marks).await;
    if moved.is_err() {
        settle(api, dead, &leased, Outcome::Requeue { delay: RETRY });
    }
    moved.map(|()| leased.len())
}

/// Take up to `count` messages to move, from the whole mesh.
pub(crate) async fn take(api: &Api, from: &Queue, count: u64, wait: Duration) -> Result<Vec<Leased>> {
    // A pull would create it again.
    if !api.node().mesh.view().knows_channel(from.topic.as_str(), from.channel.as_str()) {
        return Ok(Vec::new());
    }
    let pull = Pull { messages: count, bytes: BATCH_BYTES, wait, lease: LEASE, whole_keys: true };
    api.node().pulls.pull(from, Via::Pull, pull).await.map_err(|why| Kind::ServiceUnavailable.because(why))
}

/// Store messages in the `target`, and finish them where they come `from`. `marks` gives the headers that say where one has been.
pub(crate) async fn carry(
    api: &Api,
    from: &Queue,
    leased: &[Leased],
    target: &QueueName,
    marks: impl Fn(&MessageView<'_>, &str) -> Vec<(&'static str, String)>,
) -> Result<()> {
    let outgoing = |Leased { frame, receipt }: &Leased| {
        let (message, id) = (MessageView::parse_frame(frame)?, stored_id(from.topic.as_str(), receipt));
        let mut added = marks(&message, &id);
        // With its own id, a message that returns within five minutes would count as a repeat.
        added.extend(target.is_fifo().then(|| (DEDUPE, format!("{} {}", from.channel, &*id))));

        let mut block = HeaderBlock::default();
        let is_replaced = |name: &str| {
            [SOURCE, FIRST_ID, FIRST_SENT, RECEIVES, DEDUPE, Gate::HEADER, Gate::TERM]
                .iter()
                .any(|own| own.eq_ignore_ascii_case(name))
        };
        message
            .headers
            .iter()
            .filter(|(name, _)| !is_replaced(name))
            .for_each(|(name, value)| block.add_unchecked(name, value));
        added.iter().for_each(|(name, value)| block.add_unchecked(name, value.as_bytes()));
        Some(Outgoing {
            header_block: block.headers().as_bytes().to_vec(),
            body: message.body.to_vec(),
            delay: Duration::ZERO,
        })
    };
    let messages: Option<Vec<Outgoing>> = leased.iter().map(outgoing).collect();
    let messages = messages.ok_or_else(|| Kind::ServiceUnavailable.because("A message cannot be read."))?;
    if !messages.is_empty() {
        store(api, target, messages).await?;
        settle(api, from, leased, Outcome::Finish);
    }
    Ok(())
}

pub(crate) fn settle(api: &Api, queue: &Queue, leased: &[Leased], outcome: Outcome) {
    api.node().pulls.settle(queue, Via::Pull, &Vec::from_iter(leased.iter().map(|it| it.receipt)), outcome);
}

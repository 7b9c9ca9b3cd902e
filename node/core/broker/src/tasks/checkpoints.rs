//! Writes checkpoints in the background, topic by topic, while clients carry on.
//!
//! A checkpoint names the segment from whose beginning replay starts. It may also contain effects of later
//! records, because replay does not apply those twice. A new segment therefore costs the commit loop a single
//! number, however many topics there are.

use std::{io, sync::Arc, time::Duration};

use bruit_env::exit::Exiting;
use bruit_journal::{
    checkpoint::{Checkpoint, EncodedTopics},
    upkeep,
};

use crate::{channel::Channel, log::rest, registry::Broker};

/// Topics to copy before other background tasks get their turn.
const AT_A_TIME: usize = 64;
/// The next checkpoint waits a second for so many entries.
const ENTRIES_PER_SECOND: usize = 200_000;
/// Pause before the journal is asked again to write the changes that a checkpoint contains.
const RETRY: Duration = Duration::from_secs(1);

/// Write a checkpoint for each new segment, or for the last of several, until the node exits.
pub(crate) async fn run(broker: Arc<Broker>, exit: Exiting) {
    let mut replay_from = 0;
    loop {
        tokio::select! {
            biased;
            () = exit.told() => return,
            () = broker.segment_begun.reaches(replay_from + 1) => {}
        }
        replay_from = broker.segment_begun.now();
        let checkpoint = build(&broker, replay_from).await;
        tokio::select! {
            biased;
            () = exit.told() => return,
            () = journalled(&broker) => {}
        }
        if let Err(error) = write(&broker, &checkpoint).await {
            tracing::warn!("cannot write a checkpoint: {error}; the next segment gets one");
        }
        drop(checkpoint);
        tokio::select! {
            biased;
            () = exit.told() => return,
            () = pause(&broker) => {}
        }
    }
}

/// A checkpoint lists every scheduled message, retry and dead letter. Where those are very many, a busy topic must not have
/// that done for each of its segments. Only a checkpoint frees space, though.
async fn pause(broker: &Broker) {
    for _ in 0..broker.resting_entries() / ENTRIES_PER_SECOND {
        if broker.room_for_history().await == 0 {
            return;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Collect the state of every topic, for a start that replays from segment `replay_from` on.
pub(crate) async fn build(broker: &Broker, replay_from: u64) -> Checkpoint {
    let shared = broker.shared();
    let mut encoded = EncodedTopics::default();
    // Before the topics: a doubt that ends meanwhile may have changed one after its snapshot.
    encoded.set_doubts(shared.store.doubts().keys());
    for (count, topic) in (1..).zip(broker.topics()) {
        // Before the snapshot, which may list messages that are finished and forgotten a moment later. Numbers begin at 1.
        let lowest = topic.with_tail(|tail| tail.lowest_number());
        let floor = lowest.min(broker.sequence_floor());
        let take_notes = |channel: &Channel| {
            encoded.set_replays(topic.name().as_str(), channel.name().as_str(), channel.known_replays());
            // Most channels are older than all stored messages, and need no entry.
            if channel.follows() && channel.began() > lowest {
                encoded.set_beginning(topic.name().as_str(), channel.name().as_str(), channel.began());
            }
        };
        if let Some(state) = topic.snapshot(take_notes) {
            if floor > 1 {
                encoded.set_floor(state.name.clone(), floor);
            }
            encoded.push(&state);
            rest::yield_after(state.channels.iter().map(|channel| channel.held.len()).sum()).await;
        }
        if count % AT_A_TIME == 0 {
            tokio::task::yield_now().await;
        }
    }
    for name in broker.replicas().keys() {
        for (channel, known) in broker.replicas.lock().known_replays(&name) {
            encoded.set_replays(name.as_str(), &channel, known);
        }
        if let Some(state) = broker.replicas().state(&name) {
            encoded.push(&state);
        }
        tokio::task::yield_now().await;
    }
    Checkpoint {
        replay_from,
        control: shared.commits.last_change(),
        // Read this after the topics, so that it covers the numbers of a topic that was deleted meanwhile.
        sequence_floor: broker.sequence_floor(),
        segments: shared.store.sealed_below(replay_from),
        topics: Vec::new(),
        encoded,
    }
}

/// Wait until the journal has every change that a checkpoint may contain. Otherwise a power cut could bring back a
/// topic whose deletion was never acknowledged, but without its channels.
async fn journalled(broker: &Broker) {
    while broker.settled(broker.barrier()).await.is_err() {
        tokio::time::sleep(RETRY).await;
    }
}

async fn write(broker: &Broker, checkpoint: &Checkpoint) -> io::Result<()> {
    let store = &broker.shared().store;
    upkeep::write_checkpoint(store, checkpoint).await?;
    broker.checkpointed(checkpoint.replay_from);
    if let Err(error) = upkeep::remove_old_checkpoints(store).await {
        tracing::warn!("cannot remove old checkpoints: {error}");
    }
    Ok(())
}

//! Copies messages out of a segment: reads it once, and writes them to the end of the journal topic by topic.
//!
//! They go through the commit loop like any record. The index follows once they are synced, and a later record of a message takes
//! the place of an earlier one. So a crash at any point leaves each message readable.

use std::{collections::BTreeMap, sync::Arc};

use bruit_journal::{
    Run,
    store::{Joined, Placed, ReadBack},
};
use bruit_wire::TopicKey;

use super::{choice::is_backlog, needs::Needs};
use crate::{
    log::commits::{Move, Stored},
    registry::Broker,
    tasks::{damage, logs::Log},
};

/// Bytes copied forward in one commit.
const MOVE_MAX: usize = 1024 * 1024;
/// Neighbours are joined into records of up to so many bytes. Damage costs a record, so that is about a block.
const RECORD_MAX: u64 = 4 * 1024;
/// The fewest and the most bytes that are sorted by topic at a time.
const WINDOW_MIN: usize = 4 * 1024 * 1024;
const WINDOW_MAX: usize = 64 * 1024 * 1024;

/// Which messages are copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Selection {
    /// All that are needed, so that the segment can go.
    Needed,
    /// Whole runs, so that they can be read in one piece: those of backlogs, or those of history too.
    Backlog,
    AllRuns,
}

/// One log's part of the segment.
struct Source {
    log: Log,
    stored: Arc<dyn Stored>,
    runs: Vec<Run>,
    read: Joined,
}

/// How many bytes are sorted by topic at a time.
pub(super) fn window(broker: &Broker) -> usize {
    broker.shared().journal.cache_bytes.clamp(WINDOW_MIN, WINDOW_MAX)
}

/// Copy messages of a segment forward. Return how many bytes that were, or `None` if they cannot be written.
pub(super) async fn clean(broker: &Arc<Broker>, segment: u64, selection: Selection) -> Option<u64> {
    let mut sources = sources(broker, segment, selection).await;
    let stretches = sources.values().flat_map(|source| &source.runs).collect();
    let mut scan = broker.shared().store.scan(segment, stretches);

    let mut total = 0;
    let mut held = 0;
    loop {
        let collect = |placed: Placed<'_>| {
            let Some(Source { runs, read, .. }) = sources.get_mut(placed.topic) else { return };
            for record in placed.within(runs) {
                held += record.frames.len();
                read.add(&record);
            }
        };
        let is_done = match scan.step_in_background(collect).await {
            Ok(read) => read.is_none(),
            Err(error) => {
                tracing::warn!("cannot read segment {segment}: {error}; it stays until a later pass");
                return Some(total);
            }
        };

        // A single log needs no sorting.
        if is_done || held >= if sources.len() > 1 { window(broker) } else { MOVE_MAX } {
            write(broker, segment, &mut sources).await?;
            total += std::mem::take(&mut held) as u64;
        }
        if is_done {
            if scan.has_found_damage() {
                let logs = Vec::from_iter(sources.values().map(|source| (&source.log, source.runs.clone())));
                // If this read fails, the messages stay in the index, and so does their segment.
                drop(damage::forget_unread(broker, segment, &logs).await);
            }
            match selection {
                Selection::Needed => {
                    tracing::debug!("segment {segment} is cleaned: {total} bytes have moved")
                }
                Selection::Backlog | Selection::AllRuns => {
                    tracing::debug!("segment {segment} is regrouped: {total} bytes have moved")
                }
            }
            return Some(total);
        }
    }
}

async fn sources(broker: &Arc<Broker>, segment: u64, selection: Selection) -> BTreeMap<String, Source> {
    let record_max = RECORD_MAX.min(broker.shared().store.full_size() / 16) as usize;
    let mut sources = BTreeMap::new();
    for log in Log::all(broker) {
        let mut runs = log.runs(broker, Some(segment));
        // Earlier segments may have been regrouped into this one.
        runs.retain(|run| selection == Selection::Needed || run.is_scattered());
        if runs.is_empty() {
            continue;
        }
        let needs = Needs::of(broker, &log).await;
        match selection {
            Selection::Needed => {
                let parts = |run: &Run| {
                    Vec::from_iter(needs.within(run).iter().map(|(first, end)| run.part(first, end)))
                };
                runs = runs.iter().flat_map(parts).collect();
            }
            Selection::Backlog => {
                runs.retain(|run| is_backlog(run, run.bytes_of(needs.unfinished_in(run)).into()))
            }
            Selection::AllRuns => {}
        }

        let stored: Arc<dyn Stored> = match log.clone() {
            Log::Own(topic) => topic,
            Log::Copy(name) => Arc::new(Replica { broker: Arc::clone(broker), name }),
        };
        sources.insert(log.key().to_string(), Source { log, stored, runs, read: Joined::new(record_max) });
    }
    sources
}

/// Write what has been read. `None` if a commit has failed.
async fn write(broker: &Broker, from: u64, sources: &mut BTreeMap<String, Source>) -> Option<()> {
    let mut moves = Vec::new();
    let mut bytes = 0;
    for source in sources.values_mut() {
        for ReadBack { span, due, frames } in source.read.take() {
            bytes += frames.len();
            moves.push(Move { topic: Arc::clone(&source.stored), from, span, due, frames });
            if bytes >= MOVE_MAX {
                bytes = 0;
                broker.settled(broker.commits().relocate(std::mem::take(&mut moves))).await.ok()?;
            }
        }
    }
    if moves.is_empty() { Some(()) } else { broker.settled(broker.commits().relocate(moves)).await.ok() }
}

/// A copy of another node's topic.
#[derive(Debug)]
struct Replica {
    broker: Arc<Broker>,
    name: TopicKey,
}

impl Stored for Replica {
    fn key(&self) -> &TopicKey {
        &self.name
    }

    fn is_closed(&self) -> bool {
        !self.broker.replicas.lock().contains(&self.name)
    }

    fn moved(&self, from: u64, run: Run) {
        self.broker.replicas().replica_moved(&self.name, from, run);
    }
}

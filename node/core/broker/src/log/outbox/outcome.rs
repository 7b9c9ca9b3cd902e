//! When a batch waits no longer for replicas, and what its publishers are told. Pure; times are in milliseconds.
//!
//! A batch is *overdue* after about a second. What that means depends on `--when-alone`:
//!
//! | | an overdue batch, or one for which no replica is expected |
//! |---|---|
//! | `wait` | goes on waiting, until it has the replicas that are needed. Those are fewer only if no other node could be one |
//! | `accept` | gets its `OK` on too few disks |
//! | `refuse` | is refused |

use std::ops::RangeInclusive;

use super::{OutboxState, StreamQueue, Waiting, pace::PATIENCE_MS};
use crate::config::{ReplicationConfig, WhenAlone};

/// Ranges of short batches to remember.
const SHORT_MAX: usize = 1024;

/// How the wait of a batch has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Outcome {
    /// How many replicas have it.
    pub(super) replicas: usize,
    pub(super) is_refused: bool,
}

/// Batches in a row that too few replicas have.
#[derive(Debug)]
pub(super) struct Short {
    pub(super) batches: RangeInclusive<u64>,
    pub(super) outcome: Outcome,
}

impl OutboxState {
    fn counting(&self) -> impl Iterator<Item = &StreamQueue> {
        self.streams.values().filter(|stream| stream.counts)
    }

    /// `None` while the batch has to wait. If the batches that wait `overflow` their memory, none may wait for long.
    pub(super) fn outcome(
        &self,
        batch: &Waiting,
        config: &ReplicationConfig,
        overflow: bool,
    ) -> Option<Outcome> {
        if batch.messages == 0 || batch.parcel.chunks.is_empty() {
            return Some(Outcome { replicas: 0, is_refused: config.refuses_alone() });
        }
        let replicas = self.counting().filter(|stream| stream.has(batch.parcel.number)).count();
        if replicas >= config.others_synced() {
            return Some(Outcome { replicas, is_refused: false });
        }

        let may_get_more = self.expects_replica || replicas < self.counting().count();
        let is_needy = replicas < self.needed;
        let waits =
            (may_get_more && !self.is_overdue(batch, config)) || (is_needy && !self.is_closing && !overflow);
        (!waits).then_some(Outcome { replicas, is_refused: is_needy || config.refuses_alone() })
    }

    fn is_overdue(&self, batch: &Waiting, config: &ReplicationConfig) -> bool {
        let mut patience = PATIENCE_MS + self.extra_ms + batch.allowance;
        if config.when_alone != WhenAlone::Accept {
            patience += self.counting().map(|it| it.pace.time_to_receive(self.now)).max().unwrap_or(0);
        }
        self.now >= batch.posted + patience
    }

    /// No batch up to this one waits without being overdue.
    pub(super) fn copied_or_overdue(&self, config: &ReplicationConfig) -> u64 {
        let overdue = self.waiting.partition_point(|batch| self.is_overdue(batch, config));
        let first_in_time = self.waiting.range(overdue..).find(|batch| batch.messages > 0);
        first_in_time.map_or(self.last, |batch| batch.parcel.number - 1)
    }

    /// Whether a publish would most likely be stored in vain: the replicas that it needs are missing, or have gone silent.
    pub(super) fn lacks_replica(&self, config: &ReplicationConfig) -> bool {
        let overdue = self.waiting.front().filter(|batch| self.is_overdue(batch, config));
        let responds = |stream: &&StreamQueue| {
            overdue.is_none_or(|batch| {
                stream.has(batch.parcel.number) || stream.pace.has_responded_since(batch.posted, self.now)
            })
        };
        !self.is_closing && self.counting().filter(responds).count() < self.needed
    }

    pub(super) fn note_short(&mut self, number: u64, outcome: Outcome) {
        match self.short.back_mut() {
            // The batches in between had no messages.
            Some(last) if self.was_short && last.outcome == outcome => {
                last.batches = *last.batches.start()..=number
            }
            _ => self.short.push_back(Short { batches: number..=number, outcome }),
        }
        if self.short.len() > SHORT_MAX {
            self.short.pop_front();
        }
    }
}
